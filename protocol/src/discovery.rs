//! Peer discovery: a state machine that decides which peers to dial and when to run Kademlia lookups.
//!
//! Peers are learned from bootstrap addresses, earlier runs, mDNS, lookups and inbound connections. The node stays
//! connected to a set of them, its *mesh*. In a small network the mesh contains every peer, so the peers nearest to a
//! key are known without a lookup. In a larger network it contains the peers nearest to this node by XOR distance, and
//! all [storing members](DiscoveryInput::StoringMembers), which are the members of a private network that hold
//! replicas. The state machine also reports when the *first round* is over, which means that the peers reachable at
//! startup have been found.
//!
//! The state machine does no I/O: a driver performs its dials and lookups and reports the results. Addresses (`A`) are
//! opaque, and the driver must pass only dialable ones. Dials start in order of due time, so no peer is starved.

#[cfg(test)]
mod address_churn_tests;
mod event;
mod first_round;
mod lookup;
#[cfg(test)]
mod member_tests;
mod peers;
#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

pub use self::{
    event::{AttemptId, DialFailure, DiscoveryConfig, DiscoveryInput, DiscoveryOutput, PeerSource},
    peers::{MAX_ADDRESSES, MAX_KNOWN},
};
use self::{
    lookup::{IDLE_STEP, LOOKUP_INTERVALS},
    peers::{DiscoveredPeer, DiscoveredPeers, IgnoredPeers, distinct},
};
use crate::{PeerId, rng::SeededRng, state_machine::StateMachine};

/// Maximum number of peers on the list of ignored peers that belong to other networks.
const MAX_FOREIGN: usize = 1024;
/// How long a peer of another network is ignored.
const FOREIGN_TTL: Duration = Duration::from_secs(10 * 60);
/// Number of refused admission handshakes after which a peer is assumed to belong to another network. A single refusal
/// proves nothing, because a member also closes the connection if either machine is too busy to finish the handshake in
/// time. With backoff, these attempts span about half a minute.
const MAX_REFUSALS: u32 = 6;
/// Maximum number of banned peers. The value is a guess; bans could not stop an attacker with more identities anyway.
const MAX_BANNED: usize = 4096;
/// Maximum number of concurrent dials, which is enough to dial a small network at once. Each dial uses up to eight
/// sockets.
pub const MAX_ATTEMPTS: usize = 16;
/// Maximum backoff for a peer that has never connected.
const MAX_UNSEEN_BACKOFF: Duration = Duration::from_secs(10 * 60);
/// Lower and upper bound of the maximum redial backoff for a storing member. Between them, the maximum is one second
/// per offline member. The upper bound leaves enough time to dial 256 members even if every dial times out.
const MIN_MEMBER_BACKOFF: Duration = Duration::from_secs(45);
const MAX_MEMBER_BACKOFF: Duration = Duration::from_secs(4 * 60);
/// How long to wait for mDNS and the periodic lookups to find the addresses of a storing member, before dials start.
/// Repeated failures then trigger a lookup of that member's id.
const ADDRESS_WAIT: Duration = Duration::from_secs(10);
/// Relative jitter of the backoff, so that nodes do not dial in lockstep.
const JITTER: f64 = 0.2;
/// When two peers discover each other at the same time, the one with the greater id delays its dial by this long, so
/// that they create only one connection.
const TIE_BREAK_DELAY: Duration = Duration::from_millis(300);
/// Retry delay for a peer that another component is already dialling.
const BUSY_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Peers lost this soon after a network change are redialled without backoff.
const NETWORK_CHANGE_WINDOW: Duration = Duration::from_secs(10);
/// Initial backoff after a failed redial of a previously connected peer, as a multiple of
/// [`DiscoveryConfig::redial_min`]. The peer is probably off or restarting, and will dial this node when it starts.
/// Dialling it at the same time would create a second connection.
const OFFLINE_BACKOFF_FACTOR: u32 = 5;
/// Number of consecutive failed dials after which a peer is removed from the Kademlia routing table, so that it does
/// not slow down lookups. In case its address has changed, the peer is then looked up in the DHT, and again after 4, 8,
/// 16… failures.
const MAX_ROUTE_FAILURES: u32 = 3;
/// Once more than this many peers are connected, a peer found by mDNS no longer restarts the lookup schedule, because
/// it is unlikely to know further peers. The value is a guess.
const SETTLED_PEERS: usize = 4;
/// The target of a dial: a bootstrap address by index, or a peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum DialTarget {
    Bootstrap(usize),
    Peer(PeerId),
}

