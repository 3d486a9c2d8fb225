//! NAT traversal: relay reservations and the relay server (libp2p circuit relay v2).
//!
//! [`p2p_protocol::reachability`] makes the decisions. libp2p's DCUtR upgrades relayed connections to direct ones, and
//! needs this node's observed addresses. For TCP hole punching, libp2p assumes that the router preserves the port.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr},
    num::NonZeroU32,
    time::Duration,
};

use libp2p::{
    Multiaddr, PeerId, Swarm,
    core::transport::ListenerId,
    identify,
    multiaddr::Protocol,
    relay::{self, HOP_PROTOCOL_NAME},
    swarm::ConnectionId,
};
use p2p_node_util::runner::Runner;
use p2p_protocol::reachability::{AddressEvidence, Reachability, ReachabilityInput, ReachabilityOutput, is_global};

use super::{
    address, behaviour::Behaviour, dialler::new_connection, peers::PeerTracker, port_mapping::PortMappings,
    route::LocalNetwork,
};

/// Maximum reservations granted: equal to the connection limit.
const MAX_RESERVATIONS: usize = 1024;
/// Maximum relayed connections. Each has two 8 KiB buffers.
const MAX_CIRCUITS: usize = 1024;
/// Maximum circuits per peer: enough to reach a whole full mesh through the relay.
const MAX_CIRCUITS_PER_PEER: usize = 64;
/// Burst of circuit requests per peer, and the time to refill it.
const CIRCUIT_RATE_LIMIT: (u32, Duration) = (256, Duration::from_secs(60));
/// Substitute for "unlimited", which libp2p cannot express.
const TEN_YEARS: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);
/// Lifetime of a reservation, which also ends with its connection. The expiry is sent as wall-clock time, so a peer
/// whose clock is days off would renew a short reservation too late, or reject it.
const RESERVATION_DURATION: Duration = TEN_YEARS;
/// Maximum duration of a relayed connection, effectively unlimited. libp2p's time and byte limits are meant for public
/// relays, whereas a transfer between members may take any time.
const MAX_CIRCUIT_DURATION: Duration = TEN_YEARS;

/// Creates the relay server. It limits the number and rate of circuits, but not their duration or bytes.
pub(super) fn relay_server(local: PeerId) -> relay::Behaviour {
    let (burst, period) = CIRCUIT_RATE_LIMIT;
    let config = relay::Config {
        max_reservations: MAX_RESERVATIONS,
        max_reservations_per_peer: 4,
        reservation_duration: RESERVATION_DURATION,
        reservation_rate_limiters: Vec::new(),
        max_circuits: MAX_CIRCUITS,
        max_circuits_per_peer: MAX_CIRCUITS_PER_PEER,
        max_circuit_duration: MAX_CIRCUIT_DURATION,
        // Zero means unlimited.
        max_circuit_bytes: 0,
        circuit_src_rate_limiters: Vec::new(),
    };
    let config = config.circuit_src_per_peer(NonZeroU32::new(burst).unwrap_or(NonZeroU32::MIN), period / burst);
    let mut server = relay::Behaviour::new(local, config);
    // The server starts disabled and is enabled explicitly, because libp2p's automatic mode would mistake this node's
    // address at another relay for public reachability.
    server.set_status(Some(relay::Status::Disable));
    server
}

/// Connects the reachability state machine to the swarm.
pub(super) struct ReachabilityDriver {
    runner: Runner<Reachability<Multiaddr>>,
    /// The relay of each reservation's listener. Bounded by the state machine.
    reservations: HashMap<ListenerId, PeerId>,
    relay_enabled: Option<bool>,
    is_private: bool,
}

impl ReachabilityDriver {
    /// Creates the driver. If `relay_enabled` is `None`, relaying starts once this node has been reached from outside
    /// its local network or, in a private network, over a VPN.
    pub fn new(local: &PeerId, relay_enabled: Option<bool>, is_private: bool) -> Self {
        Self { runner: Runner::new(Reachability::new(local)), reservations: HashMap::new(), relay_enabled, is_private }
    }

