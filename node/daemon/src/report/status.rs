//! The JSON output of `status`.

use std::collections::BTreeMap;

use p2p_node_store::DiskStatus;
use serde::{Deserialize, Serialize};

use super::{
    Alert, AlertReceiverLine, ArchiveReport, BackupLine, IdentityFault, MachineFolder, MachinePin, NoticeLine,
    RestoreTestReport, SyncLine, UnpublishedReport,
};
use crate::settings::MachineRole;

/// Output of `status --set-aside --json`: one line for each file, and for each kind of record in the store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnreadableLine {
    /// The file's path, or the start of the records' keys.
    pub place: String,
    /// What they are records of, in words.
    pub what: String,
    /// Number of records.
    pub count: u64,
    /// Why a file cannot be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// What setting them aside does, such as "ends the drain".
    pub loss: String,
    /// Whether the machine frees no space until they are set aside.
    pub holds_space: bool,
    /// The file that has their bytes, once they are set aside.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<String>,
}

/// Output of `status --json`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct StatusReport {
    /// This machine's peer id.
    pub peer_id: String,
    /// The machine's label. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// Multiaddrs that this machine listens on, each ending in `/p2p/…`.
    pub listen: Vec<String>,
    /// Name of the network.
    pub network: String,
    /// Whether joining the network requires a code.
    #[serde(default)]
    pub private: bool,
    /// The program's version.
    pub version: String,
    /// Seconds since the node started.
    pub uptime: f64,
    /// Number of connected machines.
    pub peers: usize,
    /// Number of other machines that can store copies now.
    pub known_peers: usize,
    /// Number of chunks on this machine, including cached copies.
    pub chunks: u64,
    /// Total size of these chunks in bytes.
    pub bytes: u64,
    /// What they take after compression, in bytes. The capacity bounds this.
    #[serde(default)]
    pub disk_bytes: u64,
    /// Maximum space for chunks, in bytes.
    pub capacity: u64,
    /// Replication health of this machine.
    pub replication: ReplicationStatus,
    /// Number of damaged local chunks that are not repaired yet, capped at 10,000.
    pub damaged: u64,
    /// Chunk transfer traffic since the start.
    pub transfers: TransferTotals,
    /// Background tasks.
    pub work: Vec<TaskReport>,
    /// True while this machine hands over its copies and accepts no new ones. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// True if over a third of the storing machines are offline. Repair then waits eight times the repair delay.
    /// Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cautious: bool,
    /// True if the catalogue is full. Rejected entries are not listed or stored here. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub catalogue_full: bool,
    /// Whether this machine has caught up on names published without it, so that it counts for `--fresh`.
    #[serde(default)]
    pub complete: bool,
    /// Peer ids of the other machines that count for `--fresh`. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<String>,
    /// A fingerprint that is equal on machines that know the same versions.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub catalogue: String,
    /// True while this machine works out which chunks of new versions it should hold. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub indexing: bool,
    /// Number of machines on the local network that belong to another network.
    #[serde(default)]
    pub strangers: usize,
    /// A problem that `p2p-node network new-identity` fixes, here or on another machine. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<IdentityFault>,
    /// State of the disk that holds the chunks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskStatus>,
    /// Human-readable reason why no other machine has been reached since the start. Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alone: Option<String>,
    /// Human-readable problem with this machine's clock. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wrong_clock: Option<String>,
    /// The folders that this machine syncs. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub folders: Vec<SyncLine>,
    /// The writes of restic and WebDAV that this machine has acknowledged, and that no other has yet.
    #[serde(default)]
    pub unpublished: UnpublishedReport,
    /// What became of acknowledged writes that did not fit their name, until `status --dismiss`. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<NoticeLine>,
    /// What this machine has noted for itself and cannot read, until `status --set-aside`. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreadable_records: Vec<UnreadableLine>,
    /// Whether this machine holds copies for the others.
    #[serde(default)]
    pub role: MachineRole,
    /// Bytes in a light machine's cache of what it has read. Omitted if it has no cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_bytes: Option<u64>,
    /// The machines that hold everything, this one first.
    #[serde(default)]
    pub archives: Vec<ArchiveReport>,
    /// The backups outside the network, this machine's first.
    #[serde(default)]
    pub backups: Vec<BackupLine>,
    /// True if no single machine has everything, which `daemon --archive` changes. Only with `--check`; omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offers_archive: bool,
    /// The alerts that were raised and not cleared yet, about any machine. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<Alert>,
    /// Where this machine sends alerts. Omitted if nowhere.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub receivers: Vec<AlertReceiverLine>,
    /// This machine's last drill. Omitted before the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<RestoreTestReport>,
    /// Path of the recovery code, while it is still on this machine. Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_file: Option<String>,
    /// Whether the files are safe, and what to do. Present with `--check`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub safety: Option<SafetyReport>,
    /// The short form of `safety` that `status` and the dashboard show. Present with `--check`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overview: Option<StatusOverview>,
    /// This machine, then the others. One without copies, folders or pins leaves after 30 days.
    /// Present with `--check`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<MachineReport>,
}

/// Whether the files are safe. Scripts should test `level`, because the texts may change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SafetyReport {
    /// Severity of the most serious finding.
    pub level: SafetyLevel,
    /// That finding in one sentence, such as "Safe on 3 machines".
    pub summary: String,
    /// Explanations and further problems, a sentence each.
    pub notes: Vec<String>,
    /// What to do, most urgent first.
    pub advice: Vec<String>,
}

