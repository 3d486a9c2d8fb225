//! The inventory of a two-way folder: every path that has been synced to this disk, with its dots. A local change
//! replaces exactly these dots, because they are the writes that the user has seen.
//!
//! The inventory is not a cache. It is stored inside the folder, so that a backup restores both together.

use self::rows::{DISPLACED, INTENT, InventoryStorage, numbered};
use super::disk::entry::EntryDigest;

mod file;
mod old_log;
mod rows;
pub(crate) mod stored_names;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, OnceLock},
};

use p2p_node_content::scanner::PATTERN_FILE;
use p2p_node_vfs::trees::TreePath;
use p2p_protocol::two_way::{
    ContentId, DatabaseLog, DirectoryHead, Dot, EntryContent, ShownDirectory, ShownFile, StateFile, StateKind,
    StateLayout, VersionVector,
};
use serde::{Deserialize, Serialize};

pub(crate) use self::rows::MIN_REUSED_BYTES;

/// Identifies a directory in the inventory. The key does not change when the directory moves, so a move does not touch
/// the entries inside it.
pub(crate) type DirectoryKey = u64;
pub(crate) const TOP: DirectoryKey = 0;

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct DirectoryNote {
    pub(crate) parent: DirectoryKey,
    pub(crate) disk_name: String,
    /// The directory's name in the synced state, which may differ from `disk_name`.
    pub(crate) name: String,
    /// See [`FolderDisk::identity`](super::disk::FolderDisk::identity).
    pub(crate) identity: Option<u64>,
    pub(crate) disk_mode: Option<u32>,
    /// The directories of the state that this directory on disk represents.
    pub(crate) heads: Vec<DirectoryHead>,
    /// Whether the entry was excluded or unreadable at the last scan. If so, its absence does not count as a deletion.
    pub(crate) is_hidden: bool,
}

