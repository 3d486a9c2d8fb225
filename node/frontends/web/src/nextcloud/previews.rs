//! Serves thumbnails at the URLs that Nextcloud's apps use.

use std::sync::Arc;

use axum::{
    Extension, Router,
    extract::{Path, State},
    http::{HeaderMap, StatusCode},
    routing::get,
};
use p2p_node_api::http::files::{HttpResult, failure};
use p2p_node_daemon::{identity::scope::LoginScope, node::LocalNode};
use p2p_node_dav::{clients::adapt_failure, nextcloud::NextcloudState};
use serde::Deserialize;

use super::{find_file, no_such_file};
use crate::{
    answer::{SentQuery, query},
    thumbnails::{self, AskedSize},
};

/// The largest width that gets a small thumbnail. An app that asks for more is showing a single picture, not a grid.
const MAX_TILE_PIXELS: u32 = 512;

#[derive(Default, Deserialize)]
#[serde(default)]
struct PreviewQuery {
    #[serde(rename = "fileId")]
    id: Option<u64>,
    file: String,
    /// The requested width in pixels.
    x: f64,
}

pub(super) fn routes(node: LocalNode, state: Arc<NextcloudState>) -> Router {
    Router::new()
        .route("/index.php/core/preview", get(by_query))
        .route("/index.php/core/preview.png", get(by_query))
        .with_state((node.clone(), state))
        .route("/index.php/apps/files/api/v1/thumbnail/{width}/{height}/{*path}", get(by_path))
        .with_state(node)
}

async fn by_query(
    State((node, state)): State<(LocalNode, Arc<NextcloudState>)>,
    Extension(scope): Extension<LoginScope>,
    headers: HeaderMap,
    sent: SentQuery<PreviewQuery>,
) -> HttpResult {
    let PreviewQuery { id, file, x } = query(sent)?;
    let path = id.map_or(Some(file), |id| state.media_path(id)).ok_or_else(no_such_file)?;
    respond(&node, &scope, &path, x).await.map_err(|why| adapt_failure(&headers, why))
}

async fn by_path(
    State(node): State<LocalNode>,
    Extension(scope): Extension<LoginScope>,
    Path((width, _, path)): Path<(f64, String, String)>,
    headers: HeaderMap,
) -> HttpResult {
    respond(&node, &scope, &path, width).await.map_err(|why| adapt_failure(&headers, why))
}

async fn respond(node: &LocalNode, scope: &LoginScope, path: &str, width: f64) -> HttpResult {
    let (view, file) = find_file(node, scope, path).await?;
    let size = if width > MAX_TILE_PIXELS.into() { AskedSize::Large } else { AskedSize::Small };
    match thumbnails::respond(node, &file, view.tree().content_key(), size).await {
        Err(why) if why.status == StatusCode::UNSUPPORTED_MEDIA_TYPE => {
            Err(failure(StatusCode::NOT_FOUND, why.message))
        }
        thumbnail => thumbnail,
    }
}
