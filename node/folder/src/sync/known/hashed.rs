//! Reads the exclude patterns of folders that were stopped under releases 0.3 to 0.5. These records are keyed by
//! hashes, so they cannot be converted: the folder that one belongs to is known only once it is synced again.

use bytes::Bytes;
use p2p_node_content::scanner::{HoldCause, PatternMemory};
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError};

use super::KnownFolder;
use crate::sync::{SyncDeps, record::FolderSetup, short_hex};

/// Exclude patterns, by the hash of a path, of a name or of an identity.
pub(super) const STOPPED: RecordTable<Vec<String>> = RecordTable::json(RecordKind::StoppedFolder);
/// The stop time assigned to these records. It is earlier than that of any current record, so current records take
/// precedence.
pub(super) const STOPPED_AT: Option<u64> = Some(0);
/// Names the record that lists the patterns left by release 0.3. Without it, all records count as that release's.
const UNPLACED: &[u8] = b"0/unplaced";

pub(super) fn key(text: &[u8]) -> Bytes {
    [STOPPED.prefix(), &blake3::hash(text).as_bytes()[..16]].concat().into()
}

/// Returns the records stored under the path, the name and the identity of `folder`, one for each.
pub(super) fn find(store: &Store, folder: &KnownFolder) -> Result<Vec<KnownFolder>, StoreError> {
    let under = |text: &[u8], mut setup: FolderSetup| {
        setup.options.exclude = STOPPED.get(store, &key(text))?.unwrap_or_default();
        Ok::<_, StoreError>(KnownFolder { setup, held: short_hex(text), saved_at: 0, stopped_at: STOPPED_AT })
    };
    let mut found = vec![
        under(&folder.path, FolderSetup { path: folder.path.clone(), ..FolderSetup::default() })?,
        under(folder.name.as_bytes(), FolderSetup { name: folder.name.clone(), ..FolderSetup::default() })?,
    ];
    if let Some(identity) = folder.identity {
        let setup = FolderSetup { identity: Some(identity), ..FolderSetup::default() };
        let mut by_identity = under(format!("{identity}/").as_bytes(), setup)?;
        by_identity.options.encrypt = STOPPED.get(store, &key(format!("{identity}/encrypted").as_bytes()))?.is_some();
        found.push(by_identity);
    }
    Ok(found)
}

/// Returns one text of patterns for each folder that was stopped under release 0.3.
fn unplaced_texts(store: &Store) -> Result<Vec<String>, StoreError> {
    match STOPPED.get_readable(store, &key(UNPLACED))? {
        Some(texts) => Ok(texts),
        None => STOPPED.each_readable(store, STOPPED.prefix()).map(|found| Ok(found?.1.join("\n"))).collect(),
    }
}

/// Returns the patterns of every folder that was stopped under release 0.3 as held patterns, if this machine has
/// written `name` before.
///
/// That release keyed patterns only by the hash of the path, so any of them may belong to a folder that has since
/// moved.
pub(super) fn unplaced_patterns(deps: &SyncDeps, name: &str) -> Result<PatternMemory, StoreError> {
    let mut memory = PatternMemory::default();
    if deps.fs.names().named(name).timeline_by(&deps.fs.names().local()).is_none() {
        return Ok(memory);
    }
    for text in unplaced_texts(&deps.store)? {
        memory.hold(None, &[], text, HoldCause::Moved);
    }
    Ok(memory)
}
