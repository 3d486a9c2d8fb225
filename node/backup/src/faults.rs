//! Tracks the individual repository files that a job found damaged, missing or unreadable while the target as a whole
//! was working.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use p2p_node_platform::create_private_directory;
use p2p_node_util::lock;
use rustic_core::repofile::MasterKey;

use crate::{
    BackupDeps, BackupError, BackupTarget, Result,
    job::BackupJob,
    session::TargetConnection,
    storage::{RepositoryFile, RepositoryPart},
};

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum FileFault {
    /// The file's content differs from what was written.
    Changed,
    /// The index refers to the file, but the target does not list it.
    Missing,
    /// Reading the file failed for the given reason. Its content may still be intact.
    Unreadable(String),
}

/// The faults that a job has found, by file. Clones share the same map.
#[derive(Clone, Default)]
pub(crate) struct FileFaults(Arc<Mutex<BTreeMap<RepositoryFile, FileFault>>>);

impl FileFaults {
    /// Records a fault of `file`, unless the file already has one.
    pub(crate) fn note(&self, file: RepositoryFile, fault: FileFault) {
        lock(&self.0).entry(file).or_insert(fault);
    }

    pub(crate) fn files(&self) -> BTreeSet<RepositoryFile> {
        lock(&self.0).keys().copied().collect()
    }

    pub(crate) fn retain(&self, stays: impl Fn(&RepositoryFile) -> bool) {
        lock(&self.0).retain(|file, _| stays(file));
    }
}

impl TargetConnection {
    /// Fails if any fault has been recorded. A file that a server fails to deliver does not count as damage yet,
    /// because the cause may be an outage that ended before the server was probed.
    pub(crate) fn check_faults(&self) -> Result<()> {
        let faults = lock(&self.faults.0);
        let Some((file, fault)) = faults.iter().min_by_key(|(_, fault)| *fault) else { return Ok(()) };
        let what = match fault {
            FileFault::Changed => "has changed".to_owned(),
            FileFault::Missing => "is missing".to_owned(),
            FileFault::Unreadable(why) if self.is_disk() => format!("cannot be read ({why})"),
            FileFault::Unreadable(why) => {
                let target = self.target.to_string();
                return Err(BackupError::BadFile { target, file: file.to_string(), why: why.clone() });
            }
        };
        Err(BackupError::Damaged(match faults.len() {
            1 => format!("its file {file} {what}"),
            count => format!("its file {file} {what}, and {count} files are affected in total"),
        }))
    }

    pub(crate) fn is_disk(&self) -> bool {
        matches!(self.target, BackupTarget::Directory(_))
    }

    /// Reads a file that should exist. If that file alone is unreadable, records a fault and returns `None`. An error
    /// means that the whole target has failed.
    pub(crate) fn fetch(&self, file: RepositoryFile, range: Option<std::ops::Range<u32>>) -> Result<Option<Bytes>> {
        self.bridge.check()?;
        let why = match self.storage.read(file, range) {
            Ok(None) => "it was not found".to_owned(),
            Err(BackupError::BadFile { why, .. }) => why,
            read => return read,
        };
        self.faults.note(file, FileFault::Unreadable(why));
        Ok(None)
    }

    /// Like [`fetch`](Self::fetch), but reads the whole file and verifies that its hash matches its name.
    pub(crate) fn fetch_whole(&self, file: RepositoryFile) -> Result<Option<Bytes>> {
        match self.fetch(file, None)? {
            Some(bytes) if file.part != RepositoryPart::Config && file.part.file_for(&bytes) != file => {
                self.faults.note(file, FileFault::Changed);
                Ok(None)
            }
            bytes => Ok(bytes),
        }
    }
}

/// Returns the directory in which restores record the packs that they could not read, as one empty file per pack.
fn left_suspects(deps: &BackupDeps, key: &MasterKey) -> PathBuf {
    let repository = blake3::Hash::from(blake3::derive_key("p2p-node suspects", &key.encrypt));
    deps.data_dir.join("restores").join(format!("suspects-{}", &repository.to_hex()[..16]))
}

/// Records the packs that a restore could not read, for this machine's backup to the same repository (which may be
/// added later). That backup would otherwise assume that the files in these packs are safely stored.
pub(crate) fn leave_suspects(deps: &BackupDeps, key: &MasterKey, faults: &FileFaults) {
    let directory = left_suspects(deps, key);
    for pack in faults.files().into_iter().filter(|file| file.part == RepositoryPart::Data) {
        let note = || fs::write(directory.join(pack.id.to_hex().as_str()), []);
        if let Err(error) = create_private_directory(&directory).and_then(|()| note()) {
            tracing::warn!(%error, "cannot record that the backup file {pack} is damaged");
        }
    }
}

pub(crate) fn take_left_suspects(job: &BackupJob) {
    let directory = left_suspects(&job.deps, &job.settings.key);
    let Ok(entries) = fs::read_dir(&directory) else { return };
    let names = Vec::from_iter(entries.flatten().map(|entry| entry.file_name()));
    let packs = names.iter().filter_map(|name| Some(RepositoryPart::Data.file(name.to_str()?.parse().ok()?)));
    job.note(|ledger| ledger.suspects.extend(packs));
    let emptied = names.iter().try_for_each(|name| fs::remove_file(directory.join(name)));
    let _else_taken_again = emptied.and_then(|()| fs::remove_dir(directory));
}
