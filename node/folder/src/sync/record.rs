//! What a node remembers of a synced folder (`SPEC.md`, "Local records of writers").

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use p2p_node_fs::tree::TreePath;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use serde::{Deserialize, Serialize};

use super::verify::CHECKS;

/// By the hash of the path, as are the next three. They outlast a move to another network.
const ONE_WAY: RecordTable<SyncRecord> = RecordTable::json(RecordKind::OneWayFolder).decoded_by(SyncRecord::decode);
/// An older program would run these folders one way.
const TWO_WAY: RecordTable<SyncRecord> = RecordTable::json(RecordKind::TwoWayFolder).decoded_by(SyncRecord::decode);
/// The note that the user has been told of `preserve`.
const TOLD: RecordTable<()> = RecordTable::new(RecordKind::Told, |()| Bytes::from_static(b"preserve"), |_, _| Some(()));
/// The patterns of a folder that was stopped. Also by its name and its identity, for a folder that is then moved.
const STOPPED: RecordTable<Vec<String>> = RecordTable::json(RecordKind::StoppedFolder);
pub(crate) const FORMATS: StoredFormats = &[&ONE_WAY, &TWO_WAY, &TOLD, &STOPPED];

fn stopped_key(text: &str) -> Bytes {
    [STOPPED.prefix(), &blake3::hash(text.as_bytes()).as_bytes()[..16]].concat().into()
}

/// Names the record with [`unplaced_patterns`]. It is written with the first that this release adds to the table.
const UNPLACED: &str = "0/unplaced";

/// Returns one text of patterns for each folder that release 0.3 has stopped. That kept them by the path's hash alone,
/// so any of them may be those of a folder that has moved.
pub(super) fn unplaced_patterns(store: &Store) -> Result<Vec<String>, StoreError> {
    match STOPPED.get_readable(store, &stopped_key(UNPLACED))? {
        Some(texts) => Ok(texts),
        None => STOPPED.each_readable(store, STOPPED.prefix()).map(|found| Ok(found?.1.join("\n"))).collect(),
    }
}

async fn change_stopped(store: &Store, mut changes: Vec<(Bytes, Option<Bytes>)>) -> Result<(), StoreError> {
    let adds_record = changes.iter().any(|(_, value)| value.is_some());
    if adds_record && matches!(STOPPED.get(store, &stopped_key(UNPLACED)), Ok(None)) {
        changes.push((stopped_key(UNPLACED), Some(STOPPED.encode(&unplaced_patterns(store)?))));
    }
    store.change_records(changes).await
}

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
    /// Returns the patterns that the `given` ones would replace. An empty pattern alone ends all on purpose.
    pub(super) fn patterns_ended_by(&self, given: &Self) -> Vec<String> {
        if given.exclude.iter().all(String::is_empty) {
            return Vec::new();
        }
        self.exclude.iter().filter(|old| !old.is_empty() && !given.exclude.contains(old)).cloned().collect()
    }

    /// Returns its patterns with the `given` ones. The last match wins, so both keep their order.
    pub(super) fn patterns_with(&self, given: &[String]) -> Vec<String> {
        let mut all = self.exclude.clone();
        let mut place = all.len();
        for pattern in given.iter().rev() {
            match all.iter().rposition(|known| known == pattern) {
                Some(repeated) => place = repeated,
                None => all.insert(place, pattern.clone()),
            }
        }
        all
    }

    /// Returns its patterns with those of the `given` ones that take nothing in.
    pub(super) fn patterns_narrowed_by(&self, given: &[String]) -> Vec<String> {
        let narrows = |new: &&String| !new.is_empty() && (!new.starts_with('!') || self.exclude.contains(new));
        let narrowing = Vec::from_iter(given.iter().filter(narrows).cloned());
        // Without earlier patterns, a `!` is an exception to the given ones.
        if self.exclude.is_empty() && !narrowing.is_empty() { given.to_vec() } else { self.patterns_with(&narrowing) }
    }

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
    /// See [`open_writers`](super::open_writers).
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) open_files: BTreeSet<TreePath>,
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

/// Why a folder is no longer synced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FolderEnd {
    /// Its first command has failed.
    Refused,
    Stopped,
}

impl SyncRecord {
    /// Begins a folder. One that was stopped has its patterns again, so that a pause publishes nothing private.
    pub(super) fn new(path: &Path, name: String, identity: Option<u64>, store: &Store) -> Result<Self, StoreError> {
        let mut record = Self { path: path.as_os_str().as_encoded_bytes().to_vec(), name, identity, ..Self::default() };
        // An unreadable record may have such patterns too, so the folder does not begin without it.
        for table in [&ONE_WAY, &TWO_WAY] {
            table.get(store, &record.key_in(table))?;
        }
        record.options.exclude = STOPPED.get(store, &record.key_in(&STOPPED))?.unwrap_or_default();
        // Any may be the latest.
        for key in record.movable_keys() {
            record.add_patterns(STOPPED.get(store, &key)?.unwrap_or_default());
        }
        if let Some(key) = record.encrypted_key() {
            record.options.encrypt = STOPPED.get(store, &key)?.is_some();
        }
        record.options.preserve = true;
        Ok(record)
    }

