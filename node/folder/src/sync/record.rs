//! The persistent record that a node keeps for each synced folder (`SPEC.md`, "Local records of writers").

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_vfs::tree::TreePath;
use serde::{Deserialize, Serialize};

use super::{SyncOptions, long_patterns, plan::RecentDeletions};

/// The records of one-way folders. This table and the next two are keyed by the hash of the path, and survive a move to
/// another network.
const ONE_WAY: RecordTable<SyncRecord> = RecordTable::json(RecordKind::OneWayFolder).decoded_by(SyncRecord::decode);
/// The records of two-way folders.
const TWO_WAY: RecordTable<SyncRecord> = RecordTable::json(RecordKind::TwoWayFolder).decoded_by(SyncRecord::decode);
/// Marks the folders whose user has been told about the `preserve` option.
const TOLD: RecordTable<()> = RecordTable::new(RecordKind::Told, |()| Bytes::from_static(b"preserve"), |_, _| Some(()));
pub(crate) const FORMATS: StoredFormats = &[&ONE_WAY, &TWO_WAY, &TOLD];

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SyncRecord {
    path: Vec<u8>,
    pub(super) name: String,
    pub(super) options: SyncOptions,
    /// In the stored form only: the id of the patterns, if they are [too long](long_patterns) to be in `options`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) long_patterns: Option<String>,
    /// Whether the user has asked for a number of copies that the name does not have yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_new_copy_count: bool,
    /// The encoded version that the folder last matched. The next two fields are that version's number and time.
    pub(super) base: Option<Vec<u8>>,
    pub(super) version: Option<u64>,
    pub(super) time_milliseconds: u64,
    /// The sequence number of the last attempt to publish, which is saved before the attempt. `base_sequence` is that
    /// of `base`. A version with any other sequence number is older, or was made after the data directory was backed
    /// up.
    pub(super) sequence: u64,
    pub(super) base_sequence: u64,
    /// The directories that are mount points. The folder itself has the empty path.
    pub(super) mounts: BTreeSet<TreePath>,
    /// Whether `mounts` includes bind mounts, which release 0.1 did not detect.
    pub(super) has_all_mounts: bool,
    /// Number of files at the last whole scan.
    pub(super) files: u64,
    /// See [`open_writers`](super::open_writers).
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) open_files: BTreeSet<TreePath>,
    #[serde(skip_serializing_if = "RecentDeletions::is_empty")]
    pub(super) deleted: RecentDeletions,
    /// Whether deletions are waiting for the user's confirmation.
    pub(super) deletions_wait: bool,
    /// Whether deletions are waiting because the folder was copied or restored, and so may be incomplete.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) may_be_partial: bool,
    /// Whether the last version contains entries that the walk did not find on disk.
    pub(super) has_put_back: bool,
    /// Whether the folder is two-way. A two-way folder keeps the rest of its record on its own disk.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_two_way: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_paused: bool,
    /// For a paused folder, the Unix time before which all its changes were saved, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) saved_until: Option<i64>,
    /// The file identity of a two-way folder's `.p2p-sync` directory. It changes when the folder is copied or restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) private_identity: Option<u64>,
    /// See [`lasting_identity`](p2p_node_content::scanner::lasting_identity).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) identity: Option<u64>,
    /// The [network tag](super::network_mark) that this daemon last wrote into a two-way folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) network: Option<String>,
    /// Whether the folder already had a sync record, which may belong to another network. Only the user can decide to
    /// discard that record.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_stranger: bool,
}

impl SyncRecord {
    /// Creates the unsaved record of a newly synced folder. Fails if the path has an existing record that cannot be
    /// read, because that record's patterns would be lost.
    pub(super) fn new(path: &Path, name: String, identity: Option<u64>, store: &Store) -> Result<Self, StoreError> {
        let record = Self { path: path.as_os_str().as_encoded_bytes().to_vec(), name, identity, ..Self::default() };
        for table in [&ONE_WAY, &TWO_WAY] {
            table.get(store, &record.key_in(table))?;
        }
        Ok(record)
    }

    fn decode(_key: &[u8], value: &Bytes) -> Option<Self> {
        // Every field has a default, so any JSON object would decode. Require a path to reject those that are not
        // records.
        serde_json::from_slice(value).ok().filter(|record: &Self| !record.path.is_empty())
    }

    /// Converts the record of a one-way folder into an unsaved record for two-way sync.
    pub(super) fn into_two_way(self) -> Self {
        let Self { path, name, options, has_new_copy_count, base, identity, .. } = self;
        Self { path, name, options, has_new_copy_count, base, identity, is_two_way: true, ..Self::default() }
    }

    /// Returns the number of copies that the next version asks for. A name that exists keeps its own number, which
    /// `copies` or another machine may have changed, unless the user has just given a new one.
    pub(super) fn copies_to_ask_for(&self, is_new_name: bool) -> Option<u8> {
        if is_new_name || self.has_new_copy_count { self.options.replicas } else { None }
    }

    /// Returns whether the record has been saved, so that the folder resumes after a restart.
    pub(super) fn is_saved(&self) -> bool {
        self.sequence > 0
    }

    /// Returns whether syncing has progressed far enough that the folder stays synced after a failed command.
    pub(super) fn has_begun(&self) -> bool {
        if self.is_two_way { self.is_saved() } else { self.base.is_some() }
    }

    /// Deletes the record, and the folder's mark in [`TOLD`].
    pub(super) async fn remove(&self, store: &Store) -> Result<(), StoreError> {
        store.change_records(vec![(self.key(), None), (self.key_in(&TOLD), None)]).await
    }

    pub(super) fn load_all(store: &Store) -> Result<Vec<Self>, StoreError> {
        let mut records = ONE_WAY.list_readable(store, ONE_WAY.prefix())?;
        let two_way = TWO_WAY.list_readable(store, TWO_WAY.prefix())?;
        // A one-way record that a crash has left must not take the place of an unreadable two-way one.
        let unreadable = store.unreadable().keys_under(TWO_WAY.prefix());
        records.retain(|(_, record)| !unreadable.contains(&record.key_in(&TWO_WAY)));
        let mut records = Vec::from_iter(records.into_iter().chain(two_way).map(|(_, record)| record));
        for record in &mut records {
            long_patterns::put_back(store, record.long_patterns.take(), &mut record.options)?;
        }
        Ok(records)
    }

    /// Returns the ids of the long pattern lists that synced folders use.
    pub(super) fn long_patterns_in_use(store: &Store) -> Result<Vec<String>, StoreError> {
        let records = [ONE_WAY.list(store, ONE_WAY.prefix())?, TWO_WAY.list(store, TWO_WAY.prefix())?].concat();
        Ok(records.into_iter().filter_map(|(_, record)| record.long_patterns).collect())
    }

    pub(super) fn path(&self) -> PathBuf {
        p2p_node_platform::os_str(&self.path).into_owned().into()
    }

    /// Returns whether to tell the user that the folder is saved without modes and times, which was the default in
    /// release 0.1. Returns `true` only once per folder.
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
        let mut stored = self.clone();
        stored.long_patterns = long_patterns::take_out(store, &mut stored.options).await?;
        if self.table().get_readable(store, &self.key())?.as_ref() == Some(&stored) {
            return Ok(());
        }
        store.put_record(self.key(), self.table().encode(&stored)).await?;
        // If a crash leaves both records, the two-way record wins, because it is loaded last.
        if self.is_two_way && ONE_WAY.get_readable(store, &self.key_in(&ONE_WAY))?.is_some() {
            store.remove_record(self.key_in(&ONE_WAY)).await?;
        }
        Ok(())
    }
}
