//! Defines the JSON output of `erase`.

pub use p2p_node_vfs::ErasureWait;
use serde::{Deserialize, Serialize};

use super::LabelledPeer;

/// Output of `erase REF --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EraseReport {
    /// Name of the stored folder.
    pub name: String,
    /// True if this was a dry run, so nothing was changed. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// The machine on which the erasure had been begun; `null` if this command begins it.
    pub begun_by: Option<LabelledPeer>,
    /// The erasures that had already begun, and that the command agrees to.
    pub requests: Vec<ErasureRequestLine>,
    /// The erased paths: the file's own, its former paths, and its conflict copies.
    pub paths: Vec<String>,
    /// Number of versions and snapshots that have one of the paths.
    pub versions: u64,
    /// Whether the file is also deleted from the current version.
    pub current: bool,
    /// Bytes that are freed, for one copy.
    pub bytes: u64,
    /// Current files that have the same content, and are not erased.
    pub same_content: Vec<String>,
    /// Other paths that have had the same content or may hold a draft of it, and are not erased.
    pub related: Vec<String>,
    /// Current files that once had one of the `paths`. Their versions from that time stay under that path.
    pub former_holders: Vec<String>,
    /// Whether the content could be read, and every folder searched for `same_content` and `related`.
    pub searched_all: bool,
    /// CIDs of this machine's pins that keep the content.
    pub pins: Vec<String>,
    /// Ids of the share links to the erased path, which are revoked.
    pub revoked_links: Vec<String>,
    /// Ids of the share links that serve a file in `same_content`.
    pub other_links: Vec<String>,
    /// Machines that have left the network, from whose disks nothing is erased.
    pub departed: Vec<LabelledPeer>,
    /// What the erasure still waits for. Empty in a dry run.
    pub waits_for: Vec<ErasureWaitLine>,
    /// Error message, present if too few machines confirmed the request (exit code 5).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short: Option<String>,
}

/// An erasure that a machine has begun.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ErasureRequestLine {
    /// Identifies the erasure.
    pub id: String,
    /// The machine on which it began.
    pub begun_by: LabelledPeer,
    /// The paths that it erases.
    pub paths: Vec<String>,
}

/// One thing that an erasure waits for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ErasureWaitLine {
    /// The machine that has not finished.
    pub machine: LabelledPeer,
    /// Why: `confirmation`, `own_versions`, `other_versions`, `departed_versions`, `unreadable`, `revived`, `pin`,
    /// `backup`, `friend` or `freeing`.
    pub reason: ErasureWait,
    /// Whether the machine is connected.
    pub online: bool,
}

/// Output of `erase --json`: one line per unfinished erasure.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ErasureLine {
    /// Name of the stored folder.
    pub name: String,
    /// When the erasure began.
    pub time: String,
    /// The machine on which it began.
    pub begun_by: LabelledPeer,
    /// What it still waits for.
    pub waits_for: Vec<ErasureWaitLine>,
}
