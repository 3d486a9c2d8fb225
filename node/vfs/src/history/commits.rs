//! Applies retention to each of the writer's commits, and watches them for mass rewrites.

use std::sync::Arc;

use futures::{FutureExt as _, future::BoxFuture};
use p2p_protocol::catalogue::Publication;

use super::{History, HistoryDeps, HistoryState, rewrites::RewriteWatch};
use crate::{
    Result,
    writer::{
        Writer,
        hooks::{ComingCommit, CommitHooks, FinishedCommit, PublishStep, ReplacedFiles},
    },
};

/// The history floor without the writer below it. The writer owns one of these, so a whole [`History`] would be a
/// reference cycle.
#[derive(Clone)]
pub(crate) struct HistoryHooks {
    deps: Arc<HistoryDeps>,
    shared: Arc<HistoryState>,
}

impl HistoryHooks {
    pub(crate) fn new(deps: HistoryDeps) -> Self {
        Self { deps: Arc::new(deps), shared: Arc::default() }
    }

    /// Returns the history floor on top of `writer`, with that handle's login.
    pub(crate) fn above(&self, writer: &Writer) -> History {
        History { writer: writer.clone(), deps: self.deps.clone(), shared: self.shared.clone() }
    }
}

impl CommitHooks for HistoryHooks {
    fn before_commit<'a>(
        &'a self,
        writer: &'a Writer,
        commit: ComingCommit<'a>,
        publish: PublishStep<'a>,
    ) -> BoxFuture<'a, Result<Publication>> {
        async move { self.above(writer).retain_and_publish(commit, publish).await }.boxed()
    }

    fn after_commit<'a>(&'a self, writer: &'a Writer, commit: FinishedCommit<'a>) -> BoxFuture<'a, ()> {
        async move {
            let FinishedCommit { heads, version, drive } = commit;
            if let Some(name) = &version.name {
                RewriteWatch { history: &self.above(writer), name }.examine(heads, version, drive).await;
            }
        }
        .boxed()
    }
}

impl History {
    async fn retain_and_publish(&self, commit: ComingCommit<'_>, publish: PublishStep<'_>) -> Result<Publication> {
        let ComingCommit { name, line, rule, policy, keep, inherited, replaced, time, wait } = commit;
        if let Some(ReplacedFiles { tree, entries }) = replaced {
            self.keep_before_deletion(&tree, &entries).await?;
        }
        let kept = self.retain(name, line, rule, policy, time, wait).await?;
        // A `keep` of 0 means all versions, so it must not drop the snapshots of the oldest ones.
        if keep.is_none_or(|keep| keep == 0) {
            return publish(kept).await;
        }
        let publish = async {
            let publication = publish(kept).await?;
            self.end_retention(name).await?;
            Ok(publication)
        };
        // Only a changed count lists the dropped versions as restorable. Repeating it, as a nightly add does, is
        // routine pruning.
        if keep == inherited.keep { publish.await } else { self.with_way_back(name, publish).await }
    }
}
