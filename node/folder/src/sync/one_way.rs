//! Keeps the versions of a folder that is never written to.
//!
//! A [`round`] has the walk of `add` visit the changed directories under a [`guide`], takes everything else from the
//! [`previous`] version, and publishes the result without those [`losses`] that may go. [`standing`] relates the
//! folder to the versions of its name.

mod guide;
mod losses;
mod overtake;
mod patterns;
mod previous;
mod round;
pub(super) mod standing;

use std::{
    mem,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use p2p_node_content::{
    inspect::ReadError,
    scanner::{HoldCause, PatternMemory},
};
use p2p_node_util::{io_reason::SkippedEntry, lock, progress::JobProgress};
use p2p_node_vfs::{FsError, Receipt};
use tokio::{sync::watch, time::Instant};

use self::round::RoundOrder;
use super::{
    FolderCondition, FolderSyncError, Result, RoundReport, SyncCommand, SyncDecision, WithheldEntries,
    changes::ChangedPaths,
    renames::ReportedRenames,
    schedule::{RoundPace, VERSION_INTERVAL, WorkLeft},
    worker::{FolderWorker, RoundCause, RoundEnd, SyncDirection},
};

#[derive(Default, Debug)]
pub(super) struct OneWayRounds {
    skipped: Arc<[SkippedEntry]>,
    /// [`RoundReport::notes`] and [`RoundReport::unmatched`] of the last walk.
    notes: Vec<String>,
    unmatched: Vec<String>,
    /// Whether a file with several names has changed, so that only a whole scan finds its other names.
    has_changed_link: bool,
    /// Whether all files were read since the last success. Another reading would not help.
    has_reread: bool,
    /// Whether the last round has left files to the next, which follows at once.
    has_more: bool,
    /// Whether the filter has its memory of [`patterns`], and a change of that which could not be saved yet.
    has_patterns: bool,
    unsaved_patterns: Arc<Mutex<Option<PatternMemory>>>,
    /// What the last whole walk found that only held patterns leave out.
    withheld: Option<WithheldEntries>,
    must_walk_again: bool,
    /// Those that no version has yet. What cannot be read takes its saved version along.
    renames: ReportedRenames,
    /// Unix time at which the round of the last version began, or else this worker's first. It is compared with the
    /// times of files, so it is the system's time and not the version's mark, which can be ahead of that.
    base_began: Option<Duration>,
}

impl SyncDirection for OneWayRounds {
    /// The quiet time exceeds the 2 s within which the walk's record distrusts a file's times.
    const PACE: RoundPace = RoundPace {
        quiet: Duration::from_millis(2100),
        max_wait: Duration::from_secs(8),
        burst: 0,
        retry_pause: VERSION_INTERVAL,
    };

    fn answer(
        worker: &mut FolderWorker<Self>,
        command: SyncCommand,
        progress: watch::Sender<JobProgress>,
    ) -> BoxFuture<'_, Result<RoundReport>> {
        worker.answer(command, progress).boxed()
    }

    fn follow(worker: &mut FolderWorker<Self>, _: RoundCause) -> BoxFuture<'_, ()> {
        let due = worker.take_changes();
        worker
            .run_round(RoundOrder { changed: due.paths, closed: due.closed, ..RoundOrder::default() })
            .map(drop)
            .boxed()
    }
}

impl FolderWorker<OneWayRounds> {
    async fn answer(&mut self, command: SyncCommand, progress: watch::Sender<JobProgress>) -> Result<RoundReport> {
        let decision = self.answer_patterns(command.decision);
        self.record.options.update(command.options);
        self.record.is_paused = command.paused.unwrap_or(self.record.is_paused);
        // A new folder must know of its `.stignore` before a restart can resume it.
        if !self.record.is_saved() {
            self.recall_patterns().await?;
        }
        // The first round may take days.
        self.save().await?;
        self.save_patterns().await?;
        let mut receipt = None;
        if !self.record.is_paused {
            let mut order = RoundOrder {
                changed: ChangedPaths::everything(),
                closed: self.take_changes().closed,
                decision: Some(decision),
                allow_empty: command.allow_empty,
                progress,
                ..RoundOrder::default()
            };
            loop {
                let saved = self.run_round(order.clone()).await?;
                // The answer was for the question that the user has seen.
                if saved.is_some() {
                    order.decision = Some(SyncDecision::Scan);
                }
                receipt = saved.or(receipt);
                if !self.direction.has_more {
                    break;
                }
            }
        }
        let OneWayRounds { notes, unmatched, .. } = &self.direction;
        let withheld = if self.record.is_paused { Vec::new() } else { self.inbox.filter.withheld_repositories() };
        Ok(RoundReport { receipt, notes: notes.clone(), unmatched: unmatched.clone(), warnings: Vec::new(), withheld })
    }

