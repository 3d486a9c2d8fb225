//! Hands over to peers the chunks that this machine should not keep: a light machine's *outbox*, and copies beyond the
//! store's capacity.
//!
//! The outbox holds the chunks of writes that were acknowledged before being published, of adds that reached no peer,
//! and of copies stored before the machine became light. A chunk is evicted once it is published, no unpublished write
//! can still depend on it, and the peers responsible for it have it. Garbage collection deletes the chunks that are
//! never published. A former replica also waits until the other copies are spread as widely without it.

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
    placement::ReplicaSet,
    replication::{LocalTime, ReferenceRow},
    site::Location,
};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::{ReplicateInner, ReplicateService, renew::CONCURRENT_RESENDS};
use crate::copies::{read_cache::ReadCache, references::NeededChunks, site_records};

/// Bounds of the pause between two passes. The pause doubles while nothing is written and nothing is evicted.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// After a pass that frees nothing, for example because of large pins, the worker also rests for this multiple of the
/// pass's duration, up to `MAX_IDLE`.
const IDLE_FACTOR: u32 = 100;
const MAX_IDLE: Duration = Duration::from_secs(600);
/// Seconds for which a job's chunks stay protected after it ends, so that the writer has time to register its
/// unpublished write.
const HANDOVER_SECONDS: u64 = 2;
/// Once a write has been unpublished for this long, its writer is asked which chunks it needs, so that the other chunks
/// can be evicted.
const LONG_WAIT: Duration = Duration::from_secs(60);
/// Chunks listed and evicted per step.
const PAGE: usize = 1024;

/// The jobs that write to the outbox.
#[derive(Debug, Default)]
pub(super) struct OutboxWriters {
    /// Start and end time of each job that is running, or that ended less than [`HANDOVER_SECONDS`] ago.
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

    /// Wakes the outbox worker, so that its next pass runs sooner.
    pub(super) fn wake(&self) {
        self.wrote.notify_one();
    }

    /// Returns the earliest start time of the jobs that are running or have just ended, or `now` if there are none.
    fn oldest(&self, now: LocalTime) -> LocalTime {
        let mut jobs = lock(&self.jobs);
        jobs.retain(|(_, ended)| ended.is_none_or(|ended| now.0 <= ended.0 + HANDOVER_SECONDS));
        jobs.iter().map(|(began, _)| *began).min().unwrap_or(now)
    }
}

impl ReplicateService {
    /// Starts the worker that empties a light machine's outbox, or hands over the copies that exceed a lowered
    /// capacity.
    ///
    /// Chunks written from now on are moved to `cache` when they are evicted. Unless `trusts_peers` is set, a store
    /// that is too large is left to the repair loop, which requires proofs of possession before it evicts.
    pub fn start_outbox(&self, cache: Option<Arc<ReadCache>>, trusts_peers: bool) {
        let outbox = Outbox {
            shared: self.shared.clone(),
            cache,
            trusts_peers,
            started: self.shared.references.local_time(),
            has_stored_at_site: false,
            settled: LocalTime::default(),
            peers: self.shared.locate.changes(),
            pause: MIN_PAUSE,
            rests_until: Instant::now() + MIN_PAUSE,
        };
        let plan =
            WorkerPlan { retry: MIN_PAUSE..=MAX_PAUSE, gauge: Some(self.traffic_gauge()), ..WorkerPlan::new("outbox") };
        self.shared.workers.drive(plan, outbox);
    }

    /// Returns a progress gauge that advances with each MiB that this node transfers. Handshakes alone would take days
    /// to advance it.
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
    /// Whether any chunk here may have been a replica in a network with sites.
    has_stored_at_site: bool,
    /// All chunks stored by writes that are still unpublished were stored at or after this time.
    settled: LocalTime,
    peers: watch::Receiver<u64>,
    pause: Duration,
    /// Earliest time of the next pass, even if a write wakes the worker.
    rests_until: Instant,
}

