//! What a node remembers of a synced folder (`SPEC.md`, "Local records of writers").

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_vfs::tree::TreePath;
use serde::{Deserialize, Serialize};

use super::{SyncOptions, verify::CHECKS};

/// By the hash of the path, as are the next two. They outlast a move to another network.
const ONE_WAY: RecordTable<SyncRecord> = RecordTable::json(RecordKind::OneWayFolder).decoded_by(SyncRecord::decode);
/// An older program would run these folders one way.
const TWO_WAY: RecordTable<SyncRecord> = RecordTable::json(RecordKind::TwoWayFolder).decoded_by(SyncRecord::decode);
/// The note that the user has been told of `preserve`.
const TOLD: RecordTable<()> = RecordTable::new(RecordKind::Told, |()| Bytes::from_static(b"preserve"), |_, _| Some(()));
pub(crate) const FORMATS: StoredFormats = &[&ONE_WAY, &TWO_WAY, &TOLD];

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SyncRecord {
    path: Vec<u8>,
    pub(super) name: String,
    pub(super) options: SyncOptions,
    /// Whether the user has asked for a number of copies that the name does not have yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_new_copy_count: bool,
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
    /// See [`open_writers`](super::open_writers).
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) open_files: BTreeSet<TreePath>,
    /// Whether deletions wait for the user.
    pub(super) deletions_wait: bool,
    /// Whether they wait because the folder was copied or restored, and so may be incomplete.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) may_be_partial: bool,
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
    /// See [`lasting_identity`](p2p_node_content::scanner::lasting_identity).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) identity: Option<u64>,
    /// The [mark](super::network_mark) that this daemon last gave a two-way folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) network: Option<String>,
    /// Whether the folder came with a record that may be of another network. Its user alone gives that up.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_stranger: bool,
}

impl SyncRecord {
    /// Returns the unsaved record of a folder that begins. Fails if its path has a record that cannot be read, whose
    /// patterns would be lost.
    pub(super) fn new(path: &Path, name: String, identity: Option<u64>, store: &Store) -> Result<Self, StoreError> {
        let record = Self { path: path.as_os_str().as_encoded_bytes().to_vec(), name, identity, ..Self::default() };
        for table in [&ONE_WAY, &TWO_WAY] {
            table.get(store, &record.key_in(table))?;
        }
        Ok(record)
    }

    fn decode(_key: &[u8], value: &Bytes) -> Option<Self> {
        // Every field has a default, so any JSON object would pass for a folder.
        serde_json::from_slice(value).ok().filter(|record: &Self| !record.path.is_empty())
    }

    /// Returns the unsaved record with which the folder goes on in both directions.
    pub(super) fn into_two_way(self) -> Self {
        let Self { path, name, options, base, identity, .. } = self;
        Self { path, name, options, base, identity, is_two_way: true, ..Self::default() }
    }

    /// Returns the number of copies that the next version asks for. A name that exists keeps its own number, which
    /// `copies` or another machine may have changed, unless the user has just given a new one.
    pub(super) fn copies_to_ask_for(&self, is_new_name: bool) -> Option<u8> {
        if is_new_name || self.has_new_copy_count { self.options.replicas } else { None }
    }

    /// Returns whether the folder is resumed after a restart.
    pub(super) fn is_saved(&self) -> bool {
        self.sequence > 0
    }

    /// Returns whether the folder stays after a command that failed.
    pub(super) fn has_begun(&self) -> bool {
        if self.is_two_way { self.is_saved() } else { self.base.is_some() }
    }

    /// Deletes the record, and those that belong to it.
    pub(super) async fn remove(&self, store: &Store) -> Result<(), StoreError> {
        store.change_records(vec![(self.key(), None), (self.key_in(&TOLD), None), (self.key_in(&CHECKS), None)]).await
    }

    pub(super) fn load_all(store: &Store) -> Result<Vec<Self>, StoreError> {
        let mut records = ONE_WAY.list_readable(store, ONE_WAY.prefix())?;
        let two_way = TWO_WAY.list_readable(store, TWO_WAY.prefix())?;
        // A one-way record that a crash has left must not take the place of an unreadable two-way one.
        let unreadable = store.unreadable().keys_under(TWO_WAY.prefix());
        records.retain(|(_, record)| !unreadable.contains(&record.key_in(&TWO_WAY)));
        Ok(records.into_iter().chain(two_way).map(|(_, record)| record).collect())
    }

    pub(super) fn path(&self) -> PathBuf {
        p2p_node_platform::os_str(&self.path).into_owned().into()
    }

    /// Returns `true` once for a folder that is saved without modes and times, as version 0.1 did by default.
    pub(super) async fn tell_of_preserve(&self, store: &Store) -> Result<bool, StoreError> {
        let has_chosen = self.is_two_way || self.options.preserve || self.options.no_preserve;
        if has_chosen || TOLD.get_readable(store, &self.key_in(&TOLD))?.is_some() {
            return Ok(false);
        }
        TOLD.put(store, &self.key_in(&TOLD), &()).await.map(|()| true)
    }

    fn table(&self) -> &'static RecordTable<Self> {
        if self.is_two_way { &TWO_WAY } else { &ONE_WAY }
    }

    pub(super) fn key_in<T>(&self, table: &RecordTable<T>) -> Bytes {
        [table.prefix(), &blake3::hash(&self.path).as_bytes()[..16]].concat().into()
    }

    pub(super) fn key(&self) -> Bytes {
        self.key_in(self.table())
    }

    /// Writes the record durably, if it has changed.
    pub(super) async fn save(&self, store: &Store) -> Result<(), StoreError> {
        if self.table().get_readable(store, &self.key())?.as_ref() == Some(self) {
            return Ok(());
        }
        store.put_record(self.key(), self.table().encode(self)).await?;
        // If a crash leaves both records, the two-way one is loaded last and counts.
        if self.is_two_way && ONE_WAY.get_readable(store, &self.key_in(&ONE_WAY))?.is_some() {
            store.remove_record(self.key_in(&ONE_WAY)).await?;
        }
        Ok(())
    }
}
