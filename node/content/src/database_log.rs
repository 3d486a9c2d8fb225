//! Reads an SQLite database's write-ahead log or rollback journal, to give the database the content that SQLite would
//! see (sqlite.org/fileformat2.html, "The Rollback Journal" and "The Write-Ahead Log"). Every function blocks.

use std::{collections::BTreeMap, fs::File, io};

use p2p_node_platform::{FileHandle as _, PositionedIo as _};
use p2p_protocol::two_way::DatabaseLog;

/// The magic number of a write-ahead log. Its lowest bit is set if the checksums are computed over big-endian words.
const LOG_MAGIC: u32 = 0x377f_0682;
const LOG_HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
const JOURNAL_MAGIC: &[u8] = b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7";
const JOURNAL_HEADER_BYTES: usize = 28;
/// A journal's checksum covers one byte in this many.
const CHECKSUM_STRIDE: usize = 200;
/// By how much a database may be larger than its file and its log together. A damaged log could declare terabytes.
const MAX_UNWRITTEN_BYTES: u64 = 1 << 20;

/// The pages that a log puts into its database.
#[derive(Debug)]
pub struct LoggedPages {
    page_bytes: u64,
    size: u64,
    /// Maps the offset of each page in the database to the offset of its content in the log.
    pages: BTreeMap<u64, u64>,
}

fn word(bytes: &[u8], index: usize) -> u32 {
    u32::from_be_bytes(bytes.as_chunks().0[index])
}

fn is_page_size(bytes: u32) -> bool {
    bytes.is_power_of_two() && (512..=65_536).contains(&bytes)
}

impl LoggedPages {
    /// Reads the log of a database file of `database_bytes`. Returns `None` if SQLite would ignore the log.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub fn read(kind: DatabaseLog, log: &File, database_bytes: u64) -> io::Result<Option<Self>> {
        let log_bytes = log.status()?.size;
        let read = match kind {
            DatabaseLog::WriteAhead => Self::read_frames(log, log_bytes, database_bytes)?,
            DatabaseLog::Journal => Self::read_journal(log, log_bytes)?,
        };
        Ok(read.filter(|pages| pages.size <= database_bytes + log_bytes + MAX_UNWRITTEN_BYTES))
    }

    /// Reads the committed transactions of a write-ahead log.
    fn read_frames(log: &File, log_bytes: u64, database_bytes: u64) -> io::Result<Option<Self>> {
        let mut header = [0; LOG_HEADER_BYTES];
        if log_bytes < header.len() as u64 {
            return Ok(None);
        }
        log.read_exact_at(&mut header, 0)?;
        let decode = if word(&header, 0) == LOG_MAGIC { u32::from_le_bytes } else { u32::from_be_bytes };
        let add = |[mut first, mut second]: [u32; 2], bytes: &[u8]| {
            for [one, other] in bytes.as_chunks().0.as_chunks().0 {
                first = first.wrapping_add(decode(*one)).wrapping_add(second);
                second = second.wrapping_add(decode(*other)).wrapping_add(first);
            }
            [first, second]
        };
        let mut checksum = add([0, 0], &header[..24]);
        let is_sound = word(&header, 0) & !1 == LOG_MAGIC && checksum == [word(&header, 6), word(&header, 7)];
        if !is_sound || !is_page_size(word(&header, 2)) {
            return Ok(None);
        }
        let page_bytes = u64::from(word(&header, 2));
        let mut logged = Self { page_bytes, size: database_bytes, pages: BTreeMap::new() };
        let mut uncommitted = Vec::new();
        let mut frame = vec![0; FRAME_HEADER_BYTES + page_bytes as usize];
        let last_start = log_bytes.saturating_sub(frame.len() as u64);
        for start in (LOG_HEADER_BYTES as u64..=last_start).step_by(frame.len()) {
            log.read_exact_at(&mut frame, start)?;
            checksum = add(add(checksum, &frame[..8]), &frame[FRAME_HEADER_BYTES..]);
            let [number, pages_after_commit] = [0, 1].map(|index| u64::from(word(&frame, index)));
            // A log that was restarted has new salts, and stale frames with the old salts at its end.
            let has_salts = frame[8..16] == header[16..24];
            if number == 0 || !has_salts || checksum != [word(&frame, 4), word(&frame, 5)] {
                break;
            }
            uncommitted.push(((number - 1) * page_bytes, start + FRAME_HEADER_BYTES as u64));
            if pages_after_commit > 0 {
                logged.size = pages_after_commit * page_bytes;
                logged.pages.extend(uncommitted.drain(..));
            }
        }
        Ok(Some(logged))
    }

    /// Reads the pages that an unfinished transaction has overwritten. A journal is a series of segments, each of which
    /// starts with a header that fills one sector.
    fn read_journal(log: &File, log_bytes: u64) -> io::Result<Option<Self>> {
        let header_at = |start: u64| {
            let mut header = [0; JOURNAL_HEADER_BYTES];
            if start + header.len() as u64 <= log_bytes {
                log.read_exact_at(&mut header, start)?;
            }
            io::Result::Ok(header.starts_with(JOURNAL_MAGIC).then_some(header))
        };
        let Some(first) = header_at(0)? else { return Ok(None) };
        let [original_pages, sector_bytes, page_bytes] = [4, 5, 6].map(|index| u64::from(word(&first, index)));
        if !is_page_size(word(&first, 6)) || !sector_bytes.is_power_of_two() || sector_bytes < 32 {
            return Ok(None);
        }
        let mut logged = Self { page_bytes, size: original_pages * page_bytes, pages: BTreeMap::new() };
        // A record is a page number, the page and a checksum.
        let mut record = vec![0; 4 + page_bytes as usize + 4];
        let mut start = 0;
        while let Some(header) = header_at(start)? {
            start += sector_bytes;
            // The count is `u32::MAX` if the records extend to the end of the file.
            for _ in 0..word(&header, 2) {
                if start + record.len() as u64 > log_bytes {
                    return Ok(Some(logged));
                }
                log.read_exact_at(&mut record, start)?;
                let (page, checksum) = record[4..].split_at(page_bytes as usize);
                let sampled = page.iter().skip(page.len() % CHECKSUM_STRIDE).step_by(CHECKSUM_STRIDE);
                let sum = sampled.fold(word(&header, 3), |sum, byte| sum.wrapping_add(u32::from(*byte)));
                let number = u64::from(word(&record, 0));
                if number == 0 || sum != word(checksum, 0) {
                    return Ok(Some(logged));
                }
                logged.pages.insert((number - 1) * page_bytes, start + 4);
                start += record.len() as u64;
            }
            start = start.next_multiple_of(sector_bytes);
        }
        Ok(Some(logged))
    }

    /// Returns the size of the database with the log applied.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Applies the log to `bytes`, which are the content of the database file from `offset` on, padded with zeros.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub fn apply(&self, log: &File, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        for (page, in_log) in self.pages.range(offset - offset % self.page_bytes..end) {
            let start = offset.max(*page);
            let part = (start - offset) as usize..(end.min(page + self.page_bytes) - offset) as usize;
            log.read_exact_at(&mut bytes[part], in_log + (start - page))?;
        }
        Ok(())
    }

    /// Applies the log to a copy of the database file.
    pub(crate) fn write_into(&self, log: &File, database: &File) -> io::Result<()> {
        let mut page = vec![0; self.page_bytes as usize];
        for (offset, in_log) in self.pages.range(..self.size) {
            log.read_exact_at(&mut page, *in_log)?;
            database.write_all_at(&page, *offset)?;
        }
        database.set_len(self.size)
    }
}
