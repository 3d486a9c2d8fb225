//! Helpers that step a network through a scenario and check the model's invariants after every step.

use std::{collections::BTreeSet, time::Duration};

use p2p_protocol::{Key, replication::RepairConfig};
use p2p_simulator::{
    node::NodeId,
    trace::TraceEvent,
    world::{World, quick_settings},
};

pub const HOUR: Duration = Duration::from_secs(3600);
pub const MINUTE: Duration = Duration::from_secs(60);

/// Creates a network of connected nodes.
pub fn network(nodes: usize, seed: u64, settings: RepairConfig) -> World {
    let mut world = World::new(seed, settings);
    for _ in 0..nodes {
        world.join();
    }
    wait(&mut world, MINUTE);
    world
}

pub fn wait(world: &mut World, time: Duration) {
    let until = world.now() + time;
    world.run(until);
    assert_eq!(world.model.violation, None);
}

pub fn apply(world: &mut World, event: TraceEvent) {
    let now = world.now();
    world.schedule(now, event);
    wait(world, Duration::ZERO);
}

/// Returns the chunks on a node's disk.
pub fn held(world: &World, node: NodeId) -> BTreeSet<Key> {
    let rows = world.nodes[node].disk.rows.iter();
    rows.filter(|(_, stored)| stored.held).map(|(key, _)| *key).collect()
}

/// Returns all live chunks.
pub fn live(world: &World) -> BTreeSet<Key> {
    world.model.live().map(|(key, _)| *key).collect()
}

/// Waits until all grace periods and catalogue syncs are over, then checks the steady state.
pub fn settle(world: &mut World) {
    wait(world, quick_settings().grace * 10);
    world.check_settled();
    assert_eq!(world.model.violation, None);
}
