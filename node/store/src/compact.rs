//! Compaction: copies the live records of a sparse segment to the active segment, then deletes the old one once the
//! copies are synced and indexed. A dedicated thread reads; the writer appends between other batches.
//!
//! No test checks that compaction stops dropping deletion records while a chunk is marked as damaged (`reclaim.rs`).

use std::{
    sync::{
        Arc, Mutex,
        mpsc::{Receiver, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use p2p_node_util::lock;
use p2p_protocol::{Chunk, Multihash};

use super::{
    StoreError,
    disk::Disk,
    index::{paged, table::IndexTable},
    log::{SealedSegment, io_error},
    read::BlockingMode,
    record::{HEADER_BYTES, LogRecord, RecordHeader},
    segment::{self, LogLocation, SEGMENT_HEADER_BYTES, SegmentItem, SegmentReader},
    shared::{StoreState, StoredRead},
    writer::WriteRequest,
};

/// Bytes copied per step: two maximum-size chunks, which bounds the wait of a put.
const STEP_BYTES: u64 = 4 * 1024 * 1024;
/// Records copied per step.
const STEP_RECORDS: usize = 64;
/// Longest pause between two steps.
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// Index entries per page when searching for the live records of a damaged segment.
const PAGE: usize = 1024;

/// Maximum steps per sweep or trim job, so that other jobs wait only a few seconds.
const INDEX_STEPS: usize = 512;
/// Key table entries deleted per sweep step. They fit in one index batch.
const SWEEP_ENTRIES: usize = 64;

/// A job for the compaction thread.
#[derive(Clone, Copy, Debug)]
pub(super) enum CompactionJob {
    /// Compact this segment.
    Segment(u32, SealedSegment),
    /// Delete some entries of stale key table generations.
    Sweep,
    /// Merge part of the index's write-ahead log into its blocks, or vacuum the index file.
    Trim,
}

/// Runs `job` on a short-lived thread, because mimalloc does not release a sleeping thread's free pages (8 MiB after an
/// index trim).
fn on_own_thread<T: Send>(job: &(impl Fn() -> T + Sync)) -> T {
    thread::scope(|scope| match thread::Builder::new().spawn_scoped(scope, job) {
        Ok(running) => running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(_) => job(),
    })
}

/// State of the compaction thread.
pub(super) struct Compactor {
    pub(super) shared: Arc<StoreState>,
    pub(super) directory: std::path::PathBuf,
    pub(super) disk: Arc<dyn Disk>,
    /// Sends a request to the writer and waits for the reply.
    pub(super) submit: Box<dyn Fn(WriteRequest) -> Result<(), StoreError> + Send + Sync>,
    /// The compactor stops when this channel's sender is dropped.
    pub(super) stop: Mutex<Receiver<()>>,
}

impl Compactor {
    /// Runs `jobs` until the sender is dropped.
    pub(super) fn run(&self, jobs: &Receiver<CompactionJob>) {
        while let Ok(job) = jobs.recv() {
            let (outcome, number) = on_own_thread(&|| match job {
                CompactionJob::Segment(number, sealed) => (self.compact(number, sealed), Some(number)),
                CompactionJob::Sweep => {
                    (self.tidy_index(|table| table.keys().sweep(SWEEP_ENTRIES)).map(|()| true), None)
                }
                CompactionJob::Trim => (self.tidy_index(|table| table.backend().trim()).map(|()| true), None),
            });
            let done = match outcome {
                Ok(done) => done,
                Err(StoreError::Closed) => return,
                Err(error) => {
                    tracing::warn!(segment = number, %error, "cannot reclaim disk space from a data file");
                    false
                }
            };
            let stuck = number.filter(|_| !done);
            if (self.submit)(WriteRequest::Compacted { stuck }).is_err() {
                return;
            }
        }
    }

    /// Repeats `step` while it returns `true`, for a few seconds at most.
    fn tidy_index(&self, step: fn(&IndexTable) -> Result<bool, StoreError>) -> Result<(), StoreError> {
        for _ in 0..INDEX_STEPS {
            let started = Instant::now();
            match self.shared.with_index(step) {
                Ok(true) => {}
                // The writer rebuilds a failed index, which leaves nothing to do.
                Ok(false) | Err(StoreError::Index(_)) => break,
                Err(error) => return Err(error),
            }
            self.pause(started)?;
        }
        Ok(())
    }

    /// Empties and deletes a segment. Returns `false` if the segment has to stay.
    pub(super) fn compact(&self, number: u32, sealed: SealedSegment) -> Result<bool, StoreError> {
        let Some(salt) = sealed.salt else { return Ok(false) };
        let path = segment::path(&self.directory, number);
        let file = self.disk.open(&path, false).map_err(|e| io_error("opening", &path, e))?;
        let mut damaged = false;
        let mut moved = Vec::new();
        let mut bytes = 0;
        let mut walk = SegmentReader::new(&*file, salt, SEGMENT_HEADER_BYTES, sealed.length);
        let mut started = Instant::now();
        loop {
            match walk.next_item().map_err(|e| io_error("reading", &path, e))? {
                SegmentItem::Record { header: RecordHeader::Unknown { .. }, .. } => {
                    tracing::warn!(segment = %path.display(), "cannot reclaim disk space from a data file that a newer version wrote to");
                    return Ok(false);
                }
                SegmentItem::Record { offset, header } => {
                    match self.read(&walk, LogLocation { segment: number, offset }, header)? {
                        RecordStatus::Live(record) => {
                            bytes += record.total_bytes();
                            moved.push((LogLocation { segment: number, offset }, record));
                        }
                        RecordStatus::Dead => {}
                        RecordStatus::Damaged => damaged = true,
                    }
                }
                SegmentItem::Damage { .. } => damaged = true,
                SegmentItem::Torn { .. } => {
                    damaged = true;
                    break;
                }
                SegmentItem::End => break,
            }
            if bytes >= STEP_BYTES || moved.len() >= STEP_RECORDS {
                self.relocate(&mut moved, started)?;
                bytes = 0;
                started = Instant::now();
            }
        }
        self.relocate(&mut moved, started)?;
        if damaged {
            self.rescue(number)?;
        }
        (self.submit)(WriteRequest::Retire(number)).map(|()| true)
    }

    fn read(
        &self,
        walk: &SegmentReader<'_>,
        location: LogLocation,
        header: RecordHeader,
    ) -> Result<RecordStatus, StoreError> {
        let record = match header {
            RecordHeader::Chunk(entry, payload_bytes) => {
                let indexed = self.shared.with_index(|table| table.chunk(&entry.key()))?;
                if indexed.is_none_or(|indexed| indexed.location != location) {
                    return Ok(RecordStatus::Dead);
                }
                let payload = walk.read(location.offset + HEADER_BYTES as u64, payload_bytes.into());
                match payload.map(|payload| Chunk::unpack(entry, payload)) {
                    Ok(Ok(chunk)) => LogRecord::compressing(chunk),
                    Ok(Err(_)) | Err(_) => return Ok(RecordStatus::Damaged),
                }
            }
            // `compact` returns before passing an unknown record here.
            RecordHeader::Unknown { .. } => return Ok(RecordStatus::Dead),
            RecordHeader::Deletion(entry, reason, origin) => LogRecord::Deletion(entry, reason, origin),
            RecordHeader::Value { .. } | RecordHeader::Unset { .. } => {
                let body = walk.read(location.offset + header.header_bytes(), header.body_bytes());
                match body.ok().and_then(|body| header.value_record(body)) {
                    Some(record) => record,
                    None => return Ok(RecordStatus::Damaged),
                }
            }
        };
        Ok(RecordStatus::Live(record))
    }

    fn relocate(&self, moved: &mut Vec<(LogLocation, LogRecord)>, started: Instant) -> Result<(), StoreError> {
        if !moved.is_empty() {
            (self.submit)(WriteRequest::Relocate(std::mem::take(moved)))?;
        }
        self.pause(started)
    }

    /// Pauses after the step that began at `started`. Fails at once if the thread should stop.
    fn pause(&self, started: Instant) -> Result<(), StoreError> {
        // The pause is as long as the step, so compaction takes at most half of the disk's time.
        let waited = lock(&self.stop).recv_timeout(started.elapsed().min(MAX_PAUSE));
        if waited == Err(RecvTimeoutError::Disconnected) { Err(StoreError::Closed) } else { Ok(()) }
    }

    /// Relocates the records of a damaged segment that only the index can still locate.
    fn rescue(&self, number: u32) -> Result<(), StoreError> {
        for chunk in paged(PAGE, |after| self.shared.with_index(|table| table.chunks(after, PAGE))) {
            let (_, indexed) = chunk?;
            if indexed.location.segment == number {
                self.rescue_chunk(&indexed.entry.cid.hash, indexed.location)?;
            }
        }
        let values = |after: Option<Bytes>| self.shared.with_index(|table| table.values(&[], after.as_deref(), PAGE));
        for value in paged(PAGE, values) {
            let (key, indexed) = value?;
            if indexed.location.segment == number {
                match self.shared.read_value(&key, indexed)? {
                    StoredRead::Found(value) => {
                        (self.submit)(WriteRequest::Relocate(vec![(indexed.location, LogRecord::Value(key, value))]))?;
                    }
                    StoredRead::Missing => {}
                    StoredRead::Damaged(indexed) => (self.submit)(WriteRequest::DamagedValue(key, indexed.location))?,
                }
            }
        }
        Ok(())
    }

    fn rescue_chunk(&self, hash: &Multihash, location: LogLocation) -> Result<(), StoreError> {
        match self.shared.read(hash, BlockingMode::Blocking)? {
            StoredRead::Found(chunk) => {
                (self.submit)(WriteRequest::Relocate(vec![(location, LogRecord::compressing(chunk))]))
            }
            StoredRead::Missing => Ok(()),
            StoredRead::Damaged(indexed) => {
                self.shared.quarantine(&indexed);
                (self.submit)(WriteRequest::Damaged(*hash, indexed.location))
            }
        }
    }
}

/// Result of reading a record during compaction.
enum RecordStatus {
    Live(LogRecord),
    Dead,
    Damaged,
}
