//! Searches one tree: walks its indexed nodes, then reads the directories that have a match.

use std::sync::Arc;

use futures::{StreamExt as _, future::join_all, stream};
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_content::inspect::{DirectoryItem, ReadError};
use p2p_protocol::{
    Cid, Codec,
    catalogue::ContentKind,
    dag::{DagNode, DirectoryEntry},
};

use super::{
    TreeMatches,
    index::{IndexedNode, NameIndex, entries_of, read_node},
};
use crate::trees::text_match::{fold, has_any_word, is_match};

/// Concurrent reads of directories, which hide the latency of a slow link.
const CONCURRENT_READS: usize = 16;
/// Maximum number of nodes that a walk visits. A few chunks that link to each other many times would otherwise make it
/// take practically for ever.
const MAX_VISITS: usize = 1 << 23;
/// Maximum depth in nodes. A path has at most 4096 bytes, and therefore at most half as many components.
const MAX_DEPTH: usize = 2048;
const MAX_PATH_BYTES: usize = 4096;
/// Maximum number of unsearchable paths listed per tree. Any further ones are reported as a single gap at the root.
const MAX_GAPS: usize = 100;

impl TreeMatches {
    fn add_gap(&mut self, path: String, why: ReadError) {
        let path = if self.gaps.len() < MAX_GAPS { path } else { String::new() };
        if self.gaps.iter().all(|(known, _)| *known != path) {
            self.gaps.push((path, why));
        }
    }
}

/// A node, and where it is in the tree.
struct NodePlace {
    cid: Cid,
    path: String,
    depth: usize,
}

/// Returns up to `limit` entries below `root`, which is at the path `top`, that [match](is_match) the folded `text`.
pub async fn search_tree<S: ChunkSource>(
    index: &NameIndex,
    source: &S,
    root: Cid,
    top: &str,
    text: &str,
    limit: usize,
) -> TreeMatches {
    let (mut hits, mut left) = (Vec::new(), limit);
    let mut matches = walk(index, source, root, |place, node| {
        if has_any_word(&node.names, text) {
            let folder = fold(&[top, &place.path].concat());
            let matching = node.names.split('/').enumerate().filter(|(_, name)| is_match(&folder, name, text));
            let positions: Vec<_> = matching.map(|(at, _)| at).take(left).collect();
            left -= positions.len();
            if !positions.is_empty() {
                hits.push((place.path.clone(), place.cid, positions));
            }
        }
        left > 0
    })
    .await;

    let mut entries = Vec::new();
    let read = |(path, cid, positions): (String, Cid, Vec<usize>)| async move {
        (path, positions, read_node(source, cid).await.map(entries_of))
    };
    let mut directories = stream::iter(hits).map(read).buffer_unordered(CONCURRENT_READS);
    while let Some((path, positions, all)) = directories.next().await {
        match all {
            Ok(all) => {
                let matching = positions.into_iter().filter_map(|at| all.get(at).cloned());
                entries.extend(matching.map(|entry| (format!("{path}/{}", entry.name), entry)));
            }
            Err(why) => matches.add_gap(path, why),
        }
    }
    let items = stream::iter(entries).map(|(path, entry)| async move { (path, describe(index, source, entry).await) });
    let mut items = items.buffer_unordered(CONCURRENT_READS);
    while let Some((path, item)) = items.next().await {
        match item {
            Ok(item) => matches.found.push((path, item)),
            Err(why) => matches.add_gap(path, why),
        }
    }
    matches.found.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    matches
}

async fn describe<S: ChunkSource>(
    index: &NameIndex,
    source: &S,
    DirectoryEntry { name, cid, tsize }: DirectoryEntry,
) -> Result<DirectoryItem, ReadError> {
    if cid.codec == Codec::Raw {
        return Ok(DirectoryItem { name, cid, kind: ContentKind::File, size: tsize });
    }
    let node = read_node(source, cid).await?;
    let mut size = node.file_size().unwrap_or(0);
    let kind = match node {
        DagNode::Leaf(_) | DagNode::File { .. } => ContentKind::File,
        DagNode::Symlink { .. } => ContentKind::Symlink,
        DagNode::Directory { .. } | DagNode::Shard { .. } => {
            walk(index, source, cid, |_, node| {
                size = size.saturating_add(node.size);
                true
            })
            .await;
            ContentKind::Directory
        }
    };
    Ok(DirectoryItem { name, cid, kind, size })
}

/// Visits the nodes below `root` until `visit` returns `false`, and returns the gaps. It goes depth first, and so holds
/// at most [`CONCURRENT_READS`] nodes per level.
async fn walk<S: ChunkSource>(
    index: &NameIndex,
    source: &S,
    root: Cid,
    mut visit: impl FnMut(&NodePlace, &IndexedNode) -> bool,
) -> TreeMatches {
    let (mut result, mut unread, mut visits) = (TreeMatches::default(), Vec::new(), 0);
    // The stack of open nodes, each with the index of its next child.
    let mut open: Vec<(NodePlace, Arc<IndexedNode>, usize)> = Vec::new();
    let mut next = (root.codec != Codec::Raw).then(|| NodePlace { cid: root, path: String::new(), depth: 0 });
    loop {
        if let Some(place) = next.take() {
            visits += 1;
            if visits > MAX_VISITS {
                result.add_gap(String::new(), ReadError::TooManyEntries { reference: "it".into(), most: MAX_VISITS });
                return result;
            } else if place.depth > MAX_DEPTH || place.path.len() > MAX_PATH_BYTES {
                result.add_gap(place.path, ReadError::TooDeep { reference: "it".into(), most: place.depth - 1 });
            } else if let Some(node) = index.get(source, place.cid) {
                open.push((place, node, 0));
            } else {
                unread.push(place);
            }
            tokio::task::coop::consume_budget().await;
        }
        if unread.len() == CONCURRENT_READS || open.is_empty() && !unread.is_empty() {
            let load = |place: NodePlace| async move { (index.load(source, place.cid).await, place) };
            for (node, place) in join_all(std::mem::take(&mut unread).into_iter().rev().map(load)).await {
                match node {
                    Ok(node) => open.push((place, node, 0)),
                    Err(why) => result.add_gap(place.path, why),
                }
            }
        }
        let Some((place, node, at)) = open.last_mut() else { return result };
        if *at == 0 && !visit(place, node) {
            return result;
        }
        next = node.children.get(*at).map(|(name, cid)| {
            let path = if name.is_empty() { place.path.clone() } else { [&place.path, "/", name].concat() };
            NodePlace { cid: *cid, path, depth: place.depth + 1 }
        });
        *at += 1;
        if next.is_none() {
            open.pop();
        }
    }
}
