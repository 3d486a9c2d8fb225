//! Decides which changed files a round reads, in either kind of folder, so that one file stops no other.
//!
//! Small files that are found with large ones go first, and the next round takes the large ones in any case. Files for
//! which the store has no room are left to [`space`](super::space).

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use super::{renames::RenameTracker, space::SpaceSearch};

/// Files from this size on are large, and a small round carries less: a few seconds of a slow line.
pub(super) const SMALL_BYTES: u64 = 4 << 20;
pub(super) const SMALL_FILES: usize = 256;

/// Returns how long a transfer runs alone after a look at the folder that took `search_time`, so that a first sync
/// stays linear in its files.
pub(super) fn pause_after(search_time: Duration) -> Duration {
    10 * search_time
}

/// Returns how long it does so at first. One that ends within two seconds is not worth a second look.
pub(super) fn head_start(search_time: Duration) -> Duration {
    pause_after(search_time).max(Duration::from_secs(2))
}

/// What a small round has taken on so far.
#[derive(Default, Debug)]
pub(super) struct SmallAllowance {
    files: usize,
    bytes: u64,
    is_used_up: bool,
}

impl SmallAllowance {
    /// Returns whether one more file fits.
    pub(super) fn take(&mut self, size: u64) -> bool {
        let fits = self.files < SMALL_FILES && size < SMALL_BYTES - self.bytes;
        if fits {
            self.files += 1;
            self.bytes += size;
        }
        self.is_used_up |= !fits && size < SMALL_BYTES;
        fits
    }

    /// Returns whether it has refused a file that another small round would take.
    pub(super) fn is_used_up(&self) -> bool {
        self.is_used_up
    }
}

/// A file that differs from its saved version.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChangedFile {
    /// A hash of its path, so that a first sync of a million files holds no million paths.
    pub(super) id: u64,
    pub(super) size: u64,
    /// The bytes that it has more than its saved version.
    pub(super) growth: u64,
    /// Changes with its content. 0 if that is unknown.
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
    /// A round that follows at once takes it. Deletions wait for that, because it may be a file that has moved.
    Later,
    /// It counts as unreadable.
    NoRoom,
}

#[derive(Default, Debug)]
pub(super) struct FileIntake {
    /// Set while rounds work off what an earlier one has left.
    takes_large: bool,
    pub(super) space: SpaceSearch,
    pub(super) renames: RenameTracker,
}

impl FileIntake {
    /// Returns whether the next round leaves its large files for the one after it.
    pub(super) fn prefers_small(&self) -> bool {
        !self.takes_large
    }

    pub(super) fn take_large(&mut self) {
        self.takes_large = true;
    }

    /// Judges a file of the round, which may have a reason to let it wait.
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

    /// Ends a round that has saved what it read, and that `has_more` to do.
    pub(super) fn succeed(&mut self, has_more: bool) {
        self.takes_large = has_more;
        self.space.succeed();
        self.renames.end_round();
    }
}
