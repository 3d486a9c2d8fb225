//! Finds the files that missing chunks belong to. A file counts as lost if even one of its chunks is missing.

use std::{collections::HashSet, sync::Arc};

use futures::TryStreamExt as _;
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchError};
use p2p_protocol::{
    Cid, Codec, MAX_CHUNK_BYTES, Multihash,
    dag::{DagNode, DirectoryEntry, ShardLink, decode},
};

use super::{ResolvedNode, Result, dag_error, fetch_error};
use crate::walk::{NODE_BYTES, TreeWalker, WalkStep, WalkedStep};

/// Maximum total bytes of the listed paths. With escaping, they still fit into one line of the local API.
const MAX_LISTED_BYTES: usize = 512 * 1024;
/// A walk follows at most `BASE_LINKS` links, plus `LINKS_PER_CHUNK` for each distinct chunk. The limit is needed
/// because a few nodes with repeated links can expand to 2^30 files.
const BASE_LINKS: u64 = 1 << 20;
const LINKS_PER_CHUNK: u64 = 16;
/// An entry's listing is expected to take its total size divided by this number.
const LISTING_DIVISOR: u64 = 16;

/// The files of a tree that cannot be read.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LostFiles {
    /// The number of lost files. A folder whose directory node is lost counts as one.
    pub count: u64,
    /// The total size of those files.
    pub bytes: u64,
    /// The sorted paths of the first lost files that were found. The root has the empty path.
    pub paths: Vec<String>,
}

/// A set of missing chunks, keyed by hash prefix at about 16 bytes each.
#[derive(Clone, Default, Debug)]
pub struct MissingChunks {
    prefixes: HashSet<[u8; 8]>,
    /// Whether the chunks are only assumed to be lost, so that they count as lost even though they can be fetched.
    is_assumed: bool,
}

impl MissingChunks {
    /// Returns an empty set for a forecast.
    pub fn assumed() -> Self {
        Self { is_assumed: true, ..Self::default() }
    }

    /// Adds a chunk.
    pub fn insert(&mut self, hash: &Multihash) {
        self.prefixes.extend(hash.digest.first_chunk::<8>());
    }

    fn contains(&self, hash: &Multihash) -> bool {
        hash.digest.first_chunk::<8>().is_some_and(|prefix| self.prefixes.contains(prefix))
    }

    /// Returns whether the DAG at `cid` may contain a missing chunk. Only a raw leaf that is not in this set is known
    /// to be intact.
    fn may_affect(&self, cid: Cid) -> bool {
        cid.codec != Codec::Raw || self.contains(&cid.hash)
    }
}

/// A file or folder that may be lost.
struct SuspectEntry {
    /// Its link. The name is replaced by the whole path once the entry is queued.
    link: DirectoryEntry,
    /// Whether a directory above it is assumed to be lost.
    is_cut_off: bool,
}

/// The result of examining one file or folder.
#[derive(Default)]
struct ExaminedEntry {
    is_lost: bool,
    /// The size, if it is a file whose root could be read.
    size: Option<u64>,
    /// For a folder, the children that may be lost.
    children: Vec<SuspectEntry>,
    links: u64,
}

struct LossSearch<S> {
    source: S,
    missing: MissingChunks,
    reference: String,
}

struct SuspectStep<S> {
    search: Arc<LossSearch<S>>,
    suspect: SuspectEntry,
}

impl<S: ChunkSource> WalkStep for SuspectStep<S> {
    type Item = Result<(DirectoryEntry, ExaminedEntry)>;

    fn expected_bytes(&self) -> u64 {
        let DirectoryEntry { cid, tsize, .. } = self.suspect.link;
        match cid.codec {
            Codec::Raw if self.suspect.is_cut_off || self.search.missing.is_assumed => 0,
            Codec::Raw => tsize.min(MAX_CHUNK_BYTES as u64),
            // A large entry may be a folder with a long listing.
            _ => (tsize / LISTING_DIVISOR).min(MAX_CHUNK_BYTES as u64),
        }
    }

    async fn read(self, _: u64) -> WalkedStep<Self> {
        let LossSearch { source, missing, reference } = &*self.search;
        let mut entry = match examine(source, &self.suspect, missing, reference).await {
            Ok(entry) => entry,
            Err(why) => return WalkedStep::last(Err(why)),
        };
        let path = &self.suspect.link.name;
        let mut held_bytes = 0;
        let mut children = Vec::new();
        for mut suspect in std::mem::take(&mut entry.children) {
            if !path.is_empty() {
                suspect.link.name = format!("{path}/{}", suspect.link.name);
            }
            held_bytes += (size_of::<Self>() + suspect.link.name.len()) as u64;
            children.push(Self { search: self.search.clone(), suspect });
        }
        WalkedStep { item: Some(Ok((self.suspect.link, entry))), held_bytes, children }
    }
}

