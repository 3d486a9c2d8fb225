//! Watches local folders and saves their changes to the store as versions. Synced folders resume after a restart.
//!
//! Each folder has a [`worker`] task. Its [`changes`] are reported by the operating system's file watches, and a
//! periodic scan finds the changes that the watches miss. The [`schedule`] decides when the worker runs a *round*: one
//! pass of scanning and syncing, either [`one_way`] or [`two_way`]. Both kinds postpone [`busy`] files, and use the
//! [`plan`] to decide which deletions need confirmation (`docs/dev/folders.md`). An independent walk [verifies](verify)
//! the result.

#[cfg(feature = "simulated")]
mod blind_spots;
mod busy;
mod changes;
mod exclusions;
mod handling;
mod intake;
mod interrupt;
pub(crate) mod known;
pub(crate) mod long_patterns;
mod loss_watch;
pub(crate) mod memory_file;
mod network_mark;
mod one_way;
mod open_writers;
mod options;
mod plan;
pub(crate) mod record;
mod renames;
mod save_watch;
mod schedule;
mod space;
pub(crate) mod two_way;
pub(crate) mod verify;
mod view;
mod worker;

use std::collections::HashSet;
use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt as _, future::OptionFuture};
use p2p_node_cluster::{copies::locate::LocateService, names::catalogue::Catalogue};
use p2p_node_content::{
    ingest::{AddError, IngestService},
    migrate::synced::NameOnDisk,
    scanner::PatternList,
};
use p2p_node_platform::{Dir, FileId, canonicalize};
use p2p_node_store::{Store, StoreError};
use p2p_node_util::{
    boxed,
    io_reason::{SkippedEntry, reason},
    lock,
    plain_text::composed,
    progress::JobProgress,
    wording::first_few,
    worker::TaskGroup,
};
use p2p_node_vfs::{Fs, FsError, SyncedSource};
use p2p_protocol::catalogue::{Publication, Timeline};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
};

#[cfg(feature = "simulated")]
pub use self::{blind_spots::set_overlooked, changes::barrier::flush_watches};
use self::{
    interrupt::RequestQueue,
    one_way::OneWayRounds,
    record::SyncRecord,
    save_watch::STALL_MINUTES,
    two_way::TwoWayRounds,
    verify::FolderVerifier,
    view::WorkerView,
    worker::{FolderWorker, RoundRequest},
};
pub use self::{
    options::SyncOptions,
    plan::VanishedFiles,
    save_watch::{WaitCause, WaitingFile},
    two_way::{BatchLimit, FirstContact, WithheldEntries},
    verify::{Difference, DifferenceKind, FolderComparison},
    worker::RoundReport,
};
pub use p2p_node_content::scanner::HoldCause;

/// Maximum number of synced folders per machine. Each has a watcher, and Linux allows 128 per user by default.
const MAX_FOLDERS: usize = 64;
/// Capacity of a folder's command queue. Further commands wait until there is space in it.
const MAX_REQUESTS: usize = 8;

type Result<T, E = FolderSyncError> = std::result::Result<T, E>;

/// Why a folder cannot be synced, or why saving it failed.
#[derive(Clone, Debug, thiserror::Error, derive_more::From)]
#[expect(missing_docs, reason = "the messages document the variants")]
pub enum FolderSyncError {
    #[error("cannot read {}: {why}", path.display())]
    Unreadable { path: PathBuf, why: String },
    #[error("{} is not a folder", .0.display())]
    NotFolder(PathBuf),
    #[error("{} is in the mounted store, so its files are stored already", .0.display())]
    InMount(PathBuf),
    #[error("{} is not synced", .0.display())]
    Unknown(PathBuf),
    #[error("{} is already synced as {name}", path.display())]
    Taken { path: PathBuf, name: String },
    #[error("a machine can sync at most {MAX_FOLDERS} folders")]
    TooMany,
    #[error(
        "{0} must be stored again, with a new key or after a loss, and missing or unreadable files cannot be carried \
         over"
    )]
    NewKey(String),
    #[error("{} differs from its stored version and may be damaged, so its folder is not stored again", .0.display())]
    Unresolved(PathBuf),
    #[error("{} and {} are nested, and one of them is synced in both directions", path.display(), other.display())]
    Nested { path: PathBuf, other: PathBuf },
    #[error("{} is not synced in both directions, so nothing is fetched into it", .0.display())]
    OneWay(PathBuf),
    #[error(
        "{0} is synced in both directions: times and modes are always preserved, and one folder cannot replace the \
         others"
    )]
    NotOneWay(String),
    #[error("the new patterns would replace these: {}", first_few(.0, options::MAX_LISTED))]
    EndsPatterns(Vec<String>),
    #[error("{} and the stored folder {name} both have files: {counts}", path.display())]
    Differs { path: PathBuf, name: String, counts: FirstContact },
    #[error("{} is missing", .0.display())]
    Missing(PathBuf),
    #[error("the record of {} in .p2p-sync is missing; its disk may not be mounted", .0.display())]
    NoRecord(PathBuf),
    #[error("the record of {} in .p2p-sync is damaged", .0.display())]
    DamagedRecord(PathBuf),
    #[error("{} is synced with another network", .0.display())]
    OtherNetwork(PathBuf),
    #[error("cannot use the folder: {0}")]
    Disk(String),
    #[error("no machine that stores copies is reachable; the changes will be sent when one is back online")]
    Offline,
    #[error("it has made no progress for {STALL_MINUTES} minutes; its disk may not be responding")]
    Stalled,
    #[error("no machine has a version of {0} any more")]
    Lost(String),
    #[error("it was interrupted by an internal error")]
    Panicked,
    #[error("syncing was stopped")]
    Stopped,
    #[error(transparent)]
    #[from(FsError, AddError, StoreError)]
    Tree(FsError),
}

