//! Carries out `erase` in a backup: rewrites the snapshots that have an erased path, and repacks what they shared.
//!
//! The copies are saved before the snapshots are removed, and the ledger remembers that a repack is due. A run that is
//! interrupted at any point therefore loses no snapshot, and the next one finishes the work.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use p2p_node_vfs::{BackupErasure, EntryMark, ErasedPaths, ErasureWait, SaltedHash};
use rustic_core::{
    Id, TreeId,
    repofile::{BlobType, Node},
};
use serde_json::json;

use super::{
    job::{BackupJob, ConfiguredBackup},
    local_files::ErasureInBackup,
    prune::remove_without_trace,
    spares::SpareFiles,
};
use crate::{
    error::{BackupError, Result},
    repository::{
        lock::LockMode,
        node::name_of,
        raw::NodeEdit,
        session::{IndexedRepository, RepositorySession},
        snapshot::{STATE_DIRECTORY, SnapshotList, VersionSnapshot, tags_after_erasure},
        writer::{BlobSealer, PackWriter, PlainBlob},
    },
    storage::files::RepositoryPart,
};

impl ConfiguredBackup {
    fn progress_of(&self, erasure: &BackupErasure) -> ErasureInBackup {
        p2p_node_util::lock(&self.ledger).erasures.get(&erasure.id).copied().unwrap_or_default()
    }

    /// Returns whether the next run has an erasure to carry out.
    pub(crate) fn has_erasure_due(&self) -> bool {
        let erasures = self.deps.fs.erasing().erasures_for_backups();
        erasures.iter().any(|erasure| self.progress_of(erasure).pass != Some(erasure.pass))
    }

    /// Returns why this backup may still have what `erasure` erases.
    pub(crate) fn wait_for(&self, erasure: &BackupErasure) -> Option<ErasureWait> {
        let progress = self.progress_of(erasure);
        if progress.pass != Some(erasure.pass) {
            Some(ErasureWait::Backup)
        } else if progress.is_refused {
            Some(ErasureWait::AppendOnly)
        } else {
            (self.settings.target.is_friend() && progress.deleted_at.is_some()).then_some(ErasureWait::Friend)
        }
    }
}

/// Carries out the erasures that are due.
pub(crate) fn erase_due(job: &BackupJob) -> Result<()> {
    for erasure in job.fs().erasing().erasures_for_backups() {
        let mut progress = job.progress_of(&erasure);
        if progress.pass == Some(erasure.pass) {
            continue;
        }
        erase(job, &erasure, &mut progress)?;
        if progress.pass.is_none() && !progress.is_refused {
            tell_of_copies(job, erasure.clone())?;
        }
        progress.pass = Some(erasure.pass);
        note(job, &erasure, progress);
        job.fs().history().review_erasures();
    }
    Ok(())
}

fn note(job: &BackupJob, erasure: &BackupErasure, progress: ErasureInBackup) {
    job.note(|ledger| ledger.erasures.extend([(erasure.id.clone(), progress)]));
}

fn erase(job: &BackupJob, erasure: &BackupErasure, progress: &mut ErasureInBackup) -> Result<()> {
    let session = &job.open()?;
    let is_append_only = match session.check_deletions() {
        Err(BackupError::AppendOnly(_)) => true,
        probed => probed.map(|()| false)?,
    };
    let lock = session.lock(if is_append_only { LockMode::Shared } else { LockMode::Pruning })?;
    let snapshots = SnapshotList::read(session)?;
    session.connection.check_faults()?;
    let repository = session.indexed()?;
    let sealer = BlobSealer::new(session, &repository)?;
    let mut rewriter = TreeRewriter {
        session,
        repository: &repository,
        paths: &erasure.paths,
        known: HashMap::new(),
        new: Vec::new(),
    };
    let replaced = std::thread::scope(|scope| {
        let mut writer = PackWriter::new(scope, &sealer);
        let mut replaced = Vec::new();
        for snapshot in covered(&snapshots, erasure) {
            replaced.extend(rewriter.snapshot_tree(snapshot)?.map(|tree| (snapshot, tree)));
            if is_append_only {
                rewriter.new.clear();
            }
            for tree in rewriter.new.drain(..) {
                writer.add(sealer.seal(PlainBlob { bytes: tree.into(), frame: None }, true)?)?;
            }
        }
        writer.finish().map(|_| replaced)
    })?;
    progress.is_refused = is_append_only && !replaced.is_empty();
    // The first pass always repacks, because packs keep blobs of expired snapshots and of interrupted runs.
    if is_append_only || replaced.is_empty() && !progress.needs_repack && progress.pass.is_some() {
        return Ok(());
    }

    progress.needs_repack = true;
    note(job, erasure, *progress);
    for (old, tree) in &replaced {
        // An interrupted run may have saved the copy.
        let is_copy = |other: &VersionSnapshot| other.tree == *tree && other.tags.number == old.tags.number;
        if !snapshots.of_folder(&old.tags.folder).iter().any(is_copy) {
            lock.confirm()?;
            save_copy(job, session, old, *tree)?;
        }
    }
    job.note(|ledger| ledger.checkpoints.clear());
    let old: BTreeSet<Id> = replaced.iter().map(|(old, _)| old.id).collect();
    remove_without_trace(job, &lock, &old)?;
    job.clear_cache();
    progress.needs_repack = false;
    progress.deleted_at = Some(p2p_node_cluster::date::since_epoch().as_secs());
    Ok(())
}

