//! Replicates the chunks of one add: stores them locally, sends each to its k closest peers and counts the
//! acknowledgements.
//!
//! This node stores each chunk even if it is not among the k closest peers, so that it can serve reads before the
//! copies exist. If the job is dropped unfinished, nothing is published and the holders are told to release its chunks
//! (`give_up.rs`). A long add renews its chunks (`renew.rs`), so that the earliest chunks do not expire before the add
//! ends.
//!
//! Futures that exist once per chunk must be small, because a cancellable task reserves space for its future three
//! times. The compiler option `-Zprint-type-sizes` shows their sizes.

use std::{
    collections::{BTreeSet, HashSet, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use futures::{
    StreamExt as _, TryStreamExt as _,
    future::{join_all, ready},
    stream,
};
use p2p_node_store::{PutOutcome, PutTarget, StoreError};
use p2p_node_util::{
    boxed, lock,
    progress::{JobProgress, PendingBytes},
};
use p2p_protocol::{
    Chunk, ChunkRef, Key, Multihash, PeerId,
    replicate::{ReplicaPlan, ReplicaTally},
    replication::LocalTime,
    wire::transfer::MAX_RENEWALS,
};
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    ReplicateInner, ReplicationOptions, ReplicationReport,
    batch::{OutgoingChunk, into_batches},
    give_up::ReceivedPromises,
    pace::UploadPace,
    renew::{CONCURRENT_RESENDS, Renewer, ResendCounts},
    renewal_queue::RenewalQueue,
    slow::PeerWindows,
};
use crate::copies::transfer::{TransferError, UNIT_BYTES, is_offered_first};

/// Limit on one add's chunk data in flight, in permits of `UNIT_BYTES`. It equals two transfer session windows, so that
/// neither the disk nor the link is idle.
const JOB_UNITS: usize = 32 * 1024;
/// Minimum permits per chunk, which limits an add to 2048 chunks in flight.
const MIN_UNITS: u32 = 16;
/// Number of recent chunk hashes kept to skip duplicates (3 MiB). A duplicate of an older chunk costs one offer.
const DEDUP_WINDOW: usize = 65_536;
/// How long a job that failed for lack of space waits for its chunks in flight: enough to send [`JOB_UNITS`] at 10
/// Mbit/s.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Selects which of a job's chunks this node stores locally.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LocalCopies {
    /// Every chunk that fits in the store.
    All,
    /// At least the chunks for which this node is among the k closest peers. On a light machine there are none.
    Assigned,
    /// Every chunk that fits, even on a light machine, where the chunks go into the [outbox](super::outbox).
    Outbox,
}

/// Replication of one add. `submit` waits while too many bytes are in flight.
#[derive(Debug)]
pub struct ReplicationJob {
    state: Arc<ReplicationJobState>,
    /// The start time on the monotonic clock and on the wall clock. Only the wall clock advances during a suspend.
    pub(super) began: (Instant, SystemTime),
    finished: bool,
    /// Whether the job tells holders to release its chunks if it is dropped unfinished.
    gives_up: bool,
    has_reserve: AtomicBool,
    pace: Option<Arc<UploadPace>>,
    meter: Option<watch::Sender<JobProgress>>,
}

#[derive(Debug)]
pub(super) struct ReplicationJobState {
    pub(super) shared: Arc<ReplicateInner>,
    pub(super) options: ReplicationOptions,
    /// The number of copies that the job makes itself.
    pub(super) quorum: u8,
    pub(super) local_copies: LocalCopies,
    /// Whether every chunk so far is on this machine.
    pub(super) is_all_here: AtomicBool,
    /// The job's start time on the reference table's clock.
    began_locally: LocalTime,
    /// Chunks to renew if the add takes long.
    pub(super) renewal_queue: RenewalQueue,
    pub(super) promises: ReceivedPromises,
    /// Locked for the duration of a renewal round.
    pub(super) renewer: tokio::sync::Mutex<Renewer>,
    /// Counts under-replicated chunks that are being resent alongside the renewals.
    pub(super) resends: watch::Sender<ResendCounts>,
    /// Limits concurrent resends.
    pub(super) resend_permits: Semaphore,
    pub(super) windows: PeerWindows,
    units: Arc<Semaphore>,
    /// Number of chunks that do not yet have as many copies as the add waits for.
    pending: watch::Sender<u64>,
    pub(super) copies: AtomicU64,
    progress: Mutex<ReplicationProgress>,
    pub(super) aborted: CancellationToken,
    /// Cancelled when the job ends, successfully or not.
    pub(super) ended: CancellationToken,
}

