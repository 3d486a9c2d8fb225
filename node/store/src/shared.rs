//! State shared by the store handles, the writer and the compactor: index, payload source and counters.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use p2p_node_util::{lock, timing::DurationHistogram};
use p2p_protocol::{Chunk, ChunkRef, Multihash};

use super::{
    StoreError, StoreUsage, UnreadableRecords,
    change_set::ChunkCounters,
    disk::Disk,
    health::{DiskHealth, DiskStatus, WriteFault},
    index::table::{IndexTable, IndexedChunk, IndexedValue},
    range_read::OutboardCache,
    read::{BlockingMode, PayloadSource},
    record::{HEADER_BYTES, intact_frame},
    segment::is_unreadable,
    usage::is_full,
    writer::map_full_disk,
};

/// Maximum attempts to read a record that keeps moving. Each retry implies a whole compaction in between.
const READ_TRIES: usize = 8;

/// Free space is queried for every incoming chunk, so a result of at least this size is cached briefly.
const PLENTY_BYTES: u64 = 4 << 30;
const FREE_SPACE_TTL: Duration = Duration::from_millis(100);

/// Availability of the index.
pub(super) enum IndexState {
    /// The index is usable.
    Open(IndexTable),
    /// The index has failed, and the writer will rebuild it.
    Failed(String),
    /// The store is closed.
    Closed,
}

/// Latencies of the writer.
#[derive(Clone, Default, Debug)]
pub struct StoreTimings {
    /// Time from the start of a commit until the batch is durable.
    pub commit: DurationHistogram,
    /// The part of a commit spent syncing the segment.
    pub sync: DurationHistogram,
}

/// State shared by the store handles, the writer and the compactor.
pub(super) struct StoreState {
    pub(super) index: RwLock<IndexState>,
    pub(super) source: PayloadSource,
    pub(super) outboards: OutboardCache,
    pub(super) counters: Mutex<ChunkCounters>,
    /// Whether an index recovery is already queued. Prevents duplicate requests.
    pub(super) recovering: AtomicBool,
    /// Number of committed batches. Each costs up to two syncs.
    pub(super) batches: AtomicU64,
    /// How often deferred records were discarded after a failure of the disk.
    pub(super) discards: AtomicU64,
    pub(super) timings: StoreTimings,
    /// Maximum space for chunks.
    pub(super) capacity_bytes: AtomicU64,
    /// Whether this is a light machine, whose capacity is used only for its own data and not for replicas.
    pub(super) is_light: AtomicBool,
    pub(super) is_ephemeral: AtomicBool,
    pub(super) health: Mutex<DiskHealth>,
    /// Last value of [`StoreUsage::full`], for hysteresis.
    pub(super) full: AtomicBool,
    /// The store's file system, or `None` in memory.
    pub(super) volume: Option<StoreVolume>,
    pub(super) unreadable: UnreadableRecords,
}

/// The file system that holds the segments, and the space reserved on it.
pub(super) struct StoreVolume {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) directory: PathBuf,
    reserve_bytes: u64,
    /// Time and result of the last free space query.
    cached: Mutex<Option<(Instant, u64)>>,
}

impl StoreVolume {
    pub(super) fn new(disk: &Arc<dyn Disk>, directory: PathBuf, reserve_bytes: u64) -> Self {
        Self { disk: Arc::clone(disk), directory, reserve_bytes, cached: Mutex::default() }
    }

    /// Returns the free space above `reserve_bytes`, or `u64::MAX` if unknown.
    fn free_above(&self, reserve_bytes: u64) -> u64 {
        let space = self.disk.space(&self.directory);
        space.map_or(u64::MAX, |space| space.free_bytes.saturating_sub(reserve_bytes))
    }

    /// Returns the free space above the reserve. Reuses a recent result that is too large to have been used up.
    pub(super) fn cached_free_bytes(&self) -> u64 {
        let mut cached = lock(&self.cached);
        if let Some((at, free)) = *cached
            && free >= PLENTY_BYTES
            && at.elapsed() < FREE_SPACE_TTL
        {
            return free;
        }
        let free = self.free_above(self.reserve_bytes);
        *cached = Some((Instant::now(), free));
        free
    }
}

/// Result of reading a chunk or a value. `E` is its index entry.
pub(super) enum StoredRead<T, E = IndexedChunk> {
    /// The verified data, or the requested part of it.
    Found(T),
    /// It is not stored.
    Missing,
    /// The stored copy is damaged.
    Damaged(E),
}

pub(super) type ValueRead = StoredRead<Bytes, IndexedValue>;

impl StoreState {
    /// Creates the state of a newly opened store, whose capacity is still zero.
    pub(super) fn new(
        table: IndexTable,
        counters: ChunkCounters,
        source: PayloadSource,
        health: Mutex<DiskHealth>,
        volume: Option<StoreVolume>,
    ) -> Arc<Self> {
        let state = Self {
            index: RwLock::new(IndexState::Open(table)),
            source,
            outboards: OutboardCache::default(),
            counters: Mutex::new(counters),
            recovering: AtomicBool::new(false),
            batches: AtomicU64::new(0),
            discards: AtomicU64::new(0),
            timings: StoreTimings::default(),
            capacity_bytes: AtomicU64::new(0),
            is_light: AtomicBool::new(false),
            is_ephemeral: AtomicBool::new(false),
            health,
            full: AtomicBool::new(false),
            volume,
            unreadable: UnreadableRecords::default(),
        };
        state.report_unreadable();
        Arc::new(state)
    }

