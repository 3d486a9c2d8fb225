//! Defines the JSON output of `status`.

use std::collections::BTreeMap;

use p2p_node_store::DiskStatus;
use serde::{Deserialize, Serialize};

use super::{
    Alert, AlertReceiverLine, ArchiveReport, BackupLine, IdentityFault, MachineFolder, MachinePin, NoticeLine,
    RestoreTestReport, SiteReport, SyncLine, UnpublishedReport,
};
use crate::settings::MachineRole;

/// Output of `status --set-aside --json`: one line per unreadable file, and one per kind of unreadable record in the
/// store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnreadableLine {
    /// Path of the file, or the key prefix of the records.
    pub place: String,
    /// Human-readable description of what the records contain.
    pub what: String,
    /// Number of records.
    pub count: u64,
    /// For a file: why it cannot be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// What is lost by setting the records aside, such as "ends the drain".
    pub loss: String,
    /// True if the machine cannot free space until the records are set aside.
    pub holds_space: bool,
    /// Path of the file to which the records were moved, once they have been set aside.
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
    /// Disk space that these chunks use after compression, in bytes. `capacity` limits this value.
    #[serde(default)]
    pub disk_bytes: u64,
    /// Maximum space for chunks, in bytes.
    pub capacity: u64,
    /// Replication health of this machine.
    pub replication: ReplicationStatus,
    /// Number of damaged local chunks that are not repaired yet, capped at 10,000.
    pub damaged: u64,
    /// Chunk transfer traffic since the daemon started.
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
    /// True if this machine's list of files (the catalogue) is full. Entries that do not fit are neither listed nor
    /// stored here. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub catalogue_full: bool,
    /// True if this machine has caught up with the changes that were published without it, so that it counts for
    /// `--fresh`.
    #[serde(default)]
    pub complete: bool,
    /// Peer ids of the other machines that count for `--fresh`. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<String>,
    /// Fingerprint of the list of files. It is the same on machines that know the same versions.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub catalogue: String,
    /// True while this machine works out which chunks of new versions it should hold. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub indexing: bool,
    /// Number of machines on the local network that belong to another network.
    #[serde(default)]
    pub strangers: usize,
    /// A problem with this machine's identity, which `p2p-node network new-identity` fixes when run here or on the
    /// other machine. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<IdentityFault>,
    /// State of the disk that holds the chunks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskStatus>,
    /// If no other machine has been reached since the daemon started, a human-readable reason. Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alone: Option<String>,
    /// Human-readable problem with this machine's clock. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wrong_clock: Option<String>,
    /// The folders that this machine syncs. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub folders: Vec<SyncLine>,
    /// Writes from restic and WebDAV that this machine has accepted, but that no other machine has yet.
    #[serde(default)]
    pub unpublished: UnpublishedReport,
    /// Notices about events that need your attention, such as a conflicting or lost write. They stay until `status
    /// --dismiss`. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<NoticeLine>,
    /// Internal records that this machine cannot read. They stay listed until `status --set-aside`. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreadable_records: Vec<UnreadableLine>,
    /// Whether this machine stores copies for the other machines.
    #[serde(default)]
    pub role: MachineRole,
    /// Size of a light machine's read cache, in bytes. Omitted if the machine has no cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_bytes: Option<u64>,
    /// The archives, which are machines that store everything. This machine comes first if it is one.
    #[serde(default)]
    pub archives: Vec<ArchiveReport>,
    /// The sites, starting with this machine's. Empty in an open network.
    #[serde(default)]
    pub sites: Vec<SiteReport>,
    /// The backups outside the network, starting with those that this machine writes.
    #[serde(default)]
    pub backups: Vec<BackupLine>,
    /// True if no single machine has everything; `daemon --archive` sets one up. Present only with `--check`; omitted
    /// if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offers_archive: bool,
    /// The active alerts, about any machine. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<Alert>,
    /// Destinations to which this machine sends alerts. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub receivers: Vec<AlertReceiverLine>,
    /// Result of this machine's last restore test. Omitted if none has run.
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
    /// All machines, starting with this one. A machine without copies, synced folders or pins is dropped from the list
    /// after 30 days offline. Present with `--check`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<MachineReport>,
}

