//! Writes a prefix tree from entries in key order. Each level buffers the content of about one node.

use super::{LEAF_CAPACITY, PrefixRegion, capacity, node};
use crate::{Chunk, ChunkRef, Cid, Codec, Key, manifest::ManifestWriteError};

/// An item of a node under construction: an entry for a leaf, or a finished region of the level below for an inner
/// node.
#[derive(Clone, Copy, Debug)]
struct PrefixItem {
    region: PrefixRegion,
    entries: u64,
    /// `None` for an empty region.
    chunk: Option<ChunkRef>,
}

#[derive(Debug)]
struct PrefixLevel {
    /// The largest region that the next node can have, or `None` after the last node.
    region: Option<PrefixRegion>,
    items: Vec<PrefixItem>,
    /// Number of entries in `items`.
    entries: u64,
}

/// Streaming writer of a prefix tree.
#[derive(Debug, Default)]
pub(in crate::manifest) struct PrefixTreeWriter {
    /// The buffer of each level, starting with the leaves.
    levels: Vec<PrefixLevel>,
    /// The first 64 bits of the last key, and the number of keys so far that start with the same 64 bits.
    run: (u64, u64),
}

impl PrefixTreeWriter {
    /// Adds an entry whose key is above all earlier keys, and appends completed nodes to `out`.
    pub(in crate::manifest) fn push(
        &mut self,
        key: &Key,
        entry: ChunkRef,
        out: &mut Vec<Chunk>,
    ) -> Result<(), ManifestWriteError> {
        let start = key.head();
        if self.run == (start, LEAF_CAPACITY) {
            return Err(ManifestWriteError::TooDense);
        }
        self.run = (start, if self.run.0 == start { self.run.1 + 1 } else { 1 });
        self.add(0, PrefixItem { region: PrefixRegion { start, bits: 64 }, entries: 1, chunk: Some(entry) }, out);
        Ok(())
    }

    /// Appends the remaining nodes to `out` and returns the root, or `None` without entries.
    pub(in crate::manifest) fn finish(mut self, out: &mut Vec<Chunk>) -> Option<Cid> {
        let mut level = 0;
        loop {
            match self.close_region(level, out) {
                Some(item) if item.region == PrefixRegion::ALL => return item.chunk.map(|chunk| chunk.cid),
                Some(item) => self.add(level + 1, item, out),
                None if usize::from(level) < self.levels.len() => level += 1,
                None => return None,
            }
        }
    }

    fn add(&mut self, level: u8, item: PrefixItem, out: &mut Vec<Chunk>) {
        let at = usize::from(level);
        if at == self.levels.len() {
            self.levels.push(PrefixLevel { region: Some(PrefixRegion::ALL), items: Vec::new(), entries: 0 });
        }
        self.levels[at].items.push(item);
        self.levels[at].entries += item.entries;
        // If the buffer holds more entries than fit in one node, its last item belongs to a later node, so the first
        // node is complete.
        while self.levels[at].entries > capacity(level)
            && let Some(item) = self.close_region(level, out)
        {
            self.add(level + 1, item, out);
        }
    }

    /// Ends the next region of a level, and writes its node unless it is empty.
    fn close_region(&mut self, level: u8, out: &mut Vec<Chunk>) -> Option<PrefixItem> {
        let buffer = self.levels.get_mut(usize::from(level))?;
        let mut region = buffer.region?;
        let (count, entries) = loop {
            let count = buffer.items.partition_point(|item| region.contains(item.region.start));
            let entries: u64 = buffer.items[..count].iter().map(|item| item.entries).sum();
            match region.halves() {
                Some([low, _]) if entries > capacity(level) => region = low,
                _ => break (count, entries),
            }
        };
        buffer.region = region.next();
        buffer.entries -= entries;
        let mut bytes = node::header(level, region);
        for item in buffer.items.drain(..count) {
            match item.chunk {
                Some(entry) if level == 0 => bytes.extend_from_slice(&entry.to_bytes()),
                chunk => node::encode_link(item.region, item.entries, chunk, &mut bytes),
            }
        }
        let node = (entries > 0).then(|| Chunk::new(Codec::Raw, bytes).expect("a node has at most 16 × 64 links"));
        let chunk = node.as_ref().map(Chunk::to_ref);
        out.extend(node);
        Some(PrefixItem { region, entries, chunk })
    }
}