    fn add_patterns(&mut self, patterns: Vec<String>) {
        if patterns != self.movable_patterns() {
            self.options.exclude.retain(|pattern| !patterns.contains(pattern));
            self.options.exclude.extend(patterns);
        }
    }

    fn decode(_key: &[u8], value: &Bytes) -> Option<Self> {
        // Every field has a default, so any JSON object would pass for a folder.
        serde_json::from_slice(value).ok().filter(|record: &Self| !record.path.is_empty())
    }

    /// Takes the patterns and the encryption of `other` if that is this directory, which was renamed without a stop.
    pub(super) fn inherit_from(&mut self, other: &Self) {
        if self.identity.is_some() && self.identity == other.identity {
            self.add_patterns(other.movable_patterns());
            self.options.encrypt |= other.options.encrypt;
        }
    }

    /// Returns the unsaved record with which the folder goes on in both directions.
    pub(super) fn into_two_way(self) -> Self {
        let Self { path, name, options, base, identity, .. } = self;
        Self { path, name, options, base, identity, is_two_way: true, ..Self::default() }
    }

    /// Returns whether the folder is resumed after a restart.
    pub(super) fn is_saved(&self) -> bool {
        self.sequence > 0
    }

    /// Returns whether the folder stays after a command that failed.
    pub(super) fn has_begun(&self) -> bool {
        if self.is_two_way { self.is_saved() } else { self.base.is_some() }
    }

    /// Deletes the record. The patterns of a stopped folder stay, also during its first upload.
    pub(super) async fn remove(&self, store: &Store, end: FolderEnd) -> Result<(), StoreError> {
        let mut changes = vec![(self.key(), None), (self.key_in(&TOLD), None), (self.key_in(&CHECKS), None)];
        if end == FolderEnd::Stopped && (self.is_saved() || !self.options.exclude.is_empty()) {
            let patterns = (!self.options.exclude.is_empty()).then(|| STOPPED.encode(&self.options.exclude));
            let movable = patterns.is_some().then(|| STOPPED.encode(&self.movable_patterns()));
            changes.push((self.key_in(&STOPPED), patterns));
            changes.extend(self.movable_keys().into_iter().map(|key| (key, movable.clone())));
            let mark = self.options.encrypt.then(|| STOPPED.encode(&Vec::new()));
            changes.extend(self.encrypted_key().map(|key| (key, mark)));
        }
        change_stopped(store, changes).await
    }

    /// Keeps the `given` patterns of a first command that has failed, which a second try may not repeat. The name may
    /// be another folder's.
    pub(super) async fn keep_refused(mut self, given: &[String], store: &Store) -> Result<(), StoreError> {
        self.options.exclude = self.options.patterns_narrowed_by(given);
        let mut changes = vec![(self.key_in(&STOPPED), Some(STOPPED.encode(&self.options.exclude)))];
        changes.extend(self.identity_key().map(|key| (key, Some(STOPPED.encode(&self.movable_patterns())))));
        change_stopped(store, changes).await
    }

    fn movable_keys(&self) -> Vec<Bytes> {
        [stopped_key(&self.name)].into_iter().chain(self.identity_key()).collect()
    }

    fn identity_key(&self) -> Option<Bytes> {
        // No name has a slash, and no whole path starts with a digit.
        self.identity.map(|identity| stopped_key(&format!("{identity}/")))
    }

    /// Returns the key that exists if this directory was encrypted, so that it stays so under a new name.
    fn encrypted_key(&self) -> Option<Bytes> {
        self.identity.map(|identity| stopped_key(&format!("{identity}/encrypted")))
    }

    /// Returns the given patterns. One that may start with the folder's path comes again without it: only the disk
    /// could tell which is meant, and that may be gone.
    fn movable_patterns(&self) -> Vec<String> {
        let top = self.path();
        let mut patterns = Vec::new();
        for pattern in &self.options.exclude {
            patterns.push(pattern.clone());
            let relative = pattern.trim_start_matches("./").trim_start_matches("../");
            let mut ends = relative.rmatch_indices(std::path::is_separator).map(|(at, _)| relative.split_at(at));
            let own = ends.find(|(start, rest)| !start.is_empty() && rest.len() > 1 && top.ends_with(start));
            patterns.extend(own.map(|(_, rest)| rest.to_owned()).filter(|rest| !self.options.exclude.contains(rest)));
        }
        patterns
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
