//! Inputs, outputs and configuration of the discovery state machine.

use std::time::Duration;

#[cfg(doc)]
use super::MAX_ADDRESSES;
use crate::PeerId;

/// How a peer was discovered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerSource {
    /// Multicast on the local network.
    Mdns,
    /// A lookup or another peer's routing table.
    Kademlia,
    /// `--bootstrap`, or remembered from an earlier run.
    Bootstrap,
    /// It dialled this node.
    Incoming,
    /// The `connect` command.
    Manual,
}

/// Timeouts and limits of discovery.
#[derive(Clone, Debug)]
pub struct DiscoveryConfig {
    /// Number of nearest known peers to stay connected to. Smaller networks form a full mesh.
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
        /// Where it can be dialled.
        addresses: Vec<A>,
        /// The origin of the addresses.
        source: PeerSource,
    },
    /// The storing members of a private network, with their last addresses. They are dialled however long they are away
    /// and however many peers are nearer, until a later list leaves them out.
    StoringMembers(Vec<(PeerId, Vec<A>)>),
    /// A dial succeeded. [`DiscoveryInput::Connected`], [`DiscoveryInput::Foreign`] or [`DiscoveryInput::Lost`]
    /// follows, unless the peer was already connected.
    Established {
        /// The attempt, which is over.
        attempt: AttemptId,
        /// The peer that answered.
        peer: PeerId,
    },
    /// A dial failed.
    Failed {
        /// The attempt, which is over.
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
    /// A peer was identified as a member, on an inbound or outbound connection.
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
    /// Peers are probably missing, so the lookup schedule restarts.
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
    /// The lookup of one target of [`DiscoveryOutput::Lookup`] has finished.
    LookupDone,
}

/// An action for the driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiscoveryOutput<A> {
    /// Dial a peer, and reply with [`DiscoveryInput::Established`] or [`DiscoveryInput::Failed`].
    DialPeer {
        /// The attempt.
        attempt: AttemptId,
        /// The peer.
        peer: PeerId,
        /// At most [`MAX_ADDRESSES`] addresses to try.
        addresses: Vec<A>,
    },
    /// Dial an address whose peer is unknown, and reply as for `DialPeer`.
    DialBootstrap {
        /// The attempt.
        attempt: AttemptId,
        /// The address.
        address: A,
    },
    /// Remove an unreachable peer from the routing table.
    RemoveRoute {
        /// The peer.
        peer: PeerId,
    },
    /// Look up a peer's current addresses in the DHT. Results arrive as [`DiscoveryInput::Discovered`].
    FindPeer {
        /// The peer.
        peer: PeerId,
    },
    /// Look up the peers nearest to each target, and reply with [`DiscoveryInput::LookupDone`] for each.
    Lookup {
        /// Preimages of the keys to look up.
        targets: Vec<Vec<u8>>,
    },
}
