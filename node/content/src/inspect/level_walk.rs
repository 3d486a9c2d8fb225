//! Walks a DAG level by level, reading each distinct node of a level once however often it is linked.
//!
//! The content size includes repeats, as `get` would write them, so each node carries its number of occurrences. A
//! small DAG that expands to a huge tree thus costs only its distinct nodes.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchError};
use p2p_protocol::{
    Chunk, Cid, Codec,
    catalogue::ContentKind,
    dag::{DagError, DagNode, decode, links},
};

use super::{FETCH_CONCURRENCY, ReadError, Result, dag_error, fetch_error, kind};

/// Expected size of an inner node. Flat directories built by this program are at most 256 KiB.
pub(super) const NODE_BYTES: u64 = 64 * 1024;
/// Maximum inner nodes per level, at about 120 bytes of memory each: enough for 40 million files or one 300 TiB file.
pub(super) const MAX_LEVEL_WIDTH: usize = 300_000;
/// Maximum DAG depth. Every real tree is shallower, because a path has at most 4096 bytes.
const MAX_LEVELS: usize = 8192;

/// The part of a DAG that a walk covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LevelScope {
    /// The directories and the roots of files, which determine the content size.
    Entries,
    /// Every chunk.
    AllChunks,
    /// Like `AllChunks`, but an unavailable node is visited with length 0 instead of ending the walk.
    AvailableChunks,
}

/// The result of a walk.
pub(super) struct WalkSummary {
    /// Content size in bytes, including repeats.
    pub(super) size: u64,
    /// Whether every node was available.
    pub(super) is_complete: bool,
}

/// Returns a DAG's kind and content size. Calls `visit` for each chunk, without fetching raw leaves.
pub async fn measure_dag<S: ChunkSource>(
    source: &S,
    root: Cid,
    reference: &str,
    visit: impl FnMut(Cid, u64) -> Result<()>,
) -> Result<(ContentKind, u64)> {
    let (chunk, _) = source.chunk(root, NODE_BYTES).await.map_err(|why| fetch_error(reference, &why))?;
    let kind = kind(&decode(&chunk).map_err(|why| dag_error(reference, why))?);
    Ok((kind, walk(source, &[root], reference, LevelScope::AllChunks, visit).await?.size))
}

/// Calls `visit` for each chunk of the DAGs under `roots`, without fetching raw leaves.
pub async fn visit_chunks<S: ChunkSource>(
    source: &S,
    roots: &[Cid],
    reference: &str,
    visit: impl FnMut(Cid, u64) -> Result<()>,
) -> Result<()> {
    walk(source, roots, reference, LevelScope::AllChunks, visit).await.map(drop)
}

/// Walks the DAGs under `roots`. Calls `visit` at least once for each chunk in `scope`, with its length if known. Raw
/// leaves are visited without being fetched.
pub(super) async fn walk<S: ChunkSource>(
    source: &S,
    roots: &[Cid],
    reference: &str,
    scope: LevelScope,
    mut visit: impl FnMut(Cid, u64) -> Result<()>,
) -> Result<WalkSummary> {
    let mut visit = |cid, bytes| visit(source.stored_cid(cid), bytes);
    let mut summary = WalkSummary { size: 0, is_complete: true };
    // Maps each node to the number of times that its content counts towards the size. The number is 0 for nodes inside
    // a file, whose root has already been counted.
    let mut level: BTreeMap<Cid, u64> = roots.iter().map(|root| (*root, 1)).collect();
    for _ in 0..MAX_LEVELS {
        if level.is_empty() {
            return Ok(summary);
        }
        let mut next = BTreeMap::<Cid, u64>::new();
        let mut nodes = stream::iter(std::mem::take(&mut level))
            .map(async |(cid, times)| (source.chunk(cid, NODE_BYTES).await, cid, times))
            .buffer_unordered(FETCH_CONCURRENCY);
        while let Some((got, cid, times)) = nodes.next().await {
            let chunk = match got {
                Ok((chunk, _)) => chunk,
                Err(FetchError::NotFound { .. }) if scope == LevelScope::AvailableChunks => {
                    summary.is_complete = false;
                    visit(cid, 0)?;
                    continue;
                }
                Err(why) => return Err(fetch_error(reference, &why)),
            };
            visit(*chunk.cid(), chunk.len() as u64)?;
            let node = decode(&chunk).map_err(|why| dag_error(reference, why))?;
            let mut child_times: u64 = times;
            if let Some(bytes) = node.file_size() {
                summary.size = summary.size.saturating_add(bytes.saturating_mul(times));
                if scope == LevelScope::Entries {
                    continue;
                }
                child_times = 0;
            }
            for (child, bytes) in child_links(&chunk, &node).map_err(|why| dag_error(reference, why))? {
                if child.codec == Codec::Raw {
                    summary.size = summary.size.saturating_add(bytes.saturating_mul(child_times));
                    visit(child, bytes)?;
                } else {
                    let count = next.entry(child).or_default();
                    *count = count.saturating_add(child_times);
                }
            }
            if next.len() > MAX_LEVEL_WIDTH {
                return Err(ReadError::TooWide { reference: reference.to_owned(), most: MAX_LEVEL_WIDTH });
            }
        }
        level = next;
    }
    Err(ReadError::TooDeep { reference: reference.to_owned(), most: MAX_LEVELS })
}

/// Returns the content size under `root`, including repeats.
pub(super) async fn content_bytes<S: ChunkSource>(source: &S, root: Cid, reference: &str) -> Result<u64> {
    Ok(walk(source, &[root], reference, LevelScope::Entries, |_, _| Ok(())).await?.size)
}

/// Returns a node's links with their stated sizes, which for raw leaves are the chunk lengths.
pub fn child_links(chunk: &Chunk, node: &DagNode) -> Result<Vec<(Cid, u64)>, DagError> {
    if let DagNode::File { parts, .. } = node {
        return Ok(parts.iter().map(|part| (part.cid, part.size)).collect());
    }
    Ok(links(chunk)?.into_iter().map(|link| (link.cid, link.tsize)).collect())
}
