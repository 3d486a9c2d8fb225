//! Generates simulated content: chunks, files (called *roots*) and their manifests.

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
    /// The chunks of the file's DAG, in key order.
    pub entries: Vec<(Key, ChunkRef)>,
    /// The chunks of the file's manifest, in leaf order. Empty for a small file, whose chunks are listed inline.
    pub manifest: Vec<(Key, ChunkRef)>,
    /// The chunk listing that a publication of this file carries.
    pub listing: ChunkListing,
    /// The real files that this root stands for, if the simulation runs on a sample of the content.
    pub sample: Option<Sample>,
}

impl Root {
    /// Yields the keys of all chunks of the manifest and of the DAG.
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

    /// Creates an edited copy of the publication's latest root that has a manifest. Some of the replaced chunks are
    /// taken from earlier roots, so that a chunk can leave a publication and return.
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

    /// Creates a root from `entries` and returns its index. A prefix-tree manifest is really encoded, whereas a flat
    /// manifest consists of dummy chunks.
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
