//! The endpoints that Nextcloud's apps need in addition to WebDAV: server status and capabilities, user information,
//! the [`login_flow`], [`previews`], and [`direct`] links for streaming.

mod direct;
mod login_flow;
mod previews;

use std::sync::Arc;

use axum::{
    Extension, Json, Router,
    extract::{Path, State},
    http::{HeaderMap, StatusCode},
    routing::get,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use p2p_node_api::{
    commands::logins::ANY_USER,
    http::files::{HttpFailure, HttpResult, failure, header_text},
    routes::ApiState,
};
use p2p_node_daemon::{identity::scope::LoginScope, node::LocalNode};
use p2p_node_dav::nextcloud::NextcloudState;
use p2p_node_vfs::{FsEntry, View};
use p2p_protocol::catalogue::ContentKind;
use serde_json::{Value, json};

use crate::{guard::DashboardGuard, session::Visitor};

/// The Nextcloud release that this server claims to be, which determines the requests that the apps send. From 33 on,
/// they expect a `PUT` with `X-NC-WebDAV-Auto-Mkcol` to create missing folders, which is not implemented.
/// `extendedSupport` suppresses Android's warning about an old release.
const CLAIMED_RELEASE: u32 = 31;
const PRODUCT: &str = "p2p-node";
/// Nextcloud's value for an unlimited quota.
const UNLIMITED: i64 = -3;
const MAX_FORM_BYTES: usize = 4096;

pub(crate) fn routes(api: ApiState<LocalNode>, guard: Arc<DashboardGuard>, state: Arc<NextcloudState>) -> Router {
    Router::new()
        .route("/status.php", get(status))
        // Without this route, the Android app assumes that it is behind a captive portal and uploads nothing.
        .route("/index.php/204", get(StatusCode::NO_CONTENT))
        .route("/ocs/{version}/cloud/capabilities", get(capabilities))
        .route("/ocs/{version}/cloud/user", get(user))
        .with_state(api.node.clone())
        .merge(login_flow::routes(guard.clone()))
        .merge(previews::routes(api.node.clone(), state.clone()))
        .merge(direct::routes(api, guard, state))
}

fn form_field(form: &[u8], wanted: &str) -> Option<String> {
    Some(url::form_urlencoded::parse(form).find(|(name, _)| name == wanted)?.1.trim().to_ascii_lowercase())
}

/// Returns the error for both a missing file and a file that the login may not read. They must look the same, because
/// anyone can compute a file's id from its path.
fn no_such_file() -> HttpFailure {
    failure(StatusCode::NOT_FOUND, "there is no such file")
}

/// Returns the file at `path`, if the login may read it.
async fn find_file(node: &LocalNode, scope: &LoginScope, path: &str) -> HttpResult<(View, FsEntry)> {
    let path = Vec::from_iter(path.split('/').filter(|name| !name.is_empty()).map(str::to_owned));
    let (name, inside) = path.split_first().ok_or_else(no_such_file)?;
    scope.check_new(node.fs(), name).await.map_err(|_| no_such_file())?;
    let view = node.fs().writer().view(name).await?;
    let file = view.lookup(inside).await?.filter(|entry| entry.kind == ContentKind::File).ok_or_else(no_such_file)?;
    Ok((view, file))
}

async fn status() -> Json<Value> {
    Json(json!({
        "installed": true,
        "maintenance": false,
        "needsDbUpgrade": false,
        "version": format!("{CLAIMED_RELEASE}.0.0.0"),
        "versionstring": format!("{CLAIMED_RELEASE}.0.0"),
        "edition": "",
        "productname": PRODUCT,
        "extendedSupport": true,
    }))
}

fn envelope(version: &str, data: &Value) -> Result<Json<Value>, StatusCode> {
    let code = match version {
        "v1.php" => 100,
        "v2.php" => 200,
        _ => return Err(StatusCode::NOT_FOUND),
    };
    Ok(Json(json!({ "ocs": { "meta": { "status": "ok", "statuscode": code, "message": "OK" }, "data": data } })))
}

async fn capabilities(Path(version): Path<String>) -> Result<Json<Value>, StatusCode> {
    let release = format!("{CLAIMED_RELEASE}.0.0");
    let data = json!({
        "version": {
            "major": CLAIMED_RELEASE,
            "minor": 0,
            "micro": 0,
            "string": release,
            "edition": "",
            "extendedSupport": true,
        },
        "capabilities": {
            "core": { "pollinterval": 60, "webdav-root": "remote.php/webdav" },
            "dav": { "chunking": "1.0" },
            "files": { "bigfilechunking": true },
            // Sharing must be disabled explicitly, because the desktop client assumes that it is enabled by default.
            "files_sharing": { "api_enabled": false, "resharing": false },
            "checksums": { "supportedTypes": ["SHA1"], "preferredUploadType": "SHA1" },
            // Make clients upload their conflict copies. Otherwise the losing edit would exist only on the client.
            "uploadConflictFiles": true,
        },
    });
    envelope(&version, &data)
}

/// Returns the user name of a request, if it has only characters that every app can put in a URL without encoding.
fn plain_user(headers: &HeaderMap) -> Option<String> {
    let (_, encoded) = header_text(headers, "authorization")?.split_once(' ')?;
    let pair = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    let (user, _) = pair.split_once(':')?;
    let is_plain = !user.is_empty() && user.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    is_plain.then(|| user.to_owned())
}

async fn user(
    State(node): State<LocalNode>,
    Path(version): Path<String>,
    Extension(visitor): Extension<Visitor>,
    headers: HeaderMap,
) -> Result<Json<Value>, StatusCode> {
    let id = plain_user(&headers).unwrap_or_else(|| ANY_USER.to_owned());
    // Clients put the display name in the file names of conflict copies, so characters that are unsafe there are
    // replaced.
    let label = visitor.login.as_ref().map_or(&id, |login| &login.label);
    let label = label.replace(['/', '\\', '<', '>', ':', '"', '|', '?', '*', '(', ')'], "_");
    let space = node.space_for(visitor.login.as_ref()).unwrap_or_else(|| node.status().network_space());
    let total = space.used_bytes.saturating_add(space.free_bytes);
    let quota = json!({
        "free": space.free_bytes,
        "used": space.used_bytes,
        "total": total,
        "relative": 100.0 * space.used_bytes as f64 / total.max(1) as f64,
        "quota": visitor.scope().quota.and_then(|bytes| bytes.try_into().ok()).unwrap_or(UNLIMITED),
    });
    envelope(
        &version,
        &json!({ "id": id, "enabled": true, "display-name": label, "displayname": label, "quota": quota }),
    )
}
