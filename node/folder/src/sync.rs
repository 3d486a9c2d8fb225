//! Keeps local folders in the store: one way, versioned, watched, and also after a restart.
//!
//! Each folder has a [`worker`]. Its [`changes`] come from the system's watches, and a periodic scan finds what those
//! miss. A [`round`] walks the changed directories under a [`guide`], takes everything else from the previous version,
//! and publishes the result as a transaction, with the deletions that its [`plan`] allows.
//! [`standing`] relates the folder to the versions of its name.

mod changes;
mod guide;
mod plan;
mod record;
mod round;
mod standing;
mod worker;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use p2p_node_cluster::{copies::locate::LocateService, names::catalogue::Catalogue};
use p2p_node_content::ingest::{AddError, IngestService};
use p2p_node_fs::{Fs, FsError, SyncedSource};
use p2p_node_store::{Store, StoreError};
use p2p_node_util::{
    boxed,
    io_reason::{SkippedEntry, reason},
    lock,
    plain_text::composed,
    progress::JobProgress,
    worker::TaskGroup,
};
use p2p_protocol::catalogue::Publication;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
};

pub use self::{record::SyncOptions, worker::RoundReport};
use self::{
    record::SyncRecord,
    standing::{FolderStanding, NameDispute},
    worker::{RoundRequest, SyncWorker, WorkerView},
};

/// Synced folders per machine. Each has a watcher, and Linux allows a user 128 by default.
const MAX_FOLDERS: usize = 64;
/// Commands that may wait for one folder. Further ones wait for a place.
const MAX_REQUESTS: usize = 8;

type Result<T, E = FolderSyncError> = std::result::Result<T, E>;

/// Why a folder is not kept, or was not saved.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages document the variants.
pub enum FolderSyncError {
    #[error("cannot read {}: {why}", path.display())]
    Unreadable { path: PathBuf, why: String },
    #[error("{} is not a folder", .0.display())]
    NotFolder(PathBuf),
    #[error("{} is not synced", .0.display())]
    Unknown(PathBuf),
    #[error("{} is synced as {name} already", path.display())]
    Taken { path: PathBuf, name: String },
    #[error("one machine syncs at most {MAX_FOLDERS} folders")]
    TooMany,
    #[error(
        "{0} is stored anew, with a new key or after a loss, and files that are missing or unreadable now cannot be carried over"
    )]
    NewKey(String),
    #[error("syncing was stopped")]
    Stopped,
    #[error(transparent)]
    Tree(#[from] FsError),
}

impl From<AddError> for FolderSyncError {
    fn from(why: AddError) -> Self {
        Self::Tree(why.into())
    }
}

impl From<StoreError> for FolderSyncError {
    fn from(why: StoreError) -> Self {
        Self::Tree(why.into())
    }
}

/// How a folder relates to the store.
#[derive(Clone, Debug)]
pub enum FolderCondition {
    /// It is being compared for the first time in this run, or has changes that are about to be saved.
    Saving,
    /// The store has what it had at the last look.
    InStep,
    /// So many files vanished that they stay in the store until the user confirms.
    DeletionsWait(u64),
    /// It is saved, but its name gives this version, which did not come from it.
    Apart(Box<Publication>),
    /// Its name was removed, and nothing is saved.
    Removed,
    /// The last attempt to save it failed.
    Failed(FolderSyncError),
}

/// A synced folder at one moment.
#[derive(Clone, Debug)]
pub struct SyncedFolder {
    /// The absolute path. Its last part may be a symbolic link, which each scan follows.
    pub path: PathBuf,
    /// The name in the store.
    pub name: String,
    /// How it relates to the store.
    pub condition: FolderCondition,
    /// Since when, in Unix milliseconds.
    pub since_milliseconds: u64,
    /// The version that has its content.
    pub version: Option<u64>,
    /// What could not be read.
    pub skipped: Arc<[SkippedEntry]>,
    /// Why changes are found only by scanning, if they are.
    pub unwatched: Option<String>,
}

