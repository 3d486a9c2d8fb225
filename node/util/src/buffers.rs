//! Pool of reusable chunk buffers.
//!
//! A chunk read from disk or from a peer needs a buffer for a few milliseconds. Allocating it costs more than using it:
//! the kernel zeroes new pages, and they are zeroed again before the read. Returned buffers are therefore pooled and
//! reused without clearing. [`trim`] frees unused buffers within seconds, so an idle node holds none.

use std::{
    ops::{Deref, DerefMut},
    sync::Mutex,
};

use bytes::Bytes;

use crate::lock;

/// Smaller buffers are not pooled: the allocator serves them cheaply.
const MIN_POOLED_BYTES: usize = 32 * 1024;
/// Pool capacity in bytes: enough for one transfer window of 1 MiB chunks.
const MAX_POOL_BYTES: usize = 16 << 20;
/// Lengths are rounded up to this, so that nearly equal chunks share buffers.
const STEP_BYTES: usize = 64 * 1024;

static POOL: Mutex<BufferPool> = Mutex::new(BufferPool { free: Vec::new(), free_bytes: 0, idle: 0 });

struct BufferPool {
    /// Free buffers. The most recently returned is last, and is reused first.
    free: Vec<Vec<u8>>,
    free_bytes: usize,
    /// Number of buffers at the front of `free` that are unused since the last [`trim`].
    idle: usize,
}

impl BufferPool {
    fn take(&mut self, capacity: usize) -> Option<Vec<u8>> {
        // Buffers of twice the size are skipped: callers would hold far more memory than they account for.
        let place = self.free.iter().rposition(|buffer| (capacity..capacity * 2).contains(&buffer.len()))?;
        let found = self.free.remove(place);
        self.free_bytes -= found.len();
        self.idle = self.idle.min(place);
        Some(found)
    }

    /// Adds a buffer, and returns the buffers evicted to make space.
    fn put(&mut self, bytes: Vec<u8>) -> Vec<Vec<u8>> {
        self.free_bytes += bytes.len();
        self.free.push(bytes);
        let (mut count, mut left) = (0, self.free_bytes);
        while left > MAX_POOL_BYTES {
            left -= self.free[count].len();
            count += 1;
        }
        self.evict_oldest(count)
    }

    /// Removes and returns the buffers unused since the last call.
    fn trim(&mut self) -> Vec<Vec<u8>> {
        let evicted = self.evict_oldest(self.idle);
        self.idle = self.free.len();
        evicted
    }

    fn evict_oldest(&mut self, count: usize) -> Vec<Vec<u8>> {
        self.idle = self.idle.saturating_sub(count);
        let evicted: Vec<_> = self.free.drain(..count).collect();
        self.free_bytes -= evicted.iter().map(Vec::len).sum::<usize>();
        evicted
    }
}

/// Frees the buffers unused since the last call. Call this every one to four seconds.
pub fn trim() {
    // The buffers are freed after the lock is released.
    let evicted = lock(&POOL).trim();
    drop(evicted);
}

/// A buffer to be overwritten. Its initial contents are unspecified.
#[derive(Debug)]
pub struct Buffer {
    /// Backing storage of at least `length` bytes.
    bytes: Vec<u8>,
    length: usize,
}

impl Buffer {
    /// Returns a buffer of `length` bytes.
    pub fn new(length: usize) -> Self {
        if length < MIN_POOLED_BYTES {
            return Self { bytes: vec![0; length], length };
        }
        let capacity = length.next_multiple_of(STEP_BYTES);
        let found = lock(&POOL).take(capacity);
        Self { bytes: found.unwrap_or_else(|| vec![0; capacity]), length }
    }

    /// Appends `more` if the result stays below the pooling threshold. Returns whether it did.
    pub fn extend_from_slice(&mut self, more: &[u8]) -> bool {
        let fits = self.length + more.len() < MIN_POOLED_BYTES;
        if fits {
            self.bytes.extend_from_slice(more);
            self.length = self.bytes.len();
        }
        fits
    }

    /// Converts to `Bytes`. The buffer returns to the pool when the last clone is dropped.
    pub fn freeze(mut self) -> Bytes {
        if self.length < MIN_POOLED_BYTES { std::mem::take(&mut self.bytes).into() } else { Bytes::from_owner(self) }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[..self.length]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if self.length < MIN_POOLED_BYTES {
            return;
        }
        // Evicted buffers are freed after the lock is released.
        let evicted = lock(&POOL).put(std::mem::take(&mut self.bytes));
        drop(evicted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trim_frees_only_idle_buffers() {
        let mut pool = BufferPool { free: Vec::new(), free_bytes: 0, idle: 0 };
        for length in 1..=3 {
            assert!(pool.put(vec![0; length << 20]).is_empty());
        }
        // The buffers were added after the last trim, so none counts as idle.
        assert!(pool.trim().is_empty());
        let used = pool.take(2 << 20).expect("a pooled buffer fits");
        assert!(pool.put(used).is_empty());
        let lengths = |evicted: Vec<Vec<u8>>| evicted.iter().map(|bytes| bytes.len() >> 20).collect::<Vec<_>>();
        assert_eq!(lengths(pool.trim()), [1, 2]);
        assert_eq!(lengths(pool.trim()), [3]);
        assert!(pool.take(3 << 20).is_none());
        for _ in 0..4 {
            assert!(pool.put(vec![0; 4 << 20]).is_empty());
        }
        assert_eq!(lengths(pool.put(vec![0; 5 << 20])), [4, 4], "the oldest buffers are evicted");
        assert!(pool.put(vec![0; 3 << 20]).is_empty(), "the pool is exactly full");
        assert_eq!(lengths(pool.put(vec![0; 1])), [4]);
    }

    #[test]
    fn buffer_is_reused_with_the_requested_length() {
        // Other tests share the global pool, but none uses this size.
        const LENGTH: usize = 5 << 20;
        let place = |bytes: &[u8]| bytes.as_ptr() as usize;
        let other = Buffer::new(LENGTH);
        let mut one = Buffer::new(LENGTH + 1);
        one.fill(7);
        let one = one.freeze();
        let (first, slice) = (place(&one), one.slice(1..10));
        assert!(one.iter().all(|byte| *byte == 7) && one.len() == LENGTH + 1);
        drop(one);
        let meanwhile = Buffer::new(LENGTH + 1);
        assert_ne!(place(&meanwhile), first, "a part of it is in use");
        drop(slice);
        let again = Buffer::new(LENGTH + 2);
        assert_eq!((place(&again), again.len()), (first, LENGTH + 2));
        assert_ne!(place(&Buffer::new(LENGTH / 2 - STEP_BYTES)), first, "it would be more than twice as long");
        drop((other, meanwhile, again));
        let short = Buffer::new(10).freeze();
        assert_eq!(&*short, [0; 10]);
    }
}