/// A configured bootstrap address.
#[derive(Clone, Debug)]
struct BootstrapEntry<A> {
    address: A,
    peer: Option<PeerId>,
    /// Whether the user specified the peer id, so that no other peer is accepted.
    pinned: bool,
    failures: u32,
    next_dial: Instant,
    tried: bool,
    /// Whether the address turned out to be this node's own.
    is_self: bool,
}

/// The discovery state machine, which tracks known peers and schedules dials and lookups.
#[derive(Clone, Debug)]
pub struct Discovery<A> {
    local: PeerId,
    config: DiscoveryConfig,
    rng: SeededRng,
    known: DiscoveredPeers<A>,
    bootstraps: Vec<BootstrapEntry<A>>,
    attempts: BTreeMap<AttemptId, DialTarget>,
    next_attempt: AttemptId,
    /// Peers that have a connection but must not be dialled again yet: they have not completed the libp2p identify
    /// exchange, or they are banned and about to be disconnected. Bounded by the number of connections.
    identifying: BTreeSet<PeerId>,
    foreign: IgnoredPeers,
    banned: IgnoredPeers,
    started: Instant,
    /// When a peer last connected.
    last_connected: Option<Instant>,
    network_changed: Option<Instant>,
    /// Number of discovery lookups in flight.
    lookups_in_flight: usize,
    first_lookup_done: bool,
    /// Whether the peers remembered from earlier runs are still being dialled. The initial lookups wait for that,
    /// because they are skipped if most of those peers reconnect.
    trying_remembered: bool,
    lookup_step: usize,
    next_lookup: Option<Instant>,
    discovered: bool,
    due: Option<(Instant, &'static str)>,
    outputs: VecDeque<DiscoveryOutput<A>>,
}

impl<A: Clone + Eq> Discovery<A> {
    /// Creates the state machine from the `bootstrap` addresses, each with an optional peer id, and the `known` peers
    /// that are remembered from earlier runs.
    pub fn new(
        local: PeerId,
        bootstrap: Vec<(A, Option<PeerId>)>,
        known: Vec<(PeerId, Vec<A>)>,
        config: DiscoveryConfig,
        rng: SeededRng,
        now: Instant,
    ) -> Self {
        let bootstraps = bootstrap.into_iter().map(|(address, peer)| BootstrapEntry {
            address,
            peer,
            pinned: peer.is_some(),
            failures: 0,
            next_dial: now,
            tried: false,
            is_self: peer == Some(local),
        });
        let mut discovery = Self {
            local,
            config,
            rng,
            known: DiscoveredPeers::new(&local),
            bootstraps: bootstraps.collect(),
            attempts: BTreeMap::new(),
            next_attempt: 0,
            identifying: BTreeSet::new(),
            foreign: IgnoredPeers::new(MAX_FOREIGN),
            banned: IgnoredPeers::new(MAX_BANNED),
            started: now,
            last_connected: None,
            network_changed: None,
            lookups_in_flight: 0,
            first_lookup_done: false,
            trying_remembered: !known.is_empty(),
            lookup_step: 0,
            next_lookup: None,
            discovered: false,
            due: None,
            outputs: VecDeque::new(),
        };
        for (peer, addresses) in known.into_iter().take(MAX_KNOWN) {
            discovery.learn(peer, addresses, PeerSource::Bootstrap, now);
        }
        discovery.advance(now);
        discovery
    }

    /// Returns whether the first discovery round is over: the bootstrap addresses and known peers were dialled, the
    /// mDNS wait has passed and a lookup has finished. The round also ends when new peers stop connecting, or when it
    /// times out.
    pub fn discovered(&self) -> bool {
        self.discovered
    }

    /// Returns the number of peers that were recently seen or reported: at most [`MAX_KNOWN`].
    pub fn known_count(&self) -> usize {
        self.known.recent().count()
    }

    /// Returns whether there are storing members and every one has connected or failed a dial. A Kademlia lookup would
    /// then find no further peer that holds replicas.
    pub fn has_tried_all_members(&self) -> bool {
        let mut members = self.known.iter().filter(|known| known.is_storing_member).peekable();
        members.peek().is_some() && members.all(|known| known.tried)
    }

