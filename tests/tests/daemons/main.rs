//! Suites of real daemons, a module a subject: mostly they wait, so they run side by side.
//!
//! One of them alone: `cargo test --test daemons healing::`.

use p2p_tests::process::Program;

mod alone;
mod attackers;
mod cars;
mod catalogue;
mod cli;
mod cluster;
mod copies;
mod counts;
mod daemon;
mod encrypted;
mod far;
mod few_peers;
mod forged;
mod formats;
mod fresh;
mod gateway;
mod healing;
mod homes;
mod hostile;
mod isolation;
mod journal;
mod large_catalogue;
mod metrics;
mod moving;
mod outsiders;
mod pins;
mod private;
mod put_space;
mod reads;
mod renewals;
mod retrieval;
mod scrub;
mod space;
mod sybil;
mod typed;
mod upgrade;
mod web;

/// What all of them run.
const NODE: Program = Program(env!("CARGO_BIN_EXE_p2p-node-tested"));