/// The most important finding with its best remedy, and the others in brief. The texts may change.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StatusOverview {
    /// The most important finding.
    pub headline: String,
    /// True if the headline is an everyday state that needs no action, such as a laptop that is offline.
    pub is_routine: bool,
    /// A sentence that explains the headline, or `null`.
    pub explanation: Option<String>,
    /// The best remedy for the headline, or the alternatives if the user must choose.
    pub next_steps: Vec<String>,
    /// The other findings, a sentence each.
    pub others: Vec<String>,
    /// An optional improvement, or `null`.
    pub tip: Option<String>,
    /// True if the network has two storing machines, and two copies therefore count as complete.
    pub is_pair: bool,
}

/// Severity of a status, from lowest to highest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SafetyLevel {
    /// The machines have just confirmed all wanted copies, and at least two. A large network is checked only in part.
    Safe,
    /// The network has no files.
    Empty,
    /// No problem is known, but the copies are not confirmed.
    Unknown,
    /// Copies are missing, or a machine needs attention.
    Warning,
    /// Files may be unreadable, or this machine has a serious fault.
    Critical,
}

/// A machine of the network, as this machine sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MachineReport {
    /// The machine's peer id.
    pub peer_id: String,
    /// The machine's label. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// True for the local machine.
    pub this: bool,
    /// The machine's state.
    pub state: MachineState,
    /// Whether the machine is connected now.
    pub connected: bool,
    /// Time of the last connection; the current time while connected.
    pub last_seen: String,
    /// Maximum space for copies in bytes, as last reported; `null` if unknown.
    pub capacity: Option<u64>,
    /// Remaining space for copies in bytes, as last reported; `null` if unknown.
    pub free_bytes: Option<u64>,
    /// Time from which an absent machine's copies are made elsewhere; `null` if it has passed or no machine is spare.
    pub repair_at: Option<String>,
    /// Its role; `null` if it has reported none, as in an open network. The same goes for the next two fields.
    pub role: Option<MachineRole>,
    /// Its version of the program.
    pub version: Option<String>,
    /// The disk of its data directory.
    pub disk: Option<DiskStatus>,
    /// Whether it is often off or asleep, so that an absence of under a week raises no alert.
    #[serde(default)]
    pub sleeps: bool,
    /// The first 32 folders that it syncs.
    #[serde(default)]
    pub folders: Vec<MachineFolder>,
    /// Up to 32 of its pins, the incomplete ones first.
    #[serde(default)]
    pub pins: Vec<MachinePin>,
}

impl MachineReport {
    /// Returns whether its disk hangs, or has returned errors lately.
    pub fn has_failing_disk(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.state == super::DiskState::Failing)
    }

    /// Returns the label, or else the end of the peer id.
    pub fn name(&self) -> String {
        let end = self.peer_id.get(self.peer_id.len().saturating_sub(8)..).unwrap_or_default();
        self.label.clone().unwrap_or_else(|| format!("…{end}"))
    }
}

/// The state of a machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MachineState {
    /// Connected, with no known problem.
    #[default]
    Online,
    /// Connected, and still lacks some of its copies.
    Copying,
    /// Connected, but cannot take new copies.
    Full,
    /// Connected, but recently failed to prove its copies.
    Unreliable,
    /// Hands its copies to other machines.
    Draining,
    /// Stores copies, but is not connected.
    Away,
    /// Stores no copies, because it was drained or is light.
    NotStoring,
    /// Excluded by key rotation.
    Excluded,
}

/// A background task.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct TaskReport {
    /// Name of the task.
    pub name: String,
    /// What the task does, for people. Omitted where the name says it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// `idle`, `working`, `waiting` or `failed`.
    pub state: String,
    /// Progress of the current run, in the task's own unit.
    pub done: u64,
    /// Total for the current run, in the same unit; `null` if unknown.
    pub total: Option<u64>,
    /// Units per second; `null` if there is no progress.
    pub rate: Option<f64>,
    /// The folder, backup or receiver that it works for. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// When a run last succeeded (RFC 3339). Omitted if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_success: Option<String>,
    /// Since when work is left to do (RFC 3339). Omitted if none is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_since: Option<String>,
    /// Why the last run left work undone. Omitted after a success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// Replication health of this machine.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct ReplicationStatus {
    /// Default number of copies for content added on this machine.
    pub factor: u8,
    /// Number of chunks assigned to this machine.
    pub duty: u64,
    /// Number of assigned chunks that are not here yet.
    pub missing: u64,
    /// Number of assigned chunks with fewer copies than requested on reachable machines.
    pub under_replicated: u64,
    /// Number of copies being made now.
    pub in_flight: u64,
    /// Minimum seconds to fetch the missing chunks at the repair rate; `null` if none is missing.
    pub eta_seconds: Option<f64>,
    /// Number of assigned chunks, keyed by their known number of copies.
    pub copies: BTreeMap<u8, u64>,
}

/// Traffic of the transfer protocol since the start, including its overhead.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TransferTotals {
    /// Bytes sent to other machines.
    pub sent_bytes: u64,
    /// Bytes received from other machines.
    pub received_bytes: u64,
    /// Requests for a chunk that this machine has sent, also those to a machine that lacked it.
    #[serde(default)]
    pub requested_chunks: u64,
}

impl SafetyReport {
    /// Adds a note.
    #[must_use]
    pub fn note(mut self, note: impl Into<String>) -> Self {
        self.notes.push(note.into());
        self
    }
}
