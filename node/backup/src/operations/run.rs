//! Performs one backup run: writes a snapshot of each selected version, unless the newest snapshot already contains it.
//!
//! A *pass* is one walk over one version. A pass that exceeds its *time slice* stops at a checkpoint, from which the
//! next pass continues.
//!
//! ```text
//! select ─▶ unchanged? ─▶ lock ─▶ pass ─▶ read the index again ─▶ walk the new trees ─▶ confirm the lock ─▶ snapshot
//!                                  ▲  └─ time is up: checkpoint ─┐
//!                                  └─────────────────────────────┘
//! ```

mod again;
mod entries;
mod pass;
mod reading;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::PathBuf,
    time::{Duration, Instant},
};

use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::keyless::is_keyless;
use rustic_core::{
    RepairIndexOptions, TreeId,
    jiff::{Timestamp, tz::TimeZone},
    repofile::{Node, SnapshotFile},
};

pub(crate) use self::again::store_again;
use self::{
    again::BrokenSnapshot,
    pass::count_nodes,
    reading::{PassContent, PassFindings, PassPlan, VersionTops},
};
use super::{
    job::BackupJob,
    selection::{BackupSelection, SelectedVersion},
};
use crate::{
    error::{BackupError, Result},
    repository::{
        lock::{HeldRepositoryLock, LockMode},
        losses::LossFinder,
        node::quote_name,
        packs::survey,
        session::{IndexedRepository, RepositorySession},
        snapshot::{STATE_DIRECTORY, SnapshotList, SnapshotTags, TAKEN_TAG, VersionSnapshot, with_tree},
    },
    storage::files::RepositoryPart,
};

/// A checkpoint is saved after each time slice: the backup interval divided by this number, clamped to
/// `MIN_SLICE..=MAX_SLICE`. A restart loses the work of the current slice.
const SLICES_PER_INTERVAL: u32 = 12;
const MIN_SLICE: Duration = Duration::from_secs(1);
const MAX_SLICE: Duration = Duration::from_mins(5);
/// The index is reloaded once archiving has taken this many times as long as the last load. Versions archived between
/// two loads are not deduplicated against each other, but thousands of small versions do not each pay for a load.
const INDEX_FACTOR: u32 = 10;
const MAX_SHOWN_PATHS: usize = 20;

/// What a run has done.
#[derive(Clone, Default, Debug)]
pub struct RunOutcome {
    /// The number of snapshots written.
    pub snapshots: u64,
    /// The number of versions that were already in the backup.
    pub unchanged: u64,
    /// The number of files read.
    pub read_files: u64,
    /// The total size of the files read, in bytes.
    pub read_bytes: u64,
    /// The number of bytes added to the repository.
    pub added_bytes: u64,
    /// For each incompletely saved name, the number of entries that could not be read, or 0 if the whole name was
    /// omitted.
    pub lacking: BTreeMap<String, u64>,
    /// The first few paths that could not be read.
    pub lacking_paths: Vec<String>,
    /// Paths of the local spare copies of snapshots that have vanished from the target.
    pub vanished: Vec<PathBuf>,
    /// The names whose current version lacks changes that a recent snapshot contains, each with that snapshot's time in
    /// Unix seconds.
    pub forked: Vec<(String, i64)>,
}

/// An index, and how long reading it took.
type TimedIndex = (IndexedRepository, Duration);

