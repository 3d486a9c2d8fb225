//! Wraps libp2p's Kademlia behaviour, to add what it has no option for.
//!
//! - Each connection's messages are [rate-limited](super::rate_limit), and a peer's addresses are trimmed after each.
//! - Dials use a new port, like all other dials: the TCP transport treats a dial from the listen port as hole punching,
//!   and delays it in favour of QUIC.
//! - A lookup can be traced. libp2p reports only how many peers a lookup has asked, so the trace is taken from the
//!   messages between the behaviour and its connection handlers.

use std::{
    collections::HashMap,
    task::{Context, Poll},
};

use derive_more::{Deref, DerefMut};
use libp2p::{
    Multiaddr, PeerId,
    core::{Endpoint, transport::PortUse},
    kad::{self, QueryId},
    swarm::{
        ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent,
        ToSwarm, dial_opts::DialOpts,
    },
};

use super::{
    LookupPeer,
    dht::{Dht, Kademlia},
    rate_limit::RateLimitedHandler,
};

/// Rate limit for Kademlia messages per connection. It allows a response for each of this node's concurrent lookups,
/// and more requests than an honest peer sends.
const BURST: u32 = 1000;
const PER_SECOND: u32 = 100;
/// Maximum peers in a trace. A lookup's three paths ask about twenty each, unless peers keep naming closer ones.
const MAX_TRACED: usize = 1000;

// libp2p does not export these two enums, so only an alias can name their variants.
type ToHandler = THandlerInEvent<Kademlia>;
type FromHandler = THandlerOutEvent<Kademlia>;

/// The swarm's Kademlia behaviour.
#[derive(Deref, DerefMut)]
pub(super) struct KadBehaviour {
    #[deref]
    #[deref_mut]
    inner: Kademlia,
    /// The peers that each traced lookup has asked so far.
    traces: HashMap<QueryId, Vec<LookupPeer>>,
}

impl KadBehaviour {
    /// Wraps `inner`.
    pub fn new(inner: Kademlia) -> Self {
        Self { inner, traces: HashMap::new() }
    }

    /// Starts a closest-peers lookup, and records whom it asks until [`take_trace`](Self::take_trace) is called.
    pub fn start_traced(&mut self, preimage: Vec<u8>) -> QueryId {
        let id = self.inner.get_closest_peers(preimage);
        self.traces.insert(id, Vec::new());
        id
    }

    /// Ends the trace of a lookup, and returns the peers that it has asked.
    pub fn take_trace(&mut self, id: QueryId) -> Vec<LookupPeer> {
        self.traces.remove(&id).unwrap_or_default()
    }

    /// Records a request or its outcome. A request that waited for a dial bypasses [`poll`](Self::poll), so its outcome
    /// may be the first record of the peer.
    fn trace(&mut self, id: QueryId, peer: PeerId, has_answered: bool) {
        let Some(trace) = self.traces.get_mut(&id) else { return };
        if let Some(asked) = trace.iter_mut().find(|asked| asked.peer == peer) {
            asked.has_answered |= has_answered;
        } else if trace.len() < MAX_TRACED {
            trace.push(LookupPeer { peer, has_answered });
        }
    }
}

impl NetworkBehaviour for KadBehaviour {
    type ConnectionHandler = RateLimitedHandler<THandler<Kademlia>>;
    type ToSwarm = kad::Event;

    fn handle_pending_inbound_connection(
        &mut self,
        connection: ConnectionId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        self.inner.handle_pending_inbound_connection(connection, local, remote)
    }

    fn handle_established_inbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let inner = self.inner.handle_established_inbound_connection(connection, peer, local, remote)?;
        Ok(RateLimitedHandler::new(inner, BURST, PER_SECOND))
    }

    fn handle_pending_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: Option<PeerId>,
        addresses: &[Multiaddr],
        role: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        self.inner.handle_pending_outbound_connection(connection, peer, addresses, role)
    }

    fn handle_established_outbound_connection(
        &mut self,
        connection: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let inner = self.inner.handle_established_outbound_connection(connection, peer, address, role, port)?;
        Ok(RateLimitedHandler::new(inner, BURST, PER_SECOND))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        self.inner.on_swarm_event(event);
        if let FromSwarm::AddressChange(change) = event {
            Dht::trim(&mut self.inner, &change.peer_id);
        }
    }

    fn on_connection_handler_event(&mut self, peer: PeerId, connection: ConnectionId, event: FromHandler) {
        match &event {
            FromHandler::FindNodeRes { query_id, .. } => self.trace(*query_id, peer, true),
            FromHandler::QueryError { query_id, .. } => self.trace(*query_id, peer, false),
            _ => {}
        }
        self.inner.on_connection_handler_event(peer, connection, event);
        Dht::trim(&mut self.inner, &peer);
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<ToSwarm<kad::Event, ToHandler>> {
        self.inner.poll(context).map(|event| match event {
            ToSwarm::Dial { opts } => ToSwarm::Dial { opts: from_new_port(opts) },
            ToSwarm::NotifyHandler { peer_id, event: ToHandler::FindNodeReq { query_id, .. }, .. } => {
                self.trace(query_id, peer_id, false);
                event
            }
            event => event,
        })
    }
}

/// Rebuilds a dial by peer id to use a new port. Such a dial has no addresses; the behaviours supply them.
fn from_new_port(options: DialOpts) -> DialOpts {
    match options.get_peer_id() {
        Some(peer) => DialOpts::peer_id(peer).allocate_new_port().build(),
        None => options,
    }
}

#[cfg(test)]
mod tests {
    use futures::task::noop_waker_ref;

    use super::*;
    use crate::providers::ProviderStore;

    #[tokio::test]
    async fn a_lookup_dials_from_a_new_port() {
        let (local, peer) = (PeerId::random(), PeerId::random());
        let mut kad = kad::Behaviour::new(local, ProviderStore::new(local));
        kad.add_address(&peer, "/ip4/192.0.2.1/tcp/1".parse().expect("an address"));
        kad.get_closest_peers(peer);
        let mut wrapped = KadBehaviour::new(kad);
        let mut events = std::iter::repeat_with(|| wrapped.poll(&mut Context::from_waker(noop_waker_ref()))).take(10);
        let dial = events.find_map(|event| match event {
            Poll::Ready(ToSwarm::Dial { opts }) => Some(opts),
            _ => None,
        });
        let dial = dial.expect("it is dialled");
        assert_eq!(dial.get_peer_id(), Some(peer));
        // The debug output is checked, because `DialOpts` has no public getter for `port_use`.
        assert!(format!("{dial:?}").contains("port_use: New"), "{dial:?}");
    }
}
