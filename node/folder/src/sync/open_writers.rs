//! Tracks the files that a program had open for writing when they were saved, so that they are read again later.
//!
//! A write through a memory map to a page that is already dirty does not update the file's times. The watch reports
//! when the file is closed, but not while the daemon is stopped or the folder is paused. The folder's record therefore
//! lists these files.

use std::{
    collections::{BTreeSet, HashMap},
    fs::File,
    mem,
    sync::Mutex,
    time::Duration,
};

use p2p_node_platform as platform;
use p2p_node_util::lock;
use p2p_node_vfs::trees::TreePath;
use tokio::time::Instant;

use super::{
    FolderCondition,
    worker::{FolderWorker, SyncDirection},
};

/// Maximum total size of the remembered paths, in bytes. They must fit into the folder's record. After a restart or a
/// pause, changes to further files are reported by the periodic verification.
const MAX_PATH_BYTES: usize = 16 << 10;
/// Files up to this size are read again whenever a program has had them open for writing.
const MAX_UNPACED_BYTES: u64 = 256 << 20;
/// The average rate at which a larger file is read again if a program keeps reopening it.
const REREAD_BYTES_PER_SECOND: u64 = 4 << 20;

#[derive(Default, Debug)]
pub(crate) struct OpenWriters {
    /// The files that the running round has found open for writing, or has not read again yet.
    unread: Mutex<BTreeSet<TreePath>>,
    /// The large files that the running round reads again, with their sizes.
    reread: Mutex<HashMap<TreePath, u64>>,
    /// For each large file that was recently read again, the earliest time at which that happens next.
    next_rereads: Mutex<HashMap<TreePath, Instant>>,
}

impl OpenWriters {
    /// Records a file that is about to be read, if a program has it open for writing. Blocks.
    pub(super) fn note(&self, file: &File, path: impl FnOnce() -> TreePath) {
        if platform::has_writer(file) == Some(true) {
            lock(&self.unread).insert(path());
        }
    }

    /// Returns whether a closed file with an unchanged stamp may be read again now. If not, a later round is asked to.
    pub(super) fn may_reread(&self, path: TreePath, size: u64) -> bool {
        if size <= MAX_UNPACED_BYTES {
            return true;
        }
        if lock(&self.next_rereads).get(&path).is_some_and(|next| Instant::now() < *next) {
            lock(&self.unread).insert(path);
            return false;
        }
        lock(&self.reread).insert(path, size);
        true
    }
}

impl<D: SyncDirection> FolderWorker<D> {
    /// Makes the next round reread the files in `record.open_files` that have since been closed, or all of them if
    /// `is_command` is set. Returns the closed files.
    pub(super) async fn distrust_open_files(&mut self, is_command: bool) -> BTreeSet<TreePath> {
        lock(&self.inbox.writers.next_rereads).retain(|_, next| !is_command && Instant::now() < *next);
        if self.record.open_files.is_empty() {
            return BTreeSet::new();
        }
        let mut closed = self.record.open_files.clone();
        let top = self.watcher.root.clone();
        let is_open = move |path: &TreePath| {
            platform::open_file(&top.join(path.join("/"))).is_ok_and(|file| platform::has_writer(&file) == Some(true))
        };
        let looking = tokio::task::spawn_blocking(move || {
            closed.retain(|path| !is_open(path));
            closed
        });
        let closed = looking.await.unwrap_or_default();
        let distrusted = if is_command { &self.record.open_files } else { &closed };
        lock(&self.inbox.pending).closed.extend(distrusted.iter().cloned());
        self.revisit.extend(distrusted.iter().cloned());
        closed
    }

    /// Updates `record.open_files` after a round. `closed` are the files that had been closed before the round began.
    pub(super) async fn note_open_files(&mut self, mut closed: BTreeSet<TreePath>) {
        let has_read = matches!(self.view.borrow().condition, FolderCondition::InStep | FolderCondition::Saving);
        closed.retain(|path| has_read && !lock(&self.inbox.pending).closed.contains(path) && !self.busy.has(path));
        let writers = &self.inbox.writers;
        for (path, size) in mem::take(&mut *lock(&writers.reread)) {
            let pause = Duration::from_secs(size / REREAD_BYTES_PER_SECOND);
            lock(&writers.next_rereads).insert(path, Instant::now() + pause);
        }
        let mut open = &self.record.open_files - &closed;
        open.extend(mem::take(&mut *lock(&writers.unread)));
        let mut bytes = 0;
        open.retain(|path| {
            bytes += path.iter().map(|name| name.len() + 3).sum::<usize>();
            bytes <= MAX_PATH_BYTES
        });
        if mem::replace(&mut self.record.open_files, open) != self.record.open_files
            && self.record.is_saved()
            && let Err(error) = self.save().await
        {
            tracing::debug!(%error, "cannot note the files that are open for writing");
        }
    }
}
