//! Keeps the chunks of a long add from expiring before it is published, and resends lost copies.
//!
//! This resembles Kademlia's republishing, but lasts only as long as the add and sends only hashes. An add's chunks are
//! unreferenced until it is published, so they expire one grace period after their last acknowledgement. A *renewal*
//! restarts that period. Chunks acknowledged over a quarter of the grace period ago are renewed locally and on their
//! current k closest peers, periodically and after a suspend. A short add renews nothing.
//!
//! Only the final round determines whether the add succeeds. An add that began over a quarter of the grace period ago,
//! by the monotonic clock or by the wall clock, renews every chunk before it ends, recounts the copies, and fails if a
//! chunk has no copy left. Earlier rounds prove nothing, because the machine may have been suspended or offline during
//! or after them.
//!
//! A peer that does not reply within another quarter of the grace period is ignored until it does, and its chunks are
//! resent to the next closest peer in the background. Half of the grace period remains as a margin.
//!
//! An add that must renew unchanged chunks waits up to 20 s for a frozen machine, until the transfer times out.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
    time::{Duration, SystemTime},
};

use futures::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use p2p_node_net::suspend::SuspendDetector;
use p2p_node_store::StoreError;
use p2p_protocol::{Chunk, ChunkRef, Key, Multihash, PeerId, replicate::ReplicaPlan};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::{
    TransferError, TransferService,
    job::{LocalCopies, ReplicationJobState},
};

/// Concurrent resends per add: at most 16 MiB.
pub(super) const CONCURRENT_RESENDS: usize = 8;
/// Maximum queued resends per add. Each task takes a few KiB.
const MAX_QUEUED_RESENDS: usize = 2048;
/// Interval at which an add checks whether the machine has slept. It also gives the network time to come back.
const SUSPEND_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long the final renewal round waits for a peer to connect, for example after a suspend.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The kind of a renewal round, which determines the chunks that it renews and whether it can fail the add.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RenewalRound {
    /// Renews the chunks that were last acknowledged at least a quarter of the grace period ago.
    Due,
    /// Renews all chunks, because their ages on the monotonic clock do not include the time spent suspended.
    AfterSuspend,
    /// The final round, which renews all chunks. A lost chunk fails the add.
    Last,
}

/// Sends renewals, one request per peer at a time. A peer with an overdue reply is neither awaited nor counted.
#[derive(Default, derive_more::Debug)]
pub(super) struct Renewer {
    /// Overdue requests, at most one per peer.
    #[debug(skip)]
    late: BTreeMap<PeerId, BoxFuture<'static, ()>>,
}

impl Renewer {
    /// Sends each peer its hashes and waits up to `timeout` for the replies. Returns the hashes that each peer renewed.
    /// Overdue peers are added to [`late`](Self::late).
    async fn ask(
        &mut self,
        transfer: &TransferService,
        by_peer: BTreeMap<PeerId, Vec<Multihash>>,
        timeout: Duration,
    ) -> BTreeMap<PeerId, BTreeSet<Multihash>> {
        let requests = by_peer.into_iter().map(|(peer, hashes)| {
            let transfer = transfer.clone();
            let request = async move {
                let renewed = transfer.renew(peer, hashes.clone()).await.unwrap_or_else(|error| {
                    tracing::debug!(%peer, %error, "a renewal request failed");
                    Vec::new()
                });
                hashes.into_iter().zip(renewed).filter(|(_, renewed)| *renewed).map(|(hash, _)| hash).collect()
            };
            (peer, request.boxed())
        });
        let mut requests: BTreeMap<PeerId, BoxFuture<'static, BTreeSet<Multihash>>> = requests.collect();
        let mut renewed = BTreeMap::new();
        let deadline = Instant::now() + timeout;
        let mut awaited = FuturesUnordered::new();
        for (&peer, request) in &mut requests {
            awaited.push(async move { (peer, request.await) });
        }
        while let Ok(Some((peer, hashes))) = timeout_at(deadline, awaited.next()).await {
            renewed.insert(peer, hashes);
        }
        drop(awaited);
        requests.retain(|peer, _| !renewed.contains_key(peer));
        for (peer, request) in requests {
            tracing::debug!(%peer, "a renewal is overdue; ignoring the peer until it replies");
            self.late.insert(peer, request.map(drop).boxed());
        }
        renewed
    }

    /// Returns the peers whose reply is still overdue.
    fn late(&mut self) -> BTreeSet<PeerId> {
        self.late.retain(|_, request| request.now_or_never().is_none());
        self.late.keys().copied().collect()
    }
}

/// Numbers of an add's chunks that are being resent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ResendCounts {
    all: usize,
    /// Chunks with fewer copies than the add waits for.
    awaited: usize,
}