impl From<io::Error> for FolderSyncError {
    fn from(why: io::Error) -> Self {
        Self::Disk(reason(&why))
    }
}

/// The sync state of a folder.
#[derive(Clone, Default, Debug)]
pub enum FolderCondition {
    /// The folder is being compared for the first time since the daemon started, or has changes that are about to be
    /// saved.
    #[default]
    Saving,
    /// The store has everything that the folder contained at the last scan.
    InStep,
    /// These files were deleted from the disk, and stay in the store until the user confirms the deletion.
    DeletionsWait(VanishedFiles),
    /// These entries are excluded only by patterns that the folder no longer has. They are not sent until the user
    /// confirms.
    Withholds(WithheldEntries),
    /// The folder is saved, but its name resolves to this version, which did not come from the folder.
    Apart(Box<Publication>),
    /// The two-way name has this head, which cannot be merged. The string describes the head's fault; if it is `None`,
    /// an older release made the head.
    Unmerged(Box<Publication>, Option<String>),
    /// The folder has synced changes that this machine's store lacks, for example after a restore. It waits for the
    /// other machines to supply them.
    Ahead,
    /// The folder's two-way name was removed or lost, and has since been reused for other files.
    BegunAnew,
    /// The user has paused the folder.
    Paused,
    /// The folder's name was removed from the store, so changes are not saved.
    Removed,
    /// The last attempt to save the folder failed.
    Failed(FolderSyncError),
}

/// The status of a synced folder at one point in time.
#[derive(Clone, Debug)]
pub struct SyncedFolder {
    /// The absolute path. Its last component may be a symbolic link, which each scan follows.
    pub path: PathBuf,
    /// The name in the store.
    pub name: String,
    /// The sync state.
    pub condition: FolderCondition,
    /// When the folder entered its current condition, in Unix milliseconds.
    pub since_milliseconds: u64,
    /// The version that holds the folder's saved content.
    pub version: Option<u64>,
    /// When `version` was made, in Unix milliseconds.
    pub saved_milliseconds: u64,
    /// When the oldest unsaved change was noticed since the daemon started, in Unix milliseconds.
    pub unsaved_milliseconds: Option<u64>,
    /// Whether the folder has unsaved changes, or may have changes that no scan has seen yet.
    pub has_unsaved: bool,
    /// The paths at which the folder differs from the store although no change was detected.
    pub differences: Vec<Difference>,
    /// The files that have waited longest to be saved or written.
    pub waiting: Vec<WaitingFile>,
    /// Whether some files are skipped because the store lacks the free space for them.
    pub lacks_room: bool,
    /// The entries that could not be read.
    pub skipped: Arc<[SkippedEntry]>,
    /// Why the folder cannot be watched, so that only scans find its changes. `None` if it is watched.
    pub unwatched: Option<String>,
    /// Warnings about lines in the folder's pattern files that are probably mistakes.
    pub warnings: Vec<String>,
    /// Whether the folder applies the patterns of a Syncthing `.stignore` file.
    pub obeys_syncthing: bool,
    /// Whether changes from other machines are written into the folder.
    pub is_two_way: bool,
    /// The paths to which a two-way folder is restricted on this machine. Empty means that all paths are synced.
    pub only: Vec<String>,
    /// The number of conflict copies in the folder.
    pub conflicts: u64,
    /// The number of changes that are waiting to be sent or written to disk.
    pub pending: u64,
}

/// A decision that the user makes with a sync command.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum SyncDecision {
    /// No decision: the folder is only scanned.
    #[default]
    Scan,
    /// Approves the change that is waiting for confirmation.
    Confirm,
    /// The folder's content replaces whatever is stored under its name.
    Replace,
    /// The files that were deleted from a two-way folder are fetched again.
    Undo,
}

