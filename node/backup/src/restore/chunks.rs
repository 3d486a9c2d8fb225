//! Turns a snapshot's files and attributes into chunks, and hands those to the network in batches.

use std::sync::Arc;

use bytes::Bytes;
use p2p_node_vfs::{ChunkStaging, FsError};
use p2p_protocol::{
    Chunk,
    chunker::Chunker,
    dag::{DagLink, DagProfile, DirectoryBuilder, EntryAttributes, FileMetadata, OWN_ATTRIBUTES},
};
use rustic_core::repofile::Node;

use super::BackupRestore;
use crate::{
    BackupError, Result,
    bridge::{BridgedTask, RuntimeBridge},
    node::metadata_of,
};

/// Chunks are handed over in batches of about this cost, and the journal has the entries that reach it.
pub(super) const BATCH_BYTES: u64 = 4 << 20;
/// No stored path has more components.
pub(super) const MAX_DEPTH: usize = 2048;
/// What a smaller chunk costs.
const MIN_CHUNK_BYTES: u64 = 4096;
const SET_IDS: u32 = 0o6000;

pub(super) struct ChunkBatches {
    bridge: RuntimeBridge,
    pub(super) staging: Arc<ChunkStaging>,
    batch: Vec<Chunk>,
    /// The last batch is stored while the next is made.
    storing: Option<BridgedTask<Result<(), FsError>>>,
    /// The cost of all chunks so far, and of those that were handed over.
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

    /// Returns whether all below a link is still stored from an earlier attempt, and keeps it if so.
    pub(super) fn adopt(&self, link: DagLink) -> Result<bool> {
        let staging = self.staging.clone();
        self.bridge.run(async move { staging.adopt(link).await })
    }

    /// Hands the rest over. The result keeps all from being freed.
    pub(super) fn flush(mut self) -> Result<ChunkStaging> {
        self.submit()?;
        self.wait()?;
        Arc::into_inner(self.staging).ok_or_else(|| internal("a batch is still being stored"))
    }

    /// Waits for the copies.
    pub(super) fn finish(self) -> Result<()> {
        let bridge = self.bridge.clone();
        Ok(bridge.run(self.flush()?.finish())??)
    }
}

impl BackupRestore<'_> {
    /// Gives each leaf of a file to `take`. Returns `false` if the repository has lost a part.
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
    /// Those of its entries, if it is a directory or the root.
    pub(super) parts: Option<Vec<(String, DagLink)>>,
}

impl AttributePart {
    /// Makes its chunks. The directory above has the `inherited` owner.
    pub(super) fn build(
        mut self,
        node: &Node,
        inherited: Option<(u32, u32)>,
        profile: &DagProfile,
        made: &mut Vec<Chunk>,
    ) -> Result<Option<DagLink>> {
        // As in an add: the names of one file have equal leaves, and a program that is moved keeps its user.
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
            // Only a name of the greatest length, which is longer than any disk's, does not fit.
            let _too_long = builder.add_entry(name, DagLink { size: 0, ..link });
        }
        builder.finish(&mut |chunk| made.push(chunk)).map(Some).map_err(internal)
    }
}

pub(super) fn internal(why: impl ToString) -> BackupError {
    BackupError::Internal(why.to_string())
}
