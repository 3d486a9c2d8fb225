//! Simulates a network of repair loops on virtual time, using the real state machines.
//!
//! [`world`] runs the nodes, each a [`RepairLoop`](p2p_protocol::replication::RepairLoop) and a
//! [`ManifestIndexer`](p2p_protocol::replication::indexer::ManifestIndexer) over an in-memory disk, on a network with
//! delays, cuts and losses. [`trace`] generates events from a seed: joins, restarts, nightly sleep, departures, wiped
//! and full disks, cut links, partitions, adds, edits, removals, pins and liars. [`model`] sees every node and checks
//! invariants at each step. [`homes`] and [`offices`] run private networks of unequal machines, and [`year`] one in
//! which they come and go. Runs are deterministic and use no real time, files or sockets.

pub mod catalogue;
pub mod churn;
pub mod cloned_disks;
pub mod content;
pub mod homes;
pub mod model;
pub mod node;
pub mod offices;
pub mod sampled;
pub mod stats;
pub mod trace;
pub mod world;
pub mod year;

mod audit;
mod client;
mod drive;
mod histories;
mod pins;
mod queries;
