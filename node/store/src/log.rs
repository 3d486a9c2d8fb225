//! The append-only record log: segment files on disk, or a map of payloads in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;

use super::{
    StoreError,
    disk::{Disk, DiskFile, WRITE_BYTES},
    index::table::LogPosition,
    record::{LogRecord, SegmentSalt},
    salvage::SalvagedFile,
    segment::{self, LogLocation, SEGMENT_HEADER_BYTES, SegmentHeader},
};

/// Smaller payloads are copied next to their header, because an extra I/O slice costs more than the copy.
const COPY_BELOW_BYTES: usize = 16 * 1024;

/// Number of sealed segments whose existence is verified per disk check, so that an idle node's load does not grow with
/// the amount stored.
const SEGMENTS_PER_CHECK: usize = 256;

/// An append-only log of records.
pub(super) trait RecordLog: Send {
    /// Recovers from an earlier failure. Must be called before any request is acknowledged.
    fn ensure_ready(&mut self) -> Result<(), StoreError>;
    /// Appends all of `records` or none. They are not durable before [`RecordLog::sync`].
    fn append(&mut self, records: &[LogRecord]) -> Result<Vec<LogLocation>, StoreError>;
    /// Makes all appended records durable. On failure, the records appended since the last sync are discarded.
    fn sync(&mut self) -> Result<(), StoreError>;
    /// Returns the end of the log.
    fn position(&self) -> LogPosition;
    /// Marks the record at `location` as dead.
    fn release(&mut self, location: LogLocation);
    /// Returns the on-disk log, or `None` in memory.
    fn segments(&mut self) -> Option<&mut SegmentLog>;
}

/// A segment that is not appended to any more.
#[derive(Clone, Copy, Debug)]
pub(super) struct SealedSegment {
    /// `None` if the header is damaged. Only the index can then locate the records.
    pub(super) salt: Option<SegmentSalt>,
    /// Valid length in bytes.
    pub(super) length: u64,
}

/// The log on disk.
#[derive(Debug)]
pub(super) struct SegmentLog {
    files: SegmentDirectory,
    sealed: BTreeMap<u32, SealedSegment>,
    active: ActiveSegment,
    segment_bytes: u64,
}

#[derive(Debug)]
struct ActiveSegment {
    number: u32,
    salt: SegmentSalt,
    file: Arc<dyn DiskFile>,
    /// End offset of the appended records.
    end: u64,
    /// Offset up to which this run has synced. Starts at 0 for a segment from an earlier run.
    synced: u64,
    /// Set after a failed sync or rollback. The segment must be sealed at `synced`, and a new one started, before any
    /// request is acknowledged.
    poisoned: bool,
}

impl SegmentLog {
    /// Opens the segments in `directory` without reading their records. Creates an active segment if needed.
    pub(super) fn open(disk: &Arc<dyn Disk>, directory: &Path, segment_bytes: u64) -> Result<Self, StoreError> {
        let names = disk.list(directory).map_err(|e| io_error("listing", directory, e))?;
        let numbered = |extension| names.iter().filter_map(move |name| segment::number(name, extension));
        let numbers: BTreeSet<u32> = numbered(".seg").collect();
        let sidecars: BTreeSet<u32> = numbered(".head").collect();
        let newest = numbers.iter().chain(&sidecars).max().copied();
        let files = SegmentDirectory { disk: Arc::clone(disk), directory: directory.to_owned() };
        let mut sealed = BTreeMap::new();
        let mut active = None;
        for &number in &numbers {
            match files.open(number, newest == Some(number))? {
                OpenedSegment::Active(found) => active = Some(found),
                OpenedSegment::Sealed(found) => drop(sealed.insert(number, found)),
                OpenedSegment::Discarded => {}
            }
        }
        for &number in sidecars.difference(&numbers) {
            // The segment was either being deleted or is lost. The index shows whether it had live records.
            tracing::warn!(segment = %segment::path(directory, number).display(), "a data file is missing; any data still needed from it will be fetched again");
            files.remove(number)?;
        }
        // The directory entries changed above must be durable too.
        disk.sync_directory(directory).map_err(|e| io_error("syncing", directory, e))?;
        let active = match active {
            Some(active) => active,
            None => files.create(newest.map_or(1, |newest| newest + 1))?,
        };
        Ok(Self { files, sealed, active, segment_bytes })
    }

    /// Returns the sealed segments by number.
    pub(super) fn sealed(&self) -> &BTreeMap<u32, SealedSegment> {
        &self.sealed
    }

    /// Returns the segment directory.
    pub(super) fn directory(&self) -> &Path {
        &self.files.directory
    }

