//! `connect`: dials a peer.

use p2p_node_daemon::{error::Error, node::LocalNode, settings};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, single_item};

/// Request for `connect`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConnectRequest {
    /// The multiaddr of the machine to connect to.
    pub address: String,
}

impl ApiCommand for ConnectRequest {
    const PATH: &'static str = "connect";
    /// The peer's id.
    type Answer = String;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<String> {
        let address = settings::multiaddr(&self.address).map_err(Error::usage)?;
        Ok(single_item(node.status().connect(address).await?.to_string()))
    }
}
