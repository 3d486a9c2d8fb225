//! Maintains this node's *view*: the storing peers that count for placement because they are connected or only briefly
//! offline.
//!
//! A disconnected peer stays in view for the repair delay, so a restart moves no chunks. Its absence counts from when
//! it was last seen, but never from before this node's start, so a node that recovers from a power cut does not
//! consider itself alone. If over a third of the machines are offline, this node has probably been cut off itself, and
//! the delay is eight times as long. After the repair delay, a laptop is considered *asleep*, and stays in view until
//! the sleep delay has passed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use super::peer_rank::PeerRank;
use crate::{
    key::Key,
    placement::{KeyedPeer, ReplicaSet},
    ranking::Ranking,
    site::{Location, evidence::AssumedMembers},
};

/// Multiplier for the repair delay while over a third of the machines are offline.
const CAUTION_FACTOR: u32 = 8;
/// Maximum number of tracked peers. The peer that has been offline longest is dropped first.
pub(super) const MAX_PEERS: usize = 8192;

/// The storage state that a peer announces.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PeerFlags {
    /// Whether the peer accepts chunks.
    pub storing: bool,
    /// Whether the peer's store is full, with hysteresis.
    pub full: bool,
    /// Whether the peer's disk hangs or returns errors. This flag does not affect placement; only `full` does.
    pub failing: bool,
    /// Whether the peer is draining. Its chunks can be fetched but do not count as replicas.
    pub draining: bool,
    /// Whether the peer's reference table covers the whole keyspace, so that it can store any chunk in place of nearer
    /// peers, however distant the key.
    pub indexes_all: bool,
    /// The peer's site and computer.
    pub location: Location,
}

#[derive(Clone, Debug)]
struct ViewEntry {
    key: Key,
    flags: PeerFlags,
    connected: bool,
    /// When the peer was last seen, never before this node's start.
    last_seen: Instant,
    /// When the peer last entered the view.
    since: Instant,
    /// When this node first heard of the peer in the current run. `known_before` is how long earlier runs had already
    /// known the peer at that time.
    met: Instant,
    known_before: Duration,
    /// If the peer is a laptop, when the sleep delay of its current or last absence ends.
    sleep_ends: Option<Instant>,
    is_asleep: bool,
    /// Time until which the peer's copies do not count, because it was caught lying.
    distrusted_until: Option<Instant>,
    in_view: bool,
    /// Whether the peer has had a clean audit since it entered the view.
    complete: bool,
}

/// The peers that could hold chunks.
#[derive(Debug)]
pub struct PeerView {
    local: KeyedPeer,
    /// Whether this node accepts chunks.
    storing: bool,
    location: Location,
    delay: Duration,
    sleep_delay: Duration,
    peers: BTreeMap<PeerId, ViewEntry>,
    ranking: Ranking,
    /// Incremented whenever `ranking`, the set of full peers or a location changes.
    version: u64,
    /// This node's rank among the peers in view.
    rank: PeerRank,
    /// Whether over a third of the machines in view, counting this one, are offline.
    cautious: bool,
    /// The next time at which an offline peer leaves the view or a peer stops being distrusted. Recomputed with the
    /// other cached fields when a peer changes.
    deadline: Option<Instant>,
    /// Whether any peer is full, asleep or was caught lying.
    has_unreliable: bool,
    /// Whether this node or a peer in view is at a site other than `home`.
    has_labels: bool,
    /// Whether two peers in view share a computer other than this node's.
    has_shared_computer: bool,
    /// Peers that left the view or lied, and when. Kept until audits have accounted for their copies.
    departed: BTreeMap<PeerId, Instant>,
}

