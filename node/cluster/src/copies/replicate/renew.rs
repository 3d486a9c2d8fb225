//! Renewals: a long add asks holders to keep its chunks, and resends lost copies.
//!
//! An add's chunks are unreferenced until it is published, so they expire one grace period after their last
//! acknowledgement. Chunks acknowledged over a quarter of the grace period ago are therefore renewed locally and on
//! their current replica set, periodically and once more at the end. A short add renews nothing.
//!
//! A peer that does not reply within another quarter is ignored until it does, and its chunks are resent to the next
//! nearest peer in the background. Half of the grace period remains as a margin.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::poll_fn,
    io,
    ops::ControlFlow,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use p2p_node_store::StoreError;
use p2p_protocol::{
    Chunk, ChunkRef, Key, Multihash, PeerId,
    replicate::{ReplicaPlan, max_candidates},
};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{TransferError, TransferService, job::ReplicationJobState};

/// Concurrent resends per add: at most 16 MiB.
pub(super) const CONCURRENT_RESENDS: usize = 8;
/// Maximum queued resends per add. Each task takes a few KiB.
const MAX_QUEUED_RESENDS: usize = 2048;

/// Sends renewals, one request per peer at a time. A peer with an overdue reply is neither awaited nor counted.
#[derive(Default)]
pub(super) struct Renewer {
    /// Overdue requests, at most one per peer.
    late: BTreeMap<PeerId, BoxFuture<'static, ()>>,
}

impl fmt::Debug for Renewer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewer").field("late", &self.late.keys()).finish()
    }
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
        while !requests.is_empty() {
            let next = poll_fn(|context| {
                let done = requests.iter_mut().find_map(|(peer, request)| match request.poll_unpin(context) {
                    Poll::Ready(hashes) => Some((*peer, hashes)),
                    Poll::Pending => None,
                });
                done.map_or(Poll::Pending, Poll::Ready)
            });
            let Ok((peer, hashes)) = timeout_at(deadline, next).await else { break };
            requests.remove(&peer);
            renewed.insert(peer, hashes);
        }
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
    /// Number of copies within the replica set.
    copies: u8,
    /// The current replica set followed by its fallbacks, nearest first.
    peers: Vec<PeerId>,
    have: BTreeSet<PeerId>,
}

impl ReplicationJobState {
    /// Renews chunks as they become due, until the add ends.
    pub(super) async fn run_renewals(self: Arc<Self>) {
        let ended = self.ended.clone();
        tokio::select! {
            () = ended.cancelled() => {}
            () = self.renewal_loop() => {}
        }
    }

    async fn renewal_loop(self: &Arc<Self>) {
        let age = self.shared.grace / 4;
        loop {
            let oldest = self.renewal_queue.oldest().unwrap_or_else(Instant::now);
            sleep_until(oldest + age).await;
            if self.renew_due().await.is_break() {
                return;
            }
        }
    }

    /// Renews all due chunks once, then waits for the resends that the add depends on.
    pub(super) async fn renew_before_finish(self: &Arc<Self>) {
        // Chunks that become due meanwhile need no further round: peers have three quarters of the grace period to
        // index the publication.
        let _ = self.renew_due().await;
        // The job owns the sender, so this cannot fail.
        let _ = self.resends.subscribe().wait_for(|resends| resends.awaited == 0).await;
    }

    /// Renews each due page once. Resends run in separate tasks, because they can be slow and must not delay renewals.
    async fn renew_due(self: &Arc<Self>) -> ControlFlow<()> {
        let age = self.shared.grace / 4;
        let mut renewer = self.renewer.lock().await;
        // The round ends even if its pages become due again, because another caller may be waiting for the lock.
        let began = Instant::now();
        loop {
            if self.renewal_queue.oldest().is_none_or(|oldest| oldest >= began) {
                return ControlFlow::Continue(());
            }
            let due = match self.renewal_queue.take_due(age).await {
                Ok(None) => return ControlFlow::Continue(()),
                Ok(Some(due)) => Ok(due),
                Err(source) => {
                    Err(StoreError::Io { doing: "reading the list of sent chunks".into(), source: Arc::new(source) })
                }
            };
            let renewed = async {
                let (page, entries) = due?;
                let began = Instant::now();
                let short = self.renew_and_check(&mut renewer, &entries).await?;
                self.renewal_queue.requeue(page, began);
                // The deadline ensures that resends for this page cannot make the next page late.
                let deadline = self.renewal_queue.oldest().unwrap_or(began) + 2 * age;
                for short in short {
                    self.spawn_resend(short, deadline).await;
                }
                Ok(())
            };
            if let Err(error) = renewed.await {
                self.progress().failed.get_or_insert(error);
                return ControlFlow::Break(());
            }
        }
    }

    /// Renews chunks locally and on their k nearest peers, and resends missing copies. Returns the chunks that none of
    /// them has.
    pub(super) async fn renew(&self, entries: &[ChunkRef]) -> Result<Vec<ChunkRef>, StoreError> {
        let mut renewer = self.renewer.lock().await;
        let short = self.renew_and_check(&mut renewer, entries).await?;
        drop(renewer);
        let resent: Vec<_> = stream::iter(short)
            .map(|short| self.resend(short))
            .buffer_unordered(CONCURRENT_RESENDS)
            .try_collect()
            .await?;
        Ok(resent.into_iter().flatten().collect())
    }

