//! Converts stored content into entries of the two-way state, and reads the files of such entries.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_content::{
    export::{DiskSources, sparse_bytes},
    inspect::{MAX_PATH_BYTES, ResolvedNode},
    scanner::is_temporary_in_repository,
};
use p2p_node_util::boxed;
use p2p_protocol::{
    Codec,
    dag::{
        ChildLink, DagLink, DagNode, FileBuilder, FileMetadata, FileWalker, MAX_ENTRIES, decode, symlink_with_profile,
    },
    seal::ContentKey,
    two_way::{DatabaseLog, EntryContent, StateKind, group_id, is_git_object},
};

use crate::{Result, error::FsError, trees::DraftNodes, writer::Writer};

/// What a link of a tree leads to.
pub(crate) enum DescribedLink {
    /// A directory with these permission bits.
    Directory(Option<u32>),
    Entry(EntryContent),
}

/// Describes the content at `node`. With `is_repository`, a directory is described as a single repository entry.
pub(super) async fn describe(
    nodes: &DraftNodes<FetchJob>,
    node: ChildLink,
    is_repository: bool,
) -> Result<DescribedLink> {
    let mode = match describe_root(nodes, node).await? {
        DescribedLink::Directory(mode) if is_repository => mode,
        described => return Ok(described),
    };
    let members = list_repository(nodes, node).await?;
    let mut ids = Vec::new();
    for member in &members {
        if is_git_object(&member.path) {
            ids.push((&*member.path, [0; 32]));
        } else if let DescribedLink::Entry(content) = describe_root(nodes, member.link).await? {
            ids.push((&*member.path, content.id));
        }
    }
    let id = group_id(ids);
    Ok(DescribedLink::Entry(EntryContent { kind: StateKind::Repository, id, size: 0, mode, node, logs: Vec::new() }))
}

/// Describes the content at `node` from its root chunk. The id of a file or link is the hash of the root that it would
/// have without its time and mode.
pub(crate) async fn describe_root(nodes: &DraftNodes<FetchJob>, node: ChildLink) -> Result<DescribedLink> {
    let entry = |kind, plain: DagLink, mode| {
        let size = if kind == StateKind::File { plain.size } else { 0 };
        Ok(DescribedLink::Entry(EntryContent { kind, id: plain.cid.hash.digest, size, mode, node, logs: Vec::new() }))
    };
    let own = |size| DagLink { cid: node.cid, size, tsize: node.tsize };
    if node.cid.codec == Codec::Raw {
        return entry(StateKind::File, own(node.tsize), None);
    }
    let root = nodes.valid(decode(&nodes.read(node.cid).await?))?;
    let mode = root.metadata().mode.map(|mode| mode & 0o777);
    match root {
        DagNode::Directory { .. } | DagNode::Shard { .. } => Ok(DescribedLink::Directory(mode)),
        DagNode::Symlink { target, .. } => {
            let (_, plain) = nodes.valid(symlink_with_profile(&target, FileMetadata::default(), &nodes.profile()))?;
            entry(StateKind::Link, plain, None)
        }
        DagNode::Leaf(leaf) => {
            let size = leaf.bytes.len() as u64;
            entry(StateKind::File, nodes.profile().leaf(leaf.bytes).map_or(own(size), |(plain, _)| plain), mode)
        }
        DagNode::File { size, inline, .. } if !inline.is_empty() => entry(StateKind::File, own(size), mode),
        DagNode::File { parts, .. } => {
            let mut plain = FileBuilder::with_profile(FileMetadata::default(), nodes.profile());
            for part in parts {
                plain.add_leaf(DagLink { cid: part.cid, size: part.size, tsize: part.tsize }, &mut Vec::new());
            }
            entry(StateKind::File, plain.finish(&mut Vec::new()), mode)
        }
    }
}

/// Returns whether two entries, each given with the nodes that hold it, have the same content. A file's id depends on
/// how it was chunked, so the bytes are compared if the ids differ.
pub(crate) async fn is_same_content(
    (old_nodes, old): (&DraftNodes<FetchJob>, &EntryContent),
    (new_nodes, new): (&DraftNodes<FetchJob>, &EntryContent),
) -> bool {
    old.id == new.id || are_alike(old, new) && old_nodes.has_same_bytes(old.node.cid, new_nodes, new.node.cid).await
}

/// Returns whether both are non-empty files of the same size, without database logs.
fn are_alike(one: &EntryContent, other: &EntryContent) -> bool {
    let is_single = |of: &EntryContent| of.kind == StateKind::File && of.logs.is_empty();
    is_single(one) && is_single(other) && one.size == other.size && one.size > 0
}

/// Combines an SQLite database and its logs into one entry.
pub(super) fn with_logs(database: EntryContent, logs: &[(DatabaseLog, EntryContent)]) -> EntryContent {
    let id = group_id(logs.iter().map(|(log, content)| (log.ending(), content.id)).chain([("", database.id)]));
    EntryContent { id, logs: logs.iter().map(|(log, content)| (*log, content.node)).collect(), ..database }
}

/// A file, link or directory in a stored git repository.
#[derive(Clone, Debug)]
pub struct RepositoryMember {
    /// Its path in the repository: valid file names joined by `/`.
    pub path: String,
    /// Its root.
    pub link: ChildLink,
    /// Whether it is a directory. A directory is listed before its contents.
    pub is_directory: bool,
}

