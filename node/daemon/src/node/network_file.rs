//! Checks that the network file matches the content of the store, so that a node never starts in the wrong network.
//!
//! A node reads only the publications of its own network. In any other network it would treat all its chunks as
//! garbage, and serve them to that network's members until they were deleted.

use std::path::Path;

use p2p_node_cluster::names::catalogue::migrate::{StoredNetwork, stored_entries};
use p2p_node_store::Store;

use super::{Result, new_identity};
use crate::identity::{IdentityError, network, network::SavedNetwork};

/// The state of a data directory's network file.
pub(super) enum NetworkFileState {
    Valid(SavedNetwork),
    /// The directory is new, or has format 1.
    NeverWritten,
    /// The file is missing, damaged or for another network. The string completes a sentence about the file, such as "is
    /// missing".
    Lost(String),
}

pub(super) fn examine(directory: &Path, store: &Store) -> Result<NetworkFileState> {
    Ok(match network::load(directory) {
        Ok(Some(saved)) if fits(store, &saved)? => NetworkFileState::Valid(saved),
        Ok(Some(_)) => {
            NetworkFileState::Lost("names a different network from the one that the stored files belong to".to_owned())
        }
        Ok(None) if has_been_in_a_network(store)? => NetworkFileState::Lost("is missing".to_owned()),
        Ok(None) => NetworkFileState::NeverWritten,
        Err(IdentityError::Network { why, .. }) => NetworkFileState::Lost(format!("is damaged ({why})")),
        Err(error) => return Err(error.into()),
    })
}

fn has_been_in_a_network(store: &Store) -> Result<bool> {
    Ok(new_identity::has_started(store)? || !store.records(p2p_node_store::PUBLICATION_PREFIX, None, 1)?.is_empty())
}

/// Returns whether the store's publications, if it has any, are those of `network`.
pub(super) fn fits(store: &Store, network: &SavedNetwork) -> Result<bool> {
    let membership = network.admission.membership();
    Ok(StoredNetwork::find(store, membership.id())?.is(membership.id()))
}

/// If the stored content belongs to a network other than `assumed`, returns one of its encrypted names, whose key
/// `assumed` cannot unwrap.
pub(super) fn find_sealed_name(store: &Store, assumed: &str) -> Result<Option<String>> {
    let stored = StoredNetwork::find(store, assumed)?;
    if stored.is(assumed) {
        return Ok(None);
    }
    for versions in stored_entries(store, stored) {
        if let Some(sealed) = versions?.into_iter().find(|version| version.wrapped_key.is_some() && !version.removed) {
            return Ok(Some(sealed.name.unwrap_or(sealed.label)));
        }
    }
    Ok(None)
}
