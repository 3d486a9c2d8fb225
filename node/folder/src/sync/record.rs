//! What a node remembers of a synced folder (`SPEC.md`, "Local records of writers").

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use p2p_node_fs::tree::TreePath;
use p2p_node_store::{Store, StoreError};
use serde::{Deserialize, Serialize};

/// Key prefix of the records, followed by the hash of the path. They outlast a move to another network.
const PREFIX: &[u8] = b"sync/";

/// How a folder is read and stored.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncOptions {
    /// Exclude patterns in `.gitignore` syntax.
    pub exclude: Vec<String>,
    /// Whether modes and times are stored.
    pub preserve: bool,
    /// Whether the name is encrypted even if it was not.
    pub encrypt: bool,
    /// Number of copies, if not that of the name or the node.
    pub replicas: Option<u8>,
}

impl SyncOptions {
    /// Takes over the options that are set. A command that only asks for a scan must not end an exclusion.
    pub(super) fn update(&mut self, given: Self) {
        if !given.exclude.is_empty() {
            self.exclude = given.exclude;
        }
        self.preserve |= given.preserve;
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
    /// Number of files at the last whole scan.
    pub(super) files: u64,
    /// Whether deletions wait for the user.
    pub(super) deletions_wait: bool,
    /// Whether the last version has entries that the walk did not find.
    pub(super) has_put_back: bool,
}

impl SyncRecord {
    pub(super) fn new(path: &Path, name: String) -> Self {
        Self { path: path.as_os_str().as_bytes().to_vec(), name, ..Self::default() }
    }

    pub(super) fn load_all(store: &Store) -> Result<Vec<Self>, StoreError> {
        let records = store.each_record(PREFIX).map(|record| Ok(serde_json::from_slice(&record?.1).ok()));
        records.filter_map(Result::transpose).collect()
    }

    pub(super) fn path(&self) -> PathBuf {
        OsStr::from_bytes(&self.path).into()
    }

    pub(super) fn key(&self) -> Bytes {
        [PREFIX, &blake3::hash(&self.path).as_bytes()[..16]].concat().into()
    }

    /// Writes the record durably, if it has changed.
    pub(super) async fn save(&self, store: &Store) -> Result<(), StoreError> {
        // Strings and numbers always encode.
        let value = Bytes::from(serde_json::to_vec(self).unwrap_or_default());
        if store.record(&self.key())?.as_ref() == Some(&value) {
            Ok(())
        } else {
            store.put_record(self.key(), value).await
        }
    }
}
