//! Copies a version to a new stored name, so that the user can keep both sides of a conflict.

use axum::{Router, extract::State, routing::post};
use p2p_node_api::commands::receipt;
use p2p_node_daemon::node::LocalNode;
use p2p_node_vfs::Durability;
use serde::Deserialize;

use crate::answer::{JsonAnswer, SentJson, json, lines};

#[derive(Deserialize)]
struct VersionCopy {
    reference: String,
    name: String,
}

pub(crate) fn routes(node: LocalNode) -> Router {
    Router::new().route("/api/v1/copy-version", post(copy)).with_state(node)
}

async fn copy(State(node): State<LocalNode>, sent: SentJson<VersionCopy>) -> JsonAnswer {
    let VersionCopy { reference, name } = json(sent)?;
    let fs = node.fs();
    let source = fs.view_entry(&reference).await?;
    let transaction = fs.writer().begin_copy(&fs.writer().valid_name(&name)?, source.view.tree(), &source.path).await?;
    Ok(lines([receipt::plain(fs, &transaction.commit(Durability::Copies).await?)]))
}
