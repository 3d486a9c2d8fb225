//! The dashboard's questions on a [new machine](p2p_node_local::first_run). Role and folders have their usual routes.

use axum::{
    Router,
    extract::State,
    routing::{get, post},
};
use p2p_node_local::{
    error::{Error, Result},
    first_run::FirstRun,
    node::LocalNode,
};
use serde::Deserialize;

use crate::answer::{JsonAnswer, SentJson, json, lines};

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
        .with_state(node)
}

fn open(node: &LocalNode) -> Result<FirstRun<'_>> {
    node.first_run().ok_or_else(|| Error::not_found("This machine is set up already").hint("reload this page"))
}

async fn describe(State(node): State<LocalNode>) -> JsonAnswer {
    Ok(lines([open(&node)?.facts().await?]))
}

async fn join(State(node): State<LocalNode>, sent: SentJson<OtherCode>) -> JsonAnswer {
    open(&node)?.join_instead(&json(sent)?.code)?;
    Ok(lines([serde_json::json!({})]))
}

async fn finish(State(node): State<LocalNode>, sent: SentJson<LastAnswer>) -> JsonAnswer {
    let first_run = open(&node)?;
    if json(sent)?.remove_recovery_code {
        first_run.remove_recovery_code()?;
    }
    first_run.finish()?;
    Ok(lines([serde_json::json!({})]))
}
