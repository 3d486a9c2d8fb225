//! What a folder's user has been shown: each path with its dots. A change on the disk replaces these and no others.
//!
//! It is no cache. It lives in the folder, so that a backup restores both together.

mod file;
mod old_log;
mod rows;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, OnceLock},
};

use p2p_node_content::scanner::{FolderFilter, PATTERN_FILE};
use p2p_node_vfs::tree::TreePath;
use p2p_protocol::two_way::{
    ContentId, DirectoryHead, Dot, ShownDirectory, ShownFile, StateFile, StateKind, StateLayout, VersionVector,
};
use serde::{Deserialize, Serialize};

use self::rows::{DISPLACED, INTENT, RecordStorage, numbered};
pub(super) use self::{file::RecordFile, rows::MIN_REUSED_BYTES};
use super::{entry::EntryDigest, scan::DirectoryOnDisk, swap::FileSwap};

/// The number of a directory in the record. It stays through a move, which therefore touches nothing inside.
pub(super) type DirectoryKey = u64;
pub(super) const TOP: DirectoryKey = 0;

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(super) struct DirectoryNote {
    pub(super) parent: DirectoryKey,
    pub(super) disk_name: String,
    /// The name that `disk_name` stands for.
    pub(super) name: String,
    /// See [`FolderDisk::identity`](super::FolderDisk::identity).
    pub(super) identity: Option<u64>,
    pub(super) disk_mode: Option<u32>,
    /// The directories of the state that it shows.
    pub(super) heads: Vec<DirectoryHead>,
    /// Whether it was excluded or unreadable at the last look, so that its absence is no deletion.
    pub(super) is_hidden: bool,
}

impl DirectoryNote {
    pub(super) fn id(&self) -> Dot {
        self.heads.first().map_or(Dot::TOP, |first| first.id)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct FileNote {
    /// The name that it has on other machines, if the disk has another.
    pub(super) stands_for: Option<String>,
    /// Each entry's directory and dot.
    pub(super) dots: Vec<(Dot, Dot)>,
    pub(super) kind: StateKind,
    pub(super) id: ContentId,
    pub(super) size: u64,
    /// The mode in the state, and the one that was read back from the disk.
    pub(super) mode: Option<u32>,
    pub(super) disk_mode: Option<u32>,
    /// `None` until the file has been read.
    pub(super) digest: Option<EntryDigest>,
    /// `None` if only the digest can tell whether it has changed.
    pub(super) stamp: Option<u64>,
    /// As [`DirectoryNote::is_hidden`].
    pub(super) is_hidden: bool,
}

impl FileNote {
    /// Returns the note of a file that is not on the disk yet.
    pub(super) fn of(file: &ShownFile, name: &str, disk_name: &str) -> Self {
        let content = file.content();
        Self {
            stands_for: (name != disk_name).then(|| name.to_owned()),
            dots: dots_of(file),
            kind: content.kind,
            id: content.id,
            size: content.size,
            mode: content.mode,
            disk_mode: None,
            digest: None,
            stamp: None,
            is_hidden: false,
        }
    }

    /// Returns the note with which the file counts as new. It keeps the name that the file stands for.
    pub(super) fn as_new(&self) -> Self {
        Self { dots: Vec::new(), id: [0; 32], digest: None, stamp: None, is_hidden: true, ..self.clone() }
    }

    pub(super) fn name<'a>(&'a self, disk_name: &'a str) -> &'a str {
        self.stands_for.as_deref().unwrap_or(disk_name)
    }

    /// Returns its entry in the state, unless another machine has replaced or deleted that. A conflict copy is stored
    /// under another name and has none, since sending it would end the conflict.
    pub(super) fn stored_entry(&self, disk_name: &str, layout: &StateLayout) -> Option<Arc<StateFile>> {
        self.dots.iter().find_map(|(directory, dot)| {
            let namesakes = layout.state.directories.get(directory)?.named(self.name(disk_name));
            namesakes.into_iter().find(|file| file.dot == *dot)
        })
    }

    /// Returns whether the disk shows no change of its mode.
    pub(super) fn has_mode(&self, disk_mode: Option<u32>) -> bool {
        self.disk_mode.zip(disk_mode).is_none_or(|(noted, found)| noted == found)
    }

    /// Returns whether it has the bytes of `file`. A dot says so even after a change of the key.
    pub(super) fn has_bytes_of(&self, file: &ShownFile) -> bool {
        let is_same = self.id == file.content().id && self.kind == file.content().kind;
        is_same || file.entries().iter().any(|entry| self.dots.contains(&(entry.directory, entry.dot)))
    }
}

pub(super) fn dots_of(file: &ShownFile) -> Vec<(Dot, Dot)> {
    file.entries().iter().map(|entry| (entry.directory, entry.dot)).collect()
}

/// A user's file that was moved into the private directory. It stays until no program can write to it any more.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct DisplacedFile {
    /// The directory that it was in, and then those above.
    pub(super) heads: Vec<DirectoryHead>,
    pub(super) name: String,
    pub(super) note: FileNote,
    /// In Unix milliseconds.
    pub(super) since: u64,
}

/// A step that is noted before it is taken. After a crash, the state or the disk shows whether it was.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum RecordIntent {
    /// These changes hold once the state has seen these writes.
    Commit(VersionVector, Vec<RecordChange>),
    /// A directory gets this place.
    Move(DirectoryKey, DirectoryNote),
    Swaps(Vec<FileSwap>),
}