#[derive(Debug, Default)]
pub(super) struct ReplicationProgress {
    pub(super) tally: ReplicaTally,
    /// The first error of the local store, which fails the add.
    pub(super) failed: Option<StoreError>,
    /// Whether a peer has refused a chunk for lack of space.
    met_full_peer: bool,
    new_bytes: u64,
    recent: HashSet<Multihash>,
    order: VecDeque<Multihash>,
}

impl ReplicationProgress {
    pub(super) fn record_failure(&mut self, peer: PeerId, error: &TransferError) {
        self.met_full_peer |= matches!(error, TransferError::NoSpace { .. });
        self.tally.record_failure(peer, error.to_string());
    }

    /// Records a hash and returns whether it is new within the deduplication window.
    fn remember(&mut self, hash: Multihash) -> bool {
        if !self.recent.insert(hash) {
            return false;
        }
        self.order.push_back(hash);
        if self.order.len() > DEDUP_WINDOW
            && let Some(oldest) = self.order.pop_front()
        {
            self.recent.remove(&oldest);
        }
        true
    }
}

/// Counts a chunk or a batch as pending until dropped, however its task ends.
struct PendingChunkGuard(Arc<ReplicationJobState>);

impl PendingChunkGuard {
    fn new(state: &Arc<ReplicationJobState>) -> Self {
        state.pending.send_modify(|count| *count += 1);
        Self(state.clone())
    }

    /// Records the chunk's copies once it has enough or no more can be made.
    fn complete(self, copies: u8) {
        self.0.progress().tally.record_chunk(copies);
    }
}

impl Drop for PendingChunkGuard {
    fn drop(&mut self) {
        self.0.pending.send_modify(|count| *count = count.saturating_sub(1));
    }
}

