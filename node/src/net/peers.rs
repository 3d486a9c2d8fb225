//! Who is connected and who was: connections, what identify said, and the table that services watch.

mod surplus;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use libp2p::{Multiaddr, PeerId, core::ConnectedPoint, identify, swarm::ConnectionId};
use tokio::sync::watch;

use super::{
    Peer, PeerTable, Source, Tuning, address,
    heard::{Ears, Heard},
    protocol_name,
    pulse::Pong,
};

/// How long a disconnected peer stays in the table.
const REMEMBERED: Duration = Duration::from_secs(60 * 60);
/// Disconnected peers in the table: an hour of a network much larger than this is meant for (a guess).
const MAX_GONE: usize = 4096;
/// Peers of other networks that are counted: more say no more.
const MAX_STRANGERS: usize = 64;
/// Protocols that are kept of what a peer lists: this node lists about ten.
const MAX_PROTOCOLS: usize = 64;
/// A peer of another network is let go only now, so that it too learns why.
const FAREWELL: Duration = Duration::from_millis(300);
/// How long a direct connection is there before it takes the place of one through a relay: both ends know of it by then.
const SETTLED: Duration = Duration::from_secs(1);
/// How long a ping may take where this node's own address changed: whoever is still there answers at once.
const HURRY: Duration = Duration::from_secs(2);
/// What is heard so soon after that was on its way before.
const UNDER_WAY: Duration = Duration::from_secs(1);
/// A pause of the loop by this much means that this node slept, not that its peers fell silent.
const SLEPT: Duration = Duration::from_secs(5);

/// A connection.
#[derive(Debug)]
struct Connection {
    id: ConnectionId,
    remote: Multiaddr,
    dialled: bool,
    relayed: bool,
    since: Instant,
    /// When it was last known to be alive itself, rather than another one of the same peer.
    alive: Instant,
    /// Since when it is being pinged.
    asked: Option<Instant>,
    /// What it goes through may be gone.
    doubted: bool,
}

/// What is known of a peer with connections.
#[derive(Debug)]
struct Open {
    connections: Vec<Connection>,
    since: Instant,
    identified: bool,
    leaves: Option<Instant>,
    heard: Heard,
}

/// How long silence is taken for peace.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    quiet: Duration,
    doubt: Duration,
    silence: Duration,
}

impl From<&Tuning> for Patience {
    fn from(tuning: &Tuning) -> Self {
        Self { quiet: tuning.quiet, doubt: tuning.doubt, silence: tuning.silence }
    }
}

/// What is to be done about connections.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Overdue {
    /// These are to be closed: dead, never identified, or of another network.
    pub close: Vec<ConnectionId>,
    /// These are to be pinged.
    pub ask: Vec<(PeerId, ConnectionId)>,
}

/// What identify showed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Identified {
    /// A peer of this network, its usable addresses; `first` since it connected.
    Ours { addresses: Vec<Multiaddr>, first: bool },
    /// Of another network, or another program.
    Foreign { speaks: String },
}

/// The connections and the table.
pub(super) struct Peers {
    open: HashMap<PeerId, Open>,
    gone: HashMap<PeerId, Instant>,
    strangers: HashSet<PeerId>,
    table: PeerTable,
    changed: bool,
    watch: watch::Sender<Arc<PeerTable>>,
    protocol: String,
    patience: Patience,
    ears: Ears,
    last_tick: Instant,
}

impl Peers {
    /// An empty table of the network `network`; `ears` have the stamps that its connections set.
    pub fn new(network: &str, patience: Patience, ears: Ears, watch: watch::Sender<Arc<PeerTable>>) -> Self {
        Self {
            open: HashMap::new(),
            gone: HashMap::new(),
            strangers: HashSet::new(),
            table: PeerTable::default(),
            changed: true,
            watch,
            protocol: protocol_name(network, "id", 1),
            patience,
            ears,
            last_tick: Instant::now(),
        }
    }

