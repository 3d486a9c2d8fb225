//! Defines the JSON output of the commands, and the options of `add`.
//!
//! The daemon sends these objects and `--json` prints them. Sizes are in bytes, durations in seconds, times in RFC 3339
//! UTC, peer ids in base58, and CIDs are CIDv1 in base32. Fields may be added but are never renamed.

mod access;
mod backups;
mod build;
mod dht;
mod erase;
mod friends;
mod household;
mod names;
mod network;
mod past;
mod status;
mod sync;
mod time;
mod writes;

use std::collections::BTreeMap;

pub use p2p_node_store::{DiskState, DiskStatus};
use serde::{Deserialize, Serialize};

pub(crate) use self::time::rfc3339_ago;
pub use self::{
    access::{
        CertificateReport, DevicePassword, GrantState, LinkReach, LoginCode, LoginKind, LoginLine, MountReport,
        ShareLine,
    },
    backups::{
        BackupAccess, BackupLine, BackupProgress, BackupPruneReport, BackupQuota, BackupRestoreLine, BackupRunReport,
        BackupState, BackupVerifyReport,
    },
    build::display_name,
    dht::{ClosePeer, Lookup, QueriedPeer, RoutingBucket, RoutingTable},
    erase::{EraseReport, ErasureLine, ErasureRequestLine, ErasureWait, ErasureWaitLine},
    friends::{FriendLine, FriendOfferReport, FriendRelayReport, FriendRemoveReport, FriendRewindReport, FriendState},
    household::{
        Alert, AlertChange, AlertEvent, AlertReceiverLine, ArchiveReport, MachineFolder, MachinePin, RestoreTestReport,
        SiteReport, UnsavedMachine, WhatIfReport,
    },
    names::{CopiesLine, OtherVersion, RemovalScope, RemovedLine},
    network::{
        DashboardLink, ForgottenMachines, IdentityFault, JoinCodeReport, JoinedNetwork, KeepContent, LabelledPeer,
        MigratedContent, NetworkMember, NetworkReport, NewIdentity, RotatedKey,
    },
    past::{DiffLine, DiskUsageReport, ForgetReport, PathEvent, RemovedPathLine, UsageLine, VersionChanges},
    status::{
        MachineReport, MachineState, ReplicationStatus, SafetyLevel, SafetyReport, StatusOverview, StatusReport,
        TaskReport, TransferTotals, UnreadableLine,
    },
    sync::{
        ConflictCopyLine, ConflictLine, ConflictResolution, SyncLine, SyncState, SyncVerifyReport, WaitingLine,
        WaitingReason,
    },
    time::{rfc3339, rfc3339_in, timestamp_now},
    writes::{NoticeLine, UnpublishedReport},
};

/// The type of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EntryKind {
    /// A file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// Encrypted content, whose type is hidden.
    Encrypted,
}

/// How the encryption key is chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Encryption {
    /// A random key, so that identical files cannot be recognised.
    Random,
    /// A key derived from the content and the network's secret.
    Convergent,
}

/// How files are split into chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChunkerChoice {
    /// Fixed chunk size in bytes, 1 KiB to 2 MiB.
    Size(u32),
    /// Content-defined chunking.
    Fastcdc,
}

impl Default for ChunkerChoice {
    fn default() -> Self {
        Self::Size(1 << 20)
    }
}

/// Options of `add`, applied to each path.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AddOptions {
    /// Publish under this name.
    pub name: Option<String>,
    /// Number of copies, 1 to 16. Defaults to the daemon's setting.
    pub replicas: Option<u8>,
    /// How to split files into chunks.
    pub chunker: ChunkerChoice,
    /// Keep modes and modification times.
    pub preserve: bool,
    /// Store no modes and times, even if the name's last version has them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_preserve: bool,
    /// Store locally and replicate in the background.
    pub local: bool,
    /// Return once every chunk has this many confirmed copies.
    pub wait: Option<u8>,
    /// Return once the loss of any one site would not lose the new version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wait_sites: bool,
    /// Number of versions to keep, including this one; 0 keeps all. Defaults to 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<u64>,
    /// Encryption mode. Content is unencrypted by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypt: Option<Encryption>,
    /// Patterns of paths to skip, in `.gitignore` syntax.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exclude: Vec<String>,
    /// Skip other file systems mounted inside a directory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub one_file_system: bool,
    /// Read every file, even if it seems unchanged since the last add.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reread: bool,
    /// If the path is a symbolic link, add the link instead of its target.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_dereference: bool,
    /// Skip unreadable files instead of failing. Defaults to the daemon's setting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_going: Option<bool>,
    /// Allow empty content as the next version of a name that has content.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_empty: bool,
    /// Publish as the next version of the name, even if other machines have added versions of it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
    /// Put the content into this folder, `NAME` or `NAME/path`, under its file name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub into: Option<String>,
    /// With `into`: if the file name is already used by different content, add a number to it instead of replacing that
    /// content.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_both: bool,
    /// With `into`: store the content without publishing it. The command line then combines several staged adds into
    /// one version.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stage: bool,
}

