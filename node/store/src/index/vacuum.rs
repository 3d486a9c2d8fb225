//! Copies the index into a fresh file once its file is much larger than its contents.
//!
//! sled rarely shrinks its file. A burst of writes also leaves it with pages that never change again, and each of them
//! keeps a 512 KiB segment from being reused.
//!
//! A vacuum takes short steps while the index is in use. It measures the contents, copies them to `index.copy/`, and
//! copies again the keys that were written meanwhile. Other calls wait only for the swap. A crash between the swap's
//! two renames leaves no index, which the next start rebuilds.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;

use super::{Index, IndexPair, IndexVisitor, IndexWrite, PredecessorIndex, StoreError, sled::SledIndex};
use crate::disk::{Disk as _, SystemDisk};

/// The index is vacuumed when its file exceeds this percentage of its contents plus [`SLACK_BYTES`]. A fresh file is at
/// about 110 %.
const MAX_FILE_PERCENT: u64 = 135;
/// sled's own overhead in a small file.
const SLACK_BYTES: u64 = 4 * 1024 * 1024;
/// Key-value pairs read per step, which is about 256 KiB of blocks.
const STEP_PAIRS: usize = 64;
/// A copy is abandoned if more than this many keys are written while it runs, which bounds memory use.
const MAX_CHANGED_KEYS: usize = 16 * 1024;
/// An end bound greater than every key, since each key starts with a small key space number.
const END: &[u8] = &[u8::MAX];

/// A sled index that vacuums its file as its background maintenance (`trim`).
pub(crate) struct VacuumedIndex {
    directory: PathBuf,
    /// [`SLACK_BYTES`], or less in tests.
    slack_bytes: u64,
    /// The open database, or `None` if it could not be reopened after a swap.
    current: RwLock<Option<SledIndex>>,
    /// Bytes written since the last vacuum began. The next vacuum is due when this reaches half the file's size, which
    /// bounds the cost of vacuuming.
    written_bytes: AtomicU64,
    /// The keys written during the current copy, which must be copied again. `None` if no copy is running, or if there
    /// were too many.
    changed: Mutex<Option<BTreeSet<Vec<u8>>>>,
    /// Locked for the duration of each step.
    phase: Mutex<Option<VacuumPhase>>,
}

/// A running vacuum. `from` is the next key to read.
enum VacuumPhase {
    Measuring {
        from: Vec<u8>,
        live_bytes: u64,
    },
    /// Inserts every key with an empty value, so that sled splits its leaves while they are small. A split rewrites
    /// both halves, so inserting the values at once would leave a file of almost twice their size.
    InsertingKeys {
        from: Vec<u8>,
        copy: SledIndex,
    },
    Copying {
        from: Vec<u8>,
        copy: SledIndex,
    },
    CatchingUp {
        copy: SledIndex,
    },
}

impl VacuumedIndex {
    /// Opens or creates the index in `directory`, and removes what an interrupted vacuum left beside it.
    pub(crate) fn open(directory: &Path) -> Result<Self, StoreError> {
        let index = Self {
            directory: directory.to_owned(),
            slack_bytes: SLACK_BYTES,
            current: RwLock::new(Some(SledIndex::open(directory)?)),
            // Nothing is known about an existing file, so a vacuum is due.
            written_bytes: AtomicU64::new(u64::MAX / 2),
            changed: Mutex::default(),
            phase: Mutex::default(),
        };
        index.clean_up();
        Ok(index)
    }

    fn copy_path(&self) -> PathBuf {
        self.directory.with_extension("copy")
    }

    fn replaced_path(&self) -> PathBuf {
        self.directory.with_extension("replaced")
    }

    fn changed(&self) -> MutexGuard<'_, Option<BTreeSet<Vec<u8>>>> {
        self.changed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_current<T>(&self, work: impl FnOnce(&SledIndex) -> Result<T, StoreError>) -> Result<T, StoreError> {
        work(self.current.read().unwrap_or_else(PoisonError::into_inner).as_ref().ok_or_else(not_reopened)?)
    }

