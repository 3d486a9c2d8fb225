//! Sends one chunk to the peers of its plan, and asks others in place of those that refuse, are silent or are slow.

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
    /// Returns whether the job leaves the copies of slow peers to repair.
    pub(super) fn leaves_slow(&self) -> bool {
        self.options.leaves_slow && self.options.wanted > QUICK_COPIES
    }

    /// Returns whether the job does without `peer` where it can.
    pub(super) fn avoids(&self, peer: &PeerId) -> bool {
        self.leaves_slow() && self.shared.slow.contains(peer)
    }

    /// Runs an `upload` of so many `bytes`. If the job leaves slow peers, it waits for room in the peer's window, and
    /// gives up with `None` once the peer is slow.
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

    /// Sends a chunk to the peers of `plan`, skipping those in `have`. If it `may_exist` there, it is offered
    /// first, however small it is. Calls `on_step` after each step.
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
        // A peer that is asked after all others is needed, however slow it is.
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
                    // Boxed, so that the future of each chunk of an add has room for only one upload.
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
        // Other peers answered meanwhile, so the fault is not in this node's connection.
        for peer in plan.overdue_peers() {
            let error = TransferError::Timeout { peer: *peer };
            shared.start_backoff(*peer, &error);
            self.progress().record_failure(*peer, &error);
        }
    }
}
