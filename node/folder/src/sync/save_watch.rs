//! Detects a stalled folder: one whose sync round hangs, or whose rounds keep leaving the same change unsaved. Work
//! that never ends must be reported to the user.
//!
//! A round without progress makes the folder `failed`, and a file that is always postponed is reported as skipped. Time
//! during which the folder is paused, offline or waiting for the user does not count.
//!
//! The worker only records its progress here. The code that builds the status decides whether it has stalled, because a
//! worker that hangs cannot.

use std::{collections::BTreeMap, mem, time::Duration};

use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::trees::TreePath;
use tokio::{sync::watch, time::Instant};

use super::{
    busy::{BusyFiles, BusySign},
    schedule::MAX_RETRY_PAUSE,
};

/// Minutes without progress after which a folder counts as stalled. This is three times the longest pause between
/// retries.
pub(super) const STALL_MINUTES: u64 = 15;
const STALL_TIME: Duration = Duration::from_mins(STALL_MINUTES);
/// Maximum number of unsaved changes that are tracked. Further changes are tracked once these are saved.
const MAX_CHANGES: usize = 4096;

/// Maximum number of waiting files that a folder lists. `status` lists the same number of skipped files.
const MAX_NAMED: usize = 20;

/// Why a file is not the same on the disk and in the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitCause {
    /// The file is being sent, or is queued to be sent.
    Sending,
    /// Another machine's change to the file is being fetched, or is queued to be fetched.
    Receiving,
    /// A program keeps writing to the file.
    Busy,
    /// The file is being copied, or is open for writing and shorter than its saved version.
    Unfinished,
    /// The store does not have enough free space for the file.
    NoRoom,
}

/// A file that is waiting to be saved to the store or written to disk.
#[derive(Clone, Debug)]
pub struct WaitingFile {
    /// The file's path in the folder.
    pub path: String,
    /// Why the file is waiting.
    pub cause: WaitCause,
    /// When the wait began, in Unix milliseconds. A restart resets this time.
    pub since_milliseconds: u64,
}

#[derive(Debug)]
struct UnsavedChange {
    cause: WaitCause,
    /// When the change was noticed, in Unix milliseconds.
    since: u64,
    /// How much longer rounds may skip the change before it counts as overdue. `None` until a round has skipped it.
    patience: Option<Duration>,
}

#[derive(Debug)]
struct WatchedRound {
    /// When the round last advanced to another directory or file.
    stepped_at: Instant,
    /// When `progress` was last seen to change.
    moved_at: Instant,
    progress: Option<watch::Receiver<JobProgress>>,
}

/// Tracks one folder's unsaved changes, and whether its rounds make progress. Its lock is never held during disk I/O.
#[derive(Default, Debug)]
pub(crate) struct SaveWatch {
    round: Option<WatchedRound>,
    changes: BTreeMap<TreePath, UnsavedChange>,
    /// The next files to be received, each with the time at which it became known.
    arriving: BTreeMap<TreePath, u64>,
    /// When the first change of this round was reported, in Unix milliseconds.
    reported: Option<u64>,
    /// A placeholder for the unknown changes of a folder whose rounds do not complete.
    unfinished: Option<UnsavedChange>,
    last_end: Option<Instant>,
}

/// The outcome of a round, as far as it affects when unsaved changes become overdue.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoundAccount {
    pub(super) is_finished: bool,
    /// Whether the unsaved changes are waiting for a legitimate reason, or for one that the folder's status already
    /// shows.
    pub(super) is_excused: bool,
}

impl UnsavedChange {
    fn pass_over(&mut self, waited: Duration, allowance: Duration, account: RoundAccount) {
        self.patience = match self.patience {
            _ if account.is_excused => None,
            Some(patience) => Some(patience.saturating_sub(waited)),
            None => Some(STALL_TIME + allowance),
        };
    }

    fn is_overdue(&self) -> bool {
        self.patience == Some(Duration::ZERO)
    }
}

impl SaveWatch {
    pub(super) fn begin_work(&mut self) {
        let now = Instant::now();
        self.round = Some(WatchedRound { stepped_at: now, moved_at: now, progress: None });
    }

    pub(super) fn end_work(&mut self) {
        self.round = None;
    }

    /// Treats each change of `progress` as evidence that the round is not hanging.
    pub(super) fn follow(&mut self, progress: &watch::Sender<JobProgress>) {
        if let Some(round) = &mut self.round {
            round.progress = Some(progress.subscribe());
        }
    }

    pub(super) fn step(&mut self) {
        self.set_last_step(Instant::now());
    }

    pub(super) fn last_step(&self) -> Instant {
        self.round.as_ref().map_or_else(Instant::now, |round| round.stepped_at)
    }

    pub(super) fn set_last_step(&mut self, at: Instant) {
        if let Some(round) = &mut self.round {
            round.stepped_at = at;
        }
    }

    pub(super) fn note_report(&mut self, at: Instant) {
        self.reported.get_or_insert(now_milliseconds().saturating_sub(at.elapsed().as_millis() as u64));
    }

    fn new_change(&self) -> UnsavedChange {
        UnsavedChange {
            cause: WaitCause::Sending,
            since: self.reported.unwrap_or_else(now_milliseconds),
            patience: None,
        }
    }

    /// Replaces the set of unsaved paths. Paths that were already unsaved keep their age.
    pub(super) fn set_unsaved(&mut self, paths: impl Iterator<Item = TreePath>) {
        let mut before = mem::take(&mut self.changes);
        let mut space = MAX_CHANGES - before.len();
        for path in paths {
            if let Some(change) = before.remove(&path) {
                self.changes.insert(path, UnsavedChange { cause: WaitCause::Sending, ..change });
            } else if space > 0 {
                space -= 1;
                self.changes.insert(path, self.new_change());
            }
        }
    }

