//! `connect`: dials a peer.

use futures::FutureExt as _;
use p2p_node_daemon::{error::Error, node::LocalNode, settings};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, single_item};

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

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<String> {
        async move {
            let address = settings::multiaddr(&self.address).map_err(Error::usage)?;
            Ok(single_item(node.status().connect(address).await?.to_string()))
        }
        .boxed()
    }
}
