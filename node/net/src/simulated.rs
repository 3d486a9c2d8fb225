//! A simulated network for tests, with latency, bandwidth and partitions, reproducible from a seed.
//!
//! It serves every node's command channel, so that the real services of dozens of nodes run in one process on tokio's
//! paused clock. It must behave like the libp2p driver; one contract suite in the tests package runs against both.
//! Simplifications: lookups use global knowledge, gossip floods every link, identify takes only the link's latency, and
//! links fail in both directions. It is compiled only for tests (feature `simulated`), so its tables have no bounds.

mod panics;
mod pipe;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use libp2p::{Multiaddr, PeerId, identity::Keypair, multiaddr::Protocol};
use p2p_node_util::{lock, runner};
use p2p_protocol::{Key, Multihash, wire::version::PROTOCOL};
pub use pipe::LinkProfile;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use sha2::{Digest as _, Sha256};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, sleep_until},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    BAN_DURATION, COMMAND_QUEUE_LEN, GossipMessage, GossipVerdict, InboundStream, IncompatiblePeer, Keyring, Liveness,
    NetCommand, NetDriver, NetError, Network, PeerInfo, PeerSource, PeerTable, Stream,
};

/// How nodes are connected when they join.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topology {
    /// All nodes are connected to each other, as on a LAN.
    Full,
    /// Each node starts with a few random peers, and finds the rest by lookups.
    Partial {
        /// Number of initial peers.
        degree: usize,
    },
}

/// A simulated network. Clones share state.
#[derive(Clone)]
pub struct SimulatedNetwork {
    state: Arc<Mutex<SimulatedState>>,
}

struct SimulatedState {
    topology: Topology,
    link: LinkProfile,
    rng: StdRng,
    nodes: BTreeMap<PeerId, SimulatedNode>,
    /// The keyrings of the nodes that were added with `start`, used to simulate admission.
    keyrings: BTreeMap<PeerId, Keyring>,
    /// Connected pairs, smaller id first, with the token that cancels their streams.
    links: BTreeMap<(PeerId, PeerId), CancellationToken>,
    /// Pairs that cannot connect.
    severed: BTreeSet<(PeerId, PeerId)>,
    /// The pairs that were not connected because one of the two was forgotten.
    refused: BTreeSet<(PeerId, PeerId)>,
    /// Expiry of each ban, by (banning node, banned peer).
    banned: HashMap<(PeerId, PeerId), Instant>,
    bans: Vec<BanRecord>,
    /// Nodes whose every link is down.
    offline: BTreeSet<PeerId>,
    /// Nodes that imitate a program with another protocol number, with that number and the program's version.
    programs: BTreeMap<PeerId, (u32, String)>,
    /// Nodes whose gossip is dropped.
    muted: BTreeSet<PeerId>,
    lookups: usize,
    epoch: u64,
}

/// A ban issued by a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BanRecord {
    /// The banning node.
    pub by: PeerId,
    /// The banned peer.
    pub peer: PeerId,
    /// The stated reason.
    pub reason: String,
}

struct SimulatedNode {
    address: Multiaddr,
    table: watch::Sender<Arc<PeerTable>>,
    acceptors: BTreeMap<String, mpsc::Sender<InboundStream>>,
    topics: BTreeMap<String, mpsc::Sender<GossipMessage>>,
    seen_messages: HashSet<[u8; 32]>,
    provides: HashSet<Vec<u8>>,
    dialled: Vec<PeerId>,
    alive: CancellationToken,
    frozen: watch::Sender<bool>,
}

fn pair(a: PeerId, b: PeerId) -> (PeerId, PeerId) {
    if a < b { (a, b) } else { (b, a) }
}

/// Returns the deterministic identity of node `number`.
pub fn keypair(number: u64) -> Keypair {
    let seed: [u8; 32] = Sha256::digest(format!("p2p-node simulation {number}")).into();
    Keypair::ed25519_from_bytes(seed).expect("32 bytes are a key")
}

impl Default for SimulatedNetwork {
    /// Creates a fully connected wired LAN.
    fn default() -> Self {
        Self::new(1, Topology::Full, LinkProfile::LAN)
    }
}

impl SimulatedNetwork {
    /// Creates a wired LAN whose nodes have no links until they are [connected](Self::connect) or look each other up.
    pub fn sparse() -> Self {
        Self::new(1, Topology::Partial { degree: 0 }, LinkProfile::LAN)
    }

