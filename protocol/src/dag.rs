//! Builds and reads UnixFS, which represents files, directories and symbolic links as DAGs of chunks (ipfs/specs
//! UNIXFS.md, DAG-PB; IPIP-499 for the profile).
//!
//! Builders are pure and streaming: they take leaves and entries and emit finished inner nodes. Decoding never panics:
//! invalid bytes yield a [`DagError`]. Walkers do no I/O; they request chunks from the caller.

mod annotate;
mod attributes;
mod build_directory;
mod build_file;
mod diff;
mod edit_directory;
mod error;
mod hamt;
mod lookup;
mod name;
mod node;
mod pb;
mod unixfs;
mod walk_chunks;
mod walk_directory;
mod walk_file;

pub use annotate::{FileAnnotation, MAX_ATTRIBUTE_BYTES};
pub use attributes::{
    EntryAttributes, MAX_ATTRIBUTES_BYTES, OWN_ATTRIBUTES, attribute_name, attribute_path, entry_name, notable_mode,
};
pub use build_directory::{
    DirectoryBuilder, MAX_ENTRIES, MAX_TARGET_BYTES, check_new_name, symlink, symlink_with_profile,
};
pub use build_file::FileBuilder;
pub(crate) use build_file::node_bytes;
use bytes::Bytes;
pub use diff::{DiffDepth, PathChange, TreeDiff};
pub use edit_directory::DirectoryEditor;
pub use error::DagError;
pub use lookup::{NameLookup, NameLookupState};
pub use name::{MAX_NAME_BYTES, check_name};
pub use node::{ChildLink, DagLeaf, DagNode, DirectoryEntry, FilePart, ShardLink, check_leaf, decode, links, v0_links};
pub(crate) use pb::put_varint;
pub use walk_chunks::{ChunkChildren, ChunkStep, ChunkVisit, ChunkWalker, DagScope, EntityRange, VisitedChunks};
pub use walk_directory::{DirectoryWalker, MAX_SHARD_REQUESTS};
pub use walk_file::{FileStep, FileWalker, MAX_DEPTH, MAX_PENDING_LINKS};

use crate::{Chunk, Cid, Codec, HashCode, cid::Multihash, seal::ContentKey};

/// A parent's link to a finished subtree.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct DagLink {
    /// Root of the subtree.
    pub cid: Cid,
    /// Content size in bytes: the file's size, or the sum over all files of a directory.
    pub size: u64,
    /// Total bytes of the subtree's chunks, including the root and duplicates (DAG-PB's Tsize).
    pub tsize: u64,
}

impl DagLink {
    /// Returns the link to a raw leaf.
    pub fn leaf(chunk: &Chunk) -> Self {
        let length = chunk.len() as u64;
        Self { cid: *chunk.cid(), size: length, tsize: length }
    }
}

/// Optional mode and modification time (UnixFS 1.5). The default has neither.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct FileMetadata {
    /// Permission bits. Only the low twelve (0o7777) are written and read.
    pub mode: Option<u32>,
    /// Seconds since the Unix epoch, and nanoseconds after them (below 1,000,000,000).
    pub mtime: Option<(i64, u32)>,
}

impl FileMetadata {
    /// Returns whether neither mode nor time is set.
    pub fn is_empty(&self) -> bool {
        self.mode.is_none() && self.mtime.is_none()
    }
}

/// DAG layout parameters. Equal content has equal CIDs only under equal profiles.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DagProfile {
    /// Maximum number of links in an inner node of a file.
    width: usize,
    /// Block size in bytes above which a directory is sharded.
    shard_threshold: usize,
    /// Hash function for CIDs.
    hash: HashCode,
    /// Key that encrypts the chunks.
    key: Option<ContentKey>,
}

impl DagProfile {
    /// `unixfs-v1-2025` with BLAKE3: 1024 links per node, directories sharded above 256 KiB.
    pub const STANDARD: Self = Self { width: 1024, shard_threshold: 256 * 1024, hash: HashCode::Blake3, key: None };

    /// Sets the number of links per node, clamped to `2..=8192` so that a node stays under 2 MiB.
    pub fn with_width(self, width: usize) -> Self {
        Self { width: width.clamp(2, 8192), ..self }
    }

    /// Sets the size in bytes above which directories are sharded, capped at 1 MiB so that the block is a valid chunk.
    pub fn with_shard_threshold(self, shard_threshold: usize) -> Self {
        Self { shard_threshold: shard_threshold.min(1024 * 1024), ..self }
    }

    /// Sets the hash function.
    pub fn with_hash(self, hash: HashCode) -> Self {
        Self { hash, ..self }
    }

    /// Enables encryption ([`crate::seal`]). Encrypted chunks always use BLAKE3 and hold at most
    /// [`MAX_CONTENT_BYTES`](crate::seal::MAX_CONTENT_BYTES).
    pub fn with_key(self, key: ContentKey) -> Self {
        Self { key: Some(key), ..self }
    }

    /// Returns the number of links per node of a file.
    pub fn width(&self) -> usize {
        self.width
    }

    /// Returns whether chunks are encrypted.
    pub fn is_sealed(&self) -> bool {
        self.key.is_some()
    }

    /// Creates a leaf chunk and its link. Returns `None` if `bytes` is too long.
    pub fn leaf(&self, bytes: Bytes) -> Option<(DagLink, Chunk)> {
        let length = bytes.len() as u64;
        let (cid, chunk) = self.try_chunk(Codec::Raw, bytes)?;
        Some((DagLink { cid, size: length, tsize: length }, chunk))
    }

    /// Creates the chunk for a node or an empty leaf, and the CID to link to. The builders' limits keep every node
    /// below the maximum chunk size.
    fn chunk(&self, codec: Codec, bytes: Vec<u8>) -> (Cid, Chunk) {
        self.try_chunk(codec, bytes.into())
            .expect("the builders bound the links, names and targets of a node far below 2 MiB")
    }

    fn try_chunk(&self, codec: Codec, bytes: Bytes) -> Option<(Cid, Chunk)> {
        let result = match (&self.key, self.hash) {
            (Some(key), _) => return key.seal(codec, &bytes),
            (None, HashCode::Blake3) => Chunk::new(codec, bytes),
            (None, hash) => Chunk::verify(Cid { codec, hash: Multihash::of(hash, &bytes) }, bytes),
        };
        result.ok().map(|chunk| (*chunk.cid(), chunk))
    }
}

impl Default for DagProfile {
    fn default() -> Self {
        Self::STANDARD
    }
}

#[cfg(test)]
mod tests;
