//! Opens a repository, and provides access to it for the duration of one job.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use rustic_core::{
    ConfigOptions, Credentials, FileType, Id, IndexedFullStatus, KeyOptions, OpenStatus, ReadBackend as _, Repository,
    RepositoryBackends, RepositoryOptions, TreeId,
    repofile::{ConfigFile, MasterKey, Tree},
};
use serde::Serialize;

use super::{
    backend::GuardedBackend,
    cipher::RepositoryCipher,
    connection::TargetConnection,
    faults::FileFault,
    keys::substitute_config,
    lock::{HeldRepositoryLock, LockMode},
};
use crate::{
    error::{BackupError, Result},
    storage::files::{RepositoryFile, RepositoryPart, RepositoryStorage},
};

/// The pack size, equal to restic's. It is fixed because `rustic_core` holds up to six packs in memory, and by default
/// lets them grow with the repository.
pub(super) const PACK_BYTES: u32 = 16 << 20;

pub(crate) type IndexedRepository = Repository<IndexedFullStatus>;

pub(crate) struct RepositorySession {
    pub(crate) connection: TargetConnection,
    pub(crate) backend: Arc<GuardedBackend>,
    pub(crate) repository: Repository<OpenStatus>,
    pub(crate) cipher: RepositoryCipher,
    cache: Option<PathBuf>,
}

impl TargetConnection {
    /// Creates a repository at a target that has none, with one key file.
    pub(crate) fn create(&self, key: &MasterKey, password: &str, salt: Vec<u8>) -> Result<()> {
        self.storage.create()?;
        for folder in [RepositoryPart::Snapshots, RepositoryPart::Index, RepositoryPart::Data] {
            if !self.storage.list(folder)?.is_empty() {
                return Err(BackupError::NoConfig(self.target.to_string()));
            }
        }
        // Remove the key files of an interrupted attempt. They decrypt nothing, and restic would pick one if it has the
        // same password.
        for (id, _) in self.storage.list(RepositoryPart::Keys)? {
            self.storage.remove(RepositoryPart::Keys.file(id))?;
        }
        let backend = GuardedBackend::new(self.clone());
        let library = library(&backend, None)?;
        let credentials = Credentials::Masterkey(key.clone());
        let repository =
            backend.outcome(library.init(&credentials, &KeyOptions::default(), &ConfigOptions::default()))?;
        self.add_key(key, password, salt)?;
        let config = RepositoryCipher::new(key)?.seal_json(repository.config())?;
        self.storage.write(RepositoryFile::config(), vec![config])
    }

    /// Opens the repository that belongs to `key`. The `cache` directory holds encrypted metadata, but no file content.
    pub(crate) fn open(&self, key: &MasterKey, cache: Option<PathBuf>) -> Result<RepositorySession> {
        let cipher = RepositoryCipher::new(key)?;
        let config = ConfigFile {
            datapack_size: Some(PACK_BYTES),
            datapack_growfactor: Some(0),
            ..self.own_config(&cipher)?.unwrap_or_else(substitute_config)
        };
        // Only remote targets need a cache: without it, each directory of a snapshot costs one request.
        let cache = if self.target.is_disk() { None } else { cache };
        let backend = GuardedBackend::new(self.clone());
        let repository = open_with(&backend, cache.as_deref(), key.clone(), config)?;
        Ok(RepositorySession { connection: self.clone(), backend, repository, cipher, cache })
    }
}

fn library(backend: &Arc<GuardedBackend>, cache: Option<&Path>) -> Result<Repository<()>> {
    let options = match cache {
        Some(cache) => RepositoryOptions::default().cache_dir(cache),
        None => RepositoryOptions::default().no_cache(true),
    };
    backend.outcome(Repository::new(&options, &RepositoryBackends::new(backend.clone(), None)))
}

/// Opens the repository by initialising it again, which is the only way to make `rustic_core` use a `config` other than
/// the stored one. The backend discards the resulting write.
fn open_with(
    backend: &Arc<GuardedBackend>,
    cache: Option<&Path>,
    key: MasterKey,
    config: ConfigFile,
) -> Result<Repository<OpenStatus>> {
    let credentials = Credentials::Masterkey(key);
    backend.outcome(library(backend, cache)?.init_with_config(&credentials, &KeyOptions::default(), config))
}

impl RepositorySession {
    pub(crate) fn storage(&self) -> &dyn RepositoryStorage {
        &*self.connection.storage
    }

