//! Defines the context of one job (a run, check or prune) on a backup of this machine. Each job has its own thread.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

use p2p_node_util::{lock, progress::JobProgress};
use p2p_node_vfs::Fs;
use p2p_protocol::evidence::Horizon;
use tokio::sync::watch::Sender;

use super::{
    deps::BackupDeps,
    local_files::{BackupLedger, BackupSettings, CACHE_DIRECTORY, STATE_FILE},
};
use crate::{
    bridge::RuntimeBridge,
    error::{BackupError, Result},
    repository::{connection::TargetConnection, faults::FileFaults, session::RepositorySession},
    storage::TargetAccess,
};

/// A backup of this machine, as all its jobs share it.
pub(crate) struct ConfiguredBackup {
    pub(crate) deps: Arc<BackupDeps>,
    pub(crate) name: String,
    pub(crate) settings: Arc<BackupSettings>,
    pub(crate) ledger: Mutex<BackupLedger>,
    /// Held while the ledger is written, so that an older state never replaces a newer one.
    pub(crate) saving: Mutex<()>,
    pub(crate) progress: Sender<JobProgress>,
}

impl ConfiguredBackup {
    pub(crate) fn ledger(&self) -> BackupLedger {
        lock(&self.ledger).clone()
    }

    /// Returns the names of the folders that the backup is limited to, or none if it has all.
    pub(crate) fn chosen_names(&self) -> Vec<String> {
        let names = Vec::from_iter(lock(&self.ledger).chosen_names.iter().cloned());
        if names.is_empty() { self.settings.only.clone() } else { names }
    }

    /// Returns when the oldest save in `horizon` was made that belongs in this backup.
    pub(crate) fn oldest_in(&self, horizon: &Horizon) -> Option<u64> {
        horizon.oldest(&self.deps.fs.names().coverage(&self.chosen_names(), horizon))
    }

    /// Saves the backup's persistent state. A failed save is only logged, because a backup matters most when this
    /// machine's disk is failing. Blocks.
    pub(crate) fn save_ledger(&self) {
        let _saving = lock(&self.saving);
        if let Err(error) = self.deps.save(&self.name, &STATE_FILE, &self.ledger()) {
            tracing::warn!(%error, "cannot save the state of the backup {}", self.name);
        }
    }
}

#[derive(derive_more::Deref)]
pub(crate) struct BackupJob {
    #[deref]
    pub(crate) backup: Arc<ConfiguredBackup>,
    pub(crate) bridge: RuntimeBridge,
    pub(crate) faults: FileFaults,
    /// The job's start time, in Unix seconds.
    pub(crate) began: u64,
    /// The result of [`BackupDeps::unsaved`](super::deps::BackupDeps::unsaved) at the start of the job.
    pub(crate) unsaved: Vec<(String, u64)>,
}

impl BackupJob {
    pub(crate) fn fs(&self) -> &Fs {
        &self.deps.fs
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.deps.directory().join(&self.name).join(file)
    }

    pub(crate) fn connect(&self) -> Result<TargetConnection> {
        self.deps.check_place(&self.settings.target)?;
        let BackupSettings { target, certificates, keeper, .. } = &*self.settings;
        let cache = Some(self.path(CACHE_DIRECTORY));
        let access = TargetAccess { certificates: certificates.clone(), keeper: keeper.clone(), cache };
        let connection = self.deps.connect(target, access, &self.name, self.bridge.clone())?;
        Ok(TargetConnection { faults: self.faults.clone(), ..connection })
    }

    /// Opens the repository with the stored key and the cache.
    pub(crate) fn open(&self) -> Result<RepositorySession> {
        self.open_with(&self.connect()?, self.path(CACHE_DIRECTORY))
    }

    pub(crate) fn open_with(&self, connection: &TargetConnection, cache: PathBuf) -> Result<RepositorySession> {
        let session = connection.open(&self.settings.key, Some(cache))?;
        session.backend.set_hidden(self.ledger().set_aside);
        Ok(session)
    }

    /// Empties the cache, which would hide damage and repairs.
    pub(crate) fn clear_cache(&self) {
        let _never_made = std::fs::remove_dir_all(self.path(CACHE_DIRECTORY));
    }

    /// Applies `change` to the backup's persistent state and saves it.
    pub(crate) fn note(&self, change: impl FnOnce(&mut BackupLedger)) {
        change(&mut lock(&self.ledger));
        self.save_ledger();
    }

    /// Like [`note`](Self::note), but writes nothing if the state stays the same.
    pub(crate) fn note_if_changed(&self, change: impl FnOnce(&mut BackupLedger)) {
        let before = self.ledger();
        change(&mut lock(&self.ledger));
        if self.ledger() != before {
            self.save_ledger();
        }
    }

    /// Records an error which shows that the target no longer has the repository, so that neither a restart nor a later
    /// failure to reach the target makes the backup look complete again.
    pub(crate) fn note_if_gone(&self, why: &BackupError) {
        let is_gone = match why {
            BackupError::NoRepository(_) | BackupError::NoConfig(_) | BackupError::CodeRefused { .. } => true,
            // Another disk may be plugged in for a while.
            BackupError::OtherRepository(_) => self.settings.target.local_path().is_none(),
            _ => false,
        };
        if is_gone {
            self.note_if_changed(|ledger| ledger.gone = Some(why.to_string()));
        }
    }

    /// Drops the faults that no repair can fix, so that they do not block other work.
    pub(crate) fn forget_known_faults(&self) {
        let ledger = self.ledger();
        self.faults.retain(|file| !ledger.is_foreign(file) && !ledger.unmendable.contains(file));
    }

    /// Saves the faulty files as suspects for the next run, and records any damage that `outcome` reports. Returns
    /// whether any suspect is new.
    pub(crate) fn note_damage<T>(&self, outcome: &Result<T>) -> bool {
        self.forget_known_faults();
        let files = self.faults.files();
        self.faults.retain(|_| false);
        let is_new = !files.is_subset(&self.ledger().suspects);
        self.note_if_changed(|ledger| ledger.suspects.extend(files));
        if let Err(BackupError::Damaged(what)) = outcome {
            self.note(|ledger| {
                let damage = ledger.damage.get_or_insert_default();
                damage.what.clone_from(what);
                damage.is_repair_due = true;
            });
        }
        is_new
    }
}
