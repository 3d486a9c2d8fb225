//! Platform-independent types for the status of a file or a file system.

use std::collections::BTreeMap;

/// Seconds since the Unix epoch, and nanoseconds after them.
pub type FileTime = (i64, u32);

/// Extended attribute values by name. On Linux, they include access control lists.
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
    /// The device number of the file system.
    pub device: u64,
    /// The number of the file within its file system.
    pub inode: u64,
}

/// The metadata of a file, as returned by one `stat` call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileStatus {
    /// The file's type.
    pub kind: FileKind,
    /// The file's identity.
    pub id: FileId,
    /// The file's length in bytes.
    pub size: u64,
    /// The number of bytes allocated on disk.
    pub allocated: u64,
    /// The permission, set-id and sticky bits.
    pub mode: u32,
    /// The user id and the group id.
    pub owner: (u32, u32),
    /// The number of hard links.
    pub links: u64,
    /// When the content was last modified (mtime). Programs can set this time.
    pub modified: FileTime,
    /// When the content or metadata was last changed (ctime). Programs cannot set this time.
    pub changed: FileTime,
    /// Whether the file is a placeholder whose content is only in a cloud, such as OneDrive or iCloud. Reading it would
    /// download it, or fail under launchd. On macOS, a directory can be a placeholder too.
    pub is_placeholder: bool,
}

impl FileStatus {
    /// Returns whether `later` shows no sign of a write since this status. The allocated size is ignored, because a
    /// file system may allocate blocks lazily.
    pub fn has_same_content(&self, later: &Self) -> bool {
        (self.id, self.size, self.modified) == (later.id, later.size, later.modified)
    }
}

/// The capacity and free space of a file system. A file system that does not know them reports zeros.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileSystemSpace {
    /// The unit in which files take space, in bytes.
    pub block_bytes: u64,
    /// The total size in bytes.
    pub total_bytes: u64,
    /// The number of bytes that an unprivileged user may still write.
    pub free_bytes: u64,
    /// The number of files that the file system can hold.
    pub total_files: u64,
    /// The number of files that an unprivileged user may still create.
    pub free_files: u64,
    /// Whether the file system is mounted read-only.
    pub is_read_only: bool,
}
