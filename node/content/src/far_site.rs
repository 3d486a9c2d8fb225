//! Makes the most of a slow line to another site, so that a fire during a long transfer leaves something usable.
//!
//! The repair loop fetches this machine's chunks in key order, which completes hardly any file before the end.
//! [`order`] makes it fetch whole files instead, and [`superseded`] remembers the versions that were complete before.

mod order;
mod superseded;

use p2p_node_cluster::copies::repair::RepairService;
use p2p_node_util::worker::TaskGroup;

use crate::inspect::Inspect;

/// Starts the background tasks. They are idle while all storing machines are at one site.
pub fn start(inspect: Inspect, repair: RepairService, tasks: &TaskGroup) {
    drop(tasks.serve("superseded versions", superseded::run(repair.clone())));
    drop(tasks.serve("order of fetching", order::run(inspect, repair)));
}
