//! Chooses the peers that store a new chunk and counts their acknowledgements.
//!
//! A [`ReplicaPlan`] covers one chunk: among its [candidates](crate::placement::candidates), it asks the k peers
//! nearest to the chunk's key, and then the next nearest for each refusal or timeout. A [`ReplicaTally`] covers all
//! chunks of one `add` operation. Both count only acknowledged copies.

use libp2p_identity::PeerId;

/// Number of acknowledged copies that is enough for a background save to stop waiting for a slow peer.
pub const QUICK_COPIES: u8 = 2;

/// Tracks the requested and acknowledged copies of one chunk.
#[derive(Clone, Debug)]
pub struct ReplicaPlan {
    wanted: usize,
    /// Candidates, nearest first.
    ranked: Vec<PeerId>,
    /// Index of the first peer in `ranked` not yet asked.
    next: usize,
    in_flight: Vec<PeerId>,
    /// Peers whose response is overdue. Another peer is asked in place of each, but a late acknowledgement still
    /// counts.
    overdue: Vec<PeerId>,
    holders: Vec<PeerId>,
}

impl ReplicaPlan {
    /// Creates a plan for `wanted` copies (at least 1). `ranked` holds distinct storing peers, nearest first, including
    /// this node if it stores.
    pub fn new(wanted: u8, ranked: Vec<PeerId>) -> Self {
        let wanted = usize::from(wanted.max(1));
        Self { wanted, ranked, next: 0, in_flight: Vec::new(), overdue: Vec::new(), holders: Vec::new() }
    }

    /// Moves a slow `peer` to the end of the candidates, and forgets any outstanding request to it. If the peer was to
    /// hold a copy, the plan settles for one copy fewer, but not for fewer than [`QUICK_COPIES`]; background repair
    /// creates the missing copy later. Does nothing if the peer has already answered.
    pub fn put_last(&mut self, peer: &PeerId) {
        let Some(rank) = self.ranked.iter().position(|other| other == peer) else { return };
        let is_due = if rank < self.next {
            if !self.take_request(peer) {
                return;
            }
            self.next -= 1;
            true
        } else {
            rank - self.next + self.holders.len() + self.in_flight.len() < self.wanted
        };
        if is_due && self.wanted > QUICK_COPIES.into() {
            self.wanted = (self.wanted.min(self.ranked.len()) - 1).max(QUICK_COPIES.into());
        }
        self.ranked[rank..].rotate_left(1);
    }

    /// Returns the candidates, in the order in which they are asked.
    pub fn candidates(&self) -> &[PeerId] {
        &self.ranked
    }

    /// Returns the peers whose response is awaited.
    pub fn awaited_peers(&self) -> &[PeerId] {
        &self.in_flight
    }

    /// Returns the next peer to ask, which may be this node. Returns `None` if enough requests were sent or no
    /// candidate remains.
    pub fn poll_request(&mut self) -> Option<PeerId> {
        if self.holders.len() + self.in_flight.len() >= self.wanted {
            return None;
        }
        let peer = *self.ranked.get(self.next)?;
        self.next += 1;
        self.in_flight.push(peer);
        Some(peer)
    }

    /// Records an acknowledgement. Ignored unless a request to `peer` is outstanding.
    pub fn on_stored(&mut self, peer: &PeerId) {
        if self.take_request(peer) {
            self.holders.push(*peer);
        }
    }

    /// Marks the request to `peer` as overdue, so that another peer is asked too.
    pub fn on_overdue(&mut self, peer: &PeerId) {
        if let Some(at) = self.in_flight.iter().position(|asked| asked == peer) {
            self.overdue.push(self.in_flight.swap_remove(at));
        }
    }

    /// Returns the peers whose response is overdue.
    pub fn overdue_peers(&self) -> &[PeerId] {
        &self.overdue
    }

    /// Records that `peer` refused, failed or never responded.
    pub fn on_refused(&mut self, peer: &PeerId) {
        self.take_request(peer);
    }

    fn take_request(&mut self, peer: &PeerId) -> bool {
        for open in [&mut self.in_flight, &mut self.overdue] {
            if let Some(at) = open.iter().position(|asked| asked == peer) {
                open.swap_remove(at);
                return true;
            }
        }
        false
    }

