//! The `p2p-node` binary.

mod allocator;

use std::{ffi::c_long, process::ExitCode};

use libmimalloc_sys::{mi_option_page_full_retain, mi_option_page_reclaim_on_free, mi_option_purge_delay, mi_option_t};

// With large short-lived buffers, the allocator matters as much as the cipher. The `no_thp` feature is on, because huge
// pages cost an idle daemon 50 MiB and gained no speed.
#[global_allocator]
static ALLOCATOR: allocator::DaemonAllocator = allocator::DaemonAllocator;

const ALLOCATOR_OPTIONS: [(mi_option_t, c_long); 3] = [
    // A delay of 100 ms saves 20 to 50 MiB after a 1 GiB file, at the same speed. At 10 ms, page faults cost speed.
    (mi_option_purge_delay, 100),
    // Most blocks are freed by a different thread from the one that allocated them. These two options let any thread
    // reuse their pages, which saves 15 MiB in a first sync.
    (mi_option_page_reclaim_on_free, -1),
    (mi_option_page_full_retain, 0),
];

fn main() -> ExitCode {
    for (option, value) in ALLOCATOR_OPTIONS {
        // SAFETY: the call only stores an integer in the allocator's options.
        #[allow(unsafe_code)]
        unsafe {
            libmimalloc_sys::mi_option_set(option, value);
        }
    }
    p2p_node_platform::process::run_main(p2p_node::cli::main)
}
