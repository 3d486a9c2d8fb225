//! Verifies the sync engine independently, by comparing a folder on disk with its current version (`sync DIR
//! --verify`).
//!
//! The [`compare`] walk relies on no record, stamp or watch. A difference that it finds may just be a change that is
//! not synced yet. The folder therefore gets a full scan, and a difference is *unexplained* if it is exactly the same
//! afterwards and the folder's status gives no reason for it. The cause is then bit rot, an edit that did not change
//! the file's times, or a bug. Such a difference is reported but never saved, because only the user knows which side is
//! right. It belongs to the file on disk, not to a path or a stored entry, so it follows the file through a rename,
//! a new key or a stop. A sync round also reports [`damage`] that it would otherwise save.

mod compare;
mod damage;
mod excuses;
mod reported;

use std::{io, path::Path, time::Duration};

use p2p_node_content::scanner::{SearchStep, search};
use p2p_node_platform::{FileKind, FileStatus, FileTime, link_status, machine::is_on_battery};
use p2p_node_store::Store;
use p2p_node_util::{lock, progress::JobProgress};
use p2p_node_vfs::trees::TreePath;
use p2p_protocol::dag::ChildLink;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::sleep,
};

pub(crate) use self::reported::FORMATS;
pub(super) use self::reported::{ReportedDifferences, follow_rename};
use self::{
    compare::{FolderWalk, Reading},
    excuses::Excuses,
    reported::CheckRecord,
};
use super::{
    FolderCondition, FolderSyncError, Result, SyncCommand, SyncDeps, SyncedFolder, WaitCause, changes::ChangedPaths,
    record::FolderActivity, unblock, view::WorkerView, worker::RoundRequest,
};

/// The verification period is split into slices of about a day. Each slice reads its share of the files, so a restart
/// loses little progress.
const SLICE_SECONDS: u64 = 86_400;
/// Pause before a slice that could not run is tried again.
const RETRY_PAUSE: Duration = Duration::from_mins(10);
/// How often the reported files are checked to see whether the user has resolved their differences. The check reads a
/// file only if its path or its stored entry has changed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How the disk differs from the store at a path.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DifferenceKind {
    /// Both sides have an entry, but its content or type differs.
    Content,
    /// The entry exists only on disk.
    OnlyOnDisk,
    /// The entry exists only in the store.
    OnlyStored,
    /// The entry on the disk cannot be read, for this reason.
    Unreadable(String),
}

/// A path at which the disk differs from the store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Difference {
    /// The path, with the names as they are spelled on disk.
    pub path: TreePath,
    /// How the two sides differ.
    pub kind: DifferenceKind,
    /// The size, modification time and change time of the file on disk.
    stamp: Option<(u64, FileTime, FileTime)>,
    /// The file's inode number, by which it is recognised after a rename.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inode: Option<u64>,
    /// The CID of the stored entry.
    stored: Option<String>,
    /// Whether the file has the size and the modification time of its stored entry, as it does after bit rot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_stored_stamp: bool,
}

impl Difference {
    /// `status` describes the entry on disk, and `link` the stored entry.
    fn new(path: TreePath, kind: DifferenceKind, status: Option<FileStatus>, link: Option<ChildLink>) -> Self {
        let file = status.filter(|status| status.kind != FileKind::Directory);
        let stamp = file.map(|file| (file.size, file.modified, file.changed));
        let inode = file.map(|file| file.id.inode);
        let stored = link.map(|link| link.cid.to_string());
        Self { path, kind, stamp, inode, stored, has_stored_stamp: false }
    }

    /// Returns whether both differences describe the same file on disk and the same stored entry.
    fn has_same_sides(&self, other: &Self) -> bool {
        (&self.path, self.stamp, &self.stored) == (&other.path, other.stamp, &other.stored)
    }

    /// Returns whether a file with this path and inode number may be the one that differs.
    pub(super) fn may_be_about(&self, path: &[String], inode: u64) -> bool {
        self.inode == Some(inode) || self.path == path
    }

