//! Helpers for the dashboard's own routes, which use the same JSON conventions for requests, responses and errors as
//! the commands.

use axum::{
    Json,
    extract::{
        Query,
        rejection::{JsonRejection, QueryRejection},
    },
    http::header,
    response::{IntoResponse, Response},
};
use futures::TryStreamExt as _;
use p2p_node_api::{
    commands::{ApiCommand, CommandContext},
    http::commands::error_response,
    routes::{ApiState, start_command},
};
use p2p_node_daemon::{error::Error, node::LocalNode};
use serde::Serialize;

/// An error that becomes the same JSON response as a command's error.
pub(crate) struct JsonFailure(Error);

impl<E: Into<Error>> From<E> for JsonFailure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for JsonFailure {
    fn into_response(self) -> Response {
        error_response(&self.0)
    }
}

pub(crate) type JsonAnswer = Result<Response, JsonFailure>;
pub(crate) type SentQuery<T> = Result<Query<T>, QueryRejection>;
pub(crate) type SentJson<T> = Result<Json<T>, JsonRejection>;

pub(crate) fn query<T>(sent: SentQuery<T>) -> Result<T, Error> {
    sent.map(|Query(query)| query).map_err(|why| Error::usage(why.body_text()))
}

pub(crate) fn json<T>(sent: SentJson<T>) -> Result<T, Error> {
    sent.map(|Json(body)| body).map_err(|why| Error::usage(why.body_text()))
}

/// Answers with a line of JSON for each item.
pub(crate) fn lines(items: impl IntoIterator<Item = impl Serialize>) -> Response {
    let text: String = items.into_iter().map(|item| serde_json::to_string(&item).unwrap_or_default() + "\n").collect();
    ([(header::CONTENT_TYPE, "application/x-ndjson")], text).into_response()
}

/// Runs a command to completion and collects its results.
pub(crate) async fn collect_results<V: ApiCommand>(
    api: &ApiState<LocalNode>,
    command: V,
) -> Result<Vec<V::Answer>, Error> {
    start_command(api, command, CommandContext::default()).try_collect().await
}
