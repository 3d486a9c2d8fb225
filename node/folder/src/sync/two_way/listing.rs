//! Describes what a scan has found on disk.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use p2p_node_content::scanner::{HoldCause, WithheldPaths};
use p2p_node_platform::FileTime;
use p2p_node_util::plain_text::composed;
use p2p_node_vfs::trees::{TreePath, composed_path};
use p2p_protocol::two_way::{ContentId, EntryContent, StateFile, StateKind, StateLayout};

use super::{
    disk::{child_path, entry::EntryDigest},
    inventory::{DirectoryKey, FileNote, Inventory, NotedFiles},
};

/// The result of reading an entry from disk.
#[derive(Clone, Debug)]
pub(crate) struct ReadEntry {
    /// The entry's content, with the [portable](super::disk::FolderDisk::portable_mode) form of `disk_mode`.
    pub(crate) content: EntryContent,
    pub(crate) disk_mode: Option<u32>,
    /// The id that other frontends derive from the entry's root, which depends on the chunk boundaries actually used.
    /// The id in `content` uses the standard boundaries, on which all releases agree.
    pub(crate) id_as_cut: ContentId,
    pub(crate) digest: EntryDigest,
    pub(crate) stamp: Option<u64>,
    /// Whether the entry's chunks were stored, as opposed to only hashed.
    pub(crate) is_stored: bool,
}

impl ReadEntry {
    /// Returns the bits of the mode on disk that depend on the entry's ACL or group.
    pub(crate) fn local_bits(&self) -> u32 {
        self.disk_mode.zip(self.content.mode).map_or(0, |(on_disk, portable)| on_disk & !portable)
    }
}

/// What is sent as the [modification time](super::scan::dates) of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SentDate {
    /// The time on disk, if something else has changed.
    OnDisk,
    /// The time on disk, which is the only change.
    Changed,
    /// This stored time, because only the mode has changed.
    Stored(FileTime),
}

#[derive(Debug)]
pub(crate) struct ScannedFile {
    pub(crate) kind: StateKind,
    pub(crate) size: u64,
    pub(crate) inode: u64,
    pub(crate) mode: Option<u32>,
    /// The modification time, in Unix seconds.
    pub(crate) modified: i64,
    pub(crate) sent_date: SentDate,
    /// A hash of the file's size, times and inode. `None` if the file was written too recently for that to be reliable.
    pub(crate) stamp: Option<u64>,
    pub(crate) is_busy: bool,
    /// Whether the file has more than one hard link.
    pub(crate) has_other_names: bool,
    /// Whether a sibling file is named like a database log of this file.
    pub(crate) has_companions: bool,
    /// The file's content, if it differs from the inventory and has been read.
    pub(crate) read: Option<Box<ReadEntry>>,
}

#[derive(Default, Debug)]
pub(crate) struct DirectoryOnDisk {
    /// The index of the parent directory in the scan.
    pub(crate) parent: usize,
    /// The path, with the names as they are spelled on disk.
    pub(crate) path: TreePath,
    pub(crate) identity: Option<u64>,
    pub(crate) mode: Option<u32>,
    pub(crate) portable_mode: Option<u32>,
    /// The matching directory in the inventory, if there is one.
    pub(crate) key: Option<DirectoryKey>,
    /// The names to which the scan of this directory was restricted. `None` if it covered all names.
    pub(crate) only: Option<BTreeSet<String>>,
    pub(crate) files: BTreeMap<String, ScannedFile>,
    /// Whether all files in the directory match the inventory. They are then omitted from `files`, so that a scan needs
    /// little memory.
    pub(crate) has_recorded_files: bool,
    pub(crate) children: BTreeSet<String>,
    /// The entries that are excluded or unreadable.
    pub(crate) hidden: BTreeSet<String>,
    /// The paths of the hidden entries that are outside `--only`.
    pub(crate) unchosen: Vec<TreePath>,
    /// The number of hidden entries that are online-only cloud placeholders.
    pub(crate) placeholders: u64,
    /// The entries that changed while they were being scanned.
    pub(crate) unsteady: BTreeSet<String>,
    /// Whether the directory has no entries at all, not even excluded ones.
    pub(crate) is_empty: bool,
}

impl DirectoryOnDisk {
    pub(crate) fn disk_name(&self) -> &str {
        self.path.last().map_or("", String::as_str)
    }

    /// Returns whether the stamps prove that the directory contains exactly the `noted` files, unchanged.
    pub(crate) fn matches(&self, noted: &NotedFiles) -> bool {
        let is_same = |(file, note): (&ScannedFile, &FileNote)| {
            let is_proven = !note.is_hidden && note.digest.is_some() && note.stamp.is_some();
            is_proven
                && note.date == Some(file.modified)
                && (file.kind, file.size, file.mode, file.stamp) == (note.kind, note.size, note.disk_mode, note.stamp)
        };
        self.files.keys().eq(noted.keys()) && self.files.values().zip(noted.values().map(Box::as_ref)).all(is_same)
    }

    /// Returns the stored entries that have the same path as this directory's entry `name`.
    pub(crate) fn stored_namesakes(&self, name: &str, layout: &StateLayout) -> Vec<Arc<StateFile>> {
        let Some(number) = layout.find(&composed_path(&self.path)) else { return Vec::new() };
        layout.directories[number].parts.iter().flat_map(|part| part.named(&composed(name))).collect()
    }

