//! Stores a folder's exclude patterns in records of their own if they do not fit into the folder's record (`SPEC.md`,
//! "Local records of writers").
//!
//! A list is stored under its hash before any record refers to it, so a crash never pairs a folder with half a list.

use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};

use super::{
    known,
    record::{FolderSetup, SyncRecord},
    short_hex,
};

/// The pieces of each list's JSON text, keyed by the list's id and the number of the piece.
const PIECES: RecordTable<Bytes> =
    RecordTable::new(RecordKind::LongPatterns, Bytes::clone, |_, value| Some(value.clone()));
pub(crate) const FORMATS: StoredFormats = &[&PIECES];

/// Maximum size of a list that stays in its folder's record, and of a piece. A record has at most 64 KiB.
const PIECE_BYTES: usize = 24 << 10;

fn prefix_of(id: &str) -> Vec<u8> {
    [PIECES.prefix(), id.as_bytes()].concat()
}

fn read(store: &Store, id: &str) -> Result<Vec<u8>, StoreError> {
    Ok(PIECES.list_readable(store, &prefix_of(id))?.into_iter().flat_map(|(_, piece)| piece).collect())
}

/// If a folder's patterns are long, moves them into the store and leaves their id.
pub(super) async fn take_out(store: &Store, setup: &mut FolderSetup) -> Result<(), StoreError> {
    let options = &mut setup.options;
    let text = serde_json::json!([options.exclude, options.omitted]).to_string().into_bytes();
    if text.len() <= PIECE_BYTES {
        return Ok(());
    }
    let id = short_hex(&text);
    if read(store, &id)? != text {
        let key = |number: u32| Bytes::from([&prefix_of(&id)[..], &number.to_be_bytes()].concat());
        let pieces =
            text.chunks(PIECE_BYTES).zip(0..).map(|(piece, at)| (key(at), Some(Bytes::copy_from_slice(piece))));
        store.change_records(pieces.collect()).await?;
    }
    options.exclude.clear();
    options.omitted.clear();
    setup.long_patterns = Some(id);
    Ok(())
}

/// Undoes [`take_out`]. If the patterns are damaged, everything is withheld, because it is
/// unknown what they excluded.
pub(super) fn put_back(store: &Store, setup: &mut FolderSetup) -> Result<(), StoreError> {
    let Some(id) = setup.long_patterns.take() else { return Ok(()) };
    let options = &mut setup.options;
    let everything = |_| (vec![String::new(), "*".to_owned()], vec!["*".to_owned()]);
    (options.exclude, options.omitted) = serde_json::from_slice(&read(store, &id)?).unwrap_or_else(everything);
    Ok(())
}

/// Deletes the lists that no folder refers to. Must not run while a folder may be saving its record.
pub(super) async fn remove_unused(store: &Store) -> Result<(), StoreError> {
    let pieces = PIECES.list_readable(store, PIECES.prefix())?;
    if pieces.is_empty() {
        return Ok(());
    }
    let used = [SyncRecord::long_patterns_in_use(store)?, known::long_patterns(store)?].concat();
    let unused = pieces.into_iter().filter(|(key, _)| !used.iter().any(|id| key.starts_with(&prefix_of(id))));
    store.change_records(unused.map(|(key, _)| (key, None)).collect()).await
}
