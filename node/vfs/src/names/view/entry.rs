//! Describes and reads the files of a view.

use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchJob};
use p2p_node_content::{
    export::ExportError,
    ingest::MAX_INLINE_BYTES,
    inspect::{ReadError, ResolvedNode, dag_error, fetch_error},
    walk::TreeWalker,
};
use p2p_node_util::{boxed, lock};
use p2p_protocol::{
    Chunk, Codec,
    catalogue::ContentKind,
    dag::{ChildLink, DagLink, DagNode, FileAnnotation, decode},
};

use super::View;
use crate::{Result, names::Names, trees::TreePath};

/// Maximum number of root chunks that a listing reads concurrently.
const CONCURRENT_READS: usize = 64;
/// Size hint for the root of a file.
pub(super) const ROOT_BYTES: u64 = 1024;

/// A file, directory or symbolic link in a view.
#[derive(Clone, Debug)]
pub struct FsEntry {
    /// The last component of its path.
    pub name: String,
    /// What it is.
    pub kind: ContentKind,
    /// The link to its root. A directory's link may not reflect unpublished writes.
    pub link: ChildLink,
    /// The link to a file's bytes without the annotation. The same content has the same CID here, regardless of its
    /// attributes.
    pub content: DagLink,
    /// Its mode, time and attributes.
    pub annotation: FileAnnotation,
    /// Its modification time in Unix seconds. If none is stored, this is the version's time until [`View::date`] sets
    /// it.
    pub modified: i64,
    /// The target of a symbolic link.
    pub target: Option<Bytes>,
    /// The size of the first part of a file whose root has several.
    pub first_part_bytes: Option<u64>,
    /// The CID of an SQLite database's log, unless the log is empty. Only [`View::note_logs`] sets it.
    pub log: Option<p2p_protocol::Cid>,
    source: FetchJob,
}

impl View {
    /// Returns what is at `path`.
    ///
    /// # Errors
    /// Fails if it, or a directory above it, cannot be read.
    #[boxed]
    pub async fn lookup(&self, path: &[String]) -> Result<Option<FsEntry>> {
        let Some(link) = self.link(path).await? else { return Ok(None) };
        self.describe_at(path.to_vec(), link).await.map(Some)
    }

    /// Like [`describe`](Self::describe), with the mode and time that unpublished writes have given a directory.
    async fn describe_at(&self, path: TreePath, link: ChildLink) -> Result<FsEntry> {
        let name = path.last().unwrap_or(&self.tree.name).clone();
        let edited = if link.cid.codec == Codec::Raw { None } else { self.edited_metadata(&path).await? };
        let mut entry = FsEntry::read(self.source.clone(), name, link, edited.is_some(), self.published()).await?;
        if let Some(metadata) = edited {
            entry.annotation.metadata = metadata;
            entry.modified = metadata.mtime.map_or(entry.modified, |(seconds, _)| seconds);
        }
        Ok(entry)
    }

    pub(super) fn published(&self) -> i64 {
        (self.tree.head.time_milliseconds / 1000).cast_signed()
    }

    /// Returns all entries of a directory, sorted by name.
    ///
    /// # Errors
    /// Fails if any of them cannot be read, because clients would treat an omitted entry as deleted.
    #[boxed]
    pub async fn list(&self, path: &[String]) -> Result<Vec<FsEntry>> {
        self.describe_all(path, self.links(path).await?).await
    }

    /// Describes some of the `links` of the directory at `path`.
    pub(crate) async fn describe_all(&self, path: &[String], links: Vec<(String, ChildLink)>) -> Result<Vec<FsEntry>> {
        let describe = |(name, link)| self.describe_at([path, &[name]].concat(), link);
        stream::iter(links).map(describe).buffered(CONCURRENT_READS).try_collect().await
    }

    /// Returns a path below the directory `top` whose entry is `wanted`. Directories with long names are searched
    /// first, and the search gives up after `max_entries`.
    ///
    /// # Errors
    /// As [`list`](Self::list).
    pub async fn search(
        &self,
        top: &[String],
        mut max_entries: usize,
        wanted: impl Fn(&[String], &FsEntry) -> bool,
    ) -> Result<Option<TreePath>> {
        // Open the directories in a copy of the view, so that the view shared by all readers does not cache them.
        let (mut view, mut unread) = (self.clone().with(&[]).await?.0, vec![top.to_vec()]);
        while let Some(directory) = unread.pop().filter(|_| max_entries > 0) {
            if view.is_crowded() {
                view = self.clone().with(&[]).await?.0;
            }
            let mut links = view.links(&directory).await?;
            links.sort_by_key(|(name, _)| name.len());
            let links = links.split_off(links.len().saturating_sub(max_entries));
            max_entries -= links.len();
            let mut entries =
                stream::iter(links).map(|(name, link)| view.describe(name, link)).buffered(CONCURRENT_READS);
            while let Some(entry) = entries.try_next().await? {
                let path = [&directory[..], std::slice::from_ref(&entry.name)].concat();
                if wanted(&path, &entry) {
                    return Ok(Some(path));
                }
                unread.extend((entry.kind == ContentKind::Directory).then_some(path));
            }
        }
        Ok(None)
    }

    pub(crate) async fn describe(&self, name: String, link: ChildLink) -> Result<FsEntry> {
        let is_unstored = lock(&self.draft).has_made(link.cid);
        FsEntry::read(self.source.clone(), name, link, is_unstored, self.published()).await
    }

    /// Returns the [content id](Names::content_id) of the file at `link`, which was staged for this name.
    ///
    /// # Errors
    /// Fails if its root cannot be read.
    #[boxed]
    pub async fn content_of(&self, link: DagLink) -> Result<p2p_protocol::Cid> {
        let link = ChildLink { cid: link.cid, tsize: link.tsize };
        self.names.content_id(&self.describe(String::new(), link).await?).await
    }
}

