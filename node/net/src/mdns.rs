//! Discovers peers on the local network with mDNS, which runs on a dedicated thread.
//!
//! libp2p-mdns runs one task per local address, and each task receives and answers the queries of all the others. On a
//! machine with 200 addresses, a round of queries produces millions of datagrams. On the main runtime, that load would
//! delay every handshake until it timed out.

use std::{
    io,
    task::{Context, Poll},
    time::Duration,
};

use libp2p::{
    Multiaddr, PeerId,
    core::{Endpoint, transport::PortUse},
    mdns,
    swarm::{
        ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent,
        ToSwarm, dummy,
    },
};
use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

/// Interval between mDNS queries once a peer has been found. Until then the interval starts at 0.5 s and doubles. Every
/// node answers every query, so total traffic is quadratic in the number of nodes: with fifty, each sends 1.5 MB a day.
const QUERY_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// Lifetime of an mDNS record: three query intervals, so that it survives two lost responses.
const TTL: Duration = Duration::from_secs(45 * 60);

/// libp2p's mDNS behaviour for one address family, with its sockets and tasks on a dedicated thread.
pub(super) struct MdnsThread {
    inner: mdns::tokio::Behaviour,
    runtime: Handle,
    /// The thread ends when this is dropped.
    _running: oneshot::Sender<()>,
}

impl MdnsThread {
    pub fn start(local: PeerId, enable_ipv6: bool) -> io::Result<Self> {
        let config = mdns::Config { ttl: TTL, query_interval: QUERY_INTERVAL, enable_ipv6 };
        let inner = mdns::tokio::Behaviour::new(config, local)?;
        let (running, stopped) = oneshot::channel();
        let (started, handle) = std::sync::mpsc::channel();
        // The runtime is created and dropped on the new thread, because dropping a runtime inside an async task panics.
        std::thread::Builder::new().name("mdns".into()).spawn(move || {
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = started.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stopped);
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        let runtime = handle.recv().map_err(io::Error::other)??;
        Ok(Self { inner, runtime, _running: running })
    }
}

impl NetworkBehaviour for MdnsThread {
    type ConnectionHandler = dummy::ConnectionHandler;
    type ToSwarm = mdns::Event;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(dummy::ConnectionHandler)
    }

    fn handle_pending_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: Option<PeerId>,
        addresses: &[Multiaddr],
        role: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        self.inner.handle_pending_outbound_connection(id, peer, addresses, role)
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
        self.inner.on_swarm_event(event);
    }

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, event: THandlerOutEvent<Self>) {
        match event {}
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        // The inner behaviour creates its sockets and tasks while it is polled. Entering the mDNS thread's runtime
        // makes them run there.
        let _current = self.runtime.enter();
        self.inner.poll(cx)
    }
}
