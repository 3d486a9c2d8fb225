//! Reads single files from a target, and tells a faulty file from a target that fails as a whole.

use std::sync::Arc;

use bytes::Bytes;

use super::faults::{FileFault, FileFaults};
use crate::{
    bridge::RuntimeBridge,
    error::{BackupError, Result},
    storage::{
        files::{RepositoryFile, RepositoryPart, RepositoryStorage},
        target::BackupTarget,
    },
};

/// A connection to a backup target, which may not contain a repository yet.
#[derive(Clone)]
pub(crate) struct TargetConnection {
    pub(crate) target: BackupTarget,
    pub(crate) storage: Arc<dyn RepositoryStorage>,
    pub(crate) bridge: RuntimeBridge,
    /// Marks the locks and temporary files of one backup on one machine.
    pub(crate) writer: String,
    pub(crate) faults: FileFaults,
}

impl TargetConnection {
    /// Returns the encrypted configuration file, if there is a repository.
    pub(crate) fn config(&self) -> Result<Option<Bytes>> {
        self.storage.read(RepositoryFile::config(), None)
    }

    /// Fails if any fault has been recorded. A file that a server fails to deliver does not count as damage yet,
    /// because the cause may be an outage that ended before the server was probed.
    pub(crate) fn check_faults(&self) -> Result<()> {
        let Some((file, fault)) = self.faults.worst() else { return Ok(()) };
        let what = match fault {
            FileFault::Changed => "has changed".to_owned(),
            FileFault::Missing => "is missing".to_owned(),
            FileFault::Unreadable(why) if self.target.is_disk() => format!("cannot be read ({why})"),
            FileFault::Unreadable(why) => {
                let target = self.target.to_string();
                return Err(BackupError::BadFile { target, file: file.to_string(), why });
            }
        };
        Err(BackupError::Damaged(match self.faults.files().len() {
            1 => format!("its file {file} {what}"),
            count => format!("its file {file} {what}, and {count} files are affected in total"),
        }))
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
