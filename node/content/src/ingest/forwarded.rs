//! Adds content forwarded by another local process, which can read files that the node cannot. The sender chunks,
//! hashes and encrypts, and streams a CAR without roots whose last block, the trailer, describes the DAG.
//!
//! The node hashes each chunk again. It trusts the sender that the DAG is complete, as it trusts any publisher.

use std::path::Path;

use bytes::{BufMut as _, Bytes, BytesMut};
use p2p_node_util::{
    blocking::BlockingPool,
    io_reason::{SkippedEntry, reason},
};
use p2p_protocol::{
    Chunk, ChunkRef, Cid, Codec,
    car::{self, CarItem},
    catalogue::ContentKind,
    dag::DagLink,
};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::{
    AddError, BATCH_BYTES, BatchReader, IngestBatch, NoPreviousVersion, PreviousVersion, ReadOptions, ReaderOutcome,
    Result, ScanOptions, TreeScan,
    chunk_set::{IngestMarker, UNSENT_TAG},
    hash_only,
    tree::TreeReader,
};

/// The list of unsent chunks (those of unchanged files) is forwarded as a block once it reaches this size.
const UNSENT_BLOCK_BYTES: usize = 64 << 10;

/// Result of [`forward_path`].
#[derive(Debug, Default)]
pub struct ForwardedTree {
    /// Unreadable entries.
    pub skipped: Vec<SkippedEntry>,
    /// Messages for the user about entries that were excluded automatically.
    pub notes: Vec<String>,
    /// The exclude patterns that matched nothing.
    pub unmatched: Vec<String>,
    /// The scan to commit once the node has stored the tree.
    pub scan: Option<TreeScan>,
}

/// Reads a file or tree and streams it to `send`, stopping if that returns `false`. With `keep_going`, unreadable
/// entries are taken from `previous`. With `scan`, unchanged files are only listed. `own_data` is the node's
/// data directory. Blocks, and awaits `previous` on the current runtime.
///
/// # Errors
/// As [`IngestService::add_path`](super::IngestService::add_path), except for store errors.
pub fn forward_path(
    path: &Path,
    shown: &str,
    options: ReadOptions,
    own_data: &Path,
    scan: Option<&ScanOptions>,
    previous: &dyn PreviousVersion,
    mut send: impl FnMut(Bytes) -> bool,
) -> Result<ForwardedTree> {
    let reader = TreeReader::open(path, shown, options, Some(own_data))?.with_scan(scan);
    if send(car::header(&[]).into())
        && let Some(ReaderOutcome { link, kind, attributes, skipped, notes, unmatched, scan, .. }) =
            send_blocks(reader, Some(previous), &mut send)?
    {
        let failed = |why| AddError::Failed { shown: shown.to_owned(), why };
        let last =
            Chunk::new(Codec::Raw, encode_trailer(&link, kind, attributes)).map_err(|why| failed(why.to_string()))?;
        let _taken = send(car::block_prefix(&last).into()) && send(last.into_bytes());
        return Ok(ForwardedTree { skipped, notes, unmatched, scan });
    }
    Ok(ForwardedTree::default())
}

/// Streams a file or tree as a CAR: the root, then every block including duplicates. Otherwise as [`forward_path`].
///
/// # Errors
/// As [`forward_path`].
pub fn forward_car(path: &Path, shown: &str, options: ReadOptions, mut send: impl FnMut(Bytes) -> bool) -> Result<()> {
    // The content is read twice, because the root precedes the blocks.
    let root = hash_only(path, shown, options.clone(), None)?;
    let reader = TreeReader::open(path, shown, options, None)?;
    if send(car::header(&[root]).into()) {
        send_blocks(reader, None, &mut send)?;
    }
    Ok(())
}

/// Sends every chunk, and also the markers if `previous` is set. Returns `None` if the receiver has closed.
fn send_blocks(
    mut reader: TreeReader,
    previous: Option<&dyn PreviousVersion>,
    send: &mut impl FnMut(Bytes) -> bool,
) -> Result<Option<ReaderOutcome>> {
    let mut send_block = |chunk: &Chunk| send(car::block_prefix(chunk).into()) && send(chunk.bytes().clone());
    while !reader.done() {
        let mut batch = IngestBatch::default();
        reader.read(&mut batch);
        while let Some(path) = reader.next_unreadable() {
            let (shown, previous) = (path.join("/"), previous.unwrap_or(&NoPreviousVersion));
            let found = tokio::runtime::Handle::try_current().map_or(Ok(None), |runtime| {
                runtime.block_on(previous.entry(path)).map_err(|why| AddError::PreviousVersion { shown, why })
            });
            reader.supply(found?, &mut batch);
        }
        let blocks = if previous.is_some() { with_markers(batch) } else { batch.chunks };
        if !blocks.iter().all(&mut send_block) {
            return Ok(None);
        }
    }
    reader.outcome().map(Some)
}

