//! Collects the chunks that one read step of an add produces.

use std::collections::HashSet;

use p2p_protocol::{Chunk, ChunkRef, Cid};

use super::chunk_set::IngestMarker;

/// Maximum bytes per batch. One batch plus the bytes already in flight is at most 32 MiB.
pub(super) const BATCH_BYTES: usize = 8 << 20;
/// Chunks per batch.
pub(super) const BATCH_CHUNKS: usize = 256;
/// Maximum chunks listed per batch, including those of unchanged files, which are not sent. Listing this many takes
/// some tens of milliseconds.
const BATCH_LISTED: usize = 8192;

/// The numbers of chunks and markers that a batch held at some point.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchPosition {
    pub(super) chunks: usize,
    pub(super) marks: usize,
}

/// Chunks produced by one read step.
#[derive(Debug, Default)]
pub(super) struct IngestBatch {
    pub(super) chunks: Vec<Chunk>,
    /// The CIDs of the chunks that describe directories. They are tracked here because an encrypted chunk does not
    /// reveal its type.
    pub(super) nodes: HashSet<Cid>,
    /// Payload bytes of the chunks that were pushed.
    pub(super) chunk_bytes: usize,
    /// Every chunk in order, including discarded and [unsent](super::scan) ones, which are not in `chunks`.
    pub(super) seen: Vec<ChunkRef>,
    /// Markers, each with its position in `seen`.
    pub(super) marks: Vec<(usize, IngestMarker)>,
    /// Content bytes that were read or skipped for this batch.
    pub(super) bytes: u64,
}

impl IngestBatch {
    pub(super) fn push(&mut self, chunk: Chunk) {
        self.chunk_bytes += chunk.len();
        self.seen.push(chunk.to_ref());
        self.chunks.push(chunk);
    }

    pub(super) fn push_node(&mut self, chunk: Chunk) {
        self.nodes.insert(*chunk.cid());
        self.push(chunk);
    }

    pub(super) fn position(&self) -> BatchPosition {
        BatchPosition { chunks: self.chunks.len(), marks: self.marks.len() }
    }

    /// Inserts a marker after the chunks pushed so far.
    pub(super) fn mark(&mut self, mark: IngestMarker) {
        self.marks.push((self.seen.len(), mark));
    }

    /// Appends the chunks and markers of `other`.
    pub(super) fn append(&mut self, other: Self) {
        let before = self.seen.len();
        self.chunk_bytes += other.chunk_bytes;
        self.bytes += other.bytes;
        self.chunks.extend(other.chunks);
        self.nodes.extend(other.nodes);
        self.seen.extend(other.seen);
        self.marks.extend(other.marks.into_iter().map(|(at, mark)| (before + at, mark)));
    }

    /// Returns whether the batch is full, counting the given leaves and bytes that are not hashed yet.
    pub(super) fn is_full(&self, (leaves, bytes): (usize, usize)) -> bool {
        self.chunk_bytes + bytes >= BATCH_BYTES
            || self.chunks.len() + leaves >= BATCH_CHUNKS
            || self.seen.len() >= BATCH_LISTED
    }

    /// Drops the batch's chunks. Called when the add has already failed.
    pub(super) fn discard(&mut self) {
        self.chunks.clear();
        self.chunk_bytes = 0;
    }
}
