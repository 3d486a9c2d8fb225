//! Wraps a connection handler to rate-limit its events.
//!
//! libp2p protocols accept requests as fast as they arrive, all on the swarm's single task. Here a handler over its
//! limit is briefly not polled, so backpressure stops the peer. The only side effect is a delay of this node's own
//! requests on that connection.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use libp2p::swarm::{ConnectionHandler, ConnectionHandlerEvent, SubstreamProtocol, handler::ConnectionEvent};
use p2p_node_util::runner::now;
use p2p_protocol::token_bucket::TokenBucket;
use tokio::time::{Sleep, sleep};

/// A rate-limited connection handler.
pub(super) struct RateLimitedHandler<H> {
    inner: H,
    bucket: TokenBucket,
    /// Set while the connection is over its limit.
    pause: Option<Pin<Box<Sleep>>>,
}

impl<H> RateLimitedHandler<H> {
    /// Wraps `inner`, allowing it `burst` events at once and `per_second` sustained.
    pub fn new(inner: H, burst: u32, per_second: u32) -> Self {
        Self { inner, bucket: TokenBucket::new(now(), burst, per_second), pause: None }
    }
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
    use libp2p::core::upgrade::DeniedUpgrade;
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
        let mut handler = RateLimitedHandler::new(FloodingHandler, 50, 10);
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
}
