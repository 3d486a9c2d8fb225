//! Wraps a behaviour to rate-limit the events of each connection.
//!
//! libp2p protocols accept requests as fast as they arrive, all on the swarm's single task. Here a handler over its
//! limit is briefly not polled, so backpressure stops the peer. The only side effect is a delay of this node's own
//! requests on that connection.
//!
//! The wrapped behaviour's dials use a new port, like all other dials: the TCP transport treats a dial from the listen
//! port as hole punching, and delays it in favour of QUIC.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use derive_more::{Deref, DerefMut};
use libp2p::{
    Multiaddr, PeerId,
    core::{Endpoint, transport::PortUse},
    swarm::{
        ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm, NetworkBehaviour,
        SubstreamProtocol, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm, dial_opts::DialOpts,
        handler::ConnectionEvent,
    },
};
use p2p_node_util::runner::now;
use p2p_protocol::token_bucket::TokenBucket;
use tokio::time::{Sleep, sleep};

/// A behaviour with a per-connection event rate limit.
#[derive(Deref, DerefMut)]
pub(super) struct RateLimitedBehaviour<B> {
    #[deref]
    #[deref_mut]
    inner: B,
    /// Events allowed per connection: burst size and sustained rate.
    burst: u32,
    per_second: u32,
    /// Hook that runs after each handler event or address change, before `inner` is polled again.
    after_event: fn(&mut B, &PeerId),
}

impl<B> RateLimitedBehaviour<B> {
    /// Wraps `inner`, allowing each connection `burst` events at once and `per_second` sustained. `after_event` runs
    /// after each event.
    pub fn new(inner: B, burst: u32, per_second: u32, after_event: fn(&mut B, &PeerId)) -> Self {
        Self { inner, burst, per_second, after_event }
    }

    fn handler<H>(&self, inner: H) -> RateLimitedHandler<H> {
        RateLimitedHandler { inner, bucket: TokenBucket::new(now(), self.burst, self.per_second), pause: None }
    }
}

impl<B: NetworkBehaviour> NetworkBehaviour for RateLimitedBehaviour<B> {
    type ConnectionHandler = RateLimitedHandler<THandler<B>>;
    type ToSwarm = B::ToSwarm;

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
        Ok(self.handler(inner))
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
        Ok(self.handler(inner))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        self.inner.on_swarm_event(event);
        if let FromSwarm::AddressChange(change) = event {
            (self.after_event)(&mut self.inner, &change.peer_id);
        }
    }

    fn on_connection_handler_event(&mut self, peer: PeerId, connection: ConnectionId, event: THandlerOutEvent<Self>) {
        self.inner.on_connection_handler_event(peer, connection, event);
        (self.after_event)(&mut self.inner, &peer);
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        self.inner.poll(context).map(|event| match event {
            ToSwarm::Dial { opts } => ToSwarm::Dial { opts: from_new_port(opts) },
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

/// A rate-limited connection handler.
pub(super) struct RateLimitedHandler<H> {
    inner: H,
    bucket: TokenBucket,
    /// Set while the connection is over its limit.
    pause: Option<Pin<Box<Sleep>>>,
}

impl<H: ConnectionHandler> ConnectionHandler for RateLimitedHandler<H> {
    type FromBehaviour = H::FromBehaviour;
    type ToBehaviour = H::ToBehaviour;
    type InboundProtocol = H::InboundProtocol;
    type OutboundProtocol = H::OutboundProtocol;
    type InboundOpenInfo = H::InboundOpenInfo;
    type OutboundOpenInfo = H::OutboundOpenInfo;

    fn listen_protocol(&self) -> SubstreamProtocol<Self::InboundProtocol, Self::InboundOpenInfo> {
        self.inner.listen_protocol()
    }

    fn connection_keep_alive(&self) -> bool {
        self.inner.connection_keep_alive()
    }

    fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Self::OutboundProtocol, Self::OutboundOpenInfo, Self::ToBehaviour>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        let event = ready!(self.inner.poll(context));
        if matches!(event, ConnectionHandlerEvent::NotifyBehaviour(_)) {
            let wait = self.bucket.take(now(), 1);
            self.pause = (!wait.is_zero()).then(|| Box::pin(sleep(wait)));
        }
        Poll::Ready(event)
    }

    fn poll_close(&mut self, context: &mut Context<'_>) -> Poll<Option<Self::ToBehaviour>> {
        self.inner.poll_close(context)
    }

    fn on_behaviour_event(&mut self, event: Self::FromBehaviour) {
        self.inner.on_behaviour_event(event);
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<
            '_,
            Self::InboundProtocol,
            Self::OutboundProtocol,
            Self::InboundOpenInfo,
            Self::OutboundOpenInfo,
        >,
    ) {
        self.inner.on_connection_event(event);
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, time::Duration};

    use futures::task::noop_waker_ref;
    use libp2p::{core::upgrade::DeniedUpgrade, kad};
    use tokio::time::advance;

    use super::*;

    /// A handler that always has an event ready.
    struct FloodingHandler;

    impl ConnectionHandler for FloodingHandler {
        type FromBehaviour = Infallible;
        type ToBehaviour = ();
        type InboundProtocol = DeniedUpgrade;
        type OutboundProtocol = DeniedUpgrade;
        type InboundOpenInfo = ();
        type OutboundOpenInfo = ();

        fn listen_protocol(&self) -> SubstreamProtocol<DeniedUpgrade, ()> {
            SubstreamProtocol::new(DeniedUpgrade, ())
        }

        fn poll(&mut self, _: &mut Context<'_>) -> Poll<ConnectionHandlerEvent<DeniedUpgrade, (), ()>> {
            Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(()))
        }

        fn on_behaviour_event(&mut self, event: Infallible) {
            match event {}
        }

        fn on_connection_event(&mut self, _: ConnectionEvent<'_, DeniedUpgrade, DeniedUpgrade>) {}
    }

    #[tokio::test(start_paused = true)]
    async fn flooding_handler_is_rate_limited() {
        let mut handler = RateLimitedBehaviour::new((), 50, 10, |_, _| {}).handler(FloodingHandler);
        let mut count_events = || {
            let mut context = Context::from_waker(noop_waker_ref());
            (0..1000).take_while(|_| handler.poll(&mut context).is_ready()).count()
        };
        // The first event over the burst still passes, and starts the pause.
        assert_eq!((count_events(), count_events()), (51, 0));
        let mut later = 0;
        for _ in 0..100 {
            advance(Duration::from_millis(100)).await;
            later += count_events();
        }
        assert!((90..=101).contains(&later), "{later} in ten seconds");
    }

    #[tokio::test]
    async fn a_lookup_dials_from_a_new_port() {
        let (local, peer) = (PeerId::random(), PeerId::random());
        let mut kad = kad::Behaviour::new(local, kad::store::MemoryStore::new(local));
        kad.add_address(&peer, "/ip4/192.0.2.1/tcp/1".parse().expect("an address"));
        kad.get_closest_peers(peer);
        let mut limited = RateLimitedBehaviour::new(kad, 1, 1, |_, _| {});
        let mut events = std::iter::repeat_with(|| limited.poll(&mut Context::from_waker(noop_waker_ref()))).take(10);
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
