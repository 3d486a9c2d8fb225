//! Decides from a folder's [record](crate::record) which files to read, and records what the walk finds.
//!
//! A chunk that the record already has for the same path stays *unsent*: it is listed, but its bytes go nowhere. The
//! add [confirms](super::unsent) afterwards that such chunks are still stored.

use std::{
    collections::HashSet,
    path::{Path, PathBuf},
    time::{Duration, Instant, UNIX_EPOCH},
};

use p2p_node_platform::{FileKind, FileStatus};
use p2p_protocol::{
    ChunkRef, Cid, Codec,
    chunker::{ChunkerKind, STANDARD_CHUNK_BYTES},
    dag::DagLink,
};

use super::{IngestBatch, ReadOptions, batch::BatchPosition, chunk_set::IngestMarker, standard_root::has_small_cuts};
use crate::record::{
    FileStamp, FolderRecord, PathId, RecordUse, RecordedBlock, RecordedDirectory, RecordedEntry, RecordedPiece,
};

/// Inodes are ignored once this many files in a row had a new inode, but their old attributes and content.
const RENUMBERED_FILES: u32 = 16;

/// Where folder records are kept, and how long they are trusted.
#[derive(Clone, Debug)]
pub struct ScanOptions {
    /// The directory of the records.
    pub directory: PathBuf,
    /// Every file is read once in this period, because some changes leave its attributes alone. Zero means never.
    pub reread_period: Duration,
}

/// One walk's use of a folder's record. Dropping it leaves the record as it was.
#[derive(Debug)]
pub struct TreeScan {
    record: FolderRecord,
    reread: bool,
    chunker: ChunkerKind,
    pub(super) reread_period: Duration,
    /// When the walk began, also as Unix time.
    began: (Instant, Duration),
    /// The open directories. The first stands for the parent of the tree.
    directories: Vec<ScannedDirectory>,
    reading: Option<ScanReading>,
    /// Files counted towards [`RENUMBERED_FILES`], or `None` once only an inode has revealed a change.
    renumbered: Option<u32>,
    /// Whether the walk leaves directories out. The turns to read files again then wait for a whole walk.
    pub(super) is_partial: bool,
    /// Whether the chunks of directories are submitted even if they are recorded.
    pub(super) resends_directories: bool,
}

#[derive(Debug)]
struct ScannedDirectory {
    id: PathId,
    old: RecordedDirectory,
    new: RecordedBlock,
}

impl ScannedDirectory {
    fn load(record: &FolderRecord, id: PathId) -> Self {
        Self { id, old: record.load(id).unwrap_or_default(), new: RecordedBlock::default() }
    }
}

/// An entry whose chunks are being made.
#[derive(Debug)]
struct ScanReading {
    id: PathId,
    stamp: Option<FileStamp>,
    kind: FileKind,
    has_extended: Option<bool>,
    pieces: Vec<RecordedPiece>,
    recorded: HashSet<Cid>,
    /// The recorded link, if the stamps differ in the inode alone.
    renumbered: Option<DagLink>,
}

fn is_cut_small(file: &RecordedEntry) -> bool {
    file.pieces.first().is_some_and(|first| has_small_cuts(file.link.size, first.length.into()))
}

impl TreeScan {
    /// Opens the record of the canonical `path`, for the options that determine its chunks. Blocks.
    pub(super) fn open(scan: &ScanOptions, path: &Path, options: &ReadOptions) -> Option<Self> {
        let chunker = match options.chunker {
            ChunkerKind::Fixed { bytes } => bytes,
            ChunkerKind::FastCdc => 0,
            // A synced folder goes on from the record of an add or of an earlier release.
            ChunkerKind::Adaptive => STANDARD_CHUNK_BYTES,
        };
        let flags = [options.preserve, options.key.is_some()].map(u8::from);
        let identity = [b"add", &flags[..], &chunker.to_be_bytes(), path.as_os_str().as_encoded_bytes()].concat();
        let secret = options.key.as_ref().map_or(&[][..], |key| key.bytes());
        let record = FolderRecord::open(&scan.directory, RecordUse::Read, &identity, secret).ok()?;
        Some(Self {
            directories: vec![ScannedDirectory::load(&record, record.root())],
            record,
            reread: options.reread,
            chunker: options.chunker,
            reread_period: scan.reread_period,
            began: (Instant::now(), UNIX_EPOCH.elapsed().unwrap_or_default()),
            reading: None,
            renumbered: Some(0),
            is_partial: false,
            resends_directories: false,
        })
    }

