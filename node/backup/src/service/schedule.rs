//! Schedules a backup: runs it at its interval, when its disk is plugged in, and soon after a failure, and checks it
//! weekly.

use std::{sync::Arc, time::Duration};

use p2p_node_util::{
    lock,
    worker::{NextRound, ProgressGauge, RoundOutcome, Setback, SetbackKind, Worker, WorkerPlan},
};
use p2p_protocol::evidence::Horizon;
use tokio::{
    sync::oneshot,
    task::spawn_blocking,
    time::{Interval, MissedTickBehavior, interval},
};

use super::own_backup::{OwnBackup, now};
use crate::{
    error::{BackupError, Result},
    operations::{check, local_files::BackupLedger, run::RunOutcome, update::update},
    storage::files::RepositoryPart,
};

/// How often the schedule reads the wall clock (which also advances during suspend) and looks for the backup disk. The
/// operating system answers that lookup from its cache.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Bounds of the exponential backoff after a failed run. The delay never exceeds the backup's interval.
const MIN_RETRY: Duration = Duration::from_secs(4);
const MAX_RETRY: Duration = Duration::from_mins(30);
const CHECK_SECONDS: u64 = 7 * 24 * 3600;
/// How long a job may show no progress before it counts as hung. Pruning or checking a large repository over a slow
/// link shows none for hours.
const HANG_LIMIT: Duration = Duration::from_hours(6);

/// Keeps a backup up to date until it is removed, or the node stops.
pub(super) fn start(backup: Arc<OwnBackup>) {
    let every = Duration::from_secs(backup.settings.every).max(POLL_INTERVAL);
    let progress = backup.progress.subscribe();
    let plan = WorkerPlan {
        subject: Some(backup.name.clone()),
        retry: MIN_RETRY.min(every)..=MAX_RETRY.min(every),
        hang_limit: HANG_LIMIT,
        gauge: Some(ProgressGauge::Own(Box::new(move || progress.borrow().bytes))),
        ..WorkerPlan::new("backup")
    };
    let mut polls = interval(POLL_INTERVAL);
    polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let tasks = backup.deps.tasks.clone();
    let arrivals = backup.deps.fs.names().arrivals();
    let watcher = backup.clone();
    drop(tasks.task(async move {
        while watcher.ended.run_until_cancelled(arrivals.wait()).await.is_some() {
            watcher.note_missed(&arrivals.take());
        }
    }));
    tasks.drive(plan, BackupSchedule { backup, polls, was_unplugged: false, has_appeared: false });
}

struct BackupSchedule {
    backup: Arc<OwnBackup>,
    polls: Interval,
    was_unplugged: bool,
    /// Whether the disk was plugged in since the last run.
    has_appeared: bool,
}

impl BackupSchedule {
    async fn look_for_disk(&mut self) {
        let is_plugged_in = self.backup.is_plugged_in().await;
        self.has_appeared |= is_plugged_in && self.was_unplugged;
        self.was_unplugged = !is_plugged_in;
    }

    async fn run_if_due(&mut self) -> Result<()> {
        self.look_for_disk().await;
        let backup = &self.backup;
        let ran_at = lock(&backup.ledger).ran_at;
        let is_due = ran_at.is_none_or(|at| now().abs_diff(at) >= backup.settings.every);
        if std::mem::take(&mut self.has_appeared) || is_due || backup.has_failed() || backup.has_erasure_due() {
            backup.run().await?;
            // Skip the check after the first run, which has just read its snapshots back. The user may also be waiting
            // to unplug the disk.
            if ran_at.is_some() {
                backup.check_if_due().await;
            }
        }
        Ok(())
    }
}

impl Worker for BackupSchedule {
    async fn round(&mut self) -> RoundOutcome {
        match self.backup.ended.clone().run_until_cancelled(self.run_if_due()).await {
            None => Ok(NextRound::Never),
            Some(Ok(())) => Ok(NextRound::After(POLL_INTERVAL)),
            Some(Err(why)) => Err(Setback::new(SetbackKind::Reported, why)),
        }
    }

