//! `peers`: lists the connected peers.

use p2p_node_daemon::{node::LocalNode, report::PeerLine};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream};

/// Request for `peers`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeersRequest {}

impl ApiCommand for PeersRequest {
    const PATH: &'static str = "peers";
    const READ_ONLY: bool = true;
    type Answer = PeerLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<PeerLine> {
        Ok(item_stream(node.status().peers()))
    }
}
