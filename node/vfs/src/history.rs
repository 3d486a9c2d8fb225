//! Version history: comparison, restoration, retention and the trash (`docs/dev/history.md`).
//!
//! [`changes`] compares two versions, [`removed`] finds deleted paths, [`restore`] restores them, [`usage`] measures
//! the space that versions use, and [`forget`] drops versions. The [`trash`] keeps the [`deletions`] and the
//! [`handovers`] of pruned versions, and [`dropped`] lists the versions that a user has dropped. [`retention`] prunes
//! versions, [`expiry`] runs when retention periods end, and [`rules`] holds the pure decision logic for all of these.
//! [`erase`] removes one path from all of them.

mod changes;
mod deletions;
mod destinations;
pub(crate) mod dropped;
mod expiry;
mod forget;
mod handovers;
pub(crate) mod moves;
pub(crate) mod overwrite;
mod path_history;
pub(crate) mod remove;
mod removed;
mod restore;
pub(crate) mod retention;
pub(crate) mod rewrites;
pub(crate) mod rules;
pub(crate) mod trash;
mod trash_tree;
pub(crate) mod usage;

use std::cmp::Reverse;

use p2p_node_content::inspect::ReadError;
use p2p_protocol::catalogue::Publication;

pub use self::{
    changes::{ChangeCounts, FileChange, FileChangeKind},
    destinations::RemovedEntry,
    dropped::{DroppedVersion, SharedDrop},
    forget::{ForgetMode, Forgotten},
    path_history::PathVersion,
    removed::RemovedPath,
    usage::NameUsage,
};
pub(crate) use self::{rules::trash::is_scratch, usage::short_id};
use crate::{Fs, Result, trees::TreePath};

/// Maximum number of versions read concurrently, to hide the latency of a slow link.
pub(crate) const CONCURRENT_VERSIONS: usize = 16;

/// Access to the earlier versions of all names: their changes, their retention, and restoring from them.
#[derive(Clone, Copy, Debug)]
pub struct Past<'a> {
    pub(crate) fs: &'a Fs,
}

impl Fs {
    /// Returns the version history of the names that this handle sees.
    pub fn past(&self) -> Past<'_> {
        Past { fs: self }
    }
}

impl Past<'_> {
    /// Returns the version that a reference reads from, the path in it, and all versions of its timeline that have
    /// content, newest first.
    pub(crate) async fn find_past(&self, reference: &str) -> Result<(Publication, TreePath, Vec<Publication>)> {
        self.fs.prepare_read(reference, false).await?;
        let reference = &self.fs.deps.inspect.disambiguate(reference).await?;
        let (version, path) = self.fs.find_after_catalogue_sync(reference, || self.fs.find_version(reference)).await?;
        let shared = self.fs.deps.catalogue.shared(&version.subject());
        let line = shared.timeline_of(&version).ok_or_else(|| ReadError::UnknownName(reference.clone()))?;
        let mut versions = [line.versions(), &self.fs.snapshots(line)].concat();
        versions.retain(|version| version.is_content() && self.fs.may_see(version));
        // Sort the current version first. A head made from an outdated base can have a higher number without being its
        // successor.
        versions.sort_by_key(|version| Reverse((version == line.current(), version.version)));
        Ok((version, path, versions))
    }
}