impl ReplicationJobState {
    pub(super) fn progress(&self) -> MutexGuard<'_, ReplicationProgress> {
        lock(&self.progress)
    }

    /// Returns whether the job can finish without contacting any peer.
    pub(super) fn is_local(&self) -> bool {
        self.options.local && (self.local_copies != LocalCopies::Outbox || self.is_all_here.load(Ordering::Acquire))
    }

    /// Returns the peers that may store a chunk, in the order in which the job asks them.
    pub(super) async fn candidates(&self, hash: &Multihash) -> Vec<PeerId> {
        self.in_order(self.shared.locate.candidates(hash, self.options.wanted).await)
    }

    /// Like [`candidates`](Self::candidates), without a lookup.
    pub(super) fn candidates_cached(&self, key: &Key) -> Vec<PeerId> {
        self.in_order(self.shared.locate.candidates_cached(key, self.options.wanted.into()))
    }

    fn in_order(&self, mut candidates: Vec<PeerId>) -> Vec<PeerId> {
        // An explicit number of copies to wait for refers to the nearest peers, wherever they are.
        if self.options.wait.is_none() {
            self.shared.locate.order_for_write(&mut candidates, self.quorum);
        }
        candidates
    }

    /// Stores as many of the chunks locally as fit. A node that is light or out of space stores its adds only on peers.
    async fn put_here(&self, batch: &mut [OutgoingChunk]) -> Result<(), StoreError> {
        let target = match self.local_copies {
            LocalCopies::Outbox if self.is_all_here.load(Ordering::Acquire) => PutTarget::Outbox,
            _ if self.is_local() || self.shared.store.takes_copies() => PutTarget::Copies,
            _ => return Ok(()),
        };
        let chunks = batch.iter().map(|outgoing| (outgoing.chunk.packed(), outgoing.missing)).collect();
        let outcomes = self.shared.references.put_all(chunks, target).await.unwrap_or_else(|error| vec![Err(error)]);
        let mut result = Ok(());
        for (outgoing, outcome) in batch.iter_mut().zip(outcomes) {
            match outcome {
                Err(StoreError::NoSpace { .. }) if target == PutTarget::Outbox || !self.is_local() => {
                    self.is_all_here.store(false, Ordering::Release);
                }
                Err(error) => result = Err(error),
                Ok(_) => {
                    self.note_promise(self.shared.locate.local(), outgoing.chunk.to_ref()).await;
                    outgoing.is_here = true;
                }
            }
        }
        result
    }

    /// Removes this node from a chunk's candidate peers because it has no space for the chunk, and records that as a
    /// failure.
    pub(super) fn pass_over_self(&self, ranked: &mut Vec<PeerId>) {
        let peer = self.shared.locate.local();
        if let Some(rank) = ranked.iter().position(|other| *other == peer) {
            ranked.remove(rank);
            self.progress().record_failure(peer, &TransferError::NoSpace { peer });
        }
    }

    /// Stores a chunk locally after no peer accepted it. On a light machine the chunk then waits in the outbox.
    async fn put_as_last_copy(&self, chunk: Chunk, missing: bool) -> Result<PutOutcome, StoreError> {
        if self.shared.store.is_ephemeral() {
            let why = "this machine is ephemeral, and no machine that stores copies accepted the data; start one";
            return Err(StoreError::Io {
                doing: "sending a file".into(),
                source: Arc::new(std::io::Error::other(why)),
            });
        }
        let entry = chunk.to_ref();
        let mut stored = self.shared.references.put_hinted(chunk, missing, PutTarget::Copies).await;
        if stored.is_ok() {
            self.note_promise(self.shared.locate.local(), entry).await;
        }
        if let Err(StoreError::NoSpace { reason, .. }) = &mut stored {
            match self.shared.locate.reachable() {
                0 if self.shared.store.takes_copies() => {}
                0 => reason.push_str(", and no machine that stores copies is reachable"),
                _ => reason.push_str(", and no other machine accepted the data"),
            }
        }
        stored
    }

    fn failed(&self) -> Option<StoreError> {
        self.progress().failed.clone()
    }

    /// Replicates a batch of chunks. Each chunk is paired with whether it was absent from the local store.
    async fn replicate_batch(
        self: &Arc<Self>,
        chunks: Vec<(Chunk, bool)>,
        last_resort: PutTarget,
        pending: PendingChunkGuard,
    ) {
        let mut batch = match self.keep_batch(chunks).await {
            Ok(batch) => batch,
            Err(error) => {
                // The error is recorded before the `pending` guard drops, because `finish` checks for errors as soon as
                // nothing is pending.
                self.progress().failed.get_or_insert(error);
                return;
            }
        };
        // Batching is skipped if the caller sets `options.wait`, because a batch always waits for its slowest peer.
        if batch.len() > 1 && !self.options.local && self.options.wait.is_none() {
            batch = self.send_batch(batch).await;
        }
        let alone = |outgoing| self.replicate_chunk(outgoing, last_resort, PendingChunkGuard::new(self));
        let rest = join_all(batch.into_iter().map(alone));
        drop(pending);
        rest.await;
    }

    /// Compresses `chunks`, stores them here, and queues their renewal.
    async fn keep_batch(&self, chunks: Vec<(Chunk, bool)>) -> Result<Vec<OutgoingChunk>, StoreError> {
        let shared = &self.shared;
        let since = Instant::now();
        let mut batch = Vec::with_capacity(chunks.len());
        for (chunk, missing) in chunks {
            let may_exist =
                !missing || !shared.store.takes_copies() || is_offered_first(&chunk) || shared.may_be_published(&chunk);
            // A large chunk that is already stored locally is not compressed. It seldom has to be sent, and if it is,
            // the receiver compresses it.
            let chunk = if missing || !is_offered_first(&chunk) { shared.store.compress(chunk).await } else { chunk };
            batch.push(OutgoingChunk { chunk, missing, may_exist, is_here: false, holders: BTreeSet::new() });
        }
        self.put_here(&mut batch).await?;
        // Chunks are queued for renewal only after they are stored. Otherwise a renewal could consider them lost.
        for outgoing in &batch {
            self.queue_renewal(outgoing.chunk.to_ref(), since).await?;
        }
        Ok(batch)
    }

    async fn replicate_chunk(&self, outgoing: OutgoingChunk, last_resort: PutTarget, pending: PendingChunkGuard) {
        let OutgoingChunk { chunk, missing, may_exist, is_here, holders } = outgoing;
        let shared = &self.shared;
        let wanted = self.quorum;
        let hash = chunk.cid().hash;
        let local = shared.locate.local();
        if self.options.local && !is_here {
            // The chunk did not fit locally, so peers are needed after all. A local job has not waited for peer
            // discovery yet.
            shared.locate.discovered().await;
        }
        let mut ranked = self.candidates(&hash).await;
        if self.options.local && is_here {
            pending.complete(ranked.iter().take(wanted.into()).any(|peer| *peer == local).into());
            return;
        }
        if !is_here {
            self.pass_over_self(&mut ranked);
        }
        let mut plan = ReplicaPlan::new(wanted, ranked);
        // A chunk that is not stored locally needs at least one remote copy, even if the caller waits for none.
        let wait = self.options.wait.unwrap_or(wanted).min(wanted).max(u8::from(!is_here));
        let mut pending = Some(pending);
        self.distribute(&mut plan, &chunk, &holders, may_exist, |plan| {
            if plan.copies() >= wait
                && let Some(pending) = pending.take()
            {
                pending.complete(plan.copies());
            }
        })
        .await;
        let mut copies = plan.copies();
        if !is_here && copies == 0 && last_resort == PutTarget::Reserve {
            copies = self.store_in_reserves(&chunk, missing).await;
        }
        if !is_here
            && copies == 0
            && let Err(error) = self.put_as_last_copy(chunk, missing).await
        {
            self.progress().failed.get_or_insert(error);
        }
        if let Some(pending) = pending {
            pending.complete(copies);
        }
    }

    /// Queues a chunk for renewal in case the add takes long.
    pub(super) async fn queue_renewal(&self, entry: ChunkRef, since: Instant) -> Result<(), StoreError> {
        let queued = self.renewal_queue.push(entry, since).await;
        queued.map_err(|source| StoreError::Io {
            doing: "writing the list of sent chunks".into(),
            source: Arc::new(source),
        })
    }
}

