//! Stores *settled* publications compactly. A publication is settled once it is indexed over this node's key ranges and
//! has no pending work.
//!
//! Nearly all publications are settled, and most were indexed over the same ranges (their *coverage*). Each therefore
//! stores only an index into a list of shared coverages, and takes about 17 bytes including its id. Chunk listings are
//! not kept; the indexer requests a replay of all live publications when it needs them.

use std::sync::Arc;

use super::{KeyRangeSet, digest};
use crate::block_map::BlockMap;

/// The key ranges over which a settled publication was indexed.
#[derive(Clone, Debug)]
pub(super) struct IndexCoverage {
    /// The requested number of copies.
    pub(super) copies: u8,
    /// Indexed ranges that are still assigned.
    pub(super) covered: Arc<KeyRangeSet>,
    /// Ranges that may contain the publication's references.
    pub(super) touched: Arc<KeyRangeSet>,
    /// Whether `covered` includes all assigned ranges.
    pub(super) complete: bool,
    /// Whether the coverage is only assumed until [`SettledPublications::apply_checkpoint`].
    pub(super) unverified: bool,
}

#[derive(Debug)]
struct CoverageGroup {
    cover: IndexCoverage,
    members: usize,
    /// The latest time at which any publication in this group was first seen.
    last_seen: u32,
}

/// Per-publication state, kept to eight bytes because there may be a million.
#[derive(Clone, Copy, Debug)]
struct SettledSlot {
    group: u16,
    /// Replay round in which the publication was last reported.
    round: u16,
    /// When the publication was first seen, in seconds since the indexer's first input.
    seen: u32,
}

/// Compact set of the publications that have no active index task.
#[derive(Debug, Default)]
pub(super) struct SettledPublications {
    slots: BlockMap<u64, SettledSlot>,
    /// The distinct coverages, indexed by a slot's `group`. Empty groups are reused. There are only a few groups: one
    /// for each set of assigned ranges under which a live publication was indexed.
    groups: Vec<CoverageGroup>,
}

impl SettledPublications {
    /// Inserts a publication that is fully indexed or awaits a replay. Returns `false`, without inserting it, if there
    /// are too many distinct coverages.
    pub(super) fn put(&mut self, publication: u64, cover: IndexCoverage, seen: u32, round: u16) -> bool {
        self.take(publication);
        let same = |group: &CoverageGroup| {
            let other = &group.cover;
            let equal = |a: &Arc<KeyRangeSet>, b: &Arc<KeyRangeSet>| Arc::ptr_eq(a, b) || a == b;
            other.copies == cover.copies
                && (other.complete, other.unverified) == (cover.complete, cover.unverified)
                && equal(&other.covered, &cover.covered)
                && equal(&other.touched, &cover.touched)
        };
        let known = self.groups.iter().position(|group| group.members > 0 && same(group));
        let free = || self.groups.iter().position(|group| group.members == 0);
        let at = known.or_else(free).unwrap_or(self.groups.len());
        let Ok(number) = u16::try_from(at) else { return false };
        if known.is_none() {
            let new = CoverageGroup { cover, members: 0, last_seen: 0 };
            match self.groups.get_mut(at) {
                Some(free) => *free = new,
                None => self.groups.push(new),
            }
        }
        let group = &mut self.groups[at];
        group.members += 1;
        group.last_seen = group.last_seen.max(seen);
        self.slots.insert(publication, SettledSlot { group: number, round, seen });
        true
    }

    /// Records that a publication was reported in replay `round`.
    pub(super) fn mark_replayed(&mut self, publication: u64, round: u16) {
        if let Some(slot) = self.slots.get_mut(&publication) {
            slot.round = round;
        }
    }

    /// Returns the publications that were not reported in replay `round`.
    pub(super) fn not_replayed(&self, round: u16) -> Vec<u64> {
        self.slots.iter().filter(|(_, slot)| slot.round != round).map(|(publication, _)| *publication).collect()
    }

