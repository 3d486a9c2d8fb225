//! Runs the libp2p swarm's event loop.
//!
//! The loop only routes commands and swarm events to components such as discovery, the DHT and gossip, which hold all
//! pending state.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use futures::StreamExt as _;
use libp2p::{
    Multiaddr, PeerId, Swarm,
    connection_limits::ConnectionLimits,
    core::transport::ListenerId,
    dcutr, identify, kad, mdns, relay,
    swarm::{NetworkBehaviour as _, StreamUpgradeError, SwarmEvent},
};
use p2p_node_util::runner::wait_until;
use p2p_protocol::{
    discovery::DiscoveryInput,
    reachability::{CLOCK_SLACK, ReachabilityInput},
    rng::SeededRng,
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    COMMAND_QUEUE_LEN, NetCommand, NetConfig, NetError, NetTuning, Network, PeerSource, PeerTable, SwarmScope, address,
    bans::{BAN_DURATION, BANNED_REASON, Bans},
    behaviour::{Behaviour, BehaviourEvent, established_event},
    dht::Dht,
    dial_limit::DialLimiter,
    discovery::DiscoveryDriver,
    gossip::{Gossip, ValidatedMessage},
    listen,
    liveness::LinkTable,
    peers::{AddressNews, IdentifyOutcome, PeerTracker, PunchRetry},
    pending_dials::{self, PendingDials},
    port_mapping::PortMapper,
    reachability::ReachabilityDriver,
    streams::{self, StreamManager},
    suspend::SuspendDetector,
    transport,
};

/// Tick interval for components that have no timer of their own. The peer table needs regular ticks to tell a suspend
/// of this machine from silent peers, and one second is precise enough for bans and dial timeouts.
const TICK: Duration = Duration::from_secs(1);
/// Replaces [`TICK`] while nothing happens, because wake-ups are most of an idle daemon's processor time. It is shorter
/// than the gap that the peer table takes for a suspend, and no longer than the wait before a silent peer is
/// pinged.
const IDLE_TICK: Duration = Duration::from_secs(4);
/// How long a peer may take to identify itself.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for closing connections at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Starts the swarm and joins the network. Returns once the peer table's `listen` field contains the bound addresses.
pub async fn start(config: NetConfig) -> Result<(Network, NetDriver), NetError> {
    start_tuned(config, NetTuning::default()).await
}

/// Like [`start`], with custom rates or timing.
///
/// # Errors
/// Same as [`start`].
pub async fn start_tuned(config: NetConfig, tuning: NetTuning) -> Result<(Network, NetDriver), NetError> {
    let local = config.keypair.public().to_peer_id();
    let plan = listen::plan(&config.listen, config.transport)?;
    let (relayed, client) = relay::client::new(local);
    let membership = config.keyring.current();
    let behaviour = Behaviour::new(&config.keypair, membership.id(), config.mdns, client, &tuning)?;
    let control = behaviour.streams.new_control();
    let (links, dial_limiter) = (LinkTable::default(), DialLimiter::default());
    config.bootstrap.iter().for_each(|address| dial_limiter.trust(address));
    let swarm = transport::build_swarm(&config, behaviour, relayed, &tuning, &links, &dial_limiter)?;
    let (commands, command_rx) = mpsc::channel(COMMAND_QUEUE_LEN);
    let (table, table_rx) = watch::channel(Arc::new(PeerTable::default()));
    let now = Instant::now();
    let dial_timeout = tuning.handshake_timeout + IDENTIFY_TIMEOUT;
    let mut driver = SwarmLoop {
        local,
        swarm,
        dials: PendingDials::new(dial_timeout),
        dial_limiter,
        peers: PeerTracker::new(local, membership.id(), tuning.clone(), table),
        links,
        has_new_subnets: false,
        discovery: DiscoveryDriver::new(local, &config, &tuning, SeededRng::new(rand::random()), now),
        reachability: ReachabilityDriver::new(&local, config.relays, membership.is_private()),
        port_mapper: PortMapper::new(&local, config.mdns || tuning.scope == SwarmScope::Pair { multicasts: true }),
        dht: Dht::new(local),
        gossip: Gossip::default(),
        streams: StreamManager::new(control, table_rx.clone()),
        bans: Bans::default(),
        listeners: Vec::new(),
        suspend: SuspendDetector::default(),
        tuning,
    };
    for address in &plan.awaited {
        tracing::warn!("this machine does not have the address of {address} yet; listening there as soon as it does");
    }
    driver.peers.set_awaited_listen(plan.awaited.clone());
    let opened = listen::open(&mut driver.swarm, plan).await?;
    opened.events.into_iter().for_each(|event| driver.on_event(event));
    driver.listeners = opened.listeners;
    driver.publish();
    let (stop, stopping) = oneshot::channel();
    let task = tokio::spawn(driver.run(command_rx, stopping));
    Ok((Network::new(local, commands, table_rx), NetDriver { stop, task: AbortOnDropHandle::new(task) }))
}

