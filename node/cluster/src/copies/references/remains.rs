//! Law 17: the remains of a failed write give way, without waiting for their grace period.
//!
//! Each acknowledgement is a *promise* to keep a chunk. The promises of a new chunk are counted from its arrival until a
//! version references it. A write that fails [gives up](ReferenceTable::give_up) those that it got. A chunk with none
//! left has been given up by its writer, is promised to no other write, and was in no version. It stays until room is
//! short, so that an interrupted add can be resumed.
//!
//! The counts are only in memory. A chunk without one, as after a restart, keeps its whole grace period.

use std::{collections::HashMap, sync::MutexGuard, time::Duration};

use p2p_node_store::{PutOutcome, RemovedChunks, StoreError};
use p2p_node_util::{boxed, lock};
use p2p_protocol::{
    ChunkRef, Key, Multihash, PeerId,
    replication::{LocalTime, UploaderId},
};

use super::ReferenceTable;

/// Chunks that are counted, in 15 MiB of memory: 200 GiB in chunks of 1 MiB.
const MAX_COUNTED: usize = 200_000;
/// Small chunks make little room, so they are counted only while the table has fewer entries than this.
const MAX_COUNTED_SMALL: usize = 25_000;
const SMALL_BYTES: u32 = 64 * 1024;
/// Least time between two searches of a crowded table for outdated entries.
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);
/// Room is short below the most that one session has in flight.
const SPACE_BYTES: u64 = 64 << 20;
/// Chunks deleted per step, during which no chunk is acknowledged.
const STEP_CHUNKS: usize = 256;
/// Stands for this machine as a writer.
pub(super) const THIS_MACHINE: UploaderId = UploaderId(0);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ChunkOrigin {
    /// Its put has begun. It may turn out to be here already, with promises that are in no count.
    Expected,
    /// It is new, and all its promises are counted.
    Arrived,
    /// A second machine relies on it.
    Shared,
}

#[derive(Debug)]
struct CountedChunk {
    origin: ChunkOrigin,
    /// The machine that holds all `promises`.
    writer: UploaderId,
    promises: u32,
    since: LocalTime,
}

/// The promises of new chunks. They are added only under the shared `gc_lock`, so a deletion sees all.
#[derive(Default, Debug)]
pub(super) struct PromiseCounts {
    chunks: HashMap<Key, CountedChunk>,
    /// The chunks whose count has reached 0, oldest first. It may have risen since.
    given_up: Vec<Key>,
    next_prune: LocalTime,
}

impl PromiseCounts {
    /// Begins to count for a chunk that is about to be put, and seems to be absent.
    pub(super) fn expect(&mut self, entry: &ChunkRef, now: LocalTime, grace: Duration) {
        if self.chunks.len() >= MAX_COUNTED_SMALL && self.next_prune <= now {
            // Refused puts, and copies of chunks that were referenced already, end in no other way.
            self.chunks.retain(|_, chunk| now < chunk.since.plus(grace));
            self.next_prune = now.plus(PRUNE_INTERVAL);
        }
        let limit = if entry.length < SMALL_BYTES { MAX_COUNTED_SMALL } else { MAX_COUNTED };
        if self.chunks.len() < limit {
            let new = CountedChunk { origin: ChunkOrigin::Expected, writer: THIS_MACHINE, promises: 0, since: now };
            self.chunks.entry(entry.key()).or_insert(new);
        }
    }

    /// Counts an acknowledgement. A renewal has the outcome `Existing`.
    pub(super) fn promise(&mut self, key: &Key, writer: UploaderId, outcome: PutOutcome) {
        let Some(chunk) = self.chunks.get_mut(key) else { return };
        if chunk.promises > 0 && chunk.writer != writer {
            chunk.origin = ChunkOrigin::Shared;
        } else if chunk.origin == ChunkOrigin::Expected && outcome == PutOutcome::New {
            chunk.origin = ChunkOrigin::Arrived;
        }
        chunk.writer = writer;
        chunk.promises = chunk.promises.saturating_add(1);
    }

    /// Ends the counts of chunks that are referenced or deleted.
    pub(super) fn forget<'a>(&mut self, keys: impl IntoIterator<Item = &'a Key>) {
        for key in keys {
            self.chunks.remove(key);
        }
        if self.chunks.len() < self.chunks.capacity() / 8 {
            self.chunks.shrink_to_fit();
            self.given_up.retain(|key| self.chunks.contains_key(key));
            self.given_up.shrink_to_fit();
        }
    }

    /// Takes back a promise, unless the count began after `latest_start` and so cannot contain it.
    fn give_up(&mut self, key: Key, writer: UploaderId, latest_start: LocalTime) {
        let Some(chunk) = self.chunks.get_mut(&key) else { return };
        if chunk.writer != writer || chunk.promises == 0 || chunk.since > latest_start {
            return;
        }
        chunk.promises -= 1;
        if chunk.promises > 0 {
            return;
        }
        self.given_up.push(key);
        // A write that fails again and again lists the same chunks each time.
        if self.given_up.len() > 2 * self.chunks.len() {
            self.given_up = self.chunks.keys().copied().filter(|key| self.is_given_up(key)).collect();
        }
    }

    fn is_given_up(&self, key: &Key) -> bool {
        self.chunks.get(key).is_some_and(|chunk| chunk.origin == ChunkOrigin::Arrived && chunk.promises == 0)
    }

    /// Takes the chunks that were given up last, which a resumed add needs last.
    fn take_given_up(&mut self) -> Vec<Key> {
        let mut keys = self.given_up.split_off(self.given_up.len().saturating_sub(STEP_CHUNKS));
        keys.retain(|key| self.is_given_up(key));
        keys
    }
}

