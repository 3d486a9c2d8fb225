//! Counts assigned chunks by key prefix and wanted copies as their rows are scanned.
//!
//! Scans are aligned to prefixes of [`PREFIX_BITS`] bits (`range_scan`), so a change recounts only its own prefix and
//! need not wait for a full scan.

use std::collections::{BTreeMap, btree_map::Entry};

use super::key_range::{KeyRange, before};
use crate::{key::Key, placement::MAX_REPLICAS};

/// Chunk counts, indexed by number of copies.
pub type CopyHistogram = [u64; MAX_REPLICAS as usize + 1];

/// Length of a key prefix in bits. There are at most 65,536 prefixes, each with about fifteen rows per million rows in
/// the table.
pub(super) const PREFIX_BITS: u32 = 16;

/// Length in bits of a second, shorter prefix by which chunks are also counted. Its 256 groups are enough to
/// distinguish the machines of a small network.
const SHORT_BITS: u32 = 8;

/// Non-zero counts by prefix and wanted copies.
type GroupCounts = BTreeMap<(u16, u8), u32>;

/// Returns the first `PREFIX_BITS` bits of a key.
fn prefix(key: &Key) -> u16 {
    u16::from_be_bytes([key.0[0], key.0[1]])
}

fn shortened(prefix: u16) -> u16 {
    prefix & u16::MAX << (PREFIX_BITS - SHORT_BITS)
}

/// Returns the lowest key with the same prefix as `key`.
pub(super) fn first_of_prefix(key: &Key) -> Key {
    let mut first = [0; 32];
    first[..2].copy_from_slice(&key.0[..2]);
    Key(first)
}

/// Chunk counts by key prefix and wanted copies, with their totals.
#[derive(Debug, Default)]
pub(super) struct PrefixCounts {
    total: CopyHistogram,
    by_prefix: GroupCounts,
    by_short_prefix: GroupCounts,
}

impl PrefixCounts {
    /// Returns the total number of chunks for each requested number of copies, as of each range's last scan.
    pub(super) fn total(&self) -> &CopyHistogram {
        &self.total
    }

