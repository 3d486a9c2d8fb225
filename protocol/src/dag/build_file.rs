//! Builds a file's balanced tree from its leaves (the layout of the `unixfs-v1-2025` profile).

use super::{
    DagLink, DagProfile, FileMetadata,
    pb::{put_data, put_link},
    unixfs::{UnixFsData, UnixFsType},
};
use crate::{Chunk, Codec};

/// Builds a file's inner nodes as its leaves arrive. Holds up to 1024 links of 56 bytes per level; three levels cover a
/// petabyte.
#[derive(Debug)]
pub struct FileBuilder {
    profile: DagProfile,
    metadata: FileMetadata,
    /// Links without a parent yet, per level, leaves first. A full level is folded into a node only when another link
    /// arrives, so an exactly full level can still become the root.
    levels: Vec<Vec<DagLink>>,
}

impl FileBuilder {
    /// Creates a builder with the standard profile. With metadata, the root is always a DAG-PB node.
    pub fn new(metadata: FileMetadata) -> Self {
        Self::with_profile(metadata, DagProfile::STANDARD)
    }

    /// Creates a builder with the given profile. The caller computes the leaves' CIDs.
    pub fn with_profile(metadata: FileMetadata, profile: DagProfile) -> Self {
        Self { profile, metadata, levels: Vec::new() }
    }

    /// Adds the next leaf and appends the inner nodes that it completes to `out`: usually none, at most one per level.
    pub fn add_leaf(&mut self, link: DagLink, out: &mut Vec<Chunk>) {
        self.add(0, link, out);
    }

    /// Adds an already stored inner node that has the maximum number of leaves, with the same result as adding its
    /// leaves one by one. Returns `false` and adds nothing if the leaves added so far do not end at a node boundary. At
    /// least one leaf must follow, or the result differs from the standard layout.
    #[must_use]
    pub fn add_full_node(&mut self, link: DagLink, out: &mut Vec<Chunk>) -> bool {
        match self.levels.first().map(Vec::len) {
            None => self.levels.push(Vec::new()),
            Some(0) => {}
            Some(leaves) if leaves < self.profile.width => return false,
            Some(_) => self.fold(0, out),
        }
        self.add(1, link, out);
        true
    }

    /// Emits a node that holds the pending links of `level`, and adds that node to the level above.
    fn fold(&mut self, level: usize, out: &mut Vec<Chunk>) {
        let links = std::mem::take(&mut self.levels[level]);
        let node = self.emit_node(&links, FileMetadata::default(), out);
        self.add(level + 1, node, out);
    }

    fn add(&mut self, level: usize, link: DagLink, out: &mut Vec<Chunk>) {
        if level == self.levels.len() {
            self.levels.push(Vec::new());
        }
        if self.levels[level].len() == self.profile.width {
            self.fold(level, out);
        }
        self.levels[level].push(link);
    }

    /// Appends the remaining inner nodes to `out`, root last, and returns the link to the root. Without metadata, a
    /// single leaf is its own root, and an empty file emits an empty raw leaf.
    pub fn finish(mut self, out: &mut Vec<Chunk>) -> DagLink {
        let metadata = self.metadata;
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.fold(level, out);
            level += 1;
        }
        let links = self.levels.pop().unwrap_or_default();
        match links[..] {
            [] if metadata.is_empty() => {
                let (cid, empty) = self.profile.chunk(Codec::Raw, Vec::new());
                out.push(empty);
                DagLink { cid, size: 0, tsize: 0 }
            }
            [only] if metadata.is_empty() => only,
            _ => self.emit_node(&links, metadata, out),
        }
    }

    fn emit_node(&self, links: &[DagLink], metadata: FileMetadata, out: &mut Vec<Chunk>) -> DagLink {
        let size = links.iter().fold(0_u64, |sum, link| sum.saturating_add(link.size));
        let children_tsize = links.iter().fold(0_u64, |sum, link| sum.saturating_add(link.tsize));
        let (cid, chunk) = self.profile.chunk(Codec::DagPb, node_bytes(links, metadata));
        let link = DagLink { cid, size, tsize: children_tsize.saturating_add(chunk.len() as u64) };
        out.push(chunk);
        link
    }
}

/// Returns the canonical encoding of a file node with these links.
pub(crate) fn node_bytes(links: &[DagLink], metadata: FileMetadata) -> Vec<u8> {
    let message = UnixFsData {
        file_size: Some(links.iter().fold(0_u64, |sum, link| sum.saturating_add(link.size))),
        block_sizes: links.iter().map(|link| link.size).collect(),
        metadata,
        ..UnixFsData::new(UnixFsType::File)
    };
    let mut bytes = Vec::new();
    for link in links {
        put_link(&mut bytes, &link.cid, &[], link.tsize);
    }
    put_data(&mut bytes, &message.encode());
    bytes
}
