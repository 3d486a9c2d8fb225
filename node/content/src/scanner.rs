//! Lists one directory of a user's folder, and says what each entry is: for `add`, and for sync in either direction.
//!
//! A [`DirectoryListing`] gives its [`patterns`] to the folder's [`filter`]. The [`EntryScanner`] then asks that about
//! each entry, and keeps [`groups`] together. A synced folder also has a [`memory`] of its patterns.
//! Every function blocks.

mod checkout;
mod editors;
mod filter;
#[cfg(feature = "fixtures")]
pub mod fuzzing;
mod git;
mod groups;
mod litter;
mod memory;
mod patterns;
mod search;
mod work_trees;

use std::{
    ffi::{OsStr, OsString},
    io,
    path::Path,
};

use p2p_node_platform::{Dir, FileId, FileKind};
use p2p_protocol::dag::MAX_ENTRIES;

pub use self::{
    checkout::lasting_identity,
    filter::{FolderFilter, PatternEdit},
    groups::{
        DATABASE_INDEX, REPOSITORY_ENTRIES, check_git_file, companion_endings, companions, database_of,
        is_database_size, is_log_header, is_temporary_in_repository, logs_beside, may_be_database,
    },
    litter::{is_litter, is_unlisted, is_view_cache},
    memory::{HoldCause, PatternMemory, WithheldPaths},
    patterns::{
        MAX_PATTERN_BYTES, PATTERN_FILE, PatternList, TWO_WAY_DIRECTORY, is_staged_name, is_two_way_directory,
        syncthing::SYNCTHING_FILE,
    },
    search::{SearchOutcome, SearchStep, search},
};
pub(crate) use self::{
    checkout::put_back_time,
    groups::{OBJECTS, is_database_log, is_unfinished},
};
use self::{editors::UnnamedCompanion, filter::DirectoryRules, litter::file_of_cloud_stub};
use crate::record::{MARKER, OTHER_USER_SCANS};

pub(crate) const NOT_UTF8: &str = "its name is not UTF-8; rename it";

/// A name in a directory.
#[derive(Clone, Debug)]
pub struct ListedName {
    /// As the disk spells it.
    pub raw: OsString,
    /// Some file systems do not list it.
    pub(crate) kind: Option<FileKind>,
    /// Whether the disk has only the stub that iCloud has left of it.
    pub(crate) is_stub: bool,
}

/// The entries of a directory, sorted by name. A database therefore comes before its logs.
#[derive(Default, Debug)]
pub struct DirectoryListing(Vec<ListedName>);

impl DirectoryListing {
    /// Fails if the directory has more entries than a stored one can.
    pub fn read(directory: &Dir) -> io::Result<Self> {
        let listed = directory.entries(MAX_ENTRIES + 1)?;
        if listed.len() > MAX_ENTRIES {
            return Err(io::Error::other(format!("it has too many entries: a directory has at most {MAX_ENTRIES}")));
        }
        let mut entries = Vec::with_capacity(listed.len());
        for (raw, kind) in listed {
            if let Some(file) = raw.to_str().and_then(file_of_cloud_stub) {
                entries.push(ListedName { raw: file.into(), kind: Some(FileKind::File), is_stub: true });
            }
            entries.push(ListedName { raw, kind, is_stub: false });
        }
        // A file that is there beside its stub comes first, and stays.
        entries.sort_unstable_by(|one, other| (&one.raw, one.is_stub).cmp(&(&other.raw, other.is_stub)));
        entries.dedup_by(|later, first| later.raw == first.raw);
        Ok(Self(entries))
    }

    /// Returns all entries.
    pub fn entries(&self) -> &[ListedName] {
        &self.0
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.0.binary_search_by(|entry| entry.raw.as_os_str().cmp(name.as_ref())).ok()
    }

    /// Returns whether `name` is listed.
    pub fn has(&self, name: &str) -> bool {
        self.position(name).is_some()
    }

    pub(crate) fn is_repository(&self) -> bool {
        REPOSITORY_ENTRIES.iter().all(|name| self.has(name))
    }

    /// Returns the entries in the order of reading. A repository's objects come last, because git writes them before the
    /// references to them.
    pub(crate) fn into_reading_order(mut self) -> Vec<ListedName> {
        if self.is_repository()
            && let Some(objects) = self.position(OBJECTS)
        {
            self.0[objects..].rotate_left(1);
        }
        self.0
    }
}

/// What an entry is to the reader of a folder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryVerdict {
    /// A file, directory or symbolic link that is to be read.
    Read(FileKind),
    /// The filter leaves it out, or its database is not read.
    Excluded(FileKind),
    /// Its content is in a cloud, and a read would download it.
    Placeholder,
    /// Its content is in iCloud, and it is not on the disk at all.
    CloudStub,
    /// A pipe, socket, device or junction.
    Special(FileKind),
    /// The store is mounted on it.
    StoreMount,
    /// It is the daemon's data directory.
    DataDirectory,
    /// It has the records of `add`. A home directory with them would never be unchanged.
    Records,
}

/// Judges the entries of one directory.
#[derive(Clone, Copy, Debug)]
pub struct EntryScanner<'a> {
    /// The open directory.
    pub directory: &'a Dir,
    /// Its path in the folder.
    pub path: &'a [String],
    /// The folder's filter.
    pub filter: &'a FolderFilter,
    /// The daemon's own directories.
    pub own_data: &'a [FileId],
    /// [`Dir::has_placeholder`]. Tests replace it, because only a cloud's driver can make one.
    pub has_placeholder: fn(&Dir, &OsStr) -> bool,
}

