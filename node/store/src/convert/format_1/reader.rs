//! Reads the records of a format 1 segment (protocol/SPEC.md, "Format 1"), skipping damaged parts.

use std::io;

use bytes::Bytes;
use p2p_protocol::{Chunk, ChunkRef, Cid, Codec, MAX_CHUNK_BYTES, Multihash, cid::MULTIHASH_BYTES};

use crate::{
    disk::DiskFile,
    record::{
        DeletionReason, LogRecord, MAGIC, MAX_KEY_BYTES, MAX_VALUE_BYTES, SegmentSalt, array, body_checksum,
        first_eight,
    },
    segment::is_unreadable,
};

/// Size of the segment header, which is stored twice at the start of the file.
const SEGMENT_HEADER_BYTES: usize = 64;
/// Header sizes of a value record and of any other record.
const VALUE_HEADER_BYTES: usize = 32;
const RECORD_HEADER_BYTES: usize = 96;
/// Minimum read size, so that one call covers many small records.
const WINDOW_BYTES: usize = 256 * 1024;
/// The unit in which a disk loses data.
const SECTOR_BYTES: usize = 4096;

/// The kinds of records.
const CHUNK: u8 = 1;
const AMENDMENT: u8 = 2;
const DELETION: u8 = 3;
const VALUE: u8 = 4;
/// Deletion reason for a damaged chunk, which must be fetched again.
const DAMAGED: u8 = 2;

/// Sequential reader of a format 1 segment.
pub(super) struct OldSegment<'a> {
    window: SegmentBuffer<'a>,
    salt: SegmentSalt,
    offset: u64,
    /// Bytes skipped so far because they belong to no intact record.
    pub(super) damaged_bytes: u64,
}

impl<'a> OldSegment<'a> {
    /// Starts reading a segment. Returns `None` if the file has no intact format 1 header.
    pub(super) fn open(file: &'a dyn DiskFile, number: u32) -> io::Result<Option<Self>> {
        let mut window = SegmentBuffer { file, end: file.length()?, start: 0, bytes: Vec::new() };
        let start = [&b"p2p-node"[..], &1_u32.to_be_bytes(), &number.to_be_bytes()].concat();
        let (headers, _) = window.read(0, 2 * SEGMENT_HEADER_BYTES)?.as_chunks::<SEGMENT_HEADER_BYTES>();
        let salt = headers.iter().find_map(|header| {
            let (fields, sum) = header.split_at(SEGMENT_HEADER_BYTES - 8);
            let valid = fields.starts_with(&start) && first_eight(blake3::Hasher::new().update(fields)) == sum;
            array(fields, 16).filter(|_| valid).map(SegmentSalt)
        });
        Ok(salt.map(|salt| Self { window, salt, offset: 2 * SEGMENT_HEADER_BYTES as u64, damaged_bytes: 0 }))
    }

    /// Returns the next intact record, converted to format 2. Skips amendments, which recorded why a chunk was kept.
    pub(super) fn next_record(&mut self) -> io::Result<Option<LogRecord>> {
        while self.offset < self.window.end {
            let Some((head, body_bytes)) =
                valid_header(self.window.read(self.offset, RECORD_HEADER_BYTES)?, self.salt, self.offset)
            else {
                let ahead = self.window.read(self.offset + 1, SECTOR_BYTES)?;
                let skipped = 1 + ahead.iter().take_while(|byte| **byte != MAGIC[0]).count() as u64;
                self.offset += skipped;
                self.damaged_bytes += skipped;
                continue;
            };
            let body = Bytes::copy_from_slice(self.window.read(self.offset + head.len() as u64, body_bytes)?);
            let length = (head.len() + body.len()) as u64;
            self.offset += length;
            match decode(&head, body) {
                Some(record) => return Ok(Some(record)),
                None if head[4] == AMENDMENT => {}
                None => self.damaged_bytes += length,
            }
        }
        Ok(None)
    }
}

