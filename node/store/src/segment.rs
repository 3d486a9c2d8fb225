//! Segment files: names, header, and a record reader that skips damage.
//!
//! A sidecar file holds a copy of the header, so that one bad sector cannot destroy the salt, which is needed to read
//! any record. The sidecar also shows that the segment should exist, and where a sealed segment ends.

use std::{
    io::{self, IoSlice},
    path::{Path, PathBuf},
};

use p2p_node_platform::if_found;

use super::{
    StoreError,
    disk::{Disk, DiskFile},
    log::io_error,
    record::{COMMON_BYTES, MAGIC, RecordHeader, SegmentSalt, array, first_eight},
};

/// Size of the segment header, and offset of the first record.
pub(super) const SEGMENT_HEADER_BYTES: u64 = 64;
const SEGMENT_MAGIC: [u8; 8] = *b"p2p-node";
const SEGMENT_FORMAT: u32 = 2;
/// Read size when skipping large bodies: one page.
const MIN_WINDOW_BYTES: usize = 4 * 1024;
/// Read size for runs of small records.
const MAX_WINDOW_BYTES: usize = 256 * 1024;

/// Where a record begins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct LogLocation {
    /// The segment's number.
    pub(super) segment: u32,
    /// The offset of the record's header.
    pub(super) offset: u64,
}

impl LogLocation {
    pub(super) fn to_bytes(self) -> [u8; 12] {
        let mut out = [0; 12];
        out[..4].copy_from_slice(&self.segment.to_be_bytes());
        out[4..].copy_from_slice(&self.offset.to_be_bytes());
        out
    }

    /// Decodes the location at offset `at` of `bytes`.
    pub(super) fn decode(bytes: &[u8], at: usize) -> Option<Self> {
        Some(Self { segment: u32::from_be_bytes(array(bytes, at)?), offset: u64::from_be_bytes(array(bytes, at + 4)?) })
    }
}

/// Returns the path of segment `number` in `directory`.
pub(super) fn path(directory: &Path, number: u32) -> PathBuf {
    directory.join(format!("{number:08}.seg"))
}

/// Returns the path of the segment's sidecar.
pub(super) fn sidecar_path(directory: &Path, number: u32) -> PathBuf {
    directory.join(format!("{number:08}.head"))
}

/// Parses the segment number from a file name. `extension` is `.seg`, or `.head` for a sidecar.
pub(super) fn number(name: &str, extension: &str) -> Option<u32> {
    let digits = name.strip_suffix(extension)?;
    if digits.len() < 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

/// Returns the segment numbers in ascending order.
pub(super) fn numbers(disk: &dyn Disk, directory: &Path) -> Result<Vec<u32>, StoreError> {
    let names = disk.list(directory).map_err(|e| io_error("listing", directory, e))?;
    let mut numbers: Vec<u32> = names.iter().filter_map(|name| number(name, ".seg")).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// A decoded segment header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SegmentHeader {
    /// Salt of the record checksums.
    pub(super) salt: SegmentSalt,
    /// End offset, set only in the sidecar of a sealed segment and 0 otherwise. Bytes beyond it belong to a failed
    /// batch and are ignored.
    pub(super) end: u64,
}

impl SegmentHeader {
    /// Encodes the header of segment `number`.
    pub(super) fn encode(&self, number: u32) -> Vec<u8> {
        let mut out = Vec::with_capacity(SEGMENT_HEADER_BYTES as usize);
        out.extend_from_slice(&SEGMENT_MAGIC);
        out.extend_from_slice(&SEGMENT_FORMAT.to_be_bytes());
        out.extend_from_slice(&number.to_be_bytes());
        out.extend_from_slice(&self.salt.0);
        out.extend_from_slice(&self.end.to_be_bytes());
        out.resize(SEGMENT_HEADER_BYTES as usize - 8, 0);
        let sum = first_eight(blake3::Hasher::new().update(&out));
        out.extend_from_slice(&sum);
        out
    }

    /// Reads the header of segment `number` from `file`. Returns `None` if it is damaged.
    pub(super) fn read(file: &dyn DiskFile, number: u32) -> io::Result<Option<Self>> {
        let mut header = [0; SEGMENT_HEADER_BYTES as usize];
        match file.read_at(&mut header, 0) {
            Ok(()) => {}
            Err(error) if is_unreadable(&error) => return Ok(None),
            Err(error) => return Err(error),
        }
        let (fields, sum) = header.split_at(header.len() - 8);
        let valid = first_eight(blake3::Hasher::new().update(fields)) == sum
            && fields.starts_with(&SEGMENT_MAGIC)
            && array(fields, 8).map(u32::from_be_bytes) == Some(SEGMENT_FORMAT)
            && array(fields, 12).map(u32::from_be_bytes) == Some(number);
        let head = || Some(Self { salt: SegmentSalt(array(fields, 16)?), end: u64::from_be_bytes(array(fields, 32)?) });
        Ok(if valid { head() } else { None })
    }

    /// Reads the sidecar of segment `number`. Returns `None` if it is missing or damaged.
    pub(super) fn read_sidecar(disk: &dyn Disk, directory: &Path, number: u32) -> io::Result<Option<Self>> {
        let Some(file) = if_found(disk.open(&sidecar_path(directory, number), false))? else { return Ok(None) };
        Self::read(&*file, number)
    }

    /// Writes and syncs the sidecar of segment `number`. Does not sync the directory.
    pub(super) fn write_sidecar(&self, disk: &dyn Disk, directory: &Path, number: u32) -> io::Result<()> {
        let path = sidecar_path(directory, number);
        let file = if disk.exists(&path) { disk.open(&path, true)? } else { disk.create(&path)? };
        file.write_at(&mut [IoSlice::new(&self.encode(number))], 0)?;
        file.sync()
    }
}

/// Returns whether the error means lost bytes: a short file or a bad sector.
pub(super) fn is_unreadable(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof || p2p_node_platform::is_media_error(error)
}

/// An item found while reading a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SegmentItem {
    /// A record whose header is valid and whose body is inside the file.
    Record {
        /// Offset of the header.
        offset: u64,
        /// The decoded header.
        header: RecordHeader,
    },
    /// Invalid bytes followed by a valid record.
    Damage {
        /// Offset of the first invalid byte.
        offset: u64,
        /// Number of invalid bytes.
        length: u64,
    },
    /// Invalid bytes up to the end of the file.
    Torn {
        /// Offset of the first invalid byte.
        offset: u64,
    },
    /// A clean end on a record boundary.
    End,
}