impl FsEntry {
    pub(crate) fn is_directory(&self) -> bool {
        self.kind == ContentKind::Directory
    }

    /// Reads the root of its content.
    pub(crate) async fn resolve(&self) -> Result<ResolvedNode, ReadError> {
        let root = ChunkSource::chunk(&self.source, self.content.cid, ROOT_BYTES).await;
        let (root, from) = root.map_err(|why| fetch_error(&self.name, &why))?;
        ResolvedNode::new(root, from, self.name.clone(), None, self.source.clone())
            .map_err(|why| dag_error(&self.name, why))
    }

    pub(crate) async fn read(
        source: FetchJob,
        name: String,
        link: ChildLink,
        is_unstored: bool,
        published: i64,
    ) -> Result<Self> {
        if is_unstored || link.cid.codec == Codec::Raw {
            let mut entry = Self::of_root(source, name, link, None, published)?;
            if is_unstored {
                entry.kind = ContentKind::Directory;
            }
            return Ok(entry);
        }
        let read = ChunkSource::chunk(&source, link.cid, ROOT_BYTES).await;
        let (root, _) = read.map_err(|why| fetch_error(&name, &why))?;
        let node = decode(&root).map_err(|why| dag_error(&name, why))?;
        Self::of_root(source, name, link, Some((&root, &node)), published)
    }

    /// Describes the entry with this `root`, which is `None` for a raw leaf.
    pub(super) fn of_root(
        source: FetchJob,
        name: String,
        link: ChildLink,
        root: Option<(&Chunk, &DagNode)>,
        published: i64,
    ) -> Result<Self> {
        let mut content = DagLink { cid: link.cid, size: link.tsize, tsize: link.tsize };
        let (mut kind, mut annotation) = (ContentKind::File, FileAnnotation::default());
        let mut target = None;
        let mut first_part_bytes = None;
        if let Some((root, node)) = root {
            annotation = FileAnnotation::of(root).map_err(|why| dag_error(&name, why))?;
            content.size = node.file_size().unwrap_or(0);
            match node {
                DagNode::File { parts, inline, .. } if parts.len() == 1 && inline.is_empty() => {
                    (content.cid, content.tsize) = (parts[0].cid, parts[0].tsize);
                }
                DagNode::File { parts, .. } => first_part_bytes = parts.first().map(|part| part.size),
                DagNode::Leaf(_) => {}
                DagNode::Directory { .. } | DagNode::Shard { .. } => kind = ContentKind::Directory,
                DagNode::Symlink { target: stored, .. } => {
                    kind = ContentKind::Symlink;
                    target = Some(stored.clone());
                }
            }
        }
        let modified = annotation.metadata.mtime.map_or(published, |(seconds, _)| seconds);
        Ok(FsEntry { name, kind, link, content, annotation, modified, target, first_part_bytes, log: None, source })
    }
}

pub(crate) type ByteStream = BoxStream<'static, Result<Bytes, ExportError>>;

impl Names {
    /// Returns the first `length` bytes of a large file **unverified**, if this machine stores them unencrypted. This
    /// avoids reading a whole chunk for a hint, such as the date of a photo.
    #[boxed]
    pub async fn peek(&self, file: &FsEntry, length: usize) -> Option<Bytes> {
        let mut first = file.content.cid;
        if first.codec != Codec::Raw {
            let root = file.resolve().await.ok()?;
            let DagNode::File { parts, inline, .. } = root.node() else { return None };
            first = parts.first().filter(|_| inline.is_empty())?.cid;
        }
        if first.codec != Codec::Raw || file.source.decrypts() {
            return None;
        }
        self.deps.store.peek(&first.hash, length).await.ok()?.filter(|start| start.len() == length)
    }

    /// Returns a CID that identifies the bytes of an entry, whatever its mode and time are.
    ///
    /// # Errors
    /// Fails if it is a small file that cannot be read.
    #[boxed]
    pub async fn content_id(&self, entry: &FsEntry) -> Result<p2p_protocol::Cid> {
        if entry.kind != ContentKind::File || entry.content.size > MAX_INLINE_BYTES {
            return Ok(entry.content.cid);
        }
        // A two-way folder stores such a file in one chunk with its mode and time.
        let unavailable = |_| crate::error::FsError::Unavailable(entry.name.clone());
        let pieces = self.open(entry, 0, MAX_INLINE_BYTES).await.map_err(unavailable)?;
        let bytes = pieces.try_collect::<Vec<_>>().await.map_err(unavailable)?.concat();
        Ok(p2p_protocol::Cid::of(Codec::Raw, &bytes))
    }

    /// Streams `length` bytes of a file from `offset`.
    ///
    /// # Errors
    /// Fails if its root cannot be read.
    #[boxed]
    pub async fn open(
        &self,
        file: &FsEntry,
        offset: u64,
        length: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ExportError>>, ExportError> {
        self.deps.export.read(file.resolve().await?, &file.name, offset, Some(length))
    }

    /// Returns the walker through which everything that reads a tree prefetches it.
    pub fn walker(&self) -> &TreeWalker {
        &self.deps.inspect.walker
    }

    /// Streams a resolved file from `offset`, for `length` bytes or to its end. Fails if it is not a file.
    pub fn read(
        &self,
        file: ResolvedNode,
        reference: &str,
        offset: u64,
        length: Option<u64>,
    ) -> Result<ByteStream, ExportError> {
        self.deps.export.read(file, reference, offset, length)
    }
}
