//! Persists which manifests cannot be read, and since when.
//!
//! These notes are lost if the reference table is lost, which merely restarts the time spent waiting for each manifest.

use std::collections::BTreeMap;

use p2p_node_store::StoreError;
use p2p_protocol::replication::LocalTime;

use super::{NoteUpdate, ReferenceTable};

/// Prefix of the notes, followed by the two fields of `UnreadableKey`. The value is the time since which the manifest
/// has been unreadable, and a byte that is 1 if this node has stopped waiting for it.
const PREFIX: &[u8] = b"unreadable/";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct UnreadableKey {
    /// The id of the publication, history or pin.
    pub(crate) source: u64,
    /// A hash of the manifest's root.
    pub(crate) manifest: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct UnreadableNote {
    pub(crate) since: LocalTime,
    pub(crate) is_given_up: bool,
}

impl ReferenceTable {
    pub(crate) fn unreadable(&self) -> Result<BTreeMap<UnreadableKey, UnreadableNote>, StoreError> {
        self.notes(PREFIX, |name, value| {
            let [source, manifest] = name.as_chunks().0 else { return None };
            let (since, flag) = value.split_first_chunk()?;
            let key = UnreadableKey { source: u64::from_be_bytes(*source), manifest: u64::from_be_bytes(*manifest) };
            Some((key, UnreadableNote { since: LocalTime(u64::from_be_bytes(*since)), is_given_up: flag == [1] }))
        })
    }

    /// Saves notes, and deletes those that are `None`. Blocks.
    pub(crate) fn set_unreadable(&self, changes: &[(UnreadableKey, Option<UnreadableNote>)]) -> Result<(), StoreError> {
        let encode = |(key, note): &(UnreadableKey, Option<UnreadableNote>)| -> NoteUpdate {
            let name = [PREFIX, &key.source.to_be_bytes(), &key.manifest.to_be_bytes()].concat();
            let value = note.map(|note| [&note.since.0.to_be_bytes()[..], &[note.is_given_up.into()]].concat().into());
            (name.into(), value)
        };
        self.write_notes(&changes.iter().map(encode).collect::<Vec<_>>())
    }
}