    /// A connection came up; nothing is known of the peer yet.
    pub fn on_established(&mut self, peer: PeerId, id: ConnectionId, endpoint: &ConnectedPoint, now: Instant) {
        let connection = Connection {
            id,
            remote: address::bare(endpoint.get_remote_address()),
            dialled: endpoint.is_dialer(),
            relayed: endpoint.is_relayed(),
            since: now,
            alive: now,
            asked: None,
            doubted: false,
        };
        let open = self.open.entry(peer).or_insert_with(|| Open {
            connections: Vec::new(),
            since: now,
            identified: false,
            leaves: None,
            heard: self.ears.of(&peer),
        });
        open.connections.push(connection);
        self.note_path(&peer);
    }

    /// A connection went down. True if it was the last one of the peer.
    pub fn on_closed(&mut self, peer: PeerId, id: ConnectionId, now: Instant) -> bool {
        let Some(open) = self.open.get_mut(&peer) else { return false };
        let closed = open.connections.extract_if(.., |connection| connection.id == id).any(|closed| closed.relayed);
        if !open.connections.is_empty() {
            // What went through the relay has to begin anew.
            if closed && let Some(entry) = self.table.peers.get_mut(&peer) {
                Arc::make_mut(entry).epoch += 1;
                self.changed = true;
            }
            self.note_path(&peer);
            return false;
        }
        self.open.remove(&peer);
        if let Some(entry) = self.table.peers.get_mut(&peer) {
            let entry = Arc::make_mut(entry);
            entry.connected = false;
            entry.heard.measure(None);
            self.gone.insert(peer, now);
            self.changed = true;
        }
        self.forget_old(now);
        true
    }

    /// Writes down whether a peer is reached through others alone.
    fn note_path(&mut self, peer: &PeerId) {
        let relayed = !self.is_direct(peer);
        if let Some(entry) = self.table.peers.get_mut(peer).filter(|entry| entry.relayed != relayed) {
            Arc::make_mut(entry).relayed = relayed;
            self.changed = true;
        }
    }

    /// What a peer says of itself. `source` is how it was found, if that is known already.
    pub fn on_identify(
        &mut self,
        peer: PeerId,
        said: &identify::Info,
        source: Option<Source>,
        now: Instant,
    ) -> Option<Identified> {
        let open = self.open.get_mut(&peer)?;
        if said.protocol_version != self.protocol {
            open.leaves = Some(now + FAREWELL);
            return Some(Identified::Foreign { speaks: shortened(&said.protocol_version) });
        }
        let first = !open.identified;
        open.identified = true;
        // Another connection may have ended before it had said so there.
        open.leaves = None;
        let local = open.connections.iter().any(|c| address::is_loopback(&c.remote));
        let mut addresses = address::usable(said.listen_addrs.iter().cloned(), local);
        let (mut direct, relayed) =
            (open.connections.iter().filter(|c| !c.relayed), open.connections.iter().any(|c| c.relayed));
        let dialled = open.connections.iter().any(|c| c.dialled);
        if let Some(connection) = direct.clone().find(|c| c.dialled).or(direct.next()) {
            // Where a way was punched nobody finds it later.
            addresses = address::in_use_first(addresses, &connection.remote, connection.dialled && !relayed);
        }
        let unnamed = if dialled { Source::Kademlia } else { Source::Incoming };
        let mut protocols: Vec<String> =
            said.protocols.iter().take(MAX_PROTOCOLS).map(|protocol| protocol.to_string()).collect();
        protocols.sort_unstable();
        let old = self.table.peers.get(&peer).map(|old| &**old);
        let entry = Peer {
            connected: true,
            relayed: open.connections.iter().all(|c| c.relayed),
            addresses: addresses.clone(),
            protocols,
            agent: Some(shortened(&said.agent_version)),
            source: match (old.map(|old| old.source), source) {
                // The first way counts, except that having been dialled says less than having found.
                (Some(Source::Incoming) | None, found) => found.unwrap_or(unnamed),
                (Some(old), _) => old,
            },
            epoch: old.map_or(0, |old| old.epoch) + u64::from(first),
            heard: open.heard.clone(),
        };
        if old != Some(&entry) {
            self.table.peers.insert(peer, Arc::new(entry));
            self.table.met_any = true;
            self.changed = true;
        }
        self.gone.remove(&peer);
        Some(Identified::Ours { addresses, first })
    }

