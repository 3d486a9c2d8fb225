//! Streams a file or directory as a tar archive, without storing it.

use bytes::Bytes;
use bytes::BytesMut;
use futures::TryStreamExt as _;
use futures::{StreamExt as _, stream};
use p2p_node_api::{commands::ResponseStream, encoding::ContentPiece, routes::ApiState};
use p2p_node_content::{
    attributes::{AttributeNode, AttributePlace},
    inspect::ResolvedNode,
};
use p2p_node_content::{
    inspect::ReadError,
    walk::entries::{EntryVisit, FileContent, VisitedEntry, WalkTop},
};
use p2p_node_daemon::{
    error::{Error, Result},
    node::LocalNode,
};
use p2p_node_vfs::FetchJob;
use p2p_node_vfs::Fs;
use p2p_protocol::dag::DagNode;
use p2p_protocol::dag::{DirectoryEntry, FileMetadata};
use tar::{EntryType, Header};
use tokio::sync::mpsc;

/// Archive pieces buffered for a slow client.
const QUEUE_CAPACITY: usize = 4;
/// Headers and small files are joined into pieces of this size, because each piece costs a write to the socket.
const PIECE_BYTES: usize = 64 << 10;
/// Tar block size in bytes. Entries are aligned to it.
const BLOCK: u64 = 512;
/// Length of the end marker: two zero blocks.
const END_BYTES: usize = 2 * BLOCK as usize;
/// Maximum directory nesting. It exceeds any real tree.
const MAX_DEPTH: usize = 256;

/// A file, directory or symbolic link of an archive.
struct TarEntry {
    source: FetchJob,
    kind: EntryType,
    metadata: FileMetadata,
    /// The target of a symbolic link.
    target: Bytes,
    attributes: AttributeNode,
}

impl TarEntry {
    /// Describes the entry with this `root`, which is `None` for a raw leaf. `place` locates its attributes.
    async fn read(source: FetchJob, root: Option<&ResolvedNode>, place: Option<AttributePlace>) -> Self {
        let attributes = match place {
            Some(place) => place.read(&source, "").await.unwrap_or_else(|_| AttributeNode::unknown()),
            None => AttributeNode::default(),
        };
        let node = root.map(ResolvedNode::node);
        let (kind, target) = match node {
            Some(DagNode::Symlink { target, .. }) => (EntryType::Symlink, target.clone()),
            Some(DagNode::Directory { .. } | DagNode::Shard { .. }) => (EntryType::Directory, Bytes::new()),
            _ => (EntryType::Regular, Bytes::new()),
        };
        Self { source, kind, metadata: node.map(DagNode::metadata).unwrap_or_default(), target, attributes }
    }

    fn header(&self, path: &str, size: u64) -> Bytes {
        let is_directory = self.kind == EntryType::Directory;
        let recorded = self.attributes.own.mode.map(|mode| if is_directory { mode | 0o700 } else { mode });
        let mut header = Header::new_gnu();
        header.set_mode(self.metadata.mode.or(recorded).unwrap_or(if is_directory { 0o755 } else { 0o644 }) & 0o777);
        header.set_mtime(self.metadata.mtime.and_then(|(seconds, _)| u64::try_from(seconds).ok()).unwrap_or(0));
        header.set_size(size);
        header.set_entry_type(self.kind);
        let path = if is_directory { &format!("{path}/") } else { path };
        header_bytes(header, path, &self.target)
    }
}

impl VisitedEntry for TarEntry {
    type Error = ReadError;

    async fn child(&self, link: &DirectoryEntry, root: Option<&ResolvedNode>) -> Result<Self, ReadError> {
        Ok(Self::read(self.source.clone(), root, Some(self.attributes.child(&link.name))).await)
    }
}

/// Writes tar entries to a response channel.
struct TarStreamer {
    fs: Fs,
    pieces: mpsc::Sender<Result<ContentPiece>>,
    unsent: BytesMut,
}

/// Streams `found` as an archive whose top-level entry is `name`.
pub(super) fn tar(
    api: &ApiState<LocalNode>,
    found: ResolvedNode,
    reference: String,
    name: String,
) -> ResponseStream<ContentPiece> {
    let (pieces, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let mut streamer = TarStreamer { fs: api.node.fs().clone(), pieces, unsent: BytesMut::new() };
    drop(api.node.tasks().task(async move {
        if let Err(error) = streamer.run(found, reference, name).await {
            let _gone = streamer.pieces.send(Err(error)).await;
        }
    }));
    stream::unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) }).boxed()
}

impl TarStreamer {
    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        if bytes.len() >= PIECE_BYTES {
            self.flush().await?;
            return self.send(bytes).await;
        }
        self.unsent.extend_from_slice(&bytes);
        if self.unsent.len() >= PIECE_BYTES { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<()> {
        let unsent = std::mem::take(&mut self.unsent);
        if unsent.is_empty() { Ok(()) } else { self.send(unsent.freeze()).await }
    }

    async fn send(&self, bytes: Bytes) -> Result<()> {
        self.pieces.send(Ok(ContentPiece(bytes))).await.map_err(|_| Error::failed("the client disconnected"))
    }

    async fn run(&mut self, found: ResolvedNode, reference: String, name: String) -> Result<()> {
        let mut place = None;
        if let Some(root) = found.attributes {
            let located = AttributePlace::find(&found.source, root, &found.path, &reference).await;
            place = Some(located.unwrap_or(AttributePlace::UNKNOWN));
        }
        let entry = TarEntry::read(found.source.clone(), Some(&found), place).await;
        let link = DirectoryEntry { name, cid: *found.chunk.cid(), tsize: found.total_bytes() };
        let mut visits = self.fs.names().walker().entries(vec![WalkTop { entry, link, source: found.source }]);
        let mut names = Vec::new();
        while let Some(EntryVisit { depth, name, entry, content }) = visits.try_next().await? {
            names.truncate(depth);
            names.push(name);
            let path = names.join("/");
            if depth > MAX_DEPTH {
                return Err(Error::refused(format!("{reference} is over {MAX_DEPTH} folders deep")));
            }
            if path.split('/').any(|name| matches!(name, "" | "..")) {
                return Err(Error::failed(format!("{reference} cannot be put into an archive under the name {path}")));
            }
            let size = content.as_ref().map_or(0, FileContent::size);
            self.write(entry?.header(&path, size)).await?;
            // The response begins with the first piece.
            if depth == 0 {
                self.flush().await?;
            }
            let Some(mut pieces) = content.map(FileContent::into_stream) else { continue };
            while let Some(piece) = pieces.try_next().await? {
                self.write(piece).await?;
            }
            self.write(vec![0; (size.next_multiple_of(BLOCK) - size) as usize].into()).await?;
        }
        self.write(Bytes::from_static(&[0; END_BYTES])).await?;
        self.flush().await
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
