//! Defines the swarm's `NetworkBehaviour`, and configures its libp2p protocols: Kademlia, gossipsub, mDNS, identify,
//! relays and connection limits.

#![expect(unreachable_code, reason = "`derive(NetworkBehaviour)` passes on events whose type has no values")]

use std::{num::NonZeroUsize, sync::LazyLock, time::Duration};

use libp2p::{
    Multiaddr, PeerId, StreamProtocol,
    allow_block_list::{self, BlockedPeers},
    connection_limits::{self, ConnectionLimits},
    core::ConnectedPoint,
    dcutr, gossipsub, identify,
    identity::Keypair,
    kad, relay,
    swarm::{
        ConnectionClosed, ConnectionId, FromSwarm, NetworkBehaviour,
        behaviour::{ConnectionEstablished, toggle::Toggle},
    },
};

use super::{
    NetError, NetTuning, SwarmScope,
    address_limit::AddressLimit,
    bounded_identify::BoundedIdentify,
    kademlia::KadBehaviour,
    mdns::MdnsThread,
    ping::OnDemandPing,
    protocol_name,
    providers::{ProviderStore, RECORD_TTL},
    reachability,
    unsolicited::UnsolicitedTracker,
};

/// What precedes the version of the program in identify's agent string.
pub(super) const AGENT_PREFIX: &str = "p2p-node/";

/// Maximum size of a gossip message. A publication is under 4 KiB, so a message can hold a batch of them.
pub(super) const MAX_GOSSIP_BYTES: usize = 64 * 1024;

/// An effectively infinite duration that can be added to an `Instant`.
pub(super) const NEVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// All protocols of the swarm.
#[derive(NetworkBehaviour)]
pub(super) struct Behaviour {
    pub address_limit: AddressLimit,
    pub limits: connection_limits::Behaviour,
    pub blocked: allow_block_list::Behaviour<BlockedPeers>,
    pub unsolicited: UnsolicitedTracker,
    pub relay_server: relay::Behaviour,
    pub relayed: relay::client::Behaviour,
    pub hole_punch: dcutr::Behaviour,
    pub identify: BoundedIdentify,
    pub ping: OnDemandPing,
    pub kad: KadBehaviour,
    pub gossipsub: gossipsub::Behaviour,
    pub streams: libp2p_stream::Behaviour,
    pub mdns4: Toggle<MdnsThread>,
    pub mdns6: Toggle<MdnsThread>,
}

impl Behaviour {
    /// Configures all protocols for `network`. `relayed` is the behaviour half of the relay client.
    pub fn new(
        keypair: &Keypair,
        network: &str,
        mdns: bool,
        relayed: relay::client::Behaviour,
        tuning: &NetTuning,
    ) -> Result<Self, NetError> {
        let local = keypair.public().to_peer_id();
        Ok(Self {
            address_limit: AddressLimit::default(),
            limits: connection_limits::Behaviour::new(limits(tuning.scope)),
            blocked: allow_block_list::Behaviour::default(),
            unsolicited: UnsolicitedTracker::default(),
            relay_server: reachability::relay_server(local),
            relayed,
            hole_punch: dcutr::Behaviour::new(local),
            identify: BoundedIdentify::new(identify(keypair, network)),
            ping: OnDemandPing::default(),
            kad: KadBehaviour::new(kademlia(local, network, tuning)?),
            gossipsub: gossip(network)?,
            streams: libp2p_stream::Behaviour::new(),
            mdns4: start_mdns(local, mdns, false).into(),
            mdns6: start_mdns(local, mdns, true).into(),
        })
    }
}

fn limits(scope: SwarmScope) -> ConnectionLimits {
    let connections = if scope == SwarmScope::Network { 1024 } else { 16 };
    ConnectionLimits::default()
        // Each handshake costs a key exchange. Half-open connections end with the handshake timeout.
        .with_max_pending_incoming(Some(128))
        // Each pending dial opens up to eight sockets.
        .with_max_pending_outgoing(Some(64))
        // Simultaneous dials create two connections; more occur only while reconnecting.
        .with_max_established_per_peer(Some(4))
        // An idle connection takes tens of KiB, so the total stays under 50 MiB. A quarter is reserved for outbound
        // connections, so that inbound connections cannot isolate this node.
        .with_max_established_incoming(Some(connections / 4 * 3))
        .with_max_established(Some(connections))
}

fn identify(keypair: &Keypair, network: &str) -> identify::Behaviour {
    let config = identify::Config::new(protocol_name(network, "id"), keypair.public())
        .with_agent_version([AGENT_PREFIX, env!("CARGO_PKG_VERSION")].concat())
        // Address changes are pushed to peers, so the default identify request every five minutes is unnecessary.
        .with_interval(NEVER)
        .with_push_listen_addr_updates(true)
        // Identify's address cache is disabled, because the discovery state machine stores and ranks addresses itself.
        .with_cache_size(0);
    identify::Behaviour::new(config)
}

