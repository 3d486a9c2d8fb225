//! Reads and compares the bytes of stored files, regardless of how they were chunked.

use bytes::{Bytes, BytesMut};
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_cluster::copies::fetch::{ChunkSource as _, FetchJob};
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid, MAX_CHUNK_BYTES,
    dag::{FileStep, FileWalker, check_leaf},
};

use super::DraftNodes;
use crate::Result;

/// A contiguous range of a stored file.
enum StoredPiece {
    Leaf { cid: Cid, length: u64 },
    Inline(Bytes),
}

impl DraftNodes<FetchJob> {
    async fn walk_file(&self, root: Cid) -> Result<FileWalker> {
        self.valid(FileWalker::new(&self.read(root).await?, 0..u64::MAX))
    }

    async fn next_piece(&self, walker: &mut FileWalker) -> Result<Option<StoredPiece>> {
        loop {
            match walker.next_step() {
                Some(FileStep::Inner(cid)) => self.valid(walker.expand(&self.read(cid).await?))?,
                Some(FileStep::Leaf { cid, length, .. }) => return Ok(Some(StoredPiece::Leaf { cid, length })),
                Some(FileStep::Bytes { bytes, .. }) => return Ok(Some(StoredPiece::Inline(bytes))),
                None => return Ok(None),
            }
        }
    }

    /// Returns the next bytes of a walk over a whole file. It does not read ahead.
    pub(crate) async fn next_bytes(&self, walker: &mut FileWalker) -> Result<Option<Bytes>> {
        Ok(match self.next_piece(walker).await? {
            Some(StoredPiece::Leaf { cid, length }) => {
                let leaf = self.read(cid).await?;
                self.valid(check_leaf(&leaf, length))?;
                Some(leaf.into_bytes())
            }
            Some(StoredPiece::Inline(bytes)) => Some(bytes),
            None => None,
        })
    }

    /// Returns the first `length` bytes of a file, or all of a shorter one.
    pub(crate) async fn start_of(&self, root: Cid, length: usize) -> Result<Vec<u8>> {
        let mut walker = self.walk_file(root).await?;
        let mut start = Vec::new();
        while start.len() < length
            && let Some(bytes) = self.next_bytes(&mut walker).await?
        {
            start.extend(bytes.iter().take(length - start.len()));
        }
        Ok(start)
    }

    /// Returns whether the file at `root` is known to consist of `bytes`. The bytes are split at the stored file's
    /// chunk boundaries and hashed, so no leaf is fetched. The comparison stops at the first difference.
    pub(crate) async fn has_bytes(&self, root: Cid, mut bytes: BoxStream<'_, Result<Bytes, ()>>) -> bool {
        let Ok(mut walker) = self.walk_file(root).await else { return false };
        let mut buffer = BytesMut::new();
        while let Ok(piece) = self.next_piece(&mut walker).await {
            let Some(piece) = piece else { return buffer.is_empty() && bytes.next().await.is_none() };
            let length = match &piece {
                // Cap the length, because a parent node can declare any value.
                StoredPiece::Leaf { length, .. } => (*length).min(MAX_CHUNK_BYTES as u64) as usize,
                StoredPiece::Inline(stored) => stored.len(),
            };
            while buffer.len() < length {
                let Some(Ok(more)) = bytes.next().await else { return false };
                buffer.extend_from_slice(&more);
            }
            let own = buffer.split_to(length);
            match piece {
                StoredPiece::Leaf { cid, .. } if self.source.matches(cid, own.to_vec()) => {}
                StoredPiece::Inline(stored) if stored == own => {}
                _ => return false,
            }
        }
        false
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
