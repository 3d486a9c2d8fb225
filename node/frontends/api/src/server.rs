//! HTTP server with graceful shutdown, used by the local API and the TCP listeners.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use axum::{Router, body::Body, middleware};
use futures::future::BoxFuture;
use hyper::{
    Request,
    body::Incoming,
    server::conn::http1,
    service::{Service as _, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use p2p_node_platform::local_socket::{AcceptedStream, LocalUser};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{request_tracing, routes, socket::ApiSocket};
use crate::{commands::CommandHandler, http::body::paced, wire::OPTIONS_HEADER};

/// Maximum concurrent connections. An estimate that suits scripts which run many commands in parallel.
const MAX_CONNECTIONS: usize = 256;
/// Maximum headers per request. The command line sends six, a browser behind proxies several dozen.
const MAX_HEADERS: usize = 100;
/// Read buffer per connection. It fits a [`OPTIONS_HEADER`] with the longest name.
const BUFFER_BYTES: usize = 64 * 1024;
/// Timeout for receiving a request's headers, and for a handshake.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed `accept`, which usually means that file descriptors ran out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The two stages of a server's shutdown.
#[derive(Clone, Debug, Default)]
pub struct ServerShutdown {
    /// Rejects new commands and ends endless ones (`watch`). Other commands continue.
    pub stopping: CancellationToken,
    /// Cancels all commands.
    pub cancelled: CancellationToken,
}

impl ServerShutdown {
    /// Returns signals that stop with `self` but cancel separately, so that each listener has its own grace period.
    #[must_use]
    pub fn for_one_listener(&self) -> Self {
        Self { stopping: self.stopping.child_token(), cancelled: CancellationToken::new() }
    }
}

/// The privilege level of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// The user that runs the node, or a TCP client on this machine, which still needs the token.
    Owner,
    /// Another local user who is admitted through a group, or a client on another machine. These callers may not make
    /// the node access files by path.
    Other,
}

/// The origin of a connection. Each request carries its parts as extensions.
#[derive(Clone, Copy, Debug)]
pub struct HttpClient {
    /// What the client may do.
    pub caller: Caller,
    /// The client's address, if it has connected over TCP.
    pub ip: Option<ClientIp>,
}

/// The IP address from which a request has come.
#[derive(Clone, Copy, Debug)]
pub struct ClientIp(pub IpAddr);

/// Marks a request that has come over TLS.
#[derive(Clone, Copy, Debug)]
pub struct OverTls;

/// A byte stream that HTTP can be served over.
pub trait HttpStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> HttpStream for S {}

/// A connection that is ready for its first request.
#[allow(missing_docs)] // The names document the variants.
pub enum OpenedConnection<S> {
    Plain(S),
    Tls(Box<dyn HttpStream>),
}

/// A source of connections.
pub trait HttpListener: Send {
    /// An accepted connection.
    type Stream: HttpStream;
    /// Whether clients of this listener may stream a request body from a pipe, as `add -` does. Such a body may pause
    /// indefinitely, so it has no minimum rate.
    const CARRIES_PIPES: bool = false;

    /// Accepts the next connection. Cancel-safe.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, HttpClient)>> + Send;

    /// Performs the listener's handshake, if it has one. This runs in the connection's own task, so a silent client
    /// cannot block other connections.
    fn open(&self, stream: Self::Stream) -> BoxFuture<'static, io::Result<OpenedConnection<Self::Stream>>> {
        Box::pin(async { Ok(OpenedConnection::Plain(stream)) })
    }
}

impl HttpListener for ApiSocket {
    type Stream = AcceptedStream;
    const CARRIES_PIPES: bool = true;

    async fn accept(&self) -> io::Result<(Self::Stream, HttpClient)> {
        let (stream, user) = self.accept().await?;
        let caller = if user == LocalUser::Owner { Caller::Owner } else { Caller::Other };
        Ok((stream, HttpClient { caller, ip: None }))
    }
}

/// Serves the commands of `node` and `more` routes on `socket`; see [`accept_loop`].
pub async fn serve<N: CommandHandler>(socket: ApiSocket, node: N, more: Router, stop: ServerShutdown, grace: Duration) {
    // The command router is merged last so that it handles unknown paths, because only its responses have the version
    // header.
    let router = more.merge(routes::router(node, stop.clone()));
    accept_loop(socket, router, stop, grace).await;
}

