//! Recognises restic repositories among the names, and stores their locks.
//!
//! A lock is a local record on the machine that its client uses, and creates no version. All writing clients use the
//! same machine, so they see each other's locks. A client of another machine is read-only, so its locks need not block
//! them.

use bytes::Bytes;
use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_store::{RecordKind, RecordTable, StoredFormats};
use p2p_node_util::boxed;
use p2p_protocol::catalogue::{ContentKind, Publication, WriterKind};
use serde::{Deserialize, Serialize};

use super::Features;
use crate::{
    Result,
    error::FsError,
    names::view::{FsEntry, View},
    records::KeyedByName as _,
};

const LOCKS: RecordTable<RepositoryLock> = RecordTable::json(RecordKind::Lock);
pub(crate) const FORMATS: StoredFormats = &[&LOCKS];

/// The only file that restic has at the root of a repository.
pub const REPOSITORY_CONFIG: &str = "config";
/// The file that marks a repository as another network's backup. Backups omit such a repository, because two networks
/// that store each other's backups would otherwise copy them back and forth without end.
pub const BACKUP_MARK: &str = ".p2p-node-backup";
/// The folders at the root of a repository.
pub const REPOSITORY_FOLDERS: [&str; 5] = ["data", "index", KEYS, "locks", "snapshots"];
const KEYS: &str = "keys";
/// Maximum size of a lock. A real lock is about 200 bytes.
pub const MAX_LOCK_BYTES: usize = 4096;
/// Maximum number of locks across all repositories.
const MAX_LOCKS: usize = 1024;
/// Age at which a lock is deleted. restic refreshes its lock every five minutes, and treats it as stale after thirty.
const LOCK_MILLISECONDS: u64 = 3_600_000;

#[derive(Serialize, Deserialize)]
struct RepositoryLock {
    id: String,
    /// Unix milliseconds.
    time: u64,
    content: Vec<u8>,
}

/// Returns whether `name` is one that restic gives its files: a SHA-256 digest in hex.
pub fn is_restic_id(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn is_restic_folder(entry: &FsEntry) -> bool {
    entry.kind == ContentKind::Directory && REPOSITORY_FOLDERS.contains(&&*entry.name)
}

/// Returns whether a name has restic's key files and nothing that restic would not create. This identifies a repository
/// that has no writer, because its claim was released or it was added from a disk.
async fn has_repository_layout(view: &View) -> Result<bool> {
    // Check the keys first, which avoids listing the root of most other names.
    let keys = match view.list(&[KEYS.to_owned()]).await {
        Err(FsError::NotFound(_) | FsError::NoFolder(_) | FsError::NotFolder(_)) => return Ok(false),
        keys => keys?,
    };
    let is_key = |entry: &FsEntry| entry.kind == ContentKind::File && is_restic_id(&entry.name);
    let is_top_file =
        |entry: &FsEntry| entry.kind == ContentKind::File && [REPOSITORY_CONFIG, BACKUP_MARK].contains(&&*entry.name);
    let belongs = |entry: &FsEntry| is_restic_folder(entry) || is_top_file(entry);
    Ok(!keys.is_empty() && keys.iter().all(is_key) && view.list(&[]).await?.iter().all(belongs))
}

impl Features {
    /// Returns whether the restic password gives access to a name. It does if the name is a repository, or if no
    /// version of it contains more than restic's empty folders.
    ///
    /// # Errors
    /// Fails if the name is unknown, or cannot be read.
    #[boxed]
    pub async fn is_open_to_restic(&self, name: &str) -> Result<bool> {
        let view = self.writer().view(name).await?;
        let head = &view.tree().head;
        if self.writer().own_writer(name).await.or(head.writer_kind()) == Some(WriterKind::Restic)
            || has_repository_layout(&view).await?
        {
            return Ok(true);
        }
        let shared = self.names().named(&view.tree().name);
        let mut versions = shared.active().flat_map(|line| [line.versions(), &self.names().snapshots(line)].concat());
        if versions.any(|version| version.is_content() && version.root != head.root) || !view.is_directory(&[]).await? {
            return Ok(false);
        }
        for entry in view.list(&[]).await? {
            if !is_restic_folder(&entry) || !view.links(&[entry.name]).await?.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether a name is a restic repository that the drive password must not give access to. A repository that
    /// was copied in through a drive stays accessible until restic writes to it.
    ///
    /// # Errors
    /// Fails if the name is unknown, or cannot be read.
    #[boxed]
    pub async fn is_closed_to_drive(&self, name: &str) -> Result<bool> {
        let view = self.writer().view(name).await?;
        let head = &view.tree().head;
        let last_writer = self.writer().own_writer(name).await.or(head.writer_kind()).or_else(|| {
            let shared = self.names().named(&view.tree().name);
            shared.timeline_of(head)?.versions().iter().find_map(|version| version.writer_kind())
        });
        match last_writer {
            Some(WriterKind::Drive) => Ok(false),
            Some(WriterKind::Restic) if head.writer_kind().is_some() => Ok(true),
            _ => has_repository_layout(&view).await,
        }
    }

    /// Returns whether `version` is known to be a repository with the [`BACKUP_MARK`].
    #[boxed]
    pub async fn is_other_networks_backup(&self, version: &Publication) -> bool {
        if version.writer_kind() != Some(WriterKind::Restic) {
            return false;
        }
        let Ok(tree) = self.names().open_version(version.clone()) else { return false };
        matches!(View::of(self.names(), tree).lookup(&[BACKUP_MARK.to_owned()]).await, Ok(Some(_)))
    }

    /// Returns the id and content of each lock of a repository. Fails if the store fails.
    pub fn repository_locks(&self, name: &str) -> Result<Vec<(String, Bytes)>> {
        // Fail on an unreadable lock: a client that missed it could prune data that a running backup needs.
        let locks = LOCKS.list(&self.deps.store, &LOCKS.key(name, &[]))?;
        Ok(locks.into_iter().map(|(_, lock)| (lock.id, lock.content.into())).collect())
    }

    /// Stores a lock durably, and deletes locks that have long been stale.
    ///
    /// # Errors
    /// Fails if there are too many locks, or if the store fails.
    #[boxed]
    pub async fn lock_repository(&self, name: &str, id: &str, content: Vec<u8>) -> Result<()> {
        let (now, all) = (now_milliseconds(), LOCKS.readable_of(&self.deps.store, None)?);
        let (stale, live): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|(_, lock)| lock.time.abs_diff(now) > LOCK_MILLISECONDS);
        if live.len() >= MAX_LOCKS {
            return Err(FsError::Busy);
        }
        let lock = LOCKS.encode(&RepositoryLock { id: id.to_owned(), time: now, content });
        let changes = stale.into_iter().map(|(key, _)| (key, None)).chain([(lock_key(name, id), Some(lock))]);
        // This write must succeed on a full disk, because a restic restore takes a lock. No client can write data then.
        Ok(self.deps.store.tidy_records(changes.collect()).await?)
    }

    /// Removes a lock, and returns whether it existed. Fails if the store fails.
    #[boxed]
    pub async fn unlock_repository(&self, name: &str, id: &str) -> Result<bool> {
        let exists = LOCKS.get_readable(&self.deps.store, &lock_key(name, id))?.is_some();
        if exists {
            self.deps.store.tidy_records(vec![(lock_key(name, id), None)]).await?;
        }
        Ok(exists)
    }
}

fn lock_key(name: &str, id: &str) -> Bytes {
    LOCKS.key(name, &blake3::hash(id.as_bytes()).as_bytes()[..16])
}
