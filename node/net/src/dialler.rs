//! Starts the dials that services request, deciding whether a dial is needed and which addresses to use.
//! [`PendingDials`](super::pending_dials::PendingDials) tracks the callers that wait for the result.

use std::time::Instant;

use libp2p::{
    Multiaddr, PeerId,
    swarm::{
        DialError,
        dial_opts::{DialOpts, PeerCondition},
    },
};

use super::{
    NetError, NetReply, PeerSource, address,
    bans::BANNED_REASON,
    driver::SwarmLoop,
    peers::AddressNews,
    pending_dials::{DialAttempt, describe_error},
    route::LocalNetwork,
};

const SELF_DIAL_REASON: &str = "that is this machine itself";

/// Returns dial options that open a new connection even if `peer` is already connected or being dialled.
pub(super) fn new_connection(peer: PeerId, addresses: Vec<Multiaddr>) -> DialOpts {
    DialOpts::peer_id(peer).condition(PeerCondition::Always).addresses(addresses).allocate_new_port().build()
}

impl SwarmLoop {
    /// Returns the result of dialling `peer` if it is known without a dial. An error names `subject`.
    fn known_outcome(&self, peer: PeerId, subject: impl ToString) -> Option<Result<PeerId, NetError>> {
        // Bans are checked first, because a banned peer's connection may still be closing.
        if self.bans.contains(&peer) {
            Some(Err(NetError::unreachable(subject, BANNED_REASON)))
        } else if self.peers.is_connected(&peer) {
            Some(Ok(peer))
        } else {
            (peer == self.local).then(|| Err(NetError::unreachable(subject, SELF_DIAL_REASON)))
        }
    }

    /// Dials a specific address.
    pub fn dial_address(&mut self, address: Multiaddr, source: PeerSource, reply: NetReply<PeerId>) {
        let (bare, peer) = address::split_peer(&address);
        if let Some(outcome) = peer.and_then(|peer| self.known_outcome(peer, &address)) {
            if let Ok(connected) = &outcome {
                self.peers.update_source(connected, source);
            }
            let _ = reply.send(outcome);
            return;
        }
        let options = match peer {
            Some(peer) => new_connection(peer, vec![bare.clone()]),
            None => DialOpts::unknown_peer_id().address(bare.clone()).allocate_new_port().build(),
        };
        let attempt = DialAttempt { id: options.connection_id(), address: bare, source };
        match self.swarm.dial(options) {
            Ok(()) => self.dials.wait(peer, Some(attempt), reply, Instant::now()),
            // The swarm filters out its own listen addresses, so `NoAddresses` means that the address is this node's.
            Err(DialError::NoAddresses) => drop(reply.send(Err(NetError::unreachable(address, SELF_DIAL_REASON)))),
            Err(error) => drop(reply.send(Err(NetError::unreachable(address, describe_error(&error))))),
        }
    }

    /// Opens an additional connection to a connected peer at any of its addresses. No caller waits for the result.
    pub fn dial_again(&mut self, peer: PeerId) {
        self.dial_again_at(peer, self.known_addresses(&peer));
    }

    /// Like [`dial_again`](Self::dial_again), at one of `addresses`.
    pub fn dial_again_at(&mut self, peer: PeerId, addresses: Vec<Multiaddr>) {
        tracing::debug!(%peer, ?addresses, "dialling a connected peer");
        if let Err(error) = self.swarm.dial(new_connection(peer, addresses)) {
            tracing::debug!(%peer, %error, "the dial was not started");
        }
    }

    /// Tries those of a connected peer's `addresses` that have a better route than its connection.
    pub fn offer_addresses(&mut self, peer: PeerId, addresses: &[Multiaddr], news: AddressNews) {
        if self.peers.could_have_better_route(&peer) {
            self.peers.offer_addresses(peer, addresses, news, &LocalNetwork::read(), Instant::now());
        }
    }

    /// Reconsiders the addresses of all connected peers, because this machine's own subnets have changed.
    pub fn reconsider_routes(&mut self) {
        let network = LocalNetwork::read();
        for peer in Vec::from_iter(self.peers.connected().copied()) {
            let addresses = self.peers.addresses(&peer);
            self.peers.offer_addresses(peer, &addresses, AddressNews::Added, &network, Instant::now());
        }
    }

    fn known_addresses(&self, peer: &PeerId) -> Vec<Multiaddr> {
        let known = self.discovery.machine().addresses(peer).into_iter().chain(self.peers.addresses(peer));
        address::usable(known, true)
    }

    /// Dials a peer at its known addresses.
    pub fn dial_peer(&mut self, peer: PeerId, reply: NetReply<PeerId>) {
        if let Some(outcome) = self.known_outcome(peer, peer) {
            let _ = reply.send(outcome);
            return;
        }
        let options = DialOpts::peer_id(peer)
            .condition(PeerCondition::DisconnectedAndNotDialing)
            .addresses(self.known_addresses(&peer))
            .extend_addresses_through_behaviour()
            .allocate_new_port()
            .build();
        match self.swarm.dial(options) {
            // `DialPeerConditionFalse` means that the peer is already being dialled, or is connected but not yet
            // identified. The caller waits for that connection.
            Ok(()) | Err(DialError::DialPeerConditionFalse(_)) => {
                self.dials.wait(Some(peer), None, reply, Instant::now())
            }
            Err(error) => drop(reply.send(Err(NetError::unreachable(peer, describe_error(&error))))),
        }
    }
}
