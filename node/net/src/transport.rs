//! Builds the transports: TCP (TLS 1.3 or else Noise, with Yamux) and QUIC, both with DNS; or in-memory channels.
//!
//! Every connection passes [`admission`](super::admission) before the swarm sees it.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::{AsyncRead, AsyncWrite, FutureExt as _, future::BoxFuture, io::BufReader};
use libp2p::{
    Multiaddr, PeerId, Swarm,
    core::{
        ConnectedPoint, Transport,
        muxing::{StreamMuxer, StreamMuxerBox},
        transport::{
            Boxed, DialOpts, ListenerId, MemoryTransport, OrTransport, PortUse, TransportError, TransportEvent,
            timeout::TransportTimeout,
        },
        upgrade::{SelectUpgrade, Version},
    },
    identity::Keypair,
    noise, relay, swarm, tcp,
};
use socket2::{SockRef, TcpKeepalive};

use super::{
    NetConfig, NetError, NetTuning, TransportKind, address,
    admission::{Keyring, admit},
    behaviour::{Behaviour, NEVER},
    coalesce::CoalescingUpgrade,
    dial_limit::DialLimiter,
    handshake_limit::HandshakeLimiter,
    liveness::{ConnectionLink, LinkTable, Liveness},
    muxer::Yamux,
    quic::{self, QuicTransport},
    resolve::ResolvingTransport,
    route::Route,
    system,
    tls::{self, Tls},
};

/// Delay of QUIC dials on a LAN, so that TCP, which is faster there, wins.
const QUIC_LAN_DELAY: Duration = Duration::from_millis(250);
/// Delay of relayed dials, so that a direct connection wins if possible.
const RELAY_DELAY: Duration = Duration::from_millis(500);
/// Delay of TCP hole punching. QUIC succeeds more often, and both sides must choose the same connection. The first TCP
/// dial of a new relay is delayed by the same time.
const TCP_PUNCH_DELAY: Duration = Duration::from_millis(1500);

/// Read buffer held by each connection. Without it, TLS makes a system call per record.
const READ_BUFFER_BYTES: usize = 128 * 1024;

/// TCP keep-alive: idle time, then number and interval of probes. It detects a dead machine within a minute, with empty
/// packets that wake no process.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(40);
const KEEPALIVE_PROBES: (u32, Duration) = (3, Duration::from_secs(5));
/// Once this many connections are open, new connections use `LONG_KEEPALIVE_IDLE`, because keep-alive probes are most
/// of the idle traffic among a hundred machines. A dead peer with an outstanding reply is still detected within 18 s.
const CLOSELY_PROBED_PEERS: usize = 16;
const LONG_KEEPALIVE_IDLE: Duration = Duration::from_secs(120);

/// A transport whose connections have passed admission.
pub type AdmittedTransport = Boxed<(PeerId, StreamMuxerBox)>;

/// A connection to a member, on its way to the swarm.
pub(super) struct AdmittedConnection {
    peer: PeerId,
    muxer: StreamMuxerBox,
    link: ConnectionLink,
}

/// Builds a swarm without listeners. `relayed` is the relay client's transport.
pub(super) fn build_swarm(
    config: &NetConfig,
    behaviour: Behaviour,
    relayed: relay::client::Transport,
    tuning: &NetTuning,
    links: &LinkTable,
    limiter: &DialLimiter,
) -> Result<Swarm<Behaviour>, NetError> {
    let direct = build_transport(&config.keypair, &config.keyring, config.transport, tuning, links, limiter)?;
    let admission = AdmissionLayer::new(&config.keypair, &config.keyring);
    let relayed = for_swarm(admission.secure(relayed, |_, _| RELAY_DELAY)?, tuning, links);
    let transport = OrTransport::new(relayed, direct).map(|either, _| either.into_inner()).boxed();
    // Idle mesh connections stay open; the driver detects dead connections.
    let settings = swarm::Config::with_tokio_executor().with_idle_connection_timeout(NEVER);
    Ok(Swarm::new(transport, behaviour, config.keypair.public().to_peer_id(), settings))
}

