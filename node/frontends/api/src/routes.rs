//! Dispatches requests to commands and streams their results as events.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, resume_unwind},
    task::{Context, Poll, Waker},
    time::Duration,
};

use axum::{
    Json, Router,
    body::{Body, Bytes},
    extract::{DefaultBodyLimit, FromRequest as _, Request, State},
    http::StatusCode,
    middleware::map_response,
    response::{IntoResponse as _, Response},
    routing::post,
};
use futures::{
    FutureExt as _, Stream, StreamExt as _, TryFutureExt as _, TryStreamExt as _,
    future::{BoxFuture, ready},
    poll, stream,
};
use itertools::Itertools as _;
use p2p_node_daemon::{
    error::{Error, Kind, Result},
    report,
};
use p2p_node_util::{progress::JobProgress, worker::TaskGroup};
use tokio::{
    sync::{mpsc, watch},
    time::MissedTickBehavior,
};
use tokio_util::{io::StreamReader, task::AbortOnDropHandle};

use super::{
    encoding::ResponseItem,
    server::{Caller, ServerShutdown},
    wire::{self, ApiEvent},
};
use crate::{
    commands,
    commands::{ApiCommand, CommandContext, CommandHandler, CommandRegistry, RequestContent, ResponseStream},
};

/// Maximum size of a JSON request body. The longest is a list of 1 MiB of exclude patterns, with their quotes.
/// It also fits about 30,000 paths that were selected in the dashboard.
pub const MAX_REQUEST_BYTES: usize = 4 << 20;
/// Response pieces buffered for a slow client before the command is blocked.
const QUEUE_CAPACITY: usize = 8;
/// Interval between progress events.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Idle progress ticks before a keep-alive is sent to detect a disconnected client.
const KEEP_ALIVE_TICKS: u32 = 25;
/// How long the connection of a failed `add -` stays open, so that a client still sending can read the error.
const LINGER: Duration = Duration::from_secs(5);

/// A type-erased [`ResponseStream`], so that the runtime's task code is not monomorphised for each command.
type ErasedStream = Box<dyn Any + Send>;

/// State shared by the routes: the command handler and the shutdown signals.
#[derive(Clone)]
pub struct ApiState<N> {
    /// Executes the commands.
    pub node: N,
    /// The server's shutdown signals.
    pub stop: ServerShutdown,
}

/// Registers each command under its path.
struct SocketRoutes<N>(Router<ApiState<N>>);

impl<N: CommandHandler> CommandRegistry for SocketRoutes<N> {
    fn register<V: ApiCommand>(&mut self) {
        let path = wire::socket_path(V::PATH);
        self.0 = std::mem::take(&mut self.0).route(&path, post(serve::<V, N>));
    }
}

/// Builds the router for all commands, handled by `node`.
pub(super) fn router<N: CommandHandler>(node: N, stop: ServerShutdown) -> Router {
    let mut routes = SocketRoutes(Router::new());
    commands::register_all(&mut routes);
    routes
        .0
        .layer(DefaultBodyLimit::max(MAX_REQUEST_BYTES))
        .layer(map_response(|response: Response| ready(([(wire::VERSION_HEADER, wire::VERSION)], response))))
        .with_state(ApiState { node, stop })
}

/// Parses a request and its streamed content, if any. The error is the rejection to send.
async fn parse_request<V: ApiCommand>(request: Request) -> std::result::Result<(V, Option<RequestContent>), Response> {
    if !V::SENDS_CONTENT {
        return match Json::from_request(request, &()).await {
            Ok(Json(command)) => Ok((command, None)),
            Err(rejection) => Err(reject_request(rejection.status(), &rejection.body_text())),
        };
    }
    let options = request.headers().get(wire::OPTIONS_HEADER);
    let Some(Ok(command)) = options.map(|value| serde_json::from_slice(value.as_bytes())) else {
        return Err(reject_request(StatusCode::BAD_REQUEST, "its options are missing or malformed"));
    };
    // A client that dies mid-upload causes a read error here, never a clean end of the body.
    let content = StreamReader::new(request.into_body().into_data_stream().map_err(std::io::Error::other));
    Ok((command, Some(Box::new(content))))
}