    /// A peer that speaks no identify is none of ours.
    pub fn on_unidentifiable(&mut self, peer: PeerId, now: Instant) {
        if let Some(open) = self.open.get_mut(&peer)
            && !open.identified
        {
            open.leaves = Some(now + FAREWELL);
        }
    }

    /// A ping was answered.
    pub fn on_pong(&mut self, pong: Pong, now: Instant) {
        let Some(open) = self.open.get_mut(&pong.peer) else { return };
        open.heard.measure(Some(pong.round_trip));
        if let Some(connection) = open.connections.iter_mut().find(|connection| connection.id == pong.connection) {
            connection.alive = now;
            // Nothing follows from a ping that was sent before the address changed: the next look asks again.
            let before = connection.asked.is_none_or(|asked| now < asked + pong.round_trip);
            (connection.asked, connection.doubted) = (None, connection.doubted && before);
        }
    }

    /// A peer that multicast found is of another network.
    pub fn on_stranger(&mut self, peer: PeerId) {
        if self.strangers.len() < MAX_STRANGERS && self.strangers.insert(peer) {
            self.table.strangers = self.strangers.len();
            self.changed = true;
        }
    }

    /// The node at `address` did not accept this one's network key.
    pub fn on_refused(&mut self, address: Multiaddr) {
        self.changed |= self.table.refused_by.is_none();
        self.table.refused_by.get_or_insert(address);
    }

    /// How a peer was found became known after it had connected.
    pub fn found_by(&mut self, peer: &PeerId, source: Source) {
        if let Some(entry) = self.table.peers.get_mut(peer)
            && entry.source == Source::Incoming
            && source != Source::Incoming
        {
            Arc::make_mut(entry).source = source;
            self.changed = true;
        }
    }

    /// Forgets a peer that is refused from now on.
    pub fn forget(&mut self, peer: &PeerId) {
        self.gone.remove(peer);
        if self.table.peers.remove(peer).is_some() {
            self.changed = true;
        }
    }

    /// What is to be done about connections now; called every second or so.
    ///
    /// A peer is left in peace for as long as it is heard now and then. It is pinged when it was silent for long, or when
    /// it owes an answer; whatever comes then, a ping's answer or not, shows that it is alive. What comes over one of
    /// several connections does not speak for the others: each is pinged for itself.
    pub fn overdue(&mut self, identify_within: Duration, now: Instant) -> Overdue {
        let Patience { quiet, doubt, silence } = self.patience;
        if now.duration_since(self.last_tick) > SLEPT {
            // What answered meanwhile may not have been read yet.
            let connections = self.open.values_mut().flat_map(|open| &mut open.connections);
            connections.filter_map(|connection| connection.asked.as_mut()).for_each(|asked| *asked = now);
        }
        self.last_tick = now;
        let mut overdue = Overdue::default();
        for (peer, open) in &mut self.open {
            let unwanted = open.leaves.is_some_and(|leaves| leaves <= now)
                || (!open.identified && now.duration_since(open.since) > identify_within);
            let since = |at: Instant| now.saturating_duration_since(at);
            let owing = open.heard.unanswered().is_some_and(|said| since(said) > doubt);
            let alone = open.connections.len() == 1;
            let direct = open.connections.iter().any(|c| !c.relayed && since(c.since) > SETTLED);
            for connection in &mut open.connections {
                if alone {
                    connection.alive = connection.alive.max(open.heard.last());
                }
                let under_way = if connection.doubted { UNDER_WAY } else { Duration::ZERO };
                if connection.asked.is_some_and(|asked| connection.alive > asked + under_way) {
                    (connection.asked, connection.doubted) = (None, false);
                }
                let patience = if connection.doubted { HURRY } else { silence };
                let dead = connection.asked.is_some_and(|asked| since(asked) > patience);
                let detour = connection.relayed && direct && open.identified;
                if unwanted || dead || detour {
                    tracing::debug!(%peer, dead, detour, "closing a connection");
                    overdue.close.push(connection.id);
                } else if connection.asked.is_none() && (owing || connection.doubted || since(connection.alive) > quiet)
                {
                    tracing::debug!(%peer, owing, "is it there?");
                    connection.asked = Some(now);
                    overdue.ask.push((*peer, connection.id));
                }
            }
        }
        overdue
    }

