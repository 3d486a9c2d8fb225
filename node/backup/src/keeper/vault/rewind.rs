//! Returns a friend's repository to the files that it had at an earlier date.

use std::collections::BTreeMap;

use super::{KeeperTime, Vault, VaultFile, never_expires};
use crate::{
    error::Result,
    storage::files::{RepositoryFile, RepositoryPart},
};

/// What a rewind has changed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RewindOutcome {
    /// The number of deleted files that are back.
    pub restored_files: u64,
    /// The number of later files that were set aside.
    pub set_aside_files: u64,
}

/// The changes that return a repository to an earlier date.
#[derive(Default)]
pub(in crate::keeper) struct RewindPlan {
    restored: Vec<VaultFile>,
    set_aside: Vec<VaultFile>,
    /// The held files that stay held, each with the time of its deletion.
    staying: Vec<(VaultFile, KeeperTime)>,
    locks: Vec<VaultFile>,
}

impl RewindPlan {
    /// Plans a repository of those `files` that it had at `date`, without locks. Returns `None` if there was none yet.
    pub(in crate::keeper) fn new(files: Vec<VaultFile>, date: u64, now: KeeperTime) -> Option<Self> {
        let mut plan = Self::default();
        let mut versions = BTreeMap::<_, Vec<_>>::new();
        for mut found in files {
            // A file from a time when the clock was ahead has an unknown age, and an extra file does less harm.
            if found.written > now.date {
                found.written = 0;
            }
            match found.file.part {
                RepositoryPart::Locks => plan.locks.push(found),
                _ => versions.entry(found.file).or_default().push(found),
            }
        }
        versions.get(&RepositoryFile::config())?.iter().find(|config| config.written <= date)?;
        for (file, mut versions) in versions {
            // Deleting a key raises no alarm, so it may have happened before the earliest date that is still possible.
            let fits = |found: &VaultFile| found.was_present(date) || never_expires(file.part) && found.written <= date;
            versions.sort_by_key(|found| (fits(found), found.was_present(date), found.written));
            plan.restored.extend(versions.pop_if(|last| fits(last)).filter(|wanted| wanted.deleted.is_some()));
            for found in versions {
                match found.deleted {
                    None => plan.set_aside.push(found),
                    Some(deleted) if found.written > date => {
                        plan.staying.push((found, KeeperTime { dismissals: 0, ..deleted }))
                    }
                    Some(deleted) => plan.staying.push((found, deleted)),
                }
            }
        }
        Some(plan)
    }

    pub(in crate::keeper) fn outcome(&self) -> RewindOutcome {
        RewindOutcome { restored_files: self.restored.len() as u64, set_aside_files: self.set_aside.len() as u64 }
    }
}

impl Vault {
    /// Carries out a plan. Whatever is not part of the repository afterwards is held for the full period from `now`, so
    /// that a rewind to a better date can still bring it back.
    pub(in crate::keeper) fn rewind(&self, plan: RewindPlan, now: KeeperTime) -> Result<()> {
        for lock in &plan.locks {
            self.free(lock)?;
        }
        for (found, deleted) in &plan.staying {
            self.hold(found, KeeperTime { running: now.running, ..*deleted })?;
        }
        for later in &plan.set_aside {
            self.hold(later, KeeperTime { dismissals: 0, ..now })?;
        }
        plan.restored.iter().try_for_each(|held| self.done(self.storage.move_in(&held.path, held.file)))
    }
}
