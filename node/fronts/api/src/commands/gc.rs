//! `gc`: deletes unreferenced chunks whose grace period has expired.

use futures::FutureExt as _;
use p2p_node_local::{node::LocalNode, status::GcResponse};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, single_item};

/// `gc`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GcRequest {}

impl ApiCommand for GcRequest {
    const PATH: &'static str = "gc";
    type Answer = GcResponse;

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<GcResponse> {
        async move { Ok(single_item(node.status().collect_garbage(&call.progress).await?)) }.boxed()
    }
}
