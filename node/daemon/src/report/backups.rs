//! The JSON of `backup` and its commands.

use serde::{Deserialize, Serialize};

use super::LabelledPeer;

/// How a backup stands. If several hold, the first of `damaged`, `failed`, `incomplete` and `behind` is given.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupState {
    /// A run has completed within `--warn-after`.
    Ok,
    /// No run has completed yet, and `--warn-after` is not over.
    New,
    /// No run has completed within `--warn-after`.
    Behind,
    /// The last run left out files that the network could not supply.
    Incomplete,
    /// The last run failed for a reason that needs a person, such as a full disk.
    Failed,
    /// A check has found a fault, and no whole check has passed since.
    Damaged,
    /// A later release has reported it.
    #[default]
    #[serde(other)]
    Unknown,
}

/// Output of `backup --json`: one line for each backup outside the network, as its writer last reported it.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupLine {
    /// The backup's name on its writer.
    pub name: String,
    /// The writer's label, or else its peer id.
    pub label: String,
    /// The writer's peer id.
    pub peer_id: String,
    /// The start of the last run that left nothing out; `null` before the first.
    pub complete_as_of: Option<String>,
    /// When it was last read back without a fault; `null` until then.
    pub checked: Option<String>,
    /// How it stands.
    pub state: BackupState,
    /// From when on it counts as behind, unless a run completes.
    pub behind_from: String,
    /// What it leaves out on purpose, in words. Omitted if nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
    /// Where it is, without the login. Only on the writer, like all that follows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// Set while a run or a check works on it. Otherwise its disk can be unplugged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<BackupProgress>,
    /// What is damaged, why the last run failed, or what it left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The bytes of old snapshots that wait for `backup prune`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prunable_bytes: Option<u64>,
    /// The host whose stale restic lock keeps old snapshots from being removed. Only on its writer; omitted if none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale_lock: Option<String>,
    /// True if snapshots have vanished from its target. Only on its writer; omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_snapshots: bool,
    /// The first things that it has lost for good, which `backup prune` gives up. Omitted if none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// True if its password was changed with another program. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_password: bool,
    /// Why no check has come to its end for two weeks. Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<String>,
}

/// How far a run or a check is.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupProgress {
    /// The bytes that are done.
    pub bytes: u64,
    /// All bytes; `null` if that is not known yet.
    pub total_bytes: Option<u64>,
}

/// Output of `backup add --json`, and of `backup rm --json`.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupAccess {
    /// The backup's name.
    pub name: String,
    /// Where it is, without the login.
    pub target: String,
    /// Its password if p2p-node has made it, and else `null`.
    pub password: Option<String>,
    /// True if the repository was made now.
    pub created: bool,
    /// True if it is on the disk of the data directory.
    pub shares_disk: bool,
    /// The seconds between two runs; 0 after `rm`.
    pub every: u64,
    /// The stored names that it has. Empty for everything.
    pub only: Vec<String>,
}

impl std::fmt::Debug for BackupAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupAccess").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Output of `backup run --json`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupRunReport {
    /// The backup after the run.
    #[serde(flatten)]
    pub backup: BackupLine,
    /// The snapshots that were written.
    pub snapshots: u64,
    /// The names that the backup had already.
    pub unchanged: u64,
    /// The files that were read.
    pub read_files: u64,
    /// Their size.
    pub read_bytes: u64,
    /// By how much the repository has grown.
    pub added_bytes: u64,
    /// The first paths that were left out.
    pub lacking: Vec<String>,
    /// This machine's folders whose last changes the run could not get, because they are in no version. Omitted if none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<String>,
    /// True if the target is a directory.
    pub is_disk: bool,
    /// What the user should know beside that. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Output of `backup verify --json`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupVerifyReport {
    /// The backup's name.
    pub name: String,
    /// The snapshots in the repository.
    pub snapshots: u64,
    /// The bytes that were read.
    pub bytes: u64,
    /// The random files that were restored, and are equal to the stored ones.
    pub compared_files: u64,
    /// What the user should know beside that. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Output of `backup prune --json`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupPruneReport {
    /// The backup's name.
    pub name: String,
    /// The snapshots that go.
    pub snapshots: u64,
    /// The names that are no longer stored, and lose all their snapshots.
    pub names: Vec<String>,
    /// The removed names whose snapshots stay, because an offline machine may have restored them. Omitted if none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<String>,
    /// Those machines. Omitted if none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<LabelledPeer>,
    /// The first things that were lost, and are taken out of their snapshots. Omitted if none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// About the space that comes free.
    pub freed_bytes: u64,
    /// True if nothing was changed.
    pub dry_run: bool,
}

/// Output of `backup restore --json`: one line for each name.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BackupRestoreLine {
    /// The name, or the file name of content without one.
    pub name: String,
    /// The time of its snapshot.
    pub time: String,
    /// Its root; `null` if it was not restored.
    pub cid: Option<String>,
    /// Its content bytes.
    pub size: u64,
    /// True if the network had it already.
    pub existed: bool,
    /// True if it has all that its version had.
    pub complete: bool,
    /// The first paths that are missing, or come from an earlier snapshot.
    pub lacking: Vec<String>,
    /// True if its stored versions got back what they had lost. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mended: bool,
    /// True if the stored name still lacks the paths in `lacking`, or more if that is empty. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub still_lost: bool,
    /// With `still_lost`, true if only attributes or the two-way state are lost. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_all_files: bool,
    /// The other name that has the backup's files, or those at the lost paths. Omitted if none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_as: Option<String>,
    /// Whether the backup has changes that the network has never heard of. Omitted if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ahead: bool,
    /// With `still_lost`, the first paths that the other name lacks too, or has from an earlier snapshot. Omitted if none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<String>,
    /// The times of other folders' last snapshots under this name, for `--at`. Omitted if none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namesakes: Vec<String>,
    /// Why it was not restored. Omitted if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}
