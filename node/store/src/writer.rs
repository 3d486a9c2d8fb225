//! The store's single writer. It commits operations in batches, in an order that makes acknowledgements durable:
//!
//! append → fdatasync the segment → apply to the index → flush it → fdatasync its file → acknowledge.
//!
//! A batch that has only *deferred* requests is acknowledged without a sync, and the next sync covers it. This lets a
//! small file and the journal record that follows it share one sync.
//!
//! These steps are not pipelined: the writer does not append a batch while the previous batch is being synced.

use crate::index::table::position_write;
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Instant,
};

use bytes::Bytes;
use p2p_protocol::{Chunk, Key, Multihash, PackedChunk};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::{
    PutOutcome, RemovedChunks, StoreError, StoreTuning, UnreadableValue,
    change_set::{IndexChangeSet, LiveDelta, PlannedChunk, RecordRef, stored_bytes},
    disk::Disk,
    health::{DiskHealth, DiskState, WriteFault},
    index::table::{IndexTable, LogPosition},
    key_table::TableChange,
    log::RecordLog,
    opening::{DiskBackend, OpenedStore, StoreDisk},
    read::{PayloadSource, SegmentFileCache},
    record::{DeletionReason, LogRecord},
    segment::LogLocation,
    shared::{IndexState, StoreState, StoreVolume},
    shutdown_record::{SegmentStats, ShutdownRecord},
    usage::{OUTBOX_BYTES, PutTarget},
};

/// The log is synced once this many bytes are deferred, so that a later sync is short.
const MAX_DEFERRED_BYTES: u64 = 4 << 20;

/// The writer's reply to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WriteReply {
    /// Result of a put.
    Put(PutOutcome),
    /// Result of a put, and whether its key table change was applied.
    PutWith(PutOutcome, bool),
    /// Whether a key table change was applied.
    Table(bool),
    /// Totals of a removal.
    Removed(RemovedChunks),
    /// Success of any other request.
    Done,
}

/// Result of a request to the writer.
pub(super) type WriteResult = Result<WriteReply, StoreError>;

/// A request to the writer.
pub(super) enum WriteRequest {
    /// Store a chunk.
    Put(Chunk),
    /// Store a chunk and change the key table.
    PutWith(PackedChunk, TableChange, PutTarget),
    /// Change the key table.
    Table(TableChange),
    /// Sync index changes made outside a commit.
    Flush,
    /// Remove chunks.
    Remove(Vec<Multihash>),
    /// Set (`Some`) or remove (`None`) values.
    Values(Vec<(Bytes, Option<Bytes>)>),
    /// Like `Values`, but without syncing the index. After a power cut, the values are replayed from the log's tail.
    LoggedValues(Vec<(Bytes, Option<Bytes>)>),
    /// Like `Values`, but acknowledged before any sync.
    DeferredValues(Vec<(Bytes, Option<Bytes>)>),
    /// Mark a chunk as damaged, if it is still at this location.
    Damaged(Multihash, LogLocation),
    /// Drop a damaged value, if it is still at this location.
    DamagedValue(Bytes, LogLocation),
    /// Copy records out of a segment that is being compacted.
    Relocate(Vec<(LogLocation, LogRecord)>),
    /// Delete a segment that has no live records.
    Retire(u32),
    /// The compactor has finished its job.
    Compacted {
        /// The segment that could not be compacted, if any.
        stuck: Option<u32>,
    },
    /// Recover the index if it has failed, and commit nothing.
    Recover,
    /// Check the disk with a test write.
    Probe,
    /// Close the store.
    Close,
}