impl PeerView {
    /// Creates a view that contains only this node.
    pub fn new(local: PeerId, storing: bool, delay: Duration) -> Self {
        let local = KeyedPeer::from(local);
        let ranking = Ranking::new(storing.then_some(local));
        let (peers, rank) = (BTreeMap::new(), PeerRank::new(local.key, []));
        Self {
            local,
            storing,
            location: Location::UNKNOWN,
            delay,
            sleep_delay: Duration::ZERO,
            peers,
            ranking,
            version: 0,
            rank,
            cautious: false,
            deadline: None,
            has_unreliable: false,
            has_labels: false,
            has_shared_computer: false,
            departed: BTreeMap::new(),
        }
    }

    /// Sets how long an offline laptop stays in view.
    #[must_use]
    pub fn with_sleep_delay(self, sleep_delay: Duration) -> Self {
        Self { sleep_delay, ..self }
    }

    /// Sets this node's location.
    #[must_use]
    pub fn at(self, location: Location) -> Self {
        Self { location, has_labels: self.storing && location.is_labelled(), ..self }
    }

    /// Returns this node's id.
    pub fn local(&self) -> PeerId {
        self.local.peer
    }

    /// Records that a peer was seen now, or is known from an earlier run. It enters the view only once its flags are
    /// set.
    pub fn on_seen(&mut self, now: Instant, peer: PeerId, connected: bool) -> Vec<Key> {
        if let Some(known) = self.peers.get_mut(&peer).filter(|known| known.connected) {
            // The common case, an already connected peer, changes nothing else.
            known.last_seen = known.last_seen.max(now);
            return Vec::new();
        }
        let entry = self.entry(now, peer);
        entry.last_seen = entry.last_seen.max(now);
        entry.connected |= connected;
        self.enforce_limit();
        self.refresh(now)
    }

    fn entry(&mut self, now: Instant, peer: PeerId) -> &mut ViewEntry {
        self.peers.entry(peer).or_insert_with(|| ViewEntry {
            key: Key::from(&peer),
            flags: PeerFlags::default(),
            connected: false,
            last_seen: now,
            since: now,
            met: now,
            known_before: Duration::ZERO,
            sleep_ends: None,
            is_asleep: false,
            distrusted_until: None,
            in_view: false,
            complete: false,
        })
    }

    /// Records that this node first met `peer` in an earlier run, the duration `ago` before `now`.
    pub fn on_met(&mut self, now: Instant, peer: PeerId, ago: Duration) {
        let entry = self.entry(now, peer);
        entry.known_before = ago.saturating_sub(now.saturating_duration_since(entry.met));
        self.enforce_limit();
    }

    /// Records that a storing peer is a laptop that has been offline for the duration `away`, or with `None` that it is
    /// not a laptop.
    ///
    /// The duration may reach back before this node's start. Otherwise, a node that is switched off every night would
    /// restart the sleep delay each day and wait for the laptop for ever.
    pub fn set_sleeper(&mut self, now: Instant, peer: PeerId, away: Option<Duration>) -> Vec<Key> {
        let left = away.and_then(|away| self.sleep_delay.checked_sub(away)).filter(|left| !left.is_zero());
        if let Some(left) = left {
            let entry = self.entry(now, peer);
            entry.sleep_ends = Some(now + left);
            // A disconnected laptop is assumed to be storing, because it may not have completed a handshake since this
            // node started.
            entry.flags.storing |= !entry.connected;
            self.enforce_limit();
        } else if let Some(entry) = self.peers.get_mut(&peer) {
            entry.sleep_ends = away.map(|_| now);
        }
        self.refresh(now)
    }

    /// Sets a peer's flags. Returns the keys of peers that entered the view, left it or changed state.
    pub fn set_flags(&mut self, now: Instant, peer: PeerId, flags: PeerFlags) -> Vec<Key> {
        let Some(entry) = self.peers.get_mut(&peer).filter(|entry| entry.flags != flags) else { return Vec::new() };
        let (viewed, key) = (entry.in_view, entry.key);
        self.version += u64::from(entry.flags.full != flags.full || entry.flags.location != flags.location);
        entry.flags = flags;
        let mut changed = self.refresh(now);
        if viewed && !changed.contains(&key) {
            changed.push(key);
        }
        changed
    }

