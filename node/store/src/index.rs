//! The index: an ordered byte map behind a small trait, so that the backend can be replaced.
//!
//! `table.rs` defines the keys and values. The index can be discarded and rebuilt from the segments.

pub(super) mod change_tracker;
pub(super) mod compact_locations;
pub(super) mod key_table_index;
pub(super) mod memory;
pub(super) mod merge_tree;
mod recent_writes;
pub(super) mod sled;
pub(super) mod table;
pub(super) mod vacuum;

use bytes::Bytes;

use super::StoreError;

/// Maximum writes per batch. Each batch costs sled three file writes, but it keeps several copies of a batch in memory:
/// batches of 10,000 peaked at 3.2 GiB without the merge tree.
pub(super) const MAX_BATCH: usize = 256;

/// A key and its new value, or `None` to remove it.
pub(super) type IndexWrite = (Vec<u8>, Option<Vec<u8>>);

/// A key and its value.
pub(super) type IndexPair = (Bytes, Bytes);

/// Callback for each pair of a walk. An error ends the walk.
pub(super) type IndexVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), StoreError> + 'a;

/// Pairs per page in the default implementation of `Index::walk`.
const PAGE: usize = 1024;

/// An ordered map of bytes.
pub(super) trait Index: Send + Sync {
    /// Returns the value of `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;
    /// Returns up to `limit` pairs of `start..end` in key order.
    fn range(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<IndexPair>, StoreError>;
    /// Calls `visit` with each borrowed pair of `start..end` in key order. A panic in `visit` may be reported as an
    /// index failure.
    fn walk(&self, start: &[u8], end: &[u8], visit: &mut IndexVisitor<'_>) -> Result<(), StoreError> {
        walk_pages(self, start, end, visit)
    }
    /// Applies up to [`MAX_BATCH`] writes, plus one write of the key table's head record, atomically. Readers see them
    /// on return.
    fn apply(&self, writes: Vec<IndexWrite>) -> Result<(), StoreError>;
    /// Makes all applied writes durable.
    fn sync(&self) -> Result<(), StoreError>;
    /// Returns whether a *trim* (background maintenance) is due: the index has memory or disk space to release, and has
    /// had few changes since the last call.
    fn poll_trim(&self) -> bool {
        false
    }
    /// Performs one short step of the trim that `poll_trim` requested. Returns `false` when done, or when the index is
    /// busy.
    fn trim(&self) -> Result<bool, StoreError> {
        Ok(false)
    }
}

/// An index with predecessor lookup.
pub(super) trait PredecessorIndex: Index {
    /// Returns the last pair of `start..=key`.
    fn last_in(&self, start: &[u8], key: &[u8]) -> Result<Option<IndexPair>, StoreError>;
}

/// Iterates over key-value pairs, holding one page of them at a time, and stops after an error. `read` returns up to
/// `page_len` pairs strictly after the given key.
pub(super) fn paged<K: Clone, V>(
    page_len: usize,
    mut read: impl FnMut(Option<K>) -> Result<Vec<(K, V)>, StoreError>,
) -> impl Iterator<Item = Result<(K, V), StoreError>> {
    let mut after = None::<K>;
    let mut more = true;
    let mut page = Vec::new().into_iter();
    std::iter::from_fn(move || {
        if page.len() == 0 && std::mem::take(&mut more) {
            let pairs = match read(after.take()) {
                Ok(pairs) => pairs,
                Err(error) => return Some(Err(error)),
            };
            after = pairs.last().map(|(key, _)| key.clone());
            more = pairs.len() == page_len;
            page = pairs.into_iter();
        }
        page.next().map(Ok)
    })
}

/// Implements a walk by paging through [`Index::range`].
fn walk_pages(
    index: &(impl Index + ?Sized),
    start: &[u8],
    end: &[u8],
    visit: &mut IndexVisitor<'_>,
) -> Result<(), StoreError> {
    let mut start = start.to_vec();
    loop {
        let page = index.range(&start, end, PAGE)?;
        page.iter().try_for_each(|(key, value)| visit(key, value))?;
        match page.last() {
            Some((last, _)) if page.len() == PAGE => start = [&last[..], &[0]].concat(),
            _ => return Ok(()),
        }
    }
}