/// Builds the direct transports for `keypair` in the network of `keyring`. They record their connections in `links`,
/// and `limiter` limits dials.
///
/// # Errors
/// [`NetError::Unreachable`] if the certificate cannot be created.
pub fn build_transport(
    keypair: &Keypair,
    keyring: &Keyring,
    kind: TransportKind,
    tuning: &NetTuning,
    links: &LinkTable,
    limiter: &DialLimiter,
) -> Result<AdmittedTransport, NetError> {
    let admission = AdmissionLayer::new(keypair, keyring);
    let transport = match kind {
        TransportKind::Real => {
            tracing::debug!("preferred cipher on this processor: {}", tls::preferred_cipher());
            if let Some(error) = quic::socket::unavailable() {
                tracing::warn!("QUIC is not available on this system: {error}; using TCP");
            }
            let tcp = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true));
            let links = links.clone();
            let tcp = tcp.map(move |socket, _| with_keepalive(socket, links.connection_count()));
            let tcp = admission.secure(tcp, tcp_delay)?;
            let quic = QuicTransport::new(keypair, tuning.bandwidth.download_rate()).map_err(setup_error)?;
            let quic = quic.map(|(peer, connection), _| {
                let liveness = Liveness::default();
                (peer, liveness.clone().track_streams(connection), liveness)
            });
            let quic = admission.wrap(quic, quic_delay);
            let bandwidth = tuning.bandwidth.clone();
            let paced = OrTransport::new(tcp, quic).map(move |either, _| {
                let AdmittedConnection { peer, muxer, link } = either.into_inner();
                AdmittedConnection { peer, muxer: bandwidth.wrap(muxer, link.route), link }
            });
            ResolvingTransport::new(paced.boxed(), limiter.clone()).boxed()
        }
        TransportKind::Memory => admission.secure(MemoryTransport::new(), |_, _| Duration::ZERO)?,
    };
    Ok(for_swarm(transport, tuning, links))
}

/// Adds the handshake timeout, and records each connection in `links` under the address that the swarm will report.
fn for_swarm(transport: Boxed<AdmittedConnection>, tuning: &NetTuning, links: &LinkTable) -> AdmittedTransport {
    let links = links.clone();
    let recorded = TransportTimeout::new(transport, tuning.handshake_timeout).map(move |connection, endpoint| {
        links.insert(connection.peer, &endpoint, connection.link);
        (connection.peer, connection.muxer)
    });
    recorded.boxed()
}

/// Enables TCP keep-alive.
fn with_keepalive(socket: tcp::tokio::TcpStream, connections: usize) -> tcp::tokio::TcpStream {
    let idle = if connections < CLOSELY_PROBED_PEERS { KEEPALIVE_IDLE } else { LONG_KEEPALIVE_IDLE };
    let (probes, interval) = KEEPALIVE_PROBES;
    let keepalive = TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(probes);
    let enabled = SockRef::from(&socket.0).set_tcp_keepalive(&keepalive);
    // No probes are sent while data is unacknowledged, and Linux would retransmit that data for a quarter of an hour.
    let enabled = enabled.and_then(|()| system::limit_retransmission(&socket.0, idle + interval * probes));
    if let Err(error) = enabled {
        // Without keep-alive, the driver still detects a dead peer by pinging it after ten minutes of silence.
        tracing::debug!(%error, "cannot enable TCP keep-alive");
    }
    socket
}

/// Adds admission, the dial delay and the handshake limit to transports.
struct AdmissionLayer {
    keypair: Keypair,
    keyring: Keyring,
    limiter: Arc<HandshakeLimiter>,
}

impl AdmissionLayer {
    fn new(keypair: &Keypair, keyring: &Keyring) -> Self {
        Self { keypair: keypair.clone(), keyring: keyring.clone(), limiter: Arc::default() }
    }

