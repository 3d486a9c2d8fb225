//! Defines the JSON output for the DHT's routing table and lookups.

use serde::{Deserialize, Serialize};

use super::LabelledPeer;

/// Output of `dht --json`: this machine's Kademlia routing table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RoutingTable {
    /// This machine's key in hexadecimal: the SHA-256 hash of its peer id.
    pub key: String,
    /// The buckets that are not empty, nearest first.
    pub buckets: Vec<RoutingBucket>,
}

/// The peers of a routing table within one range of distances.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RoutingBucket {
    /// The position of the highest bit in which the peers' keys differ from this machine's, from 0 to 255. Half of all
    /// keys belong to bucket 255.
    pub index: u32,
    /// The peers, nearest first. They need not be connected.
    pub peers: Vec<LabelledPeer>,
}

/// Output of `dht REF --json`: a Kademlia lookup for one chunk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Lookup {
    /// CID of the chunk.
    pub cid: String,
    /// The chunk's key in hexadecimal: the SHA-256 hash of its multihash.
    pub key: String,
    /// The peers that the lookup sent a request.
    pub asked: Vec<QueriedPeer>,
    /// The 20 nearest of the peers that answered and this machine, nearest first.
    pub closest: Vec<ClosePeer>,
}

/// A peer that a lookup sent a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueriedPeer {
    /// The machine's peer id.
    pub peer_id: String,
    /// The machine's label. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// Whether it answered before the lookup ended.
    pub answered: bool,
}

/// A machine that is near to a chunk's key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClosePeer {
    /// The machine's peer id.
    pub peer_id: String,
    /// The machine's label. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The XOR of the machine's key and the chunk's, in hexadecimal.
    pub distance: String,
    /// Whether it has the chunk, as a copy or an extra copy; `null` if it did not say.
    pub holds: Option<bool>,
    /// True for the machine that ran the lookup. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub this: bool,
}
