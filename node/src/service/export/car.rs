//! A DAG, or a part of it, as a CAR: its chunks in the order in which a reader needs them, fetched ahead by a bounded
//! window, and nothing of it kept.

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
use p2p_protocol::{
    Chunk, Cid, car,
    dag::{ChunkWalker, Scope, Wanted},
};

use super::{
    Result, WriteError,
    cat::PIECE_BYTES,
    read_ahead::{ReadBudget, ReadLease, ReadWindow},
};
use crate::service::{
    fetch::{ChunkSource, FetchError},
    inspect::{Resolved, dag_error, fetch_error},
};

/// Chunks that are fetched ahead of the reader.
const AHEAD_CHUNKS: usize = 16;
/// Bytes that a lone reader has here or on their way. Beyond its window only the very next chunk is requested.
const AHEAD_BYTES: u64 = 32 << 20;
/// What a chunk counts for until its length is known: the default chunk size.
const UNKNOWN_BYTES: u64 = 1 << 20;
/// What a chunk is expected to weigh.
const CHUNK_BYTES: u64 = 256 * 1024;

type Fetched = std::result::Result<Chunk, FetchError>;

/// What of a DAG is put into it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Archived {
    /// Below what was found.
    pub scope: Scope,
    /// The chunks too by which that was found, from the reference's root on.
    pub way: bool,
    /// Each chunk as often as it stands there.
    pub repeats: bool,
}

impl Archived {
    /// All of it, each chunk once.
    pub const ALL: Self = Self { scope: Scope::All, way: false, repeats: false };
}

struct Reading<S> {
    source: S,
    reference: String,
    walker: ChunkWalker,
    /// Requested chunks, with the result of those that arrived.
    ahead: BTreeMap<Cid, (ReadLease, Option<Fetched>)>,
    window: Arc<ReadWindow>,
    fetching: FuturesUnordered<BoxFuture<'static, (Cid, Fetched)>>,
    /// What is given out next.
    pieces: VecDeque<Bytes>,
}

/// The archive of what was found.
pub(super) fn stream<S: ChunkSource>(
    found: Resolved<S>,
    reference: &str,
    wanted: Archived,
    budget: &ReadBudget,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    if found.source.opens() {
        return Err(WriteError::Sealed(reference.to_owned()));
    }
    let root = *found.chunk.cid();
    let way = if wanted.way { &found.way[..] } else { &[] };
    let window = budget.window(AHEAD_BYTES);
    let reading = Reading {
        source: found.source,
        reference: reference.to_owned(),
        walker: ChunkWalker::new(way, root, wanted.scope, wanted.repeats),
        // It was fetched to find out what it is.
        ahead: BTreeMap::from([(root, (window.lease(found.chunk.len() as u64), Some(Ok(found.chunk))))]),
        window,
        fetching: FuturesUnordered::new(),
        pieces: VecDeque::from([car::header(&[root]).into()]),
    };
    let next = |mut reading: Reading<S>| async move { Ok(reading.next().await?.map(|bytes| (bytes, reading))) };
    Ok(stream::try_unfold(reading, next).boxed())
}

impl<S: ChunkSource> Reading<S> {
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
            let Some(Wanted { cid, again }) = self.walker.next_step() else { return Ok(None) };
            let chunk = self.chunk(cid).await.map_err(|why| fetch_error(&self.reference, &why))?;
            self.walker.supply(&chunk).map_err(|why| dag_error(&self.reference, why))?;
            if !again {
                self.pieces.push_back(car::before(&chunk).into());
                self.pieces.extend(Some(chunk.into_bytes()).filter(|bytes| !bytes.is_empty()));
            }
        }
    }

    /// The next chunk, while those behind it are sent for.
    async fn chunk(&mut self, cid: Cid) -> Fetched {
        loop {
            self.fill();
            if let Some((_, Some(_))) = self.ahead.get(&cid)
                && let Some((_, Some(fetched))) = self.ahead.remove(&cid)
            {
                return fetched;
            }
            let Some((came, fetched)) = self.fetching.next().await else { return Err(FetchError::Stopped) };
            let lease = self.window.lease(length(&fetched) as u64);
            self.ahead.insert(came, (lease, Some(fetched)));
        }
    }

    fn fill(&mut self) {
        for (place, cid) in self.walker.upcoming(AHEAD_CHUNKS).enumerate() {
            let full = self.fetching.len() >= AHEAD_CHUNKS || !self.window.has_room();
            if place > 0 && full {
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

fn length(fetched: &Fetched) -> usize {
    fetched.as_ref().map_or(0, Chunk::len)
}
