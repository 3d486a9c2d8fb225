//! `drain`: hands this node's replicas to its peers before it is retired.

use p2p_node_daemon::{health::SiteLoss, node::LocalNode, report::DrainReport};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, single_item};

/// Request for `drain`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DrainRequest {
    /// Whether to cancel draining.
    #[serde(default)]
    pub cancel: bool,
    /// Whether files may be left at a single site.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub yes: bool,
}

impl ApiCommand for DrainRequest {
    const PATH: &'static str = "drain";
    type Answer = DrainReport;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<DrainReport> {
        let site_loss = if self.yes { SiteLoss::Accepted } else { SiteLoss::Refused };
        Ok(single_item(node.status().drain(self.cancel, site_loss, &call.progress).await?))
    }
}