    /// Returns the number, salt and length of each segment in order. The active segment is last.
    pub(super) fn all(&self) -> Vec<(u32, Option<SegmentSalt>, u64)> {
        let sealed = self.sealed.iter().map(|(number, sealed)| (*number, sealed.salt, sealed.length));
        sealed.chain([(self.active.number, Some(self.active.salt), self.active.end)]).collect()
    }

    /// Returns the path of a segment that another program has deleted. Such a deletion otherwise goes unnoticed until a
    /// restart, because open files keep working.
    ///
    /// Checks the active segment, and a limited number of sealed segments starting at `cursor`. The cursor advances
    /// only if no deleted segment is found.
    pub(super) fn find_deleted(&self, cursor: &mut u32) -> Option<PathBuf> {
        let SegmentDirectory { disk, directory } = &self.files;
        let mut sealed = self.sealed.range(*cursor..).map(|(number, _)| *number);
        for number in sealed.by_ref().take(SEGMENTS_PER_CHECK).chain([self.active.number]) {
            let path = segment::path(directory, number);
            // `exists` is also false on a failing disk, so confirm by opening the file.
            if !disk.exists(&path) && disk.open(&path, false).is_err_and(|why| why.kind() == io::ErrorKind::NotFound) {
                return Some(path);
            }
        }
        *cursor = sealed.next().unwrap_or(0);
        None
    }

    /// Returns whether the file system rejects writes to the active segment. Does not access the disk.
    pub(super) fn rejects_writes(&self) -> bool {
        self.active.file.rejects_writes()
    }

    /// Returns whether a segment older than `number` exists.
    pub(super) fn has_older(&self, number: u32) -> bool {
        self.sealed.keys().next().is_some_and(|first| *first < number)
    }

    /// Returns the disk that holds the segments.
    pub(super) fn disk(&self) -> &Arc<dyn Disk> {
        &self.files.disk
    }

    /// Rewrites and syncs the active segment from `from`, skipping what this run has synced. A sync alone is not
    /// enough: the previous process may have died after a failed sync, which a second sync would not report.
    pub(super) fn rewrite_tail(&mut self, from: u64) -> Result<(), StoreError> {
        let path = segment::path(&self.files.directory, self.active.number);
        if self.active.synced == 0 {
            let head = SegmentHeader { salt: self.active.salt, end: 0 }.encode(self.active.number);
            let written = self.active.file.write_at(&mut [IoSlice::new(&head)], 0);
            written.map_err(|e| write_error(SEGMENT_HEADER_BYTES, "writing", &path, e))?;
        }
        let mut at = from.max(self.active.synced);
        let mut piece = vec![0; WRITE_BYTES];
        let salvaged = SalvagedFile::new(self.active.file.clone());
        while at < self.active.end {
            let length = (self.active.end - at).min(WRITE_BYTES as u64) as usize;
            let piece = &mut piece[..length];
            salvaged.read_at(piece, at).map_err(|e| io_error("reading", &path, e))?;
            let written = self.active.file.write_at(&mut [IoSlice::new(piece)], at);
            written.map_err(|e| write_error(length as u64, "writing", &path, e))?;
            at += length as u64;
        }
        if self.active.end > self.active.synced {
            self.active.file.sync().map_err(|e| io_error("syncing", &path, e))?;
        }
        self.active.synced = self.active.end;
        Ok(())
    }

    /// Truncates the active segment at `end`. The tail holds no valid record, so the next batch's sync is enough.
    pub(super) fn truncate(&mut self, end: u64) -> Result<(), StoreError> {
        let path = segment::path(&self.files.directory, self.active.number);
        self.active.file.set_length(end).map_err(|e| io_error("truncating", &path, e))?;
        self.active.end = end;
        self.active.synced = end;
        Ok(())
    }

    /// Deletes a sealed segment durably.
    pub(super) fn remove(&mut self, number: u32) -> Result<(), StoreError> {
        if self.sealed.remove(&number).is_some() {
            self.files.remove(number)?;
        }
        Ok(())
    }

    /// Discards what a failed append has written. If that fails, all unsynced records are discarded.
    fn roll_back(&mut self) {
        if self.active.poisoned {
            return;
        }
        // The truncation is synced, so that a failed record cannot reappear after a later acknowledgement.
        match self.active.file.set_length(self.active.end).and_then(|()| self.active.file.sync()) {
            Ok(()) => self.active.synced = self.active.end,
            Err(error) => {
                tracing::warn!(%error, "cannot undo a partial write; starting a new data file");
                self.active.end = self.active.synced;
                self.active.poisoned = true;
            }
        }
    }

