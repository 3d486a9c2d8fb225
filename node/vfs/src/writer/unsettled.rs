//! Records the edits that may have to be [rebased](super::rebase), and keeps the changes of provisional ones on disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_protocol::{
    Cid, PeerId,
    catalogue::{Publication, Timeline},
    dag::ChildLink,
    replication::LocalTime,
};
use serde::{Deserialize, Serialize};

use crate::{
    records::KeyedByName as _,
    trees::{EntryChange, PathChange, TreePath},
};

const UNSETTLED: RecordTable<UnsettledRecord> = RecordTable::json(RecordKind::Unsettled)
    .decoded_by(|_, value| serde_json::from_slice(value).ok().filter(UnsettledRecord::is_valid));
pub(crate) const FORMATS: StoredFormats = &[&UNSETTLED];

/// Maximum bytes of paths per record. After JSON escaping, this plus one more path fits the 64 KiB limit of a value.
const RECORD_PATH_BYTES: usize = 4096;

/// An edit published by this machine that the real head may not contain.
#[derive(Clone, Debug)]
pub(crate) struct UnsettledVersion {
    /// Orders the records of a name.
    pub(super) sequence: u64,
    pub(super) root: Cid,
    /// The version that was edited: its publisher, number and root.
    pub(super) base: (PeerId, u64, Cid),
    /// The attribute roots of the base and of this version. They are not needed if the changes are on disk.
    pub(super) attributes: [Option<Cid>; 2],
    pub(super) is_on_disk: bool,
    /// When it was published.
    pub(super) since: LocalTime,
}

impl UnsettledVersion {
    /// Returns whether `head` of `line` is or replaces the version that this machine, `local`, has edited.
    pub(super) fn has_base_in(&self, line: &Timeline, head: &Publication, local: PeerId) -> bool {
        let (publisher, number, root) = self.base;
        // A base from a restored data directory may have been renumbered since, so it is found by its root.
        let edit = line.by(local).find(|own| own.root == self.root).map_or(u64::MAX, |own| own.version);
        let equal = line.by(publisher).filter(|of| of.root == root && (number..edit).contains(&of.version));
        if let Some(found) = equal.map(|of| of.version).min() {
            return head.contains(&publisher, found);
        }
        // Without a version of that root, the number identifies the base, unless a different version now has it.
        let is_other = |of: &Publication| of.version == number && of.root != root && of.lineage.revision.is_none();
        head.contains(&publisher, number) && !line.by(publisher).filter(|of| of.is_content()).any(is_other)
    }
}

/// A part of the changes of a provisional version. Each part repeats the fields of the version.
#[derive(Clone, Serialize, Deserialize)]
struct UnsettledRecord {
    name: String,
    sequence: u64,
    root: String,
    base: (String, u64, String),
    /// When the version was published, in seconds of running time.
    #[serde(default)]
    since: u64,
    /// Each path with its old and its new link, as in [`EntryChange`].
    changes: Vec<(TreePath, RecordedLink, RecordedLink)>,
    /// The old and the new link in the attribute tree, by the index of the change.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<usize, [RecordedLink; 2]>,
    /// The old and the new mode in a directory's node, by the index of the change.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    modes: BTreeMap<usize, [Option<u32>; 2]>,
}

impl UnsettledRecord {
    fn version(&self) -> Option<UnsettledVersion> {
        let base = (self.base.0.parse().ok()?, self.base.1, self.base.2.parse().ok()?);
        Some(UnsettledVersion {
            sequence: self.sequence,
            root: self.root.parse().ok()?,
            base,
            attributes: [None; 2],
            is_on_disk: true,
            since: LocalTime(self.since),
        })
    }

    fn is_valid(&self) -> bool {
        // Validate the links too: an unparsable new link would be treated as a deletion.
        let contents = self.changes.iter().flat_map(|(_, old, new)| [old, new]);
        let mut links = contents.chain(self.attributes.values().flatten());
        self.version().is_some() && links.all(|link| link.is_none() || recorded_link(link).is_some())
    }

