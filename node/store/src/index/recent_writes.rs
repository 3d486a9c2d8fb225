//! Caches the locations of recently stored small chunks. Peers often fetch new content at once, and for small chunks
//! the index lookup is the main cost of serving them.
//!
//! The cache is set-associative, grows up to [`MAX_SLOTS`], and evicts the oldest entry of a set. It is updated in the
//! same order as the index, so it never returns a removed chunk or an old location.

use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};

use p2p_protocol::{ChunkRef, Cid, Codec, Key, Multihash};

use super::table::IndexedChunk;
use crate::segment::LogLocation;

/// Chunks of this size or more are not cached: hashing and sending them costs far more than the lookup.
const SMALL_BYTES: u32 = 128 * 1024;
/// Initial (448 KiB) and maximum (28 MiB) number of slots.
const INITIAL_SLOTS: usize = 1 << 14;
const MAX_SLOTS: usize = 1 << 20;
/// The store counts as busy if it has at least this many lookups between two polls. After `QUIET_POLLS` consecutive
/// polls with fewer, the cache is reset to its initial size.
const BUSY_LOOKUPS: u64 = 1024;
const QUIET_POLLS: u32 = 6;
/// Slots per set.
const WAYS: usize = 8;

/// A cache slot: the tag (the first twelve bytes of the key), segment, offset, length with the codec in its top byte,
/// and payload length.
type LocationSlot = [u32; 7];
const FREE: LocationSlot = [0; 7];
/// Number of words in a slot's tag.
const TAG_WORDS: usize = 3;
/// Bits of the length field. A chunk has at most 2 MiB.
const LENGTH_BITS: u32 = 24;

/// Location cache for recently stored small chunks.
pub(super) struct RecentWrites {
    slots: RwLock<LocationSlots>,
    /// Held while chunks change in the index, so that index and cache apply changes in the same order.
    update_lock: Mutex<()>,
}

/// The slot array. Its length is a power of two.
struct LocationSlots {
    all: Vec<LocationSlot>,
    used: usize,
    lookups_at_poll: u64,
    quiet_polls: u32,
}

impl Default for RecentWrites {
    fn default() -> Self {
        Self { slots: RwLock::new(LocationSlots::new(INITIAL_SLOTS)), update_lock: Mutex::default() }
    }
}

fn tag_of(key: &Key) -> [u32; TAG_WORDS] {
    let word = |at: usize| u32::from_be_bytes([key.0[at], key.0[at + 1], key.0[at + 2], key.0[at + 3]]);
    [word(0), word(4), word(8)]
}

fn has_tag(slot: &LocationSlot, tag: [u32; TAG_WORDS]) -> bool {
    slot[..TAG_WORDS] == tag && *slot != FREE
}

impl LocationSlots {
    fn new(count: usize) -> Self {
        // Zeroed pages use no memory until they are written.
        Self { all: vec![FREE; count], used: 0, lookups_at_poll: 0, quiet_polls: 0 }
    }

    /// Returns the slots of the set that `tag` maps to.
    fn ways(&self, tag: [u32; TAG_WORDS]) -> std::ops::Range<usize> {
        let first = tag[TAG_WORDS - 1] as usize % (self.all.len() / WAYS) * WAYS;
        first..first + WAYS
    }

    fn remove(&mut self, tag: [u32; TAG_WORDS]) {
        let ways = self.ways(tag);
        for slot in self.all[ways].iter_mut().filter(|slot| has_tag(slot, tag)) {
            *slot = FREE;
            self.used -= 1;
        }
    }

    fn insert(&mut self, slot: LocationSlot) {
        let [first, second, third, ..] = slot;
        let ways = self.ways([first, second, third]);
        let ways = &mut self.all[ways];
        // New entries are inserted at the front, so a full set evicts its oldest.
        let free = ways.iter().position(|slot| *slot == FREE);
        ways[..=free.unwrap_or(WAYS - 1)].rotate_right(1);
        ways[0] = slot;
        self.used += usize::from(free.is_some());
    }

    /// Doubles the array once it is three quarters full. Beyond that, inserts would evict recent entries.
    fn grow(&mut self) {
        if self.used * 4 > self.all.len() * 3 && self.all.len() < MAX_SLOTS {
            let mut next = Self::new(2 * self.all.len());
            // Reinsertion starts with the oldest entries to preserve their order.
            self.all.iter().rev().filter(|slot| **slot != FREE).for_each(|slot| next.insert(*slot));
            *self = next;
        }
    }
}

impl RecentWrites {
    /// Returns the chunk's location if it is cached.
    pub(super) fn find(&self, hash: &Multihash, key: &Key) -> Option<IndexedChunk> {
        let tag = tag_of(key);
        let slots = self.slots.read().unwrap_or_else(PoisonError::into_inner);
        let [.., segment, offset, length, payload_bytes] =
            *slots.all[slots.ways(tag)].iter().find(|slot| has_tag(slot, tag))?;
        drop(slots);
        let codec = Codec::from_code(u64::from(length >> LENGTH_BITS))?;
        let entry = ChunkRef { cid: Cid { codec, hash: *hash }, length: length & ((1 << LENGTH_BITS) - 1) };
        Some(IndexedChunk { location: LogLocation { segment, offset: u64::from(offset) }, entry, payload_bytes })
    }

