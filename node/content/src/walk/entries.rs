//! Walks files and directories depth first, in byte order of their names, and prefetches the content of files.

use std::sync::Arc;

use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchJob};
use p2p_node_util::blocking::BlockingError;
use p2p_protocol::{
    Chunk, Codec,
    dag::{DagNode, DirectoryEntry, check_leaf},
};

use super::{NODE_BYTES, SLACK_BYTES, TreeWalker, WalkStep, WalkedStep};
use crate::{
    export::{ExportError, stream_whole},
    inspect::{ReadError, ResolvedNode, dag_error, entries_in_parallel, fetch_error},
    read_ahead::ReadBudget,
};

/// The largest file that is prefetched. A larger file is streamed when its turn comes, and the round trip before its
/// first byte is short beside its transfer.
const MAX_PREFETCHED_BYTES: u64 = 8 << 20;
/// Memory for one listed entry.
const LINK_BYTES: u64 = 200;

/// What a consumer knows about a file, directory or symbolic link.
pub trait VisitedEntry: Sized + Send + Sync + 'static {
    /// Why an entry cannot be read.
    type Error: From<ReadError> + Send + 'static;

    /// Describes an entry of this directory. `root` is `None` for a raw leaf.
    fn child(
        &self,
        link: &DirectoryEntry,
        root: Option<&ResolvedNode>,
    ) -> impl Future<Output = Result<Self, Self::Error>> + Send;

    /// Returns whether to read this file's content, or this directory's entries.
    fn is_opened(&self) -> bool {
        true
    }

    /// Returns those of this directory's `links` that are to be visited, in the same order.
    fn select(
        &self,
        links: Vec<DirectoryEntry>,
    ) -> impl Future<Output = Result<Vec<DirectoryEntry>, Self::Error>> + Send {
        async { Ok(links) }
    }
}

/// An entry at which a walk starts.
#[derive(Debug)]
pub struct WalkTop<E> {
    /// Its description.
    pub entry: E,
    /// Its name and root.
    pub link: DirectoryEntry,
    /// The source of its chunks.
    pub source: FetchJob,
}

/// An entry that a walk has reached.
#[derive(derive_more::Debug)]
#[debug("EntryVisit({name:?})")]
pub struct EntryVisit<E: VisitedEntry> {
    /// The number of directories above it in the walk.
    pub depth: usize,
    /// Its name in its directory.
    pub name: String,
    /// Its description, or why it cannot be read. The walk continues after an error.
    pub entry: Result<Arc<E>, E::Error>,
    /// The content of an opened file.
    pub content: Option<FileContent>,
}

/// The content of a file in a walk.
#[derive(derive_more::Debug)]
pub enum FileContent {
    /// A file that is exactly one chunk.
    Chunk(Chunk),
    /// Any other prefetched file.
    Pieces(Vec<Bytes>),
    /// A file of this size that has not been read yet.
    Streamed(u64, #[debug(skip)] BoxStream<'static, Result<Bytes, ExportError>>),
}

impl FileContent {
    /// Returns the file's length.
    pub fn size(&self) -> u64 {
        match self {
            Self::Chunk(chunk) => chunk.len() as u64,
            Self::Pieces(pieces) => pieces.iter().map(|piece| piece.len() as u64).sum(),
            Self::Streamed(size, _) => *size,
        }
    }

    /// Streams the file.
    pub fn into_stream(self) -> BoxStream<'static, Result<Bytes, ExportError>> {
        match self {
            Self::Chunk(chunk) => stream::iter([Ok(chunk.into_bytes())]).boxed(),
            Self::Pieces(pieces) => stream::iter(pieces).map(Ok).boxed(),
            Self::Streamed(_, pieces) => pieces,
        }
    }
}

impl TreeWalker {
    /// Returns the `tops` and everything below them, each directory before its entries. The stream ends with an error
    /// if the node stops. Dropping it cancels the work.
    pub fn entries<E: VisitedEntry>(
        &self,
        tops: Vec<WalkTop<E>>,
    ) -> BoxStream<'static, Result<EntryVisit<E>, BlockingError>> {
        let total_bytes = tops.iter().fold(0_u64, |sum, top| sum.saturating_add(top.link.tsize));
        let steps = tops.into_iter().map(|WalkTop { entry, link, source }| EntryStep {
            reader: Arc::new(WalkSource { source: source.streaming(total_bytes), walker: self.clone() }),
            stage: EntryStage::Described(Arc::new(entry), None),
            depth: 0,
            expected_bytes: link.tsize.min(NODE_BYTES),
            link,
        });
        self.walk(steps.collect())
    }
}

struct WalkSource {
    source: FetchJob,
    walker: TreeWalker,
}

enum EntryStage<E> {
    /// Holds the entry's directory.
    Listed(Arc<E>),
    /// Holds the entry, and its root if that was read and is small.
    Described(Arc<E>, Option<Box<ResolvedNode>>),
}

struct EntryStep<E> {
    reader: Arc<WalkSource>,
    stage: EntryStage<E>,
    depth: usize,
    link: DirectoryEntry,
    expected_bytes: u64,
}

impl<E: VisitedEntry> WalkStep for EntryStep<E> {
    type Item = EntryVisit<E>;

    fn expected_bytes(&self) -> u64 {
        self.expected_bytes
    }

    async fn read(self, granted: u64) -> WalkedStep<Self> {
        let depth = self.depth;
        let name = self.link.name.clone();
        let failed = |why| WalkedStep::last(EntryVisit { depth, name, entry: Err(why), content: None });
        self.try_read(granted).await.unwrap_or_else(failed)
    }
}

