//! Verifies the sync engine independently, by comparing a folder on disk with its current version (`sync DIR
//! --verify`).
//!
//! The [`compare`] walk relies on no record, stamp or watch. A difference that it finds may just be a change that is
//! not synced yet. The folder therefore gets a full scan, and a difference is *unexplained* if it is exactly the same
//! afterwards and the folder's status gives no reason for it. The cause is then bit rot, an edit that did not change
//! the file's times, or a bug. Such a difference is reported but never saved, because only the user knows which side is
//! right. It belongs to the file on disk, not to a path or a stored entry, so it follows the file through a rename of
//! its directory, a new key or a stop.

mod compare;
mod excuses;

use std::{io, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use p2p_node_content::scanner::{SearchStep, search};
use p2p_node_platform::{FileStatus, FileTime, link_status, machine::is_on_battery};
use p2p_node_store::{RecordKind, RecordTable, Store, StoredFormats};
use p2p_node_util::{lock, plain_text::composed, progress::JobProgress};
use p2p_node_vfs::tree::TreePath;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::sleep,
};

use self::{
    compare::{FolderWalk, Reading},
    excuses::Excuses,
};
use super::{
    FolderCondition, FolderSyncError, Result, SyncCommand, SyncDeps, SyncedFolder, WaitCause, changes::ChangedPaths,
    unblock, view::WorkerView, worker::RoundRequest,
};

/// The verification state of each folder, keyed by the hash of its stored name. It outlasts a stop or a move.
const CHECKS: RecordTable<CheckRecord> = RecordTable::json(RecordKind::FolderCheck);
pub(crate) const FORMATS: StoredFormats = &[&CHECKS];

/// The verification period is split into slices of about a day. Each slice reads its share of the files, so a restart
/// loses little progress.
const SLICE_SECONDS: u64 = 86_400;
/// Pause before a slice that could not run is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(600);
/// How often the reported files are checked to see whether the user has resolved their differences. The check reads a
/// file only if its path or its stored entry has changed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum total size of the remembered differences, in bytes. They must fit into one record. Once they are resolved,
/// the folder is verified again to find the others.
const MAX_REMEMBERED_BYTES: usize = 48 << 10;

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
    /// The file's inode number, which tells it from a file with the same name and stamp in another directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inode: Option<u64>,
    /// The CID of the stored entry.
    stored: Option<String>,
    /// Whether the file has the size and the modification time of its stored entry, as it does after bit rot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_stored_stamp: bool,
}

impl Difference {
    fn new(path: TreePath, kind: DifferenceKind) -> Self {
        Self { path, kind, stamp: None, inode: None, stored: None, has_stored_stamp: false }
    }

    /// Returns whether both differences describe the same file on disk and the same stored entry.
    fn has_same_sides(&self, other: &Self) -> bool {
        (&self.path, self.stamp, &self.stored) == (&other.path, other.stamp, &other.stored)
    }

    /// Returns whether the file at `path` is the one that differs, and is unchanged. It may be in another directory,
    /// because renaming a directory does not change the stamps of its files.
    pub(super) fn is_about(&self, path: &[String], status: &FileStatus) -> bool {
        let has_moved = self.path.last() == path.last() && self.inode == Some(status.id.inode);
        (self.path == path || has_moved) && self.stamp == Some((status.size, status.modified, status.changed))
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
    /// The number of entries that differ because they are waiting to be synced.
    pub waiting: u64,
    /// The differences that have no explanation, sorted by path.
    pub unexplained: Vec<Difference>,
    /// The stored entries that an exclude pattern now matches.
    pub stored_but_excluded: Vec<TreePath>,
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
struct CheckRecord {
    /// When the last slice ended, in seconds of running time.
    checked_at: u64,
    /// The number of slices that have been verified so far.
    slices: u64,
    unexplained: Vec<Difference>,
    /// Whether there were more differences than `unexplained` could list.
    has_more: bool,
}

/// Verifies one folder. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct FolderVerifier {
    deps: SyncDeps,
    view: watch::Receiver<WorkerView>,
    requests: mpsc::Sender<RoundRequest>,
    /// Notified when a command has found differences.
    found: Arc<tokio::sync::Notify>,
}

impl FolderVerifier {
    pub(super) fn new(deps: SyncDeps, view: watch::Receiver<WorkerView>, requests: mpsc::Sender<RoundRequest>) -> Self {
        let verifier = Self { deps, view, requests, found: Arc::default() };
        let unexplained = verifier.load().unwrap_or_default().unexplained;
        *lock(&verifier.view.borrow().differences) = unexplained;
        verifier
    }

    pub(super) fn folder(&self) -> SyncedFolder {
        let view = self.view.borrow().clone();
        view.describe(&self.deps.fs)
    }

    fn reported(&self) -> Vec<Difference> {
        lock(&self.view.borrow().differences).clone()
    }

    fn load(&self) -> Option<CheckRecord> {
        let key = key_of(&self.view.borrow().record.name);
        CHECKS.get_readable(&self.deps.store, &key).ok().flatten()
    }

    async fn save(&self, change: impl FnOnce(&mut CheckRecord)) {
        let mut record = self.load().unwrap_or(CheckRecord { checked_at: self.now(), ..CheckRecord::default() });
        change(&mut record);
        record.unexplained = self.reported();
        let key = key_of(&self.view.borrow().record.name);
        if let Err(error) = CHECKS.put(&self.deps.store, &key, &record).await {
            tracing::debug!(%error, "cannot save the result of a verification");
        }
    }

