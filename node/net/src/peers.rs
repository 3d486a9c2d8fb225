//! Tracks connections and identify results, and publishes the peer table that services watch.

mod better_route;
mod connections;
mod idle_connections;
mod punch_retry;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use libp2p::{Multiaddr, PeerId, core::ConnectedPoint, identify, swarm::ConnectionId};
use p2p_protocol::wire::version::{PROTOCOL, protocol_number};
use tokio::sync::watch;

pub(super) use self::{better_route::AddressNews, punch_retry::PunchRetry};
use self::{
    better_route::RouteCandidate,
    connections::{PeerConnection, Suspicion},
};
use super::{
    IncompatiblePeer, NetTuning, PeerInfo, PeerSource, PeerTable, address, behaviour::AGENT_PREFIX,
    liveness::ConnectionLink,
};

/// How long a disconnected peer stays in the table.
const DISCONNECTED_TTL: Duration = Duration::from_secs(60 * 60);
/// Maximum disconnected peers in the table: as many as disconnect within an hour in a network far above the target size
/// (a guess).
const MAX_DISCONNECTED: usize = 4096;
/// Cap on the count of peers from other networks.
const MAX_FOREIGN: usize = 64;
/// Maximum protocols stored per peer. This node has about ten.
const MAX_PROTOCOLS: usize = 64;
/// Delay before disconnecting a peer of another network or protocol number, so that it also learns the reason.
const FOREIGN_CLOSE_DELAY: Duration = Duration::from_millis(300);

/// A peer with at least one open connection.
#[derive(Debug)]
struct OpenPeer {
    /// Oldest first.
    connections: Vec<PeerConnection>,
    /// The connection that was last reported as preferred.
    in_use: Option<ConnectionId>,
    since: Instant,
    identified: bool,
    close_at: Option<Instant>,
    /// Retries of hole punching so far.
    punch_retries: usize,
    candidates: Vec<RouteCandidate>,
}

/// A change of the connection that carries a peer's new streams.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PreferredConnection {
    pub peer: PeerId,
    pub id: ConnectionId,
    /// The peer's other connections.
    pub others: Vec<ConnectionId>,
}

/// The outcome of identify.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum IdentifyOutcome {
    /// A member and its usable addresses. `first` marks the first identify since it connected.
    Member { addresses: Vec<Multiaddr>, first: bool },
    /// A member with another protocol number.
    Incompatible(IncompatiblePeer),
    /// A peer of another network, or another program.
    Foreign { speaks: String },
}

/// The open connections and the peer table.
pub(super) struct PeerTracker {
    local: PeerId,
    open: HashMap<PeerId, OpenPeer>,
    /// When each disconnected or incompatible peer of the table was last seen.
    disconnected: HashMap<PeerId, Instant>,
    foreign: HashSet<PeerId>,
    table: PeerTable,
    changed: bool,
    watch: watch::Sender<Arc<PeerTable>>,
    network: String,
    tuning: NetTuning,
    /// Changes that the driver has yet to apply. It takes them after every event.
    preferred: Vec<PreferredConnection>,
    last_tick: Instant,
}

impl PeerTracker {
    /// Creates an empty table for the node `local` in `network`.
    pub fn new(local: PeerId, network: &str, tuning: NetTuning, watch: watch::Sender<Arc<PeerTable>>) -> Self {
        Self {
            local,
            open: HashMap::new(),
            disconnected: HashMap::new(),
            foreign: HashSet::new(),
            table: PeerTable::default(),
            changed: true,
            watch,
            network: network.to_owned(),
            tuning,
            preferred: Vec::new(),
            last_tick: Instant::now(),
        }
    }

