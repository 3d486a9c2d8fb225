//! Reuses data that is already in the destination of a `get`: whole entries, or the chunks of a file that is being
//! replaced.
//!
//! A file that was written within 2 s of the end of the previous `get` is read again, because its times are too recent
//! to prove that it is unchanged.

use std::{
    collections::HashMap,
    fs::File,
    sync::{Arc, Mutex, OnceLock},
};

use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_platform::{Dir, FileHandle as _, FileKind, FileStatus, PositionedIo as _};
use p2p_node_util::lock;
use p2p_protocol::{
    Chunk, Cid, MAX_CHUNK_BYTES,
    chunker::{Chunker, ChunkerKind, CutStyle},
    dag::{FileMetadata, FileStep, FileWalker, decode},
};

use super::{ExportJob, Result, file::fetch_node, wanted::WantedState};
use crate::scan_cache::{PathId, RecordedEntry, RecordedPiece};

/// Maximum number of chunks recorded per file, at 64 bytes each. This covers 256 GiB in chunks of 1 MiB. A file with
/// more chunks is recognised by its `FileStamp` alone.
const MAX_PIECES: usize = 1 << 18;

/// Maximum number of same-length chunks of the existing file that are hashed in search of a leaf. More chunks than this
/// share a length only where the chunker finds no boundary in the content.
const MAX_EQUAL_LENGTHS: usize = 8;

/// Collects the pieces of a file, in any order.
#[derive(Default, Debug)]
pub(super) struct FilePieces(Mutex<Vec<(u64, RecordedPiece)>>);

impl FilePieces {
    pub(super) fn push(&self, offset: u64, piece: RecordedPiece) {
        let mut pieces = lock(&self.0);
        if pieces.len() <= MAX_PIECES {
            pieces.push((offset, piece));
        }
    }

    /// Returns the pieces in file order, or an empty list if there were more than `MAX_PIECES`.
    pub(super) fn take(&self) -> Vec<RecordedPiece> {
        let mut pieces = std::mem::take(&mut *lock(&self.0));
        pieces.sort_by_key(|(offset, _)| *offset);
        if pieces.len() > MAX_PIECES { Vec::new() } else { pieces.into_iter().map(|(_, piece)| piece).collect() }
    }
}

/// The file that is in the destination now. All bytes taken from it are hashed, because it can change at any time.
#[derive(Debug)]
pub(super) struct ExistingFile {
    file: File,
    /// The file's status, taken before it was first read.
    status: FileStatus,
    /// The recorded pieces, with their offsets.
    recorded: HashMap<Cid, (u64, RecordedPiece)>,
    /// The offsets of the file's content-defined chunks, keyed by chunk length. Computed only if the file has no
    /// recorded pieces.
    cuts: OnceLock<HashMap<u64, Vec<u64>>>,
}

/// The result of comparing a file in the destination with its new version.
pub(super) enum FileComparison {
    Same(RecordedEntry),
    /// The file must be written. Holds the existing file, if any, from which chunks can be reused.
    Different(Option<Arc<ExistingFile>>),
}

impl ExistingFile {
    /// Opens `name` if it is a regular file. Blocks.
    pub(super) fn open(directory: &Dir, name: &str, recorded: Option<RecordedEntry>) -> Option<Self> {
        let is_file = |status: &FileStatus| status.kind == FileKind::File;
        // Check the type first, because opening a device or a pipe can have side effects.
        directory.status_of(name).ok().filter(is_file)?;
        let file = directory.open_file(name).ok()?;
        let status = file.status().ok().filter(is_file)?;
        let (mut existing, mut offset) = (Self { file, status, recorded: HashMap::new(), cuts: OnceLock::new() }, 0);
        for piece in recorded.into_iter().flat_map(|entry| entry.pieces) {
            existing.recorded.insert(piece.cid, (offset, piece));
            offset += u64::from(piece.length);
        }
        Some(existing)
    }

    /// Returns the file's entry if its whole content is the raw leaf `cid`. Blocks.
    pub(super) fn as_leaf(&self, source: &impl ChunkSource, cid: Cid) -> Option<RecordedEntry> {
        let piece = find_piece(source, &self.file, cid, 0, self.status.size)?;
        Some(RecordedEntry::file(cid, &self.status, FileMetadata::default(), vec![piece]))
    }

