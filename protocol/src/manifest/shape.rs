//! Computes the tree layout of a flat manifest. The entry count alone determines every node's position, number of
//! links, length and sizes.

use std::{collections::HashSet, ops::Range};

use super::{ENTRY_BYTES, MalformedManifest, ManifestRef};
use crate::{
    Chunk, ChunkRef, Cid, Codec, HashCode, Multihash,
    dag::{self, DagLink, FileMetadata, node_bytes},
};

/// Entries per leaf; only the last leaf has fewer. A range read costs whole leaves plus a link of about 50 bytes per
/// leaf. Reading a thousandth of a million entries takes 95 KB with 128 per leaf, 101 KB with 256 and 134 KB with
/// 1,024.
pub const LEAF_ENTRIES: usize = 128;
/// Size of a full leaf.
pub const LEAF_BYTES: usize = LEAF_ENTRIES * ENTRY_BYTES;
/// Maximum number of entries: 4 PiB in chunks of 1 MiB. Bounds the cost of a claimed count and keeps all sizes far
/// below 2^64.
pub const MAX_ENTRIES: u64 = 1 << 32;

/// Links per full inner node, as in the standard profile.
const NODE_LINKS: u64 = 1024;

/// Position of a node in a manifest's tree.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct TreePosition {
    /// Height of the node: 0 for leaves, at most 3 for the root.
    pub level: u8,
    /// Zero-based index within the level.
    pub index: u64,
}

/// A link to one of a manifest's own chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ManifestLink {
    /// Position of the chunk in the tree.
    pub position: TreePosition,
    /// CID and expected length of the chunk.
    pub entry: ChunkRef,
}

/// The tree of a manifest with a given number of entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ManifestShape {
    entries: u64,
    /// Levels from the leaves up. The last holds only the root.
    levels: Vec<ManifestLevel>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ManifestLevel {
    nodes: u64,
    /// Sizes of every node on the level except the last.
    full: SubtreeSizes,
    last: SubtreeSizes,
}

/// Sizes of a node and its subtree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct SubtreeSizes {
    /// Bytes of the node alone.
    length: u32,
    /// Content bytes: 40 for each entry.
    size: u64,
    /// Total bytes of the subtree's chunks.
    tsize: u64,
}

impl SubtreeSizes {
    fn leaf(entries: u64) -> Self {
        let size = entries * ENTRY_BYTES as u64;
        Self { length: size as u32, size, tsize: size }
    }

    fn node(links: &[Self]) -> Self {
        // All CIDs have the same length, so a dummy CID gives the right node size.
        let cid = Cid { codec: Codec::Raw, hash: Multihash { code: HashCode::Blake3, digest: [0; 32] } };
        let links: Vec<DagLink> = links.iter().map(|below| below.link(cid)).collect();
        let length = node_bytes(&links, FileMetadata::default()).len();
        let sum = |of: fn(&DagLink) -> u64| links.iter().map(of).sum::<u64>();
        Self { length: length as u32, size: sum(|link| link.size), tsize: sum(|link| link.tsize) + length as u64 }
    }

    fn link(self, cid: Cid) -> DagLink {
        DagLink { cid, size: self.size, tsize: self.tsize }
    }
}

impl ManifestShape {
    /// Computes the shape for 1 to [`MAX_ENTRIES`] entries.
    pub fn new(entries: u64) -> Result<Self, MalformedManifest> {
        if !(1..=MAX_ENTRIES).contains(&entries) {
            return Err(MalformedManifest("the number of entries is out of range"));
        }
        let per_leaf = LEAF_ENTRIES as u64;
        let leaves = entries.div_ceil(per_leaf);
        let last = SubtreeSizes::leaf(entries - (leaves - 1) * per_leaf);
        let mut level = ManifestLevel { nodes: leaves, full: SubtreeSizes::leaf(per_leaf), last };
        let mut levels = vec![level];
        while level.nodes > 1 {
            let nodes = level.nodes.div_ceil(NODE_LINKS);
            let mut links = vec![level.full; (level.nodes - (nodes - 1) * NODE_LINKS) as usize];
            if let Some(last) = links.last_mut() {
                *last = level.last;
            }
            let last = SubtreeSizes::node(&links);
            // A level with a single node never uses `full`.
            let full = if nodes > 1 { SubtreeSizes::node(&vec![level.full; NODE_LINKS as usize]) } else { last };
            level = ManifestLevel { nodes, full, last };
            levels.push(level);
        }
        Ok(Self { entries, levels })
    }