    /// Ends the held patterns if a confirmation is for them, and returns what is left of the decision.
    fn answer_patterns(&self, decision: SyncDecision) -> SyncDecision {
        if decision != SyncDecision::Confirm {
            return decision;
        }
        let view = self.view.borrow().clone();
        let cause = match view.describe(&self.deps.fs).condition {
            FolderCondition::Withholds(withheld) => withheld.cause,
            FolderCondition::InStep if view.obeys_syncthing && view.skipped.is_empty() => HoldCause::Syncthing,
            _ => return decision,
        };
        self.inbox.filter.release(cause);
        SyncDecision::Scan
    }

    /// Runs a round, again with every file read if chunks turn out to be gone, and shows the result.
    async fn run_round(&mut self, order: RoundOrder) -> Result<Option<Receipt>> {
        let began = Instant::now();
        lock(&self.save_watch).follow(&order.progress);
        let has_scanned_all = order.changed.is_everything();
        let is_command = order.decision.is_some();
        let mut outcome = self.round(order.clone()).await;
        if let Err(FolderSyncError::Tree(FsError::Changed(_))) = outcome {
            outcome = self.round(order.clone()).await;
        }
        if let Err(FolderSyncError::Tree(FsError::Unavailable(_) | FsError::Read(ReadError::Missing { .. }))) = outcome
            && (!mem::replace(&mut self.direction.has_reread, true) || order.decision.is_some())
        {
            outcome = self.round(RoundOrder { reread: true, ..order.clone() }).await;
        }
        if let Err(why) = &outcome
            && self.retries_with_fewer(why).await
        {
            self.revisit.merge(order.changed);
            lock(&self.inbox.pending).closed.extend(order.closed);
            self.direction.has_more = true;
            outcome = Ok(None);
        }
        if let Ok(receipt) = outcome {
            outcome = self.walk_for_patterns(receipt, is_command).await;
        }
        self.direction.has_reread &= outcome.is_err();
        let condition = match &outcome {
            Err(why) if self.deps.store.takes_copies() => FolderCondition::Failed(why.clone()),
            Err(why) => FolderCondition::Failed(self.deps.explain(why.clone())),
            Ok(_) if self.record.deletions_wait => FolderCondition::DeletionsWait(self.guard.vanished.clone()),
            Ok(_) => match &self.direction.withheld {
                Some(withheld) => FolderCondition::Withholds(withheld.clone()),
                None if self.busy.is_empty() && !self.direction.has_changed_link && !self.direction.has_more => {
                    FolderCondition::InStep
                }
                None => FolderCondition::Saving,
            },
        };
        if self.direction.has_changed_link {
            self.schedule.hasten_scan();
        }
        let mut left = WorkLeft::Nothing;
        if outcome.is_err() {
            left = WorkLeft::All;
            self.revisit = ChangedPaths::everything();
        } else if self.direction.has_more {
            left = WorkLeft::More;
        } else if lock(&self.intake).space.is_short() {
            left = WorkLeft::Retry;
        }
        self.view.send_modify(|view| {
            view.skipped = self.direction.skipped.clone();
            view.has_unsent = !view.skipped.is_empty();
        });
        self.end_round(RoundEnd {
            began,
            has_scanned_all,
            has_version: matches!(outcome, Ok(Some(_))),
            has_failed: outcome.is_err(),
            has_received: false,
            left,
            condition,
        });
        outcome
    }
}
