//! Queues the changed files that a scan found in excess of what one version can take. Each following round examines
//! only its own batch of them; otherwise a first sync would scan the whole folder for every version.
//!
//! The backlog only tells rounds where to look, and deletions are deferred while it exists. If a round finds or defers
//! anything else, the last batch is left to an ordinary round, which finds everything that the batch rounds missed.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, OnceLock},
};

use p2p_node_vfs::trees::TreePath;

use super::{disk::child_path, folder::RoundFindings, inventory::Inventory, listing::FolderScan};
use crate::sync::changes::ChangedPaths;

/// The number of files per version. Each takes 4 KiB of memory until it is committed.
const BATCH_FILES: usize = 43_000;
/// Maximum number of versions for one backlog. Each version writes the whole manifest, so their number must not grow
/// with the folder.
const MAX_BATCHES: usize = 8;

/// The limit on the number of files that a two-way folder commits in one version. Clones share the limit.
#[derive(Clone, Default, Debug)]
pub struct BatchLimit(Arc<OnceLock<usize>>);

impl BatchLimit {
    /// Overrides the limit, so that a test can create a backlog with few files. Only the first call has an effect.
    pub fn set(&self, files: usize) {
        self.0.get_or_init(|| files);
    }

    pub(crate) fn among(&self, changed_files: usize) -> usize {
        self.0.get().copied().unwrap_or(BATCH_FILES).max(changed_files.div_ceil(MAX_BATCHES))
    }
}

#[derive(Debug)]
struct BacklogFile {
    directory: usize,
    name: String,
    size: u64,
}

#[derive(Default, Debug)]
pub(crate) struct SendBacklog {
    directories: Vec<TreePath>,
    files: VecDeque<BacklogFile>,
    /// The paths that the scan found to be missing. Each round checks them too, or it would not recognise files that
    /// were moved.
    vanished: Vec<TreePath>,
    /// The number of files per batch, or 0 if there is no backlog.
    batch_files: usize,
    /// Whether `files` contains all unsent changes.
    is_complete: bool,
}

/// The part of a backlog that one round processes.
#[derive(Debug)]
pub(crate) struct BacklogBatch {
    pub(crate) paths: ChangedPaths,
    pub(crate) later_files: u64,
    pub(crate) later_bytes: u64,
}

impl SendBacklog {
    /// Creates a backlog from the `changed` files of a scan that did not fit into the scan's own round.
    pub(crate) fn new(
        inventory: &Inventory,
        scan: &FolderScan,
        changed: Vec<(usize, String)>,
        batch_files: usize,
    ) -> Self {
        if changed.is_empty() {
            return Self::default();
        }
        let files = changed.into_iter().map(|(directory, name)| BacklogFile {
            size: scan.directories[directory].files[&name].size,
            directory,
            name,
        });
        let directories = scan.directories.iter().map(|scanned| scanned.path.clone());
        // The inventory still has the old paths of the directories that have moved.
        let paths: HashMap<_, _> =
            scan.directories.iter().filter_map(|scanned| Some((scanned.key?, &scanned.path))).collect();
        let gone_directories = scan.gone_directories(inventory).into_iter().map(|key| &inventory.directory(key).note);
        let gone = scan.gone_files(inventory).chain(gone_directories.map(|note| (note.parent, &note.disk_name)));
        let vanished: Vec<_> = gone.filter_map(|(above, name)| Some(child_path(paths.get(&above)?, name))).collect();
        let is_complete = vanished.is_empty();
        Self { directories: directories.collect(), files: files.collect(), vanished, batch_files, is_complete }
    }

    pub(crate) fn is_given_up(&self) -> bool {
        self.batch_files == 0
    }

    /// Records that the folder may have unsent changes that are not in the backlog.
    pub(crate) fn mark_incomplete(&mut self) {
        self.is_complete = false;
    }

    /// Updates the backlog at the end of a round with these `findings`.
    pub(crate) fn end_round(&mut self, findings: &RoundFindings) {
        self.is_complete &= findings.unsent == self.files.len() as u64 && findings.revisit.is_empty();
        if self.files.is_empty() {
            *self = Self::default();
        }
    }

    /// Returns the next batch, with the paths that were `reported` meanwhile, unless an ordinary round is due.
    pub(crate) fn next_batch(&mut self, reported: &ChangedPaths) -> Option<BacklogBatch> {
        self.is_complete &= reported.is_empty();
        let is_last = self.files.len() <= self.batch_files;
        if self.files.is_empty() || is_last && !self.is_complete || reported.is_everything() {
            *self = Self::default();
            return None;
        }
        let taken = self.files.drain(..self.batch_files.min(self.files.len()));
        let taken = taken.map(|file| child_path(&self.directories[file.directory], &file.name));
        Some(BacklogBatch {
            paths: ChangedPaths::exactly(taken.chain(reported.paths().chain(&self.vanished).cloned())),
            later_files: self.files.len() as u64,
            later_bytes: self.files.iter().map(|file| file.size).fold(0, u64::saturating_add),
        })
    }
}
