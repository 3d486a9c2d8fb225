//! Defines the JSON output for other machines' folders and pins, archives, alerts, restore tests and `what-if`.

use serde::{Deserialize, Serialize};

use super::{BackupLine, LabelledPeer, SafetyReport, SyncState};

/// A synced folder, as its machine last reported it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MachineFolder {
    /// Name under which the folder is stored.
    pub name: String,
    /// Sync state of the folder.
    pub state: SyncState,
    /// Human-readable description of the state.
    pub summary: String,
    /// When the folder's last version was saved; `null` if it has none yet.
    pub last_save: Option<String>,
    /// Number of conflict copies in the folder.
    #[serde(default)]
    pub conflicts: u64,
    /// When the whole folder was last known to be saved, or when syncing began if it never was. Omitted if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_as_of: Option<String>,
}

/// A pin, as its machine last reported it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MachinePin {
    /// Name of the pinned file or folder, or its label if it is unnamed.
    pub name: String,
    /// When the machine was last known to have all the pinned content, or when it was pinned if it never had.
    pub complete_as_of: String,
}

/// A machine that was started with `--archive`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ArchiveReport {
    /// The machine's label, or its peer id if it has no label.
    pub label: String,
    /// The machine's peer id.
    pub peer_id: String,
    /// When the archive was last known to have every version of every file; `null` if it never had.
    pub complete_as_of: Option<String>,
    /// When it last had everything that it knew of. A save that arrives late does not move this time back, so the
    /// archive is given a day to fetch that save.
    #[serde(skip)]
    pub caught_up: Option<String>,
    /// Estimated bytes that the archive is missing, before compression. 0 only if it has everything that this machine
    /// knows of; 1 if the amount is unknown.
    pub missing_bytes: u64,
    /// Estimated seconds to fetch the missing data at the current speed; `null` if unknown.
    pub seconds_left: Option<u64>,
    /// True if the archive has stopped because it is out of space.
    pub lacks_room: bool,
}

/// A place that can be lost as a whole, with at least one machine that stores copies or one backup.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SiteReport {
    /// The site's name in lower case.
    pub name: String,
    /// Labels of the machines at the site.
    pub machines: Vec<String>,
    /// True if everything has a copy elsewhere: on connected machines that are up to date, or in a backup that is not
    /// overdue.
    pub can_be_lost: bool,
    /// The versions up to this time would survive the loss of the site; `null` if no such time is known.
    pub as_of: Option<String>,
    /// Estimated bytes that the machines elsewhere have yet to fetch. 0 only if the site can be lost; 1 if the amount
    /// is unknown.
    pub missing_bytes: u64,
    /// Human-readable reason why the site cannot be lost. Omitted if it can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Stored files and folders with a single copy, which the verdict does not cover. The list may be truncated.
    /// Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exceptions: Vec<String>,
}

/// A problem that has lasted long enough to notify the user.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Alert {
    /// Type of the problem: `away`, `left`, `copies`, `lost`, `disk`, `folder`, `pin`, `archive`, `site`, `backup`,
    /// `friend`, `unsaved`, `dropped`, `rewritten`, `device`, `certificate`, `work`, `drill`, `setup` or `test`. More
    /// may be added.
    pub kind: String,
    /// Label of the affected machine. For `copies`, `lost`, `site` and `dropped`, the label of the machine that sends
    /// the alert.
    pub label: String,
    /// Human-readable description of what happened and what to do.
    pub message: String,
}

/// The alert message that `--on-alert` and `--alert-url` receive.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AlertEvent {
    /// Whether the alert was raised or cleared.
    pub event: AlertChange,
    /// The alert.
    #[serde(flatten)]
    pub alert: Alert,
}

/// Whether an alert was raised or cleared.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertChange {
    /// The problem has begun.
    Raised,
    /// The problem is over.
    Cleared,
}

/// Output of `status --test-alert --json`: one line per alert destination.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AlertReceiverLine {
    /// The destination: `on-alert`, `alert-url` or `desktop`.
    pub receiver: String,
    /// Number of messages that have not been delivered yet.
    pub waiting: usize,
    /// Why the last delivery attempt failed; `null` if it did not fail.
    pub error: Option<String>,
}

/// Output of `verify --drill --json`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RestoreTestReport {
    /// Number of files that were rebuilt from the other machines.
    pub files: u64,
    /// Number of bytes read from these files.
    pub bytes: u64,
    /// The first 20 files and folders that could not be rebuilt.
    pub failed: Vec<String>,
    /// If the test failed, the machines that store copies and were offline at the time. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub away: Vec<String>,
    /// Duration of the restore test in seconds.
    pub seconds: f64,
    /// When the restore test finished.
    pub time: String,
}

/// Output of `what-if --json`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct WhatIfReport {
    /// Total size of the files that would be lost, in bytes.
    pub lost_bytes: u64,
    /// Number of files in current versions that could no longer be read. A folder that cannot be listed counts as one.
    #[serde(default)]
    pub lost_files: u64,
    /// Paths of up to 1,000 of these files.
    #[serde(default)]
    pub lost_paths: Vec<String>,
    /// Stored files and folders whose current version would be incomplete.
    pub lost: Vec<String>,
    /// Other stored files and folders that would lose earlier versions, or could no longer be restored from the trash.
    pub lost_history: Vec<String>,
    /// Bytes that the other machines would fetch to replace the copies.
    pub copied_bytes: u64,
    /// Minimum seconds needed to replace the copies, at this machine's `--repair-rate`.
    pub seconds: f64,
    /// Number of connected machines that would still store copies.
    pub remaining: usize,
    /// Other machines that store copies but did not respond. Their copies are not counted.
    pub away: Vec<LabelledPeer>,
    /// Those of the specified machines that have changes which exist nowhere else, or that could not be asked. Omitted
    /// if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<UnsavedMachine>,
    /// True if no single machine has everything; `daemon --archive` sets one up. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offers_archive: bool,
    /// The backups outside the network, which do not count as copies. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<BackupLine>,
    /// The complete backup outside the lost sites, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restorable_from: Option<String>,
    /// Summary of the result. Its `level` is `critical` if current files would be lost, `warning` if they are in
    /// `restorable_from` or if earlier versions or unsaved changes would be lost, `unknown` if a specified machine
    /// could not be asked, and otherwise `safe`.
    #[serde(default)]
    pub safety: Option<SafetyReport>,
}

/// A machine that may have changes which exist nowhere else.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnsavedMachine {
    /// The machine.
    #[serde(flatten)]
    pub machine: LabelledPeer,
    /// Folders with changes that may exist only on this machine.
    pub folders: Vec<String>,
    /// Why `folders` may be incomplete, such as "is offline". Omitted if the machine has just responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub doubt: Option<String>,
    /// Age of this information in seconds; `null` if it is unknown.
    pub seconds: Option<u64>,
}
