//! Finds the leaf of a flat manifest in which a key range starts. Keys are uniformly distributed hashes, so the search
//! uses interpolation, with bisection as a fallback (Perl, Itai and Avni, "Interpolation search: a log log N search",
//! 1978).

use super::LEAF_ENTRIES;
use crate::Key;

/// Number of interpolation probes before alternating with bisection. With uniform keys, the second probe hits the leaf
/// or its neighbour.
const INTERPOLATION_PROBES: u32 = 3;

/// State of a search for the first leaf with a key at or above `from`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct LeafSearch {
    from: Key,
    /// Total number of entries in the manifest.
    entries: u64,
    /// Lower bound on the leaf index: earlier leaves end below `from`.
    low: u64,
    /// Upper bound on the leaf index: this leaf starts above `from`, or is past the end.
    high: u64,
    /// Last key of the nearest probed leaf before `low`.
    after: Option<Key>,
    /// The first key of the leaf at `high`.
    before: Option<Key>,
    probes: u32,
}

impl LeafSearch {
    pub(super) fn new(from: Key, entries: u64) -> Self {
        let high = entries.div_ceil(LEAF_ENTRIES as u64);
        Self { from, entries, low: 0, high, after: None, before: None, probes: 0 }
    }

    /// Returns the leaf index once it is known, or the leaf count if the range starts after all leaves.
    pub(super) fn found(&self) -> Option<u64> {
        (self.low >= self.high).then_some(self.low)
    }

    /// Returns the leaf in `low..high` to probe next. Stays the same until [`narrow`](Self::narrow) is called.
    pub(super) fn next_probe(&self) -> u64 {
        let count = self.high - self.low;
        if self.probes >= INTERPOLATION_PROBES && self.probes % 2 == 1 {
            return self.low + count / 2;
        }
        let per_leaf = LEAF_ENTRIES as u64;
        let (start, end) = (self.low * per_leaf, (self.high * per_leaf).min(self.entries));
        let at = start + interpolate(&self.from, self.after.as_ref(), self.before.as_ref(), end - start);
        (at / per_leaf).clamp(self.low, self.high - 1)
    }

    /// Returns the half-open bounds of the remaining candidate leaves.
    pub(super) fn bounds(&self) -> (u64, u64) {
        (self.low, self.high)
    }

    /// Returns the last key of the nearest probed leaf before the result.
    pub(super) fn after(&self) -> Option<Key> {
        self.after
    }

    /// Narrows the bounds with a probed leaf's first and last keys. The bounds shrink whatever the keys are, so the
    /// search always ends.
    pub(super) fn narrow(&mut self, leaf: u64, first: Key, last: Key) {
        self.probes = self.probes.saturating_add(1);
        if last < self.from {
            self.low = leaf + 1;
            self.after = Some(last);
        } else if first > self.from {
            self.high = leaf;
            self.before = Some(first);
        } else {
            self.low = leaf;
            self.high = leaf;
        }
    }

    /// Ends the search when all remaining candidates are unreadable. The result is the leaf after them.
    pub(super) fn give_up(&mut self) {
        self.low = self.high;
    }
}

/// Estimates how many of `count` uniform entries between `after` and `before` are below `key`. `None` means an end of
/// the keyspace.
pub(super) fn interpolate(key: &Key, after: Option<&Key>, before: Option<&Key>, count: u64) -> u64 {
    let lower = after.map_or([0; 32], |after| after.0);
    let upper = before.map_or([0xff; 32], |before| before.0);
    // The eight bytes after the bounds' common prefix give enough precision.
    let prefix_len = lower.iter().zip(&upper).take_while(|(a, b)| a == b).count().min(24);
    let number = |bytes: &[u8; 32]| {
        bytes[prefix_len..prefix_len + 8].iter().fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte))
    };
    let (low, high, at) = (number(&lower), number(&upper), number(&key.0.max(lower).min(upper)));
    if high <= low {
        return 0;
    }
    let part = u128::from(at.clamp(low, high) - low) * u128::from(count) / u128::from(high - low);
    // The result is at most `count`, because the ratio of the differences is at most 1.
    part as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const PER_LEAF: u64 = LEAF_ENTRIES as u64;

    /// Searches for `from` among the keys that `key` generates by index. Returns the leaf and the number of probes.
    fn find(from: Key, entries: u64, key: impl Fn(u64) -> Key) -> (u64, u32) {
        let mut search = LeafSearch::new(from, entries);
        let mut probes = 0;
        loop {
            if let Some(found) = search.found() {
                return (found, probes);
            }
            let guess = search.next_probe();
            assert_eq!(guess, search.next_probe());
            probes += 1;
            search.narrow(guess, key(guess * PER_LEAF), key(((guess + 1) * PER_LEAF).min(entries) - 1));
        }
    }

    fn number(high: u64, low: u64) -> Key {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&high.to_be_bytes());
        key[24..].copy_from_slice(&low.to_be_bytes());
        Key(key)
    }

    #[test]
    fn uniform_keys_need_at_most_two_probes() {
        let entries = 1_000_000_u64;
        let step = u64::MAX / entries;
        let key = |at: u64| number(at * step, 0);
        for target in (0..entries).step_by(9_973) {
            let (found, probes) = find(key(target), entries, key);
            assert_eq!(found, target / PER_LEAF);
            assert!(probes <= 2, "{probes} probes for {target}");
        }
        assert_eq!(find(number(u64::MAX, u64::MAX), entries, key).0, entries.div_ceil(PER_LEAF), "past the last key");
    }

    /// Any adversarial key distribution needs at most about twice the probes of bisection.
    #[test]
    fn adversarial_keys_need_logarithmic_probes() {
        let entries = 1_u64 << 32;
        let bound = INTERPOLATION_PROBES + 2 * 26;
        let exponential = |at: u64| number(1 << (at / (entries / 63 + 1)), at);
        // `corner` clusters all keys but the first and last; the keys of `close` share their first 24 bytes.
        let corner = |at: u64| if at + 1 == entries { number(u64::MAX, 0) } else { number(u64::from(at > 0), at) };
        let close = |at: u64| number(7, at);
        let keys: [(&str, &dyn Fn(u64) -> Key); 3] =
            [("exponential", &exponential), ("corner", &corner), ("close", &close)];
        for (name, key) in keys {
            for target in (0..entries).step_by(40_000_003) {
                let (found, probes) = find(key(target), entries, key);
                assert_eq!(found, target / PER_LEAF, "{name}");
                // Once both bounds are in the cluster, their common prefix is ignored and the keys are uniform again.
                let bound = if name == "close" && target < entries / 2 { 10 } else { bound };
                assert!(probes <= bound, "{probes} probes for {target} of {name}");
            }
        }
    }

    #[test]
    fn interpolation_never_exceeds_count() {
        let keys = [number(0, 0), number(0, 1), number(1, 0), number(u64::MAX, 0), Key([0xff; 32])];
        for key in &keys {
            for after in keys.iter().map(Some).chain([None]) {
                for before in keys.iter().map(Some).chain([None]) {
                    assert!(interpolate(key, after, before, 1 << 32) <= 1 << 32);
                }
            }
        }
        assert_eq!(interpolate(&number(1 << 63, 0), None, None, 1000), 500);
    }
}
