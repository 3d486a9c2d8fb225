//! Resolves a dashboard URL to the timeline of the stored name that it refers to.
//!
//! A URL identifies a version that was current at some point. The catalogue's listing alone does not show which of its
//! entries descends from that version.

use axum::{
    Extension, Router,
    extract::{Query, State},
    response::Response,
    routing::get,
};
use futures::{StreamExt as _, stream};
use p2p_node_api::{http::commands::stream_response, routes::ApiState};
use p2p_node_daemon::{identity::scope::LoginScope, node::LocalNode, report::LabelledPeer};
use p2p_node_util::plain_text;
use p2p_node_vfs::Fs;
use p2p_protocol::catalogue::{Publication, Timeline};
use serde::{Deserialize, Serialize};

/// Identifies any retained version of a name.
#[derive(Deserialize)]
struct EntryQuery {
    name: String,
    /// A suffix of the peer id of the version's publisher.
    #[serde(default)]
    machine: String,
    /// A suffix of the version's CID.
    #[serde(default)]
    cid: String,
    version: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct EntryTimeline {
    /// The reference to the timeline for `history`, `rm` and uploads. It has the form `OWNER/NAME`, so it stays
    /// unambiguous if another folder with the same name appears later.
    reference: String,
    /// The reference to the timeline's current version, for edits.
    target: String,
    /// A machine for which `MACHINE/NAME` resolves to this timeline. If there is none, `reference` is the current CID
    /// instead.
    owner: Option<LabelledPeer>,
    /// Whether this machine and this login may change the timeline.
    changeable: bool,
    /// The current version, followed by any concurrent versions.
    heads: Vec<EntryHead>,
}

#[derive(Serialize, Deserialize)]
struct EntryHead {
    publisher: String,
    version: u64,
    cid: String,
}

pub(super) fn routes(api: ApiState<LocalNode>) -> Router {
    Router::new().route("/api/v1/entry", get(entry)).with_state(api)
}

/// Answers with one line, or with none if no timeline matches.
async fn entry(
    State(api): State<ApiState<LocalNode>>,
    Extension(scope): Extension<LoginScope>,
    Query(query): Query<EntryQuery>,
) -> Response {
    let found =
        plain_text::unicode_forms(&query.name).iter().find_map(|name| find(api.node.fs(), &scope, name, &query));
    stream_response(&api, stream::iter(found.map(Ok)).boxed(), false).await
}

fn find(fs: &Fs, scope: &LoginScope, name: &str, query: &EntryQuery) -> Option<EntryTimeline> {
    if !scope.sees(name) {
        return None;
    }
    let shared = fs.names().named(name);
    let matches = |version: &&Publication| {
        version.is_content()
            && scope.shows(version)
            && query.version.is_none_or(|number| number == version.version)
            && version.publisher.to_string().ends_with(&query.machine)
            && version.root.to_string().ends_with(&query.cid)
    };
    let find = |line: &Timeline| {
        let snapshot = || fs.names().snapshots(line).iter().find(matches).cloned();
        line.versions().iter().find(matches).cloned().or_else(snapshot)
    };
    let candidates = shared.active().filter_map(|line| Some((line, find(line)?)));
    let (line, _) =
        candidates.min_by_key(|(line, version)| shared.timeline_listed_under(&version.publisher) != Some(line))?;
    let head = |head: &Publication| EntryHead {
        publisher: head.publisher.to_string(),
        version: head.version,
        cid: head.root.to_string(),
    };
    let mut publishers = line.heads().chain(line.versions()).map(|version| version.publisher);
    let owner = publishers.find(|publisher| shared.timeline_listed_under(publisher) == Some(line));
    Some(EntryTimeline {
        reference: owner.map_or_else(|| line.current().root.to_string(), |owner| format!("{owner}/{name}")),
        target: fs.names().edit_reference(name, line.current()),
        owner: owner.map(|owner| LabelledPeer::new(&owner, fs.names().label(&owner))),
        changeable: !scope.read_only && fs.names().may_change(line.current()),
        heads: [line.current()].into_iter().chain(line.others()).filter(|head| scope.shows(head)).map(head).collect(),
    })
}
