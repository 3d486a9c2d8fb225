//! Implements two-way names, which every machine may write concurrently (`docs/dev/two-way.md`).
//!
//! Each version has a mergeable [state](p2p_protocol::two_way) beside its tree, [`stored`] as blocks. The state tags
//! each entry with a *dot*, which identifies the write that made it, and has a version vector of the writes seen. A
//! machine's state is the [`merge`] of the retained versions. A [`commit`] changes the state, and [`draw`] builds the
//! directory tree from it.
//!
//! A synced folder writes to the state directly. The other [`frontends`] produce a tree, from which [`absorb`] derives
//! their changes. The [`merger`] merges heads that no writer has merged. While a
//! large state is idle, [`shelf`] moves its entries to disk.
//!
//! A deleted file can return if a restore destroyed the only record of its deletion, or if the file was deleted while
//! it was excluded.

mod absorb;
pub(crate) mod added;
mod authors;
mod commit;
mod content;
mod draw;
mod frontends;
mod groups;
mod merge;
mod merger;
mod repair;
mod reseal;
mod shelf;
mod stored;
mod warm;
mod writers;

use std::sync::Arc;

use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::{Publication, Timeline},
    seal::ContentKey,
    two_way::{StateLayout, TwoWayState},
};

pub use self::{
    commit::{PreparedCommit, TwoWayCommit, TwoWayWishes},
    content::{EntryReader, RepositoryMember, StoredMember},
    groups::database_scraps,
    stored::STATE_SHARD_BYTES,
};
pub(crate) use self::{
    content::{DescribedLink, describe_root, is_same_content},
    frontends::acknowledged,
    groups::{continue_repositories, repositories_in},
    merge::MergedState,
    shelf::StateShelving,
    writers::ChangedWriters,
};
use super::{Writer, volume::Volume};
use crate::{
    Result,
    error::FsError,
    names::folder_base::{self, FolderId},
};

/// A handle to a name that is two-way, or is about to become two-way. Its state stays in memory while the handle
/// exists.
#[derive(Clone, Debug)]
pub struct TwoWayName(Volume);

/// What a machine knows of a two-way name at one moment.
#[derive(Clone, Debug)]
pub struct TwoWaySnapshot {
    /// The merged state.
    pub layout: Arc<StateLayout>,
    /// Reads the content of the state's entries.
    pub reader: EntryReader,
    /// The number of copies that new content gets.
    pub replicas: u8,
    /// Whether every dot in the state is in a published version. A folder must not record unpublished dots, because a
    /// restart forgets them.
    pub is_published: bool,
    /// Whether a version could not be merged because its machine is offline.
    pub is_partial: bool,
    /// Whether all machines are connected and merged, so that a write missing from the state is in no version.
    pub is_complete: bool,
    /// The heads whose state is malformed or unavailable, each with the cause.
    pub unmerged: Vec<(Publication, String)>,
}

/// The versions of a two-way name.
#[derive(Clone, Debug)]
pub struct TwoWayVersions(Vec<Timeline>);

impl TwoWayVersions {
    /// Returns the current version. If several timelines began independently, returns the highest of their current
    /// versions.
    pub fn current(&self) -> &Publication {
        self.0[0].current()
    }

    /// Returns the heads without a state, which older releases made. They are never merged, because it is unknown which
    /// writes their authors had seen.
    pub fn stateless(&self) -> impl Iterator<Item = &Publication> {
        self.heads().filter(|head| !head.lineage.has_state)
    }

    /// Returns the versions that have no successor.
    pub fn heads(&self) -> impl Iterator<Item = &Publication> {
        self.0.iter().flat_map(Timeline::heads)
    }

    /// Returns the heads, and then the other versions with content.
    fn all(&self) -> impl Iterator<Item = &Publication> {
        let is_other = |version: &&Publication| version.is_content() && self.heads().all(|head| head != *version);
        self.heads().chain(self.0.iter().flat_map(Timeline::versions).filter(is_other))
    }
}

/// Returns whether a timeline is two-way. It stays so until it is removed.
pub(crate) fn is_two_way(line: &Timeline) -> bool {
    line.versions().iter().any(|version| version.lineage.has_state && !version.removed)
}

impl Writer {
    /// Returns the versions of a name, if it is two-way.
    pub fn two_way_versions(&self, name: &str) -> Option<TwoWayVersions> {
        let shared = self.names().writable(&self.names().published_form(name));
        let lines: Vec<_> = shared.active().filter(|line| is_two_way(line)).cloned().collect();
        (!lines.is_empty()).then_some(TwoWayVersions(lines))
    }

    /// Returns the handle through which a folder is synced both ways.
    pub fn two_way(&self, name: &str) -> TwoWayName {
        TwoWayName(self.volume(name))
    }