/// A chunk with missing copies, and its holders.
pub(super) struct UnderReplicatedChunk {
    entry: ChunkRef,
    /// Number of copies on the chunk's k closest peers.
    copies: u8,
    /// The current k closest peers followed by their substitutes, closest first.
    peers: Vec<PeerId>,
    have: BTreeSet<PeerId>,
}

impl ReplicationJobState {
    /// Renews chunks as they become due, until the add ends.
    pub(super) async fn run_renewals(self: Arc<Self>) {
        self.ended.run_until_cancelled(self.renewal_loop()).await;
    }

    async fn renewal_loop(self: &Arc<Self>) {
        let age = self.shared.grace / 4;
        let (mut detector, mut slept) = (SuspendDetector::default(), Duration::ZERO);
        loop {
            let oldest = self.renewal_queue.oldest().unwrap_or_else(Instant::now);
            sleep_until((oldest + age).min(Instant::now() + SUSPEND_CHECK_INTERVAL)).await;
            slept += detector.suspended_for(SystemTime::now(), std::time::Instant::now()).unwrap_or_default();
            let round = if slept < age { RenewalRound::Due } else { RenewalRound::AfterSuspend };
            if round == RenewalRound::AfterSuspend {
                slept = Duration::ZERO;
            }
            if self.renew_round(round).await.is_break() {
                return;
            }
        }
    }

    /// Runs the last round of a long add, and waits for the resends that the add depends on.
    pub(super) async fn renew_before_finish(self: &Arc<Self>, (began, began_by_wall): (Instant, SystemTime)) {
        let age = self.shared.grace / 4;
        let mut is_due = began.elapsed().max(began_by_wall.elapsed().unwrap_or_default()) >= age;
        while is_due {
            let mut detector = SuspendDetector::default();
            self.wait_for_a_peer().await;
            if self.renew_round(RenewalRound::Last).await.is_break() {
                return;
            }
            // The job owns the sender, so this cannot fail.
            let _ = self.resends.subscribe().wait_for(|resends| resends.awaited == 0).await;
            // Chunks that merely become due meanwhile need no further round: peers have three quarters of the grace
            // period to index the publication.
            let slept = detector.suspended_for(SystemTime::now(), std::time::Instant::now());
            is_due = slept.is_some_and(|slept| slept >= age);
        }
    }

    /// Waits up to `RECONNECT_TIMEOUT` for a storing peer to connect, if some chunks are stored only on peers.
    async fn wait_for_a_peer(&self) {
        let (locate, mut changes) = (&self.shared.locate, self.shared.locate.changes());
        if !self.shared.store.takes_copies() && !self.is_all_here.load(Ordering::Acquire) {
            let connected = async { while locate.reachable() == 0 && changes.changed().await.is_ok() {} };
            // If no peer connects in time, the renewal round reports the chunks as lost.
            let _ = timeout(RECONNECT_TIMEOUT, connected).await;
        }
    }

