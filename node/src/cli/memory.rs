//! Gives a resting daemon's free memory back to the system.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

/// Rare enough that a busy daemon does not pay for page faults.
const INTERVAL: Duration = Duration::from_secs(2);

/// Call this before other threads start. Libraries in C use the system's allocator, and glibc would keep a heap for
/// each thread, whose end it does not trim: over 3 MiB each once zstd has run there.
pub(super) fn use_one_system_heap() {
    // SAFETY: the call only stores an integer in the allocator's options.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[allow(unsafe_code)]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Call this when a thread runs out of work. mimalloc itself collects a thread's pages only while that allocates.
pub(super) fn release_free_pages() {
    thread_local!(static LAST: Cell<Instant> = Cell::new(Instant::now()));
    if LAST.get().elapsed() >= INTERVAL {
        LAST.set(Instant::now());
        release_free_pages_now();
    }
}

pub(super) fn release_free_pages_now() {
    // SAFETY: the calls have no preconditions, and touch only free blocks.
    #[allow(unsafe_code)]
    unsafe {
        libmimalloc_sys::mi_collect(true);
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        libc::malloc_trim(0);
    }
}
