//! The JSON about other machines' folders, archives, alerts, drills and `what-if`.

use serde::{Deserialize, Serialize};

use super::{BackupLine, LabelledPeer, SafetyReport, SyncState};

/// A synced folder, as its machine last reported it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MachineFolder {
    /// Its name in the store.
    pub name: String,
    /// How it relates to the store.
    pub state: SyncState,
    /// The state in words.
    pub summary: String,
    /// Time of the version that has its content; `null` before the first.
    pub last_save: Option<String>,
    /// Number of conflict copies in it.
    #[serde(default)]
    pub conflicts: u64,
    /// When all of it was last known to be saved, or else when it was begun. Omitted if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_as_of: Option<String>,
}

/// A pin, as its machine last reported it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MachinePin {
    /// The pinned name, or the label of unnamed content.
    pub name: String,
    /// When that machine was last known to have all of it, or else when it was pinned.
    pub complete_as_of: String,
}

/// A machine that was started with `--archive`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ArchiveReport {
    /// The machine's label, or else its peer id.
    pub label: String,
    /// The machine's peer id.
    pub peer_id: String,
    /// When it was last known to have every version of every file; `null` if it never was.
    pub complete_as_of: Option<String>,
    /// An estimate of what it lacks, before compression. It is 0 only if it has all that this machine knows of, and
    /// 1 if the size is not known.
    pub missing_bytes: u64,
    /// The time that this will take at its present speed; `null` if unknown.
    pub seconds_left: Option<u64>,
    /// Whether it has stopped for lack of room.
    pub lacks_room: bool,
}

/// Trouble that has lasted long enough to tell a person.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Alert {
    /// `away`, `copies`, `lost`, `disk`, `folder`, `pin`, `archive`, `backup`, `unsaved`, `dropped`, `rewritten`,
    /// `device`, `certificate`, `drill`, `setup` or `test`. More may be added.
    pub kind: String,
    /// The machine that has the trouble. For `copies`, `lost` and `dropped`, the one that sends the alert.
    pub label: String,
    /// What happened and what to do, in words.
    pub message: String,
}

/// Output of an alert, which `--on-alert` and `--alert-url` receive.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AlertEvent {
    /// Whether the trouble begins or ends.
    pub event: AlertChange,
    /// The trouble.
    #[serde(flatten)]
    pub alert: Alert,
}

/// What became of an alert.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertChange {
    /// The trouble has begun.
    Raised,
    /// It is over.
    Cleared,
}

/// Output of `status --test-alert --json`: one line per receiver of alerts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AlertReceiverLine {
    /// `on-alert`, `alert-url` or `desktop`.
    pub receiver: String,
    /// Number of messages that it has not taken yet.
    pub waiting: usize,
    /// Why the last attempt failed; `null` if it did not.
    pub error: Option<String>,
}

/// Output of `verify --drill --json`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RestoreTestReport {
    /// Number of files that were rebuilt from the other machines.
    pub files: u64,
    /// Bytes read of them.
    pub bytes: u64,
    /// The first 20 files and folders that could not be rebuilt.
    pub failed: Vec<String>,
    /// If it failed, the names of the machines with copies that were away. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub away: Vec<String>,
    /// Duration of the drill.
    pub seconds: f64,
    /// When it ended.
    pub time: String,
}

/// Output of `what-if --json`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct WhatIfReport {
    /// The whole size of the files that would be lost.
    pub lost_bytes: u64,
    /// Number of files in current versions that could no longer be read. A folder that cannot be listed counts as one.
    #[serde(default)]
    pub lost_files: u64,
    /// The paths of up to 1,000 of them.
    #[serde(default)]
    pub lost_paths: Vec<String>,
    /// The names whose current version would be incomplete.
    pub lost: Vec<String>,
    /// The other names that would lose earlier versions, or their place in the trash.
    pub lost_history: Vec<String>,
    /// Bytes that the other machines would fetch to replace the copies.
    pub copied_bytes: u64,
    /// The least time for that, at this machine's `--repair-rate`.
    pub seconds: f64,
    /// Number of connected machines that would still store copies.
    pub remaining: usize,
    /// The other machines that store copies and did not answer. Their copies are not counted.
    pub away: Vec<LabelledPeer>,
    /// The given machines that have changes which no other has, or that cannot be asked. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<UnsavedMachine>,
    /// True if no single machine has everything, which `daemon --archive` changes. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offers_archive: bool,
    /// The backups outside the network, which do not count as copies. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<BackupLine>,
    /// All this in words: `critical` if current files would be lost, `warning` for history or unsaved changes,
    /// `unknown` if a given machine cannot be asked, and else `safe`.
    #[serde(default)]
    pub safety: Option<SafetyReport>,
}

/// What a machine may have that no other knows of.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnsavedMachine {
    /// The machine.
    #[serde(flatten)]
    pub machine: LabelledPeer,
    /// The folders with changes that may be only there.
    pub folders: Vec<String>,
    /// Why it may have more, such as "is offline". Omitted if it has just answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub doubt: Option<String>,
    /// The age of that answer in seconds; `null` if the machine has never given one.
    pub seconds: Option<u64>,
}
