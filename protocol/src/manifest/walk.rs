//! Lists the chunks in which a flat manifest is itself stored, by following the links in its inner nodes.

use super::{
    MAX_MALFORMED, MalformedManifest, ManifestLink, ManifestRef, ManifestShape, ManifestStep, TreePosition,
    UnrequestedChunk,
};
use crate::{Chunk, ChunkRef, Key};

/// Lists the chunks in which a manifest is itself stored, limited to a key range. They are stored and placed like any
/// chunk, but no manifest lists them. The walker reads all inner nodes and no leaves. It is used like
/// [`ManifestReader`](super::ManifestReader), except that entries ascend only within a step.
#[derive(Debug)]
pub struct ManifestWalker {
    shape: ManifestShape,
    from: Key,
    to: Option<Key>,
    /// Stack of inner nodes to read: at most three levels of 1,024.
    pending: Vec<ManifestLink>,
    found: Vec<(Key, ChunkRef)>,
    malformed_to_report: Option<TreePosition>,
    malformed: u32,
}

impl ManifestWalker {
    /// Creates a walker for keys in `from..to`. `None` means the end of the keyspace.
    ///
    /// # Errors
    ///
    /// The entry count or root CID is invalid for a manifest.
    pub fn new(manifest: &ManifestRef, from: Key, to: Option<Key>) -> Result<Self, MalformedManifest> {
        let shape = ManifestShape::new(manifest.entries)?;
        let root = shape.root_link(manifest)?;
        let pending = if root.position.level > 0 { vec![root] } else { Vec::new() };
        let mut walker = Self { shape, from, to, pending, found: Vec::new(), malformed_to_report: None, malformed: 0 };
        walker.collect_in_range(&[root]);
        Ok(walker)
    }

    /// Returns the next step. [`ManifestStep::Need`] repeats until it is answered.
    pub fn next_step(&mut self) -> ManifestStep {
        if !self.found.is_empty() {
            return ManifestStep::Entries(std::mem::take(&mut self.found));
        }
        if let Some(position) = self.malformed_to_report.take() {
            return ManifestStep::Malformed(position);
        }
        self.pending.last().map_or(ManifestStep::Done, |node| ManifestStep::Need(node.entry))
    }

    /// Supplies the chunk for [`ManifestStep::Need`].
    ///
    /// # Errors
    ///
    /// The chunk was not requested. The walker is unchanged.
    pub fn supply(&mut self, chunk: &Chunk) -> Result<(), UnrequestedChunk> {
        let node = self.pending.pop_if(|node| node.entry.cid == *chunk.cid()).ok_or(UnrequestedChunk(*chunk.cid()))?;
        match self.shape.children(node.position, chunk) {
            Ok(children) => {
                self.collect_in_range(&children);
                if node.position.level > 1 {
                    self.pending.extend(children.into_iter().rev());
                }
            }
            Err(MalformedManifest(_)) => {
                self.malformed += 1;
                self.malformed_to_report = Some(node.position);
                if self.malformed >= MAX_MALFORMED {
                    self.malformed_to_report = Some(self.shape.root());
                    self.pending.clear();
                }
            }
        }
        Ok(())
    }

    /// Answers [`ManifestStep::Need`] for an unavailable chunk by skipping its subtree.
    pub fn skip_missing(&mut self) {
        self.pending.pop();
    }

    fn collect_in_range(&mut self, children: &[ManifestLink]) {
        let keyed = children.iter().map(|child| (child.entry.key(), child.entry));
        self.found.extend(keyed.filter(|(key, _)| *key >= self.from && self.to.is_none_or(|to| *key < to)));
        self.found.sort_unstable_by_key(|(key, _)| *key);
    }
}
