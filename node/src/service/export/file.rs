//! Writing one file: its leaves out of order at their offsets, those that stand there already kept.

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
    dag::{DagError, FileWalker, Step, check_leaf},
};

use super::{Job, Permit, Result, WINDOW_CHUNKS, durable::sync_file, sparse};
use crate::service::{
    blocking::Unfinished,
    fetch::{ChunkSource, FetchError, Sealed},
};

/// Leaves that are here are written together, up to so many bytes: to hand them to a thread costs more than a small one
/// takes to write.
const TOGETHER_BYTES: u64 = 64 * 1024;
/// After so many bytes written what is dirty is sent to the disk, so that the last sync finds little left to do.
const SYNC_EVERY_BYTES: u64 = 64 << 20;

/// Writes the file whose root is `root` into `file`, which may hold an earlier attempt at it. Gives its content bytes.
pub(super) async fn write<S: ChunkSource>(job: &Job<S>, root: &Chunk, file: Arc<File>) -> Result<u64> {
    let mut walker = FileWalker::new(root, 0..u64::MAX).map_err(|why| job.refused(why))?;
    let size = walker.size();
    let present = file.metadata().map_err(|why| job.io("the partial", &why))?.len();
    let turn = Arc::<Mutex<()>>::default();
    let (mut fetching, mut writing) = (FuturesUnordered::new(), FuturesUnordered::new());
    let mut inner: Option<BoxFuture<'_, Result<Chunk>>> = None;
    let mut syncing: Option<BoxFuture<'_, Result<io::Result<()>, Unfinished>>> = None;
    let mut unsynced = 0;
    loop {
        while inner.is_none() && fetching.len() + writing.len() < WINDOW_CHUNKS {
            match walker.next_step() {
                None => break,
                Some(Step::Inner(cid)) => inner = Some(node(job, cid).boxed()),
                Some(Step::Bytes { offset, bytes }) => {
                    let file = file.clone();
                    writing.push(
                        async move {
                            let length = bytes.len() as u64;
                            write_at(job, (file, present), bytes, offset).await?;
                            Ok(length)
                        }
                        .boxed(),
                    );
                }
                Some(Step::Leaf { cid, offset, length, .. }) => {
                    fetching.push(leaf(job, file.clone(), cid, offset, length, present));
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
                    next = if bytes < TOGETHER_BYTES { fetching.next().now_or_never().flatten() } else { None };
                }
                if !leaves.is_empty() {
                    writing.push(write_leaves(job, (file.clone(), present), turn.clone(), leaves).boxed());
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
                walker.expand(&chunk?).map_err(|why| job.refused(why))?;
            }
            Some(synced) = OptionFuture::from(syncing.as_mut()), if syncing.is_some() => {
                syncing = None;
                synced?.map_err(|why| job.io("the partial", &why))?;
            }
        }
    }
    if let Some(syncing) = syncing {
        syncing.await?.map_err(|why| job.io("the partial", &why))?;
    }
    if present != size {
        job.run(move || file.set_len(size)).await?.map_err(|why| job.io("the partial", &why))?;
    }
    Ok(size)
}

async fn node<S: ChunkSource>(job: &Job<S>, cid: Cid) -> Result<Chunk> {
    let bytes = 64 * 1024;
    let _permit = job.permit(bytes).await?;
    job.chunk(cid, bytes).await
}

/// A leaf on its way into the file.
pub(super) struct Leaf<'a> {
    cid: Cid,
    sealed: Sealed,
    from: PeerId,
    offset: u64,
    length: u64,
    permit: Permit<'a>,
}

/// Gets one leaf, unless it is in its place.
pub(super) async fn leaf<'a, S: ChunkSource>(
    job: &'a Job<S>,
    file: Arc<File>,
    cid: Cid,
    offset: u64,
    length: u64,
    present: u64,
) -> Result<Option<Leaf<'a>>> {
    let permit = job.permit(length).await?;
    // A parent may claim any length; no raw leaf over the most that a chunk has is there to be found.
    let fits = length <= p2p_protocol::MAX_CHUNK_BYTES as u64;
    if fits && cid.codec == Codec::Raw && offset < present && offset + length <= present {
        let source = job.source.clone();
        let kept = job.run(move || holds(&source, &file, cid, offset, length as usize)).await?;
        if kept {
            job.count_kept(&cid, length)?;
            job.wrote(length);
            return Ok(None);
        }
    }
    let (sealed, from) = job.source.sealed(cid, length).await.map_err(|why| job.missing(&why))?;
    if sealed.content_bytes() > length {
        return Err(job.refused(DagError::Length { cid, expected: length, found: sealed.content_bytes() }));
    }
    Ok(Some(Leaf { cid, sealed, from, offset, length, permit }))
}

