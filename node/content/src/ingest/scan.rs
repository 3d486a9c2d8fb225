//! Decides from a tree's [scan record](crate::scan_record) which files to read, and records what the walk finds.
//!
//! A chunk that the record already has for the same path stays *unsent*: it is listed, but its bytes go nowhere. The
//! add [confirms](super::unsent) afterwards that such chunks are still stored.

use std::{
    collections::HashSet,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant, UNIX_EPOCH},
};

use p2p_protocol::{Chunk, ChunkRef, Cid, chunker::ChunkerKind, dag::DagLink};
use rustix::fs::Stat;

use super::{BatchPosition, IngestBatch, ReadOptions, chunk_set::IngestMarker};
use crate::scan_record::{RecordedDirectory, RecordedEntry, ScanId, ScanRecord, ScanStamp};

/// Inodes are ignored once this many files in a row had a new inode, but their old attributes and content.
const RENUMBERED_FILES: u32 = 16;

/// Where scan records are kept, and how long they are trusted.
#[derive(Clone, Debug)]
pub struct ScanOptions {
    /// The directory of the records.
    pub directory: PathBuf,
    /// Every file is read once in this period, because some changes leave its attributes alone. Zero means never.
    pub reread_period: Duration,
}

/// One walk's use of a scan record. Dropping it leaves the record as it was.
#[derive(Debug)]
pub struct TreeScan {
    record: ScanRecord,
    reread: bool,
    reread_period: Duration,
    /// When the walk began, also as Unix time.
    began: (Instant, Duration),
    /// The open directories. The first stands for the parent of the tree.
    directories: Vec<RecordedDirectory>,
    reading: Option<ScanReading>,
    /// Files counted towards [`RENUMBERED_FILES`], or `None` once only an inode has revealed a change.
    renumbered: Option<u32>,
    /// Whether the walk leaves directories out. The turns to read files again then wait for a whole walk.
    pub(super) is_partial: bool,
    /// Whether the chunks of directories are submitted even if they are recorded.
    pub(super) resends_directories: bool,
}

/// An entry whose chunks are being made.
#[derive(Debug)]
struct ScanReading {
    id: ScanId,
    stamp: Option<ScanStamp>,
    chunks: Vec<ChunkRef>,
    recorded: HashSet<Cid>,
    /// The recorded link, if the stamps differ in the inode alone.
    renumbered: Option<DagLink>,
}

impl TreeScan {
    /// Opens the record of the canonical `path`, for the options that determine its chunks. Blocks.
    pub(super) fn open(scan: &ScanOptions, path: &Path, options: &ReadOptions) -> Option<Self> {
        let chunker = match options.chunker {
            ChunkerKind::Fixed { bytes } => bytes,
            ChunkerKind::FastCdc => 0,
        };
        let flags = [options.preserve, options.key.is_some()].map(u8::from);
        let identity = [b"add", &flags[..], &chunker.to_be_bytes(), path.as_os_str().as_bytes()].concat();
        let record = ScanRecord::open(&scan.directory, &identity, options.key.as_ref().map_or(&[], |key| key.bytes()))?;
        Some(Self {
            directories: vec![record.load(record.root())],
            record,
            reread: options.reread,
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
        self.directories.push(self.record.load(self.id_of(name)));
    }

    pub(super) fn leave(&mut self) {
        if let Some(directory) = self.directories.pop() {
            self.record.save(&directory);
        }
    }

    /// Lists the chunks of an unchanged file in `batch` and returns its link. Returns `None` if it must be read.
    pub(super) fn reuse(
        &mut self,
        name: &str,
        stat: impl FnOnce() -> Option<Stat>,
        batch: &mut IngestBatch,
    ) -> Option<DagLink> {
        let id = self.id_of(name);
        let entry = self.recorded(id).filter(|_| !self.is_due(id))?;
        let (before, stamp) = (entry.stamp?, ScanStamp::of(&stat()?));
        if before == stamp {
            self.renumbered = self.renumbered.and(Some(0));
        } else if before.attributes != stamp.attributes || self.renumbered < Some(RENUMBERED_FILES) {
            return None;
        }
        let link = entry.link;
        batch.bytes += link.size;
        batch.seen.extend_from_slice(&entry.chunks);
        self.directories.last_mut()?.put(id, &RecordedEntry { stamp: Some(stamp), ..entry });
        Some(link)
    }

    /// Keeps what is recorded of an entry that the walk leaves out.
    pub(super) fn keep(&mut self, name: &str) {
        let id = self.id_of(name);
        if let Some((entry, directory)) = self.recorded(id).zip(self.directories.last_mut()) {
            directory.put(id, &entry);
        }
    }

    /// Begins an entry. Only a file has a `stat`, which must be from before it is read.
    pub(super) fn begin(&mut self, name: &str, stat: Option<&Stat>) {
        let id = self.id_of(name);
        let stamp = stat.and_then(|stat| ScanStamp::settled(stat, self.began.1 + self.began.0.elapsed()));
        let entry = self.recorded(id).filter(|_| stat.is_some() || !self.resends_directories);
        let renumbered = entry.as_ref().and_then(|entry| {
            let (before, stamp) = entry.stamp.zip(stamp)?;
            (before.attributes == stamp.attributes && before.inode != stamp.inode).then_some(entry.link)
        });
        let recorded = entry.into_iter().flat_map(|entry| entry.chunks).map(|chunk| chunk.cid).collect();
        self.reading = Some(ScanReading { id, stamp, chunks: Vec::new(), recorded, renumbered });
    }

    /// Notes the chunks that the current entry added to `batch` after `from`, and drops the bytes of recorded ones.
    pub(super) fn collect(&mut self, batch: &mut IngestBatch, from: BatchPosition) {
        let Some(reading) = &mut self.reading else { return };
        if batch.marks[from.marks..].iter().any(|(_, mark)| *mark == IngestMarker::Drop) {
            reading.chunks.clear();
        }
        reading.chunks.extend(batch.chunks[from.chunks..].iter().map(Chunk::to_ref));
        batch.chunks.extract_if(from.chunks.., |chunk| reading.recorded.contains(chunk.cid())).for_each(drop);
        if reading.chunks.len() > RecordedDirectory::MAX_CHUNKS {
            self.reading = None;
        }
    }

    /// Records the current entry, all of whose chunks were collected.
    pub(super) fn finish(&mut self, link: DagLink) {
        let Some(ScanReading { id, stamp, chunks, renumbered, .. }) = self.reading.take() else { return };
        if let Some(before) = renumbered {
            self.renumbered = self.renumbered.filter(|_| before == link).map(|count| count.saturating_add(1));
        }
        if let Some(directory) = self.directories.last_mut() {
            directory.put(id, &RecordedEntry { stamp, link, chunks });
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

    fn id_of(&self, name: &str) -> ScanId {
        self.directories.last().map_or(self.record.root(), RecordedDirectory::id).child(name.as_bytes())
    }

    fn recorded(&self, id: ScanId) -> Option<RecordedEntry> {
        self.directories.last().filter(|_| !self.reread)?.get(id)
    }

    /// Returns whether a file's turn has come since the last scan. The turns are spread evenly over the period.
    fn is_due(&self, id: ScanId) -> bool {
        let period = self.reread_period.as_secs().max(1);
        let round = |time: u64| time.saturating_add(id.number() % period) / period;
        !self.is_partial
            && !self.reread_period.is_zero()
            && round(self.record.scanned_at()) != round(self.began.1.as_secs())
    }
}

#[cfg(test)]
mod tests;
