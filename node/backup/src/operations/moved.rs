//! Distinguishes a deleted folder from one that was moved into another folder whose new version has no snapshot yet.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Mutex,
};

use p2p_node_util::lock;
use p2p_node_vfs::{FsEntry, FsError, View};
use p2p_protocol::catalogue::Publication;
use rustic_core::jiff::Timestamp;

use super::{job::BackupJob, run::current_tree};
use crate::{
    error::Result,
    repository::{blobs::BlobReader, node::content_stamp, session::RepositorySession, snapshot::SnapshotList},
};

/// Returns whether the files of a removed folder may be in a version that has no snapshot yet.
pub(crate) fn may_have_moved_files(job: &BackupJob, session: &RepositorySession) -> Result<bool> {
    let snapshots = SnapshotList::read(session)?;
    let selection = job.selection(&snapshots)?;
    Ok(!selection.removed.is_empty() && selection.versions.iter().any(|it| current_tree(&snapshots, it).is_none()))
}

/// Returns the removed folders that appear to have been moved: more than half of their bytes are found in versions that
/// have no snapshot yet. Reads every directory of those versions.
pub(crate) fn moved_folders(job: &BackupJob, session: &RepositorySession) -> Result<BTreeSet<String>> {
    let snapshots = SnapshotList::read(session)?;
    let selection = job.selection(&snapshots)?;
    let unsaved = selection.versions.into_iter().filter(|it| current_tree(&snapshots, it).is_none());
    let stamps = stamps_in(job, unsaved.map(|it| it.version).collect())?;
    let blobs = BlobReader::open(session)?;
    let mut moved = BTreeSet::new();
    for folder in selection.removed.into_keys() {
        let Some(last) = snapshots.of_folder(&folder).last() else { continue };
        let mut unread = Vec::from_iter(blobs.find(last.tree, &last.path)?);
        let [mut found, mut gone] = [0, 0];
        while let Some(node) = unread.pop() {
            match node.subtree {
                Some(tree) => unread.extend(blobs.nodes(tree)?.unwrap_or_default().into_values()),
                None if node.meta.ctime.is_some_and(|stamp| stamps.contains(&stamp)) => found += node.meta.size,
                None => gone += node.meta.size,
            }
        }
        if found > gone {
            moved.insert(folder);
        }
    }
    Ok(moved)
}

fn stamps_in(job: &BackupJob, versions: Vec<Publication>) -> Result<HashSet<Timestamp>> {
    let fs = job.fs().clone();
    Ok(job.bridge.run(async move {
        let stamps = Mutex::new(HashSet::new());
        let note = |_: &[String], entry: &FsEntry| {
            lock(&stamps).insert(content_stamp(&entry.content.cid));
            false
        };
        for version in versions {
            let view = View::of(fs.names(), fs.names().open_version(version)?);
            if view.is_directory(&[]).await? {
                view.search(&[], usize::MAX, note).await?;
            }
        }
        Ok::<_, FsError>(stamps.into_inner().unwrap_or_default())
    })??)
}
