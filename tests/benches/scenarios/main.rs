//! Benchmarks with real daemons: `cargo bench -p p2p-tests --bench scenarios -- NAME…`.
//!
//! Only the named scenarios run, because some take many minutes. `P2P_NODE` selects another binary to measure.

mod admission;
mod attacks;
mod catalogue;
mod reads;
mod wan;

use p2p_tests::process::Program;

const NODE: Program = Program(env!("CARGO_BIN_EXE_p2p-node-tested"));

/// Name, description and entry point of each scenario.
const SCENARIOS: [(&str, &str, fn()); 10] = [
    ("small-reads", "latency of local reads; a minute", reads::small_reads),
    ("many-readers", "200 clients at once; half a minute", reads::concurrent_readers),
    ("large-folder", "one name and all names of 100,000; a minute", reads::lookup_in_a_large_directory),
    ("encrypted", "an encrypted get relative to a plain get; a minute", reads::encrypted_read_speed),
    ("catalogue", "a million entries, or ENTRIES=N; several minutes", catalogue::million_entries),
    ("wan", "seven links, or LINK=\"100 1000\" (ms, Mbit/s); eight minutes", wan::wan_speed),
    ("holders", "a get from several holders behind narrow links; half a minute", wan::several_holders),
    ("attacks", "speed under each attack, or ATTACK=NAME; several minutes", attacks::attack_cost),
    ("tcp-flood", "outsiders connect; needs two cores and taskset; several minutes", || {
        admission::measure_flood(false)
    }),
    ("quic-flood", "the same over QUIC", || admission::measure_flood(true)),
];

fn main() {
    // Unknown arguments are ignored, because cargo passes its options and filters to every benchmark of the package.
    let selected: Vec<_> = SCENARIOS.iter().filter(|(name, ..)| std::env::args().any(|arg| arg == *name)).collect();
    if selected.is_empty() {
        eprintln!("No scenario is selected. Usage: cargo bench -p p2p-tests --bench scenarios -- NAME…");
        SCENARIOS.iter().for_each(|(name, description, _)| eprintln!("  {name:14}{description}"));
    }
    for (name, _, run) in selected {
        println!("scenario={name}");
        run();
    }
}
