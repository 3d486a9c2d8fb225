//! Stands between `rustic_core` and the storage, and keeps from it all that cannot be undone.
//!
//! The library goes on after most errors, and then saves a snapshot as if it were whole. So it may add packs and index
//! files, and nothing more: its snapshots are discarded, and its deletions are only listed. The first failure of the
//! storage is kept for the caller, since the library may swallow it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use p2p_node_util::lock;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use crate::{
    BackupError, Result,
    bridge::RuntimeBridge,
    storage::{RepositoryFile, RepositoryPart, RepositoryStorage},
};

/// The most that is read ahead in a pack. A request for each small file would take a round trip each.
const MAX_WINDOW_BYTES: u32 = 4 << 20;
/// A read this far beyond the last one still counts as sequential, since parallel workers have reordered the blobs.
const MAX_GAP_BYTES: u32 = 256 << 10;
const MAX_WINDOWS: usize = 4;

pub(crate) struct GuardedBackend {
    storage: Arc<dyn RepositoryStorage>,
    bridge: RuntimeBridge,
    failure: Mutex<Option<BackupError>>,
    /// The files whose bytes do not match their names.
    damaged: Mutex<BTreeSet<RepositoryFile>>,
    /// What the library has deleted. It sees these no more.
    doomed: Mutex<BTreeSet<RepositoryFile>>,
    /// Files that the library can read, and that are not in the repository.
    offered: Mutex<BTreeMap<RepositoryFile, Bytes>>,
    windows: Mutex<VecDeque<PackWindow>>,
}

#[derive(Clone)]
struct PackWindow {
    pack: RepositoryFile,
    start: u32,
    bytes: Bytes,
}

impl PackWindow {
    fn end(&self) -> u32 {
        self.start.saturating_add(self.bytes.len() as u32)
    }
}

impl GuardedBackend {
    pub(crate) fn new(storage: Arc<dyn RepositoryStorage>, bridge: RuntimeBridge) -> Arc<Self> {
        Arc::new(Self {
            storage,
            bridge,
            failure: Mutex::default(),
            damaged: Mutex::default(),
            doomed: Mutex::default(),
            offered: Mutex::default(),
            windows: Mutex::default(),
        })
    }

    /// Returns the outcome of a call of the library. A failure of the storage goes before whatever that says.
    pub(crate) fn outcome<T>(&self, outcome: RusticResult<T>) -> Result<T> {
        self.check()?;
        outcome.map_err(|why| match self.damaged().first() {
            Some(file) => BackupError::Damaged(format!("its file {file} has changed")),
            None => BackupError::Internal(one_line(&why)),
        })
    }

    /// Fails if the job is cancelled, or the storage has failed.
    pub(crate) fn check(&self) -> Result<()> {
        self.bridge.check()?;
        lock(&self.failure).clone().map_or(Ok(()), Err)
    }

    pub(crate) fn damaged(&self) -> BTreeSet<RepositoryFile> {
        lock(&self.damaged).clone()
    }

    pub(crate) fn doomed(&self) -> BTreeSet<RepositoryFile> {
        lock(&self.doomed).clone()
    }

    /// Sets the files that the library takes for deleted.
    pub(crate) fn set_doomed(&self, files: BTreeSet<RepositoryFile>) {
        *lock(&self.doomed) = files;
    }

    pub(crate) fn offer(&self, file: RepositoryFile, bytes: Bytes) {
        lock(&self.offered).insert(file, bytes);
    }

    pub(crate) fn withdraw_offers(&self) {
        lock(&self.offered).clear();
    }

    fn attempt<T>(&self, request: impl FnOnce(&dyn RepositoryStorage) -> Result<T>) -> RusticResult<T> {
        self.check().and_then(|()| request(&*self.storage)).map_err(|why| {
            lock(&self.failure).get_or_insert(why);
            RusticError::new(ErrorKind::Backend, "The storage has failed.")
        })
    }

    fn note_damage(&self, file: RepositoryFile) -> Box<RusticError> {
        lock(&self.damaged).insert(file);
        RusticError::new(ErrorKind::Verification, "The file {file} is damaged.")
            .attach_context("file", file.to_string())
    }

    fn read_window(&self, pack: RepositoryFile, offset: u32, length: u32) -> RusticResult<PackWindow> {
        let end = offset.saturating_add(length);
        let last = lock(&self.windows).iter().find(|window| window.pack == pack).cloned();
        let ahead = match last {
            Some(last) if last.start <= offset && end <= last.end() => return Ok(last),
            Some(last) if offset.abs_diff(last.end()) <= MAX_GAP_BYTES => {
                MAX_WINDOW_BYTES.min((last.bytes.len() as u32).saturating_mul(2))
            }
            _ => 0,
        };
        let range = offset..end.max(offset.saturating_add(ahead));
        let bytes = self.attempt(|storage| storage.read(pack, Some(range)))?.ok_or_else(|| missing(pack))?;
        let window = PackWindow { pack, start: offset, bytes };
        if window.end() < end {
            return Err(self.note_damage(pack));
        }
        let mut windows = lock(&self.windows);
        windows.retain(|other| other.pack != pack);
        if length <= MAX_WINDOW_BYTES {
            windows.push_front(window.clone());
            windows.truncate(MAX_WINDOWS);
        }
        Ok(window)
    }
}

fn missing(file: RepositoryFile) -> Box<RusticError> {
    RusticError::new(ErrorKind::Backend, "The file {file} is missing.").attach_context("file", file.to_string())
}

/// The library's own display has a paragraph for each part.
pub(crate) fn one_line(why: &RusticError) -> String {
    why.display_log().split_whitespace().collect::<Vec<_>>().join(" ").chars().take(300).collect()
}

impl ReadBackend for GuardedBackend {
    fn location(&self) -> String {
        "the backup".to_owned()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if kind == FileType::Config {
            let config = self.attempt(|storage| storage.read(RepositoryFile::config(), None))?;
            return Ok(Vec::from_iter(config.map(|bytes| (Id::default(), bytes.len() as u32))));
        }
        let part = RepositoryPart::from(kind);
        let mut files = self.attempt(|storage| storage.list(part))?;
        let doomed = lock(&self.doomed);
        files.retain(|(id, _)| !doomed.contains(&part.file(*id)));
        Ok(files)
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let file = RepositoryPart::from(kind).file(*id);
        if let Some(bytes) = lock(&self.offered).get(&file) {
            return Ok(bytes.clone());
        }
        let bytes = self.attempt(|storage| storage.read(file, None))?.ok_or_else(|| missing(file))?;
        // The library would put damaged bytes into its cache.
        if kind != FileType::Config && file.part.file_for(&bytes) != file {
            return Err(self.note_damage(file));
        }
        Ok(bytes)
    }

    fn read_partial(&self, kind: FileType, id: &Id, _: bool, offset: u32, length: u32) -> RusticResult<Bytes> {
        let window = self.read_window(RepositoryPart::from(kind).file(*id), offset, length)?;
        let start = (offset - window.start) as usize;
        Ok(window.bytes.slice(start..start + length as usize))
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        RepositoryPart::from(kind).file(*id).to_string()
    }
}

impl WriteBackend for GuardedBackend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        match kind {
            FileType::Config | FileType::Snapshot => Ok(()),
            _ => self.attempt(|storage| storage.write(RepositoryPart::from(kind).file(*id), content.into_vec())),
        }
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        lock(&self.doomed).insert(RepositoryPart::from(kind).file(*id));
        Ok(())
    }
}