/// Requested and confirmed numbers of copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConfirmedCopies {
    /// Number of copies requested.
    pub wanted: u8,
    /// Lowest number of confirmed copies of any chunk.
    pub min: u8,
}

/// Output of `add --json` and `import --json`: one line per path or root.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Added {
    /// CID of the content.
    pub cid: String,
    /// Decryption key, for use as `CID#KEY`. Present only for encrypted content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The path as given; `-` for standard input.
    pub path: String,
    /// Content size in bytes.
    pub size: u64,
    /// Number of distinct chunks.
    pub chunks: u64,
    /// Number of chunks that this machine did not have before.
    pub chunks_new: u64,
    /// Requested and confirmed copies.
    pub replicas: ConfirmedCopies,
    /// Elapsed time in seconds.
    pub seconds: f64,
    /// Warnings, such as too few machines for all copies. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Error message, present if some machines did not confirm their copy (exit code 5).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short: Option<String>,
    /// Paths that could not be read (exit code 7). When adding under a name, these keep their content from the previous
    /// version. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<SkippedFile>,
    /// Informational messages, for example about paths that were excluded automatically. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Reference to the content in the stored folder that it was added to. Present only with `--into`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_as: Option<String>,
    /// Exclude patterns that matched nothing. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<String>,
    /// CID of the stored modes, owners, hard links and extended attributes, if any. Present only with `--into`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attributes: Option<String>,
}

/// A path that `add` could not read, or that `get` could not write unchanged.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SkippedFile {
    /// The path, in the form that you would type it.
    pub path: String,
    /// Human-readable reason.
    pub reason: String,
}

/// Progress of a command such as `add` or `get`. Except for `pending_bytes`, the counters never decrease.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct ProgressReport {
    /// Content bytes read (`add`) or written (`get`) so far.
    pub bytes: u64,
    /// Total content bytes; `null` if unknown.
    pub total_bytes: Option<u64>,
    /// The part of `bytes` that other machines have yet to confirm. Omitted if 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub pending_bytes: u64,
    /// Number of chunks processed.
    pub chunks: u64,
    /// Number of chunk copies confirmed by other machines.
    pub copies: u64,
    /// The item being processed, or `null`.
    pub current: Option<String>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl ProgressReport {
    /// Converts from the service's type.
    pub fn of(now: &p2p_node_util::progress::JobProgress) -> Self {
        let p2p_node_util::progress::JobProgress { bytes, total_bytes, pending_bytes, chunks, copies, current } =
            now.clone();
        Self { bytes, total_bytes, pending_bytes, chunks, copies, current }
    }
}

/// Output of `get --json`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Got {
    /// CID of the downloaded content. For a path inside a directory, the CID at that path.
    pub cid: String,
    /// Path that was written.
    pub path: String,
    /// Content size in bytes.
    pub size: u64,
    /// Elapsed time in seconds.
    pub seconds: f64,
    /// Number of distinct chunks.
    pub chunks: u64,
    /// Bytes received, by peer id. Local reads appear under this machine's id.
    pub from: BTreeMap<String, u64>,
    /// Machine labels, by peer id. Omitted if empty.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Paths that could not be written, or had to be written under another name (exit code 7). Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<SkippedFile>,
    /// Path to which replaced files were moved. Omitted if there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aside: Option<String>,
    /// Notes about what could not be restored at the destination, such as file owners. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Conflicting versions that other machines saved independently of this version. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<OtherVersion>,
}

/// Output of `verify --json`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct VerifyReport {
    /// Number of chunks checked.
    pub chunks: u64,
    /// Total size of these chunks in bytes.
    pub bytes: u64,
    /// Number of damaged local chunks, including earlier damage that was not yet repaired.
    pub damaged: u64,
    /// Number of damaged chunks that were fetched again or are not needed here.
    pub repaired: u64,
    /// Number of chunks that this machine should store but does not have yet.
    pub missing: u64,
    /// Elapsed time in seconds.
    pub seconds: f64,
    /// Additional top-level fields, present only for `verify REF`.
    #[serde(flatten)]
    pub dag: Option<VerifyDagReport>,
}

