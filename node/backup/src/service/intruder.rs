//! Lets tests do to a backup's target what an intruder on the writing machine would.

use bytes::Bytes;

use super::BackupService;
use crate::{
    error::Result,
    operations::job::BackupJob,
    storage::files::{RepositoryFile, RepositoryPart},
};

impl BackupService {
    /// Deletes every file of a backup from its target.
    pub async fn delete_everything(&self, name: &str) -> Result<()> {
        let delete = |job: &BackupJob| {
            let storage = job.connect()?.storage;
            for part in RepositoryPart::FOLDERS {
                storage.list(part)?.into_iter().try_for_each(|(id, _)| storage.remove(part.file(id)))?;
            }
            storage.remove(RepositoryFile::config())
        };
        self.find(name)?.job(delete).await
    }

    /// Tries to overwrite a snapshot and the configuration, and to write a file under a wrong name and an oversized
    /// key. Returns the result of each attempt.
    pub async fn write_forbidden_files(&self, name: &str) -> Result<Vec<Result<()>>> {
        let write = |job: &BackupJob| {
            let storage = job.connect()?.storage;
            let junk = Bytes::from_static(b"junk");
            let large = Bytes::from(vec![0; 1 << 20]);
            let snapshots = storage.list(RepositoryPart::Snapshots)?;
            let mut files =
                Vec::from_iter(snapshots.first().map(|(id, _)| (RepositoryPart::Snapshots.file(*id), &junk)));
            files.push((RepositoryFile::config(), &junk));
            files.push((RepositoryPart::Index.file_for(b"other"), &junk));
            files.push((RepositoryPart::Keys.file_for(&large), &large));
            Ok(files.into_iter().map(|(file, content)| storage.write(file, vec![content.clone()])).collect())
        };
        self.find(name)?.job(write).await
    }
}
