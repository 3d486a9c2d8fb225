//! Streams a file or directory as a tar archive, without storing it.

use std::io;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use p2p_node_api::{commands::ResponseStream, encoding::ContentPiece, routes::ApiState};
use p2p_node_content::inspect::ResolvedNode;
use p2p_node_fs::Fs;
use p2p_node_local::{
    error::{Error, Result},
    node::LocalNode,
};
use p2p_protocol::dag::DagNode;
use tar::{Builder, EntryType, Header};
use tokio::sync::mpsc;

/// Archive pieces buffered for a slow client.
const QUEUE_CAPACITY: usize = 4;
/// Tar block size in bytes. Entries are aligned to it.
const BLOCK: u64 = 512;
/// Length of the end marker: two zero blocks.
const END_BYTES: usize = 2 * BLOCK as usize;
/// Maximum directory nesting. It exceeds any real tree and bounds stack use.
const MAX_DEPTH: usize = 256;

/// Writes tar entries to a response channel.
struct TarStreamer {
    fs: Fs,
    pieces: mpsc::Sender<Result<ContentPiece>>,
}

/// Streams `found` as an archive whose top-level entry is `name`.
pub(super) fn tar(
    api: &ApiState<LocalNode>,
    found: ResolvedNode,
    reference: String,
    name: String,
) -> ResponseStream<ContentPiece> {
    let (pieces, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let streamer = TarStreamer { fs: api.node.fs().clone(), pieces };
    drop(api.tasks().task(async move {
        let made = match streamer.append_entry(found, reference, name, 0).await {
            Ok(()) => streamer.send(Bytes::from_static(&[0; END_BYTES])).await,
            Err(error) => Err(error),
        };
        if let Err(error) = made {
            let _gone = streamer.pieces.send(Err(error)).await;
        }
    }));
    stream::unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) }).boxed()
}

impl TarStreamer {
    async fn send(&self, bytes: Bytes) -> Result<()> {
        self.pieces.send(Ok(ContentPiece(bytes))).await.map_err(|_| Error::failed("the client disconnected"))
    }

    /// Appends an entry at `path`, recursively.
    fn append_entry(
        &self,
        found: ResolvedNode,
        reference: String,
        path: String,
        depth: usize,
    ) -> BoxFuture<'_, Result<()>> {
        async move {
            if depth > MAX_DEPTH {
                return Err(Error::refused(format!("{reference} is over {MAX_DEPTH} folders deep")));
            }
            let (metadata, size) = (found.node().metadata(), found.node().file_size());
            let mut header = Header::new_gnu();
            let directory = found.node().is_directory();
            header.set_mode(metadata.mode.unwrap_or(if directory { 0o755 } else { 0o644 }) & 0o777);
            header.set_mtime(metadata.mtime.and_then(|(seconds, _)| u64::try_from(seconds).ok()).unwrap_or(0));
            header.set_size(size.unwrap_or(0));
            let cannot = |why: io::Error| Error::failed(format!("{reference} cannot be put into an archive: {why}"));
            if let DagNode::Symlink { target, .. } = found.node() {
                let target = String::from_utf8_lossy(target).into_owned();
                header.set_entry_type(EntryType::Symlink);
                let head = header_bytes(|builder| builder.append_link(&mut header, &path, &target)).map_err(cannot)?;
                return self.send(head).await;
            }
            header.set_entry_type(if directory { EntryType::Directory } else { EntryType::Regular });
            let named = if directory { format!("{path}/") } else { path.clone() };
            self.send(header_bytes(|builder| builder.append_data(&mut header, &named, io::empty())).map_err(cannot)?)
                .await?;
            if let Some(size) = size {
                let mut bytes = self.fs.read(found, &reference, 0, None)?;
                while let Some(piece) = bytes.next().await {
                    self.send(piece?).await?;
                }
                let rest = size.next_multiple_of(BLOCK) - size;
                return self.send(Bytes::from(vec![0; rest as usize])).await;
            }
            for entry in self.fs.entries(&found, &reference).await? {
                let (reference, path) = (format!("{reference}/{}", entry.name), format!("{path}/{}", entry.name));
                let inside = self.fs.child(&found, entry, &reference).await?;
                self.append_entry(inside, reference, path, depth + 1).await?;
            }
            Ok(())
        }
        .boxed()
    }
}

/// Encodes an entry's header, preceded by an extension header if the name is long.
fn header_bytes(append: impl FnOnce(&mut Builder<Vec<u8>>) -> io::Result<()>) -> io::Result<Bytes> {
    let mut builder = Builder::new(Vec::new());
    append(&mut builder)?;
    let mut head = builder.into_inner()?;
    // The builder appends an end marker, which is not due yet.
    head.truncate(head.len().saturating_sub(END_BYTES));
    Ok(head.into())
}
