//! Makes a resting sled obey its cache limit.
//!
//! Its cache has 256 shards, each of which evicts only at every 64th access (`lru.rs`). Up to 16,384 leaves of 30 KiB
//! thus stay in memory. Lookups gain by that. At rest, a sample of the keys that were used is read over and over.

use std::hash::{BuildHasher as _, RandomState};

/// Reads of one key after which its shard has evicted.
pub(super) const READS_PER_KEY: usize = 65;
/// sled splits a leaf of 16 keys in half.
pub(super) const KEYS_PER_LEAF: usize = 8;
/// So many keys leave hardly a shard out, even if ten neighbours share a leaf.
const SLOTS: usize = 8192;
/// Fewer keys stand for under 16 MiB, half of which would stay: each shard keeps a page.
const MIN_KEYS: usize = 512;
/// Uses between two polls up to which the index is at rest.
const QUIET_USES: usize = 1024;

#[derive(Default)]
pub(super) struct CachedPages {
    /// By hash, so that a key in constant use displaces only one other. Empty until the first use.
    slots: Vec<Vec<u8>>,
    hasher: RandomState,
    uses_since_poll: usize,
    due: Vec<Vec<u8>>,
}

impl CachedPages {
    pub(super) fn note(&mut self, key: &[u8]) {
        self.slots.resize(SLOTS, Vec::new());
        key.clone_into(&mut self.slots[self.hasher.hash_one(key) as usize % SLOTS]);
        self.uses_since_poll = self.uses_since_poll.saturating_add(1);
    }

    /// Returns whether keys are due to be read.
    pub(super) fn poll(&mut self) -> bool {
        let is_quiet = std::mem::take(&mut self.uses_since_poll) <= QUIET_USES;
        if is_quiet && self.slots.iter().filter(|key| !key.is_empty()).count() >= MIN_KEYS {
            self.due = self.slots.drain(..).filter(|key| !key.is_empty()).collect();
            // Neighbours then find their leaf loaded.
            self.due.sort_unstable();
        }
        !self.due.is_empty()
    }

    pub(super) fn take_due(&mut self, limit: usize) -> Vec<Vec<u8>> {
        self.due.split_off(self.due.len().saturating_sub(limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_due_once_after_many_were_used_and_the_index_rests() {
        for (distinct, is_due) in [(10, false), (5000, true)] {
            let mut pages = CachedPages::default();
            for number in 0..5000_u32 {
                pages.note(&(number % distinct).to_be_bytes());
            }
            assert!(!pages.poll(), "it is busy");
            assert_eq!(pages.poll(), is_due);
            assert_eq!(pages.take_due(SLOTS).len() >= MIN_KEYS, is_due);
            assert!(!pages.poll());
        }
    }
}
