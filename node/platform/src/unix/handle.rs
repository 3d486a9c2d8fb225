//! Operations on Unix that apply to both open files and open directories.

use std::{fs::File, io, os::fd::AsFd};

use rustix::{
    fs::{FlockOperation, Gid, Uid, XattrFlags},
    io::Errno,
};

use super::{is_unsupported, raw_mode, status_from, timestamps};
use crate::{ExtendedAttributes, FileStatus, FileTime};

/// Whether [`Dir::sync_tree`](super::Dir::sync_tree) also syncs the files below the directory, which costs far less
/// than syncing each file.
pub const SYNCS_TREES: bool = cfg!(target_os = "linux");

/// The SELinux label, which is not stored: it depends on a file's location, and the system assigns one to every file.
const SECURITY_LABEL: &[u8] = b"security.selinux";

/// The access control list of an entry on Windows. Always empty here, where such a list is an extended attribute.
#[derive(Clone, Default, Debug)]
pub struct AccessRules(());

impl AccessRules {
    /// Returns the rules of `entry`.
    pub fn of(_entry: &impl FileHandle) -> io::Result<Self> {
        Ok(Self(()))
    }

    /// Returns whether new entries inherit the same rules from both directories.
    pub fn passes_on_same(&self, _other: &Self) -> bool {
        true
    }

    /// Gives `entry` these rules.
    pub fn apply(&self, _entry: &impl FileHandle) -> io::Result<()> {
        Ok(())
    }
}

/// An open file or directory.
pub trait FileHandle: AsFd {
    /// Returns the status of the file or directory.
    fn status(&self) -> io::Result<FileStatus> {
        Ok(status_from(&rustix::fs::fstat(self)?))
    }

    /// Sets the permission, set-id and sticky bits.
    fn set_mode(&self, mode: u32) -> io::Result<()> {
        Ok(rustix::fs::fchmod(self, raw_mode(mode))?)
    }

    /// Sets the user and group, which clears the set-id bits and capabilities.
    fn set_owner(&self, (user, group): (u32, u32)) -> io::Result<()> {
        Ok(rustix::fs::fchown(self, Some(Uid::from_raw_unchecked(user)), Some(Gid::from_raw_unchecked(group)))?)
    }

    /// Sets the modification time.
    fn set_time(&self, time: FileTime) -> io::Result<()> {
        Ok(rustix::fs::futimens(self, &timestamps(time))?)
    }

    /// Returns the extended attributes that this user may read, except for a security label.
    fn extended_attributes(&self) -> io::Result<ExtendedAttributes> {
        let names =
            match read_growing(|| rustix::fs::flistxattr_query(self), |buffer| rustix::fs::flistxattr(self, buffer)) {
                Err(why) if is_unsupported(&why) => Vec::new(),
                names => names?,
            };
        let mut attributes = ExtendedAttributes::new();
        for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty() && *name != SECURITY_LABEL) {
            // Skip an attribute that cannot be read: it was removed since the listing, or this user has no access to
            // it.
            let length = || rustix::fs::fgetxattr_query(self, name);
            if let Ok(value) = read_growing(length, |buffer| rustix::fs::fgetxattr(self, name, buffer)) {
                attributes.insert(name.to_vec(), value);
            }
        }
        Ok(attributes)
    }

    /// Sets an extended attribute, or removes it for `None`.
    fn set_extended_attribute(&self, name: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        match value {
            Some(value) => Ok(rustix::fs::fsetxattr(self, name, value, XattrFlags::empty())?),
            None => Ok(rustix::fs::fremovexattr(self, name)?),
        }
    }

    /// Tries to take an exclusive advisory lock, which lasts at most until the process ends. Returns `false` if another
    /// handle holds the lock. Always succeeds on a file system without locks.
    fn claim(&self) -> bool {
        rustix::fs::flock(self, FlockOperation::NonBlockingLockExclusive) != Err(Errno::WOULDBLOCK)
    }

    /// Releases the lock taken by [`claim`](Self::claim).
    fn release_claim(&self) {
        let _unsupported = rustix::fs::flock(self, FlockOperation::Unlock);
    }
}

impl FileHandle for File {}

/// Calls `read` with a buffer of the size that `length` returns, and retries if the value has grown.
fn read_growing(
    length: impl Fn() -> rustix::io::Result<usize>,
    read: impl Fn(&mut [u8]) -> rustix::io::Result<usize>,
) -> io::Result<Vec<u8>> {
    /// Maximum number of attempts. Another program may lengthen the value between the two calls.
    const ATTEMPTS: usize = 4;
    for _ in 0..ATTEMPTS {
        let mut buffer = vec![0; length()?];
        match if buffer.is_empty() { Ok(0) } else { read(&mut buffer) } {
            Err(Errno::RANGE) => {}
            length => {
                buffer.truncate(length?);
                return Ok(buffer);
            }
        }
    }
    Err(Errno::RANGE.into())
}

/// Makes a file durable. Network shares and FUSE drivers do not support some kinds of `fsync`, which is not treated as
/// an error.
pub fn sync_file(file: &File) -> io::Result<()> {
    match file.sync_all() {
        // On macOS `sync_all` uses F_FULLFSYNC, which network shares reject.
        Err(why) if is_unsupported(&why) => if_supported(rustix::fs::fsync(file)),
        synced => synced,
    }
}

/// Prepares a file to be made durable by the next [`Dir::sync_tree`](super::Dir::sync_tree) on its disk.
///
/// On macOS, `fsync` only hands the file to the drive. The slow step is to empty the drive's cache, and one F_FULLFSYNC
/// does that for all files before it (fcntl(2)).
pub fn sync_file_in_batch(file: &File) -> io::Result<()> {
    if SYNCS_TREES { Ok(()) } else { if_supported(rustix::fs::fsync(file)) }
}

pub(super) fn if_supported(done: rustix::io::Result<()>) -> io::Result<()> {
    done.map_err(io::Error::from).or_else(|why| if is_unsupported(&why) { Ok(()) } else { Err(why) })
}
