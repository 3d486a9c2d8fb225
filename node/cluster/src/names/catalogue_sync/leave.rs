//! Removes departing machines from the quorums. When this node leaves, it first hands its catalogue over to the
//! remaining members. [`p2p_protocol::fresh`] explains why.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream};
use libp2p::PeerId;
use p2p_node_store::StoreError;
use p2p_protocol::fresh::WriteQuorum;
use tokio::time::{Instant, sleep};

use super::{CatalogueSyncService, capable_peers, fresh::MemberStore, refused::RefusalCache};

/// How long a drain waits for connected members whose acknowledgements do not count yet, because they have just joined
/// or are draining too.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const CONCURRENT_DELIVERIES: usize = 32;

/// While this guard exists, this node's responses and acknowledgements do not count towards any quorum.
pub(crate) struct LeavingGuard(Arc<MemberStore>);

impl Drop for LeavingGuard {
    fn drop(&mut self) {
        self.0.members().set_leaving(false);
    }
}

impl CatalogueSyncService {
    /// Commits the whole catalogue to a write quorum of the remaining members. On failure, returns the members that
    /// have not acknowledged it.
    pub(crate) async fn hand_over_catalogue(&self) -> Result<LeavingGuard, BTreeSet<PeerId>> {
        let deadline = Instant::now() + HAND_OVER_TIMEOUT;
        loop {
            match self.try_hand_over().await {
                Err(awaited) if Instant::now() < deadline && awaited.iter().any(|peer| self.is_capable(peer)) => {
                    // The random delay lets machines that drain simultaneously take turns: while one pauses, it counts
                    // in the others' quorums.
                    sleep(RETRY_DELAY.mul_f64(rand::random_range(0.5..1.5))).await;
                }
                outcome => return outcome,
            }
        }
    }

    fn is_capable(&self, peer: &PeerId) -> bool {
        capable_peers(&self.network.peers().borrow(), &self.protocol).iter().any(|(other, _)| other == peer)
    }

    async fn try_hand_over(&self) -> Result<LeavingGuard, BTreeSet<PeerId>> {
        self.learn_members().await;
        self.member_store.members().set_leaving(true);
        let guard = LeavingGuard(self.member_store.clone());
        let mut quorum = WriteQuorum::default();
        let mut awaited = BTreeSet::from_iter(self.members());
        for peer in self.members().into_iter().filter(|peer| self.is_capable(peer)) {
            // An empty refusal cache is used, so that publications which the peer refused earlier are offered again.
            let refused = RefusalCache::new();
            let session = self.run_session(peer, &refused);
            // The peer is queried after the sync. If it still counts as a member then, any later drain of that peer
            // will hand these publications on.
            if session.await.is_ok_and(|summary| !summary.was_refused)
                && self.query(peer, None).await.is_ok_and(|response| response.complete && response.stores)
            {
                quorum.on_ack(peer, true);
                awaited.remove(&peer);
            }
            if quorum.missing_to_leave(&self.member_store.members()) == 0 {
                return Ok(guard);
            }
        }
        if awaited.is_empty() {
            // The members have changed meanwhile, or none is known yet.
            awaited.extend(self.ledger.member_list.lock().dialled());
        }
        Err(awaited)
    }

    /// Makes this node report that it stores nothing, which takes it out of the quorums.
    pub(crate) fn leave_quorums(&self) {
        self.member_store.members().leave();
    }

    /// Makes this node a quorum member again. Its responses do not count until it has been introduced to enough peers.
    pub(crate) async fn rejoin_quorums(&self) -> Result<(), StoreError> {
        self.member_store.rejoin().await
    }

    /// Sends `peers` the membership notes about `machines`, and this node's member list. A peer that misses the notes
    /// receives them in a catalogue sync.
    pub(crate) async fn deliver_notes(&self, machines: &BTreeSet<PeerId>, peers: Vec<PeerId>) {
        let mut notes = Vec::from_iter(self.ledger.member_list.lock().notes().cloned());
        notes.retain(|signed| machines.contains(&signed.note().machine));
        let notes = &notes;
        let deliver = |peer| async move {
            for note in notes {
                if self.push_to(peer, note.bytes().clone(), false).await.is_err() {
                    break;
                }
            }
            let _told_at_the_next_connection = self.query(peer, None).await;
        };
        stream::iter(peers).for_each_concurrent(CONCURRENT_DELIVERIES, deliver).await;
    }

    /// Removes departed machines from the quorums, and readmits machines that have returned.
    pub(crate) async fn follow_member_list(&self) -> Result<(), StoreError> {
        let retired = self.ledger.member_list.lock().retired();
        let known = BTreeSet::from_iter(self.ledger.member_list.current().entries().map(|(peer, _)| *peer));
        self.member_store.members().retain_light(|peer| known.contains(peer));
        if *self.member_store.members().retired() == retired {
            return Ok(());
        }
        // Connected storing peers are queried before any member is removed, because a departure note may have come from
        // a successor that is not yet a quorum member here.
        for (peer, _) in self.connected_strangers() {
            let _it_counts_in_reads_until_it_answers = self.query(peer, None).await;
        }
        self.member_store.retire(retired).await
    }

    /// Returns up to three connected storing peers that are not quorum members yet.
    fn connected_strangers(&self) -> Vec<(PeerId, u64)> {
        let mut peers = capable_peers(&self.network.peers().borrow(), &self.protocol);
        peers.retain(|(peer, _)| self.member_store.members().get(peer).is_none());
        peers.retain(|(peer, _)| self.ledger.member_list.lock().stores(peer));
        peers.truncate(3);
        peers
    }
}
