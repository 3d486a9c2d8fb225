//! Server-sent events (WHATWG HTML, 9.2) about the node, its peers, uploads and the catalogue.
//!
//! No events are produced while a client is not reading; the next event covers the gap. A client reads the whole
//! catalogue when it connects.

use std::{collections::BTreeMap, io, time::Duration};

use axum::{
    Extension, Router,
    body::{Body, Bytes},
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::get,
};
use futures::{StreamExt as _, stream};
use p2p_node_api::{
    commands::{CommandContext, peers::PeersRequest, watch::WatchRequest},
    routes::{ApiState, start_command},
};
use p2p_node_daemon::{
    error::Result,
    health::JudgedStatus,
    node::LocalNode,
    report::{PeerLine, ProgressReport, StatusReport},
};
use p2p_protocol::{Key, PeerId, placement::KeyedPeer, ranking::Ranking};
use serde::Serialize;
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval},
};

use super::{
    answer::collect_results,
    limited::sees_line,
    remedies::{AdviceLine, advice_lines},
    session::Visitor,
    upload::UploadJobs,
};

/// Interval between status snapshots.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(1);
/// Events buffered for a slow client before production pauses.
const QUEUE_CAPACITY: usize = 4;
/// Number of keys sampled to estimate each peer's share of the keyspace.
const SAMPLE_KEYS: u16 = 2048;

pub(super) fn routes(api: ApiState<LocalNode>, jobs: UploadJobs) -> Router {
    Router::new().route("/api/v1/live", get(live)).with_state((api, jobs))
}

/// A snapshot of the node and its network.
#[derive(Serialize)]
struct LiveSnapshot {
    status: StatusReport,
    remedies: Vec<AdviceLine>,
    needs_join_code: bool,
    peers: Vec<PeerLine>,
    /// The storing peers, including this node, with their keyspace position and share, both from 0 to 1.
    ring: Vec<KeyspaceShare>,
    uploads: BTreeMap<String, ProgressReport>,
    /// The uploads that are waiting for the user to answer a question.
    questions: Vec<String>,
}

#[derive(Clone, Serialize)]
pub struct KeyspaceShare {
    peer_id: String,
    pub at: f64,
    pub share: f64,
}

async fn live(
    State((api, jobs)): State<(ApiState<LocalNode>, UploadJobs)>,
    Extension(visitor): Extension<Visitor>,
) -> Response {
    let scope = visitor.scope();
    let mut updates = start_command(&api, WatchRequest::default(), CommandContext::default()).fuse();
    let (events, mut receiver) = mpsc::channel::<io::Result<Bytes>>(QUEUE_CAPACITY);
    drop(api.node.tasks().clone().task(async move {
        let mut ticks = interval(SNAPSHOT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut ring = KeyspaceShareCache::default();
        loop {
            let event = tokio::select! {
                () = events.closed() => return,
                () = api.stop.stopping.cancelled() => return,
                _ = ticks.tick() => match take_snapshot(&api, &visitor, &jobs, &mut ring).await {
                    Ok(snapshot) if scope.sees_all() => event("glance", &snapshot),
                    // A login limited to some folders gets only the safety level, because any text in the snapshot may
                    // name other folders.
                    Ok(snapshot) => event("level", &snapshot.status.safety.map(|safety| safety.level)),
                    Err(_) => return,
                },
                update = updates.select_next_some() => match update {
                    Ok(update) if sees_line(&scope, api.node.fs(), &update.name, &update.cid) => event("update", &update),
                    Ok(_) => continue,
                    // The browser reconnects and rereads the catalogue.
                    Err(_) => return,
                },
            };
            if events.send(Ok(event)).await.is_err() {
                return;
            }
        }
    }));
    let body = Body::from_stream(stream::poll_fn(move |context| receiver.poll_recv(context)));
    (StatusCode::OK, [(header::CONTENT_TYPE, "text/event-stream")], body).into_response()
}

pub fn event(name: &str, data: &impl Serialize) -> Bytes {
    // Compact JSON has no line breaks, so it fits one `data` line.
    let data = serde_json::to_string(data).unwrap_or_default();
    format!("event: {name}\ndata: {data}\n\n").into()
}

async fn take_snapshot(
    api: &ApiState<LocalNode>,
    visitor: &Visitor,
    jobs: &UploadJobs,
    ring: &mut KeyspaceShareCache,
) -> Result<LiveSnapshot> {
    let JudgedStatus { mut status, for_devices, overview_for_devices, findings, current_alerts, needs_join_code } =
        Box::pin(api.node.status().judged_report()).await;
    if visitor.login.is_some() {
        status.safety = Some(for_devices);
        status.overview = Some(overview_for_devices);
    }
    status.alerts = current_alerts;
    // Without the current code, this machine sees all others as offline, and its advice about them is wrong.
    let advice = match &status.safety {
        Some(safety) if !needs_join_code => &safety.advice[..],
        _ => &[],
    };
    let remedies = advice_lines(advice, &findings, &api.node, visitor.credential);
    let peers = collect_results(api, PeersRequest {}).await?;
    Ok(LiveSnapshot {
        ring: ring.get(api.node.status().storing_peers(), status.replication.factor),
        status,
        remedies,
        needs_join_code,
        peers,
        uploads: jobs.progress(),
        questions: jobs.questions(),
    })
}

/// Caches the keyspace shares until the set of peers changes.
#[derive(Default)]
struct KeyspaceShareCache {
    peers: Vec<PeerId>,
    shares: Vec<KeyspaceShare>,
}

impl KeyspaceShareCache {
    fn get(&mut self, mut peers: Vec<PeerId>, copies: u8) -> Vec<KeyspaceShare> {
        peers.sort_unstable();
        if self.peers != peers {
            self.shares = keyspace_shares(&peers, copies);
            self.peers = peers;
        }
        self.shares.clone()
    }
}

/// Computes each peer's keyspace position and the fraction of sampled keys assigned to it.
pub fn keyspace_shares(peers: &[PeerId], copies: u8) -> Vec<KeyspaceShare> {
    let ranking = Ranking::new(peers.iter().copied().map(KeyedPeer::from));
    let mut held: BTreeMap<PeerId, u32> = BTreeMap::new();
    for place in 0..SAMPLE_KEYS {
        for peer in ranking.nearest(&Key::of(&place.to_be_bytes()), copies.into()) {
            *held.entry(peer).or_default() += 1;
        }
    }
    let at = |key: &Key| {
        let [a, b, c, d, ..] = key.0;
        f64::from(u32::from_be_bytes([a, b, c, d])) / 2_f64.powi(32)
    };
    let place = |peer: &PeerId| KeyspaceShare {
        peer_id: peer.to_string(),
        at: at(&Key::from(peer)),
        share: f64::from(held.get(peer).copied().unwrap_or_default()) / f64::from(SAMPLE_KEYS),
    };
    peers.iter().map(place).collect()
}
