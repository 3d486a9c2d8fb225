//! Collects the distinct chunks of an add. A large file's chunks are emitted before it is fully read, and enter the set
//! only if the read succeeds.

use std::io;

use bytes::Bytes;
use p2p_protocol::{Chunk, Cid, Codec, cid::CID_BYTES};

use super::IngestBatch;
use crate::distinct_chunks::DistinctChunks;

/// A marker in the chunk stream that controls which chunks enter the manifest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum IngestMarker {
    /// The following chunks belong to a file or repository that is not fully read yet. Such parts do not nest.
    Begin,
    /// The file was fully read, so its chunks enter the manifest.
    Keep,
    /// The read failed or will restart, so the chunks since `Begin` are discarded.
    Drop,
    /// The tree also contains this DAG from the previous version.
    Previous(Cid),
}

/// First byte of an encoded marker. No valid DAG node starts with it.
const MARKER_TAG: u8 = 0xff;
/// First bytes of a forwarded block that lists unsent chunks as manifest entries.
pub(super) const UNSENT_TAG: [u8; 2] = [MARKER_TAG, 4];

impl IngestMarker {
    /// Encodes the marker as a block, for a chunk stream forwarded by another local process.
    pub(super) fn to_block(self) -> Option<Chunk> {
        let mut bytes = vec![MARKER_TAG];
        match self {
            Self::Begin => bytes.push(0),
            Self::Keep => bytes.push(1),
            Self::Drop => bytes.push(2),
            Self::Previous(root) => {
                bytes.push(3);
                bytes.extend_from_slice(&root.to_bytes());
            }
        }
        Chunk::new(Codec::DagPb, Bytes::from(bytes)).ok()
    }

    /// Decodes a marker. Returns `None` for an ordinary chunk.
    pub(super) fn from_block(block: &Chunk) -> Option<Self> {
        if block.cid().codec != Codec::DagPb || block.len() > 2 + CID_BYTES {
            return None;
        }
        match **block.bytes() {
            [MARKER_TAG, 0] => Some(Self::Begin),
            [MARKER_TAG, 1] => Some(Self::Keep),
            [MARKER_TAG, 2] => Some(Self::Drop),
            [MARKER_TAG, 3, ref root @ ..] => Cid::from_bytes(root).ok().map(Self::Previous),
            _ => None,
        }
    }
}

/// The chunks of an add so far. Blocks when it spills to disk.
#[derive(Debug)]
pub(super) struct IngestChunkSet {
    all: DistinctChunks,
    /// The chunks since the last `Begin` marker, and the length of `previous_roots` at that marker.
    unfinished: Option<(DistinctChunks, usize)>,
    /// Roots of entries taken from the previous version.
    pub(super) previous_roots: Vec<Cid>,
    /// Whether nothing is recorded, because the caller needs no listing.
    is_unused: bool,
}

impl IngestChunkSet {
    pub(super) fn new(all: DistinctChunks) -> Self {
        Self { all, unfinished: None, previous_roots: Vec::new(), is_unused: false }
    }

    /// Creates a set that stays empty.
    pub(super) fn unused() -> Self {
        Self { is_unused: true, ..Self::new(DistinctChunks::new(std::path::Path::new(""))) }
    }

    /// Records the chunks and markers of a batch.
    pub(super) fn record(&mut self, batch: &IngestBatch) -> io::Result<()> {
        if self.is_unused {
            return Ok(());
        }
        let mut marks = batch.marks.iter().peekable();
        for (at, chunk) in batch.seen.iter().enumerate() {
            while let Some((_, mark)) = marks.next_if(|(before, _)| *before <= at) {
                self.mark(*mark)?;
            }
            self.unfinished.as_mut().map_or(&mut self.all, |(chunks, _)| chunks).push(&chunk.cid, chunk.length)?;
        }
        marks.try_for_each(|(_, mark)| self.mark(*mark))
    }

    fn mark(&mut self, mark: IngestMarker) -> io::Result<()> {
        match mark {
            IngestMarker::Begin => self.unfinished = Some((self.all.empty_clone(), self.previous_roots.len())),
            IngestMarker::Drop => {
                self.unfinished.take().into_iter().for_each(|(_, roots)| self.previous_roots.truncate(roots))
            }
            IngestMarker::Keep => {
                if let Some((file, _)) = self.unfinished.take() {
                    self.all.append(file)?;
                }
            }
            IngestMarker::Previous(root) => self.previous_roots.push(root),
        }
        Ok(())
    }

    /// Returns all chunks except those of an unfinished file.
    pub(super) fn into_distinct(self) -> DistinctChunks {
        self.all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fully_read_files_count() {
        let directory = tempfile::tempdir().expect("a directory");
        let chunk = |byte: u8| Chunk::new(Codec::Raw, Bytes::from(vec![byte])).expect("it is short");
        let mut chunk_set = IngestChunkSet::new(DistinctChunks::new(directory.path()));
        let mut batch = IngestBatch::default();
        batch.push(chunk(1));
        batch.mark(IngestMarker::Begin);
        batch.push(chunk(2));
        batch.mark(IngestMarker::Drop);
        batch.mark(IngestMarker::Begin);
        batch.push(chunk(3));
        chunk_set.record(&batch).expect("it is in memory");
        let mut batch = IngestBatch::default();
        batch.push(chunk(4));
        batch.mark(IngestMarker::Keep);
        batch.push(chunk(5));
        batch.mark(IngestMarker::Previous(*chunk(9).cid()));
        batch.mark(IngestMarker::Begin);
        batch.push(chunk(6));
        chunk_set.record(&batch).expect("it is in memory");
        assert_eq!(chunk_set.previous_roots, [*chunk(9).cid()]);
        let mut sorted = chunk_set.into_distinct().sorted().expect("it is in memory");
        let mut found: Vec<Cid> = sorted.take(9).expect("read").iter().map(|entry| entry.cid).collect();
        let mut expected: Vec<Cid> = [1, 3, 4, 5].map(|byte| *chunk(byte).cid()).into();
        found.sort();
        expected.sort();
        assert_eq!(found, expected);
    }

    #[test]
    fn markers_round_trip_as_blocks() {
        let root = Cid::of(Codec::Raw, b"earlier");
        for mark in [IngestMarker::Begin, IngestMarker::Keep, IngestMarker::Drop, IngestMarker::Previous(root)] {
            assert_eq!(mark.to_block().as_ref().and_then(IngestMarker::from_block), Some(mark));
        }
        let file = Chunk::new(Codec::Raw, Bytes::from_static(&[MARKER_TAG, 1])).expect("it is short");
        assert_eq!(IngestMarker::from_block(&file), None, "a file may hold these bytes");
    }
}
