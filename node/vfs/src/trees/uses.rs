//! Counts how often a tree uses each chunk, because a manifest does not say whether a removed chunk is used elsewhere.
//!
//! A chunk has one use for each path that leads to it. The counts are additive: a new version's counts are those of any
//! other version plus the difference between the two. Identical subtrees cancel out of the difference without being
//! read.

use std::{collections::BTreeMap, path::Path};

use futures::future::join_all;
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_content::{
    distinct_chunks::DistinctChunks,
    inspect::{ReadError, child_links},
};
use p2p_node_util::blocking::BlockingPool;
use p2p_protocol::{Cid, Codec, dag::decode};

use super::{DraftNodes, TreeRoots};
use crate::{Result, error::FsError};

/// Nodes read per round trip, which hides the latency of a slow link.
const MAX_ROUND: usize = 64;
/// Number of queued nodes (7 MiB) above which the smallest are read first, because they add the fewest new nodes to the
/// queue.
const CROWDED: usize = 1 << 16;
/// Limits on queued nodes and on nodes read, beyond which a walk fails. Trees of 30 million files stay below both.
const MAX_UNREAD: usize = 1 << 20;
const MAX_READ: usize = 1 << 25;

/// The difference between a new tree and an old one.
pub struct TreeGain {
    /// The difference between the two trees' chunk use counts.
    pub(crate) difference: DistinctChunks,
    /// The change in content size, in bytes.
    pub(crate) growth: i128,
    /// Whether a lost node was counted as a leaf, so that the chunks below it are missing from the difference.
    pub(crate) has_gaps: bool,
}

/// Adds the uses of the tree `new` to `uses`, and subtracts those of `old`.
/// An unreadable node is counted as a leaf if `is_lost` returns `true` for its error and its change in uses.
pub async fn add_difference<S: ChunkSource>(
    nodes: &DraftNodes<S>,
    (old, new): (Option<TreeRoots>, TreeRoots),
    uses: DistinctChunks,
    disk: (&Path, &BlockingPool),
    is_lost: impl Fn(&FsError, i64) -> bool + Copy,
) -> Result<TreeGain> {
    let content = (old.map(|old| old.content), Some(new.content));
    let gain = add_difference_of_dags(nodes, content, uses, disk, is_lost).await?;
    let attributes = (old.and_then(|old| old.attributes), new.attributes);
    let all = add_difference_of_dags(nodes, attributes, gain.difference, disk, is_lost).await?;
    Ok(TreeGain { difference: all.difference, growth: gain.growth, has_gaps: gain.has_gaps || all.has_gaps })
}

async fn add_difference_of_dags<S: ChunkSource>(
    nodes: &DraftNodes<S>,
    (old, new): (Option<Cid>, Option<Cid>),
    mut uses: DistinctChunks,
    (scratch, blocking): (&Path, &BlockingPool),
    is_lost: impl Fn(&FsError, i64) -> bool,
) -> Result<TreeGain> {
    let too_large = || FsError::TooLarge(nodes.name.clone());
    // The key is the subtree's size, its root, and whether it is a part of a file.
    let mut unread: BTreeMap<(u64, Cid, bool), i64> = BTreeMap::new();
    if old != new {
        unread.extend(old.map(|old| ((u64::MAX, old, false), -1)));
        unread.extend(new.map(|new| ((u64::MAX, new, false), 1)));
    }
    let (mut growth, mut read) = (0_i128, 0);
    let mut has_gaps = false;
    while !unread.is_empty() {
        // A parent is larger than its child, so reading the largest first lets a moved subtree cancel out. Rounds
        // start small, because reading ahead can defeat that.
        let is_crowded = unread.len() > CROWDED;
        let next = |_| if is_crowded { unread.pop_first() } else { unread.pop_last() };
        let round: Vec<_> = (0..(2 + read / 8).min(MAX_ROUND)).map_while(next).collect();
        read += round.len();
        let cids: Vec<_> = round.iter().map(|((_, cid, _), _)| *cid).collect();
        let chunks = join_all(cids.into_iter().map(|cid| nodes.read(cid))).await;
        let mut found = Vec::new();
        for (((bytes, cid, in_file), count), chunk) in round.into_iter().zip(chunks) {
            if bytes < u64::MAX && chunk.as_ref().is_err_and(|why| is_lost(why, count)) {
                has_gaps = true;
                found.push((nodes.stored(cid, bytes.min(p2p_protocol::MAX_CHUNK_BYTES as u64 / 2)), count));
                growth = growth.saturating_add(i128::from(if in_file { 0 } else { bytes }) * i128::from(count));
                continue;
            }
            let chunk = chunk?;
            found.push((nodes.stored(cid, chunk.len() as u64), count));
            let node = nodes.valid(decode(&chunk))?;
            let children = nodes.valid(child_links(&chunk, &node))?;
            let mut leaf_bytes = 0_u64;
            for (child, bytes) in children {
                if child.codec == Codec::Raw {
                    found.push((nodes.stored(child, bytes), count));
                    leaf_bytes = leaf_bytes.saturating_add(bytes);
                } else {
                    let key = (bytes, child, !node.is_directory());
                    let sum = unread.remove(&key).unwrap_or(0).checked_add(count).ok_or_else(too_large)?;
                    unread.extend((sum != 0).then_some((key, sum)));
                }
            }
            if !in_file {
                growth = growth.saturating_add(i128::from(node.file_size().unwrap_or(leaf_bytes)) * i128::from(count));
            }
        }
        if unread.len() > MAX_UNREAD || read > MAX_READ {
            return Err(too_large());
        }
        let record = move || {
            found.iter().try_for_each(|((cid, bytes), count)| uses.add_uses(cid, *bytes, *count)).map(|()| uses)
        };
        uses = blocking.run(record).await?.map_err(|why| ReadError::scratch(scratch, &why))?;
    }
    Ok(TreeGain { difference: uses, growth, has_gaps })
}