    /// Returns the next pairs and advances `from` past them.
    fn read_page(&self, from: &mut Vec<u8>) -> Result<Vec<IndexPair>, StoreError> {
        let page = self.range(from, END, STEP_PAIRS)?;
        if let Some((last, _)) = page.last() {
            *from = [&last[..], &[0]].concat();
        }
        Ok(page)
    }

    /// Takes one step. Returns the next phase, or `None` when the vacuum is over.
    fn step(&self, phase: VacuumPhase) -> Result<Option<VacuumPhase>, StoreError> {
        match phase {
            VacuumPhase::Measuring { mut from, live_bytes } => match &self.read_page(&mut from)?[..] {
                [] => self.begin_copy(live_bytes),
                page => {
                    let bytes: u64 = page.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
                    Ok(Some(VacuumPhase::Measuring { from, live_bytes: live_bytes + bytes }))
                }
            },
            _ if self.changed().is_none() => Ok(None),
            VacuumPhase::InsertingKeys { mut from, copy } => {
                let page = self.read_page(&mut from)?;
                if page.is_empty() {
                    return Ok(Some(VacuumPhase::Copying { from: Vec::new(), copy }));
                }
                page.iter().try_for_each(|(key, _)| copy.apply(vec![(key.to_vec(), Some(Vec::new()))]))?;
                Ok(Some(VacuumPhase::InsertingKeys { from, copy }))
            }
            VacuumPhase::Copying { mut from, copy } => {
                let page = self.read_page(&mut from)?;
                if page.is_empty() {
                    // sled replays a new file once when it is opened. Doing that now keeps it out of the swap.
                    copy.sync()?;
                    drop(copy);
                    return Ok(Some(VacuumPhase::CatchingUp { copy: SledIndex::open(&self.copy_path())? }));
                }
                // The copy has no readers yet, and single writes cost sled less than a batch.
                page.iter().try_for_each(|(key, value)| copy.apply(vec![(key.to_vec(), Some(value.to_vec()))]))?;
                Ok(Some(VacuumPhase::Copying { from, copy }))
            }
            VacuumPhase::CatchingUp { copy } => {
                if self.with_current(|current| self.catch_up(current, &copy, STEP_PAIRS))? == STEP_PAIRS {
                    return Ok(Some(VacuumPhase::CatchingUp { copy }));
                }
                self.swap(copy).map(|()| None)
            }
        }
    }

    /// Starts a copy if the file is wasteful and the disk has ample space.
    fn begin_copy(&self, live_bytes: u64) -> Result<Option<VacuumPhase>, StoreError> {
        let file_bytes = self.with_current(SledIndex::file_bytes)?;
        if file_bytes <= live_bytes / 100 * MAX_FILE_PERCENT + self.slack_bytes
            || SystemDisk.space(&self.directory).map_err(vacuum_error)?.free_bytes < 2 * file_bytes
        {
            return Ok(None);
        }
        tracing::debug!(file_bytes, live_bytes, "copying the index into a fresh file");
        // A leftover copy would bring back deleted keys.
        SystemDisk.remove_directory(&self.copy_path()).map_err(vacuum_error)?;
        SystemDisk.make_directory(&self.copy_path()).map_err(vacuum_error)?;
        let copy = SledIndex::open(&self.copy_path())?;
        *self.changed() = Some(BTreeSet::new());
        Ok(Some(VacuumPhase::InsertingKeys { from: Vec::new(), copy }))
    }

    /// Copies up to `limit` changed keys, and returns their number.
    fn catch_up(&self, current: &SledIndex, copy: &SledIndex, limit: usize) -> Result<usize, StoreError> {
        let keys: Vec<Vec<u8>> = match &mut *self.changed() {
            Some(changed) => std::iter::from_fn(|| changed.pop_first()).take(limit).collect(),
            None => return Err(vacuum_error(io::Error::other("the index changes too fast"))),
        };
        for key in &keys {
            copy.apply(vec![(key.clone(), current.get(key)?.map(Into::into))])?;
        }
        Ok(keys.len())
    }

