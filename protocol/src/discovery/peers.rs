//! The table of known peers, ordered by distance, and the temporary ignore list.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::PeerSource;
use crate::{Distance, Key, PeerId};

/// Maximum known peers: well above the number of connections (a guess).
pub const MAX_KNOWN: usize = 2048;
/// The most addresses that are kept of one peer: two transports on eight interface addresses (a guess).
pub const MAX_ADDRESSES: usize = 16;
/// How long a peer is redialled after it was last seen or reported, unless it is a storing member.
const PEER_TTL: Duration = Duration::from_secs(60 * 60);
/// Cap that keeps `Instant` addition from overflowing.
const MAX_IGNORE_DURATION: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The addresses and dial state of a known peer.
#[derive(Clone, Debug)]
pub(super) struct DiscoveredPeer<A> {
    pub peer: PeerId,
    pub addresses: Vec<A>,
    pub source: PeerSource,
    /// Whether it is connected and identified as a member.
    pub connected: bool,
    /// When it was last connected.
    pub last_seen: Option<Instant>,
    /// When any source last reported it.
    pub last_reported: Instant,
    /// Attempts in a row that failed.
    pub failures: u32,
    /// Those of them that it refused, while it has never connected.
    pub refusals: u32,
    /// When it is dialled next, if it is not connected.
    pub next_dial: Instant,
    /// Whether it has connected, or a dial has failed, at least once.
    pub tried: bool,
    /// Whether it is a storing member of a private network.
    pub is_storing_member: bool,
    /// Whether it has expired, and stays only as a storing member. It then takes no other peer's place in the mesh.
    pub is_long_offline: bool,
}

impl<A> DiscoveredPeer<A> {
    /// Returns when the entry expires, unless the peer is connected.
    pub fn expires_at(&self) -> Instant {
        self.last_seen.map_or(self.last_reported, |seen| seen.max(self.last_reported)) + PEER_TTL
    }
}

impl<A: Eq> DiscoveredPeer<A> {
    /// Adds addresses reported by other peers. They may be stale or wrong, so existing addresses keep half of the
    /// slots.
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

/// Every known peer: at most [`MAX_KNOWN`].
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

    /// Adds a peer. A full table evicts its stalest disconnected peer, or drops the new peer if all are connected.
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
