//! Tracks which parts of the keyspace changed in the index, with one bit per 16-bit key prefix.
//!
//! All writes pass through this layer, so no change can be missed. For the same reason it maintains the cache of recent
//! writes (`recent_writes.rs`). A newly opened index counts as changed everywhere.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use bytes::Bytes;
use p2p_protocol::{Key, Multihash};

use super::{
    Index, IndexPair, IndexVisitor, IndexWrite, StoreError, key_table_index,
    recent_writes::RecentWrites,
    table::{self, IndexedChunk},
};
use crate::record::array;

/// Length of the bitmap in 64-bit words.
const WORDS: usize = (1 << 16) / 64;

/// Index layer that records changed key prefixes.
pub(crate) struct ChangeTracker {
    index: Arc<dyn Index>,
    changed: Box<[AtomicU64; WORDS]>,
    /// The last seen generation of the key table.
    generation: AtomicU64,
    recent: RecentWrites,
    /// See [`crate::Store::lookups`].
    pub(super) lookups: AtomicU64,
    /// Whether a damage mark was written since the index was opened.
    pub(super) wrote_damage: AtomicBool,
}

impl ChangeTracker {
    /// Wraps `index` with every prefix marked as changed.
    pub(crate) fn new(index: Arc<dyn Index>) -> Self {
        let changed = Box::new([const { AtomicU64::new(u64::MAX) }; WORDS]);
        Self {
            index,
            changed,
            generation: AtomicU64::new(0),
            recent: RecentWrites::default(),
            lookups: AtomicU64::new(0),
            wrote_damage: AtomicBool::new(false),
        }
    }

    /// Returns the prefixes whose chunks or key table entries may have changed since the last call, ascending.
    pub(crate) fn take_changed(&self) -> Vec<u16> {
        let mut prefixes = Vec::new();
        for (word, bits) in (0_u16..).zip(self.changed.iter()) {
            // Most words are zero, and a load is cheaper than a swap.
            let mut bits = if bits.load(Ordering::Acquire) == 0 { 0 } else { bits.swap(0, Ordering::AcqRel) };
            while bits != 0 {
                // The cast is safe: the count is under 64.
                prefixes.push(word * 64 + bits.trailing_zeros() as u16);
                bits &= bits - 1;
            }
        }
        prefixes
    }

    /// Looks a chunk up in the cache of recent writes.
    pub(crate) fn find_recent(&self, hash: &Multihash, key: &Key) -> Option<IndexedChunk> {
        self.recent.find(hash, key).inspect(|_| self.count_lookup())
    }

    pub(super) fn shrink_cache_at_rest(&self) {
        self.recent.shrink_at_rest(self.lookups.load(Ordering::Relaxed));
    }

    fn count_lookup(&self) {
        self.lookups.fetch_add(1, Ordering::Relaxed);
    }

    fn mark(&self, prefix: u16) {
        self.changed[usize::from(prefix) / 64].fetch_or(1 << (prefix % 64), Ordering::AcqRel);
    }
}

/// Returns the key of the chunk that `write` changes, if any.
fn chunk(write: &IndexWrite) -> Option<Key> {
    array(table::kademlia_key(&write.0)?, 0).map(Key)
}

/// Returns the first 16 bits of the Kademlia key inside an index key.
fn prefix(key: &[u8]) -> Option<u16> {
    let of = table::kademlia_key(key).or_else(|| key_table_index::kademlia_key(key))?;
    array(of, 0).map(u16::from_be_bytes)
}

impl Index for ChangeTracker {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if prefix(key).is_some() || table::is_damaged_key(key) {
            self.count_lookup();
        }
        self.index.get(key)
    }

    fn range(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<IndexPair>, StoreError> {
        self.index.range(start, end, limit)
    }

    fn walk(&self, start: &[u8], end: &[u8], visit: &mut IndexVisitor<'_>) -> Result<(), StoreError> {
        self.index.walk(start, end, visit)
    }

    fn apply(&self, writes: Vec<IndexWrite>) -> Result<(), StoreError> {
        let prefixes: Vec<u16> = writes.iter().filter_map(|(key, _)| prefix(key)).collect();
        let generation =
            writes.iter().rev().find_map(|(key, value)| key_table_index::generation(key, value.as_deref()));
        let indexed = |(_, value): &IndexWrite| value.as_deref().and_then(|value| table::decode_chunk(value).ok());
        let chunks: Vec<_> = writes.iter().filter_map(|write| Some((chunk(write)?, indexed(write)))).collect();
        let update = (!chunks.is_empty()).then(|| self.recent.begin_update(chunks.iter().map(|(key, _)| *key)));
        if writes.iter().any(|(key, _)| table::is_damaged_key(key)) {
            self.wrote_damage.store(true, Ordering::SeqCst);
        }
        self.index.apply(writes)?;
        if let Some(update) = update {
            update.commit(chunks.into_iter().filter_map(|(key, indexed)| Some((key, indexed?))));
        }
        // Bits are set after the change is visible, so a reader that saw the old state is notified later.
        prefixes.into_iter().for_each(|prefix| self.mark(prefix));
        if let Some(generation) = generation
            && self.generation.swap(generation, Ordering::AcqRel) != generation
        {
            self.changed.iter().for_each(|bits| bits.store(u64::MAX, Ordering::Release));
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.index.sync()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, OnceLock, Weak};

    use super::*;
    use crate::index::memory::MemoryIndex;

    /// An index that polls for changes during `apply`, before the change is visible.
    #[derive(Default)]
    struct PollingIndex {
        index: MemoryIndex,
        tracker: OnceLock<Weak<ChangeTracker>>,
        seen: Mutex<Vec<u16>>,
    }

    impl Index for PollingIndex {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.index.get(key)
        }

        fn range(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<IndexPair>, StoreError> {
            self.index.range(start, end, limit)
        }

        fn apply(&self, writes: Vec<IndexWrite>) -> Result<(), StoreError> {
            if let Some(tracker) = self.tracker.get().and_then(Weak::upgrade) {
                self.seen.lock().expect("not poisoned").extend(tracker.take_changed());
            }
            self.index.apply(writes)
        }

        fn sync(&self) -> Result<(), StoreError> {
            self.index.sync()
        }
    }

    #[test]
    fn change_in_progress_is_reported_by_the_next_poll() {
        let index = Arc::new(PollingIndex::default());
        let tracker = Arc::new(ChangeTracker::new(index.clone()));
        index.tracker.set(Arc::downgrade(&tracker)).expect("once");
        assert_eq!(tracker.take_changed().len(), 1 << 16, "a new index is changed everywhere");
        let mut key = p2p_protocol::Key([0; 32]);
        (key.0[0], key.0[1]) = (0x12, 0x34);
        tracker.apply(vec![(table::chunk_key(&key), Some(b"a chunk".to_vec()))]).expect("it is kept");
        assert!(index.seen.lock().expect("not poisoned").is_empty(), "it could not be seen yet");
        assert_eq!((tracker.take_changed(), tracker.take_changed()), (vec![0x1234], vec![]));
    }
}