/// Yields the snapshots of the versions that `erasure` covers.
fn covered<'a>(snapshots: &'a SnapshotList, erasure: &'a BackupErasure) -> impl Iterator<Item = &'a VersionSnapshot> {
    snapshots.folders.values().flat_map(move |all| {
        let last_for = move |snapshot: &VersionSnapshot, named: &VersionSnapshot| {
            let (name, origin) = named.tags.traits.origin.as_ref()?;
            let publisher = snapshot.tags.publisher.as_deref().and_then(|peer| peer.parse().ok());
            erasure.last_in(name, origin, publisher.as_ref())
        };
        let is_predecessor = all.last().is_some_and(|newest| match &newest.tags.traits.origin {
            Some((name, origin)) => erasure.is_predecessor(name, Some(origin)),
            None => erasure.is_predecessor(&newest.path, None),
        });
        all.iter().filter(move |snapshot| {
            // A snapshot under one of the folder's former names is covered like those under its present name.
            match last_for(snapshot, snapshot).or_else(|| all.iter().find_map(|named| last_for(snapshot, named))) {
                Some(last) => snapshot.tags.version <= last,
                None => is_predecessor && snapshot.time <= (erasure.time_milliseconds / 1000).cast_signed(),
            }
        })
    })
}

/// Saves `old` again with the root `tree`. The copy has the time, the tags and the age of the original.
fn save_copy(job: &BackupJob, session: &RepositorySession, old: &VersionSnapshot, tree: TreeId) -> Result<()> {
    let mut file = session.raw_snapshot(old.id)?;
    let tags = serde_json::from_value(file["tags"].take()).unwrap_or_default();
    file["tags"] = json!(tags_after_erasure(tags, old.tree, tree));
    file["tree"] = json!(tree);
    let copy = session.save(RepositoryPart::Snapshots, &file)?;
    job.note(|ledger| ledger.seen.extend(ledger.seen.get(&old.id).map(|seen| (copy, *seen))));
    if old.tags.network == job.deps.network() {
        SpareFiles { job, session }.keep(RepositoryPart::Snapshots.file(copy))?;
    }
    Ok(())
}

fn start_mark(session: &RepositorySession, repository: &IndexedRepository, file: &Node) -> Result<EntryMark> {
    let mut start = Vec::new();
    for blob in file.content.iter().flatten() {
        if start.len() < EntryMark::START_BYTES {
            let read = repository.get_blob_cached(&(**blob).into(), BlobType::Data);
            start.extend_from_slice(&session.backend.outcome(read)?);
        }
    }
    Ok(EntryMark::of_start(file.meta.size, &start))
}

fn tell_of_copies(job: &BackupJob, erasure: Arc<BackupErasure>) -> Result<()> {
    let copies = remaining_copies(job, &erasure)?;
    let fs = job.fs().clone();
    let name = job.name.clone();
    Ok(job.bridge.run(async move { fs.erasing().tell_of_copies(&erasure, &name, copies).await })??)
}

