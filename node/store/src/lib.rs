//! The chunk store: an append-only log of segment files, indexed in sled.
//!
//! Chunks, deletions and values are log records. The index maps keys to their locations, and is rebuilt from the log if
//! it is missing or damaged. A single writer commits batches (`writer.rs`), readers verify what they read, and
//! compaction copies live records out of sparse segments. The store never evicts a chunk: when full, it refuses puts.
//! The index also holds derived data that is not in the log (`key_table.rs`). For the formats see protocol/SPEC.md, "On
//! disk".

mod catch_panic;
mod change_set;
mod compact;
pub mod convert;
mod disk;
mod error;
mod health;
mod index;
mod index_scan;
mod key_table;
mod layout;
mod local_records;
mod log;
mod memory;
mod opening;
mod overwrite;
mod prefix_scan;
mod put;
mod range_read;
mod read;
mod read_only;
mod reclaim;
mod record;
mod recover;
mod replay;
mod salvage;
mod scrub;
mod segment;
mod shared;
mod shutdown_record;
#[cfg(test)]
mod tests;
mod usage;
mod writer;
mod writer_thread;

use std::{
    collections::BTreeSet,
    fmt,
    path::Path,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::Ordering,
        mpsc::{self, Sender},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, stream::FuturesUnordered};
use p2p_protocol::{Chunk, ChunkRef, Key, Multihash};
use tokio::{
    sync::{Semaphore, oneshot},
    task,
};

use self::{
    compact::Compactor,
    disk::{Disk, SystemDisk},
    index::table::{IndexTable, IndexedValue},
    layout::StoreLayout,
    local_records::UnreadableValue,
    read::BlockingMode,
    record::{MAX_KEY_BYTES, MAX_VALUE_BYTES},
    shared::{StoreState, StoredRead},
    writer::{StoreWriter, WriteOp, WriteReply, WriteRequest, WriteResult},
    writer_thread::WriterThread,
};
pub use self::{
    error::StoreError,
    health::{DiskState, DiskStatus},
    index::compact_locations::PUBLICATION_PREFIX,
    key_table::{
        KeyTable, MAX_NOTE_BYTES, MAX_NOTE_NAME_BYTES, MAX_TABLE_CHANGES, MAX_TABLE_VALUE_BYTES, MergeFn, TableChange,
        TableEdit, TableRebuild,
    },
    layout::FORMAT,
    local_records::{
        LocalStateFile, RecordKind, RecordPurpose, RecordTable, StoredFormat, StoredFormats, UnreadableGroup,
        UnreadableRecords, replace_private_file,
    },
    memory::StoreImage,
    put::ChunkPut,
    scrub::{ScrubCursor, ScrubStep},
    shared::StoreTimings,
    usage::{BoundedRead, OUTBOX_BYTES, PutOutcome, PutTarget, RemovedChunks, StoreUsage, space_needed},
    writer_thread::on_writer_idle,
};

/// Segment size: small enough to compact in seconds, large enough to keep the file count low.
const SEGMENT_BYTES: u64 = 256 * 1024 * 1024;
/// Dead bytes that are tolerated however small the log is. The allowance applies to the active segment and to the
/// sealed segments.
const MIN_DEAD_BYTES: u64 = 1024 * 1024;
/// Disk space that puts leave free for deletions, the index and compaction.
const RESERVE_BYTES: u64 = 64 * 1024 * 1024;
/// Maximum bytes of puts in flight: two batches.
const QUEUE_BYTES: u32 = 32 * 1024 * 1024;
/// Queue cost of an operation on top of its payload. Limits operations in flight to 32,768.
const OPERATION_BYTES: u32 = 1024;
/// Maximum concurrent chunk verifications. Each takes a thread and up to 2 MiB. Four should keep a disk busy (not
/// measured).
const MAX_VERIFICATIONS: usize = 4;
/// Maximum hashes or records per operation, which leaves space in a batch for other callers.
const OPERATION_ITEMS: usize = 64;
/// Operations in flight per bulk removal. They share a sync, and bound the wait of other callers.
const REMOVALS_IN_FLIGHT: usize = 4;
/// Operations in flight per bulk record change. Records are small: 16 is twice as fast as 4 (measured).
const RECORD_OPS_IN_FLIGHT: usize = 16;

