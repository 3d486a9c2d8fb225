//! Single-fault scenarios with exact expected counts.

use std::{collections::BTreeSet, time::Duration};

use p2p_protocol::{Key, replication::RepairConfig};
use p2p_simulator::{
    node::NodeId,
    trace::TraceEvent,
    world::{World, quick_settings},
};

use crate::steps::{HOUR, MINUTE, apply, held, network, wait};

fn add(world: &mut World, node: NodeId, chunks: usize, copies: u8) {
    apply(world, TraceEvent::Add(node, chunks, copies, Duration::ZERO));
    wait(world, MINUTE);
}

/// Returns the live chunks for which `node` is among the k nearest.
fn assigned_to(world: &World, node: NodeId) -> BTreeSet<Key> {
    let live = world.model.live();
    live.filter(|(key, copies)| world.nearest(key, usize::from(*copies)).contains(&node)).map(|(key, _)| *key).collect()
}

/// Counts the copies missing from their replica sets.
fn missing(world: &World) -> usize {
    let live = world.model.live();
    let nearest =
        live.flat_map(|(key, copies)| world.nearest(key, usize::from(copies)).into_iter().map(|node| (*key, node)));
    nearest.filter(|(key, node)| !world.nodes[*node].disk.holds(key)).count()
}

#[test]
fn restarts_within_the_delay_move_nothing() {
    let mut world = network(10, 1, quick_settings());
    add(&mut world, 0, 300, 3);
    wait(&mut world, HOUR);
    for node in (0..10).chain(0..10) {
        apply(&mut world, TraceEvent::Stop(node));
        wait(&mut world, 10 * MINUTE);
        apply(&mut world, TraceEvent::Start(node));
        wait(&mut world, 10 * MINUTE);
    }
    wait(&mut world, 24 * HOUR);
    assert_eq!((world.stats.pulls, missing(&world)), (0, 0));
    assert_eq!(world.stats.restarts, 20);
    assert!(world.stats.restart_bytes < 20 * 9 * 10_000, "{} bytes", world.stats.restart_bytes);
}

#[test]
fn a_power_cut_of_four_of_ten_moves_nothing() {
    let mut world = network(10, 13, quick_settings());
    add(&mut world, 0, 300, 3);
    wait(&mut world, HOUR);
    (4..8).for_each(|node| apply(&mut world, TraceEvent::Stop(node)));
    // The outage lasts four times the normal repair delay, but the delay is extended when this many peers are offline
    // at once.
    wait(&mut world, HOUR);
    (4..8).for_each(|node| apply(&mut world, TraceEvent::Start(node)));
    wait(&mut world, 12 * HOUR);
    assert_eq!((world.stats.pulls, missing(&world)), (0, 0));
}

#[test]
fn departed_nodes_copies_are_recreated_once() {
    let settings = RepairConfig { repair_bytes_per_second: 1 << 20, ..quick_settings() };
    let mut world = network(10, 2, settings);
    // The adding node departs, so no cached copies remain.
    add(&mut world, 0, 400, 3);
    wait(&mut world, HOUR);
    let (lost, before) = (assigned_to(&world, 0), (1..10).map(|node| held(&world, node)).collect::<Vec<_>>());
    apply(&mut world, TraceEvent::Depart(0));
    wait(&mut world, 24 * HOUR);
    assert!(lost.len() > 50, "{}", lost.len());
    assert_eq!((world.stats.pulls as usize, missing(&world)), (lost.len(), 0));
    let fetched =
        (1..10).flat_map(|node| held(&world, node).difference(&before[node - 1]).copied().collect::<Vec<_>>());
    let fetched: Vec<Key> = fetched.collect();
    assert_eq!(
        (fetched.len(), fetched.into_iter().collect::<BTreeSet<_>>()),
        (lost.len(), lost.clone()),
        "fetched once each"
    );
    let bound = settings.repair_delay + Duration::from_secs(lost.len() as u64).mul_f64(1.3);
    assert_eq!(world.stats.repairs.len(), lost.len());
    let slowest = world.stats.repairs.iter().max().copied().unwrap_or_default();
    assert!(slowest <= bound, "{slowest:?} of {bound:?}");
    assert!(slowest > settings.repair_delay, "nothing moves before");
}

