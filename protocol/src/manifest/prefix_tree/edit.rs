//! Changes single entries of a prefix tree, reading only the nodes that change. The caller fetches the chunks.

use std::collections::{BTreeMap, HashSet};

use super::{
    PrefixRegion, capacity,
    node::{self, PrefixLink, PrefixNode},
};
use crate::{
    Chunk, ChunkRef, Cid, Codec, Key,
    manifest::{MalformedManifest, ManifestRef},
};

/// Edits a prefix tree without reading all of it. The result equals the tree that the writer builds from the same
/// entries. Keeps one leaf in memory for each change.
#[derive(Debug)]
pub struct ManifestEditor {
    old: ManifestRef,
    /// The entries that were read or changed, keyed by position and key. `None` marks a removed entry.
    entries: BTreeMap<(u64, Key), Option<ChunkRef>>,
    /// Links to unread nodes, keyed by the start of their regions.
    unread: BTreeMap<u64, PrefixLink>,
    read: HashSet<Cid>,
    wanted: Vec<PrefixLink>,
}

/// The next step of a [`ManifestEditor`].
#[derive(Debug)]
pub enum ManifestEditStep {
    /// Fetch these nodes and [`supply`](ManifestEditor::supply) them. The length of a root is unknown and given as 0.
    Need(Vec<ChunkRef>),
    /// The edit is complete. Holds the new manifest, and those of its nodes that the old manifest lacks.
    Done(ManifestRef, Vec<Chunk>),
}

impl ManifestEditor {
    /// Starts editing the manifest `old`. Each of the `changes` sets the entry for a key, or removes it if the value is
    /// `None`.
    pub fn new(old: ManifestRef, changes: impl IntoIterator<Item = (Key, Option<ChunkRef>)>) -> Self {
        let entries = changes.into_iter().map(|(key, entry)| ((key.head(), key), entry)).collect();
        Self { old, entries, unread: [(0, PrefixLink::root(old))].into(), read: HashSet::new(), wanted: Vec::new() }
    }

    /// Returns the next step, or `None` if no tree can be built, because no entries remain or too many keys share their
    /// first 64 bits.
    pub fn next_step(&mut self) -> Option<ManifestEditStep> {
        let is_changed = |link: &&PrefixLink| link.is_root() || self.entries_in(link.region).next().is_some();
        self.wanted = self.unread.values().filter(is_changed).copied().collect();
        if self.wanted.is_empty() {
            let (entries, mut nodes) = (self.count(PrefixRegion::ALL), Vec::new());
            let level = PrefixLink::root(ManifestRef { entries, ..self.old }).level;
            let root = self.build(level, PrefixRegion::ALL, &mut nodes).filter(|_| entries > 0)?.cid;
            if self.wanted.is_empty() {
                nodes.retain(|node| !self.read.contains(node.cid()));
                return Some(ManifestEditStep::Done(ManifestRef { root, entries }, nodes));
            }
        }
        Some(ManifestEditStep::Need(self.wanted.iter().map(|link| link.chunk).collect()))
    }

    /// Supplies the nodes that the last step requested, in the same order.
    pub fn supply(&mut self, nodes: &[Chunk]) -> Result<(), MalformedManifest> {
        for (link, chunk) in std::mem::take(&mut self.wanted).into_iter().zip(nodes) {
            let node = link.decode(chunk).ok_or(MalformedManifest("a node does not match its link"))?;
            self.unread.remove(&link.region.start);
            self.read.insert(*chunk.cid());
            match node {
                PrefixNode::Inner(links) => self.unread.extend(links.into_iter().map(|link| (link.region.start, link))),
                PrefixNode::Leaf(entries) => {
                    for (key, entry) in entries {
                        self.entries.entry((key.head(), key)).or_insert(Some(entry));
                    }
                }
            }
        }
        Ok(())
    }

    fn entries_in(&self, region: PrefixRegion) -> impl Iterator<Item = Option<ChunkRef>> {
        self.entries.range((region.start, Key([0; 32]))..=(region.last(), Key([0xff; 32]))).map(|(_, entry)| *entry)
    }

    fn unread_in(&self, region: PrefixRegion) -> impl Iterator<Item = PrefixLink> {
        self.unread.range(region.start..=region.last()).map(|(_, link)| *link)
    }

    fn count(&self, region: PrefixRegion) -> u64 {
        self.entries_in(region).flatten().count() as u64 + self.unread_in(region).map(|link| link.entries).sum::<u64>()
    }

    /// Builds the node of `level` that covers `region`. If that requires merging unread nodes, they are added to
    /// `wanted` and the result is only a placeholder.
    fn build(&mut self, level: u8, region: PrefixRegion, out: &mut Vec<Chunk>) -> Option<ChunkRef> {
        let unread: Vec<_> = self.unread_in(region).filter(|link| link.level >= level).collect();
        if let Some(&first) = unread.first() {
            if (first.level, first.region) != (level, region) {
                self.wanted.extend(unread);
            }
            return Some(first.chunk);
        }
        let (mut bytes, mut open) = (node::header(level, region), Vec::new());
        match level {
            0 => bytes.extend(self.entries_in(region).flatten().flat_map(|entry| entry.to_bytes())),
            _ => open.push(region),
        }
        while let Some(part) = open.pop() {
            match self.count(part) {
                0 => node::encode_link(part, 0, None, &mut bytes),
                entries if entries > capacity(level - 1) => open.extend(part.halves()?.into_iter().rev()),
                entries => node::encode_link(part, entries, Some(self.build(level - 1, part, out)?), &mut bytes),
            }
        }
        out.push(Chunk::new(Codec::Raw, bytes).ok()?);
        out.last().map(Chunk::to_ref)
    }
}
