//! Returns an idle daemon's free memory to the operating system.

use std::{
    cell::Cell,
    ffi::c_long,
    time::{Duration, Instant},
};

use libmimalloc_sys::{mi_option_page_full_retain, mi_option_page_reclaim_on_free, mi_option_purge_delay, mi_option_t};

const ALLOCATOR_OPTIONS: [(mi_option_t, c_long); 3] = [
    // A delay of 100 ms saves 20 to 50 MiB after a 1 GiB file, at the same speed. At 10 ms, page faults cost speed.
    (mi_option_purge_delay, 100),
    // Most blocks are freed by a different thread from the one that allocated them. These two options let any thread
    // reuse their pages, which saves 15 MiB in a first sync.
    (mi_option_page_reclaim_on_free, -1),
    (mi_option_page_full_retain, 0),
];

/// Minimum time between two releases on one thread, so that a busy daemon does not keep paying for page faults.
const INTERVAL: Duration = Duration::from_secs(2);
/// Replaces [`INTERVAL`] for a thread that is only woken by timers. It has little to release, and each release repeats
/// a system call for every gap in the system's heap.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// A thread counts as busy if it has run out of work this many times since its last release.
const BUSY_PAUSES: u32 = 200;

/// Limits glibc's allocator to one arena. Call this before other threads start.
///
/// C libraries use the system allocator, and glibc would otherwise keep an arena for each thread and never trim its
/// end. That costs over 3 MiB for each thread on which zstd has run.
pub(super) fn use_one_system_heap() {
    // SAFETY: the call only stores an integer in the allocator's options.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[allow(unsafe_code)]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Sets mimalloc's options. Call this before any thread is started.
pub(super) fn configure_allocator() {
    for (option, value) in ALLOCATOR_OPTIONS {
        // SAFETY: the call only stores an integer in the allocator's options.
        #[allow(unsafe_code)]
        unsafe {
            libmimalloc_sys::mi_option_set(option, value);
        }
    }
}

/// Releases this thread's free pages, at most once per `INTERVAL`. Call this when a thread runs out of work, because
/// mimalloc only collects a thread's pages while that thread allocates.
pub(super) fn release_free_pages() {
    thread_local!(static LAST: Cell<Instant> = Cell::new(Instant::now()));
    thread_local!(static PAUSES: Cell<u32> = const { Cell::new(0) });
    PAUSES.set(PAUSES.get().saturating_add(1));
    let interval = if PAUSES.get() >= BUSY_PAUSES { INTERVAL } else { IDLE_INTERVAL };
    if LAST.get().elapsed() >= interval {
        LAST.set(Instant::now());
        PAUSES.set(0);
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
