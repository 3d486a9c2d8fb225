//! Accesses the files of a two-way folder without escaping from it: every directory is opened relative to its parent,
//! and symbolic links are never followed.
//!
//! No handle stays open between rounds, so the disk can be unmounted.

pub(crate) mod checkpoint;
pub(crate) mod entry;
pub(crate) mod metadata;
pub(crate) mod repository;

use std::{
    ffi::OsStr,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use p2p_node_content::{
    export::NameRules,
    inspect::MAX_PATH_BYTES,
    scanner::{TWO_WAY_DIRECTORY, is_staged_name, is_two_way_directory},
};
use p2p_node_platform::{self as platform, Dir, FileHandle, FileId, FileKind, FileStatus};
use p2p_node_vfs::trees::TreePath;

use self::metadata::Inheritance;

pub(crate) const RESERVED: &str = "that name is reserved for p2p-node's own data";
const MOUNTED: &str = "another disk is mounted there; sync it as a separate folder";

/// What a file system can store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskAbilities {
    pub(crate) names: NameRules,
    /// Whether the file system stores permission bits. One that does not reports the same mode for all files, and
    /// usually has no stable inode numbers either.
    pub(crate) keeps_modes: bool,
    /// Whether a file can be given a modification time.
    pub(crate) keeps_times: bool,
    /// Whether it stores only even seconds, as FAT does. FAT's times are also local, so they shift with the time zone.
    pub(crate) has_fat_times: bool,
}

/// An open folder. Every method blocks.
#[derive(Debug)]
pub(crate) struct FolderDisk {
    pub(crate) root: Dir,
    /// The folder's `.p2p-sync` directory, which contains the inventory, incoming files and replaced files.
    pub(crate) private: Dir,
    pub(crate) abilities: DiskAbilities,
    /// The directories that are never synced: the private directory, the daemon's data directory, and the synced
    /// folders that are mounted inside this one. They are listed by identity, because a file system may accept several
    /// names for them.
    pub(crate) reserved: Vec<FileId>,
    /// The folder's owner, if the daemon has the privilege to change the owner of files.
    pub(crate) owner: Option<(u32, u32)>,
    /// The group of the folder's top directory.
    pub(crate) top_group: u32,
    /// What files inherit when they are created in the private directory.
    pub(crate) staging: Inheritance,
    /// Makes the next round wait for the blocking threads of an interrupted round, which still hold the folder's lock.
    pub(crate) turn: Option<tokio::sync::OwnedMutexGuard<()>>,
}

impl FolderDisk {
    /// Makes the folder and its private directory, unless they exist.
    pub(crate) fn create(path: &Path) -> io::Result<()> {
        if !path.exists() {
            path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            // Create the folder as private: versions do not store the top directory's mode, and that may be all that
            // keeps other users out.
            platform::create_private_directory(path)?;
        }
        let root = Dir::open(path)?;
        match root.create_directory(TWO_WAY_DIRECTORY, 0o700) {
            Err(why) if why.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
            created => created?,
        }
        // This `.gitignore` makes `git add` and `git clean` leave the private directory alone.
        io::Write::write_all(&mut root.open_directory(TWO_WAY_DIRECTORY)?.create_file(".gitignore", 0o644)?, b"*\n")?;
        root.sync()
    }

    /// Opens and locks a folder. Its private directory must exist.
    pub(crate) fn open(path: &Path, data_dir: Option<&Path>, known: Option<DiskAbilities>) -> io::Result<Self> {
        let root = Dir::open(path)?;
        let private = root.open_directory(TWO_WAY_DIRECTORY)?;
        claim(&private)?;
        let data_dir = data_dir.and_then(|path| platform::status(path).ok());
        let reserved = data_dir.iter().chain([&private.status()?]).map(|status| status.id).collect();
        let abilities = known.map_or_else(|| probe(&private), Ok)?;
        let top_owner = root.status()?.owner;
        let owner = Some(top_owner).filter(|owner| platform::is_superuser() && *owner != (0, 0));
        let staging = Inheritance::of(&private)?;
        Ok(Self { root, private, abilities, reserved, owner, top_group: top_owner.1, staging, turn: None })
    }