    /// Records a new connection, before identify. Returns `true` if the peer has older connections, which are now
    /// suspect.
    pub fn on_established(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        endpoint: &ConnectedPoint,
        link: ConnectionLink,
        now: Instant,
    ) -> bool {
        let open = self.open.entry(peer).or_insert_with(|| OpenPeer {
            connections: Vec::new(),
            in_use: None,
            since: now,
            identified: false,
            close_at: None,
            punch_retries: 0,
            candidates: Vec::new(),
        });
        let has_older = !open.connections.is_empty();
        open.connections.iter_mut().for_each(|older| older.mark_suspect(Suspicion::OtherConnection, now));
        open.connections.push(PeerConnection::new(id, endpoint, link, now));
        self.update_preferred(&peer);
        has_older
    }

    /// Removes a closed connection. Returns `true` if it was the peer's last.
    pub fn on_closed(&mut self, peer: PeerId, id: ConnectionId, now: Instant) -> bool {
        let Some(open) = self.open.get_mut(&peer) else { return false };
        open.connections.retain(|connection| connection.id != id);
        if !open.connections.is_empty() {
            // Streams and gossip may have been lost with the connection, so a new epoch begins in any case.
            open.in_use = None;
            self.update_preferred(&peer);
            return false;
        }
        self.open.remove(&peer);
        if let Some(entry) = self.table.peers.get_mut(&peer) {
            let entry = Arc::make_mut(entry);
            entry.connected = false;
            entry.liveness.set_latency(None);
            self.disconnected.insert(peer, now);
            self.changed = true;
        }
        self.forget_old(now);
        true
    }

    /// Begins a new epoch if the peer's preferred connection has changed, so that services move their streams to it.
    fn update_preferred(&mut self, peer: &PeerId) {
        let Some(open) = self.open.get_mut(peer) else { return };
        let Some(best) = open.preferred().filter(|best| Some(best.id) != open.in_use) else { return };
        if open.identified
            && let Some(entry) = self.table.peers.get_mut(peer)
        {
            let entry = Arc::make_mut(entry);
            entry.epoch += 1;
            entry.relayed = best.is_relayed();
            entry.local = best.is_local();
            entry.liveness = best.liveness.clone();
            self.changed = true;
        }
        let id = best.id;
        let others = open.connections.iter().map(|other| other.id).filter(|other| *other != id).collect();
        self.preferred.push(PreferredConnection { peer: *peer, id, others });
        open.in_use = Some(id);
    }

    /// Takes the changes of preferred connections, oldest first.
    pub fn take_preferred(&mut self) -> Vec<PreferredConnection> {
        std::mem::take(&mut self.preferred)
    }