/// What happens to a folder's earlier `--exclude` patterns if a command gives new patterns and does not repeat them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EarlierPatterns {
    /// The earlier patterns stay in force until the user confirms their end.
    #[default]
    Hold,
    /// The earlier patterns are dropped.
    End,
    /// The earlier patterns stay in force.
    Keep,
    /// The command is refused, so that the user can choose. Its new exclusions already apply in the meantime.
    Ask,
}

/// Returns a request that contains only the exclude patterns and the pause of a command. These must take effect at
/// once, even while the rest of the command waits for the user's answer.
fn holding_back(asking: SyncCommand) -> RoundRequest {
    let options = SyncOptions { exclude: asking.options.exclude, ..SyncOptions::default() };
    let paused = asking.paused.filter(|is_paused| *is_paused);
    let command = SyncCommand { options, paused, ..SyncCommand::default() };
    RoundRequest { command, progress: watch::Sender::default(), reply: oneshot::channel().0, notes: Vec::new() }
}

/// The arguments of a sync command for one folder.
#[derive(Clone, Default, Debug)]
pub struct SyncCommand {
    /// The options that are set replace the earlier ones.
    pub options: SyncOptions,
    /// What happens to earlier exclude patterns that `options` does not repeat.
    pub earlier_patterns: EarlierPatterns,
    /// The user's decision, such as a confirmation.
    pub decision: SyncDecision,
    /// Whether an empty folder may become the current version of a name with content.
    pub allow_empty: bool,
    /// Whether the folder is synced in both directions from now on.
    pub two_way: bool,
    /// Whether the folder may join an existing name even though both contain files and these differ.
    pub yes: bool,
    /// `Some(true)` pauses the folder, and `Some(false)` resumes it.
    pub paused: Option<bool>,
}

/// The services that folder sync depends on. Names are changed only through `fs`.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the types document the fields")]
pub struct SyncDeps {
    pub fs: Fs,
    pub ingest: IngestService,
    pub catalogue: Catalogue,
    pub locate: LocateService,
    pub store: Store,
    pub batch_limit: BatchLimit,
    /// Each file is compared with the store once per period. Zero disables the verification.
    pub verify_period: Duration,
    /// The paths of the two-way folders whose next round must [rewrite](SyncService::rewrite_inventories) their
    /// inventory.
    pub stale_inventories: Arc<Mutex<HashSet<PathBuf>>>,
}

impl SyncDeps {
    fn is_offline(&self) -> bool {
        self.locate.reachable() == 0 && !self.fs.trees().attendance().is_all_connected()
    }

    /// Returns the timeline that a synced folder writes to.
    fn timeline_of(&self, record: &SyncRecord) -> Option<Timeline> {
        let stored = self.fs.names().named(&record.name);
        let two_way = stored.active().find(|line| record.is_two_way() && line.current().lineage.has_state);
        two_way.or_else(|| stored.timeline_by(&self.fs.names().local())).cloned()
    }

    fn copies_of(&self, record: &SyncRecord) -> Option<u8> {
        let line = self.timeline_of(record)?;
        Some(self.catalogue.copy_setting(&line).unwrap_or(line.current().replicas))
    }

    /// Copies the encryption setting and the number of copies from the stored folder into `record`, because another
    /// machine or the `copies` command may have changed them. The settings then survive the removal of the stored
    /// folder.
    fn follow_stored_options(&self, record: &mut SyncRecord) {
        record.options.encrypt |=
            self.fs.names().named(&record.name).active().any(|line| line.current().wrapped_key.is_some());
        if let Some(asked) = record.options.replicas
            && let Some(stored) = self.copies_of(record)
            && (stored == asked || !record.has_new_copy_count)
        {
            record.options.replicas = Some(stored);
            record.has_new_copy_count = false;
        }
    }

    /// Returns the identities of the synced folders whose paths lie inside `top`. Blocks.
    fn folders_inside(&self, top: &Path) -> Vec<FileId> {
        let resolved = canonicalize(top).unwrap_or_else(|_| top.to_owned());
        let paths = self.fs.names().synced_sources().into_iter().map(|source| source.path);
        let inside = paths.filter(|path| *path != top && path.starts_with(&resolved));
        inside.filter_map(|path| Some(p2p_node_platform::status(&path).ok()?.id)).collect()
    }

    /// Replaces an error with `Offline` if this machine is offline and that explains the error.
    fn explain(&self, why: FolderSyncError) -> FolderSyncError {
        let lacks_peers = |why: &FsError| {
            matches!(why, FsError::Read(_) | FsError::Unavailable(_) | FsError::Add(_)) || why.is_out_of_space()
        };
        if self.is_offline() && matches!(&why, FolderSyncError::Tree(why) if lacks_peers(why)) {
            FolderSyncError::Offline
        } else {
            why
        }
    }
}

