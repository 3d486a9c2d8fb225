//! Defines the data types of a two-way sync state: directories with stable ids, and file entries tagged with the dot of
//! the write that created them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{Dot, StateDirectory, VersionVector};
use crate::dag::ChildLink;

/// Identifies a file's content. Files with equal bytes have equal ids, regardless of their modification times and
/// permissions, provided that they use the same encryption key and chunker.
pub type ContentId = [u8; 32];

/// The type of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StateKind {
    /// A regular file. If it is an SQLite database, the entry includes its journal and write-ahead log.
    File,
    /// A symbolic link.
    Link,
    /// A git repository. It is treated as a single entry, because merging it file by file would corrupt it.
    Repository,
}

/// An auxiliary file of an SQLite database, which is valid only together with that database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum DatabaseLog {
    /// The rollback journal.
    Journal,
    /// The write-ahead log.
    WriteAhead,
}

impl DatabaseLog {
    /// Both kinds of log, in the order of their file names.
    pub const ALL: [Self; 2] = [Self::Journal, Self::WriteAhead];

    /// Returns the suffix that this log's file name adds to the database's file name.
    pub fn ending(self) -> &'static str {
        match self {
            Self::Journal => "-journal",
            Self::WriteAhead => "-wal",
        }
    }

    /// Returns the file name of this log for the database file named `database`.
    pub fn beside(self, database: &str) -> String {
        [database, self.ending()].concat()
    }
}

/// The stored content of an entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntryContent {
    /// Whether the entry is a file, a symbolic link or a git repository.
    pub kind: StateKind,
    /// Identifies the content. Entries with the same name and the same id are shown as one file.
    pub id: ContentId,
    /// The size of a file in bytes, excluding any database logs, or 0 for other kinds of entry.
    pub size: u64,
    /// The nine Unix permission bits, if the writing machine recorded any.
    pub mode: Option<u32>,
    /// The link to the entry's root node in the DAG. That node also holds the modification time.
    pub node: ChildLink,
    /// The links to the root nodes of a database's log files, sorted by kind.
    pub logs: Vec<(DatabaseLog, ChildLink)>,
}

impl EntryContent {
    /// Returns the directory links that represent this entry in the DAG under `name`: one for the entry itself, and one
    /// for each database log.
    pub fn links<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (String, ChildLink)> + 'a {
        let logs = self.logs.iter().map(|(log, link)| (log.beside(name), *link));
        std::iter::once((name.to_owned(), self.node)).chain(logs)
    }
}

/// The time of a write according to the writing machine's clock. It is used only to name conflict copies, and never
/// affects the merge.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct WriteTime {
    /// Unix seconds.
    pub seconds: u64,
    /// The offset of the machine's time zone from UTC in minutes, positive if ahead of UTC.
    pub offset_minutes: i16,
}

/// An entry for a file, symbolic link or git repository. An entry is modified only when it is re-encrypted with a new
/// key; an edit replaces it with an entry that has a new dot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StateFile {
    /// The write that created the entry.
    pub dot: Dot,
    /// The id of the containing directory. It is not serialised, because the block that holds the entry implies it.
    #[serde(skip)]
    pub directory: Dot,
    /// The file name, in composed Unicode form (NFC).
    pub name: String,
    /// When the entry was written.
    pub time: WriteTime,
    /// The number that distinguishes conflict copies written by the same machine in the same minute. It is stored
    /// rather than computed, so that deleting one conflict copy does not rename the others.
    pub serial: u32,
    /// The entry's content.
    pub content: EntryContent,
    /// Set if the write changed only the mode or the time. A block stores the marks after its entries.
    #[serde(skip)]
    pub minor: Option<MinorMark>,
}

/// Marks an entry as a *minor change*, which yields to a concurrent edit or deletion.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MinorMark {
    /// The last write that changed the content.
    pub beneath: Dot,
    /// The permission bits that minor changes have cleared since that write.
    pub cleared: u32,
}

impl StateFile {
    /// Returns the dot of the last write that changed the content.
    pub fn real_write(&self) -> Dot {
        self.minor.map_or(self.dot, |mark| mark.beneath)
    }

    /// Returns the writes that a reader of this entry has seen, all of which its edit or deletion removes.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + use<> {
        std::iter::once(self.dot).chain(self.minor.map(|mark| mark.beneath))
    }
}

