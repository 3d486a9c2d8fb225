//! Checks the sync engine from outside: compares a folder's disk with its current version (`sync DIR --verify`).
//!
//! The [`compare`] walk trusts no record, stamp or watch. What it finds may only be waiting for its round. So the folder
//! gets a whole scan, and a difference is *unexplained* if it is exactly the same afterwards and the folder gives no
//! reason for it. That is bit rot, an edit that left the file's times alone, or a bug. It is reported and never saved,
//! because only the user knows which side is right.

mod compare;

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use p2p_node_platform::{FileTime, machine::is_on_battery};
use p2p_node_store::{RecordKind, RecordTable, StoredFormats};
use p2p_node_util::{lock, progress::JobProgress};
use p2p_node_vfs::tree::TreePath;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::sleep,
};

use self::compare::{FolderWalk, Reading};
use super::{
    FolderCondition, FolderSyncError, Result, SyncCommand, SyncDeps, SyncedFolder, WaitCause,
    changes::{ChangedPaths, changed_path},
    view::WorkerView,
    worker::RoundRequest,
};

/// By the hash of the folder's path.
pub(super) const CHECKS: RecordTable<CheckRecord> = RecordTable::json(RecordKind::FolderCheck);
pub(crate) const FORMATS: StoredFormats = &[&CHECKS];

/// A period is split into slices of about a day, each of which reads its share of the files. So a restart loses little.
const SLICE_SECONDS: u64 = 86_400;
/// Pause before a slice that could not run is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(600);
/// How often the reported files are looked at, to see whether the user has resolved them. That reads no content.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Bytes of the differences that are remembered, which must fit into a record.
const MAX_REMEMBERED_BYTES: usize = 48 << 10;

/// How the disk differs from the store at a path.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DifferenceKind {
    /// Both have an entry, with other content or of another type.
    Content,
    /// The store has nothing there.
    OnlyOnDisk,
    /// The disk has nothing there.
    OnlyStored,
    /// The entry on the disk cannot be read, for this reason.
    Unreadable(String),
}

/// A path at which the disk differs from the store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Difference {
    /// As the disk spells it.
    pub path: TreePath,
    /// How it differs.
    pub kind: DifferenceKind,
    /// The size and the times of modification and change of a file on the disk.
    stamp: Option<(u64, FileTime, FileTime)>,
    /// The CID of the stored entry.
    stored: Option<String>,
}

impl Difference {
    /// Returns whether neither side has changed between the two.
    fn has_same_sides(&self, other: &Self) -> bool {
        (&self.path, self.stamp, &self.stored) == (&other.path, other.stamp, &other.stored)
    }
}

/// What a comparison has found. A repository, and a directory that is not entered, count as one entry.
#[derive(Clone, Default, Debug)]
pub struct FolderComparison {
    /// The number of entries that are equal.
    pub equal: u64,
    /// The number that are left out: by a pattern, or as special or online-only files.
    pub excluded: u64,
    /// The number that differ because they wait to be synced.
    pub waiting: u64,
    /// The others, sorted by path.
    pub unexplained: Vec<Difference>,
    /// The stored entries that a pattern now matches.
    pub stored_but_excluded: Vec<TreePath>,
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CheckRecord {
    /// When the last slice ended, in seconds of running time.
    checked_at: u64,
    /// The number of slices so far.
    slices: u64,
    unexplained: Vec<Difference>,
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
        let key = self.view.borrow().record.key_in(&CHECKS);
        CHECKS.get_readable(&self.deps.store, &key).ok().flatten()
    }

    async fn save(&self, change: impl FnOnce(&mut CheckRecord)) {
        let mut record = self.load().unwrap_or(CheckRecord { checked_at: self.now(), ..CheckRecord::default() });
        change(&mut record);
        record.unexplained = self.reported();
        let key = self.view.borrow().record.key_in(&CHECKS);
        if let Err(error) = CHECKS.put(&self.deps.store, &key, &record).await {
            tracing::debug!(%error, "cannot save the result of a verification");
        }
    }

