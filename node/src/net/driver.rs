//! The driver: the swarm's loop. It only routes; what waits, waits in the components.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use futures::StreamExt as _;
use libp2p::{
    Multiaddr, PeerId, Swarm,
    connection_limits::ConnectionLimits,
    core::transport::ListenerId,
    dcutr, identify, kad, mdns, relay,
    swarm::{StreamUpgradeError, SwarmEvent},
};
use p2p_protocol::{chance::Chance, discovery::Input, reach::CLOCK_SLACK};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
    time::{MissedTickBehavior, interval, sleep_until, timeout},
};

use super::{
    COMMANDS, Command, Config, NetError, Network, PeerTable, Source, Tuning, address,
    awake::Awake,
    bans::{BAN, BANNED, Bans},
    behaviour::{Behaviour, BehaviourEvent},
    dht::Dht,
    dial::{self, Dials, Reply},
    dialling::Dialling,
    discovery::Discovery,
    gossip::{Decided, Gossip},
    heard::Ears,
    hosts::Hosts,
    listen,
    peers::{Identified, Patience, Peers},
    ports::Ports,
    reach::Reach,
    streams::Streams,
    transport,
};

/// How often time is told to the components without a timer of their own. The peer table needs a regular beat, to tell
/// that this node slept from peers that fell silent; bans and dials that are waited for need no better clock than that.
const TICK: Duration = Duration::from_secs(1);
/// How long a peer may take to identify itself.
const IDENTIFY_WITHIN: Duration = Duration::from_secs(10);
/// How long closing takes at the most.
const CLOSE_WITHIN: Duration = Duration::from_millis(1500);

/// Joins the network. Returns once it listens: the table's `listen` has real addresses and ports.
///
/// # Errors
/// [`NetError::Listen`] where an address of [`super::Listen::Exact`] cannot be had.
pub async fn start(config: Config) -> Result<(Network, Driver), NetError> {
    start_tuned(config, Tuning::default()).await
}

/// [`start`], with other times than the usual ones: for tests.
///
/// # Errors
/// As [`start`].
pub async fn start_tuned(config: Config, tuning: Tuning) -> Result<(Network, Driver), NetError> {
    let local = config.keypair.public().to_peer_id();
    let plan = listen::plan(&config.listen, config.transport)?;
    let (relayed, client) = relay::client::new(local);
    let membership = config.keyring.now();
    let behaviour = Behaviour::new(&config.keypair, membership.id(), config.mdns, client, &tuning)?;
    let control = behaviour.streams.new_control();
    let (ears, hosts) = (Ears::default(), Hosts::default());
    config.bootstrap.iter().for_each(|address| hosts.trust(address));
    let swarm = transport::swarm(&config, behaviour, relayed, &tuning, &ears, &hosts)?;
    let (commands, orders) = mpsc::channel(COMMANDS);
    let (table, watched) = watch::channel(Arc::new(PeerTable::default()));
    let now = Instant::now();
    let patience = tuning.handshake + IDENTIFY_WITHIN;
    let mut driver = Loop {
        local,
        swarm,
        dials: Dials::new(patience),
        hosts,
        peers: Peers::new(membership.id(), Patience::from(&tuning), ears, table),
        discovery: Discovery::new(local, &config, &tuning, Chance::new(rand::random()), now),
        reach: Reach::new(&local, config.relays),
        ports: Ports::new(&local, config.mdns),
        dht: Dht::new(local),
        gossip: Gossip::default(),
        streams: Streams::new(control),
        bans: Bans::default(),
        listeners: Vec::new(),
        awake: Awake::now(),
        tuning,
    };
    let opened = listen::open(&mut driver.swarm, plan).await?;
    opened.events.into_iter().for_each(|event| driver.on_event(event));
    driver.listeners = opened.listeners;
    driver.publish();
    let (stop, stopping) = oneshot::channel();
    let task = tokio::spawn(driver.run(orders, stopping));
    Ok((Network::new(local, commands, watched), Driver { stop: Some(stop), task }))
}

