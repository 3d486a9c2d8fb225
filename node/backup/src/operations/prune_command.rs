//! Runs `backup prune`, which first repairs and updates the backup, so that nothing is deleted that is still needed.

use std::collections::BTreeSet;

use super::{
    job::BackupJob,
    moved::{may_have_moved_files, moved_folders},
    prune::{PruneMode, PruneOutcome, doomed, prune_in},
    repair::drop_unmendable,
    spares::SpareFiles,
    unreadable_locks::remove_unreadable_locks,
    update::update,
};
use crate::{
    error::{BackupError, Result},
    repository::snapshot::SnapshotList,
};

/// Removes expired snapshots, the snapshots of removed folders, and the entries that a repair has reported as lost.
pub(crate) fn prune(job: &BackupJob, mode: PruneMode) -> Result<PruneOutcome> {
    let pruned = try_prune(job, mode);
    job.note_damage(&pruned);
    match pruned {
        Err(BackupError::Full { target, .. }) => Err(BackupError::FullForPrune(target)),
        pruned => pruned,
    }
}

fn try_prune(job: &BackupJob, mode: PruneMode) -> Result<PruneOutcome> {
    let mut lost = job.ledger().lost;
    if mode == PruneMode::Remove && !lost.is_empty() {
        let named = job.ledger().unmendable;
        // Try one more repair first: unreadable files may be readable again, or a machine that holds the data may be
        // back online.
        job.note(|ledger| ledger.damage.get_or_insert_default().is_repair_due = true);
        update(job)?;
        let now = job.ledger();
        if now.unmendable.is_subset(&named) && now.lost.iter().all(|what| lost.contains(what)) {
            lost = now.lost;
            drop_unmendable(job, &job.open()?)?;
        }
    }
    let mut session = job.open()?;
    session.check_deletions()?;
    let mut moved = BTreeSet::new();
    if mode == PruneMode::DryRun && !lost.is_empty() {
        // `rustic_core` cannot plan a prune while a blob is missing, so the freed space is not estimated.
        let (_, outcome) = doomed(job, &SnapshotList::read(&session)?, &moved)?;
        return Ok(PruneOutcome { lost, ..outcome });
    }
    if mode == PruneMode::Remove {
        remove_unreadable_locks(job, &session)?;
        if may_have_moved_files(job, &session)? {
            let is_full = match update(job) {
                Err(BackupError::Full { .. }) => true,
                updated => updated.map(|_| false)?,
            };
            session = job.open()?;
            if is_full {
                moved = moved_folders(job, &session)?;
            }
        }
    }
    match (SpareFiles { job, session: &session }).vanished()?.len() {
        0 => {}
        count => lost.push(format!("the snapshots that are missing from the target ({count})")),
    }
    let pruned = prune_in(job, &session, mode, &moved);
    if mode == PruneMode::Remove {
        session.try_to_keep_reserve();
    }
    Ok(PruneOutcome { lost, ..pruned? })
}