    /// Returns the content of a leaf that belongs at `offset`, if this file has it there or elsewhere. Blocks.
    pub(super) fn find(&self, source: &impl ChunkSource, cid: Cid, offset: u64, length: u64) -> Option<Vec<u8>> {
        if let Some((offset, piece)) = self.recorded.get(&cid) {
            return read(&self.file, *offset, length).filter(|bytes| piece.matches(bytes));
        }
        let cuts = self.cuts.get().and_then(|cuts| cuts.get(&length));
        let offsets = cuts.into_iter().flatten().copied().take(MAX_EQUAL_LENGTHS).chain([offset]);
        offsets.filter_map(|offset| read(&self.file, offset, length)).find(|bytes| source.matches(cid, bytes.clone()))
    }

    /// Splits the file with the chunker `kind` and stores the chunk offsets in `cuts`. Blocks.
    pub(super) fn cut(&self, kind: ChunkerKind) {
        let Ok(mut chunker) = Chunker::new(kind) else { return };
        let mut lengths = Vec::new();
        let mut position = 0;
        while lengths.len() < MAX_PIECES && position < self.status.size {
            let spare = chunker.spare();
            let count = spare.len().min(usize::try_from(self.status.size - position).unwrap_or(usize::MAX));
            if self.file.read_exact_at(&mut spare[..count], position).is_err() {
                break;
            }
            position += count as u64;
            chunker.advance(count);
            lengths.extend(std::iter::from_fn(|| chunker.next_chunk()).map(|leaf| leaf.len() as u64));
        }
        let mut cuts = HashMap::<_, Vec<_>>::new();
        let mut offset = 0;
        for length in lengths.into_iter().chain(chunker.finish().iter().map(|leaf| leaf.len() as u64)) {
            cuts.entry(length).or_default().push(offset);
            offset += length;
        }
        self.cuts.get_or_init(|| cuts);
    }
}

fn read(file: &File, offset: u64, length: u64) -> Option<Vec<u8>> {
    // A parent can claim any length, but no leaf exceeds the maximum chunk size.
    let mut bytes = (length <= MAX_CHUNK_BYTES as u64).then(|| vec![0; length as usize])?;
    file.read_exact_at(&mut bytes, offset).ok().map(|()| bytes)
}

/// Returns the piece for the raw leaf `cid` if the file has it at `offset`. Blocks.
pub(super) fn find_piece(
    source: &impl ChunkSource,
    file: &File,
    cid: Cid,
    offset: u64,
    length: u64,
) -> Option<RecordedPiece> {
    let bytes = read(file, offset, length)?;
    let piece = RecordedPiece::new(cid, &bytes, source.decrypts());
    source.matches(cid, bytes).then_some(piece)
}

/// Compares `existing` with the content of the file at `root` and with its `wanted` state. `wanted` is first updated
/// with the properties of the existing file that must be preserved. Does not fetch raw leaves.
pub(super) async fn compare<S: ChunkSource>(
    job: &ExportJob<S>,
    root: &Chunk,
    wanted: &mut WantedState,
    existing: Option<ExistingFile>,
) -> Result<FileComparison> {
    let Some(existing) = existing else { return Ok(FileComparison::Different(None)) };
    let node = decode(root).map_err(|why| job.dag_error(why))?;
    let state = wanted.clone();
    let unrestored = job.keeps_private().then(|| job.unrestored.clone());
    let examine = move || {
        let state = state.over(&existing.file, unrestored.as_deref());
        (state.is_met(&existing.file, &existing.status), state, Arc::new(existing))
    };
    let (is_met, state, existing) = job.run(examine).await?;
    *wanted = state;
    if is_met
        && node.file_size() == Some(existing.status.size)
        && let Some(pieces) = same_pieces(job, root, &existing).await?
    {
        return Ok(FileComparison::Same(RecordedEntry::file(*root.cid(), &existing.status, wanted.metadata, pieces)));
    }
    if existing.recorded.is_empty()
        && let Some(kind) = content_chunker(job, root).await?
    {
        let existing = existing.clone();
        job.run(move || existing.cut(kind)).await?;
    }
    Ok(FileComparison::Different(Some(existing)))
}