impl DirectoryNote {
    pub(crate) fn id(&self) -> Dot {
        self.heads.first().map_or(Dot::TOP, |first| first.id)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct FileNote {
    /// The file's name on other machines, if it has a different name on this disk.
    pub(crate) stands_for: Option<String>,
    /// The directory id and the [dots](StateFile::dots) of each entry of the state that this file represents.
    pub(crate) dots: Vec<(Dot, Dot)>,
    pub(crate) kind: StateKind,
    pub(crate) id: ContentId,
    pub(crate) size: u64,
    /// The mode in the synced state. `disk_mode` is the mode that was read back from the disk.
    pub(crate) mode: Option<u32>,
    pub(crate) disk_mode: Option<u32>,
    /// `None` until the file has been read.
    pub(crate) digest: Option<EntryDigest>,
    /// A hash of the file's size, times and inode. `None` if only the digest can show whether the file has changed.
    pub(crate) stamp: Option<u64>,
    /// As [`DirectoryNote::is_hidden`].
    pub(crate) is_hidden: bool,
    /// The [modification time](super::scan::dates) that the file had on this disk when it was last synced, in Unix
    /// seconds, if it is known. It is saved after the note in the file's row.
    #[serde(skip)]
    pub(crate) date: Option<i64>,
    /// Set for a repository, if it is known. It is saved after `date`.
    #[serde(skip)]
    pub(crate) base: Option<Box<RepositoryBase>>,
    /// The [local bits](super::disk::FolderDisk::local_bits) that the file had when it was last synced. Only further
    /// ones narrow `mode`: a file that has merely inherited an ACL here must keep its mode where it came from. They are
    /// saved after `base`.
    #[serde(skip)]
    pub(crate) local_bits: u32,
}

impl FileNote {
    /// Returns a note of `content` that has no dots, and says nothing about the disk.
    pub(crate) fn new(content: &EntryContent) -> Self {
        Self {
            stands_for: None,
            dots: Vec::new(),
            kind: content.kind,
            id: content.id,
            size: content.size,
            mode: content.mode,
            disk_mode: None,
            digest: None,
            stamp: None,
            is_hidden: false,
            date: None,
            base: None,
            local_bits: 0,
        }
    }

    /// Returns the note of a file that is not on the disk yet.
    pub(crate) fn of(file: &ShownFile, name: &str, disk_name: &str) -> Self {
        let stands_for = (name != disk_name).then(|| name.to_owned());
        Self { stands_for, dots: dots_of(file), ..Self::new(file.content()) }
    }

    /// Returns a copy of the note that makes the file count as new. The file's name on other machines is kept.
    pub(crate) fn as_new(&self) -> Self {
        Self { dots: Vec::new(), id: [0; 32], digest: None, stamp: None, is_hidden: true, ..self.clone() }
    }

    pub(crate) fn name<'a>(&'a self, disk_name: &'a str) -> &'a str {
        self.stands_for.as_deref().unwrap_or(disk_name)
    }

    /// Returns the file's entry in the state, unless another machine has replaced or deleted it. Returns `None` for a
    /// conflict copy, which is stored under another name, since sending it would resolve the conflict.
    pub(crate) fn stored_entry(&self, disk_name: &str, layout: &StateLayout) -> Option<Arc<StateFile>> {
        self.stored_entries(disk_name, layout).next()
    }

    /// Like [`stored_entry`](Self::stored_entry), but returns all entries. They include other machines' minor changes
    /// to the file.
    pub(crate) fn stored_entries(&self, disk_name: &str, layout: &StateLayout) -> impl Iterator<Item = Arc<StateFile>> {
        self.dots.iter().flat_map(move |(directory, dot)| {
            let namesakes = layout.state.directories.get(directory).map(|stored| stored.named(self.name(disk_name)));
            namesakes.into_iter().flatten().filter(move |file| file.real_write() == *dot)
        })
    }

    /// Returns the mode to send for this file, now that it has these `local_bits`.
    pub(crate) fn narrowed_mode(&self, local_bits: u32) -> Option<u32> {
        self.mode.map(|mode| mode & !(local_bits & !self.local_bits))
    }

    /// Returns whether `disk_mode` matches the recorded mode on disk. An unknown mode counts as a match.
    pub(crate) fn has_mode(&self, disk_mode: Option<u32>) -> bool {
        self.disk_mode.zip(disk_mode).is_none_or(|(noted, found)| noted == found)
    }

    /// Returns whether the recorded file has the same content as `file`. A shared dot proves that even after the
    /// encryption key has changed.
    pub(crate) fn has_bytes_of(&self, file: &ShownFile) -> bool {
        let is_same = self.id == file.content().id && self.kind == file.content().kind;
        let has_seen = |entry: &StateFile, dot| self.dots.contains(&(entry.directory, dot));
        if self.kind == StateKind::Repository {
            // A fetch changes the content, although it is a minor change.
            return is_same || has_seen(file.entry(), file.entry().dot);
        }
        is_same || file.entries().iter().any(|entry| has_seen(entry, entry.real_write()))
    }
}

pub(crate) fn dots_of(file: &ShownFile) -> Vec<(Dot, Dot)> {
    dots_of_entries(file.entries())
}

pub(crate) fn dots_of_entries(entries: &[Arc<StateFile>]) -> Vec<(Dot, Dot)> {
    let mut dots = Vec::new();
    for place in entries.iter().flat_map(|entry| entry.dots().map(|dot| (entry.directory, dot))) {
        // Concurrent minor changes name the same write.
        if !dots.contains(&place) {
            dots.push(place);
        }
    }
    dots
}

/// A user's file that was replaced and moved into the private directory. It is kept until no program can write to it
/// any more.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct DisplacedFile {
    /// The directory that contained the file, followed by its ancestors.
    pub(crate) heads: Vec<DirectoryHead>,
    pub(crate) name: String,
    pub(crate) note: FileNote,
    /// When the file was displaced, in Unix milliseconds.
    pub(crate) since: u64,
}

/// The creation, replacement or deletion of one file on disk. The inventory describes the file that is there
/// beforehand.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FileSwap {
    pub(crate) slot: u64,
    pub(crate) directory: DirectoryKey,
    pub(crate) disk_name: String,
    /// The new file that is staged in the slot, or `None` for a deletion. `logs` lists its database logs.
    pub(crate) new: Option<FileNote>,
    pub(crate) logs: Vec<DatabaseLog>,
}

