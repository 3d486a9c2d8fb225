//! The writer thread, which groups operations into batches and schedules compaction.

use std::{
    collections::BTreeSet,
    sync::{
        OnceLock,
        mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use super::{
    compact::CompactionJob,
    layout::StoreLayout,
    writer::{StoreWriter, WriteOp, WriteReply, WriteRequest},
};

/// Maximum operations per batch. A peer never has more small chunks than this in flight.
const BATCH_OPERATIONS: usize = 1024;
/// Payload bytes per batch: half of the queue, so that the other half fills during the sync.
pub(super) const BATCH_BYTES: u64 = 16 * 1024 * 1024;
/// How long a batch waits for further requests from the callers of the previous batch. This is shorter than a sync.
const LINGER: Duration = Duration::from_millis(2);

/// A batch of up to this size may come from a single caller (the leaf and the root of a small file), so the
/// next batch does not wait for more requests.
const LONE_WRITER_OPERATIONS: usize = 2;
/// How long deferred records wait for a request that syncs them. The kernel may write the index back on its own, and a
/// power cut causes a rebuild if the index is then ahead of the log.
const MAX_DEFERRAL: Duration = Duration::from_millis(250);

static ON_IDLE: OnceLock<fn()> = OnceLock::new();

/// Registers `on_idle` to be called periodically on each idle writer thread of this process, so that the allocator can
/// release its per-thread caches. Only the first registration takes effect.
pub fn on_writer_idle(on_idle: fn()) {
    ON_IDLE.get_or_init(|| on_idle);
}

/// State of the writer thread.
pub(super) struct WriterThread {
    /// Time between disk checks.
    pub(super) check_interval: Duration,
    pub(super) writer: StoreWriter,
    pub(super) receiver: Receiver<WriteOp>,
    pub(super) jobs: SyncSender<CompactionJob>,
    /// Whether the compactor is running a job.
    pub(super) compacting: bool,
    /// Segments whose compaction failed. They are retried after a restart.
    pub(super) stuck: BTreeSet<u32>,
    /// Dropping it stops the compactor.
    pub(super) stop: Sender<()>,
    pub(super) compaction: JoinHandle<()>,
    /// Holds the data directory's lock.
    pub(super) layout: StoreLayout,
}

impl WriterThread {
    /// Commits batches until the store is closed or all handles are dropped.
    pub(super) fn run(mut self) {
        let mut last = 0;
        let mut last_check = Instant::now();
        self.schedule_compaction(None);
        let close = loop {
            let deferral = self.writer.deferred.map(|deferred| MAX_DEFERRAL.saturating_sub(deferred.since.elapsed()));
            if deferral == Some(Duration::ZERO) {
                self.writer.sync_deferred();
                continue;
            }
            if last_check.elapsed() >= self.check_interval {
                self.writer.sync_deferred();
                if let Err(error) = self.writer.seal_if_wasteful() {
                    tracing::debug!(%error, "cannot seal a data file");
                }
                self.writer.check_disk(false);
                let trim = self.writer.poll_index_trim().then_some(CompactionJob::Trim);
                let tidy = self.writer.next_to_tidy(&self.stuck);
                self.schedule_compaction(trim.or(tidy.map(|(number, sealed)| CompactionJob::Segment(number, sealed))));
                last_check = Instant::now();
            }
            let until_check = self.check_interval.saturating_sub(last_check.elapsed());
            let first = match self.receiver.recv_timeout(until_check.min(deferral.unwrap_or(until_check))) {
                Ok(first) => first,
                Err(RecvTimeoutError::Timeout) => {
                    if let Some(on_idle) = ON_IDLE.get() {
                        on_idle();
                    }
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => break None,
            };
            let (batch, barrier) = self.gather(first, last);
            last = batch.len();
            self.writer.commit(batch);
            if barrier.is_some() {
                self.writer.sync_deferred();
            }
            match barrier {
                Some(operation) if matches!(operation.request, WriteRequest::Close) => break Some(operation),
                Some(WriteOp { request: WriteRequest::Retire(number), reply, .. }) => {
                    let _ = reply.send(self.writer.retire(number));
                }
                Some(WriteOp { request: WriteRequest::Compacted { stuck }, reply, .. }) => {
                    self.compacting = false;
                    self.stuck.extend(stuck);
                    let _ = reply.send(Ok(WriteReply::Done));
                }
                Some(WriteOp { request: WriteRequest::Probe, reply, .. }) => {
                    self.writer.check_disk(true);
                    let _ = reply.send(Ok(WriteReply::Done));
                }
                _ => {}
            }
            self.schedule_compaction(None);
        };
        let Self { mut writer, receiver, jobs, stop, compaction, layout, .. } = self;
        // Dropping the channels fails all waiting requests with `Closed`, including the compactor's.
        drop(receiver);
        drop(jobs);
        drop(stop);
        if compaction.join().is_err() {
            tracing::warn!("the thread that reclaims disk space has crashed");
        }
        writer.close();
        drop(writer);
        drop(layout);
        if let Some(operation) = close {
            let _ = operation.reply.send(Ok(WriteReply::Done));
        }
    }

    /// Collects a batch starting with `first`. Also returns any barrier operation, which must run after the batch.
    fn gather(&self, first: WriteOp, last: usize) -> (Vec<WriteOp>, Option<WriteOp>) {
        let mut batch = Vec::with_capacity(last);
        let mut bytes = 0;
        let mut operation = first;
        let deadline = Instant::now() + LINGER;
        loop {
            bytes += match &operation.request {
                WriteRequest::Retire(_)
                | WriteRequest::Compacted { .. }
                | WriteRequest::Probe
                | WriteRequest::Close => {
                    return (batch, Some(operation));
                }
                // A relocation is large and rate-limited. It ends the batch, so that no request waits behind two
                // relocations.
                WriteRequest::Relocate(_) => BATCH_BYTES,
                WriteRequest::Put(_) | WriteRequest::PutWith(..) => operation.request.bytes(),
                _ => 0,
            };
            batch.push(operation);
            if batch.len() >= BATCH_OPERATIONS || bytes >= BATCH_BYTES {
                return (batch, None);
            }
            let next = match self.receiver.try_recv() {
                Ok(next) => Some(next),
                // The previous batch's callers have just got their replies and are likely to send more.
                Err(_) if batch.len() < last && last > LONE_WRITER_OPERATIONS && needs_sync(&batch) => {
                    self.receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()
                }
                Err(_) => None,
            };
            let Some(next) = next else { return (batch, None) };
            operation = next;
        }
    }

    /// Gives an idle compactor its next job: a sparse segment, or else a key table sweep, or else `periodic`.
    fn schedule_compaction(&mut self, periodic: Option<CompactionJob>) {
        if self.compacting {
            return;
        }
        let segment = self.writer.next_to_compact(&self.stuck);
        let job = segment.map(|(number, sealed)| CompactionJob::Segment(number, sealed));
        let job = job.or_else(|| self.writer.has_garbage().then_some(CompactionJob::Sweep));
        if let Some(job) = job.or(periodic) {
            self.compacting = self.jobs.try_send(job).is_ok();
        }
    }
}

fn needs_sync(batch: &[WriteOp]) -> bool {
    !batch.iter().all(|operation| operation.request.is_deferred())
}