    /// Runs `work` on the index. An index error marks the index as failed, so that the writer rebuilds it.
    pub(super) fn with_index<T>(
        &self,
        work: impl FnOnce(&IndexTable) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let outcome = match &*self.index.read().unwrap_or_else(PoisonError::into_inner) {
            IndexState::Open(table) => work(table),
            IndexState::Failed(reason) => return Err(StoreError::Index(reason.clone())),
            IndexState::Closed => return Err(StoreError::Closed),
        };
        if let Err(StoreError::Index(reason)) = &outcome {
            self.fail_index(reason);
        }
        outcome
    }

    /// Adds the unreadable records that a newly opened index knows about to `unreadable`.
    pub(super) fn report_unreadable(&self) {
        // On failure, mark the index as failed so that no chunk can be freed. It is then rebuilt, and this runs again.
        if let Err(error) = self.with_index(|table| table.report_unreadable(&self.unreadable)) {
            self.fail_index(&error.to_string());
        }
    }

    /// Marks the index as failed and closes it.
    pub(super) fn fail_index(&self, reason: &str) {
        let mut state = self.index.write().unwrap_or_else(PoisonError::into_inner);
        if matches!(&*state, IndexState::Open(_)) {
            tracing::warn!(%reason, "the index failed; rebuilding it from the data files");
            *state = IndexState::Failed(reason.to_owned());
        }
    }

    /// Replaces the index state. The old index is closed on return.
    pub(super) fn set_index(&self, state: IndexState) {
        let old = std::mem::replace(&mut *self.index.write().unwrap_or_else(PoisonError::into_inner), state);
        drop(old);
    }