/// A repository as it last arrived or was last sent as a real write, and so without this machine's later fetches.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct RepositoryBase {
    /// The CID of the stored repository, in binary form.
    pub(crate) root: Vec<u8>,
    pub(crate) bytes: u64,
    pub(crate) digest: EntryDigest,
    /// The digest after the fetches of the replaced repository were added, if there were any.
    pub(crate) with_fetched: Option<EntryDigest>,
}

/// A write-ahead intent: a step that is recorded before it is performed. After a crash, the state or the disk shows
/// whether it took place.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum InventoryIntent {
    /// A commit. The changes apply to the inventory once the state includes the writes in the version vector.
    Commit(VersionVector, Vec<InventoryChange>),
    /// A move of a directory to the location in the note.
    Move(DirectoryKey, DirectoryNote),
    Swaps(Vec<FileSwap>),
}

/// One change to the inventory. These are serialised in intents and in the log of release 0.2, so new variants must be
/// added at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum InventoryChange {
    Name(String),
    /// The folder's first sync with its name is complete.
    Joined,
    Seen(VersionVector),
    /// Replaces `seen` with this vector, because the writes beyond it are not in any version.
    SeenOnly(VersionVector),
    Directory(DirectoryKey, Option<DirectoryNote>),
    File(DirectoryKey, String, Option<FileNote>),
    Displaced(u64, Option<Box<DisplacedFile>>),
    Intent(Option<InventoryIntent>),
    /// The commit recorded in the intent has succeeded.
    Committed,
}

pub(crate) type NotedFiles = BTreeMap<String, Box<FileNote>>;

/// A summary of a directory's files, so that rounds need not load the notes of all files.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
struct NotedCounts {
    all: u64,
    visible: u64,
    has_patterns: bool,
}

#[derive(Default, Debug)]
pub(crate) struct NotedDirectory {
    pub(crate) note: DirectoryNote,
    files: OnceLock<NotedFiles>,
    counts: NotedCounts,
    /// The subdirectories, by their names on disk.
    pub(crate) children: BTreeMap<String, DirectoryKey>,
    /// The directory of the state whose files are known to be written to this directory. This field and the next three
    /// are not persisted.
    pub(crate) applied: Option<ShownDirectory>,
    pub(crate) conflicts: u64,
    /// The names of the files whose modes could not be restricted. An empty name stands for the directory itself.
    pub(crate) refused_modes: Vec<String>,
    /// The names of the files whose group could not be kept.
    pub(crate) lost_groups: Vec<String>,
}

impl NotedDirectory {
    pub(crate) fn has_files(&self) -> bool {
        self.counts.all > 0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.counts.all == 0 && self.children.is_empty()
    }
}

#[derive(Default, Debug)]
pub(crate) struct Inventory {
    pub(crate) name: String,
    pub(crate) is_joined: bool,
    /// A version vector that covers all dots in the inventory.
    pub(crate) seen: VersionVector,
    /// All recorded directories. The map always contains the top directory, and the parent and children of each entry.
    /// The values are boxed because the map's nodes stay half empty.
    pub(crate) directories: BTreeMap<DirectoryKey, Box<NotedDirectory>>,
    /// The displaced files, by their slot numbers in the private directory.
    pub(crate) displaced: BTreeMap<u64, DisplacedFile>,
    pub(crate) intent: Option<InventoryIntent>,
    storage: InventoryStorage,
}

impl Inventory {
    /// Returns an empty inventory that has no backing file.
    pub(crate) fn in_memory() -> Self {
        Self { directories: [(TOP, Box::default())].into(), ..Self::default() }
    }

