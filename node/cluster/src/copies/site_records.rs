//! Stores what a machine must remember about its site: its label, whether it has stored copies there, and the last
//! versions that it had completely while it is behind.

use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::boxed;
use p2p_protocol::{catalogue::Publication, site::Site};

const SITE: RecordTable<Site> = RecordTable::json(RecordKind::Site);
const HAS_STORED: RecordTable<bool> = RecordTable::json(RecordKind::StoredAtSite);
const SUPERSEDED: RecordTable<Publication> = RecordTable::new(
    RecordKind::Superseded,
    |version| version.to_unsigned_bytes().expect("what was signed can be encoded").into(),
    |_, value| Publication::from_unsigned_bytes(value).ok(),
);
pub(crate) const FORMATS: StoredFormats = &[&SITE, &HAS_STORED, &SUPERSEDED];

/// Returns the machine's site, if it was ever given one. An explicit `setting` is saved.
///
/// # Errors
/// Fails if the store fails.
#[boxed]
pub async fn resolve_site(store: &Store, setting: Option<Site>) -> Result<Option<Site>, StoreError> {
    let remembered = SITE.get_readable(store, SITE.prefix())?;
    if let Some(site) = setting.as_ref().filter(|site| Some(*site) != remembered.as_ref()) {
        SITE.put(store, SITE.prefix(), site).await?;
    }
    Ok(setting.or(remembered))
}

/// Returns whether this machine has ever stored replicas in a network with sites.
pub(super) fn has_stored_at_site(store: &Store) -> Result<bool, StoreError> {
    Ok(HAS_STORED.get_readable(store, HAS_STORED.prefix())?.is_some())
}

/// Records that this machine stores replicas in a network with sites, so that it still guards the spread of those
/// replicas if it becomes a light machine.
#[boxed]
pub(crate) async fn note_stored_at_site(store: &Store) -> Result<(), StoreError> {
    if !has_stored_at_site(store)? {
        HAS_STORED.put(store, HAS_STORED.prefix(), &true).await?;
    }
    Ok(())
}

/// Returns the versions that have left the catalogue since this machine last held all its chunks. Garbage collection
/// keeps their chunks until it does so again. Blocks.
///
/// # Errors
/// Fails if the store fails. The same applies to the functions below.
pub fn superseded(store: &Store) -> Result<Vec<Publication>, StoreError> {
    Ok(SUPERSEDED.list_readable(store, SUPERSEDED.prefix())?.into_iter().map(|(_, version)| version).collect())
}

/// Adds a version to those that [`superseded`] returns.
#[boxed]
pub async fn keep_superseded(store: &Store, version: &Publication) -> Result<(), StoreError> {
    let key = [SUPERSEDED.prefix(), &version.key().0, &version.version.to_be_bytes()].concat();
    SUPERSEDED.put(store, &key, version).await.map(drop)
}

/// Forgets all superseded versions.
#[boxed]
pub async fn forget_superseded(store: &Store) -> Result<(), StoreError> {
    store.remove_records(SUPERSEDED.prefix()).await.map(drop)
}
