//! Hands over the chunks that this machine should not keep: a light machine's *outbox*, and copies beyond the capacity.
//!
//! The outbox has the writes that are acknowledged before they are published, the adds that reached no peer, and the
//! copies from before the machine became light. A chunk leaves once it is published, no write can still depend on it,
//! and its holders have it. Garbage collection deletes the chunks that are never published.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt as _, TryStreamExt as _, future::ready, stream};
use p2p_node_store::StoreError;
use p2p_node_util::{
    lock,
    worker::{NextRound, ProgressGauge, RoundOutcome, Worker, WorkerPlan, changed},
};
use p2p_protocol::{
    ChunkRef, Key, PeerId,
    replication::{LocalTime, ReferenceRow},
};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::{ReplicateInner, ReplicateService, renew::CONCURRENT_RESENDS};
use crate::copies::{read_cache::ReadCache, references::NeededChunks};

/// Bounds of the pause between two passes. It doubles while nothing is written and nothing leaves.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// A pass that frees nothing, as over large pins, is followed by a rest this many times as long, up to a limit.
const IDLE_FACTOR: u32 = 100;
const MAX_IDLE: Duration = Duration::from_secs(600);
/// Seconds that a writer has between the end of its job and the record of its waiting write.
const HANDOVER_SECONDS: u64 = 2;
/// A write that has waited this long is asked what it needs, so that the other chunks can leave.
const LONG_WAIT: Duration = Duration::from_secs(60);
/// Chunks listed and evicted per step.
const PAGE: usize = 1024;

/// The jobs that write to the outbox.
#[derive(Debug, Default)]
pub(super) struct OutboxWriters {
    /// When each began, and when it ended if that is less than [`HANDOVER_SECONDS`] ago.
    jobs: Mutex<Vec<(LocalTime, Option<LocalTime>)>>,
    wrote: Notify,
}

impl OutboxWriters {
    pub(super) fn begin(&self, now: LocalTime) {
        lock(&self.jobs).push((now, None));
    }

    pub(super) fn end(&self, began: LocalTime, now: LocalTime) {
        if let Some((_, ended)) = lock(&self.jobs).iter_mut().find(|job| **job == (began, None)) {
            *ended = Some(now);
        }
        // The call also forgets old jobs, which bounds the list.
        self.oldest(now);
    }

    /// Brings the next pass forward.
    pub(super) fn wake(&self) {
        self.wrote.notify_one();
    }

    /// Returns the time before which no job that is running or has just ended stored a chunk.
    fn oldest(&self, now: LocalTime) -> LocalTime {
        let mut jobs = lock(&self.jobs);
        jobs.retain(|(_, ended)| ended.is_none_or(|ended| now.0 <= ended.0 + HANDOVER_SECONDS));
        jobs.iter().map(|(began, _)| *began).min().unwrap_or(now)
    }
}

impl ReplicateService {
    /// Starts emptying the outbox of a light machine, or shedding the copies beyond a lowered capacity. What is written
    /// from now on leaves into the `cache`. Unless it `trusts_peers`, a large store is left to the repair loop, which
    /// asks for proofs.
    pub fn start_outbox(&self, cache: Option<Arc<ReadCache>>, trusts_peers: bool) {
        let outbox = Outbox {
            shared: self.shared.clone(),
            cache,
            trusts_peers,
            started: self.shared.references.local_time(),
            settled: LocalTime::default(),
            peers: self.shared.locate.changes(),
            pause: MIN_PAUSE,
            rests_until: Instant::now() + MIN_PAUSE,
        };
        let plan =
            WorkerPlan { retry: MIN_PAUSE..=MAX_PAUSE, gauge: Some(self.traffic_gauge()), ..WorkerPlan::new("outbox") };
        self.shared.workers.drive(plan, outbox);
    }

    /// Returns a gauge that moves with each MiB of this node's transfers. Greetings alone take days for that.
    pub fn traffic_gauge(&self) -> ProgressGauge {
        let transfer = self.shared.transfer.clone();
        ProgressGauge::Shared(Box::new(move || {
            let (sent, received) = transfer.transferred();
            (sent + received) >> 20
        }))
    }
}

struct Outbox {
    shared: Arc<ReplicateInner>,
    cache: Option<Arc<ReadCache>>,
    trusts_peers: bool,
    started: LocalTime,
    /// No write that still waits has stored a chunk before this time.
    settled: LocalTime,
    peers: watch::Receiver<u64>,
    pause: Duration,
    /// Not even a write brings a pass before this time.
    rests_until: Instant,
}

