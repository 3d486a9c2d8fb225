//! The records of acknowledged writes that no version contains yet (`SPEC.md`, "Local records of writers").
//!
//! A move cannot be applied twice. So each version names the last entry that it contains, and a start skips those.

use bytes::Bytes;
use p2p_node_cluster::copies::references::ReferenceTable;
use p2p_node_store::{Store, StoreError};
use p2p_protocol::{catalogue::WriterKind, dag::ChildLink, replication::LocalTime, seal::WrappedKey};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::tree::{EditableTree, TreeEdit, TreePath, WhenTaken};

/// Key prefix of the records, followed by the hash of the name and the sequence number. They outlast a move to another
/// network.
const PREFIX: &[u8] = b"journal/";

/// One write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct JournalEntry {
    pub(super) name: String,
    pub(super) sequence: u64,
    pub(super) kind: WriterKind,
    /// The key with which its content is sealed.
    pub(super) wrapped_key: Option<WrappedKey>,
    pub(super) replicas: u8,
    pub(super) time: LocalTime,
    /// A put replaces a file, and nothing else does.
    pub(super) edits: Vec<TreeEdit>,
    /// When this run made or loaded it.
    pub(super) at: Instant,
    /// Whether it only puts an empty file. This is not saved.
    pub(super) is_placeholder: bool,
}

#[derive(Serialize, Deserialize)]
struct JournalRecord {
    name: String,
    sequence: u64,
    kind: u8,
    key: Option<Vec<u8>>,
    replicas: u8,
    time: u64,
    edits: Vec<RecordedEdit>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum RecordedEdit {
    Put(TreePath, String, u64),
    Remove(TreePath),
    Move(TreePath, TreePath),
    Directory(TreePath, bool),
}

impl JournalEntry {
    /// Returns whether this write has yet to be applied to `tree`, which contains the entries up to `published`.
    pub(super) fn applies_to(&self, tree: &EditableTree, published: u64) -> bool {
        self.sequence > published && self.wrapped_key == tree.head.wrapped_key
    }

    /// Returns the paths that it changes.
    pub(super) fn paths(&self) -> impl Iterator<Item = &TreePath> {
        let paths = self.edits.iter().flat_map(|edit| match edit {
            TreeEdit::Move { from, to, .. } => [Some(from), Some(to)],
            TreeEdit::Put { path, .. } | TreeEdit::Remove { path, .. } | TreeEdit::MakeDirectory { path, .. } => {
                [Some(path), None]
            }
        });
        paths.flatten()
    }

    pub(super) fn key(&self) -> Bytes {
        [PREFIX, &blake3::hash(self.name.as_bytes()).as_bytes()[..16], &self.sequence.to_be_bytes()].concat().into()
    }

    pub(super) fn encode(&self) -> Bytes {
        let recorded = |edit| match edit {
            TreeEdit::Put { path, link, .. } => RecordedEdit::Put(path, link.cid.to_string(), link.tsize),
            TreeEdit::Remove { path, .. } => RecordedEdit::Remove(path),
            TreeEdit::Move { from, to, .. } => RecordedEdit::Move(from, to),
            TreeEdit::MakeDirectory { path, parents } => RecordedEdit::Directory(path, parents),
        };
        let record = JournalRecord {
            name: self.name.clone(),
            sequence: self.sequence,
            kind: self.kind as u8,
            key: self.wrapped_key.map(Vec::from),
            replicas: self.replicas,
            time: self.time.0,
            edits: self.edits.iter().cloned().map(recorded).collect(),
        };
        // Strings and numbers always encode.
        serde_json::to_vec(&record).unwrap_or_default().into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let JournalRecord { name, sequence, kind, key, replicas, time, edits } = serde_json::from_slice(bytes).ok()?;
        let edit = |recorded| {
            Some(match recorded {
                RecordedEdit::Put(path, cid, tsize) => {
                    TreeEdit::Put { path, link: ChildLink { cid: cid.parse().ok()?, tsize }, taken: WhenTaken::Replace }
                }
                RecordedEdit::Remove(path) => TreeEdit::Remove { path, expected: None },
                RecordedEdit::Move(from, to) => TreeEdit::Move { from, to, replace: false },
                RecordedEdit::Directory(path, parents) => TreeEdit::MakeDirectory { path, parents },
            })
        };
        Some(Self {
            name,
            sequence,
            kind: WriterKind::from_code(kind)?,
            wrapped_key: key.map(WrappedKey::try_from).transpose().ok()?,
            replicas,
            time: LocalTime(time),
            edits: edits.into_iter().map(edit).collect::<Option<_>>()?,
            at: Instant::now(),
            is_placeholder: false,
        })
    }
}

/// Returns all entries, those of each name in order. A record of a later format stays on disk unread.
pub(super) fn load(store: &Store) -> Result<Vec<JournalEntry>, StoreError> {
    let records = store.each_record(PREFIX).map(|record| Ok(JournalEntry::decode(&record?.1)));
    records.filter_map(Result::transpose).collect()
}

/// Protects the chunks of the writes that an earlier run left. Call it before garbage collection can start.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn protect_unpublished(store: &Store, references: &ReferenceTable) -> Result<(), StoreError> {
    references.freeze_grace(load(store)?.iter().map(|entry| entry.time).min());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_a_write_is_stable() {
        let record = r#"{"name":"docs","sequence":7,"kind":3,"key":null,"replicas":3,"time":60,"edits":[{"directory":[["a"],true]},{"put":[["a","b"],"bafkr4ig4ljhnxasawambeqcsymycobuw7ftxdjr3iusquxax2maa5artku",4]},{"move":[["a"],["c"]]},{"remove":["d"]}]}"#;
        let entry = JournalEntry::decode(record.as_bytes()).expect("a valid record");
        assert_eq!((entry.kind, entry.paths().count()), (WriterKind::Drive, 5));
        assert_eq!(entry.encode(), record);
    }
}
