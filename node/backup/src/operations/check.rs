//! Verifies a backup by reading it as a disaster recovery would: with only the password, and without the local cache.

use crate::bridge::worker_threads;
use pariter::IteratorExt as _;
use rustic_core::Id;
use std::thread;
use std::{collections::BTreeSet, path::PathBuf};

use bytes::Bytes;
use futures::TryStreamExt as _;
use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::keyless::is_keyless;
use rand::RngExt as _;
use rustic_core::{
    FileType,
    repofile::{BlobType, Node},
};
use tempfile::TempDir;

use super::{
    deps::bytes_of, job::BackupJob, local_files::record_error, selection::SelectedVersion, spares::SpareFiles,
};
use crate::{
    error::{BackupError, Result},
    repository::{
        faults::FileFault,
        lock::HeldRepositoryLock,
        losses::check_trees,
        node::name_of,
        packs::{PackedBlob, check_pack, each_indexed, survey},
        session::{IndexedRepository, RepositorySession},
        snapshot::{STATE_DIRECTORY, SnapshotList},
    },
    storage::files::RepositoryPart,
};

/// A restore test samples this many files, and reads `RESTORE_TEST_BLOBS` blobs (about 1 MiB each) of every file.
const RESTORE_TEST_FILES: usize = 100;
const RESTORE_TEST_BLOBS: usize = 2;

/// What a check has read.
#[derive(Clone, Default, Debug)]
pub struct CheckOutcome {
    /// The number of snapshots, including those written by other programs.
    pub snapshots: u64,
    /// The total size in bytes of the packs that were read in full.
    pub bytes: u64,
    /// The number of sampled files that were restored and matched the files stored in the network.
    pub compared_files: u64,
    /// Paths of the local spare copies of snapshots that have vanished from the target.
    pub vanished: Vec<PathBuf>,
}

/// A check in progress. The field order matters: the lock and the session are dropped before the cache directory.
struct BackupCheck<'a> {
    job: &'a BackupJob,
    _lock: Option<HeldRepositoryLock>,
    session: RepositorySession,
    _cache: TempDir,
    outcome: CheckOutcome,
}

/// Runs a restore test: checks the repository's structure, and restores a random sample of files.
pub(crate) fn test_restore(job: &BackupJob) -> Result<CheckOutcome> {
    check(job, |check| check.test_restore())
}

/// Reads every file of the repository, then runs a restore test. Only this full check can clear recorded damage.
pub(crate) fn verify(job: &BackupJob) -> Result<CheckOutcome> {
    check(job, |check| {
        check.read_packs()?;
        check.test_restore()?;
        job.note(|ledger| {
            ledger.damage = None;
            ledger.suspects.clear();
        });
        Ok(())
    })
}