    /// Returns whether the scan would have found an entry of this name.
    pub(crate) fn covers(&self, name: &str) -> bool {
        !self.hidden.contains(name)
            && !self.unsteady.contains(name)
            && self.only.as_ref().is_none_or(|only| only.contains(name))
    }
}

/// The result of a scan: the listed directories, with the top first and each after its parent.
#[derive(Default, Debug)]
pub(crate) struct FolderScan {
    pub(crate) directories: Vec<DirectoryOnDisk>,
    /// The directories that have moved, and whose content is left for the next scan.
    pub(crate) unlisted: Vec<TreePath>,
    /// The directories that could not be listed.
    pub(crate) unreadable: Vec<TreePath>,
    pub(crate) is_whole: bool,
    /// The entries that are excluded only by held patterns. Set only by a full scan.
    pub(crate) withheld: WithheldPaths,
}

impl FolderScan {
    pub(crate) fn keys(&self) -> HashSet<DirectoryKey> {
        self.directories.iter().filter_map(|directory| directory.key).collect()
    }

    /// Returns the paths of the files that have been read.
    pub(crate) fn read_paths(&self) -> Vec<TreePath> {
        let mut paths = Vec::new();
        for scanned in &self.directories {
            let read = scanned.files.iter().filter(|(_, file)| file.read.is_some());
            paths.extend(read.map(|(name, _)| child_path(&scanned.path, name)));
        }
        paths
    }

    /// Returns the recorded directories that the scan looked for and found nowhere, without their descendants.
    pub(crate) fn gone_directories(&self, inventory: &Inventory) -> Vec<DirectoryKey> {
        let found = self.keys();
        let mut gone = Vec::new();
        for (scanned, key) in self.recorded() {
            let children = inventory.directory(key).children.iter();
            gone.extend(
                children.filter(|(name, key)| scanned.covers(name) && !found.contains(key)).map(|(_, key)| *key),
            );
        }
        gone
    }

    /// Returns the recorded files that are missing from the listed directories.
    pub(crate) fn gone_files<'a>(
        &'a self,
        inventory: &'a Inventory,
    ) -> impl Iterator<Item = (DirectoryKey, &'a String)> {
        self.recorded().filter(|(scanned, _)| !scanned.has_recorded_files).flat_map(|(scanned, key)| {
            let names = inventory.files(key).keys();
            names.filter(|name| scanned.covers(name) && !scanned.files.contains_key(*name)).map(move |name| (key, name))
        })
    }

    pub(crate) fn recorded(&self) -> impl Iterator<Item = (&DirectoryOnDisk, DirectoryKey)> {
        self.directories.iter().filter_map(|scanned| Some((scanned, scanned.key?)))
    }

    /// Matches the directories that were not recognised by identity to recorded directories: first by path, and
    /// otherwise to a directory in `gone` that had the same entries.
    pub(crate) fn recognise(&mut self, inventory: &Inventory, gone: Vec<DirectoryKey>) {
        let entries_of = |key: DirectoryKey| {
            let files = inventory.files(key).iter().map(|(name, note)| (name.clone(), note.size));
            (
                files.chain(inventory.directory(key).children.keys().map(|name| (name.clone(), 0))).collect::<Vec<_>>(),
                key,
            )
        };
        let visible = gone.into_iter().filter(|key| !inventory.directory(*key).note.is_hidden);
        let gone: HashMap<_, _> = visible.map(entries_of).filter(|(entries, _)| !entries.is_empty()).collect();
        let mut taken = self.keys();
        for index in 1..self.directories.len() {
            let scanned = &self.directories[index];
            let above = self.directories[scanned.parent].key.map(|key| inventory.directory(key));
            let by_path = || above?.children.get(scanned.disk_name()).filter(|key| !taken.contains(key));
            let by_entries = || {
                let files = scanned.files.iter().map(|(name, file)| (name.clone(), file.size));
                gone.get(&files.chain(scanned.children.iter().map(|name| (name.clone(), 0))).collect::<Vec<_>>())
            };
            if scanned.key.is_none() {
                self.directories[index].key = by_path().or_else(by_entries).copied().filter(|key| taken.insert(*key));
            }
        }
    }
}

/// The entries that are excluded only by patterns that the folder does not have. They are not sent until the user
/// consents.
#[derive(Clone, Debug)]
pub struct WithheldEntries {
    /// The path of the first entry, relative to the folder.
    pub first: String,
    /// The number of entries. A directory counts as one.
    pub count: usize,
    /// Why the first is held back.
    pub cause: HoldCause,
}

impl WithheldEntries {
    /// Returns the group of entries that the next confirmation applies to. Entries withheld by `.stignore` come last,
    /// because that question can stay open for a long time.
    pub(crate) fn of(withheld: &WithheldPaths) -> Option<Self> {
        let lost = withheld.iter().find(|(_, cause)| **cause != HoldCause::Syncthing);
        let (first, cause) = lost.or(withheld.first_key_value())?;
        let count = withheld.values().filter(|other| other.is_asked_with(*cause)).count();
        Some(Self { first: first.join("/"), count, cause: *cause })
    }
}
