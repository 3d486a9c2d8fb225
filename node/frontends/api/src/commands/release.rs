//! `release`: removes a name's single-writer claim, so that every machine can write to it.

use p2p_node_daemon::{node::LocalNode, report::Changed};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, receipt, single_item};

/// Request for `release NAME`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReleaseRequest {
    /// Reference to the stored file or folder.
    pub reference: String,
}

impl ApiCommand for ReleaseRequest {
    const PATH: &'static str = "release";
    type Answer = Changed;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<Changed> {
        Ok(single_item(receipt::plain(node.fs(), &node.fs().writer().release(&self.reference).await?)))
    }
}
