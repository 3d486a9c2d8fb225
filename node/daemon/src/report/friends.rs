//! Defines the JSON output of `friend` and its subcommands.

use serde::{Deserialize, Serialize};

/// What this machine does for a friend.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FriendState {
    /// It has offered space, and the friend has not used the code yet.
    Offered,
    /// It keeps the friend's backup.
    Keeping,
    /// It keeps the backup, but accepts no changes after a rewind until the friend uses a new code.
    Suspended,
    /// It only relays the connection between two other machines.
    Relaying,
}

/// Output of `friend --json`: one line per friend.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FriendLine {
    /// Name of the friend.
    pub name: String,
    /// What this machine does for the friend.
    pub state: FriendState,
    /// Bytes that count against the quota.
    pub used: u64,
    /// The quota in bytes.
    pub size: u64,
    /// The part of `used` that the friend has deleted, and that has not been freed yet.
    pub deleted_bytes: u64,
    /// When the friend last wrote to the backup; `null` if never.
    pub written: Option<String>,
    /// The directory of the backup, which is a restic repository; `null` on a relay.
    pub dir: Option<String>,
    /// The TCP and UDP port on which this machine listens for the friend.
    pub port: u16,
    /// Since when the friend's machine has not been connected. Omitted while it is, or is not expected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apart_since: Option<String>,
    /// When a third of the backup had been deleted. Nothing is freed while this is set. Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mass_deletion: Option<String>,
    /// Why the directory cannot be read, in which case `used` is 0. Omitted if it can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

impl FriendLine {
    /// Returns whether the friend's directory holds a backup, or cannot be read.
    pub(crate) fn has_backup(&self) -> bool {
        self.dir.is_some() && (self.used > 0 || self.problem.is_some())
    }
}

/// Output of `friend add --json`.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
pub struct FriendOfferReport {
    /// The friend, after the change.
    #[serde(flatten)]
    pub friend: FriendLine,
    /// The code for the friend's `backup add` or `backup restore`.
    #[debug(skip)]
    pub code: String,
    /// True if the code contains an address outside the local network.
    pub public: bool,
    /// Human-readable warnings. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Output of `friend relay --json`.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
pub struct FriendRelayReport {
    /// Name of the friend.
    pub name: String,
    /// On the machine that keeps the backup, the code for the relay; otherwise `null`.
    #[debug(skip)]
    pub code: Option<String>,
    /// On the relay, its addresses as `HOST:PORT`, the public ones first.
    pub addresses: Vec<String>,
}

/// Output of `friend rewind --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FriendRewindReport {
    /// Name of the friend.
    pub name: String,
    /// The time to which the backup was rewound.
    pub date: String,
    /// Number of deleted files that are back in the repository.
    pub restored_files: u64,
    /// Number of later files that were set aside.
    pub set_aside_files: u64,
}

/// Output of `friend rm --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FriendRemoveReport {
    /// Name of the former friend.
    pub name: String,
    /// False if nothing was deleted: the disk was not plugged in, the friend never took over the repository that was
    /// in the directory, or this machine only relayed.
    pub deleted: bool,
}
