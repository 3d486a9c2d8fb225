//! Converts a snapshot's files and attributes into chunks, and submits them to the network in batches.

use std::sync::Arc;

use bytes::Bytes;
use p2p_node_vfs::{ChunkStaging, FsError};
use p2p_protocol::{
    Chunk,
    chunker::Chunker,
    dag::{DagLink, DagProfile, DirectoryBuilder, EntryAttributes, FileMetadata, OWN_ATTRIBUTES},
};
use rustic_core::repofile::Node;

use super::context::BackupRestore;
use crate::{
    bridge::{BridgedTask, RuntimeBridge},
    error::{BackupError, Result},
    repository::node::metadata_of,
};

/// The approximate size of a batch of chunks. It is also the size from which a restored entry is recorded in the
/// resume file.
pub(super) const BATCH_BYTES: u64 = 4 << 20;
/// Maximum number of components in a stored path.
pub(super) const MAX_DEPTH: usize = 2048;
/// A smaller chunk counts as this many bytes towards the size of a batch.
const MIN_CHUNK_BYTES: u64 = 4096;
const SET_IDS: u32 = 0o6000;

pub(super) struct ChunkBatches {
    bridge: RuntimeBridge,
    pub(super) staging: Arc<ChunkStaging>,
    batch: Vec<Chunk>,
    /// The task that stores the previous batch while the next one is being built.
    storing: Option<BridgedTask<Result<(), FsError>>>,
    /// The size of all chunks created so far, each counted as at least `MIN_CHUNK_BYTES`. `submitted` is the part
    /// already submitted.
    pub(super) made: u64,
    submitted: u64,
}

impl ChunkBatches {
    pub(super) fn new(bridge: &RuntimeBridge, staging: ChunkStaging) -> Self {
        Self {
            bridge: bridge.clone(),
            staging: staging.into(),
            batch: Vec::new(),
            storing: None,
            made: 0,
            submitted: 0,
        }
    }

    pub(super) fn add(&mut self, chunks: impl IntoIterator<Item = Chunk>) -> Result<()> {
        for chunk in chunks {
            self.made += MIN_CHUNK_BYTES.max(chunk.len() as u64);
            self.batch.push(chunk);
            if self.made - self.submitted >= BATCH_BYTES {
                self.submit()?;
            }
        }
        Ok(())
    }

    fn submit(&mut self) -> Result<()> {
        self.wait()?;
        self.submitted = self.made;
        let staging = self.staging.clone();
        let batch = std::mem::take(&mut self.batch);
        self.storing = Some(self.bridge.spawn(async move { staging.submit(batch).await }));
        Ok(())
    }

    fn wait(&mut self) -> Result<()> {
        self.storing.take().map_or(Ok(()), |storing| Ok(storing.wait()??))
    }

    /// Returns whether every chunk below `link` is still stored from an earlier attempt. If so, protects them from
    /// garbage collection.
    pub(super) fn adopt(&self, link: DagLink) -> Result<bool> {
        let staging = self.staging.clone();
        self.bridge.run(async move { staging.adopt(link).await })
    }

    /// Submits the remaining chunks. The returned staging area protects all chunks from garbage collection.
    pub(super) fn flush(mut self) -> Result<ChunkStaging> {
        self.submit()?;
        self.wait()?;
        Arc::into_inner(self.staging).ok_or_else(|| internal("a batch is still being stored"))
    }

    /// Submits the remaining chunks, and waits until they are replicated.
    pub(super) fn finish(self) -> Result<()> {
        let bridge = self.bridge.clone();
        Ok(bridge.run(self.flush()?.finish())??)
    }
}

impl BackupRestore<'_> {
    /// Cuts a file into leaf chunks and passes each to `take`. Returns `false` if the repository has lost part of the
    /// file.
    pub(super) fn cut(
        &self,
        node: &Node,
        chunker: &mut Chunker,
        profile: &DagProfile,
        mut take: impl FnMut(DagLink, Chunk) -> Result<()>,
    ) -> Result<bool> {
        let mut take = |bytes: Bytes| {
            let (link, leaf) = profile.leaf(bytes).ok_or_else(|| internal("a chunk is too long"))?;
            take(link, leaf)
        };
        let mut size = 0;
        for blob in node.content.iter().flatten() {
            let Some(mut bytes) = self.blobs.read(**blob)? else { break };
            size += bytes.len() as u64;
            self.progress.send_modify(|progress| progress.bytes += bytes.len() as u64);
            while !bytes.is_empty() {
                bytes = bytes.slice(chunker.push(&bytes)..);
                std::iter::from_fn(|| chunker.next_chunk()).try_for_each(&mut take)?;
            }
        }
        for leaf in chunker.finish() {
            take(leaf)?;
        }
        Ok(size == node.meta.size)
    }
}

/// An entry's part of the attribute tree.
pub(super) struct AttributePart {
    pub(super) own: EntryAttributes,
    /// The attribute subtrees of the entry's children, if the entry is a directory or the root.
    pub(super) parts: Option<Vec<(String, DagLink)>>,
}

impl AttributePart {
    /// Builds the chunks of this part and appends them to `made`. `inherited` is the owner of the parent directory.
    pub(super) fn build(
        mut self,
        node: &Node,
        inherited: Option<(u32, u32)>,
        profile: &DagProfile,
        made: &mut Vec<Chunk>,
    ) -> Result<Option<DagLink>> {
        // As in `add`, an inherited owner is omitted, except for hard links, which must have identical leaves, and
        // set-id programs, which must keep their owner when moved.
        let is_program = node.is_file() && metadata_of(node).mode.unwrap_or(0) & SET_IDS != 0;
        if self.own.hard_link.is_none() && !is_program && self.own.owner == inherited {
            self.own.owner = None;
        }
        let encoded = if self.own.is_empty() { None } else { self.own.encode() };
        let (leaf, chunk) = encoded.and_then(|bytes| profile.leaf(bytes.into())).unzip();
        made.extend(chunk);
        let Some(mut parts) = self.parts else { return Ok(leaf) };
        parts.extend(leaf.map(|leaf| (OWN_ATTRIBUTES.to_owned(), leaf)));
        if parts.is_empty() {
            return Ok(None);
        }
        let mut builder = DirectoryBuilder::with_profile(FileMetadata::default(), profile.clone());
        for (name, link) in parts {
            // This fails only for a name of the maximum length, which is longer than any file system allows.
            let _too_long = builder.add_entry(name, DagLink { size: 0, ..link });
        }
        builder.finish(&mut |chunk| made.push(chunk)).map(Some).map_err(internal)
    }
}

pub(super) fn internal(why: impl ToString) -> BackupError {
    BackupError::Internal(why.to_string())
}
