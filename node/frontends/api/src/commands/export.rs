//! `export`: streams a DAG as a CAR for IPFS tools.

use std::io;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_content::{
    export::{CarOptions, GetOptions},
    ingest,
    ingest::ReadOptions,
};
use p2p_node_daemon::{error::Error, node::LocalNode};
use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::ChunkSource as _;
use p2p_protocol::dag::FileMetadata;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch::Sender};

use super::{ApiCommand, CommandContext, CommandResult};
use crate::encoding::ContentPiece;

/// Archive pieces buffered for a slow client.
const QUEUE_CAPACITY: usize = 16;

/// Request for `export`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExportRequest {
    /// Reference to the content.
    pub reference: String,
    /// Whether to ask a quorum for the newest version of the name.
    #[serde(default)]
    pub fresh: bool,
}

impl ApiCommand for ExportRequest {
    const PATH: &'static str = "export";
    const READ_ONLY: bool = true;
    type Answer = ContentPiece;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<ContentPiece> {
        let Self { reference, fresh } = self;
        let fs = node.fs();
        let found = fs.resolve(&reference, fresh).await?;
        if found.source.decrypts() {
            let preserve = found.node().metadata() != FileMetadata::default();
            return export_decrypted(&node, reference, preserve, &call.progress).await;
        }
        Ok(fs.export_car(found, &reference, CarOptions::ALL)?.map_ok(ContentPiece).err_into().boxed())
    }
}

/// Exports encrypted content as plaintext. The plaintext has different CIDs, so the files are written to scratch and
/// hashed again.
async fn export_decrypted(
    node: &LocalNode,
    reference: String,
    preserve: bool,
    progress: &Sender<JobProgress>,
) -> CommandResult<ContentPiece> {
    let cannot =
        |why: io::Error| Error::failed(format!("Cannot write the decrypted files to temporary storage: {why}"));
    let scratch = tempfile::Builder::new().prefix("export").tempdir_in(node.scratch()).map_err(cannot)?;
    let (path, directory) = (scratch.path().join("it"), scratch.path().to_owned());
    let options =
        GetOptions { reference: reference.clone(), output: Some(path.clone()), directory, ..GetOptions::default() };
    node.fs().get(options, false, progress).await?;
    let (pieces, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let work = move || {
        // The scratch directory must live until the archive is written.
        let _scratch = scratch;
        // The pattern overrides any `.p2pignore` in the content.
        let exclude = vec!["!*".to_owned()];
        let options = ReadOptions { preserve, no_dereference: true, exclude, ..ReadOptions::default() };
        let send = |bytes| pieces.blocking_send(Ok(ContentPiece(bytes))).is_ok();
        if let Err(why) = ingest::forward_car(&path, &reference, options, send) {
            let _gone = pieces.blocking_send(Err(why.into()));
        }
    };
    // The work gets its own thread, because it blocks on the client.
    std::thread::Builder::new().name("export".to_owned()).spawn(work).map_err(cannot)?;
    Ok(stream::unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) }).boxed())
}