/// The running end of a [`Network`]. Dropped, it ends at once without a farewell to the peers.
#[derive(Debug)]
pub struct Driver {
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

impl Driver {
    /// Closes the connections and ends, within 2 s. Commands from now on get [`NetError::Stopped`].
    pub async fn stop(mut self) {
        if let Some(stop) = self.stop.take() {
            // A loop that ended already needs no telling.
            let _ = stop.send(());
        }
        if timeout(CLOSE_WITHIN + TICK, &mut self.task).await.is_err() {
            tracing::debug!("connections did not close in time");
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Loop {
    local: PeerId,
    swarm: Swarm<Behaviour>,
    dials: Dials,
    hosts: Hosts,
    peers: Peers,
    discovery: Discovery,
    reach: Reach,
    ports: Ports,
    dht: Dht,
    gossip: Gossip,
    streams: Streams,
    bans: Bans,
    listeners: Vec<ListenerId>,
    awake: Awake,
    tuning: Tuning,
}

impl Loop {
    async fn run(mut self, mut orders: mpsc::Receiver<Command>, mut stopping: oneshot::Receiver<()>) {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut commanded = true;
        loop {
            let held = self.gossip.due();
            tokio::select! {
                event = self.swarm.select_next_some() => self.on_event(event),
                order = orders.recv(), if commanded => match order {
                    Some(order) => self.on_command(order),
                    // Every handle is gone: the node still serves until it is stopped.
                    None => commanded = false,
                },
                decided = self.gossip.decided() => self.on_decided(&decided),
                () = until(held) => self.gossip.say_held(&mut self.swarm.behaviour_mut().gossipsub, Instant::now()),
                () = self.discovery.due() => {}
                () = self.reach.due() => {}
                forwarded = self.ports.answered() => self.reach.on_forwarded(forwarded),
                _ = tick.tick() => self.on_tick(),
                _ = &mut stopping => break,
            }
            self.discovery.act(&mut self.swarm, &mut self.dht);
            self.reach.act(&mut self.swarm, &mut self.peers);
            self.publish();
        }
        drop(orders);
        self.close().await;
    }

    fn on_command(&mut self, command: Command) {
        let now = Instant::now();
        let behaviour = self.swarm.behaviour_mut();
        match command {
            Command::Dial { address, source, reply } => {
                self.hosts.trust(&address);
                self.dialling().address(address, source, Reply::Peer(reply));
            }
            Command::DialPeer { peer, reply } => self.dialling().peer(peer, Reply::Done(reply)),
            Command::ClosestPeers { preimage, reply } => {
                let whole = self.complete().then(|| self.peers.connected().copied().collect());
                self.dht.closest(&mut self.swarm.behaviour_mut().kad, preimage, whole, reply);
            }
            Command::Provide { key, reply } => self.dht.provide(&mut behaviour.kad, &key, reply),
            Command::Providers { key, reply } => self.dht.providers(&mut behaviour.kad, &key, reply),
            Command::OpenStream { peer, protocol, reply } => {
                let (connected, waits) = oneshot::channel();
                self.dialling().peer(peer, Reply::Done(connected));
                self.streams.open(peer, protocol, waits, self.peers.heard(&peer), reply);
            }
            // Whoever asked and went away needs no answer, here and below.
            Command::AcceptStreams { protocol, streams, reply } => {
                let _ = reply.send(self.streams.accept(protocol, streams));
            }
            Command::Subscribe { topic, messages, reply } => {
                let _ = reply.send(self.gossip.subscribe(&mut behaviour.gossipsub, &topic, messages));
            }
            Command::Publish { topic, data, reply } => {
                let _ = reply.send(self.gossip.publish(&mut behaviour.gossipsub, &topic, data, now));
            }
            Command::Ban { peer, duration, reason } => self.ban(peer, duration, &reason),
            Command::Rejoin => {
                self.discovery.handle(Input::Explore);
                let peers: Vec<PeerId> = self.peers.connected().copied().collect();
                self.swarm.behaviour_mut().identify.push(peers);
            }
        }
    }

    fn on_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        let now = Instant::now();
        match event {
            SwarmEvent::Behaviour(event) => self.on_protocol(event, now),
            SwarmEvent::ConnectionEstablished { peer_id: peer, connection_id: id, endpoint, .. } => {
                tracing::debug!(%peer, %id, dialled = endpoint.is_dialer(), "a connection");
                self.peers.on_established(peer, id, &endpoint, now);
                self.discovery.on_established(id, peer);
                if let Some(attempt) = self.dials.on_established(id, peer) {
                    self.discovery.learn(peer, vec![attempt.address], attempt.source);
                }
                if self.peers.is_connected(&peer) {
                    self.dials.on_identified(peer);
                }
            }
            SwarmEvent::ConnectionClosed { peer_id: peer, connection_id: id, cause, .. } => {
                tracing::debug!(%peer, %id, ?cause, "a connection closed");
                if self.peers.on_closed(peer, id, now) {
                    self.discovery.handle(Input::Lost { peer });
                    self.dials.on_lost(peer, "it closed the connection");
                }
                if !self.peers.is_direct(&peer) {
                    self.reach.on_gone(peer);
                }
            }
            SwarmEvent::OutgoingConnectionError { peer_id, connection_id, error, .. } => {
                tracing::debug!(peer = ?peer_id, "a dial failed: {error}");
                if let Some(peer) = peer_id
                    && dial::outsider(&error).is_some()
                    && self.discovery.machine().source(&peer) == Some(Source::Mdns)
                {
                    self.peers.on_stranger(peer);
                } else if let Some(address) = dial::refused_at(&error) {
                    self.peers.on_refused(address);
                }
                self.discovery.on_failed(connection_id, peer_id, &error);
                let open = peer_id.is_some_and(|peer| self.peers.is_open(&peer));
                self.dials.on_failed(connection_id, peer_id, open, &error);
            }
            SwarmEvent::NewListenAddr { address, .. } => {
                self.peers.on_listen(&address, true);
                self.reach.on_listen(&address);
                // The first ones are no move.
                if address::ip(&address).is_some() && !self.listeners.is_empty() {
                    self.ports.moved(now);
                    self.discovery.handle(Input::Moved);
                }
            }
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                self.peers.on_listen(&address, false);
                self.reach.on_expired(&address);
                if address::ip(&address).is_some() {
                    self.on_moved(now);
                }
            }
            SwarmEvent::ListenerClosed { listener_id, addresses, reason } => {
                let relayed = self.reach.on_closed(listener_id);
                for address in addresses {
                    match &reason {
                        // Relays come and go.
                        Err(error) if !relayed => tracing::error!(%address, "no longer listening: {error}"),
                        _ => {}
                    }
                    self.peers.on_listen(&address, false);
                }
            }
            SwarmEvent::ListenerError { error, .. } => tracing::debug!("a listener failed for a moment: {error}"),
            SwarmEvent::IncomingConnectionError { send_back_addr, error, .. } => {
                tracing::debug!(from = %send_back_addr, "an incoming connection failed: {error}");
            }
            _ => {}
        }
    }

    fn on_protocol(&mut self, event: BehaviourEvent, now: Instant) {
        match event {
            BehaviourEvent::Identify(event) => self.on_identify(event, now),
            BehaviourEvent::Pulse(pong) => self.peers.on_pong(pong, now),
            BehaviourEvent::Kad(event) => self.on_kad(event),
            BehaviourEvent::Gossipsub(event) => {
                self.gossip.on_event(&mut self.swarm.behaviour_mut().gossipsub, event);
            }
            BehaviourEvent::Mdns4(event) | BehaviourEvent::Mdns6(event) => self.on_mdns(event),
            BehaviourEvent::Crowd(never)
            | BehaviourEvent::Limits(never)
            | BehaviourEvent::Blocked(never)
            | BehaviourEvent::Outside(never) => match never {},
            BehaviourEvent::Relayed(event) => self.reach.on_relay(&event),
            BehaviourEvent::Carrier(event) => tracing::debug!(?event, "carrying for others"),
            BehaviourEvent::Punch(dcutr::Event { remote_peer_id: peer, result }) => {
                tracing::debug!(%peer, ?result, "a way through the routers");
            }
            BehaviourEvent::Streams(()) => {}
        }
    }

    fn on_identify(&mut self, event: identify::Event, now: Instant) {
        match event {
            identify::Event::Received { connection_id, peer_id: peer, info } => {
                let source = self.discovery.machine().source(&peer);
                match self.peers.on_identify(peer, &info, source, now) {
                    Some(Identified::Ours { addresses, first }) => {
                        self.reach.on_identify(&mut self.swarm, &self.peers, connection_id, peer, &info);
                        Dht::insert(&mut self.swarm.behaviour_mut().kad, peer, &addresses);
                        if first {
                            let source = source.unwrap_or(Source::Incoming);
                            self.discovery.handle(Input::Connected { peer, addresses, source });
                            self.dials.on_identified(peer);
                        } else {
                            self.discovery.handle(Input::Announced { peer, addresses });
                        }
                    }
                    Some(Identified::Foreign { speaks }) => {
                        tracing::debug!(%peer, %speaks, "not a node of this network");
                        self.swarm.behaviour_mut().kad.remove_peer(&peer);
                        self.discovery.on_foreign(peer);
                        self.dials.on_foreign(peer, &format!("it speaks {speaks:?}"));
                    }
                    None => {}
                }
            }
            identify::Event::Error { peer_id: peer, connection_id, error: StreamUpgradeError::NegotiationFailed }
                if !self.peers.is_connected(&peer) =>
            {
                tracing::debug!(%peer, %connection_id, "it does not say what it is");
                self.peers.on_unidentifiable(peer, now);
                self.discovery.on_foreign(peer);
                self.dials.on_foreign(peer, "it does not say what it is");
            }
            _ => {}
        }
    }

    fn on_kad(&mut self, event: kad::Event) {
        let found = self.dht.on_event(&mut self.swarm.behaviour_mut().kad, event);
        for (peer, addresses) in found.peers {
            self.discovery.learn(peer, addresses, Source::Kademlia);
        }
        if found.looked {
            self.discovery.handle(Input::Looked);
        }
    }

    fn on_mdns(&mut self, event: mdns::Event) {
        if let mdns::Event::Discovered(found) = event {
            let mut peers: BTreeMap<PeerId, Vec<Multiaddr>> = BTreeMap::new();
            found.into_iter().for_each(|(peer, address)| peers.entry(peer).or_default().push(address));
            for (peer, addresses) in peers {
                self.discovery.learn(peer, addresses, Source::Mdns);
                self.peers.found_by(&peer, Source::Mdns);
            }
        }
    }

    fn on_decided(&mut self, decided: &Decided) {
        if self.gossip.on_decided(&mut self.swarm.behaviour_mut().gossipsub, decided) {
            self.ban(decided.from, BAN, "it passed on a message that is not valid");
        }
    }

    /// What this node's connections go through may be gone.
    fn on_moved(&mut self, now: Instant) {
        self.peers.doubt();
        self.ports.moved(now);
        self.discovery.handle(Input::Moved);
        self.look_after(now);
    }

    fn on_tick(&mut self) {
        let now = Instant::now();
        if let Some(slept) = self.awake.slept(SystemTime::now(), now) {
            tracing::debug!("this machine slept: who is still there is asked");
            self.on_moved(now);
            if slept > CLOCK_SLACK {
                self.reach.on_clock_set();
            }
        }
        self.look_after(now);
        self.peers.forget_old(now);
        self.bans.tick(&mut self.swarm.behaviour_mut().blocked, now);
        self.dials.tick(now);
        self.ports.tick(self.swarm.listeners(), now);
        crate::buffers::tidy();
    }

    /// Closes connections that are over, and pings those that may be.
    fn look_after(&mut self, now: Instant) {
        let overdue = self.peers.overdue(IDENTIFY_WITHIN, now);
        for id in overdue.close {
            self.swarm.close_connection(id);
        }
        for (peer, id) in overdue.ask {
            self.swarm.behaviour_mut().pulse.ask(peer, id);
        }
        if self.peers.has_surplus() {
            let near = self.discovery.machine().near().chain(self.reach.relays()).collect();
            for id in self.peers.surplus(&near, now) {
                self.swarm.close_connection(id);
            }
        }
    }

    fn dialling(&mut self) -> Dialling<'_> {
        let Self { swarm, dials, peers, discovery, bans, .. } = self;
        Dialling { swarm, dials, peers, discovery, bans }
    }

