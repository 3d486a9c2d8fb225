//! The table of known peers, ordered by XOR distance from this node, and the list of temporarily ignored peers.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::PeerSource;
use crate::{Distance, Key, PeerId};

/// Maximum number of known peers. The value is a guess, well above the number of connections.
pub const MAX_KNOWN: usize = 2048;
/// Maximum number of addresses kept per peer. It allows for two transports on each of eight interface addresses, which
/// is a guess.
pub const MAX_ADDRESSES: usize = 16;
/// How long a peer is redialled after it was last seen or reported, unless it is a storing member.
const PEER_TTL: Duration = Duration::from_secs(60 * 60);
/// Longest time for which a peer is ignored. The cap keeps `Instant` addition from overflowing.
const MAX_IGNORE_DURATION: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The addresses and dial state of a known peer.
#[derive(Clone, Debug)]
pub(super) struct DiscoveredPeer<A> {
    pub peer: PeerId,
    pub addresses: Vec<A>,
    pub source: PeerSource,
    /// Whether the peer is connected and identified as a member.
    pub connected: bool,
    /// When the peer was last connected.
    pub last_seen: Option<Instant>,
    /// When any discovery source last reported the peer.
    pub last_reported: Instant,
    /// Number of consecutive failed dials.
    pub failures: u32,
    /// Number of dials in which the peer refused the admission handshake. Counted only until the peer first connects.
    pub refusals: u32,
    /// When the peer is dialled next, if it is not connected.
    pub next_dial: Instant,
    /// Whether the peer has connected, or a dial has failed, at least once.
    pub tried: bool,
    /// Whether the peer is a member of a private network and holds replicas.
    pub is_storing_member: bool,
    /// Whether the entry has expired and is kept only because the peer is a storing member. The peer then does not
    /// count towards the `full_mesh` nearest peers.
    pub is_long_offline: bool,
}

impl<A> DiscoveredPeer<A> {
    /// Returns when the entry expires, unless the peer is connected.
    pub fn expires_at(&self) -> Instant {
        self.last_seen.map_or(self.last_reported, |seen| seen.max(self.last_reported)) + PEER_TTL
    }
}

impl<A: Eq> DiscoveredPeer<A> {
    /// Adds addresses reported by other peers. They may be stale or wrong, so they displace at most half of the
    /// existing addresses in a full list.
    pub fn add_addresses(&mut self, mut addresses: Vec<A>) {
        let rest = addresses.split_off(addresses.len().min(MAX_ADDRESSES / 2));
        let old = std::mem::take(&mut self.addresses);
        self.addresses = distinct(addresses.into_iter().chain(old).chain(rest));
    }
}

/// Returns the first [`MAX_ADDRESSES`] distinct addresses.
pub(super) fn distinct<A: Eq>(addresses: impl IntoIterator<Item = A>) -> Vec<A> {
    let mut kept = Vec::new();
    for address in addresses {
        if !kept.contains(&address) {
            kept.push(address);
        }
        if kept.len() == MAX_ADDRESSES {
            break;
        }
    }
    kept
}

/// The table of known peers, ordered by XOR distance from this node. It holds at most [`MAX_KNOWN`] peers.
#[derive(Clone, Debug)]
pub(super) struct DiscoveredPeers<A> {
    local_key: Key,
    peers: BTreeMap<Distance, DiscoveredPeer<A>>,
}

impl<A> DiscoveredPeers<A> {
    /// Creates an empty table ordered by distance from `local`.
    pub fn new(local: &PeerId) -> Self {
        Self { local_key: Key::from(local), peers: BTreeMap::new() }
    }

    fn distance(&self, peer: &PeerId) -> Distance {
        Key::from(peer).distance(&self.local_key)
    }

    pub fn get(&self, peer: &PeerId) -> Option<&DiscoveredPeer<A>> {
        self.peers.get(&self.distance(peer))
    }

    pub fn get_mut(&mut self, peer: &PeerId) -> Option<&mut DiscoveredPeer<A>> {
        let distance = self.distance(peer);
        self.peers.get_mut(&distance)
    }

    /// Adds a peer. If the table is full, the least recently seen peer that is neither connected nor a storing member
    /// is evicted. If there is no such peer, the new peer is dropped.
    pub fn insert(&mut self, known: DiscoveredPeer<A>) {
        if self.peers.len() >= MAX_KNOWN {
            let idle = self.peers.iter().filter(|(_, known)| !known.connected && !known.is_storing_member);
            let stale =
                idle.min_by_key(|(_, known)| (known.last_seen, known.last_reported)).map(|(distance, _)| *distance);
            if stale.and_then(|distance| self.peers.remove(&distance)).is_none() {
                return;
            }
        }
        self.peers.insert(self.distance(&known.peer), known);
    }

    pub fn remove(&mut self, peer: &PeerId) {
        let distance = self.distance(peer);
        self.peers.remove(&distance);
    }

    /// Iterates over the peers, nearest first.
    pub fn iter(&self) -> impl Iterator<Item = &DiscoveredPeer<A>> {
        self.peers.values()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut DiscoveredPeer<A>> {
        self.peers.values_mut()
    }

    /// Iterates over the peers that have not expired, nearest first.
    pub fn recent(&self) -> impl Iterator<Item = &DiscoveredPeer<A>> {
        self.iter().filter(|known| !known.is_long_offline)
    }

    /// Removes disconnected peers that have expired, except for storing members.
    pub fn forget_old(&mut self, now: Instant) {
        self.peers.retain(|_, known| {
            known.is_long_offline = !known.connected && known.expires_at() <= now;
            known.is_storing_member || !known.is_long_offline
        });
    }
}

/// Peers that are ignored until a deadline.
#[derive(Clone, Debug)]
pub(super) struct IgnoredPeers {
    until: BTreeMap<PeerId, Instant>,
    capacity: usize,
}

impl IgnoredPeers {
    /// Creates an empty list of at most `capacity` peers.
    pub fn new(capacity: usize) -> Self {
        Self { until: BTreeMap::new(), capacity }
    }

    /// Ignores a peer for `duration`, never shortening an existing entry. A full list evicts the entry that expires
    /// first.
    pub fn add(&mut self, peer: PeerId, duration: Duration, now: Instant) {
        let until = now + duration.min(MAX_IGNORE_DURATION);
        if self.until.len() >= self.capacity
            && !self.until.contains_key(&peer)
            && let Some(soonest) = self.until.iter().min_by_key(|(_, until)| **until).map(|(peer, _)| *peer)
        {
            self.until.remove(&soonest);
        }
        let entry = self.until.entry(peer).or_insert(until);
        *entry = (*entry).max(until);
    }

    pub fn contains(&self, peer: &PeerId) -> bool {
        self.until.contains_key(peer)
    }

    pub fn remove(&mut self, peer: &PeerId) {
        self.until.remove(peer);
    }

    /// Removes expired entries.
    pub fn expire(&mut self, now: Instant) {
        self.until.retain(|_, until| *until > now);
    }

    /// Returns the earliest expiry.
    pub fn next_expiry(&self) -> Option<Instant> {
        self.until.values().min().copied()
    }
}
