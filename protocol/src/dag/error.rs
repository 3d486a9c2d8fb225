//! Errors from reading or building a DAG.

use crate::{Cid, CidError};

/// Error from decoding, walking or building a DAG.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DagError {
    /// The bytes are not DAG-PB.
    #[error("not a DAG-PB node: {0}")]
    DagPb(&'static str),
    /// The DAG-PB node does not hold valid UnixFS.
    #[error("not a UnixFS node: {0}")]
    UnixFs(&'static str),
    /// A link's CID is malformed or unsupported.
    #[error("a link cannot be followed: {0}")]
    Link(#[from] CidError),
    /// The sizes that a node declares overflow or are inconsistent.
    #[error("inconsistent sizes: {0}")]
    Sizes(&'static str),
    /// A leaf's length differs from the length that its parent declares.
    #[error("{cid} has {found} bytes, but its parent declares {expected}")]
    Length {
        /// The leaf.
        cid: Cid,
        /// Declared length in bytes.
        expected: u64,
        /// Actual length in bytes.
        found: u64,
    },
    /// A directory entry has an invalid name.
    #[error("the name {name:?} is invalid: {why}")]
    Name {
        /// The first [`MAX_NAME_BYTES`](super::MAX_NAME_BYTES) bytes of the name, decoded lossily.
        name: String,
        /// Reason the name is invalid.
        why: &'static str,
    },
    /// Two entries have the same name.
    #[error("the name {name:?} appears twice in a folder")]
    DuplicateName {
        /// The duplicated name.
        name: String,
    },
    /// A directory shard is invalid.
    #[error("not a valid directory shard: {0}")]
    Shard(&'static str),
    /// The DAG exceeds the depth limit and may be cyclic.
    #[error("the DAG is over {0} levels deep")]
    TooDeep(usize),
    /// A walk exceeds the limit on pending links.
    #[error("the DAG is too wide: over {0} links are pending")]
    TooWide(usize),
    /// A directory being built exceeds the entry limit.
    #[error("a folder can have at most {0} entries")]
    TooManyEntries(usize),
    /// A symbolic link's target is empty or too long.
    #[error("a symbolic link's target must have 1 to {} bytes, not {length}", super::MAX_TARGET_BYTES)]
    Target {
        /// Length of the target in bytes.
        length: usize,
    },
    /// A file was expected.
    #[error("{0} is not a file")]
    NotAFile(Cid),
    /// A directory was expected.
    #[error("{0} is not a directory")]
    NotADirectory(Cid),
    /// The supplied chunk was not requested.
    #[error("{0} was not requested")]
    Unrequested(Cid),
}
