//! Reads a backup as a person would after a fire: with the password alone, and with nothing that is cached here.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::TryStreamExt as _;
use p2p_node_util::progress::JobProgress;
use rand::Rng as _;
use rustic_core::{
    FileType, ReadBackend as _,
    repofile::{BlobType, Node},
};
use tempfile::TempDir;

use crate::{
    BackupError, Result,
    job::BackupJob,
    lock::HeldRepositoryLock,
    node::name_of,
    packs::{each_indexed, intact_blob},
    record::{BackupDamage, record_error},
    run::reader::bytes_of,
    selection::SelectedVersion,
    session::{IndexedRepository, RepositorySession},
    snapshot::SnapshotList,
    storage::{RepositoryFile, RepositoryPart},
};

/// The files of a drill, and the blobs that it reads of each, of about 1 MiB.
const DRILL_FILES: usize = 100;
const DRILL_BLOBS: usize = 2;

/// What a check has read.
#[derive(Clone, Default, Debug)]
pub struct CheckOutcome {
    /// The snapshots, also those of other programs.
    pub snapshots: u64,
    /// The bytes of the packs that were read whole.
    pub bytes: u64,
    /// The files that were restored, and are equal to the stored ones.
    pub compared_files: u64,
}

/// The fields are dropped in this order.
struct BackupCheck<'a> {
    job: &'a BackupJob,
    _lock: Option<HeldRepositoryLock>,
    session: RepositorySession,
    _cache: TempDir,
    outcome: CheckOutcome,
}

/// Checks the structure, and restores random files.
pub(crate) fn drill(job: &BackupJob) -> Result<CheckOutcome> {
    let drilled = BackupCheck::begin(job).and_then(|mut check| check.drill().map(|()| check.outcome));
    job.note_damage(&drilled);
    if matches!(drilled, Ok(_) | Err(BackupError::Damaged(_))) {
        job.note(|ledger| {
            ledger.drilled_at = Some(job.began);
            // A sample says little about a backup that is known to be damaged.
            if ledger.damage.is_none() {
                ledger.checked_at = Some(job.began);
            }
        });
    }
    drilled
}

/// Reads every file of the repository, and then drills. Only this ends a damage.
pub(crate) fn verify(job: &BackupJob) -> Result<CheckOutcome> {
    let mut files = BTreeSet::new();
    let verified = BackupCheck::begin(job).and_then(|mut check| {
        files = check.find_damaged()?;
        let ledger = job.ledger();
        match Vec::from_iter(&files)[..] {
            [] => check.drill().map(|()| check.outcome),
            [file, ..] if files.iter().all(|file| ledger.is_foreign(file)) => Err(BackupError::Damaged(format!(
                "its file {file} has changed. Another program may have made it, so it stays until you delete it"
            ))),
            [file] => Err(BackupError::Damaged(format!("its file {file} has changed or is missing"))),
            [file, ..] => Err(BackupError::Damaged(format!(
                "{} of its files have changed or are missing, as {file}",
                files.len()
            ))),
        }
    });
    match &verified {
        Ok(_) => job.note(|ledger| {
            ledger.damage = None;
            ledger.checked_at = Some(job.began);
            ledger.drilled_at = Some(job.began);
        }),
        Err(BackupError::Damaged(what)) => job.note(|ledger| {
            files.retain(|file| file.part != RepositoryPart::Keys && !ledger.is_foreign(file));
            let is_repair_due = !files.is_empty();
            ledger.damage = Some(BackupDamage { what: what.clone(), files, is_repair_due });
            ledger.drilled_at = Some(job.began);
        }),
        Err(_) => {}
    }
    verified
}

impl<'a> BackupCheck<'a> {
    fn begin(job: &'a BackupJob) -> Result<Self> {
        let connection = job.connect()?;
        // Another disk at the same place is no damage.
        connection.open(&job.settings.key, None)?;
        let key = connection.unlock(&job.settings.password).map_err(|why| match why {
            BackupError::WrongPassword(_) => BackupError::Damaged("its password no longer opens it".to_owned()),
            why => why,
        })?;
        let scratch = &job.deps.scratch;
        let cache = std::fs::create_dir_all(scratch).and_then(|()| TempDir::new_in(scratch));
        let cache = cache.map_err(|why| record_error(scratch, &why))?;
        let session = connection.open(&key, Some(cache.path().to_owned()))?;
        Ok(Self { job, _lock: session.lock_if_writable()?, session, _cache: cache, outcome: CheckOutcome::default() })
    }