    /// Enters a directory. The tree's own name is empty.
    pub(super) fn enter(&mut self, name: &str) {
        self.directories.push(ScannedDirectory::load(&self.record, self.id_of(name)));
    }

    pub(super) fn leave(&mut self) {
        if let Some(ScannedDirectory { id, old, new }) = self.directories.pop() {
            self.record.save(id, new, Some(&old));
        }
    }

    /// Returns the entry of a file that need not be read. `status` is called only if there is an entry.
    pub(super) fn unchanged(
        &self,
        name: &str,
        status: impl FnOnce() -> Option<FileStatus>,
    ) -> Option<(PathId, RecordedEntry, FileStatus)> {
        let id = self.id_of(name);
        let entry = self.recorded(id).filter(|_| !self.is_due(id))?;
        // The CID of an add does not depend on whether the folder is synced too.
        if self.chunker == ChunkerKind::default() && is_cut_small(&entry) {
            return None;
        }
        let (before, status) = (entry.stamp?, status()?);
        let stamp = FileStamp::of(&status);
        let is_renumbered = before.attributes == stamp.attributes && self.renumbered >= Some(RENUMBERED_FILES);
        (status.kind == FileKind::File && (before == stamp || is_renumbered)).then_some((id, entry, status))
    }

    /// Returns the size that a file was last read with, and whether its stamp is still that of then.
    pub(super) fn last_reading(&self, name: &str, status: &FileStatus) -> Option<(u64, bool)> {
        let entry = self.recorded(self.id_of(name))?;
        Some((entry.link.size, entry.stamp == Some(FileStamp::of(status))))
    }

    /// Returns the standard leaves of a file that had this `size`, if adaptive cuts would store it again.
    pub(super) fn standard_leaves(&self, name: &str, size: u64) -> Option<Vec<Cid>> {
        let directory = self.directories.last().filter(|_| self.chunker == ChunkerKind::Adaptive)?;
        let entry =
            directory.old.get(self.id_of(name)).filter(|entry| entry.link.size == size && !is_cut_small(entry))?;
        Some(entry.pieces.iter().map(|piece| piece.cid).filter(|cid| cid.codec == Codec::Raw).collect())
    }

    /// Returns the entry of a file that was found [unchanged](Self::unchanged) before.
    pub(super) fn recorded_file(&self, name: &str) -> Option<(PathId, RecordedEntry)> {
        let id = self.id_of(name);
        Some((id, self.recorded(id)?))
    }

    /// Lists the chunks of an [unchanged](Self::unchanged) file in `batch`, and records it again.
    pub(super) fn reuse(&mut self, id: PathId, mut entry: RecordedEntry, status: &FileStatus, batch: &mut IngestBatch) {
        let stamp = Some(FileStamp::of(status));
        if std::mem::replace(&mut entry.stamp, stamp) == stamp {
            self.renumbered = self.renumbered.and(Some(0));
        }
        batch.bytes += entry.link.size;
        batch.seen.extend(entry.pieces.iter().map(|piece| ChunkRef { cid: piece.cid, length: piece.length }));
        self.put(id, &entry);
    }

    /// Keeps what is recorded of an entry that the walk leaves out.
    pub(super) fn keep(&mut self, name: &str) {
        let id = self.id_of(name);
        if let Some(entry) = self.recorded(id) {
            self.put(id, &entry);
        }
    }

    /// Begins an entry whose content has no stamp.
    pub(super) fn begin(&mut self, name: &str, kind: FileKind) {
        let id = self.id_of(name);
        self.begin_reading(id, kind, self.recorded(id).filter(|_| !self.resends_directories));
    }