impl ReplicationJob {
    pub(super) fn new(shared: Arc<ReplicateInner>, options: ReplicationOptions, local_copies: LocalCopies) -> Self {
        let began_locally = shared.references.local_time();
        if local_copies == LocalCopies::Outbox {
            shared.outbox.begin(began_locally);
        }
        let renewal_queue = RenewalQueue::new(&shared.scratch);
        let state = ReplicationJobState {
            quorum: options.quorum(&shared.locate),
            shared,
            options,
            local_copies,
            is_all_here: AtomicBool::new(local_copies != LocalCopies::Assigned),
            began_locally,
            renewal_queue,
            promises: ReceivedPromises::default(),
            renewer: tokio::sync::Mutex::default(),
            resends: watch::Sender::new(ResendCounts::default()),
            resend_permits: Semaphore::new(CONCURRENT_RESENDS),
            windows: PeerWindows::default(),
            units: Arc::new(Semaphore::new(JOB_UNITS)),
            pending: watch::Sender::new(0),
            copies: AtomicU64::new(0),
            progress: Mutex::default(),
            aborted: CancellationToken::new(),
            ended: CancellationToken::new(),
        };
        let state = Arc::new(state);
        drop(state.shared.workers.task(state.clone().run_renewals()));
        Self {
            state,
            began: (Instant::now(), SystemTime::now()),
            finished: false,
            gives_up: true,
            has_reserve: AtomicBool::new(false),
            pace: None,
            meter: None,
        }
    }

    pub(super) fn never_giving_up(mut self) -> Self {
        self.gives_up = false;
        self
    }

    /// Makes the job limit its bytes in flight with `pace`, so that other writes can share the links.
    #[must_use]
    pub fn with_pace(mut self, pace: Arc<UploadPace>) -> Self {
        self.pace = Some(pace);
        self
    }

