//! Finds, by bisection, the files that do not fit into the store, so that all other files are still saved.
//!
//! A file's size does not show whether it fits, because chunks are deduplicated and compressed. A failed write does not
//! identify the file either, because chunks of many files are in flight together. The files of a failed round are
//! therefore retried in halves. A file that fails on its own is refused until the file or the free space changes.
//!
//! Each attempt to save a file that does not fit sends its chunks until the stores are full. The file is sent once more
//! after those chunks have been freed.

use std::{
    collections::{HashMap, HashSet},
    mem,
    time::Duration,
};

use p2p_node_util::lock;
use p2p_node_vfs::{FsError, PublishError};
use tokio::time::Instant;

use super::{
    FolderSyncError,
    intake::{ChangedFile, IntakeVerdict, SMALL_BYTES},
    schedule::{MAX_RETRY_PAUSE, VERSION_INTERVAL},
    worker::FolderWorker,
};

/// The reason shown for a file that is skipped because it does not fit.
pub(super) const NO_SPACE: &str = "no machine has enough free space for it";
/// After this many failed rounds, bisection stops and whole halves are refused. That is enough to isolate a few large
/// files among any number of files. Without a limit, each of ten thousand small files that do not fit would cost two
/// rounds.
const MAX_FAILURES: u32 = 24;
/// By how many bytes the free space must grow before a refused file is retried. Each attempt may send as much data as
/// there is free space, so a smaller gain is not worth one.
const MIN_MORE_BYTES: u64 = 1 << 20;
/// A refused file is retried after this time in any case. It may now fit because another file has stored the same
/// chunks, and no event reports that.
const MAX_REFUSAL: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug)]
struct SpaceRefusal {
    file: ChangedFile,
    at: Instant,
    /// The largest amount of free space in which the file is known not to fit.
    free_bytes: u64,
}

impl SpaceRefusal {
    fn holds_for(&self, file: &ChangedFile, free_bytes: u64) -> bool {
        // A large file that keeps growing, such as a recording, would otherwise be resent in vain after every change.
        let only_grows = file.size >= self.file.size.max(SMALL_BYTES) && self.at.elapsed() < MAX_RETRY_PAUSE;
        let has_changed = (file.size, file.stamp) != (self.file.size, self.file.stamp) && !only_grows;
        let more_bytes = free_bytes.saturating_sub(self.free_bytes);
        let fits_now = self.free_bytes < file.size && file.size <= free_bytes;
        let has_more_space = fits_now || more_bytes >= MIN_MORE_BYTES.max(self.free_bytes / 8);
        !has_changed && !has_more_space && self.at.elapsed() < MAX_REFUSAL
    }
}

#[derive(Default, Debug)]
pub(super) struct SpaceSearch {
    /// The files that the current round is trying to save.
    tried: Vec<ChangedFile>,
    /// The halves that are still to be tried, as a stack. `waiting` has the ids of their files.
    halves: Vec<Vec<ChangedFile>>,
    waiting: HashSet<u64>,
    failures: u32,
    refused: HashMap<u64, SpaceRefusal>,
    /// Whether the last round that examined files found one that is refused for lack of space.
    pub(super) is_short: bool,
    /// The total free bytes of all machines at the last query. `asked_at` is the time of that query.
    free_bytes: u64,
    asked_at: Option<Instant>,
}

impl SpaceSearch {
    pub(super) fn begin_round(&mut self) {
        self.tried = Vec::new();
        self.is_short = false;
    }

    pub(super) fn verdict(&mut self, file: &ChangedFile) -> IntakeVerdict {
        if self.refused.get(&file.id).is_some_and(|refusal| refusal.holds_for(file, self.free_bytes)) {
            self.is_short = true;
            IntakeVerdict::NoRoom
        } else if self.waiting.contains(&file.id) {
            IntakeVerdict::Later
        } else {
            IntakeVerdict::Read
        }
    }

    pub(super) fn note_tried(&mut self, file: ChangedFile) {
        self.refused.remove(&file.id);
        self.tried.push(file);
    }

    pub(super) fn succeed(&mut self) {
        self.tried = Vec::new();
        self.refused.retain(|_, refusal| refusal.at.elapsed() < MAX_REFUSAL);
        if self.halves.is_empty() {
            self.failures = 0;
        }
        if self.halves.is_empty() && self.refused.is_empty() {
            self.free_bytes = 0;
        }
        self.take_next_half();
    }

    fn take_next_half(&mut self) {
        for file in self.halves.pop().unwrap_or_default() {
            self.waiting.remove(&file.id);
        }
    }

    /// Records that a round failed for lack of space, after which the machines have `free_bytes` free. The next round
    /// tries fewer files.
    fn fail(&mut self, free_bytes: u64) {
        // The chunks that the failed round sent occupy space for a while, so the figure from before the round may be
        // higher.
        self.free_bytes = self.free_bytes.max(free_bytes);
        self.failures += 1;
        let mut files = mem::take(&mut self.tried);
        files.sort_unstable_by_key(|file| (file.growth, file.size, file.id));
        files.dedup_by_key(|file| file.id);
        let larger = files.split_off(middle(&files));
        if files.is_empty() {
            self.refuse(larger);
            self.take_next_half();
        } else if self.failures < MAX_FAILURES {
            self.waiting.extend(larger.iter().map(|file| file.id));
            self.halves.push(larger);
        } else {
            self.refuse(larger);
        }
    }

