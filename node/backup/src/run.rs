//! One run: gives each selected version a snapshot, unless its newest one has it.
//!
//! ```text
//! select ─▶ unchanged? ─▶ lock ─▶ pass ─▶ read the index again ─▶ walk the new trees ─▶ confirm the lock ─▶ snapshot
//!                                  ▲  └─ time is up: checkpoint ─┐         │ something is missing: once more
//!                                  └─────────────────────────────┴─────────┘
//! ```

mod pass;
pub(crate) mod reader;
mod source;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use p2p_node_util::progress::JobProgress;
use rustic_core::{
    RepairIndexOptions, TreeId,
    jiff::{Timestamp, tz::TimeZone},
    repofile::SnapshotFile,
};

use self::{
    pass::count_nodes,
    source::{PassFindings, PassPlan},
};
use crate::{
    BackupError, Result,
    job::BackupJob,
    lock::{HeldRepositoryLock, LockMode},
    selection::{BackupSelection, SelectedVersion},
    session::{IndexedRepository, RepositorySession},
    snapshot::{SnapshotList, SnapshotTags},
    storage::RepositoryPart,
};

/// A restart loses the work of a twelfth of the time between two runs, within these bounds.
const SLICES_PER_INTERVAL: u32 = 12;
const MIN_SLICE: Duration = Duration::from_secs(1);
const MAX_SLICE: Duration = Duration::from_secs(300);
/// The index is read again after passes that took so many times as long as reading it. Versions between two readings
/// share no new content, but thousands of small ones cost no more than their files.
const INDEX_FACTOR: u32 = 10;
const MAX_SHOWN_PATHS: usize = 20;

/// What a run has done.
#[derive(Clone, Default, Debug)]
pub struct RunOutcome {
    /// The snapshots that it has written.
    pub snapshots: u64,
    /// The versions that the backup had already.
    pub unchanged: u64,
    /// The files that it has read.
    pub read_files: u64,
    /// Their size.
    pub read_bytes: u64,
    /// By how much the repository has grown.
    pub added_bytes: u64,
    /// By stored name, the number of entries that could not be read, or 0 for all of it.
    pub lacking: BTreeMap<String, u64>,
    /// The paths of the first of them.
    pub lacking_paths: Vec<String>,
}

/// A version that is to get a snapshot.
struct DueVersion {
    selected: SelectedVersion,
    /// The entries that earlier slices of this run have covered.
    done: u64,
    is_retry: bool,
}

/// A pass whose snapshot is not saved yet.
struct FinishedPass {
    due: DueVersion,
    snapshot: SnapshotFile,
    findings: PassFindings,
}

struct BackupRun<'a> {
    job: &'a BackupJob,
    session: &'a RepositorySession,
    snapshots: &'a mut SnapshotList,
    outcome: RunOutcome,
}

/// Brings the repository up to date, and adds the new snapshots to the list.
pub(crate) fn run(
    job: &BackupJob,
    session: &RepositorySession,
    selection: &BackupSelection,
    snapshots: &mut SnapshotList,
) -> Result<RunOutcome> {
    let lacking = selection.unknown.iter().map(|name| (name.clone(), 0)).collect();
    let lacking_paths =
        selection.unknown.iter().map(|name| format!("{name} (no name is called so any more)")).collect();
    let mut run =
        BackupRun { job, session, snapshots, outcome: RunOutcome { lacking, lacking_paths, ..RunOutcome::default() } };
    let mut index = session.index_fingerprint()?;
    let is_index_known = job.ledger().index == Some(index);
    let (unchanged, due): (Vec<_>, _) = selection.versions.iter().cloned().partition(|it| run.last_tree(it).is_some());
    run.outcome.unchanged = unchanged.len() as u64;
    session.try_to_keep_reserve();
    if !due.is_empty() || !is_index_known {
        let lock = session.lock(LockMode::Shared)?;
        run.write(&lock, due, if is_index_known { Vec::new() } else { unchanged })?;
        index = session.index_fingerprint()?;
    }
    let outcome = run.outcome;
    job.note(|ledger| {
        ledger.ran_at = Some(job.began);
        if outcome.lacking.is_empty() {
            ledger.complete_at = Some(job.began);
        }
        ledger.lacking.clone_from(&outcome.lacking);
        ledger.keyless = selection.keyless;
        ledger.has_indexed_all = true;
        ledger.index = Some(index);
        ledger.checkpoints.clear();
    });
    Ok(outcome)
}