/// Owner of the task behind a [`Network`]. Dropping it aborts the task without closing connections gracefully.
#[derive(Debug)]
pub struct NetDriver {
    /// Declared first, so that dropping aborts the task before it can take the closed channel for a request to stop.
    pub(super) task: AbortOnDropHandle<()>,
    pub(super) stop: oneshot::Sender<()>,
}

impl NetDriver {
    /// Closes the connections and stops within 2.5 s. Later commands fail with [`NetError::Stopped`].
    pub async fn stop(self) {
        // The loop may have ended already.
        let _ = self.stop.send(());
        if timeout(CLOSE_TIMEOUT + TICK, self.task).await.is_err() {
            tracing::debug!("connections did not close in time");
        }
    }
}

pub(super) struct SwarmLoop {
    pub local: PeerId,
    pub swarm: Swarm<Behaviour>,
    pub dials: PendingDials,
    dial_limiter: DialLimiter,
    pub peers: PeerTracker,
    links: LinkTable,
    /// Whether this machine's addresses have changed since the last tick. Hundreds may change at once.
    has_new_subnets: bool,
    pub discovery: DiscoveryDriver,
    reachability: ReachabilityDriver,
    port_mapper: PortMapper,
    dht: Dht,
    gossip: Gossip,
    streams: StreamManager,
    pub bans: Bans,
    listeners: Vec<ListenerId>,
    suspend: SuspendDetector,
    tuning: NetTuning,
}

impl SwarmLoop {
    async fn run(mut self, mut command_rx: mpsc::Receiver<NetCommand>, mut stopping: oneshot::Receiver<()>) {
        let mut tick = pin!(sleep(Duration::ZERO));
        let mut is_idle = false;
        let mut has_handles = true;
        loop {
            let publish_at = self.gossip.next_deadline();
            let tick_deadline = tick.deadline();
            let mut has_ticked = false;
            tokio::select! {
                event = self.swarm.select_next_some() => self.on_event(event),
                command = command_rx.recv(), if has_handles => match command {
                    Some(command) => self.on_command(command),
                    // All handles were dropped, but the node keeps serving until it is stopped.
                    None => has_handles = false,
                },
                validated = self.gossip.next_validated() => self.on_validated(&validated),
                () = wait_until(publish_at) => self.gossip.publish_queued(&mut self.swarm.behaviour_mut().gossipsub, Instant::now()),
                () = self.discovery.due() => {}
                () = self.reachability.due() => {}
                forwarded = self.port_mapper.next_update() => if let Some(forwarded) = forwarded {
                    self.reachability.on_ports_mapped(forwarded);
                },
                () = &mut tick => has_ticked = true,
                _ = &mut stopping => break,
            }
            if has_ticked {
                self.on_tick();
                is_idle = !self.peers.awaits_reply();
                tick.set(sleep(if is_idle { IDLE_TICK } else { TICK }));
            } else if is_idle {
                // What has just happened may have started a timeout.
                is_idle = false;
                tick.as_mut().reset(tick_deadline.min(tokio::time::Instant::now() + TICK));
            }
            self.discovery.execute_outputs(&mut self.swarm, &mut self.dht);
            self.reachability.execute_outputs(&mut self.swarm, &mut self.peers);
            self.publish();
        }
        drop(command_rx);
        self.close().await;
    }