    /// Renews chunks that this add has not sent, and returns those with missing copies. The others count as sent.
    pub(super) async fn renew_unsent(&self, entries: &[ChunkRef]) -> Result<Vec<UnderReplicatedChunk>, StoreError> {
        let (since, locate, wanted) = (Instant::now(), &self.shared.locate, usize::from(self.options.wanted));
        let mut short = self.renew_and_check(&mut *self.renewer.lock().await, entries).await?;
        // A cached copy that was evicted here is not worth fetching back.
        short.retain(|short| short.copies == 0 || usize::from(short.copies) < short.peers.len().min(wanted));
        let resent: BTreeSet<_> = short.iter().map(|short| short.entry.cid).collect();
        for entry in entries.iter().filter(|entry| !resent.contains(&entry.cid)) {
            let holders = locate.ranked_cached(&entry.key(), wanted);
            let copies =
                if self.options.local { holders.contains(&locate.local()).into() } else { holders.len() as u8 };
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
    ) -> Result<Vec<UnderReplicatedChunk>, StoreError> {
        let shared = &self.shared;
        let hashes: Vec<_> = entries.iter().map(|entry| entry.cid.hash).collect();
        let here = shared.references.renew(&hashes).await?;
        let wanted = usize::from(self.options.wanted);
        let late = renewer.late();
        let (timeout, mut by_peer) = (shared.grace / 4, BTreeMap::<PeerId, Vec<Multihash>>::new());
        let deadline = Instant::now() + timeout;
        let mut ranked = Vec::with_capacity(entries.len());
        for hash in &hashes {
            let mut peers = if self.options.local {
                Vec::new()
            } else {
                let limit = max_candidates(self.options.wanted);
                // A dead peer can delay the lookup too.
                let ranked = timeout_at(deadline, shared.locate.ranked(hash, limit)).await;
                ranked.unwrap_or_else(|_| shared.locate.ranked_cached(&Key::from(hash), limit))
            };
            let known = peers.len();
            peers.retain(|peer| !late.contains(peer));
            for peer in peers.iter().take(wanted).filter(|peer| **peer != shared.locate.local()) {
                by_peer.entry(*peer).or_default().push(*hash);
            }
            ranked.push((peers, known));
        }
        let renewed = renewer.ask(&shared.transfer, by_peer, timeout).await;
        let late = renewer.late();
        let mut progress = self.progress();
        late.iter()
            .for_each(|peer| progress.tally.record_failure(*peer, TransferError::Timeout { peer: *peer }.to_string()));
        let short = entries.iter().zip(here).zip(ranked).filter_map(|((entry, here), (mut peers, known))| {
            let local = shared.locate.local();
            let has = |peer: &PeerId| renewed.get(peer).is_some_and(|which| which.contains(&entry.cid.hash));
            let have: BTreeSet<PeerId> = peers.iter().copied().filter(has).collect();
            peers.retain(|peer| !late.contains(peer));
            let closest = peers.iter().take(wanted);
            let count = closest.clone().filter(|peer| if **peer == local { here } else { have.contains(peer) }).count();
            // The count is at most `wanted`, which is a u8.
            let copies = u8::try_from(count).unwrap_or(u8::MAX);
            if count < closest.len() || !here && (self.keeps_all || known == 0) {
                return Some(UnderReplicatedChunk { entry: *entry, copies, peers, have });
            }
            if count < wanted.min(known) {
                // No peer is available to replace the overdue peers.
                progress.tally.record_chunk(copies);
            }
            None
        });
        Ok(short.collect())
    }

    /// Resends a chunk in its own task. If the queue is still full at `deadline`, the chunk is left for a later round.
    async fn spawn_resend(self: &Arc<Self>, short: UnderReplicatedChunk, deadline: Instant) {
        let mut resends = self.resends.subscribe();
        if timeout_at(deadline, resends.wait_for(|resends| resends.all < MAX_QUEUED_RESENDS)).await.is_err() {
            self.progress().tally.record_chunk(short.copies);
            return;
        }
        let awaited = usize::from(short.copies < self.options.wait.unwrap_or(self.options.wanted));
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
            if let Some(error) = resent.map_or_else(Some, |lost| lost.as_ref().map(lost_chunk_error)) {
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
        if self.keeps_all || peers.iter().take(self.options.wanted.into()).any(|peer| *peer == local) {
            // The local copy may also have just been deleted.
            match shared.references.put(chunk.clone()).await {
                Ok(_) => {}
                // The next nearest peer takes the copy.
                Err(StoreError::NoSpace { .. } | StoreError::ReadOnly) if !self.keeps_all => {
                    peers.retain(|peer| *peer != local)
                }
                Err(error) => return Err(error),
            }
        } else {
            peers.retain(|peer| *peer != local);
        }
        if self.options.local {
            return Ok(None);
        }
        let mut plan = ReplicaPlan::new(self.options.wanted, peers);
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