    /// Returns whether the file at `path` in the folder at `top` is the one that differs, and has not been written
    /// since. It may have been renamed, linked or given a new mode. If it was set aside for another file, as by a
    /// forced `get`, it counts as a new file. Blocks.
    pub(super) fn is_about(&self, top: &Path, path: &[String], status: &FileStatus) -> bool {
        let Some((size, modified, changed)) = self.stamp else { return false };
        // Some file systems assign new inode numbers at each mount.
        let is_same_file = self.inode == Some(status.id.inode) || self.path == path && changed == status.changed;
        let is_set_aside = || link_status(&top.join(self.path.join("/"))).is_ok_and(|there| there.id != status.id);
        is_same_file && size == status.size && modified == status.modified && (self.path == path || !is_set_aside())
    }

    /// Returns whether `found` shows that this difference remains. A file that is missing while the store still has it
    /// proves nothing: its disk may be unmounted, or no round has seen the rename of its directory yet.
    fn remains_in(&self, found: &Self) -> bool {
        let is_missing = self.stamp.is_some() && found.stamp.is_none() && self.path.starts_with(&found.path);
        is_missing || self.has_same_sides(found)
    }
}

/// The result of comparing a folder with its stored version. A repository counts as one entry, and so does a directory
/// that is not entered.
#[derive(Clone, Default, Debug)]
pub struct FolderComparison {
    /// The number of entries that are equal.
    pub equal: u64,
    /// The number of entries that are excluded: by a pattern, or because they are special or online-only files.
    pub excluded: u64,
    /// The number of databases with a log, and of repositories with rewritten objects. Only parts of them were read.
    pub not_compared: u64,
    /// The number of entries that differ because they are waiting to be synced.
    pub waiting: u64,
    /// The differences that have no explanation, sorted by path.
    pub unexplained: Vec<Difference>,
    /// The stored entries that an exclude pattern now matches.
    pub stored_but_excluded: Vec<TreePath>,
}

/// Verifies one folder. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct FolderVerifier {
    deps: SyncDeps,
    view: watch::Receiver<WorkerView>,
    requests: mpsc::Sender<RoundRequest>,
    pub(super) reported: ReportedDifferences,
}

impl FolderVerifier {
    pub(super) fn new(deps: SyncDeps, view: watch::Receiver<WorkerView>, requests: mpsc::Sender<RoundRequest>) -> Self {
        let reported = ReportedDifferences::new(deps.clone(), view.clone());
        *lock(&view.borrow().differences) = reported.load().unwrap_or_default().unexplained;
        Self { deps, view, requests, reported }
    }

    pub(super) fn folder(&self) -> SyncedFolder {
        let view = self.view.borrow().clone();
        view.describe(&self.deps.fs)
    }

    async fn compare(
        &self,
        scope: ChangedPaths,
        reading: Reading,
        progress: &watch::Sender<JobProgress>,
    ) -> Result<compare::WalkTotals> {
        let view = self.view.borrow().clone();
        FolderWalk::new(&self.deps, &view, scope, reading, progress.clone()).await?.run().await
    }

    /// Asks the worker for a full scan, and waits for it. A failed scan shows in the folder's condition.
    pub(super) async fn scan(&self) -> Result<()> {
        let (reply, outcome) = oneshot::channel();
        let request = RoundRequest {
            command: SyncCommand::default(),
            progress: watch::Sender::default(),
            reply,
            notes: Vec::new(),
        };
        self.requests.send(request).await.map_err(|_| FolderSyncError::Stopped)?;
        outcome.await.map(drop).map_err(|_| FolderSyncError::Stopped)
    }

    /// Returns the folder's status for the reply to a command whose scan has just finished.
    pub(super) async fn scanned_folder(&self) -> SyncedFolder {
        let view = self.view.borrow().clone();
        let mut folder = view.describe_scanned(&self.deps.fs);
        if !folder.differences.is_empty() {
            folder.differences = self.drop_resolved().await;
        }
        folder
    }

    /// Returns whether the folder has unsaved changes, or cannot be compared with the store. Sends nothing.
    pub(super) async fn may_have_changed(&self) -> bool {
        let activity = self.view.borrow().record.activity;
        let since = Reading::ChangedSince(if let FolderActivity::Paused(Some(time)) = activity { time } else { 0 });
        let compared = self.compare(ChangedPaths::everything(), since, &watch::Sender::default()).await;
        !compared.is_ok_and(|totals| totals.differences.is_empty())
    }

    pub(super) async fn verify_all(&self, progress: watch::Sender<JobProgress>) -> Result<FolderComparison> {
        self.verify(Reading::All, &progress).await
    }

