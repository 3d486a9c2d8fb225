//! File operations on Linux and macOS: functions that take a path, and the classification of errors.

// The casts are needed because the widths of the C types differ between systems.
#![allow(clippy::unnecessary_cast, clippy::useless_conversion)]

mod bulk_io;
mod dir;
pub(crate) mod file_system;
mod handle;
mod lease;
mod range_lock;
mod store_mount;

pub use std::os::unix::fs::FileExt as PositionedIo;
use std::{
    borrow::Cow,
    ffi::OsStr,
    fs::{DirBuilder, File, OpenOptions},
    io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
    },
    path::Path,
    time::Duration,
};

use rustix::{
    fs::{Access, FileType, Mode, OFlags, Stat, StatVfs},
    io::Errno,
};

pub use self::{
    bulk_io::{evict_from_cache, preallocate, read_cached, start_writeback, write_vectored_at},
    dir::Dir,
    handle::{AccessRules, FileHandle, SYNCS_TREES, sync_file, sync_file_in_batch},
    lease::has_writer,
    range_lock::{is_locked, is_write_locked, lock_for_reading, unlock_range},
    store_mount::{MOUNT_SUBTYPE, is_in_store_mount},
};
use crate::{FileId, FileKind, FileStatus, FileSystemSpace};

/// Whether files have modes, owners and extended attributes.
pub const HAS_MODES: bool = true;

/// The flags for opening a file to read. `NONBLOCK` avoids a hang if the file was replaced by a pipe since it was
/// listed.
const READ: OFlags = OFlags::RDONLY.union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

/// Returns the status of `path`, following symbolic links.
pub fn status(path: &Path) -> io::Result<FileStatus> {
    Ok(status_from(&rustix::fs::stat(path)?))
}

/// Returns the status of `path` itself, even if that is a symbolic link.
pub fn link_status(path: &Path) -> io::Result<FileStatus> {
    Ok(status_from(&rustix::fs::lstat(path)?))
}

/// Opens `path` for reading, following symbolic links.
pub fn open_file(path: &Path) -> io::Result<File> {
    lease::open_past_lease(|| rustix::fs::open(path, READ, Mode::empty()))
}

/// Returns `OpenOptions` that create a file which only this user can read.
pub fn private_file_options() -> OpenOptions {
    OpenOptions::new().mode(0o600).clone()
}

/// Creates a directory that only this user can read, and fails if the name is taken.
pub fn create_new_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// Makes the names in a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Runs `change`, which moves or removes a file. It needs no retries on Unix, where open files do not prevent that.
pub fn retry_while_open<T>(mut change: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    change()
}

/// Returns whether another program prevents a file from being moved, which is never the case on Unix.
pub fn is_held_open(_: &File) -> bool {
    false
}

/// Returns the Unix time at which a file was created. A file system that does not store it may report zero.
pub fn birth_time(path: &Path) -> Option<Duration> {
    #[cfg(target_os = "linux")]
    return birth_time_at(rustix::fs::CWD, path);
    #[cfg(not(target_os = "linux"))]
    path.metadata().ok()?.created().ok()?.duration_since(std::time::UNIX_EPOCH).ok()
}

/// Reads the birth time with statx(2), because the standard library provides it only with glibc. Records depend on this
/// time, so the static build must get the same value.
#[cfg(target_os = "linux")]
fn birth_time_at(directory: impl std::os::fd::AsFd, path: &Path) -> Option<Duration> {
    use rustix::fs::{AtFlags, StatxFlags, statx};

    let found = statx(directory, path, AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
    let born = (found.stx_mask & StatxFlags::BTIME.bits() != 0).then_some(found.stx_btime)?;
    Some(Duration::new(born.tv_sec.try_into().ok()?, born.tv_nsec))
}

/// Rounds a time down to one that the system can store as a file time. On Unix, it is unchanged.
pub fn storable_time(time: crate::FileTime) -> crate::FileTime {
    time
}

/// Describes the changes that the system's watches are known to miss, if any.
pub fn watch_defect() -> Option<&'static str> {
    None
}

/// Returns whether all changes below `path` go through this machine's kernel, and so reach its watches. Changes on a
/// network share or behind a FUSE driver may not. `false` can also mean that this is unknown. Blocks.
pub fn is_on_local_disk(path: &Path) -> bool {
    /// The magic numbers of local file systems: ext2 to ext4, XFS, Btrfs, F2FS, tmpfs and overlayfs from statfs(2),
    /// then ZFS and bcachefs.
    #[cfg(target_os = "linux")]
    const LOCAL_TYPES: [u32; 8] =
        [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x0102_1994, 0x794c_7630, 0x2fc1_2fc1, 0xca45_1a4e];
    #[cfg(target_os = "linux")]
    let is_local = rustix::fs::statfs(path).is_ok_and(|found| LOCAL_TYPES.contains(&(found.f_type as u32)));
    #[cfg(not(target_os = "linux"))]
    let is_local = file_system::name_of(path).is_some_and(|name| name == "apfs");
    is_local
}

/// Creates the missing directories of `path`, which only this user can read.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Returns the capacity and free space of the file system that contains `path`.
pub fn disk_space(path: &Path) -> io::Result<FileSystemSpace> {
    Ok(space_from(&rustix::fs::statvfs(path)?))
}

/// Returns whether this user may write to `path`.
pub fn is_writable(path: &Path) -> bool {
    rustix::fs::access(path, Access::WRITE_OK).is_ok()
}

/// Returns how many files this process may have open.
pub fn open_file_limit() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns the effective user id of this process.
pub fn current_user() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Returns the effective group id of this process, which new files get.
pub fn current_group() -> u32 {
    rustix::process::getegid().as_raw()
}