/// Returns the header at the start of `bytes` and its body length, if its checksum matches `salt` and `offset`.
fn valid_header(bytes: &[u8], salt: SegmentSalt, offset: u64) -> Option<(Vec<u8>, usize)> {
    let kind = *bytes.strip_prefix(&MAGIC)?.first()?;
    let head = bytes.get(..if kind == VALUE { VALUE_HEADER_BYTES } else { RECORD_HEADER_BYTES })?;
    let (fields, sum) = head.split_at(head.len() - 8);
    if first_eight(blake3::Hasher::new().update(&salt.0).update(&offset.to_be_bytes()).update(fields)) != sum {
        return None;
    }
    let body_bytes = match kind {
        CHUNK => decode_chunk(head)?.length as usize,
        VALUE => value_lengths(head).map(|(key, value)| key + value)?,
        _ => 0,
    };
    Some((head.to_vec(), body_bytes))
}

/// Decodes a record. Returns `None` if the body is damaged, or if format 2 has no such kind of record.
fn decode(head: &[u8], body: Bytes) -> Option<LogRecord> {
    match head[4] {
        CHUNK => {
            let entry = decode_chunk(head)?;
            Some(LogRecord::Chunk(entry, Chunk::verify(entry.cid, body).ok()?.into_bytes()))
        }
        DELETION => {
            let reason = if head[9] == DAMAGED { DeletionReason::Damaged } else { DeletionReason::Removed };
            Some(LogRecord::Deletion(decode_chunk(head)?, reason, None))
        }
        VALUE => {
            let (key, value) = body.split_at_checked(value_lengths(head)?.0)?;
            let intact = body_checksum(key, value) == array(head, 12)?;
            intact.then(|| LogRecord::Value(body.slice_ref(key), body.slice_ref(value)))
        }
        _ => None,
    }
}

fn decode_chunk(head: &[u8]) -> Option<ChunkRef> {
    let codec = Codec::from_code(u64::from(head[5]))?;
    let length = u32::from_be_bytes(array(head, 12)?);
    let hash = Multihash::from_bytes(head.get(16..16 + MULTIHASH_BYTES)?).ok()?;
    (length as usize <= MAX_CHUNK_BYTES).then_some(ChunkRef { cid: Cid { codec, hash }, length })
}

/// Returns the key and value lengths from a value header.
fn value_lengths(head: &[u8]) -> Option<(usize, usize)> {
    let key = usize::from(u16::from_be_bytes(array(head, 6)?));
    let value = u32::from_be_bytes(array(head, 8)?) as usize;
    (key <= MAX_KEY_BYTES && value <= MAX_VALUE_BYTES).then_some((key, value))
}

/// Buffer holding the most recently read part of a file.
struct SegmentBuffer<'a> {
    file: &'a dyn DiskFile,
    end: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl SegmentBuffer<'_> {
    /// Reads `length` bytes at `offset`, fewer only at the end. Bad sectors read as zeros and so fail their checksums.
    fn read(&mut self, offset: u64, length: usize) -> io::Result<&[u8]> {
        let until = self.end.min(offset + length as u64);
        if offset < self.start || until > self.start + self.bytes.len() as u64 {
            self.start = offset - offset % SECTOR_BYTES as u64;
            let filled = until.max(self.start + WINDOW_BYTES as u64).min(self.end);
            self.bytes.resize((filled - self.start) as usize, 0);
            match self.file.read_at(&mut self.bytes, self.start) {
                Err(error) if is_unreadable(&error) => self.read_by_sectors()?,
                other => other?,
            }
        }
        Ok(&self.bytes[(offset - self.start) as usize..(until - self.start) as usize])
    }

    fn read_by_sectors(&mut self) -> io::Result<()> {
        for (sector, offset) in self.bytes.chunks_mut(SECTOR_BYTES).zip((self.start..).step_by(SECTOR_BYTES)) {
            match self.file.read_at(sector, offset) {
                Err(error) if is_unreadable(&error) => sector.fill(0),
                other => other?,
            }
        }
        Ok(())
    }
}
