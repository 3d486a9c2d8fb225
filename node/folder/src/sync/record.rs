//! What a node remembers of a synced folder (`SPEC.md`, "Local records of writers").

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use p2p_node_fs::tree::TreePath;
use p2p_node_store::{Store, StoreError};
use serde::{Deserialize, Serialize};

/// Key prefix of the records, followed by the hash of the path. They outlast a move to another network.
const PREFIX: &[u8] = b"sync/";
/// The same for two-way folders, which an older program would run one way.
const TWO_WAY_PREFIX: &[u8] = b"two-way/";
/// The same for the note that the user has been told of `preserve`.
const TOLD_PREFIX: &[u8] = b"told/";

/// The same for the patterns of a folder that was stopped.
const STOPPED_PREFIX: &[u8] = b"stopped/";

/// How a folder is read and stored.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncOptions {
    /// Exclude patterns in `.gitignore` syntax.
    pub exclude: Vec<String>,
    /// Whether modes, times and attributes are stored. A new folder has that unless it has `no_preserve`.
    pub preserve: bool,
    /// Whether they are not, even if the name has them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_preserve: bool,
    /// Whether the name is encrypted even if it was not.
    pub encrypt: bool,
    /// Number of copies, if not that of the name or the node.
    pub replicas: Option<u8>,
    /// The only paths that a two-way folder has on this machine, unless there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<TreePath>,
}

impl SyncOptions {
    /// Takes over the options that are set. A command that only asks for a scan must not end an exclusion.
    pub(super) fn update(&mut self, given: Self) {
        if !given.exclude.is_empty() {
            self.exclude = given.exclude;
        }
        if !given.only.is_empty() {
            self.only = if given.only.iter().any(Vec::is_empty) { Vec::new() } else { given.only };
        }
        if given.preserve || given.no_preserve {
            (self.preserve, self.no_preserve) = (given.preserve, !given.preserve);
        }
        self.encrypt |= given.encrypt;
        self.replicas = given.replicas.or(self.replicas);
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SyncRecord {
    path: Vec<u8>,
    pub(super) name: String,
    pub(super) options: SyncOptions,
    /// The encoded version that the folder was last in step with, its number and its time.
    pub(super) base: Option<Vec<u8>>,
    pub(super) version: Option<u64>,
    pub(super) time_milliseconds: u64,
    /// The mark of the last attempt to publish, saved before it, and that of `base`. A version with any other mark is
    /// older, or was made after this directory was backed up.
    pub(super) sequence: u64,
    pub(super) base_sequence: u64,
    /// The directories that are mount points. The folder itself has the empty path.
    pub(super) mounts: BTreeSet<TreePath>,
    /// Whether `mounts` has bind mounts too, which version 0.1 did not see.
    pub(super) has_all_mounts: bool,
    /// Number of files at the last whole scan.
    pub(super) files: u64,
    /// Whether deletions wait for the user.
    pub(super) deletions_wait: bool,
    /// Whether the last version has entries that the walk did not find.
    pub(super) has_put_back: bool,
    /// Such a folder has the rest of its record on its own disk.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_two_way: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_paused: bool,
    /// The identity of a two-way folder's private directory. A copied or restored folder has another.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) private_identity: Option<u64>,
}

impl SyncRecord {
    /// Begins a folder. One that was stopped has its patterns again, so that a pause publishes nothing private.
    pub(super) fn new(path: &Path, name: String, store: &Store) -> Result<Self, StoreError> {
        let mut record = Self { path: path.as_os_str().as_encoded_bytes().to_vec(), name, ..Self::default() };
        let earlier = store.record(&record.key_with(STOPPED_PREFIX))?;
        record.options.exclude = earlier.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        record.options.preserve = true;
        Ok(record)
    }

    /// Returns the unsaved record with which the folder goes on in both directions.
    pub(super) fn into_two_way(self) -> Self {
        let Self { path, name, options, base, .. } = self;
        Self { path, name, options, base, is_two_way: true, ..Self::default() }
    }

    /// Returns whether the folder is resumed after a restart.
    pub(super) fn is_saved(&self) -> bool {
        self.sequence > 0
    }

    /// Returns whether the folder stays after a command that failed.
    pub(super) fn has_begun(&self) -> bool {
        if self.is_two_way { self.is_saved() } else { self.base.is_some() }
    }

    /// Deletes the record. Of a folder that was ever saved, the patterns stay.
    pub(super) async fn remove(&self, store: &Store) -> Result<(), StoreError> {
        let mut changes = vec![(self.key(), None), (self.key_with(TOLD_PREFIX), None)];
        if self.has_begun() {
            let patterns = serde_json::to_vec(&self.options.exclude).ok().filter(|_| !self.options.exclude.is_empty());
            changes.push((self.key_with(STOPPED_PREFIX), patterns.map(Bytes::from)));
        }
        store.change_records(changes).await
    }

    pub(super) fn load_all(store: &Store) -> Result<Vec<Self>, StoreError> {
        let records = store.each_record(PREFIX).chain(store.each_record(TWO_WAY_PREFIX));
        let records = records.map(|record| Ok(serde_json::from_slice(&record?.1).ok()));
        records.filter_map(Result::transpose).collect()
    }

    pub(super) fn path(&self) -> PathBuf {
        p2p_node_platform::os_str(&self.path).into_owned().into()
    }

    /// Returns `true` once for a folder that is saved without modes and times, as version 0.1 did by default.
    pub(super) async fn tell_of_preserve(&self, store: &Store) -> Result<bool, StoreError> {
        let has_chosen = self.is_two_way || self.options.preserve || self.options.no_preserve;
        if has_chosen || store.record(&self.key_with(TOLD_PREFIX))?.is_some() {
            return Ok(false);
        }
        store.put_record(self.key_with(TOLD_PREFIX), Bytes::from_static(b"preserve")).await.map(|()| true)
    }

    fn key_with(&self, prefix: &[u8]) -> Bytes {
        [prefix, &blake3::hash(&self.path).as_bytes()[..16]].concat().into()
    }

    pub(super) fn key(&self) -> Bytes {
        self.key_with(if self.is_two_way { TWO_WAY_PREFIX } else { PREFIX })
    }

    /// Writes the record durably, if it has changed.
    pub(super) async fn save(&self, store: &Store) -> Result<(), StoreError> {
        // Strings and numbers always encode.
        let value = Bytes::from(serde_json::to_vec(self).unwrap_or_default());
        if store.record(&self.key())?.as_ref() == Some(&value) {
            return Ok(());
        }
        store.put_record(self.key(), value).await?;
        // If a crash leaves both records, the two-way one is loaded last and counts.
        if self.is_two_way && store.record(&self.key_with(PREFIX))?.is_some() {
            store.remove_record(self.key_with(PREFIX)).await?;
        }
        Ok(())
    }
}
