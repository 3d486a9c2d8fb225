//! Computes the key ranges that this node's reference table covers, separately for each requested number of copies (k).
//!
//! The ranges must include the keys for which this node is among the k + 4 nearest peers. They are wider by [`MARGIN`]
//! ranks, so that a peer's departure normally requires no manifests to be read. They shrink once they exceed the
//! required ranges by twice that margin.

use std::{collections::BTreeMap, sync::Arc};

use super::{EXTRA, KeyRangeSet, MARGIN, PIN, peer_rank::PeerRank};

/// The key ranges that this node's reference table covers.
#[derive(Debug)]
pub(super) struct AssignedRanges {
    /// This node's rank among the peers in view, once known.
    rank: Option<PeerRank>,
    /// The ranges for each requested number of copies, so at most 16 entries.
    by_copies: BTreeMap<u8, Arc<KeyRangeSet>>,
    /// The whole keyspace, which pins cover.
    everywhere: Arc<KeyRangeSet>,
}

/// A change of the assigned ranges.
#[derive(Clone, Debug)]
pub(super) struct RangeChange {
    /// The requested number of copies to which the ranges apply.
    pub(super) copies: u8,
    /// The new ranges.
    pub(super) ranges: Arc<KeyRangeSet>,
    /// Whether the ranges shrank, so that rows outside them can be dropped.
    pub(super) narrowed: bool,
}

impl AssignedRanges {
    /// Restores the ranges saved by an earlier run.
    pub(super) fn new(by_copies: BTreeMap<u8, Arc<KeyRangeSet>>) -> Self {
        Self { rank: None, by_copies, everywhere: Arc::new(KeyRangeSet::all()) }
    }

    /// Returns whether this node's rank is known.
    pub(super) fn has_rank(&self) -> bool {
        self.rank.is_some()
    }

    /// Returns whether the ranges are the whole keyspace, for any number of copies.
    pub(super) fn is_everywhere(&self) -> bool {
        self.rank.as_ref().is_some_and(|rank| within(rank, 1, 0) == *self.everywhere)
    }

    /// Returns the ranges for each requested number of copies, excluding pins.
    pub(super) fn by_copies(&self) -> &BTreeMap<u8, Arc<KeyRangeSet>> {
        &self.by_copies
    }

    /// Returns the ranges for chunks with the given number of `copies`. The same `Arc` is returned until the ranges
    /// [change](Self::set_rank). While this node's rank is unknown, the ranges for a new number of copies are empty.
    pub(super) fn for_copies(&mut self, copies: u8) -> Arc<KeyRangeSet> {
        if copies == PIN {
            return self.everywhere.clone();
        }
        if let Some(ranges) = self.by_copies.get(&copies) {
            return ranges.clone();
        }
        let Some(rank) = &self.rank else { return Arc::default() };
        let ranges = Arc::new(within(rank, copies, MARGIN));
        self.by_copies.insert(copies, ranges.clone());
        ranges
    }

    /// Updates this node's rank and returns the ranges that changed.
    pub(super) fn set_rank(&mut self, rank: PeerRank) -> Vec<RangeChange> {
        let mut changes = Vec::new();
        for (&copies, ranges) in &mut self.by_copies {
            let outgrown = !within(&rank, copies, 0).difference(ranges).is_empty();
            let narrowed = !outgrown && !ranges.difference(&within(&rank, copies, 2 * MARGIN)).is_empty();
            if outgrown || narrowed {
                *ranges = Arc::new(within(&rank, copies, MARGIN));
                changes.push(RangeChange { copies, ranges: ranges.clone(), narrowed });
            }
        }
        self.rank = Some(rank);
        changes
    }
}

/// Returns the keys for which this node is among the `copies` + 4 + `margin` nearest.
fn within(rank: &PeerRank, copies: u8, margin: usize) -> KeyRangeSet {
    rank.within(usize::from(copies) + EXTRA + margin)
}
