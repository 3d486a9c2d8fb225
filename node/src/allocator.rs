//! The global allocator: mimalloc, wrapped so that large zeroed tables use memory only for the pages that are written.
//!
//! mimalloc zeroes such a table by writing all of it, which makes it resident. For example, sled's page table is 6 MiB,
//! of which only a few pages are used.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

// Links the mimalloc that `build.rs` compiles. The linker sees it first, so it takes nothing from the archive of
// `libmimalloc-sys`.
#[cfg(small_allocator_pages)]
#[link(name = "mimalloc_small_pages", kind = "static", modifiers = "+whole-archive")]
unsafe extern "C" {}

const MIN_TABLE_BYTES: usize = 2 << 20;

pub struct SparseTableAllocator;

// SAFETY: every block comes from mimalloc, and a released page still reads as zeros.
unsafe impl GlobalAlloc for SparseTableAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let block = unsafe { MiMalloc.alloc_zeroed(layout) };
        // Skip byte buffers (alignment 1), which are about to be filled anyway.
        if layout.size() >= MIN_TABLE_BYTES && layout.align() > 1 && !block.is_null() {
            release_zeros(unsafe { std::slice::from_raw_parts_mut(block, layout.size()) });
        }
        block
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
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
