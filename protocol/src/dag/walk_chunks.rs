//! Walks all or some chunks of a DAG depth first, in pre-order and link order
//! (specs.ipfs.tech/http-gateways/trustless-gateway, `dag-scope` and `order=dfs`).

use std::{collections::HashSet, ops::Range};

use super::{DagError, DagNode, MAX_PENDING_LINKS, ShardLink, decode, links};
use crate::{Chunk, Cid, Codec, Multihash};

/// Maximum number of chunks remembered for deduplication, at about 20 bytes each: a terabyte of standard chunks. Beyond
/// that, duplicates are visited again.
const MAX_VISITED: usize = 1 << 20;

/// Selects the chunks under a root that a walk visits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DagScope {
    /// The whole DAG.
    All,
    /// Only the root.
    Block,
    /// For a file, the chunks that cover this range. For a directory, its shards but not its entries' DAGs.
    Entity(EntityRange),
}

/// An inclusive byte range, clamped to the file. Negative offsets count from the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntityRange {
    /// Offset of the first byte.
    pub first: i64,
    /// Offset of the last byte, or `None` for the end of the file.
    pub last: Option<i64>,
}

impl EntityRange {
    /// The whole file.
    pub const WHOLE: Self = Self { first: 0, last: None };

    fn resolve(self, size: u64) -> Range<u64> {
        let absolute = |at: i64| if at < 0 { size.checked_sub(at.unsigned_abs()) } else { Some(at.unsigned_abs()) };
        let first = absolute(self.first).unwrap_or(0).min(size);
        let end = match self.last {
            None => size,
            // The range is empty if it ends before the start of the file.
            Some(last) => absolute(last).map_or(0, |last| last.saturating_add(1)).min(size),
        };
        first..end.max(first)
    }
}

/// The chunk that a walk needs next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkStep {
    /// The chunk to pass to [`ChunkWalker::supply`].
    pub cid: Cid,
    /// Whether the chunk was visited before and is needed only for its children.
    pub revisit: bool,
}

/// A chunk that a walk has yet to visit.
#[derive(Clone, Copy, Debug)]
pub struct ChunkVisit {
    /// The chunk.
    pub cid: Cid,
    /// The size of the chunk and its descendants, as its parent states it.
    pub tsize: u64,
    descent: Descent,
    /// The number of known chunks that the walk visits after this one's descendants.
    pending: usize,
}

/// Selects the descendants of a chunk to visit.
#[derive(Clone, Copy, Debug)]
enum Descent {
    All,
    Nothing,
    Entity(EntityRange),
    /// The parts of a file node that overlap `start..end`. `offset` and `size` locate the node in its file.
    Part {
        offset: u64,
        size: u64,
        start: u64,
        end: u64,
    },
    Shards,
}

/// The children of a chunk that a walk visits.
#[derive(Debug)]
pub struct ChunkChildren {
    /// The children, in order.
    pub visits: Vec<ChunkVisit>,
    /// Whether they lead to all descendants of the chunk.
    pub is_whole: bool,
}

impl ChunkVisit {
    /// Returns the first visits of a walk over the chunks on the `path` to `root`, then `root`, then the descendants in
    /// `scope`.
    pub fn tops(path: &[Cid], root: Cid, scope: DagScope) -> Vec<Self> {
        let descent = match scope {
            DagScope::All => Descent::All,
            DagScope::Block => Descent::Nothing,
            DagScope::Entity(span) => Descent::Entity(span),
        };
        let before = path.iter().map(|cid| Self::new(*cid, u64::MAX, Descent::Nothing));
        before.chain([Self::new(root, u64::MAX, descent)]).collect()
    }

    fn new(cid: Cid, tsize: u64, descent: Descent) -> Self {
        Self { cid, tsize, descent, pending: 0 }
    }

    /// Returns the visits that follow from this visit's `chunk`.
    ///
    /// # Errors
    /// The DAG is invalid, or a walk would have to remember more than [`MAX_PENDING_LINKS`] links.
    pub fn children(&self, chunk: &Chunk) -> Result<ChunkChildren, DagError> {
        let cid = self.cid;
        let mut children = match self.descent {
            // A chunk on the path may be visited again later with its whole subtree.
            Descent::Nothing => ChunkChildren { visits: Vec::new(), is_whole: false },
            Descent::All => {
                let visits = links(chunk)?.into_iter().map(|link| Self::new(link.cid, link.tsize, Descent::All));
                ChunkChildren { visits: visits.collect(), is_whole: true }
            }
            Descent::Shards => match decode(chunk)? {
                DagNode::Shard { links, .. } => child_shards(&links),
                _ => return Err(DagError::Shard("its child is not a shard")),
            },
            Descent::Part { offset, size: expected, start, end } => {
                let node = decode(chunk)?;
                match node.file_size() {
                    None => return Err(DagError::NotAFile(cid)),
                    // This check keeps sums of offsets from overflowing.
                    Some(found) if found != expected => return Err(DagError::Length { cid, expected, found }),
                    Some(_) => overlapping_parts(node, offset, start..end),
                }
            }
            Descent::Entity(span) => match decode(chunk)? {
                DagNode::Shard { links, .. } => child_shards(&links),
                node => {
                    let range = span.resolve(node.file_size().unwrap_or(0));
                    overlapping_parts(node, 0, range)
                }
            },
        };
        if self.pending + children.visits.len() > MAX_PENDING_LINKS {
            return Err(DagError::TooWide(MAX_PENDING_LINKS));
        }
        for (later_siblings, visit) in children.visits.iter_mut().rev().enumerate() {
            visit.pending = self.pending + later_siblings;
        }
        Ok(children)
    }
}