    /// Records that a peer's last connection ended.
    pub fn on_left(&mut self, now: Instant, peer: &PeerId, last_seen: Instant) -> Vec<Key> {
        if let Some(entry) = self.peers.get_mut(peer) {
            entry.connected = false;
            entry.last_seen = entry.last_seen.max(last_seen);
            entry.sleep_ends = entry.sleep_ends.map(|_| entry.last_seen + self.sleep_delay);
        }
        self.refresh(now)
    }

    /// Removes a peer that has left the network. Neither repair nor garbage collection waits for it any longer.
    pub fn remove(&mut self, now: Instant, peer: PeerId) -> Vec<Key> {
        let changed = self.set_flags(now, peer, PeerFlags::default());
        self.peers.remove(&peer);
        changed
    }

    /// Returns the number of peers that are tracked, whether in view or not.
    pub fn tracked(&self) -> usize {
        self.peers.len()
    }

    /// Returns the flags that `peer` last announced.
    pub fn flags(&self, peer: &PeerId) -> PeerFlags {
        self.peers.get(peer).map(|peer| peer.flags).unwrap_or_default()
    }

    /// Distrusts a peer for `time` because it claimed chunks that it lacks.
    pub fn distrust(&mut self, now: Instant, peer: &PeerId, time: Duration) -> Vec<Key> {
        let Some(entry) = self.peers.get_mut(peer) else { return Vec::new() };
        let again = entry.distrusted_until.replace(now + time).is_some();
        self.departed.insert(*peer, now);
        let lied = if again { Vec::new() } else { vec![entry.key] };
        let mut changed = self.refresh(now);
        changed.extend(lied);
        changed
    }

    /// Applies expired timers and returns the keys of the changed peers. Does nothing before
    /// [`deadline`](Self::deadline).
    pub fn update(&mut self, now: Instant) -> Vec<Key> {
        if self.deadline.is_none_or(|next| next > now) { Vec::new() } else { self.refresh(now) }
    }

    /// Recomputes the view and returns the keys of the changed peers. Cost: O(peers).
    fn refresh(&mut self, now: Instant) -> Vec<Key> {
        let delay = self.delay();
        let (mut changed, mut moved) = (Vec::new(), Vec::new());
        for (id, peer) in &mut self.peers {
            let present = peer.connected || now.saturating_duration_since(peer.last_seen) < delay;
            let may_sleep = peer.sleep_ends.is_some_and(|end| now < end);
            let in_view = (present || may_sleep) && peer.flags.storing && !peer.flags.draining;
            let was_asleep = std::mem::replace(&mut peer.is_asleep, in_view && !present);
            if in_view && !peer.in_view {
                peer.since = now;
            }
            let forgiven = peer.distrusted_until.is_some_and(|until| until <= now);
            if forgiven {
                peer.distrusted_until = None;
                self.departed.remove(id);
            }
            if forgiven || in_view != peer.in_view || was_asleep != peer.is_asleep {
                changed.push(peer.key);
            }
            if in_view != peer.in_view {
                peer.in_view = in_view;
                moved.push((KeyedPeer { peer: *id, key: peer.key }, in_view));
                if in_view {
                    peer.complete = false;
                    self.departed.remove(id);
                } else {
                    self.departed.insert(*id, now);
                }
            }
        }
        if !moved.is_empty() {
            self.version += 1;
            for (candidate, entered) in moved {
                if entered {
                    self.ranking.insert(candidate);
                } else {
                    self.ranking.remove(&candidate.key);
                }
            }
            self.rank = self.rank_of(self.local.key);
        }
        self.update_derived();
        changed
    }