    /// Applies a change in memory. The next [`flush`](Self::flush) saves all pending changes atomically.
    pub(crate) fn change(&mut self, change: InventoryChange) {
        self.storage.has_changes = true;
        match change {
            InventoryChange::Name(name) => self.name = name,
            InventoryChange::Joined => self.is_joined = true,
            InventoryChange::Seen(seen) => self.seen.join(&seen),
            InventoryChange::SeenOnly(seen) => self.seen = seen,
            InventoryChange::Directory(TOP, _) => {}
            InventoryChange::Directory(key, note) => {
                // Remove the directory's files too, because its key may be reused.
                if note.is_none() && self.directories.contains_key(&key) {
                    self.forget_files(key);
                }
                self.storage.unsaved_directories.insert(key);
                self.place_directory(key, note);
            }
            InventoryChange::File(key, name, note) => self.set_file(key, name, note),
            InventoryChange::Displaced(slot, file) => {
                self.storage.set_row(numbered(DISPLACED, slot), file.as_ref());
                match file {
                    Some(file) => self.displaced.insert(slot, *file),
                    None => self.displaced.remove(&slot),
                };
            }
            InventoryChange::Intent(intent) => {
                self.storage.set_row(vec![INTENT], intent.as_ref());
                self.intent = intent;
            }
            InventoryChange::Committed => {
                if let Some(InventoryIntent::Commit(seen, changes)) = self.intent.take() {
                    self.seen.join(&seen);
                    changes.into_iter().for_each(|change| self.change(change));
                }
                self.change(InventoryChange::Intent(None));
            }
        }
    }

    pub(crate) fn forget_files(&mut self, key: DirectoryKey) {
        for name in Vec::from_iter(self.files(key).keys().cloned()) {
            self.change(InventoryChange::File(key, name, None));
        }
    }

    fn set_file(&mut self, key: DirectoryKey, name: String, new: Option<FileNote>) {
        let old = self.file(key, &name).cloned();
        let Some(NotedDirectory { files, counts, applied, .. }) = self.directories.get_mut(&key).map(Box::as_mut)
        else {
            return;
        };
        let files = files.get_mut().expect("the look at the old note has loaded them");
        self.storage.set_file(key, &name, old.as_ref(), new.as_ref());
        counts.visible += u64::from(new.as_ref().is_some_and(|new| !new.is_hidden));
        counts.visible = counts.visible.saturating_sub(old.is_some_and(|old| !old.is_hidden).into());
        match new {
            Some(new) => files.insert(name, new.into()),
            None => files.remove(&name),
        };
        counts.all = files.len() as u64;
        counts.has_patterns = files.contains_key(PATTERN_FILE);
        *applied = None;
    }

    fn place_directory(&mut self, key: DirectoryKey, note: Option<DirectoryNote>) {
        let old = self.directories.remove(&key).unwrap_or_default();
        if let Some(parent) = self.directories.get_mut(&old.note.parent)
            && parent.children.get(&old.note.disk_name) == Some(&key)
        {
            parent.children.remove(&old.note.disk_name);
        }
        if let Some(note) = note {
            self.directories.entry(note.parent).or_default().children.insert(note.disk_name.clone(), key);
            self.directories.insert(key, NotedDirectory { note, applied: None, ..*old }.into());
        }
    }

    /// Returns the directory with this `key`, which must have come from this inventory.
    pub(crate) fn directory(&self, key: DirectoryKey) -> &NotedDirectory {
        &self.directories[&key]
    }

    pub(crate) fn file(&self, key: DirectoryKey, disk_name: &str) -> Option<&FileNote> {
        self.directories.get(&key)?;
        Some(self.files(key).get(disk_name)?)
    }

    /// Returns the note of a directory's pattern file. Unlike [`file`](Self::file), it is cheap enough to call for
    /// every directory.
    pub(crate) fn pattern_file(&self, key: DirectoryKey) -> Option<&FileNote> {
        if self.directory(key).counts.has_patterns { self.file(key, PATTERN_FILE) } else { None }
    }

    /// Returns the files of a directory that are not hidden. If all are hidden, as in an excluded directory, nothing is
    /// read from disk.
    pub(crate) fn visible_files(&self, key: DirectoryKey) -> impl Iterator<Item = (&String, &FileNote)> {
        let files = (self.directory(key).counts.visible > 0).then(|| self.files(key));
        files.into_iter().flatten().map(|(name, note)| (name, &**note)).filter(|(_, note)| !note.is_hidden)
    }

