//! What a state consists of: directories with ids, and entries with dots.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{Dot, StateDirectory, VersionVector};
use crate::dag::ChildLink;

/// Equal for equal bytes under one key and chunker, whatever their times and modes.
pub type ContentId = [u8; 32];

/// What an entry is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StateKind {
    /// A file. If it is a database, its logs belong to it.
    File,
    /// A symbolic link.
    Link,
    /// A git repository, which a merge file by file would corrupt.
    Repository,
}

/// A file that makes sense only beside its SQLite database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum DatabaseLog {
    /// The rollback journal.
    Journal,
    /// The write-ahead log.
    WriteAhead,
}

impl DatabaseLog {
    /// Both, in the order of their names.
    pub const ALL: [Self; 2] = [Self::Journal, Self::WriteAhead];

    /// Returns what its name has beyond the database's.
    pub fn ending(self) -> &'static str {
        match self {
            Self::Journal => "-journal",
            Self::WriteAhead => "-wal",
        }
    }

    /// Returns its name beside `database`.
    pub fn beside(self, database: &str) -> String {
        [database, self.ending()].concat()
    }
}

/// The stored content of an entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntryContent {
    /// What it is.
    pub kind: StateKind,
    /// Entries of one name with the same id are shown as one.
    pub id: ContentId,
    /// The bytes of a file without its logs; otherwise 0.
    pub size: u64,
    /// The nine permission bits, if its writer had any.
    pub mode: Option<u32>,
    /// Its root in the tree, which also has its time.
    pub node: ChildLink,
    /// The roots of its logs, in order.
    pub logs: Vec<(DatabaseLog, ChildLink)>,
}

impl EntryContent {
    /// Returns the entries of a tree's directory that show it as `name`.
    pub fn links<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (String, ChildLink)> + 'a {
        let logs = self.logs.iter().map(|(log, link)| (log.beside(name), *link));
        std::iter::once((name.to_owned(), self.node)).chain(logs)
    }
}

/// The time of a write by its machine's clock. It only names conflict copies, and decides nothing.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct WriteTime {
    /// Unix seconds.
    pub seconds: u64,
    /// How far the machine's time zone was ahead of UTC.
    pub offset_minutes: i16,
}

/// A file, link or repository. Only a new key changes it; an edit replaces it with one of a new dot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StateFile {
    /// The write that made it.
    pub dot: Dot,
    /// The id of its directory, which its block gives.
    #[serde(skip)]
    pub directory: Dot,
    /// Its name, in composed Unicode form.
    pub name: String,
    /// When it was written.
    pub time: WriteTime,
    /// Its number among the conflict copies of one machine and minute. It is stored, so that deleting one of them
    /// renames no other.
    pub serial: u32,
    /// What it holds.
    pub content: EntryContent,
}

/// Where a directory is. The higher dot wins a merge.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct DirectoryPlace {
    /// The write that made or moved it.
    pub dot: Dot,
    /// The id of the directory above.
    pub parent: Dot,
    /// Its name, in composed Unicode form.
    pub name: String,
}

/// A directory without its files.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct DirectoryHead {
    /// The dot of the write that made it.
    pub id: Dot,
    /// Where it is.
    pub place: DirectoryPlace,
    /// The writes that made or moved it, ascending, unless a deletion has seen them. They keep it while it is empty.
    pub dots: Vec<Dot>,
    /// The last write of its permission bits, and these.
    pub mode: Option<(Dot, u32)>,
}

pub(super) fn sort_files(files: &mut [Arc<StateFile>]) {
    files.sort_by(|a, b| a.name.cmp(&b.name).then(b.dot.cmp(&a.dot)));
}

/// All that is needed to merge a version with any other. States share their unchanged directories in memory.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TwoWayState {
    /// The writes that it has seen, among them all of its own.
    pub seen: VersionVector,
    /// By id. Every parent is among them, except for a top directory without files.
    pub directories: BTreeMap<Dot, Arc<StateDirectory>>,
}

impl TwoWayState {
    /// Returns whether it has the entry with the dot of `file`.
    pub fn has(&self, file: &StateFile) -> bool {
        self.directories.get(&file.directory).is_some_and(|directory| directory.has(file))
    }

    /// Drops the directories that have no dot, and nothing below them.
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

/// Returns whether every directory of this name is one entry: git's own, or a conflict copy of that.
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

/// Returns the id of an entry from those of its files. A repository's have their paths; a file has the empty path, and
/// its logs their endings. git's indexes do not count, because `git status` rewrites them on every machine.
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
