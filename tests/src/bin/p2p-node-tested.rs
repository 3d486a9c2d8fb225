//! The daemon that the process suites run, with the same `main` and allocator as `p2p-node`.
//!
//! It is in this package so that `cargo test` builds it. On exit it writes the total bytes allocated to the file named
//! by `P2P_TEST_ALLOCATED`, if set.

use std::process::ExitCode;

use p2p_node_allocator::DaemonAllocator;
use p2p_tests::allocations::CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator<DaemonAllocator> = CountingAllocator::new(DaemonAllocator);

fn main() -> ExitCode {
    let code = p2p_node::cli::main();
    if let Some(path) = std::env::var_os("P2P_TEST_ALLOCATED") {
        std::fs::write(path, ALLOCATOR.bytes().to_string()).expect("it can be written");
    }
    code
}
