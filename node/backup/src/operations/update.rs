//! Implements `backup run`: repairs known damage, writes new snapshots, prunes expired ones, and erases paths.

use p2p_node_util::lock;

use super::{
    erase::erase_due,
    job::BackupJob,
    prune::{forget_expired, note_ages},
    quota::note_quota,
    repair,
    run::{self, RunOutcome},
    spares::SpareFiles,
    suspects::take_left_suspects,
    unreadable_locks::remove_unreadable_locks,
};
use crate::{
    error::{BackupError, Result},
    repository::snapshot::SnapshotList,
    storage::files::RepositoryPart,
};

/// Maximum number of attempts in one run. Repairing one file can reveal the next damaged one: a snapshot, then its
/// index, then its trees.
const MAX_ATTEMPTS: usize = 5;

/// Brings the backup up to date. Damage found along the way is repaired immediately.
pub(crate) fn update(job: &BackupJob) -> Result<RunOutcome> {
    let missed = job.oldest_in(&(job.deps.horizon)());
    lock(&job.ledger).missed_by_run = missed;
    take_left_suspects(job);
    let mut attempts = 1;
    loop {
        let outcome = attempt(job);
        let has_found_more = job.note_damage(&outcome);
        let may_succeed = match outcome {
            Err(BackupError::Damaged(_)) => has_found_more,
            Err(BackupError::Full { .. }) => erase_for_space(job)?,
            _ => false,
        };
        if !may_succeed || attempts == MAX_ATTEMPTS {
            return outcome;
        }
        attempts += 1;
    }
}

/// Does what a run must do even if its target is full. Returns whether an erasure may have freed space.
fn erase_for_space(job: &BackupJob) -> Result<bool> {
    let has_erasure = job.has_erasure_due();
    erase_due(job)?;
    note_quota(job, &job.connect()?)?;
    Ok(has_erasure)
}

fn attempt(job: &BackupJob) -> Result<RunOutcome> {
    let repairs = job.ledger().is_repair_due();
    if repairs {
        job.clear_cache();
    }
    let mut session = job.open()?;
    let has_substitute_config = !job.faults.files().is_empty();
    SpareFiles { job, session: &session }.repair()?;
    if has_substitute_config {
        session = job.open()?;
    }
    let session = &session;
    job.deps.check_server(&session.connection)?;
    remove_unreadable_locks(job, session)?;
    if repairs {
        repair::set_damage_aside(job, session)?;
    }
    let read_snapshots = || {
        let snapshots = SnapshotList::read(session)?;
        job.forget_known_faults();
        // Ignore key and snapshot files that were already suspects, because repairing them from their spare copies has
        // been tried.
        let tried = job.ledger().suspects;
        job.faults.retain(|file| !file.needs_spare() || !tried.contains(file));
        session.connection.check_faults().map(|()| snapshots)
    };
    let mut snapshots = read_snapshots()?;
    let selection = job.selection(&snapshots)?;
    let mut repaired_bytes = 0;
    if repairs {
        repaired_bytes = run::store_again(job, session, &selection, &mut snapshots)?;
        snapshots = read_snapshots()?;
    }
    let mut outcome = run::run(job, session, &selection, &mut snapshots)?;
    outcome.added_bytes += repaired_bytes;
    outcome.vanished = SpareFiles { job, session }.vanished()?;
    job.note_if_changed(|ledger| ledger.gone = None);
    note_ages(job, &snapshots);
    for own in snapshots.folders_of(job.deps.network()).flatten() {
        SpareFiles { job, session }.keep(RepositoryPart::Snapshots.file(own.id))?;
    }
    session.connection.check_faults()?;
    if repairs {
        repair::conclude(job, session)?;
    }
    match forget_expired(job, session, &snapshots) {
        Ok(()) | Err(BackupError::Locked { .. } | BackupError::UnreadableLock(_)) => {
            erase_due(job)?;
            note_quota(job, &session.connection).map(|()| outcome)
        }
        Err(why) => Err(why),
    }
}
