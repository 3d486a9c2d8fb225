//! What became of the files of a name over its versions.
//!
//! [`changes`] compares two versions, [`removed`] finds deleted paths, [`restore`] brings one back, [`usage`] says what
//! the versions take, and [`forget`] drops them. The [`trash`] keeps the [`deletions`] of versions that are thinned,
//! and [`dropped`] lists the versions that a user has dropped.

mod changes;
mod deletions;
mod dropped;
mod forget;
mod removed;
mod restore;
mod trash;
mod trash_tree;
mod usage;

use std::cmp::Reverse;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_content::inspect::ReadError;
use p2p_node_util::boxed;
use p2p_protocol::{catalogue::Publication, dag::ChildLink};

pub(crate) use self::usage::short_id;
pub use self::{
    changes::{ChangeCounts, FileChange, FileChangeKind},
    dropped::DroppedVersion,
    forget::{ForgetMode, Forgotten},
    removed::RemovedPath,
    usage::NameUsage,
};
use crate::{
    Fs, FsEntry, FsError, Result, View,
    tree::{TreePath, join_path},
};

/// Versions that are read at once, which hides the latency of a slow link.
const CONCURRENT_VERSIONS: usize = 16;

/// A version in which a path changed.
#[derive(Clone, Debug)]
pub struct PathVersion {
    /// The version of the whole name.
    pub version: Publication,
    /// What happened to the path since the version that is kept before it.
    pub change: FileChangeKind,
    /// What the path is now, or what it was before its removal.
    pub entry: FsEntry,
}

impl Fs {
    /// Returns the version that a reference reads from, the path in it, and all versions of its timeline that have
    /// content, newest first.
    async fn find_past(&self, reference: &str) -> Result<(Publication, TreePath, Vec<Publication>)> {
        self.prepare_read(reference, false).await?;
        let reference = &self.deps.inspect.disambiguate(reference).await?;
        let (version, path) = self.find_after_catch_up(reference, || self.find_version(reference)).await?;
        let shared = self.deps.catalogue.shared(&version.subject());
        let line = shared.timeline_of(&version).ok_or_else(|| ReadError::UnknownName(reference.clone()))?;
        let mut versions = [line.versions(), &self.snapshots(line)].concat();
        versions.retain(Publication::is_content);
        // A head that yields has a higher number, and is not what became of the current one.
        versions.sort_by_key(|version| Reverse((version == line.current(), version.version)));
        Ok((version, path, versions))
    }

    /// Returns what each of the `versions` has at `path`.
    async fn links_in(&self, versions: &[Publication], path: &[String]) -> Result<Vec<Option<ChildLink>>> {
        let links: Vec<_> = versions.iter().map(|version| self.link_in(version, path)).collect();
        stream::iter(links).buffered(CONCURRENT_VERSIONS).try_collect().await
    }

    async fn link_in(&self, version: &Publication, path: &[String]) -> Result<Option<ChildLink>> {
        self.view_of(version)?.link(path).await
    }

    fn view_of(&self, version: &Publication) -> Result<View> {
        Ok(View::of(self, self.open_version(version.clone())?))
    }

    /// Returns the path in a reference, and the kept versions in which it changed, newest first. Cancel-safe.
    ///
    /// # Errors
    /// Fails if no version has the path, or if a directory above it cannot be read in one.
    #[boxed]
    pub async fn path_history(&self, reference: &str) -> Result<(TreePath, Vec<PathVersion>)> {
        let (found, path, versions) = self.find_past(reference).await?;
        let links = self.links_in(&versions, &path).await?;
        let mut changed = Vec::new();
        for (at, new) in links.iter().enumerate() {
            let (change, described) = match (links.get(at + 1).copied().flatten(), new) {
                (None, Some(_)) => (FileChangeKind::Added, at),
                (Some(_), None) => (FileChangeKind::Removed, at + 1),
                (Some(old), Some(new)) if old.cid != new.cid => (FileChangeKind::Changed, at),
                _ => continue,
            };
            let (version, described, path) = (versions[at].clone(), self.view_of(&versions[described])?, &path);
            changed.push(async move {
                let entry = described.lookup(path).await?;
                Ok::<_, FsError>(entry.map(|entry| PathVersion { version, change, entry }))
            });
        }
        let changed: Vec<_> = stream::iter(changed).buffered(CONCURRENT_VERSIONS).try_collect().await?;
        if changed.is_empty() {
            return Err(FsError::NeverHad(join_path(found.name.as_deref().unwrap_or_default(), &path)));
        }
        Ok((path, changed.into_iter().flatten().collect()))
    }
}