    /// Makes the folder show the first of these differences, also after a restart.
    async fn report(&self, differences: &[Difference]) {
        let mut bytes = 0;
        let fits = |difference: &&Difference| {
            bytes += serde_json::to_vec(difference).map_or(0, |json| json.len() + 1);
            bytes <= MAX_REMEMBERED_BYTES
        };
        let kept: Vec<_> = differences.iter().take_while(fits).cloned().collect();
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

    /// Has the worker scan the whole folder. If that fails, the folder's condition says so.
    async fn scan(&self) -> Result<()> {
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

    pub(super) async fn verify_all(&self, progress: watch::Sender<JobProgress>) -> Result<FolderComparison> {
        self.verify(Reading::All, &progress).await
    }

    async fn verify(&self, reading: Reading, progress: &watch::Sender<JobProgress>) -> Result<FolderComparison> {
        let mut first = self.compare(ChangedPaths::everything(), reading, progress).await?;
        if first.is_cut {
            // Waiting changes must not push an unexplained one off the list.
            self.scan().await?;
            first = self.compare(ChangedPaths::everything(), reading, progress).await?;
        }
        let mut comparison = FolderComparison {
            equal: first.equal,
            excluded: first.excluded,
            stored_but_excluded: first.stored_but_excluded,
            ..FolderComparison::default()
        };
        let reported = self.reported();
        let found = first.differences.len() as u64;
        let mut suspects = first.differences;
        suspects.extend(reported.iter().cloned());
        suspects.sort_by(|one, other| one.path.cmp(&other.path));
        if suspects.is_empty() {
            return Ok(comparison);
        }
        let is_half_written = self.folder().waiting.iter().any(|file| file.cause == WaitCause::Unfinished);
        if is_half_written && reading != Reading::All {
            // The scan would save that file as it is.
            return Err(FolderSyncError::Tree(p2p_node_vfs::FsError::Busy));
        }
        self.scan().await?;
        let reasons = FolderReasons::of(&self.deps, self.folder());
        let scope = ChangedPaths::exactly(suspects.iter().map(|suspect| suspect.path.clone()));
        let second = self.compare(scope, Reading::All, &watch::Sender::default()).await?;
        comparison.equal += found.saturating_sub(second.differences.len() as u64);
        for difference in second.differences {
            let at_path = &suspects[suspects.partition_point(|suspect| suspect.path < difference.path)..];
            let is_unchanged = at_path.iter().take(2).any(|suspect| suspect.has_same_sides(&difference));
            // A pause does not explain what was unexplained before it.
            let is_known = reported.iter().any(|known| known.has_same_sides(&difference));
            if is_known || is_unchanged && !reasons.explain(&difference.path) {
                comparison.unexplained.push(difference);
            } else {
                comparison.waiting += 1;
            }
        }
        self.report(&comparison.unexplained).await;
        Ok(comparison)
    }

    /// Stops reporting the paths at which either side has changed, and returns the others.
    pub(super) async fn drop_resolved(&self) -> Vec<Difference> {
        let mut reported = self.reported();
        let scope = ChangedPaths::exactly(reported.iter().map(|known| known.path.clone()));
        if let Ok(now) = self.compare(scope, Reading::Nothing, &watch::Sender::default()).await {
            reported.retain(|known| now.differences.iter().any(|difference| difference.has_same_sides(known)));
            self.report(&reported).await;
        }
        reported
    }

    /// Verifies each file once in the period, for as long as the folder is synced.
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
        // The running time goes back if the store's index is rebuilt.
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
            tokio::select! {
                () = sleep(left), if period > 0 => {}
                () = self.found.notified() => {}
                () = sleep(RECHECK_INTERVAL), if has_reported => drop(self.drop_resolved().await),
            }
        }
    }

    /// Returns whether the slice has run to its end.
    async fn run_slice(&self, reading: Reading) -> bool {
        let is_running = !matches!(self.folder().condition, FolderCondition::Paused | FolderCondition::Failed(_));
        if !is_running || tokio::task::spawn_blocking(is_on_battery).await.unwrap_or(true) {
            return false;
        }
        let verified = self.verify(reading, &watch::Sender::default()).await;
        verified.inspect_err(|error| tracing::debug!(%error, "cannot verify a folder")).is_ok()
    }
}

/// The reasons that a folder gives for differing from the store, right after a whole scan.
struct FolderReasons {
    /// Whether it is paused, asks a question, fails, or is still receiving.
    covers_all: bool,
    skipped: BTreeSet<TreePath>,
}

impl FolderReasons {
    fn of(deps: &SyncDeps, folder: SyncedFolder) -> Self {
        let is_running = matches!(folder.condition, FolderCondition::InStep | FolderCondition::Saving);
        let is_merged = deps.fs.two_way_versions(&folder.name).is_none_or(|versions| versions.heads().count() == 1);
        Self {
            covers_all: !is_running || !is_merged || folder.pending > folder.skipped.len() as u64,
            skipped: folder.skipped.iter().map(|entry| changed_path(&folder.path, Path::new(&entry.path))).collect(),
        }
    }

    fn explain(&self, path: &[String]) -> bool {
        self.covers_all || (0..=path.len()).any(|end| self.skipped.contains(&path[..end]))
    }
}