/// Additional fields for `verify REF --json`. With a reference, `missing` counts the chunks that no reachable machine
/// has.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct VerifyDagReport {
    /// CID of the content.
    pub cid: String,
    /// Number of chunks with at least one copy, but fewer than requested.
    pub under_replicated: u64,
    /// Number of copies requested.
    pub wanted: u8,
    /// Number of chunks that each machine holds, by peer id. Includes this machine.
    pub holders: BTreeMap<String, u64>,
    /// Machine labels, by peer id. Omitted if empty.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Whether the published list of chunks matches the content.
    pub manifest: ManifestCheck,
    /// Number of the content's chunks that are missing from the published list.
    pub unlisted: u64,
    /// Number of chunks in the published list that are not part of the content.
    pub surplus: u64,
    /// Number of files that cannot be read. A folder whose list of files is lost counts as one.
    #[serde(default)]
    pub lost_files: u64,
    /// Paths of the unreadable files, relative to the content; `.` means the content itself. Limited to 512 KiB in
    /// total. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
}

/// Result of comparing content with its published list of chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ManifestCheck {
    /// There is no list, because this CID is not published as a separate entry.
    None,
    /// The list matches the content.
    Equal,
    /// The list has missing or extra chunks.
    Differs,
    /// The list cannot be read in full.
    Unreadable,
}

/// Output of `stat REF --json`: where the content is currently stored in the network.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StatReport {
    /// CID of the content.
    pub cid: String,
    /// Type of the content.
    pub kind: EntryKind,
    /// Content size in bytes.
    pub size: u64,
    /// Number of distinct chunks.
    pub chunks: u64,
    /// Numbers of copies, not counting cached copies.
    pub replicas: StatCopies,
    /// Conflicting versions that other machines saved independently of this version. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<OtherVersion>,
    /// Number of chunks that each machine stores as copies, by peer id.
    pub holders: BTreeMap<String, u64>,
    /// Machine labels, by peer id. Omitted if empty.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Location of each chunk. Omitted with `--no-placement`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Vec<PlacementLine>>,
}

/// Numbers of copies across the chunks of a file or directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StatCopies {
    /// Number of copies requested.
    pub wanted: u8,
    /// Lowest number of copies of any chunk.
    pub min: u8,
    /// Highest number of copies of any chunk.
    pub max: u8,
}

/// The machines that hold one chunk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PlacementLine {
    /// CID of the chunk.
    pub cid: String,
    /// Chunk size in bytes.
    pub size: u64,
    /// Peer ids of the machines that store a copy.
    pub holders: Vec<String>,
    /// Peer ids of the machines that have a cached copy.
    pub cached: Vec<String>,
}

/// Output of `stat --local --json`: one line per chunk on this machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LocalChunk {
    /// CID of the chunk.
    pub cid: String,
    /// Chunk size in bytes.
    pub size: u64,
    /// Why this machine has the chunk: `replica`, `cache` or `pending`.
    pub role: String,
    /// Number of copies requested.
    pub wanted: u8,
}

/// Output of `peers --json`: one line per connected machine.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerLine {
    /// The machine's peer id.
    pub peer_id: String,
    /// The machine's label. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The machine's multiaddrs.
    pub addresses: Vec<String>,
    /// Round-trip time in seconds; `null` until measured.
    pub latency: Option<f64>,
    /// Program and version that the machine reports; `null` if unknown.
    pub agent: Option<String>,
    /// How the machine was found: `mdns`, `kademlia`, `bootstrap`, `incoming` or `manual`.
    pub source: String,
    /// `direct`, or `relayed` if connections pass through another machine.
    #[serde(default)]
    pub path: String,
}

/// Output of `ls --json`: one line per entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CatalogueLine {
    /// The entry's name, or its label if it is unnamed.
    pub name: String,
    /// CID of the content.
    pub cid: String,
    /// Type of the content.
    pub kind: EntryKind,
    /// Content size in bytes.
    pub size: u64,
    /// Peer id of the publishing machine.
    pub publisher: String,
    /// Label of the publishing machine. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publisher_label: Option<String>,
    /// Version number, starting at 1.
    pub version: u64,
    /// Time of publication.
    pub updated: String,
    /// How the entry is pinned. Present only for `ls --pinned`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned: Option<PinnedBy>,
    /// True if this machine lacks part of the pinned version. Present only for `ls --pinned`, and omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
    /// Conflicting versions that other machines saved independently of this version. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<OtherVersion>,
}

/// How the content is pinned.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PinnedBy {
    /// By name: the pin follows new versions.
    Name,
    /// By CID: the pinned content is fixed.
    Cid,
}

/// Output of `pin --json`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PinReport {
    /// CID of the content.
    pub cid: String,
    /// The entry's name, or its label if it is unnamed.
    pub name: String,
    /// How the content is pinned.
    pub pinned: PinnedBy,
    /// Content size in bytes.
    pub size: u64,
    /// Number of the content's chunks on this machine, including those that store its list of chunks.
    pub chunks: u64,
    /// Total size of these chunks in bytes.
    pub bytes: u64,
    /// Elapsed time in seconds.
    pub seconds: f64,
}

/// Output of `unpin --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnpinReport {
    /// CID of the content.
    pub cid: String,
    /// The name that was pinned; `null` if pinned by CID.
    pub name: Option<String>,
}

