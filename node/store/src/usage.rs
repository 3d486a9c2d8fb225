//! Result types of chunk operations, and the store's space usage.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use p2p_protocol::Chunk;

use super::Store;

/// Size of the outbox, in which a store with zero capacity holds this machine's own writes until they are published. It
/// is enough for a day's documents, or a dozen restic packs.
pub const OUTBOX_BYTES: u64 = 256 * 1024 * 1024;

/// The space that a put may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PutTarget {
    /// The put may use only the store's capacity.
    Copies,
    /// The put may use the store's capacity, or [`OUTBOX_BYTES`] if the capacity is zero. It is durable only once a later
    /// request of another kind has succeeded, and provided that [`Store::discards`] is unchanged. Even then, a power cut
    /// within the next few seconds may lose the entries that the put added to the key table.
    Outbox,
    /// The put may exceed the capacity, and use up to half of the reserved disk space. This is for the directories and
    /// manifests that a removal writes, without which a full store could not be emptied. A store with zero capacity has
    /// no such reserve.
    Reserve,
}

/// Result of a read with a size limit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BoundedRead {
    /// The verified chunk.
    Chunk(Chunk),
    /// The zstd frame of a compressed chunk, as it was stored.
    Frame(Bytes),
    /// The chunk's length in bytes, which exceeds the limit.
    TooLarge(u32),
}

/// Result of storing a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PutOutcome {
    /// The chunk was written.
    New,
    /// An intact copy was already stored.
    Existing,
}

/// Totals of a removal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RemovedChunks {
    /// Number of chunks removed.
    pub chunks: u64,
    /// Total bytes of the removed payloads and their record headers. Compaction returns this space to the disk.
    pub bytes: u64,
}

/// Space usage of the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoreUsage {
    /// Number of chunks.
    pub chunks: u64,
    /// Total uncompressed size of the chunks, in bytes.
    pub bytes: u64,
    /// Total size of the chunks after compression, in bytes. The capacity limits this value.
    pub disk_bytes: u64,
    /// Maximum space for chunks.
    pub capacity_bytes: u64,
    /// Space currently available for new chunks.
    pub free_bytes: u64,
    /// Whether peers see this node as full: set at 95 % of the usable space and cleared below 85 %. Both the capacity
    /// and the disk's free space limit the usable space.
    pub full: bool,
}

impl Store {
    /// Reserves the capacity for this machine's own pins and writes. Call it before the services start.
    pub fn make_light(&self) {
        self.inner.shared.is_light.store(true, Ordering::Relaxed);
    }

    /// Makes the store light, and marks it as ephemeral: it may disappear at any moment. Call this before the services
    /// start.
    pub fn make_ephemeral(&self) {
        self.make_light();
        self.inner.shared.is_ephemeral.store(true, Ordering::Relaxed);
    }

    /// Returns whether the store is ephemeral, in which case storing a write here is not enough to acknowledge it.
    pub fn is_ephemeral(&self) -> bool {
        self.inner.shared.is_ephemeral.load(Ordering::Relaxed)
    }

    /// Returns whether this machine holds replicas for the network. A light machine does not, and neither does one with
    /// zero capacity.
    pub fn takes_copies(&self) -> bool {
        let shared = &self.inner.shared;
        shared.capacity_bytes.load(Ordering::Relaxed) > 0 && !shared.is_light.load(Ordering::Relaxed)
    }

    /// Returns whether a non-essential file of `bytes` may be placed on the store's disk. At least the same amount must
    /// remain free above the reserve.
    pub fn can_spare(&self, bytes: u64) -> bool {
        self.inner.shared.volume.as_ref().is_none_or(|volume| volume.cached_free_bytes() / 2 >= bytes)
    }

    /// Returns whether the store holds no replicas for the network, and its chunks take at most `OUTBOX_BYTES`.
    pub fn is_outbox(&self) -> bool {
        !self.takes_copies() && self.usage().disk_bytes <= OUTBOX_BYTES
    }
}

/// Returns the bytes to reserve or charge for a chunk: its `length` plus an upper bound on the log and index overhead.
pub fn space_needed(length: u32) -> u64 {
    u64::from(length) + 256
}

/// The usage, in percent, at which the store becomes full. It stops being full below `FREE_PERCENT`.
const FULL_PERCENT: u128 = 95;
const FREE_PERCENT: u128 = 85;

/// Returns whether the store is full. Between the two thresholds it keeps its previous state, so that the status sent
/// to peers does not flap with every chunk.
pub(super) fn is_full(was_full: bool, used_bytes: u64, free_bytes: u64) -> bool {
    let (used, total) = (u128::from(used_bytes), u128::from(used_bytes) + u128::from(free_bytes));
    let percent = if was_full { FREE_PERCENT } else { FULL_PERCENT };
    used * 100 >= total * percent
}
