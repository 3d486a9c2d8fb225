//! Holds what all steps of one restore share.

use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::{Fs, FsError};
use p2p_protocol::catalogue::Publication;
use tokio::sync::watch::Sender;

use crate::{
    bridge::RuntimeBridge,
    error::Result,
    operations::deps::BackupDeps,
    repository::{blobs::BlobReader, keys::RepositorySecrets, snapshot::SnapshotList},
    storage::target::BackupTarget,
};

/// What to restore.
#[derive(Clone)]
pub struct BackupRestoreOptions {
    /// Where the repository is.
    pub target: BackupTarget,
    /// Trusted certificates in PEM. The server's certificate must be one of them, or be signed by one.
    pub certificates: Option<String>,
    /// What opens the repository.
    pub secrets: RepositorySecrets,
    /// If set, snapshots later than this time, in Unix seconds, are ignored.
    pub at: Option<i64>,
    /// The names to restore. An empty list means all names.
    pub only: Vec<String>,
}

pub(super) struct BackupRestore<'a> {
    pub(super) deps: &'a BackupDeps,
    pub(super) bridge: &'a RuntimeBridge,
    pub(super) options: &'a BackupRestoreOptions,
    pub(super) snapshots: &'a SnapshotList,
    pub(super) blobs: BlobReader<'a>,
    pub(super) progress: &'a Sender<JobProgress>,
}

impl BackupRestore<'_> {
    /// Runs an async file system operation, and blocks until it finishes.
    pub(super) fn ask<T: Send + 'static, F: Future<Output = Result<T, FsError>> + Send + 'static>(
        &self,
        question: impl FnOnce(Fs) -> F,
    ) -> Result<T> {
        Ok(self.bridge.run(question(self.deps.fs.clone()))??)
    }

    pub(super) fn current_at(&self, path: &str) -> Result<Option<Publication>> {
        if path.contains('/') {
            return Ok(None);
        }
        let name = path.to_owned();
        self.ask(|fs| async move { Ok(fs.names().current_named(&name).await) })
    }
}
