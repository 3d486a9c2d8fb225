//! In-process tests of a node's services, over simulated and real networks.
//!
//! To run one module: `cargo test --workspace --test services simulation::`.

mod advice;
mod alerts;
mod archive;
mod audit_budgets;
mod audits;
mod backups;
mod contract;
mod copy_counts;
mod databases;
mod devices;
mod dialling;
mod drift;
mod erase;
mod excluded_writers;
mod exclusions;
mod failing_disks;
mod fresh_history;
mod full_stores;
mod grants;
mod household;
mod introductions;
mod invariants;
mod laptops;
mod leaving;
mod limited_logins;
mod limited_writes;
mod lock_outs;
mod lookups;
mod mounts;
mod newcomers;
mod nextcloud;
mod office;
mod permissions;
mod phone_apps;
mod readers;
mod renames;
mod replayed_edits;
mod requests;
mod rescue;
mod rest;
mod restored_machines;
mod retention;
mod retention_days;
mod rewrites;
mod rights;
mod round_trips;
mod save_state;
mod shares;
mod side_effects;
mod simulation;
mod sites;
mod snapshots;
mod space;
mod status_pages;
mod swarm;
mod throttle;
mod trash;
mod two_way;
mod unreadable_records;
mod unreadable_versions;
mod verify;
mod versions;
mod way_back;
mod workers;

use p2p_tests::nodes::{client, machines, mounted};

/// The same allocator as in the real program. It is also faster than the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
