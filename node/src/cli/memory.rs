//! Gives a resting daemon's free memory back to the system.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

/// Rare enough that a busy daemon does not pay for page faults.
const INTERVAL: Duration = Duration::from_secs(2);

/// Call this when a thread runs out of work. mimalloc itself collects a thread's pages only while that allocates.
pub(super) fn release_free_pages() {
    thread_local!(static LAST: Cell<Instant> = Cell::new(Instant::now()));
    if LAST.get().elapsed() >= INTERVAL {
        LAST.set(Instant::now());
        // SAFETY: the call has no preconditions, and touches only free blocks.
        #[allow(unsafe_code)]
        unsafe {
            libmimalloc_sys::mi_collect(true);
        }
    }
}