impl BackupRun<'_> {
    /// Returns the tree of a version's newest snapshot, if that has all of it.
    fn last_tree(&self, selected: &SelectedVersion) -> Option<TreeId> {
        let last = self.snapshots.of(&selected.path).last()?;
        let is_own = last.tags.network == self.job.deps.network();
        (is_own && last.tags.is_complete && last.tags.traits == selected.traits).then_some(last.tree)
    }

    /// Writes the `due` versions, and those of the `doubtful` ones from which another program has taken something.
    fn write(
        &mut self,
        lock: &HeldRepositoryLock,
        mut due: Vec<SelectedVersion>,
        doubtful: Vec<SelectedVersion>,
    ) -> Result<()> {
        let Self { job, session, .. } = *self;
        if !job.ledger().has_indexed_all {
            // What an interrupted run has uploaded is used again. Index files that this replaces stay until a prune.
            session.backend.outcome(session.repository.repair_index(&RepairIndexOptions::default(), false))?;
        }
        job.note(|ledger| ledger.has_indexed_all = false);
        let (mut repository, mut reading) = self.read_index()?;
        for selected in doubtful {
            let tree = self.last_tree(&selected).unwrap_or_default();
            if count_nodes(session, &repository, tree)?.is_none() {
                self.outcome.unchanged -= 1;
                due.push(selected);
            }
        }
        let total_bytes = Some(due.iter().map(|selected| selected.version.size).sum());
        job.progress.send_replace(JobProgress { total_bytes, ..JobProgress::default() });
        let versions = Vec::from_iter(due.iter().map(|selected| selected.version.clone()));
        let fs = job.fs().clone();
        let _held = job.bridge.spawn(async move { fs.hold(versions).await });

        let mut queue =
            VecDeque::from_iter(due.into_iter().map(|it| DueVersion { selected: it, done: 0, is_retry: false }));
        while !queue.is_empty() {
            let began = Instant::now();
            let mut finished = Vec::new();
            while let Some(due) = queue.pop_front() {
                finished.extend(self.pass(&repository, due)?);
                let is_cut = finished.last().is_some_and(|pass: &FinishedPass| pass.findings.cut_at.is_some());
                if is_cut || began.elapsed() >= INDEX_FACTOR * reading {
                    break;
                }
            }
            drop(repository);
            (repository, reading) = self.read_index()?;
            // The index has grown, and the next pass may fill the disk.
            session.try_to_keep_reserve();
            for pass in finished {
                // A long version goes last, so that it does not hold up the others for days.
                queue.extend(self.conclude(lock, &repository, pass)?);
            }
        }
        Ok(())
    }

    fn read_index(&self) -> Result<(Arc<IndexedRepository>, Duration)> {
        let began = Instant::now();
        Ok((Arc::new(self.session.indexed()?), began.elapsed()))
    }

    /// Returns `None` if not even the top of the version can be read.
    fn pass(&mut self, repository: &Arc<IndexedRepository>, due: DueVersion) -> Result<Option<FinishedPass>> {
        let Self { job, session, .. } = *self;
        let SelectedVersion { path, version, .. } = due.selected.clone();
        job.progress.send_modify(|progress| progress.current = Some(due.selected.shown().to_owned()));
        let undated = Timestamp::from_millisecond(version.time_milliseconds.cast_signed()).unwrap_or_default();
        let fs = job.fs().clone();
        let top = match job.bridge.run(async move { fs.walk(version).await })? {
            Ok(top) => top,
            Err(why) => {
                tracing::debug!(%why, "a version is left out of a backup");
                self.note_lacking(&due.selected, 0, &[String::new()]);
                return Ok(None);
            }
        };
        let earlier = self.snapshots.of(&path);
        let last_complete = earlier.iter().rfind(|snapshot| snapshot.tags.is_complete);
        let mut parents = Vec::from_iter(job.ledger().checkpoints.get(&path).copied());
        parents.extend(earlier.last().into_iter().chain(last_complete).map(|snapshot| snapshot.tree));
        parents.dedup();
        let slice = (Duration::from_secs(job.settings.every) / SLICES_PER_INTERVAL).clamp(MIN_SLICE, MAX_SLICE);
        let plan = PassPlan { path, top, parents, undated, salt: due.is_retry.into(), slice, done_before: due.done };
        let bytes_before = job.progress.borrow().bytes;
        let (snapshot, findings) = pass::archive(job, session, repository, plan)?;
        if findings.cut_at.is_some() {
            // The next slice counts its files again.
            job.progress.send_modify(|progress| progress.bytes = bytes_before);
        }
        self.outcome.read_files += findings.read_files;
        self.outcome.read_bytes += findings.read_bytes;
        self.outcome.added_bytes += snapshot.summary.as_ref().map_or(0, |summary| summary.data_added_packed);
        Ok(Some(FinishedPass { due, snapshot, findings }))
    }

    /// Saves the snapshot of a pass, or returns its version for another one.
    fn conclude(
        &mut self,
        lock: &HeldRepositoryLock,
        repository: &IndexedRepository,
        FinishedPass { due, snapshot, findings }: FinishedPass,
    ) -> Result<Option<DueVersion>> {
        let path = due.selected.path.clone();
        if let Some(done) = findings.cut_at {
            self.job.note(|ledger| ledger.checkpoints.extend([(path, snapshot.tree)]));
            return Ok(Some(DueVersion { done, ..due }));
        }
        if count_nodes(self.session, repository, snapshot.tree)? != Some(findings.nodes) {
            if due.is_retry {
                let shown = due.selected.shown();
                return Err(BackupError::Damaged(format!("a new snapshot of {shown} could not be read back")));
            }
            // The library loses a tree if a file has the same bytes, and stores no tree that its parent has.
            self.job.note(|ledger| ledger.checkpoints.extend([(path, snapshot.tree)]));
            return Ok(Some(DueVersion { is_retry: true, ..due }));
        }
        if findings.lacking_count > 0 {
            self.note_lacking(&due.selected, findings.lacking_count, &findings.lacking);
        }
        let last = self.snapshots.of(&path).last();
        let tags = SnapshotTags {
            network: self.job.deps.network(),
            number: last.map_or(0, |last| last.tags.number) + 1,
            version: due.selected.version.version,
            traits: due.selected.traits,
            is_complete: findings.lacking_count == 0,
            is_plain: !findings.has_metadata,
        };
        // A version with a lost file is tried at every run.
        let is_repeated = last.is_some_and(|last| {
            last.tree == snapshot.tree && SnapshotTags { number: tags.number, ..last.tags.clone() } == tags
        });
        if findings.nodes > 0 && !is_repeated {
            lock.confirm()?;
            self.save(snapshot, &tags, &findings.lacking)?;
        }
        Ok(None)
    }

    fn save(&mut self, made: SnapshotFile, tags: &SnapshotTags, lacking: &[String]) -> Result<()> {
        let began = Timestamp::from_second(self.job.began.cast_signed()).unwrap_or_default();
        // restic takes the latest by its time, and two runs can begin in one second.
        let time = Timestamp::new(began.as_second(), (tags.number % 1_000_000_000) as i32).unwrap_or(began);
        let snapshot = SnapshotFile {
            time: time.to_zoned(TimeZone::system()),
            program_version: concat!("p2p-node ", env!("CARGO_PKG_VERSION")).to_owned(),
            hostname: self.job.fs().machine_name(&self.job.fs().local()),
            tags: tags.encode(),
            description: if lacking.is_empty() { None } else { serde_json::to_string(lacking).ok() },
            tree: made.tree,
            paths: made.paths,
            summary: made.summary,
            ..SnapshotFile::default()
        };
        let id = self.session.save(RepositoryPart::Snapshots, &snapshot)?;
        self.snapshots.add(id, snapshot);
        self.outcome.snapshots += 1;
        Ok(())
    }

    fn note_lacking(&mut self, selected: &SelectedVersion, count: u64, paths: &[String]) {
        let shown = selected.shown();
        let is_all = paths == [""];
        self.outcome.lacking.insert(shown.to_owned(), if is_all { 0 } else { count });
        let room = MAX_SHOWN_PATHS.saturating_sub(self.outcome.lacking_paths.len());
        let full = |path: &String| format!("{shown}/{path}").trim_end_matches('/').to_owned();
        self.outcome.lacking_paths.extend(paths.iter().take(room).map(full));
    }
}