/// Finds the files at or below `top` that need one of the `missing` chunks. `chunks` is the number of distinct chunks
/// in the tree.
///
/// # Errors
/// Fails if a chunk is malformed, or if fetching fails for another reason than that no machine has the chunk.
pub async fn find_lost_files<S: ChunkSource>(
    walker: &TreeWalker,
    top: &ResolvedNode<S>,
    chunks: u64,
    missing: MissingChunks,
    reference: &str,
) -> Result<LostFiles> {
    let mut lost = LostFiles::default();
    let mut listed_bytes = 0;
    let mut links_left = BASE_LINKS + LINKS_PER_CHUNK * chunks;
    let link = DirectoryEntry { name: String::new(), cid: *top.chunk.cid(), tsize: top.stated_bytes.unwrap_or(0) };
    let search = Arc::new(LossSearch { source: top.source.clone(), missing, reference: reference.to_owned() });
    let mut examined = walker.walk(vec![SuspectStep { search, suspect: SuspectEntry { link, is_cut_off: false } }]);
    while links_left > 0
        && let Some(next) = examined.try_next().await?
    {
        let (DirectoryEntry { name: path, tsize, .. }, entry) = next?;
        links_left = links_left.saturating_sub(entry.links);
        if entry.is_lost {
            lost.count += 1;
            lost.bytes = lost.bytes.saturating_add(entry.size.unwrap_or(tsize));
            listed_bytes += path.len();
            if listed_bytes <= MAX_LISTED_BYTES {
                lost.paths.push(path);
            }
        }
    }
    lost.paths.sort_unstable();
    Ok(lost)
}

/// Reads the nodes of one file, or the shards of one folder.
async fn examine<S: ChunkSource>(
    source: &S,
    suspect: &SuspectEntry,
    missing: &MissingChunks,
    reference: &str,
) -> Result<ExaminedEntry> {
    let mut entry = ExaminedEntry::default();
    let mut seen = HashSet::new();
    let mut unread = vec![(suspect.link.cid, suspect.is_cut_off)];
    while let Some((cid, is_cut_off)) = unread.pop() {
        entry.links += 1;
        let is_cut_off = is_cut_off || missing.is_assumed && missing.contains(&cid.hash);
        if !is_cut_off && !missing.may_affect(cid) || !seen.insert(cid) {
            continue;
        }
        // Even a leaf that was reported missing is fetched: cached chunks do not count as copies, but `get` can read
        // them. A node that is assumed lost is fetched, to find the files below it.
        let node = if is_cut_off && cid.codec == Codec::Raw { Ok(None) } else { fetch(source, cid, reference).await };
        // A forecast goes on to the other files.
        let node = node.or_else(|error| if missing.is_assumed { Ok(None) } else { Err(error) })?;
        entry.size = entry.size.or(node.as_ref().and_then(DagNode::file_size));
        match node {
            Some(DagNode::Directory { entries, .. }) => {
                entry.children.extend(entries.into_iter().map(|link| SuspectEntry { link, is_cut_off }));
            }
            Some(DagNode::Shard { links, .. }) => {
                for ShardLink { name, cid, tsize, .. } in links {
                    match name {
                        Some(name) => {
                            entry.children.push(SuspectEntry { link: DirectoryEntry { name, cid, tsize }, is_cut_off })
                        }
                        None => unread.push((cid, is_cut_off)),
                    }
                }
            }
            Some(DagNode::File { parts, .. }) if !is_cut_off => {
                unread.extend(parts.iter().map(|part| (part.cid, false)))
            }
            Some(_) => entry.is_lost |= is_cut_off,
            None => entry.is_lost = true,
        }
        if entry.is_lost && entry.size.is_some() {
            break;
        }
    }
    entry.links += entry.children.len() as u64;
    entry.children.retain(|child| child.is_cut_off || missing.may_affect(child.link.cid));
    Ok(entry)
}

async fn fetch<S: ChunkSource>(source: &S, cid: Cid, reference: &str) -> Result<Option<DagNode>> {
    match source.chunk(cid, NODE_BYTES).await {
        Ok((chunk, _)) => decode(&chunk).map(Some).map_err(|why| dag_error(reference, why)),
        Err(FetchError::NotFound { .. }) => Ok(None),
        Err(why) => Err(fetch_error(reference, &why)),
    }
}
