//! Tracks the known storing peers and ranks them by XOR distance, to find the peers closest to a chunk's key.
//!
//! A peer becomes known through the transfer protocol's handshake, in which it announces whether it stores chunks, is
//! full, or is *draining* (handing its chunks over before it leaves). The closest peers are then computed locally. A
//! Kademlia lookup is needed only for a key in a region of the keyspace that no recent lookup has covered.
//!
//! [`LocateTable`] holds the known peers, and [`handshake_scheduler::HandshakeScheduler`] schedules the handshakes.
//! Neither does I/O or reads a clock: the caller reports connections, handshakes, lookup results and the current time.

pub mod handshake_scheduler;
mod sites;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use self::sites::KnownSites;
use crate::{
    key::Key,
    label::Label,
    placement,
    placement::{EXTRA_CANDIDATES, KeyedPeer, MAX_INDEXING_ALL, Region, RegionCache},
    ranking::Ranking,
    replication::PeerFlags,
};

/// How long a disconnected storing peer still counts as part of the network.
pub const SEEN_WINDOW: Duration = Duration::from_secs(3600);
/// How long to wait after a failed lookup before starting another. Meanwhile, the closest peers are chosen from the
/// peers that are already known.
const LOOKUP_BACKOFF: Duration = Duration::from_secs(5);
/// Maximum number of remembered peers, far more than are ever connected at once. The peers that have been disconnected
/// the longest are evicted first.
const MAX_KNOWN_PEERS: usize = 8192;
/// Minimum number of peers that a keyspace region must contain for a lookup result to be reused across the region.
///
/// This is the number of candidates for a chunk with the default three copies. A lookup returns only 20 peers, so it
/// cannot guarantee the 16 + 4 candidates for the maximum number of copies. Chunks with more than three copies
/// therefore also rely on the peers found by lookups in neighbouring regions.
const REGION_PEERS: usize = 3 + EXTRA_CANDIDATES;
/// Number of peers in a full lookup result (Kademlia's k).
const LOOKUP_RESULT_SIZE: usize = 20;

/// What this node knows about a peer with which it has completed a handshake.
#[derive(Clone, Debug)]
struct GreetedPeer {
    key: Key,
    status: PeerFlags,
    label: Label,
    /// Identifies the connection on which the last handshake took place, or is `None` if that handshake was before this
    /// node restarted.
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

/// The known peers (at most 8,192), ranked by XOR distance, and a [`RegionCache`] of the keyspace regions that need no
/// new lookup.
#[derive(Debug)]
pub struct LocateTable {
    id: PeerId,
    /// This node, if it stores chunks.
    local: Option<KeyedPeer>,
    known: BTreeMap<PeerId, GreetedPeer>,
    /// The connected storing peers that are not draining. Includes this node if it stores chunks and is not draining.
    ranking: Arc<Ranking>,
    /// Like `ranking`, but including draining peers.
    sources: Arc<Ranking>,
    draining: bool,
    regions: RegionCache,
    lookup_failed: Option<Instant>,
    /// The peers that were locked out by a rotation of the network key. None of them counts as a storing peer.
    excluded: BTreeSet<PeerId>,
    sites: KnownSites,
}

impl LocateTable {
    /// Creates a table without peers. If `storing` is set, this node is itself a candidate for storing chunks.
    pub fn new(id: PeerId, storing: bool) -> Self {
        let local = storing.then(|| KeyedPeer::from(id));
        let ranking = Arc::new(Ranking::new(local));
        let sources = ranking.clone();
        let (known, regions) = (BTreeMap::new(), RegionCache::default());
        Self {
            id,
            local,
            known,
            ranking,
            sources,
            draining: false,
            regions,
            lookup_failed: None,
            excluded: BTreeSet::new(),
            sites: KnownSites::default(),
        }
    }

    /// Records a handshake with `peer` on the connection identified by `epoch`.
    ///
    /// Returns whether a storing peer appeared, changed its status or reconnected. A reconnection counts because the
    /// peer may have lost its chunks in the meantime.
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
        // An unknown peer may be a storing member that was offline for long, and has returned as a light machine.
        let was_storing = before.as_ref().is_none_or(|before| before.status.storing);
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
            // A handshake from before this node's restart is stale, so the peer counts as connected only after a new
            // handshake.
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
        // Most calls change nothing: every ping response updates the network layer's peer table, which triggers a call.
        if changed_keys.is_empty() {
            return false;
        }
        for key in changed_keys {
            self.regions.invalidate(&key);
        }
        self.update_rankings()
    }

    /// Restores the storing peers known before a restart, each with the time since it was last seen. A peer counts in
    /// [`recent_count`](Self::recent_count) until it has not been seen for an hour. Peers last seen over an hour ago
    /// are ignored.
    pub fn restore(&mut self, now: Instant, storing: impl IntoIterator<Item = (PeerId, Duration)>) {
        for (peer, ago) in storing.into_iter().filter(|(_, ago)| *ago < SEEN_WINDOW).take(MAX_KNOWN_PEERS) {
            // After a reboot, the monotonic clock may be unable to represent a time that is `ago` in the past.
            let last_seen = now.checked_sub(ago).unwrap_or(now);
            let status = PeerFlags { storing: !self.excluded.contains(&peer), ..PeerFlags::default() };
            let (key, label) = (Key::from(&peer), Label::default());
            let known = GreetedPeer { key, status, label, epoch: None, connected: false, last_seen };
            self.known.entry(peer).or_insert(known);
        }
    }

