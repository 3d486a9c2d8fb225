//! Scenarios for home networks, with unequal disks, sleeping laptops and archives.

use std::{ops::Range, time::Duration};

use p2p_simulator::{
    homes::{home_settings, run},
    node::NodeTraits,
    trace::{CHUNK_BYTES, TraceEvent},
    world::World,
};

use crate::steps::{HOUR, MINUTE, apply, held, wait};

const DESKTOP: NodeTraits = NodeTraits { is_archive: false, is_laptop: false };
const LAPTOP: NodeTraits = NodeTraits { is_laptop: true, ..DESKTOP };

/// Creates a home network of `machines`, each given with its capacity in chunks. The first machine has added 300
/// chunks.
fn home(machines: &[(NodeTraits, u64)], copies: u8) -> World {
    let mut world = World::new(1, home_settings());
    for (traits, chunks) in machines {
        world.join_home(*traits, chunks * u64::from(CHUNK_BYTES));
    }
    wait(&mut world, MINUTE);
    apply(&mut world, TraceEvent::Add(0, 300, copies, Duration::ZERO));
    wait(&mut world, HOUR);
    world
}

/// The seeds are split between two tests, because CI leaves the later ones to the soak tests.
fn check_seeds(seeds: Range<u64>) {
    let stats = seeds.clone().map(|seed| run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
    let evicting = stats.filter(|stats| stats.evicted > 0).count();
    assert!(evicting >= seeds.count() / 4, "only {evicting} homes evicted anything");
}

#[test]
fn first_seeds_never_drop_a_needed_copy() {
    check_seeds(0..16);
}

#[test]
fn later_seeds_never_drop_a_needed_copy() {
    check_seeds(16..60);
}

#[test]
fn laptop_is_awaited_for_three_days_while_two_copies_run() {
    let mut world = home(&[(DESKTOP, 999), (DESKTOP, 999), (DESKTOP, 999), (DESKTOP, 999), (LAPTOP, 999)], 3);
    apply(&mut world, TraceEvent::Stop(4));
    wait(&mut world, 30 * HOUR);
    apply(&mut world, TraceEvent::Stop(1));
    wait(&mut world, MINUTE);
    apply(&mut world, TraceEvent::Start(1));
    wait(&mut world, 41 * HOUR);
    assert_eq!(world.stats.pulls, 0);
    wait(&mut world, 2 * HOUR);
    assert!(world.model.live().all(|(key, _)| world.model.holders(key).filter(|node| *node != 4).count() >= 3));
}

#[test]
fn two_sleeping_laptops_leave_two_running_copies() {
    let mut world = home(&[(DESKTOP, 999), (DESKTOP, 999), (DESKTOP, 999), (LAPTOP, 999), (LAPTOP, 999)], 3);
    (3..5).for_each(|laptop| apply(&mut world, TraceEvent::Stop(laptop)));
    wait(&mut world, 4 * HOUR);
    assert!(world.stats.pulls > 0);
    assert!(world.model.live().all(|(key, _)| world.model.holders(key).filter(|node| *node < 3).count() >= 2));
}

#[test]
fn standing_in_for_a_laptop_leaves_space_and_is_not_repeated_each_night() {
    let mut world = home(&[(DESKTOP, 999), (DESKTOP, 300), (LAPTOP, 999)], 2);
    let mut pulls = Vec::new();
    for _ in 0..4 {
        apply(&mut world, TraceEvent::Stop(2));
        wait(&mut world, 10 * HOUR);
        assert!(held(&world, 1).len() < 285, "{} chunks", held(&world, 1).len());
        apply(&mut world, TraceEvent::Start(2));
        wait(&mut world, 14 * HOUR);
        pulls.push(world.stats.pulls);
    }
    assert!(pulls[0] > 0 && pulls[3] == pulls[1], "{pulls:?}");
}

#[test]
fn large_disks_behind_seven_full_ones_get_their_copies() {
    let world = home(&[[(DESKTOP, 999); 3].as_slice(), &[(DESKTOP, 10); 7]].concat(), 3);
    assert!(world.model.live().all(|(key, _)| world.model.copies(key) >= 3));
}

#[test]
fn archive_has_everything_in_a_network_of_any_size() {
    let archive = NodeTraits { is_archive: true, ..DESKTOP };
    let world = home(&[[(DESKTOP, 999); 24].as_slice(), &[(archive, 999)]].concat(), 2);
    assert!(world.model.live().all(|(key, _)| world.nodes[24].disk.holds(key)));
}
