//! Checks that the simulated network passes the same contract tests as real swarms (`swarm.rs`).

use p2p_node::net::{
    Network,
    simulated::{LinkProfile, SimulatedNetwork, Topology, keypair},
};
use p2p_tests::contract;

#[tokio::test(start_paused = true)]
async fn simulated_network_meets_the_contract() {
    let fabric = SimulatedNetwork::new(1, Topology::Full, LinkProfile::LAN);
    let nodes: Vec<Network> = (0..12).map(|number| fabric.join(keypair(number).public().to_peer_id())).collect();
    contract::check_all(&nodes).await;
    contract::check_ban(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn simulated_node_does_not_forward_rejected_gossip() {
    let fabric = SimulatedNetwork::new(1, Topology::Full, LinkProfile::LAN);
    let nodes: Vec<Network> = (0..3).map(|number| fabric.join(keypair(number).public().to_peer_id())).collect();
    contract::check_gossip_rejection(&nodes).await;
}
