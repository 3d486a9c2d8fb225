//! Simulated content: chunks, roots and manifests.

use p2p_protocol::{
    ChunkRef, Cid, Codec, Key,
    manifest::{ChunkListing, ENTRY_BYTES, LEAF_ENTRIES, MAX_INLINE_ENTRIES, ManifestForm, ManifestRef},
};

use crate::{
    catalogue::PublicationKey,
    trace::{CHUNK_BYTES, Edit},
    world::World,
};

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

impl Root {
    /// Yields the keys of the manifest's chunks and of the DAG's.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> + '_ {
        self.manifest.iter().chain(&self.entries).map(|(key, _)| *key)
    }

    /// Returns whether a chunk belongs to the DAG or its manifest.
    pub(crate) fn contains(&self, key: &Key) -> bool {
        let listed = self.entries.binary_search_by_key(key, |(key, _)| *key).is_ok();
        listed || self.manifest.iter().any(|(own, _)| own == key)
    }

    pub(crate) fn prefix_tree(&self) -> Option<ManifestRef> {
        self.listing.prefix_tree(self.entries.len() as u64)
    }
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
        let entries = (0..chunks.max(1)).map(|_| self.make_chunk(length)).collect();
        self.list(entries, self.form)
    }

    /// Creates a variant of a publication's last root that has a manifest. Some chunks of earlier roots return.
    pub(crate) fn edit_root(&mut self, key: PublicationKey, edit: &Edit) -> usize {
        let roots = self.publications[key as usize].roots.clone();
        let base =
            &self.roots[*roots.iter().rfind(|root| !self.roots[**root].manifest.is_empty()).unwrap_or(&roots[0])];
        let earlier = roots.iter().flat_map(|root| &self.roots[*root].entries);
        let absent: Vec<_> = earlier.filter(|(key, _)| !base.contains(key)).copied().collect();
        let mut entries = base.entries.clone();
        if edit.form.is_none() {
            entries.truncate(MAX_INLINE_ENTRIES);
        }
        for _ in 0..edit.changed {
            let at = self.rng.below(entries.len());
            let returned = absent.get(self.rng.below(2 * absent.len() + 1)).copied();
            entries[at] = returned.unwrap_or_else(|| self.make_chunk(CHUNK_BYTES));
        }
        self.list(entries, edit.form.unwrap_or_default())
    }

    /// Creates the root with these chunks. Only a prefix tree has real bytes.
    fn list(&mut self, mut entries: Vec<(Key, ChunkRef)>, form: ManifestForm) -> usize {
        entries.sort_unstable_by_key(|(key, _)| *key);
        entries.dedup();
        let mut manifest: Vec<(Key, ChunkRef)> = Vec::new();
        let listing = if form == ManifestForm::Flat && entries.len() > MAX_INLINE_ENTRIES {
            let leaves = entries.len().div_ceil(LEAF_ENTRIES);
            // Several leaves need a parent node.
            let count = leaves + usize::from(leaves > 1);
            manifest.extend((0..count).map(|_| self.make_chunk((LEAF_ENTRIES * ENTRY_BYTES) as u32)));
            ChunkListing::Manifest(manifest[count - 1].1.cid)
        } else {
            let mut nodes = Vec::new();
            let listing = ChunkListing::build(form, entries.iter().map(|(_, entry)| *entry), &mut nodes);
            manifest.extend(nodes.iter().map(|node| (node.to_ref().key(), node.to_ref())));
            self.tree_nodes.extend(manifest.iter().map(|(key, _)| *key).zip(nodes));
            listing.expect("the entries are sorted")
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