fn check(job: &BackupJob, work: impl FnOnce(&mut BackupCheck<'_>) -> Result<()>) -> Result<CheckOutcome> {
    // Record the check as unfinished first, so that the record remains if the daemon is killed.
    let since = job.ledger().unchecked.map_or(job.began, |(since, _)| since);
    job.note(|ledger| ledger.unchecked = Some((since, BackupError::Stopped.to_string())));
    let checked = BackupCheck::begin(job).and_then(|mut check| work(&mut check).map(|()| check.outcome));
    job.note_damage(&checked);
    job.note(|ledger| match &checked {
        Ok(_) | Err(BackupError::Damaged(_) | BackupError::Unmendable(_)) => {
            ledger.drilled_at = Some(job.began);
            ledger.unchecked = None;
            // If the backup is known to be damaged, a successful sample does not count as a passed check.
            match &mut ledger.damage {
                None => ledger.checked_at = Some(job.began),
                // Retry the repair: a machine that holds the lost data may be online again.
                Some(damage) => damage.is_repair_due = true,
            }
        }
        Err(why) => ledger.unchecked = Some((since, why.to_string())),
    });
    checked
}

/// Reads the snapshots, and fails unless the listings and the index agree with them and with the last run.
pub(crate) fn check_listings(job: &BackupJob, session: &RepositorySession) -> Result<SnapshotList> {
    let snapshots = SnapshotList::read(session)?;
    survey(session)?;
    let found = session.connection.check_faults();
    job.forget_known_faults();
    session.connection.check_faults()?;
    let ledger = job.ledger();
    if !ledger.unmendable.is_empty() {
        return Err(BackupError::Unmendable(format!("no connected machine has {}", ledger.lost.join(", "))));
    }
    if let Err(BackupError::Damaged(what)) = found {
        return Err(BackupError::Damaged(format!(
            "{what}. Another program may have created it, so it is kept until you delete it"
        )));
    }
    found?;
    let trees = BTreeSet::from_iter(snapshots.trees());
    if !ledger.whole_trees.is_subset(&trees) {
        return Err(BackupError::Damaged("one of its newest snapshots is missing".to_owned()));
    }
    Ok(snapshots)
}

impl<'a> BackupCheck<'a> {
    fn begin(job: &'a BackupJob) -> Result<Self> {
        let connection = job.connect()?;
        // Verify the repository's identity first: a different disk at the same path must not be reported as damage.
        connection.open(&job.settings.key, None)?;
        match connection.unlock(&job.settings.password) {
            Ok(_) => job.note(|ledger| ledger.needs_password = false),
            Err(BackupError::WrongPassword(target)) => {
                job.note(|ledger| ledger.needs_password = true);
                return Err(BackupError::PasswordChanged(target));
            }
            Err(why) => return Err(why),
        }
        let scratch = &job.deps.scratch;
        let cache = std::fs::create_dir_all(scratch).and_then(|()| TempDir::new_in(scratch));
        let cache = cache.map_err(|why| record_error(scratch, &why))?;
        let session = job.open_with(&connection, cache.path().to_owned())?;
        Ok(Self { job, _lock: session.lock_if_writable()?, session, _cache: cache, outcome: CheckOutcome::default() })
    }

    fn read_packs(&mut self) -> Result<()> {
        let Self { job, session, outcome, .. } = self;
        let mut unread = session.list(FileType::Pack)?;
        let total_bytes = Some(unread.values().map(|size| u64::from(*size)).sum());
        job.progress.send_replace(JobProgress { total_bytes, ..JobProgress::default() });
        // Only indexed packs are checked. An unindexed pack is a leftover from an interrupted run.
        let mut packs = Vec::new();
        each_indexed(session, |pack| {
            let size = unread.remove(&*pack.id);
            packs.extend(size.map(|size| (*pack.id, size, Vec::from_iter(PackedBlob::all_in(pack)))));
            Ok(())
        })?;
        let session = &*session;
        let check = |(pack, size, blobs): (Id, u32, Vec<PackedBlob>)| check_pack(session, pack, &blobs).map(|_| size);
        thread::scope(|scope| {
            for size in
                packs.into_iter().parallel_map_scoped_custom(scope, |options| options.threads(worker_threads()), check)
            {
                outcome.bytes += u64::from(size?);
                job.progress.send_modify(|progress| progress.bytes = outcome.bytes);
            }
            Ok(())
        })
    }

    fn test_restore(&mut self) -> Result<()> {
        for id in self.session.list(FileType::Key)?.into_keys() {
            self.session.connection.fetch_whole(RepositoryPart::Keys.file(id))?;
        }
        let snapshots = check_listings(self.job, &self.session)?;
        if let Some(what) = self.job.ledger().remaining_damage() {
            return Err(BackupError::Damaged(what));
        }
        self.outcome.snapshots = snapshots.all.len() as u64;
        self.outcome.vanished = SpareFiles { job: self.job, session: &self.session }.vanished()?;
        let repository = self.session.indexed()?;
        check_trees(&self.session, &repository, snapshots.trees())?;
        let selection = self.job.selection(&snapshots)?;
        let mut sample = FileSample::default();
        for last in snapshots.folders.values().filter_map(|all| all.last()) {
            let current = selection.versions.iter().find(|it| it.path == last.path && it.traits == last.tags.traits);
            let mut unread = vec![(Vec::new(), last.tree)];
            while let Some((above, tree)) = unread.pop() {
                for node in self.session.backend.outcome(repository.get_tree(&tree))? {
                    let path = [&above[..], &[name_of(&node).unwrap_or_default()]].concat();
                    match node.subtree {
                        Some(_) if path == [STATE_DIRECTORY] => {}
                        Some(subtree) => unread.push((path, subtree)),
                        None if node.meta.size > 0 => sample.offer(SampledFile { current, path, node }),
                        None => {}
                    }
                }
            }
        }
        let check = &*self;
        let compare = |file| check.compare(&repository, file);
        let compared: Vec<bool> = thread::scope(|scope| {
            let files = sample.files.iter();
            files
                .parallel_map_scoped_custom(scope, |options| options.threads(worker_threads()), compare)
                .collect::<Result<_>>()
        })?;
        self.outcome.compared_files += compared.into_iter().map(u64::from).sum::<u64>();
        Ok(())
    }

    /// Restores a random part of a file, and compares it with the stored one if the snapshot's version is still
    /// current. Returns whether it was compared.
    fn compare(&self, repository: &IndexedRepository, file: &SampledFile<'_>) -> Result<bool> {
        let blobs = file.node.content.as_deref().unwrap_or_default();
        let first = rand::rng().random_range(0..=blobs.len().saturating_sub(RESTORE_TEST_BLOBS));
        let mut offset = 0;
        for blob in &blobs[..first] {
            offset += u64::from(self.session.backend.outcome(repository.get_index_entry(blob))?.data_length());
        }
        let mut restored = Vec::new();
        for blob in blobs.iter().skip(first).take(RESTORE_TEST_BLOBS) {
            let bytes = repository.get_blob_cached(&(**blob).into(), BlobType::Data);
            self.session.backend.check()?;
            let bytes = bytes.ok().filter(|bytes| RepositoryPart::Data.file_for(bytes).id == **blob);
            let Some(bytes) = bytes else {
                let pack = self.session.backend.outcome(repository.get_index_entry(blob))?.pack;
                self.job.faults.note(RepositoryPart::Data.file(*pack), FileFault::Changed);
                return self.session.connection.check_faults().map(|()| false);
            };
            restored.extend(bytes);
        }
        let Some(current) = file.current.filter(|current| !is_keyless(&current.version)) else { return Ok(false) };
        let inside = file.path[current.path.split('/').count().min(file.path.len())..].to_vec();
        let fs = self.job.fs().clone();
        let version = current.version.clone();
        let length = restored.len() as u64;
        let stored = self.job.bridge.run(async move {
            let entry = fs.names().walk(version).await.ok()?.below(&inside).await.ok()?;
            bytes_of(fs, entry, offset, length).try_collect::<Vec<Bytes>>().await.ok()
        })?;
        match stored {
            Some(stored) if stored.concat() != restored => {
                Err(BackupError::Damaged(format!("a file in {} differs from the stored one", current.shown())))
            }
            Some(_) => Ok(true),
            // The network has lost the file, so there is nothing to compare. That is not a fault of the backup.
            None => Ok(false),
        }
    }
}

struct SampledFile<'a> {
    current: Option<&'a SelectedVersion>,
    /// The components of the file's path in the snapshot.
    path: Vec<String>,
    node: Node,
}

/// A uniform random sample of files, drawn by reservoir sampling (Vitter, "Random sampling with a reservoir", 1985).
#[derive(Default)]
struct FileSample<'a> {
    files: Vec<SampledFile<'a>>,
    offered: usize,
}

impl<'a> FileSample<'a> {
    fn offer(&mut self, file: SampledFile<'a>) {
        self.offered += 1;
        if self.files.len() < RESTORE_TEST_FILES {
            self.files.push(file);
        } else if let Some(replaced) = self.files.get_mut(rand::rng().random_range(0..self.offered)) {
            *replaced = file;
        }
    }
}
