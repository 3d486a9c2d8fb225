//! The global allocator: mimalloc, with two exceptions that lower the memory of an idle daemon.
//!
//! - Large zeroed tables use memory only for the pages that are written. mimalloc zeroes such a table by writing all of
//!   it, which makes it resident. For example, sled's page table is 6 MiB, of which only a few pages are used.
//! - With glibc, medium-sized blocks come from `malloc`. mimalloc keeps them in pages of 128 KiB, each of which stays
//!   resident for a single live block, whereas `malloc_trim` releases every free 4 KiB.
//!
//! It is a crate of its own so that the program under test can use it, while programs that embed the library do not
//! link it.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};

use mimalloc::MiMalloc;

// Links the mimalloc that `build.rs` compiles. The linker sees it first, so it takes nothing from the archive of
// `libmimalloc-sys`.
#[cfg(small_allocator_pages)]
#[link(name = "mimalloc_small_pages", kind = "static", modifiers = "+whole-archive")]
unsafe extern "C" {}

const MIN_TABLE_BYTES: usize = 2 << 20;

/// Returns whether a block of this size belongs to the system's allocator. These are the sizes of mimalloc's medium
/// pages as `build.rs` configures them, and include the index's blocks.
fn is_system_block(bytes: usize) -> bool {
    cfg!(all(small_allocator_pages, target_env = "gnu")) && (2049..=16 << 10).contains(&bytes)
}

/// The allocator. With large short-lived buffers, it matters as much as the cipher. mimalloc's `no_thp` feature is on,
/// because huge pages cost an idle daemon 50 MiB and gained no speed.
#[derive(Debug)]
pub struct DaemonAllocator;

// SAFETY: a block's size decides which allocator it belongs to, and callers pass the same size to every call on that
// block. A released page still reads as zeros.
unsafe impl GlobalAlloc for DaemonAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { if is_system_block(layout.size()) { System.alloc(layout) } else { MiMalloc.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if is_system_block(layout.size()) {
            return unsafe { System.alloc_zeroed(layout) };
        }
        let block = unsafe { MiMalloc.alloc_zeroed(layout) };
        // Skip byte buffers (alignment 1), which are about to be filled anyway.
        if layout.size() >= MIN_TABLE_BYTES && layout.align() > 1 && !block.is_null() {
            release_zeros(unsafe { std::slice::from_raw_parts_mut(block, layout.size()) });
        }
        block
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match (is_system_block(layout.size()), is_system_block(size)) {
            (true, true) => unsafe { System.realloc(block, layout, size) },
            (false, false) => unsafe { MiMalloc.realloc(block, layout, size) },
            _ => unsafe {
                let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if is_system_block(layout.size()) {
            unsafe { System.dealloc(block, layout) }
        } else {
            unsafe { MiMalloc.dealloc(block, layout) }
        }
    }
}

#[cfg(target_os = "linux")]
fn release_zeros(zeros: &mut [u8]) {
    /// A multiple of every page size, so that no page is shared with another block.
    const STEP_BYTES: usize = 64 << 10;
    let Some(pages) = zeros.get_mut(zeros.as_ptr().align_offset(STEP_BYTES)..) else { return };
    // SAFETY: the range is in `zeros`. It is private and anonymous, so it is filled with zeros on demand (madvise(2)).
    unsafe { libc::madvise(pages.as_mut_ptr().cast(), pages.len() / STEP_BYTES * STEP_BYTES, libc::MADV_DONTNEED) };
}

#[cfg(not(target_os = "linux"))]
fn release_zeros(_: &mut [u8]) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: DaemonAllocator = DaemonAllocator;

    #[test]
    fn a_block_keeps_its_bytes_when_it_moves_between_the_allocators() {
        let bytes = |length: usize| (0..length).map(|index| (index % 251) as u8);
        let mut block = Vec::new();
        for length in [100, 2048, 2049, 9000, 16_384, 16_385, 100_000, 16_384, 3000, 2048] {
            block.truncate(length);
            block.shrink_to(length);
            block.reserve_exact(length - block.len());
            block.extend(bytes(length).skip(block.len()));
            assert!(block.iter().copied().eq(bytes(length)), "{length} bytes");
        }
    }

    #[test]
    fn released_zeros_stay_zeros_and_their_neighbours_stay_whole() {
        let mut memory = vec![7; 2 * MIN_TABLE_BYTES];
        let table = 12_345..MIN_TABLE_BYTES + 6_789;
        memory[table.clone()].fill(0);
        let expected = memory.clone();
        release_zeros(&mut memory[table]);
        assert!(memory == expected);
    }
}