/// Default of [`StoreTuning::check_interval`]. Peers should learn of a disk fault within a minute.
/// A check of a healthy disk writes nothing, and the system answers it from its caches.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Sizes and intervals that tests reduce.
#[derive(Clone, Copy, Debug)]
struct StoreTuning {
    segment_bytes: u64,
    min_dead_bytes: u64,
    reserve_bytes: u64,
    /// Time between disk checks. An idle disk can still fail, recover or change size.
    check_interval: Duration,
    /// Whether to treat the disk as read-only, whatever the system reports.
    is_read_only: bool,
}

impl Default for StoreTuning {
    fn default() -> Self {
        Self {
            segment_bytes: SEGMENT_BYTES,
            min_dead_bytes: MIN_DEAD_BYTES,
            reserve_bytes: RESERVE_BYTES,
            check_interval: DISK_CHECK_INTERVAL,
            is_read_only: false,
        }
    }
}

/// Cloneable store handle. Dropping the last one closes the store in the background; [`Store::close`] waits.
#[derive(Clone)]
pub struct Store {
    inner: Arc<StoreInner>,
}

struct StoreInner {
    shared: Arc<StoreState>,
    writer: WriterAccess,
}

/// How requests reach the writer.
enum WriterAccess {
    /// The writer runs on its own thread.
    Thread { sender: Sender<WriteOp>, queue: Arc<Semaphore>, verifying: Arc<Semaphore> },
    /// The writer runs on the caller's thread. A simulation can set the flag to make writes hang.
    Inline(Box<Mutex<Option<StoreWriter>>>, tokio::sync::watch::Sender<bool>),
}

impl WriterAccess {
    /// Sends `request` to the writer's thread without waiting for the reply. Does nothing if the store has no such
    /// thread, or is closed.
    fn notify(&self, request: WriteRequest) {
        if let Self::Thread { sender, .. } = self {
            let (reply, _) = oneshot::channel();
            let _ = sender.send(WriteOp { request, reply, permit: None });
        }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("usage", &self.usage()).finish_non_exhaustive()
    }
}

impl Drop for StoreInner {
    fn drop(&mut self) {
        self.writer.notify(WriteRequest::Close);
    }
}

impl Store {
    /// Opens or creates the store in `dir`, locks it, and rebuilds the index if needed. Blocks. An unwritable disk is
    /// opened read-only. `capacity_bytes` limits the space for chunks; `None` tracks 80 % of the disk's free space plus
    /// the store's own size.
    pub fn open(dir: &Path, capacity_bytes: Option<u64>) -> Result<Self, StoreError> {
        Self::open_on(Arc::new(SystemDisk), dir, capacity_bytes, StoreTuning::default())
    }

    /// Opens the store on `disk`. The lock and format files always use the real file system.
    fn open_on(
        disk: Arc<dyn Disk>,
        dir: &Path,
        capacity_bytes: Option<u64>,
        tuning: StoreTuning,
    ) -> Result<Self, StoreError> {
        let layout = StoreLayout::open(dir)?;
        if layout.is_format_1 {
            convert::format_1::convert(&*disk, &layout, tuning.reserve_bytes)?;
        }
        Self::open_in(disk, layout, capacity_bytes, tuning)
    }