    /// Returns `current`, unless it lacks this machine's writes because the heads are not merged yet. In that case
    /// returns the head that has those writes.
    pub(crate) fn head_with_own_writes(&self, current: Publication) -> Publication {
        let Some(name) = current.name.as_ref().filter(|_| current.lineage.has_state) else { return current };
        let shared = self.names().writable(name);
        let own_head = shared.timeline_of(&current).and_then(|line| {
            let own =
                line.newest_by(&self.names().local()).filter(|own| !current.contains(&own.publisher, own.version))?;
            line.others().find(|head| head.lineage.has_state && head.contains(&own.publisher, own.version))
        });
        own_head.filter(|head| head.root != current.root).cloned().unwrap_or(current)
    }

    /// Returns whether `version` belongs to a two-way name, even if an older release made it without a state.
    pub(crate) fn is_in_two_way(&self, version: &Publication) -> bool {
        let versions = version.name.as_ref().and_then(|name| self.two_way_versions(name));
        versions.is_some_and(|versions| versions.0.iter().any(|line| line.includes(version)))
    }
}

impl TwoWayName {
    /// Merges the versions that this machine knows. Nothing is published.
    ///
    /// # Errors
    /// Fails if no state can be read, or if the name is not two-way and cannot become so.
    #[boxed]
    pub async fn snapshot(&self, wishes: &TwoWayWishes) -> Result<TwoWaySnapshot> {
        Ok(self.begin(wishes).await?.snapshot())
    }

    /// Begins a commit, which holds the name's lock. Fails as [`snapshot`](Self::snapshot) does.
    pub async fn begin(&self, wishes: &TwoWayWishes) -> Result<TwoWayCommit<'_>> {
        TwoWayCommit::lock(&self.0, wishes).await
    }

    /// Waits for the versions that the connected machines have, and returns whether no machine's versions can be
    /// missing.
    #[boxed]
    pub async fn hear_all(&self) -> bool {
        let writer = &self.0.writer;
        writer.deps.catalogue.caught_up().await;
        writer.deps.catalogue_sync.refresh(&self.0.published_name()).await
            && writer.trees().attendance().is_all_connected()
    }

    /// Returns the entries that `folder` had after its last get, add or one-way sync, if the name's current state
    /// descends from them.
    #[boxed]
    pub async fn base_of(&self, folder: &FolderId, now: &TwoWaySnapshot) -> Option<Arc<StateLayout>> {
        let (mut state, key) = self.recall_state(folder, now).await?;
        // Content ids are comparable only if they use the same key.
        if key != now.reader.key() {
            let keys = [key, Some(now.reader.key()?)];
            if let Err(error) = self.0.reseal(&mut state, &now.layout.state, keys, now.replicas).await {
                // The old content may have been freed. Syncing without a base, as on first contact, loses no file.
                tracing::warn!(%error, "cannot tell which files a folder had before, so deleted files may reappear");
                return None;
            }
        }
        Some(StateLayout::of(state.into()).into())
    }

    /// Returns the entries for [`base_of`](Self::base_of), and the key that they were encrypted with.
    async fn recall_state(&self, folder: &FolderId, now: &TwoWaySnapshot) -> Option<(TwoWayState, Option<ContentKey>)> {
        let writer = &self.0.writer;
        let name = self.0.published_name();
        let base = folder_base::recall(&writer.deps.catalogue, &name, folder)?;
        let shared = writer.names().writable(&name);
        let trees = shared.versions().filter_map(|version| writer.names().open_version(version.clone()).ok());
        let mut keys: Vec<_> = trees.map(|tree| tree.content_key()).collect();
        keys.dedup();
        for key in keys {
            if let Some(added) = writer.recall_added(&name, &base, key.clone()).await {
                return now.layout.state.seen.covers(&added.seen).then_some((added, key));
            }
        }
        let is_founded = shared.active().any(is_two_way);
        for line in shared.active().filter(|line| !is_founded || is_two_way(line)) {
            let mut versions = line.versions().iter().cloned().chain(writer.names().snapshots(line));
            let is_base =
                |old: &Publication| old.root == base.root && line.current().contains(&old.publisher, old.version);
            let Some(version) = versions.find(is_base) else { continue };
            let tree = writer.names().open_version(version).ok()?;
            let state = writer.state_of(&tree).await.ok()?;
            let is_merged = !tree.head.lineage.has_state || now.layout.state.seen.covers(&state.seen);
            return is_merged.then(|| (state, tree.content_key()));
        }
        None
    }
}

impl From<p2p_protocol::two_way::InvalidState> for FsError {
    fn from(why: p2p_protocol::two_way::InvalidState) -> Self {
        Self::BadState(why.to_string())
    }
}
