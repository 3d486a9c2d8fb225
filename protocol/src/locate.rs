//! Tracks greeted peers and ranks the storing peers by distance to a key.
//!
//! [`LocateTable`] holds the known peers; [`handshake_scheduler::HandshakeScheduler`] schedules greetings. Both are pure: the driver reports
//! connections, greetings and the time.

pub mod handshake_scheduler;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use crate::{
    key::Key,
    label::Label,
    placement,
    placement::{EXTRA_CANDIDATES, KeyedPeer, Region, RegionCache},
    ranking::Ranking,
    replication::PeerFlags,
};

/// How long a disconnected storing peer still counts as part of the network.
pub const SEEN_WINDOW: Duration = Duration::from_secs(3600);
/// Time after a failed lookup during which only known peers are ranked.
const LOOKUP_BACKOFF: Duration = Duration::from_secs(5);
/// Maximum number of remembered peers, far more than are ever connected. The longest disconnected are evicted first.
const MAX_KNOWN_PEERS: usize = 8192;
/// Minimum number of peers in a region: the candidates for a chunk with the usual three copies. Chunks with more copies
/// also rely on neighbouring lookups, because a lookup returns 20 peers and cannot guarantee 16 + 4.
const REGION_PEERS: usize = 3 + EXTRA_CANDIDATES;
/// Number of peers in a full lookup result (Kademlia's k).
const LOOKUP_RESULT_SIZE: usize = 20;

/// State of a greeted peer.
#[derive(Clone, Debug)]
struct GreetedPeer {
    key: Key,
    status: PeerFlags,
    label: Label,
    /// Connection on which the peer was greeted, or `None` if that was before a restart.
    epoch: Option<u64>,
    connected: bool,
    /// Last time the peer was seen connected.
    last_seen: Instant,
}

impl GreetedPeer {
    fn is_recent(&self, now: Instant) -> bool {
        self.connected || now.saturating_duration_since(self.last_seen) < SEEN_WINDOW
    }
}

/// Table of known peers, bounded to 8,192 peers plus the cached [`RegionCache`].
#[derive(Debug)]
pub struct LocateTable {
    local: Option<KeyedPeer>,
    known: BTreeMap<PeerId, GreetedPeer>,
    /// Connected storing peers that are not draining, including this node if it qualifies.
    ranking: Arc<Ranking>,
    /// Like `ranking`, but including draining peers.
    sources: Arc<Ranking>,
    draining: bool,
    regions: RegionCache,
    lookup_failed: Option<Instant>,
    /// The peers that a rotation has locked out. None of them counts as storing.
    excluded: BTreeSet<PeerId>,
}

impl LocateTable {
    /// Creates a table without peers. This node is a candidate if `storing` is set.
    pub fn new(local: PeerId, storing: bool) -> Self {
        let local = storing.then(|| KeyedPeer::from(local));
        let ranking = Arc::new(Ranking::new(local));
        let sources = ranking.clone();
        let (known, regions) = (BTreeMap::new(), RegionCache::default());
        Self {
            local,
            known,
            ranking,
            sources,
            draining: false,
            regions,
            lookup_failed: None,
            excluded: BTreeSet::new(),
        }
    }

    /// Records a greeting received on connection `epoch`. Returns whether a storing peer appeared, changed its status
    /// or reconnected; after a reconnect it may have lost its chunks.
    pub fn on_handshake(
        &mut self,
        now: Instant,
        (peer, label): (PeerId, Label),
        epoch: u64,
        connected: bool,
        status: PeerFlags,
    ) -> bool {
        let key = Key::from(&peer);
        let status = PeerFlags { storing: status.storing && !self.excluded.contains(&peer), ..status };
        let known = GreetedPeer { key, status, label, epoch: Some(epoch), connected, last_seen: now };
        let before = self.known.insert(peer, known);
        let same = |before: &GreetedPeer| before.epoch == Some(epoch) && before.status == status;
        let was_storing = before.as_ref().is_some_and(|before| before.status.storing);
        let is_new = (status.storing || was_storing) && !before.as_ref().is_some_and(same);
        if before.is_none_or(|before| before.epoch.is_none()) {
            self.regions.invalidate(&key);
        }
        if self.known.len() > MAX_KNOWN_PEERS
            && let Some(oldest) =
                self.known.iter().filter(|(_, known)| !known.connected).min_by_key(|(_, k)| k.last_seen)
        {
            let oldest = *oldest.0;
            self.known.remove(&oldest);
        }
        self.update_rankings() || is_new
    }