impl ReferenceTable {
    pub(super) fn promises(&self) -> MutexGuard<'_, PromiseCounts> {
        lock(&self.inner.promises)
    }

    /// Takes back one promise of each chunk from a peer, or else from this machine. The oldest was made `age` ago.
    pub(crate) fn give_up(&self, peer: Option<&PeerId>, hashes: &[Multihash], age: Duration) {
        let (_, started) = self.inner.started;
        // The promises of an earlier run are in no count.
        let Some(made) = self.local_time().0.checked_sub(age.as_secs()).filter(|made| *made >= started.0) else {
            return;
        };
        // A chunk that has expired and come again is counted from a whole grace period after the promise, or later.
        let latest_start = LocalTime(made).plus(self.inner.grace / 2);
        let writer = peer.map_or(THIS_MACHINE, UploaderId::from);
        let mut promises = self.promises();
        for hash in hashes {
            promises.give_up(Key::from(hash), writer, latest_start);
        }
    }

    /// Makes sure that none of these chunks goes early.
    pub(crate) async fn keep_whole_grace(&self, hashes: &[Multihash]) {
        let _guard = self.inner.gc_lock.read().await;
        let mut promises = self.promises();
        for hash in hashes {
            if let Some(chunk) = promises.chunks.get_mut(&Key::from(hash)) {
                chunk.origin = ChunkOrigin::Shared;
            }
        }
    }

    /// Deletes remains while room is short. The caller must not hold the `gc_lock`.
    pub(crate) async fn make_space(&self) {
        while self.has_remains() && self.is_short_of_space() {
            if let Err(error) = self.free_some_remains().await {
                return tracing::warn!(%error, "cannot delete the data left by a failed write");
            }
        }
    }

    /// Deletes all remains, and returns their number and their payload.
    pub(crate) async fn free_remains(&self) -> Result<RemovedChunks, StoreError> {
        let mut freed = RemovedChunks::default();
        while self.has_remains() {
            for entry in self.free_some_remains().await? {
                freed.chunks += 1;
                freed.bytes += u64::from(entry.length);
            }
        }
        Ok(freed)
    }

    fn has_remains(&self) -> bool {
        !self.promises().given_up.is_empty()
    }

    fn is_short_of_space(&self) -> bool {
        let usage = self.inner.store.usage();
        usage.full || usage.free_bytes < SPACE_BYTES
    }

    #[boxed]
    async fn free_some_remains(&self) -> Result<Vec<ChunkRef>, StoreError> {
        let _exclusive = self.inner.gc_lock.write().await;
        let mut keys = self.promises().take_given_up();
        keys.sort_unstable();
        keys.dedup();
        let mut rows = Vec::new();
        for key in &keys {
            rows.extend(self.row(key)?.filter(|row| !row.was_referenced()));
        }
        self.delete_unreferenced(rows).await
    }
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{Cid, Codec};

    use super::*;

    /// `n`: a put that is new; `e`: one that finds the chunk, or a renewal; `g`: giving up; `s`: giving up a promise
    /// from before the count; `v`: a version references the chunk. Capitals are the steps of another machine.
    #[test]
    fn a_chunk_goes_only_when_all_its_promises_are_given_up() {
        let entry = ChunkRef { cid: Cid::of(Codec::Raw, b"a"), length: 1 };
        let going = ["ng", "negg", "engg", "ngEG", "NG"];
        let staying = ["n", "eg", "neg", "nge", "ngge", "nG", "nEg", "nEGG", "ngEg", "ns", "nvg", "ngv", "ngveg"];
        for scenario in going.iter().chain(&staying) {
            let mut counts = PromiseCounts::default();
            counts.expect(&entry, LocalTime(10), Duration::from_secs(60));
            for step in scenario.chars() {
                let writer = if step.is_uppercase() { UploaderId(1) } else { THIS_MACHINE };
                match step.to_ascii_lowercase() {
                    'n' => counts.promise(&entry.key(), writer, PutOutcome::New),
                    'e' => counts.promise(&entry.key(), writer, PutOutcome::Existing),
                    'g' => counts.give_up(entry.key(), writer, LocalTime(10)),
                    's' => counts.give_up(entry.key(), writer, LocalTime(9)),
                    _ => counts.forget([&entry.key()]),
                }
            }
            assert_eq!(!counts.take_given_up().is_empty(), going.contains(scenario), "{scenario}");
        }
    }
}
