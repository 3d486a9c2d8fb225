//! The JSON about shared names and the trash.

use serde::{Deserialize, Serialize};

use super::{EntryKind, LabelledPeer};

/// Output of `copies --json`: one line per name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CopiesLine {
    /// The name.
    pub name: String,
    /// Number of machines that should store it.
    pub copies: u8,
    /// Only in the HTTP API: a higher number that machines keep to for their trash period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lowered_from: Option<u8>,
    /// Only in the HTTP API: why too few machines know the new number yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short: Option<String>,
}

/// A version that was changed apart from the one that a name gives.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OtherVersion {
    /// Peer id of the publishing machine.
    pub publisher: String,
    /// Label of the publishing machine; `null` if none is known.
    pub label: Option<String>,
    /// Version number.
    pub version: u64,
    /// CID of the content.
    pub cid: String,
    /// A reference that reads this version.
    pub reference: String,
}

/// What was removed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemovalScope {
    /// A stored file or folder with all its versions.
    #[default]
    Name,
    /// One version, by `forget`, `rm --now` or a lower `--keep`.
    Version,
    /// A file or folder inside a name.
    Path,
}

/// Output of `ls --removed --json`: one line per thing that `restore` can bring back, the latest removal first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemovedLine {
    /// What was removed.
    #[serde(default)]
    pub scope: RemovalScope,
    /// The entry's name, or its label if it is unnamed; `NAME@VERSION` for a version, and `NAME/path` for a path.
    pub name: String,
    /// CID of the content.
    pub cid: String,
    /// Type of the content.
    pub kind: EntryKind,
    /// Content size in bytes.
    pub size: u64,
    /// Peer id of the machine that recorded the removal last. For a path, that of the name's current version.
    pub publisher: String,
    /// Label of that machine. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publisher_label: Option<String>,
    /// Number of the version that records the removal of a name, or else of the one that comes back.
    pub version: u64,
    /// Time of the removal.
    pub updated: String,
    /// When a dropped version was saved, by the clock of its machine. Omitted for a name or a path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved: Option<String>,
    /// End of the trash period, or for a version of `--gc-grace`, as set on this machine.
    pub until: String,
    /// Number of versions that a restoration brings back.
    pub versions: u64,
    /// The machines that have yet to free their versions.
    pub waits_for: Vec<LabelledPeer>,
    /// The argument for `restore`.
    pub reference: String,
}
