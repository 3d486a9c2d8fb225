//! Defines the JSON output for copy counts, conflicting versions and the trash.

use serde::{Deserialize, Serialize};

use super::{EntryKind, LabelledPeer};

/// Output of `copies --json`: one line per stored file or folder.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CopiesLine {
    /// Name of the stored file or folder.
    pub name: String,
    /// Number of machines that should store a copy.
    pub copies: u8,
    /// Only in the HTTP API: the previous, higher number, which machines keep applying until their trash period has
    /// passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lowered_from: Option<u8>,
    /// Only in the HTTP API: error message, present if too few machines have confirmed the new number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short: Option<String>,
}

/// A conflicting version, which was saved independently of the version that a name resolves to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OtherVersion {
    /// Peer id of the publishing machine.
    pub publisher: String,
    /// Label of the publishing machine; `null` if none is known.
    pub label: Option<String>,
    /// Version number.
    pub version: u64,
    /// CID of the content.
    pub cid: String,
    /// Reference to this version, for use with commands such as `get`.
    pub reference: String,
}

/// What was removed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemovalScope {
    /// A stored file or folder with all its versions.
    #[default]
    Name,
    /// A single version, removed by `forget`, `rm --now` or a lower `--keep`.
    Version,
    /// A file or folder inside a stored folder.
    Path,
}

/// Output of `ls --removed --json`: one line per item that `restore` can bring back, most recently removed first.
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
    /// Peer id of the machine that last recorded the removal. For a path, the machine that published the stored
    /// folder's current version.
    pub publisher: String,
    /// Label of that machine. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publisher_label: Option<String>,
    /// For a whole stored file or folder, the number of the version that records its removal. Otherwise, the number of
    /// the version that would be restored.
    pub version: u64,
    /// Time of the removal.
    pub updated: String,
    /// For a removed version: when it was saved, by the clock of the machine that saved it. Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved: Option<String>,
    /// When the item can no longer be restored: the end of the trash period, or of `--gc-grace` for a version. Based on
    /// this machine's settings.
    pub until: String,
    /// Number of versions that `restore` would bring back.
    pub versions: u64,
    /// Machines that have not deleted their versions of the item yet.
    pub waits_for: Vec<LabelledPeer>,
    /// Reference to pass to `restore`.
    pub reference: String,
    /// Where the same content went when it was renamed, or moved to another stored folder. Omitted if it was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<String>,
}
