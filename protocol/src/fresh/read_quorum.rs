//! Tracks one quorum read (a *fresh read*) of a name: which peers to query, and whether enough of them have answered.

use std::collections::{BTreeMap, BTreeSet};

use libp2p_identity::PeerId;

use super::{MAX_MEMBERS, QuorumMembers, read_quorum};
use crate::wire::fresh_read::FreshResponse;

/// Maximum queries per peer. A query is repeated only after another response reveals new members.
const MAX_QUERIES: u8 = 4;

/// The status of a fresh read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QuorumStatus {
    /// Responses are outstanding.
    Pending,
    /// Enough peers have answered, so the received versions include every write committed before the read began.
    Fresh,
    /// Too few members answered.
    NoQuorum {
        /// Number of responses that count towards the quorum.
        answered: usize,
        /// Number of responses required.
        needed: usize,
        /// Peers that did not respond, or whose response does not count towards the quorum, in ascending order.
        silent: Vec<PeerId>,
    },
}

/// The state machine of one fresh read. It consumes responses and yields a [`QuorumStatus`].
#[derive(Debug)]
pub struct ReadQuorum {
    local: PeerId,
    publisher: Option<PeerId>,
    members: BTreeSet<PeerId>,
    /// Connected peers that have not reported whether they store. They count as members until they do.
    unknown: BTreeSet<PeerId>,
    /// Peers that store no chunks and so are not members, even if a responder still reports them as members.
    light: BTreeSet<PeerId>,
    query_counts: BTreeMap<PeerId, u8>,
    /// Peers whose response is outstanding.
    in_flight: BTreeSet<PeerId>,
    /// The members that reported being complete (eligible for quorums), each with the number of members that it knew at
    /// the time, including itself.
    complete: BTreeMap<PeerId, usize>,
    /// Whether the publisher has answered and has all its own publications.
    vouched: bool,
}

impl ReadQuorum {
    /// Starts a read of the name of `publisher`, or of any publisher for `None`. `connected` are the peers that can be
    /// queried at once.
    pub fn new(
        publisher: Option<PeerId>,
        members: &QuorumMembers,
        connected: impl IntoIterator<Item = PeerId>,
    ) -> Self {
        let local = members.local();
        let mut known: BTreeSet<PeerId> = members.others().collect();
        let unknown = connected.into_iter().filter(|peer| *peer != local && !known.contains(peer)).collect();
        if members.stores() {
            known.insert(local);
        }
        Self {
            local,
            publisher,
            members: known,
            unknown,
            light: members.light().collect(),
            query_counts: BTreeMap::new(),
            in_flight: BTreeSet::new(),
            complete: BTreeMap::new(),
            vouched: false,
        }
    }

    /// Returns the peers to query now, publisher first. A peer is returned again if new members were found after its
    /// response, because its completeness depends on them.
    pub fn next_queries(&mut self) -> Vec<PeerId> {
        let all = self.publisher.iter().chain(&self.members).chain(&self.unknown);
        let mut next: Vec<PeerId> = Vec::new();
        for peer in all.filter(|peer| **peer != self.local && !self.in_flight.contains(*peer)) {
            let times = self.query_counts.get(peer).copied().unwrap_or(0);
            let outdated = self.complete.get(peer).is_some_and(|counted| *counted < self.members.len());
            if (times == 0 || (outdated && times < MAX_QUERIES)) && !next.contains(peer) {
                next.push(*peer);
            }
        }
        for peer in &next {
            *self.query_counts.entry(*peer).or_default() += 1;
            self.in_flight.insert(*peer);
        }
        next
    }

    /// Records a response. The caller must already have merged its [members](QuorumMembers::merge).
    pub fn on_response(&mut self, peer: PeerId, response: &FreshResponse) {
        self.in_flight.remove(&peer);
        self.unknown.remove(&peer);
        let reported = || response.members.iter().map(|member| member.peer).filter(|peer| !self.light.contains(peer));
        self.members.extend(reported());
        if response.stores {
            self.members.insert(peer);
        }
        self.complete.remove(&peer);
        if response.truncated {
            return;
        }
        if response.complete && response.stores {
            let counted: BTreeSet<PeerId> = reported().chain([peer]).collect();
            self.complete.insert(peer, counted.len());
        }
        self.vouched |= response.has_own_history && self.publisher == Some(peer);
    }