    fn find_damaged(&mut self) -> Result<BTreeSet<RepositoryFile>> {
        let Self { job, session, outcome, .. } = self;
        let mut unread = BTreeMap::from_iter(session.storage().list(RepositoryPart::Data)?);
        let listed = BTreeSet::from_iter(unread.keys().copied());
        let total_bytes = Some(unread.values().map(|size| u64::from(*size)).sum());
        job.progress.send_replace(JobProgress { total_bytes, ..JobProgress::default() });
        let mut damaged = BTreeSet::new();
        // A pack that no index has is the remains of an interrupted run.
        each_indexed(session, |pack, blobs| {
            let file = RepositoryPart::Data.file(pack);
            session.backend.check()?;
            if unread.remove(&pack).is_none() && listed.contains(&pack) {
                return Ok(());
            }
            let bytes = session.storage().read(file, None)?.unwrap_or_default();
            let has_all = blobs.iter().all(|blob| intact_blob(&session.cipher, &bytes, blob).is_some());
            if !has_all || RepositoryPart::Data.file_for(&bytes) != file {
                damaged.insert(file);
            }
            outcome.bytes += bytes.len() as u64;
            job.progress.send_modify(|progress| progress.bytes = outcome.bytes);
            Ok(())
        })?;
        for kind in [FileType::Key, FileType::Snapshot] {
            for id in session.backend.outcome(session.backend.list(kind))? {
                let _noted_if_damaged = session.backend.read_full(kind, &id);
            }
        }
        session.backend.check()?;
        Ok(&damaged | &session.backend.damaged())
    }

    fn drill(&mut self) -> Result<()> {
        let snapshots = SnapshotList::read(&self.session)?;
        if let Some(file) = self.session.backend.damaged().first() {
            return Err(BackupError::Damaged(format!("its file {file} has changed")));
        }
        if let Some(id) = snapshots.unreadable.first() {
            let file = RepositoryPart::Snapshots.file(*id);
            return Err(self.session.unreadable_snapshot(*id, format!("its file {file} cannot be read")));
        }
        self.outcome.snapshots = snapshots.trees.len() as u64;
        self.session.check_structure(snapshots.trees.values().copied().collect())?;
        let repository = self.session.indexed()?;
        let selection = self.job.selection()?;
        let mut sample = FileSample::default();
        for (path, all) in &snapshots.by_path {
            let Some(last) = all.last() else { continue };
            let current = selection.versions.iter().find(|it| it.path == *path && it.traits == last.tags.traits);
            let mut unread = vec![(Vec::new(), last.tree)];
            while let Some((above, tree)) = unread.pop() {
                for node in self.session.backend.outcome(repository.get_tree(&tree))? {
                    let path = [&above[..], &[name_of(&node).unwrap_or_default()]].concat();
                    match node.subtree {
                        Some(subtree) => unread.push((path, subtree)),
                        None if node.meta.size > 0 => sample.offer(SampledFile { current, path, node }),
                        None => {}
                    }
                }
            }
        }
        sample.files.iter().try_for_each(|file| self.compare(&repository, file))
    }

    /// Restores a random part of a file, and compares it with the stored one if the snapshot's version is still current.
    fn compare(&mut self, repository: &IndexedRepository, file: &SampledFile<'_>) -> Result<()> {
        let blobs = file.node.content.as_deref().unwrap_or_default();
        let first = rand::rng().random_range(0..=blobs.len().saturating_sub(DRILL_BLOBS));
        let mut offset = 0;
        for blob in &blobs[..first] {
            offset += u64::from(self.session.backend.outcome(repository.get_index_entry(blob))?.data_length());
        }
        let mut restored = Vec::new();
        for blob in blobs.iter().skip(first).take(DRILL_BLOBS) {
            let bytes = repository.get_blob_cached(&(**blob).into(), BlobType::Data);
            self.session.backend.check()?;
            let bytes = bytes.ok().filter(|bytes| RepositoryPart::Data.file_for(bytes).id == **blob);
            restored.extend(bytes.ok_or_else(|| BackupError::Damaged("a file in it cannot be restored".to_owned()))?);
        }
        let Some(current) = file.current else { return Ok(()) };
        let inside = file.path[current.path.split('/').count().min(file.path.len())..].to_vec();
        let fs = self.job.fs().clone();
        let version = current.version.clone();
        let length = restored.len() as u64;
        let stored = self.job.bridge.run(async move {
            let entry = fs.walk(version).await.ok()?.below(&inside).await.ok()?;
            bytes_of(fs, entry, offset, length).try_collect::<Vec<Bytes>>().await.ok()
        })?;
        match stored {
            Some(stored) if stored.concat() != restored => {
                Err(BackupError::Damaged(format!("a file of {} differs from the stored one", current.shown())))
            }
            Some(_) => {
                self.outcome.compared_files += 1;
                Ok(())
            }
            // A file that the network has lost is what the backup is for.
            None => Ok(()),
        }
    }
}

struct SampledFile<'a> {
    current: Option<&'a SelectedVersion>,
    /// In the snapshot.
    path: Vec<String>,
    node: Node,
}

/// A reservoir (Vitter, "Random sampling with a reservoir", 1985).
#[derive(Default)]
struct FileSample<'a> {
    files: Vec<SampledFile<'a>>,
    offered: usize,
}

impl<'a> FileSample<'a> {
    fn offer(&mut self, file: SampledFile<'a>) {
        self.offered += 1;
        if self.files.len() < DRILL_FILES {
            self.files.push(file);
        } else if let Some(replaced) = self.files.get_mut(rand::rng().random_range(0..self.offered)) {
            *replaced = file;
        }
    }
}