    /// Evicts `keys` ahead of an index change. They stay uncached until the [commit](RecentWritesUpdate::commit).
    pub(super) fn begin_update(&self, keys: impl Iterator<Item = Key>) -> RecentWritesUpdate<'_> {
        let guard = self.update_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let mut slots = self.write();
        keys.for_each(|key| slots.remove(tag_of(&key)));
        drop(slots);
        RecentWritesUpdate { cache: self, _guard: guard }
    }

    /// Releases the memory of a grown cache once the store is idle. `lookups` is the store's total number of lookups so
    /// far.
    pub(super) fn shrink_at_rest(&self, lookups: u64) {
        let mut slots = self.write();
        let is_busy = lookups >= slots.lookups_at_poll + BUSY_LOOKUPS;
        slots.lookups_at_poll = lookups;
        slots.quiet_polls = if is_busy { 0 } else { slots.quiet_polls.saturating_add(1) };
        if slots.quiet_polls >= QUIET_POLLS && slots.all.len() > INITIAL_SLOTS {
            *slots = LocationSlots::new(INITIAL_SLOTS);
        }
    }

    fn write(&self) -> RwLockWriteGuard<'_, LocationSlots> {
        self.slots.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Guard for an index change in progress.
pub(super) struct RecentWritesUpdate<'a> {
    cache: &'a RecentWrites,
    _guard: MutexGuard<'a, ()>,
}

impl RecentWritesUpdate<'_> {
    /// Caches the new locations after the index change has succeeded.
    pub(super) fn commit(self, held: impl Iterator<Item = (Key, IndexedChunk)>) {
        let mut slots = self.cache.write();
        for (key, IndexedChunk { location, entry, payload_bytes }) in
            held.filter(|(_, held)| held.entry.length < SMALL_BYTES)
        {
            // Segments are shorter than 4 GiB.
            let Ok(offset) = u32::try_from(location.offset) else { continue };
            let length = u32::from(entry.cid.codec.code()) << LENGTH_BITS | entry.length;
            let [first, second, third] = tag_of(&key);
            slots.grow();
            slots.insert([first, second, third, location.segment, offset, length, payload_bytes]);
        }
    }
}

#[cfg(test)]
mod tests {
    use p2p_protocol::HashCode;

    use super::*;

    fn sample(number: u32) -> (Key, IndexedChunk) {
        let hash = Multihash::of(HashCode::Blake3, &number.to_be_bytes());
        let entry = ChunkRef { cid: Cid { codec: Codec::DagPb, hash }, length: number % SMALL_BYTES };
        (
            Key::from(&hash),
            IndexedChunk {
                location: LogLocation { segment: number, offset: u64::from(number) * 7 },
                entry,
                payload_bytes: entry.length / 2,
            },
        )
    }

    fn find(cache: &RecentWrites, number: u32) -> Option<IndexedChunk> {
        let (key, held) = sample(number);
        cache.find(&held.entry.cid.hash, &key)
    }

    #[test]
    fn recent_chunk_is_found_until_changed_or_evicted() {
        let cache = RecentWrites::default();
        let put = |numbers: std::ops::Range<u32>| {
            cache.begin_update(numbers.clone().map(|number| sample(number).0)).commit(numbers.map(sample));
        };
        put(0..500);
        assert!((0..500).all(|number| find(&cache, number) == Some(sample(number).1)));
        let removing = cache.begin_update([sample(7).0].into_iter());
        assert_eq!(find(&cache, 7), None, "it may be gone already");
        removing.commit(std::iter::empty());
        assert_eq!((find(&cache, 7), find(&cache, 8)), (None, Some(sample(8).1)));
        put(500..200_000);
        let found = |numbers: std::ops::Range<u32>| numbers.filter(|number| find(&cache, *number).is_some()).count();
        assert!(found(0..200_000) > 180_000, "there is room for them");
        let all = MAX_SLOTS as u32;
        put(200_000..all);
        assert!(found(all - 100_000..all) > 97_000, "the newest stay");
        // Inspect the internals, because neither the memory bound nor the count that triggers growth is visible in the
        // cache's behaviour.
        let slots = cache.slots.read().expect("nothing failed");
        assert!(slots.used * 4 > MAX_SLOTS * 3 && slots.all.len() == MAX_SLOTS, "it grows no more");
        let used = slots.used;
        drop(slots);
        assert_eq!(used, found(0..all), "each counts once");
        for poll in 0..=QUIET_POLLS {
            assert!(find(&cache, all - 1).is_some(), "it has gone before poll {poll}");
            cache.shrink_at_rest(BUSY_LOOKUPS);
        }
        assert_eq!(find(&cache, all - 1), None);
    }
}
