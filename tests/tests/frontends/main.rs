//! Runs a few end-to-end tests of each frontend with real daemons. They need neither root nor other programs. The
//! library API is covered by `node/examples/embed.rs`, and the detailed tests are in the `daemons` and `machines`
//! suites.

use p2p_tests::process::{Cluster, Program, UserHome};

mod cli;
mod dashboard;
mod folders;
mod gateway;
mod restic;
mod tutorial;
mod webdav;

const NODE: Program = Program(env!("CARGO_BIN_EXE_p2p-node-tested"));

/// Starts two machines that each store everything. The first one's user has `docs/letter` and `docs/taxes/2025`.
fn laptop_and_nas() -> (UserHome, UserHome) {
    let mut cluster = Cluster::start_with(NODE, 2, |_, options| options.arguments(["--replicas", "2"]));
    let files = "mkdir -p docs/taxes; printf draft >docs/letter; printf paid >docs/taxes/2025";
    let laptop = UserHome::new(cluster.nodes.remove(0), files);
    (laptop, UserHome::new(cluster.nodes.remove(0), "true"))
}
