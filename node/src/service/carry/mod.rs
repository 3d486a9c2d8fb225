//! Carries publications over: from a data directory of [format 1](format_1), or into another [network].
//!
//! A signature holds for one format and one network, so both sign anew. A node can only sign as itself: what it takes over
//! from another publisher becomes its own.

pub mod format_1;
pub mod network;
pub mod survey;

use p2p_protocol::{
    PeerId,
    catalogue::{MAX_NAME_BYTES, Publication, label_from},
};

use super::{blocking::Unfinished, catalogue::PublishError, inspect::ReadError};
use crate::store::StoreError;

/// Characters at the end of a peer id that stand for a machine without a label.
const SHORT_ID: usize = 6;

/// Why a publication was not carried over.
#[derive(Debug, thiserror::Error)]
pub enum CarryError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The catalogue refused it.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// Its DAG cannot be read.
    #[error(transparent)]
    Read(#[from] Box<ReadError>),
    /// Its chunks cannot be sorted on disk.
    #[error("cannot sort its chunks: {0}")]
    Sort(#[from] std::io::Error),
    /// Its manifest cannot be made.
    #[error(transparent)]
    Manifest(#[from] p2p_protocol::manifest::WriteError),
    /// The node stops.
    #[error(transparent)]
    Stopped(#[from] Unfinished),
}

/// Returns `NAME-from-MACHINE`, with the name cut so that all fits.
fn name_from(name: &str, machine: &str) -> String {
    let suffix = label_from(&format!("-from-{machine}"), "-from-another-machine");
    format!("{}{suffix}", &name[..name.floor_char_boundary(MAX_NAME_BYTES - suffix.len())])
}

fn short_id(peer: &PeerId) -> String {
    let id = peer.to_string();
    id[id.len().saturating_sub(SHORT_ID)..].to_owned()
}

/// Returns what a user types for this version.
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
    fn a_name_with_its_machine_can_be_published() {
        assert_eq!(name_from("notes", "a/b"), "notes-from-a_b");
        let long = name_from(&"ü".repeat(127), "disk");
        assert!(check_name(&long).is_ok() && long.ends_with("ü-from-disk"), "{long}");
    }
}