/// A version that needs a snapshot.
struct DueVersion {
    selected: SelectedVersion,
    /// The number of entries that earlier time slices of this run have processed.
    done: u64,
    /// The version's existing snapshot, if it is damaged and this pass is meant to repair it.
    repairs: Option<BrokenSnapshot>,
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
    /// The root trees of the snapshots whose blobs are all known to be indexed.
    whole_trees: BTreeSet<TreeId>,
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
        selection.unknown.iter().map(|name| format!("{name} (nothing is stored under that name any more)")).collect();
    let outcome = RunOutcome { lacking, lacking_paths, forked: selection.forked.clone(), ..RunOutcome::default() };
    let mut index = session.fingerprint()?;
    let ledger = job.ledger();
    let is_known = ledger.index == Some(index);
    let whole_trees = if is_known { ledger.whole_trees } else { BTreeSet::new() };
    let mut run = BackupRun { job, session, snapshots, whole_trees, outcome };
    session.try_to_keep_reserve();
    run.outcome.unchanged = selection.versions.len() as u64;
    if !is_known || !selection.versions.iter().all(|selected| run.has(selected)) {
        let lock = session.lock(LockMode::Shared)?;
        if !is_known {
            run.index_all_packs()?;
        }
        let read = run.read_index()?;
        let due = run.find_due(&read.0, selection)?;
        run.outcome.unchanged -= due.len() as u64;
        run.write(&lock, read, due)?;
        index = session.fingerprint()?;
    }
    let newest = selection.versions.iter().filter_map(|selected| last_complete_of(run.snapshots, selected));
    let whole_trees = newest.map(|last| last.tree).filter(|tree| run.whole_trees.contains(tree)).collect();
    let outcome = run.outcome;
    let told_forks = tell_of_forks(job, &selection.forked);
    let is_covered = |name: &str| {
        let only = &job.settings.only;
        only.is_empty()
            || only.iter().any(|chosen| chosen == name)
            || selection.versions.iter().any(|it| it.shown() == name)
    };
    let unsaved = Vec::from_iter(job.unsaved.iter().filter(|(name, _)| is_covered(name)));
    let shares_disk = job.deps.shares_disk(&job.settings.target);
    job.note(|ledger| {
        ledger.ran_at = Some(job.began);
        if outcome.lacking.is_empty() {
            ledger.complete_at = Some(unsaved.iter().map(|(_, since)| *since).fold(job.began, u64::min));
            ledger.missed_since = ledger.missed_by_run;
        }
        ledger.unsaved = unsaved.iter().map(|(name, _)| name.clone()).collect();
        ledger.lacking.clone_from(&outcome.lacking);
        ledger.shares_disk = shares_disk;
        ledger.is_nearby = session.storage().is_nearby();
        ledger.other_backups.clone_from(&selection.other_backups);
        ledger.unrestored.clone_from(&selection.unrestored);
        ledger.outdated.clone_from(&selection.outdated);
        ledger.told_forks = told_forks;
        ledger.whole_trees = whole_trees;
        ledger.index = Some(index);
        ledger.checkpoints.clear();
    });
    Ok(outcome)
}

/// Notifies the user once of each snapshot in `forked`, since nobody reads the result of a scheduled run. Returns the
/// snapshots for which a notice has been given.
fn tell_of_forks(job: &BackupJob, forked: &[(String, i64)]) -> Vec<(String, i64)> {
    let told = job.ledger().told_forks;
    let tell = |(name, seconds): &(String, i64)| {
        let time = rustic_core::jiff::Timestamp::from_second(*seconds).unwrap_or_default().to_string();
        let notice = p2p_node_vfs::FsNotice::OnlyInBackup { name: name.clone(), time };
        let fs = job.fs().clone();
        matches!(job.bridge.run(async move { fs.names().give_notice(notice).await }), Ok(Ok(())))
    };
    forked.iter().filter(|fork| told.contains(fork) || tell(fork)).cloned().collect()
}

fn last_complete_of<'a>(snapshots: &'a SnapshotList, selected: &SelectedVersion) -> Option<&'a VersionSnapshot> {
    snapshots.of_folder(&selected.folder).iter().rfind(|snapshot| snapshot.tags.is_complete)
}

/// Returns the tree of the folder's newest snapshot, if that is a complete snapshot of the `selected` version.
pub(crate) fn current_tree(snapshots: &SnapshotList, selected: &SelectedVersion) -> Option<TreeId> {
    let last = snapshots.of_folder(&selected.folder).last()?;
    // A restore picks the newest snapshot at each path, which may belong to another folder that had the same name.
    let is_newest = snapshots.at_path(&selected.path).last()?.id == last.id;
    (is_newest && last.tags.is_complete && last.tags.traits == selected.traits).then_some(last.tree)
}