    /// Seals the active segment at the end of its synced records, and starts the next.
    pub(super) fn roll_over(&mut self) -> Result<(), StoreError> {
        let ActiveSegment { number, salt, synced, .. } = self.active;
        // The end offset may reach the disk even if sealing fails, so nothing more may be appended.
        self.active.poisoned = true;
        let closed = SegmentHeader { salt, end: synced };
        let written = closed.write_sidecar(&*self.files.disk, &self.files.directory, number);
        let sidecar = segment::sidecar_path(&self.files.directory, number);
        written.map_err(|e| write_error(SEGMENT_HEADER_BYTES, "closing", &sidecar, e))?;
        self.active = self.files.create(number + 1)?;
        self.sealed.insert(number, SealedSegment { salt: Some(salt), length: synced });
        Ok(())
    }
}

/// The segments' directory.
#[derive(Debug)]
struct SegmentDirectory {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
}

/// Result of opening a segment file.
enum OpenedSegment {
    Active(ActiveSegment),
    Sealed(SealedSegment),
    Discarded,
}

impl SegmentDirectory {
    /// Opens segment `number`. It becomes the active segment if it is the `newest` and not sealed.
    fn open(&self, number: u32, newest: bool) -> Result<OpenedSegment, StoreError> {
        let path = segment::path(&self.directory, number);
        let file = self.disk.open(&path, newest).map_err(|e| io_error("opening", &path, e))?;
        let length = file.length().map_err(|e| io_error("reading", &path, e))?;
        let own = SegmentHeader::read(&*file, number).map_err(|e| io_error("reading", &path, e))?;
        let sidecar = SegmentHeader::read_sidecar(&*self.disk, &self.directory, number);
        let sidecar = sidecar.map_err(|e| io_error("reading the backup header of", &path, e))?;
        if newest && own.is_none() && length <= SEGMENT_HEADER_BYTES {
            // The segment's creation was interrupted, so it never held a record.
            self.remove(number)?;
            return Ok(OpenedSegment::Discarded);
        }
        if own.is_none() || sidecar.is_none() {
            tracing::warn!(segment = %path.display(), "the header of a data file or its backup is damaged");
        }
        let header = sidecar.or(own);
        // The newest segment's sidecar is rewritten, because its writer may have died before the sync.
        if let Some(header) = header.filter(|_| newest || sidecar.is_none()) {
            let write = header.write_sidecar(&*self.disk, &self.directory, number);
            write.map_err(|e| write_error(SEGMENT_HEADER_BYTES, "writing the backup header of", &path, e))?;
        }
        match header {
            Some(SegmentHeader { salt, end: 0 }) if newest => {
                let end = length.max(SEGMENT_HEADER_BYTES);
                Ok(OpenedSegment::Active(ActiveSegment { number, salt, file, end, synced: 0, poisoned: false }))
            }
            _ => {
                let end = header.map_or(0, |header| header.end);
                let length = if end == 0 { length } else { length.min(end) };
                Ok(OpenedSegment::Sealed(SealedSegment { salt: header.map(|header| header.salt), length }))
            }
        }
    }

    fn create(&self, number: u32) -> Result<ActiveSegment, StoreError> {
        let path = segment::path(&self.directory, number);
        let head = SegmentHeader { salt: SegmentSalt(rand::random()), end: 0 };
        let make = || {
            // A failed attempt may have left this file, but without acknowledged records.
            let file = self.disk.create(&path)?;
            file.write_at(&mut [IoSlice::new(&head.encode(number))], 0)?;
            file.sync()?;
            head.write_sidecar(&*self.disk, &self.directory, number)?;
            self.disk.sync_directory(&self.directory)?;
            Ok(file)
        };
        let file = make().map_err(|error| write_error(2 * SEGMENT_HEADER_BYTES, "creating", &path, error))?;
        let (end, synced) = (SEGMENT_HEADER_BYTES, SEGMENT_HEADER_BYTES);
        Ok(ActiveSegment { number, salt: head.salt, file, end, synced, poisoned: false })
    }

    fn remove(&self, number: u32) -> Result<(), StoreError> {
        let remove = |path: &Path| match self.disk.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("removing", path, error)),
            _ => Ok(()),
        };
        remove(&segment::path(&self.directory, number))?;
        self.disk.sync_directory(&self.directory).map_err(|e| io_error("syncing", &self.directory, e))?;
        // The sidecar is deleted last: a segment that reappeared without it would have no known end.
        remove(&segment::sidecar_path(&self.directory, number))
    }
}

impl RecordLog for SegmentLog {
    fn ensure_ready(&mut self) -> Result<(), StoreError> {
        if self.active.poisoned { self.roll_over() } else { Ok(()) }
    }

