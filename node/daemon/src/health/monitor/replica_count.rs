//! Runs replica counts in the background, one at a time, so that a verdict never waits for a long count.

use std::{collections::BTreeSet, time::Duration};

use p2p_node_cluster::copies::{copy_check::WantedRevision, holders::HolderFinder};
use p2p_node_vfs::ReplicaCount;
use p2p_protocol::PeerId;
use tokio::time::{Instant, timeout_at};

use super::dates::pin_name;
use crate::{
    health::verdict::{Facts, ReplicaCountFacts},
    node::LocalNode,
};

/// How long callers wait for a replica count, measured from the start of the count.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// While nothing changes, each replica count is followed by a pause of this multiple of its duration, clamped to the
/// bounds below. The pause is needed because an open dashboard requests the status every second.
const PAUSE_FACTOR: u32 = 50;
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_mins(10);
/// The age at which a result is too old to be trusted. The monitor's reviews refresh it before then.
const MAX_AGE: Duration = Duration::from_mins(30);

/// The conditions under which a replica count was taken. Its result is valid only while they stay the same.
#[derive(Clone, PartialEq, Debug)]
struct ReplicaCountTerms {
    keepers: BTreeSet<PeerId>,
    peer_changes: u64,
    /// Whether this machine is missing a chunk that no other machine has.
    has_unavailable: bool,
}

#[derive(Debug)]
struct FinishedReplicaCount {
    terms: ReplicaCountTerms,
    scope: u8,
    catalogue: WantedRevision,
    facts: ReplicaCountFacts,
    at: Instant,
    pause: Duration,
}

#[derive(Default, Debug)]
pub(super) struct ReplicaCountState {
    running_since: Option<Instant>,
    last: Option<FinishedReplicaCount>,
    /// The counts behind `last`. A running replica count takes them, and puts them back when it ends.
    counts: ReplicaCount,
}

impl ReplicaCountState {
    fn result(&self, terms: &ReplicaCountTerms, scope: u8) -> Option<&FinishedReplicaCount> {
        self.last.as_ref().filter(|last| last.terms == *terms && last.scope == scope)
    }
}

/// Returns the result of the replica count that `facts` require, if it is available by `deadline`. Starts a new count
/// if one is due.
pub(crate) async fn count_replicas(node: &LocalNode, facts: &Facts, deadline: Instant) -> Option<ReplicaCountFacts> {
    let scope = facts.replica_count_scope()?;
    let services = node.services();
    let terms = ReplicaCountTerms {
        keepers: facts.keepers().iter().filter_map(|machine| machine.peer_id.parse().ok()).collect(),
        peer_changes: *services.locate.changes().borrow(),
        has_unavailable: facts.check.as_ref()?.local.unavailable > 0,
    };
    let catalogue = services.copy_check.wanted_revision();
    let shared = &node.monitor().replica_count;
    shared.send_if_modified(|state| {
        let last = state.result(&terms, scope);
        let is_due = last.is_none_or(|last| last.catalogue != catalogue || last.at.elapsed() >= last.pause);
        if is_due && state.running_since.is_none() {
            if state.last.as_ref().is_none_or(|last| last.terms != terms) {
                state.counts = ReplicaCount::new(terms.keepers.clone());
            }
            state.running_since = Some(Instant::now());
            start(node, std::mem::take(&mut state.counts), terms.clone(), scope);
        }
        // Do not notify the receivers, because they wait only for a count to end.
        false
    });
    let running_since = shared.borrow().running_since;
    if let Some(since) = running_since {
        let mut changes = shared.subscribe();
        drop(timeout_at(deadline.min(since + MAX_WAIT), changes.wait_for(|state| state.running_since.is_none())).await);
    }
    let state = shared.borrow();
    let last = state.result(&terms, scope).filter(|last| last.at.elapsed() < MAX_AGE)?;
    let is_outdated = last.catalogue != catalogue || catalogue.has_unsaved;
    Some(ReplicaCountFacts { is_outdated, ..last.facts.clone() })
}

fn start(node: &LocalNode, mut counts: ReplicaCount, terms: ReplicaCountTerms, scope: u8) {
    let services = node.services();
    let catalogue = services.copy_check.wanted_revision();
    let finder = HolderFinder::new(services.transfer.clone(), services.locate.clone());
    let fs = services.fs.clone();
    let pins = services.pin.clone();
    let monitor = node.monitor().clone();
    drop(node.tasks().task(async move {
        let began = Instant::now();
        let count = async {
            let mut facts = ReplicaCountFacts::default();
            if scope > 0 {
                facts.names = counts.take(&fs, &finder, scope).await.ok()?;
            }
            for pin in pins.list_all().ok()? {
                if !fs.names().holds_all(&pin.content).await {
                    facts.incomplete_pins.insert(pin_name(&pin));
                }
            }
            Some(facts)
        };
        let facts = count.await;
        let is_news = monitor.replica_count.borrow().result(&terms, scope).map(|last| &last.facts) != facts.as_ref();
        let pause = (PAUSE_FACTOR * began.elapsed()).clamp(MIN_PAUSE, MAX_PAUSE);
        let last =
            facts.map(|facts| FinishedReplicaCount { terms, scope, catalogue, facts, at: Instant::now(), pause });
        monitor.replica_count.send_replace(ReplicaCountState { running_since: None, last, counts });
        if is_news {
            monitor.news.send_replace(());
        }
    }));
}
