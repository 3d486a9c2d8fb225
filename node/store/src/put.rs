//! Compresses chunks, and stores them alone or in batches.

use p2p_protocol::{
    Chunk, Multihash, PackedChunk,
    compression::{QUICK_BYTES, may_compress},
};
use tokio::{sync::oneshot, task};

use super::{
    PutOutcome, PutTarget, Store, StoreError, TableChange, WriterAccess,
    writer::{WriteOp, WriteReply, WriteRequest},
};

/// One chunk of [`Store::put_all`].
#[derive(Debug)]
pub struct ChunkPut {
    /// The chunk, which is stored without further compression.
    pub chunk: PackedChunk,
    /// A key table change that is applied in the same commit if the put succeeds.
    pub change: TableChange,
    /// Whether the caller has already looked the chunk up and found no copy, which saves a lookup here. If a copy
    /// exists nevertheless, it is verified after the commit.
    pub missing: bool,
}

impl WriteReply {
    fn into_put(self) -> (PutOutcome, bool) {
        match self {
            Self::Put(put) => (put, false),
            Self::PutWith(put, applied) => (put, applied),
            Self::Done | Self::Removed(_) | Self::Table(_) => unreachable!("the writer answers a put as one"),
        }
    }
}

impl Store {
    /// Compresses a chunk if that saves enough space. Large chunks are compressed on a blocking thread.
    pub async fn compress(&self, chunk: Chunk) -> Chunk {
        if chunk.len() <= QUICK_BYTES || matches!(self.inner.writer, WriterAccess::Inline(..)) {
            task::coop::consume_budget().await;
            return chunk.compressed();
        }
        if chunk.is_compressed() || !may_compress(chunk.bytes()) {
            return chunk;
        }
        let plain = chunk.clone();
        // The thread fails only while the runtime shuts down.
        task::spawn_blocking(move || chunk.compressed()).await.unwrap_or(plain)
    }

    /// Stores a chunk durably, compressed if that saves enough space. An existing copy is verified; if it is damaged,
    /// it is rewritten and reported as [`PutOutcome::New`].
    ///
    /// Concurrent puts complete in any order. Waits while the queue is full. A cancelled put may still store the chunk.
    /// [`StoreError::NoSpace`] does not affect other puts.
    pub async fn put(&self, chunk: Chunk) -> Result<PutOutcome, StoreError> {
        let chunk = self.compress(chunk).await;
        self.verify_before_put(&chunk.cid().hash).await?;
        let bytes = chunk.to_ref().length;
        Ok(self.submit(WriteRequest::Put(chunk), bytes).await?.into_put().0)
    }

    /// Like [`put`](Self::put) for each of `puts`. The `bool` in each result says whether the key table change was
    /// applied, as for [`crate::KeyTable::commit`]; the chunk is stored either way.
    ///
    /// # Errors
    /// Fails as a whole, and stores nothing, if a change is invalid or an existing copy cannot be read.
    pub async fn put_all(
        &self,
        puts: Vec<ChunkPut>,
        target: PutTarget,
    ) -> Result<Vec<Result<(PutOutcome, bool), StoreError>>, StoreError> {
        let mut operations = Vec::with_capacity(puts.len());
        let mut answers = Vec::with_capacity(puts.len());
        for ChunkPut { chunk, change, missing } in puts {
            change.check()?;
            if !missing {
                self.verify_before_put(&chunk.entry().cid.hash).await?;
            }
            let (reply, answer) = oneshot::channel();
            answers.push((answer, missing.then(|| chunk.clone())));
            operations.push(WriteOp { request: WriteRequest::PutWith(chunk, change, target), reply, permit: None });
        }
        let bytes = operations.iter().map(|operation| operation.request.bytes()).sum();
        self.enqueue(operations, bytes).await?;
        let mut outcomes = Vec::with_capacity(answers.len());
        for (answer, unverified) in answers {
            let outcome = answer.await.unwrap_or(Err(StoreError::Closed)).map(WriteReply::into_put);
            outcomes.push(match (outcome, unverified) {
                (Ok((PutOutcome::Existing, applied)), Some(chunk)) => {
                    Box::pin(self.replace_if_damaged(chunk, target)).await.map(|put| (put, applied))
                }
                (outcome, _) => outcome,
            });
        }
        Ok(outcomes)
    }

    async fn replace_if_damaged(&self, chunk: PackedChunk, target: PutTarget) -> Result<PutOutcome, StoreError> {
        let entry = chunk.entry();
        if self.verify_before_put(&entry.cid.hash).await? {
            return Ok(PutOutcome::Existing);
        }
        let request = WriteRequest::PutWith(chunk, TableChange::default(), target);
        Ok(self.submit(request, entry.length).await?.into_put().0)
    }

    /// Returns whether an intact copy of the chunk exists. Quarantines a damaged copy, which the writer would otherwise
    /// acknowledge as existing.
    async fn verify_before_put(&self, hash: &Multihash) -> Result<bool, StoreError> {
        match self.verify(hash).await {
            // The writer rebuilds the index first, if the disk has space for it.
            Err(StoreError::Index(_) | StoreError::NoSpace { .. }) => {
                self.submit(WriteRequest::Recover, 0).await?;
                self.verify(hash).await.map(|found| found.is_some())
            }
            // An unreadable copy fails the put, because it cannot be acknowledged as intact.
            verified => verified.map(|found| found.is_some()),
        }
    }
}
