//! One-way sync: saves versions of a local folder, and never writes to the folder.
//!
//! A [`round`] runs the same walk as `add`, restricted by a [`guide`] to the changed directories. It takes everything
//! else from the [`previous`] version, and publishes the result. [`losses`] decides which deleted entries are dropped
//! from the new version, and [`standing`] determines how the folder relates to the versions of its name.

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
    worker::{FolderWorker, RoundCause, RoundEnd, RoundRequest, SyncDirection},
};

#[derive(Default, Debug)]
pub(super) struct OneWayRounds {
    skipped: Arc<[SkippedEntry]>,
    /// [`RoundReport::notes`] and [`RoundReport::unmatched`] of the last walk.
    notes: Vec<String>,
    unmatched: Vec<String>,
    /// Whether a hard-linked file has changed. Only a full scan finds its other paths.
    has_changed_link: bool,
    /// Whether all files have been reread since the last successful round, in which case rereading them again would not
    /// help.
    has_reread: bool,
    /// Whether the last round deferred files to the next round, which follows immediately.
    has_more: bool,
    /// Whether the remembered [`patterns`] have been loaded into the filter. `unsaved_patterns` holds an update of them
    /// that could not be saved yet.
    has_patterns: bool,
    unsaved_patterns: Arc<Mutex<Option<PatternMemory>>>,
    /// The entries that, in the last full walk, were excluded only by patterns that the folder no longer has.
    withheld: Option<WithheldEntries>,
    must_walk_again: bool,
    /// The renames that are not in any version yet. They let the saved version of an unreadable entry follow it to its
    /// new path. Only renames that a watch has reported are known. After any other rename of its directory, an
    /// unreadable file's saved version goes to the trash.
    renames: ReportedRenames,
    /// The Unix time at which the round that made the last version began, or else this worker's first round. It is
    /// compared with file times, so it comes from the system clock and not from the version's timestamp, which can be
    /// ahead of that clock.
    base_began: Option<Duration>,
}

impl SyncDirection for OneWayRounds {
    /// The quiet period is longer than the 2 s during which the scan cache distrusts the times of a just-modified file.
    const PACE: RoundPace = RoundPace {
        quiet: Duration::from_millis(2100),
        max_wait: Duration::from_secs(8),
        burst: 0,
        retry_pause: VERSION_INTERVAL,
    };

    fn answer<'a>(worker: &'a mut FolderWorker<Self>, request: &RoundRequest) -> BoxFuture<'a, Result<RoundReport>> {
        worker.answer(request.command.clone(), request.progress.clone()).boxed()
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
        self.set_paused(command.paused);
        // A new folder must load its `.stignore` before its record is saved, because from then on a restart resumes the
        // folder.
        if !self.record.is_saved() {
            self.recall_patterns().await?;
        }
        // Save the options now, because the first round may take days.
        self.save().await?;
        self.save_patterns().await?;
        let mut receipt = None;
        if !self.record.is_paused() {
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
                // A confirmation applies only to the question that the user saw, not to those of later rounds.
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
        let withheld = if self.record.is_paused() { Vec::new() } else { self.inbox.filter.withheld_repositories() };
        Ok(RoundReport {
            receipt,
            notes: notes.clone(),
            unmatched: unmatched.clone(),
            withheld,
            ..RoundReport::default()
        })
    }

    /// Releases the held patterns if `decision` confirms that. Returns the decision that remains for the round, which
    /// is `Scan` if the confirmation was used up here.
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

    /// Runs a round and updates the folder's status. If stored chunks turn out to be missing, repeats the round with
    /// every file reread.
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
            Ok(_) if self.record.deletions_wait() => FolderCondition::DeletionsWait(self.vanished.clone()),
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
        } else if lock(&self.intake).space.is_short {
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