    /// Returns the network of the [`pair`](crate::pair) with this id, which is shared by the whole process.
    pub fn of_pair(id: &str) -> Self {
        static PAIRS: Mutex<BTreeMap<String, SimulatedNetwork>> = Mutex::new(BTreeMap::new());
        lock(&PAIRS).entry(id.to_owned()).or_default().clone()
    }

    /// Creates an empty network in which every link has the profile `link`. From then on, a panic in a node's task
    /// ends the process.
    pub fn new(seed: u64, topology: Topology, link: LinkProfile) -> Self {
        panics::make_fatal();
        let state = SimulatedState {
            topology,
            link,
            rng: StdRng::seed_from_u64(seed),
            nodes: BTreeMap::new(),
            keyrings: BTreeMap::new(),
            links: BTreeMap::new(),
            severed: BTreeSet::new(),
            refused: BTreeSet::new(),
            banned: HashMap::new(),
            bans: Vec::new(),
            offline: BTreeSet::new(),
            programs: BTreeMap::new(),
            muted: BTreeSet::new(),
            lookups: 0,
            epoch: 0,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    fn lock(&self) -> MutexGuard<'_, SimulatedState> {
        lock(&self.state)
    }

    /// Adds or restarts a node, connects it according to the topology, and returns its handle.
    pub fn join(&self, local: PeerId) -> Network {
        self.kill(local);
        let (commands, inbox) = mpsc::channel(COMMAND_QUEUE_LEN);
        let mut state = self.lock();
        let full = state.topology == Topology::Full;
        // Each node gets a memory address, so that `Dial` can find it.
        let number = u64::from_be_bytes(Key::from(&local).0[..8].try_into().expect("eight bytes"));
        let address = Multiaddr::empty().with(Protocol::Memory(number));
        let table =
            PeerTable { listen: vec![address.clone()], discovered: true, complete: full, ..PeerTable::default() };
        let (table, peers) = watch::channel(Arc::new(table));
        let alive = CancellationToken::new();
        let node = SimulatedNode {
            address,
            table,
            acceptors: BTreeMap::new(),
            topics: BTreeMap::new(),
            seen_messages: HashSet::new(),
            provides: HashSet::new(),
            dialled: Vec::new(),
            alive: alive.clone(),
            frozen: watch::Sender::default(),
        };
        let mut others: Vec<PeerId> = state.nodes.keys().copied().collect();
        state.nodes.insert(local, node);
        if let Topology::Partial { degree } = state.topology {
            while others.len() > degree {
                let out = state.rng.random_range(0..others.len());
                others.swap_remove(out);
            }
        }
        for other in others {
            state.connect(local, other, PeerSource::Kademlia);
        }
        drop(state);
        tokio::spawn(self.clone().serve(local, inbox, alive));
        Network::new(local, commands, peers)
    }

    /// Like [`join`](Self::join), but returns a driver too, as [`start`](crate::start) does. Stopping the driver
    /// removes the node.
    pub fn start(&self, local: PeerId, keyring: Keyring) -> (Network, NetDriver) {
        self.lock().keyrings.insert(local, keyring);
        let (network, handle) = (self.clone(), self.join(local));
        let (alive, (stop, stopped)) = (self.lock().nodes[&local].alive.clone(), oneshot::channel());
        let task = tokio::spawn(async move {
            if alive.run_until_cancelled(stopped).await.is_some() {
                network.kill(local);
            }
        });
        (handle, NetDriver { stop, task: AbortOnDropHandle::new(task) })
    }

    /// Removes a node as `kill -9` would: its links break, and its handle returns `Stopped`.
    pub fn kill(&self, peer: PeerId) {
        let mut state = self.lock();
        state.disconnect_all(peer);
        if let Some(node) = state.nodes.remove(&peer) {
            node.alive.cancel();
        }
    }

    /// Sets the profile of all links. If the profile changes, every link is cut and reconnected, because an open stream
    /// keeps the profile that it was created with.
    pub fn set_link(&self, link: LinkProfile) {
        if std::mem::replace(&mut self.lock().link, link) == link {
            return;
        }
        let pairs: Vec<_> = self.lock().links.keys().copied().collect();
        for (a, b) in pairs {
            self.sever(a, b);
            self.connect(a, b);
        }
    }

    /// Cuts the link between two nodes, which stays down until they are [connected](Self::connect) again.
    pub fn sever(&self, a: PeerId, b: PeerId) {
        let mut state = self.lock();
        state.severed.insert(pair(a, b));
        state.disconnect(a, b);
    }

    /// Sets whether the node's first discovery round is over.
    pub fn set_discovered(&self, peer: PeerId, discovered: bool) {
        self.lock().update_table(peer, |table| table.discovered = discovered);
    }

    /// Connects two nodes, restoring a severed link.
    pub fn connect(&self, a: PeerId, b: PeerId) {
        let mut state = self.lock();
        state.severed.remove(&pair(a, b));
        state.connect(a, b, PeerSource::Kademlia);
    }

    /// Breaks all links of a node, which keeps running.
    pub fn take_offline(&self, peer: PeerId) {
        let mut state = self.lock();
        state.offline.insert(peer);
        state.disconnect_all(peer);
    }

    /// Reconnects an offline node to all reachable nodes.
    pub fn bring_online(&self, peer: PeerId) {
        let mut state = self.lock();
        state.offline.remove(&peer);
        let others: Vec<PeerId> = state.nodes.keys().copied().collect();
        for other in others {
            state.connect(peer, other, PeerSource::Kademlia);
        }
    }

    /// Makes a node identify itself with another protocol number and version, and reconnects it.
    pub fn set_program(&self, peer: PeerId, protocol: u32, version: &str) {
        self.take_offline(peer);
        self.lock().programs.insert(peer, (protocol, version.to_owned()));
        self.bring_online(peer);
    }

    /// Freezes a node until it is killed: it stays connected, but its streams deliver nothing. Gossip still reaches it.
    pub fn freeze(&self, peer: PeerId) {
        if let Some(node) = self.lock().nodes.get(&peer) {
            node.frozen.send_replace(true);
        }
    }

    /// Drops all further gossip sent by the node.
    pub fn mute(&self, peer: PeerId) {
        self.lock().muted.insert(peer);
    }

    /// Delivers a gossip message to one node, regardless of links. Returns its verdict, which has no effect.
    pub fn inject_gossip(
        &self,
        from: PeerId,
        to: PeerId,
        topic: &str,
        data: Bytes,
    ) -> oneshot::Receiver<GossipVerdict> {
        let (verdict, receiver) = oneshot::channel();
        if let Some(subscriber) = self.lock().nodes.get(&to).and_then(|node| node.topics.get(topic)) {
            // A full queue drops the message, which closes the verdict channel.
            let _ = subscriber.try_send(GossipMessage { data, from, verdict });
        }
        receiver
    }

    /// Returns all bans issued so far.
    pub fn bans(&self) -> Vec<BanRecord> {
        self.lock().bans.clone()
    }

    /// Returns the number of lookups so far.
    pub fn lookups(&self) -> usize {
        self.lock().lookups
    }

    async fn serve(self, local: PeerId, mut inbox: mpsc::Receiver<NetCommand>, alive: CancellationToken) {
        loop {
            let command = tokio::select! {
                // Cancellation has priority: after a restart, the old instance must not handle commands.
                biased;
                () = alive.cancelled() => return,
                command = inbox.recv() => command,
            };
            match command {
                Some(command) => self.on_command(local, command, &alive),
                // All handles were dropped. As with the real driver, the node stays in the network until it is killed.
                None => return,
            }
        }
    }

    fn on_command(&self, local: PeerId, command: NetCommand, alive: &CancellationToken) {
        match command {
            NetCommand::Dial { address, source, reply } => {
                let has_address = |node: &SimulatedNode| address.iter().next() == node.address.iter().next();
                let peer = self.lock().nodes.iter().find(|(_, node)| has_address(node)).map(|(peer, _)| *peer);
                let network = self.clone();
                spawn_while_alive(alive, async move {
                    let outcome = match peer {
                        Some(peer) => network.dial(local, peer, source).await,
                        None => Err(NetError::unreachable(address, "no node has this address")),
                    };
                    let _ = reply.send(outcome);
                });
            }
            NetCommand::DialPeer { peer, reply } => {
                let network = self.clone();
                spawn_while_alive(alive, async move {
                    let _ = reply.send(network.dial(local, peer, PeerSource::Kademlia).await);
                });
            }
            NetCommand::ClosestPeers { preimage, reply } => {
                let lookup = self.look_up(local, &preimage);
                spawn_while_alive(alive, async move {
                    let _ = reply.send(Ok(lookup.await));
                });
            }
            NetCommand::TraceLookup { preimage, reply } => {
                let lookup = self.look_up(local, &preimage);
                spawn_while_alive(alive, async move {
                    let closest = lookup.await;
                    let asked = closest.iter().map(|&peer| crate::LookupPeer { peer, has_answered: true }).collect();
                    let _ = reply.send(Ok(crate::TracedLookup { asked, closest }));
                });
            }
            NetCommand::RoutingTable { reply } => drop(reply.send(Ok(self.online_peers(local)))),
            NetCommand::Provide { key, reply } => {
                if let Some(node) = self.lock().nodes.get_mut(&local) {
                    node.provides.insert(key);
                }
                let _ = reply.send(Ok(()));
            }
            NetCommand::Providers { key, reply } => {
                let state = self.lock();
                let peers =
                    state.nodes.iter().filter(|(_, m)| m.provides.contains(&key)).map(|(peer, _)| *peer).collect();
                let _ = reply.send(Ok(peers));
            }
            NetCommand::OpenStream { peer, protocol, reply } => {
                let network = self.clone();
                spawn_while_alive(alive, async move {
                    let _ = reply.send(network.open(local, peer, protocol).await);
                });
            }
            NetCommand::AcceptStreams { protocol, streams, reply } => {
                self.lock().accept(local, protocol, streams);
                let _ = reply.send(Ok(()));
            }
            NetCommand::Subscribe { topic, messages, reply } => {
                if let Some(node) = self.lock().nodes.get_mut(&local) {
                    node.topics.insert(topic, messages);
                }
                let _ = reply.send(Ok(()));
            }
            NetCommand::Publish { topic, data, reply } => {
                if let Some(node) = self.lock().nodes.get_mut(&local) {
                    node.seen_messages.insert(message_id(&topic, &data));
                }
                self.broadcast(local, &topic, &data);
                let _ = reply.send(Ok(()));
            }
            NetCommand::Ban { peer, duration, reason } => {
                self.lock().ban(BanRecord { by: local, peer, reason }, duration)
            }
            // There is nothing to resend, because simulated nodes always know each other's addresses.
            NetCommand::Rejoin => {
                let network = self.clone();
                spawn_while_alive(alive, async move {
                    // The first attempt only delivers the note of the return.
                    for _ in 0..2 {
                        network.redial_refused(local);
                        sleep(Duration::from_secs(1)).await;
                    }
                });
            }
            NetCommand::KeepDialling(members) => {
                if let Some(node) = self.lock().nodes.get_mut(&local) {
                    node.dialled = members.into_iter().map(|(peer, _)| peer).collect();
                }
            }
        }
    }

    fn online_peers(&self, local: PeerId) -> Vec<PeerId> {
        let state = self.lock();
        state.nodes.keys().filter(|peer| **peer != local && !state.offline.contains(peer)).copied().collect()
    }

    /// Finds the peers that are nearest now, and returns them after two round trips.
    fn look_up(&self, local: PeerId, preimage: &[u8]) -> impl Future<Output = Vec<PeerId>> + use<> {
        let key = Key::of(preimage);
        let mut peers = self.online_peers(local);
        peers.sort_by_key(|peer| Key::from(peer).distance(&key));
        peers.truncate(crate::MAX_CLOSEST_PEERS);
        let mut state = self.lock();
        state.lookups += 1;
        let delay = state.link.latency * 4;
        async move {
            sleep(delay).await;
            peers
        }
    }

    fn redial_refused(&self, local: PeerId) {
        let mut state = self.lock();
        let refused = Vec::from_iter(state.refused.extract_if(.., |(a, b)| *a == local || *b == local));
        for (a, b) in refused {
            state.connect(a, b, PeerSource::Kademlia);
        }
    }

    /// Returns the peers that a node has asked to [keep dialling](Network::keep_dialling).
    pub fn kept_dialled(&self, node: PeerId) -> Vec<PeerId> {
        self.lock().nodes.get(&node).map(|node| node.dialled.clone()).unwrap_or_default()
    }

    async fn dial(&self, local: PeerId, peer: PeerId, source: PeerSource) -> Result<PeerId, NetError> {
        let latency = self.lock().link.latency;
        sleep(latency * 2).await;
        let is_connected = self.lock().connect(local, peer, source);
        if is_connected { Ok(peer) } else { Err(NetError::unreachable(peer, "the link is down")) }
    }

    async fn open(&self, local: PeerId, peer: PeerId, protocol: String) -> Result<Stream, NetError> {
        let connected = self.lock().links.contains_key(&pair(local, peer));
        if !connected {
            self.dial(local, peer, PeerSource::Kademlia).await?;
        }
        let latency = self.lock().link.latency;
        sleep(latency).await;
        let (ours, theirs, acceptor) = {
            let state = self.lock();
            let cut =
                state.links.get(&pair(local, peer)).ok_or_else(|| NetError::unreachable(peer, "the link is down"))?;
            let acceptor = state.nodes.get(&peer).and_then(|node| node.acceptors.get(&protocol));
            let acceptor = acceptor.ok_or(NetError::Unsupported { peer, protocol })?.clone();
            let frozen = [local, peer]
                .map(|end| state.nodes.get(&end).map(|node| node.frozen.clone()).unwrap_or_default().subscribe());
            let (ours, theirs) = pipe::pair(state.link, cut.clone(), frozen);
            (ours, theirs, acceptor)
        };
        acceptor.send((local, theirs)).await.map_err(|_| NetError::unreachable(peer, "it accepts no streams"))?;
        Ok(ours)
    }

    /// Sends a gossip message over every link of `from`. Receivers drop duplicates.
    fn broadcast(&self, from: PeerId, topic: &str, data: &Bytes) {
        let state = self.lock();
        if state.muted.contains(&from) {
            return;
        }
        let neighbours: Vec<PeerId> = state
            .links
            .keys()
            .filter_map(|(a, b)| if *a == from { Some(*b) } else { (*b == from).then_some(*a) })
            .collect();
        let latency = state.link.latency;
        drop(state);
        for neighbour in neighbours {
            let (network, topic, data) = (self.clone(), topic.to_owned(), data.clone());
            tokio::spawn(async move {
                sleep(latency).await;
                network.deliver(neighbour, from, topic, data).await;
            });
        }
    }

    async fn deliver(&self, local: PeerId, from: PeerId, topic: String, data: Bytes) {
        let (verdict, answer) = oneshot::channel();
        {
            let mut state = self.lock();
            let Some(node) = state.nodes.get_mut(&local) else { return };
            let Some(subscriber) = node.topics.get(&topic) else { return };
            let message = GossipMessage { data: data.clone(), from, verdict };
            // A full queue drops the message, as in the real driver.
            if !node.seen_messages.insert(message_id(&topic, &data)) || subscriber.try_send(message).is_err() {
                return;
            }
        }
        match answer.await {
            Ok(GossipVerdict::Accept) => self.broadcast(local, &topic, &data),
            Ok(GossipVerdict::Reject) => {
                let reason = "it forwarded an invalid message".to_owned();
                self.lock().ban(BanRecord { by: local, peer: from, reason }, BAN_DURATION);
            }
            Ok(GossipVerdict::Ignore) | Err(_) => {}
        }
    }
}

fn spawn_while_alive(alive: &CancellationToken, work: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(alive.clone().run_until_cancelled_owned(work));
}

fn message_id(topic: &str, data: &[u8]) -> [u8; 32] {
    Sha256::new().chain_update(topic.as_bytes()).chain_update([0]).chain_update(data).finalize().into()
}

impl SimulatedState {
    fn ban(&mut self, ban: BanRecord, duration: Duration) {
        let BanRecord { by, peer, .. } = ban;
        self.banned.insert((by, peer), Instant::now() + duration);
        self.disconnect(by, peer);
        self.bans.push(ban);
    }

