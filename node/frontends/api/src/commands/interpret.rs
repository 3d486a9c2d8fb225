//! Splits a reference as a person has typed it, for a client that knows its own directory and time zone.

use futures::FutureExt as _;
use p2p_node_daemon::node::LocalNode;
use p2p_node_vfs::TypedReference;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, single_item};
use crate::wire::WirePath;

/// Asks which name, version and path a text stands for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InterpretRequest {
    /// The reference, or a path in a synced folder.
    pub reference: String,
    /// The caller's current directory.
    pub directory: WirePath,
}

impl ApiCommand for InterpretRequest {
    const PATH: &'static str = "interpret";
    const READ_ONLY: bool = true;
    const LOCAL_ONLY: bool = true;
    type Answer = TypedReference;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<TypedReference> {
        async move { Ok(single_item(node.fs().interpret(&self.reference, &self.directory.0).await)) }.boxed()
    }
}
