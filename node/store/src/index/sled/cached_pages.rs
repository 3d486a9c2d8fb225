//! Forces sled's page cache back within its size limit while the index is idle.
//!
//! The cache has 256 shards, each of which evicts only on every 64th access (sled's `lru.rs`). Up to 16,384 leaves of
//! 30 KiB can therefore stay in memory. That speeds up lookups, but wastes memory in an idle index, so a sample of
//! recently used keys is then read repeatedly to trigger eviction.

use std::hash::{BuildHasher as _, RandomState};

/// Number of reads of one key that guarantees an eviction pass in its cache shard.
pub(super) const READS_PER_KEY: usize = 65;
/// Keys in a freshly split leaf: sled splits a leaf of 16 keys in half.
pub(super) const KEYS_PER_LEAF: usize = 8;
/// Size of the key sample. This many keys cover almost every cache shard, even if ten neighbouring keys share a leaf.
const SLOTS: usize = 8192;
/// Minimum number of sampled keys for which eviction is worthwhile. Fewer keys account for under 16 MiB, half of which
/// would stay cached because each shard keeps one page.
const MIN_KEYS: usize = 512;
/// The index counts as idle if it has at most this many accesses between two polls.
const QUIET_USES: usize = 1024;

#[derive(Default)]
pub(super) struct CachedPages {
    /// The sampled keys, indexed by hash so that a frequently used key occupies only one slot. Empty until the first
    /// access.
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

    /// Returns whether sampled keys are waiting to be read in order to trigger eviction.
    pub(super) fn poll(&mut self) -> bool {
        let is_quiet = std::mem::take(&mut self.uses_since_poll) <= QUIET_USES;
        if is_quiet && self.slots.iter().filter(|key| !key.is_empty()).count() >= MIN_KEYS {
            self.due = self.slots.drain(..).filter(|key| !key.is_empty()).collect();
            // Sort the keys, so that neighbouring keys find their leaf already loaded.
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
