//! Scenarios for networks at several sites.

use std::{ops::Range, time::Duration};

use p2p_protocol::{
    Key,
    placement::{KeyedPeer, ReplicaSet, STAND_INS},
    ranking::Ranking,
    rng::SeededRng,
    site::{Location, SiteId},
};
use p2p_simulator::{
    homes::home_settings,
    node::{Node, NodeTraits},
    sites::{run, site},
    trace::TraceEvent,
    world::World,
};

use crate::steps::{HOUR, MINUTE, apply, held, wait};

/// Creates a network with `at_home` large machines, and a far machine for each capacity in `far`, in chunks. The first
/// machine has added 200 chunks.
fn two_sites(at_home: usize, far: &[u64]) -> World {
    let mut world = World::new(1, home_settings());
    let machines = (0..at_home).map(|_| (SiteId::HOME, 999)).chain(far.iter().map(|chunks| (site("cottage"), *chunks)));
    for (site, chunks) in machines {
        world.join_site(Some(site), NodeTraits::default(), chunks);
    }
    wait(&mut world, MINUTE);
    apply(&mut world, TraceEvent::Add(0, 200, 3, Duration::ZERO));
    wait(&mut world, HOUR);
    world
}

/// The seeds are split between two tests, because CI leaves the later ones to the soak tests.
fn check_seeds(seeds: Range<u64>) {
    let stats = seeds.clone().map(|seed| run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
    let evicting = stats.filter(|stats| stats.evicted > 0).count();
    assert!(evicting >= seeds.count() / 4, "only {evicting} networks evicted anything");
}

#[test]
fn first_seeds_never_leave_a_chunk_at_one_site() {
    check_seeds(0..16);
}

#[test]
fn later_seeds_never_leave_a_chunk_at_one_site() {
    check_seeds(16..60);
}

#[test]
fn each_chunk_crosses_the_line_once() {
    for (at_home, far) in [(3, &[999; 3][..]), (20, &[999; 2]), (5, &[999])] {
        let world = two_sites(at_home, far);
        assert_eq!((world.lost_with(SiteId::HOME), world.lost_with(site("cottage"))), (0, 0));
        assert_eq!(world.stats.crossings as usize, world.model.live().count(), "{at_home} at home");
        assert!(world.can_be_lost(SiteId::HOME) && world.can_be_lost(site("cottage")));
    }
}

#[test]
fn second_far_machine_stands_in_for_a_full_one() {
    let world = two_sites(20, &[30, 999]);
    assert_eq!(world.lost_with(SiteId::HOME), 0);
    assert!(world.can_be_lost(SiteId::HOME));
}

#[test]
fn only_far_machine_fills_up_and_keeps_what_it_has() {
    let mut world = two_sites(5, &[100]);
    let before = (held(&world, 5), world.stats.pulls);
    wait(&mut world, 7 * 24 * HOUR);
    assert!(!world.can_be_lost(SiteId::HOME) && before.0.len() >= 95);
    assert_eq!((held(&world, 5), world.stats.pulls), before);
}

#[test]
fn machine_that_is_behind_keeps_the_version_that_it_completed() {
    let mut world = two_sites(3, &[999]);
    let first = held(&world, 3);
    // The far machine hears of the new version, but the line breaks before any chunk arrives.
    apply(&mut world, TraceEvent::Update(0, 20, Duration::ZERO));
    (0..3).for_each(|node| apply(&mut world, TraceEvent::Cut(3, node)));
    wait(&mut world, 10 * 24 * HOUR);
    assert_eq!(held(&world, 3), first);
    apply(&mut world, TraceEvent::RestoreLinks);
    wait(&mut world, 24 * HOUR);
    assert!(held(&world, 3).is_disjoint(&first) && world.lost_with(SiteId::HOME) == 0);
}

/// Returns how many of a million chunks have all their holders at one of three sites, among 999 nodes.
fn confined_of_a_million(seed: u64) -> usize {
    let mut rng = SeededRng::new(seed);
    let sites = [SiteId::HOME, site("b"), site("c")];
    let nodes =
        (0..999).map(|number| (Node::new(&mut rng).peer, Location { site: Some(sites[number % 3]), computer: None }));
    let nodes = std::collections::HashMap::<_, _>::from_iter(nodes);
    let ranking = Ranking::new(nodes.keys().copied().map(KeyedPeer::from));
    let is_confined = |_: &usize| {
        let ranked = ranking.nearest(&Key(rng.bytes()), 3 + STAND_INS).into_iter().map(|peer| (peer, nodes[&peer]));
        let holders = ReplicaSet::new(3, true).select(ranked).map(|peer| nodes[&peer]);
        !ReplicaSet::new(3, true).with(holders).spans_sites()
    };
    (0..1_000_000).filter(is_confined).count()
}

#[test]
fn nine_hundred_and_ninety_nine_nodes_lose_nothing_with_a_site() {
    assert_eq!(confined_of_a_million(1), 0);
    let mut world = World::new(1, home_settings());
    world.closed_form_audits = true;
    let sites = [SiteId::HOME, site("b"), site("c")];
    for number in 0..999 {
        world.join_site(Some(sites[number % 3]), NodeTraits::default(), 999);
    }
    wait(&mut world, MINUTE);
    apply(&mut world, TraceEvent::Add(0, 2000, 3, Duration::ZERO));
    wait(&mut world, 10 * MINUTE);
    assert_eq!(sites.map(|site| world.lost_with(site)), [0; 3]);
}