    fn on_command(&mut self, command: NetCommand) {
        let now = Instant::now();
        let behaviour = self.swarm.behaviour_mut();
        match command {
            NetCommand::Dial { address, source, reply } => {
                self.dial_limiter.trust(&address);
                self.dial_address(address, source, reply);
            }
            NetCommand::DialPeer { peer, reply } => self.dial_peer(peer, reply),
            NetCommand::ClosestPeers { preimage, reply } => {
                let all_peers = self.is_complete().then(|| self.peers.connected().copied().collect());
                self.dht.closest(&mut self.swarm.behaviour_mut().kad, preimage, all_peers, reply);
            }
            NetCommand::TraceLookup { preimage, reply } => self.dht.trace(&mut behaviour.kad, preimage, reply),
            NetCommand::RoutingTable { reply } => drop(reply.send(Ok(Dht::routing_table(&mut behaviour.kad)))),
            NetCommand::Provide { key, reply } => self.dht.provide(&mut behaviour.kad, &key, reply),
            NetCommand::Providers { key, reply } => self.dht.providers(&mut behaviour.kad, &key, reply),
            NetCommand::OpenStream { peer, protocol, reply } => {
                let (connected, connected_rx) = oneshot::channel();
                self.dial_peer(peer, connected);
                self.streams.open(peer, protocol, connected_rx, reply);
            }
            // Send errors are ignored here and below: the caller has stopped waiting.
            NetCommand::AcceptStreams { protocol, streams, reply } => {
                let _ = reply.send(self.streams.accept(protocol, streams));
            }
            NetCommand::Subscribe { topic, messages, reply } => {
                let _ = reply.send(self.gossip.subscribe(&mut behaviour.gossipsub, &topic, messages));
            }
            NetCommand::Publish { topic, data, reply } => {
                let _ = reply.send(self.gossip.publish(&mut behaviour.gossipsub, &topic, data, now));
            }
            NetCommand::Ban { peer, duration, reason } => self.ban(peer, duration, &reason),
            NetCommand::KeepDialling(members) => self.discovery.keep_dialling(members),
            NetCommand::Rejoin => {
                self.discovery.handle(DiscoveryInput::RestartLookups);
                self.discovery.handle(DiscoveryInput::NetworkChanged);
                let peers: Vec<PeerId> = self.peers.connected().copied().collect();
                self.swarm.behaviour_mut().identify.push(peers);
            }
        }
    }