    /// Handles a peer's identify message. `source` is how it was discovered, if known.
    pub fn on_identify(
        &mut self,
        peer: PeerId,
        info: &identify::Info,
        source: Option<PeerSource>,
        now: Instant,
    ) -> Option<IdentifyOutcome> {
        let open = self.open.get_mut(&peer)?;
        let number = protocol_number(&info.protocol_version, &self.network, "id");
        if number != Some(PROTOCOL) {
            open.close_at = Some(now + FOREIGN_CLOSE_DELAY);
            let Some(protocol) = number else {
                return Some(IdentifyOutcome::Foreign { speaks: sanitise(&info.protocol_version) });
            };
            let version = sanitise(info.agent_version.trim_start_matches(AGENT_PREFIX));
            let ip = open.connections.iter().filter(|c| !c.is_relayed()).find_map(|c| address::ip(&c.remote));
            let incompatible = IncompatiblePeer { protocol, version, ip };
            self.changed |= self.table.incompatible.insert(peer, incompatible.clone()).as_ref() != Some(&incompatible);
            self.disconnected.insert(peer, now);
            return Some(IdentifyOutcome::Incompatible(incompatible));
        }
        let first = !open.identified;
        open.identified = true;
        // A failed identify on another connection may have scheduled a close.
        open.close_at = None;
        let local = open.connections.iter().any(|c| address::is_loopback(&c.remote));
        let mut addresses = address::usable(info.listen_addrs.iter().cloned(), local);
        let (mut direct, relayed) =
            (open.connections.iter().filter(|c| !c.is_relayed()), open.connections.iter().any(|c| c.is_relayed()));
        let dialled = open.connections.iter().any(|c| c.dialled);
        if let Some(connection) = direct.clone().find(|c| c.dialled).or(direct.next()) {
            // A hole-punched address is not added, because it cannot be dialled later.
            addresses = address::in_use_first(addresses, &connection.remote, connection.dialled && !relayed);
        }
        let default_source = if dialled { PeerSource::Kademlia } else { PeerSource::Incoming };
        let mut protocols: Vec<String> =
            info.protocols.iter().take(MAX_PROTOCOLS).map(|protocol| protocol.to_string()).collect();
        protocols.sort_unstable();
        let old = self.table.peers.get(&peer).map(|old| &**old);
        let preferred = open.preferred()?;
        let entry = PeerInfo {
            connected: true,
            relayed: preferred.is_relayed(),
            local: preferred.is_local(),
            addresses: addresses.clone(),
            protocols,
            agent: Some(sanitise(&info.agent_version)),
            source: match (old.map(|old| old.source), source) {
                // The first known source is kept, unless it is `Incoming`, which says the least about how the peer was
                // found.
                (Some(PeerSource::Incoming) | None, found) => found.unwrap_or(default_source),
                (Some(old), _) => old,
            },
            epoch: old.map_or(0, |old| old.epoch) + u64::from(first),
            liveness: preferred.liveness.clone(),
        };
        if old != Some(&entry) {
            self.table.peers.insert(peer, Arc::new(entry));
            self.table.ever_connected = true;
            self.table.refused_by = None;
            self.changed = true;
        }
        self.disconnected.remove(&peer);
        self.changed |= self.table.incompatible.remove(&peer).is_some();
        if self.foreign.remove(&peer) {
            self.table.foreign_peers = self.foreign.len();
            self.changed = true;
        }
        Some(IdentifyOutcome::Member { addresses, first })
    }

    /// Schedules the disconnection of a peer that does not support identify.
    pub fn on_unidentifiable(&mut self, peer: PeerId, now: Instant) {
        if let Some(open) = self.open.get_mut(&peer)
            && !open.identified
        {
            open.close_at = Some(now + FOREIGN_CLOSE_DELAY);
        }
    }

    /// Counts a peer found by mDNS that belongs to another network.
    pub fn on_foreign(&mut self, peer: PeerId) {
        if self.foreign.len() < MAX_FOREIGN && self.foreign.insert(peer) {
            self.table.foreign_peers = self.foreign.len();
            self.changed = true;
        }
    }

    /// Records that the peer at `address` refused this node's network key.
    pub fn on_refused(&mut self, address: Multiaddr) {
        self.changed |= self.table.refused_by.is_none();
        self.table.refused_by.get_or_insert(address);
    }

    /// Sets how a peer was discovered, if its source so far is `Incoming`.
    pub fn update_source(&mut self, peer: &PeerId, source: PeerSource) {
        if let Some(entry) = self.table.peers.get_mut(peer)
            && entry.source == PeerSource::Incoming
            && source != PeerSource::Incoming
        {
            Arc::make_mut(entry).source = source;
            self.changed = true;
        }
    }

    /// Removes a peer from the table.
    pub fn forget(&mut self, peer: &PeerId) {
        self.disconnected.remove(peer);
        self.changed |= self.table.peers.remove(peer).is_some();
        self.changed |= self.table.incompatible.remove(peer).is_some();
    }

    /// Returns whether a peer has yet to identify itself or to answer, so that a timeout is running.
    pub fn awaits_reply(&self) -> bool {
        self.open.values().any(|open| !open.identified || open.connections.iter().any(PeerConnection::awaits_reply))
    }

    /// Removes peers that have been disconnected for over an hour.
    pub fn forget_old(&mut self, now: Instant) {
        let expired = self.disconnected.iter().filter(|(_, at)| now.duration_since(**at) > DISCONNECTED_TTL);
        let mut expired: Vec<PeerId> = expired.map(|(peer, _)| *peer).collect();
        if self.disconnected.len() > MAX_DISCONNECTED
            && let Some(oldest) = self.disconnected.iter().min_by_key(|(_, at)| **at).map(|(peer, _)| *peer)
        {
            expired.push(oldest);
        }
        for peer in expired {
            self.forget(&peer);
        }
    }

