//! What became of the files of a name over its versions (`docs/dev/past.md`).
//!
//! [`changes`] compares two versions, [`removed`] finds deleted paths, [`restore`] brings one back, [`usage`] says what
//! the versions take, and [`forget`] drops them. The [`trash`] keeps the [`deletions`] of versions that are thinned,
//! and [`dropped`] lists the versions that a user has dropped. [`retention`] thins, [`expiry`] ends the periods, and
//! [`rules`] has the decisions of all of them.

mod changes;
mod deletions;
pub(crate) mod dropped;
mod expiry;
mod forget;
mod path_history;
mod removed;
mod restore;
pub(crate) mod retention;
pub(crate) mod rules;
pub(crate) mod trash;
mod trash_tree;
mod usage;

use std::cmp::Reverse;

use p2p_node_content::inspect::ReadError;
use p2p_protocol::catalogue::Publication;

pub use self::{
    changes::{ChangeCounts, FileChange, FileChangeKind},
    dropped::DroppedVersion,
    forget::{ForgetMode, Forgotten},
    path_history::PathVersion,
    removed::RemovedPath,
    usage::NameUsage,
};
pub(crate) use self::{rules::trash::is_scratch, usage::short_id};
use crate::{Fs, Result, tree::TreePath};

/// Versions that are read at once, which hides the latency of a slow link.
const CONCURRENT_VERSIONS: usize = 16;

/// The earlier versions of all names: what they changed, how long they stay, and the ways back.
#[derive(Clone, Copy, Debug)]
pub struct Past<'a> {
    fs: &'a Fs,
}

impl Fs {
    /// Returns the past of the names that this handle sees.
    pub fn past(&self) -> Past<'_> {
        Past { fs: self }
    }
}

impl Past<'_> {
    /// Returns the version that a reference reads from, the path in it, and all versions of its timeline that have
    /// content, newest first.
    async fn find_past(&self, reference: &str) -> Result<(Publication, TreePath, Vec<Publication>)> {
        self.fs.prepare_read(reference, false).await?;
        let reference = &self.fs.deps.inspect.disambiguate(reference).await?;
        let (version, path) = self.fs.find_after_catalogue_sync(reference, || self.fs.find_version(reference)).await?;
        let shared = self.fs.deps.catalogue.shared(&version.subject());
        let line = shared.timeline_of(&version).ok_or_else(|| ReadError::UnknownName(reference.clone()))?;
        let mut versions = [line.versions(), &self.fs.snapshots(line)].concat();
        versions.retain(Publication::is_content);
        // A head that yields has a higher number, and is not what became of the current one.
        versions.sort_by_key(|version| Reverse((version == line.current(), version.version)));
        Ok((version, path, versions))
    }
}
