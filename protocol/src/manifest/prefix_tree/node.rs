//! Encodes and validates the nodes of a prefix tree.
//!
//! Every node starts with its level and region, so a chunk is valid at only one position in a tree. A hostile manifest
//! therefore cannot cause much work by linking to a few chunks many times.

use super::{PrefixRegion, capacity};
use crate::{
    Chunk, ChunkRef, Cid, Codec, HashCode, Key, MAX_CHUNK_BYTES, Multihash,
    manifest::{ManifestLeaf, ManifestRef},
    take_array,
};

/// The level of a root with the maximum number of entries.
const MAX_LEVEL: u8 = 7;

/// A link to a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PrefixLink {
    pub(super) level: u8,
    pub(super) region: PrefixRegion,
    /// Number of entries in the region.
    pub(super) entries: u64,
    /// The node's chunk. Its length is 0 for a root, because a publication does not state it.
    pub(super) chunk: ChunkRef,
}

/// The content of a valid node.
pub(super) enum PrefixNode {
    Leaf(Vec<(Key, ChunkRef)>),
    Inner(Vec<PrefixLink>),
}

/// Returns the header of a node, which encodes its level and region.
pub(super) fn header(level: u8, region: PrefixRegion) -> Vec<u8> {
    [&[level, region.bits][..], &region.start.to_be_bytes()].concat()
}

/// Encodes the link to a region. An empty region has no chunk.
pub(super) fn encode_link(region: PrefixRegion, entries: u64, chunk: Option<ChunkRef>, out: &mut Vec<u8>) {
    out.push(region.bits);
    // A node below the root has at most 2^30 entries.
    out.extend_from_slice(&(entries as u32).to_be_bytes());
    if let Some(ChunkRef { cid, length }) = chunk {
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&cid.hash.digest);
    }
}

impl PrefixLink {
    pub(super) fn root(manifest: ManifestRef) -> Self {
        let ManifestRef { root, entries } = manifest;
        let level = (0..MAX_LEVEL).find(|level| entries <= capacity(*level)).unwrap_or(MAX_LEVEL);
        Self { level, region: PrefixRegion::ALL, entries, chunk: ChunkRef { cid: root, length: 0 } }
    }

    pub(super) fn is_root(&self) -> bool {
        self.chunk.length == 0
    }

    /// Decodes the linked node. Returns `None` unless it has the canonical form for this link.
    pub(super) fn decode(&self, chunk: &Chunk) -> Option<PrefixNode> {
        if *chunk.cid() != self.chunk.cid || !self.is_root() && chunk.to_ref() != self.chunk {
            return None;
        }
        let mut body = chunk.bytes().strip_prefix(&header(self.level, self.region)[..])?;
        if self.level == 0 {
            let leaf = ManifestLeaf::decode(body).ok()?;
            let inside = [leaf.first(), leaf.last()].iter().all(|key| self.region.contains(key.head()));
            let valid = inside && leaf.entries().len() as u64 == self.entries;
            return valid.then(|| PrefixNode::Leaf(leaf.into_entries()));
        }
        let mut links = Vec::new();
        let entries = decode_links(&mut body, self.level - 1, self.region, &mut links)?;
        (body.is_empty() && entries == self.entries).then_some(PrefixNode::Inner(links))
    }
}

/// Decodes the links to the nodes of `level` that together cover `region`, and returns their total number of entries.
/// Recurses at most 64 levels deep.
fn decode_links(rest: &mut &[u8], level: u8, region: PrefixRegion, links: &mut Vec<PrefixLink>) -> Option<u64> {
    if *rest.first()? != region.bits {
        let [low, high] = region.halves()?;
        let entries = decode_links(rest, level, low, links)? + decode_links(rest, level, high, links)?;
        // A region is split only if it is too full for one node.
        return (entries > capacity(level)).then_some(entries);
    }
    let [_bits, count @ ..] = take_array::<5>(rest)?;
    let entries = u64::from(u32::from_be_bytes(count));
    if entries > 0 {
        let length = u32::from_be_bytes(take_array(rest)?);
        if !(1..=MAX_CHUNK_BYTES).contains(&(length as usize)) {
            return None;
        }
        let cid = Cid { codec: Codec::Raw, hash: Multihash { code: HashCode::Blake3, digest: take_array(rest)? } };
        links.push(PrefixLink { level, region, entries, chunk: ChunkRef { cid, length } });
    }
    (entries <= capacity(level)).then_some(entries)
}
