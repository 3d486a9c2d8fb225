//! Limits inbound connections per source address, so that one host cannot take all connection slots.
//!
//! Starting a handshake costs the remote host almost nothing, and an unfinished handshake takes seconds to time out.
//! Without this limit, a stream of silent connections would prevent all peers from connecting.

use std::{
    collections::HashMap,
    convert::Infallible,
    net::IpAddr,
    task::{Context, Poll},
};

use libp2p::{
    Multiaddr, PeerId,
    core::{Endpoint, transport::PortUse},
    swarm::{
        ConnectionClosed, ConnectionDenied, ConnectionId, FromSwarm, ListenFailure, NetworkBehaviour, THandler,
        THandlerInEvent, THandlerOutEvent, ToSwarm, dummy,
    },
};

use super::address;

/// Maximum pending handshakes per source address: half the global limit. Fifty nodes on one machine may start this many
/// at once.
const MAX_PENDING: usize = 64;
/// Maximum established connections per source address. It is as high as half the global inbound limit, because many
/// machines may share a NAT.
const MAX_ESTABLISHED: usize = 384;

/// The address has reached its connection limit.
#[derive(Debug, thiserror::Error)]
#[error("too many connections from {0}")]
struct TooManyConnections(IpAddr);

/// Behaviour that limits inbound connections per source address.
#[derive(Default)]
pub(super) struct AddressLimit {
    /// Source of each inbound connection, and whether it is established. Bounded by the global connection limit.
    inbound: HashMap<ConnectionId, (IpAddr, bool)>,
}

impl AddressLimit {
    fn acquire_slot(
        &mut self,
        connection: ConnectionId,
        from: &Multiaddr,
        established: bool,
    ) -> Result<(), ConnectionDenied> {
        // Memory and relayed connections have no source address.
        let Some(from) = address::ip(from).map(address::host_prefix) else { return Ok(()) };
        let max = if established { MAX_ESTABLISHED } else { MAX_PENDING };
        if self.inbound.values().filter(|other| **other == (from, established)).count() >= max {
            return Err(ConnectionDenied::new(TooManyConnections(from)));
        }
        self.inbound.insert(connection, (from, established));
        Ok(())
    }
}

impl NetworkBehaviour for AddressLimit {
    type ConnectionHandler = dummy::ConnectionHandler;
    type ToSwarm = Infallible;

    fn handle_pending_inbound_connection(
        &mut self,
        connection: ConnectionId,
        _: &Multiaddr,
        from: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        self.acquire_slot(connection, from, false)
    }

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        from: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.acquire_slot(connection, from, true)?;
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
        if let FromSwarm::ConnectionClosed(ConnectionClosed { connection_id, .. })
        | FromSwarm::ListenFailure(ListenFailure { connection_id, .. }) = event
        {
            self.inbound.remove(&connection_id);
        }
    }

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, event: THandlerOutEvent<Self>) {
        match event {}
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Infallible, THandlerInEvent<Self>>> {
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_handshakes_are_limited_per_address() {
        let mut limit = AddressLimit::default();
        let address = |ip: &str| -> Multiaddr { format!("/{ip}/tcp/1").parse().expect("an address") };
        let mut number = 0;
        let mut begin = |limit: &mut AddressLimit, ip: &str| {
            number += 1;
            let connection = ConnectionId::new_unchecked(number);
            let from = address(ip);
            limit.handle_pending_inbound_connection(connection, &from, &from).is_ok().then_some(connection)
        };
        for (crowded, same, other) in [
            ("ip4/192.0.2.1", "ip4/192.0.2.1", "ip4/192.0.2.2"),
            ("ip6/2001:db8::1", "ip6/2001:db8::ffff:1", "ip6/2001:db8:0:1::1"),
        ] {
            let begun: Vec<_> = (0..200).filter_map(|_| begin(&mut limit, crowded)).collect();
            assert_eq!(begun.len(), MAX_PENDING);
            assert!(begin(&mut limit, same).is_none());
            assert!(begin(&mut limit, other).is_some());
            // An established connection frees its pending slot.
            let (peer, from) = (PeerId::random(), address(crowded));
            assert!(limit.handle_established_inbound_connection(begun[0], peer, &from, &from).is_ok());
            assert!(begin(&mut limit, same).is_some());
            assert!(begin(&mut limit, same).is_none());
        }
    }
}
