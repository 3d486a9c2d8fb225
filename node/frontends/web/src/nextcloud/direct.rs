//! Temporary links through which Nextcloud's apps stream a video. Their media players send no password, so the link
//! itself contains a secret.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    Extension, Router,
    body::Bytes,
    extract::{DefaultBodyLimit, Path, RawQuery, State},
    http::{Extensions, HeaderMap, Method, StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::{get, post},
};
use p2p_node_api::{
    http::files::{HttpResult, failure, file_response, header_text},
    routes::ApiState,
};
use p2p_node_daemon::node::LocalNode;
use p2p_node_dav::{clients::adapt_failure, nextcloud::NextcloudState};
use p2p_node_util::lock;
use serde_json::json;
use tokio::time::Instant;

use super::{MAX_FORM_BYTES, envelope, find_file, form_field, no_such_file};
use crate::{guard::DashboardGuard, session::Visitor};

/// Lifetime of a link. It must outlast a film with pauses, because a player requests the link again whenever it seeks.
const LIFETIME: Duration = Duration::from_secs(8 * 3600);
/// Maximum number of links for each login. A new link evicts the oldest link of the same login, so one device cannot
/// invalidate another's links.
const MAX_LINKS_PER_LOGIN: usize = 16;

#[derive(Clone)]
struct DirectLink {
    /// The hash of the secret in the link.
    id: blake3::Hash,
    created: Instant,
    path: String,
    /// The id of the login, or `None` for the machine's own password.
    login: Option<String>,
    /// The `Authorization` header that created the link. It is checked on every use, so revoking the login also revokes
    /// the link.
    authorization: HeaderMap,
}

#[derive(Clone)]
struct DirectLinks {
    api: ApiState<LocalNode>,
    guard: Arc<DashboardGuard>,
    files: Arc<NextcloudState>,
    /// The active links, newest first.
    links: Arc<Mutex<VecDeque<DirectLink>>>,
}

pub(super) fn routes(api: ApiState<LocalNode>, guard: Arc<DashboardGuard>, files: Arc<NextcloudState>) -> Router {
    let node = api.node.clone();
    let routes = Router::new()
        .route("/ocs/{version}/apps/dav/api/v1/direct", post(create))
        .route("/index.php/direct/{secret}", get(stream))
        .layer(DefaultBodyLimit::max(MAX_FORM_BYTES))
        .with_state(DirectLinks { api, guard, files, links: Arc::default() });
    crate::rate_limit::limit_files(routes, &node)
}

impl DirectLinks {
    /// Returns the secret of a new link to the file with this id.
    async fn add(&self, visitor: &Visitor, headers: &HeaderMap, file_id: Option<u64>) -> HttpResult<String> {
        let path = file_id.and_then(|id| self.files.media_path(id)).ok_or_else(no_such_file)?;
        find_file(&self.api.node, &visitor.scope(), &path).await?;
        let password = headers.get(header::AUTHORIZATION).cloned();
        let password = password.ok_or_else(|| failure(StatusCode::FORBIDDEN, "a link requires a password"))?;
        let secret = format!("{:032x}", rand::random::<u128>());
        let login = visitor.login.as_ref().map(|login| login.id.clone());
        let mut links = lock(&self.links);
        links.push_front(DirectLink {
            id: blake3::hash(secret.as_bytes()),
            created: Instant::now(),
            path,
            login: login.clone(),
            authorization: HeaderMap::from_iter([(header::AUTHORIZATION, password)]),
        });
        let mut own_links = 0;
        links.retain(|link| {
            own_links += usize::from(link.login == login);
            link.created.elapsed() < LIFETIME && (link.login != login || own_links <= MAX_LINKS_PER_LOGIN)
        });
        Ok(secret)
    }
}

/// Creates a link to the file `fileId`. Android sends that id in the body, and iOS in the query.
async fn create(
    State(links): State<DirectLinks>,
    Path(version): Path<String>,
    Extension(visitor): Extension<Visitor>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    connection: Extensions,
    form: Bytes,
) -> Response {
    let file_id = form_field(&form, "fileId").or_else(|| form_field(query?.as_bytes(), "fileId"));
    match links.add(&visitor, &headers, file_id.and_then(|id| id.parse().ok())).await {
        Ok(secret) => {
            let url = format!("{}/index.php/direct/{secret}", links.guard.origin_of(&headers, &connection));
            envelope(&version, &json!({ "url": url })).into_response()
        }
        Err(why) => adapt_failure(&headers, why).into_response(),
    }
}

async fn stream(
    State(links): State<DirectLinks>,
    Path(secret): Path<String>,
    method: Method,
    headers: HeaderMap,
) -> HttpResult {
    let id = blake3::hash(secret.as_bytes());
    let link = lock(&links.links).iter().find(|link| link.id == id && link.created.elapsed() < LIFETIME).cloned();
    let link = link.ok_or_else(no_such_file)?;
    let scope = links.guard.drive_scope(&link.authorization).ok_or_else(no_such_file)?;
    let scope = scope.reviewed(links.api.node.fs()).await?;
    let (_, file) = find_file(&links.api.node, &scope, &link.path).await?;
    file_response(&links.api, &file, &method, header_text(&headers, "range")).await
}
