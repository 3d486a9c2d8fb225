//! An allocator that counts allocated bytes, so that tests detect extra buffers and copies independently of machine
//! speed.

use std::{
    alloc::{GlobalAlloc, Layout},
    sync::atomic::{AtomicU64, Ordering},
};

/// Wraps the allocator `A` and counts the bytes requested from it.
#[derive(Debug)]
pub struct CountingAllocator<A> {
    allocator: A,
    bytes: AtomicU64,
}

impl<A> CountingAllocator<A> {
    /// Wraps `allocator`, with the count at zero.
    pub const fn new(allocator: A) -> Self {
        Self { allocator, bytes: AtomicU64::new(0) }
    }

    /// Returns the total bytes requested. A reallocation counts in full, because it may copy.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn count(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

// SAFETY: every call is forwarded unchanged to the wrapped allocator.
#[allow(unsafe_code)]
unsafe impl<A: GlobalAlloc> GlobalAlloc for CountingAllocator<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.count(layout.size());
        unsafe { self.allocator.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        self.count(layout.size());
        unsafe { self.allocator.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, old: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        self.count(size);
        unsafe { self.allocator.realloc(old, layout, size) }
    }

    unsafe fn dealloc(&self, old: *mut u8, layout: Layout) {
        unsafe { self.allocator.dealloc(old, layout) }
    }
}
