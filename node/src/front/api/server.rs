//! Serves HTTP, the local API's above all, until it is told to stop.

use std::{io, sync::Arc, time::Duration};

use axum::{Router, middleware};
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
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{request, routes, socket::Socket};
use crate::front::verbs::Answers;

/// Connections at once: a script that starts a command for each of its files, many at a time, still fits (a guess).
const MAX_CONNECTIONS: usize = 256;
/// Headers of a request: the command line sends six, a browser behind proxies several dozen.
const MAX_HEADERS: usize = 100;
/// Bytes that are read ahead of a connection: a head of [`super::wire::OPTIONS_HEADER`] with the longest name fits well.
const BUFFER_BYTES: usize = 64 * 1024;
/// How long a client may take to send a request's head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long is waited after the system refused a connection (out of file descriptors, most likely).
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// When the API stops.
#[derive(Clone, Debug, Default)]
pub struct Stop {
    /// No new verbs, and those that run until they are stopped (`watch`) end; others go on.
    pub stopping: CancellationToken,
    /// Every verb is cancelled.
    pub cancelled: CancellationToken,
}

impl Stop {
    /// Stops together with `self`, but for the verbs that are under way: each listener gives its own their time.
    #[must_use]
    pub fn for_one_listener(&self) -> Self {
        Self { stopping: self.stopping.child_token(), cancelled: CancellationToken::new() }
    }
}

/// Who asks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// Whoever runs the node, or has the token that he keeps.
    Owner,
    /// Another user of the machine, who was let in: no path means to him what it means to the node.
    Guest,
}

/// Where connections come from.
pub trait Listener: Send {
    /// One of them.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// The next one. Cancel-safe.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, Caller)>> + Send;
}

impl Listener for Socket {
    type Stream = tokio::net::UnixStream;

    fn accept(&self) -> impl Future<Output = io::Result<(Self::Stream, Caller)>> + Send {
        self.accept()
    }
}

/// Serves what `node` answers on `socket`, as [`accept`] does.
pub async fn serve<N: Answers>(socket: Socket, node: N, stop: Stop, grace: Duration) {
    let router = routes::router(node, stop.clone());
    accept(socket, router, stop, grace).await;
}

/// Serves connections of `listener` until `stop.stopping`; requests that are under way then get `grace` to end, and those
/// that do not are cancelled, and say so to their callers. The listener is gone when this returns.
pub async fn accept<L: Listener>(listener: L, router: Router, stop: Stop, grace: Duration) {
    let router = router.layer(middleware::from_fn(request::followed));
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.stopping.cancelled() => break,
            Some(_ended) = connections.join_next() => continue,
            // The semaphore is never closed, so a permit always comes.
            accepted = async { (permits.clone().acquire_owned().await.ok(), listener.accept().await) } => accepted,
        };
        match accepted {
            (permit, Ok((stream, caller))) => {
                let (router, stopping) = (router.clone(), stop.stopping.clone());
                connections.spawn(async move {
                    let _held_until_the_end = permit;
                    connection(stream, caller, router, stopping).await;
                });
            }
            (_, Err(error)) => {
                tracing::warn!(%error, "a connection was refused");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    drain(&mut connections, grace).await;
    stop.cancelled.cancel();
    // Long enough for the cancelled to tell their callers.
    drain(&mut connections, Duration::from_secs(1)).await;
}

async fn drain(connections: &mut JoinSet<()>, within: Duration) {
    let deadline = Instant::now() + within;
    while let Ok(Some(_ended)) = timeout_at(deadline, connections.join_next()).await {}
}

async fn connection(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    caller: Caller,
    router: Router,
    stopping: CancellationToken,
) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(caller);
        router.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_headers(MAX_HEADERS)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let outcome = tokio::select! {
        outcome = connection.as_mut() => outcome,
        () = stopping.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = outcome {
        // A caller that went away: nothing to do, it cancelled its verb by that.
        tracing::debug!(%error, "a local connection ended early");
    }
}
