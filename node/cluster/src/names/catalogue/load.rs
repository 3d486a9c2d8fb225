//! Fills the catalogue's map from the log at startup.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use p2p_node_store::{Store, StoreError};
use p2p_protocol::{
    PeerId,
    catalogue::{CatalogueMap, DirectoryCopy, EntrySubject, MergeReport, VersionKey},
};

use super::{
    copy_settings::name_of_setting,
    ledger::PAGE_RECORDS,
    lookup::{PublicationLookup, UnwrittenPublications},
    records::{self, NetworkTag},
};

/// State that is derived from the log while its publications are loaded.
pub(super) struct LoadedLog {
    /// The last assigned position.
    pub(super) position: u64,
    /// The last position of a publication of this node.
    pub(super) last_own: u64,
    /// The names and unnamed roots that have a trash marker.
    pub(super) marked: HashSet<EntrySubject>,
    /// The names that have a replica-count setting.
    pub(super) with_copies: BTreeSet<String>,
    /// The versions that another copy of the data directory wrote.
    pub(super) of_other_copies: HashSet<VersionKey>,
}

/// Merges the records of `network` into `map`, and deletes the obsolete ones.
pub(super) async fn load_map(
    store: &Store,
    network: NetworkTag,
    (local, map): (&PeerId, &mut CatalogueMap),
) -> Result<LoadedLog, StoreError> {
    let mut last_own = 0;
    let mut marked = HashSet::new();
    let mut with_copies = BTreeSet::new();
    let mut of_other_copies = HashSet::new();
    let mut position = records::LAST_POSITION.get_readable(store, records::POSITION)?.unwrap_or(0);
    let pending = UnwrittenPublications::default();
    let lookup = PublicationLookup { pending: &pending, store, network };
    let mut deleted = Vec::new();
    let mut after: Option<Bytes> = None;
    loop {
        let page = records::PUBLICATIONS.page(store, records::PREFIX, after.as_deref(), PAGE_RECORDS)?;
        let Some((last, _)) = page.last() else { break };
        after = Some(last.clone());
        tokio::task::yield_now().await;
        for (key, (value, signed)) in page {
            position = position.max(value.position);
            // A record of another network stays in the log for that network.
            if value.network != network {
                continue;
            }
            if !records::is_key_of(&key, signed.publication()) {
                deleted.push(key);
                continue;
            }
            if signed.publication().publisher == *local {
                last_own = last_own.max(value.position);
                if value.written_by == DirectoryCopy::Other {
                    of_other_copies.insert(signed.publication().version_key());
                }
            }
            marked.extend(signed.publication().lineage.trash.then(|| signed.publication().subject()));
            with_copies.extend(name_of_setting(signed.publication()));
            let MergeReport { outcome, dropped } = map.merge(&signed, &lookup);
            deleted.extend(dropped.iter().map(|other| records::key(&other.key)));
            if !outcome.is_accepted() {
                deleted.push(key);
            }
        }
    }
    if !deleted.is_empty() {
        let position = records::LAST_POSITION.encode(&position);
        store.tidy_records(vec![(Bytes::from_static(records::POSITION), Some(position))]).await?;
        deleted.sort_unstable();
        deleted.dedup();
        store.tidy_records(deleted.into_iter().map(|key| (key, None)).collect()).await?;
    }
    Ok(LoadedLog { position, last_own, marked, with_copies, of_other_copies })
}