    /// Makes the job report in `progress` how many bytes are in flight to other machines.
    #[must_use]
    pub fn with_meter(mut self, progress: &watch::Sender<JobProgress>) -> Self {
        self.meter = Some(progress.clone());
        self
    }

    /// Marks the write as a possible removal. Its [DAG nodes](Self::submit_nodes) may then use the space reserved for
    /// removals, so they are stored even if all machines are full.
    pub fn allow_reserve(&self) {
        self.has_reserve.store(true, Ordering::Relaxed);
    }

    /// Queues a chunk for local storage and replication, and returns whether it is new to this node. A store error
    /// surfaces in a later call, at the latest in [`finish`](Self::finish). Waits while too many bytes are in flight.
    /// Cancel-safe: nothing starts until it returns.
    pub async fn submit(&self, chunk: Chunk) -> Result<PutOutcome, StoreError> {
        let new = self.submit_batch(vec![chunk], PutTarget::Copies).await?;
        Ok(if new == 0 { PutOutcome::Existing } else { PutOutcome::New })
    }

    /// Like [`submit`](Self::submit), but much cheaper for small chunks. Returns how many are new to this node. A
    /// cancelled call may have queued some.
    pub async fn submit_all(&self, chunks: Vec<Chunk>) -> Result<u64, StoreError> {
        self.submit_with(chunks, PutTarget::Copies).await
    }

    /// Like [`submit_all`](Self::submit_all), for chunks without file content, such as directories and manifests.
    pub async fn submit_nodes(&self, chunks: Vec<Chunk>) -> Result<u64, StoreError> {
        let last_resort = if self.has_reserve.load(Ordering::Relaxed) { PutTarget::Reserve } else { PutTarget::Copies };
        self.submit_with(chunks, last_resort).await
    }

    async fn submit_with(&self, chunks: Vec<Chunk>, last_resort: PutTarget) -> Result<u64, StoreError> {
        let mut new = 0;
        for batch in into_batches(chunks) {
            new += self.submit_batch(batch, last_resort).await?;
        }
        Ok(new)
    }

    async fn submit_batch(&self, chunks: Vec<Chunk>, last_resort: PutTarget) -> Result<u64, StoreError> {
        let state = self.state.clone();
        state.shared.transfer.throttle().record_chunks(chunks.len());
        let units = chunks.iter().map(|chunk| chunk.to_ref().length.div_ceil(UNIT_BYTES as u32).max(MIN_UNITS)).sum();
        let bytes: usize = chunks.iter().map(Chunk::len).sum();
        state.shared.transfer.note_awaited_chunk(bytes as u64);
        let paced = match &self.pace {
            Some(pace) => Some(pace.admit(bytes).await),
            None => None,
        };
        // Neither semaphore is ever closed.
        let own = state.units.clone().acquire_many_owned(units).await.map_err(|_| StoreError::Closed)?;
        let all = state.shared.units.clone().acquire_many_owned(units).await.map_err(|_| StoreError::Closed)?;
        let mut batch = Vec::with_capacity(chunks.len());
        for chunk in chunks {
            // This lookup determines the return value, and tells the put whether there is an existing copy to verify.
            let missing = state.shared.store.lookup(&chunk.cid().hash)?.is_none();
            batch.push((chunk, missing));
        }
        if let Some(error) = state.failed() {
            return Err(error);
        }
        batch.retain(|(chunk, _)| state.progress().remember(chunk.cid().hash));
        if batch.is_empty() {
            return Ok(0);
        }
        let new_chunks = || batch.iter().filter(|(_, missing)| *missing);
        let new = new_chunks().count() as u64;
        state.progress().new_bytes += new_chunks().map(|(chunk, _)| chunk.len() as u64).sum::<u64>();
        // The batch is counted before its task runs, because `finish` may check first.
        let pending = PendingChunkGuard::new(&state);
        let unacknowledged = self.meter.as_ref().map(|meter| PendingBytes::new(meter, bytes as u64));
        drop(self.state.shared.workers.task(async move {
            let _guards = (own, all, paced, unacknowledged);
            tokio::select! {
                // Cancellation is checked first, so that an aborted job starts no new work.
                biased;
                () = state.aborted.cancelled() => {}
                () = state.replicate_batch(batch, last_resort, pending) => {}
            }
        }));
        Ok(new)
    }

