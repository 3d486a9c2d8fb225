//! The commands over HTTP, with the JSON that the command line prints. All accept `POST` with a JSON body; read-only
//! commands also accept `GET` with query parameters.
//!
//! An error before the first item sets the HTTP status. A later error is sent as the last line and aborts the response,
//! so that clients cannot mistake it for complete.

use std::io;

use axum::{
    Json, Router,
    body::{Body, Bytes},
    extract::{DefaultBodyLimit, FromRequest as _, Query, Request, State},
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::{get, post},
};
use futures::{StreamExt as _, stream};
use serde::Serialize;
use tokio::sync::{mpsc, watch};

use crate::{
    error::{Error, Kind},
    front::{
        api::{
            encoding::ResponseItem,
            routes::{ApiState, MAX_REQUEST_BYTES, start_command},
        },
        commands::{self, ApiCommand, CommandContext, CommandRegistry, ResponseStream},
    },
    node::Node,
    service::progress::JobProgress,
};

/// Response pieces buffered for a slow client before the command is blocked.
const QUEUE_CAPACITY: usize = 4;

struct HttpRoutes(Router<ApiState<Node>>);

impl CommandRegistry for HttpRoutes {
    fn register<V: ApiCommand>(&mut self) {
        if V::USES_PATHS || V::SENDS_CONTENT || V::LOCAL_ONLY {
            return;
        }
        let path = ["/api/v1/", V::PATH].concat();
        let methods =
            if V::READ_ONLY { post(handle_post::<V>).merge(get(handle_get::<V>)) } else { post(handle_post::<V>) };
        self.0 = std::mem::take(&mut self.0).route(&path, methods);
    }
}

pub(super) fn routes(api: ApiState<Node>) -> Router {
    let mut routes = HttpRoutes(Router::new());
    commands::register_all(&mut routes);
    routes.0.layer(DefaultBodyLimit::max(MAX_REQUEST_BYTES)).with_state(api)
}

async fn handle_get<V: ApiCommand>(State(api): State<ApiState<Node>>, request: Request) -> Response {
    match Query::<V>::try_from_uri(request.uri()) {
        Ok(Query(command)) => run_command(api, command).await,
        Err(rejection) => error_response(&Error::usage(rejection.body_text())),
    }
}

async fn handle_post<V: ApiCommand>(State(api): State<ApiState<Node>>, request: Request) -> Response {
    // The JSON content type is required, which a cross-site form cannot send.
    match Json::<V>::from_request(request, &()).await {
        Ok(Json(command)) => run_command(api, command).await,
        Err(rejection) => error_response(&Error::usage(rejection.body_text())),
    }
}

async fn run_command<V: ApiCommand>(api: ApiState<Node>, command: V) -> Response {
    let progress = watch::channel(JobProgress::default()).0;
    let items = start_command(&api, command, CommandContext { progress, content: None });
    stream_response(&api, items, V::UNTIL_STOPPED).await
}

/// Streams `items` as a response. Unless `endless` is set, waits for the first item to choose the status.
pub(super) async fn stream_response<T: ResponseItem>(
    api: &ApiState<Node>,
    mut items: ResponseStream<T>,
    endless: bool,
) -> Response {
    let first = if endless { None } else { items.next().await };
    if let Some(Err(error)) = &first {
        return error_response(error);
    }
    let (pieces, mut receiver) = mpsc::channel(QUEUE_CAPACITY);
    let (cancelled, items) = (api.stop.cancelled.clone(), stream::iter(first).chain(items));
    // A separate task keeps a stalled client from blocking shared resources.
    drop(api.tasks().task(async move {
        tokio::select! {
            () = pump(items.boxed(), &pieces) => {}
            () = pieces.closed() => {}
            () = cancelled.cancelled() => {}
        }
    }));
    let body = stream::poll_fn(move |context| receiver.poll_recv(context));
    ([(header::CONTENT_TYPE, T::CONTENT_TYPE)], Body::from_stream(body)).into_response()
}

async fn pump<T: ResponseItem>(mut items: ResponseStream<T>, pieces: &mpsc::Sender<io::Result<Bytes>>) {
    while let Some(item) = items.next().await {
        let (piece, last) = match item.map(T::encode_plain) {
            Ok(Ok(piece)) => (piece, false),
            Ok(Err(why)) => (error_line(&Error::failed(format!("The answer cannot be written: {why}"))), true),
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
}

fn error_line(error: &Error) -> Bytes {
    let mut line = serde_json::to_vec(&HttpErrorBody { error }).unwrap_or_default();
    line.push(b'\n');
    line.into()
}

/// Converts an error to a JSON response with the matching status.
pub(super) fn error_response(error: &Error) -> Response {
    let status = match error.kind {
        Kind::Usage => StatusCode::BAD_REQUEST,
        Kind::NotFound => StatusCode::NOT_FOUND,
        Kind::Refused => StatusCode::FORBIDDEN,
        Kind::NoDaemon => StatusCode::SERVICE_UNAVAILABLE,
        Kind::Failed | Kind::UnderReplicated | Kind::Incomplete => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, [(header::CONTENT_TYPE, "application/json")], error_line(error)).into_response()
}
