//! Scenarios for publications with several versions, which nodes index by the differences between their manifests.

use std::time::Duration;

use p2p_protocol::replication::KeyRangeSet;
use p2p_simulator::{
    trace::{Edit, TraceEvent},
    world::{World, quick_settings},
};

use crate::steps::{HOUR, MINUTE, apply, held, live, settle, wait};

/// Creates a connected network in which node 0 has published content with two copies and a prefix-tree manifest.
fn network(nodes: usize, chunks: usize, seed: u64) -> World {
    let mut world = crate::steps::network(nodes, seed, quick_settings());
    apply(&mut world, TraceEvent::UsePrefixTrees);
    apply(&mut world, TraceEvent::Add(0, chunks, 2, Duration::ZERO));
    wait(&mut world, MINUTE);
    world
}

/// Publishes versions faster than gossip spreads them.
fn edit(world: &mut World, versions: usize, edit: Edit) {
    for _ in 0..versions {
        apply(world, TraceEvent::Edit(0, edit));
        wait(world, Duration::from_millis(100));
    }
    wait(world, MINUTE);
}

#[test]
fn new_version_writes_only_the_rows_of_the_difference() {
    // The manifest has three levels.
    let mut world = network(4, 2000, 71);
    apply(&mut world, TraceEvent::Pin(3, 0, true));
    wait(&mut world, HOUR);
    for _ in 0..10 {
        let (old, before) = (live(&world), world.stats.clone());
        apply(&mut world, TraceEvent::Stop(2));
        edit(&mut world, 1, Edit::new(2, 1));
        apply(&mut world, TraceEvent::Start(2));
        wait(&mut world, MINUTE);
        let new = live(&world);
        let difference = old.symmetric_difference(&new).count() as u64;
        assert!((1..30).contains(&difference), "{difference} chunks differ");
        // Each of the four nodes writes the differing rows twice: when the new version is added and when the old one is
        // removed. The pin writes them once more.
        assert_eq!(world.stats.row_writes - before.row_writes, (4 * 2 + 1) * difference);
        assert_eq!(world.stats.unsent - before.unsent, old.intersection(&new).count() as u64);
    }
    settle(&mut world);
}

#[test]
fn sleeper_whose_versions_are_all_freed_rebuilds_and_keeps_the_shared_chunks() {
    let mut world = network(5, 200, 72);
    edit(&mut world, 2, Edit::new(10, 3));
    apply(&mut world, TraceEvent::Stop(4));
    let before = held(&world, 4);
    edit(&mut world, 4, Edit::new(10, 3));
    wait(&mut world, quick_settings().grace * 9);
    apply(&mut world, TraceEvent::Start(4));
    let pulls = world.stats.pulls;
    settle(&mut world);
    let after = held(&world, 4);
    assert_eq!((world.stats.broken_steps, world.stats.sweeps), (1, 1));
    assert!(!before.is_subset(&after), "chunks of the old versions are freed");
    assert_eq!(world.stats.pulls - pulls, after.difference(&before).count() as u64, "only new chunks are fetched");
}

#[test]
fn stop_after_any_write_loses_and_leaves_nothing() {
    let mut world = network(3, 100, 73);
    for writes in 0..12 {
        apply(&mut world, TraceEvent::Interrupt(2, writes));
        edit(&mut world, 2, Edit::new(3, 2));
        settle(&mut world);
    }
    assert_eq!((world.stats.interruptions, world.stats.sweeps), (12, 12));
}

#[test]
fn versions_with_reused_numbers_leave_nothing() {
    let mut world = network(3, 20, 74);
    edit(&mut world, 2, Edit::new(10, 9));
    apply(&mut world, TraceEvent::BackUp(0));
    edit(&mut world, 3, Edit::new(10, 9));
    // Two outdated nodes, cut off from the rest, agree on versions whose numbers are already in use elsewhere.
    apply(&mut world, TraceEvent::Partition(vec![1, 2]));
    apply(&mut world, TraceEvent::RestoreBackup(0));
    apply(&mut world, TraceEvent::Join);
    wait(&mut world, MINUTE);
    edit(&mut world, 3, Edit::new(10, 9));
    apply(&mut world, TraceEvent::Heal);
    settle(&mut world);
    assert!(world.stats.sweeps > 0, "a replaced version causes a rebuild");
}

#[test]
fn histories_follow_partial_ranges_as_they_change() {
    let mut world = network(36, 600, 75);
    let is_partial = |world: &World, node: usize| {
        world.nodes[node].disk.covered.values().all(|covered| **covered != KeyRangeSet::all())
    };
    assert!((0..36).all(|node| is_partial(&world, node)));
    apply(&mut world, TraceEvent::Pin(1, 0, true));
    apply(&mut world, TraceEvent::Interrupt(2, 5));
    edit(&mut world, 5, Edit::new(10, 4));
    // The remaining nodes take over wider ranges.
    (8..36).for_each(|node| apply(&mut world, TraceEvent::Stop(node)));
    edit(&mut world, 2, Edit::new(10, 4));
    wait(&mut world, 4 * HOUR);
    assert!((2..8).any(|node| !is_partial(&world, node)));
    (8..36).for_each(|node| apply(&mut world, TraceEvent::Start(node)));
    wait(&mut world, HOUR);
    edit(&mut world, 2, Edit::new(10, 4));
    edit(&mut world, 2, Edit { copies: Some(3), ..Edit::new(10, 4) });
    wait(&mut world, quick_settings().grace + HOUR);
    world.check_settled();
    apply(&mut world, TraceEvent::Remove(0));
    wait(&mut world, quick_settings().grace + HOUR);
    assert!((0..36).all(|node| held(&world, node).is_empty()));
}
