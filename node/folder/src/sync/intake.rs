//! Decides which changed files a sync round reads, so that one file cannot hold up the others. Both one-way and two-way
//! folders use it.
//!
//! If small and large files change together, the small files are saved first, and the next round saves the large files
//! unconditionally. Files that do not fit into the store are handled by [`space`](super::space).

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use super::{renames::RenameTracker, space::SpaceSearch};

/// Files of at least this size count as large, and a round for small files transfers less than this in total.
/// Transferring this many bytes takes a few seconds on a slow link.
pub(super) const SMALL_BYTES: u64 = 4 << 20;
pub(super) const SMALL_FILES: usize = 256;

/// Returns how long a transfer runs before the folder is checked for changes again, given that the last check took
/// `search_time`. The pause is proportional, so that the time of a first sync stays linear in the number of files.
pub(super) fn pause_after(search_time: Duration) -> Duration {
    10 * search_time
}

/// Returns how long a transfer runs before the folder is first checked for new changes. A transfer that ends within two
/// seconds is not worth interrupting for a check.
pub(super) fn head_start(search_time: Duration) -> Duration {
    pause_after(search_time).max(Duration::from_secs(2))
}

/// How much of its file and byte budget a round for small files has used.
#[derive(Default, Debug)]
pub(super) struct SmallAllowance {
    files: usize,
    bytes: u64,
    /// Whether a small file was refused only because the budget was exhausted, so that another round is needed.
    pub(super) is_used_up: bool,
}

impl SmallAllowance {
    /// Charges a file of `size` bytes to the budget if it fits, and returns whether it did.
    pub(super) fn take(&mut self, size: u64) -> bool {
        let fits = self.files < SMALL_FILES && size < SMALL_BYTES - self.bytes;
        if fits {
            self.files += 1;
            self.bytes += size;
        }
        self.is_used_up |= !fits && size < SMALL_BYTES;
        fits
    }
}

/// A file that differs from its saved version.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChangedFile {
    /// A hash of the file's path, so that a first sync of a million files does not keep a million paths in memory.
    pub(super) id: u64,
    pub(super) size: u64,
    /// By how many bytes the file is larger than its saved version.
    pub(super) growth: u64,
    /// A value that changes whenever the content does, or 0 if unknown.
    pub(super) stamp: u64,
}

impl ChangedFile {
    pub(super) fn new(path: &[impl AsRef<str>], size: u64, saved_size: Option<u64>, stamp: u64) -> Self {
        let mut hasher = DefaultHasher::new();
        for name in path {
            name.as_ref().hash(&mut hasher);
        }
        Self { id: hasher.finish(), size, growth: size.saturating_sub(saved_size.unwrap_or(0)), stamp }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum IntakeVerdict {
    Read,
    /// The file is deferred to a round that follows immediately. Deletions wait for that round too, because a seemingly
    /// deleted file may have been moved here.
    Later,
    /// The file does not fit into the store, and is treated as unreadable.
    NoRoom,
}

#[derive(Default, Debug)]
pub(super) struct FileIntake {
    /// Set while rounds are processing the files that an earlier round has deferred. Otherwise the next round defers
    /// its large files to the round after it.
    pub(super) takes_large: bool,
    pub(super) space: SpaceSearch,
    pub(super) renames: RenameTracker,
}

impl FileIntake {
    /// Decides whether the round reads a changed file. `waits` is set if the caller has its own reason to defer the
    /// file.
    pub(super) fn admit(&mut self, file: ChangedFile, waits: bool) -> IntakeVerdict {
        match self.space.verdict(&file) {
            IntakeVerdict::Read if waits => IntakeVerdict::Later,
            IntakeVerdict::Read => {
                self.space.note_tried(file);
                IntakeVerdict::Read
            }
            verdict => verdict,
        }
    }

    /// Ends a round that has saved everything it read. `has_more` is set if it has deferred files to the next round.
    pub(super) fn succeed(&mut self, has_more: bool) {
        self.takes_large = has_more;
        self.space.succeed();
        self.renames.end_round();
    }
}
