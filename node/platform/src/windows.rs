//! File operations on Windows: functions that take a path, and the classification of errors. The standard library
//! handles paths that exceed the limit of 260 characters.

// Unsafe code is needed because no maintained library opens, moves and lists entries relative to a directory handle.
#![allow(unsafe_code)]

mod access_rules;
mod bulk_io;
mod dir;
mod handle;
mod information;
mod nt;
mod range_lock;

use std::{
    borrow::Cow,
    ffi::OsStr,
    fs::{File, Metadata, OpenOptions},
    io::{self, ErrorKind},
    os::windows::fs::OpenOptionsExt as _,
    path::Path,
    sync::LazyLock,
    thread,
    time::{Duration, UNIX_EPOCH},
};

use windows_sys::Win32::{
    Foundation::*,
    Storage::FileSystem::{
        FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT, FILE_READ_ATTRIBUTES, FILE_WRITE_DATA,
    },
};

pub use self::{
    access_rules::AccessRules,
    bulk_io::{PositionedIo, evict_from_cache, preallocate, read_cached, start_writeback, write_vectored_at},
    dir::Dir,
    handle::{FileHandle, SYNCS_TREES, has_writer, is_held_open, sync_file, sync_file_in_batch},
    range_lock::{is_locked, is_write_locked, lock_for_reading, unlock_range},
};
use crate::{FileStatus, FileSystemSpace, FileTime, privacy::windows::OwnerOnly, win32::check};

/// Whether files have modes, owners and extended attributes.
pub const HAS_MODES: bool = false;
/// The resolution of file times.
const TIME_STEP_NANOSECONDS: u32 = 100;

static IS_WINE: LazyLock<bool> = LazyLock::new(|| windows_registry::LOCAL_MACHINE.open(r"Software\Wine").is_ok());

/// Opens a file or directory. If `access` only allows reading attributes, other programs' handles cannot cause a
/// sharing violation.
fn open_path(path: &Path, access: u32, flags: u32) -> io::Result<File> {
    OpenOptions::new().access_mode(access).custom_flags(FILE_FLAG_BACKUP_SEMANTICS | flags).open(path)
}

/// Returns the status of `path`, following junctions and symbolic links.
pub fn status(path: &Path) -> io::Result<FileStatus> {
    open_path(path, FILE_READ_ATTRIBUTES, 0)?.status()
}

/// Returns the status of `path` itself, even if that is a junction.
pub fn link_status(path: &Path) -> io::Result<FileStatus> {
    open_path(path, FILE_READ_ATTRIBUTES, FILE_FLAG_OPEN_REPARSE_POINT)?.status()
}

/// Opens `path` for reading, following junctions and symbolic links.
pub fn open_file(path: &Path) -> io::Result<File> {
    open_path(path, GENERIC_READ, 0)
}

/// Returns the options for a file in a private directory, whose access control list it inherits.
pub fn private_file_options() -> OpenOptions {
    OpenOptions::new()
}

/// Creates a directory that only this user can read, and fails if the name is taken.
pub fn create_new_private_directory(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let (above, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::AlreadyExists)?;
    nt::create_directory(&open_path(above, FILE_READ_ATTRIBUTES, 0)?, name, Some(&OwnerOnly::new()?))
}

/// Creates the missing directories of `path`, which only this user can read.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = Vec::from_iter(path.ancestors().take_while(|above| !above.is_dir()));
    missing.into_iter().rev().try_for_each(|path| match create_new_private_directory(path) {
        Err(_) if path.is_dir() => Ok(()),
        created => created,
    })
}

/// Makes the names in a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    Dir::open(path)?.sync()
}

/// Runs `change`, which moves or removes a file, and retries for half a second while it is refused. Virus scanners and
/// the search indexer open each new file for a moment, which also prevents moving its directory.
pub fn retry_while_open<T>(mut change: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for milliseconds in [2, 8, 30, 120, 340] {
        match change() {
            Err(why) if is_in_use(&why) || why.kind() == ErrorKind::PermissionDenied => {
                thread::sleep(Duration::from_millis(milliseconds));
            }
            done => return done,
        }
    }
    change()
}

/// Returns the Unix time at which a file was created.
pub fn birth_time(path: &Path) -> Option<Duration> {
    birth_time_from(&path.metadata().ok()?)
}

/// Returns the creation time, or `None` under Wine, which reports the time of the last change instead.
fn birth_time_from(found: &Metadata) -> Option<Duration> {
    found.created().ok()?.duration_since(UNIX_EPOCH).ok().filter(|_| !*IS_WINE)
}

/// Rounds a time down to one that the system can store as a file time.
pub fn storable_time((seconds, nanoseconds): FileTime) -> FileTime {
    (seconds, nanoseconds - nanoseconds % TIME_STEP_NANOSECONDS)
}

/// Describes the changes that the system's watches are known to miss, if any.
pub fn watch_defect() -> Option<&'static str> {
    IS_WINE.then_some("Wine does not report all changes in subfolders")
}