    /// Recomputes the fields that summarise the peers.
    fn update_derived(&mut self) {
        let viewed = self.peers.values().filter(|peer| peer.in_view && !peer.is_asleep);
        let (all, away) = viewed.fold((0, 0), |(all, away), peer| (all + 1, away + usize::from(!peer.connected)));
        // Count this node too, so that two of three machines which reach each other do not consider themselves cut off.
        self.cautious = away * 3 > all + 1;
        let delay = self.delay();
        let absent = self.peers.values().filter(|peer| peer.in_view && !peer.connected);
        let leaves =
            absent.filter_map(|peer| if peer.is_asleep { peer.sleep_ends } else { Some(peer.last_seen + delay) });
        let forgiven = self.peers.values().filter_map(|peer| peer.distrusted_until);
        self.deadline = leaves.chain(forgiven).min();
        self.has_unreliable =
            self.peers.values().any(|peer| peer.flags.full || peer.is_asleep || peer.distrusted_until.is_some());
        let locations = || self.peers.values().filter(|peer| peer.in_view).map(|peer| peer.flags.location);
        self.has_labels = locations().chain(self.storing.then_some(self.location)).any(|of| of.is_labelled());
        let mut computers = BTreeSet::new();
        let mut others = locations().filter_map(|of| of.computer).filter(|of| Some(*of) != self.location.computer);
        self.has_shared_computer = others.any(|computer| !computers.insert(computer));
    }

    /// Returns the location of a peer or of this node.
    pub fn location(&self, peer: &PeerId) -> Location {
        if *peer == self.local.peer { self.location } else { self.flags(peer).location }
    }

    /// Begins the replica set of a chunk with `wanted` copies.
    pub fn replica_set(&self, wanted: usize) -> ReplicaSet {
        ReplicaSet::new(wanted, self.has_labels)
    }

    /// Returns whether a machine in view is at a site other than `home`.
    pub fn has_labels(&self) -> bool {
        self.has_labels
    }

    /// Returns whether this node may have to hold a chunk because of its location. If not, per-peer checks can be
    /// skipped.
    pub fn may_spread(&self) -> bool {
        self.has_labels || self.has_shared_computer
    }

    /// Returns the machines with a site that are expected to fetch their assigned chunks.
    pub fn assumed_members(&self) -> AssumedMembers {
        let is_expected = |peer: &ViewEntry| peer.in_view && !peer.flags.full && peer.distrusted_until.is_none();
        let expected = self.peers.iter().filter(|(_, peer)| is_expected(peer)).map(|(id, _)| *id);
        let members = expected.chain(self.storing.then_some(self.local.peer));
        AssumedMembers::of(members.filter_map(|peer| Some((peer, self.location(&peer).site?))))
    }

    /// Returns how long a peer may currently be offline before it leaves the view.
    pub fn delay(&self) -> Duration {
        if self.cautious { self.delay * CAUTION_FACTOR } else { self.delay }
    }

    /// Returns whether over a third of the machines in view, counting this one, are offline.
    pub fn is_cautious(&self) -> bool {
        self.cautious
    }

