//! Simulates the indexing of [histories](p2p_protocol::replication::history), in which a node updates its reference
//! table from the differences between successive versions of a publication.
//!
//! It follows the real node's driver, and performs one network round trip per event.

use std::{sync::Arc, time::Duration};

use p2p_protocol::{
    Chunk, ChunkRef, Key,
    manifest::{ManifestChange, ManifestDiff},
    replication::{
        KeyRange, KeyRangeSet, PIN, Referrer, RepairInput, SpanReference,
        history::{HistoryStep, HistoryUpdate, HistoryVersions, StepOutcome},
        indexer::IndexerSource,
    },
};

use crate::{
    catalogue::key_in,
    node::NodeId,
    trace::TraceEvent,
    world::{Event, World},
};

/// Maximum delay until a rebuilt history is swept for stale references. The history can change again in the meantime.
const SWEEP_TIME: Duration = Duration::from_secs(60);
/// Time that an interrupted node stays down before it starts again.
const REBOOT_TIME: Duration = Duration::from_secs(30);

/// An update or removal of a history's references that is in progress. It is lost when its node stops.
#[derive(Debug)]
pub(crate) struct RunningUpdate {
    by: Referrer,
    ranges: Arc<KeyRangeSet>,
    removes: bool,
    update: HistoryUpdate,
    epoch: u32,
    /// Whether references from an earlier epoch may exist and must be swept after the rebuild. `None` unless a rebuild
    /// has begun.
    needs_sweep: Option<bool>,
    /// The manifest diff of the current step, and whether it has changed any rows yet.
    comparison: Option<(ManifestDiff, bool)>,
}

impl World {
    /// Starts updating a history's references over the key ranges `covers`, from scratch if `ranges` is not empty. If
    /// `covers` is `None`, removes the references instead.
    pub(crate) fn index_history(
        &mut self,
        id: NodeId,
        source: &IndexerSource,
        ranges: Arc<KeyRangeSet>,
        covers: Option<Arc<KeyRangeSet>>,
    ) {
        let (by, removes) = (Referrer { publication: source.publication, copies: source.copies }, covers.is_none());
        let live = if removes { HistoryVersions::new() } else { self.live_versions(id, source) };
        let saved = self.nodes[id].disk.histories.remove(&by.publication);
        let (epoch, indexed) = saved.filter(|_| removes || ranges.is_empty()).unzip();
        let (update, epoch, ranges) = (HistoryUpdate::new(indexed, live), epoch.unwrap_or(0), covers.unwrap_or(ranges));
        let job = RunningUpdate { by, ranges, removes, update, epoch, needs_sweep: None, comparison: None };
        self.continue_update(id, Box::new(job));
    }

    fn live_versions(&self, id: NodeId, source: &IndexerSource) -> HistoryVersions {
        if source.copies == PIN {
            return source.listing.prefix_tree(source.chunks).map(|manifest| (1, manifest)).into_iter().collect();
        }
        let versions = self.versions_of_id(id, source.publication);
        versions.filter_map(|version| Some((version.number, self.roots[version.root].prefix_tree()?))).collect()
    }

    /// Runs one round trip of an update.
    pub(crate) fn continue_update(&mut self, id: NodeId, mut job: Box<RunningUpdate>) {
        if job.update.is_rebuild() && job.needs_sweep.is_none() {
            if job.removes {
                return self.finish_read(id, job.by.publication, false);
            }
            let disk = &mut self.nodes[id].disk;
            disk.last_epoch += 1;
            job.epoch = disk.last_epoch;
            job.needs_sweep = Some(disk.covered.insert(job.by.publication, Arc::default()).is_some());
        }
        let Some(step) = job.update.next_step() else { return self.finish_update(id, &job) };
        if let Some(outcome) = self.compare(id, &mut job, &step) {
            self.log_event(|| format!("node {id}, history {:x}: {:?} is {outcome:?}", job.by.publication, step.span));
            self.stats.steps_between += u64::from(step.span.first > 0 && step.span.last < u64::MAX);
            self.stats.broken_steps += u64::from(outcome == StepOutcome::Incomplete);
            job.update.finish_step(&step, outcome);
        }
        let (wait, starts) = (self.delay(), self.nodes[id].starts);
        self.after(wait, Event::Update { node: id, starts, job });
    }

