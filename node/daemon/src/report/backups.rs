//! Defines the JSON output of `backup` and its subcommands.

use serde::{Deserialize, Serialize};

use super::LabelledPeer;

/// The state of a backup. If several apply, the first of `damaged`, `failed`, `incomplete` and `behind` is reported.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupState {
    /// A run has completed within `--warn-after`.
    Ok,
    /// No run has completed yet, but `--warn-after` has not elapsed.
    New,
    /// No run has completed within `--warn-after`.
    Behind,
    /// The last run skipped files that could not be read from the network.
    Incomplete,
    /// The last run failed for a reason that you need to fix, such as a full disk.
    Failed,
    /// A check found damage, and no full check has passed since.
    Damaged,
    /// A newer release reported a state that this release does not know.
    #[default]
    #[serde(other)]
    Unknown,
}

/// Output of `backup --json`: one line per backup, as last reported by the machine that writes it.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupLine {
    /// Name of the backup on the machine that writes it.
    pub name: String,
    /// Label of the machine that writes the backup, or its peer id if it has no label.
    pub label: String,
    /// Peer id of the machine that writes the backup.
    pub peer_id: String,
    /// Time up to which the backup has every change; `null` if no run has been complete.
    pub complete_as_of: Option<String>,
    /// When the backup last passed a check; `null` if it never has.
    pub checked: Option<String>,
    /// State of the backup.
    pub state: BackupState,
    /// Time at which the backup counts as behind, unless a run completes first.
    pub behind_from: String,
    /// Human-readable descriptions of what the backup deliberately excludes. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
    /// True if the backup is on the same disk as its writer's data directory, and so would be lost with it. Omitted if
    /// false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shares_disk: bool,
    /// The site of the backup's target. Omitted if the backup is at its writer's site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// True if the friend who keeps the backup is on the writer's local network, so that it may not be a separate site.
    /// Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub nearby: bool,
    /// Location of the backup, without credentials. This and the following fields appear only on the machine that
    /// writes the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// Progress of the current run or check. If this is omitted, the backup's disk can be unplugged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<BackupProgress>,
    /// Describes the damage, why the last run failed, or what the last run skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Size in bytes of the old snapshots that `backup prune` would delete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prunable_bytes: Option<u64>,
    /// Host whose stale restic lock prevents old snapshots from being deleted. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale_lock: Option<String>,
    /// True if snapshots have disappeared from the backup's target. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_snapshots: bool,
    /// Items that the backup has lost permanently, which `backup prune` discards. The list may be truncated. Omitted if
    /// empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// True if the backup's password was changed with another program. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_password: bool,
    /// If no check has finished for two weeks, the reason. Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<String>,
    /// The space at the friend who keeps the backup, after the last run. Omitted for other targets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<BackupQuota>,
    /// The TCP and UDP port on which this machine listens for that friend. Omitted for other targets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Since when that friend's machine has not been connected. Omitted while it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub apart_since: Option<String>,
    /// True if the password was derived from the recovery code of an earlier network. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub old_recovery_code: bool,
    /// Stored folders that are omitted because they are the backups of other networks. Omitted if empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_backups: Vec<String>,
}

/// The space that a friend has offered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupQuota {
    /// The quota in bytes.
    pub size: u64,
    /// Bytes that count against it, including deleted files that the friend still holds.
    pub used: u64,
    /// True if 80 % or more are used.
    pub nearly_full: bool,
}

/// Progress of a backup run or check.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupProgress {
    /// Bytes processed so far.
    pub bytes: u64,
    /// Total bytes to process; `null` if not known yet.
    pub total_bytes: Option<u64>,
}

