//! Hashes a file's leaves, on two threads for large batches, and links them into a DAG.

use bytes::Bytes;
use p2p_protocol::{
    Chunk,
    dag::{DagLink, DagProfile, FileBuilder, FileMetadata},
    seal::MAX_CONTENT_BYTES,
};

use super::IngestBatch;

/// Minimum batch size for hashing on a second thread. Below it, spawning costs more than it saves.
const SPLIT_BYTES: usize = 2 << 20;

/// Builds the DAG of one file. Leaves are buffered until a batch is full, so that they can be hashed together.
#[derive(Debug)]
pub(super) struct LeafHasher {
    profile: DagProfile,
    builder: FileBuilder,
    pending: Vec<Bytes>,
    pending_bytes: usize,
}

impl LeafHasher {
    pub(super) fn new(metadata: FileMetadata, profile: DagProfile) -> Self {
        let builder = FileBuilder::with_profile(metadata, profile.clone());
        Self { profile, builder, pending: Vec::new(), pending_bytes: 0 }
    }

    pub(super) fn push(&mut self, mut leaf: Bytes) {
        self.pending_bytes += leaf.len();
        // Encryption adds a few bytes, which could push a content-defined chunk over the size limit.
        if self.profile.is_sealed() && leaf.len() > MAX_CONTENT_BYTES {
            self.pending.push(leaf.split_to(MAX_CONTENT_BYTES));
        }
        self.pending.push(leaf);
    }

    /// Returns the number and total bytes of leaves that are not hashed yet.
    pub(super) fn pending(&self) -> (usize, usize) {
        (self.pending.len(), self.pending_bytes)
    }

    /// Hashes the pending leaves and adds them to `batch`, with any inner nodes that they complete.
    pub(super) fn flush(&mut self, batch: &mut IngestBatch) {
        let leaves = std::mem::take(&mut self.pending);
        let bytes = std::mem::take(&mut self.pending_bytes);
        let mut inner = Vec::new();
        for (link, chunk) in hash(&self.profile, leaves, bytes) {
            self.builder.add_leaf(link, &mut inner);
            batch.push(chunk);
        }
        inner.into_iter().for_each(|chunk| batch.push(chunk));
    }

    /// Flushes the remaining chunks and returns the link to the file's root.
    pub(super) fn finish(mut self, batch: &mut IngestBatch) -> DagLink {
        self.flush(batch);
        let mut inner = Vec::new();
        let link = self.builder.finish(&mut inner);
        inner.into_iter().for_each(|chunk| batch.push(chunk));
        link
    }
}

fn hash(profile: &DagProfile, mut leaves: Vec<Bytes>, bytes: usize) -> Vec<(DagLink, Chunk)> {
    if bytes < SPLIT_BYTES || leaves.len() < 2 {
        return hash_serial(profile, leaves);
    }
    let second = leaves.split_off(leaves.len() / 2);
    let (mut first, second) = std::thread::scope(|scope| {
        let second = scope.spawn(|| hash_serial(profile, second));
        (hash_serial(profile, leaves), second.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    first.extend(second);
    first
}

fn hash_serial(profile: &DagProfile, leaves: Vec<Bytes>) -> Vec<(DagLink, Chunk)> {
    let leaf = |bytes| profile.leaf(bytes).expect("a chunker cuts at 2 MiB at the latest");
    leaves.into_iter().map(leaf).collect()
}