    /// Returns how a known peer was discovered.
    pub fn source(&self, peer: &PeerId) -> Option<PeerSource> {
        let bootstrap = self.bootstraps(peer).next().map(|_| PeerSource::Bootstrap);
        bootstrap.or_else(|| self.known.get(peer).map(|known| known.source))
    }

    /// Returns the bootstrap addresses of a peer.
    pub fn bootstraps(&self, peer: &PeerId) -> impl Iterator<Item = &A> {
        let peer = Some(*peer);
        self.bootstraps.iter().filter(move |bootstrap| bootstrap.peer == peer).map(|bootstrap| &bootstrap.address)
    }

    /// Returns at most [`MAX_ADDRESSES`] dialable addresses of a peer.
    pub fn addresses(&self, peer: &PeerId) -> Vec<A> {
        let known = self.known.get(peer).into_iter().flat_map(|known| &known.addresses);
        distinct(self.bootstraps(peer).chain(known).cloned())
    }

    fn is_ignored(&self, peer: &PeerId) -> bool {
        *peer == self.local || self.foreign.contains(peer) || self.banned.contains(peer)
    }

    fn learn(&mut self, peer: PeerId, addresses: Vec<A>, source: PeerSource, now: Instant) {
        if self.is_ignored(&peer) {
            return;
        }
        let next = now + self.tie_break_delay(&peer);
        if let Some(known) = self.known.get_mut(&peer) {
            known.last_reported = now;
            if known.source == PeerSource::Incoming {
                known.source = source;
            }
            if known.connected {
                // Ignore second-hand addresses, because a connected peer announces its own.
                return;
            }
            let before = known.addresses.len();
            known.add_addresses(addresses);
            // An mDNS response or a new address suggests that the peer is reachable, so the backoff is cut short.
            if source == PeerSource::Mdns || known.addresses.len() > before {
                known.next_dial = known.next_dial.min(next);
            }
        } else if !addresses.is_empty() {
            self.insert(peer, addresses, source, next, now);
        }
    }

    fn insert(&mut self, peer: PeerId, addresses: Vec<A>, source: PeerSource, next_dial: Instant, now: Instant) {
        self.known.insert(DiscoveredPeer {
            peer,
            addresses: distinct(addresses),
            source,
            connected: false,
            last_seen: None,
            last_reported: now,
            failures: 0,
            refusals: 0,
            next_dial,
            tried: false,
            is_storing_member: false,
            is_long_offline: false,
        });
    }

    fn on_storing_members(&mut self, members: Vec<(PeerId, Vec<A>)>, now: Instant) {
        let ids: BTreeSet<PeerId> = members.iter().map(|(peer, _)| *peer).collect();
        for (peer, addresses) in members {
            if self.is_ignored(&peer) {
                continue;
            }
            match self.known.get_mut(&peer) {
                None if addresses.is_empty() => {
                    self.insert(peer, addresses, PeerSource::Kademlia, now + ADDRESS_WAIT, now);
                }
                None => self.learn(peer, addresses, PeerSource::Bootstrap, now),
                Some(known) if known.connected => {}
                // Add the member's stored addresses again. An address is dropped when another machine answers there,
                // but that machine may have had the address only temporarily.
                Some(known) => known.addresses = distinct(known.addresses.drain(..).chain(addresses)),
            }
        }
        for known in self.known.iter_mut() {
            known.is_storing_member = ids.contains(&known.peer);
        }
    }

    /// Replaces a peer's addresses with those it announces. An empty list keeps the addresses reported by others.
    fn on_announced(&mut self, peer: &PeerId, addresses: Vec<A>) {
        if let Some(known) = self.known.get_mut(peer).filter(|_| !addresses.is_empty()) {
            known.addresses = distinct(addresses);
        }
    }

    fn tie_break_delay(&self, peer: &PeerId) -> Duration {
        if self.local > *peer { TIE_BREAK_DELAY } else { Duration::ZERO }
    }

