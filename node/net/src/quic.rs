//! QUIC transport (RFC 9000; libp2p specs/quic): quinn with the certificate and ciphers of [`tls`](super::tls).
//!
//! libp2p's transport offers no choice of cipher, and starts every inbound handshake immediately on the main runtime.
//! Here a handshake starts only when it is polled: a connection refused earlier costs one packet, and the rest are
//! subject to [`handshake_limit`](super::handshake_limit). With libp2p's transport, a flood of handshakes slowed
//! members' transfers by a fifth. Here, during a flood, only the first reply of a handshake is made on the main
//! runtime, because it needs the socket's lock.
//!
//! - [`listener`]: inbound connections and listen addresses.
//! - [`congestion`]: the congestion controller.
//! - [`connection`]: libp2p's interface to connections and streams.
//! - [`socket`]: what the system's UDP sockets must provide.
//! - [`tasks`]: scheduling of quinn's tasks.
//! - this file: the transport and hole punching.

mod congestion;
mod connection;
mod listener;
pub(super) mod socket;
pub(super) mod tasks;
#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures::{
    FutureExt as _, StreamExt as _,
    channel::oneshot,
    future::BoxFuture,
    stream::{AbortHandle, BoxStream, SelectAll},
};
use libp2p::{
    Multiaddr, PeerId,
    core::transport::{DialOpts, ListenerId, Transport, TransportError, TransportEvent},
    identity::Keypair,
    multiaddr::Protocol,
};
use quinn::{
    ClientConfig, Connecting, Endpoint, EndpointConfig, IdleTimeout, Incoming, ServerConfig, TransportConfig, VarInt,
    crypto::{
        CryptoError, HmacKey,
        rustls::{QuicClientConfig, QuicServerConfig},
    },
};
use quinn_proto::HashedConnectionIdGenerator;
use socket2::Type;
use tokio::{runtime::Handle, time::sleep};

use self::{congestion::BoundedBbrFactory, connection::QuicConnection, tasks::QuinnRuntime};
use super::{address, listen, tls::Tls};

/// Interval of keep-alive packets, which keep NAT mappings open. UDP mappings should last two minutes (RFC 4787, 4.3),
/// but many last only thirty seconds (RFC 9000, 10.1.2).
const KEEP_ALIVE: Duration = Duration::from_secs(18);
/// Idle timeout: tolerates two lost keep-alives, and detects a dead machine within a minute.
const IDLE_TIMEOUT_MS: u32 = 56_000;
/// Maximum inbound streams, as in other libp2p implementations.
const MAX_INBOUND_STREAMS: u32 = 256;
/// Receive window per stream. quinn closes a connection if a stream has over 1,024 gaps; this size allows about 900,
/// even if every second 1,200-byte datagram is lost.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Minimum receive window per stream under a download limit. It must be enough for a LAN, because LAN connections get
/// the same window as rate-limited connections.
const MIN_STREAM_WINDOW_BYTES: u32 = 128 << 10;
/// Receive window per connection.
const CONNECTION_WINDOW_BYTES: u32 = 15_000_000;
/// Limits for inbound connections that are not yet accepted: their number, buffered bytes per connection, and buffered
/// bytes in total. The swarm handles at most 128 pending connections.
const MAX_INCOMING: usize = 256;
const INCOMING_BUFFER_BYTES: u64 = 64 * 1024;
const INCOMING_TOTAL_BYTES: u64 = 4 << 20;
/// Number of pending handshakes from which clients must validate their address (RFC 9000, 8.1.2). This costs a round
/// trip, but keeps spoofed addresses from taking all slots.
const RETRY_THRESHOLD: usize = 32;
/// Placeholder server name. The libp2p spec forbids SNI, and none is sent for an IP address.
const NO_SERVER_NAME: &str = "0.0.0.0";

type QuicConnectResult = io::Result<(PeerId, QuicConnection)>;