/// Returns the chunks and markers of a batch in order, with its unsent chunks listed in between.
fn with_markers(batch: IngestBatch) -> Vec<Chunk> {
    let (mut chunks, mut marks) = (batch.chunks.into_iter().peekable(), batch.marks.into_iter().peekable());
    let (mut blocks, mut unsent) = (Vec::new(), Vec::new());
    for (at, listed) in batch.seen.iter().enumerate() {
        while let Some((_, mark)) = marks.next_if(|(before, _)| *before <= at) {
            blocks.extend(mark.to_block());
        }
        match chunks.next_if(|chunk| *chunk.cid() == listed.cid) {
            Some(chunk) => blocks.push(chunk),
            None => unsent.extend_from_slice(&listed.to_bytes()),
        }
        let ends_run = marks.peek().map_or(batch.seen.len(), |(before, _)| *before) == at + 1;
        if unsent.len() >= UNSENT_BLOCK_BYTES || ends_run && !unsent.is_empty() {
            let bytes = [&UNSENT_TAG[..], &std::mem::take(&mut unsent)].concat();
            blocks.push(Chunk::new(Codec::DagPb, bytes).expect("64 KiB fit in a chunk"));
        }
    }
    blocks.extend(marks.filter_map(|(_, mark)| mark.to_block()));
    blocks
}

/// Encodes the trailer: `[kind u8][content bytes u64 LE][chunk bytes u64 LE][root]`, followed by the root of the
/// attribute tree if there is one.
fn encode_trailer(link: &DagLink, kind: ContentKind, attributes: Option<Cid>) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(kind.code());
    out.put_u64_le(link.size);
    out.put_u64_le(link.tsize);
    out.extend_from_slice(&link.cid.to_bytes());
    out.extend(attributes.iter().flat_map(Cid::to_bytes));
    out.freeze()
}

fn decode_trailer(bytes: &[u8]) -> Option<ReaderOutcome> {
    let (kind, rest) = bytes.split_first()?;
    let (size, rest) = rest.split_first_chunk()?;
    let (tsize, rest) = rest.split_first_chunk()?;
    let (cid, attributes) = rest.split_at_checked(p2p_protocol::cid::CID_BYTES)?;
    let attributes = if attributes.is_empty() { None } else { Some(Cid::from_bytes(attributes).ok()?) };
    let (size, tsize) = (u64::from_le_bytes(*size), u64::from_le_bytes(*tsize));
    let link = DagLink { cid: Cid::from_bytes(cid).ok()?, size, tsize };
    Some(ReaderOutcome { attributes, ..ReaderOutcome::complete(link, ContentKind::from_code(*kind)?) })
}

/// Receives the stream that `forward_path` produces.
pub(super) struct ForwardedReader {
    content: Box<dyn AsyncRead + Send + Unpin>,
    shown: String,
    reader: car::CarReader,
    /// The latest block, held back because it may be the trailer.
    last: Option<Chunk>,
    ended: bool,
}

impl ForwardedReader {
    pub(super) fn new(content: Box<dyn AsyncRead + Send + Unpin>, shown: &str) -> Self {
        Self { content, shown: shown.to_owned(), reader: car::CarReader::default(), last: None, ended: false }
    }

    fn failed(&self, why: impl ToString) -> AddError {
        AddError::Failed { shown: self.shown.clone(), why: why.to_string() }
    }

    fn parse(&mut self, bytes: &[u8]) -> Result<IngestBatch> {
        let mut batch = IngestBatch::default();
        self.reader.push(bytes);
        while let Some(part) = self.reader.next_item().map_err(|why| self.failed(why))? {
            let CarItem::Block(cid, bytes) = part else { continue };
            let chunk = Chunk::verify(cid, bytes).map_err(|why| self.failed(why))?;
            if let Some(unsent) = chunk.bytes().strip_prefix(&UNSENT_TAG).filter(|_| cid.codec == Codec::DagPb) {
                for entry in unsent.as_chunks().0 {
                    let entry =
                        ChunkRef::from_bytes(entry).ok_or_else(|| self.failed("the data received is invalid"))?;
                    batch.bytes += if entry.cid.codec == Codec::Raw { entry.length.into() } else { 0 };
                    batch.seen.push(entry);
                }
                continue;
            }
            let mark = IngestMarker::from_block(&chunk);
            let before = if mark.is_some() { self.last.take() } else { self.last.replace(chunk) };
            if let Some(chunk) = before {
                if chunk.cid().codec == Codec::Raw {
                    batch.bytes += chunk.len() as u64;
                }
                batch.push(chunk);
            }
            if let Some(mark) = mark {
                batch.mark(mark);
            }
        }
        Ok(batch)
    }
}

impl BatchReader for ForwardedReader {
    async fn next(mut self, blocking: BlockingPool) -> Result<(Self, IngestBatch)> {
        let mut bytes = BytesMut::with_capacity(BATCH_BYTES);
        while bytes.len() < BATCH_BYTES && !self.ended {
            let read = self.content.read_buf(&mut bytes).await.map_err(|why| self.failed(reason(&why)))?;
            self.ended = read == 0;
        }
        blocking.run(move || self.parse(&bytes).map(|batch| (self, batch))).await?
    }

    fn done(&self) -> bool {
        self.ended
    }

    fn outcome(self) -> Result<ReaderOutcome> {
        let trailer = self.last.as_ref().and_then(|last| decode_trailer(last.bytes()));
        let whole = trailer.filter(|_| self.reader.finish().is_ok());
        whole.ok_or_else(|| AddError::Failed { shown: self.shown, why: "the data received is incomplete".to_owned() })
    }
}
