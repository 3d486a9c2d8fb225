//! `drain`: hands this node's replicas to its peers before it is retired.

use p2p_node_daemon::{node::LocalNode, report::DrainReport};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, single_item};

/// Request for `drain`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DrainRequest {
    /// Whether to cancel draining.
    #[serde(default)]
    pub cancel: bool,
}

impl ApiCommand for DrainRequest {
    const PATH: &'static str = "drain";
    type Answer = DrainReport;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<DrainReport> {
        Ok(single_item(node.status().drain(self.cancel, &call.progress).await?))
    }
}
