//! Removes the lock files that nobody can read.

use std::collections::BTreeMap;

use super::job::BackupJob;
use crate::{
    error::{BackupError, Result},
    repository::{lock::STALE_SECONDS, session::RepositorySession},
    storage::files::RepositoryPart,
};

/// Deletes the lock files that have been unreadable for longer than the stale timeout. restic refuses to work while an
/// unreadable lock exists.
pub(crate) fn remove_unreadable_locks(job: &BackupJob, session: &RepositorySession) -> Result<()> {
    let now = job.fs().names().running_seconds();
    let before = job.ledger().unreadable_locks;
    let mut unreadable = BTreeMap::new();
    for (id, _) in session.storage().list(RepositoryPart::Locks)? {
        let file = RepositoryPart::Locks.file(id);
        match session.storage().read(file, None) {
            Ok(Some(bytes)) if session.cipher.open(&bytes).is_some() => continue,
            Ok(_) | Err(BackupError::BadFile { .. }) => {}
            Err(why) => return Err(why),
        }
        let since = before.get(&id).map_or(now, |since| now.min(*since));
        if now - since <= STALE_SECONDS.unsigned_abs() || session.storage().remove(file).is_err() {
            unreadable.insert(id, since);
        }
    }
    job.note_if_changed(|ledger| ledger.unreadable_locks = unreadable);
    Ok(())
}
