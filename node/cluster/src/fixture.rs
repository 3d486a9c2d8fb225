//! Shared fixtures for service tests: nodes on the simulated network, identified by a seed.

use std::time::Duration;

use libp2p::{PeerId, identity::Keypair};
use p2p_node_net::{
    Network, protocol_name,
    simulated::{self, SimulatedNetwork},
};
use p2p_node_store::Store;
use p2p_node_util::worker::TaskGroup;

use crate::copies::{references::ReferenceTable, transfer::TransferService};

/// The network's name in tests.
pub const NETWORK: &str = "test";
/// A store capacity that no test fills: 1 GiB.
pub const AMPLE_CAPACITY: u64 = 1 << 30;

/// Derives a key pair from a seed.
pub fn keypair(seed: u8) -> Keypair {
    Keypair::ed25519_from_bytes([seed; 32]).expect("any 32 bytes are a secret key")
}

/// Derives a peer id from a seed.
pub fn peer(seed: u8) -> PeerId {
    keypair(seed).public().to_peer_id()
}

/// The transfer protocol's name in tests.
pub fn transfer_protocol() -> String {
    protocol_name(NETWORK, "transfer")
}

/// Starts nodes that serve chunks.
#[allow(async_fn_in_trait)] // Tests await it on their own task.
pub trait ServeChunks {
    /// Starts a node with a transfer service and an in-memory store.
    async fn serve(&self, seed: u8, capacity_bytes: u64) -> (Network, Store, TransferService);
}

impl ServeChunks for SimulatedNetwork {
    async fn serve(&self, seed: u8, capacity_bytes: u64) -> (Network, Store, TransferService) {
        let (network, store) = (self.join(peer(seed)), Store::in_memory(capacity_bytes));
        let (storing, workers) = (capacity_bytes > 0, TaskGroup::detached());
        let references = ReferenceTable::open(store.clone()).expect("it opens");
        let transfer =
            TransferService::start(network.clone(), store.clone(), references, NETWORK, storing, &workers).await;
        (network, store, transfer.expect("the network accepts streams"))
    }
}

/// Waits until `condition` holds. Panics after a minute.
pub async fn eventually(what: &str, condition: impl FnMut() -> bool) {
    simulated::eventually(what, Duration::from_secs(60), condition).await;
}