impl BackupRun<'_> {
    fn has(&self, selected: &SelectedVersion) -> bool {
        current_tree(self.snapshots, selected).is_some_and(|tree| self.whole_trees.contains(&tree))
    }

    /// Fails if a pack is missing. Reindexes the packs that an interrupted run or a lost index file has left unindexed.
    fn index_all_packs(&self) -> Result<()> {
        let session = self.session;
        let has_unindexed = survey(session)?;
        session.connection.check_faults()?;
        if has_unindexed {
            // The index files that this step supersedes are not deleted until the next prune.
            session.backend.outcome(session.repository.repair_index(&RepairIndexOptions::default(), false))?;
        }
        Ok(())
    }

    /// Returns the versions that have no snapshot, or whose snapshot has lost data.
    fn find_due(
        &mut self,
        repository: &IndexedRepository,
        selection: &BackupSelection,
    ) -> Result<VecDeque<DueVersion>> {
        let mut finder = LossFinder::new(self.session, repository);
        let mut due = VecDeque::new();
        for selected in &selection.versions {
            if let Some(last) = last_complete_of(self.snapshots, selected)
                && !self.whole_trees.contains(&last.tree)
                && finder.below(last.tree)?.is_none()
            {
                self.whole_trees.insert(last.tree);
            }
            if !self.has(selected) {
                due.push_back(DueVersion { selected: selected.clone(), done: 0, repairs: None });
            }
        }
        Ok(due)
    }

    /// Writes snapshots of the versions in `queue`, and returns the updated index.
    fn write(
        &mut self,
        lock: &HeldRepositoryLock,
        (mut repository, mut reading): TimedIndex,
        mut queue: VecDeque<DueVersion>,
    ) -> Result<TimedIndex> {
        let Self { job, session, .. } = *self;
        let total_bytes = Some(queue.iter().map(|due| due.selected.version.size).sum());
        job.progress.send_replace(JobProgress { total_bytes, ..JobProgress::default() });
        let versions = Vec::from_iter(queue.iter().map(|due| due.selected.version.clone()));
        let fs = job.fs().clone();
        let _held = job.bridge.spawn(async move { fs.names().hold(versions).await });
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
            // Enlarge the reserved space now: the index has grown, and the next pass may fill the disk.
            session.try_to_keep_reserve();
            for pass in finished {
                // An unfinished version goes to the back of the queue, so that a large one does not delay the others
                // for days.
                queue.extend(self.conclude(lock, &repository, pass)?);
            }
        }
        Ok((repository, reading))
    }

    /// Returns the top-level nodes of the folder's last complete snapshot, renamed to the folder's current name.
    /// Returns nothing unless that snapshot is known to be intact.
    fn whole_tops(&self, repository: &IndexedRepository, selected: &SelectedVersion) -> Result<Vec<Node>> {
        let Some(last) = last_complete_of(self.snapshots, selected) else { return Ok(Vec::new()) };
        if !self.whole_trees.contains(&last.tree) {
            return Ok(Vec::new());
        }
        let mut tops = Vec::from_iter(self.session.tree(repository, last.tree)?.into_iter().flatten());
        tops.retain(|node| node.name == quote_name(&last.path) || last.tags.traits.state.is_some());
        for node in tops.iter_mut().filter(|node| node.name == quote_name(&last.path)) {
            node.name = quote_name(&selected.path);
        }
        Ok(tops)
    }

    fn read_index(&self) -> Result<TimedIndex> {
        let began = Instant::now();
        Ok((self.session.indexed()?, began.elapsed()))
    }

    /// Archives a version for one time slice. Returns `None` if even the version's root cannot be read.
    fn pass(&mut self, repository: &IndexedRepository, due: DueVersion) -> Result<Option<FinishedPass>> {
        let Self { job, session, .. } = *self;
        let SelectedVersion { path, version, .. } = due.selected.clone();
        job.progress.send_modify(|progress| progress.current = Some(due.selected.shown().to_owned()));
        let undated = Timestamp::from_millisecond(version.time_milliseconds.cast_signed()).unwrap_or_default();
        let fs = job.fs().clone();
        let open = async move {
            if is_keyless(&version) {
                return Ok(PassContent::Keyless(version.root, fs.keyless_car(&version).await?));
            }
            let top = fs.names().walk(version).await?;
            Ok::<_, p2p_node_vfs::FsError>(PassContent::Tree(
                VersionTops { state: top.two_way_state().await, top }.into(),
            ))
        };
        let content = match job.bridge.run(open)? {
            Ok(content) => content,
            Err(why) => {
                tracing::debug!(%why, "a version is left out of a backup");
                self.note_lacking(&due.selected, 0, &[String::new()]);
                return Ok(None);
            }
        };
        let earlier = self.snapshots.at_path(&path);
        let last_complete = earlier.iter().rfind(|snapshot| snapshot.tags.is_complete);
        // The damaged snapshot comes first, so that entries without a time get the times that they have there.
        let mut parents = Vec::from_iter(due.repairs.as_ref().map(|broken| broken.snapshot.tree));
        parents.extend(job.ledger().checkpoints.get(&path));
        match &due.repairs {
            Some(broken) => parents.extend(&broken.parents),
            None => parents.extend(earlier.last().into_iter().chain(last_complete).map(|snapshot| snapshot.tree)),
        }
        parents.dedup();
        let slice = (Duration::from_secs(job.settings.every) / SLICES_PER_INTERVAL).clamp(MIN_SLICE, MAX_SLICE);
        let whole = self.whole_tops(repository, &due.selected)?;
        let plan = PassPlan { path, parents, whole, undated, slice, done_before: due.done };
        let bytes_before = job.progress.borrow().bytes;
        let (snapshot, mut findings) = pass::store_version(job, session, repository, plan, content)?;
        if !findings.kept.is_empty() {
            findings.has_metadata |=
                last_complete_of(self.snapshots, &due.selected).is_some_and(|it| !it.tags.is_plain);
        }
        if findings.cut_at.is_some() {
            // Reset the progress, because the next time slice counts the same files again.
            job.progress.send_modify(|progress| progress.bytes = bytes_before);
        }
        self.outcome.read_files += findings.read_files;
        self.outcome.read_bytes += findings.read_bytes;
        self.outcome.added_bytes += snapshot.summary.as_ref().map_or(0, |summary| summary.data_added_packed);
        Ok(Some(FinishedPass { due, snapshot, findings }))
    }

    /// Saves the snapshot of a finished pass, or returns the version if it needs another pass.
    fn conclude(
        &mut self,
        lock: &HeldRepositoryLock,
        repository: &IndexedRepository,
        FinishedPass { due, mut snapshot, findings }: FinishedPass,
    ) -> Result<Option<DueVersion>> {
        let path = due.selected.path.clone();
        if let Some(done) = findings.cut_at {
            self.job.note(|ledger| ledger.checkpoints.extend([(path, snapshot.tree)]));
            return Ok(Some(DueVersion { done, ..due }));
        }
        if count_nodes(self.session, repository, snapshot.tree, &findings.kept)? != Some(findings.nodes) {
            let shown = due.selected.shown();
            return Err(BackupError::Damaged(format!("a new snapshot of {shown} could not be read back")));
        }
        self.whole_trees.insert(snapshot.tree);
        if let Some(broken) = &due.repairs {
            return self.replace(lock, repository, &broken.snapshot, snapshot.tree, &findings).map(|()| None);
        }
        if findings.lacking_count > 0 {
            self.note_lacking(&due.selected, findings.lacking_count, &findings.lacking);
        }
        let last = self.snapshots.of_folder(&due.selected.folder).last();
        let numbers = last.into_iter().chain(self.snapshots.at_path(&path).last()).map(|last| last.tags.number);
        let mut traits = due.selected.traits;
        if findings.lacks_state {
            traits.state = None;
        }
        // The pass has not seen the files in unchanged directories.
        if let Some(summary) = &mut snapshot.summary {
            summary.total_bytes_processed = due.selected.version.size;
        }
        let tags = SnapshotTags {
            network: self.job.deps.network(),
            folder: due.selected.folder,
            number: numbers.max().unwrap_or(0) + 1,
            version: due.selected.version.version,
            publisher: Some(due.selected.version.publisher.to_string()),
            keep: due.selected.version.terms().policy.keep,
            traits,
            is_complete: findings.lacking_count == 0,
            is_plain: !findings.has_metadata,
        };
        let tops = self.session.tree(repository, snapshot.tree)?.into_iter().flatten();
        let has_top = tops.map(|node| node.name).any(|name| name != STATE_DIRECTORY || name == path);
        // A version with a lost file is retried on every run, so avoid saving the same incomplete snapshot again.
        let is_repeated = self.snapshots.at_path(&path).last().is_some_and(|last| {
            last.tree == snapshot.tree && SnapshotTags { number: last.tags.number + 1, ..last.tags.clone() } == tags
        });
        if has_top && !is_repeated {
            lock.confirm()?;
            self.save(&path, snapshot, &tags, &findings.lacking)?;
        }
        Ok(None)
    }

    fn save(&mut self, path: &str, made: SnapshotFile, tags: &SnapshotTags, lacking: &[String]) -> Result<()> {
        let began = Timestamp::from_second(self.job.began.cast_signed()).unwrap_or_default();
        // restic picks the latest snapshot by time, so times must increase even if two runs start in the same second or
        // the clock was ahead earlier.
        let second = self.snapshots.latest_time(path).unwrap_or(0).max(began.as_second());
        let mut encoded = tags.encode();
        if second != began.as_second() {
            encoded.add(format!("{TAKEN_TAG}{}", began.as_second()));
        }
        let time = Timestamp::new(second, (tags.number % 1_000_000_000) as i32).unwrap_or(began);
        let snapshot = SnapshotFile {
            time: time.to_zoned(TimeZone::system()),
            program_version: concat!("p2p-node ", env!("CARGO_PKG_VERSION")).to_owned(),
            hostname: self.job.fs().names().machine_name(&self.job.fs().names().local()),
            tags: encoded,
            description: if lacking.is_empty() { None } else { serde_json::to_string(lacking).ok() },
            paths: made.paths,
            summary: made.summary,
            ..SnapshotFile::default()
        };
        let snapshot = with_tree(snapshot, made.tree);
        let id = self.session.save(RepositoryPart::Snapshots, &snapshot)?;
        self.snapshots.add(id, snapshot);
        self.outcome.snapshots += 1;
        Ok(())
    }

    fn note_lacking(&mut self, selected: &SelectedVersion, count: u64, paths: &[String]) {
        let shown = selected.shown();
        let is_all = paths == [""];
        self.outcome.lacking.insert(shown.to_owned(), if is_all { 0 } else { count });
        let space = MAX_SHOWN_PATHS.saturating_sub(self.outcome.lacking_paths.len());
        let full = |path: &String| format!("{shown}/{path}").trim_end_matches('/').to_owned();
        self.outcome.lacking_paths.extend(paths.iter().take(space).map(full));
    }
}
