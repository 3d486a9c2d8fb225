//! Routes for the dashboard's setup questions on a [new machine](p2p_node_daemon::first_run). The questions about the
//! role and the folders use the ordinary routes. A machine that was locked out joins again here too.

use std::{
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};

use axum::{
    Router,
    extract::State,
    routing::{get, post},
};
use p2p_node_daemon::{
    error::{Error, Result},
    first_run::FirstRun,
    first_run::pasted_network,
    node::LocalNode,
};
use serde::{Deserialize, Serialize};

use crate::{
    answer::{JsonAnswer, SentJson, SentQuery, json, lines, query},
    folders::absolute,
};

/// Time limit for measuring the size of a folder, kept short because the user is waiting.
const MEASURING_TIME: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
struct MeasuredFolder {
    path: String,
}

#[derive(Serialize)]
struct FolderBytes {
    bytes: u64,
    /// Whether the whole folder was measured. If not, `bytes` is a lower bound.
    is_whole: bool,
}

#[derive(Deserialize)]
struct OtherCode {
    code: String,
}

#[derive(Deserialize)]
struct LastAnswer {
    #[serde(default)]
    remove_recovery_code: bool,
}

pub(crate) fn routes(node: LocalNode) -> Router {
    Router::new()
        .route("/api/v1/first-run", get(describe))
        .route("/api/v1/first-run/join", post(join))
        .route("/api/v1/first-run/finish", post(finish))
        .route("/api/v1/first-run/size", get(size))
        .route("/api/v1/network/rejoin", post(rejoin))
        .with_state(node)
}

fn open(node: &LocalNode) -> Result<FirstRun<'_>> {
    node.first_run().ok_or_else(|| Error::not_found("This machine is already set up").hint("reload this page"))
}

async fn describe(State(node): State<LocalNode>) -> JsonAnswer {
    Ok(lines([open(&node)?.facts().await?]))
}

async fn join(State(node): State<LocalNode>, sent: SentJson<OtherCode>) -> JsonAnswer {
    open(&node)?.join_instead(&json(sent)?.code)?;
    Ok(lines([serde_json::json!({})]))
}

async fn rejoin(State(node): State<LocalNode>, sent: SentJson<OtherCode>) -> JsonAnswer {
    let identity = node.rejoin(pasted_network(&json(sent)?.code)?).await?;
    Ok(lines([serde_json::json!({ "peer_id": identity.to_string(), "has_old_setting": node.is_network_set() })]))
}

async fn finish(State(node): State<LocalNode>, sent: SentJson<LastAnswer>) -> JsonAnswer {
    let first_run = open(&node)?;
    if json(sent)?.remove_recovery_code {
        first_run.remove_recovery_code()?;
    }
    first_run.finish()?;
    Ok(lines([serde_json::json!({})]))
}

async fn size(State(node): State<LocalNode>, sent: SentQuery<MeasuredFolder>) -> JsonAnswer {
    open(&node)?;
    let path = absolute(&query(sent)?.path)?;
    let measured = tokio::task::spawn_blocking(|| measure(path)).await;
    Ok(lines([measured.map_err(|why| Error::failed(format!("The folder cannot be measured: {why}")))?]))
}

/// Adds up the sizes of the files below `top`, without following symbolic links. Unreadable entries are ignored, since
/// they would not be stored either.
fn measure(top: PathBuf) -> FolderBytes {
    let began = Instant::now();
    let mut bytes = 0_u64;
    let mut folders = vec![top];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.metadata() {
                _ if began.elapsed() > MEASURING_TIME => return FolderBytes { bytes, is_whole: false },
                Ok(found) if found.is_dir() => folders.push(entry.path()),
                Ok(found) => bytes = bytes.saturating_add(found.len()),
                Err(_) => {}
            }
        }
    }
    FolderBytes { bytes, is_whole: true }
}
