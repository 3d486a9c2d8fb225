//! Runs a backup by itself: at its interval, when its disk appears, and soon after a failure. It checks it weekly.

use std::{sync::Arc, time::Duration};

use p2p_node_util::{
    lock,
    worker::{NextRound, ProgressGauge, RoundOutcome, Setback, SetbackKind, Worker, WorkerPlan},
};
use tokio::{
    sync::oneshot,
    time::{Interval, MissedTickBehavior, interval},
};

use super::OwnBackup;
use crate::{
    BackupError, Result, RunOutcome, check, now, record::BackupLedger, storage::RepositoryPart, update::update,
};

/// How often the date is read, which counts a sleep, and a disk is looked for. The system answers that from its cache.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Bounds of the pause after a failed run, which doubles. It is never longer than the backup's interval.
const MIN_RETRY: Duration = Duration::from_secs(4);
const MAX_RETRY: Duration = Duration::from_secs(1800);
const CHECK_SECONDS: u64 = 7 * 24 * 3600;
/// Thinning and checking a large repository over a slow line show no progress for hours.
const HANG_LIMIT: Duration = Duration::from_secs(6 * 3600);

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
        if std::mem::take(&mut self.has_appeared) || is_due || backup.has_failed() {
            backup.run().await?;
            // A first run has just read its snapshots back, and its user may be waiting for the disk.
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

    /// Ends the long pause after a failure when the disk is back, or a command has mended or removed the backup.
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
    fn has_failed(&self) -> bool {
        lock(&self.failure).is_some()
    }

    /// Is true for a target that is no directory.
    async fn is_plugged_in(&self) -> bool {
        let Some(path) = self.settings.target.local_path() else { return true };
        let config = path.join(RepositoryPart::Config.name());
        let (sender, answer) = oneshot::channel();
        // The threads of the blocking pool would take turns at this, and so never end and give their memory back.
        let _dropped_sender_says_no = std::thread::Builder::new().spawn(move || sender.send(config.exists()));
        answer.await.unwrap_or(false)
    }

    pub(super) async fn run(&self) -> Result<RunOutcome> {
        // Without the other machines' folders, it would pass for a complete backup.
        let outcome = match self.deps.fs.check_joined().await {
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

    async fn check_if_due(&self) {
        let BackupLedger { drilled_at, damage, .. } = lock(&self.ledger).clone();
        if drilled_at.is_some_and(|at| now().abs_diff(at) < CHECK_SECONDS) {
            return;
        }
        // Only a whole check finds what a repair must replace, and shows that it has succeeded.
        if let Err(why) = self.job(if damage.is_some() { check::verify } else { check::drill }).await {
            tracing::warn!("the check of the backup {} failed: {why}", self.name);
        }
    }
}
