//! Errors from resolving and reading references.

use std::{io, path::Path};

use p2p_node_cluster::copies::fetch::FetchError;
use p2p_node_util::{
    blocking::BlockingError,
    io_reason::reason,
    wording::{and_more, first_few},
};
use p2p_protocol::{Cid, dag::DagError};

/// An error from reading a reference. `reference` fields hold the text as the user wrote it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages document the variants.
pub enum ReadError {
    #[error("{0:?} is not a valid reference: it has no name or CID")]
    EmptyReference(String),
    #[error("the {what} is too long: it has {bytes} bytes, but the limit is {most}")]
    TooLong { what: &'static str, bytes: usize, most: usize },
    #[error("{text} cannot be read: {why}")]
    BadCid { text: String, why: String },
    #[error("{0} is not a valid CID, and nothing has that name")]
    NotCidOrName(String),
    #[error("{0} is a machine id: it must be followed by a name")]
    OnlyPeer(String),
    #[error("{reference} is not a valid reference: a path cannot contain {part:?}")]
    DotComponent { reference: String, part: String },
    #[error("{} machines use the name {name}: {}", choices.len(), choices.join(", "))]
    Ambiguous { name: String, choices: Vec<String> },
    #[error("nothing is stored under the name {0}")]
    UnknownName(String),
    #[error("{0} was removed, and is in the trash")]
    InTrash(String),
    #[error("{name} was added again after its removal")]
    AddedAgain { name: String, version: u64 },
    #[error(
        "{reference} is both a path in a folder and a name on a machine: use {path} for the path, or {name} for the \
         name"
    )]
    PathOrName { reference: String, path: String, name: String },
    #[error("nothing is stored under the name {name}: it is only the label of {}", format_roots(roots, *more))]
    OnlyLabel { name: String, roots: Vec<Cid>, more: usize },
    #[error("nothing is stored with the CID {0}")]
    UnknownRoot(Cid),
    #[error("version {version} of {name} records its removal, and has no content")]
    Removal { name: String, version: u64 },
    #[error("{name} has no version {version}: {} kept", kept_versions(kept))]
    NoVersion { name: String, version: u64, kept: Vec<u64> },
    #[error("{name} has no version from {date} or before: the oldest is from {first}")]
    BeforeFirstVersion { name: String, date: String, first: String },
    #[error("{0} is a CID, whose content never changes: only a name has a newest version")]
    FreshRoot(String),
    #[error("cannot determine the newest version of {name}: {}", describe_missing_quorum(*answered, *needed, silent))]
    NotFresh { name: String, answered: usize, needed: usize, silent: Vec<String> },
    #[error("{0} is a path inside a stored folder, and only the whole folder has versions")]
    PathNotAllowed(String),
    #[error("{0} refers to one version, but only all versions together can be removed")]
    RemoveOneVersion(String),
    #[error("{reference} refers to one version, but a history covers all versions")]
    HistoryOfOneVersion { reference: String, name: String },
    #[error("{reference} was added on {}, and can be changed only there", publishers.join(", "))]
    OtherPublisher { reference: String, publishers: Vec<String> },
    #[error("{reference} is not a current version: it exists only as {}", earlier.join(", "))]
    OnlyEarlier { reference: String, earlier: Vec<String> },
    #[error("there is no {name} in {above}")]
    NoEntry { name: String, above: String },
    #[error("there is no {name} in {above}: that is a file")]
    InFile { name: String, above: String },
    #[error("there is no {name} in {above}: that is a symbolic link, and paths do not go through links")]
    ThroughLink { name: String, above: String },
    #[error("cannot read {reference}: no reachable machine has its chunk {cid} ({asked} asked)")]
    Missing { reference: String, cid: Cid, asked: usize },
    #[error("cannot read {reference}: this machine's store failed: {why}")]
    Store { reference: String, why: String },
    #[error("cannot read {reference}: {why}")]
    NoSpace { reference: String, why: String },
    #[error("{0} is encrypted")]
    Sealed(String),
    #[error("cannot read {0}: this key does not decrypt it")]
    WrongKey(String),
    #[error("cannot read {0}: the node is stopping")]
    Stopped(String),
    #[error("cannot read {reference}: its structure is invalid or unsupported: {why}")]
    InvalidDag { reference: String, why: DagError },
    #[error("cannot read {reference}: it is over {most} levels deep")]
    TooDeep { reference: String, most: usize },
    #[error("cannot read {reference} as a whole: one level has over {most} folders or large files")]
    TooWide { reference: String, most: usize },
    #[error("{reference} has over {most} entries, too many to list")]
    TooManyEntries { reference: String, most: usize },
    #[error("{reference} has over {most} chunks, too many to list each")]
    TooManyChunks { reference: String, most: usize },
    #[error("cannot count chunks in {directory}: {why}")]
    Scratch { directory: String, why: String },
    #[error(transparent)]
    Unfinished(#[from] BlockingError),
}

impl ReadError {
    /// Returns whether the error may be caused by an outdated catalogue, so that a catalogue sync could resolve it.
    pub fn may_be_outdated(&self) -> bool {
        matches!(self, Self::UnknownName(_) | Self::UnknownRoot(_) | Self::InTrash(_) | Self::NoVersion { .. })
    }

    /// Describes the failure of a temporary file in `directory`.
    pub fn scratch(directory: &Path, why: &io::Error) -> Self {
        Self::Scratch { directory: directory.display().to_string(), why: reason(why) }
    }
}

/// Maximum number of unresponsive peers named in a message.
const MAX_NAMED_PEERS: usize = 16;

/// Describes how many of the required peers answered, and which peers did not.
fn describe_missing_quorum(answered: usize, needed: usize, silent: &[String]) -> String {
    let peers = if needed == 1 {
        "1 required machine answered".to_owned()
    } else {
        format!("{needed} required machines answered")
    };
    if silent.is_empty() {
        format!("{answered} of {peers}")
    } else {
        format!("{answered} of {peers}; no usable answer from {}", first_few(silent, MAX_NAMED_PEERS))
    }
}

/// Formats a list of roots, followed by the number omitted.
fn format_roots(roots: &[Cid], more: usize) -> String {
    and_more(&roots.iter().map(Cid::to_string).collect::<Vec<_>>().join(", "), more)
}

/// Formats the kept versions as the start of a sentence, such as "2 to 5 are".
fn kept_versions(kept: &[u64]) -> String {
    match kept {
        [] => "none is".to_owned(),
        [one] => format!("{one} is"),
        [first, .., last] if last - first == kept.len() as u64 - 1 => format!("{first} to {last} are"),
        [first, .., last] => format!("{} between {first} and {last} are", kept.len()),
    }
}

/// Converts a failure to fetch a chunk of `reference`.
pub fn fetch_error(reference: &str, why: &FetchError) -> ReadError {
    let reference = reference.to_owned();
    match why {
        FetchError::NotFound { cid, asked } => ReadError::Missing { reference, cid: *cid, asked: *asked },
        FetchError::Store(why) => ReadError::Store { reference, why: why.clone() },
        FetchError::NoSpace(why) => ReadError::NoSpace { reference, why: why.clone() },
        FetchError::WrongKey(_) => ReadError::WrongKey(reference),
        FetchError::Stopped => ReadError::Stopped(reference),
    }
}

/// Converts a failure to decode the DAG of `reference`.
pub fn dag_error(reference: &str, why: DagError) -> ReadError {
    ReadError::InvalidDag { reference: reference.to_owned(), why }
}
