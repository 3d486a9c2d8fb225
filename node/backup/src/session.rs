//! An open repository, for the length of one job.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use p2p_node_net::BandwidthLimiter;
use rustic_core::{
    CheckOptions, ConfigOptions, Credentials, FileType, Id, IndexedFullStatus, KeyOptions, OpenStatus,
    ReadBackend as _, Repository, RepositoryBackends, RepositoryOptions, TreeId,
    repofile::{ConfigFile, MasterKey},
};
use serde::Serialize;

use crate::{
    BackupError, BackupTarget, Result,
    backend::GuardedBackend,
    bridge::RuntimeBridge,
    cipher::RepositoryCipher,
    lock::{HeldRepositoryLock, LockMode},
    packs::each_indexed,
    storage::{self, RepositoryFile, RepositoryPart, RepositoryStorage},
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
    writer: String,
}

pub(crate) struct RepositorySession {
    pub(crate) connection: TargetConnection,
    pub(crate) backend: Arc<GuardedBackend>,
    pub(crate) repository: Repository<OpenStatus>,
    pub(crate) cipher: RepositoryCipher,
    cache: Option<PathBuf>,
}

impl TargetConnection {
    pub(crate) fn new(
        target: &BackupTarget,
        writer: String,
        bridge: RuntimeBridge,
        bandwidth: &BandwidthLimiter,
    ) -> Result<Self> {
        let storage = storage::connect(target, &writer, &bridge, bandwidth)?;
        Ok(Self { target: target.clone(), storage, bridge, writer })
    }

    /// Returns the sealed configuration, if there is a repository.
    pub(crate) fn config(&self) -> Result<Option<Bytes>> {
        self.storage.read(RepositoryFile::config(), None)
    }

    fn existing_config(&self) -> Result<Bytes> {
        let shown = self.target.to_string();
        self.config()?.ok_or_else(|| match self.storage.list(RepositoryPart::Keys) {
            Ok(keys) if !keys.is_empty() => BackupError::NoConfig(shown),
            Err(why @ BackupError::NotPluggedIn(_)) => why,
            _ => BackupError::NoRepository(shown),
        })
    }

    fn backend(&self) -> Arc<GuardedBackend> {
        GuardedBackend::new(self.storage.clone(), self.bridge.clone())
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

    /// Returns the key that a password opens. That takes up to 137 MiB, and some tenths of a second.
    pub(crate) fn unlock(&self, password: &str) -> Result<MasterKey> {
        self.existing_config()?;
        let backend = self.backend();
        let library = library(&backend, None)?;
        let keys = backend.outcome(backend.list(FileType::Key))?;
        // The library gives up at a damaged key, although another may be whole.
        let is_damaged = |id: &Id| backend.read_full(FileType::Key, id).is_err();
        backend.set_doomed(keys.into_iter().filter(is_damaged).map(|id| RepositoryPart::Keys.file(id)).collect());
        match library.open(&Credentials::password(password)) {
            Err(why) if why.is_incorrect_password() && backend.doomed().is_empty() => {
                Err(BackupError::WrongPassword(self.target.to_string()))
            }
            Err(why) if why.is_code("C001") => Err(BackupError::Damaged("its file config has changed".to_owned())),
            opened => Ok(backend.outcome(opened)?.key()),
        }
    }

    /// Opens the repository that has this key. The `cache` gets what is no file content, encrypted.
    pub(crate) fn open(&self, key: &MasterKey, cache: Option<PathBuf>) -> Result<RepositorySession> {
        let cipher = RepositoryCipher::new(key)?;
        let stored: Option<ConfigFile> = cipher.open_json(&self.existing_config()?);
        let config = ConfigFile {
            datapack_size: Some(PACK_BYTES),
            datapack_growfactor: Some(0),
            ..stored.ok_or_else(|| BackupError::OtherRepository(self.target.to_string()))?
        };
        // Without a cache, each directory of a snapshot is a request.
        let cache = if matches!(self.target, BackupTarget::Directory(_)) { None } else { cache };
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
            Err(BackupError::Full(_)) if mode.is_exclusive() => {
                storage.release_reserve()?;
                take()
            }
            taken => taken,
        }
    }

    /// Returns the error for a snapshot that is listed and cannot be read. Only wrong bytes prove damage.
    pub(crate) fn unreadable_snapshot(&self, id: Id, why: String) -> BackupError {
        if self.backend.damaged().contains(&RepositoryPart::Snapshots.file(id)) {
            return BackupError::Damaged(why);
        }
        BackupError::Unreachable { target: self.connection.target.to_string(), why }
    }

    /// Sets the reserve aside as far as it fits. A target that takes no writes fails the next one that matters.
    pub(crate) fn try_to_keep_reserve(&self) {
        let _tried_again_by_each_run = self.storage().keep_reserve();
    }

    /// Takes a lock for reading. A disk that is full or read-only must be readable too, and nothing prunes it.
    pub(crate) fn lock_if_writable(&self) -> Result<Option<HeldRepositoryLock>> {
        match self.lock(LockMode::Shared) {
            Err(BackupError::Full(_) | BackupError::Refused { .. }) => Ok(None),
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

    /// Reads the index, and the headers of the packs that its whole files lack. It writes nothing.
    pub(crate) fn salvaged_index(&self) -> Result<IndexedRepository> {
        each_indexed(self, |_, _| Ok(()))?;
        self.backend.set_doomed(self.backend.damaged());
        // A pack with a damaged header fails the first way.
        self.backend.outcome(self.reopened()?.to_indexed_checked()).or_else(|_| self.indexed())
    }

    /// Returns a value that changes whenever a program changes the index.
    pub(crate) fn index_fingerprint(&self) -> Result<Id> {
        let files = BTreeSet::from_iter(self.storage().list(RepositoryPart::Index)?);
        let names: String = files.iter().map(|(id, size)| format!("{}{size}", id.to_hex().as_str())).collect();
        Ok(RepositoryPart::Index.file_for(names.as_bytes()).id)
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

    /// Fails unless all that these snapshots need is in the index, and all that the index has is in a pack.
    pub(crate) fn check_structure(&self, trees: Vec<TreeId>) -> Result<()> {
        let checked = self.repository.check_with_trees(CheckOptions::default().trust_cache(true), trees);
        let mut findings = self.backend.outcome(checked)?;
        let count = findings.0.len();
        // The library does not export the type by which it tells errors from warnings.
        findings.0.retain(|(level, _)| format!("{level:?}") == "Error");
        tracing::debug!(findings = count, errors = findings.0.len(), "checked the structure of a backup");
        match (findings.0.len(), self.backend.damaged().first()) {
            (0, _) => Ok(()),
            (_, Some(file)) => Err(BackupError::Damaged(format!("its file {file} has changed"))),
            // The library's texts name files, which may be encrypted here.
            _ => Err(BackupError::Damaged("parts of its snapshots are missing".to_owned())),
        }
    }
}