    /// Undoes [`create`](Self::create) for a folder whose sync never started, unless the private directory has other
    /// content.
    pub(crate) fn remove_private(&self) {
        if self.private.names().is_ok_and(|names| names == [".gitignore"]) {
            let _stays = remove_all(&self.root, TWO_WAY_DIRECTORY.as_ref());
        }
    }

    /// Opens the directory at `path`. Fails with `NotFound` if the directory there does not have the given `identity`.
    pub(crate) fn open_path(&self, path: &[String], identity: Option<u64>) -> io::Result<Dir> {
        let top = self.root.open_directory(".")?;
        let found = path.iter().try_fold(top, |above, name| self.enter(&above, name))?;
        let is_other = !path.is_empty() && identity.is_some() && self.identity(&found) != identity;
        if is_other { Err(io::ErrorKind::NotFound.into()) } else { Ok(found) }
    }

    /// Opens a subdirectory that may be synced. Fails with `NotFound` if `name` is not a directory.
    pub(crate) fn enter(&self, above: &Dir, name: &str) -> io::Result<Dir> {
        let directory = match above.open_directory(name) {
            Err(why) if platform::is_other_kind(&why) => return Err(io::ErrorKind::NotFound.into()),
            opened => opened?,
        };
        if self.reserved.contains(&directory.status()?.id) || is_two_way_directory(name) {
            return Err(io::Error::other(RESERVED));
        }
        // Mount points are refused, because files could not be renamed between them and the private directory.
        if directory.is_mount_point()? { Err(io::Error::other(MOUNTED)) } else { Ok(directory) }
    }

    /// Returns an identifier that a directory keeps when it is moved, if the file system provides one. The inode number
    /// alone is not enough, because it is reused at once.
    pub(crate) fn identity(&self, directory: &Dir) -> Option<u64> {
        if let Some(id) = directory.unique_id() {
            return Some(id);
        }
        let born = directory.birth_time().filter(|_| self.abilities.keeps_modes)?;
        Some(short_hash(&[directory.status().ok()?.id.inode, born.as_secs(), born.subsec_nanos().into()]))
    }

    /// Returns the permission bits, or `None` for a symbolic link or a file system without modes.
    pub(crate) fn mode(&self, status: &FileStatus) -> Option<u32> {
        (self.abilities.keeps_modes && status.kind != FileKind::Symlink).then_some(status.mode & 0o777)
    }

    /// Returns the directory and the name of the entry that was displaced by the swap with this `slot`.
    pub(crate) fn find_displaced(&self, slot: u64) -> (&Dir, String) {
        let name = displaced_name(slot);
        let outside = name_outside(&name);
        if self.root.status_of(&outside).is_ok() { (&self.root, outside) } else { (&self.private, name) }
    }
}

/// Keeps a directory open for consecutive files in it, because opening it costs seven system calls per level of its
/// path.
#[derive(Default)]
pub(crate) struct DirectoryCursor(Option<(PathBuf, FileId, Arc<Dir>)>);

impl DirectoryCursor {
    /// As [`FolderDisk::open_path`]. A path must have the same `identity` in all calls.
    pub(crate) fn open(&mut self, disk: &FolderDisk, path: &[String], identity: Option<u64>) -> io::Result<Arc<Dir>> {
        let joined = PathBuf::from_iter(path);
        // Check that the cached directory has not been moved. Otherwise files would follow it into the desktop's trash,
        // and count as deleted by a user who never saw them.
        let is_in_place = |id: &FileId| path.is_empty() || disk.root.status_of(&joined).is_ok_and(|now| now.id == *id);
        if let Some((last, id, directory)) = &self.0
            && *last == joined
            && is_in_place(id)
        {
            return Ok(directory.clone());
        }
        let directory = Arc::new(disk.open_path(path, identity)?);
        self.0 = Some((joined, directory.status()?.id, directory.clone()));
        Ok(directory)
    }
}