    /// Shows as many of these differences in the folder's status as fit into a record, and saves them so that they
    /// survive a restart.
    async fn report(&self, differences: &[Difference]) {
        let mut bytes = 0;
        let fits = |difference: &&Difference| {
            bytes += serde_json::to_vec(difference).map_or(0, |json| json.len() + 1);
            bytes <= MAX_REMEMBERED_BYTES
        };
        let kept: Vec<_> = differences.iter().take_while(fits).cloned().collect();
        if kept.len() < differences.len() {
            self.save(|record| record.has_more = true).await;
        }
        if kept != self.reported() {
            *lock(&self.view.borrow().differences) = kept;
            self.found.notify_one();
            self.save(|_| ()).await;
        }
    }

    fn now(&self) -> u64 {
        self.deps.fs.running_seconds()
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
        let since = Reading::ChangedSince(self.view.borrow().record.saved_until.unwrap_or(0));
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
            stored_but_excluded: first.stored_but_excluded,
            ..FolderComparison::default()
        };
        let suspects = first.differences;
        if suspects.is_empty() && self.reported().is_empty() {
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
        let known = self.remaining(self.reported(), Reading::All).await?;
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
        self.report(&comparison.unexplained).await;
        if !first.is_cut && comparison.unexplained == self.reported() {
            self.end_overflow(reading).await;
        }
        Ok(comparison)
    }

    fn has_overflowed(&self) -> bool {
        self.load().is_some_and(|record| record.has_more)
    }

    /// Records that every difference is listed, if the verification that has just listed them read every file.
    async fn end_overflow(&self, reading: Reading) {
        if matches!(reading, Reading::All | Reading::ALL_THROTTLED) && self.has_overflowed() {
            self.save(|record| record.has_more = false).await;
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
        let reported = self.reported();
        // A verification may report further differences in the meantime, and those must not be overwritten.
        if let Ok(remaining) = self.remaining(reported.clone(), Reading::Nothing).await
            && self.reported() == reported
        {
            self.report(&remaining).await;
        }
        self.reported()
    }

    /// Verifies each file once per verification period, for as long as the folder is synced.
    pub(super) async fn run_periodically(self) {
        let period = self.deps.verify_period.as_secs_f64().ceil() as u64;
        let slices = (period / SLICE_SECONDS).max(1);
        let interval = Duration::from_secs(period / slices);
        let mut view = self.view.clone();
        if view.wait_for(|view| view.record.version.is_some()).await.is_err() {
            return;
        }
        if self.load().is_none() {
            self.save(|_| ()).await;
        }
        let CheckRecord { checked_at, slices: mut done, .. } = self.load().unwrap_or_default();
        // `checked_at` can be in the future, because the running time goes back if the store's index is rebuilt.
        let mut due = checked_at.min(self.now()) + interval.as_secs();
        loop {
            let left = Duration::from_secs(due.saturating_sub(self.now()));
            if period > 0 && left.is_zero() {
                let has_run = self.run_slice(Reading::Slice { number: done % slices, of: slices }).await;
                due = self.now() + if has_run { interval } else { interval.min(RETRY_PAUSE) }.as_secs();
                if has_run {
                    done += 1;
                    let note_slice = |record: &mut CheckRecord| {
                        record.checked_at = self.now();
                        record.slices = done;
                    };
                    self.save(note_slice).await;
                }
                continue;
            }
            let has_reported = !self.reported().is_empty();
            let has_unlisted = !has_reported && self.has_overflowed();
            tokio::select! {
                () = sleep(left), if period > 0 => {}
                () = self.found.notified() => {}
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

fn key_of(name: &str) -> Bytes {
    [CHECKS.prefix(), &blake3::hash(composed(name).as_bytes()).as_bytes()[..16]].concat().into()
}

/// Moves the verification state of the stored folder `old`, which has been renamed to `new`.
pub(super) async fn follow_rename(store: &Store, old: &str, new: &str) -> Result<()> {
    if let Some(record) = CHECKS.get_readable(store, &key_of(old))? {
        store.change_records(vec![(key_of(old), None), (key_of(new), Some(CHECKS.encode(&record)))]).await?;
    }
    Ok(())
}

/// Returns the current paths of the unchanged files that `differences` are about, in the folder at `top`.
async fn find_files(top: &Path, differences: Vec<Difference>) -> io::Result<Vec<TreePath>> {
    if differences.is_empty() {
        return Ok(Vec::new());
    }
    let top = top.to_owned();
    let finding = unblock(move || {
        let mut paths = Vec::new();
        search(&top, &[], |path, _| {
            if differences.iter().any(|known| known.path.last() == path.last())
                && let Ok(status) = link_status(&top.join(path.join("/")))
                && differences.iter().any(|known| known.is_about(path, &status))
            {
                paths.push(path.to_vec());
            }
            SearchStep::Enter
        });
        Ok(paths)
    });
    finding.await
}

/// Fails if the folder at `top` still has a file that was reported to differ from `name`. Call this before work that
/// reads every file again and cannot keep a stored entry, because it would save the damage.
pub(super) async fn check_resolved(store: &Store, name: &str, top: &Path) -> Result<()> {
    let record = CHECKS.get_readable(store, &key_of(name))?.unwrap_or_default();
    match find_files(top, record.unexplained).await?.first() {
        Some(path) => Err(FolderSyncError::Unresolved(top.join(path.join("/")))),
        None if record.has_more => Err(FolderSyncError::Unresolved(top.to_owned())),
        None => Ok(()),
    }
}
