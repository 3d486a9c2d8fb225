//! Presents all names as one tree with POSIX operations (`docs/dev/mount.md`).
//!
//! Calls are stateless: each takes paths and [tokens](FileToken), and leaves nothing open. A caller in another process
//! can therefore continue after the node restarts. [`read`] and [`mod@write`] work inside a name, and [`top`] works on
//! the names themselves.

mod read;
mod top;
mod write;

use std::sync::Arc;

use p2p_node_platform::FileTime;
use p2p_node_util::recent::RecentValues;
use p2p_protocol::{Cid, reconcile::Fingerprint};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub use self::top::check_top_name;
use super::Features;
pub use crate::names::file::{FilePatch, FileToken, LEAF_BYTES, MAX_FILE_BYTES};
use crate::{
    Result,
    names::{
        file::{RecentNodes, StoredFile},
        view::ViewedEntry,
    },
    trees::TreePath,
};

/// The POSIX-style view of a node's names. It holds no state other than caches.
#[derive(Debug)]
pub struct Drive {
    features: Features,
    /// The modification time reported for the root directory.
    started: FileTime,
    /// Recently read files. They are kept open because each tracks how fast its peers have been.
    files: RecentValues<FileToken, Arc<StoredFile>, 16>,
    nodes: RecentNodes,
    /// Recently resolved version references, each with the time at which it was resolved.
    versions: RecentValues<String, (ViewedEntry, Instant), 4>,
    /// For each two-way name, the catalogue fingerprint at which its heads were last merged.
    merged: RecentValues<String, Fingerprint, 16>,
}

/// A path in the drive.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct DrivePath {
    /// The reference to a read-only version that `path` is relative to. If `None`, the first component of `path` is a
    /// name.
    pub version: Option<String>,
    /// The components.
    pub path: TreePath,
}

/// The type of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names document the variants")]
pub enum DriveKind {
    File,
    Directory,
    Symlink,
}

/// The attributes that `stat` returns for an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DriveStatus {
    /// Its type.
    pub kind: DriveKind,
    /// The length in bytes of a file, or of a symbolic link's target.
    pub size: u64,
    /// Its permission bits.
    pub mode: u32,
    /// Its modification time.
    pub modified: FileTime,
    /// A value that changes whenever a file's content, mode or modification time changes.
    pub tag: u64,
}

/// An entry's attributes, and the token or target needed to read it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DriveEntry {
    /// Its attributes.
    pub status: DriveStatus,
    /// The content of a file.
    pub content: Option<FileToken>,
    /// The target of a symbolic link.
    pub target: Option<Vec<u8>>,
}

/// The result of a save.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedFile {
    /// The file as it was saved.
    pub entry: DriveEntry,
    /// The name under which it was saved instead, because another writer had changed the file.
    pub copy_name: Option<String>,
}

/// The entries of a directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DriveListing {
    /// The listing is valid as long as the directory has this [revision](Drive::revision). If `None`, only the names
    /// and kinds are reliable.
    pub revision: Option<u64>,
    /// Sorted by name.
    pub entries: Vec<(String, DriveStatus)>,
}

/// A file with a program's unsaved writes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FileDraft {
    /// The content at the file's path when it was opened or last saved.
    pub seen: Option<FileToken>,
    /// The content that `patch` applies to.
    pub base: Option<FileToken>,
    /// The writes.
    pub patch: FilePatch,
    /// Its permission bits.
    pub mode: u32,
    /// Its modification time.
    pub modified: FileTime,
}

impl Drive {
    /// Creates a drive with empty caches.
    pub fn new(features: &Features) -> Self {
        Self {
            features: features.clone(),
            started: file_time_now(),
            files: RecentValues::default(),
            nodes: Arc::default(),
            versions: RecentValues::default(),
            merged: RecentValues::default(),
        }
    }

    fn open(&self, token: &FileToken) -> Result<Arc<StoredFile>> {
        if let Some(file) = self.files.get(token) {
            return Ok(file);
        }
        let file = StoredFile::open(self.features.names(), token.clone(), self.nodes.clone())?;
        Ok(self.files.insert(token.clone(), Arc::new(file)))
    }
}

impl DrivePath {
    fn shown(&self) -> String {
        Vec::from_iter(self.version.iter().chain(&self.path).map(String::as_str)).join("/")
    }

    fn is_top(&self) -> bool {
        self.version.is_none() && self.path.is_empty()
    }

    /// Returns whether the path is the root of a name's current version.
    pub fn is_name(&self) -> bool {
        self.version.is_none() && self.path.len() == 1
    }
}

impl DriveStatus {
    /// Returns the status of an empty entry with the default mode for its kind.
    pub fn plain(kind: DriveKind, modified: FileTime) -> Self {
        let mode = match kind {
            DriveKind::File => 0o644,
            DriveKind::Directory => 0o755,
            DriveKind::Symlink => 0o777,
        };
        Self { kind, size: 0, mode, modified, tag: 0 }
    }
}

impl From<DriveStatus> for DriveEntry {
    fn from(status: DriveStatus) -> Self {
        Self { status, content: None, target: None }
    }
}

/// Returns the current wall-clock time.
pub fn file_time_now() -> FileTime {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    (now.as_secs().cast_signed(), now.subsec_nanos())
}

fn tag_of(root: Cid) -> u64 {
    u64::from_le_bytes(root.hash.digest.first_chunk().copied().unwrap_or_default())
}