    /// Returns whether the plan is complete or out of candidates, with no request in flight. A complete plan does not
    /// wait for overdue peers.
    pub fn is_finished(&self) -> bool {
        let all_asked = self.next >= self.ranked.len() && self.overdue.is_empty();
        self.in_flight.is_empty() && (self.is_complete() || all_asked)
    }

    /// Returns whether all wanted copies are acknowledged.
    pub fn is_complete(&self) -> bool {
        self.holders.len() >= self.wanted
    }

    /// Returns the peers that acknowledged a copy.
    pub fn holders(&self) -> &[PeerId] {
        &self.holders
    }

    /// Returns the number of acknowledged copies.
    pub fn copies(&self) -> u8 {
        // Late acknowledgements can exceed `wanted`, so the conversion saturates.
        u8::try_from(self.holders.len()).unwrap_or(u8::MAX)
    }
}

/// Maximum number of failed peers in a report.
pub const MAX_FAILURES: usize = 16;

/// Summarises the replication of all chunks of one `add` operation: the lowest copy count, and the peers that failed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplicaTally {
    min: Option<u8>,
    failures: Vec<(PeerId, String)>,
}

impl ReplicaTally {
    /// Records a chunk's number of acknowledged copies.
    pub fn record_chunk(&mut self, copies: u8) {
        self.min = Some(self.min.map_or(copies, |min| min.min(copies)));
    }

    /// Records that `peer` did not store a copy. Only its first reason is kept.
    pub fn record_failure(&mut self, peer: PeerId, reason: impl Into<String>) {
        if self.failures.len() < MAX_FAILURES && self.failures.iter().all(|(known, _)| *known != peer) {
            self.failures.push((peer, reason.into()));
        }
    }

    /// Returns the lowest copy count of any chunk, or `None` if no chunk was recorded.
    pub fn min_copies(&self) -> Option<u8> {
        self.min
    }