    /// Returns the number of settled publications.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Yields the ids of all settled publications.
    pub(super) fn ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.slots.iter().map(|(publication, _)| *publication)
    }

    /// Removes a publication and returns its coverage and first-seen time.
    pub(super) fn take(&mut self, publication: u64) -> Option<(IndexCoverage, u32)> {
        let SettledSlot { group, seen, .. } = self.slots.remove(&publication)?;
        let group = &mut self.groups[group as usize];
        group.members -= 1;
        Some((group.cover.clone(), seen))
    }

    /// Returns a publication's coverage, if it is settled.
    pub(super) fn get(&self, publication: u64) -> Option<&IndexCoverage> {
        self.slots.get(&publication).map(|slot| &self.groups[slot.group as usize].cover)
    }

    /// Clips the coverage of publications that want `copies` to the new assigned ranges. Returns whether any is now
    /// incomplete.
    pub(super) fn set_ranges(&mut self, copies: u8, assigned: &Arc<KeyRangeSet>) -> bool {
        let mut incomplete = false;
        for group in self.groups.iter_mut().filter(|group| group.members > 0 && group.cover.copies == copies) {
            let covered = group.cover.covered.intersection(assigned);
            group.cover.complete &= assigned.difference(&covered).is_empty();
            group.cover.covered = if covered == **assigned { assigned.clone() } else { Arc::new(covered) };
            incomplete |= !group.cover.complete;
        }
        incomplete
    }

    /// Marks the unverified publications in the digest `buckets` (a bit mask) as unindexed and confirms the rest.
    /// Returns whether any was marked.
    pub(super) fn apply_checkpoint(&mut self, buckets: u64) -> bool {
        let unverified = |slot: &SettledSlot| self.groups[slot.group as usize].cover.unverified;
        let invalid = self.slots.iter().filter(|(id, slot)| digest::in_buckets(**id, buckets) && unverified(slot));
        let invalid: Vec<(u64, u16)> = invalid.map(|(id, slot)| (*id, slot.round)).collect();
        for (id, round) in &invalid {
            if let Some((cover, seen)) = self.take(*id) {
                // `touched` is kept because references may exist. If `put` fails, the replay adds the publication
                // again.
                let cover = IndexCoverage { covered: Arc::default(), complete: false, unverified: false, ..cover };
                self.put(*id, cover, seen, *round);
            }
        }
        self.groups.iter_mut().for_each(|group| group.cover.unverified = false);
        !invalid.is_empty()
    }

    /// Returns the latest first-seen time among incomplete publications, or `None` if all are complete.
    pub(super) fn newest_incomplete(&self) -> Option<u32> {
        let incomplete = self.groups.iter().filter(|group| group.members > 0 && !group.cover.complete);
        incomplete.map(|group| group.last_seen).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{key::Key, replication::KeyRange};

    fn ranges(start: u8, bits: u32) -> Arc<KeyRangeSet> {
        Arc::new([KeyRange::from_prefix(Key([start; 32]), bits)].into_iter().collect())
    }

    fn cover(copies: u8, covered: &Arc<KeyRangeSet>) -> IndexCoverage {
        // Each call uses a separate allocation.
        let covered = Arc::new(covered.as_ref().clone());
        IndexCoverage { copies, covered: covered.clone(), touched: covered, complete: true, unverified: false }
    }

    #[test]
    fn equal_coverages_are_shared_and_round_trip() {
        let mut settled = SettledPublications::default();
        let (small, large) = (ranges(0, 4), ranges(0, 2));
        for number in 0..100 {
            settled.put(number, cover(3, &large), number as u32, 0);
        }
        settled.put(100, cover(2, &large), 7, 0);
        settled.put(101, cover(3, &small), 7, 0);
        // The memory bound is checked on the private field, because no behaviour reveals it.
        assert_eq!(settled.groups.len(), 3);
        let (found, seen) = settled.take(50).expect("settled");
        assert_eq!((found.copies, &found.covered, &found.touched, seen), (3, &large, &large, 50));
        assert!(settled.take(50).is_none() && settled.get(50).is_none());
        // An empty group is reused.
        assert!(settled.take(101).is_some());
        settled.put(102, cover(4, &small), 1, 0);
        // The memory bound is checked on the private field, because no behaviour reveals it.
        assert_eq!(settled.groups.len(), 3);
        assert_eq!(settled.get(102).expect("settled").copies, 4);
        // A second `put` replaces the coverage.
        settled.put(102, cover(3, &large), 2, 0);
        assert_eq!(settled.take(102).expect("settled").0.copies, 3);
        assert_eq!(settled.len(), 100);
        assert!(!settled.set_ranges(4, &large), "no publication has the replaced coverage");
    }

    #[test]
    fn checkpoint_clears_unverified_coverage_in_differing_buckets() {
        let (mut settled, all) = (SettledPublications::default(), ranges(0, 2));
        let id = |number: u64| number << 58;
        for number in 0..64 {
            settled.put(id(number), IndexCoverage { unverified: number != 9, ..cover(3, &all) }, number as u32, 5);
        }
        assert!(settled.apply_checkpoint(1 << 3 | 1 << 9 | 1 << 60));
        for number in 0..64 {
            let found = settled.get(id(number)).expect("settled");
            let read = !matches!(number, 3 | 60);
            assert_eq!((found.complete, found.covered.is_empty(), found.unverified), (read, !read, false), "{number}");
            assert_eq!(found.touched, all, "references may exist");
        }
        assert_eq!(settled.newest_incomplete(), Some(60));
        assert!(settled.not_replayed(5).is_empty(), "the round is preserved");
        assert!(!settled.apply_checkpoint(u64::MAX), "nothing is unverified any more");
    }

    #[test]
    fn wider_ranges_make_coverage_incomplete_and_narrower_ranges_clip_it() {
        let mut settled = SettledPublications::default();
        let (small, large) = (ranges(0, 4), ranges(0, 2));
        (0..10).for_each(|number| assert!(settled.put(number, cover(3, &small), number as u32, 0)));
        settled.put(10, cover(2, &small), 99, 0);
        assert_eq!(settled.newest_incomplete(), None);
        assert!(settled.set_ranges(3, &large));
        assert_eq!(settled.newest_incomplete(), Some(9), "only publications with three copies are affected");
        assert!(!settled.get(3).expect("settled").complete && settled.get(10).expect("settled").complete);
        for number in 0..10 {
            assert_eq!(settled.take(number).expect("settled").0.covered, small);
        }
        assert_eq!(settled.newest_incomplete(), None);
        settled.put(1, cover(3, &large), 1, 0);
        assert!(!settled.set_ranges(3, &small));
        let (found, _) = settled.take(1).expect("settled");
        assert_eq!((found.covered, found.touched), (small, large), "references may still be where it was read");
    }
}
