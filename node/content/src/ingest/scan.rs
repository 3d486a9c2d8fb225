//! Uses a folder's [scan cache](crate::scan_cache) to decide which files an add must read, and records what the walk
//! finds.
//!
//! A chunk that the scan cache already has for the same path is *unsent*: it is listed in the manifest, but not
//! submitted for storage. The add [confirms](super::unsent) afterwards that these chunks are still stored.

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
use crate::scan_cache::{
    CacheUse, FileStamp, PathId, RecordedBlock, RecordedDirectory, RecordedEntry, RecordedPiece, ScanCache,
};

/// Inode numbers are ignored once this many consecutive files had a new inode number but unchanged attributes and
/// content.
const RENUMBERED_FILES: u32 = 16;

/// Where scan caches are kept, and how long they are trusted.
#[derive(Clone, Debug)]
pub struct ScanOptions {
    /// The directory of the scan caches.
    pub directory: PathBuf,
    /// Every file is re-read once per period, because some changes do not alter its size or times. Zero disables
    /// re-reading.
    pub reread_period: Duration,
}

/// Reads and updates a folder's scan cache during one walk. Dropping it without a commit leaves the scan cache
/// unchanged.
#[derive(Debug)]
pub struct TreeScan {
    cache: ScanCache,
    reread: bool,
    chunker: ChunkerKind,
    pub(super) reread_period: Duration,
    /// When the walk began, as a monotonic instant and as Unix time.
    began: (Instant, Duration),
    /// The stack of open directories. The first element represents the parent of the tree's root.
    directories: Vec<ScannedDirectory>,
    reading: Option<ScanReading>,
    /// Number of files counted towards [`RENUMBERED_FILES`]. `None` once a file's content has changed with a new inode
    /// number as the only sign, which shows that inode numbers must not be ignored.
    renumbered: Option<u32>,
    /// Whether the walk skips some directories. If so, periodic re-reads are deferred to the next full walk.
    pub(super) is_partial: bool,
    /// Whether directory chunks are submitted even if the scan cache already has them.
    pub(super) resends_directories: bool,
}

#[derive(Debug)]
struct ScannedDirectory {
    id: PathId,
    /// The id under which `old` was recorded. It differs from `id` if the directory was renamed.
    old_id: PathId,
    old: RecordedDirectory,
    new: RecordedBlock,
}

impl ScannedDirectory {
    fn load(cache: &ScanCache, id: PathId, old_id: PathId) -> Self {
        Self { id, old_id, old: cache.load(old_id).unwrap_or_default(), new: RecordedBlock::default() }
    }

    fn old_entry(&self, name: &str) -> Option<RecordedEntry> {
        self.old.get(self.old_id.child(name.as_bytes()))
    }
}

/// A file or directory that is currently being chunked.
#[derive(Debug)]
struct ScanReading {
    id: PathId,
    stamp: Option<FileStamp>,
    kind: FileKind,
    has_extended: Option<bool>,
    pieces: Vec<RecordedPiece>,
    recorded: HashSet<Cid>,
    /// The entry's recorded link, if its stamp differs from the recorded stamp only in the inode number.
    renumbered: Option<DagLink>,
}

fn is_cut_small(file: &RecordedEntry) -> bool {
    file.pieces.first().is_some_and(|first| has_small_cuts(file.link.size, first.length.into()))
}