    async fn verify(&self, reading: Reading, progress: &watch::Sender<JobProgress>) -> Result<FolderComparison> {
        let mut first = self.compare(ChangedPaths::everything(), reading, progress).await?;
        if first.is_cut {
            // The list was truncated. Sync first and compare again, so that pending changes do not push an unexplained
            // difference off the list.
            self.scan().await?;
            first = self.compare(ChangedPaths::everything(), reading, progress).await?;
        }
        let mut comparison = FolderComparison {
            equal: first.equal,
            excluded: first.excluded,
            not_compared: first.not_compared,
            stored_but_excluded: first.stored_but_excluded,
            ..FolderComparison::default()
        };
        let suspects = first.differences;
        if suspects.is_empty() && self.reported.list().is_empty() {
            self.end_overflow(reading).await;
            return Ok(comparison);
        }
        let is_half_written = self.folder().waiting.iter().any(|file| file.cause == WaitCause::Unfinished);
        if is_half_written && reading != Reading::All {
            // Give up, because the scan would save the half-written file in its current state.
            return Err(FolderSyncError::Tree(p2p_node_vfs::FsError::Busy));
        }
        self.scan().await?;
        let excuses = Excuses::of(&self.deps, &self.folder());
        // A difference that was already unexplained stays so, even if the folder now gives a reason such as a pause.
        let known = self.remaining(self.reported.list(), Reading::All).await?;
        let paths = suspects.iter().map(|suspect| suspect.path.clone()).collect();
        let second = self.compare_at(paths, Reading::All).await?;
        comparison.equal += suspects.len().saturating_sub(second.len()) as u64;
        for difference in second {
            if known.iter().any(|known| known.has_same_sides(&difference)) {
                continue;
            }
            let at_path = &suspects[suspects.partition_point(|suspect| suspect.path < difference.path)..];
            let is_unchanged = at_path.first().is_some_and(|suspect| suspect.has_same_sides(&difference));
            if is_unchanged && !excuses.cover(&difference) {
                comparison.unexplained.push(difference);
            } else {
                comparison.waiting += 1;
            }
        }
        comparison.unexplained.extend(known);
        comparison.unexplained.sort_by(|one, other| one.path.cmp(&other.path));
        self.reported.replace(&comparison.unexplained).await;
        if !first.is_cut && comparison.unexplained == self.reported.list() {
            self.end_overflow(reading).await;
        }
        Ok(comparison)
    }

    fn has_overflowed(&self) -> bool {
        self.reported.load().is_some_and(|record| record.has_more)
    }

    /// Records that every difference is listed, if the verification that has just listed them read every file.
    async fn end_overflow(&self, reading: Reading) {
        if matches!(reading, Reading::All | Reading::ALL_THROTTLED) && self.has_overflowed() {
            self.reported.save(|record| record.has_more = false).await;
        }
    }

    async fn compare_at(&self, paths: Vec<TreePath>, reading: Reading) -> Result<Vec<Difference>> {
        let scope = ChangedPaths::exactly(paths.into_iter());
        Ok(self.compare(scope, reading, &watch::Sender::default()).await?.differences)
    }

    /// Returns those of the `reported` differences that are not resolved, at the current paths of their files.
    async fn remaining(&self, reported: Vec<Difference>, reading: Reading) -> Result<Vec<Difference>> {
        let now = self.compare_at(reported.iter().map(|known| known.path.clone()).collect(), reading).await?;
        let (mut remaining, changed): (Vec<_>, Vec<_>) =
            reported.into_iter().partition(|known| now.iter().any(|found| known.remains_in(found)));
        let top = self.view.borrow().record.path();
        let mut paths = find_files(&top, changed).await?;
        paths.retain(|path| remaining.iter().all(|known| known.path != *path));
        if !paths.is_empty() {
            remaining.extend(self.compare_at(paths, Reading::All).await?);
        }
        Ok(remaining)
    }

    /// Stops reporting the differences that are resolved, and returns the remaining ones.
    pub(super) async fn drop_resolved(&self) -> Vec<Difference> {
        let reported = self.reported.list();
        // A verification may report further differences in the meantime, and those must not be overwritten.
        if let Ok(remaining) = self.remaining(reported.clone(), Reading::Nothing).await
            && self.reported.list() == reported
        {
            self.reported.replace(&remaining).await;
        }
        self.reported.list()
    }

