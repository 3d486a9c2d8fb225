//! Updates the reference table to match the live versions of one catalogue entry (a
//! [history](p2p_protocol::replication::history)).
//!
//! An update is normally incremental. The history is rebuilt from all its manifests if a manifest that the update needs
//! is gone, after a crash during an update, when the node's key ranges grow, when a version other than the lowest is
//! dropped, and whenever a check of the table indexes it again.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use p2p_node_store::StoreError;
use p2p_protocol::{
    manifest::{ManifestChange, ManifestDiff},
    replication::{
        KeyRange, KeyRangeSet, PIN, Referrer, RowEdit,
        history::{HistoryStep, HistoryUpdate, HistoryVersions, StepOutcome, VersionSpan},
        indexer::IndexerSource,
    },
};
use tokio::time::Instant;

use super::{
    RepairDeps,
    diff_cache::{DiffCache, DiffQuery},
    index_job::{TouchedKeys, begin_fetch},
    index_source::live_versions,
    unreadable::ManifestGaps,
};
use crate::copies::references::{HistoryEpoch, ReferenceTable};

/// Number of row changes collected before they are written, so that a small difference between versions takes one
/// write.
const WRITE_CHANGES: usize = 1024;
/// Maximum time for which an update defers to bursts of foreground reads and writes. The limit is needed because repair
/// waits for the update, and a server may never be idle.
const MAX_YIELD: Duration = Duration::from_secs(120);

/// One update of the reference table for a history (the live versions of one catalogue entry).
#[derive(Debug)]
pub(super) struct HistoryJob<'a> {
    deps: &'a RepairDeps,
    diffs: &'a DiffCache,
    source: &'a IndexerSource,
    /// Key ranges to index. Stored chunks outside them are indexed too.
    ranges: Arc<KeyRangeSet>,
    /// The row edits for at most the first [`WRITE_CHANGES`] changes. For later changes, only the keys are recorded, in
    /// `touched`.
    pub(super) edits: Vec<RowEdit>,
    pub(super) touched: TouchedKeys,
    /// Whether a reference may have been removed.
    pub(super) removed: bool,
    /// Whether a rebuild has left outdated references for [`sweep`] to remove.
    pub(super) needs_sweep: bool,
    pub(super) gaps: ManifestGaps,
    began: Instant,
}

impl<'a> HistoryJob<'a> {
    pub(super) fn new(
        deps: &'a RepairDeps,
        diffs: &'a DiffCache,
        source: &'a IndexerSource,
        ranges: Arc<KeyRangeSet>,
    ) -> Self {
        let (edits, touched) = (Vec::new(), TouchedKeys::default());
        Self {
            deps,
            diffs,
            source,
            ranges,
            edits,
            touched,
            removed: false,
            needs_sweep: false,
            gaps: ManifestGaps::new(),
            began: Instant::now(),
        }
    }

    /// Indexes the history's live versions, from scratch if `rebuild` is set. Returns `false` if any version's manifest
    /// could not be read in full.
    pub(super) async fn update(&mut self, rebuild: bool) -> Result<bool, StoreError> {
        let (id, catalogue, source) = (self.source.publication, self.deps.catalogue.clone(), self.source.clone());
        let archive = self.deps.archive.clone().filter(|_| source.copies == PIN);
        let read = move |table: &ReferenceTable| {
            let versions = match archive.zip(source.entry) {
                Some((archive, entry)) => Some(archive.history(&entry)?),
                None => live_versions(&catalogue, &source),
            };
            Ok((table.indexed_history(id)?, versions))
        };
        let (indexed, Some(live)) = self.with_table(read).await? else { return Ok(false) };
        let (saved_epoch, indexed) = indexed.filter(|_| !rebuild).unzip();
        let mut update = HistoryUpdate::new(indexed, live);
        if let Some(epoch) = saved_epoch {
            if update.next_step().is_none() {
                return Ok(true);
            }
            self.with_table(move |table| table.invalidate_history(id)).await?;
            self.run_steps(&mut update, epoch).await?;
        }
        let epoch = match saved_epoch.filter(|_| !update.is_rebuild()) {
            Some(epoch) => epoch,
            None => {
                // The incremental update may have failed to read the manifest of a dropped version. A rebuild does not
                // need that manifest, so the recorded gaps are cleared.
                self.gaps.clear();
                tracing::debug!(id, "indexing a history from scratch");
                let epoch = self.with_table(move |table| table.begin_epoch(id)).await?;
                self.run_steps(&mut update, epoch).await?;
                epoch
            }
        };
        if let Some(versions) = update.indexed().cloned() {
            let covered = self.ranges.clone();
            self.with_table(move |table| table.save_history(id, epoch, &versions, &covered)).await?;
            self.needs_sweep = epoch.needs_sweep;
        }
        Ok(update.is_complete())
    }

    /// Removes the history's references incrementally. Returns `false` if that is impossible, in which case they must
    /// be purged by a full table scan.
    pub(super) async fn remove(&mut self) -> Result<bool, StoreError> {
        let id = self.source.publication;
        let Some((epoch, indexed)) = self.with_table(move |table| table.indexed_history(id)).await? else {
            return Ok(false);
        };
        self.with_table(move |table| table.forget_history(id)).await?;
        let mut update = HistoryUpdate::new(Some(indexed), HistoryVersions::new());
        self.run_steps(&mut update, epoch).await?;
        if !update.is_rebuild() {
            self.with_table(move |table| table.set_covered(id, None)).await?;
        }
        Ok(!update.is_rebuild())
    }