/// Output of `backup add --json`, and of `backup rm --json`.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug, Serialize, Deserialize)]
pub struct BackupAccess {
    /// Name of the backup.
    pub name: String,
    /// Location of the backup, without credentials.
    pub target: String,
    /// The backup's password if p2p-node generated it; otherwise `null`.
    #[debug(skip)]
    pub password: Option<String>,
    /// True if a recovery code yields that password.
    pub recoverable: bool,
    /// With `recoverable`: the file on this machine that still contains the recovery code. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_file: Option<String>,
    /// True if `backup add` was given a friend's code.
    pub at_friend: bool,
    /// True if this command created the repository.
    pub created: bool,
    /// True if the backup is on the same disk as the data directory.
    pub shares_disk: bool,
    /// Seconds between runs; 0 for `backup rm`.
    pub every: u64,
    /// The stored files and folders that are backed up. Empty if everything is.
    pub only: Vec<String>,
}

/// Output of `backup run --json`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupRunReport {
    /// State of the backup after the run.
    #[serde(flatten)]
    pub backup: BackupLine,
    /// Number of snapshots written.
    pub snapshots: u64,
    /// Number of stored files and folders that were already up to date in the backup.
    pub unchanged: u64,
    /// Number of files read.
    pub read_files: u64,
    /// Total size of the files read, in bytes.
    pub read_bytes: u64,
    /// Bytes added to the repository.
    pub added_bytes: u64,
    /// Paths that could not be backed up. The list may be truncated.
    pub lacking: Vec<String>,
    /// Synced folders on this machine whose latest changes are not in the backup, because they had not been saved yet.
    /// Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<String>,
    /// True if the target is a local directory.
    pub is_disk: bool,
    /// Human-readable warnings. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Output of `backup verify --json`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupVerifyReport {
    /// Name of the backup.
    pub name: String,
    /// Number of snapshots in the repository.
    pub snapshots: u64,
    /// Number of bytes read.
    pub bytes: u64,
    /// Number of randomly chosen files that were restored and matched the stored files.
    pub compared_files: u64,
    /// Human-readable warnings. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Output of `backup prune --json`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupPruneReport {
    /// Name of the backup.
    pub name: String,
    /// Number of snapshots deleted, or that would be deleted with `--dry-run`.
    pub snapshots: u64,
    /// Files and folders that are no longer stored in the network. All their snapshots are deleted.
    pub names: Vec<String>,
    /// Removed files and folders whose snapshots are kept, because an offline machine may have restored them. Omitted
    /// if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<String>,
    /// The offline machines that may have restored the entries in `kept`. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<LabelledPeer>,
    /// Permanently lost items that are removed from their snapshots. The list may be truncated. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// Approximate number of bytes freed.
    pub freed_bytes: u64,
    /// True if the space becomes free only after 30 days, because a friend keeps the backup. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delayed: bool,
    /// True if this was a dry run, so nothing was changed.
    pub dry_run: bool,
}

/// Output of `backup restore --json`: one line per stored file or folder.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupRestoreLine {
    /// Name of the stored file or folder, or its file name if it was added without a name.
    pub name: String,
    /// Time of the snapshot that was used.
    pub time: String,
    /// CID of the restored content; `null` if it was not restored.
    pub cid: Option<String>,
    /// Content size in bytes.
    pub size: u64,
    /// True if the file or folder was already stored in the network.
    pub existed: bool,
    /// True if the result contains everything that the original version had.
    pub complete: bool,
    /// Paths that are missing, or were taken from an earlier snapshot. The list may be truncated.
    pub lacking: Vec<String>,
    /// True if the restore repaired stored versions that had lost data. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mended: bool,
    /// True if the stored file or folder is still missing data: the paths in `lacking`, or an unlisted part if
    /// `lacking` is empty. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub still_lost: bool,
    /// With `still_lost`: true if all files are present, and only their attributes or the two-way sync state are lost.
    /// Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_all_files: bool,
    /// The name under which the backup's files were stored, if it differs from `name`. With `still_lost`, it contains
    /// only the backup's copies of the lost paths. Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_as: Option<String>,
    /// True if the backup contains changes that never reached the network. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ahead: bool,
    /// With `still_lost`: paths that are also missing from `restored_as`, or were taken from an earlier snapshot. The
    /// list may be truncated. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<String>,
    /// Times of the last snapshots of other folders that once had this name. Pass one to `--at` to restore that folder.
    /// Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namesakes: Vec<String>,
    /// Why the restore failed. Omitted on success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}
