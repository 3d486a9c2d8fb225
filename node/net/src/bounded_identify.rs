//! Wraps libp2p's identify so that it advertises only a few of this node's addresses.
//!
//! identify lists every listen address, but receivers reject messages over 4,096 bytes, so a machine with a hundred
//! addresses could not join any network. libp2p has no setting for this, so the wrapper passes only selected addresses
//! to the inner behaviour. External addresses are passed as listen addresses too, because identify pushes an update
//! only when a listen address changes.

use std::{
    collections::VecDeque,
    net::IpAddr,
    task::{Context, Poll},
};

use libp2p::{
    Multiaddr, PeerId,
    core::{
        Endpoint,
        transport::{ListenerId, PortUse},
    },
    identify,
    swarm::{
        ConnectionDenied, ConnectionId, ExpiredListenAddr, ExternalAddresses, FromSwarm, NetworkBehaviour,
        NewListenAddr, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
    },
};

use super::address;

/// Number of local addresses that are preferred because they recently accepted a connection.
const MAX_RECENT_INBOUND: usize = 4;

/// Identify behaviour with a bounded address list.
pub(super) struct BoundedIdentify {
    inner: identify::Behaviour,
    /// Placeholder id for address events; `inner` ignores it.
    listener: ListenerId,
    listen: Vec<Multiaddr>,
    external: ExternalAddresses,
    /// Local addresses of recent inbound connections, newest first.
    recent_inbound: VecDeque<IpAddr>,
    advertised: Vec<Multiaddr>,
}

impl BoundedIdentify {
    /// Wraps `inner`, which must not know any address yet.
    pub fn new(inner: identify::Behaviour) -> Self {
        Self {
            inner,
            listener: ListenerId::next(),
            listen: Vec::new(),
            external: ExternalAddresses::default(),
            recent_inbound: VecDeque::new(),
            advertised: Vec::new(),
        }
    }

    /// Resends this node's addresses to `peers`.
    pub fn push(&mut self, peers: Vec<PeerId>) {
        self.inner.push(peers);
    }

    /// Selects the addresses to advertise, preferring the default route and recent inbound addresses.
    fn select_addresses(&self) -> Vec<Multiaddr> {
        let own = [address::own_ip(), address::own_ipv6()];
        let mut all: Vec<_> = self.external.iter().chain(&self.listen).cloned().collect();
        all.sort_by_key(|address| match address::ip(address) {
            ip if ip.is_some() && own.contains(&ip) => 0,
            Some(ip) => 1 + self.recent_inbound.iter().position(|reached| *reached == ip).unwrap_or(MAX_RECENT_INBOUND),
            None => 1 + MAX_RECENT_INBOUND,
        });
        address::usable(all, true)
    }

    fn refresh(&mut self) {
        let selected = self.select_addresses();
        let listener_id = self.listener;
        // Addresses are removed before others are added, so that the advertised list never exceeds its size limit.
        for addr in self.advertised.iter().filter(|address| !selected.contains(address)) {
            self.inner.on_swarm_event(FromSwarm::ExpiredListenAddr(ExpiredListenAddr { listener_id, addr }));
        }
        for addr in selected.iter().filter(|address| !self.advertised.contains(address)) {
            self.inner.on_swarm_event(FromSwarm::NewListenAddr(NewListenAddr { listener_id, addr }));
        }
        self.advertised = selected;
    }
}

impl NetworkBehaviour for BoundedIdentify {
    type ConnectionHandler = THandler<identify::Behaviour>;
    type ToSwarm = identify::Event;

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        if let Some(ip) = address::ip(local).filter(|ip| !ip.is_unspecified()) {
            self.recent_inbound.retain(|reached| *reached != ip);
            self.recent_inbound.push_front(ip);
            self.recent_inbound.truncate(MAX_RECENT_INBOUND);
        }
        self.inner.handle_established_inbound_connection(connection, peer, local, remote)
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.inner.handle_established_outbound_connection(connection, peer, address, role, port)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::NewListenAddr(NewListenAddr { addr, .. }) => {
                self.listen.push(addr.clone());
                self.refresh();
            }
            FromSwarm::ExpiredListenAddr(ExpiredListenAddr { addr, .. }) => {
                // Only one entry is removed: another listener may have the same address.
                if let Some(index) = self.listen.iter().position(|address| address == addr) {
                    self.listen.remove(index);
                }
                self.refresh();
            }
            FromSwarm::ExternalAddrConfirmed(_) | FromSwarm::ExternalAddrExpired(_) => {
                if self.external.on_swarm_event(&event) {
                    self.refresh();
                }
            }
            event => self.inner.on_swarm_event(event),
        }
    }

    fn on_connection_handler_event(&mut self, peer: PeerId, connection: ConnectionId, event: THandlerOutEvent<Self>) {
        self.inner.on_connection_handler_event(peer, connection, event);
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        self.inner.poll(context)
    }
}

#[cfg(test)]
mod tests {
    use libp2p::{core::ConnectedPoint, identity::Keypair, swarm::behaviour::ConnectionEstablished};
    use p2p_protocol::addresses::IDENTIFY_BUDGET;

    use super::*;

    /// Drains the events and returns the last address list that a connection was given, if any.
    fn last_update(behaviour: &mut BoundedIdentify) -> Option<Vec<Multiaddr>> {
        type IdentifyHandlerInput = THandlerInEvent<identify::Behaviour>;
        let mut last = None;
        while let Poll::Ready(event) = behaviour.poll(&mut Context::from_waker(std::task::Waker::noop())) {
            if let ToSwarm::NotifyHandler { event: IdentifyHandlerInput::AddressesChanged(addresses), .. } = event {
                assert!(addresses.len() <= IDENTIFY_BUDGET.addresses);
                last = Some(addresses.into_iter().collect());
            }
        }
        last
    }

    #[test]
    fn advertised_addresses_are_bounded_and_current() {
        let config = identify::Config::new("/test".to_owned(), Keypair::generate_ed25519().public());
        let mut announced = BoundedIdentify::new(identify::Behaviour::new(config));
        let listener_id = ListenerId::next();
        let address = |network: usize| -> Multiaddr {
            let transport = if network.is_multiple_of(2) { "tcp/4242" } else { "udp/4242/quic-v1" };
            format!("/ip4/10.95.{}.1/{transport}", network / 2).parse().expect("a multiaddr")
        };
        announced.on_swarm_event(FromSwarm::ConnectionEstablished(ConnectionEstablished {
            peer_id: PeerId::random(),
            connection_id: ConnectionId::new_unchecked(0),
            endpoint: &ConnectedPoint::Listener { local_addr: address(0), send_back_addr: address(200) },
            failed_addresses: &[],
            other_established: 0,
        }));
        for network in 0..200 {
            let addr = &address(network);
            announced.on_swarm_event(FromSwarm::NewListenAddr(NewListenAddr { listener_id, addr }));
        }
        let mut advertised = last_update(&mut announced).expect("the addresses changed");
        assert_eq!(advertised.len(), IDENTIFY_BUDGET.addresses);
        for network in 0..199 {
            let addr = &address(network);
            announced.on_swarm_event(FromSwarm::ExpiredListenAddr(ExpiredListenAddr { listener_id, addr }));
            advertised = last_update(&mut announced).unwrap_or(advertised);
            assert!(!advertised.contains(addr) && advertised.len() == IDENTIFY_BUDGET.addresses.min(199 - network));
        }
        assert_eq!(advertised, [address(199)]);
    }
}