async fn list_repository(nodes: &DraftNodes<FetchJob>, root: ChildLink) -> Result<Vec<RepositoryMember>> {
    let mut members = Vec::new();
    let mut unread = vec![(String::new(), root)];
    while let Some((path, link)) = unread.pop() {
        if path.len() > MAX_PATH_BYTES || members.len() + unread.len() > MAX_ENTRIES {
            return Err(FsError::TooLarge(nodes.name.clone()));
        }
        // Skip git's lock and temporary files. A drive stores them because git is still running there, but in a synced
        // folder they would block every git command.
        if is_temporary_in_repository(&Vec::from_iter(path.split('/'))) {
            continue;
        }
        let entries = if is_git_object(&path) { None } else { nodes.entries(link.cid).await? };
        let above = if path.is_empty() { String::new() } else { format!("{path}/") };
        members.push(RepositoryMember { path, link, is_directory: entries.is_some() });
        unread.extend(entries.into_iter().flatten().map(|(name, link)| (format!("{above}{name}"), link)));
    }
    Ok(members.split_off(1))
}

/// A stored file or link that is being read.
pub enum StoredMember {
    /// The target of a symbolic link.
    Link(Bytes),
    /// The time, mode and verified bytes of a file. An error is the reason why the rest cannot be read.
    File(FileMetadata, BoxStream<'static, Result<Bytes, String>>),
}

/// Reads the content of a state's entries. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("EntryReader({:?})", nodes.name)]
pub struct EntryReader {
    pub(super) writer: Writer,
    pub(super) nodes: Arc<DraftNodes<FetchJob>>,
}

impl EntryReader {
    /// Returns the key of the content, with which new content must be sealed too.
    pub fn key(&self) -> Option<ContentKey> {
        self.nodes.key()
    }

    /// Lists what is in a repository, without git's locks and unfinished objects.
    ///
    /// # Errors
    /// Fails if one of its directories is unavailable.
    #[boxed]
    pub async fn list(&self, repository: ChildLink) -> Result<Vec<RepositoryMember>> {
        list_repository(&self.nodes, repository).await
    }

    /// Returns the id and size of a file or link, or `None` if it is a directory or is unavailable.
    #[boxed]
    pub async fn describe(&self, link: ChildLink) -> Option<EntryContent> {
        match describe_root(&self.nodes, link).await.ok()? {
            DescribedLink::Entry(content) => Some(content),
            DescribedLink::Directory(_) => None,
        }
    }

    /// Returns the modification time of a file, in Unix seconds and nanoseconds, if it was stored with one.
    ///
    /// # Errors
    /// Fails if its root is unavailable.
    #[boxed]
    pub async fn modified(&self, link: ChildLink) -> Result<Option<(i64, u32)>> {
        if link.cid.codec == Codec::Raw {
            return Ok(None);
        }
        Ok(self.nodes.valid(decode(&self.nodes.read(link.cid).await?))?.metadata().mtime)
    }

    /// Returns the space that a file needs if its runs of zeros become holes, or `None` if it is unavailable.
    #[boxed]
    pub async fn sparse_bytes(&self, link: ChildLink, block_bytes: u64) -> Option<u64> {
        sparse_bytes(&self.nodes.source, &self.nodes.read(link.cid).await.ok()?, block_bytes).await
    }

    /// Returns whether `stored` has the same content as the local file `own`, whose data is `bytes`, even if the two
    /// are chunked differently.
    pub async fn is_cut_of(
        &self,
        stored: &EntryContent,
        own: &EntryContent,
        bytes: BoxStream<'_, Result<Bytes, ()>>,
    ) -> bool {
        are_alike(stored, own) && self.nodes.has_bytes(stored.node.cid, bytes).await
    }

    /// Returns the time, mode and bytes of a file of at most `max_bytes`. For a small file this is much cheaper than
    /// [`open`](Self::open).
    ///
    /// # Errors
    /// Fails if the content is unavailable, is longer than `max_bytes`, or is not a file.
    #[boxed]
    pub async fn read_small(&self, link: ChildLink, max_bytes: u64) -> Result<(FileMetadata, Vec<Bytes>)> {
        let root = self.nodes.valid(decode(&self.nodes.read(link.cid).await?))?;
        let mut walker = self.nodes.valid(FileWalker::from_node(&root, link.cid, 0..u64::MAX))?;
        if walker.size() > max_bytes {
            return Err(FsError::TooLarge(self.nodes.name.clone()));
        }
        let mut pieces = Vec::new();
        while let Some(piece) = self.nodes.next_bytes(&mut walker).await? {
            pieces.push(piece);
        }
        Ok((root.metadata(), pieces))
    }

    /// Opens a file or link.
    ///
    /// # Errors
    /// Returns the reason if its root is unavailable, or is that of a directory.
    pub async fn open(&self, link: ChildLink) -> Result<StoredMember, String> {
        self.download(link, DiskSources::default(), false).await
    }

    /// Like [`open`](Self::open), but does not fetch chunks that the local `sources` have. With `is_bulk`, the download
    /// has a lower priority than saves.
    #[boxed]
    pub async fn download(&self, link: ChildLink, sources: DiskSources, is_bulk: bool) -> Result<StoredMember, String> {
        let DraftNodes { name, source, .. } = &*self.nodes;
        let source = if is_bulk { source.clone().in_bulk() } else { source.clone() };
        let root = self.nodes.read(link.cid).await.map_err(|why| why.to_string())?;
        let file = ResolvedNode::new(root, self.writer.names().local(), name.clone(), None, source);
        let file = file.map_err(|why| why.to_string())?;
        if let DagNode::Symlink { target, .. } = file.node() {
            return Ok(StoredMember::Link(target.clone()));
        }
        let metadata = file.node().metadata();
        let bytes = self.writer.deps.export.download(file, name, sources).map_err(|why| why.to_string())?;
        Ok(StoredMember::File(metadata, bytes.map_err(|why| why.to_string()).boxed()))
    }
}
