//! Runs a backup by itself: at its interval, when its disk appears, and soon after a failure. It checks it weekly.

use std::{sync::Arc, time::Duration};

use p2p_node_util::lock;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::OwnBackup;
use crate::{
    BackupError, Result, RunOutcome, check,
    job::BackupJob,
    now,
    packs::remove_damage,
    prune::thin,
    record::{BackupDamage, BackupLedger},
    run,
    snapshot::SnapshotList,
    storage::RepositoryPart,
};

/// How often the date is read, which counts a sleep, and a disk is looked for. The system answers that from its cache.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Bounds of the pause after a failed run, which doubles. It is never longer than the backup's interval.
const MIN_RETRY: Duration = Duration::from_secs(4);
const MAX_RETRY: Duration = Duration::from_secs(1800);
const CHECK_SECONDS: u64 = 7 * 24 * 3600;

/// Runs until it is dropped.
pub(super) async fn keep(backup: Arc<OwnBackup>) {
    let interval = Duration::from_secs(backup.settings.every);
    let mut was_plugged_in = backup.is_plugged_in().await;
    let mut retry_at = Instant::now();
    let mut pause = MIN_RETRY;
    loop {
        let is_plugged_in = backup.is_plugged_in().await;
        let has_appeared = is_plugged_in && !was_plugged_in;
        was_plugged_in = is_plugged_in;
        let ran_at = lock(&backup.ledger).ran_at;
        let has_failed = lock(&backup.failure).is_some();
        let is_due = has_failed || ran_at.is_none_or(|at| now().abs_diff(at) >= backup.settings.every);
        if has_appeared || is_due && retry_at <= Instant::now() {
            if backup.run().await.is_ok() {
                pause = MIN_RETRY;
                // A first run has just read its snapshots back, and its user may be waiting for the disk.
                if ran_at.is_some() {
                    backup.check_if_due().await;
                }
            } else {
                retry_at = Instant::now() + pause.min(interval);
                pause = MAX_RETRY.min(2 * pause);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl OwnBackup {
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
        let outcome = self.job(update).await;
        if !matches!(outcome, Err(BackupError::Stopped)) {
            let failure = outcome.as_ref().err().cloned();
            let before = std::mem::replace(&mut *lock(&self.failure), failure).map(|why| why.to_string());
            match &outcome {
                Err(why) if before == Some(why.to_string()) => {}
                Err(why) if why.may_pass() => tracing::info!("the backup {} waits: {why}", self.name),
                Err(why) => tracing::warn!("the backup {} has failed: {why}", self.name),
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
            tracing::warn!("the check of the backup {} has not passed: {why}", self.name);
        }
    }
}

/// Repairs, writes and thins.
fn update(job: &BackupJob) -> Result<RunOutcome> {
    let outcome = try_update(job);
    job.note_damage(&outcome);
    outcome
}

fn try_update(job: &BackupJob) -> Result<RunOutcome> {
    let damage = job.ledger().damage.filter(|damage| damage.is_repair_due);
    if let Some(damage) = &damage {
        remove_damage(job, damage)?;
    }
    let session = job.open()?;
    job.deps.check_server(&session.connection)?;
    let selection = job.selection()?;
    let mut snapshots = SnapshotList::read(&session)?;
    let outcome = run::run(job, &session, &selection, &mut snapshots)?;
    if let Some(damage) = damage {
        job.note(|ledger| ledger.damage = Some(BackupDamage { is_repair_due: false, ..damage }));
    }
    match thin(job, &session, &snapshots) {
        Ok(()) | Err(BackupError::Locked { .. }) => Ok(outcome),
        Err(why) => Err(why),
    }
}