    /// Runs the steps of an update until it ends or turns into a rebuild.
    async fn run_steps(&mut self, update: &mut HistoryUpdate, epoch: HistoryEpoch) -> Result<(), StoreError> {
        let rebuild = update.is_rebuild();
        while update.is_rebuild() == rebuild
            && let Some(step) = update.next_step()
        {
            let outcome = self.compare(&step, epoch, rebuild).await?;
            update.finish_step(&step, outcome);
        }
        Ok(())
    }

    async fn compare(
        &mut self,
        step: &HistoryStep,
        epoch: HistoryEpoch,
        rebuild: bool,
    ) -> Result<StepOutcome, StoreError> {
        let strays = self.deps.references.occupied_gaps(&self.ranges)?;
        let ranges: KeyRangeSet = self.ranges.iter().chain(strays.iter()).collect();
        let Some(manifest) = step.new.or(step.old).filter(|_| !ranges.is_empty()) else {
            return Ok(StepOutcome::Applied);
        };
        let query = DiffQuery { old: step.old, new: step.new, ranges: ranges.clone() };
        // A rebuild bypasses the cache and reads the manifests, so that it notices if a manifest is lost.
        if !rebuild && let Some(changes) = self.diffs.take(&query) {
            tracing::debug!(changes = changes.len(), "reusing the difference of two versions");
            return self.write(epoch, step.span, changes).await.map(|()| StepOutcome::Applied);
        }
        let job = &begin_fetch(self.deps, self.source, manifest.root);
        let (mut diff, mut changes, mut started) = (ManifestDiff::new(step.old, step.new, ranges), Vec::new(), false);
        while let Some(wanted) = diff.wanted() {
            let nodes = join_all(wanted.iter().map(|node| async move { job.manifest_node(*node).await.ok()? })).await;
            if let Some((node, _)) = wanted.iter().zip(&nodes).find(|(_, read)| read.is_none()) {
                self.gaps.entry(manifest.root).or_insert(node.cid);
            }
            let lacks_root = wanted.iter().zip(&nodes).any(|(node, read)| node.cid == manifest.root && read.is_none());
            if lacks_root && !started {
                return Ok(StepOutcome::NotStarted);
            }
            changes.extend(diff.advance(nodes));
            if diff.has_gaps() && !rebuild {
                return Ok(StepOutcome::Incomplete);
            }
            if changes.len() >= WRITE_CHANGES {
                started = true;
                self.write(epoch, step.span, std::mem::take(&mut changes)).await?;
                // Each large update ends in a scan of all rows. Pausing during a burst of writes lets the many versions
                // of an initial sync share one update.
                if self.source.copies != PIN && self.began.elapsed() < MAX_YIELD {
                    self.deps.transfer.throttle().pause_in_burst().await;
                }
            }
        }
        let follows_latest = step.span.first > 0 && step.span.last == u64::MAX;
        if follows_latest && !started && !diff.has_gaps() {
            self.diffs.insert(query, &changes);
        }
        self.write(epoch, step.span, changes).await?;
        if diff.is_malformed() {
            tracing::warn!(root = %manifest.root, "ignoring a malformed part of a manifest");
        }
        Ok(if diff.has_gaps() { StepOutcome::Incomplete } else { StepOutcome::Applied })
    }

    async fn write(
        &mut self,
        epoch: HistoryEpoch,
        span: VersionSpan,
        changes: Vec<ManifestChange>,
    ) -> Result<(), StoreError> {
        let by = Referrer { publication: self.source.publication, copies: self.source.copies };
        let (ranges, is_small) = (self.ranges.clone(), self.edits.len() + changes.len() < WRITE_CHANGES);
        let write = move |table: &ReferenceTable| {
            let mut selected = Vec::with_capacity(changes.len());
            for change in changes {
                if ranges.contains(&change.key) || table.row(&change.key)?.is_some() {
                    selected.push(change);
                }
            }
            if is_small {
                return Ok((table.edit_spans(by, epoch, span, &selected)?, Vec::new()));
            }
            table.change_spans(by, epoch, span, &selected).map(|()| (Vec::new(), selected))
        };
        let (edits, written) = self.with_table(write).await?;
        self.removed |= written.iter().any(|change| !change.added);
        self.removed |= edits.iter().any(|edit| !edit.after.is_referenced());
        self.edits.extend(edits);
        self.touched.record(written.iter().map(|change| change.key));
        Ok(())
    }

    async fn with_table<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ReferenceTable) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        // Pins are not throttled, because a user is waiting.
        match self.source.copies {
            PIN => self.deps.with_table(work).await,
            _ => self.deps.with_table_throttled(work).await,
        }
    }
}

/// Removes the outdated references left by all completed history rebuilds, in a single table scan. Returns whether a
/// scan was needed.
pub(super) async fn sweep(deps: &RepairDeps) -> Result<bool, StoreError> {
    let sweeps = Arc::new(deps.with_table(|table| table.pending_sweeps()).await?);
    let mut next = (!sweeps.is_empty()).then_some(KeyRange::ALL);
    while let Some(range) = next {
        let sweeps = sweeps.clone();
        next = deps.with_table_throttled(move |table| table.sweep(&sweeps, &range)).await?;
    }
    Ok(!sweeps.is_empty())
}
