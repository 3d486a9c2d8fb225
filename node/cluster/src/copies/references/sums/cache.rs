//! Holds the key sums of all 65,536 buckets in memory. Buckets are grouped by 64, so that the cache of a small table is
//! quick to create and to iterate.

use std::ops::Range;

use p2p_protocol::reconcile::IdSum;

/// Buckets in a group: one for each bit of a word.
const GROUP: u16 = 64;

/// The sum of the keys of those rows in a bucket that have the same `copies` and `held` values.
#[derive(Clone, Copy, Debug)]
pub(super) struct BucketSum {
    pub(super) copies: u8,
    pub(super) held: bool,
    pub(super) keys: IdSum,
}

#[derive(Clone, Debug)]
struct BucketGroup {
    /// A bit for each bucket that must be scanned again.
    stale: u64,
    /// A bit for each bucket that has sums.
    filled: u64,
    /// The sums of all its buckets in one allocation. With one for each bucket, 65,536 small blocks would keep the
    /// allocator from releasing the pages around them.
    sums: Vec<BucketSum>,
    /// The bucket of each entry of `sums`, in ascending order.
    buckets: Vec<u16>,
}

impl BucketGroup {
    /// Returns the positions of the sums of the buckets `first..=last`.
    fn positions(&self, first: u16, last: u16) -> Range<usize> {
        self.buckets.partition_point(|bucket| *bucket < first)..self.buckets.partition_point(|bucket| *bucket <= last)
    }
}

/// The sums of all buckets. At first, every bucket is stale.
#[derive(Debug)]
pub(in super::super) struct SumCache(Vec<BucketGroup>);

impl Default for SumCache {
    fn default() -> Self {
        let stale = BucketGroup { stale: u64::MAX, filled: 0, sums: Vec::new(), buckets: Vec::new() };
        Self(vec![stale; usize::from(u16::MAX / GROUP) + 1])
    }
}

impl SumCache {
    fn group(&self, bucket: u16) -> &BucketGroup {
        &self.0[usize::from(bucket / GROUP)]
    }

    fn group_mut(&mut self, bucket: u16) -> &mut BucketGroup {
        &mut self.0[usize::from(bucket / GROUP)]
    }

    /// Returns the sums from the bucket's last scan.
    pub(super) fn parts(&self, bucket: u16) -> &[BucketSum] {
        let group = self.group(bucket);
        &group.sums[group.positions(bucket, bucket)]
    }

    pub(super) fn mark_stale(&mut self, bucket: u16) {
        self.group_mut(bucket).stale |= 1 << (bucket % GROUP);
    }

    /// If `bucket` is stale, returns the last of the consecutive stale buckets that follow it within its group.
    pub(super) fn stale_run_end(&self, bucket: u16) -> Option<u16> {
        // The cast is safe: the count is at most 64.
        let length = (self.group(bucket).stale >> (bucket % GROUP)).trailing_ones() as u16;
        Some(bucket + length.checked_sub(1)?)
    }

    /// Returns the first bucket of `from..=last` that is stale or has sums.
    pub(super) fn next_in_use(&self, mut from: u16, last: u16) -> Option<u16> {
        while from <= last {
            let group = self.group(from);
            let bits = (group.stale | group.filled) >> (from % GROUP);
            if bits != 0 {
                // The cast is safe: the count is under 64.
                return Some(from + bits.trailing_zeros() as u16).filter(|bucket| *bucket <= last);
            }
            from = (from | (GROUP - 1)).checked_add(1)?;
        }
        None
    }

    /// Stores the result of a scan of the buckets `first..=last`. `found` yields the sums of each non-empty bucket.
    pub(super) fn replace(&mut self, first: u16, last: u16, found: impl Iterator<Item = (u16, Vec<BucketSum>)>) {
        for start in (first - first % GROUP..=last).step_by(GROUP.into()) {
            // How many of this group's buckets lie before and after the scanned range.
            let before = first.saturating_sub(start);
            let after = (start + (GROUP - 1)).saturating_sub(last);
            let scanned = (u64::MAX << before) & (u64::MAX >> after);
            let group = self.group_mut(start);
            let outdated = group.positions(first, last);
            group.sums.drain(outdated.clone());
            group.buckets.drain(outdated);
            group.stale &= !scanned;
            group.filled &= !scanned;
        }
        for (bucket, parts) in found {
            let group = self.group_mut(bucket);
            group.filled |= 1 << (bucket % GROUP);
            let positions = group.positions(bucket, bucket);
            group.buckets.splice(positions.clone(), std::iter::repeat_n(bucket, parts.len()));
            group.sums.reserve_exact(parts.len());
            group.sums.splice(positions, parts);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_use(cache: &SumCache) -> Vec<u16> {
        let next = |bucket: &u16| cache.next_in_use(bucket.checked_add(1)?, u16::MAX);
        std::iter::successors(cache.next_in_use(0, u16::MAX), next).collect()
    }

    #[test]
    fn scan_replaces_exactly_its_own_buckets() {
        let edges = [0, 1, 62, 63, 64, 65, 127, 128, u16::MAX - 64, u16::MAX - 63, u16::MAX - 1, u16::MAX];
        let sum = BucketSum { copies: 3, held: true, keys: IdSum::default() };
        for (index, first) in edges.into_iter().enumerate() {
            for last in edges.into_iter().skip(index) {
                let mut cache = SumCache::default();
                assert_eq!(cache.stale_run_end(first), Some(first | 63));
                cache.replace(0, u16::MAX, edges.into_iter().map(|bucket| (bucket, vec![sum])));
                for bucket in edges {
                    cache.mark_stale(bucket);
                }

                cache.replace(first, last, std::iter::empty());
                let outside = Vec::from_iter(edges.into_iter().filter(|bucket| !(first..=last).contains(bucket)));
                assert_eq!(in_use(&cache), outside, "{first}..={last}");
                for bucket in edges {
                    let state = (cache.stale_run_end(bucket).is_some(), cache.parts(bucket).len());
                    assert_eq!(state, if outside.contains(&bucket) { (true, 1) } else { (false, 0) }, "{bucket}");
                }
            }
        }
    }
}