    /// Renews each page of the round once. Resends run in separate tasks, because they can be slow and must not delay
    /// renewals.
    async fn renew_round(self: &Arc<Self>, round: RenewalRound) -> ControlFlow<()> {
        let age = self.shared.grace / 4;
        let mut renewer = self.renewer.lock().await;
        let min_age = if round == RenewalRound::Due { age } else { Duration::ZERO };
        // The number of pages is fixed up front, so that the round ends even if its pages become due again. Another
        // caller may be waiting for the lock.
        for _ in 0..self.renewal_queue.pages() {
            let due = match self.renewal_queue.take_due(min_age).await {
                Ok(None) => return ControlFlow::Continue(()),
                Ok(Some(due)) => Ok(due),
                Err(source) => {
                    Err(StoreError::Io { doing: "reading the list of sent chunks".into(), source: Arc::new(source) })
                }
            };
            let renewed = async {
                let (page, entries) = due?;
                let began = Instant::now();
                let short = self.renew_and_check(&mut renewer, &entries, round).await?;
                self.renewal_queue.requeue(page, began);
                // The deadline ensures that resends for this page cannot make the next page late.
                let deadline = self.renewal_queue.oldest().unwrap_or(began) + 2 * age;
                for short in short {
                    self.spawn_resend(short, round, deadline).await;
                }
                Ok(())
            };
            if let Err(error) = renewed.await {
                self.progress().failed.get_or_insert(error);
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    /// Renews chunks locally and on their k nearest peers, and resends missing copies. Returns the chunks that none of
    /// them has.
    pub(super) async fn renew(&self, entries: &[ChunkRef]) -> Result<Vec<ChunkRef>, StoreError> {
        let mut renewer = self.renewer.lock().await;
        let short = self.renew_and_check(&mut renewer, entries, RenewalRound::Due).await?;
        drop(renewer);
        let resent: Vec<_> = stream::iter(short)
            .map(|short| self.resend(short))
            .buffer_unordered(CONCURRENT_RESENDS)
            .try_collect()
            .await?;
        Ok(resent.into_iter().flatten().collect())
    }

    /// Renews chunks that this add has not sent, and returns the chunks that lack copies. The other chunks are counted
    /// as if this add had sent them.
    pub(super) async fn renew_unsent(&self, entries: &[ChunkRef]) -> Result<Vec<UnderReplicatedChunk>, StoreError> {
        let since = Instant::now();
        let locate = &self.shared.locate;
        let wanted = usize::from(self.quorum);
        let mut short = self.renew_and_check(&mut *self.renewer.lock().await, entries, RenewalRound::Due).await?;
        // A chunk that lacks only its local cached copy is not resent, because that copy is not worth fetching back.
        short.retain(|short| short.copies == 0 || usize::from(short.copies) < short.peers.len().min(wanted));
        let resent: BTreeSet<_> = short.iter().map(|short| short.entry.cid).collect();
        for entry in entries.iter().filter(|entry| !resent.contains(&entry.cid)) {
            let mut holders = self.candidates_cached(&entry.key());
            holders.truncate(wanted);
            let copies = if self.is_local() { holders.contains(&locate.local()).into() } else { holders.len() as u8 };
            self.progress().tally.record_chunk(copies);
            self.queue_renewal(*entry, since).await?;
        }
        Ok(short)
    }

    /// Renews chunks locally and on their k nearest peers, and returns those with missing copies. A peer that does not
    /// reply within a quarter of the grace period is replaced by the next nearest until it does.
    async fn renew_and_check(
        &self,
        renewer: &mut Renewer,
        entries: &[ChunkRef],
        round: RenewalRound,
    ) -> Result<Vec<UnderReplicatedChunk>, StoreError> {
        let shared = &self.shared;
        let hashes: Vec<_> = entries.iter().map(|entry| entry.cid.hash).collect();
        let here = shared.references.renew(&hashes).await?;
        if here.contains(&false) {
            self.is_all_here.store(false, Ordering::Release);
        }
        let wanted = usize::from(self.quorum);
        let is_local = self.is_local();
        let late = renewer.late();
        let (timeout, mut by_peer) = (shared.grace / 4, BTreeMap::<PeerId, Vec<Multihash>>::new());
        let deadline = Instant::now() + timeout;
        let mut ranked = Vec::with_capacity(entries.len());
        let is_full = shared.store.usage().full;
        for (hash, is_here) in hashes.iter().zip(&here) {
            let mut peers = if is_local {
                Vec::new()
            } else {
                // A dead peer can delay the lookup too.
                let ranked = timeout_at(deadline, self.candidates(hash)).await;
                ranked.unwrap_or_else(|_| self.candidates_cached(&Key::from(hash)))
            };
            let known = peers.len();
            if is_full && !is_here {
                self.pass_over_self(&mut peers);
            }
            peers.retain(|peer| !late.contains(peer));
            for peer in self.awaited(&peers).into_iter().filter(|peer| *peer != shared.locate.local()) {
                by_peer.entry(peer).or_default().push(*hash);
            }
            ranked.push((peers, known));
        }
        let renewed = renewer.ask(&shared.transfer, by_peer, timeout).await;
        self.note_renewals(entries, &here, &renewed).await;
        let late = renewer.late();
        let mut progress = self.progress();
        late.iter().for_each(|peer| progress.record_failure(*peer, &TransferError::Timeout { peer: *peer }));
        let short = entries.iter().zip(here).zip(ranked).filter_map(|((entry, here), (mut peers, known))| {
            let local = shared.locate.local();
            let has = |peer: &PeerId| renewed.get(peer).is_some_and(|which| which.contains(&entry.cid.hash));
            let have: BTreeSet<PeerId> = peers.iter().copied().filter(has).collect();
            peers.retain(|peer| !late.contains(peer));
            let closest = self.awaited(&peers);
            let count = closest.iter().filter(|peer| if **peer == local { here } else { have.contains(peer) }).count();
            // The count is at most `wanted`, which is a u8.
            let copies = u8::try_from(count).unwrap_or(u8::MAX);
            if count < closest.len() || !here && (self.local_copies == LocalCopies::All && !is_full || peers.is_empty())
            {
                return Some(UnderReplicatedChunk { entry: *entry, copies, peers, have });
            }
            // The number of copies is recorded again if no peer is available to replace the overdue peers, and in the
            // final round, because holders may have left since they acknowledged.
            if count < wanted.min(known) || round == RenewalRound::Last && !is_local {
                progress.tally.record_chunk(copies);
            }
            None
        });
        Ok(short.collect())
    }

    /// Returns the peers in `ranked` whose acknowledgements the job waits for.
    fn awaited(&self, ranked: &[PeerId]) -> Vec<PeerId> {
        let mut plan = ReplicaPlan::new(self.quorum, ranked.to_vec());
        ranked.iter().filter(|peer| self.avoids(peer)).for_each(|peer| plan.put_last(peer));
        std::iter::from_fn(|| plan.poll_request()).collect()
    }

    /// Records the acknowledgements from a renewal of `entries`, so that they can be released if the add fails. `here`
    /// holds the local results and `renewed` the results from peers.
    async fn note_renewals(
        &self,
        entries: &[ChunkRef],
        here: &[bool],
        renewed: &BTreeMap<PeerId, BTreeSet<Multihash>>,
    ) {
        // A repeated chunk is recorded only once, because a peer's answer is a set and cannot show whether the chunk
        // was renewed twice.
        let mut seen = BTreeSet::new();
        for (entry, is_here) in entries.iter().zip(here) {
            if !seen.insert(entry.cid.hash) {
                continue;
            }
            if *is_here {
                self.note_promise(self.shared.locate.local(), *entry).await;
            }
            for (peer, hashes) in renewed {
                if hashes.contains(&entry.cid.hash) {
                    self.note_promise(*peer, *entry).await;
                }
            }
        }
    }

    /// Resends a chunk in its own task. If the queue is still full at `deadline`, the chunk is left for a later round.
    async fn spawn_resend(self: &Arc<Self>, short: UnderReplicatedChunk, round: RenewalRound, deadline: Instant) {
        let (mut resends, is_last) = (self.resends.subscribe(), round == RenewalRound::Last);
        let space = resends.wait_for(|resends| resends.all < MAX_QUEUED_RESENDS).map(drop);
        if is_last {
            space.await;
        } else if timeout_at(deadline, space).await.is_err() {
            return;
        }
        let awaited = usize::from(is_last && short.copies < self.options.wait.unwrap_or(self.quorum).max(1));
        self.resends.send_modify(|resends| {
            resends.all += 1;
            resends.awaited += awaited;
        });
        let state = self.clone();
        drop(self.shared.workers.task(async move {
            let aborted = state.aborted.clone();
            let resend = async {
                let _permit = state.resend_permits.acquire().await;
                state.resend(short).await
            };
            let resent = tokio::select! {
                biased;
                () = aborted.cancelled() => Ok(None),
                resent = resend => resent,
            };
            if let Some(error) =
                resent.map_or_else(Some, |lost| lost.as_ref().filter(|_| is_last).map(lost_chunk_error))
            {
                state.progress().failed.get_or_insert(error);
            }
            state.resends.send_modify(|resends| {
                resends.all -= 1;
                resends.awaited -= awaited;
            });
        }));
    }

    /// Restores a chunk's missing copies from a surviving copy. Returns its entry if none survives.
    async fn resend(&self, short: UnderReplicatedChunk) -> Result<Option<ChunkRef>, StoreError> {
        let Some(chunk) = self.find_copy(&short).await? else { return Ok(Some(short.entry)) };
        let UnderReplicatedChunk { mut peers, have, .. } = short;
        let shared = &self.shared;
        let local = shared.locate.local();
        let keeps_all = self.local_copies == LocalCopies::All;
        if keeps_all || peers.iter().take(self.quorum.into()).any(|peer| *peer == local) {
            // The chunk is also stored locally, because the local copy may have just been deleted.
            match shared.references.put(chunk.clone()).await {
                Ok(_) => {}
                // This node cannot store the chunk, so the next closest peer takes its place.
                Err(StoreError::NoSpace { .. } | StoreError::ReadOnly) if !self.is_local() => {
                    peers.retain(|peer| *peer != local)
                }
                Err(error) => return Err(error),
            }
        } else {
            peers.retain(|peer| *peer != local);
        }
        if self.is_local() {
            return Ok(None);
        }
        let mut plan = ReplicaPlan::new(self.quorum, peers);
        self.distribute(&mut plan, &chunk, &have, true, |_| {}).await;
        self.progress().tally.record_chunk(plan.copies());
        Ok(None)
    }

    /// Reads a chunk from the local store, or else from a peer that renewed it.
    pub(super) async fn find_copy(&self, short: &UnderReplicatedChunk) -> Result<Option<Chunk>, StoreError> {
        if let Some(chunk) = self.shared.store.get(&short.entry.cid.hash).await? {
            return Ok(Some(chunk));
        }
        for peer in &short.have {
            if let Ok(Some(chunk)) = self.shared.transfer.fetch(*peer, short.entry.cid).await {
                return Ok(Some(chunk));
            }
        }
        Ok(None)
    }
}

fn lost_chunk_error(entry: &ChunkRef) -> StoreError {
    let source = io::Error::new(io::ErrorKind::NotFound, "no machine has it any more");
    StoreError::Io { doing: format!("renewing chunk {}", entry.cid), source: Arc::new(source) }
}

#[cfg(test)]
mod tests;
