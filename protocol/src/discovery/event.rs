//! Inputs, outputs and configuration of the discovery state machine.

use std::time::Duration;

#[cfg(doc)]
use super::MAX_ADDRESSES;
use crate::PeerId;

/// How a peer was discovered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerSource {
    /// The peer was found by multicast DNS on the local network.
    Mdns,
    /// The peer was found by a Kademlia lookup, or in another peer's routing table.
    Kademlia,
    /// The peer was given with `--bootstrap`, or remembered from an earlier run.
    Bootstrap,
    /// The peer dialled this node.
    Incoming,
    /// The user added the peer with the `connect` command.
    Manual,
}

/// Timeouts and limits of discovery.
#[derive(Clone, Debug)]
pub struct DiscoveryConfig {
    /// Number of known peers, nearest first by XOR distance, that this node stays connected to. A network with no more
    /// peers than this forms a full mesh.
    pub full_mesh: usize,
    /// Time allowed for the initial mDNS query; `None` if mDNS is disabled.
    pub mdns_wait: Option<Duration>,
    /// Timeout of the first discovery round.
    pub first_round: Duration,
    /// Initial delay before redialling a lost peer. It doubles up to `redial_max`.
    pub redial_min: Duration,
    /// Maximum backoff for a previously connected peer or a bootstrap address.
    pub redial_max: Duration,
}

/// Unique id of a dial attempt.
pub type AttemptId = u64;

/// Why a dial failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DialFailure {
    /// The peer is already connected, or another component is dialling it.
    Busy,
    /// This node could not start the dial.
    NotStarted,
    /// The address is this node's own.
    OwnAddress,
    /// No peer answered, or the wrong peer did.
    Unreachable,
    /// The peer refused admission: it belongs to another network, is shutting down, or gave up waiting.
    Foreign,
}

/// An event for the discovery state machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiscoveryInput<A> {
    /// A peer's addresses were discovered.
    Discovered {
        /// The peer.
        peer: PeerId,
        /// Addresses at which the peer can be dialled.
        addresses: Vec<A>,
        /// The origin of the addresses.
        source: PeerSource,
    },
    /// Replaces the list of storing members: the members of a private network that hold replicas, each with its last
    /// known addresses. They are redialled regardless of their distance and of how long they have been offline, until a
    /// later list omits them.
    StoringMembers(Vec<(PeerId, Vec<A>)>),
    /// A dial succeeded. [`DiscoveryInput::Connected`], [`DiscoveryInput::Foreign`] or [`DiscoveryInput::Lost`]
    /// follows, unless the peer was already connected.
    Established {
        /// The id of the dial that finished.
        attempt: AttemptId,
        /// The peer that answered.
        peer: PeerId,
    },
    /// A dial failed.
    Failed {
        /// The id of the dial that failed.
        attempt: AttemptId,
        /// The cause.
        reason: DialFailure,
    },
    /// A different peer answered at an address of `peer`.
    WrongAddress {
        /// The expected peer.
        peer: PeerId,
        /// The stale address.
        address: A,
    },
    /// A peer has completed the libp2p identify exchange as a member of this network, on an inbound or outbound
    /// connection.
    Connected {
        /// The peer.
        peer: PeerId,
        /// Its advertised addresses; may be empty.
        addresses: Vec<A>,
        /// How it was found.
        source: PeerSource,
    },
    /// A connected peer announced addresses that replace its previous list.
    Announced {
        /// The peer.
        peer: PeerId,
        /// Its advertised addresses.
        addresses: Vec<A>,
    },
    /// A peer's last connection closed.
    Lost {
        /// The peer.
        peer: PeerId,
    },
    /// This node's address changed, or it resumed from suspend. Unreachable peers, and peers lost shortly afterwards,
    /// are redialled immediately.
    NetworkChanged,
    /// Restarts the lookup schedule at its shortest interval. The driver sends this when it suspects that some peers
    /// are undiscovered.
    RestartLookups,
    /// A peer belongs to another network. It is forgotten and ignored for a while, but bootstrap peers and former
    /// members are retried. [`DiscoveryInput::Lost`] follows.
    Foreign {
        /// The peer.
        peer: PeerId,
    },
    /// A peer was banned. It is forgotten, and not dialled during the ban.
    Banned {
        /// The peer.
        peer: PeerId,
        /// Length of the ban.
        duration: Duration,
    },
    /// The lookup for one of the targets of a [`DiscoveryOutput::Lookup`] has finished.
    LookupDone,
}

/// An action for the driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiscoveryOutput<A> {
    /// Dial a peer, and reply with [`DiscoveryInput::Established`] or [`DiscoveryInput::Failed`].
    DialPeer {
        /// The id to report the result under.
        attempt: AttemptId,
        /// The peer.
        peer: PeerId,
        /// At most [`MAX_ADDRESSES`] addresses to try.
        addresses: Vec<A>,
    },
    /// Dial a bootstrap address whose peer id is unknown, and reply as for `DialPeer`.
    DialBootstrap {
        /// The id to report the result under.
        attempt: AttemptId,
        /// The address.
        address: A,
    },
    /// Remove an unreachable peer from the Kademlia routing table.
    RemoveRoute {
        /// The peer.
        peer: PeerId,
    },
    /// Look up a peer's current addresses in the DHT. Results arrive as [`DiscoveryInput::Discovered`].
    FindPeer {
        /// The peer.
        peer: PeerId,
    },
    /// Run a Kademlia node lookup (`FIND_NODE`) for each target, and reply with one [`DiscoveryInput::LookupDone`] per
    /// target.
    Lookup {
        /// The byte strings whose SHA-256 hashes are the keys to look up. libp2p's Kademlia takes these preimages, not
        /// the keys.
        targets: Vec<Vec<u8>>,
    },
}
