//! Collects the replies to a batch of chunk requests and answers the caller once all have arrived.

use std::sync::Mutex;

use p2p_node_util::lock;
use p2p_protocol::{Chunk, PeerId};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::TransferError;

/// Maximum chunk size in a batch of several. Chunks are buffered until the last arrives, and the publisher may have
/// understated their lengths.
const MAX_BATCHED_CHUNK_BYTES: u32 = 64 * 1024;

/// Reply channel of a request.
pub(super) type TransferReplySender<T> = oneshot::Sender<Result<T, TransferError>>;

/// How a peer has answered the request for one chunk.
#[derive(Clone, Debug)]
pub(super) enum ChunkReply {
    Found(Chunk),
    Missing,
    /// The peer has the chunk, but it is too large for a batch.
    TooLarge,
    /// The peer is busy, and names another reader of the chunk.
    Redirect(PeerId),
}

impl ChunkReply {
    pub(super) fn found(self) -> Option<Chunk> {
        match self {
            Self::Found(chunk) => Some(chunk),
            _ => None,
        }
    }
}

/// Selects the request for a batch. Only `Want` can ask for several chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WantKind {
    Want,
    Seek { lends: bool },
    Borrow,
}

/// Chunks that were requested from a peer together.
pub(super) struct WantBatch {
    pub(super) kind: WantKind,
    state: Mutex<WantBatchState>,
    max_chunk_bytes: u32,
    /// The batch's share of the session window.
    _permit: OwnedSemaphorePermit,
}

struct WantBatchState {
    /// Chunks in request order. Those not yet received are `Missing`.
    chunks: Vec<ChunkReply>,
    /// Number of outstanding replies.
    remaining: usize,
    answer: Option<TransferReplySender<Vec<ChunkReply>>>,
}

impl WantBatch {
    /// Creates a batch of `count` chunks, which must be at least one.
    pub(super) fn new(
        kind: WantKind,
        count: usize,
        answer: TransferReplySender<Vec<ChunkReply>>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let state = WantBatchState { chunks: vec![ChunkReply::Missing; count], remaining: count, answer: Some(answer) };
        let max_chunk_bytes = if count == 1 { u32::MAX } else { MAX_BATCHED_CHUNK_BYTES };
        Self { kind, state: Mutex::new(state), max_chunk_bytes, _permit: permit }
    }

    /// Returns whether the batch accepts a chunk of `bytes` bytes.
    pub(super) fn accepts_size(&self, bytes: u32) -> bool {
        bytes <= self.max_chunk_bytes
    }

    /// Returns whether the caller is still waiting.
    pub(super) fn is_awaited(&self) -> bool {
        lock(&self.state).answer.as_ref().is_some_and(|answer| !answer.is_closed())
    }

    /// Records the reply for `index`. Must be called once per index.
    pub(super) fn record(&self, index: usize, chunk: ChunkReply) {
        let mut state = lock(&self.state);
        if let Some(slot) = state.chunks.get_mut(index) {
            *slot = chunk;
        }
        state.remaining = state.remaining.saturating_sub(1);
        if state.remaining == 0
            && let Some(answer) = state.answer.take()
        {
            // The caller may have cancelled.
            let _ = answer.send(Ok(std::mem::take(&mut state.chunks)));
        }
    }

    /// Fails the whole batch.
    pub(super) fn fail(&self, error: TransferError) {
        if let Some(answer) = lock(&self.state).answer.take() {
            let _ = answer.send(Err(error));
        }
    }
}