    /// Sets the locked-out peers. They no longer count as storing peers, so nothing waits for them. Returns whether any
    /// of them counted as storing before.
    pub fn exclude(&mut self, excluded: BTreeSet<PeerId>) -> bool {
        let mut changed = false;
        for (_, known) in self.known.iter_mut().filter(|(peer, _)| excluded.contains(peer)) {
            changed |= std::mem::take(&mut known.status.storing);
        }
        self.excluded = excluded;
        self.update_rankings() || changed
    }

    /// Removes the disconnected peers for which `has_left` returns `true`, so that no write expects them to store a
    /// copy. Returns whether any removed peer was a storing peer.
    pub fn forget(&mut self, has_left: impl Fn(&PeerId) -> bool) -> bool {
        let gone = self.known.extract_if(.., |peer, known| !known.connected && has_left(peer));
        let has_storing = gone.filter(|(_, known)| known.status.storing).count() > 0;
        self.update_sites();
        has_storing
    }

    /// Returns the peers that may store the chunk at `key`, closest first (see [`placement::candidates`]). `own` holds
    /// this node's flags.
    pub fn candidates(&self, key: &Key, copies: usize, own: PeerFlags) -> Vec<PeerId> {
        let flags = |peer: &PeerId| self.known.get(peer).map_or(own, |known| known.status);
        placement::candidates(&self.ranking, key, copies, self.sites.has_labels, flags)
    }

    /// Returns the peers to ask for the chunk at `key`, in the order to try them (see [`placement::sources`]), and
    /// those of this node's site first. This node is treated as a full peer, because it has already checked its own
    /// store.
    pub fn read_order(&self, key: &Key, limit: usize) -> Vec<PeerId> {
        let is_full = |peer: &PeerId| self.known.get(peer).is_none_or(|known| known.status.full);
        if !self.sites.has_other_site {
            return placement::sources(&self.sources, key, limit, is_full);
        }
        let mut peers = placement::sources(&self.sources, key, limit.max(MAX_INDEXING_ALL), is_full);
        peers.sort_by_cached_key(|peer| self.is_elsewhere(peer));
        peers.truncate(limit);
        peers
    }

    /// Sets whether this node is draining, that is, handing its chunks over before it leaves. Returns whether the value
    /// changed.
    pub fn set_draining(&mut self, draining: bool) -> bool {
        let changed = self.draining != draining;
        self.draining = draining;
        self.update_rankings();
        changed
    }

    /// Rebuilds `ranking` and `sources`. Returns whether `ranking` changed.
    fn update_rankings(&mut self) -> bool {
        self.update_sites();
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

    /// Returns the peers that can accept a chunk: the connected storing peers that have completed a handshake and are
    /// not draining. May include this node.
    pub fn ranking(&self) -> Arc<Ranking> {
        self.ranking.clone()
    }

    /// Returns the peers that can serve a chunk, including draining peers.
    pub fn sources(&self) -> Arc<Ranking> {
        self.sources.clone()
    }

    /// Returns the label (machine name) that `peer` sent in its handshake, if any.
    pub fn label(&self, peer: &PeerId) -> Option<Label> {
        self.known.get(peer).map(|known| &known.label).filter(|label| !label.is_empty()).cloned()
    }

    /// Returns the peers with this label.
    pub fn peers_with_label(&self, label: &str) -> Vec<PeerId> {
        self.known.iter().filter(|(_, known)| known.label.as_str() == label).map(|(peer, _)| *peer).collect()
    }

    /// Returns whether `peer` is connected and has completed a handshake.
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

    /// Counts the storing, non-draining peers seen within [`SEEN_WINDOW`]. Includes this node if it stores chunks and
    /// is not draining.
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

    /// Returns the peers that announced in their last handshake that they store no chunks or are draining.
    pub fn not_storing(&self) -> BTreeSet<PeerId> {
        let others = self.known.iter().filter(|(_, known)| !known.status.storing || known.status.draining);
        others.map(|(peer, _)| *peer).collect()
    }

    /// Returns the storing peers that have completed a handshake since start-up and were seen within [`SEEN_WINDOW`],
    /// each with the time since it was last seen.
    pub fn recently_greeted(&self, now: Instant) -> BTreeMap<PeerId, Duration> {
        let met = self.storing().filter(|(_, known)| known.epoch.is_some() && known.is_recent(now));
        let ago =
            |known: &GreetedPeer| now.saturating_duration_since(if known.connected { now } else { known.last_seen });
        met.map(|(peer, known)| (*peer, ago(known))).collect()
    }

    /// Returns whether the Kademlia lookup of `key` can be skipped, either because a recent lookup covers the key's
    /// region or because a lookup has just failed.
    pub fn covers(&self, now: Instant, key: &Key) -> bool {
        let in_backoff = self.lookup_failed.is_some_and(|at| now.saturating_duration_since(at) < LOOKUP_BACKOFF);
        in_backoff || self.regions.covers(key, now)
    }

    /// Records the result of a Kademlia lookup of `key`. Call this after the handshakes with the reachable peers in
    /// `answer`. An empty result counts as a failed lookup.
    ///
    /// A malicious responder can hide honest peers by returning only colluding peers (Netto, Cholez and Ignat, "Active
    /// Sybil Attack and Efficient Defense Strategy in IPFS DHT", 2025). If the result omits over a quarter of the
    /// connected peers in its region, it is therefore cached only for `key` and not for the whole region.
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
