//! `export`: a DAG as a CAR, for other programs that speak of content by its address.

use std::io;

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use p2p_protocol::dag::Metadata;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch::Sender};

use super::{Answering, Call, Items, Verb};
use crate::{
    error::{Error, Result},
    front::api::answer::Piece,
    node::Node,
    service::{
        export::{Archived, GetOptions},
        fetch::ChunkSource as _,
        ingest::{self, ReadOptions, Selection},
        progress::Progress,
    },
};

/// Pieces that wait for a slow caller.
const PIECES: usize = 16;

/// `export`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExportRequest {
    /// What.
    pub reference: String,
    /// The newest version of the name, asked of a majority.
    #[serde(default)]
    pub fresh: bool,
}

impl Verb for ExportRequest {
    const PATH: &'static str = "export";
    const ONLY_READS: bool = true;
    type Answer = Piece;

    fn answer(self, node: Node, call: Call) -> Answering<Piece> {
        let Self { reference, fresh } = self;
        async move {
            let rooms = node.rooms();
            if fresh {
                rooms.inspect.freshen(&reference).await?;
            }
            let found = rooms.inspect.resolve(&reference).await?;
            if found.source.opens() {
                let preserve = found.node().metadata() != Metadata::default();
                return decrypted(&node, reference, preserve, &call.progress).await;
            }
            Ok(rooms.export.archive(found, &reference, Archived::ALL)?.map_ok(Piece).err_into().boxed())
        }
        .boxed()
    }
}

/// What is encrypted as it would be if it were not: links lead to other addresses then, so that its files are written down
/// and hashed first.
async fn decrypted(
    node: &Node,
    reference: String,
    preserve: bool,
    progress: &Sender<Progress>,
) -> Result<Items<Piece>> {
    let cannot = |why: io::Error| Error::failed(format!("What is decrypted cannot be written down: {why}"));
    let scratch = tempfile::Builder::new().prefix("export").tempdir_in(node.scratch()).map_err(cannot)?;
    let (path, directory) = (scratch.path().join("it"), scratch.path().to_owned());
    let options =
        GetOptions { reference: reference.clone(), output: Some(path.clone()), directory, ..GetOptions::default() };
    node.rooms().export.get(options, progress).await?;
    let (pieces, receiver) = mpsc::channel(PIECES);
    let work = move || {
        // Until then it is needed.
        let _scratch = scratch;
        let options = ReadOptions { preserve, selection: itself(), ..ReadOptions::default() };
        let send = |bytes| pieces.blocking_send(Ok(Piece(bytes))).is_ok();
        if let Err(why) = ingest::archive(&path, &reference, options, send) {
            let _gone = pieces.blocking_send(Err(why.into()));
        }
    };
    // A thread of its own: it waits for whoever reads.
    std::thread::Builder::new().name("export".to_owned()).spawn(work).map_err(cannot)?;
    Ok(stream::unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) }).boxed())
}

/// What was written down is archived as it is, a symbolic link as that, and whatever a `.p2pignore` in it says.
fn itself() -> Selection {
    Selection { no_dereference: true, exclude: vec!["!*".to_owned()], ..Selection::default() }
}
