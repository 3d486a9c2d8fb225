//! `Dir` on Unix: an open directory handle, with operations on its entries.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    path::Path,
    time::Duration,
};

use rustix::fs::{AtFlags, Gid, Mode, OFlags, RenameFlags, Uid};

use super::{
    FileHandle, READ, is_unsupported, kind_from, lease::open_past_lease, os_str, raw_mode, space_from, status_from,
    timestamps,
};
use crate::{FileKind, FileStatus, FileSystemSpace, FileTime, consent::directory_error};

const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
const WRITE: OFlags = OFlags::RDWR.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

/// An open directory. No method follows a symbolic link unless it says so.
#[derive(Debug)]
pub struct Dir(OwnedFd);

impl AsFd for Dir {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl FileHandle for Dir {}

impl Dir {
    /// How many ancestor directories a walk keeps open. This is far below the usual limit of 1024 files per process.
    pub const MAX_OPEN_ANCESTORS: usize = 64;

    /// Opens the directory at `path`, following symbolic links.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(rustix::fs::open(path, DIRECTORY, Mode::empty()).map_err(directory_error)?))
    }

    /// Opens a subdirectory, or `.` or `..`.
    pub fn open_directory(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        let opened = rustix::fs::openat(self, name.as_ref(), DIRECTORY | OFlags::NOFOLLOW, Mode::empty());
        Ok(Self(opened.map_err(directory_error)?))
    }

    /// Opens the subdirectory `name`, following a symbolic link.
    pub fn follow(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        Ok(Self(rustix::fs::openat(self, name.as_ref(), DIRECTORY, Mode::empty())?))
    }

    /// Opens a file for reading.
    pub fn open_file(&self, name: impl AsRef<OsStr>) -> io::Result<File> {
        open_past_lease(|| rustix::fs::openat(self, name.as_ref(), READ | OFlags::NOFOLLOW, Mode::empty()))
    }

    /// Opens the file `name` for reading, following a symbolic link.
    pub fn follow_to_file(&self, name: impl AsRef<OsStr>) -> io::Result<File> {
        open_past_lease(|| rustix::fs::openat(self, name.as_ref(), READ, Mode::empty()))
    }

    /// Opens an existing file for reading and writing.
    pub fn open_writable(&self, name: impl AsRef<OsStr>) -> io::Result<File> {
        open_past_lease(|| rustix::fs::openat(self, name.as_ref(), WRITE, Mode::empty()))
    }

    /// Creates a file, and fails if the name is taken. The umask applies to `mode`.
    pub fn create_file(&self, name: impl AsRef<OsStr>, mode: u32) -> io::Result<File> {
        Ok(rustix::fs::openat(self, name.as_ref(), WRITE | OFlags::CREATE | OFlags::EXCL, raw_mode(mode))?.into())
    }

    /// Creates a subdirectory. The umask applies to `mode`.
    pub fn create_directory(&self, name: impl AsRef<OsStr>, mode: u32) -> io::Result<()> {
        Ok(rustix::fs::mkdirat(self, name.as_ref(), raw_mode(mode))?)
    }

    /// Creates a symbolic link.
    pub fn create_symlink(&self, name: impl AsRef<OsStr>, target: &[u8]) -> io::Result<()> {
        Ok(rustix::fs::symlinkat(target, self, name.as_ref())?)
    }

    /// Returns the target of a symbolic link.
    pub fn read_link(&self, name: impl AsRef<OsStr>) -> io::Result<Vec<u8>> {
        Ok(rustix::fs::readlinkat(self, name.as_ref(), Vec::new())?.into_bytes())
    }

    /// Creates a hard link called `new` in `into` to the entry `name`.
    pub fn hard_link(&self, name: impl AsRef<OsStr>, into: &Self, new: impl AsRef<OsStr>) -> io::Result<()> {
        Ok(rustix::fs::linkat(self, name.as_ref(), into, new.as_ref(), AtFlags::empty())?)
    }

