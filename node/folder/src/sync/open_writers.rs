//! Tracks the files that a program had open for writing when they were saved, so that they are read again later.
//!
//! A write through a memory map to a page that is already dirty does not update the file's times. The watch reports
//! when the file is closed, but not while the daemon is stopped or the folder is paused. The folder's record therefore
//! lists these files.

use std::{collections::BTreeSet, fs::File, mem, sync::Mutex};

use p2p_node_platform as platform;
use p2p_node_util::lock;
use p2p_node_vfs::tree::TreePath;

use super::{
    FolderCondition,
    busy::MAX_DISTRUSTED_BYTES,
    worker::{FolderWorker, SyncDirection},
};

/// Maximum total size of the remembered paths, in bytes. They must fit into the folder's record. Changes to further
/// files are found by the periodic verification.
const MAX_PATH_BYTES: usize = 16 << 10;

/// The files that the running round has found open for writing.
#[derive(Default, Debug)]
pub(super) struct OpenWriters(Mutex<BTreeSet<TreePath>>);

impl OpenWriters {
    /// Records a file of `size` bytes that is about to be read, if a program has it open for writing. Blocks.
    pub(super) fn note(&self, file: &File, size: u64, path: impl FnOnce() -> TreePath) {
        if size <= MAX_DISTRUSTED_BYTES && platform::has_writer(file) == Some(true) {
            lock(&self.0).insert(path());
        }
    }
}

impl<D: SyncDirection> FolderWorker<D> {
    /// Makes the next round reread the files in `record.open_files` that have since been closed, or all of them if
    /// `is_command` is set. Returns the closed files.
    pub(super) async fn distrust_open_files(&mut self, is_command: bool) -> BTreeSet<TreePath> {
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
        let mut open = &self.record.open_files - &closed;
        open.extend(mem::take(&mut *lock(&self.inbox.writers.0)));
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
