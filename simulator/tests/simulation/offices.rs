//! Scenarios for office networks, with a few large disks among many small ones, and machines that join and leave.

use std::{ops::Range, time::Duration};

use p2p_simulator::{
    homes::home_settings,
    node::NodeTraits,
    offices,
    trace::{CHUNK_BYTES, TraceEvent},
    world::World,
    year,
};

use crate::steps::{HOUR, MINUTE, apply, wait};

/// The seeds are split between two tests, because CI leaves the later ones to the soak tests.
fn check_seeds(seeds: Range<u64>) {
    for seed in seeds {
        offices::run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

#[test]
fn first_seeds_never_drop_a_needed_copy() {
    check_seeds(0..5);
}

#[test]
fn later_seeds_never_drop_a_needed_copy() {
    check_seeds(5..20);
}

#[test]
fn four_large_disks_among_36_small_ones_are_used() {
    let space = offices::fill(1, &[[640; 4].as_slice(), &[20; 36]].concat());
    println!("{space:?}");
    assert!(space.share >= 0.8 && space.requests <= 4.0, "{space:?}");
}

#[test]
fn far_copies_stay_when_the_network_outgrows_64_machines() {
    let mut world = World::new(1, home_settings());
    for chunks in [[999; 3].as_slice(), &[0; 57]].concat() {
        world.join_home(NodeTraits::default(), chunks * u64::from(CHUNK_BYTES));
    }
    wait(&mut world, MINUTE);
    apply(&mut world, TraceEvent::Add(59, 30, 3, Duration::ZERO));
    for _ in 0..10 {
        wait(&mut world, MINUTE);
        world.join_home(NodeTraits::default(), 0);
    }
    wait(&mut world, 14 * HOUR);
    assert!(!world.nodes[0].flags().indexes_all);
    assert_eq!(world.model.live().filter(|(key, _)| world.model.copies(key) == 3).count(), 31);
}

#[test]
fn year_loses_nothing_and_grows_with_no_machine_that_has_gone() {
    let days = year::run(1).unwrap();
    let spring = days[89];
    let winter = days[359];
    println!("{spring:?}\n{winter:?}");
    assert!(days.iter().all(|day| day.entries <= 45 && day.tracked < 40));
    // Each of the 30 machines that were replaced between the two days adds one permanent departure note.
    assert!(winter.notes <= spring.notes + 30 + 10);
    assert!(winter.rows * 10 <= spring.rows * 11 && winter.bytes * 10 <= spring.bytes * 12);
}