    /// Records that a query failed.
    pub fn on_failure(&mut self, peer: PeerId) {
        self.in_flight.remove(&peer);
    }

    /// Returns the peers whose response is outstanding.
    pub fn in_flight(&self) -> impl Iterator<Item = PeerId> + '_ {
        self.in_flight.iter().copied()
    }

    /// Returns the status given this node's current `members`. Call [`next_queries`](Self::next_queries) first, because
    /// a response may have revealed more members.
    pub fn status(&self, members: &QuorumMembers) -> QuorumStatus {
        let all = self.members.len();
        let needed = read_quorum(all + self.unknown.len());
        // A responder's members are a subset of `self.members`, so an equal count means an equal set.
        let mut counted: BTreeSet<PeerId> =
            self.complete.iter().filter(|(_, n)| **n >= all).map(|(peer, _)| *peer).collect();
        if members.stores() && members.is_complete() {
            counted.insert(self.local);
        }
        let vouched = self.vouched || (self.publisher == Some(self.local) && members.has_own_publications());
        let countable = all <= MAX_MEMBERS && !members.has_overflowed();
        if vouched || (counted.len() >= needed && countable) {
            return QuorumStatus::Fresh;
        }
        if !self.in_flight.is_empty() {
            return QuorumStatus::Pending;
        }
        let all = self.members.iter().chain(&self.unknown).chain(&self.publisher);
        let silent: BTreeSet<PeerId> = all.filter(|peer| !counted.contains(peer)).copied().collect();
        QuorumStatus::NoQuorum { answered: counted.len(), needed, silent: silent.into_iter().collect() }
    }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;

    use super::*;
    use crate::fresh::{LogOrigin, MemberRecord, ReportedMember};

    fn peer(seed: u8) -> PeerId {
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes are a key").public().to_peer_id()
    }

    /// Returns the member set of node 0, which has been introduced to `others` complete peers.
    fn node(others: u8) -> QuorumMembers {
        let row = MemberRecord { last_seen: 1, complete: true, introduced: Some(true) };
        QuorumMembers::new(peer(0), true, LogOrigin::Founding, (1..=others).map(|seed| (peer(seed), row)))
    }

    fn member(seed: u8) -> ReportedMember {
        ReportedMember { peer: peer(seed), ago_seconds: 0, complete: true }
    }

    /// Returns the response of a complete storing peer that knows `members`.
    fn response_with(members: impl IntoIterator<Item = u8>) -> FreshResponse {
        let members = members.into_iter().map(member).collect();
        FreshResponse { complete: true, has_own_history: true, stores: true, members, ..FreshResponse::default() }
    }

    fn sorted(seeds: impl IntoIterator<Item = u8>) -> Vec<PeerId> {
        let mut peers: Vec<PeerId> = seeds.into_iter().map(peer).collect();
        peers.sort();
        peers
    }

    #[test]
    fn quorum_is_fresh_and_failure_names_the_silent_peers() {
        let members = node(4);
        let mut quorum = ReadQuorum::new(None, &members, []);
        assert_eq!(quorum.next_queries(), sorted(1..5));
        assert_eq!((quorum.next_queries(), quorum.status(&members)), (vec![], QuorumStatus::Pending));
        quorum.on_response(peer(1), &response_with([0, 2, 3, 4]));
        quorum.on_response(peer(2), &FreshResponse { complete: false, ..response_with([0, 1, 3, 4]) });
        quorum.on_failure(peer(3));
        assert_eq!(quorum.status(&members), QuorumStatus::Pending);
        quorum.on_failure(peer(4));
        let short = QuorumStatus::NoQuorum { answered: 2, needed: 3, silent: sorted([2, 3, 4]) };
        assert_eq!(quorum.status(&members), short);
        quorum.on_response(peer(3), &response_with([0, 1, 2, 4]));
        assert_eq!(quorum.status(&members), QuorumStatus::Fresh);
    }

    /// An answer counts only if its sender knows all the reader's members.
    #[test]
    fn new_members_are_queried_and_earlier_responders_are_queried_again() {
        let mut members = node(2);
        let mut quorum = ReadQuorum::new(None, &members, []);
        quorum.next_queries();
        quorum.on_response(peer(1), &response_with([0, 2]));
        assert_eq!(quorum.status(&members), QuorumStatus::Fresh, "two of three");
        let named = response_with([0, 1, 3, 4]);
        members.merge(0, &named.members);
        quorum.on_response(peer(2), &named);
        // Peer 1 did not know the two new members, and they may make this node incomplete.
        assert_eq!(quorum.next_queries(), sorted([1, 3, 4]));
        assert_eq!(quorum.status(&members), QuorumStatus::Pending);
        quorum.on_response(peer(1), &response_with([0, 2, 3, 4]));
        quorum.on_response(peer(3), &response_with([0, 1, 2, 4]));
        assert_eq!(quorum.status(&members), QuorumStatus::Fresh);
        // A peer that keeps reporting new members is queried a bounded number of times.
        let mut times = 0;
        for seed in 10..100 {
            times += usize::from(quorum.next_queries().contains(&peer(1)));
            quorum.on_response(peer(1), &response_with([0, seed]));
        }
        assert_eq!(times, usize::from(MAX_QUERIES) - 2);
    }

    #[test]
    fn a_reader_that_is_not_complete_does_not_count_itself() {
        let row = MemberRecord { last_seen: 1, complete: true, introduced: None };
        let members = QuorumMembers::new(peer(0), true, LogOrigin::Founding, (1..4).map(|seed| (peer(seed), row)));
        let mut quorum = ReadQuorum::new(None, &members, []);
        quorum.next_queries();
        quorum.on_response(peer(1), &response_with([0, 2, 3]));
        assert_eq!(quorum.status(&members), QuorumStatus::Pending, "two of four");
        quorum.on_response(peer(2), &response_with([0, 1, 3]));
        assert_eq!(quorum.status(&members), QuorumStatus::Fresh);
    }

    #[test]
    fn peer_counts_until_it_reports_not_storing() {
        let members = node(0);
        let mut quorum = ReadQuorum::new(None, &members, [peer(1), peer(2)]);
        assert_eq!(quorum.next_queries(), sorted([1, 2]));
        assert_eq!(quorum.status(&members), QuorumStatus::Pending);
        quorum.on_response(peer(1), &FreshResponse::default());
        assert_eq!(quorum.status(&members), QuorumStatus::Fresh, "one of two suffices with a write quorum of two");
        let mut quorum = ReadQuorum::new(None, &members, [peer(1), peer(2)]);
        quorum.next_queries();
        [1, 2].into_iter().for_each(|seed| quorum.on_failure(peer(seed)));
        assert!(matches!(quorum.status(&members), QuorumStatus::NoQuorum { answered: 1, needed: 2, .. }));
    }

    #[test]
    fn a_publisher_answers_for_itself_and_only_for_itself() {
        let members = node(6);
        let others = || response_with([0, 2, 3, 4, 5, 6]);
        for (publisher, fresh) in [(Some(1), true), (Some(2), false), (None, false)] {
            let mut quorum = ReadQuorum::new(publisher.map(peer), &members, []);
            let first = quorum.next_queries()[0];
            assert!(publisher.is_none_or(|publisher| first == peer(publisher)));
            quorum.on_response(peer(1), &FreshResponse { complete: false, ..others() });
            assert_eq!(quorum.status(&members) == QuorumStatus::Fresh, fresh, "{publisher:?}");
        }
        let mut quorum = ReadQuorum::new(Some(peer(1)), &members, []);
        quorum.next_queries();
        quorum.on_response(peer(1), &FreshResponse { complete: false, has_own_history: false, ..others() });
        quorum.on_response(peer(1), &FreshResponse { truncated: true, ..others() });
        assert_eq!(quorum.status(&members), QuorumStatus::Pending, "a lost disk or a truncated response cannot vouch");
        // A node can read its own names without querying any peer.
        assert_eq!(ReadQuorum::new(Some(peer(0)), &members, []).status(&members), QuorumStatus::Fresh);
    }
}