    /// Begins a file. Its `status` is from before it is read, and `has_extended` says whether it has extended
    /// attributes, if that is known.
    pub(super) fn begin_file(&mut self, name: &str, status: &FileStatus, has_extended: Option<bool>) {
        let id = self.id_of(name);
        let (entry, stamp) = (self.recorded(id), FileStamp::settled(status, self.began.1 + self.began.0.elapsed()));
        let renumbered = entry.as_ref().and_then(|entry| {
            let (before, stamp) = entry.stamp.zip(stamp)?;
            (before.attributes == stamp.attributes && before.inode != stamp.inode).then_some(entry.link)
        });
        let reading = self.begin_reading(id, FileKind::File, entry);
        (reading.stamp, reading.renumbered, reading.has_extended) = (stamp, renumbered, has_extended);
    }

    fn begin_reading(&mut self, id: PathId, kind: FileKind, entry: Option<RecordedEntry>) -> &mut ScanReading {
        let recorded = entry.into_iter().flat_map(|entry| entry.pieces).map(|piece| piece.cid).collect();
        let (stamp, has_extended, renumbered) = (None, None, None);
        self.reading.insert(ScanReading { id, stamp, kind, has_extended, pieces: Vec::new(), recorded, renumbered })
    }

    /// Notes the chunks that the current entry added to `batch` after `from`, and drops the bytes of recorded ones.
    pub(super) fn collect(&mut self, batch: &mut IngestBatch, from: BatchPosition) {
        let Some(reading) = &mut self.reading else { return };
        if batch.marks[from.marks..].iter().any(|(_, mark)| *mark == IngestMarker::Drop) {
            reading.pieces.clear();
        }
        reading.pieces.extend(batch.chunks[from.chunks..].iter().map(|chunk| RecordedPiece::stored(chunk.to_ref())));
        batch.chunks.extract_if(from.chunks.., |chunk| reading.recorded.contains(chunk.cid())).for_each(drop);
        if reading.pieces.len() > RecordedPiece::MAX_PER_ENTRY {
            self.reading = None;
        }
    }

    /// Records the current entry, all of whose chunks were collected.
    pub(super) fn finish(&mut self, link: DagLink) {
        let Some(ScanReading { id, stamp, kind, has_extended, pieces, renumbered, .. }) = self.reading.take() else {
            return;
        };
        if let Some(before) = renumbered {
            self.renumbered = self.renumbered.filter(|_| before == link).map(|count| count.saturating_add(1));
        }
        let attributes = has_extended.map(u64::from);
        self.put(id, &RecordedEntry { stamp, attributes, ..RecordedEntry::new(kind, link, pieces) });
    }

    fn put(&mut self, id: PathId, entry: &RecordedEntry) {
        if let Some(directory) = self.directories.last_mut() {
            directory.new.put(id, entry);
        }
    }

    /// Saves the record of a finished walk. Call it once the chunks are stored: the next add reads everything if a
    /// recorded chunk is nowhere. Blocks.
    pub fn commit(mut self) {
        self.leave();
        let mut scanned_at = self.began.1.as_secs();
        if self.is_partial {
            self.record.keep_all();
            scanned_at = self.record.scanned_at();
        }
        self.record.commit(scanned_at);
    }

    fn id_of(&self, name: &str) -> PathId {
        self.directories.last().map_or(self.record.root(), |directory| directory.id).child(name.as_bytes())
    }

    fn recorded(&self, id: PathId) -> Option<RecordedEntry> {
        self.directories.last().filter(|_| !self.reread)?.old.get(id)
    }

    /// Returns whether a file's turn has come since the last scan. The turns are spread evenly over the period.
    fn is_due(&self, id: PathId) -> bool {
        let period = self.reread_period.as_secs().max(1);
        let round = |time: u64| time.saturating_add(id.number() % period) / period;
        !self.is_partial
            && !self.reread_period.is_zero()
            && round(self.record.scanned_at()) != round(self.began.1.as_secs())
    }
}

#[cfg(test)]
mod tests;
