//! `release`: lets every machine write a name that one machine alone has written.

use futures::FutureExt as _;
use p2p_node_daemon::{node::LocalNode, report::Changed};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, receipt, single_item};

/// `release NAME`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReleaseRequest {
    /// Reference to the name.
    pub reference: String,
}

impl ApiCommand for ReleaseRequest {
    const PATH: &'static str = "release";
    type Answer = Changed;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<Changed> {
        async move { Ok(single_item(receipt::plain(node.fs(), &node.fs().release(&self.reference).await?))) }.boxed()
    }
}