    fn disconnect_all(&mut self, peer: PeerId) {
        let ends: Vec<_> = self.links.keys().filter(|(a, b)| *a == peer || *b == peer).copied().collect();
        for (a, b) in ends {
            self.disconnect(a, b);
        }
    }

    /// Connects two nodes if possible. Returns whether they are connected.
    fn connect(&mut self, a: PeerId, b: PeerId, source: PeerSource) -> bool {
        let link = pair(a, b);
        if self.links.contains_key(&link) {
            return true;
        }
        let now = Instant::now();
        let banned = [(a, b), (b, a)].iter().any(|pair| self.banned.get(pair).is_some_and(|until| *until > now));
        let exist = self.nodes.contains_key(&a) && self.nodes.contains_key(&b);
        let offline = self.offline.contains(&a) || self.offline.contains(&b);
        if a == b || banned || offline || !exist || self.severed.contains(&link) {
            return false;
        }
        if let (Some(of_a), Some(of_b)) = (self.keyrings.get(&a), self.keyrings.get(&b)) {
            of_a.simulate_admission(b, of_b);
            of_b.simulate_admission(a, of_a);
            if of_a.departures().separates(&a, &b) || of_b.departures().separates(&b, &a) {
                for (sender, peer, receiver) in [(of_a, b, of_b), (of_b, a, of_a)] {
                    for note in sender.departures().notes_for(&peer) {
                        receiver.departures().on_note(note);
                    }
                }
                self.refused.insert(link);
                return false;
            }
        }
        if !self.identify(a, b) {
            return false;
        }
        self.links.insert(link, CancellationToken::new());
        self.epoch += 1;
        let epoch = self.epoch;
        for (local, other, source) in [(a, b, source), (b, a, PeerSource::Incoming)] {
            let Some(node) = self.nodes.get(&other) else { continue };
            let peer = PeerInfo {
                local: false,
                connected: true,
                relayed: false,
                addresses: vec![node.address.clone()],
                protocols: node.acceptors.keys().cloned().collect(),
                agent: Some("simulated".to_owned()),
                source,
                epoch,
                liveness: Liveness::default(),
            };
            peer.liveness.set_latency(Some(self.link.latency * 2));
            self.update_table(local, |table| {
                table.peers.insert(other, Arc::new(peer));
            });
        }
        true
    }

