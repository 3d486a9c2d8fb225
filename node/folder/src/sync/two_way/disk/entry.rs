//! Inspects and hashes one *entry* on disk, the unit of two-way sync: a symbolic link, a file with its database logs,
//! or a git repository.

use std::{
    io,
    time::{Duration, UNIX_EPOCH},
};

use p2p_node_content::{
    ingest::{is_database, is_open_database},
    inspect::MAX_PATH_BYTES,
    scanner::{DATABASE_INDEX, companion_endings, is_temporary_in_repository},
};
use p2p_node_platform::{self as platform, Dir, FileKind, FileStatus, OpenFiles};
use p2p_protocol::two_way::{DatabaseLog, StateKind, group_id, is_git_object};

use super::{
    FolderDisk, checkpoint,
    repository::{self, is_object},
    short_hash, status_in,
};

/// The hash of an entry's bytes. Unlike a content id, it depends on neither key nor chunker.
pub(crate) type EntryDigest = [u8; 32];

/// A second write within this time of the first may leave a file's times unchanged. `FINE_TICK` applies to file systems
/// with precise times, and `COARSE_TICK` to FAT.
const FINE_TICK: Duration = Duration::from_millis(50);
pub(crate) const COARSE_TICK: Duration = Duration::from_millis(2050);

/// A snapshot of an entry's metadata. Every method blocks.
#[derive(Debug)]
pub(crate) struct DiskEntry {
    pub(crate) kind: StateKind,
    /// The files that make up the entry. The entry itself comes first, with an empty name. It is followed by its
    /// database logs, named by their suffixes, or by the contents of a repository, named by their paths. A directory
    /// precedes its contents.
    pub(crate) members: Vec<(String, FileStatus)>,
    /// The suffixes of a database's companion files that contain no data: its shared-memory index, and empty logs.
    pub(crate) scraps: Vec<&'static str>,
    /// The path of a git lock file in the repository, if there is one.
    pub(crate) lock: Option<String>,
}

impl DiskEntry {
    /// Inspects `name`, and those of its companion files for which `may_exist` returns `true`. Returns `None` if there
    /// is nothing that can be synced. Any directory is assumed to be a repository.
    pub(crate) fn inspect(directory: &Dir, name: &str, may_exist: &dyn Fn(&str) -> bool) -> io::Result<Option<Self>> {
        let Some(status) = status_in(directory, name)? else { return Ok(None) };
        check_downloaded(&status)?;
        let kind = match status.kind {
            FileKind::File => StateKind::File,
            FileKind::Symlink => StateKind::Link,
            FileKind::Directory => StateKind::Repository,
            FileKind::Pipe | FileKind::Socket | FileKind::Device | FileKind::Junction => return Ok(None),
        };
        let mut entry = Self { kind, members: vec![(String::new(), status)], scraps: Vec::new(), lock: None };
        if kind == StateKind::Repository {
            entry.list_repository(&directory.open_directory(name)?, "")?;
        }
        for ending in companion_endings().filter(|_| kind == StateKind::File) {
            let beside = [name, ending].concat();
            let found = if may_exist(&beside) { status_in(directory, &beside)? } else { None };
            let Some(found) = found.filter(|found| found.kind == FileKind::File) else { continue };
            if ending != DATABASE_INDEX {
                check_downloaded(&found)?;
            }
            if (found.size == 0 || ending == DATABASE_INDEX) && is_database(&directory.open_file(name)?, &status) {
                entry.scraps.push(ending);
            } else if ending != DATABASE_INDEX {
                entry.members.push((ending.to_owned(), found));
            }
        }
        Ok(Some(entry))
    }

    pub(crate) fn at(directory: &Dir, name: &str) -> io::Result<Option<Self>> {
        Self::inspect(directory, name, &|_| true)
    }

    fn list_repository(&mut self, directory: &Dir, above: &str) -> io::Result<()> {
        for name in directory.names()? {
            let name = name.to_str().filter(|name| above.len() + name.len() < MAX_PATH_BYTES / 4);
            let name = name.ok_or_else(|| io::Error::other("a path in it is too long, or is not UTF-8"))?;
            let path = [above, name].concat();
            if is_temporary_in_repository(&path.split('/').collect::<Vec<_>>()) {
                self.lock = self.lock.take().or(path.ends_with(".lock").then_some(path));
                continue;
            }
            let status = directory.status_of(name)?;
            check_downloaded(&status)?;
            if matches!(status.kind, FileKind::File | FileKind::Symlink | FileKind::Directory) {
                self.members.push((path.clone(), status));
            }
            if status.kind == FileKind::Directory {
                self.list_repository(&directory.open_directory(name)?, &(path + "/"))?;
            }
        }
        Ok(())
    }

