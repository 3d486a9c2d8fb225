//! What became of the files of a name over its versions.
//!
//! [`changes`] compares two versions, [`removed`] finds deleted paths, [`restore`] brings one back, [`usage`] says what
//! the versions take, and [`forget`] drops them. The [`trash`] keeps the [`deletions`] of versions that are thinned,
//! and [`dropped`] lists the versions that a user has dropped.

mod changes;
mod deletions;
pub(crate) mod dropped;
mod forget;
mod path_history;
mod removed;
mod restore;
pub(crate) mod trash;
mod trash_tree;
mod usage;

use std::cmp::Reverse;

use p2p_node_content::inspect::ReadError;
use p2p_protocol::{catalogue::Publication, dag::ChildLink};

pub use self::{
    changes::{ChangeCounts, FileChange, FileChangeKind},
    dropped::DroppedVersion,
    forget::{ForgetMode, Forgotten},
    path_history::PathVersion,
    removed::RemovedPath,
    usage::NameUsage,
};
pub(crate) use self::{deletions::is_scratch, usage::short_id};
use crate::{Fs, Result, View, tree::TreePath};

/// Versions that are read at once, which hides the latency of a slow link.
const CONCURRENT_VERSIONS: usize = 16;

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

    pub(crate) async fn link_in(&self, version: &Publication, path: &[String]) -> Result<Option<ChildLink>> {
        self.view_of(version)?.link(path).await
    }

    pub(crate) fn view_of(&self, version: &Publication) -> Result<View> {
        Ok(View::of(self, self.open_version(version.clone())?))
    }
}
