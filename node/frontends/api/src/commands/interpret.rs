//! Parses a reference that a user has typed into its name, version and path. The client supplies its current directory,
//! and applies its own time zone.

use p2p_node_daemon::node::LocalNode;
use p2p_node_vfs::TypedReference;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, single_item};
use crate::wire::WirePath;

/// Request to determine which name, version and path a typed reference denotes.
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

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<TypedReference> {
        Ok(single_item(node.fs().names().interpret(&self.reference, &self.directory.0).await))
    }
}