    /// Renews chunks on their k closest peers as if they had just been sent, and restores missing copies. Returns the
    /// chunks found neither locally nor on those peers; the caller may fetch them elsewhere and submit them.
    #[boxed]
    pub async fn renew_existing(&self, entries: &[ChunkRef]) -> Result<Vec<ChunkRef>, StoreError> {
        let since = Instant::now();
        let lost = self.state.renew(entries).await?;
        for entry in entries.iter().filter(|entry| !lost.contains(entry)) {
            self.state.queue_renewal(*entry, since).await?;
        }
        Ok(lost)
    }

    /// Asks the k closest peers to confirm chunks that this job has not submitted, and submits the chunks that lack
    /// copies. Returns `false` if a chunk exists neither locally nor on those peers.
    #[boxed]
    pub async fn confirm_unsent(&self, mut entries: Vec<ChunkRef>) -> Result<bool, StoreError> {
        let state = &self.state;
        entries.retain(|entry| !state.progress().recent.contains(&entry.cid.hash));
        for batch in entries.chunks(MAX_RENEWALS) {
            let resend = |short| async move {
                let Some(chunk) = state.find_copy(&short).await? else { return Ok(false) };
                self.submit(chunk).await.map(|_| true)
            };
            let resent =
                stream::iter(state.renew_unsent(batch).await?).map(resend).buffer_unordered(CONCURRENT_RESENDS);
            if !resent.try_all(ready).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Records in the job's report that chunks reused from an earlier add have `copies` copies.
    pub fn assume_copies(&self, copies: u8) {
        self.state.progress().tally.record_chunk(copies);
    }

    /// Returns the number of chunk copies that other peers have acknowledged so far.
    pub fn copies(&self) -> u64 {
        self.state.copies.load(Ordering::Relaxed)
    }

    /// Waits for the copies that the options require. Further copies continue in the background.
    #[boxed]
    pub async fn finish(mut self) -> Result<ReplicationReport, StoreError> {
        let mut pending = self.state.pending.subscribe();
        // The job owns the sender, so this cannot fail.
        let _ = pending.wait_for(|count| *count == 0).await;
        if self.state.failed().is_none() {
            self.state.renew_before_finish(self.began).await;
        }
        if let Some(error) = self.state.failed() {
            return Err(error);
        }
        self.finished = true;
        let progress = self.state.progress();
        let failures: Vec<(PeerId, String)> = progress.tally.failures().to_vec();
        Ok(ReplicationReport {
            min: progress.tally.min_copies().unwrap_or(0),
            seen: self.state.shared.locate.seen(),
            quorum: self.state.quorum,
            bytes_for_sites: if self.state.shared.locate.has_other_site() { progress.new_bytes } else { 0 },
            failures,
            met_full_peer: progress.met_full_peer,
            is_here: self.state.is_all_here.load(Ordering::Acquire),
        })
    }
}

impl Drop for ReplicationJob {
    fn drop(&mut self) {
        let ReplicationJobState { shared, local_copies, began_locally, .. } = &*self.state;
        if *local_copies == LocalCopies::Outbox {
            shared.outbox.end(*began_locally, shared.references.local_time());
        }
        shared.outbox.wake();
        self.state.ended.cancel();
        if self.finished {
            return;
        }
        // After running out of space, the job lets its uploads finish first. A chunk in flight may still be stored, and
        // can be released only once it is acknowledged.
        let settles = self.gives_up && matches!(self.state.failed(), Some(StoreError::NoSpace { .. }));
        if !settles {
            self.state.aborted.cancel();
        }
        if self.gives_up {
            let state = self.state.clone();
            let began = self.began;
            shared.giving_up.send_modify(|count| *count += 1);
            drop(shared.workers.task(async move {
                let _too_slow = timeout(SETTLE_TIMEOUT, state.units.acquire_many(JOB_UNITS as u32)).await;
                state.aborted.cancel();
                state.give_up(began).await;
                state.shared.giving_up.send_modify(|count| *count -= 1);
            }));
        }
    }
}
