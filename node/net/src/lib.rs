//! The libp2p networking layer: transports, peer discovery, the Kademlia DHT, gossip and streams.
//!
//! Services use it through a `Network` handle, which sends commands to the swarm's task (the driver) and watches the
//! peer table. The driver hands out streams, so their data never passes through it. This crate knows nothing of chunks,
//! names or replicas. [`driver`] only routes events; each component (`pending_dials`, `peers`, `discovery`, `dht`,
//! `gossip`, `streams`, `bans`) tracks its own pending work.

pub mod address;
mod address_limit;
mod admission;
mod bandwidth;
mod bans;
mod behaviour;
mod bounded_identify;
mod coalesce;
mod departures;
mod dht;
mod dial_limit;
mod dialler;
mod discovery;
pub mod driver;
mod gossip;
mod handshake_limit;
mod kademlia;
mod listen;
pub mod liveness;
mod mapped_muxer;
mod mdns;
mod muxer;
pub mod pair;
mod peers;
mod pending_dials;
mod ping;
mod port_mapping;
mod providers;
mod quic;
mod rate_limit;
mod reachability;
mod resolve;
mod route;
#[cfg(any(test, feature = "simulated"))]
pub mod simulated;
mod streams;
pub mod suspend;
pub mod tls;
mod transport;
mod unsolicited;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

pub use admission::Keyring;
pub use bandwidth::{BandwidthLimiter, BandwidthLimits};
pub use bans::BAN_DURATION;
use bytes::Bytes;
pub use departures::Departures;
pub use dial_limit::DialLimiter;
pub use driver::{NetDriver, start, start_tuned};
use futures::{AsyncRead, AsyncWrite};
use libp2p::{Multiaddr, PeerId, identity::Keypair};
pub use liveness::{LinkTable, Liveness};
use p2p_node_platform::network as system;
use p2p_node_util::timing::DurationHistogram;
pub use p2p_protocol::{discovery::PeerSource, wire::version::protocol_name};
use tokio::sync::{mpsc, oneshot, watch};
pub use transport::{AdmittedTransport, build_transport};

#[cfg(feature = "simulated")]
pub use self::muxer::fuzzing::fuzz_yamux;

/// Configuration for joining the network.
#[derive(Clone, Debug)]
pub struct NetConfig {
    /// This node's identity.
    pub keypair: Keypair,
    /// The network's id, which is part of every protocol name, and its key. Both ends of every connection must prove
    /// that they know the key.
    pub keyring: Keyring,
    /// Addresses to listen on.
    pub listen: Listen,
    /// Bootstrap addresses, optionally ending in `/p2p/ID`. They are retried for as long as the node runs.
    pub bootstrap: Vec<Multiaddr>,
    /// Peers remembered from an earlier run, which are dialled at startup.
    pub known: Vec<(PeerId, Vec<Multiaddr>)>,
    /// Whether to discover peers on the local network with mDNS.
    pub mdns: bool,
    /// Whether to use real sockets or in-process channels.
    pub transport: TransportKind,
    /// Whether to act as a relay for peers that cannot reach each other. With `None`, relaying starts once this node
    /// has been reached from outside its local network.
    pub relays: Option<bool>,
}

/// Where a node listens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Listen {
    /// Listen on exactly these addresses. An address that is in use is an error, and an address that this machine does
    /// not have yet is retried. Port 0 picks a free port.
    Exact(Vec<Multiaddr>),
    /// TCP and QUIC on all IPv4 and IPv6 interfaces. Falls back to any free port if all of `ports` are in use.
    Default {
        /// The ports to try, in order.
        ports: Vec<u16>,
    },
}

/// The transports to use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransportKind {
    /// TCP and QUIC.
    Real,
    /// Channels within the process (`/memory/N`), for tests.
    Memory,
}

/// What a swarm connects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SwarmScope {
    /// All machines of a network.
    Network,
    /// A [`pair`] of machines that do not trust each other. It accepts few connections, and stores no DHT records.
    Pair {
        /// Whether the router may be searched for by multicast, although mDNS is off.
        multicasts: bool,
    },
}

