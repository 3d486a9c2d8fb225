//! Reads the records of a segment of format 1 (protocol/SPEC.md, "Format 1"), and steps over damage.

use std::io;

use bytes::Bytes;
use p2p_protocol::{Chunk, Cid, Codec, MAX_CHUNK_BYTES, Multihash, cid::MULTIHASH_BYTES};

use crate::store::{
    Entry,
    disk::DiskFile,
    record::{Gone, MAGIC, MAX_KEY_BYTES, MAX_VALUE_BYTES, Record, Salt, array, body_checksum, first_eight},
    segment::unreadable,
};

/// Bytes of a segment's header, which stands twice at its start.
const HEADER_BYTES: usize = 64;
/// Bytes of the header of a value, and of any other record.
const VALUE_HEAD_BYTES: usize = 32;
const HEAD_BYTES: usize = 96;
/// The least that is read at once: many small records a call.
const WINDOW_BYTES: usize = 256 * 1024;
/// What a disk loses at once.
const SECTOR_BYTES: usize = 4096;

/// The kinds of records.
const CHUNK: u8 = 1;
const AMENDMENT: u8 = 2;
const DELETION: u8 = 3;
const VALUE: u8 = 4;
/// The reason of a deletion whose chunk is to be fetched again.
const DAMAGED: u8 = 2;

/// A segment of format 1 that is read from its start to its end.
pub(super) struct OldSegment<'a> {
    window: ReadWindow<'a>,
    salt: Salt,
    offset: u64,
    /// Bytes so far that belong to no intact record.
    pub(super) damaged_bytes: u64,
}

impl<'a> OldSegment<'a> {
    /// `None`: the file has no intact header of format 1.
    pub(super) fn open(file: &'a dyn DiskFile, number: u32) -> io::Result<Option<Self>> {
        let mut window = ReadWindow { file, end: file.length()?, start: 0, bytes: Vec::new() };
        let start = [&b"p2p-node"[..], &1_u32.to_be_bytes(), &number.to_be_bytes()].concat();
        let salt = window.read(0, 2 * HEADER_BYTES)?.chunks_exact(HEADER_BYTES).find_map(|header| {
            let (fields, sum) = header.split_at(HEADER_BYTES - 8);
            let valid = fields.starts_with(&start) && first_eight(blake3::Hasher::new().update(fields)) == sum;
            array(fields, 16).filter(|_| valid).map(Salt)
        });
        Ok(salt.map(|salt| Self { window, salt, offset: 2 * HEADER_BYTES as u64, damaged_bytes: 0 }))
    }

    /// Returns the next intact record as format 2 has it. Amendments, which said why a chunk is kept, are skipped.
    pub(super) fn next_record(&mut self) -> io::Result<Option<Record>> {
        while self.offset < self.window.end {
            let Some((head, body_bytes)) =
                valid_head(self.window.read(self.offset, HEAD_BYTES)?, self.salt, self.offset)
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

/// The header at the start of `bytes` and the length of its body, if it was written at `offset` of this segment.
fn valid_head(bytes: &[u8], salt: Salt, offset: u64) -> Option<(Vec<u8>, usize)> {
    let kind = *bytes.strip_prefix(&MAGIC)?.first()?;
    let head = bytes.get(..if kind == VALUE { VALUE_HEAD_BYTES } else { HEAD_BYTES })?;
    let (fields, sum) = head.split_at(head.len() - 8);
    if first_eight(blake3::Hasher::new().update(&salt.0).update(&offset.to_be_bytes()).update(fields)) != sum {
        return None;
    }
    let body_bytes = match kind {
        CHUNK => entry(head)?.length as usize,
        VALUE => value_lengths(head).map(|(key, value)| key + value)?,
        _ => 0,
    };
    Some((head.to_vec(), body_bytes))
}

/// `None`: the body is damaged, or format 2 has no such record.
fn decode(head: &[u8], body: Bytes) -> Option<Record> {
    match head[4] {
        CHUNK => {
            let entry = entry(head)?;
            Some(Record::Chunk(entry, Chunk::verify(entry.cid, body).ok()?.into_bytes()))
        }
        DELETION => {
            let reason = if head[9] == DAMAGED { Gone::Damaged } else { Gone::Removed };
            Some(Record::Deletion(entry(head)?, reason, None))
        }
        VALUE => {
            let (key, value) = body.split_at_checked(value_lengths(head)?.0)?;
            let intact = body_checksum(key, value) == array(head, 12)?;
            intact.then(|| Record::Value(body.slice_ref(key), body.slice_ref(value)))
        }
        _ => None,
    }
}

fn entry(head: &[u8]) -> Option<Entry> {
    let codec = Codec::from_code(u64::from(head[5]))?;
    let length = u32::from_be_bytes(array(head, 12)?);
    let hash = Multihash::from_bytes(head.get(16..16 + MULTIHASH_BYTES)?).ok()?;
    (length as usize <= MAX_CHUNK_BYTES).then_some(Entry { cid: Cid { codec, hash }, length })
}

/// Bytes of the key and of the value.
fn value_lengths(head: &[u8]) -> Option<(usize, usize)> {
    let key = usize::from(u16::from_be_bytes(array(head, 6)?));
    let value = u32::from_be_bytes(array(head, 8)?) as usize;
    (key <= MAX_KEY_BYTES && value <= MAX_VALUE_BYTES).then_some((key, value))
}

/// The part of a file that was read last.
struct ReadWindow<'a> {
    file: &'a dyn DiskFile,
    end: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl ReadWindow<'_> {
    /// Returns `length` bytes from `offset` on, fewer only at the end. Bad sectors read as zeros, which checksums notice.
    fn read(&mut self, offset: u64, length: usize) -> io::Result<&[u8]> {
        let until = self.end.min(offset + length as u64);
        if offset < self.start || until > self.start + self.bytes.len() as u64 {
            self.start = offset - offset % SECTOR_BYTES as u64;
            let filled = until.max(self.start + WINDOW_BYTES as u64).min(self.end);
            self.bytes.resize((filled - self.start) as usize, 0);
            match self.file.read_at(&mut self.bytes, self.start) {
                Err(error) if unreadable(&error) => self.read_by_sectors()?,
                other => other?,
            }
        }
        Ok(&self.bytes[(offset - self.start) as usize..(until - self.start) as usize])
    }

    fn read_by_sectors(&mut self) -> io::Result<()> {
        for (sector, offset) in self.bytes.chunks_mut(SECTOR_BYTES).zip((self.start..).step_by(SECTOR_BYTES)) {
            match self.file.read_at(sector, offset) {
                Err(error) if unreadable(&error) => sector.fill(0),
                other => other?,
            }
        }
        Ok(())
    }
}