    /// Opens the store in the locked directory `layout`, and starts its threads.
    fn open_in(
        disk: Arc<dyn Disk>,
        layout: StoreLayout,
        capacity_bytes: Option<u64>,
        tuning: StoreTuning,
    ) -> Result<Self, StoreError> {
        read_only::remove_stale_copies(&layout.root);
        let writer = writer::open(&disk, &layout.root, capacity_bytes, tuning)?;
        let shared = Arc::clone(&writer.shared);
        let (sender, receiver) = mpsc::channel();
        // The next segment is chosen only after the previous job has finished.
        let (jobs, job_queue) = mpsc::sync_channel(1);
        let (stop, stopped) = mpsc::channel();
        let requests = sender.clone();
        let ask = move |request| {
            let (reply, answer) = oneshot::channel();
            requests.send(WriteOp { request, reply, permit: None }).map_err(|_| StoreError::Closed)?;
            answer.blocking_recv().map_err(|_| StoreError::Closed)?.map(drop)
        };
        let (state, directory) = (Arc::clone(&shared), layout.segments.clone());
        let compaction = Compactor { shared: state, disk, directory, submit: Box::new(ask), stop: Mutex::new(stopped) };
        let spawning = |source: std::io::Error| StoreError::io("starting a thread", source);
        let builder = thread::Builder::new().name("store-compaction".into());
        let compaction = builder.spawn(move || compaction.run(&job_queue)).map_err(spawning)?;
        let thread = WriterThread {
            check_interval: tuning.check_interval,
            writer,
            receiver,
            jobs,
            compacting: false,
            stuck: BTreeSet::new(),
            stop,
            compaction,
            layout,
        };
        thread::Builder::new().name("store-writer".into()).spawn(move || thread.run()).map_err(spawning)?;
        let queue = Arc::new(Semaphore::new(QUEUE_BYTES as usize));
        let verifying = Arc::new(Semaphore::new(MAX_VERIFICATIONS));
        let writer = WriterAccess::Thread { sender, queue, verifying };
        Ok(Self { inner: Arc::new(StoreInner { shared, writer }) })
    }

    /// Looks a chunk up in the index without reading it. The CID has the codec with which it was first stored.
    pub fn lookup(&self, hash: &Multihash) -> Result<Option<ChunkRef>, StoreError> {
        self.handle_error(self.inner.shared.lookup(hash))
    }

    /// Reads and verifies a chunk. A damaged chunk is quarantined, logged and reported as `None`.
    pub async fn get(&self, hash: &Multihash) -> Result<Option<Chunk>, StoreError> {
        self.read(*hash, StoreState::read).await
    }

    /// Like [`get`](Self::get), but returns only the length of a chunk over `max_bytes`. This saves callers that
    /// reserve memory before reading a second lookup for small chunks. A compressed chunk is returned as its zstd
    /// frame.
    pub async fn get_bounded(&self, hash: &Multihash, max_bytes: u32) -> Result<Option<BoundedRead>, StoreError> {
        let within = move |shared: &StoreState, hash: &Multihash, wait: BlockingMode| {
            shared.read_with(hash, |indexed| match indexed.entry.length {
                length if length > max_bytes => Ok(Some(BoundedRead::TooLarge(length))),
                _ if indexed.is_compressed() => Ok(shared.read_frame(indexed, wait)?.map(BoundedRead::Frame)),
                _ => Ok(shared.read_verified(indexed, wait)?.map(BoundedRead::Chunk)),
            })
        };
        self.read(*hash, within).await
    }

