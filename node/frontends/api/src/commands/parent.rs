//! Records which version a client-side `get` wrote to a local folder, so that the next `add` of that folder uses the
//! version as its parent.

use p2p_node_daemon::{error::Error, node::LocalNode};
use p2p_node_vfs::folder_base::FolderId;
use p2p_protocol::catalogue::BaseVersion;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream};

/// Request to record that a client, which writes the files of a `get` itself, has written a complete version to a local
/// folder.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RememberRequest {
    /// The name of the stored file or folder that was written.
    pub name: String,
    /// The version, as the daemon encoded it.
    pub base: Vec<u8>,
    /// The local folder that the version was written to.
    pub folder: FolderId,
}

impl ApiCommand for RememberRequest {
    const PATH: &'static str = "remember";
    const LOCAL_ONLY: bool = true;
    type Answer = ();

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<()> {
        let base = BaseVersion::from_bytes(&self.base).ok_or_else(|| Error::usage("The version cannot be read"))?;
        node.fs().remember_base(&self.name, &self.folder, &base).await;
        Ok(item_stream([]))
    }
}
