//! Decodes a single chunk as a UnixFS node. Decoding never panics: any bytes yield a [`DagNode`] or a [`DagError`].

use std::collections::HashSet;

use bytes::Bytes;

use super::{
    DagError, FileMetadata, MAX_TARGET_BYTES, check_name,
    hamt::Fanout,
    pb::{self, PbNode},
    unixfs::{MURMUR3_X64_64, UnixFsData, UnixFsType},
};
use crate::{Chunk, Cid, Codec};

/// A decoded chunk, checked for internal consistency. The walkers check it against its children.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DagNode {
    /// Content of a file or of a part of it: a raw chunk, or a UnixFS node with inline content.
    Leaf(DagLeaf),
    /// The root or an inner node of a file.
    File {
        /// Content size in bytes: the inline content plus all parts.
        size: u64,
        /// Content that precedes the parts. Empty in all common layouts.
        inline: Bytes,
        /// Children in file order.
        parts: Vec<FilePart>,
        /// Mode and time, set only on the root.
        metadata: FileMetadata,
    },
    /// A directory in one chunk.
    Directory {
        /// Entries in encoded order, with valid and distinct names.
        entries: Vec<DirectoryEntry>,
        /// Mode and time of the directory.
        metadata: FileMetadata,
    },
    /// A sharded directory's root, or one of its inner shards.
    Shard {
        /// Number of slots: a power of two from 8 to 1024.
        fanout: u64,
        /// Links in slot order.
        links: Vec<ShardLink>,
        /// Mode and time, set only on the root.
        metadata: FileMetadata,
    },
    /// A symbolic link.
    Symlink {
        /// The verbatim target: 1 to [`MAX_TARGET_BYTES`] arbitrary bytes.
        target: Bytes,
        /// Mode and time of the link.
        metadata: FileMetadata,
    },
}

/// Content without links.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DagLeaf {
    /// The content.
    pub bytes: Bytes,
    /// Mode and time. Empty for raw chunks.
    pub metadata: FileMetadata,
}

/// A child of a file node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FilePart {
    /// CID of the child.
    pub cid: Cid,
    /// Content size in bytes, as declared by the parent.
    pub size: u64,
    /// Declared total bytes of the subtree's chunks. Never verified.
    pub tsize: u64,
}

/// An entry of a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirectoryEntry {
    /// The name, validated by [`check_name`].
    pub name: String,
    /// Root of the entry's DAG.
    pub cid: Cid,
    /// Declared total bytes of the subtree's chunks. Never verified.
    pub tsize: u64,
}

/// A link of a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardLink {
    /// Slot index, less than the fanout.
    pub slot: usize,
    /// Root of the entry, or the child shard.
    pub cid: Cid,
    /// Declared total bytes of the subtree's chunks. Never verified.
    pub tsize: u64,
    /// The entry's validated name, or `None` for a child shard.
    pub name: Option<String>,
}

/// A child of any node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ChildLink {
    /// CID of the child.
    pub cid: Cid,
    /// Declared total bytes of the subtree's chunks. Never verified.
    pub tsize: u64,
}

impl DagNode {
    /// Returns the stored mode and time.
    pub fn metadata(&self) -> FileMetadata {
        match self {
            Self::Leaf(DagLeaf { metadata, .. })
            | Self::File { metadata, .. }
            | Self::Directory { metadata, .. }
            | Self::Shard { metadata, .. }
            | Self::Symlink { metadata, .. } => *metadata,
        }
    }

    /// Returns the content size in bytes of a file node or leaf.
    pub fn file_size(&self) -> Option<u64> {
        match self {
            Self::Leaf(leaf) => Some(leaf.bytes.len() as u64),
            Self::File { size, .. } => Some(*size),
            Self::Directory { .. } | Self::Shard { .. } | Self::Symlink { .. } => None,
        }
    }

    /// Returns whether the node is a flat or sharded directory.
    pub fn is_directory(&self) -> bool {
        matches!(self, Self::Directory { .. } | Self::Shard { .. })
    }
}

/// Returns the children that `chunk` links to by a CIDv0.
pub fn v0_links(chunk: &Chunk) -> HashSet<Cid> {
    let node = (chunk.cid().codec == Codec::DagPb).then(|| pb::decode(chunk.bytes()).ok()).flatten();
    node.unwrap_or_default().links.iter().filter(|link| link.is_v0).map(|link| link.cid).collect()
}