impl WriteRequest {
    /// Returns the payload size.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Put(chunk) => chunk.payload().len() as u64,
            Self::PutWith(chunk, ..) => chunk.payload().len() as u64,
            Self::Values(values) | Self::LoggedValues(values) | Self::DeferredValues(values) => {
                let length = |(key, value): &(Bytes, Option<Bytes>)| key.len() + value.as_ref().map_or(0, Bytes::len);
                values.iter().map(length).sum::<usize>() as u64
            }
            _ => 0,
        }
    }

    /// Returns the request's key table change, if any.
    fn change(&self) -> Option<&TableChange> {
        match self {
            Self::PutWith(_, change, _) | Self::Table(change) => Some(change),
            _ => None,
        }
    }

    /// Returns whether this request is part of a journalled write through a drive, for which syncing the log is enough.
    /// A power cut may then leave a chunk without its new key table entry, but never with an outdated one.
    fn is_of_journal(&self) -> bool {
        matches!(self, Self::LoggedValues(_)) || self.is_deferred()
    }

    /// Returns whether this request may be acknowledged before the log is synced.
    pub(super) fn is_deferred(&self) -> bool {
        matches!(self, Self::DeferredValues(_) | Self::PutWith(_, _, PutTarget::Outbox))
    }
}

/// A queued request with its reply channel.
pub(super) struct WriteOp {
    pub(super) request: WriteRequest,
    pub(super) reply: oneshot::Sender<WriteResult>,
    /// Held until the reply is sent, which bounds the bytes in flight.
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

/// Commits batches to the log and the index.
pub(super) struct StoreWriter {
    pub(super) shared: Arc<StoreState>,
    pub(super) log: Box<dyn RecordLog>,
    /// Bytes of the live chunks and values of each segment.
    pub(super) live: BTreeMap<u32, u64>,
    /// Bytes of the known deletion records of each segment, which may still be needed.
    pub(super) deletions: BTreeMap<u32, u64>,
    /// `None` for an in-memory store.
    pub(super) backend: Option<DiskBackend>,
    pub(super) deferred: Option<DeferredRecords>,
}

/// The records that are in the index, but not synced in the log.
#[derive(Clone, Copy)]
pub(super) struct DeferredRecords {
    pub(super) since: Instant,
    bytes: u64,
    end: LogPosition,
}

/// Opens the segments and the index under `root`. For `capacity_bytes` see [`DiskBackend`].
pub(super) fn open(
    disk: &Arc<dyn Disk>,
    root: &Path,
    capacity_bytes: Option<u64>,
    tuning: StoreTuning,
) -> Result<StoreWriter, StoreError> {
    let segments = root.join("segments");
    let health = Mutex::new(DiskHealth::new(Instant::now(), tuning.reserve_bytes));
    let storage = StoreDisk { disk: Arc::clone(disk), root: root.to_owned(), tuning };
    let OpenedStore { log, recovered, read_only } = storage.open(&health)?;
    let backend = DiskBackend {
        storage,
        read_only,
        had_fault: false,
        retry_at: None,
        capacity_bytes,
        segment_cursor: 0,
        logged_state: DiskState::Ok,
    };
    let source = PayloadSource::Disk(SegmentFileCache::new(disk, &segments, &root.join("quarantine")));
    let volume = StoreVolume::new(disk, segments, tuning.reserve_bytes);
    let shared = StoreState::new(recovered.table, recovered.counters, source, health, Some(volume));
    let (live, deletions) = (recovered.live, recovered.deletions);
    let mut writer =
        StoreWriter { shared, log: Box::new(log), live, deletions, backend: Some(backend), deferred: None };
    writer.log_health();
    writer.update_capacity();
    Ok(writer)
}

/// The records and index changes of a batch being prepared.
struct BatchPlan<'a> {
    changes: IndexChangeSet<'a>,
    records: Vec<LogRecord>,
    /// Disk space available to this batch's ordinary puts.
    disk_bytes: u64,
    /// Disk space that the puts planned so far will take.
    planned_bytes: u64,
    capacity_bytes: u64,
}

impl BatchPlan<'_> {
    /// Adds a record to the batch, and its effect to the index changes.
    fn add(&mut self, record: LogRecord) -> Result<(), StoreError> {
        self.changes.add(&record, RecordRef::Batch(self.records.len()))?;
        self.records.push(record);
        Ok(())
    }
}

