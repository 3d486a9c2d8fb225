//! Streams a file or directory as a tar archive, without storing it.

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use p2p_node_api::{commands::ResponseStream, encoding::ContentPiece, routes::ApiState};
use p2p_node_content::{
    attributes::{AttributeNode, AttributePlace},
    inspect::ResolvedNode,
};
use p2p_node_daemon::{
    error::{Error, Result},
    node::LocalNode,
};
use p2p_node_vfs::Fs;
use p2p_protocol::dag::DagNode;
use tar::{EntryType, Header};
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
    drop(api.node.tasks().task(async move {
        if let Err(error) = streamer.run(found, reference, name).await {
            let _gone = streamer.pieces.send(Err(error)).await;
        }
    }));
    stream::unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) }).boxed()
}

impl TarStreamer {
    async fn send(&self, bytes: Bytes) -> Result<()> {
        self.pieces.send(Ok(ContentPiece(bytes))).await.map_err(|_| Error::failed("the client disconnected"))
    }

    async fn run(&self, found: ResolvedNode, reference: String, name: String) -> Result<()> {
        let mut place = None;
        if let Some(root) = found.attributes {
            let located = AttributePlace::find(&found.source, root, &found.path, &reference).await;
            place = Some(located.unwrap_or(AttributePlace::UNKNOWN));
        }
        self.append_entry(found, place, reference, name, 0).await?;
        self.send(Bytes::from_static(&[0; END_BYTES])).await
    }

    /// Appends an entry at `path`, recursively. `place` locates its attributes.
    fn append_entry(
        &self,
        found: ResolvedNode,
        place: Option<AttributePlace>,
        reference: String,
        path: String,
        depth: usize,
    ) -> BoxFuture<'_, Result<()>> {
        async move {
            if depth > MAX_DEPTH {
                return Err(Error::refused(format!("{reference} is over {MAX_DEPTH} folders deep")));
            }
            if path.split('/').any(|name| matches!(name, "" | "..")) {
                return Err(Error::failed(format!("{reference} cannot be put into an archive under the name {path}")));
            }
            let (metadata, size) = (found.node().metadata(), found.node().file_size());
            let attributes = match place {
                Some(place) => place.read(&found.source, &reference).await.unwrap_or_else(|_| AttributeNode::unknown()),
                None => AttributeNode::default(),
            };
            let mut header = Header::new_gnu();
            let directory = found.node().is_directory();
            let mode = metadata.mode.or(attributes.own.mode.map(|mode| if directory { mode | 0o700 } else { mode }));
            header.set_mode(mode.unwrap_or(if directory { 0o755 } else { 0o644 }) & 0o777);
            header.set_mtime(metadata.mtime.and_then(|(seconds, _)| u64::try_from(seconds).ok()).unwrap_or(0));
            header.set_size(size.unwrap_or(0));
            if let DagNode::Symlink { target, .. } = found.node() {
                header.set_entry_type(EntryType::Symlink);
                return self.send(header_bytes(header, &path, target)).await;
            }
            header.set_entry_type(if directory { EntryType::Directory } else { EntryType::Regular });
            let named = if directory { format!("{path}/") } else { path.clone() };
            self.send(header_bytes(header, &named, b"")).await?;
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
                let place = Some(attributes.child(&entry.name));
                let inside = self.fs.child(&found, entry, &reference).await?;
                self.append_entry(inside, place, reference, path, depth + 1).await?;
            }
            Ok(())
        }
        .boxed()
    }
}

/// Encodes an entry's header, preceded by GNU's extension headers for a long path or link target. `tar::Builder` is not
/// used, because it interprets both as local paths, and would split a name at a backslash on Windows.
pub fn header_bytes(mut header: Header, path: &str, target: &[u8]) -> Bytes {
    let mut bytes = Vec::new();
    let fields = header.as_old_mut();
    for (field, text, kind) in [
        (&mut fields.name, path.as_bytes(), EntryType::GNULongName),
        (&mut fields.linkname, target, EntryType::GNULongLink),
    ] {
        let fitting = text.len().min(field.len());
        field[..fitting].copy_from_slice(&text[..fitting]);
        if fitting < text.len() {
            let mut extension = Header::new_gnu();
            extension.set_entry_type(kind);
            extension.set_mode(0o644);
            // The size includes a terminating zero byte.
            extension.set_size(text.len() as u64 + 1);
            bytes.extend(header_bytes(extension, "././@LongLink", b""));
            bytes.extend(text);
            bytes.resize((bytes.len() + 1).next_multiple_of(BLOCK as usize), 0);
        }
    }
    header.set_cksum();
    bytes.extend(header.as_bytes());
    bytes.into()
}
