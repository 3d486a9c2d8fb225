//! Defines the JSON output for synced folders and their conflicts.

use std::collections::BTreeMap;

use p2p_node_util::io_reason::SkipCause;
use serde::{Deserialize, Serialize};

use super::{Changed, SkippedFile};

/// Output of `sync --json`: one line per folder.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SyncLine {
    /// Absolute path of the folder.
    pub path: String,
    /// Name under which the folder is stored.
    pub name: String,
    /// Sync state of the folder.
    pub state: SyncState,
    /// When the folder entered this state.
    pub since: String,
    /// Number of the version that holds the folder's saved content; `null` if it has not been saved yet.
    pub version: Option<u64>,
    /// When that version was saved. Omitted if the folder has not been saved yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_save: Option<String>,
    /// When the running daemon noticed the oldest unsaved change. Omitted if no unsaved change is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsaved_since: Option<String>,
    /// True if the folder has unsaved changes, or has not been scanned since the daemon started. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unsaved: bool,
    /// True if no other machine has confirmed this machine's last version of the folder yet. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local_only: bool,
    /// Paths that differ from the stored version, although no change was detected. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differing: Vec<SkippedFile>,
    /// Up to 20 files that have waited longest to be saved or written. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<WaitingLine>,
    /// True if the folder cannot be saved only because no other machine is reachable. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offline: bool,
    /// True if the folder, or a file in `skipped`, cannot be saved because the store is out of space. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_room: bool,
    /// True if syncing makes no progress, or was interrupted by an internal error. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stalled: bool,
    /// True if a two-way folder is missing from its path. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub missing: bool,
    /// True for a two-way folder, which also receives the changes from other machines.
    #[serde(default)]
    pub two_way: bool,
    /// The paths given to `--only`. Omitted if everything is synced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<String>,
    /// The number of conflict copies in a two-way folder.
    #[serde(default)]
    pub conflicts: u64,
    /// For a two-way folder: the number of changes waiting to be sent or written.
    #[serde(default)]
    pub pending: u64,
    /// Paths that could not be read or written, and were left unchanged. `status` lists the first 20.
    pub skipped: Vec<SkippedFile>,
    /// The first skipped file for each cause. The verdict's advice depends on it.
    #[serde(skip)]
    pub skipped_by_cause: BTreeMap<SkipCause, SkippedFile>,
    /// The state in one sentence, without the time.
    pub summary: String,
    /// What `sync --confirm` would do now. Omitted if there is nothing to confirm.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirm: Option<String>,
    /// Why the folder cannot be watched, so that changes are found only by scanning. Omitted if the folder is watched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unwatched: Option<String>,
    /// Human-readable warnings from `sync DIR`. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Informational messages, for example about paths that were excluded automatically. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Exclude patterns that matched nothing. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<String>,
    /// Error message, present if changes made before `sync DIR` was run have too few confirmed copies (exit code 5).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short: Option<String>,
}

/// A file in a synced folder that is waiting to be saved or written.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WaitingLine {
    /// Path inside the folder.
    pub path: String,
    /// Why the file is waiting.
    pub reason: WaitingReason,
    /// When the running daemon noticed the change.
    pub since: String,
}

/// Why a file in a synced folder is waiting.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitingReason {
    /// The file is being sent, or is queued for sending.
    Sending,
    /// A change from another machine is being fetched, or is queued for fetching.
    Receiving,
    /// A program keeps writing to the file.
    Busy,
    /// The file is being copied, or is open for writing and shorter than its saved version.
    Unfinished,
    /// The store has no space for the file.
    NoRoom,
}

/// The sync state of a folder.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncState {
    /// The folder is being scanned, or has changes that are about to be saved.
    Saving,
    /// Up to date: the stored version matched the folder when it was last checked.
    InStep,
    /// Many files were deleted from the folder, and stay in the store until `sync --confirm`. Other changes are still
    /// saved.
    DeletionsWait,
    /// The folder is saved, but the current stored version came from somewhere else. For a two-way folder: there is a
    /// stored version that cannot be merged.
    Apart,
    /// A two-way folder is newer than this machine's store, and is waiting for the other machines or `sync --confirm`.
    Waiting,
    /// Syncing was paused with `sync --pause`.
    Paused,
    /// The stored folder was removed. Nothing is saved until you run `restore` or `sync --confirm`.
    Removed,
    /// The folder cannot be read or stored. The daemon keeps retrying.
    Failed,
    /// Syncing was stopped with `sync --stop`.
    Stopped,
}

impl SyncLine {
    /// Returns whether the folder needs the user's attention.
    pub fn needs_attention(&self) -> bool {
        !matches!(self.state, SyncState::Saving | SyncState::InStep | SyncState::Paused | SyncState::Stopped)
    }
}

/// Output of `sync DIR --verify --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SyncVerifyReport {
    /// State of the folder after the comparison.
    pub folder: SyncLine,
    /// Number of files that are identical on disk and in the store. A git repository counts as one.
    pub equal: u64,
    /// Number of excluded entries. An excluded directory counts as one.
    pub excluded: u64,
    /// Number of entries that were read only in part: databases with a log, and repositories with rewritten objects.
    pub not_compared: u64,
    /// Number of entries that differ because they are waiting to be synced. `folder` gives the reason.
    pub waiting: u64,
    /// Up to 4,096 paths that differ for no known reason (exit code 7).
    pub unexplained: Vec<SkippedFile>,
    /// Up to 4,096 paths in the store that an exclude pattern now matches.
    pub stored_but_excluded: Vec<String>,
}

/// Output of `conflicts --json`: one line per file that was changed on several machines.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConflictLine {
    /// Name of the two-way folder.
    pub name: String,
    /// Path of the file inside the folder.
    pub path: String,
    /// The machine whose version of the file is at `path`, as `--keep` takes it. It ends in ` (current)` if a copy is
    /// from the same machine. Omitted if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The other versions of the file, which were saved as conflict copies.
    pub copies: Vec<ConflictCopyLine>,
}

/// A conflict copy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConflictCopyLine {
    /// Path of the conflict copy inside the folder.
    pub path: String,
    /// The machine on which this version of the file was saved.
    pub label: String,
    /// When that machine stored it.
    pub time: String,
}

/// Output of `conflicts --keep --json`: the conflict that was resolved. `--keep-both` prints the same fields.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConflictResolution {
    /// The new version of the folder, which resolved the conflict.
    #[serde(flatten)]
    pub changed: Changed,
    /// Path of the file inside the folder.
    pub path: String,
    /// The machine whose version of the file is now at `path`; `null` if unknown.
    pub label: Option<String>,
    /// New paths of the other versions of the file. Empty if they were deleted.
    pub beside: Vec<String>,
    /// Reference to the previous version of the folder, which still contains all versions of the file.
    pub before: Option<String>,
}