    fn on_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        let now = Instant::now();
        match event {
            SwarmEvent::Behaviour(event) => self.on_behaviour_event(event, now),
            SwarmEvent::ConnectionEstablished { peer_id: peer, connection_id: id, endpoint, .. } => {
                tracing::debug!(%peer, %id, dialled = endpoint.is_dialer(), "connection established");
                if self.peers.on_established(peer, id, &endpoint, self.links.get(peer, &endpoint), now) {
                    self.check_connections(now);
                }
                self.discovery.on_established(id, peer);
                if let Some(attempt) = self.dials.on_established(id, peer) {
                    self.discovery.learn(peer, vec![attempt.address], attempt.source);
                }
                if self.peers.is_connected(&peer) {
                    self.dials.on_identified(peer);
                }
            }
            SwarmEvent::ConnectionClosed { peer_id: peer, connection_id: id, cause, .. } => {
                tracing::debug!(%peer, %id, ?cause, "connection closed");
                if self.peers.on_closed(peer, id, now) {
                    self.discovery.handle(DiscoveryInput::Lost { peer });
                    self.dials.on_lost(peer, "it closed the connection");
                } else {
                    // gossipsub sends its subscriptions only on a peer's first connection. A peer that has restarted,
                    // or that noticed the dead connection first, needs them again.
                    self.swarm.behaviour_mut().gossipsub.on_swarm_event(established_event(peer, id));
                }
                if !self.peers.is_direct(&peer) {
                    self.reachability.handle(ReachabilityInput::Disconnected { peer });
                }
            }
            SwarmEvent::OutgoingConnectionError { peer_id, connection_id, error, .. } => {
                tracing::debug!(peer = ?peer_id, "a dial failed: {error}");
                if let Some(peer) = peer_id
                    && pending_dials::foreign_reason(&error).is_some()
                    && self.discovery.machine().source(&peer) == Some(PeerSource::Mdns)
                {
                    self.peers.on_foreign(peer);
                } else if let Some(address) = pending_dials::refused_at(&error) {
                    self.peers.on_refused(address);
                }
                self.discovery.on_failed(connection_id, peer_id, &error);
                let open = peer_id.is_some_and(|peer| self.peers.is_open(&peer));
                self.dials.on_failed(connection_id, peer_id, open, &error);
            }
            SwarmEvent::NewListenAddr { address, .. } => {
                self.peers.on_listen(&address, true);
                self.reachability.on_listen(&address);
                // The addresses bound at startup, while `listeners` is still empty, do not count as a network change.
                if address::ip(&address).is_some() && !self.listeners.is_empty() {
                    self.has_new_subnets = true;
                    self.port_mapper.on_network_change(now);
                    self.discovery.handle(DiscoveryInput::NetworkChanged);
                }
            }
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                self.peers.on_listen(&address, false);
                if let Some(local_ip) = address::ip(&address) {
                    self.reachability.handle(ReachabilityInput::AddressExpired { local_ip });
                    self.on_network_change(now);
                }
            }
            SwarmEvent::ListenerClosed { listener_id, addresses, reason } => {
                let relayed = self.reachability.on_closed(listener_id);
                for address in addresses {
                    match &reason {
                        // Losing a relay is routine, so only other listeners are reported.
                        Err(error) if !relayed => tracing::error!(%address, "no longer listening: {error}"),
                        _ => {}
                    }
                    self.peers.on_listen(&address, false);
                }
            }
            SwarmEvent::ListenerError { error, .. } => tracing::debug!("transient listener error: {error}"),
            SwarmEvent::IncomingConnectionError { send_back_addr, error, .. } => {
                tracing::debug!(from = %send_back_addr, "an incoming connection failed: {error}");
            }
            _ => {}
        }
    }

    fn on_behaviour_event(&mut self, event: BehaviourEvent, now: Instant) {
        match event {
            BehaviourEvent::Identify(event) => self.on_identify(event, now),
            BehaviourEvent::Ping(pong) => self.peers.on_pong(pong, now),
            BehaviourEvent::Kad(event) => self.on_kad(event),
            BehaviourEvent::Gossipsub(event) => {
                self.gossip.on_event(&mut self.swarm.behaviour_mut().gossipsub, event);
            }
            BehaviourEvent::Mdns4(event) | BehaviourEvent::Mdns6(event) => self.on_mdns(event),
            BehaviourEvent::AddressLimit(never)
            | BehaviourEvent::Limits(never)
            | BehaviourEvent::Blocked(never)
            | BehaviourEvent::Unsolicited(never) => match never {},
            BehaviourEvent::Relayed(event) => self.reachability.on_relay(&mut self.swarm, &self.peers, &event),
            BehaviourEvent::RelayServer(event) => tracing::debug!(?event, "relay server event"),
            BehaviourEvent::HolePunch(dcutr::Event { remote_peer_id: peer, result }) => {
                tracing::debug!(%peer, ?result, "hole punching finished");
            }
            BehaviourEvent::Streams(()) => {}
        }
    }

    fn on_identify(&mut self, event: identify::Event, now: Instant) {
        match event {
            identify::Event::Received { connection_id, peer_id: peer, info } => {
                let source = self.discovery.machine().source(&peer);
                match self.peers.on_identify(peer, &info, source, now) {
                    Some(IdentifyOutcome::Member { addresses, first }) => {
                        self.reachability.on_identify(&mut self.swarm, &self.peers, connection_id, peer, &info);
                        Dht::insert(&mut self.swarm.behaviour_mut().kad, peer, &addresses);
                        let news = if first { AddressNews::Connected } else { AddressNews::Announced };
                        self.offer_addresses(peer, &addresses, news);
                        if first {
                            let source = source.unwrap_or(PeerSource::Incoming);
                            self.discovery.handle(DiscoveryInput::Connected { peer, addresses, source });
                            self.dials.on_identified(peer);
                        } else {
                            self.discovery.handle(DiscoveryInput::Announced { peer, addresses });
                        }
                    }
                    // Discovery needs no input: when the connection closes, it counts a failed dial and backs off.
                    Some(IdentifyOutcome::Incompatible(incompatible)) => {
                        tracing::debug!(%peer, ?incompatible, "a member has another protocol number");
                        self.swarm.behaviour_mut().kad.remove_peer(&peer);
                        self.dials.on_incompatible(peer, &incompatible);
                    }
                    Some(IdentifyOutcome::Foreign { speaks }) => {
                        tracing::debug!(%peer, %speaks, "not a node of this network");
                        self.swarm.behaviour_mut().kad.remove_peer(&peer);
                        self.discovery.on_foreign(peer);
                        self.dials.on_foreign(peer, &format!("it uses the protocol {speaks:?}"));
                    }
                    None => {}
                }
            }
            identify::Event::Error { peer_id: peer, connection_id, error: StreamUpgradeError::NegotiationFailed }
                if !self.peers.is_connected(&peer) =>
            {
                tracing::debug!(%peer, %connection_id, "peer does not support identify");
                self.peers.on_unidentifiable(peer, now);
                self.discovery.on_foreign(peer);
                self.dials.on_foreign(peer, "it does not identify itself");
            }
            _ => {}
        }
    }

    fn on_kad(&mut self, event: kad::Event) {
        let found = self.dht.on_event(&mut self.swarm.behaviour_mut().kad, event);
        for (peer, addresses) in found.peers {
            self.discovery.learn(peer, addresses, PeerSource::Kademlia);
        }
        if found.discovery_done {
            self.discovery.handle(DiscoveryInput::LookupDone);
        }
    }

    fn on_mdns(&mut self, event: mdns::Event) {
        if let mdns::Event::Discovered(found) = event {
            let mut peers: BTreeMap<PeerId, Vec<Multiaddr>> = BTreeMap::new();
            found.into_iter().for_each(|(peer, address)| peers.entry(peer).or_default().push(address));
            for (peer, addresses) in peers {
                self.offer_addresses(peer, &address::usable(addresses.clone(), false), AddressNews::Added);
                self.discovery.learn(peer, addresses, PeerSource::Mdns);
                self.peers.update_source(&peer, PeerSource::Mdns);
            }
        }
    }

    fn on_validated(&mut self, validated: &ValidatedMessage) {
        if self.gossip.on_validated(&mut self.swarm.behaviour_mut().gossipsub, validated) {
            self.ban(validated.from, BAN_DURATION, "it forwarded an invalid message");
        }
    }

    /// Handles a change of local addresses or a resume from suspend, either of which may have broken existing
    /// connections.
    fn on_network_change(&mut self, now: Instant) {
        self.peers.mark_all_suspect(now);
        self.has_new_subnets = true;
        self.port_mapper.on_network_change(now);
        self.discovery.handle(DiscoveryInput::NetworkChanged);
        self.check_connections(now);
    }

    fn on_tick(&mut self) {
        let now = Instant::now();
        if let Some(slept) = self.suspend.suspended_for(SystemTime::now(), now) {
            tracing::debug!("resumed from suspend, pinging all peers");
            self.on_network_change(now);
            if slept > CLOCK_SLACK {
                self.reachability.handle(ReachabilityInput::ClockJumped);
            }
        }
        self.retry_listening();
        if std::mem::take(&mut self.has_new_subnets) {
            self.reconsider_routes();
        }
        self.check_connections(now);
        self.peers.forget_old(now);
        self.bans.tick(&mut self.swarm.behaviour_mut().blocked, now);
        self.dials.tick(now);
        self.port_mapper.tick(self.swarm.listeners(), now);
        p2p_node_util::buffers::trim();
    }

    fn retry_listening(&mut self) {
        let mut awaited = self.peers.awaited_listen().to_vec();
        awaited.retain(|address| {
            let Some(listener) = listen::retry(&mut self.swarm, address) else { return true };
            tracing::info!("now listening on {address}");
            self.listeners.push(listener);
            false
        });
        self.peers.set_awaited_listen(awaited);
    }

    /// Closes dead and surplus connections, pings or replaces those that may be dead, and tries better routes.
    fn check_connections(&mut self, now: Instant) {
        let overdue = self.peers.check_connections(IDENTIFY_TIMEOUT, now);
        for id in overdue.close {
            tracing::debug!(%id, "closing a connection");
            self.swarm.close_connection(id);
        }
        for (peer, id) in overdue.ping {
            self.swarm.behaviour_mut().ping.ping(peer, id);
        }
        for peer in overdue.redial {
            self.dial_again(peer);
        }
        for (peer, addresses) in self.peers.better_route_dials(now) {
            self.dial_again_at(peer, addresses);
        }
        for step in self.peers.punch_retries(now) {
            match step {
                PunchRetry::Dial(peer) => self.dial_again(peer),
                PunchRetry::Close(id) => drop(self.swarm.close_connection(id)),
            }
        }
        if self.peers.has_surplus() {
            let near = self.discovery.machine().mesh_peers().chain(self.reachability.relays()).collect();
            for id in self.peers.surplus(&near, now) {
                self.swarm.close_connection(id);
            }
        }
    }

    fn ban(&mut self, peer: PeerId, duration: Duration, reason: &str) {
        if peer == self.local {
            return;
        }
        tracing::warn!(%peer, ?duration, "banned a machine: {reason}");
        self.bans.ban(&mut self.swarm.behaviour_mut().blocked, peer, duration, Instant::now());
        self.swarm.behaviour_mut().kad.remove_peer(&peer);
        self.discovery.handle(DiscoveryInput::Banned { peer, duration });
        self.peers.forget(&peer);
        self.dials.on_lost(peer, BANNED_REASON);
    }

    /// Returns whether closest-peer lookups can be answered from the peer table: either the network is small enough to
    /// fit in it, or every storing member has been dialled. This is called after each event, and may walk all of
    /// Kademlia's buckets.
    fn is_complete(&mut self) -> bool {
        if self.discovery.machine().has_tried_all_members() && !self.peers.has_surplus() {
            return true;
        }
        let max = self.tuning.full_mesh;
        self.peers.len() <= max
            && self.discovery.machine().known_count() <= max
            && Dht::has_capacity(&mut self.swarm.behaviour_mut().kad, max.max(20))
    }

    fn publish(&mut self) {
        // Streams are steered first, because services reopen them as soon as they see the new epoch.
        for preferred in self.peers.take_preferred() {
            streams::steer(&mut self.swarm.behaviour_mut().streams, &preferred);
        }
        self.peers.set_awaits_router(self.port_mapper.is_new());
        let complete = self.is_complete();
        self.peers.publish(self.discovery.machine().discovered(), complete);
    }

    /// Closes all connections, dropping any that do not close in time.
    async fn close(mut self) {
        // New connections are refused, because the node would no longer serve them.
        *self.swarm.behaviour_mut().limits.limits_mut() =
            ConnectionLimits::default().with_max_established(Some(0)).with_max_pending_incoming(Some(0));
        for listener in std::mem::take(&mut self.listeners) {
            self.swarm.remove_listener(listener);
        }
        let peers: Vec<_> = self.peers.open().copied().collect();
        for peer in peers {
            // An error means that the peer is already disconnected.
            let _ = self.swarm.disconnect_peer_id(peer);
        }
        let closed = async {
            while self.swarm.network_info().num_peers() > 0 {
                self.swarm.next().await;
            }
        };
        // Remaining connections are dropped with the swarm.
        let _ = timeout(CLOSE_TIMEOUT, closed).await;
    }
}
