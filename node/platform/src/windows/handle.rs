//! Operations on Windows that apply to both open files and open directories.

use std::{fs::File, io, ops::Range};

use windows_sys::{
    Wdk::Storage::FileSystem::FILE_BASIC_INFORMATION,
    Win32::Storage::FileSystem::{DELETE, FILE_READ_DATA, FILE_WRITE_DATA, LOCKFILE_EXCLUSIVE_LOCK},
};

use super::{
    information, is_in_use, is_unsupported,
    nt::{self, NativeOpen},
    range_lock, unsupported,
};
use crate::{ExtendedAttributes, FileStatus, FileTime};

/// Whether [`Dir::sync_tree`](super::Dir::sync_tree) also syncs the files below the directory.
pub const SYNCS_TREES: bool = false;

/// The byte that `claim` locks. It lies beyond any content, because a Windows lock prevents other handles from reading
/// the locked bytes.
const CLAIMED_BYTE: Range<u64> = 1 << 62..(1 << 62) + 1;

/// An open file or directory.
pub trait FileHandle {
    /// Returns the system's handle.
    #[doc(hidden)]
    fn as_system_file(&self) -> &File;

    /// Returns the status of the file or directory.
    fn status(&self) -> io::Result<FileStatus> {
        information::status(self.as_system_file())
    }

    /// Always fails, because Windows has no file modes.
    fn set_mode(&self, _mode: u32) -> io::Result<()> {
        unsupported()
    }

    /// Always fails, because Windows has no numeric user ids.
    fn set_owner(&self, _owner: (u32, u32)) -> io::Result<()> {
        unsupported()
    }

    /// Sets the modification time.
    fn set_time(&self, time: FileTime) -> io::Result<()> {
        let Some(ticks) = information::ticks_from(time) else { return unsupported() };
        nt::set_basic_information(
            self.as_system_file(),
            &FILE_BASIC_INFORMATION { LastWriteTime: ticks, ..Default::default() },
        )
    }

    /// Always returns an empty map. Access control lists and alternate data streams are not stored.
    fn extended_attributes(&self) -> io::Result<ExtendedAttributes> {
        Ok(ExtendedAttributes::new())
    }

    /// Always fails, because extended attributes are not supported on Windows.
    fn set_extended_attribute(&self, _name: &[u8], _value: Option<&[u8]>) -> io::Result<()> {
        unsupported()
    }

    /// Tries to take an exclusive advisory lock, which lasts until the handle is closed. Returns `false` if another
    /// handle holds the lock. Always succeeds on a file system without locks.
    fn claim(&self) -> bool;

    /// Releases the lock taken by [`claim`](Self::claim).
    fn release_claim(&self);
}

impl FileHandle for File {
    fn as_system_file(&self) -> &File {
        self
    }

    fn claim(&self) -> bool {
        !range_lock::lock(self, CLAIMED_BYTE, LOCKFILE_EXCLUSIVE_LOCK).is_err_and(|why| is_in_use(&why))
    }

    fn release_claim(&self) {
        range_lock::unlock(self, CLAIMED_BYTE);
    }
}

/// Makes a file durable, reopening it with write access if necessary. Some network shares do not support flushing,
/// which is not treated as an error.
pub fn sync_file(file: &File) -> io::Result<()> {
    let synced = match file.sync_all() {
        Err(why) if why.kind() == io::ErrorKind::PermissionDenied => {
            NativeOpen::new(FILE_WRITE_DATA).again(file)?.sync_all()
        }
        synced => synced,
    };
    synced.or_else(|why| if is_unsupported(&why) { Ok(()) } else { Err(why) })
}

/// Syncs a file immediately, because [`Dir::sync_tree`](super::Dir::sync_tree) does not make files durable on Windows.
pub fn sync_file_in_batch(file: &File) -> io::Result<()> {
    sync_file(file)
}

/// Returns whether any program has the file open or mapped for writing, or `None` if the system cannot tell. `file`
/// must be open for reading only.
pub fn has_writer(file: &File) -> Option<bool> {
    match NativeOpen::new(FILE_READ_DATA).denying_writers().again(file) {
        Ok(_) => Some(false),
        Err(why) => is_in_use(&why).then_some(true),
    }
}

/// Returns whether another program prevents a file from being moved, as most programs do while they have it open.
pub fn is_held_open(file: &File) -> bool {
    NativeOpen::new(DELETE).again(file).is_err_and(|why| is_in_use(&why))
}