    /// Replaces the index with `copy`. Both are closed for the renames, because sled opens files by path.
    fn swap(&self, copy: SledIndex) -> Result<(), StoreError> {
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        let old = current.as_ref().ok_or_else(not_reopened)?;
        self.catch_up(old, &copy, usize::MAX)?;
        // Sync both databases, because either may end up as the index after a power cut.
        old.sync()?;
        copy.sync()?;
        SystemDisk.sync_directory(&self.copy_path()).map_err(vacuum_error)?;
        drop((current.take(), copy));
        let renamed = self.rename_copy();
        // No write may be acknowledged while a power cut could bring back the other file.
        let root = self.directory.parent().unwrap_or(&self.directory);
        if SystemDisk.exists(&self.directory) && SystemDisk.sync_directory(root).is_ok() {
            *current = Some(SledIndex::open(&self.directory)?);
        }
        renamed.map_err(vacuum_error)
    }

    /// Renames the copy to the index's path. On failure, the old index is left in place.
    fn rename_copy(&self) -> io::Result<()> {
        SystemDisk.rename(&self.directory, &self.replaced_path())?;
        SystemDisk.rename(&self.copy_path(), &self.directory).or_else(|error| {
            SystemDisk.rename(&self.replaced_path(), &self.directory)?;
            Err(error)
        })
    }

    fn clean_up(&self) {
        *self.changed() = None;
        for path in [self.copy_path(), self.replaced_path()] {
            if let Err(error) = SystemDisk.remove_directory(&path) {
                tracing::debug!(%error, path = %path.display(), "cannot remove a copy of the index");
            }
        }
    }
}

impl Index for VacuumedIndex {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.with_current(|index| index.get(key))
    }

    fn range(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<IndexPair>, StoreError> {
        self.with_current(|index| index.range(start, end, limit))
    }

    fn walk(&self, start: &[u8], end: &[u8], visit: &mut IndexVisitor<'_>) -> Result<(), StoreError> {
        self.with_current(|index| index.walk(start, end, visit))
    }

    fn apply(&self, writes: Vec<IndexWrite>) -> Result<(), StoreError> {
        let bytes: usize = writes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len)).sum();
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.with_current(|index| {
            // The lock is held during the write, so that a vacuum cannot take a key and then read its old value.
            let mut changed = self.changed();
            if let Some(keys) = &mut *changed {
                keys.extend(writes.iter().map(|(key, _)| key.clone()));
            }
            changed.take_if(|keys| keys.len() > MAX_CHANGED_KEYS);
            index.apply(writes)
        })
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.with_current(Index::sync)
    }

    fn poll_trim(&self) -> bool {
        // A held lock means that a step is running.
        let Ok(mut phase) = self.phase.try_lock() else { return true };
        let is_due = |bytes| bytes > self.slack_bytes && self.written_bytes.load(Ordering::Relaxed) > bytes / 2;
        if phase.is_none() && self.with_current(SledIndex::file_bytes).is_ok_and(is_due) {
            self.written_bytes.store(0, Ordering::Relaxed);
            *phase = Some(VacuumPhase::Measuring { from: Vec::new(), live_bytes: 0 });
        }
        phase.is_some() || self.with_current(|index| Ok(index.poll_trim())).unwrap_or(false)
    }

    fn trim(&self) -> Result<bool, StoreError> {
        let mut phase = self.phase.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(running) = phase.take() else { return self.with_current(Index::trim) };
        // A failed vacuum is no reason to rebuild the index. If the index itself is damaged, its next use shows it.
        *phase = self.step(running).unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot copy the index into a fresh file");
            None
        });
        if phase.is_none() {
            self.clean_up();
        }
        self.with_current(|_| Ok(phase.is_some()))
    }
}

impl PredecessorIndex for VacuumedIndex {
    fn last_in(&self, start: &[u8], key: &[u8]) -> Result<Option<IndexPair>, StoreError> {
        self.with_current(|index| index.last_in(start, key))
    }
}

fn not_reopened() -> StoreError {
    StoreError::Index("it could not be reopened after it was copied".into())
}

fn vacuum_error(error: io::Error) -> StoreError {
    StoreError::Index(error.to_string())
}
