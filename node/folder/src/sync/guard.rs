//! The deletion guard: files that vanish in numbers stay in the store until the user confirms.

use std::time::Duration;

use tokio::time::Instant;

/// The period over which vanished files are added up.
const WINDOW: Duration = Duration::from_secs(3600);
/// Deletions are unusual from this many files on, if these are also a fifth of the folder.
pub(super) const MIN_UNUSUAL: u64 = 20;

/// Returns whether so many of a folder's files vanished that an accident is likely.
pub(super) fn is_unusual(vanished: u64, files: u64) -> bool {
    vanished >= MIN_UNUSUAL && vanished >= files / 5
}

/// The numbers of files that the guard goes by.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeletionCounts {
    /// Those that the round misses, or has found empty.
    pub(super) vanished: u64,
    pub(super) deleted_lately: u64,
    /// Those with content that the folder still has.
    pub(super) left: u64,
}

impl DeletionCounts {
    /// Returns how many were there an hour ago, or came since.
    pub(super) fn all(self) -> u64 {
        self.vanished + self.deleted_lately + self.left
    }

    /// While the folder `is_asking` already, every further deletion joins its question.
    pub(super) fn must_wait(self, is_asking: bool) -> bool {
        self.vanished > 0
            && (is_asking || self.left == 0 || is_unusual(self.vanished + self.deleted_lately, self.all()))
    }
}

/// What the guard remembers between rounds.
#[derive(Default, Debug)]
pub(super) struct DeletionGuard {
    deleted: Vec<(Instant, u64)>,
    /// The number of files that the last round missed.
    pub(super) vanished: u64,
}

impl DeletionGuard {
    pub(super) fn deleted_lately(&mut self) -> u64 {
        self.deleted.retain(|(at, _)| at.elapsed() < WINDOW);
        self.deleted.iter().map(|(_, files)| files).sum()
    }

    pub(super) fn count_deleted(&mut self, files: u64) {
        if files > 0 {
            self.deleted.push((Instant::now(), files));
        }
    }

    /// Begins to count anew, because the user has seen and confirmed the deletions.
    pub(super) fn confirm(&mut self) {
        self.deleted.clear();
    }
}