    /// Yields the peers in view, each with the time at which it would leave the view if it were offline from `now` on.
    pub fn expiries(&self, now: Instant) -> impl Iterator<Item = (PeerId, Instant)> + '_ {
        let viewed = self.peers.iter().filter(|(_, peer)| peer.in_view);
        viewed.map(move |(id, peer)| {
            let leaves = if peer.connected { now } else { peer.last_seen } + self.delay();
            (*id, peer.sleep_ends.filter(|_| !peer.connected).map_or(leaves, |end| end.max(leaves)))
        })
    }

    /// Returns when to call [`update`](Self::update) next.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Returns whether any peer is full, asleep or distrusted. If not, per-peer checks can be skipped.
    pub fn has_unreliable(&self) -> bool {
        self.has_unreliable
    }

    /// Records a clean audit of `peer`.
    pub(super) fn mark_complete(&mut self, peer: &PeerId) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.complete = true;
        }
    }

    /// Returns whether `peer` has had a clean audit since entering the view. Until then, the next nearest peers still
    /// hold its chunks.
    pub(super) fn is_complete(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.complete)
    }

    /// Returns the peers that left or lied and whose copies may not be replaced yet, with the time of each.
    pub(super) fn departed(&self) -> &BTreeMap<PeerId, Instant> {
        &self.departed
    }

    /// Forgets the peers that departed before `time`, whose copies have been replaced.
    pub(super) fn prune_departed(&mut self, time: Instant) {
        self.departed.retain(|_, left| *left >= time);
    }

    /// Returns the peers in view, including this node if it accepts chunks.
    pub fn ranking(&self) -> &Ranking {
        &self.ranking
    }

    /// Returns a counter that changes whenever a peer enters or leaves the view, moves, or becomes or stops being full.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the number of peers in view that are nearer to `key` than this node.
    pub fn nearer(&self, key: &Key) -> usize {
        self.rank.nearer(key)
    }

    /// Returns this node's rank among the peers in view.
    pub fn rank(&self) -> &PeerRank {
        &self.rank
    }

    /// Returns the XOR-distance rank of `peer` among the peers in view, as if it were one of them.
    pub fn rank_of(&self, peer: Key) -> PeerRank {
        let viewed = self.peers.values().filter(|other| other.in_view).map(|other| &other.key);
        PeerRank::new(peer, viewed.chain(self.storing.then_some(&self.local.key)))
    }

    /// Returns whether this node accepts chunks.
    pub fn is_storing(&self) -> bool {
        self.storing
    }

    /// Returns whether `peer` is connected.
    pub fn is_connected(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.connected)
    }

    /// Returns whether `peer` reports a full store.
    pub fn is_full(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.flags.full)
    }

    /// Returns whether `peer` is a laptop that has been offline for longer than the repair delay but is still in view.
    pub fn is_asleep(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.is_asleep)
    }

    /// Returns whether any peer is [asleep](Self::is_asleep).
    pub(super) fn has_sleepers(&self) -> bool {
        self.has_unreliable && self.peers.values().any(|peer| peer.is_asleep)
    }

    /// Returns the time at which `peer` will have been known for the duration `time`. If that was before this run first
    /// heard of the peer, the result is the time at which this run did so.
    pub(super) fn known_for(&self, peer: &PeerId, time: Duration) -> Option<Instant> {
        self.peers.get(peer).map(|peer| peer.met + time.saturating_sub(peer.known_before))
    }

    /// Returns whether `peer` was recently caught lying.
    pub fn is_liar(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.distrusted_until.is_some())
    }

    /// Returns when `peer` last entered the view, or `None` if it is not in view.
    pub fn since(&self, peer: &PeerId) -> Option<Instant> {
        self.peers.get(peer).filter(|peer| peer.in_view).map(|peer| peer.since)
    }

    /// Yields the storing peers seen within `time`, whether in view or not.
    pub fn seen_within(&self, now: Instant, time: Duration) -> impl Iterator<Item = PeerId> + '_ {
        let recent = move |peer: &ViewEntry| peer.connected || now.saturating_duration_since(peer.last_seen) < time;
        self.peers.iter().filter(move |(_, peer)| peer.flags.storing && recent(peer)).map(|(id, _)| *id)
    }

    /// Returns the `count` peers in view nearest to this node, nearest first.
    pub fn neighbours(&self, count: usize) -> Vec<PeerId> {
        let mut nearest = self.ranking.nearest(&self.local.key, count + 1);
        nearest.retain(|peer| *peer != self.local.peer);
        nearest.truncate(count);
        nearest
    }

    fn enforce_limit(&mut self) {
        while self.peers.len() > MAX_PEERS {
            let away = self.peers.iter().filter(|(_, peer)| !peer.connected);
            let Some(oldest) = away.min_by_key(|(_, peer)| peer.last_seen).map(|(id, _)| *id) else { break };
            self.departed.remove(&oldest);
            if let Some(peer) = self.peers.remove(&oldest).filter(|peer| peer.in_view) {
                self.ranking.remove(&peer.key);
                self.version += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;

    use super::*;

    const DELAY: Duration = Duration::from_secs(100);
    const STORING: PeerFlags = PeerFlags {
        storing: true,
        full: false,
        failing: false,
        draining: false,
        indexes_all: false,
        location: crate::site::Location::UNKNOWN,
    };

    /// Returns a distinct peer id for each seed. Any 32 bytes are a valid ed25519 secret key.
    fn peer(seed: u8) -> PeerId {
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id()
    }

    /// Creates the view of peer 0, connected to peers 1 to `others`.
    fn view(start: Instant, others: u8) -> PeerView {
        let mut view = PeerView::new(peer(0), true, DELAY);
        for other in 1..=others {
            view.on_seen(start, peer(other), true);
            view.set_flags(start, peer(other), STORING);
        }
        view
    }

    #[test]
    fn absent_peer_stays_in_view_for_the_delay() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut view = view(start, 9);
        assert_eq!((view.ranking().len(), view.neighbours(20).len()), (10, 9));
        assert!(view.on_left(at(30), &peer(1), at(20)).is_empty());
        assert!(view.update(at(119)).is_empty() && view.since(&peer(1)) == Some(start));
        assert_eq!(view.deadline(), Some(at(120)));
        assert_eq!(view.update(at(120)), [Key::from(&peer(1))]);
        assert_eq!((view.ranking().len(), view.since(&peer(1))), (9, None));
        assert_eq!(view.on_seen(at(200), peer(1), true), [Key::from(&peer(1))]);
        assert_eq!(view.since(&peer(1)), Some(at(200)), "earlier time in view does not count");
    }

    #[test]
    fn remembered_peer_counts_as_seen_at_start() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut view = PeerView::new(peer(0), true, DELAY);
        view.on_seen(start, peer(1), false);
        assert_eq!(view.set_flags(start, peer(1), STORING), [Key::from(&peer(1))]);
        assert!(view.since(&peer(1)).is_some() && !view.is_connected(&peer(1)));
        // The only peer is offline, so the longer delay applies.
        assert!(view.update(at(799)).is_empty());
        assert_eq!(view.update(at(800)), [Key::from(&peer(1))]);
    }

    #[test]
    fn absence_never_starts_before_the_peer_was_last_seen() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut view = view(at(100), 9);
        // The reported last-seen time is from before this node started, so it is ignored.
        assert!(view.on_left(at(130), &peer(1), at(20)).is_empty(), "it has been there until now");
        assert!(view.update(at(199)).is_empty());
        assert_eq!(view.update(at(200)), [Key::from(&peer(1))]);
        // A later sighting also overrides the time reported with the disconnect.
        view.on_seen(at(250), peer(2), true);
        view.on_left(at(260), &peer(2), at(20));
        assert!(view.update(at(349)).is_empty());
        assert_eq!(view.update(at(350)), [Key::from(&peer(2))]);
    }

    #[test]
    fn peer_limit_drops_the_longest_absent_peer() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut view = view(start, 3);
        view.on_left(at(1), &peer(2), at(1));
        view.on_left(at(2), &peer(1), at(2));
        let known = view.peers[&peer(3)].clone();
        for number in 0..MAX_PEERS as u64 - 3 {
            // Any 32 bytes form a valid SHA-256 peer id.
            let id = [[0x12, 32].as_slice(), &[0; 24], &number.to_be_bytes()].concat();
            view.peers.insert(PeerId::from_bytes(&id).expect("a hash"), known.clone());
        }
        assert_eq!(view.seen_within(at(3), Duration::MAX).count(), MAX_PEERS);
        view.on_seen(at(3), peer(4), true);
        view.set_flags(at(3), peer(4), STORING);
        let seen: Vec<PeerId> = view.seen_within(at(3), Duration::MAX).collect();
        assert_eq!(seen.len(), MAX_PEERS);
        let there = [1, 2, 3, 4].map(|seed| seen.contains(&peer(seed)));
        assert_eq!(there, [true, false, true, true]);
        assert_ne!(view.ranking().nearest(&Key::from(&peer(2)), 1), [peer(2)]);
    }

    #[test]
    fn with_over_a_third_away_the_delay_is_eight_times_as_long() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut view = view(start, 6);
        view.on_left(at(0), &peer(1), at(0));
        view.on_left(at(0), &peer(2), at(0));
        assert!(!view.is_cautious() && view.delay() == DELAY, "a third");
        view.on_left(at(0), &peer(3), at(0));
        assert!(view.is_cautious() && view.update(at(799)).is_empty());
        view.on_seen(at(799), peer(1), true);
        assert_eq!(view.deadline(), Some(at(100)), "no more than a third again: the others have been away for long");
        assert_eq!(view.update(at(799)).len(), 2);
    }

    #[test]
    fn two_of_three_machines_are_not_cut_off() {
        let start = Instant::now();
        let mut view = view(start, 2);
        view.on_left(start, &peer(1), start);
        assert_eq!(view.delay(), DELAY);
        view.on_left(start, &peer(2), start);
        assert!(view.is_cautious());
    }

    #[test]
    fn view_excludes_non_storing_and_leaving_peers_and_tracks_liars() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut view = view(start, 3);
        assert!(view.set_flags(at(1), peer(1), STORING).is_empty(), "the flags are unchanged");
        assert_eq!(view.set_flags(at(1), peer(1), PeerFlags { draining: true, ..STORING }).len(), 1);
        assert_eq!(view.set_flags(at(1), peer(2), PeerFlags { storing: false, ..STORING }).len(), 1);
        assert_eq!(view.neighbours(20), [peer(3)]);
        assert!(!view.has_unreliable());
        assert_eq!(view.set_flags(at(1), peer(3), PeerFlags { full: true, ..STORING }), [Key::from(&peer(3))]);
        assert!(view.is_full(&peer(3)) && view.has_unreliable());
        view.set_flags(at(1), peer(3), STORING);
        assert!(!view.has_unreliable());
        assert_eq!(view.distrust(at(2), &peer(3), DELAY), [Key::from(&peer(3))]);
        assert!(view.is_liar(&peer(3)) && view.has_unreliable() && view.update(at(101)).is_empty());
        assert_eq!(view.update(at(102)), [Key::from(&peer(3))]);
        assert!(!view.is_liar(&peer(3)) && !view.has_unreliable());
    }

    #[test]
    fn ranking_stays_correct_under_churn() {
        let start = Instant::now();
        let mut view = view(start, 40);
        for (seconds, other) in (1..=200).zip((1..=40).cycle().step_by(7)) {
            let now = start + Duration::from_secs(seconds);
            if view.is_connected(&peer(other)) {
                view.on_left(now, &peer(other), start);
            } else {
                view.on_seen(now, peer(other), true);
            }
            let viewed = (1..=40).map(peer).filter(|peer| view.since(peer).is_some());
            let all: Vec<KeyedPeer> = viewed.chain([peer(0)]).map(KeyedPeer::from).collect();
            assert_eq!(view.ranking(), &Ranking::new(all.iter().copied()));
            assert_eq!(view.rank(), &PeerRank::new(Key::from(&peer(0)), all.iter().map(|one| &one.key)));
        }
    }

    #[test]
    fn departed_peer_counts_as_recently_seen() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut view = view(start, 2);
        view.on_left(at(10), &peer(1), at(10));
        let seen = |now| view.seen_within(now, Duration::from_secs(1000)).collect::<Vec<_>>().len();
        assert_eq!((seen(at(1009)), seen(at(1010))), (2, 1));
    }
}
