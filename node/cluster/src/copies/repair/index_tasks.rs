//! Defines the tasks that the indexer driver runs concurrently. Each task changes rows of the reference table and then
//! notifies the repair loop.

use std::sync::Arc;

use p2p_node_store::StoreError;
use p2p_node_util::runner::now;
use p2p_protocol::replication::{
    self, KeyRange, KeyRangeSet,
    indexer::{IndexerInput, IndexerSource},
};
use tokio::sync::{Notify, mpsc};

use super::{
    RepairDeps,
    diff_cache::DiffCache,
    history_job::{HistoryJob, sweep},
    index_job::{IndexMode, InlineJob},
    unreadable::UnreadableVersions,
};

/// State shared by all manifest reads during one run of the indexer. Cheap to clone.
#[derive(Clone)]
pub(super) struct IndexerShared {
    /// Notified after a rebuild of a history.
    pub(super) sweep_due: Arc<Notify>,
    pub(super) diffs: Arc<DiffCache>,
    pub(super) unreadable: UnreadableVersions,
}

/// Updates a history's references over the key ranges `covers`, rebuilding them from scratch if `ranges` is not empty.
/// If `covers` is `None`, removes the history's references from `ranges` instead.
pub(super) async fn index_history(
    deps: RepairDeps,
    repair_tx: mpsc::Sender<replication::RepairInput>,
    IndexerShared { sweep_due, diffs, unreadable }: IndexerShared,
    source: IndexerSource,
    ranges: Arc<KeyRangeSet>,
    covers: Option<Arc<KeyRangeSet>>,
) -> Option<IndexerInput> {
    let indexed = covers.as_ref().unwrap_or(&ranges);
    let (mut job, begun) = (HistoryJob::new(&deps, &diffs, &source, indexed.clone()), now());
    let complete =
        warn_on_error(if covers.is_some() { job.update(!ranges.is_empty()).await } else { job.remove().await });
    if covers.is_some() && !complete {
        unreadable.on_failed(&deps, &source, &job.gaps);
    }
    if job.needs_sweep {
        sweep_due.notify_one();
    }
    // The send error can be ignored, because the repair loop outlives the senders.
    let _ = repair_tx.send(replication::RepairInput::Edited(begun, job.edits)).await;
    notify_repair(&repair_tx, !job.removed, job.touched.changed(indexed).iter()).await;
    Some(IndexerInput::Done { publication: source.publication, complete })
}

/// Removes outdated references left by history rebuilds: once at the start, and then whenever `due` is notified. Never
/// returns.
pub(super) async fn run_sweeps(deps: RepairDeps, repair_tx: mpsc::Sender<replication::RepairInput>, due: Arc<Notify>) {
    loop {
        if warn_on_error(sweep(&deps).await) {
            notify_repair(&repair_tx, false, [KeyRange::ALL].into_iter()).await;
        }
        due.notified().await;
    }
}

/// Indexes a batch of publications with inline listings.
pub(super) async fn index_inline(
    deps: RepairDeps,
    repair_tx: mpsc::Sender<replication::RepairInput>,
    inline: Vec<InlineJob>,
) -> IndexerInput {
    let ids: Vec<u64> = inline.iter().map(|inline| inline.publication).collect();
    let removes = inline.iter().any(|inline| inline.mode == IndexMode::Remove);
    let references = deps.references.clone();
    let result = deps.run_throttled(move || InlineJob::apply_all(&references, inline)).await;
    match result.map_err(|_| StoreError::Closed).and_then(|result| result) {
        Ok(touched) => {
            notify_repair(&repair_tx, !removes, touched.into_iter().map(KeyRange::single)).await;
            IndexerInput::Completed(ids)
        }
        Err(error) => {
            warn_on_error(Err(error));
            IndexerInput::Failed(ids)
        }
    }
}

/// Removes all references of the publications `ids` by scanning the whole table.
pub(super) async fn purge(
    deps: RepairDeps,
    repair_tx: mpsc::Sender<replication::RepairInput>,
    ids: Vec<u64>,
) -> Option<IndexerInput> {
    let (references, purged) = (deps.references.clone(), ids.iter().copied().collect());
    let step = move || {
        references.purge(&purged).and_then(|()| purged.iter().try_for_each(|id| references.set_covered(*id, None)))
    };
    let purged = deps.run_throttled(step).await.unwrap_or_else(|unfinished| Err(unfinished.into()));
    warn_on_error(purged.map(|()| true));
    notify_repair(&repair_tx, false, [KeyRange::ALL].into_iter()).await;
    Some(IndexerInput::Completed(ids))
}

/// Reports changed ranges to the repair loop, and whether references were removed.
pub(super) async fn notify_repair(
    repair_tx: &mpsc::Sender<replication::RepairInput>,
    add: bool,
    ranges: impl Iterator<Item = KeyRange>,
) {
    // Send errors can be ignored, because the repair loop outlives the senders.
    if !add {
        let _ = repair_tx.send(replication::RepairInput::Unreferenced).await;
    }
    for range in ranges {
        let _ = repair_tx.send(replication::RepairInput::Changed(range)).await;
    }
}

/// Unwraps `outcome`. An error is logged and returned as `false`.
pub(super) fn warn_on_error(outcome: Result<bool, StoreError>) -> bool {
    outcome.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot update the local index for published or pinned content");
        false
    })
}