/// Locks the private directory, retrying for two seconds. A child process that is being spawned can hold the previous
/// round's lock for a moment.
fn claim(private: &Dir) -> io::Result<()> {
    for _ in 0..100 {
        if private.claim() {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(20));
    }
    Err(io::Error::other("another daemon syncs it"))
}

pub(crate) fn probe(private: &Dir) -> io::Result<DiskAbilities> {
    const NAME: &str = ".p2p-mode";
    /// An odd Unix time in 2001, which is in the range of every file system.
    const SECONDS: i64 = 1_000_000_001;
    let _stays_visible = private.hide();
    let _absent = private.remove_file(NAME);
    let file = private.create_file(NAME, 0o600)?;
    let keeps = |mode| file.set_mode(mode).and_then(|()| file.status()).is_ok_and(|found| found.mode == mode);
    let keeps_modes = keeps(0o640) && keeps(0o705);
    drop(file);
    let dated = private.set_time_of(NAME, (SECONDS, 0)).and_then(|()| private.status_of(NAME));
    let error = dated.map_or(u64::MAX, |found| found.modified.0.abs_diff(SECONDS));
    let keeps_times = error <= ROUNDING_SECONDS;
    private.remove_file(NAME)?;
    Ok(DiskAbilities { names: NameRules::probe(private)?, keeps_modes, keeps_times, has_fat_times: error > 0 })
}

pub(crate) fn short_hash(numbers: &[u64]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    numbers.iter().for_each(|number| _ = hasher.update(&number.to_le_bytes()));
    hasher.finalize().as_bytes().first_chunk().copied().map_or(0, u64::from_le_bytes)
}

/// Returns the status of an entry, or `None` if there is none.
pub(crate) fn status_in(directory: &Dir, name: &str) -> io::Result<Option<FileStatus>> {
    match directory.status_of(name) {
        Err(why) if matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidFilename) => Ok(None),
        status => status.map(Some),
    }
}

/// Removes an entry recursively. Use it only for the daemon's own files.
pub(crate) fn remove_all(directory: &Dir, name: &OsStr) -> io::Result<()> {
    if directory.status_of(name)?.kind != FileKind::Directory {
        return directory.remove_file(name);
    }
    let inner = directory.open_directory(name)?;
    inner.names()?.iter().try_for_each(|name| remove_all(&inner, name))?;
    directory.remove_directory(name)
}

pub(crate) fn child_path(directory: &[String], name: &str) -> TreePath {
    directory.iter().map(String::as_str).chain([name]).map(str::to_owned).collect()
}

/// The granularity of modification times on FAT.
pub(crate) const ROUNDING_SECONDS: u64 = 2;

pub(crate) const DISPLACED_ENDING: &str = ".old";

pub(crate) fn displaced_name(slot: u64) -> String {
    format!("{slot}{DISPLACED_ENDING}")
}

/// Returns the name under which an entry of the private directory is kept outside that directory.
pub(crate) fn name_outside(name: &str) -> String {
    format!("{TWO_WAY_DIRECTORY}-{name}")
}

/// Returns whether an entry of the folder is an unfinished copy that a crash has left.
pub(crate) fn is_leftover(name: &str) -> bool {
    is_staged_name(name) && !name.contains(DISPLACED_ENDING)
}

/// Fails if the full path, including the stored name `top`, would exceed `MAX_PATH_BYTES`.
pub(crate) fn check_length(top: &str, directory: &[String], name: &str) -> io::Result<()> {
    match top.len() + directory.iter().map(|name| name.len() + 1).sum::<usize>() + name.len() < MAX_PATH_BYTES {
        true => Ok(()),
        false => Err(io::Error::other(format!("its path is over {MAX_PATH_BYTES} bytes long"))),
    }
}
