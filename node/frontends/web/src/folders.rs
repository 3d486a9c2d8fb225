//! Dashboard routes that list local folders, and start, pause and stop syncing them. They are only available to a
//! [local](crate::rights::Credential) browser.

use std::{io, path::PathBuf};

use axum::{
    Router,
    extract::State,
    routing::{get, post},
};
use p2p_node_api::{
    commands::sync::{SyncStartRequest, SyncStopRequest},
    http::commands::run_command,
    routes::ApiState,
    wire::WirePath,
};
use p2p_node_daemon::{
    error::{Error, Result},
    node::LocalNode,
};
use p2p_node_platform::shell::{ROOT_EXAMPLE, typed_path};
use serde::Deserialize;

use crate::answer::{JsonAnswer, SentJson, SentQuery, json, lines, query};

/// Maximum number of subfolders listed, more than anyone would choose from. The user can still type the path of any
/// other.
const MAX_LISTED: usize = 2000;

#[derive(Deserialize)]
struct LocalFolderQuery {
    path: Option<String>,
}

#[derive(Deserialize)]
struct FolderStart {
    path: String,
    name: Option<String>,
    #[serde(default)]
    two_way: bool,
    #[serde(default)]
    yes: bool,
}

#[derive(Deserialize)]
struct NamedFolder {
    name: String,
    paused: Option<bool>,
}

pub(crate) fn routes(api: ApiState<LocalNode>) -> Router {
    Router::new()
        .route("/api/v1/local-folders", get(list))
        .route("/api/v1/folder-start", post(start))
        .route("/api/v1/folder-pause", post(pause))
        .route("/api/v1/folder-stop", post(stop))
        .with_state(api)
}

/// Parses a typed or pasted path, which must be absolute. Expands `~` and strips quotes, because no shell has done so.
pub(crate) fn absolute(typed: &str) -> Result<PathBuf> {
    let typed = typed.trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| typed.strip_prefix(quote)?.strip_suffix(quote));
    let path = Some(typed_path(unquoted.unwrap_or(typed))).filter(|path| path.is_absolute());
    let relative = || {
        Error::usage(format!("\"{typed:.300}\" is not a full path")).hint(format!("start it with {ROOT_EXAMPLE} or ~/"))
    };
    Ok(path.ok_or_else(relative)?.components().collect())
}

fn path_of(node: &LocalNode, name: &str) -> Result<WirePath> {
    let path = node.folders().path_of(name).map(WirePath);
    path.ok_or_else(|| Error::not_found(format!("{name:.300} is not synced on this machine")))
}

async fn list(sent: SentQuery<LocalFolderQuery>) -> JsonAnswer {
    let path = absolute(query(sent)?.path.as_deref().unwrap_or("~"))?;
    let unreadable = |why: io::Error| {
        Error::not_found(format!("Cannot open {}: {}", path.display(), p2p_node_util::io_reason::reason(&why)))
    };
    let mut entries = tokio::fs::read_dir(&path).await.map_err(unreadable)?;
    let mut folders = Vec::new();
    while let Some(entry) = entries.next_entry().await.map_err(unreadable)?.filter(|_| folders.len() < MAX_LISTED) {
        let is_file = entry.file_type().await.is_ok_and(|kind| kind.is_file());
        if !is_file && tokio::fs::metadata(entry.path()).await.is_ok_and(|target| target.is_dir()) {
            folders.extend(entry.file_name().into_string().ok().filter(|name| !name.starts_with('.')));
        }
    }
    folders.sort_by_cached_key(|name| name.to_lowercase());
    let parent = path.parent().map(|parent| parent.to_string_lossy());
    Ok(lines([serde_json::json!({ "path": path.to_string_lossy(), "parent": parent, "folders": folders })]))
}

async fn start(State(api): State<ApiState<LocalNode>>, sent: SentJson<FolderStart>) -> JsonAnswer {
    let FolderStart { path, name, two_way, yes } = json(sent)?;
    let path = WirePath(absolute(&path)?);
    Ok(run_command(api, SyncStartRequest { path, name, two_way, yes, ..SyncStartRequest::default() }).await)
}

async fn pause(State(api): State<ApiState<LocalNode>>, sent: SentJson<NamedFolder>) -> JsonAnswer {
    let NamedFolder { name, paused } = json(sent)?;
    let path = path_of(&api.node, &name)?;
    Ok(run_command(api, SyncStartRequest { path, paused: paused.or(Some(true)), ..SyncStartRequest::default() }).await)
}

async fn stop(State(api): State<ApiState<LocalNode>>, sent: SentJson<NamedFolder>) -> JsonAnswer {
    let path = path_of(&api.node, &json(sent)?.name)?;
    Ok(run_command(api, SyncStopRequest { path, typed: None }).await)
}