/// The QUIC transport.
pub(super) struct QuicTransport {
    tls: Tls,
    endpoint: EndpointConfig,
    client: ClientConfig,
    server: ServerConfig,
    events: SelectAll<BoxStream<'static, listener::QuicListenerEvent>>,
    listeners: Vec<QuicListener>,
    /// IPv4 and IPv6 endpoints for dialling when there is no suitable listener.
    dial_endpoints: [Option<Endpoint>; 2],
    /// Pending hole punches, by the address that the peer will connect from.
    hole_punches: HashMap<SocketAddr, oneshot::Sender<Incoming>>,
    /// Counts the pending inbound handshakes through its reference count: each handshake holds a clone.
    pending_handshakes: Arc<()>,
    /// The task to wake when a listener is added.
    waker: Option<Waker>,
}

/// A listening socket. Dials use it too, so that both directions share one NAT mapping.
struct QuicListener {
    id: ListenerId,
    address: SocketAddr,
    endpoint: Endpoint,
    socket: UdpSocket,
    abort: AbortHandle,
}

impl QuicTransport {
    /// Creates the transport with a new certificate signed by `keypair`.
    ///
    /// # Errors
    /// Fails if the certificate cannot be generated.
    pub fn new(keypair: &Keypair, download_rate: Option<std::num::NonZeroU64>) -> io::Result<Self> {
        // A whole receive window arrives at the link's full speed regardless of the download limit, so the window
        // shrinks with the limit. It holds half a second of data, which is longer than a round trip.
        let window = download_rate.and_then(|rate| u32::try_from(rate.get() / 2).ok()).unwrap_or(u32::MAX);
        let window = window.clamp(MIN_STREAM_WINDOW_BYTES, STREAM_WINDOW_BYTES);
        let tls = Tls::new(keypair)?;
        let mut transport = TransportConfig::default();
        transport
            .max_concurrent_uni_streams(0_u32.into())
            .max_concurrent_bidi_streams(MAX_INBOUND_STREAMS.into())
            .datagram_receive_buffer_size(None)
            .keep_alive_interval(Some(KEEP_ALIVE))
            .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(IDLE_TIMEOUT_MS))))
            .stream_receive_window(window.into())
            .receive_window(CONNECTION_WINDOW_BYTES.into())
            .congestion_controller_factory(Arc::new(BoundedBbrFactory))
            .allow_spin(false);
        let transport = Arc::new(transport);
        let crypto = QuicClientConfig::try_from(tls.client()).map_err(io::Error::other)?;
        let mut client = ClientConfig::new(Arc::new(crypto));
        client.transport_config(Arc::clone(&transport));
        let crypto = QuicServerConfig::try_from(tls.server()).map_err(io::Error::other)?;
        let mut server = ServerConfig::with_crypto(Arc::new(crypto));
        server
            .transport_config(transport)
            // Migration is disabled, because libp2p's swarm identifies a connection by its initial address.
            .migration(false)
            .max_incoming(MAX_INCOMING)
            .incoming_buffer_size(INCOMING_BUFFER_BYTES)
            .incoming_buffer_size_total(INCOMING_TOTAL_BYTES);
        // Both keys survive restarts, so that stateless resets can end the connections of a previous run. quinn
        // silently drops a packet whose connection id was not generated with its current key.
        let secret = |purpose: &[u8]| keypair.derive_secret(purpose).unwrap_or_else(rand::random);
        let mut endpoint = EndpointConfig::new(Arc::new(StatelessResetKey(secret(b"p2p-node quic stateless reset"))));
        let id_key = secret(b"p2p-node quic connection ids").first_chunk().map_or(0, |key| u64::from_le_bytes(*key));
        endpoint.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(id_key)));
        endpoint.supported_versions(vec![1]);
        Ok(Self {
            tls,
            endpoint,
            client,
            server,
            events: SelectAll::new(),
            listeners: Vec::new(),
            dial_endpoints: [None, None],
            hole_punches: HashMap::new(),
            pending_handshakes: Arc::default(),
            waker: None,
        })
    }

    fn open(&self, socket: UdpSocket, server: Option<ServerConfig>) -> io::Result<Endpoint> {
        Endpoint::new(self.endpoint.clone(), server, socket, Arc::new(QuinnRuntime(Handle::current())))
    }

    /// Returns a listener whose socket can reach `to`.
    fn listener_for(&self, to: SocketAddr) -> Option<&QuicListener> {
        let reaches = |at: SocketAddr| {
            let wildcard = at.ip().is_unspecified();
            at.is_ipv4() == to.is_ipv4() && (wildcard || at.ip().is_loopback() == to.ip().is_loopback())
        };
        self.listeners.iter().find(|listening| reaches(listening.address))
    }

    fn endpoint_for(&mut self, to: SocketAddr) -> io::Result<Endpoint> {
        if let Some(listening) = self.listener_for(to) {
            return Ok(listening.endpoint.clone());
        }
        let index = usize::from(to.is_ipv6());
        if let Some(endpoint) = &self.dial_endpoints[index] {
            return Ok(endpoint.clone());
        }
        let any = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let endpoint = self.open(UdpSocket::bind(SocketAddr::new(any, 0))?, None)?;
        Ok(self.dial_endpoints[index].insert(endpoint).clone())
    }

    /// Sends packets to `to` to open the NAT, and waits for that peer's simultaneous dial (libp2p
    /// specs/relay/DCUtR.md).
    fn hole_punch(&mut self, to: SocketAddr) -> io::Result<BoxFuture<'static, QuicConnectResult>> {
        let listening = self.listener_for(to).ok_or_else(|| io::Error::other("this node does not listen for QUIC"))?;
        let socket = listening.socket.try_clone()?;
        self.hole_punches.retain(|_, waiter| !waiter.is_canceled());
        if self.hole_punches.contains_key(&to) {
            return Err(io::Error::other("hole punching to this address is already in progress"));
        }
        let (sender, receiver) = oneshot::channel();
        self.hole_punches.insert(to, sender);
        let (tls, main_runtime) = (self.tls.clone(), Handle::current());
        let punching = async move {
            loop {
                // Send errors are ignored, because more packets follow.
                let _ = socket.send_to(&rand::random::<[u8; 64]>(), to);
                sleep(Duration::from_millis(rand::random_range(10..=200))).await;
            }
        };
        Ok(async move {
            let incoming = tokio::select! {
                incoming = receiver => incoming.map_err(io::Error::other)?,
                never = punching => never,
            };
            accept(incoming, &tls, main_runtime).await
        }
        .boxed())
    }

    /// Converts a listener event for the swarm. Returns `None` if it was handled here.
    fn on_listener_event(
        &mut self,
        event: listener::QuicListenerEvent,
    ) -> Option<TransportEvent<BoxFuture<'static, QuicConnectResult>, io::Error>> {
        let TransportEvent::Incoming { upgrade: mut incoming, listener_id, local_addr, send_back_addr } = event else {
            // Only `Incoming` has an upgrade, so the closure never runs.
            return Some(event.map_upgrade(|_| std::future::pending().boxed()));
        };
        if let Some(waiter) = self.hole_punches.remove(&incoming.remote_address()) {
            match waiter.send(incoming) {
                Ok(()) => return None,
                Err(late) => incoming = late,
            }
        }
        if Arc::strong_count(&self.pending_handshakes) > RETRY_THRESHOLD && !incoming.remote_address_validated() {
            // A retry is always possible for an unvalidated address.
            let _ = incoming.retry();
            return None;
        }
        let (tls, main_runtime, pending_guard) =
            (self.tls.clone(), Handle::current(), Arc::clone(&self.pending_handshakes));
        let upgrade = async move {
            let connected = accept(incoming, &tls, main_runtime).await;
            drop(pending_guard);
            connected
        };
        Some(TransportEvent::Incoming { upgrade: upgrade.boxed(), listener_id, local_addr, send_back_addr })
    }
}