    fn on_established(&mut self, attempt: AttemptId, peer: PeerId) {
        let Some(target) = self.attempts.remove(&attempt) else { return };
        let connected = self.is_connected(&peer);
        if let DialTarget::Bootstrap(index) = target {
            let bootstrap = &mut self.bootstraps[index];
            bootstrap.peer = Some(peer);
            if connected {
                // The peer is already identified, so no `Connected` input follows.
                bootstrap.tried = true;
                bootstrap.failures = 0;
            }
        }
        if !connected {
            self.identifying.insert(peer);
        }
    }

    fn on_failed(&mut self, attempt: AttemptId, reason: DialFailure, now: Instant) {
        let Some(target) = self.attempts.remove(&attempt) else { return };
        match (target, reason) {
            (DialTarget::Peer(peer), DialFailure::Busy) => {
                let soon = now + BUSY_RETRY_DELAY;
                self.known.get_mut(&peer).into_iter().for_each(|known| known.next_dial = soon);
                self.bootstraps.iter_mut().filter(|b| b.peer == Some(peer)).for_each(|b| b.next_dial = soon);
            }
            (DialTarget::Peer(peer), DialFailure::Foreign) if !self.was_member(&peer) => self.on_refused(peer, now),
            (DialTarget::Peer(peer), _) => {
                let failures = self.record_failure(peer, now);
                if failures >= MAX_ROUTE_FAILURES && reason != DialFailure::NotStarted {
                    self.outputs.push_back(DiscoveryOutput::RemoveRoute { peer });
                    let again = failures == MAX_ROUTE_FAILURES || failures.is_power_of_two();
                    if again && self.known.iter().any(|known| known.connected) {
                        self.outputs.push_back(DiscoveryOutput::FindPeer { peer });
                    }
                }
            }
            (DialTarget::Bootstrap(index), _) => {
                self.bootstraps[index].is_self |= reason == DialFailure::OwnAddress;
                self.record_bootstrap_failure(index, now);
            }
        }
    }

    /// Handles a refused admission handshake with a peer that has never connected. After too many refusals the peer is
    /// ignored.
    fn on_refused(&mut self, peer: PeerId, now: Instant) {
        match self.known.get_mut(&peer) {
            Some(known) if known.refusals + 1 < MAX_REFUSALS => {
                known.refusals += 1;
                self.record_failure(peer, now);
            }
            _ => self.ignore_foreign(peer, now),
        }
    }

    /// Records a failed dial of a disconnected peer. Returns the number of consecutive failures.
    fn record_failure(&mut self, peer: PeerId, now: Instant) -> u32 {
        for index in 0..self.bootstraps.len() {
            if self.bootstraps[index].peer == Some(peer) {
                self.record_bootstrap_failure(index, now);
            }
        }
        let away = self.known.iter().filter(|known| known.is_storing_member && !known.connected).count();
        let member_backoff = Duration::from_secs(away as u64).clamp(MIN_MEMBER_BACKOFF, MAX_MEMBER_BACKOFF);
        let Some(known) = self.known.get_mut(&peer).filter(|known| !known.connected) else { return 0 };
        known.tried = true;
        known.failures = known.failures.saturating_add(1);
        let (min, max) = match known.last_seen {
            _ if known.is_long_offline => (self.config.redial_min, member_backoff),
            Some(_) => (self.config.redial_min * OFFLINE_BACKOFF_FACTOR, self.config.redial_max),
            None if known.is_storing_member => (self.config.redial_min, member_backoff),
            None => (self.config.redial_min, MAX_UNSEEN_BACKOFF),
        };
        let (failures, next) = (known.failures, now + backoff(min, max, known.failures, &mut self.rng));
        known.next_dial = next;
        if known.last_seen.is_some() {
            let own = self.bootstraps.iter_mut().filter(|bootstrap| bootstrap.peer == Some(peer));
            own.for_each(|bootstrap| bootstrap.next_dial = next);
        }
        failures
    }

    /// Returns whether the peer has connected in this run, or is remembered from an earlier run.
    fn was_member(&self, peer: &PeerId) -> bool {
        self.known.get(peer).is_some_and(|known| known.last_seen.is_some() || known.source == PeerSource::Bootstrap)
    }

    fn record_bootstrap_failure(&mut self, index: usize, now: Instant) {
        let bootstrap = &mut self.bootstraps[index];
        bootstrap.tried = true;
        bootstrap.failures = bootstrap.failures.saturating_add(1);
        let max = self.config.redial_max;
        bootstrap.next_dial = now + backoff(self.config.redial_min, max, bootstrap.failures, &mut self.rng);
    }

