//! A deterministic simulator of replication and repair, which runs the real state machines of many nodes on virtual
//! time.
//!
//! [`world`] runs the nodes, each a [`RepairLoop`](p2p_protocol::replication::RepairLoop) and a
//! [`ManifestIndexer`](p2p_protocol::replication::indexer::ManifestIndexer) over an in-memory disk, on a network with
//! delays, cut links and losses. [`trace`] generates events from a seed: joins, restarts, nightly sleep, departures,
//! wiped and full disks, cut links, partitions, adds, edits, removals, pins, and nodes that lie about what they store.
//! [`model`] sees every node and checks invariants at each step. [`homes`] and [`offices`] run private networks of
//! unequal machines, and [`year`] runs a network in which machines join and leave for a year. Runs use no real time,
//! files or sockets.

pub mod catalogue;
pub mod churn;
pub mod cloned_disks;
pub mod content;
pub mod homes;
pub mod model;
pub mod node;
pub mod offices;
pub mod sampled;
pub mod sites;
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
