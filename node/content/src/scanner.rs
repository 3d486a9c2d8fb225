//! Lists one directory of a user's folder and classifies each entry as readable, excluded or special. Used by `add` and
//! by one-way and two-way sync.
//!
//! The exclude [`patterns`] found in a [`DirectoryListing`] are added to the folder's [`filter`]. The [`EntryScanner`]
//! then checks each entry against that filter, and keeps [`groups`] of related files together. A synced folder also
//! keeps a [`memory`] of its earlier patterns. Every function blocks.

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
    editors::edited_files,
    filter::{FolderFilter, InnerFolder, PatternEdit},
    groups::{
        DATABASE_INDEX, REPOSITORY_ENTRIES, check_git_file, companion_endings, companions, database_of,
        is_database_size, is_log_header, is_temporary_in_repository, logs_beside, may_be_database,
    },
    litter::{is_litter, is_unlisted, is_view_cache},
    memory::{HoldCause, PatternMemory, WithheldPaths},
    patterns::{
        MAX_PATTERN_BYTES, PATTERN_FILE, PatternList, TWO_WAY_DIRECTORY, is_staged_name, is_two_way_directory,
        merge::{merged_patterns, patterns_below, with_held_patterns},
        syncthing::SYNCTHING_FILE,
    },
    search::{SearchOutcome, SearchStep, search},
};
pub(crate) use self::{
    checkout::put_back_time,
    groups::{OBJECTS, is_database_log, is_unfinished},
};
use self::{
    editors::UnnamedCompanion, filter::DirectoryRules, litter::file_of_cloud_stub, patterns::disk_ignores_case,
};
use crate::scan_cache::{MARKER, OTHER_USER_SCANS};

pub(crate) const NOT_UTF8: &str = "its name is not UTF-8; rename it";

/// A name in a directory.
#[derive(Clone, Debug)]
pub struct ListedName {
    /// The name exactly as it is on disk.
    pub raw: OsString,
    /// The file type, or `None` if the file system does not report types in listings.
    pub(crate) kind: Option<FileKind>,
    /// Whether the file was offloaded to iCloud, so that only its stub is on disk.
    pub(crate) is_stub: bool,
}

/// The entries of a directory, sorted by name. A database therefore comes before its logs.
#[derive(Default, Debug)]
pub struct DirectoryListing(Vec<ListedName>);

impl DirectoryListing {
    /// Lists `directory`. Fails if it has more entries than a stored directory can hold.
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
        // If both a file and its iCloud stub exist, the real file sorts first and survives deduplication.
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

    /// Returns the entries in the order in which to read them. A git repository's objects come last, because git writes
    /// them before the references to them.
    pub(crate) fn into_reading_order(mut self) -> Vec<ListedName> {
        if self.is_repository()
            && let Some(objects) = self.position(OBJECTS)
        {
            self.0[objects..].rotate_left(1);
        }
        self.0
    }
}

/// The scanner's classification of a directory entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryVerdict {
    /// A file, directory or symbolic link that is to be read.
    Read(FileKind),
    /// The entry is excluded by the filter, or belongs to a database that is not read.
    Excluded(FileKind),
    /// An online-only cloud file or directory. Reading it would download it.
    Placeholder,
    /// A file that was offloaded to iCloud and has only a stub on disk.
    CloudStub,
    /// A pipe, socket, device or junction.
    Special(FileKind),
    /// A directory on which this program's store is mounted.
    StoreMount,
    /// The daemon's data directory.
    DataDirectory,
    /// The scan cache of `add`. It is skipped because each add changes it, so a home directory that contains it would
    /// never be unchanged.
    Records,
}

/// Classifies the entries of one directory.
#[derive(Clone, Copy, Debug)]
pub struct EntryScanner<'a> {
    /// The open directory.
    pub directory: &'a Dir,
    /// The directory's path relative to the folder.
    pub path: &'a [String],
    /// The folder's filter.
    pub filter: &'a FolderFilter,
    /// The daemon's own directories.
    pub own_data: &'a [FileId],
    /// Normally [`Dir::has_placeholder`]. Tests replace it, because only a cloud provider's driver can create a real
    /// placeholder.
    pub has_placeholder: fn(&Dir, &OsStr) -> bool,
}

impl<'a> EntryScanner<'a> {
    /// Returns the scanner of the `directory` at `path`.
    pub fn new(directory: &'a Dir, path: &'a [String], filter: &'a FolderFilter, own_data: &'a [FileId]) -> Self {
        Self { directory, path, filter, own_data, has_placeholder: Dir::has_placeholder }
    }

    /// Classifies `entry`. Fails with `NotFound` if it no longer exists, and with `InvalidFilename` if its name cannot
    /// be stored.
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

    /// Returns whether `name` is an editor's lock or temporary file that may belong to an excluded file in this
    /// directory.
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
        // This check comes first, because a `stat` of the mount point would make the daemon wait for its own answer.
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

/// Returns whether a walk of the folder at `top` would miss `path`, because the filter excludes it or one of its
/// ancestors, or because it does not exist.
pub fn is_excluded_path(top: &Path, exclude: &[String], path: &[String]) -> bool {
    let filter = FolderFilter::default();
    filter.set_given(exclude, top);
    for (depth, name) in path.iter().enumerate() {
        let above = &path[..depth];
        let place = top.join(above.join("/"));
        let Ok(directory) = Dir::open(&place) else { return false };
        let own = PatternList::of_file_in(&PatternList::read_text(&directory).unwrap_or_default(), &directory, &place);
        let is_listed = |name: &str| DirectoryListing::read(&directory).is_ok_and(|listing| listing.has(name));
        if (filter.has_patterns() || !own.is_empty())
            && let Some(ignores_case) = disk_ignores_case(&directory, [&**name].into_iter(), is_listed)
        {
            filter.set_case(above, ignores_case);
        }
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
