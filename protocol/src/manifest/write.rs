//! Writes a manifest from entries in key order, emitting chunks as they fill.

use super::{ChunkListing, ENTRY_BYTES, LEAF_BYTES, LEAF_ENTRIES, MAX_ENTRIES, MAX_INLINE_ENTRIES, ManifestRef};
use crate::{
    Chunk, ChunkRef, Codec, Key, MAX_CHUNK_BYTES,
    dag::{DagLink, FileBuilder, FileMetadata},
};

/// Error from adding an entry to a manifest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ManifestWriteError {
    /// The key is not greater than the previous entry's key.
    #[error("manifest entries must be in strictly ascending key order")]
    OutOfOrder,
    /// The length exceeds the maximum chunk size.
    #[error("a chunk of {0} bytes exceeds the limit of {MAX_CHUNK_BYTES} bytes")]
    TooLong(u32),
    /// The manifest already has the maximum number of entries.
    #[error("a manifest lists at most {MAX_ENTRIES} chunks")]
    TooMany,
}

/// Streaming manifest writer. Buffers one leaf and one node's links per level: under 200 KiB.
#[derive(Debug)]
pub struct ManifestWriter {
    /// The leaf that is being filled, never full between calls.
    leaf: Vec<ChunkRef>,
    last: Option<Key>,
    entries: u64,
    builder: FileBuilder,
}

impl Default for ManifestWriter {
    fn default() -> Self {
        Self::new()
    }
}

impl ManifestWriter {
    /// Creates an empty writer.
    pub fn new() -> Self {
        let builder = FileBuilder::new(FileMetadata::default());
        Self { leaf: Vec::with_capacity(LEAF_ENTRIES), last: None, entries: 0, builder }
    }

    /// Adds an entry whose key is above all earlier keys. Appends completed chunks to `out`: usually none, at most a
    /// leaf and one node per level. An error leaves the writer unchanged.
    pub fn push(&mut self, entry: ChunkRef, out: &mut Vec<Chunk>) -> Result<(), ManifestWriteError> {
        let key = entry.key();
        if self.last.is_some_and(|last| key <= last) {
            return Err(ManifestWriteError::OutOfOrder);
        }
        if entry.length as usize > MAX_CHUNK_BYTES {
            return Err(ManifestWriteError::TooLong(entry.length));
        }
        if self.entries == MAX_ENTRIES {
            return Err(ManifestWriteError::TooMany);
        }
        self.last = Some(key);
        self.entries += 1;
        self.leaf.push(entry);
        if self.leaf.len() == LEAF_ENTRIES {
            self.flush_leaf(out);
        }
        Ok(())
    }

    /// Returns the number of entries added.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// Appends the remaining chunks to `out` and returns the manifest, or `None` without entries. A single raw leaf is
    /// its own root.
    pub fn finish(mut self, out: &mut Vec<Chunk>) -> Option<ManifestRef> {
        if self.entries == 0 {
            return None;
        }
        if !self.leaf.is_empty() {
            self.flush_leaf(out);
        }
        Some(ManifestRef { root: self.builder.finish(out).cid, entries: self.entries })
    }

    /// Finishes as a publication's listing: inline for up to [`MAX_INLINE_ENTRIES`] entries, otherwise a manifest.
    pub fn finish_listing(self, out: &mut Vec<Chunk>) -> ChunkListing {
        if self.entries <= MAX_INLINE_ENTRIES as u64 {
            // No leaf has been flushed yet, so all entries are still buffered.
            return ChunkListing::Inline(self.leaf);
        }
        match self.finish(out) {
            Some(manifest) => ChunkListing::Manifest(manifest.root),
            None => ChunkListing::Inline(Vec::new()),
        }
    }

    fn flush_leaf(&mut self, out: &mut Vec<Chunk>) {
        let mut bytes = Vec::with_capacity(self.leaf.len() * ENTRY_BYTES);
        self.leaf.drain(..).for_each(|entry| bytes.extend_from_slice(&entry.to_bytes()));
        debug_assert!(bytes.len() <= LEAF_BYTES);
        let leaf = Chunk::new(Codec::Raw, bytes).expect("a leaf of 5,120 bytes fits in a chunk");
        let link = DagLink::leaf(&leaf);
        out.push(leaf);
        self.builder.add_leaf(link, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cid;

    #[test]
    fn writer_enforces_entry_limit() {
        let mut writer = ManifestWriter { entries: MAX_ENTRIES - 1, ..ManifestWriter::new() };
        let mut entries = [b"a", b"b"].map(|bytes| ChunkRef { cid: Cid::of(Codec::Raw, bytes), length: 1 });
        entries.sort_by_key(ChunkRef::key);
        assert_eq!(writer.push(entries[0], &mut Vec::new()), Ok(()));
        assert_eq!(writer.push(entries[1], &mut Vec::new()), Err(ManifestWriteError::TooMany));
        assert_eq!(writer.entries(), MAX_ENTRIES);
    }
}