/// Whether the files are safe. Scripts should test `level`, because the texts may change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SafetyReport {
    /// Severity of the most serious finding.
    pub level: SafetyLevel,
    /// The most serious finding in one sentence, such as "Safe on 3 machines".
    pub summary: String,
    /// Explanations and further problems, one sentence each.
    pub notes: Vec<String>,
    /// What to do, most urgent first.
    pub advice: Vec<String>,
}

/// The most important finding with the recommended fix, and the other findings in brief. The texts may change.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StatusOverview {
    /// The most important finding.
    pub headline: String,
    /// True if the headline is an everyday state that needs no action, such as a laptop that is offline.
    pub is_routine: bool,
    /// A sentence that explains the headline, or `null`.
    pub explanation: Option<String>,
    /// The recommended fix for the headline, or the alternatives if you must choose.
    pub next_steps: Vec<String>,
    /// The other findings, one sentence each.
    pub others: Vec<String>,
    /// A suggestion for an optional improvement, or `null`.
    pub tip: Option<String>,
    /// True if the network has two storing machines, and two copies therefore count as complete.
    pub is_pair: bool,
}

/// Severity of a status, from lowest to highest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SafetyLevel {
    /// The machines have just confirmed that all requested copies exist, and there are at least two. In a large
    /// network, only some of the files are checked.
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
    /// The machine's site. Omitted unless the network has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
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
    /// For an offline machine: when the other machines will start replacing its copies; `null` if that time has passed
    /// or there is no spare machine.
    pub repair_at: Option<String>,
    /// The machine's role; `null` if it has not reported one, as in an open network.
    pub role: Option<MachineRole>,
    /// Version of p2p-node on the machine; `null` if it has not reported one.
    pub version: Option<String>,
    /// True if the machine has answered within the last hour, with a version that cannot work with the local machine's.
    /// It counts as offline until the older of the two is upgraded.
    #[serde(default)]
    pub incompatible: bool,
    /// State of the disk that holds the machine's data directory; `null` if it has not been reported.
    pub disk: Option<DiskStatus>,
    /// True if the machine is often off or asleep. An absence of less than a week then raises no alert.
    #[serde(default)]
    pub sleeps: bool,
    /// Folders that the machine syncs, up to 32.
    #[serde(default)]
    pub folders: Vec<MachineFolder>,
    /// The machine's pins, up to 32, with incomplete ones first.
    #[serde(default)]
    pub pins: Vec<MachinePin>,
    /// True if another machine has the same label. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_namesake: bool,
}

impl MachineReport {
    /// Returns whether the machine's disk hangs or has recently returned errors.
    pub fn has_failing_disk(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.state == super::DiskState::Failing)
    }

    /// Returns the machine's label, or the last characters of its peer id if it has none.
    pub fn name(&self) -> String {
        let end = self.peer_id.get(self.peer_id.len().saturating_sub(8)..).unwrap_or_default();
        match &self.label {
            Some(label) if self.has_namesake => format!("{label} (…{end})"),
            Some(label) => label.clone(),
            None => format!("…{end}"),
        }
    }
}

/// The state of a machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MachineState {
    /// Connected, with no known problem.
    #[default]
    Online,
    /// Connected, and still fetching some of its copies.
    Copying,
    /// Connected, but has no space for new copies.
    Full,
    /// Connected, but its copies recently failed a check.
    Unreliable,
    /// Handing its copies over to the other machines.
    Draining,
    /// Stores copies, but is offline.
    Away,
    /// Stores no copies, because it was drained or is a light machine.
    NotStoring,
    /// Locked out by a key rotation.
    Excluded,
}

/// A background task.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct TaskReport {
    /// Name of the task.
    pub name: String,
    /// Human-readable description of the task. Omitted if `name` is self-explanatory.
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
    /// The folder, backup or alert destination that the task works on. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// When the task last succeeded. Omitted if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_success: Option<String>,
    /// Time since which the task has had unfinished work. Omitted if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_since: Option<String>,
    /// Why the last run did not finish its work. Omitted after a successful run.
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
    /// Number of chunk requests that this machine has sent, including those to a machine that did not have the chunk.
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