    /// Tells two nodes each other's protocol number. Returns whether the numbers are equal.
    fn identify(&self, a: PeerId, b: PeerId) -> bool {
        let program = |peer: PeerId| {
            let own = || (PROTOCOL, env!("CARGO_PKG_VERSION").to_owned());
            let (protocol, version) = self.programs.get(&peer).cloned().unwrap_or_else(own);
            IncompatiblePeer { protocol, version, ip: None }
        };
        let is_compatible = program(a).protocol == program(b).protocol;
        for (local, other) in [(a, b), (b, a)] {
            self.update_table(local, |table| {
                if is_compatible {
                    table.incompatible.remove(&other);
                } else {
                    table.incompatible.insert(other, program(other));
                }
            });
        }
        is_compatible
    }

    fn disconnect(&mut self, a: PeerId, b: PeerId) {
        let Some(cut) = self.links.remove(&pair(a, b)) else { return };
        cut.cancel();
        for (local, other) in [(a, b), (b, a)] {
            self.update_table(local, |table| {
                if let Some(peer) = table.peers.get_mut(&other).map(Arc::make_mut) {
                    peer.connected = false;
                    // A simulated peer counts as seen until its link is cut.
                    peer.liveness.record_received(runner::now());
                    peer.liveness.set_latency(None);
                }
            });
        }
    }