    /// Returns whether the peer is connected and identified as a member.
    pub fn is_connected(&self, peer: &PeerId) -> bool {
        self.open.get(peer).is_some_and(|open| open.identified)
    }

    /// Returns whether the peer has a connection that is not relayed.
    pub fn is_direct(&self, peer: &PeerId) -> bool {
        self.open.get(peer).is_some_and(|open| open.connections.iter().any(|connection| !connection.is_relayed()))
    }

    /// Returns whether this node has dialled a direct QUIC connection to the peer. On that connection, the peer's
    /// identify message reports this node's NAT mapping.
    pub fn has_dialled_quic(&self, peer: &PeerId) -> bool {
        let is_quic = |c: &PeerConnection| c.dialled && !c.is_relayed() && address::is_udp(&c.remote);
        self.open.get(peer).is_some_and(|open| open.connections.iter().any(is_quic))
    }

    /// Returns whether this node dialled connection `id`.
    pub fn was_dialled(&self, peer: &PeerId, id: ConnectionId) -> bool {
        self.open.get(peer).is_some_and(|open| open.connections.iter().any(|c| c.id == id && c.dialled))
    }

    /// Returns whether the peer has a connection, identified or not.
    pub fn is_open(&self, peer: &PeerId) -> bool {
        self.open.contains_key(peer)
    }

    /// Returns the peers with a connection, identified or not.
    pub fn open(&self) -> impl Iterator<Item = &PeerId> {
        self.open.keys()
    }

    /// Returns the connected members.
    pub fn connected(&self) -> impl Iterator<Item = &PeerId> {
        self.open.iter().filter(|(_, open)| open.identified).map(|(peer, _)| peer)
    }

    /// Returns a peer's dialable addresses from the table.
    pub fn addresses(&self, peer: &PeerId) -> Vec<Multiaddr> {
        self.table.peers.get(peer).map(|entry| entry.addresses.clone()).unwrap_or_default()
    }

    /// Returns the number of peers in the table, including disconnected peers.
    pub fn len(&self) -> usize {
        self.table.peers.len()
    }

    /// Adds a listen address if `up`, and otherwise removes it.
    pub fn on_listen(&mut self, address: &Multiaddr, up: bool) {
        let address = address::without_peer(address);
        self.table.listen.retain(|known| *known != address);
        if up && address::is_dialable(&address) {
            self.table.listen.push(address);
            // Loopback addresses sort last, because other machines cannot use them.
            self.table.listen.sort_by_key(address::is_loopback);
        }
        self.changed = true;
    }

    /// Returns [`PeerTable::awaited_listen`].
    pub fn awaited_listen(&self) -> &[Multiaddr] {
        &self.table.awaited_listen
    }

    /// Replaces [`PeerTable::awaited_listen`].
    pub fn set_awaited_listen(&mut self, addresses: Vec<Multiaddr>) {
        self.changed |= self.table.awaited_listen != addresses;
        self.table.awaited_listen = addresses;
    }

    /// Replaces [`PeerTable::awaits_router`].
    pub fn set_awaits_router(&mut self, awaits: bool) {
        self.changed |= std::mem::replace(&mut self.table.awaits_router, awaits) != awaits;
    }

    /// Publishes the table if anything changed.
    pub fn publish(&mut self, discovered: bool, complete: bool) {
        if self.table.discovered != discovered || self.table.complete != complete {
            self.table.discovered = discovered;
            self.table.complete = complete;
            self.changed = true;
        }
        if std::mem::take(&mut self.changed) {
            self.watch.send_replace(Arc::new(self.table.clone()));
        }
    }
}

/// Strips control characters from a peer's text and truncates it to 100 characters.
fn sanitise(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(100).collect()
}