/// What the user decides with a command.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum SyncDecision {
    /// Nothing.
    #[default]
    Scan,
    /// The answer to the folder's open question is yes.
    Confirm,
    /// The folder replaces whatever has its name.
    Replace,
}

/// What a command asks of a folder.
#[derive(Clone, Default, Debug)]
pub struct SyncCommand {
    /// The options that are set replace the earlier ones.
    pub options: SyncOptions,
    /// What the user decides.
    pub decision: SyncDecision,
    /// Whether an empty folder may become the current version of a name with content.
    pub allow_empty: bool,
}

/// What the sync service is built on. It changes names only through `fs`.
#[derive(Clone, Debug)]
#[allow(missing_docs)] // The types document the fields.
pub struct SyncDeps {
    pub fs: Fs,
    pub ingest: IngestService,
    pub catalogue: Catalogue,
    pub locate: LocateService,
    pub store: Store,
}

#[derive(Debug)]
struct RunningFolder {
    requests: mpsc::Sender<RoundRequest>,
    view: watch::Receiver<WorkerView>,
    task: JoinHandle<Option<()>>,
}

/// Keeps folders in the store. Cheap to clone.
#[derive(Clone, Debug)]
pub struct SyncService {
    deps: SyncDeps,
    tasks: TaskGroup,
    folders: Arc<Mutex<BTreeMap<PathBuf, RunningFolder>>>,
}

