//! Starts the dials that services request, deciding whether a dial is needed and which addresses to use.
//! [`PendingDials`] tracks the callers that wait for the result.

use std::time::Instant;

use libp2p::{
    Multiaddr, PeerId, Swarm,
    swarm::{
        DialError,
        dial_opts::{DialOpts, PeerCondition},
    },
};

use super::{
    NetError, PeerSource, address,
    bans::{BANNED_REASON, Bans},
    behaviour::Behaviour,
    discovery::DiscoveryDriver,
    peers::PeerTracker,
    pending_dials::{DialAttempt, DialReply, PendingDials, describe_error},
};

/// Returns dial options that open a new connection even if `peer` is already connected or being dialled.
pub(super) fn new_connection(peer: PeerId, addresses: Vec<Multiaddr>) -> DialOpts {
    DialOpts::peer_id(peer).condition(PeerCondition::Always).addresses(addresses).allocate_new_port().build()
}

/// The parts of the swarm loop's state that are needed to start a dial.
pub(super) struct Dialler<'a> {
    pub swarm: &'a mut Swarm<Behaviour>,
    pub dials: &'a mut PendingDials,
    pub peers: &'a mut PeerTracker,
    pub discovery: &'a DiscoveryDriver,
    pub bans: &'a Bans,
}

impl Dialler<'_> {
    /// Dials a specific address.
    pub fn dial_address(self, address: Multiaddr, source: PeerSource, reply: DialReply) {
        let now = Instant::now();
        let (bare, peer) = address::split_peer(&address);
        let options = match peer {
            // Bans are checked first, because a banned peer's connection may still be closing.
            Some(peer) if self.bans.contains(&peer) => return reply.send(Err(unreachable(&address, BANNED_REASON))),
            Some(peer) if self.peers.is_connected(&peer) => {
                self.peers.update_source(&peer, source);
                return reply.send(Ok(peer));
            }
            Some(peer) if peer == *self.swarm.local_peer_id() => {
                return reply.send(Err(unreachable(&address, SELF_DIAL_REASON)));
            }
            Some(peer) => new_connection(peer, vec![bare.clone()]),
            None => DialOpts::unknown_peer_id().address(bare.clone()).allocate_new_port().build(),
        };
        let attempt = DialAttempt { id: options.connection_id(), address: bare, source };
        match self.swarm.dial(options) {
            Ok(()) => match peer {
                Some(peer) => self.dials.wait_peer(peer, Some(attempt), reply, now),
                None => self.dials.wait_address(attempt, reply, now),
            },
            // The swarm filters out its own listen addresses, so `NoAddresses` means that the address is this node's.
            Err(DialError::NoAddresses) => reply.send(Err(unreachable(&address, SELF_DIAL_REASON))),
            Err(error) => reply.send(Err(unreachable(&address, &describe_error(&error)))),
        }
    }

    /// Opens an additional connection to a connected peer, to retry hole punching. No caller waits for the result.
    pub fn dial_again(self, peer: PeerId) {
        let dialled = self.swarm.dial(new_connection(peer, self.peers.addresses(&peer)));
        tracing::debug!(%peer, ?dialled, "retrying hole punching");
    }

    /// Dials a peer at its known addresses.
    pub fn dial_peer(self, peer: PeerId, reply: DialReply) {
        // Bans are checked first, because a banned peer's connection may still be closing.
        if self.bans.contains(&peer) {
            return reply.send(Err(unreachable(&peer, BANNED_REASON)));
        }
        if self.peers.is_connected(&peer) {
            return reply.send(Ok(peer));
        }
        if peer == *self.swarm.local_peer_id() {
            return reply.send(Err(unreachable(&peer, SELF_DIAL_REASON)));
        }
        let known = self.discovery.machine().addresses(&peer).into_iter().chain(self.peers.addresses(&peer));
        let options = DialOpts::peer_id(peer)
            .condition(PeerCondition::DisconnectedAndNotDialing)
            .addresses(address::usable(known, true))
            .extend_addresses_through_behaviour()
            .allocate_new_port()
            .build();
        match self.swarm.dial(options) {
            // `DialPeerConditionFalse` means that the peer is already being dialled, or is connected but not yet
            // identified. The caller waits for that connection.
            Ok(()) | Err(DialError::DialPeerConditionFalse(_)) => {
                self.dials.wait_peer(peer, None, reply, Instant::now());
            }
            Err(error) => reply.send(Err(unreachable(&peer, &describe_error(&error)))),
        }
    }
}

const SELF_DIAL_REASON: &str = "that is this machine itself";

fn unreachable(subject: &impl ToString, reason: &str) -> NetError {
    NetError::Unreachable { subject: subject.to_string(), reason: reason.to_owned() }
}