impl<E: VisitedEntry> EntryStep<E> {
    async fn try_read(mut self, granted: u64) -> Result<WalkedStep<Self>, E::Error> {
        let (entry, root) = match &mut self.stage {
            EntryStage::Described(entry, root) => (entry.clone(), root.take().map(|root| *root)),
            EntryStage::Listed(directory) => {
                let directory = directory.clone();
                let root = if self.link.cid.codec == Codec::Raw { None } else { Some(self.root().await?) };
                (Arc::new(directory.child(&self.link, root.as_ref()).await?), root)
            }
        };
        if !entry.is_opened() {
            return Ok(self.visit(entry, None));
        }
        if root.is_none()
            && self.link.cid.codec == Codec::Raw
            && self.link.tsize.min(MAX_PREFETCHED_BYTES) > self.expected_bytes
        {
            let bytes = self.link.tsize;
            return Ok(self.postpone(entry, None, bytes));
        }
        let root = match root {
            Some(root) => root,
            None => self.root().await?,
        };
        let needed = match root.node() {
            // The size of the listing is unknown until all shards are read.
            DagNode::Shard { .. } => MAX_PREFETCHED_BYTES,
            // A small chunk that is already here is not worth another step.
            DagNode::Leaf(_) | DagNode::Directory { .. } if root.chunk.len() as u64 <= SLACK_BYTES => 0,
            node => node.file_size().filter(|size| *size <= MAX_PREFETCHED_BYTES).unwrap_or(root.chunk.len() as u64),
        };
        if needed > self.expected_bytes {
            return Ok(self.postpone(entry, Some(root), needed));
        }
        match root.node().file_size() {
            Some(size) => {
                let root_bytes = root.chunk.len() as u64;
                let content = self.content(root, size, granted).await?;
                let held_bytes = if matches!(content, FileContent::Streamed(..)) { root_bytes } else { size };
                Ok(WalkedStep { held_bytes, ..self.visit(entry, Some(content)) })
            }
            None if root.node().is_directory() => self.list(entry, &root).await,
            None => Ok(self.visit(entry, None)),
        }
    }

    async fn root(&self) -> Result<ResolvedNode, ReadError> {
        let DirectoryEntry { name, cid, tsize } = &self.link;
        let source = &self.reader.source;
        let bytes = if cid.codec == Codec::Raw { *tsize } else { NODE_BYTES.min(*tsize) };
        let (root, from) = ChunkSource::chunk(source, *cid, bytes).await.map_err(|why| fetch_error(name, &why))?;
        ResolvedNode::new(root, from, name.clone(), None, source.clone()).map_err(|why| dag_error(name, why))
    }

    fn visit(self, entry: Arc<E>, content: Option<FileContent>) -> WalkedStep<Self> {
        WalkedStep::last(EntryVisit { depth: self.depth, name: self.link.name, entry: Ok(entry), content })
    }

    /// Continues this step once the window has space for `bytes`.
    fn postpone(self, entry: Arc<E>, root: Option<ResolvedNode>, bytes: u64) -> WalkedStep<Self> {
        let root = root.filter(|root| root.chunk.len() as u64 <= NODE_BYTES).map(Box::new);
        let held_bytes = root.as_ref().map_or(0, |root| root.chunk.len() as u64);
        let stage = EntryStage::Described(entry, root);
        let step = Self { stage, expected_bytes: bytes.min(MAX_PREFETCHED_BYTES), ..self };
        WalkedStep { held_bytes, ..WalkedStep::replaced_by(vec![step]) }
    }

    async fn content(&self, root: ResolvedNode, size: u64, granted: u64) -> Result<FileContent, ReadError> {
        let WalkSource { source, walker } = &*self.reader;
        let name = &self.link.name;
        match root.node() {
            DagNode::Leaf(_) if self.link.cid.codec == Codec::Raw => return Ok(FileContent::Chunk(root.chunk)),
            _ if size > granted => return Ok(FileContent::Streamed(size, stream_whole(root, &walker.budget))),
            // A file with a mode or a time is a node around its content.
            DagNode::File { inline, parts, .. }
                if inline.is_empty() && parts.len() == 1 && parts[0].cid.codec == Codec::Raw && size > 0 =>
            {
                let leaf = ChunkSource::chunk(source, parts[0].cid, size).await;
                let (leaf, _) = leaf.map_err(|why| fetch_error(name, &why))?;
                check_leaf(&leaf, size).map_err(|why| dag_error(name, why))?;
                return Ok(FileContent::Chunk(leaf));
            }
            _ => {}
        }
        // The walk has already charged these bytes to the node's budget.
        Ok(match stream_whole(root, &ReadBudget::default()).try_collect().await {
            Ok(pieces) => FileContent::Pieces(pieces),
            Err(why) => FileContent::Streamed(size, stream::iter([Err(why)]).boxed()),
        })
    }

    async fn list(self, directory: Arc<E>, root: &ResolvedNode) -> Result<WalkedStep<Self>, E::Error> {
        let mut links = entries_in_parallel(root, &self.reader.walker.tasks).await?;
        links.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let child = |link: DirectoryEntry| Self {
            reader: self.reader.clone(),
            stage: EntryStage::Listed(directory.clone()),
            depth: self.depth + 1,
            expected_bytes: link.tsize.min(if link.cid.codec == Codec::Raw { SLACK_BYTES } else { NODE_BYTES }),
            link,
        };
        let children = Vec::from_iter(directory.select(links).await?.into_iter().map(child));
        Ok(WalkedStep { held_bytes: children.len() as u64 * LINK_BYTES, children, ..self.visit(directory, None) })
    }
}