    pub(crate) fn free_key(&self) -> DirectoryKey {
        self.directories.keys().next_back().map_or(1, |last| last + 1)
    }

    /// Returns a directory and its ancestors, except for the top directory.
    pub(crate) fn upwards(&self, key: DirectoryKey) -> impl Iterator<Item = &DirectoryNote> {
        let note = |key| (key != TOP).then(|| &self.directory(key).note);
        std::iter::successors(note(key), move |below| note(below.parent))
    }

    pub(crate) fn path(&self, key: DirectoryKey) -> TreePath {
        let mut path: TreePath = self.upwards(key).map(|note| note.disk_name.clone()).collect();
        path.reverse();
        path
    }

    /// Returns a directory and its descendants, each after its parent. Only subdirectories for which `enters` returns
    /// `true` are visited.
    pub(crate) fn below(&self, key: DirectoryKey, enters: impl Fn(DirectoryKey) -> bool) -> Vec<DirectoryKey> {
        let mut keys = vec![key];
        let mut next = 0;
        while let Some(key) = keys.get(next).copied() {
            keys.extend(self.directory(key).children.values().copied().filter(|child| enters(*child)));
            next += 1;
        }
        keys
    }

    /// Returns a map from the ids of the state's directories to the recorded directories that represent them.
    pub(crate) fn by_id(&self) -> HashMap<Dot, DirectoryKey> {
        self.directories.iter().flat_map(|(key, of)| of.note.heads.iter().map(move |head| (head.id, *key))).collect()
    }

    pub(crate) fn has_identity(&self, identity: Option<u64>) -> bool {
        identity.is_some() && self.directories.values().any(|directory| directory.note.identity == identity)
    }

    pub(crate) fn file_count(&self) -> u64 {
        self.directories.values().map(|directory| directory.counts.all).sum()
    }

    /// Marks the entry `name` of a directory, and everything below it, as hidden, so that its absence does not count as
    /// a deletion.
    pub(crate) fn hide(&mut self, above: DirectoryKey, name: &str) {
        if let Some(note) = self.file(above, name).filter(|note| !note.is_hidden).cloned() {
            self.change(InventoryChange::File(above, name.to_owned(), Some(FileNote { is_hidden: true, ..note })));
        }
        let Some(child) = self.directory(above).children.get(name) else { return };
        for key in self.below(*child, |_| true) {
            let note = &self.directory(key).note;
            let files = self.visible_files(key).map(|(name, note)| {
                InventoryChange::File(key, name.clone(), Some(FileNote { is_hidden: true, ..FileNote::clone(note) }))
            });
            let own = || InventoryChange::Directory(key, Some(DirectoryNote { is_hidden: true, ..note.clone() }));
            let changes: Vec<_> = files.chain((!note.is_hidden).then(own)).collect();
            changes.into_iter().for_each(|change| self.change(change));
        }
    }

    /// Marks every entry whose dots are not covered by `seen` as new, because the versions that contained them are
    /// lost.
    pub(crate) fn forget_unknown(&mut self, seen: &VersionVector) {
        // If the name was recreated with unrelated content, treat this as a first sync, in which an outdated local file
        // does not take a stored file's name.
        if seen.is_unrelated_to(&self.seen) {
            self.is_joined = false;
        }
        let mut changes = vec![InventoryChange::SeenOnly(seen.clone())];
        for (key, noted) in &self.directories {
            let note = &noted.note;
            if !note.heads.iter().all(|head| seen.has_seen(head.place.dot)) {
                let heads = note.heads.iter().filter(|head| seen.has_seen(head.id)).cloned().collect();
                changes.push(InventoryChange::Directory(*key, Some(DirectoryNote { heads, ..note.clone() })));
            }
            for (name, note) in
                self.files(*key).iter().filter(|(_, note)| !note.dots.iter().all(|(_, dot)| seen.has_seen(*dot)))
            {
                changes.push(InventoryChange::File(*key, name.clone(), Some(note.as_new())));
            }
        }
        changes.into_iter().for_each(|change| self.change(change));
    }
}
