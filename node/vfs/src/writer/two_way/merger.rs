//! Merges the heads of two-way names in the background when no writer does.
//!
//! This lets a NAS that is the only machine online show the work of both laptops.

use std::{
    collections::{HashMap, HashSet},
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::TryStreamExt as _;
use p2p_node_cluster::names::catalogue::LiveChange;
use p2p_node_util::{
    boxed, lock,
    worker::{NextRound, RoundOutcome, Worker, WorkerPlan},
};
use p2p_protocol::{
    catalogue::{Publication, Timeline},
    two_way::VersionVector,
};
use tokio::{
    sync::broadcast::{Receiver, error::RecvError},
    time::Instant,
};

use super::{MergedState, TwoWayCommit, TwoWayVersions, TwoWayWishes};
use crate::{
    Result,
    error::FsError,
    writer::{Writer, volume::Volume},
};

/// Ranges of the random delay before merging, in milliseconds, so that usually only one machine merges. Machines that
/// write the name go first.
const WRITER_WAIT: Range<u64> = 2_000..20_000;
const HOLDER_WAIT: Range<u64> = 60_000..90_000;

/// The names that have a running [`NameMerger`], each with whether a new version has arrived since its round began.
type MergingNames = Arc<Mutex<HashMap<String, bool>>>;

/// Starts a separate merger for each two-way name that changes, so that an unreadable name does not block the others.
struct MergeDispatcher {
    writer: Writer,
    changes: Receiver<LiveChange>,
    /// The names known to be two-way. A version without a state, made by an older release, is examined only if its name
    /// is here.
    known: HashSet<String>,
    /// When to scan the whole catalogue, because changes were missed.
    lists_at: Option<Instant>,
    merging: MergingNames,
}

impl MergeDispatcher {
    fn dispatch(&mut self, version: Publication) {
        if !version.is_ordinary() {
            return;
        }
        let Some(name) = version.name.filter(|name| version.lineage.has_state || self.known.contains(name)) else {
            return;
        };
        self.known.insert(name.clone());
        if lock(&self.merging).insert(name.clone(), true).is_none() {
            let plan = WorkerPlan {
                first: self.writer.next_merge(&name),
                retry: Duration::from_millis(rand::random_range(HOLDER_WAIT))..=Duration::from_millis(HOLDER_WAIT.end),
                ..self.writer.names().worker_plan("merger", &name)
            };
            self.writer
                .deps
                .tasks
                .drive(plan, NameMerger { writer: self.writer.clone(), name, merging: self.merging.clone() });
        }
    }
}

impl Worker for MergeDispatcher {
    async fn round(&mut self) -> RoundOutcome {
        let Some(lists_at) = self.lists_at else { return Ok(NextRound::WhenWoken) };
        if lists_at > Instant::now() {
            return Ok(NextRound::After(lists_at - Instant::now()));
        }
        let catalogue = self.writer.deps.catalogue.clone();
        let mut all = catalogue.list();
        while let Some(current) = all.try_next().await? {
            for head in catalogue.others(&current).into_iter().chain([current]) {
                self.dispatch(head);
            }
        }
        self.lists_at = None;
        Ok(NextRound::WhenWoken)
    }

    async fn woken(&mut self) {
        match self.changes.recv().await {
            Ok(LiveChange::Added(version)) => self.dispatch(version),
            Ok(LiveChange::Dropped(_)) => {}
            Err(RecvError::Lagged(_)) => {
                self.lists_at.get_or_insert(Instant::now() + Duration::from_millis(HOLDER_WAIT.start));
            }
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }
}

struct NameMerger {
    writer: Writer,
    name: String,
    merging: MergingNames,
}

impl Worker for NameMerger {
    async fn round(&mut self) -> RoundOutcome {
        lock(&self.merging).insert(self.name.clone(), false);
        self.writer.volume(&self.name).join_heads().await.map_err(|error| self.writer.names().setback(error))?;
        let mut merging = lock(&self.merging);
        if !merging[&self.name] {
            merging.remove(&self.name);
            return Ok(NextRound::Never);
        }
        drop(merging);
        Ok(self.writer.next_merge(&self.name))
    }
}

impl Writer {
    /// Starts merging the heads of two-way names in the background, until the node stops.
    pub(crate) fn start_merger(&self) {
        let dispatcher = MergeDispatcher {
            writer: self.clone(),
            changes: self.deps.catalogue.subscribe_live(),
            known: HashSet::new(),
            lists_at: Some(Instant::now() + Duration::from_millis(WRITER_WAIT.start)),
            merging: MergingNames::default(),
        };
        self.deps.tasks.drive(WorkerPlan::new("finding merges"), dispatcher);
    }

    fn next_merge(&self, name: &str) -> NextRound {
        // If the name is no longer two-way, run a round at once to free its in-memory state.
        let Some(versions) = self.two_way_versions(name) else { return NextRound::After(Duration::ZERO) };
        let is_writer = versions.all().any(|version| version.publisher == self.names().local());
        let wait = Duration::from_millis(rand::random_range(if is_writer { WRITER_WAIT } else { HOLDER_WAIT }));
        if versions.heads().count() > 1 { NextRound::Pending(wait) } else { NextRound::After(wait) }
    }

    /// Merges all heads under the newest key, before a frontend changes `head`.
    #[boxed]
    pub(crate) async fn prepare_two_way(&self, head: &Publication) {
        if let Some(name) = head.name.as_ref().filter(|_| head.lineage.has_state)
            && (self.has_old_key(head) || self.names().others(head).iter().any(|other| other.lineage.has_state))
        {
            let volume = self.volume(name);
            // Errors are ignored here, because the write's own commit also merges and reports a failure.
            let _failed = self.deps.tasks.task(async move { volume.join_heads().await }).await;
        }
    }

    /// Returns whether all `heads` have the same tree, and one of them covers every write in `seen`. Such heads are not
    /// merged, or the machines would publish new merges for ever.
    async fn are_joined(&self, heads: Vec<&Publication>, seen: &VersionVector) -> Result<bool> {
        let is_usual = |head: &&Publication| {
            head.root == heads[0].root && !head.origins().is_disjoint(&heads[0].origins()) && !self.has_old_key(head)
        };
        if !heads.iter().all(is_usual) {
            return Ok(false);
        }
        for head in &heads {
            if head.lineage.writer.is_some() && self.vector_of(head).await?.covers(seen) {
                return Ok(true);
            }
        }
        Ok(heads.is_empty())
    }

    /// Returns whether a head of `line` has seen every write of `version`, whose state is then no longer needed.
    pub(crate) async fn is_merged_into_head(&self, line: &Timeline, version: &Publication) -> Result<bool> {
        let seen = self.vector_of(version).await?;
        for head in line.heads().filter(|head| head.lineage.has_state) {
            if self.vector_of(head).await?.covers(&seen) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether the version vectors alone show that there is nothing to merge.
    async fn has_nothing_to_merge(&self, state: &mut MergedState, versions: &TwoWayVersions) -> Result<bool> {
        state.follow(versions);
        for (root, version) in self.with_states(versions) {
            if !state.has_merged(version) && !state.refuses(version) && !state.surveyed.0.contains(&root) {
                state.surveyed.1.join(&self.vector_of(version).await?);
                state.surveyed.0.insert(root);
            }
        }
        state.surveyed.1.join(&state.layout.state.seen);
        let heads = versions.heads().filter(|head| !state.refuses(head)).collect();
        Ok(!state.refuses(versions.current()) && self.are_joined(heads, &state.surveyed.1).await?)
    }
}

impl Volume {
    /// Publishes the merged state unless the current version has it. Fails while a version cannot be read.
    pub(crate) async fn join_heads(&self) -> Result<()> {
        let writer = &self.writer;
        writer.deps.inspect.wait_for_catalogue().await;
        let mut publisher = self.publisher.lock().await;
        let Some(versions) = writer.two_way_versions(&self.name) else {
            publisher.two_way = MergedState::default();
            return Ok(());
        };
        if writer.has_nothing_to_merge(&mut publisher.two_way, &versions).await.unwrap_or(false) {
            return Ok(());
        }
        let mut commit = TwoWayCommit::begin(self, Box::new(publisher), TwoWayWishes::default()).await?;
        let (state, versions) = (commit.state(), commit.versions.as_ref().unwrap_or(&versions));
        let heads = versions.heads().filter(|head| state.has_merged(head)).collect();
        let is_joined =
            !state.refuses(versions.current()) && writer.are_joined(heads, &state.layout.state.seen).await?;
        let is_partial = commit.snapshot().is_partial;
        let write = commit.write();
        let mut prepared = commit.prepare(write);
        prepared.is_news |= !is_joined;
        prepared.commit().await?;
        if is_partial { Err(FsError::Unavailable(self.name.clone())) } else { Ok(()) }
    }
}
