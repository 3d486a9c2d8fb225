//! The in-memory table of retained publications, addressed by handle and indexed by entry, root and name.

use std::{cmp::Ordering, collections::BTreeSet};

use super::{
    EntryKey, EntrySubject, EntryVersions, Publication, RetainedVersion, VersionKey,
    handles::{HandlePosition, SortedHandles},
};
use crate::Cid;

/// Rows per page. Paging lets the table grow without moving rows or doubling its capacity.
const PAGE_ROWS: usize = 4096;

/// A cursor for paging through all subjects (names and unnamed roots). It stays valid when versions are added. The
/// default value is the start.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SubjectCursor {
    unnamed: bool,
    hash: u32,
}

/// The in-memory summary of one publication (48 bytes).
#[derive(Clone, Copy, Debug)]
pub(super) struct VersionRow {
    /// The first 16 bytes of the entry's key, which identify the entry. Entries of different publishers are kept apart,
    /// so a publisher that finds a collision harms only itself.
    key_prefix: [u8; 16],
    version: u64,
    floor: u64,
    /// The publisher's number in the quota table.
    pub(super) publisher: u32,
    /// Prefix of the root's hash.
    root: u32,
    /// Prefix of the name's hash, or 0 without a name.
    name: u32,
    named: bool,
    has_lineage: bool,
}

impl VersionRow {
    /// Creates the row for a publication whose publisher has the number `publisher`.
    pub(super) fn new(publication: &Publication, publisher: u32) -> Self {
        let VersionKey { entry: key_prefix, version } = publication.version_key();
        Self {
            key_prefix,
            version,
            floor: publication.floor,
            publisher,
            root: root_hash(&publication.root),
            name: publication.name.as_deref().map_or(0, name_hash),
            named: publication.name.is_some(),
            has_lineage: !publication.lineage.is_empty(),
        }
    }

    pub(super) fn key(&self) -> VersionKey {
        VersionKey { entry: self.key_prefix, version: self.version }
    }

    fn subject_hash(&self) -> u32 {
        if self.named { self.name } else { self.root }
    }

    /// Returns the sort key: publisher, entry, version.
    fn sort_key(&self) -> (u32, [u8; 16], u64) {
        (self.publisher, self.key_prefix, self.version)
    }
}

/// All rows and their indexes. Freed handles are reused.
#[derive(Clone, Debug, Default)]
pub(super) struct VersionTable {
    /// Pages of rows. All but the last are full.
    pages: Vec<Vec<Option<VersionRow>>>,
    free: Vec<u32>,
    by_entry: SortedHandles,
    /// Sorted by hash prefix, then by handle. Callers must compare the full root or name.
    by_root: SortedHandles,
    by_name: SortedHandles,
    /// The subject's hash and the handle of each row that has a lineage.
    with_lineage: BTreeSet<(u32, u32)>,
}

impl VersionTable {
    pub(super) fn get(&self, handle: u32) -> Option<&VersionRow> {
        let handle = handle as usize;
        self.pages.get(handle / PAGE_ROWS)?.get(handle % PAGE_ROWS)?.as_ref()
    }

    /// Adds a row and returns its handle.
    pub(super) fn add(&mut self, row: VersionRow) -> u32 {
        let handle = self.free.pop().unwrap_or_else(|| self.grow());
        if let Some(place) = self.slot(handle) {
            *place = Some(row);
        }
        let at = self.seek_entry(row.sort_key());
        self.by_entry.insert(at, handle);
        let at = self.seek_hash(&self.by_root, |row| row.root, row.root, handle);
        self.by_root.insert(at, handle);
        self.with_lineage.extend(row.has_lineage.then_some((row.subject_hash(), handle)));
        if row.named {
            let at = self.seek_hash(&self.by_name, |row| row.name, row.name, handle);
            self.by_name.insert(at, handle);
        }
        handle
    }

    /// Removes a row and frees its handle.
    pub(super) fn remove(&mut self, handle: u32) -> Option<VersionRow> {
        let row = *self.get(handle)?;
        let at = self.seek_entry(row.sort_key());
        self.by_entry.remove(at);
        let at = self.seek_hash(&self.by_root, |row| row.root, row.root, handle);
        self.by_root.remove(at);
        self.with_lineage.remove(&(row.subject_hash(), handle));
        if row.named {
            let at = self.seek_hash(&self.by_name, |row| row.name, row.name, handle);
            self.by_name.remove(at);
        }
        *self.slot(handle)? = None;
        self.free.push(handle);
        Some(row)
    }

    /// Returns the retained versions of a publisher's entry, as handles.
    pub(super) fn versions(&self, publisher: u32, place: &EntryKey) -> EntryVersions<u32> {
        let at = self.seek_entry((publisher, place.prefix(), 0));
        let retained = self.by_entry.iter_from(at).map_while(|handle| {
            let row = self.get(handle)?;
            let same_entry = (row.publisher, row.key_prefix) == (publisher, place.prefix());
            same_entry.then_some(RetainedVersion { version: row.version, floor: row.floor, value: handle })
        });
        // An entry has at most `MAX_VERSIONS` rows.
        EntryVersions::from_sorted(retained.collect())
    }

