//! A storage backend for `rustic_core` that prevents it from making irreversible changes to the repository.
//!
//! `rustic_core` continues after most errors. It is therefore only allowed to add packs and index files: its other
//! writes are discarded, and its deletions are recorded but not executed.
//! The first storage failure is kept for the caller, since `rustic_core` may swallow it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use p2p_node_util::lock;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use super::{connection::TargetConnection, faults::FileFault};
use crate::{
    error::{BackupError, Result},
    storage::files::{RepositoryFile, RepositoryPart, RepositoryStorage},
};

/// Maximum read-ahead within a pack. Without read-ahead, every small file would cost one round trip.
const MAX_WINDOW_BYTES: u32 = 4 << 20;
/// A read this far beyond the last one still counts as sequential, since parallel workers have reordered the blobs.
const MAX_GAP_BYTES: u32 = 256 << 10;
const MAX_WINDOWS: usize = 8;
/// Size of the read-ahead window for tree blobs. A tree is written after its subtrees but read before them, so this
/// window also extends backwards.
const TREE_WINDOW_BYTES: u32 = 1 << 20;
/// Number of consecutive failed reads after which a pack is no longer requested from a server. Each failure takes
/// seconds.
const MAX_FAILED_READS: u32 = 3;
/// Packs shorter than this are hidden from `rustic_core`, which would compute a negative offset for their header.
const MIN_PACK_BYTES: u32 = 4;

pub(crate) struct GuardedBackend {
    connection: TargetConnection,
    failure: Mutex<Option<BackupError>>,
    /// Files that are omitted from all listings.
    hidden: Mutex<BTreeSet<RepositoryFile>>,
    /// The packs that have had a read failure, each with its number of consecutive failures. Read-ahead is disabled for
    /// these packs.
    failing: Mutex<BTreeMap<RepositoryFile, u32>>,
    /// The files that `rustic_core` has asked to delete. They still exist, but are omitted from its listings.
    doomed: Mutex<BTreeSet<RepositoryFile>>,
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
            windows: Mutex::default(),
        })
    }

    /// Converts the result of a `rustic_core` call. A recorded storage failure takes precedence over that result.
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

    /// Sets the files that `rustic_core` sees as deleted.
    pub(crate) fn set_doomed(&self, files: BTreeSet<RepositoryFile>) {
        *lock(&self.doomed) = files;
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
            // If the read-ahead fails, read only the blob: a bad sector next to it must not make it unreadable.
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

    /// Extends the `wanted` range by the bytes that are likely to be read next.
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
        if !self.connection.target.is_disk() && lock(&self.failing).get(&pack) >= Some(&MAX_FAILED_READS) {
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

/// Formats a `rustic_core` error on one line. Its `Display` output has several paragraphs.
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
        // `fetch_whole` verifies the file's hash. Otherwise `rustic_core` would cache damaged bytes.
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
