//! Reads and writes the clean-shutdown record (the file `census`), whose index totals let the next start skip its index
//! scan.
//!
//! A start trusts the record only if the index and segments match it exactly, and deletes it before any change. Without
//! the record, the whole index is scanned from disk, bypassing the page cache: a killed process may have left cached
//! pages that never reached the disk.

use std::{
    collections::BTreeMap,
    io::{self, IoSlice},
    path::{Path, PathBuf},
};

use super::{
    StoreError,
    change_set::ChunkCounters,
    disk::{Disk, WRITE_BYTES},
    index::table::LogPosition,
    log::io_error,
    record::{array, first_eight},
};

const MAGIC: [u8; 8] = *b"p2pcount";
/// Encoded sizes of the header and of each segment's entry.
const HEADER_BYTES: usize = 68;
const SEGMENT_BYTES: usize = 28;
/// Maximum file size. Enough for over 100 TiB of segments.
const MAX_BYTES: u64 = 16 * 1024 * 1024;

/// Byte counts of one segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct SegmentStats {
    /// Valid length in bytes.
    pub(super) length: u64,
    /// Bytes of live chunks and values.
    pub(super) live: u64,
    /// Bytes of known deletion records.
    pub(super) deletions: u64,
}

/// Index totals saved at a clean shutdown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ShutdownRecord {
    /// Position of the index, which equals the end of the log.
    pub(super) position: LogPosition,
    /// Checksum of the index.
    pub(super) sum: u64,
    pub(super) counters: ChunkCounters,
    /// All segments, by number.
    pub(super) segments: BTreeMap<u32, SegmentStats>,
}

fn path(root: &Path) -> PathBuf {
    root.join("census")
}

impl ShutdownRecord {
    /// Reads the record and deletes it durably. Returns `None` if it is missing or unreadable.
    pub(super) fn take(disk: &dyn Disk, root: &Path) -> Result<Option<Self>, StoreError> {
        let path = path(root);
        if !disk.exists(&path) {
            return Ok(None);
        }
        let read = || {
            let file = disk.open(&path, false)?;
            let length = file.length()?;
            if length > MAX_BYTES {
                return Ok(None);
            }
            let mut bytes = vec![0; length as usize];
            file.read_at(&mut bytes, 0)?;
            Ok::<_, io::Error>(Self::decode(&bytes))
        };
        // An unreadable record counts as missing.
        let record = read().unwrap_or(None);
        disk.remove(&path).map_err(|e| io_error("removing", &path, e))?;
        disk.sync_directory(root).map_err(|e| io_error("syncing", root, e))?;
        Ok(record)
    }

    /// Writes the record durably. The store must not change afterwards.
    pub(super) fn write(&self, disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
        let path = path(root);
        let bytes = self.encode();
        let write = || {
            let file = disk.create(&path)?;
            let mut slices: Vec<_> = bytes.chunks(WRITE_BYTES).map(IoSlice::new).collect();
            file.write_at(&mut slices, 0)?;
            file.sync()?;
            disk.sync_directory(root)
        };
        write().map_err(|e| io_error("writing", &path, e))
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES + self.segments.len() * SEGMENT_BYTES + 8);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&self.position.encode());
        let ChunkCounters { chunks, payload_bytes, saved_bytes } = self.counters;
        for number in [self.sum, chunks, payload_bytes, saved_bytes] {
            out.extend_from_slice(&number.to_be_bytes());
        }
        for (number, SegmentStats { length, live, deletions }) in &self.segments {
            out.extend_from_slice(&number.to_be_bytes());
            for bytes in [length, live, deletions] {
                out.extend_from_slice(&bytes.to_be_bytes());
            }
        }
        let sum = first_eight(blake3::Hasher::new().update(&out));
        out.extend_from_slice(&sum);
        out
    }

    /// Returns `None` if the record is damaged or has another version's layout.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (fields, sum) = bytes.split_at_checked(bytes.len().checked_sub(8)?)?;
        let segments = fields.get(HEADER_BYTES..)?;
        let intact = first_eight(blake3::Hasher::new().update(fields)) == sum && fields.starts_with(&MAGIC);
        if !intact || segments.len() % SEGMENT_BYTES != 0 {
            return None;
        }
        let number = |at| array(fields, at).map(u64::from_be_bytes);
        let position = LogPosition::decode(&fields[MAGIC.len()..])?;
        let [sum, chunks, payload_bytes, saved_bytes] = [36, 44, 52, 60].map(number);
        let counters = ChunkCounters { chunks: chunks?, payload_bytes: payload_bytes?, saved_bytes: saved_bytes? };
        let segment = |bytes: &[u8]| {
            let [length, live, deletions] = [4, 12, 20].map(|at| array(bytes, at).map(u64::from_be_bytes));
            let count = SegmentStats { length: length?, live: live?, deletions: deletions? };
            Some((u32::from_be_bytes(array(bytes, 0)?), count))
        };
        let segments = segments.chunks(SEGMENT_BYTES).map(segment).collect::<Option<_>>()?;
        Some(Self { position, sum: sum?, counters, segments })
    }
}
