//! Bloom filter over the index keys. Most lookups before a put miss, and the filter answers them without a read (Bloom
//! 1970; one cache line per key: Putze, Sanders and Singler 2007).

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

/// Bits per key at capacity, for about 1 % false positives.
const KEY_BITS: usize = 12;
/// Number of bits set per key.
const SET_BITS: u32 = 6;
/// Bits in a cache line, and bits needed to address one of them.
const LINE_BITS: usize = 512;
const POSITION_BITS: u32 = 9;
/// Capacity of the first filter, which takes 96 KiB.
const INITIAL_KEYS: usize = 1 << 16;

type BloomLine = [AtomicU64; LINE_BITS / 64];

/// Growth factor. It is large because each new filter rereads all blocks.
const GROWTH: usize = 4;
/// From this capacity (a 6 MiB filter) upwards, the filter only doubles when it grows.
const LARGE_KEYS: usize = 1 << 22;

/// Bloom filter over the keys in blocks and in the memtable. Keys are never removed; a full filter is rebuilt.
pub(super) struct BloomFilter {
    lines: Box<[BloomLine]>,
    /// Randomly seeded, so that an attacker cannot choose colliding keys.
    hasher: RandomState,
    keys: AtomicUsize,
    capacity: usize,
    /// The key from which blocks still have to be added to the filter, or `None` once all have been added.
    pub(super) fill_cursor: Mutex<Option<Vec<u8>>>,
    complete: AtomicBool,
}

impl Default for BloomFilter {
    fn default() -> Self {
        Self::new(INITIAL_KEYS)
    }
}

impl BloomFilter {
    fn new(capacity: usize) -> Self {
        let lines = (capacity * KEY_BITS).div_ceil(LINE_BITS);
        Self {
            lines: (0..lines).map(|_| BloomLine::default()).collect(),
            hasher: RandomState::new(),
            keys: AtomicUsize::new(0),
            capacity,
            fill_cursor: Mutex::new(Some(Vec::new())),
            complete: AtomicBool::new(false),
        }
    }

    /// Returns a larger, empty filter if this one is over capacity.
    pub(super) fn replacement(&self) -> Option<Self> {
        let growth = if self.capacity < LARGE_KEYS { GROWTH } else { 2 };
        self.is_full().then(|| Self::new(growth * self.capacity))
    }

    pub(super) fn is_full(&self) -> bool {
        self.keys() > self.capacity
    }

    /// Returns the approximate number of keys added.
    pub(super) fn keys(&self) -> usize {
        self.keys.load(Ordering::Relaxed)
    }

    /// Records that the keys of all blocks have been added.
    pub(super) fn mark_complete(&self) {
        self.complete.store(true, Ordering::Release);
    }

    /// Adds a key that has a value or is about to get one.
    pub(super) fn add(&self, key: &[u8]) {
        let (line, bits) = self.bits_for(key);
        let mut new = false;
        for bit in bits {
            let (word, mask) = (&line[bit / 64], 1 << (bit % 64));
            new |= word.load(Ordering::Relaxed) & mask == 0 && word.fetch_or(mask, Ordering::Relaxed) & mask == 0;
        }
        if new {
            self.keys.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns `false` only if `key` certainly has no value.
    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        if !self.complete.load(Ordering::Acquire) {
            return true;
        }
        let (line, mut bits) = self.bits_for(key);
        bits.all(|bit| line[bit / 64].load(Ordering::Relaxed) & 1 << (bit % 64) != 0)
    }

    fn bits_for(&self, key: &[u8]) -> (&BloomLine, impl Iterator<Item = usize>) {
        let hash = self.hasher.hash_one(key);
        // The upper half of the hash selects the line. The bit positions come from the whole hash, remixed.
        let line = (((hash >> 32) * self.lines.len() as u64) >> 32) as usize;
        let positions = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - SET_BITS * POSITION_BITS);
        (
            &self.lines[line],
            (0..SET_BITS).map(move |number| (positions >> (number * POSITION_BITS)) as usize % LINE_BITS),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_no_false_negatives_and_few_false_positives_until_full() {
        let filter = BloomFilter::default();
        assert!(filter.may_contain(b"anything"), "the filter is incomplete");
        filter.mark_complete();
        assert!(!filter.may_contain(b"anything"));
        for key in 0..INITIAL_KEYS {
            filter.add(&key.to_be_bytes());
            filter.add(&key.to_be_bytes());
        }
        assert!((0..INITIAL_KEYS).all(|key| filter.may_contain(&key.to_be_bytes())));
        let wrong = (INITIAL_KEYS..2 * INITIAL_KEYS).filter(|key| filter.may_contain(&key.to_be_bytes())).count();
        assert!(wrong < INITIAL_KEYS / 50, "{wrong} of {INITIAL_KEYS}");
        assert!(filter.replacement().is_none(), "none counts twice");
        (INITIAL_KEYS..2 * INITIAL_KEYS).for_each(|key| filter.add(&key.to_be_bytes()));
        assert!(
            filter
                .replacement()
                .is_some_and(|next| next.capacity == GROWTH * INITIAL_KEYS && next.may_contain(b"anything"))
        );
    }
}