    /// Ends the backoff after a failure early if the disk is plugged in again, or if a command has fixed or removed the
    /// backup.
    async fn woken(&mut self) {
        if !self.backup.has_failed() {
            return self.backup.ended.cancelled().await;
        }
        while !self.has_appeared && self.backup.has_failed() && !self.backup.ended.is_cancelled() {
            self.polls.tick().await;
            self.look_for_disk().await;
        }
    }
}

impl OwnBackup {
    /// Records that the backup may lack the saves in `horizon`, so that it is not called complete as of a later time.
    pub(super) fn note_missed(self: &Arc<Self>, horizon: &Horizon) {
        let Some(saved_at) = self.oldest_in(horizon) else { return };
        let has_moved_back = {
            let mut ledger = lock(&self.ledger);
            let earliest = |known: Option<u64>| Some(known.map_or(saved_at, |known| known.min(saved_at)));
            let before = ledger.missed_since;
            ledger.missed_since = earliest(before);
            ledger.missed_by_run = earliest(ledger.missed_by_run);
            ledger.missed_since != before && ledger.missed_since < ledger.complete_at
        };
        if has_moved_back {
            let backup = self.clone();
            drop(self.deps.tasks.task(spawn_blocking(move || backup.save_ledger())));
        }
    }

    fn has_failed(&self) -> bool {
        let is_gone = lock(&self.ledger).gone.is_some();
        is_gone || lock(&self.failure).is_some()
    }

    /// Returns whether the target's disk is present. A friend counts as unplugged from a failed run until the next
    /// connection, and a server never does.
    async fn is_plugged_in(&self) -> bool {
        if let Some(contact) = &self.contact {
            return contact.apart_since().is_none() || !self.has_failed();
        }
        let Some(path) = self.settings.target.local_path() else { return true };
        let config = path.join(RepositoryPart::Config.name());
        let (sender, answer) = oneshot::channel();
        // Use a short-lived thread. On the blocking pool, this poll would keep every thread alive in turn, so none
        // would exit and release its memory.
        let _dropped_sender_says_no = std::thread::Builder::new().spawn(move || sender.send(config.exists()));
        answer.await.unwrap_or(false)
    }

    pub(super) async fn run(self: &Arc<Self>) -> Result<RunOutcome> {
        // Do not run before this machine has joined the network: a backup without the other machines' folders would
        // look complete.
        let outcome = match self.deps.fs.names().check_joined().await {
            Ok(()) => self.job(update).await,
            Err(why) => Err(why.into()),
        };
        if !matches!(outcome, Err(BackupError::Stopped)) {
            let failure = outcome.as_ref().err().cloned();
            let before = std::mem::replace(&mut *lock(&self.failure), failure).map(|why| why.to_string());
            match &outcome {
                Err(why) if before == Some(why.to_string()) => {}
                Err(why) if why.may_pass() => tracing::info!("the backup {} is waiting: {why}", self.name),
                Err(why) => tracing::warn!("the backup {} failed: {why}", self.name),
                Ok(RunOutcome { snapshots: 0, .. }) => {}
                Ok(RunOutcome { snapshots, added_bytes, .. }) => {
                    tracing::info!(snapshots, added_bytes, "wrote the backup {}", self.name);
                }
            }
        }
        outcome
    }

    async fn check_if_due(self: &Arc<Self>) {
        let BackupLedger { drilled_at, damage, .. } = lock(&self.ledger).clone();
        if drilled_at.is_some_and(|at| now().abs_diff(at) < CHECK_SECONDS) {
            return;
        }
        // A damaged backup needs a full check, which alone finds everything that a repair must replace and confirms
        // that the repair succeeded.
        if let Err(why) = self.job(if damage.is_some() { check::verify } else { check::test_restore }).await {
            tracing::warn!("the check of the backup {} failed: {why}", self.name);
        }
    }
}