/// The location of a directory: its parent and its name. When states are merged, the location with the higher dot wins.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct DirectoryPlace {
    /// The write that created the directory or moved it to this location.
    pub dot: Dot,
    /// The id of the parent directory.
    pub parent: Dot,
    /// The directory's name, in composed Unicode form (NFC).
    pub name: String,
}

/// The metadata of a directory, without its files.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct DirectoryHead {
    /// The directory's id, which is the dot of the write that created it.
    pub id: Dot,
    /// The directory's parent and name.
    pub place: DirectoryPlace,
    /// The dots of the writes that created or moved the directory, in ascending order. A deletion removes the dots that
    /// it has seen. An empty directory exists as long as it has at least one dot.
    pub dots: Vec<Dot>,
    /// The dot of the last write that set the directory's permission bits, and the bits themselves.
    pub mode: Option<(Dot, u32)>,
}

pub(super) fn sort_files(files: &mut [Arc<StateFile>]) {
    files.sort_by(|a, b| a.name.cmp(&b.name).then(b.dot.cmp(&a.dot)));
}

/// The CRDT state of a two-way synced folder, which is all that is needed to merge one version with any other. States
/// share their unchanged directories in memory.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TwoWayState {
    /// The writes that this state has seen, which include the dots of all its entries.
    pub seen: VersionVector,
    /// The directories by id. The parent of every directory is present, except that the root directory may be omitted
    /// if it has no files.
    pub directories: BTreeMap<Dot, Arc<StateDirectory>>,
}

impl TwoWayState {
    /// Returns whether the state contains the entry `file`, identified by its dot.
    pub fn has(&self, file: &StateFile) -> bool {
        self.directories.get(&file.directory).is_some_and(|directory| directory.has(file))
    }

    pub(super) fn named(&self, directory: Dot, name: &str) -> Vec<Arc<StateFile>> {
        self.directories.get(&directory).map(|directory| directory.named(name)).unwrap_or_default()
    }

    /// Removes the directories that were deleted, and so have no dot, unless they still contain a file or a live
    /// subdirectory.
    pub(super) fn trim(&mut self) {
        let mut needed = BTreeSet::new();
        for directory in self.directories.values() {
            let is_alive = !directory.head.dots.is_empty() || directory.file_count() > 0;
            let mut next = is_alive.then_some(directory);
            while let Some(found) = next.filter(|found| needed.insert(found.head.id)) {
                next = self.directories.get(&found.head.place.parent).filter(|above| above.head.id != Dot::TOP);
            }
        }
        self.directories.retain(|id, _| needed.contains(id));
    }
}

/// Returns whether a directory with this name is synced as a single repository entry. This applies to `.git` and its
/// conflict copies.
pub fn is_repository_name(name: &str) -> bool {
    name == ".git" || name.starts_with(".git (conflict, ")
}

/// Returns whether a file at this path in a repository is named after its content, and so never changes.
pub fn is_git_object(path: &str) -> bool {
    let Some((directory, name)) = path.strip_prefix("objects/").and_then(|rest| rest.split_once('/')) else {
        return false;
    };
    let is_pack = directory == "pack" && name.starts_with("pack-") && name.ends_with(".pack");
    is_pack || directory.len() == 2 && name.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Computes the content id of an entry that consists of several files, from each file's path and id.
///
/// For a git repository, `members` holds the path of each file. For a database, the main file has the empty path and
/// each log has its suffix. git's index files are ignored, because `git status` rewrites them on every machine.
pub fn group_id<'a>(members: impl IntoIterator<Item = (&'a str, ContentId)>) -> ContentId {
    let is_index = |path: &str| {
        let is_nested = path.starts_with("modules/") || path.starts_with("worktrees/");
        path == "index" || is_nested && path.ends_with("/index") && !path.contains("/refs/")
    };
    let mut members: Vec<_> = members.into_iter().filter(|(path, _)| !is_index(path)).collect();
    if let [("", only)] = members[..] {
        return only;
    }
    members.sort_unstable();
    let mut hasher = blake3::Hasher::new_derive_key("p2p-node two-way group 1");
    for (path, id) in members {
        hasher.update(path.as_bytes()).update(&[0]).update(if is_git_object(path) { &[0; 32] } else { &id });
    }
    hasher.finalize().into()
}