    fn on_wrong_address(&mut self, peer: &PeerId, address: &A) {
        if let Some(known) = self.known.get_mut(peer) {
            known.addresses.retain(|known| known != address);
        }
        // A bootstrap node may change its identity, unless the user pinned its peer id.
        for bootstrap in self.bootstraps.iter_mut().filter(|b| b.peer == Some(*peer) && b.address == *address) {
            if !bootstrap.pinned {
                bootstrap.peer = None;
            }
        }
    }

    fn on_connected(&mut self, peer: PeerId, addresses: Vec<A>, source: PeerSource, now: Instant) {
        self.identifying.remove(&peer);
        if peer == self.local || self.banned.contains(&peer) {
            return;
        }
        self.foreign.remove(&peer);
        self.learn(peer, addresses.clone(), source, now);
        self.on_announced(&peer, addresses);
        if self.known.get(&peer).is_none() {
            // Record the peer even though it has no addresses, so that its bootstrap address is not dialled while it is
            // connected.
            self.insert(peer, Vec::new(), source, now, now);
        }
        self.last_connected = Some(now);
        // In an established network, a peer found by mDNS does not restart the lookup schedule. The newcomer runs its
        // own lookups, and if it also restarted those of every other node, one join would cost O(n²) requests.
        let is_settled = self.discovered && self.known.iter().filter(|known| known.connected).count() > SETTLED_PEERS;
        let mut is_new = false;
        if let Some(known) = self.known.get_mut(&peer) {
            // Only a newly discovered peer restarts the lookup schedule. Remembered peers are not new, and inbound
            // peers run their own lookups.
            is_new = known.last_seen.is_none()
                && match known.source {
                    PeerSource::Mdns => !is_settled,
                    PeerSource::Kademlia => !known.is_storing_member,
                    PeerSource::Manual => true,
                    PeerSource::Bootstrap | PeerSource::Incoming => false,
                };
            known.connected = true;
            known.last_seen = Some(now);
            known.tried = true;
            known.failures = 0;
        }
        for bootstrap in self.bootstraps.iter_mut().filter(|b| b.peer == Some(peer)) {
            bootstrap.tried = true;
            bootstrap.failures = 0;
        }
        if is_new {
            self.lookup_step = 0;
        }
        if is_new || self.next_lookup.is_none() {
            // The first lookup starts immediately.
            let soon = now + if self.first_lookup_done { LOOKUP_INTERVALS[0] } else { Duration::ZERO };
            self.next_lookup = Some(self.next_lookup.map_or(soon, |at| at.min(soon)));
        }
    }

    fn on_lost(&mut self, peer: PeerId, now: Instant) {
        self.identifying.remove(&peer);
        let moved = self.network_changed.is_some_and(|at| now.duration_since(at) < NETWORK_CHANGE_WINDOW);
        let next = if moved { now } else { now + self.config.redial_min };
        let tie_break = self.tie_break_delay(&peer);
        let Some(known) = self.known.get_mut(&peer).filter(|known| known.connected) else {
            self.record_failure(peer, now);
            return;
        };
        known.connected = false;
        known.last_seen = Some(now);
        known.next_dial = next + tie_break;
        self.bootstraps.iter_mut().filter(|b| b.peer == Some(peer)).for_each(|b| b.next_dial = next);
    }

    fn ignore_foreign(&mut self, peer: PeerId, now: Instant) {
        self.identifying.remove(&peer);
        self.known.remove(&peer);
        self.foreign.add(peer, FOREIGN_TTL, now);
        for index in 0..self.bootstraps.len() {
            if self.bootstraps[index].peer == Some(peer) {
                self.record_bootstrap_failure(index, now);
            }
        }
    }

    fn on_network_change(&mut self, now: Instant) {
        self.network_changed = Some(now);
        for known in self.known.iter_mut().filter(|known| !known.connected) {
            known.next_dial = known.next_dial.min(now);
        }
        self.bootstraps.iter_mut().for_each(|bootstrap| bootstrap.next_dial = bootstrap.next_dial.min(now));
    }

