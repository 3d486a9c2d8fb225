//! A file's bytes in order, read ahead by a bounded window.

use std::sync::Arc;

use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream, FuturesOrdered},
};
use p2p_protocol::{
    Chunk, PeerId,
    dag::{FileWalker, Node, Step, check_leaf},
};

use super::{
    Result, WriteError,
    read_ahead::{ReadBudget, ReadLease, ReadWindow},
};
use crate::service::{
    fetch::{ChunkSource, FetchError},
    inspect::{Resolved, dag_error, fetch_error},
};

/// Content bytes that are fetched ahead of a lone reader: what several peers deliver while it looks away.
const AHEAD_BYTES: u64 = 16 << 20;
/// Leaves that are fetched ahead, however small.
const AHEAD_LEAVES: usize = 64;
/// A part of a leaf is read by itself where it is at most one of so many.
const LEAST_PART: u64 = 2;
/// The longest piece that is given out: the command line sees a failure between two of them.
pub(super) const PIECE_BYTES: usize = 256 * 1024;

type Fetched = std::result::Result<(Chunk, PeerId), FetchError>;

struct Reading<S> {
    source: S,
    reference: String,
    walker: FileWalker,
    /// Leaves on their way, in the order of the file.
    ahead: FuturesOrdered<BoxFuture<'static, (ReadLease, Result<Bytes>)>>,
    window: Arc<ReadWindow>,
    /// A node that must be read before the walk goes on.
    inner: Option<BoxFuture<'static, Fetched>>,
    /// What is left of a leaf that is being given out.
    piece: Bytes,
}

/// The bytes of what was found, from `offset` on.
pub(super) fn stream<S: ChunkSource>(
    found: Resolved<S>,
    reference: &str,
    offset: u64,
    length: Option<u64>,
    budget: &ReadBudget,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    match found.node() {
        Node::Leaf(_) | Node::File { .. } => {}
        Node::Directory { .. } | Node::Shard { .. } => return Err(WriteError::IsDirectory(reference.to_owned())),
        Node::Symlink { .. } => return Err(WriteError::IsLink(reference.to_owned())),
    }
    let end = length.map_or(u64::MAX, |length| offset.saturating_add(length));
    let walker =
        FileWalker::below(found.node(), *found.chunk.cid(), offset..end).map_err(|why| dag_error(reference, why))?;
    let reading = Reading {
        source: found.source,
        reference: reference.to_owned(),
        walker,
        ahead: FuturesOrdered::new(),
        window: budget.window(AHEAD_BYTES),
        inner: None,
        piece: Bytes::new(),
    };
    let next = |mut reading: Reading<S>| async move { Ok(reading.next().await?.map(|bytes| (bytes, reading))) };
    Ok(stream::try_unfold(reading, next).boxed())
}

impl<S: ChunkSource> Reading<S> {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if !self.piece.is_empty() {
                let length = self.piece.len().min(PIECE_BYTES);
                return Ok(Some(self.piece.split_to(length)));
            }
            self.fill();
            if self.ahead.is_empty() && self.inner.is_none() {
                return Ok(None);
            }
            let inner = async {
                match &mut self.inner {
                    Some(inner) => inner.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Some((_lease, bytes)) = self.ahead.next() => self.piece = bytes?,
                node = inner => {
                    self.inner = None;
                    let (chunk, _) = node.map_err(|why| fetch_error(&self.reference, &why))?;
                    self.walker.expand(&chunk).map_err(|why| dag_error(&self.reference, why))?;
                }
            }
        }
    }

    /// Sends for what comes next, as far as the window allows.
    fn fill(&mut self) {
        while self.inner.is_none() && self.window.has_room() && self.ahead.len() < AHEAD_LEAVES {
            let (source, reference) = (self.source.clone(), self.reference.clone());
            match self.walker.next_step() {
                None => return,
                Some(Step::Inner(cid)) => {
                    self.inner = Some(async move { source.chunk(cid, 64 * 1024).await }.boxed());
                }
                Some(Step::Bytes { bytes, .. }) => {
                    let lease = self.window.lease(bytes.len() as u64);
                    self.ahead.push_back(std::future::ready((lease, Ok(bytes))).boxed());
                }
                Some(Step::Leaf { cid, length, skip, take, .. }) => {
                    let lease = self.window.lease(length);
                    let leaf = async move {
                        // Both are within the leaf, whose length is checked.
                        let range = skip as usize..(skip + take) as usize;
                        if take <= length / LEAST_PART
                            && let Some(bytes) = source.part(cid, length, range.clone()).await
                        {
                            return Ok(bytes);
                        }
                        let (chunk, _) =
                            source.chunk(cid, length).await.map_err(|why| fetch_error(&reference, &why))?;
                        let bytes = check_leaf(&chunk, length).map_err(|why| dag_error(&reference, why))?;
                        Ok(bytes.slice(range))
                    };
                    self.ahead.push_back(leaf.map(move |bytes| (lease, bytes)).boxed());
                }
            }
        }
    }
}