    /// Advances the manifest diff of a step by one round trip, and returns the step's outcome if it has ended.
    fn compare(&mut self, id: NodeId, job: &mut RunningUpdate, step: &HistoryStep) -> Option<StepOutcome> {
        let (mut diff, started) = job.comparison.take().unwrap_or_else(|| {
            let (rows, gaps) = (&self.nodes[id].disk.rows, KeyRangeSet::all().difference(&job.ranges));
            let occupied = gaps.iter().filter(|gap| {
                rows.range(gap.from..).find(|(_, stored)| stored.held).is_some_and(|(key, _)| gap.contains(key))
            });
            (ManifestDiff::new(step.old, step.new, job.ranges.iter().chain(occupied).collect()), false)
        });
        let Some(wanted) = diff.wanted() else {
            return Some(if diff.has_gaps() { StepOutcome::Incomplete } else { StepOutcome::Applied });
        };
        let nodes: Vec<_> = wanted.iter().map(|node| self.fetch_node(id, node)).collect();
        let root = step.new.or(step.old).map(|manifest| manifest.root);
        if !started && wanted.iter().zip(&nodes).any(|(node, read)| Some(node.cid) == root && read.is_none()) {
            return Some(StepOutcome::NotStarted);
        }
        let mut changes = diff.advance(nodes);
        if diff.has_gaps() && !job.update.is_rebuild() {
            return Some(StepOutcome::Incomplete);
        }
        changes.retain(|change| job.ranges.contains(&change.key) || self.nodes[id].disk.rows.contains_key(&change.key));
        self.write_changes(id, job, step, &changes);
        job.comparison = Some((diff, started || !changes.is_empty()));
        None
    }

    fn fetch_node(&mut self, id: NodeId, node: &ChunkRef) -> Option<Chunk> {
        let key = node.key();
        let chunk = self.tree_nodes.get(&key)?;
        if !self.nodes[id].disk.holds(&key) {
            self.source(id, &key, &[])?;
            self.stats.manifest_bytes += chunk.len() as u64;
        }
        Some(chunk.clone())
    }

    /// Writes the changes to the reference table one row at a time. An [interruption](TraceEvent::Interrupt) can stop
    /// the node before any row.
    fn write_changes(&mut self, id: NodeId, job: &RunningUpdate, step: &HistoryStep, changes: &[ManifestChange]) {
        for &ManifestChange { key, chunk, added, is_node } in changes {
            let left = self.nodes[id].writes_left;
            self.nodes[id].writes_left = left.and_then(|left| left.checked_sub(1));
            if left == Some(0) {
                self.log_event(|| format!("node {id} is interrupted in publication {}", key_in(job.by.publication)));
                self.stats.interruptions += 1;
                self.after(REBOOT_TIME, Event::Trace(TraceEvent::Start(id)));
                return self.stop(id);
            }
            let span = SpanReference { epoch: job.epoch, is_node, versions: step.span };
            if added {
                self.change_row(id, key, chunk, |row, _| row.include_versions(job.by, span));
            } else {
                self.change_row(id, key, chunk, |row, now| row.exclude_versions(job.by.publication, span, now));
            }
        }
        let keys: Vec<Key> = changes.iter().map(|change| change.key).collect();
        self.report_rows(id, &keys, &job.ranges, changes.iter().any(|change| !change.added));
    }

    fn finish_update(&mut self, id: NodeId, job: &RunningUpdate) {
        let (history, starts) = (job.by.publication, self.nodes[id].starts);
        let disk = &mut self.nodes[id].disk;
        if job.removes {
            disk.covered.remove(&history);
        } else if let Some(versions) = job.update.indexed() {
            disk.histories.insert(history, (job.epoch, versions.clone()));
            disk.covered.insert(history, job.ranges.clone());
            if job.needs_sweep == Some(true) {
                disk.sweeps.insert(history, job.epoch);
                let wait = self.rng.duration_below(SWEEP_TIME);
                self.after(wait, Event::Sweep { node: id, starts });
            }
            self.check_history(id, history, versions, &job.ranges);
        }
        self.finish_read(id, history, job.update.is_complete());
    }

    /// Removes the stale references that completed rebuilds of histories did not renew.
    pub(crate) fn sweep(&mut self, id: NodeId) {
        for (history, epoch) in std::mem::take(&mut self.nodes[id].disk.sweeps) {
            self.stats.sweeps += 1;
            self.change_references(id, history, |row, now| row.sweep(history, epoch, now));
            self.send(id, RepairInput::Unreferenced);
            self.send(id, RepairInput::Changed(KeyRange::ALL));
        }
    }
}
