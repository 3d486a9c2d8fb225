//! The verbs of the command line by HTTP, with the JSON that it prints: `GET` those that only read, with their arguments in
//! the query, and `POST` all, with a JSON body.
//!
//! What fails before it begins has a status of its own; later, an error is the last line, and the answer is cut off, so that
//! no client takes a part for the whole.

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
            answer::Answer,
            routes::{Api, MAX_REQUEST_BYTES, begin},
        },
        verbs::{self, Call, Items, Table, Verb},
    },
    node::Node,
    service::progress::Progress,
};

/// Pieces that wait for a slow client; what makes them waits with them.
const PIECES: usize = 4;

struct Routes(Router<Api<Node>>);

impl Table for Routes {
    fn verb<V: Verb>(&mut self) {
        if V::USES_PATHS || V::SENDS_CONTENT || V::LOCAL_ONLY {
            return;
        }
        let path = ["/api/v1/", V::PATH].concat();
        let methods = if V::ONLY_READS { post(posted::<V>).merge(get(got::<V>)) } else { post(posted::<V>) };
        self.0 = std::mem::take(&mut self.0).route(&path, methods);
    }
}

pub(super) fn routes(api: Api<Node>) -> Router {
    let mut routes = Routes(Router::new());
    verbs::table(&mut routes);
    routes.0.layer(DefaultBodyLimit::max(MAX_REQUEST_BYTES)).with_state(api)
}

async fn got<V: Verb>(State(api): State<Api<Node>>, request: Request) -> Response {
    match Query::<V>::try_from_uri(request.uri()) {
        Ok(Query(verb)) => answer(api, verb).await,
        Err(rejection) => failure(&Error::usage(rejection.body_text())),
    }
}

async fn posted<V: Verb>(State(api): State<Api<Node>>, request: Request) -> Response {
    // Only what says that it is JSON is read: a form of another page cannot.
    match Json::<V>::from_request(request, &()).await {
        Ok(Json(verb)) => answer(api, verb).await,
        Err(rejection) => failure(&Error::usage(rejection.body_text())),
    }
}

async fn answer<V: Verb>(api: Api<Node>, verb: V) -> Response {
    let progress = watch::channel(Progress::default()).0;
    let items = begin(&api, verb, Call { progress, content: None });
    reply(&api, items, V::UNTIL_STOPPED).await
}

/// The answer that some items are; `endless`: the first may be long in coming.
pub(super) async fn reply<T: Answer>(api: &Api<Node>, mut items: Items<T>, endless: bool) -> Response {
    let first = if endless { None } else { items.next().await };
    if let Some(Err(error)) = &first {
        return failure(error);
    }
    let (pieces, mut receiver) = mpsc::channel(PIECES);
    let (cancelled, items) = (api.stop.cancelled.clone(), stream::iter(first).chain(items));
    // In a task of its own, so that a client which reads nothing holds nothing up that others wait for.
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

async fn pump<T: Answer>(mut items: Items<T>, pieces: &mpsc::Sender<io::Result<Bytes>>) {
    while let Some(item) = items.next().await {
        let (piece, last) = match item.map(T::plain) {
            Ok(Ok(piece)) => (piece, false),
            Ok(Err(why)) => (told(&Error::failed(format!("The answer cannot be written: {why}"))), true),
            Err(error) => (told(&error), true),
        };
        // Bytes of a file are followed by no words.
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
struct Failed<'a> {
    error: &'a Error,
}

fn told(error: &Error) -> Bytes {
    let mut line = serde_json::to_vec(&Failed { error }).unwrap_or_default();
    line.push(b'\n');
    line.into()
}

/// What went wrong, as a whole answer.
pub(super) fn failure(error: &Error) -> Response {
    let status = match error.kind {
        Kind::Usage => StatusCode::BAD_REQUEST,
        Kind::NotFound => StatusCode::NOT_FOUND,
        Kind::Refused => StatusCode::FORBIDDEN,
        Kind::NoDaemon => StatusCode::SERVICE_UNAVAILABLE,
        Kind::Failed | Kind::UnderReplicated | Kind::Incomplete => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, [(header::CONTENT_TYPE, "application/json")], told(error)).into_response()
}