#[derive(Debug)]
struct RunningFolder {
    requests: mpsc::Sender<RoundRequest>,
    view: watch::Receiver<WorkerView>,
    verifier: FolderVerifier,
    task: JoinHandle<Option<()>>,
    /// The exclude patterns of the last command that had any. That command may still be in the worker's queue.
    last_given: Vec<String>,
}

impl RunningFolder {
    /// Returns the folder's record, with the exclusions of a command that is still queued already added.
    fn record(&self) -> SyncRecord {
        let mut record = self.view.borrow().record.clone();
        record.options.exclude = record.options.patterns_narrowed_by(&self.last_given);
        record
    }

    /// Aborts the worker and waits for it to end, so that it cannot write the folder's record again.
    async fn end(mut self) -> WorkerView {
        self.task.abort();
        let _aborted = (&mut self.task).await;
        let mut view = self.view.borrow().clone();
        view.record = self.record();
        view
    }
}

/// The service that runs all synced folders of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct SyncService {
    deps: SyncDeps,
    tasks: TaskGroup,
    folders: Arc<Mutex<BTreeMap<PathBuf, RunningFolder>>>,
    /// Held while a folder moves between the running and the stopped folders, so that a lookup cannot miss its options.
    changing: Arc<tokio::sync::Mutex<()>>,
}