/// Intents and the log of version 0.2 have these, so new kinds go at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum RecordChange {
    Name(String),
    /// The first contact is over.
    Joined,
    Seen(VersionVector),
    /// The writes beyond this vector are in no version.
    SeenOnly(VersionVector),
    Directory(DirectoryKey, Option<DirectoryNote>),
    File(DirectoryKey, String, Option<FileNote>),
    Displaced(u64, Option<Box<DisplacedFile>>),
    Intent(Option<RecordIntent>),
    /// The intended commit has happened.
    Committed,
}

pub(super) type NotedFiles = BTreeMap<String, Box<FileNote>>;

/// What every round must know of a directory's files, without reading their notes.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
struct NotedCounts {
    all: u64,
    visible: u64,
    has_patterns: bool,
}

#[derive(Default, Debug)]
pub(super) struct NotedDirectory {
    pub(super) note: DirectoryNote,
    files: OnceLock<NotedFiles>,
    counts: NotedCounts,
    /// By their names on the disk.
    pub(super) children: BTreeMap<String, DirectoryKey>,
    /// The directory of a state whose files it is known to have. Not saved, nor are the next two.
    pub(super) applied: Option<ShownDirectory>,
    pub(super) conflicts: u64,
    /// The names of the files whose modes could not be narrowed. The empty name is the directory itself.
    pub(super) refused_modes: Vec<String>,
}

impl NotedDirectory {
    pub(super) fn has_files(&self) -> bool {
        self.counts.all > 0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.counts.all == 0 && self.children.is_empty()
    }
}

#[derive(Default, Debug)]
pub(super) struct TwoWayRecord {
    pub(super) name: String,
    pub(super) is_joined: bool,
    /// Covers all dots in it.
    pub(super) seen: VersionVector,
    /// Has the top, and the parent and children of each. Boxed, because the map's nodes stay half empty.
    pub(super) directories: BTreeMap<DirectoryKey, Box<NotedDirectory>>,
    /// By their slots in the private directory.
    pub(super) displaced: BTreeMap<u64, DisplacedFile>,
    pub(super) intent: Option<RecordIntent>,
    storage: RecordStorage,
}

impl TwoWayRecord {
    /// Returns a record that has nothing, not even a file.
    pub(super) fn in_memory() -> Self {
        Self { directories: [(TOP, Box::default())].into(), ..Self::default() }
    }

    /// Makes a change, which the next [`flush`](Self::flush) saves together with all others or not at all.
    pub(super) fn change(&mut self, change: RecordChange) {
        self.storage.has_changes = true;
        match change {
            RecordChange::Name(name) => self.name = name,
            RecordChange::Joined => self.is_joined = true,
            RecordChange::Seen(seen) => self.seen.join(&seen),
            RecordChange::SeenOnly(seen) => self.seen = seen,
            RecordChange::Directory(TOP, _) => {}
            RecordChange::Directory(key, note) => {
                // The key may be used again.
                if note.is_none() && self.directories.contains_key(&key) {
                    self.forget_files(key);
                }
                self.storage.unsaved_directories.insert(key);
                self.place_directory(key, note);
            }
            RecordChange::File(key, name, note) => self.set_file(key, name, note),
            RecordChange::Displaced(slot, file) => {
                self.storage.set_row(numbered(DISPLACED, slot), file.as_ref());
                match file {
                    Some(file) => self.displaced.insert(slot, *file),
                    None => self.displaced.remove(&slot),
                };
            }
            RecordChange::Intent(intent) => {
                self.storage.set_row(vec![INTENT], intent.as_ref());
                self.intent = intent;
            }
            RecordChange::Committed => {
                if let Some(RecordIntent::Commit(seen, changes)) = self.intent.take() {
                    self.seen.join(&seen);
                    changes.into_iter().for_each(|change| self.change(change));
                }
                self.change(RecordChange::Intent(None));
            }
        }
    }

