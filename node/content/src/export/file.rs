//! Writes one file of a `get`. Leaves are written out of order at their offsets. Leaves already present in the partial
//! download or in the file being replaced are reused.

use std::{fs::File, io, sync::Arc};

use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, OptionFuture},
    stream::FuturesUnordered,
};
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchError, MaybeSealedChunk};
use p2p_node_platform::sync_file;
use p2p_node_util::blocking::BlockingError;
use p2p_protocol::{
    Chunk, Cid, PeerId,
    dag::{DagError, FileStep, FileWalker, check_leaf},
};

use super::{
    ChunkPermit, ContentWriter, ExportJob, Result, WINDOW_CHUNKS,
    reuse::{ExistingFile, FilePieces, find_piece},
    tree::NODE_BYTES,
};
use crate::scan_cache::RecordedPiece;

/// Ready leaves are written in batches of about this size, because handing a small leaf to a thread costs more than
/// writing it.
const BATCH_BYTES: u64 = 64 * 1024;
/// Bytes written between background syncs, which keep the final sync short.
const SYNC_EVERY_BYTES: u64 = 64 << 20;

/// A file in the partial that is being written.
#[derive(Debug)]
pub(super) struct OutputFile {
    writer: ContentWriter,
    /// The file that this one will replace.
    replaced: Option<Arc<ExistingFile>>,
    pieces: FilePieces,
}

impl OutputFile {
    pub(super) fn new(file: Arc<File>, replaced: Option<Arc<ExistingFile>>) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self { writer: ContentWriter::resume(file)?, replaced, pieces: FilePieces::default() }))
    }

    /// Reuses a leaf that this file already contains, or copies it from the file being replaced. Returns whether the
    /// leaf is now at `offset`. Blocks.
    fn reuse(&self, source: &impl ChunkSource, cid: Cid, offset: u64, length: u64) -> io::Result<bool> {
        if offset + length <= self.writer.existing_len
            && let Some(piece) = find_piece(source, self.writer.file(), cid, offset, length)
        {
            self.pieces.push(offset, piece);
            return Ok(true);
        }
        let found = self.replaced.as_ref().and_then(|replaced| replaced.find(source, cid, offset, length));
        found.map_or(Ok(false), |bytes| self.write(cid, &bytes, offset, source.decrypts()).map(|()| true))
    }

    /// Writes content of the chunk `cid`. Blocks.
    fn write(&self, cid: Cid, bytes: &[u8], offset: u64, decrypted: bool) -> io::Result<()> {
        self.pieces.push(offset, RecordedPiece::new(cid, bytes, decrypted));
        self.writer.write_at(bytes, offset)
    }
}

/// Writes the file whose root chunk is `root` into `file`, which may hold data from an earlier attempt. Returns the
/// pieces to store in the footprint.
pub(super) async fn write<S: ChunkSource>(
    job: &ExportJob<S>,
    root: &Chunk,
    file: Arc<File>,
    replaced: Option<Arc<ExistingFile>>,
) -> Result<Vec<RecordedPiece>> {
    let mut walker = FileWalker::new(root, 0..u64::MAX).map_err(|why| job.dag_error(why))?;
    let size = walker.size();
    let output = OutputFile::new(file.clone(), replaced).map_err(|why| job.io_error("the partial download", &why))?;
    let (mut fetching, mut writing) = (FuturesUnordered::new(), FuturesUnordered::new());
    let mut inner: Option<BoxFuture<'_, Result<Chunk>>> = None;
    let mut syncing: Option<BoxFuture<'_, Result<io::Result<()>, BlockingError>>> = None;
    let mut unsynced = 0;
    loop {
        while inner.is_none() && fetching.len() + writing.len() < WINDOW_CHUNKS {
            match walker.next_step() {
                None => break,
                Some(FileStep::Inner(cid)) => {
                    output.pieces.push(0, RecordedPiece::node(cid));
                    inner = Some(fetch_node(job, cid).boxed());
                }
                Some(FileStep::Bytes { offset, bytes }) => {
                    writing.push(write_inline(job, output.clone(), *root.cid(), bytes, offset).boxed());
                }
                Some(FileStep::Leaf { cid, offset, length, .. }) => {
                    fetching.push(fetch_leaf(job, output.clone(), cid, offset, length));
                }
            }
        }
        if fetching.is_empty() && writing.is_empty() && inner.is_none() {
            break;
        }
        tokio::select! {
            Some(leaf) = fetching.next() => {
                let (mut leaves, mut bytes, mut next) = (Vec::new(), 0, Some(leaf));
                while let Some(leaf) = next {
                    if let Some(leaf) = leaf? {
                        bytes += leaf.length;
                        leaves.push(leaf);
                    }
                    next = if bytes < BATCH_BYTES { fetching.next().now_or_never().flatten() } else { None };
                }
                if !leaves.is_empty() {
                    writing.push(write_leaves(job, output.clone(), leaves).boxed());
                }
            }
            Some(written) = writing.next() => {
                let written: Result<u64> = written;
                let written = written?;
                unsynced += written;
                if unsynced >= SYNC_EVERY_BYTES && syncing.is_none() {
                    unsynced = 0;
                    let file = file.clone();
                    syncing = Some(job.run(move || sync_file(&file)).boxed());
                }
            }
            Some(chunk) = OptionFuture::from(inner.as_mut()), if inner.is_some() => {
                inner = None;
                walker.expand(&chunk?).map_err(|why| job.dag_error(why))?;
            }
            Some(synced) = OptionFuture::from(syncing.as_mut()), if syncing.is_some() => {
                syncing = None;
                synced?.map_err(|why| job.io_error("the partial download", &why))?;
            }
        }
    }
    if let Some(syncing) = syncing {
        syncing.await?.map_err(|why| job.io_error("the partial download", &why))?;
    }
    let finished = job.run(move || output.writer.finish(size).map(|_| output.pieces.take())).await?;
    finished.map_err(|why| job.io_error("the partial download", &why))
}