#[test]
fn data_survives_four_of_seven_departing_in_turn() {
    let mut world = network(7, 3, quick_settings());
    add(&mut world, 0, 300, 3);
    wait(&mut world, HOUR);
    for node in 0..4 {
        apply(&mut world, TraceEvent::Depart(node));
        assert!(world.nodes[node].departed);
        // Wait for repair before the next departure, because two of five peers offline at once would make the repair
        // delay eight times as long.
        wait(&mut world, 3 * HOUR);
        assert_eq!((world.stats.lost, missing(&world)), (0, 0), "after {node}");
    }
    assert!(world.model.live().count() > 300 && world.model.live().all(|(key, _)| world.model.copies(key) == 3));
}

#[test]
fn a_laptop_that_sleeps_every_night_moves_its_share_once() {
    let mut world = network(10, 4, quick_settings());
    add(&mut world, 0, 300, 3);
    wait(&mut world, HOUR);
    let mut moved = Vec::new();
    for _ in 0..7 {
        apply(&mut world, TraceEvent::Stop(5));
        wait(&mut world, 9 * HOUR);
        apply(&mut world, TraceEvent::Start(5));
        wait(&mut world, 15 * HOUR);
        moved.push(world.stats.pulls);
    }
    let others = assigned_to(&world, 5);
    assert!(moved[0] > 50 && moved[0] as usize <= others.len(), "{moved:?} of {}", others.len());
    assert!(moved.iter().all(|pulls| *pulls == moved[0]), "{moved:?}");
}

#[test]
fn full_peers_chunks_are_held_elsewhere_without_repeated_queries() {
    let mut world = network(10, 5, quick_settings());
    apply(&mut world, TraceEvent::Fill(5, 0));
    add(&mut world, 0, 300, 3);
    wait(&mut world, 2 * HOUR);
    let assigned = assigned_to(&world, 5);
    assert!(assigned.len() > 50 && held(&world, 5).is_empty());
    assert!(world.model.live().all(|(key, _)| world.model.holders(key).filter(|node| *node != 0).count() >= 2));
    assert!(assigned.iter().all(|key| world.model.copies(key) >= 3), "other nodes hold its chunks");
    let (pulls, full) = (world.stats.pulls, world.stats.queries_to_full);
    wait(&mut world, 48 * HOUR);
    assert_eq!((world.stats.pulls, world.stats.queries_to_full), (pulls, full), "quiet");
    apply(&mut world, TraceEvent::Grow(5));
    wait(&mut world, HOUR);
    assert_eq!((missing(&world), world.stats.pulls as usize), (0, pulls as usize + assigned.len()));
}

#[test]
fn repair_skips_a_full_peer_without_extra_delay() {
    let settings = quick_settings();
    let mut world = network(10, 14, settings);
    add(&mut world, 0, 400, 3);
    wait(&mut world, HOUR);
    apply(&mut world, TraceEvent::Fill(5, 0));
    apply(&mut world, TraceEvent::Depart(0));
    wait(&mut world, settings.repair_delay + MINUTE);
    assert!(world.stats.pulls > 50 && missing(&world) > 5, "some chunks belong on the full peer");
    assert!(world.model.live().all(|(key, _)| world.model.copies(key) == 3));
}

#[test]
fn disk_that_refuses_below_capacity_causes_no_query_storm() {
    let mut world = network(4, 6, quick_settings());
    add(&mut world, 0, 2, 4);
    // No further chunk fits, although a third of the capacity is free.
    let disk = &mut world.nodes[3].disk;
    disk.capacity = disk.used + (900 << 10);
    assert!(disk.used > 0 && disk.used * 10 < disk.capacity * 8);
    add(&mut world, 0, 60, 4);
    let queries = world.stats.queries;
    wait(&mut world, 24 * HOUR);
    // The node queries its three peers every ten minutes.
    let asked = world.stats.queries - queries;
    assert!(asked > 24 && asked < 24 * 6 * 3 * 2, "{asked} queries");
}

