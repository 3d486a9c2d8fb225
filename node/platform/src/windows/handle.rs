//! The calls that open files and open directories share.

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

/// Whether [`Dir::sync_tree`](super::Dir::sync_tree) covers the files.
pub const SYNCS_TREES: bool = false;

/// A lock keeps other handles from reading, so that of a claim lies beyond any content.
const CLAIMED_BYTE: Range<u64> = 1 << 62..(1 << 62) + 1;

/// An open file or directory.
pub trait FileHandle {
    /// Returns the system's handle.
    #[doc(hidden)]
    fn as_system_file(&self) -> &File;

    /// Returns its status.
    fn status(&self) -> io::Result<FileStatus> {
        information::status(self.as_system_file())
    }

    /// Fails, because there are no modes.
    fn set_mode(&self, _mode: u32) -> io::Result<()> {
        unsupported()
    }

    /// Fails, because users have no numbers.
    fn set_owner(&self, _owner: (u32, u32)) -> io::Result<()> {
        unsupported()
    }

    /// Sets its modification time.
    fn set_time(&self, time: FileTime) -> io::Result<()> {
        let Some(ticks) = information::ticks_from(time) else { return unsupported() };
        nt::set_basic_information(
            self.as_system_file(),
            &FILE_BASIC_INFORMATION { LastWriteTime: ticks, ..Default::default() },
        )
    }

    /// Returns none. Access control lists and alternate data streams are not stored.
    fn extended_attributes(&self) -> io::Result<ExtendedAttributes> {
        Ok(ExtendedAttributes::new())
    }

    /// Fails, because there are none.
    fn set_extended_attribute(&self, _name: &[u8], _value: Option<&[u8]>) -> io::Result<()> {
        unsupported()
    }

    /// Locks it against other handles that ask too, until it is closed. Returns `false` if one has the lock. A file
    /// system without locks grants all.
    fn claim(&self) -> bool;

    /// Ends a [`claim`](Self::claim).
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

/// Makes a file durable. That takes the right to write, and some network shares cannot, which is no error.
pub fn sync_file(file: &File) -> io::Result<()> {
    let synced = match file.sync_all() {
        Err(why) if why.kind() == io::ErrorKind::PermissionDenied => {
            NativeOpen::new(FILE_WRITE_DATA).again(file)?.sync_all()
        }
        synced => synced,
    };
    synced.or_else(|why| if is_unsupported(&why) { Ok(()) } else { Err(why) })
}

/// Prepares a file to be made durable by [`Dir::sync_tree`](super::Dir::sync_tree), which does nothing for it here.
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

/// Returns whether another program keeps a file from being moved, as most do while they have it open.
pub fn is_held_open(file: &File) -> bool {
    NativeOpen::new(DELETE).again(file).is_err_and(|why| is_in_use(&why))
}
