//! Reads and compares the bytes of stored files, regardless of how they were chunked.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_cluster::copies::fetch::{ChunkSource as _, FetchJob};
use p2p_node_content::{ingest::DATABASE_MAGIC, scanner::is_log_header};
use p2p_node_util::boxed;
use p2p_protocol::{
    Chunk, Cid, MAX_CHUNK_BYTES,
    dag::{FileStep, FileWalker, check_leaf},
};

use super::{DraftNodes, Trees};
use crate::Result;

impl DraftNodes<FetchJob> {
    async fn walk_file(&self, root: Cid) -> Result<FileWalker> {
        self.valid(FileWalker::new(&self.read(root).await?, 0..u64::MAX))
    }

    /// Returns the next bytes of a walk. It does not read ahead.
    pub(crate) async fn next_bytes(&self, walker: &mut FileWalker) -> Result<Option<Bytes>> {
        while let Some(step) = walker.next_step() {
            match step {
                FileStep::Inner(cid) => self.valid(walker.expand(&self.read(cid).await?))?,
                FileStep::Bytes { bytes, .. } => return Ok(Some(bytes)),
                FileStep::Leaf { cid, length, skip, take, .. } => {
                    let leaf = self.read(cid).await?;
                    self.valid(check_leaf(&leaf, length))?;
                    return Ok(Some(leaf.into_bytes().slice(skip as usize..(skip + take) as usize)));
                }
            }
        }
        Ok(None)
    }

    /// Returns the part of `range` that lies within the file with this `root`.
    pub(crate) async fn read_range(&self, root: &Chunk, range: Range<u64>) -> Result<Vec<u8>> {
        let mut walker = self.valid(FileWalker::new(root, range))?;
        let mut all = Vec::new();
        while let Some(bytes) = self.next_bytes(&mut walker).await? {
            all.extend_from_slice(&bytes);
        }
        Ok(all)
    }

    /// Returns the first `length` bytes of a file, or all of a shorter one.
    pub(crate) async fn start_of(&self, root: Cid, length: usize) -> Result<Vec<u8>> {
        let root = self.read(root).await?;
        self.read_range(&root, 0..length as u64).await
    }

    /// Returns whether the file at `root` is known to consist of `bytes`. The bytes are split at the stored file's
    /// chunk boundaries and hashed, so no leaf is fetched. The comparison stops at the first difference.
    pub(crate) async fn has_bytes(&self, root: Cid, mut bytes: BoxStream<'_, Result<Bytes, ()>>) -> bool {
        let Ok(mut walker) = self.walk_file(root).await else { return false };
        let mut buffer = BytesMut::new();
        while let Some(step) = walker.next_step() {
            let length = match &step {
                FileStep::Inner(cid) => match self.read(*cid).await {
                    Ok(node) if walker.expand(&node).is_ok() => continue,
                    _ => return false,
                },
                // Cap the length, because a parent node can declare any value.
                FileStep::Leaf { length, .. } => (*length).min(MAX_CHUNK_BYTES as u64) as usize,
                FileStep::Bytes { bytes: stored, .. } => stored.len(),
            };
            while buffer.len() < length {
                let Some(Ok(more)) = bytes.next().await else { return false };
                buffer.extend_from_slice(&more);
            }
            let own = buffer.split_to(length);
            match step {
                FileStep::Leaf { cid, .. } if self.source.matches(cid, own.to_vec()) => {}
                FileStep::Bytes { bytes: stored, .. } if stored == own => {}
                _ => return false,
            }
        }
        buffer.is_empty() && bytes.next().await.is_none()
    }

    /// Like [`has_bytes`](Self::has_bytes), but compares with the file `other_root` in `other`.
    #[boxed]
    pub(crate) async fn has_same_bytes(&self, root: Cid, other: &Self, other_root: Cid) -> bool {
        let Ok(walker) = other.walk_file(other_root).await else { return false };
        let bytes = stream::try_unfold(walker, |mut walker| async move {
            other.next_bytes(&mut walker).await.map(|bytes| bytes.map(|bytes| (bytes, walker)))
        });
        self.has_bytes(root, bytes.map_err(drop).boxed()).await
    }
}

impl Trees {
    /// Returns whether `files`, which are named like a database and its logs, really are SQLite files. The names are
    /// not enough: `travel-journal` may be unrelated to `travel`. One SQLite header among the files is sufficient,
    /// because an encrypted database has no recognisable header.
    ///
    /// # Errors
    /// Fails if the answer depends on a file held only by offline machines. A lost file is skipped, so that it blocks
    /// no change.
    pub(crate) async fn are_database(&self, nodes: &DraftNodes<FetchJob>, files: &[Cid]) -> Result<bool> {
        let mut answer = Ok(false);
        for file in files {
            match nodes.start_of(*file, DATABASE_MAGIC.len()).await {
                Ok(start) if start.starts_with(DATABASE_MAGIC) || is_log_header(&start) => return Ok(true),
                Err(why) if !self.is_lost(&why) => answer = Err(why),
                _ => {}
            }
        }
        answer
    }
}