/// Decodes a chunk. Allocation is proportional to the chunk's size.
pub fn decode(chunk: &Chunk) -> Result<DagNode, DagError> {
    if chunk.cid().codec == Codec::Raw {
        return Ok(DagNode::Leaf(DagLeaf { bytes: chunk.bytes().clone(), metadata: FileMetadata::default() }));
    }
    let PbNode { links, data } = pb::decode(chunk.bytes())?;
    let data = data.ok_or(DagError::UnixFs("it has no data"))?;
    let message = UnixFsData::decode(&data, links.len())?;
    match message.kind {
        UnixFsType::Raw | UnixFsType::File => decode_file(links, message),
        UnixFsType::Directory => decode_directory(links, &message),
        UnixFsType::HamtShard => decode_shard(links, message),
        UnixFsType::Symlink if !links.is_empty() => Err(DagError::UnixFs("a symbolic link has links")),
        UnixFsType::Symlink => {
            let target = message.data.unwrap_or_default();
            if target.is_empty() || target.len() > MAX_TARGET_BYTES {
                return Err(DagError::Target { length: target.len() });
            }
            Ok(DagNode::Symlink { target, metadata: message.metadata })
        }
    }
}

fn decode_file(links: Vec<pb::PbLink>, message: UnixFsData) -> Result<DagNode, DagError> {
    let inline = message.data.unwrap_or_default();
    if links.len() != message.block_sizes.len() {
        return Err(DagError::Sizes("there are fewer block sizes than links"));
    }
    let parts: Vec<FilePart> = links
        .iter()
        .zip(&message.block_sizes)
        .map(|(link, size)| FilePart { cid: link.cid, size: *size, tsize: link.tsize })
        .collect();
    let size = parts
        .iter()
        .try_fold(inline.len() as u64, |sum, part| sum.checked_add(part.size))
        .ok_or(DagError::Sizes("the parts of a file have over 2^64 bytes"))?;
    if message.file_size.is_some_and(|stated| stated != size) {
        return Err(DagError::Sizes("the parts of a file do not add up to its size"));
    }
    let metadata = message.metadata;
    if parts.is_empty() {
        return Ok(DagNode::Leaf(DagLeaf { bytes: inline, metadata }));
    }
    Ok(DagNode::File { size, inline, parts, metadata })
}

fn decode_directory(links: Vec<pb::PbLink>, message: &UnixFsData) -> Result<DagNode, DagError> {
    let mut entries = Vec::with_capacity(links.len());
    let mut names = HashSet::with_capacity(links.len());
    for link in &links {
        let name = check_name(&link.name)?;
        if !names.insert(name) {
            return Err(DagError::DuplicateName { name: name.to_owned() });
        }
        entries.push(DirectoryEntry { name: name.to_owned(), cid: link.cid, tsize: link.tsize });
    }
    Ok(DagNode::Directory { entries, metadata: message.metadata })
}

fn decode_shard(links: Vec<pb::PbLink>, message: UnixFsData) -> Result<DagNode, DagError> {
    if message.hash_type != Some(MURMUR3_X64_64) {
        return Err(DagError::Shard("its hash function is not murmur3-x64-64"));
    }
    let fanout = Fanout::new(message.fanout.unwrap_or_default())?;
    let slots = fanout.occupied_slots(&message.data.unwrap_or_default())?;
    if slots.len() != links.len() {
        return Err(DagError::Shard("its bitfield does not match its number of links"));
    }
    let mut decoded = Vec::with_capacity(links.len());
    for (slot, link) in slots.into_iter().zip(links) {
        let Some(name) = link.name.strip_prefix(fanout.prefix(slot).as_bytes()) else {
            return Err(DagError::Shard("a link's name does not begin with its slot"));
        };
        let name = if name.is_empty() { None } else { Some(check_name(name)?.to_owned()) };
        decoded.push(ShardLink { slot, cid: link.cid, tsize: link.tsize, name });
    }
    Ok(DagNode::Shard { fanout: fanout.slots() as u64, links: decoded, metadata: message.metadata })
}

/// Returns the content of a raw or UnixFS leaf after checking that it has `expected` bytes.
pub fn check_leaf(chunk: &Chunk, expected: u64) -> Result<Bytes, DagError> {
    let cid = *chunk.cid();
    match decode(chunk)? {
        DagNode::Leaf(DagLeaf { bytes, .. }) if bytes.len() as u64 == expected => Ok(bytes),
        node => match node.file_size() {
            Some(found) => Err(DagError::Length { cid, expected, found }),
            None => Err(DagError::NotAFile(cid)),
        },
    }
}

/// Returns a chunk's children in order, including duplicates. Accepts any DAG-PB node; a raw chunk has no children.
pub fn links(chunk: &Chunk) -> Result<Vec<ChildLink>, DagError> {
    if chunk.cid().codec == Codec::Raw {
        return Ok(Vec::new());
    }
    let links = pb::decode(chunk.bytes())?.links;
    Ok(links.into_iter().map(|link| ChildLink { cid: link.cid, tsize: link.tsize }).collect())
}
