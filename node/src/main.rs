//! The `p2p-node` binary.

use std::process::ExitCode;

use p2p_node_allocator::DaemonAllocator;

#[global_allocator]
static ALLOCATOR: DaemonAllocator = DaemonAllocator;

fn main() -> ExitCode {
    p2p_node::cli::main()
}