    fn ban(&mut self, peer: PeerId, duration: Duration, reason: &str) {
        if peer == self.local {
            return;
        }
        tracing::warn!(%peer, ?duration, "a peer is refused: {reason}");
        self.bans.ban(&mut self.swarm.behaviour_mut().blocked, peer, duration, Instant::now());
        self.swarm.behaviour_mut().kad.remove_peer(&peer);
        self.discovery.handle(Input::Banned { peer, lasts: duration });
        self.peers.forget(&peer);
        self.dials.on_lost(peer, BANNED);
    }

    /// Whether every peer of the network can be in the table.
    fn complete(&mut self) -> bool {
        let most = self.tuning.full_mesh;
        self.peers.len() <= most
            && self.discovery.machine().known() <= most
            && Dht::has_room(&mut self.swarm.behaviour_mut().kad, most.max(20))
    }

    fn publish(&mut self) {
        let complete = self.complete();
        self.peers.publish(self.discovery.machine().discovered(), complete);
    }

    /// Closes the connections; what does not close in time is dropped.
    async fn close(mut self) {
        // Nobody comes in any more: they would find a node that does not answer.
        *self.swarm.behaviour_mut().limits.limits_mut() =
            ConnectionLimits::default().with_max_established(Some(0)).with_max_pending_incoming(Some(0));
        for listener in std::mem::take(&mut self.listeners) {
            self.swarm.remove_listener(listener);
        }
        let peers: Vec<_> = self.peers.open().copied().collect();
        for peer in peers {
            // An error means that it is gone already.
            let _ = self.swarm.disconnect_peer_id(peer);
        }
        let closed = async {
            while self.swarm.network_info().num_peers() > 0 {
                self.swarm.next().await;
            }
        };
        // What is left then is cut off with the swarm.
        let _ = timeout(CLOSE_WITHIN, closed).await;
    }
}

/// Waits until then; for ever, if that is never. Cancel-safe.
async fn until(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at.into()).await,
        None => std::future::pending().await,
    }
}
