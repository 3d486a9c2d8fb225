//! `backup restore`: turns the newest snapshot of each path into a version, without a copy on disk in between.

mod journal;
mod tree;

use std::{fmt, sync::Arc};

use p2p_node_fs::{Author, Durability, FsError, KeyChoice, TreeRequest};
use p2p_node_util::{plain_text::composed, progress::JobProgress};
use p2p_protocol::{
    Cid,
    catalogue::{ContentKind, Publication},
    chunker::ChunkerKind,
};
use rustic_core::{Id, TreeId, repofile::Node};
use tempfile::TempDir;
use tokio::sync::watch::Sender;
use zeroize::Zeroizing;

use self::{journal::RestoreJournal, tree::SnapshotReader};
use crate::{
    BackupDeps, BackupError, BackupTarget, Result,
    bridge::RuntimeBridge,
    node::name_of,
    record::record_error,
    session::{IndexedRepository, RepositorySession},
    snapshot::{SnapshotList, VersionSnapshot},
    storage::RepositoryPart,
};

/// What to restore.
#[derive(Clone)]
pub struct BackupRestoreOptions {
    /// Where the repository is.
    pub target: BackupTarget,
    /// Its password.
    pub password: Zeroizing<String>,
    /// The latest time of a snapshot, in Unix seconds.
    pub at: Option<i64>,
    /// The names, or none for everything.
    pub only: Vec<String>,
}

impl fmt::Debug for BackupRestoreOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupRestoreOptions").field("only", &self.only).finish_non_exhaustive()
    }
}

/// What became of one name, or of content without one.
#[derive(Clone, Debug)]
pub struct RestoredName {
    /// The name, or else the label.
    pub name: String,
    /// The time of its snapshot, in Unix seconds.
    pub time: i64,
    /// An error concerns this name alone.
    pub outcome: Result<NameRestoral>,
}

/// A name that the network has now.
#[derive(Clone, Debug)]
pub struct NameRestoral {
    /// Its root.
    pub root: Cid,
    /// Its content bytes.
    pub size: u64,
    /// False if an earlier call had restored it.
    pub is_new: bool,
    /// Whether it has all that its version had.
    pub is_complete: bool,
    /// The first paths that are missing, or come from an earlier snapshot.
    pub lacking: Vec<String>,
}

struct BackupRestore<'a> {
    deps: &'a BackupDeps,
    session: RepositorySession,
    repository: IndexedRepository,
    progress: &'a Sender<JobProgress>,
}

pub(crate) fn restore(
    deps: &BackupDeps,
    bridge: &RuntimeBridge,
    options: &BackupRestoreOptions,
    progress: &Sender<JobProgress>,
) -> Result<Vec<RestoredName>> {
    // No backup can have this name, so its lock is taken for no other's.
    let connection = deps.connect(&options.target, "", bridge.clone())?;
    let key = connection.unlock(&options.password)?;
    let cache = std::fs::create_dir_all(&deps.scratch).and_then(|()| TempDir::new_in(&deps.scratch));
    let cache = cache.map_err(|why| record_error(&deps.scratch, &why))?;
    let session = connection.open(&key, Some(cache.path().to_owned()))?;
    let _lock = session.lock_if_writable()?;
    let snapshots = SnapshotList::read(&session)?;
    let unreadable = |id: &Id| {
        let why = "this snapshot cannot be read, so one name may be missing or older".to_owned();
        let name = RepositoryPart::Snapshots.file(*id).to_string();
        RestoredName { name, time: 0, outcome: Err(session.unreadable_snapshot(*id, why)) }
    };
    let mut restored = Vec::from_iter(snapshots.unreadable.iter().map(unreadable));
    let count = restored.len();
    let chosen = choose(&snapshots, options).map_err(|why| match snapshots.unreadable.first() {
        None => why,
        Some(id) => session.unreadable_snapshot(*id, format!("{count} of its snapshots cannot be read. {why}")),
    })?;
    let total_bytes = Some(chosen.iter().filter_map(|(_, all)| all.last()).map(|snapshot| snapshot.size).sum());
    progress.send_replace(JobProgress { total_bytes, ..JobProgress::default() });
    let restore = BackupRestore { deps, repository: session.salvaged_index()?, session, progress };
    for (path, all) in chosen {
        let Some(snapshot) = all.last() else { continue };
        let name = shown(path).to_owned();
        progress.send_modify(|progress| progress.current = Some(name.clone()));
        let last_complete = all.iter().rfind(|earlier| earlier.tags.is_complete);
        let outcome = restore.store(path, snapshot, last_complete.copied());
        restore.session.backend.check()?;
        restored.push(RestoredName { name, time: snapshot.time, outcome });
    }
    Ok(restored)
}

