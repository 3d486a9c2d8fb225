//! Simulated content: chunks, roots and manifests.

use p2p_protocol::{
    ChunkRef, Cid, Codec, Key,
    manifest::{ChunkListing, ENTRY_BYTES, LEAF_ENTRIES, MAX_INLINE_ENTRIES},
};

use crate::world::World;

/// The chunks and manifest of one file.
#[derive(Debug)]
pub struct Root {
    /// The chunks of its DAG, in the order of their keys.
    pub entries: Vec<(Key, ChunkRef)>,
    /// The chunks of its manifest, in the order of the leaves; none for a small root.
    pub manifest: Vec<(Key, ChunkRef)>,
    /// The listing in its publication.
    pub listing: ChunkListing,
    /// The files that this root represents, if it is a sample.
    pub sample: Option<Sample>,
}

/// The files that a sampled root represents.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// Number of files.
    pub files: u64,
    /// Distinct chunks per file.
    pub chunks: u64,
}

impl World {
    /// Creates a root of `chunks` new chunks of `length` bytes and returns its index.
    pub fn make_root(&mut self, chunks: usize, length: u32) -> usize {
        let mut entries: Vec<_> = (0..chunks.max(1)).map(|_| self.make_chunk(length)).collect();
        entries.sort_unstable_by_key(|(key, _)| *key);
        let leaves = entries.len().div_ceil(LEAF_ENTRIES);
        let manifest: Vec<_> = match entries.len() {
            0..=MAX_INLINE_ENTRIES => Vec::new(),
            // Several leaves need a parent node.
            _ => (0..leaves + usize::from(leaves > 1))
                .map(|_| self.make_chunk((LEAF_ENTRIES * ENTRY_BYTES) as u32))
                .collect(),
        };
        let listing = match manifest.last() {
            None => ChunkListing::Inline(entries.iter().map(|(_, entry)| *entry).collect()),
            Some((_, top)) => ChunkListing::Manifest(top.cid),
        };
        self.roots.push(Root { entries, manifest, listing, sample: None });
        self.roots.len() - 1
    }

    /// Creates a root whose `samples` chunks of `length` bytes represent the files of `sample`.
    pub(crate) fn make_sample(&mut self, samples: usize, length: u32, sample: Sample) -> usize {
        let mut entries: Vec<_> = (0..samples.max(1)).map(|_| self.make_chunk(length)).collect();
        entries.sort_unstable_by_key(|(key, _)| *key);
        // Manifest reads are only counted, so no manifest chunks are needed.
        let listing = ChunkListing::Manifest(entries[0].1.cid);
        self.roots.push(Root { entries, manifest: Vec::new(), listing, sample: Some(sample) });
        self.roots.len() - 1
    }

    fn make_chunk(&mut self, length: u32) -> (Key, ChunkRef) {
        let cid = Cid::of(Codec::Raw, &self.rng.bytes());
        let entry = ChunkRef { cid, length };
        (entry.key(), entry)
    }
}
