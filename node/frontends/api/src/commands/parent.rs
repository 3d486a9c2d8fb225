//! The record of a `get` whose files another process has written, which tells the next add what it continues.

use futures::FutureExt as _;
use p2p_node_daemon::{error::Error, node::LocalNode};
use p2p_node_vfs::folder_base::FolderId;
use p2p_protocol::catalogue::BaseVersion;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, item_stream};

/// Reports that a client which writes the files of a `get` itself has written a whole version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RememberRequest {
    /// The name that was written.
    pub name: String,
    /// The version, as the daemon encoded it.
    pub base: Vec<u8>,
    /// Where it was written.
    pub folder: FolderId,
}

impl ApiCommand for RememberRequest {
    const PATH: &'static str = "remember";
    const LOCAL_ONLY: bool = true;
    type Answer = ();

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<()> {
        async move {
            let base = BaseVersion::from_bytes(&self.base).ok_or_else(|| Error::usage("The version cannot be read"))?;
            node.fs().remember_base(&self.name, &self.folder, &base).await;
            Ok(item_stream([]))
        }
        .boxed()
    }
}
