//! Lists a flat or sharded directory, requesting several shards at a time.

use super::{
    DagError, DagNode, DirectoryEntry, ShardLink, decode,
    hamt::{Fanout, ShardPosition},
};
use crate::{Chunk, Cid};

/// Maximum number of shard requests in flight. Shards are small, and sixteen hide any network latency.
pub const MAX_SHARD_REQUESTS: usize = 16;

/// Lists a directory. Entries follow the order in which shards are supplied, not name order. Holds the links along one
/// path per requested shard (at most 16 × 11 levels × 1024), and the entries until they are taken.
///
/// ```
/// # use p2p_protocol::{Chunk, Cid, dag::{DagError, DirectoryWalker}};
/// # fn list(root: &Chunk, fetch: impl Fn(Cid) -> Chunk) -> Result<(), DagError> {
/// let mut walker = DirectoryWalker::new(root)?;
/// while !walker.is_done() {
///     for entry in walker.take_entries() {
///         println!("{}", entry.name);
///     }
///     for cid in walker.next_requests() {
///         walker.supply(&fetch(cid))?;
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct DirectoryWalker {
    /// Fanout of the root, which all shards must share.
    fanout: Option<Fanout>,
    /// Stack of shards not yet requested. Depth-first order keeps it small.
    pending: Vec<(Cid, ShardPosition)>,
    /// Shards requested but not yet supplied.
    in_flight: Vec<(Cid, ShardPosition)>,
    entries: Vec<DirectoryEntry>,
}

impl DirectoryWalker {
    /// Starts listing the directory at `root`.
    pub fn new(root: &Chunk) -> Result<Self, DagError> {
        let mut walker = Self { fanout: None, pending: Vec::new(), in_flight: Vec::new(), entries: Vec::new() };
        match decode(root)? {
            DagNode::Directory { entries, .. } => walker.entries = entries,
            DagNode::Shard { fanout, links, .. } => walker.push_links(fanout, links, ShardPosition::ROOT)?,
            DagNode::Leaf(_) | DagNode::File { .. } | DagNode::Symlink { .. } => {
                return Err(DagError::NotADirectory(*root.cid()));
            }
        }
        Ok(walker)
    }

    /// Splits this walker into up to `count` walkers, by dividing the shards that have not been requested yet. Together
    /// they list the same entries as this walker would.
    pub fn split(mut self, count: usize) -> Vec<Self> {
        let share = self.pending.len().div_ceil(count.max(1));
        let rest = self.pending.split_off(share);
        let fanout = self.fanout;
        let part =
            |pending: &[_]| Self { fanout, pending: pending.to_vec(), in_flight: Vec::new(), entries: Vec::new() };
        rest.chunks(share.max(1)).map(part).chain([self]).collect()
    }

    /// Returns the shards to fetch and [`supply`](Self::supply) now, each only once. Keeps at most
    /// [`MAX_SHARD_REQUESTS`] in flight.
    pub fn next_requests(&mut self) -> Vec<Cid> {
        let available = MAX_SHARD_REQUESTS - self.in_flight.len().min(MAX_SHARD_REQUESTS);
        let start = self.pending.len() - self.pending.len().min(available);
        let next = self.pending.split_off(start);
        self.in_flight.extend(next.iter().rev());
        next.iter().rev().map(|(cid, _)| *cid).collect()
    }

    /// Supplies a requested shard, in any order.
    ///
    /// # Errors
    ///
    /// [`DagError::Unrequested`] for any other chunk; the listing can continue. Other errors mean the directory is
    /// invalid.
    pub fn supply(&mut self, chunk: &Chunk) -> Result<(), DagError> {
        let cid = *chunk.cid();
        let index =
            self.in_flight.iter().position(|(requested, _)| *requested == cid).ok_or(DagError::Unrequested(cid))?;
        let (_, position) = self.in_flight.swap_remove(index);
        let DagNode::Shard { fanout, links, .. } = decode(chunk)? else {
            return Err(DagError::Shard("its child is not a shard"));
        };
        if links.is_empty() {
            // Empty child shards are rejected, because a few of them that link to each other many times could keep the
            // walk busy practically for ever.
            return Err(DagError::Shard("a child shard is empty"));
        }
        self.push_links(fanout, links, position)
    }

    /// Skips a requested shard that cannot be fetched. The entries in and below that shard are not listed.
    pub fn skip(&mut self, cid: Cid) {
        if let Some(index) = self.in_flight.iter().position(|(requested, _)| *requested == cid) {
            self.in_flight.swap_remove(index);
        }
    }

    /// Returns the entries found since the last call. Call after each [`supply`](Self::supply) to bound memory.
    pub fn take_entries(&mut self) -> Vec<DirectoryEntry> {
        std::mem::take(&mut self.entries)
    }

    /// Returns whether all shards were supplied and all entries taken.
    pub fn is_done(&self) -> bool {
        self.pending.is_empty() && self.in_flight.is_empty() && self.entries.is_empty()
    }

    fn push_links(&mut self, fanout: u64, links: Vec<ShardLink>, position: ShardPosition) -> Result<(), DagError> {
        let fanout = check_fanout(&mut self.fanout, fanout)?;
        let before = self.pending.len();
        for ShardLink { slot, cid, tsize, name } in links {
            match name {
                Some(name) => {
                    check_slot(position, fanout, slot, &name)?;
                    self.entries.push(DirectoryEntry { name, cid, tsize });
                }
                None => self.pending.push((cid, position.child(fanout, slot)?)),
            }
        }
        self.pending[before..].reverse();
        Ok(())
    }
}

/// Checks a shard's fanout against the root's. The first call records the root's fanout.
pub(super) fn check_fanout(root_fanout: &mut Option<Fanout>, fanout: u64) -> Result<Fanout, DagError> {
    let fanout = Fanout::new(fanout)?;
    if *root_fanout.get_or_insert(fanout) == fanout {
        Ok(fanout)
    } else {
        Err(DagError::Shard("its fanout differs from the root's"))
    }
}

/// Checks that `name` is in the slot that its hash selects. This keeps a non-empty shard from appearing at two
/// positions.
pub(super) fn check_slot(position: ShardPosition, fanout: Fanout, slot: usize, name: &str) -> Result<(), DagError> {
    if position.holds(fanout, slot, name) {
        Ok(())
    } else {
        Err(DagError::Shard("a name is in the wrong slot for its hash"))
    }
}
