//! The persistent record that a node keeps for each synced folder (`SPEC.md`, "Local records of writers").

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_vfs::trees::TreePath;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{SyncOptions, long_patterns, plan::RecentDeletions};

/// The records of one-way folders. This table and the next two are keyed by the hash of the path, and survive a move to
/// another network.
const ONE_WAY: RecordTable<SyncRecord> = RecordTable::json(RecordKind::OneWayFolder).decoded_by(SyncRecord::decode);
/// The records of two-way folders.
const TWO_WAY: RecordTable<SyncRecord> = RecordTable::json(RecordKind::TwoWayFolder).decoded_by(SyncRecord::decode);
/// Marks the folders whose user has been told about the `preserve` option.
const TOLD: RecordTable<()> = RecordTable::new(RecordKind::Told, |()| Bytes::from_static(b"preserve"), |_, _| Some(()));
pub(crate) const FORMATS: StoredFormats = &[&ONE_WAY, &TWO_WAY, &TOLD];

/// What identifies a folder, with its options. A synced folder and a [stopped](super::known) one both have this, and it
/// is the only place from which their options are read.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FolderSetup {
    /// The path, in the operating system's encoding.
    pub(super) path: Vec<u8>,
    /// The name in the store. Empty in a stopped folder whose first command was refused, because the name may then
    /// belong to another folder.
    pub(super) name: String,
    /// See [`lasting_identity`](p2p_node_content::scanner::lasting_identity).
    pub(super) identity: Option<u64>,
    pub(super) options: SyncOptions,
    /// In the stored form only: the id of the patterns, if they are [too long](long_patterns) to be in `options`.
    pub(super) long_patterns: Option<String>,
    /// Whether the user has asked for a number of copies that the name does not have yet.
    pub(super) has_new_copy_count: bool,
}

impl FolderSetup {
    pub(super) fn path(&self) -> PathBuf {
        p2p_node_platform::os_str(&self.path).into_owned().into()
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize, derive_more::Deref, derive_more::DerefMut)]
#[serde(default)]
pub(crate) struct SyncRecord {
    #[deref]
    #[deref_mut]
    #[serde(flatten)]
    pub(super) setup: FolderSetup,
    pub(super) direction: DirectionState,
    pub(super) activity: FolderActivity,
    /// The encoded version that the folder last matched. The next two fields are that version's number and time.
    pub(super) base: Option<Vec<u8>>,
    pub(super) version: Option<u64>,
    pub(super) time_milliseconds: u64,
    /// The sequence number of the last attempt to publish, which is saved before the attempt.
    pub(super) sequence: u64,
    /// See [`open_writers`](super::open_writers).
    pub(super) open_files: BTreeSet<TreePath>,
    pub(super) deleted: RecentDeletions,
    pub(super) deletions: DeletionState,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DirectionState {
    OneWay(OneWayFields),
    TwoWay(TwoWayFields),
}

impl Default for DirectionState {
    fn default() -> Self {
        Self::OneWay(OneWayFields::default())
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OneWayFields {
    /// The sequence number of the base. A version with neither this number nor that of the last attempt is older, or
    /// was made after the data directory was backed up.
    pub(super) base_sequence: u64,
    /// The directories that are mount points. The folder itself has the empty path.
    pub(super) mounts: BTreeSet<TreePath>,
    /// Whether `mounts` includes bind mounts, which release 0.1 did not detect.
    pub(super) has_all_mounts: bool,
    /// Number of files at the last whole scan.
    pub(super) files: u64,
    /// Whether the last version contains entries that the walk did not find on disk.
    pub(super) has_put_back: bool,
}

/// A two-way folder keeps the rest of its state on its own disk.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TwoWayFields {
    /// The file identity of the folder's `.p2p-sync` directory. It changes when the folder is copied or restored.
    pub(super) private_identity: Option<u64>,
    /// The [network tag](super::network_mark) that this daemon last wrote into the folder.
    pub(super) network: Option<String>,
    /// Whether the folder already had an inventory, which may belong to another network. Only the user can decide to
    /// discard it.
    pub(super) is_stranger: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FolderActivity {
    #[default]
    Running,
    /// Has the Unix time before which all changes were saved, if that is known.
    Paused(Option<i64>),
}

/// Whether missing files wait for the user to confirm their deletion.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DeletionState {
    #[default]
    Allowed,
    Waiting,
    /// The folder was copied or restored, and so may be incomplete.
    WaitingInCopy,
}

impl SyncRecord {
    /// Creates the unsaved record of a newly synced folder. Fails if the path has an existing record that cannot be
    /// read, because that record's patterns would be lost.
    pub(super) fn new(path: &Path, name: String, identity: Option<u64>, store: &Store) -> Result<Self, StoreError> {
        let path = path.as_os_str().as_encoded_bytes().to_vec();
        let record = Self { setup: FolderSetup { path, name, identity, ..FolderSetup::default() }, ..Self::default() };
        for table in [&ONE_WAY, &TWO_WAY] {
            table.get(store, &record.key_in(table))?;
        }
        Ok(record)
    }