/// Infers from the `length` of a leaf which content-defined chunker produced it. The leaf must not be the last of its
/// file. Returns `None` for multiples of 1 KiB, because only content-defined chunking produces other sizes.
pub(super) fn chunker_of_leaf(length: u64) -> Option<ChunkerKind> {
    match CutStyle::of_first_leaf(length) {
        _ if length.is_multiple_of(1024) => None,
        CutStyle::Content => Some(ChunkerKind::Adaptive),
        CutStyle::Standard | CutStyle::Database => Some(ChunkerKind::FastCdc),
    }
}

/// Returns the content-defined chunker that split the file at `root`, if any. Running it on another version of the file
/// finds the same leaves even after an insertion.
async fn content_chunker<S: ChunkSource>(job: &ExportJob<S>, root: &Chunk) -> Result<Option<ChunkerKind>> {
    const EXAMINED_BYTES: u64 = 64 << 20;
    let mut walker = FileWalker::new(root, 0..EXAMINED_BYTES).map_err(|why| job.dag_error(why))?;
    while let Some(step) = walker.next_step() {
        match step {
            FileStep::Inner(cid) => walker.expand(&fetch_node(job, cid).await?).map_err(|why| job.dag_error(why))?,
            FileStep::Leaf { offset, length, .. } => {
                if let Some(kind) = chunker_of_leaf(length).filter(|_| offset + length < walker.size()) {
                    return Ok(Some(kind));
                }
            }
            FileStep::Bytes { .. } => break,
        }
    }
    Ok(None)
}

/// Returns the pieces of the file at `root` if `existing` contains every piece at the right offset.
async fn same_pieces<S: ChunkSource>(
    job: &ExportJob<S>,
    root: &Chunk,
    existing: &Arc<ExistingFile>,
) -> Result<Option<Vec<RecordedPiece>>> {
    let mut walker = FileWalker::new(root, 0..u64::MAX).map_err(|why| job.dag_error(why))?;
    let (pieces, root) = (FilePieces::default(), *root.cid());
    while let Some(step) = walker.next_step() {
        let (source, existing) = (job.source.clone(), existing.clone());
        let (offset, piece) = match step {
            FileStep::Inner(cid) => {
                walker.expand(&fetch_node(job, cid).await?).map_err(|why| job.dag_error(why))?;
                (0, Some(RecordedPiece::node(cid)))
            }
            FileStep::Leaf { cid, offset, length, .. } => {
                (offset, job.run(move || find_piece(&source, &existing.file, cid, offset, length)).await?)
            }
            FileStep::Bytes { offset, bytes } => {
                let find = move || {
                    let same = read(&existing.file, offset, bytes.len() as u64)? == bytes;
                    same.then(|| RecordedPiece::new(root, &bytes, source.decrypts()))
                };
                (offset, job.run(find).await?)
            }
        };
        let Some(piece) = piece else { return Ok(None) };
        pieces.push(offset, piece);
    }
    Ok(Some(pieces.take()))
}

/// Adds an unchanged entry, and everything below it, to the job's progress and statistics.
pub(super) async fn count_kept<S: ChunkSource>(job: &ExportJob<S>, id: PathId, entry: &RecordedEntry) -> Result<()> {
    let count = |id: PathId, entry: &RecordedEntry| -> Result<Option<PathId>> {
        let others = entry.pieces.iter().map(|piece| &piece.cid).filter(|cid| **cid != entry.link.cid);
        others.chain([&entry.link.cid]).try_for_each(|cid| job.count_reused(cid, 0))?;
        Ok(entry.is_directory().then_some(id))
    };
    let mut directories = Vec::from_iter(count(id, entry)?);
    while let Some(id) = directories.pop() {
        let footprint = job.footprint.clone();
        let directory = job.run(move || footprint.found(id).unwrap_or_default()).await?;
        for (id, entry) in directory.ids().filter_map(|id| Some((id, directory.get(id)?))) {
            directories.extend(count(id, &entry)?);
        }
    }
    job.record_written(entry.link.size);
    Ok(())
}