    fn push(&mut self, EntryChange { content, attributes, modes }: EntryChange) {
        let record = |link: Option<ChildLink>| link.map(|link| (link.cid.to_string(), link.tsize));
        if attributes != [None; 2] {
            self.attributes.insert(self.changes.len(), attributes.map(record));
        }
        if modes != [None; 2] {
            self.modes.insert(self.changes.len(), modes);
        }
        self.changes.push((content.path, record(content.old), record(content.new)));
    }

    fn entry_changes(&self) -> impl Iterator<Item = EntryChange> {
        self.changes.iter().enumerate().map(|(at, (path, old, new))| EntryChange {
            content: PathChange { path: path.clone(), old: recorded_link(old), new: recorded_link(new) },
            attributes: self.attributes.get(&at).map_or([None; 2], |links| links.each_ref().map(recorded_link)),
            modes: self.modes.get(&at).copied().unwrap_or_default(),
        })
    }
}

type RecordedLink = Option<(String, u64)>;

fn recorded_link(link: &RecordedLink) -> Option<ChildLink> {
    link.as_ref().and_then(|(cid, tsize)| Some(ChildLink { cid: cid.parse().ok()?, tsize: *tsize }))
}

/// Returns the unsettled versions that an earlier run left, in order within each name.
pub(crate) fn load(store: &Store) -> Result<Vec<(String, UnsettledVersion)>, StoreError> {
    let version = |(_, record): (_, UnsettledRecord)| record.version().map(|version| (record.name, version));
    let mut versions: Vec<_> = UNSETTLED.readable_of(store, None)?.into_iter().filter_map(version).collect();
    versions.dedup_by_key(|(name, version)| (name.clone(), version.sequence));
    Ok(versions)
}

/// The saved changes of one name.
pub(super) struct UnsettledChanges<'a> {
    pub(super) store: &'a Store,
    pub(super) name: &'a str,
}

impl UnsettledChanges<'_> {
    fn record_key(&self, version: &UnsettledVersion, part: &[u8]) -> Bytes {
        UNSETTLED.key(self.name, &[&version.sequence.to_be_bytes(), part].concat())
    }

    pub(super) async fn save(&self, version: &UnsettledVersion, changes: Vec<EntryChange>) -> Result<(), StoreError> {
        let (publisher, number, root) = version.base;
        let empty = UnsettledRecord {
            name: self.name.to_owned(),
            sequence: version.sequence,
            root: version.root.to_string(),
            base: (publisher.to_string(), number, root.to_string()),
            since: version.since.0,
            changes: Vec::new(),
            attributes: BTreeMap::new(),
            modes: BTreeMap::new(),
        };
        let mut parts = vec![empty.clone()];
        let mut bytes = 0;
        for change in changes {
            if bytes > RECORD_PATH_BYTES {
                parts.push(empty.clone());
                bytes = 0;
            }
            // The four links take about as much space as an 80-byte name after escaping.
            bytes += 80 + change.content.path.iter().map(|name| name.len() + 1).sum::<usize>();
            let last = parts.len() - 1;
            parts[last].push(change);
        }
        let record =
            |(number, part): (u32, _)| (self.record_key(version, &number.to_be_bytes()), Some(UNSETTLED.encode(&part)));
        self.store.change_records((0..).zip(parts).map(record).collect()).await
    }

    /// Returns the saved changes of each provisional version, by its sequence number.
    pub(super) fn changes(&self) -> Result<BTreeMap<u64, Vec<EntryChange>>, StoreError> {
        let mut changes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (_, part) in UNSETTLED.list(self.store, &UNSETTLED.key(self.name, &[]))? {
            changes.entry(part.sequence).or_default().extend(part.entry_changes());
        }
        Ok(changes)
    }

    pub(super) async fn forget(&self, versions: Vec<UnsettledVersion>) -> Result<(), StoreError> {
        let store = self.store;
        let mut removals = Vec::new();
        for version in versions.iter().filter(|version| version.is_on_disk) {
            for record in UNSETTLED.each_readable(store, &self.record_key(version, &[])) {
                removals.push((record?.0, None));
            }
        }
        if removals.is_empty() { Ok(()) } else { store.change_records(removals).await }
    }
}