    /// Removes an entry that is not a directory.
    pub fn remove_file(&self, name: impl AsRef<OsStr>) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(self, name.as_ref(), AtFlags::empty())?)
    }

    /// Removes an empty subdirectory.
    pub fn remove_directory(&self, name: impl AsRef<OsStr>) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(self, name.as_ref(), AtFlags::REMOVEDIR)?)
    }

    /// Moves an entry, replacing any file that has the new name.
    pub fn rename(&self, name: impl AsRef<OsStr>, into: &Self, new: impl AsRef<OsStr>) -> io::Result<()> {
        Ok(rustix::fs::renameat(self, name.as_ref(), into, new.as_ref())?)
    }

    /// Renames an entry unless the new name is taken. On some file systems the check and the rename are two steps.
    pub fn rename_new(&self, name: &str, new: &str) -> io::Result<()> {
        self.move_new(name, self, new)
    }

    /// As [`rename_new`](Self::rename_new), into another directory.
    pub fn move_new(&self, name: &str, into: &Self, new: &str) -> io::Result<()> {
        match rustix::fs::renameat_with(self, name, into, new, RenameFlags::NOREPLACE).map_err(io::Error::from) {
            Err(why) if is_unsupported(&why) && into.status_of(new).is_ok() => Err(io::ErrorKind::AlreadyExists.into()),
            Err(why) if is_unsupported(&why) => self.rename(name, into, new),
            renamed => renamed,
        }
    }

    /// Swaps two entries atomically. Not every file system supports this.
    pub fn exchange(&self, one: &str, other: &str) -> io::Result<()> {
        self.exchange_with(one, self, other)
    }

    /// As [`exchange`](Self::exchange), with an entry of another directory.
    pub fn exchange_with(&self, one: &str, directory: &Self, other: &str) -> io::Result<()> {
        Ok(rustix::fs::renameat_with(self, one, directory, other, RenameFlags::EXCHANGE)?)
    }

    /// Returns the Unix time at which the directory was created, if the file system stores it.
    pub fn birth_time(&self) -> Option<Duration> {
        #[cfg(target_os = "linux")]
        let born = super::birth_time_at(self, Path::new(""));
        #[cfg(not(target_os = "linux"))]
        let born = File::from(self.0.try_clone().ok()?)
            .metadata()
            .ok()?
            .created()
            .ok()?
            .duration_since(std::time::UNIX_EPOCH)
            .ok();
        born.filter(|time| !time.is_zero())
    }

    /// Returns an id that the directory keeps when it is moved and that is never reused. Unix has no such id, because
    /// inode numbers are reused.
    pub fn unique_id(&self) -> Option<u64> {
        None
    }

    /// Returns the status of an entry.
    pub fn status_of(&self, name: impl AsRef<OsStr>) -> io::Result<FileStatus> {
        Ok(status_from(&rustix::fs::statat(self, name.as_ref(), AtFlags::SYMLINK_NOFOLLOW)?))
    }

    /// Sets the modification time of an entry that cannot be opened, such as a symbolic link.
    pub fn set_time_of(&self, name: &str, time: FileTime) -> io::Result<()> {
        Ok(rustix::fs::utimensat(self, name, &timestamps(time), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Sets the user and group of an entry that cannot be opened, such as a symbolic link.
    pub fn set_owner_of(&self, name: &str, (user, group): (u32, u32)) -> io::Result<()> {
        let (user, group) = (Uid::from_raw_unchecked(user), Gid::from_raw_unchecked(group));
        Ok(rustix::fs::chownat(self, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Returns up to `limit` entries in arbitrary order, each with its type if the listing provides it.
    pub fn entries(&self, limit: usize) -> io::Result<Vec<(OsString, Option<FileKind>)>> {
        let mut entries = Vec::new();
        for entry in rustix::fs::Dir::read_from(self)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if entries.len() == limit {
                break;
            }
            if !matches!(name, b"." | b"..") {
                entries.push((os_str(name).into_owned(), kind_from(entry.file_type())));
            }
        }
        Ok(entries)
    }

    /// Returns the names of all entries, in arbitrary order.
    pub fn names(&self) -> io::Result<Vec<OsString>> {
        Ok(self.entries(usize::MAX)?.into_iter().map(|(name, _)| name).collect())
    }

    /// Returns whether this directory is a mount point. A bind mount can have the same device as its parent, so
    /// detecting it needs Linux 5.8.
    pub fn is_mount_point(&self) -> io::Result<bool> {
        #[cfg(target_os = "linux")]
        if rustix::fs::statx(self, "", AtFlags::EMPTY_PATH, rustix::fs::StatxFlags::empty())
            .is_ok_and(|found| found.stx_attributes.contains(rustix::fs::StatxAttributes::MOUNT_ROOT))
        {
            return Ok(true);
        }
        Ok(self.status_of("..")?.id.device != self.status()?.id.device)
    }

    /// Does nothing, because a name that begins with a dot is hidden already.
    pub fn hide(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns the capacity and free space of the directory's file system.
    pub fn disk_space(&self) -> io::Result<FileSystemSpace> {
        Ok(space_from(&rustix::fs::fstatvfs(self)?))
    }

    /// Makes the directory's entries durable, as far as the file system supports that.
    pub fn sync(&self) -> io::Result<()> {
        super::handle::if_supported(rustix::fs::fsync(self))
    }

    /// Like [`sync`](Self::sync), but also syncs everything below the directory if the system [supports
    /// that](super::SYNCS_TREES). It always covers the files of a [batch](super::sync_file_in_batch).
    pub fn sync_tree(&self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        return super::handle::if_supported(rustix::fs::syncfs(self));
        #[cfg(not(target_os = "linux"))]
        super::sync_file(&self.0.try_clone()?.into())
    }
}
