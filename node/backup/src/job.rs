//! One job on a backup of this machine: what it works with, on its own thread.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

use p2p_node_fs::Fs;
use p2p_node_util::{lock, progress::JobProgress};
use tokio::sync::watch::Sender;

use crate::{
    BackupDeps, BackupError, Result,
    bridge::RuntimeBridge,
    record::{BackupDamage, BackupLedger, BackupSettings, CACHE_DIRECTORY, STATE_FILE},
    selection::BackupSelection,
    session::{RepositorySession, TargetConnection},
};

pub(crate) struct BackupJob {
    pub(crate) deps: Arc<BackupDeps>,
    pub(crate) name: String,
    pub(crate) settings: Arc<BackupSettings>,
    pub(crate) ledger: Arc<Mutex<BackupLedger>>,
    pub(crate) progress: Sender<JobProgress>,
    pub(crate) bridge: RuntimeBridge,
    /// The date at which it began, in Unix seconds.
    pub(crate) began: u64,
}

impl BackupJob {
    pub(crate) fn fs(&self) -> &Fs {
        &self.deps.fs
    }

    fn path(&self, file: &str) -> PathBuf {
        self.deps.directory().join(&self.name).join(file)
    }

    pub(crate) fn connect(&self) -> Result<TargetConnection> {
        self.deps.check_place(&self.settings.target)?;
        self.deps.connect(&self.settings.target, &self.name, self.bridge.clone())
    }

    /// Opens the repository with the stored key and the cache.
    pub(crate) fn open(&self) -> Result<RepositorySession> {
        self.connect()?.open(&self.settings.key, Some(self.path(CACHE_DIRECTORY)))
    }

    /// Empties the cache, which would hide damage and repairs.
    pub(crate) fn clear_cache(&self) {
        let _never_made = std::fs::remove_dir_all(self.path(CACHE_DIRECTORY));
    }

    pub(crate) fn selection(&self) -> Result<BackupSelection> {
        self.bridge.run(BackupSelection::read(self.fs().clone(), self.settings.only.clone()))?
    }

    pub(crate) fn ledger(&self) -> BackupLedger {
        lock(&self.ledger).clone()
    }

    /// Changes the ledger and saves it. A backup matters most when this machine's disk fails, so that is no error.
    pub(crate) fn note(&self, change: impl FnOnce(&mut BackupLedger)) {
        change(&mut lock(&self.ledger));
        if let Err(error) = self.deps.save(&self.name, &STATE_FILE, &self.ledger()) {
            tracing::warn!(%error, "cannot save the state of the backup {}", self.name);
        }
    }

    /// Records the damage that an outcome shows, unless some is known.
    pub(crate) fn note_damage<T>(&self, outcome: &Result<T>) {
        if let Err(BackupError::Damaged(what)) = outcome {
            self.note(|ledger| {
                ledger.damage.get_or_insert(BackupDamage { what: what.clone(), ..BackupDamage::default() });
            });
        }
    }
}