    /// Waits for the next timeout and handles it. Cancel-safe.
    pub async fn due(&mut self) {
        self.runner.due().await;
    }

    /// Handles a member's identify message on `connection`.
    pub fn on_identify(
        &mut self,
        swarm: &mut Swarm<Behaviour>,
        peers: &PeerTracker,
        connection: ConnectionId,
        peer: PeerId,
        info: &identify::Info,
    ) {
        if peers.is_direct(&peer) {
            self.handle(ReachabilityInput::Connected { peer, is_relay: info.protocols.contains(&HOP_PROTOCOL_NAME) });
        }
        let observed = address::without_peer(&info.observed_addr);
        if self.is_private && !address::is_relayed(&observed) {
            self.detect_vpn(swarm, &observed);
        }
        let public_ip = address::ip(&observed).filter(is_global).filter(|_| address::is_dialable(&observed));
        if let Some((local_ip, remote_ip)) = swarm.behaviour().unsolicited.unsolicited(connection) {
            // A wildcard QUIC socket does not report the local address of a connection.
            let to = if local_ip.is_unspecified() { public_ip } else { Some(local_ip) };
            let without_nat = swarm.listeners().filter(|address| to.is_some() && address::ip(address) == to);
            let without_nat: Vec<_> =
                without_nat.filter(|address| address::ip(address).is_some_and(|ip| is_global(&ip))).collect();
            let reached = |address: &Multiaddr, local_ip, evidence| ReachabilityInput::Reached {
                address: address.clone(),
                local_ip,
                evidence,
            };
            let report = if self.is_private { AddressEvidence::Member } else { AddressEvidence::Stranger(remote_ip) };
            let local_ip = if local_ip.is_unspecified() { address::own_ip().unwrap_or(local_ip) } else { local_ip };
            let inputs: Vec<_> = match (&without_nat[..], to) {
                ([], _) => public_ip.iter().map(|_| reached(&observed, local_ip, report)).collect(),
                (without_nat, to) => without_nat
                    .iter()
                    .map(|address| reached(address, to.unwrap_or(local_ip), AddressEvidence::OwnAddress))
                    .collect(),
            };
            inputs.into_iter().for_each(|input| self.runner.handle(input));
        } else if public_ip.is_some() && address::is_udp(&observed) && peers.was_dialled(&peer, connection) {
            // QUIC dials from its listen socket, so the observed address is that socket's NAT mapping.
            swarm.behaviour_mut().unsolicited.add_candidate(observed);
        }
    }

    /// Detects that this node is reachable over a VPN. That is the case if the address that a member has `observed`
    /// matches a listen address that is neither public nor on the local network.
    fn detect_vpn(&mut self, swarm: &Swarm<Behaviour>, observed: &Multiaddr) {
        let Some(local_ip) = address::ip(observed).filter(|ip| !is_global(ip)) else { return };
        let listener = swarm.listeners().find(|own| address::ip(own) == Some(local_ip) && !address::is_relayed(own));
        if let Some(address) = listener.filter(|_| !LocalNetwork::read().contains(local_ip)).cloned() {
            self.runner.handle(ReachabilityInput::Reached { address, local_ip, evidence: AddressEvidence::Member });
        }
    }

    /// Passes an input to the state machine.
    pub fn handle(&mut self, input: ReachabilityInput<Multiaddr>) {
        self.runner.handle(input);
    }

    /// Handles a new listen address.
    pub fn on_listen(&mut self, address: &Multiaddr) {
        if self.relay_enabled == Some(true) && !address::is_loopback(address) && !address::is_relayed(address) {
            // The memory transport has no IP address.
            let local_ip = address::ip(address).unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
            self.runner.handle(ReachabilityInput::Reached {
                address: address::without_peer(address),
                local_ip,
                evidence: AddressEvidence::OwnAddress,
            });
        }
    }

    /// Handles updated port mappings.
    pub fn on_ports_mapped(&mut self, PortMappings { addresses, to: local_ip }: PortMappings) {
        self.runner.handle(ReachabilityInput::PortsMapped { addresses, local_ip });
    }