fn child_shards(links: &[ShardLink]) -> ChunkChildren {
    let shards = links.iter().filter(|link| link.name.is_none());
    let visits = Vec::from_iter(shards.map(|link| ChunkVisit::new(link.cid, link.tsize, Descent::Shards)));
    ChunkChildren { is_whole: visits.len() == links.len(), visits }
}

/// Returns the parts of the file node at `offset` that overlap `range`.
fn overlapping_parts(node: DagNode, offset: u64, range: Range<u64>) -> ChunkChildren {
    let mut children = ChunkChildren { visits: Vec::new(), is_whole: !node.is_directory() };
    let DagNode::File { inline, parts, .. } = node else { return children };
    let mut at = offset + inline.len() as u64;
    for part in parts {
        let end = at + part.size;
        let is_inside = range.start <= at && end <= range.end;
        // Empty parts are skipped.
        if !range.is_empty() && range.start < end && at < range.end && at < end {
            let descent = if is_inside || part.cid.codec == Codec::Raw {
                Descent::All
            } else {
                Descent::Part { offset: at, size: part.size, start: range.start, end: range.end }
            };
            children.visits.push(ChunkVisit::new(part.cid, part.tsize, descent));
        }
        children.is_whole &= is_inside;
        at = end;
    }
    children
}

/// The chunks that a walk without duplicates has visited.
#[derive(Default, Debug)]
pub struct VisitedChunks {
    /// Chunks that were visited with their whole subtree, identified by the first 16 bytes of their digest.
    whole: HashSet<u128>,
    /// Nodes whose subtree was visited only in part. A byte range leaves at most two such nodes per level of a file,
    /// one at each end.
    partial: HashSet<Multihash>,
}

impl VisitedChunks {
    /// Returns whether a chunk and its descendants can be skipped.
    pub fn has_all_of(&self, cid: &Cid) -> bool {
        self.whole.contains(&visit_id(cid))
    }

    /// Records a visit, and returns whether it is the chunk's first. See [`ChunkChildren::is_whole`].
    pub fn insert(&mut self, cid: &Cid, is_whole: bool) -> bool {
        let is_first = !self.has_all_of(cid) && !self.partial.contains(&cid.hash);
        if !is_whole {
            self.partial.insert(cid.hash);
        } else if self.whole.len() < MAX_VISITED {
            self.whole.insert(visit_id(cid));
        }
        is_first
    }
}

/// A walk for a reader that gets one chunk at a time. Holds at most [`MAX_PENDING_LINKS`] links.
#[derive(Debug)]
pub struct ChunkWalker {
    /// Stack of chunks to visit.
    pending: Vec<ChunkVisit>,
    /// `None` if a chunk is visited once for each link to it.
    visited: Option<VisitedChunks>,
}

impl ChunkWalker {
    /// Creates a walk that starts with [`ChunkVisit::tops`]. Unless `duplicates` is set, each chunk is visited once.
    pub fn new(path: &[Cid], root: Cid, scope: DagScope, duplicates: bool) -> Self {
        let pending = ChunkVisit::tops(path, root, scope).into_iter().rev().collect();
        Self { pending, visited: (!duplicates).then(VisitedChunks::default) }
    }

    /// Returns the chunk that the walk needs next, or `None` at the end. The same chunk is returned until it is
    /// supplied.
    pub fn next_step(&mut self) -> Option<ChunkStep> {
        let Some(visited) = &self.visited else {
            return Some(ChunkStep { cid: self.pending.last()?.cid, revisit: false });
        };
        while visited.has_all_of(&self.pending.last()?.cid) {
            self.pending.pop();
        }
        let cid = self.pending.last()?.cid;
        Some(ChunkStep { cid, revisit: visited.partial.contains(&cid.hash) })
    }

    /// Supplies the next chunk.
    ///
    /// # Errors
    /// [`DagError::Unrequested`] for any other chunk; the walk can continue. Other errors mean the DAG is invalid.
    pub fn supply(&mut self, chunk: &Chunk) -> Result<(), DagError> {
        let cid = *chunk.cid();
        let visit = self.pending.pop_if(|visit| visit.cid == cid).ok_or(DagError::Unrequested(cid))?;
        let ChunkChildren { visits, is_whole } = visit.children(chunk)?;
        self.pending.extend(visits.into_iter().rev());
        if let Some(visited) = &mut self.visited {
            visited.insert(&cid, is_whole);
        }
        Ok(())
    }
}

/// Returns the key of `cid` in the visited set: the first half of its digest, mixed with its codec. The codec matters
/// because a raw leaf can hold the same bytes as a DAG-PB node, and visiting that leaf does not visit the node's
/// children.
fn visit_id(cid: &Cid) -> u128 {
    u128::from_le_bytes(cid.hash.digest.as_chunks().0[0]) ^ u128::from(cid.codec == Codec::Raw)
}

#[cfg(test)]
mod tests;
