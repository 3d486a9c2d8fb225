//! Stands between `rustic_core` and the storage, and keeps from it all that cannot be undone.
//!
//! The library goes on after most errors, and then saves a snapshot as if it were whole. So it may add packs and index
//! files, and nothing more: its snapshots are discarded, and its deletions are only listed. The first failure of the
//! storage is kept for the caller, since the library may swallow it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use p2p_node_util::lock;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use crate::{
    BackupError, Result,
    faults::FileFault,
    session::TargetConnection,
    storage::{RepositoryFile, RepositoryPart, RepositoryStorage},
};

/// The most that is read ahead in a pack. A request for each small file would take a round trip each.
const MAX_WINDOW_BYTES: u32 = 4 << 20;
/// A read this far beyond the last one still counts as sequential, since parallel workers have reordered the blobs.
const MAX_GAP_BYTES: u32 = 256 << 10;
const MAX_WINDOWS: usize = 8;
/// A tree is written after those below it and read before them, so its window also reaches back.
const TREE_WINDOW_BYTES: u32 = 1 << 20;
/// Failed reads in a row after which a server is not asked for a pack again. Each takes seconds.
const MAX_FAILED_READS: u32 = 3;
/// The library computes a negative offset for the header of a shorter pack.
const MIN_PACK_BYTES: u32 = 4;

pub(crate) struct GuardedBackend {
    connection: TargetConnection,
    failure: Mutex<Option<BackupError>>,
    /// Files that no listing shows.
    hidden: Mutex<BTreeSet<RepositoryFile>>,
    /// The packs in which nothing is read ahead any more, with their last failures in a row.
    failing: Mutex<BTreeMap<RepositoryFile, u32>>,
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
    pub(crate) fn new(connection: TargetConnection) -> Arc<Self> {
        Arc::new(Self {
            connection,
            failure: Mutex::default(),
            hidden: Mutex::default(),
            failing: Mutex::default(),
            doomed: Mutex::default(),
            offered: Mutex::default(),
            windows: Mutex::default(),
        })
    }

    /// Returns the outcome of a call of the library. A failure of the storage goes before whatever that says.
    pub(crate) fn outcome<T>(&self, outcome: RusticResult<T>) -> Result<T> {
        self.check()?;
        outcome.or_else(|why| self.connection.check_faults().and(Err(BackupError::Internal(one_line(&why)))))
    }

    /// Fails if the job is cancelled, or the storage has failed.
    pub(crate) fn check(&self) -> Result<()> {
        self.connection.bridge.check()?;
        lock(&self.failure).clone().map_or(Ok(()), Err)
    }

    pub(crate) fn set_hidden(&self, files: BTreeSet<RepositoryFile>) {
        *lock(&self.hidden) = files;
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
        self.check().and_then(|()| request(&*self.connection.storage)).map_err(|why| {
            lock(&self.failure).get_or_insert(why);
            RusticError::new(ErrorKind::Backend, "The storage has failed.")
        })
    }

    fn read_window(&self, pack: RepositoryFile, wanted: Range<u32>, is_tree: bool) -> RusticResult<PackWindow> {
        let covers =
            |window: &PackWindow| window.pack == pack && window.start <= wanted.start && wanted.end <= window.end();
        let known = lock(&self.windows).iter().find(|window| covers(window)).cloned();
        let window = match known {
            Some(known) => known,
            // A bad sector beside the blob must not cost it.
            None => {
                self.fetch(pack, self.widened(pack, &wanted, is_tree)).or_else(|_| self.fetch(pack, wanted.clone()))?
            }
        };
        if !covers(&window) {
            self.connection.faults.note(pack, FileFault::Changed);
            return Err(unreadable(pack));
        }
        let mut windows = lock(&self.windows);
        windows.retain(|other| other.pack != pack || is_tree && other.start != window.start);
        if wanted.end - wanted.start <= MAX_WINDOW_BYTES {
            windows.push_front(window.clone());
            windows.truncate(MAX_WINDOWS);
        }
        Ok(window)
    }

    /// Adds what is likely to be read next.
    fn widened(&self, pack: RepositoryFile, wanted: &Range<u32>, is_tree: bool) -> Range<u32> {
        if lock(&self.failing).contains_key(&pack) {
            return wanted.clone();
        }
        let start = if is_tree { wanted.start - wanted.start % TREE_WINDOW_BYTES } else { wanted.start };
        let length = match lock(&self.windows).iter().find(|window| window.pack == pack) {
            _ if is_tree => TREE_WINDOW_BYTES,
            Some(last) if start.abs_diff(last.end()) <= MAX_GAP_BYTES => {
                MAX_WINDOW_BYTES.min((last.bytes.len() as u32).saturating_mul(2))
            }
            _ => 0,
        };
        start..wanted.end.max(start.saturating_add(length))
    }

    fn fetch(&self, pack: RepositoryFile, range: Range<u32>) -> RusticResult<PackWindow> {
        if !self.connection.is_disk() && lock(&self.failing).get(&pack) >= Some(&MAX_FAILED_READS) {
            return Err(unreadable(pack));
        }
        let start = range.start;
        let Some(bytes) = self.attempt(|_| self.connection.fetch(pack, Some(range)))? else {
            *lock(&self.failing).entry(pack).or_default() += 1;
            return Err(unreadable(pack));
        };
        lock(&self.failing).entry(pack).and_modify(|failures| *failures = 0);
        Ok(PackWindow { pack, start, bytes })
    }
}

fn unreadable(file: RepositoryFile) -> Box<RusticError> {
    RusticError::new(ErrorKind::Backend, "The file {file} cannot be read.").attach_context("file", file.to_string())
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
        let hidden = lock(&self.hidden);
        files.retain(|(id, _)| !doomed.contains(&part.file(*id)) && !hidden.contains(&part.file(*id)));
        files.retain(|(_, size)| kind != FileType::Pack || *size >= MIN_PACK_BYTES);
        Ok(files)
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let file = RepositoryPart::from(kind).file(*id);
        if let Some(bytes) = lock(&self.offered).get(&file) {
            return Ok(bytes.clone());
        }
        // The library would put damaged bytes into its cache.
        self.attempt(|_| self.connection.fetch_whole(file))?.ok_or_else(|| unreadable(file))
    }

    fn read_partial(&self, kind: FileType, id: &Id, is_tree: bool, offset: u32, length: u32) -> RusticResult<Bytes> {
        let window =
            self.read_window(RepositoryPart::from(kind).file(*id), offset..offset.saturating_add(length), is_tree)?;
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
