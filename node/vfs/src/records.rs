//! Builds the keys of the file system's records in the local store (`SPEC.md`, "Local records of writers").

use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError};
use p2p_node_util::plain_text::composed;

/// Returns the key of a record of `name`. With an empty `rest`, it is the prefix of all such records of that name. The
/// key has no network tag, so the records survive a move to another network.
pub(crate) fn name_key(kind: RecordKind, name: &str, rest: &[u8]) -> Bytes {
    let name = if kind == RecordKind::EarlierKeep { name.into() } else { composed(name) };
    [kind.prefix().as_bytes(), &blake3::hash(name.as_bytes()).as_bytes()[..16], rest].concat().into()
}

/// A table whose keys start with the hash of a name.
pub(crate) trait KeyedByName<T> {
    /// See [`name_key`].
    fn key(&self, name: &str, rest: &[u8]) -> Bytes;

    /// Returns the readable records of one name or of all, in the order of their keys.
    fn readable_of(&self, store: &Store, name: Option<&str>) -> Result<Vec<(Bytes, T)>, StoreError>;
}

impl<T> KeyedByName<T> for RecordTable<T> {
    fn key(&self, name: &str, rest: &[u8]) -> Bytes {
        name_key(self.kind(), name, rest)
    }

    fn readable_of(&self, store: &Store, name: Option<&str>) -> Result<Vec<(Bytes, T)>, StoreError> {
        match name {
            Some(name) => self.list_readable(store, &self.key(name, &[])),
            None => self.list_readable(store, self.prefix()),
        }
    }
}
