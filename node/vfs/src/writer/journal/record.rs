//! The on-disk records of acknowledged writes that are not in a version yet (`SPEC.md`, "Local records of writers").
//!
//! A move cannot be applied twice. Each version therefore records the last journal entry that it contains, and entries
//! up to that one are skipped after a restart.

use bytes::Bytes;
use p2p_node_platform::FileTime;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_protocol::{
    Cid,
    catalogue::WriterKind,
    dag::{ChildLink, FileMetadata},
    replication::LocalTime,
    seal::WrappedKey,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::WriteStep;
use crate::{
    names::{login::LoginMark, opening::EditableTree},
    records::KeyedByName as _,
    trees::{TreeEdit, TreePath, WhenTaken},
};

const JOURNAL: RecordTable<JournalEntry> = RecordTable::new(RecordKind::Journal, JournalEntry::encode, |_, value| {
    JournalEntry::decode(serde_json::from_slice(value).ok()?)
});
pub(crate) const FORMATS: StoredFormats = &[&JOURNAL];

/// One write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalEntry {
    pub(crate) name: String,
    pub(crate) sequence: u64,
    pub kind: WriterKind,
    /// The key with which its content is sealed.
    pub(crate) wrapped_key: Option<WrappedKey>,
    pub(crate) replicas: u8,
    pub(crate) time: LocalTime,
    /// The content that was at each path that the write overwrites. The write must not discard any other content there.
    pub(crate) expects: Vec<(TreePath, Option<Cid>)>,
    /// The edits. Only a put may replace an existing file.
    pub edits: Vec<TreeEdit>,
    pub(crate) login: Option<LoginMark>,
    /// When the entry was created, or loaded from disk.
    pub(crate) at: Instant,
    /// Not stored on disk.
    pub(crate) step: WriteStep,
}

#[derive(Serialize, Deserialize)]
pub struct JournalRecord {
    name: String,
    sequence: u64,
    kind: u8,
    key: Option<Vec<u8>>,
    replicas: u8,
    time: u64,
    edits: Vec<RecordedEdit>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    expects: Vec<(TreePath, Option<String>)>,
    /// The directories that must be empty before the edits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    empty: Vec<TreePath>,
    /// The modes and times that directories get after the edits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    directories: Vec<(TreePath, Option<u32>, Option<FileTime>)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    login: Option<LoginMark>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum RecordedEdit {
    Put(TreePath, String, u64),
    Remove(TreePath),
    Move(TreePath, TreePath),
    Directory(TreePath, bool),
    Attributes(TreePath, String, u64),
}

impl JournalEntry {
    /// Returns whether this write has yet to be applied to `tree`, which contains the entries up to `published`.
    pub(crate) fn applies_to(&self, tree: &EditableTree, published: u64) -> bool {
        self.sequence > published && self.wrapped_key == tree.head.wrapped_key
    }

    /// Returns the edits, preceded by preconditions that fail if another version has changed what they overwrite.
    pub(crate) fn checked_edits(&self) -> Vec<TreeEdit> {
        let expects = self.expects.iter().map(|(path, cid)| TreeEdit::Expect { path: path.clone(), cid: *cid });
        expects.chain(self.edits.iter().cloned()).collect()
    }

    /// Returns the path and link of each entry that the write puts.
    pub(crate) fn files(&self) -> impl Iterator<Item = (TreePath, ChildLink)> {
        let put = |edit: &TreeEdit| {
            if let TreeEdit::Put { path, link, .. } = edit { Some((path.clone(), *link)) } else { None }
        };
        self.edits.iter().filter_map(put)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.files().map(|(_, link)| link.tsize).fold(0, u64::saturating_add)
    }

    pub(crate) fn key(&self) -> Bytes {
        JOURNAL.key(&self.name, &self.sequence.to_be_bytes())
    }

    pub fn encode(&self) -> Bytes {
        let mut empty = Vec::new();
        let mut directories = Vec::new();
        let recorded = |edit| match edit {
            TreeEdit::Put { path, link, .. } => Some(RecordedEdit::Put(path, link.cid.to_string(), link.tsize)),
            TreeEdit::Remove { path } => Some(RecordedEdit::Remove(path)),
            TreeEdit::Move { from, to, .. } => Some(RecordedEdit::Move(from, to)),
            TreeEdit::MakeDirectory { path, parents } => Some(RecordedEdit::Directory(path, parents)),
            TreeEdit::ExpectEmpty { path } => {
                empty.push(path);
                None
            }
            TreeEdit::SetDirectory { path, metadata } => {
                directories.push((path, metadata.mode, metadata.mtime));
                None
            }
            TreeEdit::Attributes { path, link } => {
                Some(RecordedEdit::Attributes(path, link.cid.to_string(), link.tsize))
            }
            TreeEdit::Expect { .. } | TreeEdit::Reset { .. } | TreeEdit::Swap(_) => None,
        };
        let edits = self.edits.iter().cloned().filter_map(recorded).collect();
        let record = JournalRecord {
            name: self.name.clone(),
            sequence: self.sequence,
            kind: self.kind as u8,
            key: self.wrapped_key.map(Vec::from),
            replicas: self.replicas,
            time: self.time.0,
            edits,
            empty,
            directories,
            login: self.login.clone(),
            expects: self.expects.iter().map(|(path, cid)| (path.clone(), cid.map(|cid| cid.to_string()))).collect(),
        };
        serde_json::to_vec(&record).expect("strings, numbers and lists always encode").into()
    }

    pub fn decode(record: JournalRecord) -> Option<Self> {
        let JournalRecord { name, sequence, kind, key, replicas, time, edits, expects, empty, directories, login } =
            record;
        let before = empty.into_iter().map(|path| Some(TreeEdit::ExpectEmpty { path }));
        let set = |(path, mode, mtime)| Some(TreeEdit::SetDirectory { path, metadata: FileMetadata { mode, mtime } });
        let expect = |(path, cid): (_, Option<String>)| Some((path, cid.map(|cid| cid.parse()).transpose().ok()?));
        let edit = |recorded| {
            Some(match recorded {
                RecordedEdit::Put(path, cid, tsize) => {
                    TreeEdit::Put { path, link: ChildLink { cid: cid.parse().ok()?, tsize }, taken: WhenTaken::Replace }
                }
                RecordedEdit::Attributes(path, cid, tsize) => {
                    TreeEdit::Attributes { path, link: ChildLink { cid: cid.parse().ok()?, tsize } }
                }
                RecordedEdit::Remove(path) => TreeEdit::Remove { path },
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
            expects: expects.into_iter().map(expect).collect::<Option<_>>()?,
            edits: before
                .chain(edits.into_iter().map(edit))
                .chain(directories.into_iter().map(set))
                .collect::<Option<_>>()?,
            login,
            at: Instant::now(),
            step: WriteStep::Any,
        })
    }
}

/// Returns the readable journal entries, in order within each name. While any entry is unreadable, no chunk is freed.
pub(crate) fn load(store: &Store) -> Result<Vec<JournalEntry>, StoreError> {
    Ok(JOURNAL.readable_of(store, None)?.into_iter().map(|(_, entry)| entry).collect())
}