impl SyncService {
    /// Resumes the folders of earlier runs.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn start(deps: SyncDeps, tasks: TaskGroup) -> Result<Self, StoreError> {
        let records = SyncRecord::load_all(&deps.store)?;
        let service = Self { deps, tasks, folders: Arc::default() };
        let folders = Arc::downgrade(&service.folders);
        service.deps.fs.find_synced_with(move || {
            let source = |folder: &RunningFolder| {
                let record = &folder.view.borrow().record;
                SyncedSource { name: record.name.clone(), path: record.path(), exclude: record.options.exclude.clone() }
            };
            folders.upgrade().map(|folders| lock(&folders).values().map(source).collect()).unwrap_or_default()
        });
        lock(&service.folders).extend(records.into_iter().map(|record| (record.path(), service.spawn(record))));
        Ok(service)
    }

    fn spawn(&self, record: SyncRecord) -> RunningFolder {
        let (requests, receiver) = mpsc::channel(MAX_REQUESTS);
        let (worker, view) = SyncWorker::new(self.deps.clone(), record);
        RunningFolder { requests, view, task: self.tasks.task(worker.run(receiver)) }
    }

    /// Returns the path under which the folder at `path` is listed, or would be. Another path may lead to it.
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

    /// Returns the path of the folder that is synced under `name`, in any Unicode form.
    pub fn path_of(&self, name: &str) -> Option<PathBuf> {
        let has_name = |folder: &RunningFolder| composed(&folder.view.borrow().record.name) == composed(name);
        lock(&self.folders).iter().find(|(_, folder)| has_name(folder)).map(|(path, _)| path.clone())
    }

    /// Returns `true` once for a folder that is saved without modes and times, as version 0.1 did by default.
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

    /// Keeps a folder under `name` from now on, and returns after a whole scan.
    /// The work goes on if the caller is cancelled.
    ///
    /// # Errors
    /// Fails if the path is no folder, the name is not this machine's to write, or the scan fails. A folder that was
    /// never saved is then not kept.
    #[boxed]
    pub async fn keep(
        &self,
        (path, name): (&Path, String),
        command: SyncCommand,
        progress: watch::Sender<JobProgress>,
    ) -> Result<(SyncedFolder, RoundReport)> {
        let path = self.listed_path(path).await;
        let (requests, view) = {
            let mut folders = lock(&self.folders);
            for (other, folder) in folders.iter() {
                let taken = folder.view.borrow().record.name.clone();
                if (*other == path) != (taken == name) {
                    return Err(FolderSyncError::Taken { path: other.clone(), name: taken });
                }
            }
            if folders.len() >= MAX_FOLDERS && !folders.contains_key(&path) {
                return Err(FolderSyncError::TooMany);
            }
            let record = SyncRecord::new(&path, name, &self.deps.store)?;
            let folder = folders.entry(path.clone()).or_insert_with(|| self.spawn(record));
            (folder.requests.clone(), folder.view.clone())
        };
        let service = self.clone();
        let asking = self.tasks.task(async move {
            let (reply, outcome) = oneshot::channel();
            requests.send(RoundRequest { command, progress, reply }).await.ok()?;
            let outcome = outcome.await.ok()?;
            if outcome.is_err() && view.borrow().record.base.is_none() {
                let _unknown = service.forget(&path).await;
            }
            let folder = service.describe(&view.borrow().clone());
            Some(outcome.map(|report| (folder, report)))
        });
        asking.await.ok().flatten().flatten().ok_or(FolderSyncError::Stopped)?
    }

    /// Stops keeping a folder. Its versions stay, and every machine may edit the name again. Returns its last state.
    ///
    /// # Errors
    /// Fails if the folder is not synced, or if the store does.
    pub async fn stop(&self, path: &Path) -> Result<SyncedFolder> {
        let folder = self.forget(&self.listed_path(path).await).await?;
        self.deps.fs.release_synced(&folder.name).await?;
        Ok(folder)
    }

    async fn forget(&self, path: &Path) -> Result<SyncedFolder> {
        let folder = lock(&self.folders).remove(path).ok_or_else(|| FolderSyncError::Unknown(path.to_owned()))?;
        // The worker must not write its record again.
        folder.task.abort();
        let _aborted = folder.task.await;
        let view = folder.view.borrow().clone();
        view.record.remove(&self.deps.store).await?;
        Ok(self.describe(&view))
    }

    /// Returns all synced folders, sorted by path.
    pub fn list(&self) -> Vec<SyncedFolder> {
        let views: Vec<_> = lock(&self.folders).values().map(|folder| folder.view.borrow().clone()).collect();
        views.iter().map(|view| self.describe(view)).collect()
    }

    /// Adds what the catalogue says now to what the worker found last.
    fn describe(&self, view: &WorkerView) -> SyncedFolder {
        let WorkerView { record, condition, skipped, unwatched, .. } = view.clone();
        let standing = FolderStanding::of(&self.deps.fs, &record, None);
        let (condition, since_milliseconds) = match (standing.dispute, condition) {
            (Some(NameDispute::Removed(time)), _) => (FolderCondition::Removed, time),
            (Some(NameDispute::Apart(current)), FolderCondition::InStep) => {
                let time = current.time_milliseconds;
                (FolderCondition::Apart(current), time)
            }
            (_, condition) => (condition, view.since_milliseconds),
        };
        let (path, version) = (record.path(), record.version);
        SyncedFolder { path, name: record.name, condition, since_milliseconds, version, skipped, unwatched }
    }
}

/// Resolves symbolic links as far as the path exists, so that a folder can be named while its disk is away.
async fn canonical(path: &Path) -> PathBuf {
    for above in path.ancestors() {
        if let (Ok(found), Ok(rest)) = (tokio::fs::canonicalize(above).await, path.strip_prefix(above)) {
            return found.components().chain(rest.components()).collect();
        }
    }
    path.to_owned()
}

/// Fails unless `path` is a directory.
async fn check_folder(path: &Path) -> Result<()> {
    match tokio::fs::metadata(path).await {
        Ok(found) if found.is_dir() => Ok(()),
        Ok(_) => Err(FolderSyncError::NotFolder(path.to_owned())),
        Err(why) => Err(FolderSyncError::Unreadable { path: path.to_owned(), why: reason(&why) }),
    }
}