impl SyncService {
    /// Starts the service, and resumes the folders that were synced before the restart.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub async fn start(deps: SyncDeps, tasks: TaskGroup) -> Result<Self, StoreError> {
        if let Err(error) = long_patterns::remove_unused(&deps.store).await {
            tracing::debug!(%error, "cannot delete unused lists of patterns");
        }
        let records: BTreeMap<_, _> =
            SyncRecord::load_all(&deps.store)?.into_iter().map(|of| (of.path(), of)).collect();
        let service = Self { deps, tasks, folders: Arc::default(), changing: Arc::default() };
        service.tasks.task(known::watch_renames(service.deps.clone()).boxed());
        let folders = Arc::downgrade(&service.folders);
        service.deps.fs.names().find_synced_with(move || {
            let source = |folder: &RunningFolder| {
                let WorkerView { record, takes_all_names, inventory_access, .. } = &*folder.view.borrow();
                let may_differ = record.is_two_way() && !takes_all_names;
                SyncedSource {
                    name: record.name.clone(),
                    path: record.path(),
                    exclude: record.options.exclude.clone(),
                    is_encrypted: record.options.encrypt,
                    stand_ins: if may_differ { Some(inventory_access.clone()) } else { None },
                }
            };
            folders.upgrade().map(|folders| lock(&folders).values().map(source).collect()).unwrap_or_default()
        });
        lock(&service.folders).extend(records.into_iter().map(|(path, record)| (path, service.spawn(record))));
        Ok(service)
    }

    /// Returns the batch limit that applies to all two-way folders.
    pub fn batch_limit(&self) -> &BatchLimit {
        &self.deps.batch_limit
    }

    fn spawn(&self, record: SyncRecord) -> RunningFolder {
        let (requests, receiver) = mpsc::channel(MAX_REQUESTS);
        let receiver = RequestQueue::new(receiver);
        let (shown, view) = watch::channel(WorkerView::new(record.clone()));
        let deps = self.deps.clone();
        let work = if record.is_two_way() {
            let name = deps.fs.writer().two_way(&record.name);
            FolderWorker::keep_running(deps, shown, receiver, move || TwoWayRounds::new(name.clone())).boxed()
        } else {
            FolderWorker::keep_running(deps, shown, receiver, OneWayRounds::default).boxed()
        };
        let verifier = FolderVerifier::new(self.deps.clone(), view.clone(), requests.clone());
        let task = self.tasks.task(futures::future::join(work, verifier.clone().run_periodically().boxed()).map(drop));
        RunningFolder { requests, view, verifier, task, last_given: Vec::new() }
    }

    /// Returns the path under which the folder at `path` is listed, or would be listed. The result can differ from
    /// `path`, because symbolic links may lead to the same directory.
    async fn listed_path(&self, path: &Path) -> PathBuf {
        let given = match path.parent().zip(path.file_name()) {
            Some((above, name)) => canonical(above).await.join(name),
            None => canonical(path).await,
        };
        let listed: Vec<_> = lock(&self.folders).keys().cloned().collect();
        if let Some(exact) = listed.iter().find(|listed| *listed == path || **listed == given) {
            return exact.clone();
        }
        let target = canonical(path).await;
        for listed in listed {
            if canonical(&listed).await == target {
                return listed;
            }
        }
        given
    }

    /// Returns the path of the folder that is synced under `name`, ignoring Unicode normalisation.
    pub fn path_of(&self, name: &str) -> Option<PathBuf> {
        let has_name = |folder: &RunningFolder| composed(&folder.view.borrow().record.name) == composed(name);
        lock(&self.folders).iter().find(|(_, folder)| has_name(folder)).map(|(path, _)| path.clone())
    }

    /// Returns whether to tell the user that a folder is saved without modes and times, which was the default in
    /// release 0.1. Returns `true` only once per folder.
    #[boxed]
    pub async fn tell_of_preserve(&self, path: &Path) -> bool {
        let Some(record) = lock(&self.folders).get(path).map(|folder| folder.view.borrow().record.clone()) else {
            return false;
        };
        record.tell_of_preserve(&self.deps.store).await.unwrap_or(false)
    }

    /// Returns the name under which the folder at `path` is synced.
    #[boxed]
    pub async fn name_of(&self, path: &Path) -> Option<String> {
        let path = self.listed_path(path).await;
        lock(&self.folders).get(&path).map(|folder| folder.view.borrow().record.name.clone())
    }

    /// Returns the name under which the folder at `path` was last synced both ways, by any daemon.
    #[boxed]
    pub async fn recorded_name(&self, path: &Path) -> Option<String> {
        let path = path.to_owned();
        tokio::task::spawn_blocking(move || two_way::recorded_name(&path)).await.ok()?
    }

    /// Returns whether the folder at `path` was last synced both ways in another network.
    #[boxed]
    pub async fn is_of_other_network(&self, path: &Path) -> bool {
        let path = path.to_owned();
        let mark = tokio::task::spawn_blocking(move || two_way::folder::settings::network_of(&path)).await;
        mark.ok().flatten().is_some_and(|mark| mark != network_mark::mark_of(&self.deps))
    }

    /// Starts syncing a folder under `name`, or updates it if it is already synced, and returns after a full scan. The
    /// work continues if the caller is cancelled.
    ///
    /// # Errors
    /// Fails if the path is not a directory, this machine may not write to the name, or the scan fails. A new folder
    /// that has not been saved is then not synced.
    #[boxed]
    pub async fn keep(
        &self,
        (path, name): (&Path, String),
        command: SyncCommand,
        progress: watch::Sender<JobProgress>,
    ) -> Result<(SyncedFolder, RoundReport)> {
        let path = self.listed_path(path).await;
        let service = self.clone();
        let shown = path.to_string_lossy().into_owned();
        PatternList::check(&command.options.exclude).map_err(|why| AddError::BadPattern { shown, why })?;
        let asking = self.tasks.task(async move {
            let given = command.options.clone();
            let outcome = service.run_command(&path, name, command, progress).await;
            // `stop` remembers the folder's options itself.
            if outcome.as_ref().is_err_and(|why| !matches!(why, FolderSyncError::Stopped))
                && let Err(error) = service.keep_refused(&path, given).await
            {
                tracing::warn!(%error, "cannot save the patterns of a folder that was refused");
            }
            outcome
        });
        asking.await.ok().flatten().ok_or(FolderSyncError::Stopped)?
    }

    async fn run_command(
        &self,
        path: &Path,
        name: String,
        mut command: SyncCommand,
        progress: watch::Sender<JobProgress>,
    ) -> Result<(SyncedFolder, RoundReport)> {
        self.check_command(path, &name, &command).await?;
        let was_listed = lock(&self.folders).contains_key(path);
        let (requests, view, one_way) = self.enlist(path, name, &command).await?;
        let is_new = !was_listed || one_way.is_some();
        let ended = self.give_patterns(path, &mut command)?;
        let given = command.options.exclude.clone();
        let held_patterns = command.options.omitted.clone();
        let mut outcome = if command.earlier_patterns == EarlierPatterns::Ask && !ended.is_empty() {
            if !is_new {
                requests.send(holding_back(command)).await.map_err(|_| FolderSyncError::Stopped)?;
            }
            Err(FolderSyncError::EndsPatterns(ended))
        } else {
            let (reply, outcome) = oneshot::channel();
            let request = RoundRequest { command, progress, reply, notes: Vec::new() };
            requests.send(request).await.map_err(|_| FolderSyncError::Stopped)?;
            outcome.await.map_err(|_| FolderSyncError::Stopped)?
        };
        if outcome.is_err() && is_new && !view.borrow().record.has_begun() {
            if let Ok(view) = self.end_worker(path).await {
                view.record.remove(&self.deps.store).await?;
            }
            if let Some(record) = one_way {
                self.resume_one_way(record, &given).await?;
            }
        }
        if is_new && let Ok(report) = &mut outcome {
            let record = view.borrow().record.clone();
            report.notes.insert(0, record.options.describe(record.is_two_way(), self.deps.copies_of(&record)));
        }
        let report = RoundReport { held_patterns, ..outcome? };
        let verifier = self.verifier(path).map_err(|_| FolderSyncError::Stopped)?;
        Ok((verifier.scanned_folder().await, report))
    }

    /// Scans a synced folder, and saves its changes unless it is paused. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the folder is not synced. A failed scan shows in the folder's condition.
    #[boxed]
    pub async fn scan(&self, path: &Path) -> Result<SyncedFolder> {
        let verifier = self.verifier(&self.listed_path(path).await)?;
        verifier.scan().await?;
        Ok(verifier.scanned_folder().await)
    }

    /// Has each two-way folder write a new inventory, because the free pages of the old one have the names of deleted
    /// files. A folder that cannot be scanned now does so in its next round.
    #[boxed]
    pub async fn rewrite_inventories(&self) {
        for folder in
            self.list().into_iter().filter(|folder| self.deps.fs.writer().two_way_versions(&folder.name).is_some())
        {
            lock(&self.deps.stale_inventories).insert(folder.path.clone());
            let _stopped_meanwhile = self.scan(&folder.path).await;
        }
    }

    /// Returns whether the folder at `path`, which is not being scanned, may have unsaved changes. Cancel-safe.
    #[boxed]
    pub async fn may_have_changed(&self, path: &Path) -> bool {
        match self.verifier(path) {
            Ok(verifier) => verifier.may_have_changed().await,
            Err(_) => true,
        }
    }

    fn verifier(&self, path: &Path) -> Result<FolderVerifier> {
        let verifier = lock(&self.folders).get(path).map(|folder| folder.verifier.clone());
        verifier.ok_or_else(|| FolderSyncError::Unknown(path.to_owned()))
    }

    /// Reads a whole folder, and compares it with its current version. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the folder is not synced, or if it or that version cannot be listed.
    #[boxed]
    pub async fn verify(
        &self,
        path: &Path,
        progress: watch::Sender<JobProgress>,
    ) -> Result<(SyncedFolder, FolderComparison)> {
        let verifier = self.verifier(&self.listed_path(path).await)?;
        let comparison = verifier.verify_all(progress).await?;
        Ok((verifier.folder(), comparison))
    }

    /// Restarts a one-way folder whose conversion to two-way sync has failed. The patterns `given` with the failed
    /// command are excluded too.
    async fn resume_one_way(&self, mut record: SyncRecord, given: &[String]) -> Result<(), StoreError> {
        record.options.exclude = record.options.patterns_narrowed_by(given);
        let saved = if record.is_saved() { record.save(&self.deps.store).await } else { Ok(()) };
        lock(&self.folders).insert(record.path(), self.spawn(record));
        saved
    }

    /// Remembers the exclude patterns and the encryption option of a folder's first command after it has failed,
    /// because the user might omit them on the next attempt.
    async fn keep_refused(&self, path: &Path, given: SyncOptions) -> Result<()> {
        let _changing = self.changing.lock().await;
        if given.exclude.iter().all(String::is_empty) && !given.encrypt || lock(&self.folders).contains_key(path) {
            return Ok(());
        }
        let mut record = self.begin_record(path, String::new(), &given, None).await?;
        record.options.narrow(&given);
        known::remember(&self.deps, &record).await
    }

    fn records(&self) -> Vec<SyncRecord> {
        lock(&self.folders).values().map(RunningFolder::record).collect()
    }

    /// Creates the record of a folder that is not synced yet, with the options that the folder had earlier. `carried`
    /// are the options that a two-way folder has stored on its own disk.
    async fn begin_record(
        &self,
        path: &Path,
        name: String,
        given: &SyncOptions,
        carried: Option<SyncOptions>,
    ) -> Result<SyncRecord> {
        let mut record = SyncRecord::new(path, name, identity_at(path.to_owned()).await, &self.deps.store)?;
        record.options = given.clone();
        let mut recalled = known::recall(&self.deps, &self.records(), &record).await?;
        recalled.matches.extend(carried);
        recalled.matches.extend(self.deps.options_of_versions(&record.name).await?);
        record.options = SyncOptions::combine(&recalled.matches, path);
        // A pending decrease is dropped, because the user may have raised the number since the stop.
        let is_increase = record.options.replicas > self.deps.copies_of(&record);
        record.has_new_copy_count = recalled.has_new_copy_count && is_increase;
        known::hand_over(&self.deps, &record, recalled.held).await?;
        Ok(record)
    }

    /// Checks that a command is valid for the folder's sync direction, and that the folder is not nested with another
    /// synced folder if either is two-way.
    async fn check_command(&self, path: &Path, name: &str, command: &SyncCommand) -> Result<()> {
        let (own, others): (Vec<_>, Vec<_>) = self.records().into_iter().partition(|record| record.path() == path);
        let is_two_way = command.two_way || own.iter().any(|own| own.is_two_way());
        if own.is_empty() && (command.paused.is_some() || command.decision == SyncDecision::Undo) {
            return Err(FolderSyncError::Unknown(path.to_owned()));
        }
        if !is_two_way && (command.decision == SyncDecision::Undo || !command.options.only.is_empty()) {
            return Err(FolderSyncError::OneWay(path.to_owned()));
        }
        if is_two_way && (command.decision == SyncDecision::Replace || command.options.no_preserve) {
            return Err(FolderSyncError::NotOneWay(name.to_owned()));
        }
        let was_two_way = match own.first() {
            Some(own) => own.is_two_way(),
            // A record from an earlier two-way sync under another name does not describe the stored files.
            None => self.recorded_name(path).await.is_some_and(|recorded| composed(&recorded) == composed(name)),
        };
        if command.two_way && !was_two_way {
            if let Ok(verifier) = self.verifier(path) {
                verifier.reported.check_unwritten(&watch::Sender::default()).await;
            }
            verify::check_resolved(&self.deps.store, name, path).await?;
        }
        let target = canonical(path).await;
        let owned = path.to_owned();
        if tokio::task::spawn_blocking(move || p2p_node_platform::is_in_store_mount(&owned)).await.unwrap_or(false) {
            return Err(FolderSyncError::InMount(path.to_owned()));
        }
        if let Some(data_dir) = self.deps.ingest.data_dir().filter(|_| is_two_way)
            && target.starts_with(canonical(data_dir).await)
        {
            return Err(AddError::InsideDataDir(path.to_string_lossy().into_owned()).into());
        }
        // A running folder has already passed the nesting check. It must keep running even while a disk whose mount
        // point separates the two folders is unmounted.
        if own.iter().any(|own| own.is_two_way() == is_two_way) {
            return Ok(());
        }
        for other in others.iter().filter(|other| is_two_way || other.is_two_way()) {
            let place = canonical(&other.path()).await;
            if reaches(&place, other.is_two_way(), &target).await || reaches(&target, is_two_way, &place).await {
                return Err(FolderSyncError::Nested { path: path.to_owned(), other: place });
            }
        }
        Ok(())
    }

    /// Returns the channels of a folder's worker, starting the worker if necessary. A one-way folder that is being
    /// converted to two-way gets a new worker, and its old record is returned as well.
    async fn enlist(
        &self,
        path: &Path,
        name: String,
        command: &SyncCommand,
    ) -> Result<(mpsc::Sender<RoundRequest>, watch::Receiver<WorkerView>, Option<SyncRecord>)> {
        let is_running = |folder: &&RunningFolder| {
            let record = &folder.view.borrow().record;
            record.name == name && (record.is_two_way() || !command.two_way)
        };
        // Return before taking the `changing` lock, so that a pause does not wait for another folder to start.
        if let Some(folder) = lock(&self.folders).get(path).filter(is_running) {
            return Ok((folder.requests.clone(), folder.view.clone(), None));
        }
        let carried = two_way::folder::settings::options_of(path, command.two_way).await?;
        let _changing = self.changing.lock().await;
        let records = self.records();
        if let Some(other) = records.iter().find(|other| (other.path() == path) != (other.name == name)) {
            return Err(FolderSyncError::Taken { path: other.path(), name: other.name.clone() });
        }
        let new = match records.iter().any(|own| own.path() == path) {
            true => None,
            false if records.len() >= MAX_FOLDERS => return Err(FolderSyncError::TooMany),
            false => Some(self.begin_record(path, name, &command.options, carried.clone()).await?),
        };
        let (requests, view, replaced) = {
            let mut folders = lock(&self.folders);
            let mut record =
                new.or_else(|| folders.get(path).map(RunningFolder::record)).ok_or(FolderSyncError::Stopped)?;
            let mut replaced = None;
            if command.two_way && !record.is_two_way() {
                replaced = folders.remove(path);
                record = record.into_two_way();
                record.options =
                    SyncOptions::combine(&Vec::from_iter(carried.into_iter().chain([record.options.clone()])), path);
            }
            let folder = folders.entry(path.to_owned()).or_insert_with(|| self.spawn(record));
            (folder.requests.clone(), folder.view.clone(), replaced)
        };
        let one_way = OptionFuture::from(replaced.map(RunningFolder::end)).await;
        Ok((requests, view, one_way.map(|view| view.record)))
    }

    /// Stops syncing a folder, and returns its last status. Its versions are kept, and any machine may edit the name
    /// again.
    ///
    /// # Errors
    /// Fails if the folder is not synced, or if the store fails.
    pub async fn stop(&self, path: &Path) -> Result<SyncedFolder> {
        let path = self.listed_path(path).await;
        let changing = self.changing.lock().await;
        let mut view = self.end_worker(&path).await?;
        self.deps.follow_stored_options(&mut view.record);
        known::remember(&self.deps, &view.record).await?;
        view.record.remove(&self.deps.store).await?;
        drop(changing);
        let folder = view.describe(&self.deps.fs);
        self.deps.fs.writer().release_synced(&folder.name).await?;
        Ok(folder)
    }

    async fn end_worker(&self, path: &Path) -> Result<WorkerView> {
        let folder = lock(&self.folders).remove(path).ok_or_else(|| FolderSyncError::Unknown(path.to_owned()))?;
        Ok(folder.end().await)
    }

    /// Returns all synced folders, sorted by path.
    pub fn list(&self) -> Vec<SyncedFolder> {
        let views: Vec<_> = lock(&self.folders).values().map(|folder| folder.view.borrow().clone()).collect();
        views.iter().map(|view| view.describe(&self.deps.fs)).collect()
    }

    /// Returns a number that changes when the status of a folder changes. It is far cheaper to compute than `list`.
    pub fn revision(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for folder in lock(&self.folders).values() {
            let view = folder.view.borrow();
            view.is_stalled().hash(&mut hasher);
            let WorkerView { record, condition, skipped, .. } = &*view;
            (record.version, record.is_paused(), std::mem::discriminant(condition), skipped.len()).hash(&mut hasher);
            lock(&view.differences).len().hash(&mut hasher);
        }
        hasher.finish()
    }
}