/// A round does not fail because no peer accepts a chunk. The health verdict reports such chunks as missing copies, or
/// as a store over capacity.
impl Worker for Outbox {
    async fn round(&mut self) -> RoundOutcome {
        let shared = &self.shared;
        shared.locate.discovered().await;
        self.has_stored_at_site = site_records::has_stored_at_site(&shared.store)?;
        if shared.store.takes_copies() && self.surplus() == 0 {
            return Ok(NextRound::Never);
        }
        if self.rests_until > Instant::now() {
            return Ok(NextRound::After(self.rests_until - Instant::now()));
        }
        // The jobs are read before the unpublished writes. A write moves from the first set to the second, so the
        // opposite order could miss it.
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
    /// Returns the number of bytes that this node should hand over to peers and evict.
    fn surplus(&self) -> u64 {
        let store = &self.shared.store;
        let usage = store.usage();
        let allowed = if store.takes_copies() { usage.capacity_bytes } else { 0 };
        if self.trusts_peers || store.is_outbox() { usage.disk_bytes.saturating_sub(allowed) } else { 0 }
    }

    /// Evicts the published chunks that were last written before `settled` and are not in `needed`, and returns their
    /// number. A chunk written later may belong to an unpublished write, even if another name has already published the
    /// same chunk.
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

    /// Returns the location whose share in the spread of a chunk the other copies must make up for.
    fn location_to_replace(&self, row: &ReferenceRow) -> Location {
        let own = self.shared.locate.location(&self.shared.locate.local());
        match () {
            () if row.copies() < 2 => Location::UNKNOWN,
            () if self.shared.store.takes_copies() => own,
            // The machines that stay may all run on one computer.
            () if self.has_stored_at_site => Location { computer: None, ..own },
            () => Location::UNKNOWN,
        }
    }

    /// Returns the peers that may take over a chunk, in the order to ask them, and how many of them must have it before
    /// it is evicted here.
    async fn heirs(&self, row: &ReferenceRow) -> (Vec<PeerId>, usize) {
        let locate = &self.shared.locate;
        let hash = &row.entry.cid.hash;
        let wanted = row.copies();
        if !self.shared.store.takes_copies() {
            let quorum = locate.write_quorum(wanted);
            return (locate.write_candidates(hash, wanted, quorum).await, locate.seen().clamp(1, quorum.max(1).into()));
        }
        // Full peers are excluded, because they may be evicting the same chunk. At least two peers are required,
        // because any single peer may be evicting its copy on the strength of this node's proof.
        let storing = locate.storing();
        let mut heirs = locate.candidates(hash, wanted).await;
        heirs.retain(|heir| storing.iter().any(|(peer, _, flags)| peer == heir && !flags.full));
        (heirs, wanted.max(2).into())
    }

    /// Asks the closest eligible peers to verify their copy of a chunk or to store one. Returns the chunk if enough of
    /// them did.
    async fn hand_over(&self, row: ReferenceRow) -> Result<Option<ChunkRef>, StoreError> {
        let shared = &self.shared;
        let (mut heirs, needed) = self.heirs(&row).await;
        heirs.retain(|heir| shared.backoff_error(heir).is_none());
        let own = self.location_to_replace(&row);
        let is_enough = |holders: &ReplicaSet| holders.copies() >= needed && !holders.is_widened_by(own);
        // A site that is offline still counts, or the last copy outside it could go to machines that have no site.
        let mut holders = match self.has_stored_at_site || shared.locate.has_other_site() {
            true => ReplicaSet::new(needed.max(2), true),
            false => shared.locate.replica_set(needed.max(2)),
        };
        if !is_enough(&holders.with(heirs.iter().map(|heir| shared.locate.location(heir)))) {
            return Ok(None);
        }
        let Some(chunk) = shared.store.get(&row.entry.cid.hash).await? else { return Ok(None) };
        for heir in heirs {
            if !holders.needs(shared.locate.location(&heir)) {
                continue;
            }
            match shared.transfer.store_unless_held(heir, chunk.clone(), true, ready(None)).await {
                Ok(()) => holders.add(shared.transfer.session_location(heir).await),
                Err(error) => shared.start_backoff(heir, &error),
            }
            if is_enough(&holders) {
                // The chunk is kept in the read cache, because the next offline write to a drive needs the directories
                // that the previous write created.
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