/// Garbage collection waits for a catalogue sync with every storing peer, so removed chunks stay while the other side
/// of a partition may still reference them.
#[test]
fn long_partition_copies_only_new_content_after_healing() {
    let settings = quick_settings();
    let mut world = network(10, 7, settings);
    add(&mut world, 0, 200, 3);
    add(&mut world, 9, 50, 3);
    wait(&mut world, HOUR);
    apply(&mut world, TraceEvent::Partition((0..5).collect()));
    wait(&mut world, HOUR);
    add(&mut world, 1, 40, 3);
    add(&mut world, 8, 40, 3);
    // One side removes a publication that stays live on the other side.
    apply(&mut world, TraceEvent::Remove(1));
    wait(&mut world, settings.grace * 3);
    assert!(world.model.live().all(|(key, _)| world.model.copies(key) >= 3));
    let live: BTreeSet<Key> = world.model.live().map(|(key, _)| *key).collect();
    let kept = (5..10).filter(|node| !held(&world, *node).is_subset(&live)).count();
    assert_eq!(kept, 5, "removed chunks stay until the partition heals, as the other side may reference them");
    apply(&mut world, TraceEvent::Heal);
    let (before, lacking) = (world.stats.pulls, missing(&world));
    assert!(lacking > 0, "what one side added, the other lacks");
    wait(&mut world, settings.grace * 2);
    assert_eq!((world.stats.pulls - before) as usize, lacking, "nothing that was there is copied");
    let catalogues = world.nodes.iter().map(|node| node.disk.catalogue.fingerprint()).collect::<BTreeSet<_>>();
    assert_eq!((missing(&world), catalogues.len(), world.stats.lost), (0, 1, 0));
    let live: BTreeSet<Key> = world.model.live().map(|(key, _)| *key).collect();
    assert!((0..10).all(|node| held(&world, node).is_subset(&live)), "what was removed is gone on both sides");
}

#[test]
fn lying_peer_causes_no_eviction_of_honest_copies() {
    let mut world = network(8, 8, quick_settings());
    apply(&mut world, TraceEvent::Lie(7));
    add(&mut world, 0, 200, 3);
    // The adding node has no space left for its cached copies.
    apply(&mut world, TraceEvent::Fill(0, 0));
    let claimed = |world: &World, key: &Key, copies: u8| {
        let mut near: Vec<_> = (0..8).map(|node| (world.nodes[node].key.distance(key), node)).collect();
        near.sort_unstable();
        near.iter().take(usize::from(copies)).any(|(_, node)| *node == 7)
    };
    let live: Vec<(Key, u8)> = world.model.live().map(|(key, copies)| (*key, copies)).collect();
    let kept: Vec<Key> =
        live.iter().filter(|(key, copies)| claimed(&world, key, *copies)).map(|(key, _)| *key).collect();
    let before = held(&world, 0);
    wait(&mut world, 72 * HOUR);
    let after = held(&world, 0);
    assert!(world.stats.evicted > 0, "others proved what they have");
    assert!(kept.len() > 50 && kept.iter().all(|key| after.contains(key)), "the sybil proved nothing");
    assert!(before.len() > after.len());
    assert!(
        live.iter().all(|(key, copies)| world.model.copies(key) >= usize::from(*copies)),
        "and others took its share"
    );
}

#[test]
fn cached_copy_stays_if_holders_silently_lost_theirs() {
    let mut world = network(10, 15, quick_settings());
    add(&mut world, 0, 300, 3);
    // Wait out the one-day probation, after which the holders' proofs are trusted for evictions.
    wait(&mut world, 25 * HOUR);
    let assigned = assigned_to(&world, 0);
    let cached: Vec<Key> = held(&world, 0).difference(&assigned).copied().collect();
    let (damaged, intact) = cached.split_at(30);
    for node in &mut world.nodes[1..10] {
        for key in damaged {
            if let Some(kept) = node.disk.rows.get_mut(key) {
                kept.held = false;
            }
        }
    }
    apply(&mut world, TraceEvent::Fill(0, 0));
    wait(&mut world, Duration::from_secs(10));
    let after = held(&world, 0);
    assert!(damaged.iter().all(|key| after.contains(key)), "no holder could prove them");
    assert!(intact.iter().all(|key| !after.contains(key)), "the others are proved");
}