/// Tunable rate limits, timeouts and sizes.
#[derive(Clone, Debug)]
pub struct NetTuning {
    /// What the swarm connects.
    pub scope: SwarmScope,
    /// The bandwidth limits for machines outside the local network.
    pub bandwidth: BandwidthLimiter,
    /// Timeout for establishing a connection, including upgrades.
    pub handshake_timeout: Duration,
    /// A connection is pinged after receiving nothing for this long.
    pub ping_after_idle: Duration,
    /// A connection is pinged after leaving sent data unanswered for this long.
    pub ping_after_unanswered: Duration,
    /// A connection is closed if nothing arrives this long after a ping.
    pub ping_timeout: Duration,
    /// Number of known peers, closest by XOR distance, to which this node stays connected. A network of up to this size
    /// forms a full mesh.
    pub full_mesh: usize,
    /// Time allowed for the initial mDNS query.
    pub mdns_wait: Duration,
    /// Timeout of the first discovery round.
    pub first_round: Duration,
    /// Initial delay before redialling a lost peer. It doubles up to `redial_max`.
    pub redial_min: Duration,
    /// Maximum delay between dials of a peer.
    pub redial_max: Duration,
}

impl Default for NetTuning {
    fn default() -> Self {
        Self {
            scope: SwarmScope::Network,
            bandwidth: BandwidthLimiter::default(),
            // Connecting takes three round trips and a key exchange, so this is generous even for a satellite link (a
            // guess).
            handshake_timeout: Duration::from_secs(10),
            // TCP and QUIC keep-alives detect a dead peer sooner (`transport.rs`, `quic.rs`), so only a relayed peer
            // takes this long to be detected. More frequent pings would cost traffic and battery on every connection.
            ping_after_idle: Duration::from_mins(10),
            // Together these two values detect a dead peer within 20 s while data is being sent to it. They are safe on
            // a busy link, because any received byte counts as a reply.
            ping_after_unanswered: Duration::from_secs(4),
            ping_timeout: Duration::from_secs(14),
            // 64 idle connections take a few MiB, and the networks that this program is designed for have fewer peers.
            full_mesh: 64,
            mdns_wait: Duration::from_millis(1500),
            first_round: Duration::from_secs(10),
            redial_min: Duration::from_secs(1),
            redial_max: Duration::from_mins(1),
        }
    }
}

/// A byte stream to a peer: a libp2p substream, or a pipe of the simulated network.
pub trait StreamIo: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> StreamIo for T {}
/// A boxed [`StreamIo`].
pub type Stream = Box<dyn StreamIo>;

/// Capacity of the driver's command queue: enough that a burst does not block the services (a guess).
pub const COMMAND_QUEUE_LEN: usize = 256;

/// Maximum number of peers that a lookup returns: Kademlia's k.
pub const MAX_CLOSEST_PEERS: usize = 20;

/// The course and the result of a Kademlia lookup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TracedLookup {
    /// The peers that were sent a request, roughly in that order. Peers that could not be dialled are missing.
    pub asked: Vec<LookupPeer>,
    /// The nearest of the peers that have answered, nearest first.
    pub closest: Vec<PeerId>,
}

/// A peer that a lookup has sent a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LookupPeer {
    /// The peer.
    pub peer: PeerId,
    /// Whether it answered before the lookup ended.
    pub has_answered: bool,
}

/// An identified peer of this network that is or recently was connected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerInfo {
    /// Whether the peer is connected and has completed identify.
    pub connected: bool,
    /// Whether the connection that carries new streams is relayed.
    pub relayed: bool,
    /// Whether that connection stays within this machine or its local network.
    pub local: bool,
    /// Dialable addresses, without `/p2p/…`.
    pub addresses: Vec<Multiaddr>,
    /// Protocols reported by identify.
    pub protocols: Vec<String>,
    /// Agent version reported by identify.
    pub agent: Option<String>,
    /// How the peer was discovered.
    pub source: PeerSource,
    /// Counts the changes of connection. A change means that streams to the peer must be reopened.
    pub epoch: u64,
    /// Last-seen time and round-trip time of the connection that carries new streams. They update without the table
    /// being republished.
    pub liveness: Liveness,
}

impl PeerInfo {
    /// Returns whether the peer offers to relay.
    pub fn is_relay(&self) -> bool {
        self.protocols.iter().any(|protocol| protocol == libp2p::relay::HOP_PROTOCOL_NAME.as_ref())
    }
}

