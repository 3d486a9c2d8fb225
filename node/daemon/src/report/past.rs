//! The JSON about the past of a name: differences, deleted paths and space.

use serde::{Deserialize, Serialize};

use super::{EntryKind, LabelledPeer};

/// What happened to a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PathEvent {
    /// It is new.
    Added,
    /// Its content, mode or time differs.
    Changed,
    /// It is gone.
    Removed,
    /// It has another path.
    Moved,
}

/// The numbers of files that a version has changed. A folder that has only moved counts once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VersionChanges {
    /// New files.
    pub added: u64,
    /// Files with another content, mode or time.
    pub changed: u64,
    /// Deleted files.
    pub removed: u64,
    /// Files and folders with another path.
    pub moved: u64,
}

/// Output of `diff --json`: one line per file, link or empty folder, and one per folder that has only moved.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiffLine {
    /// What happened to it.
    pub change: PathEvent,
    /// Its path below the compared folders, or the name of a single file.
    pub path: String,
    /// Its earlier path if it has moved; `null` otherwise.
    pub from: Option<String>,
}

/// Output of `ls --removed NAME --json`: one line per deleted file or folder, the latest deletion first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemovedPathLine {
    /// Its path inside the name.
    pub path: String,
    /// The last component of the path.
    pub name: String,
    /// CID of the content.
    pub cid: String,
    /// Type of the content.
    pub kind: EntryKind,
    /// Content size in bytes. That of a folder includes its listings.
    pub size: u64,
    /// The last version that has it.
    pub version: u64,
    /// Time of the next version that is kept.
    pub updated: String,
    /// End of the trash period, as set on this machine. After it, it stays only as long as its version.
    #[serde(default)]
    pub until: String,
    /// The argument for `get` or `restore`.
    pub reference: String,
}

/// Output of `du --json`: one line per name. Sizes are those of one copy, and a chunk counts once within a name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UsageLine {
    /// The name, or the label of unnamed content.
    pub name: String,
    /// Bytes of the current version.
    pub current: u64,
    /// Further bytes of earlier versions and snapshots.
    pub versions: u64,
    /// Further bytes of what the trash keeps.
    pub trash: u64,
    /// Number of copies that it should have.
    pub replicas: u8,
    /// True if a machine that is away has a part of its lists, so that the sizes are too low. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
}

/// Output of `du --disk --json`. While nothing is written, the four shares add up to `disk_bytes`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskUsageReport {
    /// What the chunks on this machine take after compression, as in `status`.
    pub disk_bytes: u64,
    /// The share of names, their versions and the trash, without what is pinned.
    pub copies: u64,
    /// The share of this machine's pins.
    pub pins: u64,
    /// The share of writes that are under way, wait for a connection or have failed.
    pub unpublished: u64,
    /// The share that no version needs any more, and that goes after `--gc-grace`.
    pub to_free: u64,
    /// Bytes that compression saves on this machine.
    pub saved_by_compression: u64,
    /// Plain bytes that one copy of everything saves because files and versions share chunks. Omitted on a light
    /// machine, and with more than 13 that store copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved_by_sharing: Option<u64>,
}

/// Output of `forget --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForgetReport {
    /// The name.
    pub name: String,
    /// The date as it was understood.
    #[serde(default)]
    pub before: String,
    /// True if nothing was changed. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Number of versions and snapshots that are dropped.
    pub versions: u64,
    /// Bytes of one copy that no other version of the name has.
    pub bytes: u64,
    /// When these are free, if all machines run and have this one's periods.
    pub freed: String,
    /// The other machines that drop versions of their own after their trash period.
    pub waits_for: Vec<LabelledPeer>,
    /// The other machines that are archives, and free the space only after their trash period. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archives: Vec<LabelledPeer>,
    /// Error message, present if too few machines confirmed the request (exit code 5).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short: Option<String>,
}
