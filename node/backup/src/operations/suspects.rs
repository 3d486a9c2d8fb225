//! Hands the packs that a restore could not read to the backup that writes to the same repository.

use std::{fs, path::PathBuf};

use p2p_node_platform::create_private_directory;
use rustic_core::repofile::MasterKey;

use super::{deps::BackupDeps, job::BackupJob};
use crate::{repository::faults::FileFaults, storage::files::RepositoryPart};

/// Returns the directory in which restores record the packs that they could not read, as one empty file per pack.
pub(crate) fn left_suspects(deps: &BackupDeps, key: &MasterKey) -> PathBuf {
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