#[test]
fn wiped_node_refills_without_peers_taking_over() {
    let chunks = 1000;
    // The refill takes about an hour and a half, or six repair delays.
    let settings = RepairConfig { repair_bytes_per_second: 60 << 10, ..quick_settings() };
    let mut world = network(10, 9, settings);
    add(&mut world, 0, chunks, 3);
    // Audits are still frequent, so neighbours notice the loss at once.
    wait(&mut world, 10 * MINUTE);
    let before: Vec<_> = (0..10).map(|node| held(&world, node)).collect();
    apply(&mut world, TraceEvent::Wipe(4));
    wait(&mut world, HOUR);
    assert!(missing(&world) > 20, "the refill is still running");
    wait(&mut world, 24 * HOUR);
    assert!((0..10).all(|node| held(&world, node) == before[node]), "all is as it was");
    assert_eq!(world.stats.pulls as usize, before[4].len());
}

#[test]
fn removed_content_is_freed_within_two_minutes_after_grace() {
    let settings = quick_settings();
    let mut world = network(10, 10, settings);
    add(&mut world, 0, 300, 3);
    add(&mut world, 1, 30, 3);
    wait(&mut world, HOUR);
    apply(&mut world, TraceEvent::Remove(0));
    wait(&mut world, settings.grace - MINUTE);
    let live: BTreeSet<Key> = world.model.live().map(|(key, _)| *key).collect();
    assert!((0..10).any(|node| !held(&world, node).is_subset(&live)), "the grace is not over");
    wait(&mut world, 3 * MINUTE);
    assert!((0..10).all(|node| held(&world, node).is_subset(&live)));
    assert_eq!((missing(&world), world.stats.pulls), (0, 0));
}

#[test]
fn aborted_add_leaves_nothing_after_grace() {
    let settings = quick_settings();
    let mut world = network(10, 11, settings);
    apply(&mut world, TraceEvent::Add(0, 200, 3, 2 * HOUR));
    wait(&mut world, HOUR);
    apply(&mut world, TraceEvent::Stop(0));
    assert!((1..10).filter(|node| !held(&world, *node).is_empty()).count() >= 3);
    wait(&mut world, MINUTE);
    apply(&mut world, TraceEvent::Start(0));
    wait(&mut world, settings.grace + 2 * MINUTE);
    assert!((0..10).all(|node| held(&world, node).is_empty()));
}

/// The add renews its unpublished chunks, and each acknowledgement restarts their grace period.
#[test]
fn add_longer_than_three_grace_periods_loses_nothing() {
    let settings = quick_settings();
    let mut world = network(10, 12, settings);
    apply(&mut world, TraceEvent::Add(0, 200, 3, settings.grace.mul_f64(3.2)));
    wait(&mut world, settings.grace * 3);
    assert_eq!(world.model.live().count(), 0);
    wait(&mut world, settings.grace);
    assert!(world.model.live().count() > 200);
    assert_eq!((missing(&world), world.stats.lost), (0, 0));
    wait(&mut world, settings.grace * 2);
    assert_eq!((missing(&world), world.stats.freed), (0, 0));
}

