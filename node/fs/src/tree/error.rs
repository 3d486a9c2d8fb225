//! Errors from editing a tree.

use p2p_node_cluster::names::catalogue::PublishError;
use p2p_node_content::{ingest::AddError, inspect::ReadError};
use p2p_node_store::StoreError;
use p2p_node_util::blocking::BlockingError;
use p2p_protocol::catalogue::WriterKind;

/// Why an edit was not made. The texts are names, or paths that start with their name.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages document the variants.
pub enum TreeError {
    #[error("{0} cannot be changed: only content with a name has versions")]
    Unnamed(String),
    #[error("{reference} is in an earlier version, which cannot be changed: the newest is {newest}")]
    OldVersion { reference: String, newest: String },
    #[error("{0} is encrypted, and this machine does not have its key")]
    NoKey(String),
    #[error("{0} is encrypted with a key from before the last key rotation, which an excluded machine may know")]
    OldKey(String),
    #[error("{name} is {} on {machine}, and can be changed only {}", role(*kind), if *is_local { "in that way" } else { "there" })]
    OtherWriter { name: String, kind: WriterKind, machine: String, is_local: bool },
    #[error("there is no {0}")]
    NotFound(String),
    #[error("there is no folder {0}")]
    NoFolder(String),
    #[error("{0} is not a folder")]
    NotFolder(String),
    #[error("{0} already exists")]
    Exists(String),
    #[error("{0} already exists, and only a file can replace a file")]
    Irreplaceable(String),
    #[error("{0} cannot be moved into itself")]
    IntoItself(String),
    #[error("cannot make {path}: {why}")]
    BadPath { path: String, why: String },
    #[error("{0} was changed or removed in the meantime")]
    Changed(String),
    #[error("cannot change {0}: some of the new content is on no reachable machine")]
    Unavailable(String),
    #[error("cannot change {0}: too many folders and files are involved")]
    TooLarge(String),
    #[error("too many changes are waiting")]
    Busy,
    #[error(transparent)]
    Add(#[from] AddError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Blocking(#[from] BlockingError),
}

fn role(kind: WriterKind) -> &'static str {
    match kind {
        WriterKind::Sync => "kept in step with a folder",
        WriterKind::Restic => "written by restic",
        WriterKind::Drive => "written as a drive",
    }
}
