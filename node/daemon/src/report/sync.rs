//! The JSON about synced folders.

use std::collections::BTreeMap;

use p2p_node_util::io_reason::SkipCause;
use serde::{Deserialize, Serialize};

use super::{Changed, SkippedFile};

/// Output of `sync --json`: one line per folder.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SyncLine {
    /// Absolute path of the folder.
    pub path: String,
    /// Its name in the store.
    pub name: String,
    /// How it relates to the store.
    pub state: SyncState,
    /// Since when it is in that state.
    pub since: String,
    /// The version that has its content; `null` before the first.
    pub version: Option<u64>,
    /// Time of that version. Omitted before the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_save: Option<String>,
    /// When the running daemon noticed the oldest change that is not saved yet. Omitted if it knows of none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsaved_since: Option<String>,
    /// True if it has changes that are in no version, or has not been scanned since the start. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unsaved: bool,
    /// True if no other machine has confirmed this machine's last version of it yet. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local_only: bool,
    /// The paths at which it differs from the store, although no change was seen there. Omitted if none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differing: Vec<SkippedFile>,
    /// The 20 files that have waited longest to be saved or written. Omitted if it knows of none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<WaitingLine>,
    /// True if it is not saved only because no other machine is reachable. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offline: bool,
    /// True if it, or a file in `skipped`, is not saved because the store has no room. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_room: bool,
    /// True if it makes no progress, or an internal error has interrupted it. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stalled: bool,
    /// True if a two-way folder is not at its path. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub missing: bool,
    /// Whether changes of other machines are written into it.
    #[serde(default)]
    pub two_way: bool,
    /// The paths given to `--only`. Omitted if everything is synced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<String>,
    /// The number of conflict copies in a two-way folder.
    #[serde(default)]
    pub conflicts: u64,
    /// The number of changes of a two-way folder that wait to be sent or written.
    #[serde(default)]
    pub pending: u64,
    /// What could not be read or written, and stays as it was. `status` lists the first 20.
    pub skipped: Vec<SkippedFile>,
    /// The first skipped file for each cause. The verdict's advice depends on it.
    #[serde(skip)]
    pub skipped_by_cause: BTreeMap<SkipCause, SkippedFile>,
    /// The state in one sentence, without the time.
    pub summary: String,
    /// What `sync --confirm` does in this state. Omitted if there is no question.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirm: Option<String>,
    /// Why changes are found only by scanning. Omitted if the folder is watched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unwatched: Option<String>,
    /// Human-readable warnings of `sync DIR`. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Notes, such as on paths that were left out automatically. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The exclude patterns that match nothing. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<String>,
    /// Why changes from before `sync DIR` have too few confirmed copies (exit code 5). Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short: Option<String>,
}

/// A file of a synced folder that waits to be saved or written.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WaitingLine {
    /// Its path in the folder.
    pub path: String,
    /// What it waits for.
    pub reason: WaitingReason,
    /// When the running daemon noticed the change.
    pub since: String,
}

/// What a file of a synced folder waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitingReason {
    /// It is being sent, or waits for its turn.
    Sending,
    /// Another machine's change is being fetched, or waits for its turn.
    Receiving,
    /// A program keeps writing it.
    Busy,
    /// It is open for writing, and shorter than its saved version.
    Unfinished,
    /// The store has no room for it.
    NoRoom,
}

/// How a synced folder relates to the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncState {
    /// It is being scanned, or has changes that are about to be saved.
    Saving,
    /// The store has what the folder had at the last look.
    InStep,
    /// Many files vanished, and stay in the store until `sync --confirm`. Other changes are saved.
    DeletionsWait,
    /// It is saved, but the name's current version did not come from it. For a two-way folder: the name has a version
    /// that cannot be merged.
    Apart,
    /// A two-way folder is newer than this machine's store, and waits for the other machines or `sync --confirm`.
    Waiting,
    /// `sync --pause` holds it.
    Paused,
    /// Its name was removed, and nothing is saved until `restore` or `sync --confirm`.
    Removed,
    /// It cannot be read or stored. The daemon tries again.
    Failed,
    /// `sync --stop` has ended it.
    Stopped,
}

impl SyncLine {
    /// Returns whether a person should look at the folder.
    pub fn needs_attention(&self) -> bool {
        !matches!(self.state, SyncState::Saving | SyncState::InStep | SyncState::Paused | SyncState::Stopped)
    }
}

/// Output of `sync DIR --verify --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SyncVerifyReport {
    /// The folder after the comparison.
    pub folder: SyncLine,
    /// The number of files that are equal on the disk and in the store. A repository counts as one.
    pub equal: u64,
    /// The number of entries that are excluded. An excluded directory counts as one.
    pub excluded: u64,
    /// The number that differ because they wait to be synced, for a reason that `folder` gives.
    pub waiting: u64,
    /// Up to 4,096 paths that differ for no known reason (exit code 7).
    pub unexplained: Vec<SkippedFile>,
    /// Up to 4,096 paths in the store that an exclude pattern now matches.
    pub stored_but_excluded: Vec<String>,
}

/// Output of `conflicts --json`: one line per file that was changed on several machines.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConflictLine {
    /// The two-way name.
    pub name: String,
    /// The file's path in it.
    pub path: String,
    /// The machine whose content has that path. Omitted if it is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The contents that did not keep that path.
    pub copies: Vec<ConflictCopyLine>,
}

/// A conflict copy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConflictCopyLine {
    /// Its path in the name.
    pub path: String,
    /// The machine on which it was saved.
    pub label: String,
    /// When that machine stored it.
    pub time: String,
}

/// Output of `conflicts --keep --json`: the conflict that has ended. `--keep-both` gives the same.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConflictResolution {
    /// The version that has ended the conflict.
    #[serde(flatten)]
    pub changed: Changed,
    /// The file's path in the name.
    pub path: String,
    /// The machine whose content has that path now; `null` if it is not known.
    pub label: Option<String>,
    /// The paths that the other sides have got. Empty if they were removed.
    pub beside: Vec<String>,
    /// A reference to the version before, which has every side.
    pub before: Option<String>,
}