    /// Performs all due work and computes the next timeout.
    fn advance(&mut self, now: Instant) {
        self.known.forget_old(now);
        self.foreign.expire(now);
        self.banned.expire(now);
        self.dial(now);
        self.check_remembered(now);
        self.start_due_lookups(now);
        self.discovered = self.discovered || self.first_round_is_over(now);
        self.due = self.next_due(now);
    }

    fn dial(&mut self, now: Instant) {
        let mut due: Vec<_> = self.targets().filter(|(at, _)| *at <= now).collect();
        due.sort_unstable();
        for (_, target) in due {
            // Several targets may resolve to the same peer.
            if self.attempts.len() >= MAX_ATTEMPTS || self.is_in_flight(target) {
                continue;
            }
            let attempt = self.next_attempt;
            self.next_attempt += 1;
            let target = self.resolve(target);
            self.attempts.insert(attempt, target);
            if let DialTarget::Peer(peer) = target
                && self.addresses(&peer).is_empty()
            {
                // Without an address, the dial fails immediately. Repeated failures trigger a lookup of the peer's
                // addresses.
                self.on_failed(attempt, DialFailure::Unreachable, now);
                continue;
            }
            self.outputs.push_back(match target {
                DialTarget::Peer(peer) => DiscoveryOutput::DialPeer { attempt, peer, addresses: self.addresses(&peer) },
                DialTarget::Bootstrap(index) => {
                    DiscoveryOutput::DialBootstrap { attempt, address: self.bootstraps[index].address.clone() }
                }
            });
        }
    }

    /// Returns all dial targets with their due times.
    fn targets(&self) -> impl Iterator<Item = (Instant, DialTarget)> {
        let dialable = |peer: PeerId| !self.is_connected(&peer) && !self.banned.contains(&peer);
        let bootstraps = self.bootstraps.iter().enumerate();
        let bootstraps = bootstraps.filter(move |(_, b)| !b.is_self && b.peer.is_none_or(dialable));
        let known =
            self.mesh().filter(|known| !known.connected && (known.is_storing_member || !known.addresses.is_empty()));
        let known = known.map(|known| (known.next_dial, DialTarget::Peer(known.peer)));
        let targets = bootstraps.map(|(index, b)| (b.next_dial, DialTarget::Bootstrap(index))).chain(known);
        targets.filter(|(_, target)| !self.is_in_flight(*target))
    }

    /// Returns whether the target is being dialled, or is connected and waiting for the libp2p identify exchange.
    fn is_in_flight(&self, target: DialTarget) -> bool {
        let target = self.resolve(target);
        let identifying = matches!(target, DialTarget::Peer(peer) if self.identifying.contains(&peer));
        identifying || self.attempts.values().any(|of| *of == target)
    }

    /// Resolves a bootstrap target to its peer, if known.
    fn resolve(&self, target: DialTarget) -> DialTarget {
        match target {
            DialTarget::Bootstrap(index) => self.bootstraps[index].peer.map_or(target, DialTarget::Peer),
            DialTarget::Peer(_) => target,
        }
    }

    fn is_connected(&self, peer: &PeerId) -> bool {
        self.known.get(peer).is_some_and(|known| known.connected)
    }

    /// Returns the ids of the peers that this node stays connected to.
    pub fn mesh_peers(&self) -> impl Iterator<Item = PeerId> {
        self.mesh().map(|known| known.peer)
    }

    /// Returns the peers to stay connected to: the `full_mesh` nearest known peers, and all storing members.
    fn mesh(&self) -> impl Iterator<Item = &DiscoveredPeer<A>> {
        let further = self.known.recent().skip(self.config.full_mesh).filter(|known| known.is_storing_member);
        self.nearest().chain(further).chain(self.known.iter().filter(|known| known.is_long_offline))
    }

    /// Returns the `full_mesh` known peers that are nearest to this node by XOR distance.
    fn nearest(&self) -> impl Iterator<Item = &DiscoveredPeer<A>> {
        self.known.recent().take(self.config.full_mesh)
    }

    /// Skips the initial lookups if most peers remembered from earlier runs have reconnected. Peers that joined in the
    /// meantime are found by the later periodic lookups, or find this node themselves.
    fn check_remembered(&mut self, now: Instant) {
        if !self.trying_remembered || !self.nearest().all(|known| known.tried) {
            return;
        }
        self.trying_remembered = false;
        let connected = self.nearest().filter(|known| known.connected).count();
        if connected * 2 > self.nearest().count() {
            self.first_lookup_done = true;
            self.lookup_step = IDLE_STEP + 1;
            self.next_lookup = Some(now + LOOKUP_INTERVALS[IDLE_STEP]);
        }
    }

