//! Walks a byte range of a file in order. The caller fetches the chunks.

use std::ops::Range;

use bytes::Bytes;

use super::{DagError, DagLeaf, DagNode, FilePart, decode};
use crate::{Chunk, Cid, Codec};

/// Maximum depth of a file. The balanced layout needs three levels for a petabyte; trickle DAGs are deeper but fit too.
pub const MAX_DEPTH: usize = 32;
/// Maximum number of pending links in a walk: 8 MiB at 64 bytes each. The standard layout needs depth × 1024, and the
/// wider nodes of other implementations fit too.
pub const MAX_PENDING_LINKS: usize = 128 * 1024;

/// The next step of a file walk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FileStep {
    /// A raw leaf: fetch it, check its length ([`check_leaf`](super::check_leaf) with `length`), and use
    /// `bytes[skip..skip + take]`.
    Leaf {
        /// CID of the leaf.
        cid: Cid,
        /// Byte offset of the leaf in the file.
        offset: u64,
        /// Length in bytes that the parent declares, at least 1.
        length: u64,
        /// Number of leading bytes that precede the range.
        skip: u64,
        /// Number of bytes inside the range, at least 1.
        take: u64,
    },
    /// A DAG-PB node: fetch it and pass it to [`FileWalker::expand`].
    Inner(Cid),
    /// Inline content of a node, trimmed to the range.
    Bytes {
        /// Byte offset of the content in the file.
        offset: u64,
        /// The content, never empty.
        bytes: Bytes,
    },
}

/// An in-order walk over a byte range of a file. Holds at most [`MAX_PENDING_LINKS`] links.
#[derive(Debug)]
pub struct FileWalker {
    size: u64,
    range: Range<u64>,
    /// Stack of parts to visit. Each is non-empty and overlaps the range.
    pending: Vec<PendingPart>,
}

#[derive(Debug)]
enum PendingPart {
    Part { cid: Cid, offset: u64, size: u64, depth: u8 },
    Inline { offset: u64, bytes: Bytes },
}

impl FileWalker {
    /// Creates a walk over `range`, clamped to the file. If the root is a leaf, its bytes are the only step.
    pub fn new(root: &Chunk, range: Range<u64>) -> Result<Self, DagError> {
        Self::from_node(&decode(root)?, *root.cid(), range)
    }

    /// Like `new`, for a root with address `cid` that is already decoded.
    pub fn from_node(root: &DagNode, cid: Cid, range: Range<u64>) -> Result<Self, DagError> {
        let size = root.file_size().ok_or(DagError::NotAFile(cid))?;
        let range = range.start.min(size)..range.end.min(size);
        let mut walker = Self { size, range, pending: Vec::new() };
        walker.push_children(root, 0, 0)?;
        Ok(walker)
    }

    /// Returns the size of the whole file in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the requested range, clamped to the file.
    pub fn range(&self) -> Range<u64> {
        self.range.clone()
    }

    /// Returns the next step in file order, or `None` at the end. [`FileStep::Inner`] repeats until its node is passed
    /// to [`expand`](Self::expand); other steps are returned once.
    pub fn next_step(&mut self) -> Option<FileStep> {
        match self.pending.last()? {
            PendingPart::Part { cid, .. } if cid.codec == Codec::DagPb => return Some(FileStep::Inner(*cid)),
            _ => {}
        }
        Some(match self.pending.pop()? {
            PendingPart::Part { cid, offset, size, .. } => {
                let overlap = self.overlap(offset, size);
                FileStep::Leaf {
                    cid,
                    offset,
                    length: size,
                    skip: overlap.start - offset,
                    take: overlap.end - overlap.start,
                }
            }
            PendingPart::Inline { offset, bytes } => FileStep::Bytes { offset, bytes },
        })
    }

