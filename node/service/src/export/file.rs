//! Writes one file. Leaves are written out of order at their offsets; leaves already in the partial are reused.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    sync::{Arc, Mutex, PoisonError},
};

use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, OptionFuture},
    stream::FuturesUnordered,
};
use p2p_protocol::{
    Chunk, Cid, Codec, PeerId,
    dag::{DagError, FileStep, FileWalker, check_leaf},
};

use super::{ChunkPermit, ExportJob, Result, WINDOW_CHUNKS, durable::sync_file, sparse};
use crate::{
    blocking::BlockingError,
    fetch::{ChunkSource, FetchError, MaybeSealedChunk},
};

/// Ready leaves are written in batches of about this size, because handing a small leaf to a thread costs more than
/// writing it.
const BATCH_BYTES: u64 = 64 * 1024;
/// Bytes written between background syncs, which keep the final sync short.
const SYNC_EVERY_BYTES: u64 = 64 << 20;

/// Writes the file at `root` into `file`, which may hold an earlier attempt. Returns the content size.
pub(super) async fn write<S: ChunkSource>(job: &ExportJob<S>, root: &Chunk, file: Arc<File>) -> Result<u64> {
    let mut walker = FileWalker::new(root, 0..u64::MAX).map_err(|why| job.dag_error(why))?;
    let size = walker.size();
    let existing_len = file.metadata().map_err(|why| job.io_error("the partial download", &why))?.len();
    let write_lock = Arc::<Mutex<()>>::default();
    let (mut fetching, mut writing) = (FuturesUnordered::new(), FuturesUnordered::new());
    let mut inner: Option<BoxFuture<'_, Result<Chunk>>> = None;
    let mut syncing: Option<BoxFuture<'_, Result<io::Result<()>, BlockingError>>> = None;
    let mut unsynced = 0;
    loop {
        while inner.is_none() && fetching.len() + writing.len() < WINDOW_CHUNKS {
            match walker.next_step() {
                None => break,
                Some(FileStep::Inner(cid)) => inner = Some(fetch_node(job, cid).boxed()),
                Some(FileStep::Bytes { offset, bytes }) => {
                    let file = file.clone();
                    writing.push(
                        async move {
                            let length = bytes.len() as u64;
                            write_at(job, (file, existing_len), bytes, offset).await?;
                            Ok(length)
                        }
                        .boxed(),
                    );
                }
                Some(FileStep::Leaf { cid, offset, length, .. }) => {
                    fetching.push(fetch_leaf(job, file.clone(), cid, offset, length, existing_len));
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
                    writing.push(write_leaves(job, (file.clone(), existing_len), write_lock.clone(), leaves).boxed());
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
    if existing_len != size {
        job.run(move || file.set_len(size)).await?.map_err(|why| job.io_error("the partial download", &why))?;
    }
    Ok(size)
}

async fn fetch_node<S: ChunkSource>(job: &ExportJob<S>, cid: Cid) -> Result<Chunk> {
    let bytes = 64 * 1024;
    let _permit = job.permit(bytes).await?;
    job.chunk(cid, bytes).await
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

/// Fetches a leaf. Returns `None` if the file already contains it.
pub(super) async fn fetch_leaf<'a, S: ChunkSource>(
    job: &'a ExportJob<S>,
    file: Arc<File>,
    cid: Cid,
    offset: u64,
    length: u64,
    existing_len: u64,
) -> Result<Option<PendingLeaf<'a>>> {
    let permit = job.permit(length).await?;
    // A parent can claim any length, but no raw leaf exceeds the maximum chunk size.
    let fits = length <= p2p_protocol::MAX_CHUNK_BYTES as u64;
    if fits && cid.codec == Codec::Raw && offset < existing_len && offset + length <= existing_len {
        let source = job.source.clone();
        let kept = job.run(move || contains_chunk(&source, &file, cid, offset, length as usize)).await?;
        if kept {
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

/// Writes a batch of leaves under `write_lock`. Returns their content bytes.
async fn write_leaves<S: ChunkSource>(
    job: &ExportJob<S>,
    (file, existing_len): (Arc<File>, u64),
    write_lock: Arc<Mutex<()>>,
    leaves: Vec<PendingLeaf<'_>>,
) -> Result<u64> {
    let split =
        |PendingLeaf { cid, sealed, from, offset, length, permit }| ((sealed, offset, length), (cid, from, permit));
    let (leaves, origins): (Vec<_>, Vec<_>) = leaves.into_iter().map(split).unzip();
    // Decrypting, checking and writing share one blocking job.
    let written =
        job.run(move || write_batch(leaves, (&file, existing_len), &write_lock)).await?.map_err(|why| match why {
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

/// Decrypts and writes `(leaf, offset, length)` items into a file that had `existing_len` bytes. Returns the chunk
/// length and content length of each. Blocks.
fn write_batch(
    leaves: Vec<(MaybeSealedChunk, u64, u64)>,
    (file, existing_len): (&File, u64),
    write_lock: &Mutex<()>,
) -> Result<Vec<(usize, u64)>, LeafWriteError> {
    let (mut lengths, mut pieces) = (Vec::with_capacity(leaves.len()), Vec::with_capacity(leaves.len()));
    for (sealed, offset, length) in leaves {
        let chunk = sealed.open().map_err(LeafWriteError::Decrypt)?;
        pieces.push((offset, check_leaf(&chunk, length).map_err(LeafWriteError::InvalidLeaf)?));
        lengths.push((chunk.len(), length));
    }
    pieces.sort_by_key(|(offset, _)| *offset);
    // The kernel serialises writes to a file and makes the other writers spin. The mutex lets them sleep.
    let _guard = write_lock.lock().unwrap_or_else(PoisonError::into_inner);
    // Adjacent leaves are joined into one write, because copying a small leaf is cheaper than writing it.
    for run in pieces.chunk_by(|(offset, bytes), (next, _)| offset + bytes.len() as u64 == *next) {
        let written = match run {
            [(offset, bytes)] => sparse::write(file, bytes, *offset, existing_len),
            _ => {
                let joined = run.iter().map(|(_, bytes)| &bytes[..]).collect::<Vec<_>>().concat();
                sparse::write(file, &joined, run[0].0, existing_len)
            }
        };
        written.map_err(LeafWriteError::Io)?;
    }
    Ok(lengths)
}

/// Returns whether the file already contains the chunk `cid` at `offset`. Blocks.
pub(super) fn contains_chunk(source: &impl ChunkSource, file: &File, cid: Cid, offset: u64, length: usize) -> bool {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset).is_ok() && source.matches(cid, bytes)
}

async fn write_at<S: ChunkSource>(
    job: &ExportJob<S>,
    (file, existing_len): (Arc<File>, u64),
    bytes: bytes::Bytes,
    offset: u64,
) -> Result<()> {
    let length = bytes.len() as u64;
    let written = job.run(move || sparse::write(&file, &bytes, offset, existing_len)).await?;
    written.map_err(|why| job.io_error(&job.partial.display().to_string(), &why))?;
    job.record_written(length);
    Ok(())
}