    /// Yields each group's lowest key, wanted copies and chunk count, in key order. The keys of a group share at least
    /// `bits` bits, up to [`PREFIX_BITS`].
    pub(super) fn groups(&self, bits: u32) -> impl Iterator<Item = (Key, u8, u64)> + '_ {
        let groups = if bits <= SHORT_BITS { &self.by_short_prefix } else { &self.by_prefix };
        groups.iter().map(|((prefix, copies), count)| {
            let mut first = [0; 32];
            first[..2].copy_from_slice(&prefix.to_be_bytes());
            (Key(first), *copies, u64::from(*count))
        })
    }

    /// Returns the most common requested number of copies among the chunks that share the prefix of `key`. Nearly
    /// always, all of them request the same number.
    pub(super) fn wanted_copies(&self, key: &Key) -> Option<u8> {
        let alike = self.by_prefix.range((prefix(key), 0)..=(prefix(key), u8::MAX));
        alike.max_by_key(|(_, count)| **count).map(|((_, copies), _)| *copies)
    }

    /// Updates the counts for a chunk whose requested number of copies changed from `before` to `after`, where `None`
    /// means that the chunk is not assigned to this node. Returns `false`, and changes nothing, if no chunk with its
    /// prefix was counted under `before`.
    pub(super) fn recount(&mut self, key: &Key, before: Option<u8>, after: Option<u8>) -> bool {
        if let Some(copies) = before.map(|copies| copies.min(MAX_REPLICAS)) {
            if !self.by_prefix.contains_key(&(prefix(key), copies)) {
                return false;
            }
            self.subtract(prefix(key), copies, 1);
        }
        after.into_iter().for_each(|copies| self.add(key, copies));
        true
    }

    fn add(&mut self, key: &Key, copies: u8) {
        let copies = copies.min(MAX_REPLICAS);
        *self.by_prefix.entry((prefix(key), copies)).or_default() += 1;
        *self.by_short_prefix.entry((shortened(prefix(key)), copies)).or_default() += 1;
        self.total[usize::from(copies)] += 1;
    }

    /// Subtracts `chunks` from the count for `prefix` and `copies`, which must be at least `chunks`.
    fn subtract(&mut self, prefix: u16, copies: u8, chunks: u32) {
        for (groups, prefix) in [(&mut self.by_prefix, prefix), (&mut self.by_short_prefix, shortened(prefix))] {
            if let Entry::Occupied(mut count) = groups.entry((prefix, copies)) {
                *count.get_mut() -= chunks;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
        self.total[usize::from(copies)] -= u64::from(chunks);
    }

    /// Replaces the counts of a range with the scanned keys and their requested copies. A scan that starts in the
    /// middle of a prefix adds to the previous scan's count for that prefix.
    pub(super) fn record_scan(&mut self, range: &KeyRange, found: impl IntoIterator<Item = (Key, u8)>) {
        let continues = range.from != first_of_prefix(&range.from);
        let first = u32::from(prefix(&range.from)) + u32::from(continues);
        // A range is never empty, so its end has a predecessor.
        let last = range.to.as_ref().and_then(before).map_or(u32::from(u16::MAX), |last| u32::from(prefix(&last)));
        if first <= last {
            // Both values are at most 65,535 here.
            let all = (first as u16, 0)..=(last as u16, u8::MAX);
            let before: Vec<_> = self.by_prefix.range(all).map(|(group, count)| (*group, *count)).collect();
            for ((prefix, copies), count) in before {
                self.subtract(prefix, copies, count);
            }
        }
        found.into_iter().for_each(|(key, copies)| self.add(&key, copies));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::replication::{key_range::after, range_scan::RangeScanner};

    /// Generates keys that often share a prefix.
    fn key() -> impl Strategy<Value = Key> {
        (prop::sample::select(vec![0_u16, 1, 7, 8, 0xffff]), any::<u8>()).prop_map(|(prefix, rest)| {
            let mut key = [0; 32];
            key[..2].copy_from_slice(&prefix.to_be_bytes());
            key[31] = rest;
            Key(key)
        })
    }

    fn copies(key: &Key) -> u8 {
        key.0[31] % 4
    }

    /// Simulates a store scan of at most `limit` rows.
    fn rows(all: &BTreeSet<Key>, range: &KeyRange, limit: usize) -> (Vec<Key>, bool) {
        let found: Vec<Key> = all.iter().filter(|key| range.contains(key)).copied().collect();
        (found.iter().take(limit).copied().collect(), found.len() <= limit)
    }

    proptest! {
        /// The final counts are exact for any interleaving of changes and scans, and any page size.
        #[test]
        fn each_scanned_row_is_counted_once(
            changes in vec((key(), any::<bool>(), 0..3_usize), 60), limit in 1..6_usize,
        ) {
            let (mut scanner, mut counts) = (RangeScanner::new(std::time::Instant::now()), PrefixCounts::default());
            let mut all = BTreeSet::new();
            let scan_once = |scanner: &mut RangeScanner, counts: &mut PrefixCounts, all: &BTreeSet<Key>| {
                let Some((scan, range)) = scanner.begin() else { return false };
                let (found, ended) = rows(all, &range, limit);
                let scanned = scanner.finish(scan, found.last().copied(), ended).expect("a scan in flight");
                let found = found.into_iter().filter(|key| scanned.contains(key));
                counts.record_scan(&scanned, found.map(|key| (key, copies(&key))));
                true
            };
            for (key, insert, scans) in changes {
                if insert { all.insert(key); } else { all.remove(&key); }
                scanner.mark(KeyRange::single(key));
                for _ in 0..scans {
                    scan_once(&mut scanner, &mut counts, &all);
                }
            }
            let mut scans = 0;
            while scan_once(&mut scanner, &mut counts, &all) {
                scans += 1;
                prop_assert!(scans < 2000, "the scans do not terminate");
            }
            let mut expected = CopyHistogram::default();
            all.iter().for_each(|key| expected[usize::from(copies(key))] += 1);
            prop_assert_eq!(counts.total(), &expected);
            for bits in [SHORT_BITS, PREFIX_BITS] {
                let start = |key: &Key| prefix(key) >> (PREFIX_BITS - bits);
                for (first, wanted, chunks) in counts.groups(bits) {
                    let members = all.iter().filter(|key| start(key) == start(&first) && copies(key) == wanted);
                    prop_assert_eq!(chunks, members.count() as u64);
                }
                prop_assert_eq!(counts.groups(bits).map(|(_, _, chunks)| chunks).sum::<u64>(), all.len() as u64);
            }
            for key in all {
                prop_assert!(counts.wanted_copies(&key).is_some());
            }
        }
    }

    #[test]
    fn the_last_keys_are_counted_too() {
        let mut counts = PrefixCounts::default();
        let last = Key([0xff; 32]);
        assert_eq!(after(&last), None);
        counts.record_scan(&KeyRange::ALL, [(Key([0; 32]), 3), (last, 3)]);
        counts.record_scan(&KeyRange { from: first_of_prefix(&last), to: None }, [(last, 2)]);
        assert_eq!(counts.total()[..4], [0, 0, 1, 1]);
        assert_eq!([Key([0; 32]), last, Key([1; 32])].map(|key| counts.wanted_copies(&key)), [Some(3), Some(2), None]);
    }
}
