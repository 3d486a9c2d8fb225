//! Tracks the records and state files that a node could not read.
//!
//! Damage in the log cannot be attributed to a key if the index is lost too. Some records are not read at startup, and
//! are found to be unreadable only when they are used: the dates of entries, the baselines of adds and the base
//! versions of folders.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use p2p_node_util::lock;

use super::{RecordKind, RecordPurpose};
use crate::{
    StoreError,
    index::{paged, table::IndexTable},
    record::MAX_KEY_BYTES,
};

/// Key prefix of the copies of unreadable values. The value's hash and its own key follow.
const COPY_PREFIX: &[u8] = b"unreadable/";
const HASH_BYTES: usize = 8;
/// Number of saved copies that are read from the index per page.
const PAGE: usize = 256;

/// A value that could not be read.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct UnreadableValue {
    pub(super) key: Bytes,
    pub(super) kind: RecordKind,
    /// A hash of the value, which distinguishes it from later values of the same key. All zero if the disk has lost the
    /// value's bytes.
    hash: [u8; HASH_BYTES],
}

impl UnreadableValue {
    pub(super) fn new(kind: RecordKind, key: &[u8], value: &[u8]) -> Self {
        let hash = blake3::hash(value).as_bytes().first_chunk().copied().unwrap_or_default();
        Self { key: Bytes::copy_from_slice(key), kind, hash }
    }

    /// Describes a value that has failed its checksum. Returns `None` if the node recovers this kind of record
    /// automatically.
    pub(crate) fn lost(key: &[u8]) -> Option<Self> {
        // If the lost value is the saved copy of an unreadable value, the original must stay listed as unreadable.
        Self::of_copy(key).or_else(|| {
            let kind = RecordKind::of(key).filter(|kind| !kind.comes_back())?;
            Some(Self { key: Bytes::copy_from_slice(key), kind, hash: [0; HASH_BYTES] })
        })
    }

    fn of_copy(copy_key: &[u8]) -> Option<Self> {
        let (hash, key) = copy_key.strip_prefix(COPY_PREFIX)?.split_first_chunk()?;
        Some(Self { key: Bytes::copy_from_slice(key), kind: RecordKind::of(key)?, hash: *hash })
    }

    /// Returns the key under which a copy of this value is kept once its own key is overwritten or removed.
    pub(crate) fn copy_key(&self) -> Bytes {
        let mut key = [COPY_PREFIX, &self.hash, &self.key].concat();
        // This truncation is only a safeguard: no kind of record has keys that are this long.
        key.truncate(MAX_KEY_BYTES);
        key.into()
    }
}

/// The unreadable records of one kind, or one state file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnreadableGroup {
    /// The key prefix, or the file's path.
    pub place: String,
    /// What the records or the file are for.
    pub purpose: RecordPurpose,
    /// The number of unreadable records, or 1 for a file.
    pub count: usize,
    /// Why a file cannot be read. `None` for values in the log.
    pub why: Option<String>,
    /// Whether garbage collection is suspended because of these records.
    pub holds_chunks: bool,
}

/// The records and state files that this node could not read. Cheap to clone. No method accesses the disk, or waits for
/// a lock that is held during disk access.
#[derive(Clone, Default, Debug)]
pub struct UnreadableRecords(pub(super) Arc<UnreadableLists>);

/// The unreadable values and files. Both lists are bounded by the number of records on the disk.
#[derive(Default, Debug)]
pub(super) struct UnreadableLists {
    pub(super) values: Mutex<BTreeMap<Bytes, BTreeSet<UnreadableValue>>>,
    pub(super) files: Mutex<BTreeMap<PathBuf, UnreadableGroup>>,
    /// Held while a listed key is written or set aside, so that setting aside never removes a newly written value.
    pub(super) changing: tokio::sync::Mutex<()>,
}

/// Counts the values of each kind.
pub(super) fn group<'a>(values: impl Iterator<Item = &'a UnreadableValue>) -> Vec<UnreadableGroup> {
    let mut counts = BTreeMap::<RecordKind, usize>::new();
    for value in values {
        *counts.entry(value.kind).or_default() += 1;
    }
    let describe = |(kind, count): (RecordKind, usize)| UnreadableGroup {
        place: kind.prefix().to_owned(),
        purpose: kind.purpose(),
        count,
        why: None,
        holds_chunks: kind.holds_chunks(),
    };
    counts.into_iter().map(describe).collect()
}

impl UnreadableRecords {
    /// Returns all unreadable records, grouped by kind, and all unreadable state files.
    pub fn list(&self) -> Vec<UnreadableGroup> {
        let mut groups = group(lock(&self.0.values).values().flatten());
        groups.extend(lock(&self.0.files).values().cloned());
        groups
    }

    /// Returns whether an unreadable record may be the only thing that protects some chunks from garbage collection.
    /// There is no way to tell which chunks.
    pub fn holds_chunks(&self) -> bool {
        lock(&self.0.values).values().flatten().any(|value| value.kind.holds_chunks())
    }

    /// Returns the keys under `prefix` whose value is unreadable, or was before it was replaced.
    pub fn keys_under(&self, prefix: &[u8]) -> Vec<Bytes> {
        let values = lock(&self.0.values);
        let from_prefix = values.range(Bytes::copy_from_slice(prefix)..).map(|(key, _)| key);
        from_prefix.take_while(|key| key.starts_with(prefix)).cloned().collect()
    }

    /// Marks a state file, or a directory of state files, as unreadable.
    pub fn add_file(&self, path: &Path, purpose: RecordPurpose, why: String) {
        let place = path.display().to_string();
        let group = UnreadableGroup { place, purpose, count: 1, why: Some(why.clone()), holds_chunks: false };
        let is_new = lock(&self.0.files).insert(path.to_owned(), group).is_none();
        if is_new {
            tracing::error!("cannot read {}: {why}", path.display());
        }
    }

    /// Returns whether a state file is marked as unreadable.
    pub fn has_file(&self, path: &Path) -> bool {
        lock(&self.0.files).contains_key(path)
    }

    pub(super) fn remove_file(&self, path: &Path) {
        lock(&self.0.files).remove(path);
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        lock(&self.0.values).contains_key(key)
    }

    pub(crate) fn add_value(&self, value: UnreadableValue) {
        let kind = value.kind;
        let is_new = lock(&self.0.values).entry(value.key.clone()).or_default().insert(value);
        if is_new {
            tracing::error!(table = kind.prefix(), "cannot read the record of {}", kind.purpose().what);
        }
    }
}

impl IndexTable {
    /// Adds to `unreadable` the values that were unreadable and have since been replaced or lost. No table read would
    /// encounter them again.
    pub(crate) fn report_unreadable(&self, unreadable: &UnreadableRecords) -> Result<(), StoreError> {
        for copy in paged(PAGE, |after: Option<Bytes>| self.values(COPY_PREFIX, after.as_deref(), PAGE)) {
            if let Some(value) = UnreadableValue::of_copy(&copy?.0) {
                unreadable.add_value(value);
            }
        }
        Ok(())
    }
}
