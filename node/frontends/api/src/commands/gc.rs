//! `gc`: deletes unreferenced chunks whose grace period has expired.

use p2p_node_daemon::{health::GcResponse, node::LocalNode};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, single_item};

/// Request for `gc`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GcRequest {
    /// Stored files and folders whose unreadable versions should be given up, so that they no longer prevent this
    /// machine from freeing space.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub give_up: Vec<String>,
}

impl ApiCommand for GcRequest {
    const PATH: &'static str = "gc";
    type Answer = GcResponse;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<GcResponse> {
        if !self.give_up.is_empty() {
            node.status().give_up_unreadable(&self.give_up).await?;
        }
        let collected = node.status().collect_garbage(&call.progress).await?;
        node.overwrite_freed().await?;
        Ok(single_item(collected))
    }
}