    /// Returns the failed peers and their reasons.
    pub fn failures(&self) -> &[(PeerId, String)] {
        &self.failures
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use libp2p_identity::Keypair;
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn peer(n: u8) -> PeerId {
        // Any 32 bytes are an ed25519 secret key.
        Keypair::ed25519_from_bytes([n; 32]).expect("32 bytes").public().to_peer_id()
    }

    #[test]
    fn refusals_fall_back_to_at_most_twelve_more_peers() {
        let ranking = crate::ranking::Ranking::new((0..20).map(|number| peer(number).into()));
        let ranked = crate::placement::candidates(&ranking, &(&peer(0)).into(), 3, false, |_| {
            crate::replication::PeerFlags::default()
        });
        let mut plan = ReplicaPlan::new(3, ranked.clone());
        let mut asked = Vec::new();
        while let Some(peer) = plan.poll_request() {
            asked.push(peer);
        }
        assert_eq!(asked, ranked[..3]);
        plan.on_stored(&ranked[0]);
        plan.on_refused(&ranked[1]);
        assert_eq!(plan.poll_request(), Some(ranked[3]));
        plan.on_refused(&ranked[2]);
        plan.on_refused(&ranked[3]);
        while let Some(peer) = plan.poll_request() {
            plan.on_refused(&peer);
            asked.push(peer);
        }
        assert!(plan.is_finished() && !plan.is_complete());
        assert_eq!((plan.copies(), plan.holders()), (1, &ranked[..1]));
        assert_eq!(asked.len(), 3 + 11, "with the one above, fifteen in all");
    }

    #[test]
    fn tally_keeps_minimum_copies_and_sixteen_failures() {
        let mut tally = ReplicaTally::default();
        assert_eq!(tally.min_copies(), None);
        [3, 1, 2].into_iter().for_each(|copies| tally.record_chunk(copies));
        assert_eq!(tally.min_copies(), Some(1));
        for n in 0..40 {
            tally.record_failure(peer(n / 2), format!("{n}"));
        }
        assert_eq!(tally.failures().len(), MAX_FAILURES);
        assert_eq!(tally.failures()[0].1, "0");
    }

    #[test]
    fn overdue_peer_is_substituted_and_awaited_only_if_needed() {
        let ranked: Vec<PeerId> = (0..3).map(peer).collect();
        let mut plan = ReplicaPlan::new(2, ranked.clone());
        assert_eq!(
            [plan.poll_request(), plan.poll_request(), plan.poll_request()],
            [Some(ranked[0]), Some(ranked[1]), None]
        );
        plan.on_overdue(&ranked[0]);
        assert_eq!(plan.poll_request(), Some(ranked[2]));
        plan.on_stored(&ranked[1]);
        assert!(!plan.is_finished());
        let mut without = plan.clone();
        without.on_stored(&ranked[2]);
        assert!(without.is_finished() && without.is_complete());
        assert_eq!(without.overdue_peers(), &ranked[..1]);
        // The substitute refuses, so the overdue peer is needed after all.
        plan.on_refused(&ranked[2]);
        assert!(!plan.is_finished() && !plan.is_complete());
        plan.on_stored(&ranked[0]);
        assert!(plan.is_finished() && plan.is_complete());
        assert_eq!((plan.copies(), plan.overdue_peers()), (2, &[][..]));
    }

    #[test]
    fn slow_peer_is_left_to_repair_or_replaced_or_waited_for() {
        let peers: Vec<_> = (0..5).map(|_| PeerId::random()).collect();
        let holders = |count: usize, slow: &[usize], is_known: bool| {
            let mut plan = ReplicaPlan::new(3, peers[..count].to_vec());
            while !is_known && plan.poll_request().is_some() {}
            slow.iter().for_each(|at| plan.put_last(&peers[*at]));
            while let Some(peer) = plan.awaited_peers().first().copied().or_else(|| plan.poll_request()) {
                plan.on_stored(&peer);
            }
            assert!(plan.is_finished());
            (0..count).filter(|at| plan.holders().contains(&peers[*at])).collect::<Vec<_>>()
        };
        for is_known in [false, true] {
            assert_eq!(holders(5, &[1], is_known), [0, 2]);
            assert_eq!(holders(5, &[4], is_known), [0, 1, 2]);
            assert_eq!(holders(5, &[0, 1], is_known), [2, 3]);
            assert_eq!(holders(2, &[0], is_known), [0, 1]);
        }
    }

    proptest! {
        /// For any responses in any order, the plan ends, asks at most k + 12 peers once each, nearest first, counts
        /// exactly the acknowledgements, and is incomplete only if it ran out of candidates.
        #[test]
        fn plan_invariants_hold(count in 0..25_u8, wanted in 1..=16_u8, answers in vec((any::<prop::sample::Index>(), any::<bool>(), any::<bool>()), 60)) {
            let ranked: Vec<PeerId> = (0..count).map(peer).collect();
            let stranger = peer(200);
            let mut plan = ReplicaPlan::new(wanted, ranked.clone());
            let (mut open, mut asked, mut acknowledged) = (Vec::new(), Vec::new(), HashSet::new());
            for (which, keeps, noise) in answers {
                while let Some(peer) = plan.poll_request() {
                    open.push(peer);
                    asked.push(peer);
                }
                prop_assert!(acknowledged.len() + open.len() <= usize::from(wanted));
                if noise {
                    plan.on_stored(&stranger);
                    ranked.iter().filter(|peer| !open.contains(peer)).for_each(|peer| plan.on_stored(peer));
                }
                if open.is_empty() {
                    break;
                }
                let peer = open.swap_remove(which.index(open.len()));
                if keeps { plan.on_stored(&peer); acknowledged.insert(peer); } else { plan.on_refused(&peer); }
                prop_assert_eq!(plan.holders().iter().copied().collect::<HashSet<_>>(), acknowledged.clone());
            }
            prop_assert!(open.is_empty() && plan.is_finished());
            prop_assert_eq!(&asked[..], &ranked[..asked.len()]);
            if !plan.is_complete() {
                prop_assert_eq!(asked.len(), ranked.len());
            }
            prop_assert_eq!(usize::from(plan.copies()), acknowledged.len());
        }
    }
}