/// A machine of this network that has another protocol number. It is disconnected as soon as it has identified itself,
/// and is redialled like an offline peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IncompatiblePeer {
    /// Its protocol number.
    pub protocol: u32,
    /// The version of its program, such as `0.5.0`.
    pub version: String,
    /// Its IP address, unless the connection was relayed.
    pub ip: Option<IpAddr>,
}

/// Snapshot of the driver's state, published on every change. Clones share the rows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerTable {
    /// Every identified peer of this network; disconnected ones stay for an hour.
    pub peers: BTreeMap<PeerId, Arc<PeerInfo>>,
    /// The machines that had another protocol number when they last identified themselves, within the last hour.
    pub incompatible: BTreeMap<PeerId, IncompatiblePeer>,
    /// This node's listen addresses, with the bound ports and without `/p2p/…`.
    pub listen: Vec<Multiaddr>,
    /// Configured listen addresses that this machine does not have yet. They are retried every second.
    pub awaited_listen: Vec<Multiaddr>,
    /// Whether the first request for a port mapping is still unanswered, so that `listen` may gain a public address.
    pub awaits_router: bool,
    /// Whether the first discovery round is over: bootstrap and remembered peers were dialled, mDNS was queried, and
    /// the Kademlia lookup of this node's own id has finished.
    pub discovered: bool,
    /// Whether `peers` is complete enough to find the closest peers without a lookup: no Kademlia bucket is full, or
    /// every storing member has been dialled.
    pub complete: bool,
    /// Number of dialled peers on the LAN that belong to another network.
    pub foreign_peers: usize,
    /// Whether any peer of this network has connected since the start.
    pub ever_connected: bool,
    /// The first configured or remembered address that has refused this node's network key since a peer last connected.
    pub refused_by: Option<Multiaddr>,
}

/// A subscriber's validation result for a gossip message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GossipVerdict {
    /// Valid: forward it.
    Accept,
    /// Stale or already known: drop it without penalty.
    Ignore,
    /// Invalid: its sender is at fault.
    Reject,
}

/// A received gossip message, forwarded only after validation.
#[derive(Debug)]
pub struct GossipMessage {
    /// The payload.
    pub data: Bytes,
    /// The forwarding peer, which need not be the author.
    pub from: PeerId,
    /// Channel for the verdict. Dropping it ignores the message.
    pub verdict: oneshot::Sender<GossipVerdict>,
}

/// An inbound stream and the peer that opened it.
pub type InboundStream = (PeerId, Stream);

/// The channel for the result of a command.
type NetReply<T> = oneshot::Sender<Result<T, NetError>>;

/// A request to the driver or the simulated network.
#[expect(missing_docs, reason = "each variant's comment covers its fields")]
pub enum NetCommand {
    /// Dials an address. Replies once the peer is identified as a member.
    Dial { address: Multiaddr, source: PeerSource, reply: NetReply<PeerId> },
    /// Dials a known peer. Replies like `Dial`, or immediately if it is connected.
    DialPeer { peer: PeerId, reply: NetReply<PeerId> },
    /// Looks up at most 20 peers nearest to SHA-256(`preimage`), excluding this node.
    ClosestPeers { preimage: Vec<u8>, reply: NetReply<Vec<PeerId>> },
    /// Like `ClosestPeers`, but always queries the network, and also reports whom it has asked.
    TraceLookup { preimage: Vec<u8>, reply: NetReply<TracedLookup> },
    /// Lists the peers in the Kademlia routing table.
    RoutingTable { reply: NetReply<Vec<PeerId>> },
    /// Stores a Kademlia provider record that announces this node as a provider of `key`, the root of a DAG.
    Provide { key: Vec<u8>, reply: NetReply<()> },
    /// Looks up the providers of `key`, the root of a DAG.
    Providers { key: Vec<u8>, reply: NetReply<Vec<PeerId>> },
    /// Opens a stream to a peer, dialling it if necessary.
    OpenStream { peer: PeerId, protocol: String, reply: NetReply<Stream> },
    /// Delivers a protocol's inbound streams to `streams`. Each protocol has one acceptor.
    AcceptStreams { protocol: String, streams: mpsc::Sender<InboundStream>, reply: NetReply<()> },
    /// Subscribes to a gossip topic. Each topic has one subscriber.
    Subscribe { topic: String, messages: mpsc::Sender<GossipMessage>, reply: NetReply<()> },
    /// Publishes on a topic. Having no subscribers is not an error.
    Publish { topic: String, data: Bytes, reply: NetReply<()> },
    /// Disconnects a misbehaving peer and refuses it for `duration`.
    Ban { peer: PeerId, duration: Duration, reason: String },
    /// Resends this node's addresses to all connected peers and restarts the discovery lookups.
    Rejoin,
    /// Replaces the list of peers that are redialled however long they stay offline.
    KeepDialling(Vec<(PeerId, Vec<Multiaddr>)>),
}