    fn accept(&mut self, local: PeerId, protocol: String, streams: mpsc::Sender<InboundStream>) {
        let Some(node) = self.nodes.get_mut(&local) else { return };
        node.acceptors.insert(protocol, streams);
        let protocols: Vec<String> = node.acceptors.keys().cloned().collect();
        // Peers learn of the new protocol, as by an identify push.
        let others: Vec<PeerId> = self.nodes.keys().filter(|peer| **peer != local).copied().collect();
        for other in others {
            self.update_table(other, |table| {
                if let Some(peer) = table.peers.get_mut(&local).map(Arc::make_mut) {
                    peer.protocols.clone_from(&protocols);
                }
            });
        }
    }

    fn update_table(&self, local: PeerId, change: impl FnOnce(&mut PeerTable)) {
        if let Some(node) = self.nodes.get(&local) {
            node.table.send_modify(|table| change(Arc::make_mut(table)));
        }
    }
}

/// Waits until `condition` holds. Panics after `limit` of simulated time.
pub async fn eventually(what: &str, limit: Duration, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < limit, "not within {limit:?} of simulated time: {what}");
        // The polling interval grows with the elapsed time. Otherwise waiting for hours of simulated time would take
        // minutes of real time.
        let interval = (began.elapsed() / 100).clamp(Duration::from_millis(50), Duration::from_secs(2));
        sleep_until(Instant::now() + interval).await;
    }
}

/// Returns the `k` peers nearest to a chunk, computed independently of the code under test.
pub fn expected_replica_set(hash: &Multihash, peers: &[PeerId], k: usize) -> BTreeSet<PeerId> {
    let target: [u8; 32] = Sha256::digest(hash.to_bytes()).into();
    let mut ranked: Vec<([u8; 32], PeerId)> = peers
        .iter()
        .map(|peer| {
            let key: [u8; 32] = Sha256::digest(peer.to_bytes()).into();
            (std::array::from_fn(|i| key[i] ^ target[i]), *peer)
        })
        .collect();
    ranked.sort();
    ranked.into_iter().take(k).map(|(_, peer)| peer).collect()
}