    /// Returns the time and reason of the next timeout. While the limit on concurrent dials is reached, due dials do
    /// not count, because an attempt must finish first.
    fn next_due(&self, now: Instant) -> Option<(Instant, &'static str)> {
        let round = [self.config.mdns_wait, Some(self.config.first_round)];
        let round = round
            .into_iter()
            .flatten()
            .map(|duration| self.started + duration)
            .chain(self.quiet_deadline())
            .map(|at| (at, "the end of the first round"))
            .filter(|(at, _)| !self.discovered && *at > now);
        let has_capacity = self.attempts.len() < MAX_ATTEMPTS;
        let dials = self.targets().filter(|_| has_capacity).map(|(at, target)| match target {
            DialTarget::Bootstrap(_) => (at, "a bootstrap address"),
            DialTarget::Peer(_) => (at, "a known peer"),
        });
        let hold_until = self.started + self.config.first_round / 2;
        let held = |at: Instant| if self.trying_remembered { at.max(hold_until) } else { at };
        let lookup = self.next_lookup.filter(|_| self.lookups_in_flight == 0).map(|at| (held(at), "a lookup"));
        let old = self.known.recent().filter(|known| !known.connected).map(|k| (k.expires_at(), "a peer to forget"));
        let ignored = [self.foreign.next_expiry(), self.banned.next_expiry()]
            .into_iter()
            .flatten()
            .map(|at| (at, "the expiry of an ignored peer"));
        round.chain(dials).chain(lookup).chain(old).chain(ignored).min_by_key(|(at, _)| *at)
    }
}

impl<A: Clone + Eq> StateMachine for Discovery<A> {
    type Input = DiscoveryInput<A>;
    type Output = DiscoveryOutput<A>;

    fn handle(&mut self, now: Instant, input: DiscoveryInput<A>) {
        match input {
            DiscoveryInput::Discovered { peer, addresses, source } => self.learn(peer, addresses, source, now),
            DiscoveryInput::StoringMembers(members) => self.on_storing_members(members, now),
            DiscoveryInput::Established { attempt, peer } => self.on_established(attempt, peer),
            DiscoveryInput::Failed { attempt, reason } => self.on_failed(attempt, reason, now),
            DiscoveryInput::WrongAddress { peer, address } => self.on_wrong_address(&peer, &address),
            DiscoveryInput::Connected { peer, addresses, source } => self.on_connected(peer, addresses, source, now),
            DiscoveryInput::Announced { peer, addresses } => self.on_announced(&peer, addresses),
            DiscoveryInput::Lost { peer } => self.on_lost(peer, now),
            DiscoveryInput::NetworkChanged => self.on_network_change(now),
            DiscoveryInput::RestartLookups => self.restart_lookups(now),
            // A known member is not treated as foreign. If its connection drops during protocol negotiation, it merely
            // appears not to support identify.
            DiscoveryInput::Foreign { peer } if self.was_member(&peer) => {}
            DiscoveryInput::Foreign { peer } => self.ignore_foreign(peer, now),
            DiscoveryInput::Banned { peer, duration } => {
                // Keep the peer from being redialled before its connection has closed, even if the ban expires sooner.
                if self.is_connected(&peer) {
                    self.identifying.insert(peer);
                }
                self.known.remove(&peer);
                self.banned.add(peer, duration, now);
            }
            DiscoveryInput::LookupDone => {
                self.lookups_in_flight = self.lookups_in_flight.saturating_sub(1);
                self.first_lookup_done |= self.lookups_in_flight == 0;
            }
        }
        self.advance(now);
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.advance(now);
    }

    fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        self.due
    }

    fn poll_output(&mut self) -> Option<DiscoveryOutput<A>> {
        self.outputs.pop_front()
    }
}

/// Returns the exponential backoff, with jitter, after `failures` consecutive failures.
fn backoff(min: Duration, max: Duration, failures: u32, rng: &mut SeededRng) -> Duration {
    let doubled = min.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1).min(16)));
    rng.jitter(doubled.min(max), JITTER)
}