    pub(crate) fn status(&self) -> &FileStatus {
        &self.members[0].1
    }

    /// Returns the bytes of a file without its logs, and otherwise 0.
    pub(crate) fn size(&self) -> u64 {
        if self.kind == StateKind::File { self.status().size } else { 0 }
    }

    /// Returns the suffixes of the companion files that belong to the entry, such as database logs.
    pub(crate) fn companions(&self) -> impl Iterator<Item = &str> {
        let logs = self.members[1..].iter().filter(|_| self.kind == StateKind::File);
        logs.map(|(ending, _)| &**ending).chain(self.scraps.iter().copied())
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &(String, FileStatus)> {
        self.members.iter().filter(|(_, status)| status.kind != FileKind::Directory)
    }

    /// Returns the entry's *stamp*: a hash of the sizes, times and inode numbers of its files.
    pub(crate) fn stamp(&self, disk: &FolderDisk) -> u64 {
        let stamps = self.files().map(|(path, FileStatus { size, modified, changed, id, .. })| {
            let inode = if disk.abilities.keeps_modes { id.inode } else { 0 };
            let fields = [*size, inode, modified.0 as u64, modified.1.into(), changed.0 as u64, changed.1.into()];
            // Use only the size of a git object. git touches objects that it reuses, and creating a hard link changes
            // their times too.
            let fields = if is_object(path) { &fields[..1] } else { &fields };
            let mut stamp = [0; 32];
            stamp[..8].copy_from_slice(&short_hash(fields).to_le_bytes());
            (&**path, stamp)
        });
        let short = |hash: [u8; 32]| hash.first_chunk().copied().map_or(0, u64::from_le_bytes);
        if self.kind != StateKind::Repository {
            return short(group_id(stamps));
        }
        // `group_id` is not used for a repository, because it ignores the index and the objects.
        stamps.map(|(path, stamp)| short(blake3::keyed_hash(&stamp, path.as_bytes()).into())).fold(0, u64::wrapping_add)
    }

    /// Returns the stamp, or `None` if the entry was written so recently that another write might not change it. Call
    /// this before reading the content.
    pub(crate) fn settled_stamp(&self, disk: &FolderDisk) -> Option<u64> {
        let is_coarse = self.status().changed.1.is_multiple_of(10_000_000);
        (!self.was_written_within(if is_coarse { COARSE_TICK } else { FINE_TICK })).then(|| self.stamp(disk))
    }

    pub(crate) fn was_written_within(&self, period: Duration) -> bool {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let time = |status: &FileStatus| Duration::new(status.modified.0.max(0) as u64, status.modified.1);
        self.files().any(|(_, status)| now.abs_diff(time(status)) < period)
    }

    /// Hashes the entry's content. Git objects are not read.
    pub(crate) fn digest(&self, directory: &Dir, name: &str) -> io::Result<EntryDigest> {
        match self.kind {
            StateKind::Repository => repository::digest(self, directory, name),
            StateKind::File | StateKind::Link => {
                // Compute the plain digest first, so that a write between the two hashes cannot be mistaken for a
                // checkpoint.
                let plain = self.plain_digest(directory, name)?;
                Ok(checkpoint::marked(plain, self.hash_checkpointed(directory, name)?))
            }
        }
    }

    /// Returns whether the entry is a file whose only other member is a write-ahead log.
    pub(crate) fn has_only_log(&self) -> bool {
        self.kind == StateKind::File
            && matches!(&self.members[..], [_, (ending, _)] if ending == DatabaseLog::WriteAhead.ending())
    }

    fn hash_checkpointed(&self, directory: &Dir, name: &str) -> io::Result<Option<EntryDigest>> {
        if !self.has_only_log() {
            return Ok(None);
        }
        let log = directory.open_file([name, DatabaseLog::WriteAhead.ending()].concat())?;
        checkpoint::hash_checkpointed(&directory.open_file(name)?, &log)
    }

    /// Returns whether the entry has the `noted` digest, which may be in the format of release 0.2.
    pub(crate) fn has_digest(&self, directory: &Dir, name: &str, noted: Option<EntryDigest>) -> io::Result<bool> {
        Ok(match noted {
            Some(noted) if repository::is_marked(&noted) || checkpoint::is_marked(&noted) => {
                noted == self.digest(directory, name)?
            }
            Some(noted) => noted == self.plain_digest(directory, name)?,
            None => false,
        })
    }

    /// Like [`has_digest`](Self::has_digest), but ignores what a repository has [fetched](crate::sync::two_way::fetch::git_fetches).
    pub(crate) fn has_work_of(&self, directory: &Dir, name: &str, noted: Option<EntryDigest>) -> io::Result<bool> {
        match noted.filter(repository::is_marked) {
            Some(noted) => Ok(repository::has_only_fetched(&noted, &self.digest(directory, name)?)),
            None => self.has_digest(directory, name, noted),
        }
    }

    fn plain_digest(&self, directory: &Dir, name: &str) -> io::Result<EntryDigest> {
        let mut digests = Vec::new();
        for (path, status) in self.files() {
            let digest = if is_git_object(path) {
                [0; 32]
            } else {
                self.hash_member(directory, name, path, status.kind)?.into()
            };
            digests.push((&**path, digest));
        }
        Ok(group_id(digests))
    }

    pub(crate) fn hash_member(
        &self,
        directory: &Dir,
        name: &str,
        path: &str,
        kind: FileKind,
    ) -> io::Result<blake3::Hash> {
        let (directory, name) = locate_member(self.kind, directory, name, path)?;
        match kind {
            FileKind::Symlink => Ok(blake3::hash(&directory.read_link(name)?)),
            _ => Ok(blake3::Hasher::new().update_reader(directory.open_file(name)?)?.finalize()),
        }
    }

    /// Returns why the entry is in use, if replacing it now would fail or corrupt it.
    pub(crate) fn user(&self, directory: &Dir, name: &str) -> io::Result<Option<String>> {
        if self.kind != StateKind::File {
            return Ok(self.lock.as_ref().map(|lock| format!("git is using it, or has left {lock} behind")));
        }
        let file = directory.open_file(name)?;
        if platform::is_held_open(&file) {
            return Ok(Some("another program has it open".to_owned()));
        }
        Ok(is_open_database(&file, name, self.status()).then(|| "a program has this database open".to_owned()))
    }

    /// Returns whether a program has any file of the entry open for writing, or `None` if the system cannot tell.
    pub(crate) fn has_writer(&self, directory: &Dir, name: &str, open_files: &OpenFiles) -> Option<bool> {
        let mut answer = Some(false);
        for (path, status) in self.files().filter(|(path, status)| status.kind == FileKind::File && !is_object(path)) {
            let (directory, name) = locate_member(self.kind, directory, name, path).ok()?;
            match platform::has_writer(&directory.open_file(&name).ok()?) {
                Some(false) => {}
                None if !open_files.has_writer(&name, status.id) => answer = None,
                _ => return Some(true),
            }
        }
        answer
    }
}

/// Fails if the file is a cloud placeholder, because reading it would download it.
fn check_downloaded(status: &FileStatus) -> io::Result<()> {
    if status.is_placeholder { Err(io::Error::other("all or part of it is online-only; download it")) } else { Ok(()) }
}

/// The directory that contains one of an entry's files.
pub(crate) enum MemberDirectory<'a> {
    OfEntry(&'a Dir),
    InRepository(Dir),
}

impl std::ops::Deref for MemberDirectory<'_> {
    type Target = Dir;

    fn deref(&self) -> &Dir {
        match self {
            Self::OfEntry(directory) => directory,
            Self::InRepository(directory) => directory,
        }
    }
}

/// Returns the directory and the name of the member `path` of the entry `name`.
pub(crate) fn locate_member<'a>(
    kind: StateKind,
    directory: &'a Dir,
    name: &str,
    path: &str,
) -> io::Result<(MemberDirectory<'a>, String)> {
    if kind != StateKind::Repository || path.is_empty() {
        return Ok((MemberDirectory::OfEntry(directory), [name, path].concat()));
    }
    let mut names = path.split('/');
    let last = names.next_back().unwrap_or_default().to_owned();
    let inner = names.try_fold(directory.open_directory(name)?, |above, name| above.open_directory(name))?;
    Ok((MemberDirectory::InRepository(inner), last))
}
