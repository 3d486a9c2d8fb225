//! Finds the files that missing chunks belong to. A file counts as lost if even one of its chunks is missing.

use std::collections::HashSet;

use futures::{StreamExt as _, stream::FuturesUnordered};
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchError};
use p2p_protocol::{
    Chunk, Cid, Codec, Multihash,
    dag::{DagNode, decode},
};

use super::{
    FETCH_CONCURRENCY, Result, dag_error, fetch_error,
    level_walk::{MAX_LEVEL_WIDTH, NODE_BYTES},
};

/// Maximum total bytes of the listed paths. With escaping, they still fit into one line of the local API.
const MAX_LISTED_BYTES: usize = 512 * 1024;
/// A walk follows at most `BASE_LINKS` links, plus `LINKS_PER_CHUNK` for each distinct chunk. The limit is needed
/// because a few nodes with repeated links can expand to 2^30 files.
const BASE_LINKS: u64 = 1 << 20;
const LINKS_PER_CHUNK: u64 = 16;

/// The files of a tree that cannot be read.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LostFiles {
    /// The number of lost files. A folder whose directory node is lost counts as one.
    pub count: u64,
    /// The sorted paths of the first lost files that were found. The root has the empty path.
    pub paths: Vec<String>,
}

/// A set of missing chunks, keyed by hash prefix at about 16 bytes each. A false positive only costs a fetch.
#[derive(Default, Debug)]
pub(super) struct MissingChunks(HashSet<[u8; 8]>);

impl MissingChunks {
    pub(super) fn insert(&mut self, hash: &Multihash) {
        self.0.extend(hash.digest.first_chunk::<8>());
    }

    /// Returns whether the DAG at `cid` may contain a missing chunk. Only a raw leaf that is not in this set is known
    /// to be intact.
    fn may_affect(&self, cid: Cid) -> bool {
        cid.codec != Codec::Raw || cid.hash.digest.first_chunk::<8>().is_some_and(|start| self.0.contains(start))
    }
}

/// The result of examining one file or folder.
#[derive(Default)]
struct ExaminedEntry {
    is_lost: bool,
    /// For a folder, the children that may be lost.
    children: Vec<(String, Cid)>,
    links: u64,
}

/// Finds the files below `root` that cannot be read. `chunks` is the number of distinct chunks in the tree.
pub(super) async fn find<S: ChunkSource>(
    source: &S,
    root: Cid,
    chunks: u64,
    missing: &MissingChunks,
    reference: &str,
) -> Result<LostFiles> {
    let mut lost = LostFiles::default();
    let mut listed_bytes = 0;
    let mut links_left = BASE_LINKS + LINKS_PER_CHUNK * chunks;
    let mut waiting = vec![(String::new(), root)];
    let mut running = FuturesUnordered::new();
    while links_left > 0 {
        // While the queue is long, entries are examined one at a time, because each may be a large folder that
        // lengthens it further.
        let concurrency = if waiting.len() > MAX_LEVEL_WIDTH { 1 } else { FETCH_CONCURRENCY };
        while running.len() < concurrency
            && let Some((path, cid)) = waiting.pop()
        {
            running.push(async move { (path, examine(source, cid, missing, reference).await) });
        }
        let Some((path, entry)) = running.next().await else { break };
        let entry = entry?;
        links_left = links_left.saturating_sub(entry.links);
        for (name, cid) in entry.children {
            waiting.push((if path.is_empty() { name } else { format!("{path}/{name}") }, cid));
        }
        if entry.is_lost {
            lost.count += 1;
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
    root: Cid,
    missing: &MissingChunks,
    reference: &str,
) -> Result<ExaminedEntry> {
    let mut entry = ExaminedEntry::default();
    let mut is_file = false;
    let mut seen = HashSet::new();
    let mut unread = vec![root];
    while let Some(cid) = unread.pop() {
        entry.links += 1;
        if !missing.may_affect(cid) || !seen.insert(cid) {
            continue;
        }
        // Even a leaf that was reported missing is fetched: cached chunks do not count as copies, but `get` can read
        // them.
        let Some(chunk) = fetch(source, cid, reference).await? else {
            entry.is_lost = true;
            if is_file {
                break;
            }
            continue;
        };
        match decode(&chunk).map_err(|why| dag_error(reference, why))? {
            DagNode::Leaf(_) | DagNode::Symlink { .. } => {}
            DagNode::File { parts, .. } => {
                is_file = true;
                unread.extend(parts.iter().map(|part| part.cid));
            }
            DagNode::Directory { entries, .. } => {
                entry.children.extend(entries.into_iter().map(|child| (child.name, child.cid)));
            }
            DagNode::Shard { links, .. } => {
                for link in links {
                    match link.name {
                        Some(name) => entry.children.push((name, link.cid)),
                        None => unread.push(link.cid),
                    }
                }
            }
        }
    }
    entry.links += entry.children.len() as u64;
    entry.children.retain(|(_, cid)| missing.may_affect(*cid));
    Ok(entry)
}

async fn fetch<S: ChunkSource>(source: &S, cid: Cid, reference: &str) -> Result<Option<Chunk>> {
    match source.chunk(cid, NODE_BYTES).await {
        Ok((chunk, _)) => Ok(Some(chunk)),
        Err(FetchError::NotFound { .. }) => Ok(None),
        Err(why) => Err(fetch_error(reference, &why)),
    }
}
