//! Random traces on small networks: 200 seeds, each with a few dozen events over three days.

use std::ops::Range;

use p2p_simulator::{trace::Trace, world::quick_settings};

/// Reads the seed for a single run: `P2P_TEST_SEED=… cargo test --workspace --test simulation first_fifty`.
fn seed_from_env() -> Option<u64> {
    std::env::var("P2P_TEST_SEED").ok().and_then(|seed| seed.parse().ok())
}

/// Checks that no live chunk is lost, no removed chunk remains, and the network settles.
fn run(seeds: Range<u64>) {
    for seed in seed_from_env().map_or(seeds, |seed| seed..seed + 1) {
        let settings = quick_settings();
        let trace = Trace::small(seed, &settings);
        if let Some(violation) = trace.run(settings, false).violation {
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