async fn serve<V: ApiCommand, N: CommandHandler>(State(api): State<ApiState<N>>, request: Request) -> Response {
    if V::USES_PATHS && request.extensions().get() == Some(&Caller::Other) {
        return reject_request(StatusCode::FORBIDDEN, "only the daemon's own user may access files by path");
    }
    let (command, content) = match parse_request::<V>(request).await {
        Ok(read) => read,
        Err(refusal) => return refusal,
    };
    let (sender, progress) = watch::channel(JobProgress::default());
    let items = start_command(&api, command, CommandContext { progress: sender, content });
    let linger = if V::SENDS_CONTENT { LINGER } else { Duration::ZERO };
    let (pieces, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let mut pumping = pump(items, progress, pieces, api.stop.clone(), linger).boxed();
    // A short, local response completes on the first poll, which saves spawning a task.
    if poll!(&mut pumping).is_pending() {
        drop(api.node.tasks().task(pumping));
    }
    streaming_response(V::Answer::CONTENT_TYPE, receiver)
}

/// Starts a command. Its stream ends when the daemon stops, and a panic fails only this command.
pub fn start_command<V: ApiCommand, N: CommandHandler>(
    api: &ApiState<N>,
    command: V,
    call: CommandContext,
) -> ResponseStream<V::Answer> {
    let answering = api.node.handle_command(command, call).map_ok(|items| Box::new(items) as ErasedStream);
    let work = run_eagerly(api.node.tasks(), answering.boxed())
        .map_ok(|items| *items.downcast::<ResponseStream<V::Answer>>().expect("the command returns its own answers"));
    let items: ResponseStream<V::Answer> = catch_panics(work.try_flatten_stream()).boxed();
    if !V::UNTIL_STOPPED {
        return items;
    }
    let end = stream::once(ready(Err(Error::new(Kind::NoDaemon, "The daemon was stopped"))));
    items.take_until(api.stop.stopping.clone().cancelled_owned()).chain(end).boxed()
}

/// Runs `answering` whether or not the result is polled. A panic in it is resumed in the result.
fn run_eagerly(
    tasks: &TaskGroup,
    answering: BoxFuture<'static, Result<ErasedStream>>,
) -> BoxFuture<'static, Result<ErasedStream>> {
    let mut answering = AssertUnwindSafe(answering).catch_unwind();
    // A command that needs only local data completes on the first poll, which saves spawning a task.
    let work = match answering.poll_unpin(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(done) => ready(Ok(Some(done))).left_future(),
        // The command needs its own task: if its client stopped reading (Ctrl-Z), it would no longer be polled and
        // would block the queues that it shares with other commands.
        Poll::Pending => AbortOnDropHandle::new(tasks.task(answering)).right_future(),
    };
    let work = work.map(|done| match done {
        Ok(Some(Ok(done))) => done,
        Ok(Some(Err(panic))) => resume_unwind(panic),
        Ok(None) | Err(_) => Err(stopped_error()),
    });
    work.boxed()
}

fn reject_request(status: StatusCode, why: &str) -> Response {
    let error = Error::usage(format!("The daemon (version {}) cannot read this request: {why}", wire::VERSION));
    let mut body = Vec::new();
    // Encoding cannot fail, because an error is only text.
    let _encoded = wire::encode(&ApiEvent::<()>::Error(error), &mut body);
    (status, body).into_response()
}

fn stopped_error() -> Error {
    Error::failed("The daemon was stopped before the command finished").hint("start it again and repeat the command")
}

/// Turns a panic in `stream` into an error item.
fn catch_panics<T>(stream: impl Stream<Item = Result<T>>) -> impl Stream<Item = Result<T>> {
    AssertUnwindSafe(stream).catch_unwind().map(|item| {
        item.unwrap_or_else(|_| {
            Err(Error::failed("The daemon failed unexpectedly").hint("this is a bug; see the daemon's log"))
        })
    })
}

fn streaming_response(content_type: &'static str, mut pieces: mpsc::Receiver<Bytes>) -> Response {
    let body = stream::poll_fn(move |context| pieces.poll_recv(context)).map(Ok::<_, std::convert::Infallible>);
    ([(axum::http::header::CONTENT_TYPE, content_type)], Body::from_stream(body)).into_response()
}

/// Sends items and progress until the last item, an error, shutdown, or the client's disconnection. Returning drops
/// `items`, which cancels the command. After an error the connection stays open for up to `linger`.
async fn pump<T: ResponseItem>(
    items: ResponseStream<T>,
    mut progress: watch::Receiver<JobProgress>,
    pieces: mpsc::Sender<Bytes>,
    stop: ServerShutdown,
    linger: Duration,
) {
    let mut items = items.ready_chunks(T::MAX_BATCH);
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut idle_ticks = 0;
    loop {
        let mut events = Vec::new();
        tokio::select! {
            biased;
            () = pieces.closed() => return,
            () = stop.cancelled.cancelled() => events.push(ApiEvent::Error(stopped_error())),
            next = items.next() => match next {
                None => events.push(ApiEvent::End {}),
                Some(items) => {
                    let items = items.into_iter().take_while_inclusive(Result::is_ok);
                    events.extend(items.map(|item| item.map_or_else(ApiEvent::Error, ApiEvent::Result)));
                }
            },
            _ = ticks.tick() => {
                idle_ticks += 1;
                if progress.has_changed().unwrap_or(false) {
                    events.push(ApiEvent::Progress(report::ProgressReport::of(&progress.borrow_and_update())));
                } else if idle_ticks < KEEP_ALIVE_TICKS {
                    continue;
                }
            }
        }
        idle_ticks = 0;
        let failed = matches!(events.last(), Some(ApiEvent::Error(_)));
        let last = failed || matches!(events.last(), Some(ApiEvent::End {}));
        let out = match T::encode(events) {
            Ok(out) => out,
            Err(error) => {
                tracing::error!(%error, "a response could not be written as JSON");
                return;
            }
        };
        for piece in out {
            if pieces.send(piece).await.is_err() {
                return;
            }
        }
        if failed {
            // A client that is still sending could miss the error if the connection closed now. It disconnects after
            // reading it.
            let _gone = tokio::time::timeout(linger, pieces.closed().map(|()| ())).await;
        }
        if last {
            return;
        }
    }
}