pub(super) async fn fetch_node<S: ChunkSource>(job: &ExportJob<S>, cid: Cid) -> Result<Chunk> {
    let _permit = job.permit(NODE_BYTES).await?;
    job.chunk(cid, NODE_BYTES).await
}

/// A fetched leaf that has not been written yet.
pub(super) struct PendingLeaf<'a> {
    cid: Cid,
    sealed: MaybeSealedChunk,
    from: PeerId,
    offset: u64,
    length: u64,
    permit: ChunkPermit<'a>,
}

/// Fetches a leaf. Returns `None` if it was reused instead.
pub(super) async fn fetch_leaf<'a, S: ChunkSource>(
    job: &'a ExportJob<S>,
    output: Arc<OutputFile>,
    cid: Cid,
    offset: u64,
    length: u64,
) -> Result<Option<PendingLeaf<'a>>> {
    let permit = job.permit(length).await?;
    if offset < output.writer.existing_len || output.replaced.is_some() {
        let source = job.source.clone();
        let reused = job.run(move || output.reuse(&source, cid, offset, length)).await?;
        if reused.map_err(|why| job.io_error(&job.partial.display().to_string(), &why))? {
            job.count_reused(&cid, length)?;
            job.record_written(length);
            return Ok(None);
        }
    }
    let (sealed, from) = job.source.sealed(cid, length).await.map_err(|why| job.fetch_error(&why))?;
    if sealed.content_bytes() > length {
        return Err(job.dag_error(DagError::Length { cid, expected: length, found: sealed.content_bytes() }));
    }
    Ok(Some(PendingLeaf { cid, sealed, from, offset, length, permit }))
}

/// Writes a batch of leaves. Returns the number of content bytes written.
async fn write_leaves<S: ChunkSource>(
    job: &ExportJob<S>,
    output: Arc<OutputFile>,
    leaves: Vec<PendingLeaf<'_>>,
) -> Result<u64> {
    let split =
        |PendingLeaf { cid, sealed, from, offset, length, permit }| ((sealed, offset, length), (cid, from, permit));
    let (leaves, origins): (Vec<_>, Vec<_>) = leaves.into_iter().map(split).unzip();
    let decrypted = job.source.decrypts();
    // Decrypting, checking and writing share one blocking job.
    let written = job.run(move || write_batch(leaves, &output, decrypted)).await?.map_err(|why| match why {
        LeafWriteError::Decrypt(why) => job.fetch_error(&why),
        LeafWriteError::InvalidLeaf(why) => job.dag_error(why),
        LeafWriteError::Io(why) => job.io_error(&job.partial.display().to_string(), &why),
    })?;
    let mut bytes = 0;
    // Each leaf holds its window permit until here.
    for ((chunk_bytes, length), (cid, from, _permit)) in written.into_iter().zip(origins) {
        job.count(&cid, chunk_bytes, from)?;
        job.record_written(length);
        bytes += length;
    }
    Ok(bytes)
}

enum LeafWriteError {
    Decrypt(FetchError),
    InvalidLeaf(DagError),
    Io(io::Error),
}

/// Decrypts and writes `(leaf, offset, length)` items. Returns the chunk length and content length of each. Blocks.
fn write_batch(
    leaves: Vec<(MaybeSealedChunk, u64, u64)>,
    output: &OutputFile,
    decrypted: bool,
) -> Result<Vec<(usize, u64)>, LeafWriteError> {
    let (mut lengths, mut pieces) = (Vec::with_capacity(leaves.len()), Vec::with_capacity(leaves.len()));
    for (sealed, offset, length) in leaves {
        let chunk = sealed.open().map_err(LeafWriteError::Decrypt)?;
        let bytes = check_leaf(&chunk, length).map_err(LeafWriteError::InvalidLeaf)?;
        output.pieces.push(offset, RecordedPiece::new(*chunk.cid(), &bytes, decrypted));
        pieces.push((offset, bytes));
        lengths.push((chunk.len(), length));
    }
    pieces.sort_by_key(|(offset, _)| *offset);
    // Adjacent leaves are joined into one write, because copying a small leaf is cheaper than writing it.
    for run in pieces.chunk_by(|(offset, bytes), (next, _)| offset + bytes.len() as u64 == *next) {
        let written = match run {
            [(offset, bytes)] => output.writer.write_at(bytes, *offset),
            _ => {
                let joined = run.iter().map(|(_, bytes)| &bytes[..]).collect::<Vec<_>>().concat();
                output.writer.write_at(&joined, run[0].0)
            }
        };
        written.map_err(LeafWriteError::Io)?;
    }
    Ok(lengths)
}

/// Writes content that is stored inline in a node of the file at `root`. Returns the number of bytes written.
async fn write_inline<S: ChunkSource>(
    job: &ExportJob<S>,
    output: Arc<OutputFile>,
    root: Cid,
    bytes: bytes::Bytes,
    offset: u64,
) -> Result<u64> {
    let (length, decrypted) = (bytes.len() as u64, job.source.decrypts());
    let written = job.run(move || output.write(root, &bytes, offset, decrypted)).await?;
    written.map_err(|why| job.io_error(&job.partial.display().to_string(), &why))?;
    job.record_written(length);
    Ok(length)
}
