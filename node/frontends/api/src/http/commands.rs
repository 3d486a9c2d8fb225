//! Serves the commands over HTTP, with the same JSON that the command line prints. All commands accept `POST` with a
//! JSON body; read-only commands also accept `GET` with query parameters.
//!
//! An error before the first item sets the HTTP status. A later error is sent as the last line and aborts the response,
//! so that clients cannot mistake it for complete.

use std::io;

use axum::{
    Json, Router,
    body::{Body, Bytes},
    extract::{DefaultBodyLimit, FromRequest as _, Query, Request, State},
    http::{Method, StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::post,
};
use futures::{Stream, StreamExt as _, future::ready, stream};
use p2p_node_daemon::{
    error::{Error, FollowUp, Kind},
    node::LocalNode,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::sync::mpsc;

use crate::{
    commands,
    commands::{
        ApiCommand, CommandContext, CommandRegistry, ResponseStream,
        ls::{LsInsideRequest, LsRequest},
    },
    encoding::ResponseItem,
    http::files::OwnerRights,
    routes::{ApiState, MAX_REQUEST_BYTES, start_command},
};

/// Response pieces buffered for a slow client before the command is blocked.
const QUEUE_CAPACITY: usize = 4;

struct HttpRoutes(Router<ApiState<LocalNode>>);

impl CommandRegistry for HttpRoutes {
    fn register<V: ApiCommand>(&mut self) {
        if V::USES_PATHS || V::SENDS_CONTENT || V::LOCAL_ONLY {
            return;
        }
        let path = ["/api/v1/", V::PATH].concat();
        let methods = match V::PATH {
            LsRequest::PATH => post(list).get(list),
            _ if V::READ_ONLY => post(handle::<V>).get(handle::<V>),
            _ => post(handle::<V>),
        };
        self.0 = std::mem::take(&mut self.0).route(&path, methods);
    }
}

/// Returns a route for each command that browsers may send.
pub fn routes(api: ApiState<LocalNode>) -> Router {
    let mut routes = HttpRoutes(Router::new());
    commands::register_all(&mut routes);
    routes.0.with_state(api)
}

async fn handle<V: ApiCommand>(State(api): State<ApiState<LocalNode>>, request: Request) -> Response {
    match read_command::<V>(request).await {
        Ok(command) => run_command(api, command).await,
        Err(why) => error_response(&why),
    }
}

async fn list(State(api): State<ApiState<LocalNode>>, request: Request) -> Response {
    match read_ls(request).await {
        Ok(Some(inside)) => run_command(api, inside).await,
        Ok(None) => run_command(api, LsRequest {}).await,
        Err(why) => error_response(&why),
    }
}

#[derive(Deserialize)]
struct LsArguments {
    reference: Option<String>,
    #[serde(default)]
    fresh: bool,
}

/// Parses an `ls` request. Returns an `ls-inside` request if it has a reference, as on the command line, and `None`
/// otherwise.
///
/// # Errors
/// Fails if the request is malformed.
pub async fn read_ls(request: Request) -> Result<Option<LsInsideRequest>, Error> {
    let LsArguments { reference, fresh } = read_arguments::<LsRequest, _>(request).await?;
    Ok(reference.filter(|reference| !reference.is_empty()).map(|reference| LsInsideRequest { reference, fresh }))
}

/// Parses a command from the body of a `POST` or, if the command is read-only, from the query of a `GET`.
///
/// # Errors
/// Fails if the request is malformed, or if the command needs the owner's token and the request does not have it.
pub async fn read_command<V: ApiCommand>(request: Request) -> Result<V, Error> {
    let is_owner = request.extensions().get::<OwnerRights>().is_some();
    let command = read_arguments::<V, V>(request).await?;
    if command.needs_owner() && !is_owner { Err(owner_only()) } else { Ok(command) }
}

async fn read_arguments<V: ApiCommand, T: DeserializeOwned>(mut request: Request) -> Result<T, Error> {
    Ok(match *request.method() {
        Method::POST => {
            DefaultBodyLimit::max(MAX_REQUEST_BYTES).apply(&mut request);
            // The JSON content type is required, which a cross-site form cannot send.
            Json::from_request(request, &()).await.map_err(|why| Error::usage(why.body_text()))?.0
        }
        Method::GET | Method::HEAD if V::READ_ONLY => {
            Query::try_from_uri(request.uri()).map_err(|why| Error::usage(why.body_text()))?.0
        }
        _ => return Err(Error::usage("This command needs a POST")),
    })
}

/// Returns the error for a request that needs the owner's token but was sent with a device's login.
pub fn owner_only() -> Error {
    Error::refused("A phone's login cannot manage machines or other logins, or delete files permanently")
        .hint("use the link from `p2p-node web`")
}

/// Runs a command and streams its results as the response.
pub async fn run_command<V: ApiCommand>(api: ApiState<LocalNode>, command: V) -> Response {
    let items = start_command(&api, command, CommandContext::default());
    stream_response(&api, items, V::UNTIL_STOPPED).await
}

/// Streams `items` as a response. Unless `endless` is set, waits for the first item to choose the status.
pub async fn stream_response<T: ResponseItem>(
    api: &ApiState<LocalNode>,
    mut items: ResponseStream<T>,
    endless: bool,
) -> Response {
    let first = if endless { None } else { items.next().await };
    if let Some(Err(error)) = &first {
        return error_response(error);
    }
    let (pieces, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let (cancelled, items) = (api.stop.cancelled.clone(), stream::iter(first).chain(items));
    // A separate task keeps a stalled client from blocking shared resources.
    let producer = api.node.tasks().task(async move {
        tokio::select! {
            () = pump(items.boxed(), &pieces) => true,
            () = pieces.closed() => false,
            () = cancelled.cancelled() => false,
        }
    });
    let body = response_body(receiver, async move { endless || matches!(producer.await, Ok(Some(true))) });
    ([(header::CONTENT_TYPE, T::CONTENT_TYPE)], Body::from_stream(body)).into_response()
}

/// Yields the pieces, then an error unless `complete`. A body that ends without an error looks whole to the client.
fn response_body(
    mut pieces: mpsc::Receiver<io::Result<Bytes>>,
    complete: impl Future<Output = bool>,
) -> impl Stream<Item = io::Result<Bytes>> {
    let end = stream::once(complete)
        .filter_map(|complete| ready((!complete).then(|| Err(io::Error::other("the node is stopping")))));
    stream::poll_fn(move |context| pieces.poll_recv(context)).chain(end).then(async |piece| {
        // hyper discards its write buffer when a body fails, and flushes it only while the body is pending. Without
        // this pause, the client may miss the status and the line that explains the error.
        if piece.is_err() {
            tokio::task::yield_now().await;
        }
        piece
    })
}

async fn pump<T: ResponseItem>(mut items: ResponseStream<T>, pieces: &mpsc::Sender<io::Result<Bytes>>) {
    while let Some(item) = items.next().await {
        let (piece, last) = match item.map(T::encode_plain) {
            Ok(Ok(piece)) => (piece, false),
            Ok(Err(why)) => (error_line(&Error::failed(format!("The response cannot be written: {why}"))), true),
            Err(error) => (error_line(&error), true),
        };
        // Error text is never appended to binary content.
        let sent = last && T::CONTENT_TYPE != "application/x-ndjson" || pieces.send(Ok(piece)).await.is_ok();
        if last && sent {
            let _ = pieces.send(Err(io::Error::other("the answer failed"))).await;
        }
        if last || !sent {
            return;
        }
    }
}

#[derive(Serialize)]
struct HttpErrorBody<'a> {
    error: &'a Error,
    #[serde(skip_serializing_if = "Option::is_none")]
    follow_up: Option<FollowUp>,
}

fn error_line(error: &Error) -> Bytes {
    let mut line = serde_json::to_vec(&HttpErrorBody { error, follow_up: FollowUp::of(error) }).unwrap_or_default();
    line.push(b'\n');
    line.into()
}

/// Converts an error to a JSON response with the matching status.
pub fn error_response(error: &Error) -> Response {
    let status = match error.kind {
        Kind::Usage => StatusCode::BAD_REQUEST,
        Kind::NotFound => StatusCode::NOT_FOUND,
        Kind::Refused => StatusCode::FORBIDDEN,
        Kind::NoDaemon => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, [(header::CONTENT_TYPE, "application/json")], error_line(error)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn body_pauses_before_an_error() {
        let (pieces, receiver) = mpsc::channel(1);
        pieces.send(Err(io::Error::other("a chunk is lost"))).await.expect("the receiver is open");
        let mut body = response_body(receiver, ready(true)).boxed();
        assert!(futures::poll!(body.next()).is_pending());
        assert!(body.next().await.is_some_and(|piece| piece.is_err()));
    }

    #[tokio::test]
    async fn body_cut_short_by_a_stop_ends_with_an_error() {
        for (complete, expected) in [(true, &[true][..]), (false, &[true, false])] {
            let (pieces, receiver) = mpsc::channel(1);
            pieces.send(Ok(Bytes::from_static(b"half an archive"))).await.expect("the receiver is open");
            drop(pieces);
            let succeeded: Vec<_> = response_body(receiver, ready(complete)).map(|piece| piece.is_ok()).collect().await;
            assert_eq!(succeeded, expected);
        }
    }
}