    /// Returns the lowest version of the publisher's entry with the greatest key.
    pub(super) fn eviction_candidate(&self, publisher: u32) -> Option<u32> {
        let end =
            self.by_entry.partition_point(|handle| self.get(handle).is_some_and(|row| row.publisher <= publisher));
        let last = self.get(self.by_entry.before(end)?).filter(|last| last.publisher == publisher)?;
        self.by_entry.get(self.seek_entry((publisher, last.key_prefix, 0)))
    }

    /// Returns the handles of the rows that may have this root.
    pub(super) fn with_root(&self, root: &Cid) -> impl Iterator<Item = u32> + '_ {
        let hash = root_hash(root);
        let at = self.seek_hash(&self.by_root, |row| row.root, hash, 0);
        self.by_root.iter_from(at).take_while(move |handle| self.get(*handle).is_some_and(|row| row.root == hash))
    }

    /// Returns the handles of the rows that may have this name.
    pub(super) fn with_name(&self, name: &str) -> impl Iterator<Item = u32> + '_ {
        let hash = name_hash(name);
        let at = self.seek_hash(&self.by_name, |row| row.name, hash, 0);
        self.by_name.iter_from(at).take_while(move |handle| self.get(*handle).is_some_and(|row| row.name == hash))
    }

    /// Returns one page of row keys starting at `from`, and the cursor of the next page. It examines about `rows` rows,
    /// and never splits the rows of one subject across pages.
    pub(super) fn subjects_from(&self, from: SubjectCursor, rows: usize) -> (Vec<VersionKey>, Option<SubjectCursor>) {
        let index = if from.unnamed { &self.by_root } else { &self.by_name };
        let hash_of = |row: &VersionRow| if from.unnamed { row.root } else { row.name };
        let handles = index.iter_from(self.seek_hash(index, hash_of, from.hash, 0));
        let mut keys = Vec::new();
        let mut last_hash = from.hash;
        for (seen, row) in handles.filter_map(|handle| self.get(handle)).enumerate() {
            let hash = hash_of(row);
            if seen >= rows && hash != last_hash {
                return (keys, Some(SubjectCursor { hash, ..from }));
            }
            last_hash = hash;
            // The `by_root` index also contains the named rows, which are listed through `by_name` instead.
            if row.named != from.unnamed {
                keys.push(row.key());
            }
        }
        (keys, (!from.unnamed).then_some(SubjectCursor { unnamed: true, hash: 0 }))
    }

    /// Returns the handles of the rows that may have this subject.
    pub(super) fn with_subject(&self, subject: &EntrySubject) -> Vec<u32> {
        match subject {
            EntrySubject::Name(name) => self.with_name(name).collect(),
            EntrySubject::Root(root) => {
                self.with_root(root).filter(|handle| self.get(*handle).is_some_and(|row| !row.named)).collect()
            }
        }
    }

    /// Returns whether a row with the subject of `version` may have a lineage.
    pub(super) fn has_lineage(&self, version: &Publication) -> bool {
        let hash = version.name.as_deref().map_or_else(|| root_hash(&version.root), name_hash);
        self.with_lineage.range((hash, 0)..=(hash, u32::MAX)).next().is_some()
    }

    fn seek_entry(&self, order: (u32, [u8; 16], u64)) -> HandlePosition {
        self.by_entry.partition_point(|handle| self.get(handle).is_some_and(|row| row.sort_key() < order))
    }

    fn seek_hash(
        &self,
        handles: &SortedHandles,
        hash_of: impl Fn(&VersionRow) -> u32,
        hash: u32,
        handle: u32,
    ) -> HandlePosition {
        handles.partition_point(|other| {
            let order = self.get(other).map_or(Ordering::Less, |row| hash_of(row).cmp(&hash));
            order.then(other.cmp(&handle)).is_lt()
        })
    }

    fn slot(&mut self, handle: u32) -> Option<&mut Option<VersionRow>> {
        let handle = handle as usize;
        self.pages.get_mut(handle / PAGE_ROWS)?.get_mut(handle % PAGE_ROWS)
    }

    /// Allocates a new handle. It fits in `u32`, because a process cannot hold 2^32 rows.
    fn grow(&mut self) -> u32 {
        if self.pages.last().is_none_or(|last| last.len() == PAGE_ROWS) {
            self.pages.push(Vec::with_capacity(if self.pages.is_empty() { 0 } else { PAGE_ROWS }));
        }
        let full = (self.pages.len() - 1) * PAGE_ROWS;
        let Some(last) = self.pages.last_mut() else { return 0 };
        last.push(None);
        (full + last.len() - 1) as u32
    }
}

/// Hashes the root again, because a publisher could choose many roots with one prefix and slow down their lookups.
fn root_hash(root: &Cid) -> u32 {
    hash_prefix(&root.to_bytes())
}

fn name_hash(name: &str) -> u32 {
    hash_prefix(name.as_bytes())
}

fn hash_prefix(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(blake3::hash(bytes).as_bytes().as_chunks().0[0])
}
