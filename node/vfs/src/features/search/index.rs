//! An in-memory search index of the case-folded entry names of directory nodes, keyed by CID.
//!
//! A file costs its name plus one byte. Its other details are read only when it matches.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
    sync::{Arc, Mutex},
};

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_content::inspect::{ReadError, dag_error, fetch_error};
use p2p_node_util::lock;
use p2p_protocol::{
    Cid, Codec,
    dag::{DagNode, DirectoryEntry, decode},
};

use crate::trees::text_match::fold;

/// Size hint for a node: a directory of a hundred entries.
const NODE_BYTES: u64 = 8 << 10;
/// Concurrent reads of one directory's children.
const CONCURRENT_CHILDREN: usize = 16;
/// Maximum number of files whose size is cached, in a table of 34 MiB. An evicted file costs one read when its
/// directory changes.
const MAX_FILES: usize = 1_800_000;
/// Estimated memory per node in addition to its names, and per link in addition to its name.
const NODE_OVERHEAD: usize = 192;
const LINK_OVERHEAD: usize = 64;

/// The index entry for a directory or one of its shards. For a file, `names` is empty.
#[derive(Debug)]
pub struct IndexedNode {
    /// The folded names in the order of [`entries_of`], each followed by a slash.
    pub(super) names: Box<str>,
    /// The children that are not known to be files. A shard has an empty name.
    pub(super) children: Box<[(Box<str>, Cid)]>,
    /// The content bytes below this node, excluding those of `children`.
    pub(super) size: u64,
}

impl IndexedNode {
    fn memory(&self) -> usize {
        self.children.iter().fold(NODE_OVERHEAD + self.names.len(), |sum, (name, _)| sum + LINK_OVERHEAD + name.len())
    }
}

/// A bounded cache of [`IndexedNode`]s.
#[derive(Debug)]
pub struct NameIndex {
    max_bytes: usize,
    hasher: RandomState,
    state: Mutex<NameIndexState>,
}

#[derive(Default, Debug)]
struct NameIndexState {
    /// The nodes, keyed by CID and whether they were decrypted, each with the number of the last search that used it.
    nodes: HashMap<(Cid, bool), (Arc<IndexedNode>, u64)>,
    bytes: usize,
    /// The sizes of files whose links look like those of directories, by a keyed hash of their CID.
    files: HashMap<u64, u64>,
    search: u64,
    /// The number of the last search that evicted nodes.
    swept: u64,
}

impl NameIndexState {
    fn drop_unused_since(&mut self, search: u64) {
        let dropped = self.nodes.extract_if(|_, (_, used)| *used < search);
        self.bytes -= dropped.map(|(_, (node, _))| node.memory()).sum::<usize>();
    }
}

impl NameIndex {
    pub fn new(max_bytes: usize) -> Self {
        Self { max_bytes, hasher: RandomState::new(), state: Mutex::default() }
    }

    /// Returns the number of a new search.
    pub fn begin_search(&self) -> u64 {
        let mut state = lock(&self.state);
        state.search += 1;
        state.search
    }

    /// Evicts the nodes that have not been used by `search` or a later search.
    pub fn drop_unused_since(&self, search: u64) {
        lock(&self.state).drop_unused_since(search);
    }

    pub fn get(&self, source: &impl ChunkSource, cid: Cid) -> Option<Arc<IndexedNode>> {
        let state = &mut *lock(&self.state);
        let (node, used) = state.nodes.get_mut(&(cid, source.decrypts()))?;
        *used = state.search;
        Some(node.clone())
    }

    /// Reads and indexes a node. Also reads each child that is not yet known to be a file or a directory.
    pub(super) async fn load<S: ChunkSource>(&self, source: &S, cid: Cid) -> Result<Arc<IndexedNode>, ReadError> {
        let node = read_node(source, cid).await?;
        let (size, entries) = (node.file_size().unwrap_or(0), entries_of(node));
        let unknown: Vec<_> = entries.iter().filter(|of| self.is_unknown(source, of)).map(|of| of.cid).collect();
        stream::iter(unknown).for_each_concurrent(CONCURRENT_CHILDREN, |child| self.classify(source, child)).await;
        Ok(self.insert(source, cid, size, entries))
    }

    /// Records that a child is a file, or indexes it as a directory if that needs no further read. An unreadable child
    /// is treated as a directory, so that each search retries it and reports it.
    async fn classify<S: ChunkSource>(&self, source: &S, cid: Cid) {
        let Ok(node) = read_node(source, cid).await else { return };
        if node.is_directory() {
            let entries = entries_of(node);
            if !entries.iter().any(|entry| self.is_unknown(source, entry)) {
                self.insert(source, cid, 0, entries);
            }
        } else {
            let files = &mut lock(&self.state).files;
            if files.len() >= MAX_FILES {
                files.clear();
            }
            files.insert(self.hasher.hash_one(cid), node.file_size().unwrap_or(0));
        }
    }

    fn is_unknown(&self, source: &impl ChunkSource, entry: &DirectoryEntry) -> bool {
        !entry.name.is_empty() && self.file_size(entry).is_none() && self.get(source, entry.cid).is_none()
    }

    fn file_size(&self, entry: &DirectoryEntry) -> Option<u64> {
        match entry.cid.codec {
            Codec::Raw => Some(entry.tsize),
            Codec::DagPb => lock(&self.state).files.get(&self.hasher.hash_one(entry.cid)).copied(),
        }
    }

    fn insert(
        &self,
        source: &impl ChunkSource,
        cid: Cid,
        mut size: u64,
        entries: Vec<DirectoryEntry>,
    ) -> Arc<IndexedNode> {
        let (mut names, mut children) = (String::new(), Vec::new());
        for entry in entries {
            names.extend([&fold(&entry.name), "/"]);
            match self.file_size(&entry) {
                Some(bytes) => size = size.saturating_add(bytes),
                None => children.push((entry.name.into(), entry.cid)),
            }
        }
        let node = Arc::new(IndexedNode { names: names.as_str().into(), children: children.into(), size });
        let (state, memory) = (&mut *lock(&self.state), node.memory());
        // Keep the nodes that the previous search used. With LRU eviction, every read of a tree larger than the index
        // would miss.
        if state.bytes + memory > self.max_bytes && state.swept < state.search {
            state.swept = state.search;
            state.drop_unused_since(state.search - 1);
        }
        if state.bytes + memory <= self.max_bytes {
            let replaced = state.nodes.insert((cid, source.decrypts()), (node.clone(), state.search));
            state.bytes = state.bytes + memory - replaced.map_or(0, |(node, _)| node.memory());
        }
        node
    }
}

/// Reads a node. The caller reports an error beside the node's path.
pub(super) async fn read_node<S: ChunkSource>(source: &S, cid: Cid) -> Result<DagNode, ReadError> {
    let (chunk, _) = source.chunk(cid, NODE_BYTES).await.map_err(|why| fetch_error("it", &why))?;
    decode(&chunk).map_err(|why| dag_error("it", why))
}

/// Returns the links of a directory or shard. A child shard has an empty name.
pub(crate) fn entries_of(node: DagNode) -> Vec<DirectoryEntry> {
    match node {
        DagNode::Directory { entries, .. } => entries,
        DagNode::Shard { links, .. } => links
            .into_iter()
            .map(|link| DirectoryEntry { name: link.name.unwrap_or_default(), cid: link.cid, tsize: link.tsize })
            .collect(),
        DagNode::Leaf(_) | DagNode::File { .. } | DagNode::Symlink { .. } => Vec::new(),
    }
}