    /// Adds an unsaved path, or updates its cause. Returns whether the path is tracked, which fails beyond
    /// `MAX_CHANGES`.
    pub(super) fn note_unsaved(&mut self, path: TreePath, cause: WaitCause) -> bool {
        let is_followed = self.changes.len() < MAX_CHANGES || self.changes.contains_key(&path);
        if is_followed {
            let new = self.new_change();
            self.changes.entry(path).or_insert(new).cause = cause;
        }
        is_followed
    }

    /// Forgets the paths for which `is_unsaved` returns `false`.
    pub(super) fn keep_unsaved(&mut self, is_unsaved: impl Fn(&TreePath) -> bool) {
        self.changes.retain(|path, _| is_unsaved(path));
    }

    pub(super) fn note_busy(&mut self, busy: &BusyFiles) {
        for path in busy.paths() {
            match busy.sign(&path) {
                Some(BusySign::Written) => self.note_unsaved(path, WaitCause::Busy),
                Some(BusySign::Unfinished) => self.note_unsaved(path, WaitCause::Unfinished),
                None => false,
            };
        }
    }

    /// Sets the files that are waiting to be received. `paths` yields the next file first.
    pub(super) fn set_arriving(&mut self, paths: impl Iterator<Item = TreePath>) {
        let before = mem::take(&mut self.arriving);
        for path in paths.take(MAX_NAMED) {
            let since = before.get(&path).copied().unwrap_or_else(now_milliseconds);
            self.arriving.insert(path, since);
        }
    }

    /// Returns the files that have waited longest.
    pub(super) fn waiting(&self) -> Vec<WaitingFile> {
        let unsaved = self.changes.iter().map(|(path, change)| (change.since, path, change.cause));
        let arriving = self.arriving.iter().map(|(path, since)| (*since, path, WaitCause::Receiving));
        let mut files: Vec<_> = unsaved.chain(arriving).collect();
        files.sort_by_key(|(since, ..)| *since);
        let named = files.into_iter().take(MAX_NAMED);
        named
            .map(|(since, path, cause)| WaitingFile { path: path.join("/"), cause, since_milliseconds: since })
            .collect()
    }

    pub(super) fn note_saved(&mut self, paths: &[TreePath]) {
        for path in paths {
            self.changes.remove(path);
        }
    }

    pub(super) fn end_round(&mut self, account: RoundAccount, busy: &BusyFiles) {
        let now = Instant::now();
        // Cap the wait, so that a long upload, a pause or a suspended machine counts as only one missed retry.
        let waited = self.last_end.replace(now).map_or(Duration::ZERO, |last| now - last).min(MAX_RETRY_PAUSE);
        for (path, change) in &mut self.changes {
            change.pass_over(waited, busy.time_left(path), account);
        }
        if account.is_finished {
            self.unfinished = None;
        } else {
            let new = self.new_change();
            self.unfinished.get_or_insert(new).pass_over(waited, Duration::ZERO, account);
        }
        self.reported = None;
        self.step();
    }

    /// Returns whether a scan has found changes that are not saved.
    pub(super) fn has_found_changes(&self) -> bool {
        !self.changes.is_empty() || self.unfinished.is_some()
    }

    /// Returns when the oldest unsaved change was noticed, in Unix milliseconds.
    pub(super) fn unsaved_since(&self) -> Option<u64> {
        self.changes.values().chain(&self.unfinished).map(|change| change.since).chain(self.reported).min()
    }

    /// Returns whether the current round has made no progress for `STALL_TIME`. The monitor calls this every few
    /// seconds.
    pub(super) fn hangs(&mut self) -> bool {
        let Some(round) = &mut self.round else { return false };
        if round.progress.as_mut().is_some_and(|progress| progress.borrow_and_update().has_changed()) {
            round.moved_at = Instant::now();
        }
        round.stepped_at.max(round.moved_at).elapsed() >= STALL_TIME
    }

    /// Returns whether rounds have kept starting without completing for too long.
    pub(super) fn goes_in_circles(&self) -> bool {
        self.unfinished.as_ref().is_some_and(UnsavedChange::is_overdue)
    }

    /// Returns the paths that rounds have skipped for too long.
    pub(super) fn overdue(&self) -> impl Iterator<Item = &TreePath> {
        self.changes.iter().filter(|(_, change)| change.is_overdue()).map(|(path, _)| path)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_change_that_is_passed_over_without_a_reason_is_overdue() {
        let [stuck, log] = ["stuck", "log"].map(|name| vec![name.to_owned()]);
        for (is_excused, rounds, overdue) in [(false, 3, None), (false, 4, Some(&stuck)), (true, 9, None)] {
            let mut watch = SaveWatch::default();
            for _ in 0..rounds {
                advance(STALL_TIME).await;
                watch.note_saved(std::slice::from_ref(&log));
                watch.set_unsaved([stuck.clone(), log.clone()].into_iter());
                watch.end_round(RoundAccount { is_finished: false, is_excused }, &BusyFiles::default());
            }
            assert_eq!(Vec::from_iter(watch.overdue()), Vec::from_iter(overdue));
            assert_eq!(watch.goes_in_circles(), overdue.is_some());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_transfer_hangs_only_once_its_bytes_stop() {
        let progress = watch::Sender::<JobProgress>::default();
        let mut watch = SaveWatch::default();
        watch.begin_work();
        watch.follow(&progress);
        advance(STALL_TIME).await;
        progress.send_modify(|progress| progress.bytes += 1);
        assert!(!watch.hangs());
        advance(STALL_TIME).await;
        assert!(watch.hangs());
    }
}