/// Returns whether all changes below `path` are known to reach this system's watches.
pub fn is_on_local_disk(_path: &Path) -> bool {
    false
}

/// Returns the capacity and free space of the file system that contains `path`.
pub fn disk_space(path: &Path) -> io::Result<FileSystemSpace> {
    information::disk_space(&open_path(path, FILE_READ_ATTRIBUTES, 0)?)
}

/// Returns whether this user may write to `path`.
pub fn is_writable(path: &Path) -> bool {
    open_path(path, FILE_WRITE_DATA, 0).is_ok()
}

/// Returns whether two existing paths are known to be on the same file system.
pub fn is_on_same_device(one: &Path, other: &Path) -> bool {
    let drive = |path: &Path| Some(path.canonicalize().ok()?.components().next()?.as_os_str().to_owned());
    drive(one).is_some_and(|first| drive(other) == Some(first))
}

/// Returns whether `path` is in a mounted store. This is always `false`, because the store can be mounted only on
/// Linux.
pub fn is_in_store_mount(_: &Path) -> bool {
    false
}

/// Returns the placeholder user id that is reported for every file.
pub fn current_user() -> u32 {
    0
}

/// Returns the placeholder group id that is reported for every file.
pub fn current_group() -> u32 {
    0
}

/// Returns how many files this process may have open, which only memory limits.
pub fn open_file_limit() -> u64 {
    u64::MAX
}

/// Returns whether the file system of `path` stores modes.
pub fn stores_modes(_path: &Path) -> bool {
    false
}

/// Returns whether this process may change the owner of files.
pub fn is_superuser() -> bool {
    false
}

/// Converts raw bytes into a file name or path. An unpaired surrogate is replaced.
pub fn os_str(bytes: &[u8]) -> Cow<'_, OsStr> {
    Cow::Owned(String::from_utf8_lossy(bytes).into_owned().into())
}

/// Returns whether an error means that the file system does not support the operation.
pub fn is_unsupported(why: &io::Error) -> bool {
    why.kind() == ErrorKind::Unsupported
        || is_one_of(why, &[ERROR_INVALID_FUNCTION, ERROR_INVALID_PARAMETER, ERROR_INVALID_LEVEL, ERROR_NOT_SUPPORTED])
}

/// Returns whether an entry could not be opened because it is of another type.
pub fn is_other_kind(why: &io::Error) -> bool {
    matches!(why.kind(), ErrorKind::NotADirectory | ErrorKind::IsADirectory)
}

/// Returns whether an error means that disk space, quota, memory or handles have run out.
pub fn is_exhausted(why: &io::Error) -> bool {
    matches!(why.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::OutOfMemory)
        || is_one_of(why, &[ERROR_TOO_MANY_OPEN_FILES, ERROR_NO_SYSTEM_RESOURCES])
}

/// Returns whether a failure to create a symbolic link means that links are not supported.
pub fn refuses_links(why: &io::Error) -> bool {
    is_unsupported(why)
}

/// Returns the error that the system reports for an unreadable sector.
pub fn media_error() -> io::Error {
    io::Error::from_raw_os_error(ERROR_CRC.cast_signed())
}

/// Returns whether a sector could not be read or written.
pub fn is_media_error(why: &io::Error) -> bool {
    is_one_of(why, &[ERROR_CRC, ERROR_SECTOR_NOT_FOUND, ERROR_READ_FAULT, ERROR_WRITE_FAULT, ERROR_IO_DEVICE])
        || is_one_of(why, &[ERROR_DEVICE_HARDWARE_ERROR, ERROR_DATA_CHECKSUM_ERROR, ERROR_FILE_CORRUPT])
}

/// Returns whether the file system has found its own records of a file to be invalid.
pub fn is_corrupt(why: &io::Error) -> bool {
    is_one_of(why, &[ERROR_FILE_CORRUPT])
}

/// Returns whether the disk or its server is gone.
pub fn is_disconnected(why: &io::Error) -> bool {
    is_one_of(why, &[ERROR_NOT_READY, ERROR_DEV_NOT_EXIST, ERROR_NO_SUCH_DEVICE, ERROR_DEVICE_NOT_CONNECTED])
        || is_one_of(why, &[ERROR_FILE_INVALID, ERROR_NETNAME_DELETED, ERROR_UNEXP_NET_ERR])
}

fn is_in_use(why: &io::Error) -> bool {
    why.kind() == ErrorKind::ResourceBusy || is_one_of(why, &[ERROR_SHARING_VIOLATION, ERROR_LOCK_VIOLATION])
}

fn is_one_of(why: &io::Error, errors: &[WIN32_ERROR]) -> bool {
    why.raw_os_error().is_some_and(|code| errors.contains(&code.cast_unsigned()))
}

fn unsupported<T>() -> io::Result<T> {
    Err(ErrorKind::Unsupported.into())
}