async fn accept(incoming: Incoming, tls: &Tls, main_runtime: Handle) -> QuicConnectResult {
    let connecting = tasks::on_main_runtime(main_runtime, || incoming.accept()).await?;
    finish_handshake(connecting?, tls).await
}

async fn finish_handshake(connecting: Connecting, tls: &Tls) -> QuicConnectResult {
    let connection = connecting.await?;
    let certificates = connection.peer_identity().and_then(|certificates| certificates.downcast::<Vec<_>>().ok());
    Ok((tls.peer(certificates.as_deref().map(Vec::as_slice))?, QuicConnection::new(connection)))
}

impl Transport for QuicTransport {
    type Output = (PeerId, QuicConnection);
    type Error = io::Error;
    type ListenerUpgrade = BoxFuture<'static, QuicConnectResult>;
    type Dial = BoxFuture<'static, QuicConnectResult>;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        let at = socket_address(&address).ok_or(TransportError::MultiaddrNotSupported(address))?;
        let mut begin = || {
            let socket = UdpSocket::from(listen::bind(at, Type::DGRAM)?);
            let endpoint = self.open(socket.try_clone()?, Some(self.server.clone()))?;
            let at = endpoint.local_addr()?;
            let (events, abort) = listener::listen(id, endpoint.clone(), at)?;
            self.events.push(events);
            self.listeners.push(QuicListener { id, address: at, endpoint, socket, abort });
            // Later dials use the new listener's socket.
            self.dial_endpoints[usize::from(at.is_ipv6())] = None;
            Ok(())
        };
        begin().map_err(TransportError::Other)?;
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
        Ok(())
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        let Some(index) = self.listeners.iter().position(|listening| listening.id == id) else { return false };
        let QuicListener { endpoint, abort, .. } = self.listeners.swap_remove(index);
        // Existing connections continue, and the port is released when the last closes.
        endpoint.set_server_config(None);
        abort.abort();
        true
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        let to = socket_address(&address).filter(|to| to.port() != 0 && !to.ip().is_unspecified());
        let to = to.ok_or(TransportError::MultiaddrNotSupported(address))?;
        if socket::unavailable().is_some() {
            return Err(TransportError::Other(io::Error::other("QUIC is not available on this system")));
        }
        if options.role.is_listener() {
            return self.hole_punch(to).map_err(TransportError::Other);
        }
        let endpoint = self.endpoint_for(to).map_err(TransportError::Other)?;
        let (client, tls) = (self.client.clone(), self.tls.clone());
        Ok(async move {
            let connecting = endpoint.connect_with(client, to, NO_SERVER_NAME).map_err(io::Error::other)?;
            finish_handshake(connecting, &tls).await
        }
        .boxed())
    }

    fn poll(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        while let Poll::Ready(Some(event)) = self.events.poll_next_unpin(context) {
            if let Some(event) = self.on_listener_event(event) {
                return Poll::Ready(event);
            }
        }
        self.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

/// Parses a QUIC multiaddr, with or without a trailing peer id.
fn socket_address(address: &Multiaddr) -> Option<SocketAddr> {
    let bare = address::without_peer(address);
    let mut parts = bare.iter().skip(1);
    match (address::ip(&bare)?, parts.next()?, parts.next()?, parts.next()) {
        (ip, Protocol::Udp(port), Protocol::QuicV1, None) => Some(SocketAddr::new(ip, port)),
        _ => None,
    }
}

/// Key for stateless reset tokens (RFC 9000, 10.3).
struct StatelessResetKey([u8; blake3::KEY_LEN]);

impl HmacKey for StatelessResetKey {
    fn sign(&self, message: &[u8], signature: &mut [u8]) {
        signature.copy_from_slice(blake3::keyed_hash(&self.0, message).as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, message: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        // The comparison is constant-time.
        if blake3::keyed_hash(&self.0, message) == *signature { Ok(()) } else { Err(CryptoError) }
    }
}