    /// Tries `read` without blocking, then on a blocking thread. Quarantines a damaged chunk and returns `None`.
    async fn read<T: Send + 'static>(
        &self,
        hash: Multihash,
        read: impl Fn(&StoreState, &Multihash, BlockingMode) -> Result<StoredRead<T>, StoreError> + Send + 'static,
    ) -> Result<Option<T>, StoreError> {
        if let WriterAccess::Thread { .. } = &self.inner.writer {
            // Reads from the page cache never suspend, so yield now and then to keep a long series of them from
            // starving other tasks.
            task::coop::consume_budget().await;
        }
        match read(&self.inner.shared, &hash, BlockingMode::NonBlocking) {
            Ok(StoredRead::Found(found)) => return Ok(Some(found)),
            Ok(StoredRead::Missing) => return Ok(None),
            // The blocking read below meets the same problem and handles it.
            Ok(StoredRead::Damaged(_)) | Err(_) => {}
        }
        let shared = Arc::clone(&self.inner.shared);
        let read = move || {
            let read = read(&shared, &hash, BlockingMode::Blocking);
            if let Ok(StoredRead::Damaged(indexed)) = &read {
                shared.quarantine(indexed);
            }
            read
        };
        let read = match &self.inner.writer {
            WriterAccess::Inline(..) => read(),
            WriterAccess::Thread { .. } => task::spawn_blocking(read).await.map_err(|_| StoreError::Closed)?,
        };
        match self.handle_error(read)? {
            StoredRead::Found(found) => Ok(Some(found)),
            StoredRead::Missing => Ok(None),
            StoredRead::Damaged(indexed) => {
                self.submit(WriteRequest::Damaged(hash, indexed.location), 0).await?;
                Ok(None)
            }
        }
    }

    /// Reads and verifies a chunk, so that it can be confirmed to peers, and returns its CID and length. A damaged
    /// chunk is quarantined, logged and reported as `None`. Concurrency is limited.
    pub async fn verify(&self, hash: &Multihash) -> Result<Option<ChunkRef>, StoreError> {
        // Most puts are new chunks, which need no read.
        if self.lookup(hash)?.is_none() {
            return Ok(None);
        }
        let found = match &self.inner.writer {
            WriterAccess::Inline(..) => self.get(hash).await?,
            WriterAccess::Thread { verifying, .. } => {
                let (store, verifying, hash) = (self.clone(), Arc::clone(verifying), *hash);
                // Read in a spawned task: a queued waiter that its caller stops polling would block everyone behind it
                // on the semaphore.
                let read = task::spawn(async move {
                    let _permit = verifying.acquire_owned().await;
                    store.get(&hash).await
                });
                read.await.map_err(|_| StoreError::Closed)??
            }
        };
        if found.is_some() { self.lookup(hash) } else { Ok(None) }
    }

    /// Removes chunks durably and returns what was freed. Also clears their [damage marks](Self::damaged). Other
    /// requests are served during a large removal. A cancelled call may be partly applied.
    pub async fn remove(&self, hashes: Vec<Multihash>) -> Result<RemovedChunks, StoreError> {
        self.submit_split(&hashes, REMOVALS_IN_FLIGHT, WriteRequest::Remove).await
    }

    /// Returns which of the ascending `keys` have a stored chunk. Faster than individual lookups if most of the keys
    /// are present.
    pub fn present(&self, keys: &[Key]) -> Result<Vec<bool>, StoreError> {
        self.with_index(|table| table.present(keys))
    }

    /// Returns up to `limit` chunks in key order, strictly after `after`.
    pub fn scan(&self, after: Option<Key>, limit: usize) -> Result<Vec<ChunkRef>, StoreError> {
        let found = self.with_index(|table| table.chunks(after, limit));
        Ok(found?.into_iter().map(|(_, indexed)| indexed.entry).collect())
    }

    /// Like [`scan`](Self::scan), but returns each chunk's key and its bytes after compression.
    pub fn scan_disk_bytes(&self, after: Option<Key>, limit: usize) -> Result<Vec<(Key, u32)>, StoreError> {
        let found = self.with_index(|table| table.chunks(after, limit));
        Ok(found?.into_iter().map(|(key, indexed)| (key, indexed.payload_bytes)).collect())
    }

    /// Returns up to `limit` damaged chunks not yet replaced, in key order, strictly after `after`.
    pub fn damaged(&self, after: Option<Key>, limit: usize) -> Result<Vec<ChunkRef>, StoreError> {
        self.with_index(|table| table.all_damaged(after, limit))
    }

    /// Fails if the index is unavailable. Cheap.
    pub fn check(&self) -> Result<(), StoreError> {
        self.with_index(|_| Ok(()))
    }

    /// Returns how many single chunks, damage marks and key table entries were looked up since the index was opened.
    pub fn lookups(&self) -> u64 {
        self.with_index(|table| Ok(table.lookups())).unwrap_or(0)
    }

    /// Returns the commit and sync latencies.
    pub fn timings(&self) -> &StoreTimings {
        &self.inner.shared.timings
    }

    /// Returns the current disk status. Cheap.
    pub fn disk(&self) -> DiskStatus {
        self.inner.shared.disk()
    }

    /// Like [`disk`](Self::disk), but does not query the file system's free space, which can hang if the disk does.
    pub fn last_disk_status(&self) -> DiskStatus {
        self.inner.shared.last_disk_status()
    }

    /// Updates the disk's status with a test write, which wakes a sleeping disk.
    pub async fn probe_disk(&self) {
        if matches!(self.inner.writer, WriterAccess::Thread { .. }) {
            let _shown_by_the_status = self.submit(WriteRequest::Probe, 0).await;
        }
    }

    /// Fails if the disk is not writable, with the error that a write would return.
    pub fn check_writable(&self) -> Result<(), StoreError> {
        self.disk();
        let obstacle = self.inner.shared.health().obstacle(std::time::Instant::now());
        obstacle.map_or(Ok(()), |fault| Err(fault.to_error(0)))
    }

    /// Returns the current space usage. Cheap.
    pub fn usage(&self) -> StoreUsage {
        self.inner.shared.usage()
    }

    /// Durably stores a value that cannot be derived, such as a publication. The last write of `key` wins. Keys are
    /// limited to 512 bytes, values to 64 KiB.
    pub async fn put_record(&self, key: Bytes, value: Bytes) -> Result<(), StoreError> {
        self.change_records(vec![(key, Some(value))]).await
    }

    /// Like [`put_record`](Self::put_record), but about twice as fast because it does not sync the index. Earlier
    /// changes of the key table therefore do not become durable with it.
    pub async fn log_record(&self, key: Bytes, value: Bytes) -> Result<(), StoreError> {
        self.submit_records(vec![(key, Some(value))], WriteRequest::LoggedValues).await
    }

    /// Like [`change_records`](Self::change_records), but returns without waiting for the disk. A power cut within the
    /// next second may undo the changes.
    pub async fn change_records_lazily(&self, changes: Vec<(Bytes, Option<Bytes>)>) -> Result<(), StoreError> {
        self.submit_records(changes, WriteRequest::DeferredValues).await
    }

    /// Returns a number that changes whenever a failing disk has discarded puts to the [outbox](PutTarget::Outbox) that
    /// had succeeded.
    pub fn discards(&self) -> u64 {
        self.inner.shared.discards.load(Ordering::Acquire)
    }

    /// Syncs the puts to the [outbox](PutTarget::Outbox) that have succeeded, unless they were discarded.
    pub async fn sync_outbox(&self) -> Result<(), StoreError> {
        self.submit(WriteRequest::LoggedValues(Vec::new()), 0).await.map(drop)
    }

    /// Fails unless [`discards`](Self::discards) still returns `before`.
    pub fn check_discards(&self, before: u64) -> Result<(), StoreError> {
        if self.discards() == before {
            return Ok(());
        }
        Err(StoreError::io("storing data", std::io::Error::other("the disk failed before the data was synced")))
    }

    /// Removes a record durably, if it exists.
    pub async fn remove_record(&self, key: Bytes) -> Result<(), StoreError> {
        self.change_records(vec![(key, None)]).await
    }

    /// Sets (`Some`) or removes (`None`) records durably, sharing syncs. Keys must be distinct. Not atomic: an error, a
    /// crash or cancellation may leave any subset applied.
    pub async fn change_records(&self, changes: Vec<(Bytes, Option<Bytes>)>) -> Result<(), StoreError> {
        self.submit_records(changes, WriteRequest::Values).await
    }

    async fn submit_records(
        &self,
        changes: Vec<(Bytes, Option<Bytes>)>,
        kind: impl Fn(Vec<(Bytes, Option<Bytes>)>) -> WriteRequest,
    ) -> Result<(), StoreError> {
        let _changing = self.copy_unreadable(&changes).await?;
        self.write_records(changes, kind).await
    }

    async fn write_records(
        &self,
        changes: Vec<(Bytes, Option<Bytes>)>,
        kind: impl Fn(Vec<(Bytes, Option<Bytes>)>) -> WriteRequest,
    ) -> Result<(), StoreError> {
        let long = |(key, value): &(Bytes, Option<Bytes>)| {
            key.len() > MAX_KEY_BYTES || value.as_ref().is_some_and(|value| value.len() > MAX_VALUE_BYTES)
        };
        if changes.iter().any(long) {
            let source = std::io::Error::new(std::io::ErrorKind::InvalidInput, "the key or the value is too long");
            return Err(StoreError::io("storing a record", source));
        }
        self.submit_split(&changes, RECORD_OPS_IN_FLIGHT, kind).await.map(drop)
    }

    /// Like `change_records`, but succeeds without effect if the disk is not writable. Intended for clean-ups that the
    /// next start would repeat.
    pub async fn tidy_records(&self, changes: Vec<(Bytes, Option<Bytes>)>) -> Result<(), StoreError> {
        match self.change_records(changes).await {
            Err(_) if self.check_writable().is_err() => Ok(()),
            outcome => outcome,
        }
    }

    /// Reads a record's value from the log. A damaged record is discarded, and reads as `None` from then on. Blocks on
    /// disk I/O.
    pub fn record(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.with_index(|table| table.value(key))? {
            Some(indexed) => self.read_value(key, indexed),
            None => Ok(None),
        }
    }

    /// Reads the value of `key` at its indexed location, and drops the record if it is damaged.
    fn read_value(&self, key: &[u8], indexed: IndexedValue) -> Result<Option<Bytes>, StoreError> {
        match self.handle_error(self.inner.shared.read_value(key, indexed))? {
            StoredRead::Found(value) => Ok(Some(value)),
            StoredRead::Missing => Ok(None),
            StoredRead::Damaged(IndexedValue { location, .. }) => {
                tracing::warn!(
                    segment = location.segment,
                    offset = location.offset,
                    "discarding a damaged record in the data directory"
                );
                // Report the loss here rather than through the writer: the caller must know of it before acting on the
                // `None`, and the disk may not accept writes.
                if let Some(lost) = UnreadableValue::lost(key) {
                    self.unreadable().add_value(lost);
                }
                // If the store is closed, the next read finds the damage again.
                self.inner.writer.notify(WriteRequest::DamagedValue(Bytes::copy_from_slice(key), location));
                Ok(None)
            }
        }
    }

    /// Stores small derivable metadata in the index only, so a rebuild loses it. `tree` names a key space and has at
    /// most 255 bytes. Durable within about a second, or with the next put.
    pub fn set_meta(&self, tree: &str, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.with_index(|table| table.set_meta(tree, key, Some(value)))
    }

    /// Removes a metadata entry.
    pub fn remove_meta(&self, tree: &str, key: &[u8]) -> Result<(), StoreError> {
        self.with_index(|table| table.set_meta(tree, key, None))
    }

    /// Returns all metadata of `tree` in key order.
    pub fn meta(&self, tree: &str) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.with_index(|table| table.meta(tree))
    }

    /// Finishes pending requests, flushes and releases the lock, so the store can be reopened on return. Later requests
    /// fail with [`StoreError::Closed`].
    pub async fn close(&self) -> Result<(), StoreError> {
        match &self.inner.writer {
            WriterAccess::Thread { .. } => match self.submit(WriteRequest::Close, 0).await {
                Ok(_) | Err(StoreError::Closed) => Ok(()),
                Err(error) => Err(error),
            },
            WriterAccess::Inline(writer, _) => {
                if let Some(mut writer) = writer.lock().unwrap_or_else(PoisonError::into_inner).take() {
                    writer.close();
                }
                Ok(())
            }
        }
    }

    /// Splits `items` into operations, submits `in_flight` at a time, and sums what they removed. `request` builds the
    /// request for each part.
    async fn submit_split<T: Clone>(
        &self,
        items: &[T],
        in_flight: usize,
        request: impl Fn(Vec<T>) -> WriteRequest,
    ) -> Result<RemovedChunks, StoreError> {
        let mut total = RemovedChunks::default();
        let mut pending = FuturesUnordered::new();
        let mut parts = items.chunks(OPERATION_ITEMS);
        loop {
            while pending.len() < in_flight
                && let Some(part) = parts.next()
            {
                let request = request(part.to_vec());
                // The cast is safe: at most 64 records of 65 KiB.
                let bytes = request.bytes() as u32;
                pending.push(self.submit(request, bytes));
            }
            match pending.next().await {
                Some(Ok(WriteReply::Removed(removed))) => {
                    total.chunks += removed.chunks;
                    total.bytes += removed.bytes;
                }
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(error),
                None => return Ok(total),
            }
        }
    }

    async fn submit(&self, request: WriteRequest, payload_bytes: u32) -> WriteResult {
        let (reply, answer) = oneshot::channel();
        self.enqueue(vec![WriteOp { request, reply, permit: None }], payload_bytes.into()).await?;
        answer.await.map_err(|_| StoreError::Closed)?
    }

    /// Passes `operations` to the writer as soon as its queue has space for all of them.
    async fn enqueue(&self, mut operations: Vec<WriteOp>, payload_bytes: u64) -> Result<(), StoreError> {
        match &self.inner.writer {
            WriterAccess::Inline(writer, hangs) => {
                let _sender_is_borrowed = hangs.subscribe().wait_for(|hangs| !hangs).await.map(drop);
                let mut writer = writer.lock().unwrap_or_else(PoisonError::into_inner);
                writer.as_mut().ok_or(StoreError::Closed)?.commit(operations);
            }
            WriterAccess::Thread { sender, queue, .. } => {
                let bytes = payload_bytes + u64::from(OPERATION_BYTES) * operations.len() as u64;
                let share = bytes.min(QUEUE_BYTES.into()) as u32;
                let permit = Arc::clone(queue).acquire_many_owned(share).await.map_err(|_| StoreError::Closed)?;
                if let Some(last) = operations.last_mut() {
                    last.permit = Some(permit);
                }
                for operation in operations {
                    sender.send(operation).map_err(|_| StoreError::Closed)?;
                }
            }
        }
        Ok(())
    }

    /// Runs `work` on the index.
    fn with_index<T>(&self, work: impl FnOnce(&IndexTable) -> Result<T, StoreError>) -> Result<T, StoreError> {
        self.handle_error(self.inner.shared.with_index(work))
    }

    /// Deletes stale key table generations, in the background if the store has threads.
    fn sweep(&self) {
        match &self.inner.writer {
            // Even an empty commit makes the writer schedule jobs. A closed store sweeps at its next start.
            WriterAccess::Thread { .. } => self.inner.writer.notify(WriteRequest::Recover),
            // The next sweep retries after an error.
            WriterAccess::Inline(..) => {
                while let Ok(true) = self.with_index(|table| table.keys().sweep(OPERATION_ITEMS)) {}
            }
        }
    }

    /// Requests an index rebuild after an index error, and attributes the error to the disk if that is the cause.
    fn handle_error<T>(&self, outcome: Result<T, StoreError>) -> Result<T, StoreError> {
        if matches!(outcome, Err(StoreError::Index(_))) && !self.inner.shared.recovering.swap(true, Ordering::SeqCst) {
            self.inner.writer.notify(WriteRequest::Recover);
        }
        outcome.map_err(|error| self.inner.shared.map_disk_error(error, 0))
    }
}