impl StoreWriter {
    /// Commits `operations` and replies to each.
    pub(super) fn commit(&mut self, operations: Vec<WriteOp>) {
        if operations.is_empty() {
            return;
        }
        let began = Instant::now();
        self.shared.health().on_write_start(began);
        let outcome = self.try_commit(&operations);
        self.forget_discarded();
        self.shared
            .health()
            .on_write_end(Instant::now(), outcome.as_ref().err().and_then(WriteFault::from_store_error));
        self.shared.timings.commit.record_since(began);
        let outcomes = match outcome {
            Ok(outcomes) => outcomes,
            // Each operation is retried alone, so that an oversized one does not fail the others.
            Err(StoreError::NoSpace { .. }) if operations.len() > 1 => {
                for operation in operations {
                    self.commit(vec![operation]);
                }
                return;
            }
            Err(error) => {
                let needed = operations.iter().map(|operation| operation.request.bytes()).sum();
                let error = self.shared.map_disk_error(error, needed);
                self.log_health();
                vec![Err(error); operations.len()]
            }
        };
        for (operation, outcome) in operations.into_iter().zip(outcomes) {
            drop(operation.permit);
            // The caller may have gone, but the operation is committed anyway.
            let _ = operation.reply.send(outcome);
        }
    }

    /// Syncs the deferred records, if there are any. Call it before anything that seals or deletes a segment.
    pub(super) fn sync_deferred(&mut self) {
        if self.deferred.is_none() {
            return;
        }
        self.shared.health().on_write_start(Instant::now());
        let fault = self.sync_log().err();
        self.shared.health().on_write_end(Instant::now(), fault.as_ref().and_then(WriteFault::from_store_error));
        self.forget_discarded();
        // After a failure, the records were either discarded or covered by a sync that the log made on its own.
        self.deferred = None;
    }

    fn sync_log(&mut self) -> Result<(), StoreError> {
        let began = Instant::now();
        let synced = self.log.sync();
        self.shared.timings.sync.record_since(began);
        synced.map(|()| self.deferred = None)
    }

    /// Has the index recovered if a failure of the log has discarded deferred records, which the index still lists.
    fn forget_discarded(&mut self) {
        let now = self.log.position();
        let is_discarded =
            |deferred: &mut DeferredRecords| deferred.end.segment == now.segment && deferred.end.offset > now.offset;
        if self.deferred.take_if(is_discarded).is_some() {
            self.shared.discards.fetch_add(1, Ordering::Release);
            // If the index is only reopened, whatever is left of these records must be replayed, which rewrites them.
            let _rebuilt_otherwise = self.shared.with_index(|table| table.index().apply(vec![position_write(&now)]));
            self.shared.fail_index("the latest writes could not be synced");
        }
    }

    fn try_commit(&mut self, operations: &[WriteOp]) -> Result<Vec<WriteResult>, StoreError> {
        self.recover_index()?;
        let fault = match &self.backend {
            Some(backend) => backend.read_only.clone(),
            None => self.shared.health().fault().cloned(),
        };
        if let Some(fault) = &fault {
            return Ok(operations.iter().map(|operation| read_only_reply(&operation.request, fault)).collect());
        }
        self.log.ensure_ready()?;
        let table = self.shared.with_index(|table| Ok(table.clone()))?;
        let mut logged = None;
        let outcome = self.commit_to(&table, operations, &mut logged);
        // The index can be rebuilt only after all its handles are dropped.
        drop(table);
        if let Err(StoreError::Index(reason)) = &outcome {
            if self.deferred.is_some() {
                self.sync_log()?;
            }
            self.shared.fail_index(reason);
            self.recover_index()?;
            if let Some(outcomes) = logged {
                // The batch is durable in the log, and the recovered index includes it.
                return Ok(outcomes);
            }
        }
        outcome
    }

