//! Walks a DAG level by level, reading each distinct node of a level once however often it is linked.
//!
//! The content size includes repeats, as `get` would write them, so each node carries its number of occurrences. A
//! small DAG that expands to a huge tree thus costs only its distinct nodes.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_protocol::{
    Chunk, Cid, Codec,
    catalogue::ContentKind,
    dag::{DagNode, decode, links},
};

use super::{FETCH_CONCURRENCY, ReadError, Result, dag_error, fetch_error, kind};

/// Expected size of an inner node. Flat directories built by this program are at most 256 KiB.
pub(super) const NODE_BYTES: u64 = 64 * 1024;
/// Maximum inner nodes per level, at about 120 bytes of memory each: enough for 40 million files or one 300 TiB file.
pub(super) const MAX_LEVEL_WIDTH: usize = 300_000;
/// Maximum DAG depth. Every real tree is shallower, because a path has at most 4096 bytes.
pub(super) const MAX_LEVELS: usize = 8192;

/// Returns a DAG's kind and content size. Calls `visit` for each chunk, without fetching raw leaves.
pub async fn measure_dag<S: ChunkSource>(
    source: &S,
    root: Cid,
    reference: &str,
    visit: impl FnMut(Cid, u64) -> Result<()>,
) -> Result<(ContentKind, u64)> {
    let (chunk, _) = source.chunk(root, NODE_BYTES).await.map_err(|why| fetch_error(reference, &why))?;
    let kind = kind(&decode(&chunk).map_err(|why| dag_error(reference, why))?);
    Ok((kind, walk(source, root, reference, true, visit).await?))
}

/// Walks the DAG under `root` and returns its content size. Calls `visit` at least once per chunk, with its length if
/// known. Raw leaves (never fetched) and the inner nodes of files are visited only if `leaves` is set.
pub(super) async fn walk<S: ChunkSource>(
    source: &S,
    root: Cid,
    reference: &str,
    leaves: bool,
    mut visit: impl FnMut(Cid, u64) -> Result<()>,
) -> Result<u64> {
    let mut visit = |cid, bytes| visit(source.stored_cid(cid), bytes);
    let mut size = 0_u64;
    // Maps each node to the number of times that its content counts towards the size. The number is 0 for nodes inside
    // a file, whose root has already been counted.
    let mut level = BTreeMap::from([(root, 1_u64)]);
    for _ in 0..MAX_LEVELS {
        if level.is_empty() {
            return Ok(size);
        }
        let mut next = BTreeMap::new();
        let mut nodes = stream::iter(std::mem::take(&mut level))
            .map(async |(cid, times)| (source.chunk(cid, NODE_BYTES).await, times))
            .buffer_unordered(FETCH_CONCURRENCY);
        while let Some((got, times)) = nodes.next().await {
            let (chunk, _) = got.map_err(|why| fetch_error(reference, &why))?;
            visit(*chunk.cid(), chunk.len() as u64)?;
            size = size.saturating_add(expand_node(&chunk, times, reference, leaves, &mut next, &mut visit)?);
        }
        level = next;
    }
    Err(ReadError::TooDeep { reference: reference.to_owned(), most: MAX_LEVELS })
}

/// Returns the content size under `root`, including repeats.
pub(super) async fn content_bytes<S: ChunkSource>(source: &S, root: Cid, reference: &str) -> Result<u64> {
    walk(source, root, reference, false, |_, _| Ok(())).await
}

/// Adds a node's children to the next level and returns the content bytes that the node contributes.
fn expand_node(
    chunk: &Chunk,
    times: u64,
    reference: &str,
    leaves: bool,
    next: &mut BTreeMap<Cid, u64>,
    visit: &mut impl FnMut(Cid, u64) -> Result<()>,
) -> Result<u64> {
    let node = decode(chunk).map_err(|why| dag_error(reference, why))?;
    let mut size = 0_u64;
    let file = match node.file_size() {
        Some(bytes) => {
            size = bytes.saturating_mul(times);
            if !leaves {
                return Ok(size);
            }
            true
        }
        None => false,
    };
    let child_times = if file { 0 } else { times };
    if let DagNode::File { parts, .. } = &node {
        // A part states its content size, which for a raw leaf is the chunk length.
        for part in parts {
            add_child(part.cid, part.size, child_times, next, visit, leaves, reference)?;
        }
        return Ok(size);
    }
    for link in links(chunk).map_err(|why| dag_error(reference, why))? {
        if link.cid.codec == Codec::Raw {
            size = size.saturating_add(link.tsize.saturating_mul(child_times));
        }
        add_child(link.cid, link.tsize, child_times, next, visit, leaves, reference)?;
    }
    Ok(size)
}

fn add_child(
    cid: Cid,
    bytes: u64,
    times: u64,
    next: &mut BTreeMap<Cid, u64>,
    visit: &mut impl FnMut(Cid, u64) -> Result<()>,
    leaves: bool,
    reference: &str,
) -> Result<()> {
    if cid.codec == Codec::Raw {
        return if leaves { visit(cid, bytes) } else { Ok(()) };
    }
    let count = next.entry(cid).or_insert(0);
    *count = count.saturating_add(times);
    if next.len() > MAX_LEVEL_WIDTH {
        return Err(ReadError::TooWide { reference: reference.to_owned(), most: MAX_LEVEL_WIDTH });
    }
    Ok(())
}