    fn refuse(&mut self, files: Vec<ChangedFile>) {
        for file in files {
            self.refused.insert(file.id, SpaceRefusal { file, at: Instant::now(), free_bytes: self.free_bytes });
        }
    }
}

/// Returns the index that splits the sorted `files` into two parts of about equal growth. If there are several files,
/// neither part is empty.
fn middle(files: &[ChangedFile]) -> usize {
    let weight = |file: &ChangedFile| u128::from(file.growth) + 1;
    let total: u128 = files.iter().map(weight).sum();
    let mut below = 0;
    let is_below = |file: &&ChangedFile| {
        below += weight(file);
        2 * below <= total
    };
    files.iter().take_while(is_below).count()
}

impl<D> FolderWorker<D> {
    /// Clears the refusals so that those files are retried, because the user has asked for a sync.
    pub(super) fn forget_refusals(&self) {
        lock(&self.intake).space.refused.clear();
    }

    /// Queries the machines' free space, if files are waiting for space.
    pub(super) async fn look_for_space(&self) {
        {
            let space = &mut lock(&self.intake).space;
            if !space.is_short || space.asked_at.is_some_and(|at| at.elapsed() < VERSION_INTERVAL) {
                return;
            }
            space.asked_at = Some(Instant::now());
        }
        let free_bytes = self.deps.locate.free_bytes().await;
        lock(&self.intake).space.free_bytes = free_bytes;
    }

    /// Returns whether a round that failed with `why` should be repeated with fewer files, and prepares that retry.
    pub(super) async fn retries_with_fewer(&self, why: &FolderSyncError) -> bool {
        let FolderSyncError::Tree(why) = why else { return false };
        let is_of_chunks = why.is_out_of_space() && !matches!(why, FsError::Publish(PublishError::QuotaExceeded(_)));
        // If this machine is offline or its own disk is full, no particular file has caused the failure.
        let could_save = !self.deps.is_offline() && self.deps.store.check_writable().is_ok();
        if !is_of_chunks || !could_save || lock(&self.intake).space.tried.is_empty() {
            return false;
        }
        self.deps.ingest.settle_failed_writes().await;
        let free_bytes = self.deps.locate.free_bytes().await;
        let intake = &mut *lock(&self.intake);
        intake.space.fail(free_bytes);
        intake.takes_large = true;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn file(number: usize, size: u64, saved_size: Option<u64>) -> ChangedFile {
        ChangedFile::new(&[number.to_string()], size, saved_size, 1)
    }

    /// Runs rounds until none has more to do. Returns the files that are refused, and the number of failures.
    fn save(search: &mut SpaceSearch, mut files: Vec<ChangedFile>, mut space: u64) -> (Vec<ChangedFile>, u32) {
        let mut failures = 0;
        loop {
            search.begin_round();
            let verdicts: Vec<_> = files.iter().map(|file| search.verdict(file)).collect();
            let is_read = |index: usize| verdicts[index] == IntakeVerdict::Read;
            let read: Vec<_> = (0..files.len()).filter(|index| is_read(*index)).map(|index| files[index]).collect();
            read.iter().for_each(|file| search.note_tried(*file));
            let Some(rest) = space.checked_sub(read.iter().map(|file| file.growth).sum()) else {
                search.fail(space);
                failures += 1;
                continue;
            };
            space = rest;
            files = (0..files.len()).filter(|index| !is_read(*index)).map(|index| files[index]).collect();
            search.succeed();
            if !verdicts.contains(&IntakeVerdict::Later) {
                return (files, failures);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_films_are_refused_and_not_a_larger_image_that_was_edited() {
        let mut files: Vec<_> = (0..1000).map(|number| file(number, MIB, None)).collect();
        files.extend([file(1000, 5000 * MIB, None), file(1001, 3000 * MIB, None)]);
        files.push(file(1002, 9000 * MIB, Some(9000 * MIB)));
        let (refused, failures) = save(&mut SpaceSearch::default(), files, 2000 * MIB);
        assert_eq!(Vec::from_iter(refused.iter().map(|file| file.size / MIB)), [5000, 3000]);
        assert!(failures <= 4, "{failures}");
    }

    #[tokio::test(start_paused = true)]
    async fn many_files_that_do_not_fit_cost_few_rounds() {
        let files = (0..10_000).map(|number| file(number, MIB, None)).collect();
        let (refused, failures) = save(&mut SpaceSearch::default(), files, 3000 * MIB);
        assert_eq!(refused.len(), 7000);
        assert!(failures < 5 * MAX_FAILURES, "{failures}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_ends_when_the_file_or_the_space_changes() {
        let film = file(0, 100 * MIB, None);
        let mut search = SpaceSearch::default();
        save(&mut search, vec![film], 95 * MIB);
        let grown = ChangedFile { size: film.size + 1, ..film };
        for (file, free_bytes, verdict) in [
            (film, 97 * MIB, IntakeVerdict::NoRoom),
            (film, 100 * MIB, IntakeVerdict::Read),
            (grown, 95 * MIB, IntakeVerdict::NoRoom),
            (ChangedFile { size: 99 * MIB, ..film }, 95 * MIB, IntakeVerdict::Read),
        ] {
            search.free_bytes = free_bytes;
            assert_eq!(search.verdict(&file), verdict, "{file:?} in {free_bytes}");
        }
        tokio::time::advance(MAX_RETRY_PAUSE).await;
        assert_eq!([film, grown].map(|file| search.verdict(&file)), [IntakeVerdict::NoRoom, IntakeVerdict::Read]);
    }
}
