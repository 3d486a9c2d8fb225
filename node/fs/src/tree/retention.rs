//! Decides how many versions an edit keeps. Publications do not say what their add asked for, so each node records it.

use bytes::Bytes;
use p2p_node_cluster::names::catalogue::Catalogue;
use p2p_node_store::StoreError;
use p2p_protocol::{catalogue::Timeline, replication::LocalTime};

use super::EditableTree;

/// Key prefix of the records, followed by the hash of the name. They outlast a move to another network.
const PREFIX: &[u8] = b"keep/";
/// Key prefix of the records that say since when this node's versions of a name exist, to the hour.
const RECENT_PREFIX: &[u8] = b"recent/";
const HOUR: u64 = 3600;
/// Versions that an edit keeps at least, so that it can be undone: the default of an add.
pub(super) const MIN_KEEP: u64 = 10;

/// Records that this node's last add of `name` keeps `keep` versions (0: all).
///
/// # Errors
/// Fails if the store does.
pub async fn remember_keep(catalogue: &Catalogue, name: &str, keep: u64) -> Result<(), StoreError> {
    let (store, key) = (catalogue.ledger().store(), record_key(PREFIX, name));
    let value = (keep == 0 || keep > MIN_KEEP).then(|| Bytes::copy_from_slice(&keep.to_be_bytes()));
    if store.record(&key)? == value { Ok(()) } else { store.change_records(vec![(key, value)]).await }
}

/// Returns the versions to keep (0: all). An edit drops at most the oldest of all machines, and so drops nothing while
/// that one is another machine's, whose wish this node does not know.
pub(super) fn versions_to_keep(catalogue: &Catalogue, tree: &EditableTree) -> Result<u64, StoreError> {
    let asked = asked_to_keep(catalogue, &tree.name)?;
    let shared = catalogue.writable(&tree.name);
    let kept = shared.timeline_of(&tree.head).into_iter().flat_map(Timeline::versions).filter(|old| old.is_content());
    Ok(if asked == 0 { 0 } else { asked.max(kept.count() as u64) })
}

/// Returns the versions to keep (0: all) so that none of `line` goes within a day of this node's running clock. The date
/// is ignored, because a wrong one would drop them at once.
pub(super) async fn versions_of_a_day(
    catalogue: &Catalogue,
    name: &str,
    line: Option<&Timeline>,
    LocalTime(now): LocalTime,
) -> Result<u64, StoreError> {
    let (store, key) = (catalogue.ledger().store(), record_key(RECENT_PREFIX, name));
    let record = store.record(&key)?.unwrap_or_default();
    let numbers: Vec<u64> = record.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect();
    // Each pair is the start of an hour and the highest version before it. The clock goes back if the index is rebuilt.
    let mut hours: Vec<[u64; 2]> =
        numbers.as_chunks().0.iter().map(|&[start, below]| [start.min(now), below]).collect();
    hours.retain(|[start, _]| now - start < 25 * HOUR);
    let kept = || line.into_iter().flat_map(Timeline::versions).filter(|old| old.is_content()).map(|old| old.version);
    if hours.last().is_none_or(|[start, _]| now - start >= HOUR) {
        hours.push([now, kept().max().unwrap_or(0)]);
    }
    let updated: Bytes = hours.as_flattened().iter().flat_map(|number| number.to_be_bytes()).collect();
    if updated != record {
        store.put_record(key, updated).await?;
    }
    // The version that was current a day ago stays too, and so does the new one.
    let young = kept().filter(|version| *version >= hours[0][1]).count() as u64 + 1;
    Ok(Some(asked_to_keep(catalogue, name)?).filter(|asked| *asked != 0).map_or(0, |asked| asked.max(young)))
}

fn asked_to_keep(catalogue: &Catalogue, name: &str) -> Result<u64, StoreError> {
    let record = catalogue.ledger().store().record(&record_key(PREFIX, name))?;
    Ok(record.and_then(|value| value.first_chunk().copied()).map_or(MIN_KEEP, u64::from_be_bytes))
}

fn record_key(prefix: &[u8], name: &str) -> Bytes {
    [prefix, &blake3::hash(name.as_bytes()).as_bytes()[..16]].concat().into()
}
