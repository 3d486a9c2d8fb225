//! Lists directories, and caches recent listings to answer the `stat` calls that usually follow for each entry.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_util::{boxed, lock};
use p2p_node_vfs::drive::{DriveKind, DriveListing, DriveStatus};
use tokio::time::Instant;

use super::{
    InodeStatus, MountState, MountedTree,
    paths::version_name,
    turns::MountPlace::{self, Entry, Inode},
};
use crate::{InodeId, ROOT_INODE, Result, wire::MountRequest};

/// How long a cached listing is used before its revision is checked with the daemon.
const TRUST_PERIOD: Duration = Duration::from_millis(250);
/// Limits on the cached listings other than the newest: their number, and their total entries at 100 bytes each.
const MAX_LISTINGS: usize = 32;
const MAX_LISTED_ENTRIES: usize = 100_000;

#[derive(Debug)]
pub(super) struct MountedListing {
    directory: InodeId,
    stored: DriveListing,
    /// New files that have not been saved to the drive yet.
    new: Vec<(String, DriveStatus)>,
    /// When the listing was last confirmed to be current, and the mount's change counter at that time. `None` once it
    /// is outdated.
    checked: Mutex<Option<(Instant, u64)>>,
}

impl MountedListing {
    fn find(&self, name: &str) -> Option<DriveStatus> {
        let entries = &self.stored.entries;
        entries.binary_search_by(|(other, _)| other.as_str().cmp(name)).ok().map(|at| entries[at].1)
    }
}

impl MountState {
    /// Increments the lookup count of a listed entry, and returns its attributes. Unlike a real lookup, this never
    /// supersedes an existing inode.
    fn enter_listed(&mut self, directory: InodeId, name: &str, listed: DriveStatus) -> Result<InodeStatus> {
        let known = self.inodes.child(directory, name);
        known.into_iter().for_each(|id| self.inodes.hold(id));
        let id = known.unwrap_or_else(|| self.inodes.add(directory, name, listed.kind));
        let kind = self.inodes.get(id)?.kind;
        let status = self.show(id, DriveStatus { kind, ..listed })?;
        Ok(InodeStatus { is_current: status.stored.tag == listed.tag && kind == listed.kind, ..status })
    }
}

impl MountedTree {
    /// Passes the entries of a directory after the first `offset` to `add`, until `add` returns `false` because its
    /// buffer is full. `.` and `..` come first, and do not count as lookups. A `handle` reads from one snapshot of the
    /// directory until it restarts at offset 0.
    pub async fn read_directory(
        &self,
        id: InodeId,
        handle: u64,
        offset: usize,
        add: &mut (dyn FnMut(&str, InodeStatus) -> bool + Send),
    ) -> Result<()> {
        let _turn = self.turn_to_use(Inode(id)).await;
        let begun = self.state().directories.get(&handle).filter(|_| offset > 0).cloned();
        let listing = match begun {
            Some(listing) => listing,
            None => self.list(id).await?,
        };
        let is_current = self.is_current(&listing).await?;
        let mut state = self.state();
        state.directories.insert(handle, listing.clone());
        for (name, id) in [(".", id), ("..", state.inodes.get(id)?.parent)].into_iter().skip(offset) {
            let status = state.show(id, DriveStatus::plain(DriveKind::Directory, (0, 0)))?;
            if !add(name, InodeStatus { is_current: false, ..status }) {
                return Ok(());
            }
        }
        for (name, listed) in listing.stored.entries.iter().chain(&listing.new).skip(offset.saturating_sub(2)) {
            let told =
                state.inodes.child(id, name).and_then(|known| state.inodes.get(known).ok()).map(|known| known.tag);
            let status = state.enter_listed(id, name, *listed)?;
            if !add(name, InodeStatus { is_current: is_current && status.is_current, ..status }) {
                state.inodes.get_mut(status.id)?.tag = told.unwrap_or_default();
                state.inodes.release(status.id, 1);
                break;
            }
        }
        Ok(())
    }

    /// Closes a directory handle.
    pub fn close_directory(&self, handle: u64) {
        self.state().directories.remove(&handle);
    }

    #[boxed]
    async fn list(&self, directory: InodeId) -> Result<Arc<MountedListing>> {
        let at = self.path(Inode(directory))?;
        let checked = Mutex::new(Some((Instant::now(), self.state().changes)));
        // Collect the unsaved files before listing the drive. In the other order, a file that is saved in between would
        // be missed by both.
        let mut new: Vec<_> =
            self.state().new_files(directory).map(|(name, file)| (name.to_owned(), file.status())).collect();
        let stored = if self.state().inodes.get(directory)?.lists_versions {
            let times: Vec<i64> = self.link.call(MountRequest::VersionTimes(at.version.unwrap_or_default())).await?;
            let entry = |time| Some((version_name(time)?, DriveStatus::plain(DriveKind::Directory, (time, 0))));
            let entries = BTreeMap::from_iter(times.into_iter().filter_map(entry));
            DriveListing { revision: None, entries: entries.into_iter().collect() }
        } else {
            self.link.call(MountRequest::List(at)).await?
        };
        let listing = MountedListing { directory, stored, new: Vec::new(), checked };
        new.retain(|(name, _)| listing.find(name).is_none());
        let listing = Arc::new(MountedListing { new, ..listing });
        let listings = &mut self.state().listings;
        let mut entries = 0;
        listings.retain(|old| {
            entries += old.stored.entries.len();
            old.directory != directory && entries <= MAX_LISTED_ENTRIES
        });
        listings.truncate(MAX_LISTINGS);
        listings.push_front(listing.clone());
        Ok(listing)
    }

    async fn is_current(&self, listing: &MountedListing) -> Result<bool> {
        let Some(((time, changes), revision)) = lock(&listing.checked).zip(listing.stored.revision) else {
            return Ok(false);
        };
        let now = (Instant::now(), self.state().changes);
        if changes == now.1 && time.elapsed() < TRUST_PERIOD {
            return Ok(true);
        }
        let newest = self.link.call(MountRequest::Revision(self.path(Inode(listing.directory))?)).await;
        let is_current = newest.as_ref().is_ok_and(|newest: &u64| *newest == revision);
        *lock(&listing.checked) = is_current.then_some(now);
        newest.map(|_| is_current && self.state().changes == now.1)
    }

    /// Returns the status of `place` from a current cached listing. `None` does not mean that the entry does not exist.
    pub(super) async fn listed_status(&self, place: MountPlace<'_>) -> Result<Option<DriveStatus>> {
        let listed = {
            let state = self.state();
            let (parent, name) = match place {
                Inode(ROOT_INODE) => return Ok(None),
                Inode(id) => state.inodes.get(id).map(|inode| (inode.parent, &*inode.name))?,
                Entry(parent, name) => (parent, name),
            };
            // An open file may be newer than the listing.
            let is_open = state.inodes.child(parent, name).is_some_and(|id| state.files.contains_key(&id));
            let listing = state.listings.iter().find(|listing| listing.directory == parent && !is_open);
            listing.and_then(|listing| Some((listing.find(name)?, listing.clone())))
        };
        let Some((status, listing)) = listed else { return Ok(None) };
        Ok(self.is_current(&listing).await?.then_some(status))
    }
}