    /// Verifies each file once per verification period, for as long as the folder is synced.
    pub(super) async fn run_periodically(self) {
        let period = self.deps.verify_period.as_secs_f64().ceil() as u64;
        let slices = (period / SLICE_SECONDS).max(1);
        let interval = Duration::from_secs(period / slices);
        let mut view = self.view.clone();
        let changed = view.borrow().differences_changed.clone();
        if view.wait_for(|view| view.record.version.is_some()).await.is_err() {
            return;
        }
        if self.reported.load().is_none() {
            self.reported.save(|_| ()).await;
        }
        let CheckRecord { checked_at, slices: mut done, .. } = self.reported.load().unwrap_or_default();
        // `checked_at` can be in the future, because the running time goes back if the store's index is rebuilt.
        let mut due = checked_at.min(self.deps.fs.names().running_seconds()) + interval.as_secs();
        loop {
            let left = Duration::from_secs(due.saturating_sub(self.deps.fs.names().running_seconds()));
            if period > 0 && left.is_zero() {
                let has_run = self.run_slice(Reading::Slice { number: done % slices, of: slices }).await;
                due = self.deps.fs.names().running_seconds()
                    + if has_run { interval } else { interval.min(RETRY_PAUSE) }.as_secs();
                if has_run {
                    done += 1;
                    let note_slice = |record: &mut CheckRecord| {
                        record.checked_at = self.deps.fs.names().running_seconds();
                        record.slices = done;
                    };
                    self.reported.save(note_slice).await;
                }
                continue;
            }
            let has_reported = !self.reported.list().is_empty();
            let has_unlisted = !has_reported && self.has_overflowed();
            tokio::select! {
                () = sleep(left), if period > 0 => {}
                () = changed.notified() => {}
                () = sleep(RECHECK_INTERVAL), if has_reported => drop(self.drop_resolved().await),
                () = sleep(RETRY_PAUSE), if has_unlisted => {
                    self.run_slice(Reading::ALL_THROTTLED).await;
                }
            }
        }
    }

    /// Verifies one slice of the files, and returns whether it completed.
    async fn run_slice(&self, reading: Reading) -> bool {
        let is_running = !matches!(self.folder().condition, FolderCondition::Paused | FolderCondition::Failed(_));
        if !is_running || tokio::task::spawn_blocking(is_on_battery).await.unwrap_or(true) {
            return false;
        }
        let verified = self.verify(reading, &watch::Sender::default()).await;
        verified.inspect_err(|error| tracing::debug!(%error, "cannot verify a folder")).is_ok()
    }
}

/// Returns the paths of the entries below `directory`, in the folder at `top`, for which `is_wanted` holds. Blocks.
fn paths_below(top: &Path, directory: &[String], is_wanted: impl Fn(&[String], &FileStatus) -> bool) -> Vec<TreePath> {
    let mut paths = Vec::new();
    search(top, directory, |path, _| {
        if link_status(&top.join(path.join("/"))).is_ok_and(|status| is_wanted(path, &status)) {
            paths.push(path.to_vec());
        }
        SearchStep::Enter
    });
    paths
}

/// Returns the current paths of the unchanged files that `differences` are about, in the folder at `top`.
async fn find_files(top: &Path, mut differences: Vec<Difference>) -> io::Result<Vec<TreePath>> {
    differences.retain(|known| known.stamp.is_some());
    if differences.is_empty() {
        return Ok(Vec::new());
    }
    let top = top.to_owned();
    let finding = unblock(move || {
        Ok(paths_below(&top, &[], |path, status| differences.iter().any(|known| known.is_about(&top, path, status))))
    });
    finding.await
}

/// Fails if the folder at `top` still has a file that was reported to differ from `name`. Call this before work that
/// reads every file again and cannot keep a stored entry, because it would save the damage.
pub(super) async fn check_resolved(store: &Store, name: &str, top: &Path) -> Result<()> {
    let record = CheckRecord::of(store, name)?.unwrap_or_default();
    match find_files(top, record.unexplained).await?.first() {
        Some(path) => Err(FolderSyncError::Unresolved(top.join(path.join("/")))),
        None if record.has_more => Err(FolderSyncError::Unresolved(top.to_owned())),
        None => Ok(()),
    }
}
