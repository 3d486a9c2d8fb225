//! Tests with real daemons, one module per subject. They mostly wait, so they run in parallel.
//!
//! To run one module: `cargo test --workspace --test daemons repair::`.

use p2p_tests::process::Program;

mod add_again;
mod admission;
mod attackers;
mod car;
mod catalogue;
mod cluster;
mod daemon;
mod dht;
mod duplicate_identity;
mod edit;
mod encrypted;
mod few_peers;
mod find;
mod folders;
mod forged_offers;
mod formats;
mod fresh_reads;
mod get_again;
mod hostile;
mod invariants;
mod io_counters;
mod isolation;
mod large_catalogue;
mod last_disk;
mod library;
mod log;
mod messages;
mod metrics;
mod migration;
mod no_daemon;
mod open;
mod overwrite;
mod passwords;
mod past;
mod pins;
mod private_network;
mod put_quota;
mod reads;
mod receivers;
mod refusals;
mod renewals;
mod repair;
mod retrieval;
mod scrub;
mod shared_names;
mod space;
mod starting;
mod status;
mod sybil;
mod sync;
mod trash;
mod upgrade;
mod used_directory;
mod user_files;
mod user_input;
mod wan;
mod web;
mod webdav;

/// The binary under test.
const NODE: Program = Program(env!("CARGO_BIN_EXE_p2p-node-tested"));