/// Returns the name, or else the label.
fn shown(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// Returns the wanted paths, each with its snapshots up to the date. Fails if a name has none.
fn choose<'a>(
    snapshots: &'a SnapshotList,
    BackupRestoreOptions { at, only, .. }: &BackupRestoreOptions,
) -> Result<Vec<(&'a str, Vec<&'a VersionSnapshot>)>> {
    let only = Vec::from_iter(only.iter().map(|name| composed(name)));
    let mut chosen = Vec::new();
    for (path, all) in
        snapshots.by_path.iter().filter(|(path, _)| only.is_empty() || only.contains(&composed(shown(path))))
    {
        let early = Vec::from_iter(all.iter().filter(|snapshot| at.is_none_or(|at| snapshot.time <= at)));
        if !early.is_empty() {
            chosen.push((path.as_str(), early));
        }
    }
    let date = if at.is_some() { " up to that date" } else { "" };
    match only.iter().find(|name| chosen.iter().all(|(path, _)| composed(shown(path)) != **name)) {
        Some(name) => Err(BackupError::NoSnapshot(format!(" of {name}{date}"))),
        None if chosen.is_empty() => Err(BackupError::NoSnapshot(date.to_owned())),
        None => Ok(chosen),
    }
}

impl BackupRestore<'_> {
    /// Publishes a snapshot. What it lacks comes from the `last_complete` one.
    fn store(
        &self,
        path: &str,
        snapshot: &VersionSnapshot,
        last_complete: Option<&VersionSnapshot>,
    ) -> Result<NameRestoral> {
        let Self { deps, session, .. } = self;
        let bridge = &session.connection.bridge;
        let traits = &snapshot.tags.traits;
        let (name, label) = match path.split_once('/') {
            Some((_, label)) => (None, label.to_owned()),
            None => (Some(path.to_owned()), traits.label.clone().unwrap_or_else(|| path.to_owned())),
        };
        let mut journal = RestoreJournal::open(&deps.data_dir, snapshot.id)?;
        let request = TreeRequest {
            name,
            replicas: Some(traits.copies.max(1)),
            key: if traits.is_encrypted { KeyChoice::Random } else { KeyChoice::Inherited },
            preserve: Some(!snapshot.tags.is_plain),
            ..TreeRequest::default()
        };
        let fs = deps.fs.clone();
        let wanted = request.name.clone();
        if let Some(existing) = bridge.run(async move { fs.current_named(&wanted?).await })? {
            if !journal.has_made(existing.root) && !traits.describes(&existing) {
                return Err(BackupError::NameInUse(path.to_owned()));
            }
            // What could not be read the last time may have been repaired.
            if journal.is_complete() || traits.describes(&existing) {
                self.progress.send_modify(|progress| progress.bytes += snapshot.size);
                let is_complete = snapshot.tags.is_complete;
                return Ok(NameRestoral { is_new: false, is_complete, ..NameRestoral::of(&existing) });
            }
        }
        let fs = deps.fs.clone();
        let key = journal.key();
        let (mut transaction, staging) = bridge.run(async move {
            let mut transaction = fs.begin_tree(request, Author::Command).await?;
            if transaction.key().is_some() {
                transaction.take_key(Some(key))?;
            }
            let staging = transaction.stage_chunks().await?;
            Ok::<_, FsError>((transaction, staging))
        })??;
        let chunker = match snapshot.tags.is_plain {
            // Content without a name is known by the CID that an add has given it.
            true => ChunkerKind::default(),
            false => ChunkerKind::for_versions(transaction.key().is_some()),
        };
        let top =
            self.top(snapshot.tree, path).ok_or_else(|| BackupError::Damaged(format!("{label} cannot be read")))?;
        let earlier = match last_complete {
            Some(complete) if !snapshot.tags.is_complete => self.top(complete.tree, path),
            _ => None,
        };
        let staging = Arc::new(staging);
        let reader = SnapshotReader::new(self, snapshot, staging.clone(), &mut journal, chunker)?;
        let read = reader.read(&top, earlier.and_then(|top| top.subtree))?;
        let content = read.content.cid;
        let attributes = read.attributes.map(|link| link.cid);
        let kind = match (top.is_dir(), top.is_file()) {
            (true, _) => ContentKind::Directory,
            (_, true) => ContentKind::File,
            _ => ContentKind::Symlink,
        };
        transaction.set_staged(content, attributes, kind, label);
        journal.note_root(content, read.lacking.is_empty());
        let receipt = bridge.run(async move {
            if let Some(staging) = Arc::into_inner(staging) {
                staging.finish().await?;
            }
            transaction.commit(Durability::Copies).await
        })??;
        journal.finish();
        let lacking = [read.lacking, snapshot.lacking.clone()].concat();
        let is_complete = snapshot.tags.is_complete && lacking.is_empty();
        Ok(NameRestoral { is_complete, lacking, ..NameRestoral::of(&receipt.publication) })
    }

    /// Returns the node at `path` in a snapshot's tree.
    fn top(&self, tree: TreeId, path: &str) -> Option<Node> {
        let find = |tree: TreeId, name: &str| {
            self.repository.get_tree(&tree).ok()?.into_iter().find(|node| name_of(node).as_deref() == Some(name))
        };
        match path.split_once('/') {
            Some((above, name)) => find(find(tree, above)?.subtree?, name),
            None => find(tree, path),
        }
    }
}

impl NameRestoral {
    fn of(version: &Publication) -> Self {
        Self { root: version.root, size: version.size, is_new: true, is_complete: true, lacking: Vec::new() }
    }
}
