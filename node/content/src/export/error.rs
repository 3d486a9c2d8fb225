//! Errors of `get`, `cat` and CAR export.

use p2p_node_util::blocking::BlockingError;

use crate::inspect::ReadError;

/// Failure to export content. The target is not created. `reference` fields hold the user's input.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages document the variants.
pub enum ExportError {
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A chunk is unavailable. Data fetched so far remains in the partial.
    #[error("{why}")]
    Incomplete { why: ReadError, partial: String },
    /// A chunk of one file or folder in a tree is unavailable. The other files of the tree may be complete.
    #[error("{why}")]
    LostEntry { why: ReadError, partial: String },
    #[error("cannot write {0}: it already exists")]
    AlreadyExists(String),
    /// An earlier `get` wrote the target. `change` describes the first path that differs from what it wrote.
    #[error("cannot write {target}: it already exists, and {change}")]
    Changed { target: String, change: String },
    #[error("cannot write {0}: it is a device or a pipe, which is not replaced")]
    SpecialFile(String),
    #[error("cannot replace {0}: it contains the data directory")]
    ContainsDataDir(String),
    #[error("cannot write into {0}: the folder does not exist")]
    NoDirectory(String),
    #[error("cannot write to {0}: the path does not end in a valid UTF-8 name")]
    NoName(String),
    #[error("cannot write into {directory}: {why}")]
    Directory { directory: String, why: String },
    #[error("cannot write {0}: another get is already writing it")]
    Busy(String),
    #[error("cannot write {target}: {partial} exists and was not left by an earlier get")]
    ForeignPartial { target: String, partial: String },
    #[error("cannot write {what}: the disk is full ({why})")]
    Full { what: String, why: String, partial: String },
    #[error("cannot write {what}: {why}")]
    Io { what: String, why: String },
    #[error("cannot write {reference}: not enough space for {size} bytes on a disk with {free_bytes} bytes free")]
    NoSpace { reference: String, size: u64, free_bytes: u64 },
    #[error(
        "cannot write all of {reference}: the disk can hold only {left} more files, which are reserved for other \
         programs"
    )]
    NoInodes { reference: String, left: u64, partial: String },
    #[error("cannot write {reference}: its folders have over {most} entries pending at once, so it may be malicious")]
    TooWide { reference: String, most: usize },
    #[error("cannot write all of {reference}: it has over {most} entries and may be designed to fill the disk")]
    TooManyEntries { reference: String, most: u64, partial: String },
    #[error("cannot write {reference}: it is over {most} folders deep")]
    TooDeep { reference: String, most: usize },
    #[error("cannot print {0}: it is a folder")]
    IsDirectory(String),
    #[error("cannot print {0}: it is a symbolic link")]
    IsLink(String),
    #[error("cannot create an archive of {0}: it is encrypted and cannot be used outside this network")]
    Sealed(String),
    #[error("cannot use the data directory's tmp folder: {0}")]
    Scratch(String),
    #[error(transparent)]
    Blocking(#[from] BlockingError),
}