/// Serves connections until `stop.stopping`. Requests in flight then have `grace` to finish; the rest are cancelled and
/// report that to their clients. The listener is closed on return.
pub async fn accept_loop<L: HttpListener>(listener: L, router: Router, stop: ServerShutdown, grace: Duration) {
    let router = router.layer(middleware::from_fn(request_tracing::trace_request));
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.stopping.cancelled() => break,
            Some(_ended) = connections.join_next() => continue,
            // The semaphore is never closed, so acquiring cannot fail.
            accepted = async { (permits.clone().acquire_owned().await.ok(), listener.accept().await) } => accepted,
        };
        match accepted {
            (permit, Ok((stream, client))) => {
                let (router, stopping) = (router.clone(), stop.stopping.clone());
                let opening = timeout(HEAD_TIMEOUT, listener.open(stream));
                connections.spawn(async move {
                    let _held_until_the_end = permit;
                    match stopping.run_until_cancelled(opening).await {
                        Some(Ok(Ok(OpenedConnection::Plain(stream)))) => {
                            serve_connection(stream, client, None, L::CARRIES_PIPES, router, stopping).await;
                        }
                        Some(Ok(Ok(OpenedConnection::Tls(stream)))) => {
                            serve_connection(stream, client, Some(OverTls), L::CARRIES_PIPES, router, stopping).await;
                        }
                        Some(Ok(Err(error))) => tracing::debug!(%error, "a handshake failed"),
                        Some(Err(_)) | None => {}
                    }
                });
            }
            (_, Err(error)) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    drop(listener);
    drain(&mut connections, grace).await;
    stop.cancelled.cancel();
    // Cancelled commands need a moment to notify their clients.
    drain(&mut connections, Duration::from_secs(1)).await;
}

async fn drain(connections: &mut JoinSet<()>, within: Duration) {
    let deadline = Instant::now() + within;
    while let Ok(Some(_ended)) = timeout_at(deadline, connections.join_next()).await {}
}

async fn serve_connection(
    stream: impl HttpStream,
    client: HttpClient,
    tls: Option<OverTls>,
    carries_pipes: bool,
    router: Router,
    stopping: CancellationToken,
) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(client.caller);
        if let Some(ip) = client.ip {
            request.extensions_mut().insert(ip);
        }
        if let Some(tls) = tls {
            request.extensions_mut().insert(tls);
        }
        let is_pipe = carries_pipes && request.headers().contains_key(OPTIONS_HEADER);
        let request = request.map(Body::new);
        router.call(if is_pipe { request } else { paced(request) })
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_headers(MAX_HEADERS)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut connection = std::pin::pin!(connection);
    let outcome = tokio::select! {
        outcome = connection.as_mut() => outcome,
        () = stopping.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = outcome {
        // The client disconnected, which has already cancelled its command.
        tracing::debug!(%error, "a local connection ended early");
    }
}

#[cfg(test)]
mod tests {
    use axum::{http::StatusCode, routing::post};
    use futures::TryStreamExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Sends `count` pieces of `bytes` bytes, each after `pause` seconds. Returns the number of pieces that the server
    /// accepted, and the response status.
    async fn send(path: &str, carries_pipes: bool, count: usize, bytes: usize, pause: u64) -> (usize, String) {
        let read = |delay: u64| {
            post(async move |body: Body| {
                let mut pieces = body.into_data_stream();
                while pieces.try_next().await.map_err(|_| StatusCode::BAD_REQUEST)?.is_some() {
                    tokio::time::sleep(Duration::from_secs(delay)).await;
                }
                Ok::<_, StatusCode>(())
            })
        };
        let router = Router::new().route("/read", read(0)).route("/busy", read(100));
        let (mut client, stream) = tokio::io::duplex(4096);
        let owner = HttpClient { caller: Caller::Owner, ip: None };
        let serving = serve_connection(stream, owner, None, carries_pipes, router, CancellationToken::new());
        let sending = async move {
            let headers = format!("{OPTIONS_HEADER}: 0\r\nConnection: close\r\nContent-Length: {}", count * bytes);
            client.write_all(format!("POST {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await.expect("write");
            let mut taken = 0;
            while taken < count {
                tokio::time::sleep(Duration::from_secs(pause)).await;
                let Ok(()) = client.write_all(&vec![0; bytes]).await else { break };
                taken += 1;
            }
            let mut answer = String::new();
            client.read_to_string(&mut answer).await.expect("read");
            (taken, answer.split(' ').nth(1).unwrap_or_default().to_owned())
        };
        tokio::join!(serving, sending).1
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_may_be_slow_but_may_not_drip() {
        assert_eq!(send("/read", false, 1000, 1, 7).await, (8, "400".into()), "dripping");
        assert_eq!(send("/read", false, 2, 1 << 20, 61).await, (0, "400".into()), "silent");
        assert_eq!(send("/read", false, 100, 64 << 10, 50).await, (100, "200".into()), "a slow link");
        assert_eq!(send("/busy", false, 10, 8192, 0).await, (10, "200".into()), "a slow disk");
        assert_eq!(send("/read", true, 10, 1, 3600).await, (10, "200".into()), "a pipe");
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_body_is_discarded_for_a_while() {
        assert_eq!(send("/nowhere", false, 20, 1 << 20, 1).await, (20, "404".into()));
        assert_eq!(send("/nowhere", false, 1000, 1, 7).await, (4, "404".into()));
    }
}
