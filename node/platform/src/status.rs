//! What every system says of a file or a disk.

use std::collections::BTreeMap;

/// Seconds since the Unix epoch, and nanoseconds after them.
pub type FileTime = (i64, u32);

/// Values by name. On Linux, access control lists are among them.
pub type ExtendedAttributes = BTreeMap<Vec<u8>, Vec<u8>>;

/// The type of a directory entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // The names document the variants.
pub enum FileKind {
    File,
    Directory,
    Symlink,
    Pipe,
    Socket,
    Device,
    /// On Windows: a junction, a mounted volume or a symbolic link. Its target means nothing on another machine.
    Junction,
}

/// Identifies a file while its disk stays mounted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileId {
    /// The number of the file system.
    pub device: u64,
    /// The number of the file in it.
    pub inode: u64,
}

/// The attributes that one call returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileStatus {
    /// Its type.
    pub kind: FileKind,
    /// Its identity.
    pub id: FileId,
    /// Its length in bytes.
    pub size: u64,
    /// The bytes that it takes on the disk.
    pub allocated: u64,
    /// The permission, set-id and sticky bits.
    pub mode: u32,
    /// The numbers of its user and group.
    pub owner: (u32, u32),
    /// The number of its names.
    pub links: u64,
    /// The last change of its content, which programs can set.
    pub modified: FileTime,
    /// The last change of any kind, which they cannot.
    pub changed: FileTime,
    /// Whether its content is only in a cloud, such as OneDrive or iCloud. Reading it would download it, or fail under
    /// launchd. On macOS, a directory can be one too.
    pub is_placeholder: bool,
}

impl FileStatus {
    /// Returns whether nothing shows a write between the two. A file system may allocate blocks later.
    pub fn has_same_content(&self, later: &Self) -> bool {
        (self.id, self.size, self.modified) == (later.id, later.size, later.modified)
    }
}

/// The room on a file system. One that does not know reports zeros.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileSystemSpace {
    /// The unit in which files take space, in bytes.
    pub block_bytes: u64,
    /// Its size.
    pub total_bytes: u64,
    /// What an ordinary user may still write.
    pub free_bytes: u64,
    /// The number of files that it can hold.
    pub total_files: u64,
    /// The number that an ordinary user may still create.
    pub free_files: u64,
    /// Whether it is mounted read-only.
    pub is_read_only: bool,
}