/// Chunks that no peer takes are no setback: the verdict reports them as missing copies, or as a store over capacity.
impl Worker for Outbox {
    async fn round(&mut self) -> RoundOutcome {
        let shared = &self.shared;
        shared.locate.discovered().await;
        if shared.takes_copies() && self.surplus() == 0 {
            return Ok(NextRound::Never);
        }
        if self.rests_until > Instant::now() {
            return Ok(NextRound::After(self.rests_until - Instant::now()));
        }
        // The jobs are read first, because a write passes from its job to the waiting writes.
        let oldest = shared.outbox.oldest(shared.references.local_time());
        let mut needed = None;
        match shared.references.oldest_waiting() {
            None => self.settled = oldest,
            Some(since) if since.plus(LONG_WAIT) < oldest && shared.locate.reachable() > 0 => {
                needed = shared.references.needed_by_waiting().await
            }
            Some(_) => {}
        }
        let before = if needed.is_some() { oldest } else { self.settled };
        let began = Instant::now();
        if self.evict_published(before, &needed.unwrap_or_default()).await? > 0 {
            self.pause = MIN_PAUSE;
            self.rests_until = Instant::now() + MIN_PAUSE;
            return Ok(NextRound::Pending(MIN_PAUSE));
        }
        let rest = (IDLE_FACTOR * began.elapsed()).min(MAX_IDLE);
        self.pause = (2 * self.pause).min(MAX_PAUSE);
        self.rests_until = Instant::now() + rest + MIN_PAUSE;
        Ok(NextRound::After(rest + self.pause))
    }

    async fn woken(&mut self) {
        tokio::select! {
            () = self.shared.outbox.wrote.notified() => {}
            () = changed(&mut self.peers) => {}
        }
        self.pause = MIN_PAUSE;
    }
}

impl Outbox {
    /// Returns the bytes that should leave, if they can.
    fn surplus(&self) -> u64 {
        let store = &self.shared.store;
        let usage = store.usage();
        let allowed = if store.takes_copies() { usage.capacity_bytes } else { 0 };
        if self.trusts_peers || store.is_outbox() { usage.disk_bytes.saturating_sub(allowed) } else { 0 }
    }

    /// Evicts the published chunks that were last written before `settled` and are not `needed`, and returns their
    /// number. A later chunk may belong to a write that still waits, even if another name has published it.
    async fn evict_published(&self, settled: LocalTime, needed: &NeededChunks) -> Result<u64, StoreError> {
        let ReplicateInner { references, locate, store, .. } = &*self.shared;
        let is_due = |row: &ReferenceRow| {
            row.is_published()
                && !row.is_pinned()
                && row.renewed_at() < settled
                && !needed.contains(&row.entry.cid.hash)
        };
        let due_row = |key: &Key| references.row(key).ok().flatten().filter(is_due);
        let (mut after, mut evicted) = (None, 0);
        while locate.reachable() > 0 {
            let mut page = store.scan(after, PAGE)?;
            let mut surplus = self.surplus();
            page.retain(|entry| {
                let is_surplus = surplus > 0;
                surplus = surplus.saturating_sub(entry.length.into());
                is_surplus
            });
            let Some(last) = page.last() else { break };
            after = Some(last.key());
            let due: Vec<_> = page.iter().filter_map(|entry| due_row(&entry.key())).collect();
            let handed_over = stream::iter(due).map(|row| self.hand_over(row));
            let handed_over: Vec<_> = handed_over.buffer_unordered(CONCURRENT_RESENDS).try_collect().await?;
            let entries: Vec<_> = handed_over.into_iter().flatten().collect();
            if !entries.is_empty() {
                evicted += references.evict(&entries, |key, _| due_row(key).is_some()).await?;
            }
            tokio::task::yield_now().await;
        }
        Ok(evicted)
    }

    /// Returns the peers that may take a chunk over, nearest first, and how many of them must.
    async fn heirs(&self, row: &ReferenceRow) -> (Vec<PeerId>, usize) {
        let locate = &self.shared.locate;
        let wanted = usize::from(row.copies());
        let mut heirs = locate.candidates(&row.entry.cid.hash, row.copies()).await;
        if !self.shared.takes_copies() {
            return (heirs, wanted.min(locate.seen()).max(1));
        }
        // A full peer may be shedding the same chunk, and any one peer may be evicting it on this node's proof.
        let storing = locate.storing();
        heirs.retain(|heir| storing.iter().any(|(peer, _, flags)| peer == heir && !flags.full));
        (heirs, wanted.max(2))
    }

    /// Has the heirs verify their copy of a chunk or take one. Returns the chunk if enough of them did.
    async fn hand_over(&self, row: ReferenceRow) -> Result<Option<ChunkRef>, StoreError> {
        let shared = &self.shared;
        let (mut heirs, mut lacking) = self.heirs(&row).await;
        heirs.retain(|heir| shared.backoff_error(heir).is_none());
        if heirs.len() < lacking {
            return Ok(None);
        }
        let Some(chunk) = shared.store.get(&row.entry.cid.hash).await? else { return Ok(None) };
        for heir in heirs {
            match shared.transfer.store_unless_held(heir, chunk.clone(), true, ready(None)).await {
                Ok(()) => lacking -= 1,
                Err(error) => shared.start_backoff(heir, &error),
            }
            if lacking == 0 {
                // The next offline write to a drive needs the directories of the last.
                if let Some(cache) = self.cache.clone().filter(|cache| cache.is_on() && row.renewed_at() > self.started)
                {
                    cache.insert(chunk).await;
                }
                return Ok(Some(row.entry));
            }
        }
        Ok(None)
    }
}
