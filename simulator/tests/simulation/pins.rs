//! Scenarios for pins: whole local copies that do not count as replicas.

use std::time::Duration;

use p2p_simulator::{
    node::NodeId,
    trace::{CHUNK_BYTES, TraceEvent},
    world::{World, quick_settings},
};

use crate::steps::{HOUR, MINUTE, apply, held, live, settle, wait};

/// Chunks per add: enough for a manifest with two leaves and a parent.
const CHUNKS: usize = 200;

/// Creates a connected network in which node 0 has published content with one copy.
fn network(nodes: usize, seed: u64) -> World {
    let mut world = crate::steps::network(nodes, seed, quick_settings());
    apply(&mut world, TraceEvent::Add(0, CHUNKS, 1, Duration::ZERO));
    wait(&mut world, HOUR);
    world
}

fn pinned(world: &World, node: NodeId) -> usize {
    world.nodes[node].disk.rows.values().filter(|stored| stored.held && stored.row.is_pinned()).count()
}

#[test]
fn pin_fetches_each_chunk_once_and_displaces_no_replica() {
    // With this many nodes, most keys are far outside a node's assigned ranges.
    const COUNT: usize = 40;
    let mut world = network(COUNT, 61);
    let (all, before) = (live(&world), world.stats.pulls);
    let had = held(&world, 7).len();
    assert!(had < all.len() / 2, "it has its share");
    let others: Vec<_> = (0..COUNT).filter(|node| *node != 7).map(|node| held(&world, node)).collect();
    apply(&mut world, TraceEvent::Pin(7, 0, false));
    apply(&mut world, TraceEvent::Pin(7, 0, false));
    wait(&mut world, HOUR);
    assert_eq!((pinned(&world, 7), held(&world, 7)), (all.len(), all.clone()));
    assert_eq!(world.stats.pulls - before, (all.len() - had) as u64);
    settle(&mut world);
    let after: Vec<_> = (0..COUNT).filter(|node| *node != 7).map(|node| held(&world, node)).collect();
    assert_eq!((others, world.stats.evicted), (after, 0));
    // The pinned chunks survive short and long restarts.
    for time in [5 * MINUTE, 2 * HOUR] {
        apply(&mut world, TraceEvent::Stop(7));
        wait(&mut world, time);
        apply(&mut world, TraceEvent::Start(7));
        wait(&mut world, HOUR);
        assert_eq!(pinned(&world, 7), all.len());
    }
}

#[test]
fn root_pin_outlives_removal_and_unpinning_frees_its_chunks() {
    let mut world = network(8, 62);
    let all = live(&world);
    apply(&mut world, TraceEvent::Pin(5, 0, false));
    wait(&mut world, HOUR);
    apply(&mut world, TraceEvent::Remove(0));
    settle(&mut world);
    assert_eq!(held(&world, 5), all);
    assert!((0..8).all(|node| node == 5 || held(&world, node).is_empty()), "all other copies are freed");
    apply(&mut world, TraceEvent::Unpin(5, 0));
    settle(&mut world);
    assert!(held(&world, 5).is_empty() && pinned(&world, 5) == 0);
}

/// A root's publications are indexed again when its pin ends, so its chunks do not count as unreferenced.
#[test]
fn unpinned_published_chunks_stay_cached() {
    // With 40 nodes, most chunks are outside the assigned ranges, where only stored chunks are indexed.
    let mut world = network(40, 63);
    let all = live(&world);
    apply(&mut world, TraceEvent::Pin(5, 0, false));
    wait(&mut world, HOUR);
    apply(&mut world, TraceEvent::Unpin(5, 0));
    settle(&mut world);
    assert_eq!((pinned(&world, 5), held(&world, 5), world.stats.freed), (0, all.clone(), 0));
    // The cached copies alone are enough to restore the content after all other disks are wiped.
    world.protect_last_copy = false;
    for node in (0..40).filter(|node| *node != 5) {
        apply(&mut world, TraceEvent::Wipe(node));
    }
    settle(&mut world);
    assert_eq!((world.stats.lost, live(&world)), (0, all));
}

#[test]
fn a_pinned_name_follows_its_versions_and_ends_with_it() {
    let mut world = network(8, 64);
    let first = live(&world);
    apply(&mut world, TraceEvent::Pin(5, 0, true));
    apply(&mut world, TraceEvent::Pin(6, 0, false));
    wait(&mut world, HOUR);
    assert_eq!((pinned(&world, 5), pinned(&world, 6)), (first.len(), first.len()));
    // The pin also follows a version published while the node was offline.
    for away in [false, true] {
        if away {
            apply(&mut world, TraceEvent::Stop(5));
        }
        apply(&mut world, TraceEvent::Update(0, CHUNKS, Duration::ZERO));
        wait(&mut world, HOUR);
        if away {
            apply(&mut world, TraceEvent::Start(5));
        }
        settle(&mut world);
        let now = live(&world);
        assert!(now.is_disjoint(&first), "it is another root");
        assert_eq!(held(&world, 5), now, "the versions before are freed");
        assert!(held(&world, 6).is_superset(&first), "a root stays as it is");
    }
    apply(&mut world, TraceEvent::Remove(0));
    settle(&mut world);
    assert!(held(&world, 5).is_empty() && world.nodes[5].disk.pins.is_empty());
    assert_eq!(held(&world, 6), first);
    // Content added after the removal is not pinned.
    apply(&mut world, TraceEvent::Add(0, CHUNKS, 1, Duration::ZERO));
    settle(&mut world);
    assert_eq!(pinned(&world, 5), 0);
}

#[test]
fn full_disk_completes_a_pin_later_and_never_evicts_it() {
    let mut world = network(6, 65);
    let all = live(&world);
    apply(&mut world, TraceEvent::Fill(4, 50));
    apply(&mut world, TraceEvent::Pin(4, 0, false));
    wait(&mut world, 48 * HOUR);
    let some = pinned(&world, 4);
    assert!(some < all.len() && world.nodes[4].disk.used <= world.nodes[4].disk.capacity);
    apply(&mut world, TraceEvent::Grow(4));
    wait(&mut world, HOUR);
    assert_eq!(pinned(&world, 4), all.len());
    // A nearly full disk evicts no pinned chunks.
    apply(&mut world, TraceEvent::Fill(4, 1));
    wait(&mut world, 48 * HOUR);
    assert_eq!((pinned(&world, 4), world.stats.evicted), (all.len(), 0));
    assert!(world.nodes[4].disk.used > 100 * u64::from(CHUNK_BYTES));
}