/// Sequential reader of a segment's records.
pub(super) struct SegmentReader<'a> {
    file: &'a dyn DiskFile,
    salt: SegmentSalt,
    offset: u64,
    end: u64,
    /// Current read size, which grows while records are close together.
    window_bytes: usize,
    window: Vec<u8>,
    window_offset: u64,
}

impl<'a> SegmentReader<'a> {
    /// Creates a reader for `offset..end`. `offset` must be a record boundary.
    pub(super) fn new(file: &'a dyn DiskFile, salt: SegmentSalt, offset: u64, end: u64) -> Self {
        Self { file, salt, offset, end, window_bytes: MIN_WINDOW_BYTES, window: Vec::new(), window_offset: 0 }
    }

    /// Returns the next item. [`SegmentItem::Torn`] and [`SegmentItem::End`] are final.
    pub(super) fn next_item(&mut self) -> io::Result<SegmentItem> {
        let start = self.offset;
        if start >= self.end {
            return Ok(SegmentItem::End);
        }
        if let Some(header) = self.header_at(start)? {
            self.offset = start + header.header_bytes() + header.body_bytes();
            return Ok(SegmentItem::Record { offset: start, header });
        }
        // The reader resynchronises at the next valid header.
        let mut at = start + 1;
        while at < self.end {
            let Some(candidate) = self.find_magic(at)? else { break };
            if self.header_at(candidate)?.is_some() {
                self.offset = candidate;
                return Ok(SegmentItem::Damage { offset: start, length: candidate - start });
            }
            at = candidate + 1;
        }
        self.offset = self.end;
        Ok(SegmentItem::Torn { offset: start })
    }

    /// Returns the offset of the next item.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Fills `bytes` from `offset` on.
    pub(super) fn read_into(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_at(bytes, offset)
    }

    /// Reads `length` bytes at `offset`.
    pub(super) fn read(&self, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        // `length` comes from a valid header, so it is bounded.
        let mut bytes = vec![0; length as usize];
        self.file.read_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    fn header_at(&mut self, offset: u64) -> io::Result<Option<RecordHeader>> {
        let (salt, end) = (self.salt, self.end);
        let Some(length) = RecordHeader::claimed_bytes(self.bytes_at(offset, COMMON_BYTES)?) else { return Ok(None) };
        let header = RecordHeader::decode(self.bytes_at(offset, length)?, salt, offset);
        Ok(header.filter(|header| offset + header.header_bytes() + header.body_bytes() <= end))
    }

    fn find_magic(&mut self, mut at: u64) -> io::Result<Option<u64>> {
        loop {
            let bytes = self.bytes_at(at, MAX_WINDOW_BYTES)?;
            if bytes.len() < MAGIC.len() {
                return Ok(None);
            }
            if let Some(found) = bytes.windows(MAGIC.len()).position(|window| window == MAGIC) {
                return Ok(Some(at + found as u64));
            }
            at += (bytes.len() - (MAGIC.len() - 1)) as u64;
        }
    }

    /// Returns `length` bytes at `offset`, fewer only at the end.
    fn bytes_at(&mut self, offset: u64, length: usize) -> io::Result<&[u8]> {
        let wanted = self.end.saturating_sub(offset).min(length as u64) as usize;
        let inside =
            offset >= self.window_offset && offset + wanted as u64 <= self.window_offset + self.window.len() as u64;
        if !inside {
            // A nearby offset suggests small records, so the window grows. A distant one means that a large body was
            // skipped, and a large window would mostly read payload.
            let past = offset.checked_sub(self.window_offset + self.window.len() as u64);
            let near = offset >= self.window_offset && past.is_none_or(|past| past < MIN_WINDOW_BYTES as u64);
            let grown = if near { self.window_bytes * 2 } else { MIN_WINDOW_BYTES };
            self.window_bytes = grown.min(MAX_WINDOW_BYTES);
            let fill = self.end.saturating_sub(offset).min(self.window_bytes.max(wanted) as u64) as usize;
            self.window.resize(fill, 0);
            self.window_offset = offset;
            if let Err(error) = self.file.read_at(&mut self.window, offset) {
                self.window.clear();
                return Err(error);
            }
        }
        let start = (offset - self.window_offset) as usize;
        Ok(&self.window[start..start + wanted])
    }
}