    /// Wraps `transport` so that it yields only connections to members.
    fn wrap<T, M>(&self, transport: T, delay: DialDelay) -> Boxed<AdmittedConnection>
    where
        T: Transport<Output = (PeerId, M, Liveness), Error: Send + Sync, Dial: Send, ListenerUpgrade: Send>
            + Send
            + Unpin
            + 'static,
        M: StreamMuxer<Substream: Unpin + Send, Error: Send + Sync> + Unpin + Send + 'static,
    {
        let (local, keyring) = (self.keypair.public().to_peer_id(), self.keyring.clone());
        let admitted = async move |(peer, muxer, liveness), endpoint: ConnectedPoint| {
            admit((peer, muxer), endpoint.clone(), local, keyring).await.map(|(peer, muxer)| {
                let link = ConnectionLink { liveness, route: Route::of(&endpoint) };
                AdmittedConnection { peer, muxer: StreamMuxerBox::new(muxer), link }
            })
        };
        let inner = transport.and_then(admitted).boxed();
        ScheduledTransport { inner, delay, limiter: Arc::clone(&self.limiter) }.boxed()
    }

    /// Adds authentication, liveness tracking, multiplexing and admission to a byte-stream transport.
    fn secure<T>(&self, transport: T, delay: DialDelay) -> Result<Boxed<AdmittedConnection>, NetError>
    where
        T: Transport<
                Output: AsyncRead + AsyncWrite + Unpin + Send + 'static,
                Error: Send + Sync,
                Dial: Send,
                ListenerUpgrade: Send,
            > + Send
            + Unpin
            + 'static,
    {
        let transport = transport.map(|socket, _| BufReader::with_capacity(READ_BUFFER_BYTES, socket));
        // The dialler uses the first protocol that the peer supports.
        let upgrade = SelectUpgrade::new(
            Tls::new(&self.keypair).map_err(setup_error)?,
            noise::Config::new(&self.keypair).map_err(setup_error)?,
        );
        let multiplexed = transport.upgrade(Version::V1Lazy).authenticate(CoalescingUpgrade(upgrade)).multiplex(Yamux);
        let tracked = multiplexed.map(|(peer, muxer), _| {
            let liveness = muxer.liveness();
            (peer, muxer, liveness)
        });
        Ok(self.wrap(tracked, delay))
    }
}

fn setup_error(error: impl std::fmt::Display) -> NetError {
    NetError::unreachable("the network", error)
}

/// Delays QUIC dials to LAN addresses in favour of TCP. A QUIC-only peer takes 250 ms longer to connect.
fn quic_delay(address: &Multiaddr, _: &DialOpts) -> Duration {
    if address::is_private(address) { QUIC_LAN_DELAY } else { Duration::ZERO }
}

/// Delays TCP hole punching in favour of QUIC. Only hole punching dials from the listen port.
fn tcp_delay(_: &Multiaddr, options: &DialOpts) -> Duration {
    if options.port_use == PortUse::Reuse { TCP_PUNCH_DELAY } else { Duration::ZERO }
}

/// Computes the delay of a dial.
type DialDelay = fn(&Multiaddr, &DialOpts) -> Duration;

/// Decides when handshakes run. Dials are delayed to favour other transports, because the swarm dials all addresses of
/// a peer at once. Inbound handshakes run through a [`HandshakeLimiter`].
struct ScheduledTransport {
    inner: Boxed<AdmittedConnection>,
    delay: DialDelay,
    limiter: Arc<HandshakeLimiter>,
}

impl Transport for ScheduledTransport {
    type Output = AdmittedConnection;
    type Error = io::Error;
    type ListenerUpgrade = BoxFuture<'static, io::Result<AdmittedConnection>>;
    type Dial = BoxFuture<'static, io::Result<AdmittedConnection>>;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        self.inner.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        let delay = (self.delay)(&address, &options);
        let dial = self.inner.dial(address, options)?;
        if delay.is_zero() {
            return Ok(dial);
        }
        Ok(async move {
            tokio::time::sleep(delay).await;
            dial.await
        }
        .boxed())
    }

    fn poll(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, Self::Error>> {
        Pin::new(&mut self.inner).poll(context).map(|event| {
            event.map_upgrade(|handshake| {
                let limiter = Arc::clone(&self.limiter);
                async move { limiter.run(handshake).await }.boxed()
            })
        })
    }
}
