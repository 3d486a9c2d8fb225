//! Errors of `add`.

use p2p_node_util::blocking::BlockingError;

use super::read_failures::ReadFailures;

/// Failure to add content. Nothing is published. `shown` is the path as the user typed it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages document the variants.
pub enum AddError {
    #[error("cannot add {shown}: {why}")]
    Failed { shown: String, why: String },
    #[error("cannot add {shown}: {why}")]
    BadChunker { shown: String, why: String },
    #[error("cannot add {0}: it is this machine's own data directory, which would then contain itself")]
    InsideDataDir(String),
    #[error("cannot add {0}: there is no such file or folder")]
    NoSuchPath(String),
    #[error("cannot add {shown}: it is a symbolic link to {target}, which does not exist")]
    DeadLink { shown: String, target: String },
    #[error("cannot add {shown}: {why}")]
    BadPattern { shown: String, why: String },
    #[error("{0}")]
    Unreadable(ReadFailures),
    #[error("{shown} cannot be read, and its previous version is unavailable: {why}; nothing was added")]
    PreviousVersion { shown: String, why: String },
    #[error("cannot add -: reading it failed: {0}; nothing was added")]
    Stream(String),
    #[error("cannot add {shown}: {why}")]
    Full { shown: String, why: String },
    #[error("cannot use the data directory's tmp folder: {0}")]
    Scratch(String),
    #[error("the stored copies of some unchanged files are missing; nothing was added")]
    Outdated,
    #[error(transparent)]
    Blocking(#[from] BlockingError),
}
