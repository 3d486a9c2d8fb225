//! Deletes the chunks left by a failed write (its *remains*) before their grace period ends, so that they cannot keep a
//! store full.
//!
//! Each acknowledgement is a *promise* to keep a chunk. The promises for a new chunk are counted from its arrival until
//! a version references it. A write that fails [releases](ReferenceTable::give_up) the promises that it received. A
//! chunk whose count reaches zero has been abandoned by its writer, is promised to no other write, and has never been
//! part of a version. It is still kept until free space runs low, so that an interrupted add can be resumed.
//!
//! The counts are kept only in memory. A chunk without a count, for example after a restart, keeps its full grace
//! period. So do the chunks of a failed write if the writer restarts.

use std::{collections::HashMap, sync::MutexGuard, time::Duration};

use p2p_node_store::{PutOutcome, RemovedChunks, StoreError};
use p2p_node_util::{boxed, lock};
use p2p_protocol::{
    ChunkRef, Key, Multihash, PeerId,
    replication::{LocalTime, UploaderId},
};

use super::ReferenceTable;

/// Maximum number of chunks whose acknowledgements are counted. This takes 15 MiB of memory and covers 200 GiB in
/// chunks of 1 MiB.
const MAX_COUNTED: usize = 200_000;
/// Deleting small chunks frees little space, so they are tracked only while fewer than this many chunks are tracked.
const MAX_COUNTED_SMALL: usize = 25_000;
const SMALL_BYTES: u32 = 64 * 1024;
/// Minimum interval between two scans for outdated entries when many chunks are tracked.
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);
/// Free space below which abandoned chunks are deleted. Equals the maximum number of bytes that one transfer session
/// has in flight.
const SPACE_BYTES: u64 = 64 << 20;
/// Maximum chunks deleted per step. Acknowledgements are blocked during a step.
const STEP_CHUNKS: usize = 256;
/// The uploader id that represents this machine's own writes.
pub(super) const THIS_MACHINE: UploaderId = UploaderId(0);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ChunkOrigin {
    /// A put of the chunk has begun. The chunk may turn out to be stored already, with acknowledgements that were not
    /// counted.
    Expected,
    /// The chunk is newly stored, so all its acknowledgements are counted.
    Arrived,
    /// A second machine relies on the chunk, so it is never deleted early.
    Shared,
}

#[derive(Debug)]
struct CountedChunk {
    origin: ChunkOrigin,
    /// The machine that received all the acknowledgements counted in `promises`.
    writer: UploaderId,
    promises: u32,
    since: LocalTime,
}

/// Counts the acknowledgements ("promises") given for each new chunk. Counts rise only under the shared `gc_lock`, so a
/// deletion, which holds it exclusively, sees all of them.
#[derive(Default, Debug)]
pub(super) struct PromiseCounts {
    chunks: HashMap<Key, CountedChunk>,
    /// The chunks whose count has dropped to 0, oldest first. A listed chunk's count may have risen again since.
    given_up: Vec<Key>,
    next_prune: LocalTime,
}

impl PromiseCounts {
    /// Starts counting acknowledgements for a chunk that is about to be stored and appears to be absent.
    pub(super) fn expect(&mut self, entry: &ChunkRef, now: LocalTime, grace: Duration) {
        if self.chunks.len() >= MAX_COUNTED_SMALL && self.next_prune <= now {
            // Entries for refused puts and for chunks that were already referenced are removed only by this expiry.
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

    /// Stops counting acknowledgements for chunks that have been referenced or deleted.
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

    /// Releases one acknowledgement. Does nothing if counting began after `latest_start`, because the count then cannot
    /// include that acknowledgement.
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
        // A write that fails repeatedly lists the same chunks each time, so the list is deduplicated when it grows too
        // long.
        if self.given_up.len() > 2 * self.chunks.len() {
            self.given_up = self.chunks.keys().copied().filter(|key| self.is_given_up(key)).collect();
        }
    }

    fn is_given_up(&self, key: &Key) -> bool {
        self.chunks.get(key).is_some_and(|chunk| chunk.origin == ChunkOrigin::Arrived && chunk.promises == 0)
    }

    /// Removes and returns the most recently abandoned chunks, because a resumed add would need these last.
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

    /// Releases one acknowledgement of each chunk on behalf of `peer`, or of this machine if `peer` is `None`. `age` is
    /// the age of the oldest of these acknowledgements.
    pub(crate) fn give_up(&self, peer: Option<&PeerId>, hashes: &[Multihash], age: Duration) {
        let (_, started) = self.inner.started;
        // Acknowledgements given before this node last started were not counted, so they cannot be released.
        let Some(made) = self.local_time().0.checked_sub(age.as_secs()).filter(|made| *made >= started.0) else {
            return;
        };
        // If a chunk expired and was stored again, its new count began at least a full grace period after the
        // acknowledgement. This bound excludes such counts.
        let latest_start = LocalTime(made).plus(self.inner.grace / 2);
        let writer = peer.map_or(THIS_MACHINE, UploaderId::from);
        let mut promises = self.promises();
        for hash in hashes {
            promises.give_up(Key::from(hash), writer, latest_start);
        }
    }

    /// Ensures that none of these chunks is deleted before its grace period ends.
    pub(crate) async fn keep_whole_grace(&self, hashes: &[Multihash]) {
        let _guard = self.inner.gc_lock.read().await;
        let mut promises = self.promises();
        for hash in hashes {
            if let Some(chunk) = promises.chunks.get_mut(&Key::from(hash)) {
                chunk.origin = ChunkOrigin::Shared;
            }
        }
    }

    /// Deletes chunks abandoned by failed writes for as long as free space is low. The caller must not hold the
    /// `gc_lock`.
    pub(crate) async fn make_space(&self) {
        while self.has_remains() && self.is_short_of_space() {
            if let Err(error) = self.free_some_remains().await {
                return tracing::warn!(%error, "cannot delete the data left by a failed write");
            }
        }
    }

    /// Deletes all chunks abandoned by failed writes, and returns their number and total payload size.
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

    /// Each letter of a test case is one step. `n`: a put of a new chunk; `e`: a put of an existing chunk, or a
    /// renewal; `g`: releasing an acknowledgement; `s`: releasing an acknowledgement from before counting began; `v`: a
    /// version references the chunk. Capital letters are the steps of another machine.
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
