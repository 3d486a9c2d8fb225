//! Defines the JSON output of `network` and `web`.

pub use p2p_node_content::migrate::survey::{KeepContent, MigratedContent};
use serde::{Deserialize, Serialize};

/// Output of `network show --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NetworkReport {
    /// Name of the network.
    pub name: String,
    /// Whether joining the network requires a code.
    pub private: bool,
    /// The machines: this machine first, then the most recently seen.
    pub members: Vec<NetworkMember>,
    /// Version of the network key, increased by each rotation.
    pub key_version: u64,
    /// Machines that were locked out by a key rotation. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shut_out: Vec<LabelledPeer>,
    /// Machines that were drained or forgotten, most recent first. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<LabelledPeer>,
    /// Path of the recovery code on this machine. Omitted if the file does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_file: Option<String>,
}

/// A machine's peer id and label.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LabelledPeer {
    /// The machine's peer id.
    pub peer_id: String,
    /// The machine's label. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
}

/// Output of `network forget --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForgottenMachines {
    /// The machines that were removed from the network.
    pub forgotten: Vec<LabelledPeer>,
    /// Stored files and folders whose current version has data that no connected machine has.
    pub lost: Vec<String>,
    /// Stored files and folders in which only earlier versions have data that no connected machine has.
    pub lost_history: Vec<String>,
    /// Human-readable warnings about these losses and other consequences.
    pub warnings: Vec<String>,
}

/// Output of `network rotate --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RotatedKey {
    /// Name of the network.
    pub name: String,
    /// Version of the network key, increased by each rotation.
    pub key_version: u64,
    /// Number of machines that receive the new key.
    pub members: usize,
    /// All machines locked out by this or an earlier rotation.
    pub shut_out: Vec<LabelledPeer>,
    /// After a lock-out: which passwords were revoked, and on which machines they still work. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A machine of the network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NetworkMember {
    /// The machine's peer id.
    pub peer_id: String,
    /// The machine's label. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// Time of the last connection to the machine.
    pub last_seen: String,
    /// True for the local machine.
    pub this: bool,
}

/// Output of `network code --json`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinCodeReport {
    /// The join code.
    pub code: String,
    /// Path of the recovery code on this machine. Omitted if the file does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_file: Option<String>,
}

/// The daemon's response to a request to join a network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JoinedNetwork {
    /// Name of the network.
    pub name: String,
    /// Whether the daemon restarts its node to join. It is unavailable during the restart.
    pub restarts: bool,
    /// Summary of the migrated content. Omitted if there was no migration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<MigratedContent>,
}

/// Output of `web --json`. The links give the same access as the command line.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DashboardLink {
    /// Login link for a browser on this machine.
    pub url: String,
    /// All login links: `url` first, then the links for other machines.
    pub urls: Vec<String>,
    /// Token for the HTTP API. WebDAV and restic also accept it as a password.
    #[serde(default)]
    pub token: String,
    /// Password that works only for restic.
    #[serde(default)]
    pub restic_password: String,
    /// Password that works only for the drive (WebDAV), with any user name.
    #[serde(default)]
    pub drive_password: String,
}

/// Output of `network new-identity --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewIdentity {
    /// The new peer id.
    pub peer_id: String,
    /// The previous peer id, which remains the publisher of existing content.
    pub before: String,
}

/// A problem with this machine's identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IdentityFault {
    /// This machine is a copy of another running machine and has the same identity. This machine cannot add content.
    Copied,
    /// A copy of this machine is running elsewhere with the same identity. The copy cannot add content.
    CopyElsewhere,
    /// This machine was locked out of the network.
    ShutOut,
    /// This machine was removed with `network forget`, and waits for `network join`.
    Forgotten,
}