#[test]
fn drained_node_departs_without_causing_repairs() {
    let mut world = network(10, 16, quick_settings());
    add(&mut world, 0, 300, 3);
    wait(&mut world, HOUR);
    let (assigned, before) = (assigned_to(&world, 5), held(&world, 5));
    apply(&mut world, TraceEvent::Drain(5));
    wait(&mut world, 2 * MINUTE);
    assert!(assigned.len() > 50);
    // Each assigned chunk is fetched once, unless the adding node's cached copy becomes the replica.
    let cached = assigned.iter().filter(|key| world.nearest(key, 3).contains(&0) && before.contains(key)).count();
    let pulls = world.stats.pulls as usize;
    assert!(pulls <= assigned.len() && pulls + cached >= assigned.len(), "{pulls} and {cached} of {}", assigned.len());
    assert_eq!(missing(&world), 0, "at once, and not after the repair delay");
    // New content is not placed on the draining node.
    add(&mut world, 1, 100, 3);
    wait(&mut world, HOUR);
    assert_eq!((held(&world, 5), missing(&world)), (before, 0));
    let pulls = world.stats.pulls;
    apply(&mut world, TraceEvent::Depart(5));
    wait(&mut world, 48 * HOUR);
    assert_eq!((world.stats.pulls, missing(&world), world.stats.lost), (pulls, 0, 0), "nothing moves any more");
}

#[test]
fn cancelled_drain_restores_the_assignment() {
    let mut world = network(10, 17, quick_settings());
    add(&mut world, 0, 300, 3);
    wait(&mut world, HOUR);
    let before = world.stats.pulls;
    apply(&mut world, TraceEvent::Drain(5));
    wait(&mut world, HOUR);
    let drained = world.stats.pulls;
    assert!(drained > before + 50);
    apply(&mut world, TraceEvent::Stop(5));
    wait(&mut world, MINUTE);
    apply(&mut world, TraceEvent::Start(5));
    wait(&mut world, HOUR);
    assert_eq!(world.stats.pulls, drained, "the drain survives a restart");
    apply(&mut world, TraceEvent::CancelDrain(5));
    wait(&mut world, HOUR);
    assert_eq!((world.stats.pulls, missing(&world)), (drained, 0), "it had kept all of it");
}

#[test]
fn restore_at_the_end_of_grace_is_complete_or_refused() {
    let settings = quick_settings();
    let (mut whole, mut refused) = (0, 0);
    for step in 0..40 {
        let mut world = network(10, 18, settings);
        add(&mut world, 0, 20, 3);
        wait(&mut world, HOUR);
        // The wipe removes the publisher's cached copies, which would be referenced again at once.
        apply(&mut world, TraceEvent::Wipe(0));
        wait(&mut world, HOUR);
        apply(&mut world, TraceEvent::Remove(0));
        wait(&mut world, settings.grace - 3 * MINUTE + Duration::from_secs(6) * step);
        apply(&mut world, TraceEvent::Restore(0, 2 * MINUTE));
        wait(&mut world, 3 * MINUTE);
        let live_chunks = world.model.live().count();
        wait(&mut world, 2 * HOUR);
        assert_eq!((missing(&world), world.model.live().count()), (0, live_chunks), "{step}");
        whole += usize::from(live_chunks > 0);
        refused += usize::from(live_chunks == 0);
    }
    assert!(whole > 5 && refused > 5, "{whole} were in time, {refused} were not");
}

/// An acknowledgement restarts the grace period, and a row is checked again just before its chunk is deleted.
#[test]
fn chunks_added_again_during_gc_survive() {
    let settings = quick_settings();
    let (mut kept, mut freed) = (0, 0);
    for step in 0..100 {
        let mut world = network(6, 19, settings);
        add(&mut world, 0, 30, 3);
        // The garbage collection scan that is due one grace period after the add must not postpone the scan that is due
        // after the removal.
        wait(&mut world, HOUR);
        apply(&mut world, TraceEvent::Remove(0));
        // All nodes free the chunks about twenty seconds after the grace period.
        wait(&mut world, settings.grace + Duration::from_secs(19) + Duration::from_millis(20) * step);
        let before = world.stats.freed;
        apply(&mut world, TraceEvent::AddAgain(1, 0));
        wait(&mut world, 2 * HOUR);
        assert_eq!((world.stats.pulls, missing(&world)), (0, 0), "{step}: acknowledged chunks were freed");
        kept += usize::from(before == 0);
        freed += usize::from(before > 0);
    }
    assert!(kept > 5 && freed > 5, "{kept} were in time, {freed} were not");
}
