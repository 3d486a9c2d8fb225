//! Walks all or some chunks of a DAG depth first, in pre-order and link order
//! (specs.ipfs.tech/http-gateways/trustless-gateway, `dag-scope` and `order=dfs`).

use std::{collections::HashSet, ops::Range};

use super::{DagError, DagNode, MAX_PENDING_LINKS, decode, links};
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

/// A depth-first walk over a DAG's chunks. Holds at most [`MAX_PENDING_LINKS`] links.
#[derive(Debug)]
pub struct ChunkWalker {
    /// Stack of chunks to visit.
    pending: Vec<PendingVisit>,
    /// Requested byte range of the file.
    range: Range<u64>,
    /// Whether a chunk is visited once for each link to it.
    duplicates: bool,
    /// Chunks that were visited with their whole subtree, identified by the first 16 bytes of their digest.
    visited: HashSet<u128>,
    /// Nodes whose subtree was visited only in part. A byte range leaves at most two such nodes per level of a file,
    /// one at each end.
    partly_visited: HashSet<Multihash>,
}

#[derive(Clone, Copy, Debug)]
struct PendingVisit {
    cid: Cid,
    descent: Descent,
}

/// Selects the descendants of a chunk to visit.
#[derive(Clone, Copy, Debug)]
enum Descent {
    All,
    Nothing,
    Entity(EntityRange),
    /// The parts of a file node that overlap the range. Holds the node's offset and expected size.
    Part(u64, u64),
    Shards,
}

impl ChunkWalker {
    /// Creates a walk over the chunks on the `path` to `root`, then `root`, then the descendants in `scope`. Unless
    /// `duplicates` is set, each chunk is visited once.
    pub fn new(path: &[Cid], root: Cid, scope: DagScope, duplicates: bool) -> Self {
        let descent = match scope {
            DagScope::All => Descent::All,
            DagScope::Block => Descent::Nothing,
            DagScope::Entity(span) => Descent::Entity(span),
        };
        let before = path.iter().rev().map(|cid| PendingVisit { cid: *cid, descent: Descent::Nothing });
        let pending = [PendingVisit { cid: root, descent }].into_iter().chain(before).collect();
        Self { pending, range: 0..0, duplicates, visited: HashSet::new(), partly_visited: HashSet::new() }
    }

    /// Returns the chunk that the walk needs next, or `None` at the end. The same chunk is returned until it is
    /// supplied.
    pub fn next_step(&mut self) -> Option<ChunkStep> {
        while self.can_skip(self.pending.last()?) {
            self.pending.pop();
        }
        let cid = self.pending.last()?.cid;
        Some(ChunkStep { cid, revisit: !self.duplicates && self.partly_visited.contains(&cid.hash) })
    }

    /// Returns up to `limit` pending chunks in order, starting with the next, for prefetching.
    pub fn upcoming(&self, limit: usize) -> impl Iterator<Item = Cid> {
        self.pending.iter().rev().filter(|pending| !self.can_skip(pending)).map(|pending| pending.cid).take(limit)
    }

    fn can_skip(&self, pending: &PendingVisit) -> bool {
        !self.duplicates && self.visited.contains(&visit_id(&pending.cid))
    }

    /// Supplies the next chunk.
    ///
    /// # Errors
    /// [`DagError::Unrequested`] for any other chunk; the walk can continue. Other errors mean the DAG is invalid.
    pub fn supply(&mut self, chunk: &Chunk) -> Result<(), DagError> {
        let cid = *chunk.cid();
        let descent = match self.pending.last() {
            Some(pending) if pending.cid == cid => pending.descent,
            _ => return Err(DagError::Unrequested(cid)),
        };
        self.pending.pop();
        let before = self.pending.len();
        let whole = match descent {
            // A chunk on the path may be visited again later with its whole subtree.
            Descent::Nothing => false,
            Descent::All => {
                self.push_all(links(chunk)?.into_iter().map(|link| (link.cid, Descent::All)))?;
                true
            }
            Descent::Shards => {
                let DagNode::Shard { links, .. } = decode(chunk)? else {
                    return Err(DagError::Shard("its child is not a shard"));
                };
                self.push_shards(links)?
            }
            Descent::Part(offset, expected) => {
                let node = decode(chunk)?;
                match node.file_size() {
                    None => return Err(DagError::NotAFile(cid)),
                    // This check keeps sums of offsets from overflowing.
                    Some(found) if found != expected => return Err(DagError::Length { cid, expected, found }),
                    Some(_) => self.push_parts(node, offset)?,
                }
            }
            Descent::Entity(span) => match decode(chunk)? {
                DagNode::Shard { links, .. } => self.push_shards(links)?,
                node => {
                    self.range = span.resolve(node.file_size().unwrap_or(0));
                    self.push_parts(node, 0)?
                }
            },
        };
        self.pending[before..].reverse();
        if !self.duplicates {
            if whole && self.visited.len() < MAX_VISITED {
                self.visited.insert(visit_id(&cid));
            } else if !whole {
                self.partly_visited.insert(cid.hash);
            }
        }
        Ok(())
    }

    fn push_all(&mut self, descent: impl IntoIterator<Item = (Cid, Descent)>) -> Result<(), DagError> {
        for (cid, descent) in descent {
            if self.pending.len() >= MAX_PENDING_LINKS {
                return Err(DagError::TooWide(MAX_PENDING_LINKS));
            }
            self.pending.push(PendingVisit { cid, descent });
        }
        Ok(())
    }

    /// Queues a shard's child shards. Returns `true` if the shard has no other links.
    fn push_shards(&mut self, links: Vec<super::ShardLink>) -> Result<bool, DagError> {
        let whole = links.iter().all(|link| link.name.is_none());
        self.push_all(links.into_iter().filter(|link| link.name.is_none()).map(|link| (link.cid, Descent::Shards)))?;
        Ok(whole)
    }

    /// Queues the parts of a file node that overlap the range. Returns whether the range covers all parts.
    fn push_parts(&mut self, node: DagNode, offset: u64) -> Result<bool, DagError> {
        let (inline, parts) = match node {
            DagNode::File { inline, parts, .. } => (inline, parts),
            DagNode::Leaf(_) | DagNode::Symlink { .. } => return Ok(true),
            DagNode::Directory { .. } | DagNode::Shard { .. } => return Ok(false),
        };
        let (range, mut whole, mut at) = (self.range.clone(), true, offset + inline.len() as u64);
        let mut selected = Vec::new();
        for part in parts {
            let end = at + part.size;
            let inside = range.start <= at && end <= range.end;
            // Empty parts are skipped.
            if !range.is_empty() && range.start < end && at < range.end && at < end {
                let descent =
                    if inside || part.cid.codec == Codec::Raw { Descent::All } else { Descent::Part(at, part.size) };
                selected.push((part.cid, descent));
            }
            whole &= inside;
            at = end;
        }
        self.push_all(selected)?;
        Ok(whole)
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