    /// Handles a closed listener. Returns whether it was a relay reservation.
    pub fn on_closed(&mut self, listener: ListenerId) -> bool {
        let relay = self.reservations.remove(&listener);
        relay.into_iter().for_each(|relay| self.runner.handle(ReachabilityInput::Refused { relay }));
        relay.is_some()
    }

    /// Handles an event of the relay client.
    pub fn on_relay(&mut self, swarm: &mut Swarm<Behaviour>, peers: &PeerTracker, event: &relay::client::Event) {
        if let relay::client::Event::ReservationReqAccepted { relay_peer_id: relay, .. } = event {
            tracing::debug!(%relay, "relay reservation accepted");
            self.runner.handle(ReachabilityInput::Reserved { relay: *relay });
            ensure_quic(swarm, peers, *relay);
        }
    }

    /// Returns the relays with a pending or accepted reservation. Their connections must stay open.
    pub fn relays(&self) -> impl Iterator<Item = PeerId> {
        self.reservations.values().copied()
    }

    /// Executes the state machine's outputs.
    pub fn execute_outputs(&mut self, swarm: &mut Swarm<Behaviour>, peers: &mut PeerTracker) {
        while let Some(output) = self.runner.poll_output() {
            match output {
                ReachabilityOutput::CancelReservation { relay } => {
                    for (listener, _) in self.reservations.extract_if(|_, of| *of == relay) {
                        swarm.remove_listener(listener);
                    }
                }
                ReachabilityOutput::Reserve { relay } => {
                    let circuit = circuit_address(&peers.addresses(&relay), relay);
                    match circuit.map(|address| swarm.listen_on(address)) {
                        Some(Ok(id)) => drop(self.reservations.insert(id, relay)),
                        _ => self.runner.handle(ReachabilityInput::Refused { relay }),
                    }
                }
                ReachabilityOutput::SetRelaying(_) if self.relay_enabled == Some(false) => {}
                ReachabilityOutput::SetRelaying(on) => {
                    tracing::debug!(on, "relay server toggled");
                    let status = if on { relay::Status::Enable } else { relay::Status::Disable };
                    swarm.behaviour_mut().relay_server.set_status(Some(status));
                }
                ReachabilityOutput::Advertise(address) => {
                    tracing::debug!(%address, "this node can be reached from outside");
                    peers.on_listen(&address, true);
                    swarm.add_external_address(address);
                }
                ReachabilityOutput::Withdraw(address) => {
                    // The address stays listed if a local interface has it, because listener events manage those
                    // addresses.
                    if !swarm.listeners().any(|own| *own == address) {
                        peers.on_listen(&address, false);
                    }
                    swarm.remove_external_address(&address);
                }
            }
        }
    }
}

/// Dials a public relay over QUIC if this node has so far dialled it only over TCP. Hole punching needs the address
/// that the relay observes, and fails if one side knows only its TCP address and the other only its QUIC address.
fn ensure_quic(swarm: &mut Swarm<Behaviour>, peers: &PeerTracker, relay: PeerId) {
    let is_quic = |address: &Multiaddr| address::is_udp(address) && !address::is_relayed(address);
    let mut addresses = peers.addresses(&relay);
    addresses.retain(|address| is_quic(address) && address::ip(address).is_some_and(|ip| is_global(&ip)));
    if !addresses.is_empty() && !peers.has_dialled_quic(&relay) && swarm.listeners().any(is_quic) {
        let dialled = swarm.dial(new_connection(relay, addresses));
        tracing::debug!(%relay, ?dialled, "dialling a relay over QUIC");
    }
}

/// Returns the circuit address for a reservation at `relay`, preferring a public address.
fn circuit_address(addresses: &[Multiaddr], relay: PeerId) -> Option<Multiaddr> {
    let own = || addresses.iter().filter(|address| !address::is_relayed(address));
    let global = own().find(|address| address::ip(address).is_some_and(|ip| is_global(&ip)));
    let address = global.or_else(|| own().next())?.clone();
    Some(address.with(Protocol::P2p(relay)).with(Protocol::P2pCircuit))
}