impl TreeScan {
    /// Opens the scan cache of the canonical `path`. Each combination of the options that affect chunking has its own
    /// scan cache. Blocks.
    pub(super) fn open(scan: &ScanOptions, path: &Path, options: &ReadOptions) -> Option<Self> {
        let chunker = match options.chunker {
            ChunkerKind::Fixed { bytes } => bytes,
            ChunkerKind::FastCdc => 0,
            // The adaptive chunker shares the scan cache of the standard chunker, so that a synced folder can continue
            // from the scan cache of an `add` or of an earlier release.
            ChunkerKind::Adaptive => STANDARD_CHUNK_BYTES,
        };
        let flags = [options.preserve, options.key.is_some()].map(u8::from);
        let identity = [b"add", &flags[..], &chunker.to_be_bytes(), path.as_os_str().as_encoded_bytes()].concat();
        let secret = options.key.as_ref().map_or(&[][..], |key| key.bytes());
        let cache = ScanCache::open(&scan.directory, CacheUse::Read, &identity, secret).ok()?;
        Some(Self {
            directories: vec![ScannedDirectory::load(&cache, cache.root(), cache.root())],
            cache,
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

    /// Enters the directory `name`. The root of the tree has the empty name.
    ///
    /// A renamed directory is recognised by its `inode`, so that its files are not read again, which would save their
    /// bit rot. A reused inode number is harmless, because each file's stamp is still compared.
    pub(super) fn enter(&mut self, name: &str, inode: u64) {
        let id = self.id_of(name);
        // No file name contains a slash.
        let note = self.cache.root().child(format!("/directory {inode}").as_bytes());
        let former = || self.cache.load_note(note).first_chunk().copied().map(PathId);
        let old_id = if self.cache.has(id) { id } else { former().unwrap_or(id) };
        // Directories on different file systems can share a number, and must not rewrite its note in every scan.
        if !self.cache.is_saved(note) {
            self.cache.save_note(note, &id.0);
        }
        self.directories.push(ScannedDirectory::load(&self.cache, id, old_id));
    }

    /// Records the root of the content that the finished scan describes.
    pub(super) fn note_content(&mut self, root: Cid) {
        self.cache.save_note(self.cache.root().child(crate::scan_cache::CONTENT_NOTE), &root.to_bytes());
    }

    pub(super) fn leave(&mut self) {
        if let Some(ScannedDirectory { id, old_id, old, new }) = self.directories.pop() {
            self.cache.save(id, new, (old_id == id).then_some(&old));
        }
    }

    /// Returns the recorded entry of a file if the file is unchanged and need not be read. `status` is called only if
    /// the scan cache has an entry.
    pub(super) fn unchanged(
        &self,
        name: &str,
        status: impl FnOnce() -> Option<FileStatus>,
    ) -> Option<(PathId, RecordedEntry, FileStatus)> {
        let id = self.id_of(name);
        let entry = self.recorded(name).filter(|_| !self.is_due(id))?;
        // A plain add must not reuse the smaller chunks of a synced folder, or its CID would depend on whether the
        // folder is also synced.
        if self.chunker == ChunkerKind::default() && is_cut_small(&entry) {
            return None;
        }
        let (before, status) = (entry.stamp?, status()?);
        let stamp = FileStamp::of(&status);
        // If inode numbers are unstable, a directory that seems renamed may be a different one.
        let is_in_place = self.directories.last().is_some_and(|directory| directory.old_id == directory.id);
        let is_renumbered =
            is_in_place && before.attributes == stamp.attributes && self.renumbered >= Some(RENUMBERED_FILES);
        (status.kind == FileKind::File && (before == stamp || is_renumbered)).then_some((id, entry, status))
    }

    /// Returns the size that a file had when it was last read, and whether its stamp is unchanged since then.
    pub(super) fn last_reading(&self, name: &str, status: &FileStatus) -> Option<(u64, bool)> {
        let entry = self.recorded(name)?;
        Some((entry.link.size, entry.stamp == Some(FileStamp::of(status))))
    }

    /// Returns the recorded leaves of a file that was stored in standard-size chunks and had this `size`. Returns
    /// `None` unless the adaptive chunker is in use, which would split the file differently and store it again.
    pub(super) fn standard_leaves(&self, name: &str, size: u64) -> Option<Vec<Cid>> {
        let directory = self.directories.last().filter(|_| self.chunker == ChunkerKind::Adaptive)?;
        let entry = directory.old_entry(name).filter(|entry| entry.link.size == size && !is_cut_small(entry))?;
        Some(entry.pieces.iter().map(|piece| piece.cid).filter(|cid| cid.codec == Codec::Raw).collect())
    }

    /// Returns the entry of a file that was found [unchanged](Self::unchanged) before.
    pub(super) fn recorded_file(&self, name: &str) -> Option<(PathId, RecordedEntry)> {
        Some((self.id_of(name), self.recorded(name)?))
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

    /// Carries over the recorded entry of `name`, which the walk skips.
    pub(super) fn keep(&mut self, name: &str) {
        if let Some(entry) = self.recorded(name) {
            self.put(self.id_of(name), &entry);
        }
    }

    /// Starts recording an entry that has no stamp to detect changes by, such as a directory or a symbolic link.
    pub(super) fn begin(&mut self, name: &str, kind: FileKind) {
        let id = self.id_of(name);
        self.begin_reading(id, kind, self.recorded(name).filter(|_| !self.resends_directories));
    }

    /// Starts recording a file. `status` must be taken before the file is read. `has_extended` says whether the file
    /// has extended attributes, if that is known.
    pub(super) fn begin_file(&mut self, name: &str, status: &FileStatus, has_extended: Option<bool>) {
        let id = self.id_of(name);
        let (entry, stamp) = (self.recorded(name), FileStamp::settled(status, self.began.1 + self.began.0.elapsed()));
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

    /// Records the chunks that the current entry added to `batch` after `from`. Chunks that the scan cache already had
    /// are removed from `batch.chunks`, so that they are not sent.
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

    /// Saves the scan cache of a finished walk. Call this only once the chunks are stored: if a recorded chunk does not
    /// exist, the next add has to re-read every file. Blocks.
    pub fn commit(mut self) {
        self.leave();
        let mut scanned_at = self.began.1.as_secs();
        if self.is_partial {
            self.cache.keep_all();
            scanned_at = self.cache.scanned_at;
        }
        self.cache.commit(scanned_at);
    }

    fn id_of(&self, name: &str) -> PathId {
        self.directories.last().map_or(self.cache.root(), |directory| directory.id).child(name.as_bytes())
    }

    fn recorded(&self, name: &str) -> Option<RecordedEntry> {
        self.directories.last().filter(|_| !self.reread)?.old_entry(name)
    }

    /// Returns whether a file's periodic re-read has become due since the last scan. The due times of files are spread
    /// evenly over the period.
    fn is_due(&self, id: PathId) -> bool {
        let period = self.reread_period.as_secs().max(1);
        let round = |time: u64| time.saturating_add(id.number() % period) / period;
        !self.is_partial
            && !self.reread_period.is_zero()
            && round(self.cache.scanned_at) != round(self.began.1.as_secs())
    }
}

#[cfg(test)]
mod tests;