    pub(crate) fn lock(&self, mode: LockMode) -> Result<HeldRepositoryLock> {
        self.storage().tidy();
        match HeldRepositoryLock::take(&self.connection, &self.cipher, mode) {
            Err(BackupError::Full { .. }) if mode.is_exclusive() => {
                self.storage().release_reserve()?;
                HeldRepositoryLock::take(&self.connection, &self.cipher, mode)
            }
            taken => taken,
        }
    }

    /// Reserves as much of the space for a prune as fits. Errors are ignored, because an unwritable target also fails
    /// the next write that matters.
    pub(crate) fn try_to_keep_reserve(&self) {
        let _tried_again_by_each_run = self.storage().keep_reserve();
    }

    /// Takes a shared lock for reading. Returns `None` if the target accepts no writes, for whatever reason, because it
    /// must still be readable.
    pub(crate) fn lock_if_writable(&self) -> Result<Option<HeldRepositoryLock>> {
        match self.lock(LockMode::Shared) {
            Err(
                BackupError::Full { .. }
                | BackupError::Refused { .. }
                | BackupError::Forbidden { .. }
                | BackupError::CodeRefused { .. }
                | BackupError::Unreachable { .. },
            ) => Ok(None),
            taken => taken.map(Some),
        }
    }

    /// Reads the index as it is now.
    pub(crate) fn indexed(&self) -> Result<IndexedRepository> {
        // Open another repository handle, because `rustic_core` consumes a handle when it loads the index.
        let config = self.repository.config().clone();
        let reopened = open_with(&self.backend, self.cache.as_deref(), self.repository.key(), config)?;
        self.backend.outcome(reopened.to_indexed())
    }

    /// Returns the files of one kind with their sizes, except those that are set aside or pending deletion.
    pub(crate) fn list(&self, kind: FileType) -> Result<BTreeMap<Id, u32>> {
        Ok(self.backend.outcome(self.backend.list_with_size(kind))?.into_iter().collect())
    }

    /// Returns a hash that changes whenever an index file or a pack is added, removed or resized.
    pub(crate) fn fingerprint(&self) -> Result<Id> {
        let mut hasher = blake3::Hasher::new();
        for part in [RepositoryPart::Index, RepositoryPart::Data] {
            for (id, size) in BTreeSet::from_iter(self.storage().list(part)?) {
                hasher.update(id.to_hex().as_bytes()).update(&size.to_be_bytes());
            }
        }
        Ok(Id::new(hasher.finalize().into()))
    }

    /// Reads a tree. If the tree is indexed but unreadable, records a fault of its pack.
    pub(crate) fn tree(&self, repository: &IndexedRepository, id: TreeId) -> Result<Option<Tree>> {
        let tree = repository.get_tree(&id).ok();
        self.backend.check()?;
        if tree.is_none()
            && let Ok(entry) = repository.get_index_entry(&id)
        {
            self.connection.faults.note(RepositoryPart::Data.file(*entry.pack), FileFault::Changed);
        }
        Ok(tree)
    }

    /// Writes a snapshot or an index file.
    pub(crate) fn save(&self, part: RepositoryPart, value: &impl Serialize) -> Result<Id> {
        let bytes = self.cipher.seal_json(value)?;
        let file = part.file_for(&bytes);
        self.storage().write(file, vec![bytes])?;
        Ok(file.id)
    }

    /// Fails unless the target allows deletions. It probes by deleting a nonexistent file, since append-only servers
    /// refuse before they look for the file.
    pub(crate) fn check_deletions(&self) -> Result<()> {
        let TargetConnection { target, storage, .. } = &self.connection;
        let refused = Err(BackupError::AppendOnly(target.to_string()));
        match storage.remove(RepositoryPart::Snapshots.file(Id::random())) {
            Err(BackupError::Refused { .. }) if !target.is_disk() => refused,
            // rustic can also mark a repository as append-only in its configuration.
            Ok(()) if self.repository.config().append_only == Some(true) => refused,
            probed => probed,
        }
    }

    /// Deletes the files that `rustic_core` has asked to delete. Index files are deleted before the packs that they
    /// list.
    pub(crate) fn delete_doomed(&self, lock: &HeldRepositoryLock) -> Result<()> {
        lock.confirm()?;
        let doomed = self.backend.doomed();
        for part in [RepositoryPart::Snapshots, RepositoryPart::Index, RepositoryPart::Data] {
            for file in doomed.iter().filter(|file| file.part == part) {
                self.backend.check()?;
                self.storage().remove(*file)?;
            }
        }
        self.backend.set_doomed(BTreeSet::new());
        Ok(())
    }
}
