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
const MAX_LISTINGS: usize = 512;
const MAX_LISTED_ENTRIES: usize = 100_000;
/// A directory is listed once a program has asked for this many of its entries one by one, and again at each power of
/// this number, provided that it has at most `ENTRIES_PER_QUESTION` entries for each of those questions.
const QUESTIONS_PER_LISTING: usize = 4;
const ENTRIES_PER_QUESTION: usize = 16;
/// Number of directories whose questions are counted, which allows for the threads of `git status`.
const COUNTED_DIRECTORIES: usize = 32;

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

/// The number of questions about the entries of one directory since the mount's change counter had this value.
#[derive(Debug)]
pub(super) struct QuestionCount {
    directory: InodeId,
    changes: u64,
    questions: usize,
}

impl MountState {
    fn parent_and_name<'a>(&'a self, place: MountPlace<'a>) -> Option<(InodeId, &'a str)> {
        match place {
            Inode(ROOT_INODE) => None,
            Inode(id) => self.inodes.get(id).ok().map(|inode| (inode.parent, &*inode.name)),
            Entry(parent, name) => Some((parent, name)),
        }
    }

    /// Returns the number of questions about the entries of `directory`, including this one. A write restarts the
    /// count, because it would outdate the listing.
    fn count_question(&mut self, directory: InodeId) -> usize {
        let known = self.questions.iter().position(|count| count.directory == directory);
        let known = known.and_then(|at| self.questions.remove(at)).filter(|count| count.changes == self.changes);
        let questions = known.map_or(0, |count| count.questions) + 1;
        self.questions.push_front(QuestionCount { directory, changes: self.changes, questions });
        self.questions.truncate(COUNTED_DIRECTORIES);
        questions
    }

    fn cache_listing(&mut self, listing: Arc<MountedListing>) {
        let mut entries = 0;
        self.listings.retain(|old| {
            entries += old.stored.entries.len();
            old.directory != listing.directory && entries <= MAX_LISTED_ENTRIES
        });
        self.listings.truncate(MAX_LISTINGS);
        self.questions.retain(|count| count.directory != listing.directory);
        self.listings.push_front(listing);
    }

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
        let is_current = self.is_current(&listing, TRUST_PERIOD).await?;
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
        let cached = self.state().listings.iter().find(|listing| listing.directory == directory).cloned();
        if let Some(cached) = cached.filter(|cached| cached.new.is_empty() && new.is_empty())
            && self.is_current(&cached, Duration::ZERO).await?
        {
            return Ok(cached);
        }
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
        self.state().cache_listing(listing.clone());
        Ok(listing)
    }

    /// Records that the daemon was asked about an existing entry at `place`. If that keeps happening in one directory,
    /// its listing is cached to answer the next questions.
    pub(super) async fn note_question(&self, place: MountPlace<'_>) {
        let (directory, questions, changes) = {
            let mut state = self.state();
            let Some((directory, _)) = state.parent_and_name(place) else { return };
            // The path of a list of versions denotes the folder's own entries.
            if state.inodes.get(directory).is_ok_and(|inode| inode.lists_versions) {
                return;
            }
            (directory, state.count_question(directory), state.changes)
        };
        let Ok(at) = self.path(Inode(directory)) else { return };
        if questions < QUESTIONS_PER_LISTING
            || QUESTIONS_PER_LISTING.pow(questions.ilog(QUESTIONS_PER_LISTING)) != questions
        {
            return;
        }
        let checked = Mutex::new(Some((Instant::now(), changes)));
        // After a failure, the entries are simply asked for one by one.
        if let Ok(Some(stored)) = self.link.call(MountRequest::ListIfShort(at, questions * ENTRIES_PER_QUESTION)).await
        {
            self.state().cache_listing(Arc::new(MountedListing { directory, stored, new: Vec::new(), checked }));
        }
    }

    /// Returns whether `listing` is current. The daemon is asked unless it has confirmed that within `trusted`.
    async fn is_current(&self, listing: &MountedListing, trusted: Duration) -> Result<bool> {
        let Some(((time, changes), revision)) = lock(&listing.checked).zip(listing.stored.revision) else {
            return Ok(false);
        };
        let now = (Instant::now(), self.state().changes);
        if changes == now.1 && time.elapsed() < trusted {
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
            let Some((parent, name)) = state.parent_and_name(place) else { return Ok(None) };
            // An open file may be newer than the listing.
            let is_open = state.inodes.child(parent, name).is_some_and(|id| state.files.contains_key(&id));
            let listing = state.listings.iter().find(|listing| listing.directory == parent && !is_open);
            listing.and_then(|listing| Some((listing.find(name)?, listing.clone())))
        };
        let Some((status, listing)) = listed else { return Ok(None) };
        Ok(self.is_current(&listing, TRUST_PERIOD).await?.then_some(status))
    }
}