    /// Returns the number of entries.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// Returns the number of leaves.
    pub fn leaves(&self) -> u64 {
        self.levels[0].nodes
    }

    /// Returns the root's position.
    pub fn root(&self) -> TreePosition {
        TreePosition { level: (self.levels.len() - 1) as u8, index: 0 }
    }

    /// Returns a link to the root of `manifest`, if its CID and entry count fit this shape.
    pub fn root_link(&self, manifest: &ManifestRef) -> Result<ManifestLink, MalformedManifest> {
        let position = self.root();
        let fits = manifest.entries == self.entries && is_valid_cid(&manifest.root, position.level);
        if fits {
            Ok(self.child(position, manifest.root))
        } else {
            Err(MalformedManifest("the root has the wrong codec, hash function or entry count"))
        }
    }

    /// Returns the indices of the leaves under `position`. Empty for positions outside the tree.
    pub fn leaves_under(&self, position: TreePosition) -> Range<u64> {
        let width = NODE_LINKS.saturating_pow(u32::from(position.level));
        let first = position.index.saturating_mul(width).min(self.leaves());
        first..first.saturating_add(width).min(self.leaves())
    }

    /// Validates `chunk` as the inner node at `position` and returns its children.
    ///
    /// The position and the children's CIDs determine a node's exact bytes. A set of entries therefore has a single
    /// root, and no node has padding or duplicate children. Work is proportional to the expected node size.
    ///
    /// # Errors
    ///
    /// The chunk is not that node, or `position` is a leaf or outside the tree.
    pub fn children(&self, position: TreePosition, chunk: &Chunk) -> Result<Vec<ManifestLink>, MalformedManifest> {
        let inner = position.level > 0 && usize::from(position.level) < self.levels.len();
        if !inner || position.index >= self.levels[usize::from(position.level)].nodes {
            return Err(MalformedManifest("there is no inner node at this position"));
        }
        // The length check rejects oversized nodes and nodes with too few links before any parsing.
        if chunk.len() != self.sizes(position).length as usize {
            return Err(MalformedManifest("an inner node has the wrong length"));
        }
        let links = dag::links(chunk).map_err(|_| MalformedManifest("an inner node is not valid DAG-PB"))?;
        let below = position.level - 1;
        let first = position.index * NODE_LINKS;
        let count = (self.levels[usize::from(below)].nodes - first).min(NODE_LINKS);
        if links.iter().any(|link| !is_valid_cid(&link.cid, below)) {
            return Err(MalformedManifest("a link has the wrong codec or hash function"));
        }
        let positions = (first..first + count).map(|index| TreePosition { level: below, index });
        let children: Vec<ManifestLink> =
            positions.zip(&links).map(|(position, link)| self.child(position, link.cid)).collect();
        let expected: Vec<DagLink> =
            children.iter().map(|child| self.sizes(child.position).link(child.entry.cid)).collect();
        if node_bytes(&expected, FileMetadata::default()) != chunk.bytes()[..] {
            return Err(MalformedManifest("an inner node is not encoded canonically"));
        }
        let distinct: HashSet<Cid> = links.iter().map(|link| link.cid).collect();
        if distinct.len() < links.len() {
            return Err(MalformedManifest("an inner node has duplicate links"));
        }
        Ok(children)
    }

    fn child(&self, position: TreePosition, cid: Cid) -> ManifestLink {
        ManifestLink { position, entry: ChunkRef { cid, length: self.sizes(position).length } }
    }

    /// Returns the sizes of the node at `position`, which must be in the tree.
    fn sizes(&self, position: TreePosition) -> &SubtreeSizes {
        let level = &self.levels[usize::from(position.level)];
        if position.index + 1 < level.nodes { &level.full } else { &level.last }
    }
}

/// Returns whether `cid` is valid on `level`: raw for leaves, DAG-PB above, always BLAKE3.
fn is_valid_cid(cid: &Cid, level: u8) -> bool {
    let codec = if level == 0 { Codec::Raw } else { Codec::DagPb };
    cid.codec == codec && cid.hash.code == HashCode::Blake3
}