/// Returns the paths at which the covered snapshots still have the erased content.
fn remaining_copies(job: &BackupJob, erasure: &BackupErasure) -> Result<BTreeSet<Vec<String>>> {
    let session = &job.open()?;
    let repository = &session.indexed()?;
    let mut open = Vec::new();
    for snapshot in covered(&SnapshotList::read(session)?, erasure) {
        open.extend(folder_tree(session, repository, snapshot)?.map(|tree| (Vec::new(), tree)));
    }
    let mut seen = HashSet::new();
    let mut is_copy = HashMap::new();
    let mut copies = BTreeSet::new();
    while let Some((directory, tree)) = open.pop() {
        if !seen.insert((directory.clone(), tree)) {
            continue;
        }
        for node in session.backend.outcome(repository.get_tree(&tree))? {
            let Some(name) = name_of(&node) else { continue };
            let path = [&directory[..], &[name]].concat();
            if let Some(subtree) = node.subtree {
                open.push((path, subtree));
            } else if erasure.has_content(EntryMark::Size(node.meta.size)) {
                // A file that cannot be read may be a copy.
                let compare = || start_mark(session, repository, &node).map_or(true, |mark| erasure.has_content(mark));
                if *is_copy.entry(node.content.clone()).or_insert_with(compare) {
                    copies.insert(path);
                }
            }
        }
    }
    Ok(copies)
}

/// Returns the tree of the folder in `snapshot`, unless that is a single file.
fn folder_tree(
    session: &RepositorySession,
    repository: &IndexedRepository,
    snapshot: &VersionSnapshot,
) -> Result<Option<TreeId>> {
    let tops = session.backend.outcome(repository.get_tree(&snapshot.tree))?;
    Ok(tops.into_iter().find(|node| is_folder_of(snapshot, node)).and_then(|folder| folder.subtree))
}

fn is_folder_of(snapshot: &VersionSnapshot, node: &Node) -> bool {
    name_of(node).is_some_and(|name| name == snapshot.path)
}

struct TreeRewriter<'a> {
    session: &'a RepositorySession,
    repository: &'a IndexedRepository,
    paths: &'a ErasedPaths,
    /// The edit of each directory, by its tree, its path and the [era](ErasedPaths::era_of) of its version.
    known: HashMap<(TreeId, SaltedHash, usize), NodeEdit>,
    /// The trees that were made and are not written yet.
    new: Vec<Vec<u8>>,
}

impl TreeRewriter<'_> {
    /// Returns the new root tree of `snapshot`, unless it has no erased path.
    fn snapshot_tree(&mut self, snapshot: &VersionSnapshot) -> Result<Option<TreeId>> {
        let Some(top) = folder_tree(self.session, self.repository, snapshot)? else { return Ok(None) };
        let edit @ NodeEdit::Shrink(_) = self.directory(top, ErasedPaths::TOP, snapshot.tags.version)? else {
            return Ok(None);
        };
        let root = self.session.edited_tree(self.repository, snapshot.tree, |node| {
            Ok(match &node {
                node if is_folder_of(snapshot, node) => edit,
                // The two-way state names every file.
                node if node.name == STATE_DIRECTORY => NodeEdit::Remove,
                _ => NodeEdit::Keep,
            })
        })?;
        Ok(root.map(|root| self.add(root)))
    }

    fn directory(&mut self, tree: TreeId, path: SaltedHash, version: u64) -> Result<NodeEdit> {
        let key = (tree, path, self.paths.era_of(version));
        if let Some(known) = self.known.get(&key) {
            return Ok(*known);
        }
        let edited = self.session.edited_tree(self.repository, tree, |node| {
            let Some(name) = name_of(&node) else { return Ok(NodeEdit::Keep) };
            let child = self.paths.child(path, &name);
            match node.subtree {
                _ if self.is_erased(&node, path, &name, version)? => Ok(NodeEdit::Remove),
                Some(subtree) if self.paths.has_below(child) => self.directory(subtree, child, version),
                _ => Ok(NodeEdit::Keep),
            }
        })?;
        let edit = edited.map_or(NodeEdit::Keep, |tree| NodeEdit::Shrink(self.add(tree)));
        self.known.insert(key, edit);
        Ok(edit)
    }

    fn is_erased(&self, node: &Node, parent: SaltedHash, name: &str, version: u64) -> Result<bool> {
        let has = |mark| self.paths.erases(parent, name, version, mark);
        if has(EntryMark::Unknown) {
            return Ok(true);
        }
        if node.is_dir() || !has(EntryMark::Size(node.meta.size)) {
            return Ok(false);
        }
        // Another file may have had the path, with the same size.
        Ok(has(start_mark(self.session, self.repository, node)?))
    }

    fn add(&mut self, tree: Vec<u8>) -> TreeId {
        let id = RepositoryPart::Data.file_for(&tree).id;
        self.new.push(tree);
        id.into()
    }
}