    /// Updates which peers are connected. Returns whether the ranking changed.
    pub fn update_connected(&mut self, now: Instant, connected: impl Fn(&PeerId) -> bool) -> bool {
        let mut changed_keys = Vec::new();
        self.known.retain(|peer, known| {
            // A greeting from before the restart is stale, so the peer must greet again.
            let connected = known.epoch.is_some() && connected(peer);
            if known.connected != connected {
                changed_keys.push(known.key);
            }
            if known.connected || connected {
                known.last_seen = now;
            }
            known.connected = connected;
            known.is_recent(now)
        });
        // Most calls change nothing, because every pong also updates the network's peer table.
        if changed_keys.is_empty() {
            return false;
        }
        for key in changed_keys {
            self.regions.invalidate(&key);
        }
        self.update_rankings()
    }

    /// Restores storing peers from before a restart, each with the time since it was last seen. They count in
    /// [`recent_count`](Self::recent_count) until that reaches an hour; older peers are ignored.
    pub fn restore(&mut self, now: Instant, storing: impl IntoIterator<Item = (PeerId, Duration)>) {
        for (peer, ago) in storing.into_iter().filter(|(_, ago)| *ago < SEEN_WINDOW).take(MAX_KNOWN_PEERS) {
            // The monotonic clock may not reach back that far after a reboot.
            let last_seen = now.checked_sub(ago).unwrap_or(now);
            let status = PeerFlags {
                storing: !self.excluded.contains(&peer),
                full: false,
                failing: false,
                draining: false,
                indexes_all: false,
            };
            let (key, label) = (Key::from(&peer), Label::default());
            let known = GreetedPeer { key, status, label, epoch: None, connected: false, last_seen };
            self.known.entry(peer).or_insert(known);
        }
    }

    /// Stops counting the `excluded` peers as storing, and so waiting for them. Returns whether any had counted.
    pub fn exclude(&mut self, excluded: BTreeSet<PeerId>) -> bool {
        let mut changed = false;
        for (_, known) in self.known.iter_mut().filter(|(peer, _)| excluded.contains(peer)) {
            changed |= std::mem::take(&mut known.status.storing);
        }
        self.excluded = excluded;
        self.update_rankings() || changed
    }

    /// Drops the absent peers that `has_left`, so that no write expects a copy from them. Returns whether any stored.
    pub fn forget(&mut self, has_left: impl Fn(&PeerId) -> bool) -> bool {
        let gone = self.known.extract_if(.., |peer, known| !known.connected && has_left(peer));
        gone.filter(|(_, known)| known.status.storing).count() > 0
    }

    /// Returns the [`placement::candidates`] for a chunk. `own` are this node's flags.
    pub fn candidates(&self, key: &Key, copies: usize, own: PeerFlags) -> Vec<PeerId> {
        placement::candidates(&self.ranking, key, copies, |peer| self.known.get(peer).map_or(own, |known| known.status))
    }

    /// Returns the [`placement::sources`] of a chunk. This node has looked in its own store, and so counts as full.
    pub fn read_order(&self, key: &Key, limit: usize) -> Vec<PeerId> {
        placement::sources(&self.sources, key, limit, |peer| self.known.get(peer).is_none_or(|known| known.status.full))
    }

    /// Sets whether this node is draining. Returns whether the value changed.
    pub fn set_draining(&mut self, draining: bool) -> bool {
        let changed = self.draining != draining;
        self.draining = draining;
        self.update_rankings();
        changed
    }

    /// Treats the selected peers as draining until their next greeting. Returns whether any status changed.
    pub fn mark_draining(&mut self, selected: impl Fn(&PeerId) -> bool) -> bool {
        let mut changed = false;
        for (_, known) in self.known.iter_mut().filter(|(peer, _)| selected(peer)) {
            changed |= !std::mem::replace(&mut known.status.draining, true);
        }
        self.update_rankings() || changed
    }

    /// Rebuilds `ranking` and `sources`. Returns whether `ranking` changed.
    fn update_rankings(&mut self) -> bool {
        let connected = |(peer, known): (&PeerId, &GreetedPeer)| {
            let candidate = KeyedPeer { peer: *peer, key: known.key };
            (known.status.storing && known.connected).then_some((candidate, known.status.draining))
        };
        let own = self.local.map(|local| (local, self.draining));
        let all: Vec<_> = self.known.iter().filter_map(connected).chain(own).collect();
        let staying = all.iter().filter(|(_, draining)| !draining).map(|(candidate, _)| *candidate);
        let ranking = Ranking::new(staying);
        let sources = Ranking::new(all.iter().map(|(candidate, _)| *candidate));
        if *self.sources != sources {
            self.sources = Arc::new(sources);
        }
        let changed = *self.ranking != ranking;
        if changed {
            self.ranking = Arc::new(ranking);
        }
        changed
    }

