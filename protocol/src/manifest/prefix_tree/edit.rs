//! Changes single entries of a prefix tree, reading only the nodes that change. The caller fetches the chunks.

use std::collections::{BTreeMap, HashSet};

use super::{
    PrefixRegion, capacity,
    node::{self, PrefixLink, PrefixNode},
    position,
};
use crate::{
    Chunk, ChunkRef, Cid, Codec, Key,
    manifest::{MalformedManifest, ManifestRef},
};

/// A partly read prefix tree. Its result equals that of a writer with the same entries. Holds a leaf for each change.
#[derive(Debug)]
pub struct ManifestEditor {
    old: ManifestRef,
    /// By position and key; `None` for a removed entry.
    entries: BTreeMap<(u64, Key), Option<ChunkRef>>,
    /// By the start of their regions.
    unread: BTreeMap<u64, PrefixLink>,
    read: HashSet<Cid>,
    wanted: Vec<PrefixLink>,
}

/// The next step of a [`ManifestEditor`].
#[derive(Debug)]
pub enum ManifestEditStep {
    /// Fetch these nodes and [`supply`](ManifestEditor::supply) them. A root has the length 0.
    Need(Vec<ChunkRef>),
    /// The new manifest, and its nodes that the old one lacks.
    Done(ManifestRef, Vec<Chunk>),
}

impl ManifestEditor {
    /// Starts to set the entry of each key in `changes`, or to remove it for `None`.
    pub fn new(old: ManifestRef, changes: impl IntoIterator<Item = (Key, Option<ChunkRef>)>) -> Self {
        let entries = changes.into_iter().map(|(key, entry)| ((position(&key), key), entry)).collect();
        Self { old, entries, unread: [(0, PrefixLink::root(old))].into(), read: HashSet::new(), wanted: Vec::new() }
    }

    /// Returns the next step, or `None` if the entries have no tree because there are none or they are too dense.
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

    /// Takes the needed nodes, in order.
    pub fn supply(&mut self, nodes: &[Chunk]) -> Result<(), MalformedManifest> {
        for (link, chunk) in std::mem::take(&mut self.wanted).into_iter().zip(nodes) {
            let node = link.decode(chunk).ok_or(MalformedManifest("a node does not match its link"))?;
            self.unread.remove(&link.region.start);
            self.read.insert(*chunk.cid());
            match node {
                PrefixNode::Inner(links) => self.unread.extend(links.into_iter().map(|link| (link.region.start, link))),
                PrefixNode::Leaf(entries) => {
                    for (key, entry) in entries {
                        self.entries.entry((position(&key), key)).or_insert(Some(entry));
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

    /// Returns the node of a region. If it merges unread nodes, they become wanted and the result is a stand-in.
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
