//! Holds the encoded entries of a directory, either in memory or swapped out to external storage (an `EntryShelf`) that
//! the node provides.

use std::{
    fmt, io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Storage outside memory to which encoded directory entries can be swapped out. Each byte string comes with its BLAKE3
/// hash.
pub trait EntryShelf: fmt::Debug + Send + Sync {
    /// Stores `bytes` for the lifetime of the shelf, and returns their position for use with `get`.
    ///
    /// # Errors
    /// Fails if the bytes cannot be stored.
    fn put(&self, bytes: &[u8], hash: &blake3::Hash) -> io::Result<u64>;

    /// Returns the bytes that `put` stored at `place`.
    ///
    /// # Panics
    /// Panics if the bytes are lost or damaged. It never returns incorrect bytes.
    fn get(&self, place: u64, length: usize, hash: &blake3::Hash) -> Vec<u8>;
}

/// An immutable byte string that may be swapped out of memory. Values are compared by hash, without loading the bytes.
#[derive(derive_more::Debug)]
#[debug("PackedBytes({hash:?})")]
pub(super) struct PackedBytes {
    hash: blake3::Hash,
    length: usize,
    copies: Mutex<PackedCopies>,
}

/// Where the bytes currently are. At least one of `in_memory` and `shelved` is set.
struct PackedCopies {
    in_memory: Option<Arc<[u8]>>,
    shelved: Option<(Arc<dyn EntryShelf>, u64)>,
    /// Number of the first `shelve` pass since the bytes were last accessed.
    idle_since: Option<u64>,
}

impl PartialEq for PackedBytes {
    fn eq(&self, other: &Self) -> bool {
        self.hash.as_bytes() == other.hash.as_bytes()
    }
}

impl Eq for PackedBytes {}

impl PackedBytes {
    pub(super) fn new(bytes: &[u8]) -> Self {
        let copies = PackedCopies { in_memory: Some(bytes.into()), shelved: None, idle_since: None };
        Self { hash: blake3::hash(bytes), length: bytes.len(), copies: copies.into() }
    }

    pub(super) fn length(&self) -> usize {
        self.length
    }

    /// Returns the bytes, loading them from the shelf if necessary. They then stay in memory until they have been idle
    /// for a whole `shelve` pass.
    pub(super) fn bytes(&self) -> Arc<[u8]> {
        let mut copies = self.copies();
        copies.idle_since = None;
        self.load(&mut copies)
    }

    pub(super) fn shelve(&self, shelf: &Arc<dyn EntryShelf>, pass: u64) -> io::Result<()> {
        let mut copies = self.copies();
        if self.length == 0 || *copies.idle_since.get_or_insert(pass) == pass {
            return Ok(());
        }
        if !copies.shelved.as_ref().is_some_and(|(own, _)| Arc::ptr_eq(own, shelf)) {
            let place = shelf.put(&self.load(&mut copies), &self.hash)?;
            copies.shelved = Some((shelf.clone(), place));
        }
        copies.in_memory = None;
        Ok(())
    }

    fn load(&self, copies: &mut PackedCopies) -> Arc<[u8]> {
        let fetch = || {
            let (shelf, place) = copies.shelved.as_ref().expect("what is not in memory is on a shelf");
            shelf.get(*place, self.length, &self.hash).into()
        };
        copies.in_memory.get_or_insert_with(fetch).clone()
    }

    fn copies(&self) -> MutexGuard<'_, PackedCopies> {
        // Poisoning can be ignored, because a panic in the shelf leaves the protected fields consistent.
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