impl<'a> EntryScanner<'a> {
    /// Returns the scanner of the `directory` at `path`.
    pub fn new(directory: &'a Dir, path: &'a [String], filter: &'a FolderFilter, own_data: &'a [FileId]) -> Self {
        Self { directory, path, filter, own_data, has_placeholder: Dir::has_placeholder }
    }

    /// Gives the filter the directory's pattern file, and its `stored` versions. `top` is the folder's place. Fails if
    /// the file cannot be read, because the directory could then expose files that must not leave this machine.
    pub fn read_patterns(&self, listing: &DirectoryListing, top: &Path, stored: Vec<PatternList>) -> io::Result<()> {
        self.filter.read_directory(self.directory, self.path, listing, top, stored)
    }

    /// Fails with `NotFound` if the entry has gone, and with `InvalidFilename` if its name cannot be stored.
    pub fn look_at(&self, entry: &ListedName) -> io::Result<EntryVerdict> {
        let name = &*entry.raw.to_string_lossy();
        let kind = match entry.kind.map_or_else(|| self.directory.status_of(&entry.raw).map(|found| found.kind), Ok) {
            Err(_) if self.filter.excludes(self.path, name, true) => FileKind::Directory,
            kind => kind?,
        };
        let is_directory = matches!(kind, FileKind::Directory | FileKind::Junction);
        let status_of = |name: &str| self.directory.status_of(name).ok();
        let is_placeholder = |name: &str| (self.has_placeholder)(self.directory, name.as_ref());
        let is_database_in_cloud =
            |name: &str| is_placeholder(name) && status_of(name).is_some_and(|found| may_be_database(&found));
        if is_directory && is_two_way_directory(name) {
            return Ok(EntryVerdict::Excluded(kind));
        }
        if self.filter.leaves_out(self.path, name, is_directory, &status_of) {
            self.filter.note_excluded(self.path, name, is_directory);
            return Ok(EntryVerdict::Excluded(kind));
        }
        if kind == FileKind::File
            && (database_of(name).is_some_and(is_database_in_cloud) || self.may_belong_to_excluded(name)?)
        {
            return Ok(EntryVerdict::Excluded(kind));
        }
        Ok(match kind {
            FileKind::Pipe | FileKind::Socket | FileKind::Device | FileKind::Junction => EntryVerdict::Special(kind),
            _ if entry.raw.to_str().is_none() => return Err(io::Error::new(io::ErrorKind::InvalidFilename, NOT_UTF8)),
            _ if entry.is_stub => EntryVerdict::CloudStub,
            FileKind::File | FileKind::Directory if is_placeholder(name) => EntryVerdict::Placeholder,
            FileKind::Directory => self.look_at_directory(name)?,
            FileKind::File | FileKind::Symlink => EntryVerdict::Read(kind),
        })
    }

    /// Returns whether `name` is an editor's file, and the one that is being edited may be excluded.
    fn may_belong_to_excluded(&self, name: &str) -> io::Result<bool> {
        let Some(companion) = UnnamedCompanion::of(name).filter(|_| self.filter.has_patterns()) else {
            return Ok(false);
        };
        let entries = self.directory.entries(MAX_ENTRIES)?;
        let files = entries.iter().filter(|(_, kind)| *kind != Some(FileKind::Directory));
        let mut names = files.filter_map(|(raw, _)| raw.to_str());
        Ok(names.any(|file| companion.may_belong_to(file) && self.filter.has_pattern_for(self.path, file)))
    }

    fn look_at_directory(&self, name: &str) -> io::Result<EntryVerdict> {
        // This comes first, because the daemon would have to answer its own call for the mount's status.
        if self.directory.has_store_mounted_on(name) {
            return Ok(EntryVerdict::StoreMount);
        }
        if self.own_data.contains(&self.directory.status_of(name)?.id) {
            return Ok(EntryVerdict::DataDirectory);
        }
        if name == OTHER_USER_SCANS && self.directory.open_directory(name)?.status_of(MARKER).is_ok() {
            return Ok(EntryVerdict::Records);
        }
        if self.filter.withholds_repository(self.directory, self.path, name)? {
            return Ok(EntryVerdict::Excluded(FileKind::Directory));
        }
        Ok(EntryVerdict::Read(FileKind::Directory))
    }
}

/// Returns whether a walk of the folder at `top` would not find `path`: the filter leaves out it or a directory above
/// it, or it is not on the disk.
pub fn is_excluded_path(top: &Path, exclude: &[String], path: &[String]) -> bool {
    let filter = FolderFilter::default();
    filter.set_given(exclude, top);
    for (depth, name) in path.iter().enumerate() {
        let above = &path[..depth];
        let place = top.join(above.join("/"));
        let Ok(directory) = Dir::open(&place) else { return false };
        let own = PatternList::of_file(&PatternList::read_text(&directory).unwrap_or_default(), &place);
        let is_repository = REPOSITORY_ENTRIES.iter().all(|entry| directory.status_of(entry).is_ok());
        filter.set_directory(above, DirectoryRules { own, is_repository, ..DirectoryRules::default() });
        if let Some(database) = database_of(name)
            && is_database_log(&directory, name)
        {
            return filter.excludes(above, database, false);
        }
        let entry = ListedName { raw: name.into(), kind: None, is_stub: false };
        match EntryScanner::new(&directory, above, &filter, &[]).look_at(&entry) {
            Ok(EntryVerdict::Excluded(_)) => return true,
            Ok(EntryVerdict::Read(FileKind::Directory)) => {}
            Ok(_) => return depth + 1 < path.len(),
            Err(why) => return why.kind() == io::ErrorKind::NotFound,
        }
    }
    false
}
