//! Reads payloads through a bounded cache of open segment files, and quarantines damaged records.

use std::{
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use hashlink::LruCache;
use p2p_node_util::{buffers::Buffer, lock};

use super::{
    disk::{Disk, DiskFile},
    index::table::ValueInfo,
    log::MemoryPayloads,
    record::{HEADER_BYTES, VALUE_HEADER_BYTES, body_checksum},
    segment::{self, LogLocation},
};

/// Maximum number of segment files kept open. They cover 8 GiB with few file descriptors.
const OPEN_SEGMENTS: usize = 32;
/// Maximum damaged records kept for inspection: up to 128 MiB.
const MAX_QUARANTINED: usize = 64;

/// Largest non-blocking read. Hashing it takes about as long as a round trip to another thread.
const MAX_INLINE_READ_BYTES: usize = 256 * 1024;

/// Whether a read may wait for the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BlockingMode {
    /// The read may block on the disk.
    Blocking,
    /// An uncached or large read fails with `WouldBlock`.
    NonBlocking,
}

impl BlockingMode {
    /// Fails with `WouldBlock` if this mode is non-blocking and `bytes` exceeds `MAX_INLINE_READ_BYTES`.
    pub(super) fn allow(self, bytes: usize) -> io::Result<()> {
        match self {
            Self::NonBlocking if bytes > MAX_INLINE_READ_BYTES => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        }
    }
}

/// Where payloads are read from.
#[derive(Debug)]
pub(super) enum PayloadSource {
    /// Segment files.
    Disk(SegmentFileCache),
    /// An in-memory map.
    Memory(MemoryPayloads),
}

/// Segment files that are open for reading.
#[derive(Debug)]
pub(super) struct SegmentFileCache {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    quarantine: PathBuf,
    open: Mutex<LruCache<u32, Arc<dyn DiskFile>>>,
}

impl PayloadSource {
    /// Reads `range` of the payload of the chunk record at `location`.
    pub(super) fn payload(&self, location: LogLocation, range: Range<usize>, mode: BlockingMode) -> io::Result<Bytes> {
        match self {
            Self::Memory(payloads) => {
                let payloads = lock(payloads);
                let payload = payloads.get(&location.offset).ok_or(io::ErrorKind::NotFound)?;
                Ok(payload.slice(range))
            }
            Self::Disk(segments) => segments.read(location, HEADER_BYTES + range.start..HEADER_BYTES + range.end, mode),
        }
    }

    /// Reads the value at `location`, or returns `None` if its key or checksum differs. Blocks on disk I/O.
    pub(super) fn value(&self, key: &[u8], location: LogLocation, content: &ValueInfo) -> io::Result<Option<Bytes>> {
        match self {
            Self::Memory(payloads) => Ok(lock(payloads).get(&location.offset).cloned()),
            Self::Disk(segments) => {
                // The value is copied out without its key, because callers may keep it for a long time.
                let mut body = vec![0; key.len() + content.length as usize];
                segments
                    .file(location.segment, BlockingMode::Blocking)?
                    .read_at(&mut body, location.offset + VALUE_HEADER_BYTES as u64)?;
                let (found, value) = body.split_at(key.len());
                let intact = found == key && body_checksum(found, value) == content.checksum;
                Ok(intact.then(|| Bytes::copy_from_slice(value)))
            }
        }
    }

    /// Drops the cached file of a deleted segment.
    pub(super) fn evict(&self, segment: u32) {
        if let Self::Disk(segments) = self {
            lock(&segments.open).remove(&segment);
        }
    }

    /// Copies a damaged record to the quarantine directory. Returns `None` if that is full or the copy fails.
    pub(super) fn quarantine(&self, name: &str, location: LogLocation, length: u32) -> Option<PathBuf> {
        let Self::Disk(segments) = self else { return None };
        if fs::read_dir(&segments.quarantine).ok()?.count() >= MAX_QUARANTINED {
            return None;
        }
        let mut bytes = vec![0; HEADER_BYTES + length as usize];
        segments.file(location.segment, BlockingMode::Blocking).ok()?.read_at(&mut bytes, location.offset).ok()?;
        let name = format!("{name}.{:08}.{}", location.segment, location.offset);
        let path = segments.quarantine.join(name);
        fs::write(&path, bytes).ok()?;
        Some(path)
    }
}

impl SegmentFileCache {
    /// Creates an empty cache for the segments in `directory`.
    pub(super) fn new(disk: &Arc<dyn Disk>, directory: &Path, quarantine: &Path) -> Self {
        Self {
            disk: Arc::clone(disk),
            directory: directory.to_owned(),
            quarantine: quarantine.to_owned(),
            open: Mutex::new(LruCache::new(OPEN_SEGMENTS)),
        }
    }

    /// Reads `range` of the record at `location`, counted from the start of its header.
    pub(super) fn read(&self, location: LogLocation, range: Range<usize>, mode: BlockingMode) -> io::Result<Bytes> {
        mode.allow(range.len())?;
        let file = self.file(location.segment, mode)?;
        let mut bytes = Buffer::new(range.len());
        let offset = location.offset + range.start as u64;
        match mode {
            BlockingMode::Blocking => file.read_at(&mut bytes, offset)?,
            BlockingMode::NonBlocking => file.read_cached(&mut bytes, offset)?,
        }
        Ok(bytes.freeze())
    }

    fn file(&self, number: u32, mode: BlockingMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut open = match mode {
            BlockingMode::Blocking => lock(&self.open),
            BlockingMode::NonBlocking => self.open.try_lock().map_err(|_| io::ErrorKind::WouldBlock)?,
        };
        if let Some(file) = open.get(&number) {
            return Ok(Arc::clone(file));
        }
        if mode == BlockingMode::NonBlocking {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        // The file is opened under the lock, so that a deleted segment cannot re-enter the cache after `evict`.
        let file = self.disk.open(&segment::path(&self.directory, number), false)?;
        open.insert(number, Arc::clone(&file));
        Ok(file)
    }
}
