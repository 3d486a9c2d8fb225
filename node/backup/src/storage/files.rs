//! Names the files of a repository, and defines what each kind of target must be able to do with them.

use std::{fmt, ops::Range};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use rustic_core::{FileType, Id};
use serde::{Deserialize, Serialize};

use crate::error::Result;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RepositoryPart {
    Config,
    Data,
    Index,
    Keys,
    Locks,
    Snapshots,
}

impl RepositoryPart {
    pub(crate) const FOLDERS: [Self; 5] = [Self::Data, Self::Index, Self::Keys, Self::Locks, Self::Snapshots];

    pub(crate) fn name(self) -> &'static str {
        ["config", "data", "index", "keys", "locks", "snapshots"][self as usize]
    }

    pub(crate) fn file(self, id: Id) -> RepositoryFile {
        RepositoryFile { part: self, id }
    }

    /// Returns the repository file whose content is `bytes`. Every file except the configuration is named after its
    /// SHA-256.
    pub(crate) fn file_for(self, bytes: &[u8]) -> RepositoryFile {
        self.file(Id::new(digest(&SHA256, bytes).as_ref().try_into().unwrap_or_default()))
    }
}

impl From<FileType> for RepositoryPart {
    fn from(kind: FileType) -> Self {
        match kind {
            FileType::Config => Self::Config,
            FileType::Index => Self::Index,
            FileType::Key => Self::Keys,
            FileType::Snapshot => Self::Snapshots,
            FileType::Pack => Self::Data,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct RepositoryFile {
    pub(crate) part: RepositoryPart,
    pub(crate) id: Id,
}

impl RepositoryFile {
    pub(crate) fn config() -> Self {
        RepositoryPart::Config.file(Id::default())
    }

    /// Returns whether this is a key or snapshot file, which can only be repaired from a spare copy.
    pub(crate) fn needs_spare(&self) -> bool {
        matches!(self.part, RepositoryPart::Keys | RepositoryPart::Snapshots)
    }
}

/// Formats the file's path in the REST protocol. On a disk, packs are one directory level deeper.
impl fmt::Display for RepositoryFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.part {
            RepositoryPart::Config => f.write_str("config"),
            part => write!(f, "{}/{}", part.name(), self.id.to_hex().as_str()),
        }
    }
}

/// Returns the bytes of an id, which `rustic_core` exposes only in their hex form.
pub(crate) fn id_bytes(id: Id) -> [u8; 32] {
    let hex = id.to_hex();
    std::array::from_fn(|at| u8::from_str_radix(&hex.as_str()[2 * at..][..2], 16).unwrap_or_default())
}

/// The space on a target that has a quota, and that holds deleted files for a while. Sizes are in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TargetQuota {
    /// The quota.
    pub size: u64,
    /// How much of the quota is used: `stored_bytes`, and an overhead for each file.
    pub used: u64,
    pub(crate) stored_bytes: u64,
    /// The part of `stored_bytes` that has been deleted.
    pub(crate) held_bytes: u64,
    /// How long ago the oldest of those files was deleted. Zero if there is none.
    #[serde(default)]
    pub(crate) held_seconds: u64,
}

impl TargetQuota {
    /// Returns how much of a quota of `size` packs may use. The rest lets a prune write its lock and its index.
    pub(crate) fn pack_limit(size: u64) -> u64 {
        size - size / 50
    }

    /// Returns the use at which the owner is warned: 80 % of the quota.
    pub fn warning_level(&self) -> u64 {
        self.size / 5 * 4
    }
}

/// A storage backend for a repository's files. Every method blocks.
pub(crate) trait RepositoryStorage: Send + Sync {
    /// Creates the directories of a new repository. No other method creates the top-level directory.
    fn create(&self) -> Result<()>;
    /// Makes this machine the writer, on a target that has only one.
    fn claim(&self) -> Result<()> {
        Ok(())
    }
    /// Returns the files in `folder` with their sizes. A failure is never reported as an empty folder.
    fn list(&self, folder: RepositoryPart) -> Result<Vec<(Id, u32)>>;
    /// Reads a file, or the part of `range` that lies within it. Returns `None` if the file does not exist. A failed
    /// read is reported as [`BadFile`](crate::error::BackupError::BadFile) if the target passes a [`probe`] afterwards.
    fn read(&self, file: RepositoryFile, range: Option<Range<u32>>) -> Result<Option<Bytes>>;
    /// Writes a file atomically: it is complete and durable on return, and either absent or complete after a crash.
    /// Only a pack may still be in transit. Later calls, except for locks and packs, then wait for it, and fail if it
    /// has failed.
    fn write(&self, file: RepositoryFile, pieces: Vec<Bytes>) -> Result<()>;
    /// Removes a file. It is not an error if the file does not exist.
    fn remove(&self, file: RepositoryFile) -> Result<()>;
    /// Removes the temporary files that this backup's interrupted writes have left behind.
    fn tidy(&self) {}
    /// Reserves, with a filler file, the space that a prune needs for its lock and a new index before it can delete
    /// anything. On a full target, reserves what is left and fails. The REST protocol has no place for such a file.
    fn keep_reserve(&self) -> Result<()> {
        Ok(())
    }
    /// Frees the space that `keep_reserve` has reserved.
    fn release_reserve(&self) -> Result<()> {
        Ok(())
    }
    /// Returns the target's quota, if it states one.
    fn quota(&self) -> Result<Option<TargetQuota>> {
        Ok(None)
    }
    /// Returns whether the target is known to be in the same building: the connection is local and fast.
    fn is_nearby(&self) -> bool {
        false
    }
}

/// Returns whether the target delivers the configuration or a key, other than the file that has `failed`.
pub(crate) fn probe(
    storage: &dyn RepositoryStorage,
    failed: RepositoryFile,
    delivers: impl Fn(RepositoryFile) -> bool,
) -> bool {
    let is_other_delivered = |file| file != failed && delivers(file);
    // List the keys first, because the page cache may still serve the configuration of an unplugged disk.
    storage.list(RepositoryPart::Keys).is_ok_and(|keys| {
        is_other_delivered(RepositoryFile::config())
            || keys.iter().any(|(id, _)| is_other_delivered(RepositoryPart::Keys.file(*id)))
    })
}
