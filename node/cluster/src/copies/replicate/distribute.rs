//! Sends one chunk to its k closest peers in parallel, and substitutes the next closest peer for each that refuses,
//! stays silent or is slow.
//!
//! Each silent peer delays an add by 2 to 3 s, as does a frozen machine that has not been detected yet. Substitutes are
//! tried among the k + 12 closest peers, and beyond them only if one of those is full. If too few peers accept the
//! chunk, the add exits with code 5.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use futures::{StreamExt as _, future::OptionFuture, stream::FuturesUnordered};
use p2p_protocol::{
    Chunk, PeerId,
    replicate::{QUICK_COPIES, ReplicaPlan},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{HEDGE_DELAY, job::ReplicationJobState, slow::patience_ends};
use crate::copies::transfer::TransferError;

impl ReplicationJobState {
    /// Returns whether the job may skip slow peers and leave their copies to repair.
    pub(super) fn leaves_slow(&self) -> bool {
        self.options.leaves_slow && self.quorum > QUICK_COPIES
    }

    /// Returns whether the job skips `peer` where possible, because the peer is currently slow.
    pub(super) fn avoids(&self, peer: &PeerId) -> bool {
        self.leaves_slow() && self.shared.slow.contains(peer)
    }

    /// Runs an `upload` of `bytes` bytes to `peer`. If the job may skip slow peers, the upload first waits for capacity
    /// in the peer's send window, and is abandoned with `None` once the peer is marked as slow.
    pub(super) async fn unless_slow<T>(
        &self,
        peer: PeerId,
        bytes: usize,
        upload: impl Future<Output = T>,
    ) -> Option<T> {
        if !self.leaves_slow() {
            return Some(upload.await);
        }
        let paced = async {
            let share = self.windows.admit(peer, bytes).await;
            let outcome = upload.await;
            share.acknowledge();
            outcome
        };
        tokio::select! {
            biased;
            () = self.shared.slow.wait_for(peer) => {
                self.windows.reset(&peer);
                None
            }
            outcome = paced => Some(outcome),
        }
    }

    /// Sends a chunk to the peers that `plan` selects, skipping those in `have`. If `may_exist` is set, even a small
    /// chunk is offered before its bytes are sent. Calls `on_step` after each step of the plan.
    pub(super) async fn distribute(
        &self,
        plan: &mut ReplicaPlan,
        chunk: &Chunk,
        have: &BTreeSet<PeerId>,
        may_exist: bool,
        mut on_step: impl FnMut(&ReplicaPlan),
    ) {
        let (shared, local) = (&self.shared, self.shared.locate.local());
        let (mut uploads, mut idle_timers) = (FuturesUnordered::new(), FuturesUnordered::new());
        // Slow peers are moved to the end of the plan. If the plan still reaches such a peer, its copy is needed, so
        // the upload is not abandoned however slow it is.
        let mut last_resorts = plan.candidates().to_vec();
        last_resorts.retain(|peer| self.avoids(peer) && !have.contains(peer));
        last_resorts.iter().for_each(|peer| plan.put_last(peer));
        let began = Instant::now();
        let mut patience = None;
        loop {
            let mut asked = Vec::new();
            while let Some(peer) = plan.poll_request() {
                if peer == local || have.contains(&peer) {
                    plan.on_stored(&peer);
                } else {
                    asked.push(peer);
                }
            }
            for (peer, position) in shared.build_chain(asked) {
                let (chunk, (timeout_tx, timeout_rx)) = (chunk.clone(), watch::channel(Some(HEDGE_DELAY)));
                let is_needed = last_resorts.contains(&peer);
                uploads.push(async move {
                    let entry = chunk.to_ref();
                    let bytes = chunk.payload().len();
                    let upload = shared.store_on_peer(peer, (chunk, may_exist), position, timeout_tx);
                    // The rarely used branch is boxed, so that each chunk's future reserves memory for only one upload
                    // future.
                    let answer = match self.leaves_slow() && !is_needed {
                        true => Box::pin(self.unless_slow(peer, bytes, upload)).await,
                        false => Some(upload.await),
                    };
                    if let Some(Ok(())) = answer {
                        self.note_promise(peer, entry).await;
                    }
                    (peer, answer)
                });
                idle_timers.push(async move {
                    shared.wait_until_idle(peer, Duration::MAX, timeout_rx).await;
                    peer
                });
            }
            on_step(plan);
            if plan.is_finished() {
                break;
            }
            if self.leaves_slow() && plan.copies() >= QUICK_COPIES && patience.is_none() {
                patience = Some(patience_ends(began));
            }
            let (peer, answer) = tokio::select! {
                biased;
                Some(answered) = uploads.next() => answered,
                Some(()) = OptionFuture::from(patience.map(sleep_until)) => {
                    plan.awaited_peers().iter().for_each(|peer| shared.slow.insert(*peer));
                    patience = None;
                    continue;
                }
                Some(peer) = idle_timers.next() => {
                    plan.on_overdue(&peer);
                    continue;
                }
                else => break,
            };
            match answer {
                Some(Ok(())) => {
                    plan.on_stored(&peer);
                    self.copies.fetch_add(1, Ordering::Relaxed);
                }
                Some(Err(error)) => {
                    plan.on_refused(&peer);
                    self.progress().record_failure(peer, &error);
                }
                None => {
                    plan.put_last(&peer);
                    last_resorts.push(peer);
                }
            }
        }
        // Peers that are still overdue are put in backoff. Other peers answered in the meantime, so the fault is not in
        // this node's connection.
        for peer in plan.overdue_peers() {
            let error = TransferError::Timeout { peer: *peer };
            shared.start_backoff(*peer, &error);
            self.progress().record_failure(*peer, &error);
        }
    }
}
