//! Repairs snapshots that have lost data, by backing up again the corresponding versions that the network still has.

use std::collections::BTreeSet;

use rustic_core::{TreeId, repofile::SnapshotFile};

use super::{BackupRun, DueVersion, RunOutcome, reading::PassFindings};
use crate::{
    error::Result,
    operations::{
        job::BackupJob,
        selection::{BackupSelection, SelectedVersion},
    },
    repository::{
        lock::{HeldRepositoryLock, LockMode},
        losses::LossFinder,
        session::{IndexedRepository, RepositorySession},
        snapshot::{SnapshotList, VersionSnapshot, with_tree},
    },
    storage::files::RepositoryPart,
};

pub(super) struct BrokenSnapshot {
    pub(super) snapshot: VersionSnapshot,
    /// The intact trees that may have the files that it has lost.
    pub(super) parents: Vec<TreeId>,
}

/// Stores the lost data of damaged snapshots again, and returns the number of bytes added. `snapshots` is out of date
/// afterwards.
pub(crate) fn store_again(
    job: &BackupJob,
    session: &RepositorySession,
    selection: &BackupSelection,
    snapshots: &mut SnapshotList,
) -> Result<u64> {
    let lock = session.lock(LockMode::Shared)?;
    let mut run = BackupRun { job, session, snapshots, whole_trees: BTreeSet::new(), outcome: RunOutcome::default() };
    let mut index = run.read_index()?;
    for current in &selection.versions {
        let mut untried = run.snapshots.of_folder(&current.folder).to_vec();
        // The newest snapshot is repaired first, which also restores most of the data that the older ones lack.
        while let Some(due) = run.next_broken(&index.0, current, &mut untried)? {
            run.whole_trees.clear();
            index = run.write(&lock, index, [due].into())?;
        }
        run.whole_trees.clear();
    }
    Ok(run.outcome.added_bytes)
}

impl BackupRun<'_> {
    fn next_broken(
        &self,
        repository: &IndexedRepository,
        current: &SelectedVersion,
        untried: &mut Vec<VersionSnapshot>,
    ) -> Result<Option<DueVersion>> {
        let mut finder = LossFinder::new(self.session, repository);
        while let Some(snapshot) = untried.pop() {
            if finder.below(snapshot.tree)?.is_none() {
                continue;
            }
            let retained = self.job.fs().names().retained_with(&current.version).into_iter();
            let alike = retained.filter(|version| snapshot.tags.traits.describes(version));
            let Some(version) = alike.min_by_key(|it| it.version.abs_diff(snapshot.tags.version)) else { continue };
            let parents = self.whole_trees.iter().copied().collect();
            let selected = SelectedVersion::new(snapshot.path.clone(), version);
            let repairs = Some(BrokenSnapshot { snapshot, parents });
            return Ok(Some(DueVersion { selected, done: 0, repairs }));
        }
        Ok(None)
    }

    /// Replaces the `broken` snapshot with a copy that points to the new `tree`, unless the pass has already made the
    /// original tree complete again.
    pub(super) fn replace(
        &self,
        lock: &HeldRepositoryLock,
        repository: &IndexedRepository,
        broken: &VersionSnapshot,
        tree: TreeId,
        findings: &PassFindings,
    ) -> Result<()> {
        let Self { job, session, .. } = *self;
        let has_all = findings.lacking_count == 0 && !findings.lacks_state;
        if !has_all || LossFinder::new(session, repository).below(broken.tree)?.is_none() {
            return Ok(());
        }
        let file: SnapshotFile = session.backend.outcome(session.repository.get_file(&broken.id.into()))?;
        lock.confirm()?;
        session.save(RepositoryPart::Snapshots, &with_tree(file, tree))?;
        job.note(|ledger| ledger.set_aside.extend([RepositoryPart::Snapshots.file(broken.id)]));
        session.backend.set_hidden(job.ledger().set_aside);
        Ok(())
    }
}
