//! Streams a file's bytes in order, with bounded read-ahead.

use crate::read_ahead::{ReadAheadWindow, ReadBudget, ReadLease};
use std::sync::Arc;

use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, OptionFuture},
    stream::{self, BoxStream, FuturesOrdered},
};
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchError};
use p2p_node_util::blocking::BlockingPool;
use p2p_protocol::{
    Chunk, PeerId,
    chunker::ChunkerKind,
    dag::{DagNode, FileStep, FileWalker, check_leaf},
};

use super::{DiskSources, ExportError, Result, disk_sources::WantedLeaf, reuse::chunker_of_leaf};
use crate::inspect::{ResolvedNode, dag_error, fetch_error};

/// Content bytes prefetched when this is the only reader: enough to keep several peers busy while the reader pauses.
const AHEAD_BYTES: u64 = 16 << 20;
/// Maximum number of prefetched leaves.
const AHEAD_LEAVES: usize = 64;
/// Only the requested range of a leaf is read if that range is at most the leaf's length divided by this number.
const PARTIAL_READ_DIVISOR: u64 = 2;
/// Maximum size of a yielded piece. The command line can detect a failure between pieces.
pub(super) const PIECE_BYTES: usize = 256 * 1024;

type NodeFetchResult = std::result::Result<(Chunk, PeerId), FetchError>;

struct CatStream<S> {
    source: S,
    reference: String,
    walker: FileWalker,
    /// Leaves in flight, in file order.
    ahead: FuturesOrdered<BoxFuture<'static, (ReadLease, Result<Bytes>)>>,
    window: Arc<ReadAheadWindow>,
    /// Fetch of the inner node that the walk needs next.
    inner: Option<BoxFuture<'static, NodeFetchResult>>,
    /// Part of the current leaf that has not been yielded yet.
    piece: Bytes,
    disk: Option<(Arc<DiskSources>, BlockingPool)>,
    /// The content-defined chunker that split the file, inferred from the lengths of the leaves seen so far.
    chunker: Option<ChunkerKind>,
}

/// Streams a resolved file from `offset`.
pub(super) fn stream<S: ChunkSource>(
    resolved: ResolvedNode<S>,
    reference: &str,
    offset: u64,
    length: Option<u64>,
    budget: &ReadBudget,
    disk: Option<(Arc<DiskSources>, BlockingPool)>,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    match resolved.node() {
        DagNode::Leaf(_) | DagNode::File { .. } => {}
        DagNode::Directory { .. } | DagNode::Shard { .. } => {
            return Err(ExportError::IsDirectory(reference.to_owned()));
        }
        DagNode::Symlink { .. } => return Err(ExportError::IsLink(reference.to_owned())),
    }
    let end = length.map_or(u64::MAX, |length| offset.saturating_add(length));
    let walker = FileWalker::from_node(resolved.node(), *resolved.chunk.cid(), offset..end)
        .map_err(|why| dag_error(reference, why))?;
    let reading = CatStream {
        source: resolved.source,
        reference: reference.to_owned(),
        walker,
        ahead: FuturesOrdered::new(),
        window: budget.window(AHEAD_BYTES),
        inner: None,
        piece: Bytes::new(),
        disk,
        chunker: None,
    };
    let next = |mut reading: CatStream<S>| async move { Ok(reading.next().await?.map(|bytes| (bytes, reading))) };
    Ok(stream::try_unfold(reading, next).boxed())
}

/// Streams all of a resolved file.
pub(crate) fn stream_whole(file: ResolvedNode, budget: &ReadBudget) -> BoxStream<'static, Result<Bytes>> {
    let name = file.label.clone();
    stream(file, &name, 0, None, budget, None).unwrap_or_else(|why| stream::iter([Err(why)]).boxed())
}

impl<S: ChunkSource> CatStream<S> {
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
            tokio::select! {
                Some((_lease, bytes)) = self.ahead.next() => self.piece = bytes?,
                Some(node) = OptionFuture::from(self.inner.as_mut()) => {
                    self.inner = None;
                    let (chunk, _) = node.map_err(|why| fetch_error(&self.reference, &why))?;
                    self.walker.expand(&chunk).map_err(|why| dag_error(&self.reference, why))?;
                }
            }
        }
    }

    /// Requests the next chunks until the window is full.
    fn fill(&mut self) {
        while self.inner.is_none() && self.window.has_space() && self.ahead.len() < AHEAD_LEAVES {
            let (source, reference) = (self.source.clone(), self.reference.clone());
            match self.walker.next_step() {
                None => return,
                Some(FileStep::Inner(cid)) => {
                    self.inner = Some(async move { source.chunk(cid, 64 * 1024).await }.boxed());
                }
                Some(FileStep::Bytes { bytes, .. }) => {
                    let lease = self.window.lease(bytes.len() as u64);
                    self.ahead.push_back(std::future::ready((lease, Ok(bytes))).boxed());
                }
                Some(FileStep::Leaf { cid, offset, length, skip, take, .. }) => {
                    let lease = self.window.lease(length);
                    if self.chunker.is_none() && offset + length < self.walker.size() {
                        self.chunker = chunker_of_leaf(length);
                    }
                    let wanted = WantedLeaf { cid, offset, length, chunker: self.chunker };
                    let disk = self.disk.clone();
                    let leaf = async move {
                        // Both bounds lie within the leaf, whose length is checked.
                        let range = skip as usize..(skip + take) as usize;
                        if let Some((sources, pool)) = disk
                            && let Some(bytes) = sources.find(&source, wanted, &pool).await
                        {
                            return Ok(bytes.slice(range));
                        }
                        if take <= length / PARTIAL_READ_DIVISOR
                            && let Some(bytes) = source.read_range(cid, length, range.clone()).await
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
