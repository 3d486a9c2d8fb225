//! Migrates publications from a [format 1](format_1) data directory, or into another [network].
//!
//! A signature is valid for one format and one network, so both migrations sign again. A node can only sign as itself,
//! so it becomes the publisher of every entry that it adopts.

pub mod format_1;
pub mod network;
pub mod survey;
pub mod synced;

use p2p_node_cluster::names::catalogue::PublishError;
use p2p_node_store::StoreError;
use p2p_node_util::blocking::BlockingError;
use p2p_protocol::{
    PeerId,
    catalogue::{MAX_NAME_BYTES, Publication, label_from},
};

use super::inspect::ReadError;

/// Number of trailing peer id characters used to identify a machine that has no label.
const SHORT_ID_LEN: usize = 6;

/// An error from migrating a publication.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The catalogue rejected the publication.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// The DAG cannot be read.
    #[error(transparent)]
    Read(#[from] Box<ReadError>),
    /// The chunk list cannot be sorted on disk.
    #[error("cannot sort its chunks: {0}")]
    Sort(#[from] std::io::Error),
    /// The manifest cannot be built.
    #[error(transparent)]
    Manifest(#[from] p2p_protocol::manifest::ManifestWriteError),
    /// The node is stopping.
    #[error(transparent)]
    Stopped(#[from] BlockingError),
}

/// Returns `NAME-from-MACHINE`, truncating the name to fit the length limit.
fn name_with_origin(name: &str, machine: &str) -> String {
    let suffix = label_from(&format!("-from-{machine}"), "-from-another-machine");
    format!("{}{suffix}", &name[..name.floor_char_boundary(MAX_NAME_BYTES - suffix.len())])
}

fn short_id(peer: &PeerId) -> String {
    let id = peer.to_string();
    id[id.len().saturating_sub(SHORT_ID_LEN)..].to_owned()
}

/// Returns the reference that a user types for this version.
fn reference(publication: &Publication) -> String {
    match &publication.name {
        Some(name) => format!("{name}@{}", publication.version),
        None => publication.root.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use p2p_protocol::catalogue::check_name;

    use super::*;

    #[test]
    fn name_with_origin_is_a_valid_name() {
        assert_eq!(name_with_origin("notes", "a/b"), "notes-from-a_b");
        let long = name_with_origin(&"ü".repeat(127), "disk");
        assert!(check_name(&long).is_ok() && long.ends_with("ü-from-disk"), "{long}");
    }
}
