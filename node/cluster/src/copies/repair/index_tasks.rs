//! Defines the tasks that the indexer driver runs concurrently. Each task changes rows of the reference table and then
//! notifies the repair loop.

use std::{collections::BTreeSet, sync::Arc};

use p2p_node_store::StoreError;
use p2p_node_util::runner::now;
use p2p_protocol::replication::{
    KeyRange, KeyRangeSet, RepairInput,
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
    pub(super) deps: RepairDeps,
    /// Sends inputs to the repair loop. Send errors can be ignored, because the repair loop outlives the senders.
    pub(super) repair_tx: mpsc::Sender<RepairInput>,
    /// Notified after a rebuild of a history.
    pub(super) sweep_due: Arc<Notify>,
    pub(super) diffs: Arc<DiffCache>,
    pub(super) unreadable: UnreadableVersions,
}

impl IndexerShared {
    /// Updates a history's references over the key ranges `covers`, rebuilding them from scratch if `ranges` is not
    /// empty. If `covers` is `None`, removes the history's references from `ranges` instead.
    pub(super) async fn index_history(
        self,
        source: IndexerSource,
        ranges: Arc<KeyRangeSet>,
        covers: Option<Arc<KeyRangeSet>>,
    ) -> Option<IndexerInput> {
        let indexed = covers.as_ref().unwrap_or(&ranges);
        let (mut job, begun) = (HistoryJob::new(&self.deps, &self.diffs, &source, indexed.clone()), now());
        let complete =
            warn_on_error(if covers.is_some() { job.update(!ranges.is_empty()).await } else { job.remove().await });
        if covers.is_some() && !complete {
            self.unreadable.on_failed(&self.deps, &source, &job.gaps);
        }
        if job.needs_sweep {
            self.sweep_due.notify_one();
        }
        let _ = self.repair_tx.send(RepairInput::Edited(begun, job.edits)).await;
        self.notify_repair(!job.removed, job.touched.changed(indexed).iter()).await;
        Some(IndexerInput::Done { publication: source.publication, complete })
    }

    /// Removes outdated references left by history rebuilds: once at the start, and then whenever `sweep_due` is
    /// notified. Never returns.
    pub(super) async fn run_sweeps(self) {
        loop {
            if warn_on_error(sweep(&self.deps).await) {
                self.notify_repair(false, [KeyRange::ALL].into_iter()).await;
            }
            self.sweep_due.notified().await;
        }
    }

    /// Indexes a batch of publications with inline listings.
    pub(super) async fn index_inline(self, inline: Vec<InlineJob>) -> IndexerInput {
        let ids: Vec<u64> = inline.iter().map(|inline| inline.reference.publication).collect();
        let removes = inline.iter().any(|inline| inline.mode == IndexMode::Remove);
        let result = self.deps.with_table_throttled(move |table| InlineJob::apply_all(table, inline)).await;
        match result {
            Ok(touched) => {
                self.notify_repair(!removes, touched.into_iter().map(KeyRange::single)).await;
                IndexerInput::Completed(ids)
            }
            Err(error) => {
                warn_on_error(Err(error));
                IndexerInput::Failed(ids)
            }
        }
    }

    /// Removes all references of the publications `ids` by scanning the whole table.
    pub(super) async fn purge(self, ids: Vec<u64>) -> Option<IndexerInput> {
        let purged: BTreeSet<u64> = ids.iter().copied().collect();
        let purging = self.deps.with_table_throttled(move |table| {
            table.purge(&purged)?;
            purged.iter().try_for_each(|id| table.set_covered(*id, None))
        });
        warn_on_error(purging.await.map(|()| true));
        self.notify_repair(false, [KeyRange::ALL].into_iter()).await;
        Some(IndexerInput::Completed(ids))
    }

    /// Reports changed ranges to the repair loop, and whether references were removed.
    pub(super) async fn notify_repair(&self, add: bool, ranges: impl Iterator<Item = KeyRange>) {
        if !add {
            let _ = self.repair_tx.send(RepairInput::Unreferenced).await;
        }
        for range in ranges {
            let _ = self.repair_tx.send(RepairInput::Changed(range)).await;
        }
    }
}

/// Unwraps `outcome`. An error is logged and returned as `false`.
pub(super) fn warn_on_error(outcome: Result<bool, StoreError>) -> bool {
    outcome.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot update the local index for published or pinned content");
        false
    })
}