/// Has leaves in their places, one in its `turn`; gives the bytes that were written for them.
async fn write_leaves<S: ChunkSource>(
    job: &Job<S>,
    (file, present): (Arc<File>, u64),
    turn: Arc<Mutex<()>>,
    leaves: Vec<Leaf<'_>>,
) -> Result<u64> {
    let apart = |Leaf { cid, sealed, from, offset, length, permit }| ((sealed, offset, length), (cid, from, permit));
    let (leaves, places): (Vec<_>, Vec<_>) = leaves.into_iter().map(apart).unzip();
    // One step for all that takes a thread.
    let written = job.run(move || put(leaves, (&file, present), &turn)).await?.map_err(|why| match why {
        Unwritten::Sealed(why) => job.missing(&why),
        Unwritten::NoLeaf(why) => job.refused(why),
        Unwritten::Io(why) => job.io(&job.partial.display().to_string(), &why),
    })?;
    let mut bytes = 0;
    // Each has its place in the window until then.
    for ((chunk_bytes, length), (cid, from, _permit)) in written.into_iter().zip(places) {
        job.count(&cid, chunk_bytes, from)?;
        job.wrote(length);
        bytes += length;
    }
    Ok(bytes)
}

enum Unwritten {
    Sealed(FetchError),
    NoLeaf(DagError),
    Io(io::Error),
}

/// Writes the contents of leaves, each with its offset and its length; gives the lengths of the chunks that they were in,
/// and theirs. Of the file, `present` bytes were there before. Blocks.
fn put(
    leaves: Vec<(Sealed, u64, u64)>,
    (file, present): (&File, u64),
    turn: &Mutex<()>,
) -> Result<Vec<(usize, u64)>, Unwritten> {
    let (mut lengths, mut pieces) = (Vec::with_capacity(leaves.len()), Vec::with_capacity(leaves.len()));
    for (sealed, offset, length) in leaves {
        let chunk = sealed.open().map_err(Unwritten::Sealed)?;
        pieces.push((offset, check_leaf(&chunk, length).map_err(Unwritten::NoLeaf)?));
        lengths.push((chunk.len(), length));
    }
    pieces.sort_by_key(|(offset, _)| *offset);
    // The system lets one write to a file at a time, and has the others turn round and round until then.
    let _turn = turn.lock().unwrap_or_else(PoisonError::into_inner);
    // To write a small leaf costs more than to copy it: those that stand side by side are written as one.
    for run in pieces.chunk_by(|(offset, bytes), (next, _)| offset + bytes.len() as u64 == *next) {
        let written = match run {
            [(offset, bytes)] => sparse::write(file, bytes, *offset, present),
            _ => {
                let joined = run.iter().map(|(_, bytes)| &bytes[..]).collect::<Vec<_>>().concat();
                sparse::write(file, &joined, run[0].0, present)
            }
        };
        written.map_err(Unwritten::Io)?;
    }
    Ok(lengths)
}

/// Whether a file has these bytes already. Blocks.
pub(super) fn holds(source: &impl ChunkSource, file: &File, cid: Cid, offset: u64, length: usize) -> bool {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset).is_ok() && source.is(cid, bytes)
}

async fn write_at<S: ChunkSource>(
    job: &Job<S>,
    (file, present): (Arc<File>, u64),
    bytes: bytes::Bytes,
    offset: u64,
) -> Result<()> {
    let length = bytes.len() as u64;
    let written = job.run(move || sparse::write(&file, &bytes, offset, present)).await?;
    written.map_err(|why| job.io(&job.partial.display().to_string(), &why))?;
    job.wrote(length);
    Ok(())
}