    /// Commits a batch. Sets `logged` to the replies as soon as the batch is durable in the log.
    fn commit_to(
        &mut self,
        table: &IndexTable,
        operations: &[WriteOp],
        logged: &mut Option<Vec<WriteResult>>,
    ) -> Result<Vec<WriteResult>, StoreError> {
        let mut plan = BatchPlan {
            changes: IndexChangeSet::new(table, *self.shared.counters()),
            records: Vec::new(),
            disk_bytes: self.shared.free_on_disk(),
            planned_bytes: 0,
            capacity_bytes: self.shared.capacity_bytes.load(Ordering::Relaxed),
        };
        let mut outcomes = Vec::with_capacity(operations.len());
        for operation in operations {
            outcomes.push(match self.plan(&mut plan, &operation.request) {
                Ok(answer) => Ok(answer),
                Err(error @ StoreError::NoSpace { .. }) => Err(error),
                Err(error) => return Err(error),
            });
        }
        let BatchPlan { changes: change_set, records, .. } = plan;
        let mut accepted = operations.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok());
        let needs_index = |request: &WriteRequest| request.change().is_some() || matches!(request, WriteRequest::Flush);
        let bytes = records.iter().map(LogRecord::total_bytes).sum::<u64>();
        let deferred_bytes = bytes + self.deferred.map_or(0, |deferred| deferred.bytes);
        let defers =
            deferred_bytes <= MAX_DEFERRED_BYTES && operations.iter().all(|operation| operation.request.is_deferred());
        // Even a batch without records may acknowledge a chunk that an earlier put has deferred.
        if records.is_empty() && !defers && self.deferred.is_some() {
            self.sync_log()?;
        }
        if records.is_empty() && !accepted.any(|(operation, _)| needs_index(&operation.request)) {
            return Ok(outcomes);
        }
        let counters = change_set.counters();
        let mut batches = (Vec::new(), Vec::new());
        let mut locations = Vec::new();
        if !records.is_empty() {
            locations = self.log.append(&records)?;
            if defers {
                let since = self.deferred.map_or_else(Instant::now, |deferred| deferred.since);
                self.deferred = Some(DeferredRecords { since, bytes: deferred_bytes, end: self.log.position() });
            } else {
                self.sync_log()?;
            }
            batches = change_set.finish(&locations, &self.log.position())?;
        }
        // These replies report key table changes as not applied, because an index failure now loses the table.
        *logged = Some(outcomes.clone());
        let (batches, deltas) = batches;
        for batch in batches {
            table.index().apply(batch)?;
        }
        let (changes, answers): (Vec<_>, Vec<_>) = operations
            .iter()
            .zip(&mut outcomes)
            .filter_map(|(operation, outcome)| match outcome {
                Ok(WriteReply::PutWith(_, applied) | WriteReply::Table(applied)) => {
                    Some((operation.request.change()?, applied))
                }
                _ => None,
            })
            .unzip();
        // The changes are applied together, because most of the cost is per index batch.
        let mut has_replaced_entry = false;
        let applied = table.keys().apply_observed(changes, |_, _, _| has_replaced_entry = true)?;
        for (answer, applied) in answers.into_iter().zip(applied) {
            *answer = applied;
        }
        if has_replaced_entry || !operations.iter().all(|operation| operation.request.is_of_journal()) {
            // An index that is ahead of the log would have to be rebuilt.
            if self.deferred.is_some() {
                self.sync_log()?;
            }
            table.index().sync()?;
            self.shared.health().on_synced(Instant::now());
        }
        self.shared.batches.fetch_add(1, Ordering::Relaxed);
        *self.shared.counters() = counters;
        self.update_segment_stats(&records, &locations, &deltas);
        Ok(outcomes)
    }

    fn update_segment_stats(&mut self, records: &[LogRecord], locations: &[LogLocation], deltas: &[LiveDelta]) {
        for (record, location) in records.iter().zip(locations) {
            // Deletions count as live until compaction finds them unnecessary.
            if matches!(record, LogRecord::Deletion(..) | LogRecord::Unset(..)) {
                *self.deletions.entry(location.segment).or_default() += record.total_bytes();
            }
        }
        for delta in deltas {
            let live = self.live.entry(delta.location.segment).or_default();
            if delta.live {
                *live += delta.bytes;
            } else {
                *live = live.saturating_sub(delta.bytes);
                self.log.release(delta.location);
            }
        }
    }

    fn plan(&mut self, plan: &mut BatchPlan<'_>, request: &WriteRequest) -> WriteResult {
        match request {
            WriteRequest::Put(chunk) => {
                return plan_put(plan, &chunk.packed(), PutTarget::Copies, plan.disk_bytes).map(WriteReply::Put);
            }
            WriteRequest::PutWith(chunk, _, target) => {
                let disk_bytes = match target {
                    PutTarget::Reserve => self.shared.free_for_removals(),
                    PutTarget::Copies | PutTarget::Outbox => plan.disk_bytes,
                };
                return plan_put(plan, chunk, *target, disk_bytes).map(|put| WriteReply::PutWith(put, false));
            }
            WriteRequest::Table(_) => return Ok(WriteReply::Table(false)),
            WriteRequest::Remove(hashes) => {
                let mut removed = RemovedChunks::default();
                for hash in hashes {
                    let key = Key::from(hash);
                    if let Some(PlannedChunk { entry, payload_bytes, .. }) = plan.changes.chunk(&key)? {
                        plan.add(LogRecord::Deletion(entry, DeletionReason::Removed, None))?;
                        removed.chunks += 1;
                        removed.bytes += stored_bytes(payload_bytes);
                    } else if let Some(entry) = plan.changes.damaged(&key)? {
                        // The damaged chunk no longer needs to be fetched.
                        plan.add(LogRecord::Deletion(entry, DeletionReason::Removed, None))?;
                    }
                }
                return Ok(WriteReply::Removed(removed));
            }
            WriteRequest::Values(changes)
            | WriteRequest::LoggedValues(changes)
            | WriteRequest::DeferredValues(changes) => {
                for (key, value) in changes {
                    match value {
                        Some(value) => plan.add(LogRecord::Value(key.clone(), value.clone()))?,
                        None if plan.changes.value(key)?.is_some() => plan.add(LogRecord::Unset(key.clone(), None))?,
                        None => {}
                    }
                }
            }
            WriteRequest::Damaged(hash, location) => {
                let key = Key::from(hash);
                if let Some(PlannedChunk { entry, at: RecordRef::Log(found), .. }) = plan.changes.chunk(&key)?
                    && found == *location
                {
                    plan.add(LogRecord::Deletion(entry, DeletionReason::Damaged, None))?;
                }
            }
            WriteRequest::DamagedValue(key, location) => {
                if plan.changes.value(key)? == Some(RecordRef::Log(*location)) {
                    plan.add(LogRecord::Unset(key.clone(), None))?;
                    if let Some(lost) = UnreadableValue::lost(key) {
                        plan.add(LogRecord::Value(lost.copy_key(), Bytes::new()))?;
                        self.shared.unreadable.add_value(lost);
                    }
                }
            }
            WriteRequest::Relocate(moved) => {
                for (from, record) in moved {
                    self.plan_move(plan, *from, record)?;
                }
            }
            WriteRequest::Flush
            | WriteRequest::Retire(_)
            | WriteRequest::Compacted { .. }
            | WriteRequest::Recover
            | WriteRequest::Probe
            | WriteRequest::Close => {}
        }
        Ok(WriteReply::Done)
    }

    /// Plans a copy of the record at `from`, if it is still needed.
    fn plan_move(&mut self, plan: &mut BatchPlan<'_>, from: LogLocation, record: &LogRecord) -> Result<(), StoreError> {
        match record {
            LogRecord::Chunk(entry, payload) => {
                if let Some(current) = plan.changes.chunk(&entry.key())?
                    && current.at == RecordRef::Log(from)
                {
                    plan.add(LogRecord::Chunk(current.entry, payload.clone()))?;
                }
            }
            LogRecord::Deletion(entry, reason, origin) => {
                // A deletion is needed while an older segment may hold the deleted record. A damage mark is needed
                // until the chunk is stored again.
                let key = entry.key();
                let needed = match reason {
                    DeletionReason::Damaged => plan.changes.damaged(&key)?.is_some(),
                    DeletionReason::Removed => true,
                };
                let origin = origin.unwrap_or(from.segment);
                let older = self.log.segments().is_some_and(|segments| segments.has_older(origin));
                if plan.changes.chunk(&key)?.is_none() && needed && (older || *reason == DeletionReason::Damaged) {
                    plan.records.push(LogRecord::Deletion(*entry, *reason, Some(origin)));
                }
            }
            LogRecord::Unset(key, origin) => {
                let origin = origin.unwrap_or(from.segment);
                let older = self.log.segments().is_some_and(|segments| segments.has_older(origin));
                if plan.changes.value(key)?.is_none() && older {
                    plan.records.push(LogRecord::Unset(key.clone(), Some(origin)));
                }
            }
            LogRecord::Value(key, _) => {
                if plan.changes.value(key)? == Some(RecordRef::Log(from)) {
                    plan.add(record.clone())?;
                }
            }
        }
        Ok(())
    }

    /// Closes the index and writes the clean-shutdown record.
    pub(super) fn close(&mut self) {
        self.sync_deferred();
        let counted = self.shared.with_index(|table| {
            table.index().sync()?;
            Ok((table.position()?, table.sum()?))
        });
        self.shared.set_index(IndexState::Closed);
        let written = match counted {
            Ok((Some(position), sum)) => self.write_shutdown_record(position, sum),
            Ok((None, _)) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = written {
            tracing::debug!(%error, "the store did not close cleanly; the next start scans the index");
        }
    }

    fn write_shutdown_record(&mut self, position: LogPosition, sum: u64) -> Result<(), StoreError> {
        let (Some(backend), Some(segments)) = (&self.backend, self.log.segments()) else { return Ok(()) };
        if backend.read_only.is_some() {
            return Ok(());
        }
        let count = |(number, _, length)| {
            let bytes = |of: &BTreeMap<u32, u64>| of.get(&number).copied().unwrap_or(0);
            (number, SegmentStats { length, live: bytes(&self.live), deletions: bytes(&self.deletions) })
        };
        let counted = segments.all().into_iter().map(count).collect();
        let record = ShutdownRecord { position, sum, counters: *self.shared.counters(), segments: counted };
        record.write(&**segments.disk(), &backend.storage.root)
    }
}

