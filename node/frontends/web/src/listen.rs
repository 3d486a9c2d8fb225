//! TCP listeners for HTTP. Stalled connections time out. With a certificate, the same port speaks HTTPS too.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use p2p_node_api::server::{Caller, ClientIp, HttpClient, HttpListener, OpenedConnection};
use p2p_node_daemon::{
    error::{Error, Result},
    https::HttpsCertificate,
    settings::ListenSetting,
};
use p2p_node_util::boxed;
use tokio::net::{TcpListener, TcpStream};
use tokio_io_timeout::TimeoutStream;
use tokio_rustls::{TlsAcceptor, rustls::ServerConfig};
use tokio_util::sync::CancellationToken;

/// Default port of the dashboard.
const PORT: u16 = 4280;
/// How long a client may go without reading before it is disconnected.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The first byte of a TLS connection: the handshake record type (RFC 8446, 5.1). No HTTP method starts with this byte.
const TLS_HANDSHAKE: u8 = 22;

/// Interval between attempts to bind an unavailable address.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A listener that is bound, or is waiting for its address.
#[derive(Debug)]
pub enum HttpBinding {
    /// The address is bound.
    Bound(BoundHttpListener),
    /// The address does not exist yet or is in use.
    Pending(SocketAddr),
}

impl HttpBinding {
    /// Returns the address if it is bound.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Bound(listening) => Some(listening.address()),
            Self::Pending(_) => None,
        }
    }

    /// Retries until the address is bound. Returns `None` if `stopping` is cancelled first.
    #[boxed]
    pub async fn wait_until_bound(self, stopping: &CancellationToken) -> Option<BoundHttpListener> {
        let address = match self {
            Self::Bound(listening) => return Some(listening),
            Self::Pending(address) => address,
        };
        loop {
            stopping.run_until_cancelled(tokio::time::sleep(RETRY_INTERVAL)).await?;
            if let Ok(listening) = bind(address).await {
                tracing::info!("listening on {address} now");
                return Some(listening);
            }
        }
    }
}

/// A bound TCP listener.
#[derive(Debug)]
pub struct BoundHttpListener {
    listener: TcpListener,
    address: SocketAddr,
    tls: Option<Arc<ServerConfig>>,
}

impl BoundHttpListener {
    pub(crate) fn with_certificate(self, https: Option<&Arc<HttpsCertificate>>) -> Self {
        Self { tls: https.map(|https| https.server_config().into()), ..self }
    }

    /// The local address, with the actual port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Binds the dashboard to the configured address. Without one, binds to the loopback address, trying the previous port,
/// then the default port, then any free port.
///
/// # Errors
/// Fails in the same cases as [`listen_at`].
#[boxed]
pub async fn listen(
    configured: Option<ListenSetting>,
    previous: Option<SocketAddr>,
    interactive: bool,
) -> Result<Option<HttpBinding>> {
    match configured {
        Some(ListenSetting::Off) => return Ok(None),
        Some(ListenSetting::At(address)) => return listen_at(address, "http", interactive).await.map(Some),
        None => {}
    }
    let previous = previous.filter(|previous| previous.ip() == Ipv4Addr::LOCALHOST).map(|previous| previous.port());
    for port in previous.into_iter().chain([PORT, 0]) {
        if let Ok(listening) = bind((Ipv4Addr::LOCALHOST, port).into()).await {
            return Ok(Some(HttpBinding::Bound(listening)));
        }
    }
    // The node can run without a dashboard.
    tracing::warn!("there is no dashboard: cannot listen on this machine's loopback address");
    Ok(None)
}

/// Binds `address`, which was set by `option`. An unavailable address is retried later unless `interactive` is set: a
/// service may start before the address exists, and the store does not need it.
///
/// # Errors
/// An address given interactively is unavailable.
#[boxed]
pub async fn listen_at(address: SocketAddr, option: &str, interactive: bool) -> Result<HttpBinding> {
    match bind(address).await {
        Ok(listening) => Ok(HttpBinding::Bound(listening)),
        Err(why) if interactive => Err(Error::failed(format!("Cannot listen on {address}: {why}"))
            .hint(format!("set --{option} to another address, or use `--{option} off`"))),
        Err(why) => {
            tracing::warn!("cannot listen on {address} ({option}): {why}; retrying until it works");
            Ok(HttpBinding::Pending(address))
        }
    }
}

pub async fn bind(address: SocketAddr) -> io::Result<BoundHttpListener> {
    let listener = TcpListener::bind(address).await?;
    let address = listener.local_addr()?;
    Ok(BoundHttpListener { listener, address, tls: None })
}

impl HttpListener for BoundHttpListener {
    type Stream = Pin<Box<TimeoutStream<TcpStream>>>;

    async fn accept(&self) -> io::Result<(Self::Stream, HttpClient)> {
        let (stream, from) = self.listener.accept().await?;
        // Events are small and should arrive immediately.
        stream.set_nodelay(true)?;
        let mut stream = TimeoutStream::new(stream);
        stream.set_write_timeout(Some(WRITE_TIMEOUT));
        // The guard middleware handles authorisation.
        let caller = if from.ip().to_canonical().is_loopback() { Caller::Owner } else { Caller::Other };
        Ok((Box::pin(stream), HttpClient { caller, ip: Some(ClientIp(from.ip())) }))
    }

    fn open(&self, stream: Self::Stream) -> BoxFuture<'static, io::Result<OpenedConnection<Self::Stream>>> {
        let tls = self.tls.clone();
        Box::pin(async move {
            let Some(tls) = tls else { return Ok(OpenedConnection::Plain(stream)) };
            let mut first = [0];
            TimeoutStream::get_ref(&stream).peek(&mut first).await?;
            if first != [TLS_HANDSHAKE] {
                return Ok(OpenedConnection::Plain(stream));
            }
            Ok(OpenedConnection::Tls(Box::new(TlsAcceptor::from(tls).accept(stream).await?)))
        })
    }
}
