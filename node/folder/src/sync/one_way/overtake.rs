//! Saves small changes of a one-way folder while a long upload is running, so that the upload does not delay them.
//!
//! The long round's walk only stores chunks, so rounds for small files can publish versions in the meantime. The long
//! round then merges what they have saved into its own tree before it publishes.

use std::{collections::HashMap, future::pending, pin::pin, time::Duration};

use futures::{
    FutureExt as _,
    future::{BoxFuture, maybe_done},
};
use p2p_node_cluster::copies::replicate::UploadPace;
use p2p_node_util::lock;
use p2p_node_vfs::{
    EditableTree, Transaction,
    trees::{PathChange, TreePath},
};
use tokio::time::{Instant, sleep};

use super::{OneWayRounds, previous::PreviousLinks, round::RoundOrder};
use crate::sync::{
    Result,
    changes::ChangedPaths,
    intake::{head_start, pause_after},
    worker::{AwaitedWork, FolderWorker},
};

/// The longest pause after a small round that made no version. The pause is proportional to that round's duration, but
/// the round may have been waiting for the network, which says nothing about the cost of a scan.
const MAX_PAUSE: Duration = Duration::from_secs(5);

impl FolderWorker<OneWayRounds> {
    /// Waits for `walk`, whose upload `pace` controls, and runs rounds for small files in the meantime. Returns the
    /// walk's output and whether any of those rounds made a version.
    pub(super) async fn let_others_pass<T>(&mut self, walk: BoxFuture<'static, T>, pace: &UploadPace) -> (T, bool) {
        let mut walk = pin!(maybe_done(walk));
        let mut pause = head_start(Duration::ZERO);
        let mut has_version = false;
        loop {
            let news = async {
                sleep(pause).await;
                self.report_busy();
                self.wait_for(AwaitedWork::NewChanges).await
            };
            tokio::select! {
                biased;
                () = &mut walk => break,
                _ = news => {}
            }
            // Keep polling the walk, because the small round may need semaphore permits that the walk holds.
            let began = Instant::now();
            let has_saved = tokio::select! {
                biased;
                has_saved = self.overtake(pace) => has_saved,
                has_saved = walk.as_mut().then(|()| pending()) => has_saved,
            };
            has_version |= has_saved;
            // No pause is needed after a version, because the schedule then adds its own.
            pause = if has_saved { Duration::ZERO } else { pause_after(began.elapsed()).min(MAX_PAUSE) };
        }
        (walk.take_output().expect("the loop ends with it"), has_version)
    }

    /// Runs a small round, and returns whether it has made a version.
    fn overtake<'a>(&'a mut self, pace: &'a UploadPace) -> BoxFuture<'a, bool> {
        async move {
            let due = self.take_new_changes();
            // The next regular round handles everything that this round skips, and reports any failures.
            self.revisit.merge(due.paths.clone());
            lock(&self.inbox.pending).closed.extend(due.closed);
            // The long walk has locked the scan cache, so a full scan would have to read every file.
            if due.paths.is_everything() {
                return false;
            }
            let _upload_rests = pace.hold().await;
            let last_step = lock(&self.save_watch).last_step();
            let outcome = self.round(RoundOrder { changed: due.paths, overtakes: true, ..RoundOrder::default() }).await;
            // Restore the time of the last progress, so that small saves do not hide a long walk that hangs.
            lock(&self.save_watch).set_last_step(last_step);
            match outcome {
                Ok(Some(_)) => self.schedule.count_version(Instant::now()),
                Ok(None) => {}
                Err(ref error) => tracing::debug!(%error, "small changes cannot pass an upload"),
            }
            matches!(outcome, Ok(Some(_)))
        }
        .boxed()
    }

    /// Returns the sizes that the `changed` files have in the `previous` version.
    pub(super) async fn saved_sizes(&self, changed: &ChangedPaths, previous: &EditableTree) -> HashMap<TreePath, u64> {
        let links = PreviousLinks::new(&self.deps.fs, previous);
        let mut sizes = HashMap::new();
        for path in changed.paths() {
            if let Ok(Some(size)) = links.size(path).await {
                sizes.insert(path.clone(), size);
            }
        }
        sizes
    }

    /// Applies the changes that small rounds made between the versions `before` and `now` to the tree of a walk that
    /// began at `before`. Otherwise those files would revert to their old content for one version.
    pub(super) async fn take_over(
        &self,
        before: &EditableTree,
        now: &EditableTree,
        transaction: &mut Transaction,
    ) -> Result<()> {
        let links = PreviousLinks::new(&self.deps.fs, now);
        for PathChange { path, new, .. } in self.deps.fs.trees().changed_files(before, now).await? {
            transaction.reset(&path, new.map(|link| link.cid));
            if new.is_some()
                && let Some(link) = links.attributes(&path).await?
            {
                transaction.put_attributes(&path, link);
            }
        }
        Ok(())
    }
}
