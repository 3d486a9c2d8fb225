//! Writes a manifest from entries in key order, emitting chunks as they fill.

use super::{
    ChunkListing, ENTRY_BYTES, LEAF_BYTES, LEAF_ENTRIES, MAX_ENTRIES, MAX_INLINE_ENTRIES, ManifestForm, ManifestRef,
    prefix_tree::PrefixTreeWriter,
};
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
    /// More keys share their first 64 bits than fit in a leaf. Crafting them takes about 2^68 hashes.
    #[error("too many chunks have nearly the same key")]
    TooDense,
}

/// Streaming manifest writer. Buffers one leaf and one node's links per level: under 200 KiB.
#[derive(Debug)]
pub struct ManifestWriter {
    /// For a flat manifest, the leaf that is being filled, which is never full between calls. For a prefix tree, the
    /// first entries, which are kept in case the listing is small enough to be inline.
    leaf: Vec<ChunkRef>,
    last: Option<Key>,
    entries: u64,
    builder: FileBuilder,
    /// The writer that is used instead of `builder` if the manifest is a prefix tree.
    tree: Option<PrefixTreeWriter>,
}

impl ManifestWriter {
    /// Creates a writer of the given form.
    pub fn with_form(form: ManifestForm) -> Self {
        let tree = (form == ManifestForm::PrefixTree).then(PrefixTreeWriter::default);
        let builder = FileBuilder::new(FileMetadata::default());
        Self { leaf: Vec::with_capacity(LEAF_ENTRIES), last: None, entries: 0, builder, tree }
    }

    /// Adds an entry whose key is above all earlier keys. Appends completed chunks to `out`. An error leaves the
    /// writer unchanged.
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
        if let Some(tree) = &mut self.tree {
            tree.push(&key, entry, out)?;
        }
        self.last = Some(key);
        self.entries += 1;
        if self.tree.is_none() || self.leaf.len() < MAX_INLINE_ENTRIES {
            self.leaf.push(entry);
        }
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
        if let Some(tree) = self.tree {
            return Some(ManifestRef { root: tree.finish(out)?, entries: self.entries });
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
        let is_tree = self.tree.is_some();
        match self.finish(out) {
            Some(manifest) if is_tree => ChunkListing::PrefixTree(manifest.root),
            Some(manifest) => ChunkListing::Manifest(manifest.root),
            None => ChunkListing::Inline(Vec::new()),
        }
    }

    fn flush_leaf(&mut self, out: &mut Vec<Chunk>) {
        let mut bytes = Vec::with_capacity(self.leaf.len() * ENTRY_BYTES);
        self.leaf.drain(..).for_each(|entry| bytes.extend_from_slice(&entry.to_bytes()));
        assert!(bytes.len() <= LEAF_BYTES);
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
        let mut writer = ManifestWriter { entries: MAX_ENTRIES - 1, ..ManifestWriter::with_form(ManifestForm::Flat) };
        let mut entries = [b"a", b"b"].map(|bytes| ChunkRef { cid: Cid::of(Codec::Raw, bytes), length: 1 });
        entries.sort_by_key(ChunkRef::key);
        assert_eq!(writer.push(entries[0], &mut Vec::new()), Ok(()));
        assert_eq!(writer.push(entries[1], &mut Vec::new()), Err(ManifestWriteError::TooMany));
        assert_eq!(writer.entries(), MAX_ENTRIES);
    }
}
