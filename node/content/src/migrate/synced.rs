//! Finds the synced folders whose versions stay in the old network, because this machine stores none of them.
//!
//! They would be unreadable in the new network. The folder has the files, and brings them itself.

use std::collections::BTreeSet;

use bytes::Bytes;
use p2p_node_cluster::names::catalogue::migrate::{StoredNetwork, belongs_to, stored_entries};
use p2p_node_store::{Store, StoreError};
use p2p_node_util::boxed;

/// Key prefix of the names that the pending move leaves behind, followed by a number.
const LEFT: &[u8] = b"move/left/";

/// The name of a folder on this machine's disk.
#[derive(Clone, Debug)]
pub struct NameOnDisk {
    /// As in the store.
    pub name: String,
    /// Whether the folder may lack files of the name, because it is paused or leaves paths out.
    pub is_partial: bool,
}

/// Returns the names of those `folders` that have versions in `network`, while this store has the roots of none. Blocks.
///
/// # Errors
/// Fails if the store fails.
pub fn unstored_names(store: &Store, network: &str, folders: &[NameOnDisk]) -> Result<Vec<String>, StoreError> {
    let mut absent = BTreeSet::new();
    let mut held = BTreeSet::new();
    for versions in stored_entries(store, StoredNetwork::find(store, network)?) {
        for version in versions?.iter().filter(|version| version.is_content()) {
            let Some(entry) = &version.name else { continue };
            let Some(folder) = folders.iter().find(|folder| belongs_to(entry, &folder.name)) else { continue };
            // What was saved offline waits in the outbox, and is in the folder too.
            let is_in_folder = version.terms().is_provisional && !folder.is_partial;
            for root in version.lineage.attributes.into_iter().chain([version.root]) {
                if store.lookup(&root.hash)?.is_none() {
                    absent.insert(folder.name.clone());
                } else if !is_in_folder {
                    held.insert(folder.name.clone());
                }
            }
        }
    }
    Ok(absent.difference(&held).cloned().collect())
}

/// Replaces the names that the pending move leaves behind.
///
/// # Errors
/// Fails if the store fails.
#[boxed]
pub async fn save_left(store: &Store, names: &[String]) -> Result<(), StoreError> {
    store.remove_records(LEFT).await?;
    for (number, name) in (0_u32..).zip(names) {
        store.put_record([LEFT, &number.to_be_bytes()].concat().into(), Bytes::from(name.clone())).await?;
    }
    Ok(())
}

pub(super) fn load_left(store: &Store) -> Result<Vec<String>, StoreError> {
    store.each_record(LEFT).map(|record| Ok(String::from_utf8_lossy(&record?.1).into_owned())).collect()
}