/// Returns whether the file system of `path` stores modes. The others report the same mode for every file.
pub fn stores_modes(path: &Path) -> bool {
    const WITHOUT_MODES: [&str; 8] = ["FAT", "exFAT", "NTFS", "NTFS or exFAT", "msdos", "exfat", "ntfs", "vboxsf"];
    let is_listed = file_system::name_of(path).is_some_and(|name| WITHOUT_MODES.contains(&name.as_str()));
    !is_listed && !file_system::has_fixed_modes(path)
}

/// Returns whether this process may change the owner of files.
pub fn is_superuser() -> bool {
    current_user() == 0
}

/// Converts raw bytes into a file name or path.
pub fn os_str(bytes: &[u8]) -> Cow<'_, OsStr> {
    OsStr::from_bytes(bytes).into()
}

/// Returns whether an error means that the file system does not support the operation. `NOTSUP` and `OPNOTSUPP` differ
/// on macOS.
pub fn is_unsupported(why: &io::Error) -> bool {
    is_one_of(why, &[Errno::INVAL, Errno::NOSYS, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY])
}

/// Returns whether an entry could not be opened because it is of another type.
pub fn is_other_kind(why: &io::Error) -> bool {
    is_one_of(why, &[Errno::LOOP, Errno::NOTDIR, Errno::ISDIR, Errno::MLINK, Errno::NXIO])
}

/// Returns whether an error means that disk space, quota or file descriptors have run out.
pub fn is_exhausted(why: &io::Error) -> bool {
    is_one_of(why, &[Errno::NOSPC, Errno::DQUOT, Errno::MFILE, Errno::NFILE])
}

/// Returns whether a failure to create a symbolic link in a writable directory means that the file system does not
/// support links.
pub fn refuses_links(why: &io::Error) -> bool {
    is_unsupported(why) || is_one_of(why, &[Errno::PERM, Errno::ACCESS, Errno::IO])
}

/// Returns the error that the system reports for an unreadable sector.
pub fn media_error() -> io::Error {
    Errno::IO.into()
}

/// Returns whether a sector could not be read or written.
pub fn is_media_error(why: &io::Error) -> bool {
    is_one_of(why, &[Errno::IO])
}

/// Returns whether the file system has found its own records of a file to be invalid.
pub fn is_corrupt(why: &io::Error) -> bool {
    #[cfg(target_os = "linux")]
    if is_one_of(why, &[Errno::UCLEAN]) {
        return true;
    }
    is_one_of(why, &[Errno::BADMSG])
}

/// Returns whether the disk or its server is gone.
pub fn is_disconnected(why: &io::Error) -> bool {
    is_one_of(why, &[Errno::NXIO, Errno::NODEV, Errno::NOTCONN, Errno::SHUTDOWN])
}

fn is_one_of(why: &io::Error, errors: &[Errno]) -> bool {
    Errno::from_io_error(why).is_some_and(|errno| errors.contains(&errno))
}

fn kind_from(kind: FileType) -> Option<FileKind> {
    Some(match kind {
        FileType::RegularFile => FileKind::File,
        FileType::Directory => FileKind::Directory,
        FileType::Symlink => FileKind::Symlink,
        FileType::Fifo => FileKind::Pipe,
        FileType::Socket => FileKind::Socket,
        FileType::CharacterDevice | FileType::BlockDevice => FileKind::Device,
        FileType::Unknown => return None,
    })
}

fn status_from(stat: &Stat) -> FileStatus {
    FileStatus {
        kind: kind_from(FileType::from_raw_mode(stat.st_mode)).unwrap_or(FileKind::Device),
        id: FileId { device: stat.st_dev as u64, inode: stat.st_ino as u64 },
        size: u64::try_from(stat.st_size).unwrap_or(0),
        allocated: (stat.st_blocks as u64).saturating_mul(512),
        mode: stat.st_mode as u32 & 0o7777,
        owner: (stat.st_uid, stat.st_gid),
        links: stat.st_nlink as u64,
        modified: (stat.st_mtime as i64, stat.st_mtime_nsec as u32),
        changed: (stat.st_ctime as i64, stat.st_ctime_nsec as u32),
        #[cfg(target_os = "macos")]
        is_placeholder: crate::marks::is_dataless(stat.st_flags),
        #[cfg(not(target_os = "macos"))]
        is_placeholder: false,
    }
}

fn space_from(disk: &StatVfs) -> FileSystemSpace {
    FileSystemSpace {
        block_bytes: disk.f_frsize,
        total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
        free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        total_files: disk.f_files,
        free_files: disk.f_favail,
        is_read_only: disk.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY),
    }
}

fn raw_mode(mode: u32) -> Mode {
    Mode::from_raw_mode(mode as rustix::fs::RawMode)
}

/// Returns the timestamps that set a modification time. The access time is set to now, because FUSE 2 ignores a call
/// that omits it.
fn timestamps((seconds, nanoseconds): crate::FileTime) -> rustix::fs::Timestamps {
    let time = |tv_sec, tv_nsec| rustix::fs::Timespec { tv_sec, tv_nsec };
    rustix::fs::Timestamps {
        last_access: time(0, rustix::fs::UTIME_NOW),
        last_modification: time(seconds, nanoseconds.into()),
    }
}

/// Returns whether two existing paths are known to be on the same file system.
pub fn is_on_same_device(one: &Path, other: &Path) -> bool {
    let device = |path: &Path| Some(path.metadata().ok()?.dev());
    device(one).is_some_and(|first| device(other) == Some(first))
}
