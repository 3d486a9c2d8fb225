//! The `p2p-node` binary.

mod allocator;

use std::{ffi::c_long, process::ExitCode};

// With large short-lived buffers, the allocator matters as much as the cipher. The `no_thp` feature is on, because huge
// pages cost an idle daemon 50 MiB and gained no speed.
#[global_allocator]
static ALLOCATOR: allocator::DaemonAllocator = allocator::DaemonAllocator;

/// Index of `mi_option_purge_delay`: how long freed pages are kept, in milliseconds.
const PURGE_DELAY: i32 = 15;
/// Index of `mi_option_page_reclaim_on_free`: whether a thread that frees a block takes ownership of the block's page.
const PAGE_RECLAIM_ON_FREE: i32 = 35;
/// Index of `mi_option_page_full_retain`: the number of full pages of each size class that a thread keeps for itself.
const PAGE_FULL_RETAIN: i32 = 36;

/// mimalloc's options by index, since the crate does not export them.
const ALLOCATOR_OPTIONS: [(i32, c_long); 3] = [
    // A delay of 100 ms saves 20 to 50 MiB after a 1 GiB file, at the same speed. At 10 ms, page faults cost speed.
    (PURGE_DELAY, 100),
    // Most blocks are freed by a different thread from the one that allocated them. These two options let any thread
    // reuse their pages, which saves 15 MiB in a first sync.
    (PAGE_RECLAIM_ON_FREE, -1),
    (PAGE_FULL_RETAIN, 0),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocator_options_have_their_documented_defaults() {
        // SAFETY: the call only reads an integer.
        #[allow(unsafe_code)]
        let defaults = ALLOCATOR_OPTIONS.map(|(option, _)| unsafe { libmimalloc_sys::mi_option_get(option) });
        assert_eq!(defaults, [1000, 0, 2], "an index has moved");
    }
}