fn kademlia(local: PeerId, network: &str, tuning: &NetTuning) -> Result<kad::Behaviour<ProviderStore>, NetError> {
    let mut config = kad::Config::new(stream_protocol(protocol_name(network, "kad"))?);
    let stores_records = tuning.scope == SwarmScope::Network;
    config
        // A peer enters the routing table only after identify has shown that it belongs to this network.
        .set_kbucket_inserts(kad::BucketInserts::Manual)
        // The k-buckets are sized so that none fills up in a network that is small enough to be a full mesh.
        .set_kbucket_size(NonZeroUsize::new(tuning.full_mesh.max(20)).unwrap_or(NonZeroUsize::MIN))
        .set_record_filtering(if stores_records {
            kad::StoreInserts::Unfiltered
        } else {
            kad::StoreInserts::FilterBoth
        })
        .set_replication_interval(None)
        .set_publication_interval(None)
        .set_caching(kad::Caching::Disabled)
        .set_provider_record_ttl(Some(RECORD_TTL))
        // Kademlia would announce every root for ever. The daemon instead announces those that it still publishes.
        .set_provider_publication_interval(None)
        // Periodic bootstrap is disabled, because the discovery state machine schedules its own lookups.
        .set_periodic_bootstrap_interval(None)
        .set_substreams_timeout(Duration::from_secs(5))
        .set_query_timeout(Duration::from_secs(15))
        // With disjoint paths, a peer that returns only colluding peers misleads just one path of a lookup (Baumgart
        // and Mies, "S/Kademlia", 2007, 4.3).
        .disjoint_query_paths(true);
    let mut kad = kad::Behaviour::with_config(local, ProviderStore::new(local), config);
    // Server mode is forced. By default Kademlia stays in client mode until an external address is confirmed, which
    // never happens on a LAN.
    kad.set_mode(Some(kad::Mode::Server));
    Ok(kad)
}

fn gossip(network: &str) -> Result<gossipsub::Behaviour, NetError> {
    let config = gossipsub::ConfigBuilder::default()
        // Only version 1.1 is offered: each protocol name enlarges every identify message, and later versions do not
        // help with short messages.
        .protocol_id(protocol_name(network, "gossip"), gossipsub::Version::V1_1)
        // The publisher signs the payload, so gossipsub needs no signatures.
        .validation_mode(gossipsub::ValidationMode::Anonymous)
        .message_id_fn(|message| gossipsub::MessageId::new(blake3::hash(&message.data).as_bytes()))
        .validate_messages()
        .max_transmit_size(MAX_GOSSIP_BYTES + 1024)
        // This node's messages are sent to all subscribers, because the mesh may still be forming.
        .flood_publish(true)
        .heartbeat_initial_delay(Duration::from_millis(200))
        // Messages are forwarded at once. The heartbeat only repairs the mesh and announces messages that a peer may
        // have missed, and the default of one second would cause a third of an idle daemon's wake-ups.
        .heartbeat_interval(Duration::from_secs(10))
        // A message must stay in gossipsub's cache until it is validated, which may wait for the disk.
        .history_length(7)
        .history_gossip(6)
        // Each heartbeat announces a new message (`IHAVE`) to two peers. The default, a quarter of all peers, would
        // make that traffic grow with the network.
        .gossip_factor(0.0)
        .gossip_lazy(2)
        // A receiver drops the stream after 16 KiB of control data in one message, which is 481 ids. This
        // setting limits the ids in one `IHAVE` or `IWANT`.
        .max_control_messages_sent(400)
        .duplicate_cache_time(Duration::from_secs(300))
        .connection_handler_queue_len(1024)
        .build()
        .map_err(|error| NetError::unreachable(network, error))?;
    gossipsub::Behaviour::new(gossipsub::MessageAuthenticity::Anonymous, config)
        .map_err(|error| NetError::unreachable(network, error))
}

/// Starts mDNS for one address family. Returns `None` if it is disabled or fails; other discovery methods still work.
fn start_mdns(local: PeerId, on: bool, ipv6: bool) -> Option<MdnsThread> {
    if !on {
        return None;
    }
    MdnsThread::start(local, ipv6)
        .inspect_err(|error| tracing::warn!(ipv6, "cannot search the local network for other machines: {error}"))
        .ok()
}

/// The endpoint of the events below. Their recipients do not use it.
static NO_ENDPOINT: LazyLock<ConnectedPoint> =
    LazyLock::new(|| ConnectedPoint::Listener { local_addr: Multiaddr::empty(), send_back_addr: Multiaddr::empty() });

/// Builds the event with which the swarm reports a peer's first connection to a behaviour.
pub(super) fn established_event(peer_id: PeerId, connection_id: ConnectionId) -> FromSwarm<'static> {
    FromSwarm::ConnectionEstablished(ConnectionEstablished {
        peer_id,
        connection_id,
        endpoint: &NO_ENDPOINT,
        failed_addresses: &[],
        other_established: 0,
    })
}

/// Builds the event with which the swarm reports that one of a peer's two connections has closed.
pub(super) fn closed_event(peer_id: PeerId, connection_id: ConnectionId) -> FromSwarm<'static> {
    FromSwarm::ConnectionClosed(ConnectionClosed {
        peer_id,
        connection_id,
        endpoint: &NO_ENDPOINT,
        cause: None,
        remaining_established: 1,
    })
}

/// Converts a protocol name, which must start with `/`, to libp2p's type.
pub(super) fn stream_protocol(name: String) -> Result<StreamProtocol, NetError> {
    StreamProtocol::try_from_owned(name.clone()).map_err(|error| NetError::unreachable(name, error))
}