    fn append(&mut self, records: &[LogRecord]) -> Result<Vec<LogLocation>, StoreError> {
        let total: u64 = records.iter().map(LogRecord::total_bytes).sum();
        let used = self.active.end > SEGMENT_HEADER_BYTES;
        if used && self.active.end + total > self.segment_bytes {
            if self.active.end > self.active.synced {
                self.sync()?;
            }
            self.roll_over()?;
        }
        let head = &mut self.active;
        let mut locations = Vec::with_capacity(records.len());
        // Small parts are gathered in one buffer. Large payloads are written without a copy.
        let is_big = |body: &&Bytes| body.len() >= COPY_BELOW_BYTES;
        let big_bytes: usize = records.iter().flat_map(LogRecord::body).filter(is_big).map(Bytes::len).sum();
        let mut small = Vec::with_capacity(total as usize - big_bytes);
        let mut parts: Vec<(usize, Option<&Bytes>)> = Vec::new();
        let mut offset = head.end;
        for record in records {
            locations.push(LogLocation { segment: head.number, offset });
            record.encode_header(head.salt, offset, &mut small);
            for body in record.body() {
                if is_big(&body) {
                    parts.push((small.len(), Some(body)));
                } else {
                    small.extend_from_slice(body);
                }
            }
            offset += record.total_bytes();
        }
        parts.push((small.len(), None));
        let mut slices = Vec::with_capacity(2 * parts.len());
        let mut from = 0;
        for (to, body) in parts {
            slices.extend(small[from..to].chunks(WRITE_BYTES).map(IoSlice::new));
            slices.extend(body.iter().flat_map(|body| body.chunks(WRITE_BYTES)).map(IoSlice::new));
            from = to;
        }
        if let Err(error) = head.file.write_at(&mut slices, head.end) {
            self.roll_back();
            let path = segment::path(&self.files.directory, self.active.number);
            return Err(write_error(total, "appending to", &path, error));
        }
        self.active.end = offset;
        Ok(locations)
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        if let Err(error) = self.active.file.sync() {
            let needed = self.active.end - self.active.synced;
            // After a failed sync the state of the pages is unknown, and a second sync may wrongly succeed.
            self.active.poisoned = true;
            self.active.end = self.active.synced;
            let path = segment::path(&self.files.directory, self.active.number);
            return Err(write_error(needed, "syncing", &path, error));
        }
        self.active.synced = self.active.end;
        Ok(())
    }

    fn position(&self) -> LogPosition {
        LogPosition { segment: self.active.number, salt: self.active.salt, offset: self.active.end }
    }

    fn release(&mut self, _: LogLocation) {}

    fn segments(&mut self) -> Option<&mut SegmentLog> {
        Some(self)
    }
}

/// Chunk payloads and values, by record offset.
pub(super) type MemoryPayloads = Arc<Mutex<BTreeMap<u64, Bytes>>>;

/// In-memory log, which frees dead records immediately.
#[derive(Debug)]
pub(super) struct MemoryLog {
    pub(super) payloads: MemoryPayloads,
    /// Length of the log in bytes.
    pub(super) end: u64,
}

impl RecordLog for MemoryLog {
    fn ensure_ready(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    fn append(&mut self, records: &[LogRecord]) -> Result<Vec<LogLocation>, StoreError> {
        let mut payloads = self.payloads.lock().unwrap_or_else(PoisonError::into_inner);
        let mut locations = Vec::with_capacity(records.len());
        for record in records {
            locations.push(LogLocation { segment: 1, offset: self.end });
            if let LogRecord::Chunk(_, payload) | LogRecord::Value(_, payload) = record {
                payloads.insert(self.end, payload.clone());
            }
            self.end += record.total_bytes();
        }
        Ok(locations)
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    fn position(&self) -> LogPosition {
        LogPosition { segment: 1, salt: SegmentSalt([0; 16]), offset: self.end }
    }

    fn release(&mut self, location: LogLocation) {
        self.payloads.lock().unwrap_or_else(PoisonError::into_inner).remove(&location.offset);
    }

    fn segments(&mut self) -> Option<&mut SegmentLog> {
        None
    }
}

/// Wraps an I/O error with the operation and its path.
pub(super) fn io_error(doing: &str, path: &Path, source: io::Error) -> StoreError {
    if source.kind() == io::ErrorKind::ReadOnlyFilesystem {
        return StoreError::ReadOnly;
    }
    StoreError::io(format!("{doing} {}", path.display()), source)
}

pub(super) fn write_error(needed: u64, doing: &str, path: &Path, error: io::Error) -> StoreError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
            StoreError::NoSpace { needed, reason: "the disk is full".into() }
        }
        _ => io_error(doing, path, error),
    }
}