    pub(super) fn counters(&self) -> MutexGuard<'_, ChunkCounters> {
        lock(&self.counters)
    }

    pub(super) fn health(&self) -> MutexGuard<'_, DiskHealth> {
        lock(&self.health)
    }

    /// Returns `None` instead of the error for a segment that is unreadable, too short or missing, because it may have
    /// been compacted meanwhile. Records an error that indicates a failing disk.
    fn none_if_lost<T>(&self, read: io::Result<Option<T>>) -> io::Result<Option<T>> {
        match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_unreadable(&error) => {
                if let Some(WriteFault::Failing(reason)) = WriteFault::from_io(&error) {
                    self.health().on_io_error(Instant::now(), reason);
                }
                Ok(None)
            }
            read => read,
        }
    }

    /// Returns the current disk status.
    pub(super) fn disk(&self) -> DiskStatus {
        if let Some(volume) = &self.volume
            && let Ok(space) = volume.disk.space(&volume.directory)
        {
            self.health().update_space(space);
        }
        self.last_disk_status()
    }

    pub(super) fn last_disk_status(&self) -> DiskStatus {
        match &self.volume {
            Some(_) => self.health().status(Instant::now()),
            None => DiskStatus::memory(self.health().obstacle(Instant::now())),
        }
    }

    pub(super) fn lookup(&self, hash: &Multihash) -> Result<Option<ChunkRef>, StoreError> {
        self.with_index(|table| Ok(table.chunk_by_hash(hash)?.map(|indexed| indexed.entry)))
    }

    /// Reads and verifies a chunk.
    pub(super) fn read(&self, hash: &Multihash, mode: BlockingMode) -> Result<StoredRead<Chunk>, StoreError> {
        self.read_with(hash, |indexed| self.read_verified(indexed, mode))
    }

    /// Reads the chunk at its indexed location. Returns `None` if it fails its hash.
    pub(super) fn read_verified(&self, indexed: &IndexedChunk, mode: BlockingMode) -> io::Result<Option<Chunk>> {
        if indexed.is_compressed() {
            mode.allow(indexed.entry.length as usize)?;
        }
        let payload = self.source.payload(indexed.location, 0..indexed.payload_bytes as usize, mode)?;
        Ok(Chunk::unpack(indexed.entry, payload).ok())
    }

    /// Reads the zstd frame of a compressed chunk. The frame is verified by its checksum, which avoids decompressing
    /// it.
    pub(super) fn read_frame(&self, indexed: &IndexedChunk, mode: BlockingMode) -> io::Result<Option<Bytes>> {
        if let PayloadSource::Disk(segments) = &self.source {
            let record = segments.read(indexed.location, 0..HEADER_BYTES + indexed.payload_bytes as usize, mode);
            if let Some(frame) = record.ok().and_then(|record| intact_frame(&indexed.entry, &record)) {
                return Ok(Some(frame));
            }
        }
        // The checksum did not match, but the damage may be in the header alone, so verify the chunk by its hash.
        Ok(self.read_verified(indexed, mode)?.map(|chunk| chunk.payload().clone()))
    }

    /// Calls `read` on the chunk's location, retrying if it has moved. `read` returns `None` for wrong bytes.
    pub(super) fn read_with<T>(
        &self,
        hash: &Multihash,
        read: impl Fn(&IndexedChunk) -> io::Result<Option<T>>,
    ) -> Result<StoredRead<T>, StoreError> {
        let mut last: Option<IndexedChunk> = None;
        for _ in 0..READ_TRIES {
            let Some(indexed) = self.with_index(|table| table.chunk_by_hash(hash))? else {
                return Ok(StoredRead::Missing);
            };
            if last.is_some_and(|last| last.location == indexed.location) {
                return Ok(StoredRead::Damaged(indexed));
            }
            match self.none_if_lost(read(&indexed)) {
                Ok(Some(found)) => return Ok(StoredRead::Found(found)),
                Ok(None) => {}
                Err(source) => return Err(StoreError::io(format!("reading chunk {}", indexed.entry.cid), source)),
            }
            last = Some(indexed);
        }
        // The chunk moved during every attempt. It still exists, so the caller can retry.
        Err(StoreError::io("reading a chunk", io::ErrorKind::Interrupted))
    }

    /// Reads the value of `key` at its indexed location, retrying if it has moved. Blocks on disk I/O.
    pub(super) fn read_value(&self, key: &[u8], mut indexed: IndexedValue) -> Result<ValueRead, StoreError> {
        for _ in 0..READ_TRIES {
            match self.none_if_lost(self.source.value(key, indexed.location, &indexed.content)) {
                Ok(Some(value)) => return Ok(StoredRead::Found(value)),
                Ok(None) => {}
                Err(source) => return Err(StoreError::io("reading a record", source)),
            }
            match self.with_index(|table| table.value(key))? {
                None => return Ok(StoredRead::Missing),
                Some(found) if found == indexed => return Ok(StoredRead::Damaged(indexed)),
                Some(found) => indexed = found,
            }
        }
        Err(StoreError::io("reading a record", io::ErrorKind::Interrupted))
    }

    /// Logs a damaged chunk and keeps a copy of its record for inspection. Blocks.
    pub(super) fn quarantine(&self, indexed: &IndexedChunk) {
        let cid = indexed.entry.cid;
        let kept = self.source.quarantine(&cid.to_string(), indexed.location, indexed.payload_bytes);
        let kept = kept.map_or_else(|| "nowhere".to_owned(), |path| path.display().to_string());
        tracing::warn!(%cid, segment = indexed.location.segment, offset = indexed.location.offset, quarantine = %kept, "a chunk is damaged and was quarantined; it will be fetched again");
    }

    /// Returns the free disk space above the reserve, or `u64::MAX` if unknown.
    pub(super) fn free_on_disk(&self) -> u64 {
        self.volume.as_ref().map_or(u64::MAX, |volume| volume.free_above(volume.reserve_bytes))
    }

    /// Like [`free_on_disk`](Self::free_on_disk), but may reuse a recent result that shows plenty of space.
    pub(super) fn recent_free_on_disk(&self) -> u64 {
        self.volume.as_ref().map_or(u64::MAX, StoreVolume::cached_free_bytes)
    }

    /// Returns the free disk space above half of the reserve. The other half is for records, index and compaction.
    pub(super) fn free_for_removals(&self) -> u64 {
        self.volume.as_ref().map_or(u64::MAX, |volume| volume.free_above(volume.reserve_bytes / 2))
    }

    /// Replaces an opaque index error with the disk fault that caused it, if one is known.
    pub(super) fn map_disk_error(&self, error: StoreError, needed: u64) -> StoreError {
        let fault = self.health().fault().cloned();
        match (&error, fault) {
            (StoreError::Index(_), Some(fault @ (WriteFault::ReadOnly | WriteFault::Failing(_)))) => {
                fault.to_error(needed)
            }
            _ => map_full_disk(error, needed, self.free_on_disk()),
        }
    }

    pub(super) fn usage(&self) -> StoreUsage {
        let counters = *self.counters();
        let capacity_bytes = self.capacity_bytes.load(Ordering::Relaxed);
        let under_capacity = capacity_bytes.saturating_sub(counters.used_bytes());
        // An unwritable disk counts as full, both locally and for peers.
        let on_disk = match &self.volume {
            Some(volume) if self.health().is_writable(Instant::now()) => volume.cached_free_bytes(),
            Some(_) => 0,
            None if !self.last_disk_status().writable => 0,
            None => u64::MAX,
        };
        let free_bytes = under_capacity.min(on_disk);
        let full = is_full(self.full.load(Ordering::Relaxed), counters.used_bytes(), free_bytes);
        self.full.store(full, Ordering::Relaxed);
        StoreUsage {
            full,
            chunks: counters.chunks,
            bytes: counters.payload_bytes + counters.saved_bytes,
            disk_bytes: counters.payload_bytes,
            capacity_bytes,
            free_bytes,
        }
    }
}
