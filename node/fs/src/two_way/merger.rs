//! Publishes the merge of heads that no writer has joined, so that a NAS which is on alone has both laptops' work.

use std::{collections::HashMap, ops::Range, time::Duration};

use futures::StreamExt as _;
use p2p_node_cluster::names::catalogue::LiveChange;
use p2p_node_util::boxed;
use p2p_protocol::{catalogue::Publication, two_way::VersionVector};
use tokio::{
    sync::broadcast::error::RecvError,
    time::{Instant, sleep_until},
};

use super::{TwoWayCommit, TwoWayVersions, TwoWayWishes, merge::MergedState};
use crate::{Fs, FsError, Result, volume::Volume};

/// The random waits in milliseconds, so that usually one machine merges: one that writes the name, or else any.
const WRITER_WAIT: Range<u64> = 2_000..20_000;
const HOLDER_WAIT: Range<u64> = 60_000..90_000;

impl Fs {
    /// Watches over the two-way names until the node stops.
    pub(crate) async fn run_merger(self) {
        let catalogue = &self.deps.catalogue;
        let mut changes = catalogue.subscribe_live();
        let mut due = HashMap::new();
        // Only an older program's version needs a look at the whole name, and only if that is among these.
        let mut known = std::collections::HashSet::new();
        let mut lists_at = Some(Instant::now() + Duration::from_millis(WRITER_WAIT.start));
        loop {
            let next = due.values().chain(&lists_at).min().copied();
            let mut changed = Vec::new();
            tokio::select! {
                change = changes.recv() => match change {
                    Ok(LiveChange::Added(version)) => changed.push(version),
                    Ok(LiveChange::Dropped(_)) => {}
                    Err(RecvError::Lagged(_)) => {
                        lists_at = lists_at.or(Some(Instant::now() + Duration::from_millis(HOLDER_WAIT.start)));
                    }
                    Err(RecvError::Closed) => return,
                },
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            }
            if lists_at.take_if(|at| *at <= Instant::now()).is_some() {
                let mut all = catalogue.list();
                while let Some(Ok(current)) = all.next().await {
                    let heads = catalogue.others(&current).into_iter().chain([current]);
                    changed.extend(heads.filter(|head| head.lineage.has_state));
                }
            }
            for Publication { name, lineage, .. } in changed {
                let Some(name) = name.filter(|name| lineage.has_state || known.contains(name)) else { continue };
                if lineage.snapshot_of.is_none() && !due.contains_key(&name) {
                    known.insert(name.clone());
                    due.extend(self.merge_time(&name).map(|at| (name, at)));
                }
            }
            let now = Instant::now();
            for (name, _) in due.extract_if(|_, at| *at <= now).collect::<Vec<_>>() {
                if let Err(error) = self.volume(&name).join_heads().await {
                    tracing::debug!(%error, name, "cannot merge the versions of a two-way name");
                    due.insert(name, Instant::now() + Duration::from_millis(rand::random_range(HOLDER_WAIT)));
                }
            }
        }
    }

    fn merge_time(&self, name: &str) -> Option<Instant> {
        let is_writer = self.two_way_versions(name)?.all().any(|version| version.publisher == self.local());
        Some(
            Instant::now()
                + Duration::from_millis(rand::random_range(if is_writer { WRITER_WAIT } else { HOLDER_WAIT })),
        )
    }

    /// Makes the version that a front is about to change the merge of all heads, under the newest key.
    #[boxed]
    pub(crate) async fn prepare_two_way(&self, head: &Publication) {
        if let Some(name) = head.name.as_ref().filter(|_| head.lineage.has_state)
            && (self.has_old_key(head) || self.others(head).iter().any(|other| other.lineage.has_state))
        {
            let volume = self.volume(name);
            // The write's own commit merges too, and reports a failure.
            let _failed = self.deps.tasks.task(async move { volume.join_heads().await }).await;
        }
    }

    /// Returns whether the `heads` show one tree, with all that was `seen`. Such heads are left alone, or versions
    /// would never stop.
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

    /// Returns whether the vectors alone show that there is nothing to merge.
    async fn survey(&self, state: &mut MergedState, versions: &TwoWayVersions) -> Result<bool> {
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
        let fs = &self.fs;
        fs.deps.inspect.wait_for_catalogue().await;
        let mut publisher = self.publisher.lock().await;
        let Some(versions) = fs.two_way_versions(&self.name) else {
            publisher.two_way = MergedState::default();
            return Ok(());
        };
        if fs.survey(&mut publisher.two_way, &versions).await.unwrap_or(false) {
            return Ok(());
        }
        let mut commit = TwoWayCommit::begin(self, Box::new(publisher), TwoWayWishes::default()).await?;
        let (state, versions) = (commit.state(), commit.versions.as_ref().unwrap_or(&versions));
        let heads = versions.heads().filter(|head| state.has_merged(head)).collect();
        let is_joined = !state.refuses(versions.current()) && fs.are_joined(heads, &state.layout.state.seen).await?;
        let is_partial = commit.snapshot().is_partial;
        let write = commit.write();
        let mut prepared = commit.prepare(write);
        prepared.is_news |= !is_joined;
        prepared.commit().await?;
        if is_partial { Err(FsError::Unavailable(self.name.clone())) } else { Ok(()) }
    }
}
