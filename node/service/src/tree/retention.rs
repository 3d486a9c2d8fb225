//! Decides how many versions an edit keeps. Publications do not say what their add asked for, so each node records it.

use bytes::Bytes;
use p2p_node_store::StoreError;
use p2p_protocol::catalogue::Timeline;

use super::EditableTree;
use crate::catalogue::Catalogue;

/// Key prefix of the records, followed by the hash of the name. They outlast a move to another network.
const PREFIX: &[u8] = b"keep/";
/// Versions that an edit keeps at least, so that it can be undone: the default of an add.
pub(super) const MIN_KEEP: u64 = 10;

/// Records that this node's last add of `name` keeps `keep` versions (0: all).
///
/// # Errors
/// Fails if the store does.
pub async fn remember_keep(catalogue: &Catalogue, name: &str, keep: u64) -> Result<(), StoreError> {
    let (store, key) = (catalogue.ledger().store(), record_key(name));
    let value = (keep == 0 || keep > MIN_KEEP).then(|| Bytes::copy_from_slice(&keep.to_be_bytes()));
    if store.record(&key)? == value { Ok(()) } else { store.change_records(vec![(key, value)]).await }
}

/// Returns the versions to keep (0: all). An edit drops at most the oldest of all machines, and so drops nothing while
/// that one is another machine's, whose wish this node does not know.
pub(super) fn versions_to_keep(catalogue: &Catalogue, tree: &EditableTree) -> Result<u64, StoreError> {
    let record = catalogue.ledger().store().record(&record_key(&tree.name))?;
    let asked = record.and_then(|value| value.first_chunk().copied()).map_or(MIN_KEEP, u64::from_be_bytes);
    let shared = catalogue.writable(&tree.name);
    let kept = shared.timeline_of(&tree.head).into_iter().flat_map(Timeline::versions).filter(|old| old.is_content());
    Ok(if asked == 0 { 0 } else { asked.max(kept.count() as u64) })
}

fn record_key(name: &str) -> Bytes {
    [PREFIX, &blake3::hash(name.as_bytes()).as_bytes()[..16]].concat().into()
}
