//! Runs random traces on small networks: 200 seeds, each with a few dozen events over three days.
//!
//! The traces also check that each node recounts its assigned chunks when its stored chunks or references change.

use std::ops::Range;

use p2p_simulator::{
    trace::{Trace, TraceOutcome},
    world::quick_settings,
};

/// Reads the seed for a single run: `P2P_TEST_SEED=… cargo test --workspace --test simulation first_fifty`.
fn seed_from_env() -> Option<u64> {
    std::env::var("P2P_TEST_SEED").ok().and_then(|seed| seed.parse().ok())
}

/// Checks that no live chunk is lost, no removed chunk remains, and the network settles.
fn run(seeds: Range<u64>) {
    let mut reached = [0; 5];
    for seed in seed_from_env().map_or(seeds, |seed| seed..seed + 1) {
        let settings = quick_settings();
        let trace = Trace::small(seed, &settings);
        let TraceOutcome { violation, stats, .. } = trace.run(settings, false);
        let counts = [stats.steps_between, stats.broken_steps, stats.interruptions, stats.sweeps, stats.unsent];
        reached.iter_mut().zip(counts).for_each(|(seeds, count)| *seeds += u32::from(count > 0));
        if let Some(violation) = violation {
            let shrunk = trace.shrink(settings);
            let outcome = shrunk.run(settings, true);
            panic!(
                "seed {seed}: {violation}\nsmaller: {} nodes, {:#?}\n{}\n{}",
                shrunk.nodes,
                shrunk.events,
                outcome.violation.unwrap_or_default(),
                outcome.log.join("\n")
            );
        }
    }
    assert!(seed_from_env().is_some() || !reached.contains(&0), "the seeds miss a case of histories: {reached:?}");
}

// The seeds are split into four tests so that they run in parallel.

#[test]
fn the_first_fifty_seeds() {
    run(0..50);
}

#[test]
fn the_second_fifty_seeds() {
    run(50..100);
}

#[test]
fn the_third_fifty_seeds() {
    run(100..150);
}

#[test]
fn the_fourth_fifty_seeds() {
    run(150..200);
}