    pub(super) fn forget_files(&mut self, key: DirectoryKey) {
        for name in Vec::from_iter(self.files(key).keys().cloned()) {
            self.change(RecordChange::File(key, name, None));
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

    /// Returns a directory by a key that the record has given.
    pub(super) fn directory(&self, key: DirectoryKey) -> &NotedDirectory {
        &self.directories[&key]
    }

    pub(super) fn file(&self, key: DirectoryKey, disk_name: &str) -> Option<&FileNote> {
        self.directories.get(&key)?;
        Some(self.files(key).get(disk_name)?)
    }

    /// As [`file`](Self::file), but cheap enough to ask of every directory.
    pub(super) fn pattern_file(&self, key: DirectoryKey) -> Option<&FileNote> {
        if self.directory(key).counts.has_patterns { self.file(key, PATTERN_FILE) } else { None }
    }

    /// Returns the files of a directory that are not hidden. It reads nothing of one that is left out.
    pub(super) fn visible_files(&self, key: DirectoryKey) -> impl Iterator<Item = (&String, &FileNote)> {
        let files = (self.directory(key).counts.visible > 0).then(|| self.files(key));
        files.into_iter().flatten().map(|(name, note)| (name, &**note)).filter(|(_, note)| !note.is_hidden)
    }

    pub(super) fn free_key(&self) -> DirectoryKey {
        self.directories.keys().next_back().map_or(1, |last| last + 1)
    }

    /// Returns a directory and those above it, without the top.
    pub(super) fn upwards(&self, key: DirectoryKey) -> impl Iterator<Item = &DirectoryNote> {
        let note = |key| (key != TOP).then(|| &self.directory(key).note);
        std::iter::successors(note(key), move |below| note(below.parent))
    }

    pub(super) fn path(&self, key: DirectoryKey) -> TreePath {
        let mut path: TreePath = self.upwards(key).map(|note| note.disk_name.clone()).collect();
        path.reverse();
        path
    }

    /// Returns a directory and all below it that the walk `enters`, each after its parent.
    pub(super) fn below(&self, key: DirectoryKey, enters: impl Fn(DirectoryKey) -> bool) -> Vec<DirectoryKey> {
        let mut keys = vec![key];
        let mut next = 0;
        while let Some(key) = keys.get(next).copied() {
            keys.extend(self.directory(key).children.values().copied().filter(|child| enters(*child)));
            next += 1;
        }
        keys
    }

    /// Returns the directories by the ids that they show.
    pub(super) fn by_id(&self) -> HashMap<Dot, DirectoryKey> {
        self.directories.iter().flat_map(|(key, of)| of.note.heads.iter().map(move |head| (head.id, *key))).collect()
    }

    pub(super) fn has_identity(&self, identity: Option<u64>) -> bool {
        identity.is_some() && self.directories.values().any(|directory| directory.note.identity == identity)
    }

    pub(super) fn file_count(&self) -> u64 {
        self.directories.values().map(|directory| directory.counts.all).sum()
    }

    /// Marks the entry `name` of a directory, and all below it, as one that cannot be seen.
    pub(super) fn hide(&mut self, above: DirectoryKey, name: &str) {
        if let Some(note) = self.file(above, name).filter(|note| !note.is_hidden).cloned() {
            self.change(RecordChange::File(above, name.to_owned(), Some(FileNote { is_hidden: true, ..note })));
        }
        let Some(child) = self.directory(above).children.get(name) else { return };
        for key in self.below(*child, |_| true) {
            let note = &self.directory(key).note;
            let files = self.visible_files(key).map(|(name, note)| {
                RecordChange::File(key, name.clone(), Some(FileNote { is_hidden: true, ..FileNote::clone(note) }))
            });
            let own = || RecordChange::Directory(key, Some(DirectoryNote { is_hidden: true, ..note.clone() }));
            let changes: Vec<_> = files.chain((!note.is_hidden).then(own)).collect();
            changes.into_iter().for_each(|change| self.change(change));
        }
    }

    /// Hides the entries of a `scanned` directory that `filter` leaves out.
    pub(super) fn hide_excluded(&mut self, key: DirectoryKey, scanned: &DirectoryOnDisk, filter: &FolderFilter) {
        let files = if scanned.has_recorded_files { None } else { Some(self.visible_files(key)) };
        let files = files.into_iter().flatten().map(|(name, note)| (name, note.kind == StateKind::Repository));
        let children = self.directory(key).children.iter().filter(|(_, child)| !self.directory(**child).note.is_hidden);
        let entries = files.chain(children.map(|(name, _)| (name, true)));
        let excluded = entries.filter(|(name, is_directory)| filter.excludes(&scanned.path, name, *is_directory));
        for name in excluded.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.hide(key, &name);
        }
    }

    /// Makes all count as new whose dots are beyond `seen`, because the versions with them are lost.
    pub(super) fn forget_unknown(&mut self, seen: &VersionVector) {
        // With a name that was begun anew this is a first contact, at which an outdated file takes no stored one's name.
        if seen.is_unrelated_to(&self.seen) {
            self.is_joined = false;
        }
        let mut changes = vec![RecordChange::SeenOnly(seen.clone())];
        for (key, noted) in &self.directories {
            let note = &noted.note;
            if !note.heads.iter().all(|head| seen.has_seen(head.place.dot)) {
                let heads = note.heads.iter().filter(|head| seen.has_seen(head.id)).cloned().collect();
                changes.push(RecordChange::Directory(*key, Some(DirectoryNote { heads, ..note.clone() })));
            }
            for (name, note) in
                self.files(*key).iter().filter(|(_, note)| !note.dots.iter().all(|(_, dot)| seen.has_seen(*dot)))
            {
                changes.push(RecordChange::File(*key, name.clone(), Some(note.as_new())));
            }
        }
        changes.into_iter().for_each(|change| self.change(change));
    }
}