    /// Iterates over the storing peers that are not draining.
    fn storing(&self) -> impl Iterator<Item = (&PeerId, &GreetedPeer)> {
        self.known.iter().filter(|(_, known)| known.status.storing && !known.status.draining)
    }

    /// Returns the peers that can accept a chunk: greeted, connected, storing and not draining. May include this node.
    pub fn ranking(&self) -> Arc<Ranking> {
        self.ranking.clone()
    }

    /// Returns the peers that can serve a chunk, including draining peers.
    pub fn sources(&self) -> Arc<Ranking> {
        self.sources.clone()
    }

    /// Returns the label of `peer`, if it sent any.
    pub fn label(&self, peer: &PeerId) -> Option<Label> {
        self.known.get(peer).map(|known| &known.label).filter(|label| !label.is_empty()).cloned()
    }

    /// Returns the peers with this label.
    pub fn peers_with_label(&self, label: &str) -> Vec<PeerId> {
        self.known.iter().filter(|(_, known)| known.label.as_str() == label).map(|(peer, _)| *peer).collect()
    }

    /// Returns whether `peer` is greeted and connected.
    pub fn is_connected(&self, peer: &PeerId) -> bool {
        self.known.get(peer).is_some_and(|known| known.connected)
    }

    /// Counts the connected storing peers, excluding this node and draining peers.
    pub fn reachable(&self) -> usize {
        self.ranking.len() - usize::from(self.includes_local())
    }

    fn includes_local(&self) -> bool {
        self.local.is_some() && !self.draining
    }

    /// Counts the storing, non-draining peers seen within [`SEEN_WINDOW`], including this node if it qualifies.
    pub fn recent_count(&self, now: Instant) -> usize {
        self.storing().filter(|(_, known)| known.is_recent(now)).count() + usize::from(self.includes_local())
    }

    /// Returns the storing peers seen within [`SEEN_WINDOW`] that are now disconnected.
    pub fn missing(&self, now: Instant) -> Vec<PeerId> {
        let missing = self.storing().filter(|(_, known)| !known.connected && known.is_recent(now));
        missing.map(|(peer, _)| *peer).collect()
    }

    /// Yields every known storing peer, draining or not, with whether it is connected and its advertised status.
    pub fn all_storing(&self) -> impl Iterator<Item = (PeerId, bool, PeerFlags)> + '_ {
        let storing = self.known.iter().filter(|(_, known)| known.status.storing);
        storing.map(|(peer, known)| (*peer, known.connected, known.status))
    }

    /// Returns the peers whose last greeting says that they store nothing, or are draining.
    pub fn not_storing(&self) -> BTreeSet<PeerId> {
        let others = self.known.iter().filter(|(_, known)| !known.status.storing || known.status.draining);
        others.map(|(peer, _)| *peer).collect()
    }

    /// Returns the storing peers greeted since start-up and seen within [`SEEN_WINDOW`], with the time since each was
    /// seen.
    pub fn recently_greeted(&self, now: Instant) -> BTreeMap<PeerId, Duration> {
        let met = self.storing().filter(|(_, known)| known.epoch.is_some() && known.is_recent(now));
        let ago =
            |known: &GreetedPeer| now.saturating_duration_since(if known.connected { now } else { known.last_seen });
        met.map(|(peer, known)| (*peer, ago(known))).collect()
    }

    /// Returns whether `key` needs no lookup, because its region is cached or a lookup has just failed.
    pub fn covers(&self, now: Instant, key: &Key) -> bool {
        let in_backoff = self.lookup_failed.is_some_and(|at| now.saturating_duration_since(at) < LOOKUP_BACKOFF);
        in_backoff || self.regions.covers(key, now)
    }

    /// Records the result of a lookup of `key`, after its reachable peers were greeted. An empty result is a failure.
    ///
    /// A responder can hide peers by returning only its accomplices (Netto, Cholez and Ignat, "Active Sybil Attack and
    /// Efficient Defense Strategy in IPFS DHT", 2025). A result that omits over a quarter of the connected peers in its
    /// region is therefore cached only for `key`.
    pub fn on_lookup(&mut self, now: Instant, key: &Key, answer: &[PeerId]) {
        self.lookup_failed = answer.is_empty().then_some(now);
        if answer.is_empty() {
            return;
        }
        let all = answer.len() < LOOKUP_RESULT_SIZE && self.known.len() <= answer.len();
        let region = Region::from_lookup(key, answer, REGION_PEERS, all);
        let in_region = || self.storing().filter(|(_, known)| known.connected && region.contains(&known.key));
        let omitted = in_region().filter(|(peer, _)| !answer.contains(peer)).count();
        let plausible = omitted * 4 <= in_region().count();
        self.regions.insert(if plausible { region } else { Region::around(key, 256) }, now);
    }
}