    /// Also reads the flat form of release 0.5 and earlier.
    fn decode(_key: &[u8], value: &Bytes) -> Option<Self> {
        let mut json: serde_json::Value = serde_json::from_slice(value).ok()?;
        // Every field has a default, so any JSON object would decode. Require a path to reject the others.
        json.get("path")?.as_array()?.first()?;
        if json.get("direction").is_none() {
            let is = |field| json[field] == true;
            let direction = if is("is_two_way") { "two_way" } else { "one_way" };
            let activity = if is("is_paused") { json!({ "paused": json["saved_until"] }) } else { json!("running") };
            let deletions = match (is("deletions_wait"), is("may_be_partial")) {
                (false, _) => DeletionState::Allowed,
                (true, false) => DeletionState::Waiting,
                (true, true) => DeletionState::WaitingInCopy,
            };
            json["direction"] = json!({ direction: json });
            json["activity"] = activity;
            json["deletions"] = json!(deletions);
        }
        serde_json::from_value(json).ok()
    }

    /// Converts the record of a one-way folder into an unsaved record for two-way sync.
    pub(super) fn into_two_way(self) -> Self {
        let direction = DirectionState::TwoWay(TwoWayFields::default());
        Self { setup: self.setup, base: self.base, direction, ..Self::default() }
    }

    pub(super) fn is_two_way(&self) -> bool {
        matches!(self.direction, DirectionState::TwoWay(_))
    }

    pub(super) fn is_paused(&self) -> bool {
        self.activity != FolderActivity::Running
    }

    pub(super) fn deletions_wait(&self) -> bool {
        self.deletions != DeletionState::Allowed
    }

    /// Ends the wait of the deletions, or begins one if there is none.
    pub(super) fn hold_deletions(&mut self, must_wait: bool) {
        if must_wait != self.deletions_wait() {
            self.deletions = if must_wait { DeletionState::Waiting } else { DeletionState::Allowed };
        }
    }

    /// Returns the state of a one-way folder. It is empty for a two-way folder.
    pub(super) fn one_way(&self) -> &OneWayFields {
        static EMPTY: LazyLock<OneWayFields> = LazyLock::new(OneWayFields::default);
        if let DirectionState::OneWay(state) = &self.direction { state } else { &EMPTY }
    }

    /// Only for the worker of a one-way folder. A folder that becomes two-way gets a new worker.
    pub(super) fn one_way_mut(&mut self) -> &mut OneWayFields {
        let DirectionState::OneWay(state) = &mut self.direction else { unreachable!("the folder is two-way") };
        state
    }

    /// Only for the worker of a two-way folder.
    pub(super) fn two_way(&mut self) -> &mut TwoWayFields {
        let DirectionState::TwoWay(state) = &mut self.direction else { unreachable!("the folder is one-way") };
        state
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
        if self.is_two_way() { self.is_saved() } else { self.base.is_some() }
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
            long_patterns::put_back(store, record)?;
        }
        Ok(records)
    }

    /// Returns the ids of the long pattern lists that synced folders use.
    pub(super) fn long_patterns_in_use(store: &Store) -> Result<Vec<String>, StoreError> {
        let records = [ONE_WAY.list(store, ONE_WAY.prefix())?, TWO_WAY.list(store, TWO_WAY.prefix())?].concat();
        Ok(records.into_iter().filter_map(|(_, record)| record.setup.long_patterns).collect())
    }

    /// Returns whether to tell the user that the folder is saved without modes and times, which was the default in
    /// release 0.1. Returns `true` only once per folder.
    pub(super) async fn tell_of_preserve(&self, store: &Store) -> Result<bool, StoreError> {
        let has_chosen = self.is_two_way() || self.options.preserve || self.options.no_preserve;
        if has_chosen || TOLD.get_readable(store, &self.key_in(&TOLD))?.is_some() {
            return Ok(false);
        }
        TOLD.put(store, &self.key_in(&TOLD), &()).await.map(|()| true)
    }

    fn table(&self) -> &'static RecordTable<Self> {
        if self.is_two_way() { &TWO_WAY } else { &ONE_WAY }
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
        long_patterns::take_out(store, &mut stored).await?;
        if self.table().get_readable(store, &self.key())?.as_ref() == Some(&stored) {
            return Ok(());
        }
        store.put_record(self.key(), self.table().encode(&stored)).await?;
        // If a crash leaves both records, the two-way record wins, because it is loaded last.
        if self.is_two_way() && ONE_WAY.get_readable(store, &self.key_in(&ONE_WAY))?.is_some() {
            store.remove_record(self.key_in(&ONE_WAY)).await?;
        }
        Ok(())
    }
}