/// Returns the names of the synced folders whose directories exist on disk. The node does not need to be running.
///
/// # Errors
/// Fails if the store cannot be read.
#[boxed]
pub async fn names_on_disk(store: &Store) -> Result<Vec<NameOnDisk>, StoreError> {
    let mut names = Vec::new();
    for record in SyncRecord::load_all(store)? {
        if check_folder(&record.path()).await.is_ok() {
            let is_partial =
                record.is_paused() || !record.options.only.is_empty() || !record.options.exclude.is_empty();
            names.push(NameOnDisk { name: record.setup.name, is_partial });
        }
    }
    Ok(names)
}

async fn unblock<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let (reply, done) = oneshot::channel();
    // Boxed, so that the runtime's task code is compiled once.
    let job: Box<dyn FnOnce() + Send> = Box::new(move || drop(reply.send(work())));
    tokio::task::spawn_blocking(job).await?;
    done.await.map_err(io::Error::other)?
}

/// Returns a 128-bit hash in hex, for use as a file name. It is this long because two keys must never share a file.
fn short_hex(key: &[u8]) -> String {
    blake3::hash(key).to_hex()[..32].to_owned()
}

/// Resolves symbolic links in the part of the path that exists, so that a folder can be identified even while its disk
/// is not mounted.
async fn canonical(path: &Path) -> PathBuf {
    for above in path.ancestors() {
        let owned = above.to_owned();
        if let (Ok(found), Ok(rest)) = (unblock(move || canonicalize(owned)).await, path.strip_prefix(above)) {
            return found.components().chain(rest.components()).collect();
        }
    }
    path.to_owned()
}

/// Returns whether a scan of the folder at `top` reaches `path`. The scan of a two-way folder stops at mount points.
async fn reaches(top: &Path, is_two_way: bool, path: &Path) -> bool {
    if !path.starts_with(top) {
        return false;
    }
    let between: Vec<_> = path.ancestors().take_while(|above| *above != top).map(Path::to_owned).collect();
    let is_mount_point = |place: &PathBuf| Dir::open(place).and_then(|found| found.is_mount_point()).unwrap_or(false);
    !is_two_way || !tokio::task::spawn_blocking(move || between.iter().any(is_mount_point)).await.unwrap_or(false)
}

/// Fails unless `path` is a directory.
async fn check_folder(path: &Path) -> Result<()> {
    match tokio::fs::metadata(path).await {
        Ok(found) if found.is_dir() => Ok(()),
        Ok(_) => Err(FolderSyncError::NotFolder(path.to_owned())),
        Err(why) => Err(FolderSyncError::Unreadable { path: path.to_owned(), why: reason(&why) }),
    }
}

async fn identity_at(path: PathBuf) -> Option<u64> {
    let looking = tokio::task::spawn_blocking(move || p2p_node_content::scanner::lasting_identity(&path));
    looking.await.ok().flatten()
}