/// Returns the reply to `request` in read-only mode.
fn read_only_reply(request: &WriteRequest, fault: &WriteFault) -> WriteResult {
    match request {
        WriteRequest::Recover => Ok(WriteReply::Done),
        _ => Err(fault.to_error(request.bytes())),
    }
}

/// Converts errors caused by a full disk to `NoSpace`. Index errors hide their cause, so they are converted whenever
/// `free_bytes`, the space above the reserve, is zero.
pub(super) fn map_full_disk(error: StoreError, needed: u64, free_bytes: u64) -> StoreError {
    let full = match &error {
        StoreError::Index(_) => free_bytes == 0,
        StoreError::Io { source, .. } => {
            matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        }
        _ => false,
    };
    match full {
        true => StoreError::NoSpace { needed, reason: format!("the disk is full ({error})") },
        false => error,
    }
}

fn plan_put(
    plan: &mut BatchPlan<'_>,
    chunk: &PackedChunk,
    target: PutTarget,
    disk_bytes: u64,
) -> Result<PutOutcome, StoreError> {
    let entry = chunk.entry();
    let key = entry.key();
    // The caller's lookup may predate another put or a removal. Only the writer sees them in order.
    if plan.changes.chunk(&key)?.is_some() {
        return Ok(PutOutcome::Existing);
    }
    let payload_bytes = chunk.payload().len() as u32;
    let needed = stored_bytes(payload_bytes);
    let no_space = |reason: &str| Err(StoreError::NoSpace { needed, reason: reason.into() });
    let limit = match (target, plan.capacity_bytes) {
        (PutTarget::Outbox, 0) => OUTBOX_BYTES,
        // Removals get no capacity limit, because a fixed margin would not help a store whose capacity was lowered
        // below its usage.
        (PutTarget::Reserve, 1..) => u64::MAX,
        (_, capacity_bytes) => capacity_bytes,
    };
    if plan.changes.counters().used_bytes() + needed > limit {
        return no_space("the store's capacity is reached");
    }
    if disk_bytes < plan.planned_bytes + needed {
        return no_space("the disk is nearly full");
    }
    plan.planned_bytes += needed;
    plan.changes.put_chunk(key, entry, payload_bytes, RecordRef::Batch(plan.records.len()))?;
    plan.records.push(LogRecord::Chunk(entry, chunk.payload().clone()));
    Ok(PutOutcome::New)
}
