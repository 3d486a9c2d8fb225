//! Provides typed tables, through which a node reads all of its own records in the log.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{RecordKind, StoredFormat, UnreadableValue};
use crate::{Store, StoreError, index::paged};

type Result<T> = std::result::Result<T, StoreError>;

/// A typed view of the records of one kind. Keys and prefixes passed to its methods must include the kind's prefix.
///
/// Every read blocks on the disk, propagates store errors, and reports the records that it cannot decode as unreadable.
#[derive(Debug)]
pub struct RecordTable<T> {
    kind: RecordKind,
    encode: fn(&T) -> Bytes,
    decode: fn(&[u8], &Bytes) -> Option<T>,
}

impl<T: Serialize + DeserializeOwned> RecordTable<T> {
    /// Returns a table of JSON values. The keys of maps in `T` must be strings.
    pub const fn json(kind: RecordKind) -> Self {
        Self::new(
            kind,
            |record| serde_json::to_vec(record).expect("strings, numbers and lists always encode").into(),
            |_, value| serde_json::from_slice(value).ok(),
        )
    }
}

impl RecordTable<u64> {
    /// Returns a table of big-endian numbers.
    pub const fn number(kind: RecordKind) -> Self {
        Self::new(
            kind,
            |number| Bytes::copy_from_slice(&number.to_be_bytes()),
            |_, value| value[..].try_into().ok().map(u64::from_be_bytes),
        )
    }
}

impl<T> RecordTable<T> {
    /// Returns a table with a custom encoding. `decode` receives the key and the value. It must validate everything
    /// that users of the record rely on, because a record that is rejected later is not reported as unreadable.
    pub const fn new(kind: RecordKind, encode: fn(&T) -> Bytes, decode: fn(&[u8], &Bytes) -> Option<T>) -> Self {
        Self { kind, encode, decode }
    }

    /// Returns the same table with a stricter decoder.
    #[must_use]
    pub const fn decoded_by(self, decode: fn(&[u8], &Bytes) -> Option<T>) -> Self {
        Self { decode, ..self }
    }

    /// Returns the kind of its records.
    pub const fn kind(&self) -> RecordKind {
        self.kind
    }

    /// Returns the prefix of all its keys, which is the key if the kind has a single record.
    pub const fn prefix(&self) -> &'static [u8] {
        self.kind.prefix().as_bytes()
    }

    /// Returns the record under `key`. Fails with [`StoreError::Unreadable`] if the record is unreadable.
    pub fn get(&self, store: &Store, key: &[u8]) -> Result<Option<T>> {
        match self.get_readable(store, key)? {
            None if store.unreadable().has_key(key) => Err(StoreError::Unreadable(self.kind)),
            found => Ok(found),
        }
    }

    /// Like [`get`](Self::get), but returns `None` for an unreadable record. Only for callers that behave safely
    /// without the record.
    pub fn get_readable(&self, store: &Store, key: &[u8]) -> Result<Option<T>> {
        Ok(store.record(key)?.and_then(|value| self.decode_or_report(store, key, &value)))
    }

    /// Returns all records under `prefix` in key order. Fails with [`StoreError::Unreadable`] if any of them is
    /// unreadable.
    pub fn list(&self, store: &Store, prefix: &[u8]) -> Result<Vec<(Bytes, T)>> {
        let found = self.list_readable(store, prefix)?;
        let is_found = |key: &Bytes| found.binary_search_by(|(other, _)| other.cmp(key)).is_ok();
        if !store.unreadable().keys_under(prefix).iter().all(is_found) {
            return Err(StoreError::Unreadable(self.kind));
        }
        Ok(found)
    }

    /// Returns the readable records under `prefix` in key order.
    pub fn list_readable(&self, store: &Store, prefix: &[u8]) -> Result<Vec<(Bytes, T)>> {
        self.each_readable(store, prefix).collect()
    }

    /// Like [`list_readable`](Self::list_readable), but holds only one page of records in memory at a time. Stops after
    /// an error.
    pub fn each_readable<'a>(&'a self, store: &'a Store, prefix: &'a [u8]) -> impl Iterator<Item = Result<(Bytes, T)>> {
        store.each_record(prefix).filter_map(move |read| self.decode_read(store, read))
    }

    /// Returns up to `limit` readable records under `prefix`, strictly after `after`. A shorter page is the last.
    pub fn page(&self, store: &Store, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<(Bytes, T)>> {
        // Further pages replace the unreadable records, because callers treat a short page as the last one.
        let records = paged(limit, |last: Option<Bytes>| store.records(prefix, last.as_deref().or(after), limit));
        records.filter_map(|read| self.decode_read(store, read)).take(limit).collect()
    }

    /// Encodes a record for [`Store::change_records`]. Its key must be new, or have been read since the store was
    /// opened, because the store only preserves an overwritten value if it already knows that the value is unreadable.
    pub fn encode(&self, record: &T) -> Bytes {
        (self.encode)(record)
    }

    /// Writes a record durably.
    pub async fn put(&self, store: &Store, key: &[u8], record: &T) -> Result<()> {
        // Without this read, the store would not know that the old value is unreadable.
        self.get_readable(store, key)?;
        store.put_record(Bytes::copy_from_slice(key), self.encode(record)).await
    }

    /// Decodes the result of a read. Returns `None` for an unreadable record.
    fn decode_read(&self, store: &Store, read: Result<(Bytes, Bytes)>) -> Option<Result<(Bytes, T)>> {
        read.map(|(key, value)| self.decode_or_report(store, &key, &value).map(|record| (key, record))).transpose()
    }

    fn decode_or_report(&self, store: &Store, key: &[u8], value: &Bytes) -> Option<T> {
        debug_assert!(key.starts_with(self.prefix()));
        let record = (self.decode)(key, value);
        if record.is_none() {
            store.unreadable().add_value(UnreadableValue::new(self.kind, key, value));
        }
        record
    }
}

impl<T> StoredFormat for RecordTable<T> {
    fn name(&self) -> &'static str {
        self.kind.prefix()
    }

    fn rewrite(&self, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let record = (self.decode)(key, &Bytes::copy_from_slice(value))?;
        Some(self.encode(&record).into())
    }
}