/// Output of `ls REF --json`: one line per directory entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DirectoryLine {
    /// The entry's name.
    pub name: String,
    /// The entry's CID.
    pub cid: String,
    /// Type of the content.
    pub kind: EntryKind,
    /// Content size in bytes.
    pub size: u64,
    /// Conflicting versions that other machines saved independently of this version. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<OtherVersion>,
}

/// Output of `watch --json`: one line per update.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Update {
    /// `added`, `updated` or `removed`.
    pub event: String,
    /// CID of the content.
    pub cid: String,
    /// The entry's name, or its label if it is unnamed.
    pub name: String,
    /// Content size in bytes.
    pub size: u64,
    /// Peer id of the publishing machine.
    pub publisher: String,
    /// Label of the publishing machine. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publisher_label: Option<String>,
    /// Version number, starting at 1.
    pub version: u64,
    /// Time of publication.
    pub time: String,
    /// Position in this machine's change log. Pass it to `watch --since` to resume.
    pub position: u64,
}

/// Output of `rm --json`, `restore --json`, `mv --json` and `mkdir --json`: one line per entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Changed {
    /// CID of the content.
    pub cid: String,
    /// The entry's name, or its label if it is unnamed.
    pub name: String,
    /// Number of the version that records the change.
    pub version: u64,
    /// Reference to the file or folder that `restore NAME/path` restored. Omitted for other commands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<String>,
    /// Warnings, also printed on standard error. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Error message, present if too few machines confirmed the change (exit code 5).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short: Option<String>,
}

/// Output of `find --json`: one line per match, and one per part that could not be searched.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FoundLine {
    /// The path for display, starting with a name or label.
    pub path: String,
    /// Reference to the match, for use with commands such as `get`.
    pub reference: String,
    /// The last component of the path.
    pub name: String,
    /// CID of the content. Omitted if `skipped` is present.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cid: Option<String>,
    /// Type of the content. Omitted if `skipped` is present.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<EntryKind>,
    /// Content size in bytes, as far as it can be read.
    pub size: u64,
    /// Why this path could not be searched (exit code 7). Omitted for a match.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<String>,
    /// True for a current file that the dashboard hides, such as one in `@eaDir`. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unlisted: bool,
}

/// Output of `gc --json`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct GcReport {
    /// Number of chunks deleted.
    pub chunks_freed: u64,
    /// Total size of the deleted chunks in bytes.
    pub bytes_freed: u64,
    /// Number of chunks that are no longer needed but cannot be deleted yet.
    pub kept_in_grace: u64,
    /// Elapsed time in seconds.
    pub seconds: f64,
}

/// Output of `drain --json`.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
pub struct DrainReport {
    /// Whether the machine is draining; false after `--cancel`.
    pub draining: bool,
    /// Machines that did not respond, if that keeps this machine from leaving the network. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<LabelledPeer>,
    /// Names of the folders that this machine still syncs. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub folders: Vec<String>,
    /// Names of the backups that this machine writes. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<String>,
    /// Devices that are logged in to this machine. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
    /// Files that the other machines cannot read (exit code 7). The list may be truncated. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// One message for each folder or file that could not be saved, with the reason (exit code 1). Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<String>,
    /// Number of local chunks that now have copies on other machines.
    pub chunks: u64,
    /// Total size of these chunks in bytes.
    pub bytes: u64,
    /// Requested and confirmed copies on other machines, for the chunk that is missing the most copies. Omitted if
    /// `chunks` is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<ConfirmedCopies>,
    /// Elapsed time in seconds.
    pub seconds: f64,
}

/// Output of `history --json`: one line per version, newest first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VersionLine {
    /// The entry's name, or its label if it is unnamed.
    pub name: String,
    /// Version number, starting at 1.
    pub version: u64,
    /// CID of the content.
    pub cid: String,
    /// Type of the content.
    pub kind: EntryKind,
    /// Content size in bytes.
    pub size: u64,
    /// Peer id of the publishing machine.
    pub publisher: String,
    /// Label of the publishing machine. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publisher_label: Option<String>,
    /// For a two-way folder: the device login that made the change through that machine. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// Time of publication.
    pub time: String,
    /// True if this version records the removal of the content. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// True if this version is kept as the last one of its day or month. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub snapshot: bool,
    /// True for the current version, or for the current state of a path. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub current: bool,
    /// Number of files changed since the version that this one is based on. Omitted for the oldest version, and if
    /// counting would take too long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<VersionChanges>,
    /// If you gave a path inside the stored folder: that path, or the one that the entry had before it was moved.
    /// `cid`, `kind` and `size` then describe that path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// What happened to `path` in this version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<PathEvent>,
    /// If this version has moved the entry away from `path`: its new path. Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<String>,
}
