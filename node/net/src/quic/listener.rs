//! Events of a QUIC listener: inbound connections and interface address changes.

use std::{future::ready, io, net::SocketAddr};

use futures::{
    StreamExt as _,
    stream::{self, AbortHandle, BoxStream},
};
use if_watch::{IfEvent, tokio::IfWatcher};
use libp2p::{
    Multiaddr,
    core::transport::{ListenerId, TransportEvent},
    multiaddr::Protocol,
};
use quinn::{Endpoint, Incoming};

/// An event of a listener.
pub(super) type QuicListenerEvent = TransportEvent<Incoming, io::Error>;

/// Returns the events of listener `id`, which is bound to `at`, and a handle to stop it.
///
/// # Errors
/// Fails if the network interfaces cannot be watched.
pub(super) fn listen(
    id: ListenerId,
    endpoint: Endpoint,
    at: SocketAddr,
) -> io::Result<(BoxStream<'static, QuicListenerEvent>, AbortHandle)> {
    let local_addr = multiaddr(at);
    let addresses = if at.ip().is_unspecified() {
        let mut watcher = IfWatcher::new()?;
        let interfaces = stream::poll_fn(move |context| watcher.poll_if_event(context).map(Some));
        interfaces.filter_map(move |event| ready(address_event(id, at, event))).left_stream()
    } else {
        let listen_addr = local_addr.clone();
        stream::once(ready(QuicListenerEvent::NewAddress { listener_id: id, listen_addr })).right_stream()
    };
    let incoming = stream::unfold(endpoint, async |endpoint| Some((endpoint.accept().await?, endpoint)));
    let incoming = incoming.map(move |upgrade| QuicListenerEvent::Incoming {
        listener_id: id,
        local_addr: local_addr.clone(),
        send_back_addr: multiaddr(upgrade.remote_address()),
        upgrade,
    });
    let (events, end) = stream::abortable(stream::select(addresses, incoming));
    let closed = QuicListenerEvent::ListenerClosed { listener_id: id, reason: Ok(()) };
    Ok((events.chain(stream::once(ready(closed))).boxed(), end))
}

/// Converts an interface change to an address event for a wildcard socket.
fn address_event(listener_id: ListenerId, at: SocketAddr, event: io::Result<IfEvent>) -> Option<QuicListenerEvent> {
    let address = |ip| multiaddr(SocketAddr::new(ip, at.port()));
    match event {
        Ok(IfEvent::Up(net) | IfEvent::Down(net)) if net.addr().is_ipv4() != at.is_ipv4() => None,
        Ok(IfEvent::Up(net)) => Some(QuicListenerEvent::NewAddress { listener_id, listen_addr: address(net.addr()) }),
        Ok(IfEvent::Down(net)) => {
            Some(QuicListenerEvent::AddressExpired { listener_id, listen_addr: address(net.addr()) })
        }
        Err(error) => Some(QuicListenerEvent::ListenerError { listener_id, error }),
    }
}

fn multiaddr(at: SocketAddr) -> Multiaddr {
    Multiaddr::from(at.ip()).with(Protocol::Udp(at.port())).with(Protocol::QuicV1)
}
