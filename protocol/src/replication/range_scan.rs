//! Tracks the key ranges of the reference table that need to be scanned, and issues one scan at a time.

use std::time::{Duration, Instant};

use super::{
    key_range::{KeyRange, KeyRangeSet, after, before},
    prefix_counts::{PREFIX_BITS, first_of_prefix},
};
use crate::key::Key;

/// Maximum interval between full scans. Scanning a million rows takes three seconds of CPU time.
const FULL_SCAN_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// Maximum number of dirty ranges, which take under half a megabyte. If there are more, the whole keyspace is scanned
/// instead.
const MAX_DIRTY_RANGES: usize = 4096;

/// The key ranges that remain to be scanned.
#[derive(Debug)]
pub(super) struct RangeScanner {
    dirty: KeyRangeSet,
    /// Id and range of the scan in flight.
    scanning: Option<(u64, KeyRange)>,
    scans: u64,
    next_full_scan: Instant,
}

impl RangeScanner {
    pub(super) fn new(now: Instant) -> Self {
        Self { dirty: KeyRangeSet::all(), scanning: None, scans: 0, next_full_scan: now + FULL_SCAN_INTERVAL }
    }

    /// Marks a range as dirty, widened to whole prefixes so that its rows can be recounted.
    pub(super) fn mark(&mut self, range: KeyRange) {
        let last = range.to.as_ref().and_then(before);
        let to = last.and_then(|last| KeyRange::from_prefix(first_of_prefix(&last), PREFIX_BITS).to);
        self.dirty.insert(KeyRange { from: first_of_prefix(&range.from), to });
        if self.dirty.len() > MAX_DIRTY_RANGES {
            self.dirty = KeyRangeSet::all();
        }
    }

    pub(super) fn mark_all(&mut self, ranges: &KeyRangeSet) {
        ranges.iter().for_each(|range| self.mark(range));
    }

    /// Marks the whole keyspace as dirty.
    pub(super) fn start_full_scan(&mut self, now: Instant) {
        self.dirty = KeyRangeSet::all();
        self.next_full_scan = now + FULL_SCAN_INTERVAL;
    }

    /// Starts the next scan, if a range is dirty and no scan is in flight.
    pub(super) fn begin(&mut self) -> Option<(u64, KeyRange)> {
        if self.scanning.is_some() {
            return None;
        }
        let range = self.dirty.pop_first()?;
        self.scans += 1;
        self.scanning = Some((self.scans, range));
        self.scanning
    }

    /// Completes the scan in flight and returns the range that it covered.
    ///
    /// If more rows follow, the covered range is cut at the start of the last row's key prefix, so that only whole
    /// prefixes are counted. If the scan began within that prefix, the range ends after the last row instead. The
    /// remainder stays dirty.
    pub(super) fn finish(&mut self, scan: u64, last: Option<Key>, ended: bool) -> Option<KeyRange> {
        let (_, range) = self.scanning.take_if(|(id, _)| *id == scan)?;
        let rest = last.as_ref().and_then(|last| {
            let first = first_of_prefix(last);
            if first > range.from { Some(first) } else { after(last) }
        });
        if !ended
            && let Some(from) = rest
            && range.to.is_none_or(|to| from < to)
        {
            self.dirty.insert(KeyRange { from, to: range.to });
            return Some(KeyRange { from: range.from, to: Some(from) });
        }
        Some(range)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.scanning.is_none() && self.dirty.is_empty()
    }

    pub(super) fn next_full_scan(&self) -> Instant {
        self.next_full_scan
    }
}
