//! Finds the synced folders whose versions are left behind in the old network, because this machine stores none of
//! them.
//!
//! Those versions would be unreadable in the new network. The files are still in the folder on disk, which uploads them
//! again.

use std::collections::BTreeSet;

use bytes::Bytes;
use p2p_node_cluster::names::catalogue::migrate::{StoredNetwork, belongs_to, stored_entries};
use p2p_node_store::{Store, StoreError};
use p2p_node_util::boxed;

/// Key prefix of the records that list the names left behind by the pending migration. Each key ends in a sequence
/// number.
const LEFT: &[u8] = b"move/left/";

/// A stored name that is synced with a folder on this machine's disk.
#[derive(Clone, Debug)]
pub struct NameOnDisk {
    /// The name under which the folder is stored.
    pub name: String,
    /// Whether the folder on disk may lack some of the stored files, because it is paused or excludes paths.
    pub is_partial: bool,
}

/// Returns the names of the `folders` that have versions in `network`, but none whose root is in the local store.
/// Blocks.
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
            // A version saved offline does not count as stored: it only waits in the outbox, and its files are in the
            // folder too.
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

/// Saves the list of names that the pending migration leaves behind, replacing any earlier list.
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
