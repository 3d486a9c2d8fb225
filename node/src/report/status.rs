//! What `status` answers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::IdentityFault;
use crate::store::DiskStatus;

/// `status --json`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Status {
    /// This node.
    pub peer_id: String,
    /// What people call it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// Where it is reached, `/p2p/…` at the end.
    pub listen: Vec<String>,
    /// What people call the network.
    pub network: String,
    /// Whether one has to be let in.
    #[serde(default)]
    pub private: bool,
    /// The program's version.
    pub version: String,
    /// Seconds since it started.
    pub uptime: f64,
    /// Connected peers.
    pub peers: usize,
    /// Storing peers that a chunk could be placed on now, this node not counted.
    pub known_peers: usize,
    /// Chunks here, replicas and caches.
    pub chunks: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The most that they may take.
    pub capacity: u64,
    /// How replication is doing.
    pub replication: Replication,
    /// Chunks that were found damaged here and have not come again.
    pub damaged: u64,
    /// What went over the wire as chunks.
    pub transfers: Transfers,
    /// What works in the background.
    pub work: Vec<Work>,
    /// It hands its share over, and takes nothing more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// Over a third of the storing peers are away at once: before others take over what these hold, they are waited for
    /// eight times as long as the repair delay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cautious: bool,
    /// The catalogue has no room for all that is published: what it refused is not listed here, and its chunks are not kept.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub catalogue_full: bool,
    /// It has all that was settled under names without it, so that what it says counts for `--fresh`.
    #[serde(default)]
    pub complete: bool,
    /// Machines on the local network that are of another network.
    #[serde(default)]
    pub strangers: usize,
    /// What `p2p-node network new-identity` mends, here or on another machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<IdentityFault>,
    /// The disk that the chunks are on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskStatus>,
    /// Why no other machine was reached since the start, in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alone: Option<String>,
    /// What is wrong with this machine's clock, in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wrong_clock: Option<String>,
}

/// A piece of background work.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Work {
    /// What it is called.
    pub name: String,
    /// `idle`, `working`, `waiting` or `failed`.
    pub state: String,
    /// How much of what it does now is done, in a unit of its own.
    pub done: u64,
    /// Of how much, where that is known.
    pub total: Option<u64>,
    /// How much is done a second, where something is.
    pub rate: Option<f64>,
}

/// How replication is doing.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Replication {
    /// Copies that this node asks for.
    pub factor: u8,
    /// Chunks that this node should hold.
    pub duty: u64,
    /// Of those, not here yet.
    pub missing: u64,
    /// Of those that this node should hold, chunks with fewer copies than wanted on machines that can be reached now.
    pub under_replicated: u64,
    /// Copies that are being made now.
    pub in_flight: u64,
    /// How long what is missing takes at the pace that is allowed, at least; `null`: nothing is.
    pub eta_seconds: Option<f64>,
    /// Chunks that this node should hold by how many copies there are of each, as far as is known.
    pub copies: BTreeMap<u8, u64>,
}

/// Bytes of the transfer protocol since the start: every frame, whatever it says.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Transfers {
    /// Sent to peers.
    pub sent_bytes: u64,
    /// Received from peers.
    pub received_bytes: u64,
}