    /// This node's own address changed, or it slept: every connection is to be pinged, and has little time to answer.
    pub fn doubt(&mut self) {
        let connections = self.open.values_mut().flat_map(|open| &mut open.connections);
        connections.for_each(|connection| (connection.asked, connection.doubted) = (None, true));
    }

    /// Drops what is over an hour old.
    pub fn forget_old(&mut self, now: Instant) {
        let mut over: Vec<PeerId> = Vec::new();
        over.extend(self.gone.iter().filter(|(_, at)| now.duration_since(**at) > REMEMBERED).map(|(peer, _)| *peer));
        if self.gone.len() > MAX_GONE
            && let Some(oldest) = self.gone.iter().min_by_key(|(_, at)| **at).map(|(peer, _)| *peer)
        {
            over.push(oldest);
        }
        for peer in over {
            self.forget(&peer);
        }
    }

    /// Whether a connection is up and the peer is of this network.
    pub fn is_connected(&self, peer: &PeerId) -> bool {
        self.open.get(peer).is_some_and(|open| open.identified)
    }

    /// Whether there is a connection that does not pass through another peer.
    pub fn is_direct(&self, peer: &PeerId) -> bool {
        self.open.get(peer).is_some_and(|open| open.connections.iter().any(|connection| !connection.relayed))
    }

    /// Whether this node made that connection to the peer.
    pub fn was_dialled(&self, peer: &PeerId, id: ConnectionId) -> bool {
        self.open.get(peer).is_some_and(|open| open.connections.iter().any(|c| c.id == id && c.dialled))
    }

    /// Whether there is any connection, identified or not.
    pub fn is_open(&self, peer: &PeerId) -> bool {
        self.open.contains_key(peer)
    }

    /// Peers with a connection, identified or not.
    pub fn open(&self) -> impl Iterator<Item = &PeerId> {
        self.open.keys()
    }

    /// Peers of this network with a connection.
    pub fn connected(&self) -> impl Iterator<Item = &PeerId> {
        self.open.iter().filter(|(_, open)| open.identified).map(|(peer, _)| peer)
    }

    /// Where a peer of the table can be dialled.
    pub fn addresses(&self, peer: &PeerId) -> Vec<Multiaddr> {
        self.table.peers.get(peer).map(|entry| entry.addresses.clone()).unwrap_or_default()
    }

    /// The stamps of a peer, known or not.
    pub fn heard(&self, peer: &PeerId) -> Heard {
        self.ears.of(peer)
    }

    /// Identified peers, connected or lately so.
    pub fn len(&self) -> usize {
        self.table.peers.len()
    }

    /// An address that this node listens on came (or went).
    pub fn on_listen(&mut self, address: &Multiaddr, up: bool) {
        let address = address::bare(address);
        self.table.listen.retain(|known| *known != address);
        if up && address::is_dialable(&address) {
            self.table.listen.push(address);
            // Loopback last: it is of no use to others.
            self.table.listen.sort_by_key(address::is_loopback);
        }
        self.changed = true;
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

/// What a peer calls itself, without control characters and no longer than a line.
fn shortened(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(100).collect()
}