    /// Supplies the chunk for [`FileStep::Inner`]. If it is a leaf, its bytes become the next step.
    ///
    /// # Errors
    ///
    /// [`DagError::Unrequested`] for any other chunk; the walk can continue. Other errors mean the file is invalid.
    pub fn expand(&mut self, chunk: &Chunk) -> Result<(), DagError> {
        let found = *chunk.cid();
        match self.pending.last() {
            Some(PendingPart::Part { cid, .. }) if *cid == found && found.codec == Codec::DagPb => {}
            _ => return Err(DagError::Unrequested(found)),
        }
        self.expand_node(found, &decode(chunk)?)
    }

    /// Like [`expand`](Self::expand), for a decoded node. The next pending part must be `cid`.
    fn expand_node(&mut self, cid: Cid, node: &DagNode) -> Result<(), DagError> {
        let Some(PendingPart::Part { offset, size, depth, .. }) = self.pending.pop() else {
            return Err(DagError::Unrequested(cid));
        };
        let found = node.file_size().ok_or(DagError::NotAFile(cid))?;
        if found != size {
            return Err(DagError::Length { cid, expected: size, found });
        }
        let depth = depth + 1;
        if usize::from(depth) > MAX_DEPTH {
            return Err(DagError::TooDeep(MAX_DEPTH));
        }
        self.push_children(node, offset, depth)
    }

    /// Pushes the inline content and parts of the node at `offset` onto the stack.
    fn push_children(&mut self, node: &DagNode, offset: u64, depth: u8) -> Result<(), DagError> {
        let (inline, parts) = match node {
            DagNode::Leaf(DagLeaf { bytes, .. }) => (bytes, &[][..]),
            DagNode::File { inline, parts, .. } => (inline, &parts[..]),
            // The callers have rejected these types, which have no `file_size`.
            DagNode::Directory { .. } | DagNode::Shard { .. } | DagNode::Symlink { .. } => return Ok(()),
        };
        let before = self.pending.len();
        self.push_inline(offset, inline);
        let mut at = offset + inline.len() as u64;
        for &FilePart { cid, size, .. } in parts {
            // Empty parts are skipped, because a few empty nodes that link to each other many times could keep the walk
            // busy practically for ever.
            if !self.overlap(at, size).is_empty() {
                if self.pending.len() >= MAX_PENDING_LINKS {
                    return Err(DagError::TooWide(MAX_PENDING_LINKS));
                }
                self.pending.push(PendingPart::Part { cid, offset: at, size, depth });
            }
            at += size;
        }
        self.pending[before..].reverse();
        Ok(())
    }

    fn push_inline(&mut self, offset: u64, bytes: &Bytes) {
        let overlap = self.overlap(offset, bytes.len() as u64);
        if !overlap.is_empty() {
            // Both bounds are within one chunk length of `offset`, so the casts are lossless.
            let bytes = bytes.slice((overlap.start - offset) as usize..(overlap.end - offset) as usize);
            self.pending.push(PendingPart::Inline { offset: overlap.start, bytes });
        }
    }

    /// Intersects `offset..offset + size` with the range. The sum cannot overflow, because every node's sizes were
    /// checked against the file size.
    fn overlap(&self, offset: u64, size: u64) -> Range<u64> {
        self.range.start.max(offset)..self.range.end.min(offset + size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dag::FileMetadata;

    /// A chunk could link to itself only if the hash function were broken.
    #[test]
    fn a_file_that_contains_itself_ends_in_an_error() {
        let chunk = |cid| {
            let part = FilePart { cid, size: 5, tsize: 5 };
            DagNode::File { size: 5, inline: Bytes::new(), parts: vec![part], metadata: FileMetadata::default() }
        };
        let cid = Cid::of(Codec::DagPb, b"itself");
        let mut walker = FileWalker { size: 5, range: 0..5, pending: Vec::new() };
        walker.push_children(&chunk(cid), 0, 0).expect("the root is fine");
        for _ in 0..MAX_DEPTH {
            assert_eq!(walker.next_step(), Some(FileStep::Inner(cid)));
            walker.expand_node(cid, &chunk(cid)).expect("within the depth limit");
        }
        assert_eq!(walker.expand_node(cid, &chunk(cid)), Err(DagError::TooDeep(MAX_DEPTH)));
    }
}
