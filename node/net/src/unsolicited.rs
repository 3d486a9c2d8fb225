//! Detects unsolicited inbound connections from public addresses, which prove that this node is publicly reachable.
//!
//! A NAT admits traffic from hosts that this node has recently contacted, so only a connection from any other host
//! counts as proof.

use std::{
    collections::{HashMap, VecDeque},
    convert::Infallible,
    net::IpAddr,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use libp2p::{
    Multiaddr, PeerId,
    core::{ConnectedPoint, Endpoint, transport::PortUse},
    swarm::{
        ConnectionClosed, ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent,
        THandlerOutEvent, ToSwarm, behaviour::ConnectionEstablished, dummy,
    },
};
use p2p_protocol::reachability::is_global;

use super::address;

/// How long a NAT may admit replies: at least two minutes for UDP, and four for a half-open TCP connection (RFC 4787,
/// 4.3; RFC 5382, 5).
const NAT_MAPPING_TTL: Duration = Duration::from_secs(5 * 60);
/// Maximum tracked destinations: a few dials a second for `NAT_MAPPING_TTL` (a guess).
const MAX_CONTACTED: usize = 4096;

/// Passive behaviour that records which inbound connections were unsolicited.
#[derive(Default)]
pub(super) struct UnsolicitedTracker {
    contacted: HashMap<IpAddr, Instant>,
    /// Remote address of each outbound connection. Bounded by the connection limit, like `unsolicited`.
    outbound: HashMap<ConnectionId, IpAddr>,
    /// Local and remote address of each unsolicited connection.
    unsolicited: HashMap<ConnectionId, (IpAddr, IpAddr)>,
    candidates: VecDeque<Multiaddr>,
}

impl UnsolicitedTracker {
    /// Returns the local and remote address of a connection if it is unsolicited.
    pub fn unsolicited(&self, connection: ConnectionId) -> Option<(IpAddr, IpAddr)> {
        self.unsolicited.get(&connection).copied()
    }

    /// Reports an observed address of this node as a candidate for hole punching.
    pub fn add_candidate(&mut self, address: Multiaddr) {
        // The swarm drains this queue immediately.
        self.candidates.push_back(address);
    }

    fn record_contact(&mut self, to: IpAddr) {
        let now = Instant::now();
        if self.contacted.len() >= MAX_CONTACTED {
            self.contacted.retain(|_, at| now.duration_since(*at) < NAT_MAPPING_TTL);
        }
        if self.contacted.len() < MAX_CONTACTED || self.contacted.contains_key(&to) {
            self.contacted.insert(to, now);
        }
    }

    fn was_contacted(&self, from: &IpAddr) -> bool {
        // With a full table, any address may have been contacted.
        self.contacted.len() >= MAX_CONTACTED
            || self.contacted.get(from).is_some_and(|at| at.elapsed() < NAT_MAPPING_TTL)
            || self.outbound.values().any(|to| to == from)
    }
}

fn global_ip(address: &Multiaddr) -> Option<IpAddr> {
    address::ip(address).filter(is_global)
}

impl NetworkBehaviour for UnsolicitedTracker {
    type ConnectionHandler = dummy::ConnectionHandler;
    type ToSwarm = Infallible;

    fn handle_pending_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: Option<PeerId>,
        addresses: &[Multiaddr],
        _: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        addresses.iter().filter_map(global_ip).for_each(|ip| self.record_contact(ip));
        Ok(Vec::new())
    }

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        _: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        if let (Some(at), Some(from)) = (address::ip(local), global_ip(remote))
            && !self.was_contacted(&from)
        {
            self.unsolicited.insert(connection, (at, from));
        }
        Ok(dummy::ConnectionHandler)
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(dummy::ConnectionHandler)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(ConnectionEstablished {
                connection_id,
                endpoint: ConnectedPoint::Dialer { address, .. },
                ..
            }) => {
                if let Some(to) = global_ip(address) {
                    self.outbound.insert(connection_id, to);
                }
            }
            FromSwarm::ConnectionClosed(ConnectionClosed { connection_id, .. }) => {
                self.unsolicited.remove(&connection_id);
                if let Some(to) = self.outbound.remove(&connection_id) {
                    self.record_contact(to);
                }
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, event: THandlerOutEvent<Self>) {
        match event {}
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Infallible, THandlerInEvent<Self>>> {
        self.candidates
            .pop_front()
            .map_or(Poll::Pending, |address| Poll::Ready(ToSwarm::NewExternalAddrCandidate(address)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Multiaddr {
        text.parse().expect("a multiaddr")
    }

    #[test]
    fn connection_from_a_contacted_host_is_not_unsolicited() {
        let (mut tracker, mut next) = (UnsolicitedTracker::default(), 0..);
        let local = address("/ip4/198.51.100.1/tcp/4242");
        let mut is_unsolicited = |tracker: &mut UnsolicitedTracker, from: &str| {
            let id = ConnectionId::new_unchecked(next.next().expect("there is always one more"));
            let result = tracker.handle_established_inbound_connection(id, PeerId::random(), &local, &address(from));
            result.map(|_| tracker.unsolicited(id).is_some()).expect("the tracker denies no connection")
        };
        assert!(is_unsolicited(&mut tracker, "/ip4/203.0.113.5/tcp/50000"));
        assert!(!is_unsolicited(&mut tracker, "/ip4/192.168.1.5/tcp/50000"), "from the same network");
        assert!(
            !is_unsolicited(&mut tracker, "/p2p/12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"),
            "by a relay"
        );
        let dialled = [address("/ip4/203.0.113.6/udp/4242/quic-v1")];
        let id = ConnectionId::new_unchecked(1 << 20);
        tracker
            .handle_pending_outbound_connection(id, None, &dialled, Endpoint::Dialer)
            .expect("the tracker denies no connection");
        assert!(!is_unsolicited(&mut tracker, "/ip4/203.0.113.6/tcp/50000"));
    }
}
