//! What `network` and `web` answer.

use serde::{Deserialize, Serialize};

pub use crate::service::carry::survey::{CarriedContent, KeepContent};

/// `network show --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NetworkPage {
    /// What people call it.
    pub name: String,
    /// Whether one has to be let in.
    pub private: bool,
    /// This machine first, then the others, last seen first.
    pub members: Vec<Member>,
    /// Counts the network's keys.
    pub key_version: u64,
    /// Machines that were shut out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shut_out: Vec<Named>,
    /// Where this machine keeps the network's recovery code, as long as it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_file: Option<String>,
}

/// A machine, by its id and what people call it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Named {
    /// Its peer id.
    pub peer_id: String,
    /// What people call it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
}

/// `network rotate --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RotatedKey {
    /// What people call the network.
    pub name: String,
    /// Counts its keys.
    pub key_version: u64,
    /// Machines that get the new key.
    pub members: usize,
    /// All that were shut out, now or before.
    pub shut_out: Vec<Named>,
}

/// A machine of the network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// Its peer id.
    pub peer_id: String,
    /// What people call it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// When it was last connected to this one.
    pub last_seen: String,
    /// Whether it is this one.
    pub this: bool,
}

/// `network code --json`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CodeLine {
    /// The join code.
    pub code: String,
    /// Where this machine keeps the network's recovery code, as long as it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_file: Option<String>,
}

/// What a daemon answers that is asked to join another network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JoinedNetwork {
    /// What people call it.
    pub name: String,
    /// The daemon starts its node again for that, and answers nobody meanwhile.
    pub restarts: bool,
    /// What it takes along.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<CarriedContent>,
}

/// `web --json`. Whoever has a link can do what the command line can.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DashboardLink {
    /// For a browser on this machine.
    pub url: String,
    /// All that lead to the dashboard, that one first; the others are for other machines.
    pub urls: Vec<String>,
}

/// `network new-identity --json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewIdentity {
    /// The machine's peer id from now on.
    pub peer_id: String,
    /// The one that it had: what it published stays published by it.
    pub before: String,
}

/// What is wrong with the identity of a machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IdentityFault {
    /// Another running machine has it too, and goes on with it: this one adds nothing.
    Copied,
    /// Another running machine has it too, and adds nothing.
    CopyElsewhere,
    /// It was shut out of the network.
    ShutOut,
}
