//! The file system's records in this machine's store (`SPEC.md`, "Local records of writers").

use bytes::Bytes;
use p2p_node_store::{Store, StoreError};
use p2p_node_util::plain_text::composed;
use serde::{Serialize, de::DeserializeOwned};

/// The records with one key prefix, which the hash of a name follows. They outlast a move to another network.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordTable(&'static str);

pub(crate) const JOURNAL: RecordTable = RecordTable("journal/");
pub(crate) const UNSETTLED: RecordTable = RecordTable("unsettled/");
pub(crate) const RETENTION: RecordTable = RecordTable("retention/");
pub(crate) const DELETED: RecordTable = RecordTable("deleted/");
pub(crate) const DROPPED: RecordTable = RecordTable("dropped/");
pub(crate) const NOTICES: RecordTable = RecordTable("notice/");
pub(crate) const REWRITES: RecordTable = RecordTable("rewrites/");
pub(crate) const LOCKS: RecordTable = RecordTable("lock/");
pub(crate) const DATES: RecordTable = RecordTable("date/");
/// The last `--keep` of an earlier release, which is only read.
pub(crate) const EARLIER_KEEP: RecordTable = RecordTable("keep/");

impl RecordTable {
    /// Returns the key of a record of `name`. With an empty `rest` it is also the prefix of all of them.
    pub(crate) fn key(self, name: &str, rest: &[u8]) -> Bytes {
        let name = if self.0 == EARLIER_KEEP.0 { name.into() } else { composed(name) };
        [self.0.as_bytes(), &blake3::hash(name.as_bytes()).as_bytes()[..16], rest].concat().into()
    }

    /// Returns the records of one name or of all, in the order of their keys.
    pub(crate) fn load<T: DeserializeOwned>(
        self,
        store: &Store,
        name: Option<&str>,
    ) -> Result<Vec<(Bytes, T)>, StoreError> {
        let prefix = name.map_or_else(|| Bytes::from_static(self.0.as_bytes()), |name| self.key(name, &[]));
        let mut found = Vec::new();
        for record in store.each_record(&prefix) {
            let (key, value) = record?;
            match serde_json::from_slice(&value) {
                Ok(value) => found.push((key, value)),
                Err(error) => tracing::error!(%error, "a record in {} cannot be read, and stays on the disk", self.0),
            }
        }
        Ok(found)
    }
}

/// Encodes a record.
pub(crate) fn encode(record: &impl Serialize) -> Bytes {
    // Strings, numbers and lists of them always encode.
    serde_json::to_vec(record).unwrap_or_default().into()
}