/// Failure of a network operation.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NetError {
    /// The peer could not be reached.
    #[error("cannot reach {subject}: {reason}")]
    Unreachable {
        /// The peer or address.
        subject: String,
        /// What was tried and how it failed.
        reason: String,
    },
    /// The peer belongs to another network or is not a p2p-node.
    #[error("{subject} is not a machine of this network: {reason}")]
    WrongNetwork {
        /// The peer or address.
        subject: String,
        /// How the mismatch was detected.
        reason: String,
    },
    /// The peer belongs to this network, but has another protocol number.
    #[error("{subject} runs p2p-node {}, which cannot work with version {}", .peer.version, env!("CARGO_PKG_VERSION"))]
    Incompatible {
        /// The peer or address.
        subject: String,
        /// What it runs.
        peer: IncompatiblePeer,
    },
    /// The peer does not support the protocol.
    #[error("{peer} does not support {protocol}")]
    Unsupported {
        /// The peer.
        peer: PeerId,
        /// The protocol.
        protocol: String,
    },
    /// A listen address could not be bound.
    #[error("cannot listen on {address}: {reason}")]
    Listen {
        /// The address.
        address: Multiaddr,
        /// The cause.
        reason: String,
    },
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopped,
    /// The operation timed out.
    #[error("{subject} did not answer in time")]
    Timeout {
        /// The peer, address or operation.
        subject: String,
    },
}

impl NetError {
    fn unreachable(subject: impl ToString, reason: impl ToString) -> Self {
        Self::Unreachable { subject: subject.to_string(), reason: reason.to_string() }
    }
}

/// Cloneable handle to the driver or the simulated network.
#[derive(Clone, Debug)]
pub struct Network {
    local: PeerId,
    commands: mpsc::Sender<NetCommand>,
    peers: watch::Receiver<Arc<PeerTable>>,
    lookups: DurationHistogram,
}

impl Network {
    /// Creates a handle from a command channel and a watch on the peer table.
    pub fn new(local: PeerId, commands: mpsc::Sender<NetCommand>, peers: watch::Receiver<Arc<PeerTable>>) -> Self {
        Self { local, commands, peers, lookups: DurationHistogram::default() }
    }

    /// Returns this node's peer id.
    pub fn local(&self) -> PeerId {
        self.local
    }

    /// Returns a watch on the peer table.
    pub fn peers(&self) -> watch::Receiver<Arc<PeerTable>> {
        self.peers.clone()
    }

    /// Dials an address and waits until the peer is identified as a member.
    pub async fn dial(&self, address: Multiaddr, source: PeerSource) -> Result<PeerId, NetError> {
        self.request(|reply| NetCommand::Dial { address, source, reply }).await
    }

    /// Dials a known peer. Returns immediately if it is connected.
    pub async fn dial_peer(&self, peer: PeerId) -> Result<(), NetError> {
        self.request(|reply| NetCommand::DialPeer { peer, reply }).await.map(drop)
    }

    /// Returns at most 20 peers nearest to SHA-256(`preimage`), nearest first, excluding this node.
    pub async fn closest_peers(&self, preimage: Vec<u8>) -> Result<Vec<PeerId>, NetError> {
        self.timed_request(|reply| NetCommand::ClosestPeers { preimage, reply }).await
    }

    /// Like [`closest_peers`](Self::closest_peers), but queries the network even if this node knows all of it.
    pub async fn trace_lookup(&self, preimage: Vec<u8>) -> Result<TracedLookup, NetError> {
        self.timed_request(|reply| NetCommand::TraceLookup { preimage, reply }).await
    }

