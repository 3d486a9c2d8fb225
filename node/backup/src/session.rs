//! An open repository, for the length of one job.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use rustic_core::{
    ConfigOptions, Credentials, FileType, Id, IndexedFullStatus, KeyOptions, OpenStatus, ReadBackend as _, Repository,
    RepositoryBackends, RepositoryOptions, TreeId,
    repofile::{ConfigFile, MasterKey, Tree},
};
use serde::Serialize;

use crate::{
    BackupError, BackupTarget, Result,
    backend::GuardedBackend,
    bridge::RuntimeBridge,
    cipher::RepositoryCipher,
    faults::{FileFault, FileFaults},
    keys::substitute_config,
    lock::{HeldRepositoryLock, LockMode},
    storage::{RepositoryFile, RepositoryPart, RepositoryStorage},
};

/// restic's size. The library has up to six packs in memory, and would let them grow with the repository.
const PACK_BYTES: u32 = 16 << 20;

pub(crate) type IndexedRepository = Repository<IndexedFullStatus>;

/// A target that is reached, and may have no repository.
#[derive(Clone)]
pub(crate) struct TargetConnection {
    pub(crate) target: BackupTarget,
    pub(crate) storage: Arc<dyn RepositoryStorage>,
    pub(crate) bridge: RuntimeBridge,
    /// Marks the locks and temporary files of one backup on one machine.
    pub(crate) writer: String,
    pub(crate) faults: FileFaults,
}

pub(crate) struct RepositorySession {
    pub(crate) connection: TargetConnection,
    pub(crate) backend: Arc<GuardedBackend>,
    pub(crate) repository: Repository<OpenStatus>,
    pub(crate) cipher: RepositoryCipher,
    cache: Option<PathBuf>,
}

impl TargetConnection {
    /// Returns the sealed configuration, if there is a repository.
    pub(crate) fn config(&self) -> Result<Option<Bytes>> {
        self.storage.read(RepositoryFile::config(), None)
    }

    fn backend(&self) -> Arc<GuardedBackend> {
        GuardedBackend::new(self.clone())
    }

    /// Makes a repository where there is none, and returns its key.
    pub(crate) fn create(&self, password: &str) -> Result<MasterKey> {
        self.storage.create()?;
        for folder in [RepositoryPart::Snapshots, RepositoryPart::Index, RepositoryPart::Data] {
            if !self.storage.list(folder)?.is_empty() {
                return Err(BackupError::NoConfig(self.target.to_string()));
            }
        }
        // The key of an interrupted attempt opens nothing, and restic would stop at it if it has the same password.
        for (id, _) in self.storage.list(RepositoryPart::Keys)? {
            self.storage.remove(RepositoryPart::Keys.file(id))?;
        }
        let backend = self.backend();
        let library = library(&backend, None)?;
        let made = library.init(&Credentials::password(password), &KeyOptions::default(), &ConfigOptions::default());
        let repository = backend.outcome(made)?;
        let key = repository.key();
        let config = RepositoryCipher::new(&key)?.seal_json(repository.config())?;
        self.storage.write(RepositoryFile::config(), vec![config])?;
        Ok(key)
    }

    /// Opens the repository that has this key. The `cache` gets what is no file content, encrypted.
    pub(crate) fn open(&self, key: &MasterKey, cache: Option<PathBuf>) -> Result<RepositorySession> {
        let cipher = RepositoryCipher::new(key)?;
        let config = ConfigFile {
            datapack_size: Some(PACK_BYTES),
            datapack_growfactor: Some(0),
            ..self.own_config(&cipher)?.unwrap_or_else(substitute_config)
        };
        // Without a cache, each directory of a snapshot is a request.
        let cache = if self.is_disk() { None } else { cache };
        let backend = self.backend();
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

/// This is the one way to give the library other settings than the stored ones. The backend discards its write.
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
        let TargetConnection { storage, writer, .. } = &self.connection;
        storage.tidy();
        let take = || HeldRepositoryLock::take(storage.clone(), self.cipher.clone(), writer, mode);
        match take() {
            Err(BackupError::Full { .. }) if mode.is_exclusive() => {
                storage.release_reserve()?;
                take()
            }
            taken => taken,
        }
    }

    /// Sets the reserve aside as far as it fits. A target that takes no writes fails the next one that matters.
    pub(crate) fn try_to_keep_reserve(&self) {
        let _tried_again_by_each_run = self.storage().keep_reserve();
    }

    /// Takes a lock for reading. A target that takes no writes, for whatever reason, must be readable too.
    pub(crate) fn lock_if_writable(&self) -> Result<Option<HeldRepositoryLock>> {
        match self.lock(LockMode::Shared) {
            Err(BackupError::Full { .. } | BackupError::Refused { .. } | BackupError::Unreachable { .. }) => Ok(None),
            taken => taken.map(Some),
        }
    }

    /// The library's handle is used up by reading the index.
    fn reopened(&self) -> Result<Repository<OpenStatus>> {
        open_with(&self.backend, self.cache.as_deref(), self.repository.key(), self.repository.config().clone())
    }

    /// Reads the index as it is now.
    pub(crate) fn indexed(&self) -> Result<IndexedRepository> {
        self.backend.outcome(self.reopened()?.to_indexed())
    }

    /// Returns the files of a folder with their sizes, without those that are set aside or given up.
    pub(crate) fn list(&self, kind: FileType) -> Result<BTreeMap<Id, u32>> {
        Ok(self.backend.outcome(self.backend.list_with_size(kind))?.into_iter().collect())
    }

    /// Returns a value that changes whenever an index file or a pack comes, goes or changes its size.
    pub(crate) fn fingerprint(&self) -> Result<Id> {
        let mut hasher = blake3::Hasher::new();
        for part in [RepositoryPart::Index, RepositoryPart::Data] {
            for (id, size) in BTreeSet::from_iter(self.storage().list(part)?) {
                hasher.update(id.to_hex().as_bytes()).update(&size.to_be_bytes());
            }
        }
        Ok(Id::new(hasher.finalize().into()))
    }

    /// Reads a tree. If the index has one that cannot be read, that is noted as a fault of its pack.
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

    /// Fails unless the target deletes files. Servers refuse that before they look for the file.
    pub(crate) fn check_deletions(&self) -> Result<()> {
        let TargetConnection { target, storage, .. } = &self.connection;
        let refused = Err(BackupError::AppendOnly(target.to_string()));
        match storage.remove(RepositoryPart::Snapshots.file(Id::random())) {
            Err(BackupError::Refused { .. }) if !matches!(target, BackupTarget::Directory(_)) => refused,
            // rustic has such a setting.
            Ok(()) if self.repository.config().append_only == Some(true) => refused,
            probed => probed,
        }
    }

    /// Deletes the files that the library has given up. An index goes before its packs.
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
