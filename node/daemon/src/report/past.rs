//! Defines the JSON output about the history of stored files: differences, deleted paths and space usage.

use serde::{Deserialize, Serialize};

use super::{EntryKind, LabelledPeer};

/// What happened to a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PathEvent {
    /// The path was added.
    Added,
    /// The content, mode or modification time changed.
    Changed,
    /// The path was deleted.
    Removed,
    /// The file or folder was moved or renamed.
    Moved,
}

/// Numbers of files that a version changed. A folder that was only moved counts as one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VersionChanges {
    /// Number of files added.
    pub added: u64,
    /// Number of files whose content, mode or modification time changed.
    pub changed: u64,
    /// Number of files deleted.
    pub removed: u64,
    /// Number of files and folders moved or renamed.
    pub moved: u64,
}

/// Output of `diff --json`: one line per file, link or empty folder, and one per folder that was only moved.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiffLine {
    /// What happened to the path.
    pub change: PathEvent,
    /// Path relative to the compared folders, or the file name if single files are compared.
    pub path: String,
    /// Previous path if it was moved; otherwise `null`.
    pub from: Option<String>,
}

/// Output of `ls --removed NAME --json`: one line per deleted file or folder, most recently deleted first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemovedPathLine {
    /// Path inside the stored folder.
    pub path: String,
    /// The last component of the path.
    pub name: String,
    /// CID of the content.
    pub cid: String,
    /// Type of the content.
    pub kind: EntryKind,
    /// Content size in bytes. For a folder, this includes its directory listings.
    pub size: u64,
    /// Number of the last version that contains the path.
    pub version: u64,
    /// Time of the next version that is still kept, which no longer contains the path.
    pub updated: String,
    /// End of the trash period, based on this machine's settings. After that, the path is kept only as long as
    /// `version` is.
    #[serde(default)]
    pub until: String,
    /// Reference to pass to `get` or `restore`.
    pub reference: String,
    /// Where the same content went when it was renamed, or moved to another stored folder. Omitted if it was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<String>,
}

/// Output of `du --json`: one line per stored file or folder. Sizes are for one copy, and data that occurs several
/// times within an entry is counted once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UsageLine {
    /// The entry's name, or its label if it is unnamed.
    pub name: String,
    /// Bytes used by the current version.
    pub current: u64,
    /// Additional bytes used by earlier versions and snapshots.
    pub versions: u64,
    /// Additional bytes used by items in the trash.
    pub trash: u64,
    /// Number of copies requested.
    pub replicas: u8,
    /// True if the sizes are too low, because some of the entry's lists of chunks are only on an offline machine.
    /// Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
}

/// Output of `du --disk --json`. While nothing is being written, `copies`, `pins`, `unpublished` and `to_free` add up
/// to `disk_bytes`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskUsageReport {
    /// Disk space used by the chunks on this machine after compression, as in `status`.
    pub disk_bytes: u64,
    /// Bytes used by stored files and folders, their versions and the trash, not counting pinned content.
    pub copies: u64,
    /// Bytes used by this machine's pins.
    pub pins: u64,
    /// Bytes used by writes that are in progress, are waiting for a connection or have failed.
    pub unpublished: u64,
    /// Bytes that no version needs any more. They are freed after `--gc-grace`.
    pub to_free: u64,
    /// Bytes that compression saves on this machine.
    pub saved_by_compression: u64,
    /// Uncompressed bytes that deduplication between files and versions saves, for one copy of everything. Omitted on a
    /// light machine, and if more than 13 machines store copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved_by_sharing: Option<u64>,
}

/// Output of `forget --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForgetReport {
    /// Name of the stored file or folder.
    pub name: String,
    /// The cut-off date, as it was interpreted.
    #[serde(default)]
    pub before: String,
    /// True if this was a dry run, so nothing was changed. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Number of versions and snapshots deleted.
    pub versions: u64,
    /// Bytes that only the deleted versions use, for one copy.
    pub bytes: u64,
    /// When this space will be freed, if all machines are running and use the same trash and grace periods as this one.
    pub freed: String,
    /// Other machines that saved some of these versions, and will delete them after their trash period.
    pub waits_for: Vec<LabelledPeer>,
    /// Other machines that are archives, which free the space only after their trash period. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archives: Vec<LabelledPeer>,
    /// Error message, present if too few machines confirmed the request (exit code 5).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short: Option<String>,
}