    /// Lists the peers in the Kademlia routing table, which keeps peers that have disconnected.
    pub async fn routing_table(&self) -> Result<Vec<PeerId>, NetError> {
        self.request(|reply| NetCommand::RoutingTable { reply }).await
    }

    /// Announces this node in the DHT as a provider of `key`, the root of a DAG.
    pub async fn provide(&self, key: Vec<u8>) -> Result<(), NetError> {
        self.timed_request(|reply| NetCommand::Provide { key, reply }).await
    }

    /// Looks up in the DHT the announced providers of `key`, the root of a DAG.
    pub async fn providers(&self, key: Vec<u8>) -> Result<Vec<PeerId>, NetError> {
        self.timed_request(|reply| NetCommand::Providers { key, reply }).await
    }

    /// Returns the durations of lookups made through this handle and its clones.
    pub fn lookups(&self) -> &DurationHistogram {
        &self.lookups
    }

    async fn timed_request<T>(&self, command: impl FnOnce(NetReply<T>) -> NetCommand) -> Result<T, NetError> {
        let started = Instant::now();
        let answer = self.request(command).await;
        self.lookups.record_since(started);
        answer
    }

    /// Opens a stream.
    pub async fn open_stream(&self, peer: PeerId, protocol: impl Into<String>) -> Result<Stream, NetError> {
        let protocol = protocol.into();
        self.request(|reply| NetCommand::OpenStream { peer, protocol, reply }).await
    }

    /// Accepts a protocol's inbound streams, queueing at most `capacity`.
    pub async fn accept_streams(
        &self,
        protocol: impl Into<String>,
        capacity: usize,
    ) -> Result<mpsc::Receiver<InboundStream>, NetError> {
        let (streams, inbound) = mpsc::channel(capacity);
        let protocol = protocol.into();
        self.request(|reply| NetCommand::AcceptStreams { protocol, streams, reply }).await?;
        Ok(inbound)
    }

    /// Subscribes to a gossip topic. At most `capacity` messages are queued; more are dropped.
    pub async fn subscribe(
        &self,
        topic: impl Into<String>,
        capacity: usize,
    ) -> Result<mpsc::Receiver<GossipMessage>, NetError> {
        let (messages, receiver) = mpsc::channel(capacity);
        let topic = topic.into();
        self.request(|reply| NetCommand::Subscribe { topic, messages, reply }).await?;
        Ok(receiver)
    }

    /// Publishes `data` on a gossip topic.
    pub async fn publish(&self, topic: impl Into<String>, data: Bytes) -> Result<(), NetError> {
        let topic = topic.into();
        self.request(|reply| NetCommand::Publish { topic, data, reply }).await
    }

    /// Resends this node's addresses to all connected peers and restarts discovery. This is needed after two machines
    /// have run with the same peer id: other peers have mixed up their addresses, and neither machine remembers the
    /// other. It is also needed when a forgotten machine returns, to dial the members that have refused it.
    pub async fn rejoin(&self) {
        // The send fails only if the driver has stopped, and then nothing needs announcing.
        let _ = self.commands.send(NetCommand::Rejoin).await;
    }

    /// Sets the storing members of a private network. Each is redialled while it is offline, until a later call omits
    /// it.
    pub async fn keep_dialling(&self, members: Vec<(PeerId, Vec<Multiaddr>)>) {
        // The send fails only if the driver has stopped, and then nothing needs dialling.
        let _ = self.commands.send(NetCommand::KeepDialling(members)).await;
    }

    /// Disconnects a misbehaving peer and refuses it for `duration`.
    pub async fn ban(&self, peer: PeerId, duration: Duration, reason: impl Into<String>) {
        let reason = reason.into();
        // The send fails only if the driver has stopped, and then there is no connection to close.
        let _ = self.commands.send(NetCommand::Ban { peer, duration, reason }).await;
    }

    async fn request<T>(&self, command: impl FnOnce(NetReply<T>) -> NetCommand) -> Result<T, NetError> {
        let (reply, answer) = oneshot::channel();
        self.commands.send(command(reply)).await.map_err(|_| NetError::Stopped)?;
        answer.await.map_err(|_| NetError::Stopped)?
    }
}
