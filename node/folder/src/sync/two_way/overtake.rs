//! Syncs small changes of a two-way folder while a long transfer is running, so that the transfer does not delay them.
//!
//! A transfer only reads files or fills staging slots, so other rounds can run at the same time. They handle the small
//! changes that are not part of the transfer. The round that was overtaken then examines the folder again, and uses
//! those of its transferred files that are still valid.

pub(crate) mod transfer;

use std::{future::pending, mem, pin::pin, sync::Arc, time::Duration};

use futures::{
    FutureExt as _,
    future::{BoxFuture, maybe_done},
};
use p2p_node_util::lock;
use tokio::time::{Instant, sleep};

use self::transfer::LongTransfer;
use super::{context::TwoWayRound, folder::OpenFolder, order::TwoWayOrder};
use crate::sync::{
    FolderSyncError, Result,
    intake::{head_start, pause_after},
    worker::{AwaitedWork, RoundCause},
};

impl TwoWayRound<'_> {
    /// Waits for a `transfer`, and runs rounds for small changes in the meantime. If any ran, also returns the
    /// description of the transfer that `describe` gave before them, and the caller must then call
    /// [`catch_up`](Self::catch_up).
    pub(crate) async fn let_others_pass<T>(
        &mut self,
        mut transfer: BoxFuture<'static, T>,
        describe: impl FnOnce(&OpenFolder) -> LongTransfer,
    ) -> Result<(T, Option<Arc<LongTransfer>>)> {
        // No round may overtake one that carries a user's answer, because the answer applies to the folder as that
        // round found it.
        let is_plain = self.order.overtakes.is_none() && self.order.answer.is_none() && !self.order.only_sends;
        let may_be_passed = is_plain && self.snapshot.is_published && lock(&self.folder.0).record.is_joined;
        tokio::select! {
            biased;
            result = &mut transfer => return Ok((result, None)),
            () = sleep(head_start(self.search_time)), if may_be_passed => {}
        }
        let described = Arc::new(describe(&lock(&self.folder.0)));
        if !described.hurried.is_empty() {
            self.worker.inbox.report(described.hurried.iter().cloned());
        }
        let mut transfer = pin!(maybe_done(transfer));
        let mut pause = None;
        loop {
            let news = async {
                sleep(pause.unwrap_or_default()).await;
                self.worker.wait_for(AwaitedWork::NewChanges).await
            };
            let cause = tokio::select! {
                biased;
                () = &mut transfer => break,
                cause = news => cause,
            };
            // Keep polling the transfer: the small round is never cancelled, and may need semaphore permits that the
            // transfer holds.
            tokio::select! {
                biased;
                search_time = self.overtake(described.clone(), cause) => pause = Some(pause_after(search_time?)),
                () = transfer.as_mut().then(|()| pending()) => {}
            }
        }
        Ok((transfer.take_output().expect("the loop ends with it"), pause.map(|_| described)))
    }

    /// Runs a round for small changes, and returns the time that it spent searching for changes.
    fn overtake(&mut self, transfer: Arc<LongTransfer>, cause: RoundCause) -> BoxFuture<'_, Result<Duration>> {
        async move {
            let _upload_rests = self.pace.hold().await;
            self.worker.direction.backlog.mark_incomplete();
            let mut order = match cause {
                RoundCause::Changes => self.worker.take_new_changes().into(),
                RoundCause::Version => TwoWayOrder::background(),
            };
            order.wishes.encrypts = self.order.wishes.encrypts;
            // The next regular round handles everything that this round skips, and reports any failures.
            self.worker.revisit.merge(order.changed.clone());
            lock(&self.worker.inbox.pending).closed.extend(order.closed.iter().cloned());
            let Ok(snapshot) = self.worker.direction.name.snapshot(&order.wishes).await else {
                return Ok(Duration::ZERO);
            };
            lock(&self.folder.0).busy_slots = transfer.slots.clone();
            order.overtakes = Some(transfer);
            let unread = self.worker.direction.unread.clone();
            let skipped = lock(&self.folder.0).findings.skipped.clone();
            let last_step = lock(&self.worker.save_watch).last_step();
            let mut round = TwoWayRound::new(self.worker, self.folder, &order, snapshot);
            let outcome = round.run().await;
            let search_time = round.search_time;
            // Restore the time of the last progress, so that small saves do not hide a transfer that hangs.
            lock(&self.worker.save_watch).set_last_step(last_step);
            self.worker.direction.unread = unread;
            lock(&self.folder.0).findings.skipped = skipped;
            lock(&self.folder.0).busy_slots = 0..0;
            self.worker.report_busy();
            if outcome.as_ref().is_ok_and(|outcome| outcome.has_left_small) {
                lock(&self.worker.inbox.pending).paths.merge(order.changed);
                self.worker.inbox.report([]);
            }
            match outcome {
                Ok(outcome) if outcome.receipt.is_some() => {
                    self.worker.schedule.count_version(Instant::now());
                    // Request another round, because the contents of a moved directory are listed only in the round
                    // after the move.
                    let unlisted = mem::take(&mut lock(&self.folder.0).findings.revisit);
                    if !unlisted.is_empty() {
                        self.worker.inbox.report(unlisted.paths().cloned());
                    }
                }
                Ok(_) => {}
                // After a disk error the record must be reloaded, so the outer round fails too.
                Err(why @ FolderSyncError::Disk(_)) => return Err(why),
                Err(error) => tracing::debug!(%error, "small changes cannot pass a transfer"),
            }
            Ok(search_time)
        }
        .boxed()
    }
}
