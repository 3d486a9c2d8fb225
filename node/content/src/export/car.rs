//! Streams all or part of a DAG as a CAR in traversal order, with bounded read-ahead. Nothing is stored.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream, FuturesUnordered},
};
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchError};
use p2p_protocol::{
    Chunk, Cid, car,
    dag::{ChunkStep, ChunkWalker, DagScope},
};

use super::{
    ExportError, Result,
    cat::PIECE_BYTES,
    read_ahead::{ReadAheadWindow, ReadBudget, ReadLease},
};
use crate::inspect::{ResolvedNode, dag_error, fetch_error};

/// Chunks that are fetched ahead of the reader.
const AHEAD_CHUNKS: usize = 16;
/// Maximum bytes buffered or in flight when this is the only reader. While the window is full, only the next chunk is
/// requested.
const AHEAD_BYTES: u64 = 32 << 20;
/// Bytes charged to the read-ahead window for a chunk whose length is not known yet. Equals the default chunk size.
const UNKNOWN_BYTES: u64 = 1 << 20;
/// Size hint passed to the chunk source.
const CHUNK_BYTES: u64 = 256 * 1024;

type CarFetchResult = std::result::Result<Chunk, FetchError>;

/// Selects the chunks that a CAR contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CarOptions {
    /// Part of the DAG below the resolved node.
    pub scope: DagScope,
    /// Whether to include the chunks on the path from the reference's root to the resolved node.
    pub include_path: bool,
    /// Whether to repeat a chunk each time it occurs in the DAG.
    pub repeats: bool,
}

impl CarOptions {
    /// The whole DAG, each chunk once.
    pub const ALL: Self = Self { scope: DagScope::All, include_path: false, repeats: false };
}

struct CarStream<S> {
    source: S,
    reference: String,
    walker: ChunkWalker,
    /// Requested chunks, with the result of those that arrived.
    ahead: BTreeMap<Cid, (ReadLease, Option<CarFetchResult>)>,
    window: Arc<ReadAheadWindow>,
    fetching: FuturesUnordered<BoxFuture<'static, (Cid, CarFetchResult)>>,
    /// Output that is ready to be yielded.
    pieces: VecDeque<Bytes>,
}

/// Streams resolved content as a CAR.
pub(super) fn stream<S: ChunkSource>(
    resolved: ResolvedNode<S>,
    reference: &str,
    options: CarOptions,
    budget: &ReadBudget,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    if resolved.source.decrypts() {
        return Err(ExportError::Sealed(reference.to_owned()));
    }
    let root = *resolved.chunk.cid();
    let path = if options.include_path { &resolved.path_chunks[..] } else { &[] };
    let window = budget.window(AHEAD_BYTES);
    let reading = CarStream {
        source: resolved.source,
        reference: reference.to_owned(),
        walker: ChunkWalker::new(path, root, options.scope, options.repeats),
        // The root was already fetched during resolution.
        ahead: BTreeMap::from([(root, (window.lease(resolved.chunk.len() as u64), Some(Ok(resolved.chunk))))]),
        window,
        fetching: FuturesUnordered::new(),
        pieces: VecDeque::from([car::header(&[root]).into()]),
    };
    let next = |mut reading: CarStream<S>| async move { Ok(reading.next().await?.map(|bytes| (bytes, reading))) };
    Ok(stream::try_unfold(reading, next).boxed())
}

impl<S: ChunkSource> CarStream<S> {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(piece) = self.pieces.front_mut() {
                let length = piece.len().min(PIECE_BYTES);
                let part = piece.split_to(length);
                if piece.is_empty() {
                    self.pieces.pop_front();
                }
                return Ok(Some(part));
            }
            let Some(ChunkStep { cid, revisit }) = self.walker.next_step() else { return Ok(None) };
            let chunk = self.chunk(cid).await.map_err(|why| fetch_error(&self.reference, &why))?;
            self.walker.supply(&chunk).map_err(|why| dag_error(&self.reference, why))?;
            if !revisit {
                self.pieces.push_back(car::block_prefix(&chunk).into());
                self.pieces.extend(Some(chunk.into_bytes()).filter(|bytes| !bytes.is_empty()));
            }
        }
    }

    /// Waits for `cid` while prefetching the chunks after it.
    async fn chunk(&mut self, cid: Cid) -> CarFetchResult {
        loop {
            self.fill();
            if let Some((_, Some(_))) = self.ahead.get(&cid)
                && let Some((_, Some(fetched))) = self.ahead.remove(&cid)
            {
                return fetched;
            }
            let Some((arrived, fetched)) = self.fetching.next().await else { return Err(FetchError::Stopped) };
            let lease = self.window.lease(fetched.as_ref().map_or(0, Chunk::len) as u64);
            self.ahead.insert(arrived, (lease, Some(fetched)));
        }
    }

    fn fill(&mut self) {
        for (index, cid) in self.walker.upcoming(AHEAD_CHUNKS).enumerate() {
            let full = self.fetching.len() >= AHEAD_CHUNKS || !self.window.has_space();
            if index > 0 && full {
                return;
            }
            if self.ahead.contains_key(&cid) {
                continue;
            }
            let source = self.source.clone();
            self.ahead.insert(cid, (self.window.lease(UNKNOWN_BYTES), None));
            let fetching = async move { (cid, source.chunk(cid, CHUNK_BYTES).await.map(|(chunk, _)| chunk)) };
            self.fetching.push(fetching.boxed());
        }
    }
}
