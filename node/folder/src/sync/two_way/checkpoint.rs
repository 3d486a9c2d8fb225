//! Distinguishes an SQLite checkpoint from a real write (sqlite.org/fileformat2.html, "The Write-Ahead Log").
//!
//! Even a program that only reads a database moves the log's pages into it on closing. The digest of a database with a
//! log therefore consists of a marker, part of the plain digest, and part of the digest that the database will have
//! after a checkpoint.

use std::{collections::BTreeMap, fs::File, io, ops::RangeFrom};

use p2p_node_platform::{FileHandle as _, PositionedIo as _};

use super::entry::EntryDigest;

const MARK: &[u8; 4] = b"wal1";
const CHECKPOINTED: RangeFrom<usize> = 18..;
/// The magic number of a write-ahead log. Its lowest bit is set if the checksums are computed over big-endian words.
const LOG_MAGIC: u32 = 0x377f_0682;
const LOG_HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// The size of one read. It is a multiple of every possible page size.
const READ_BYTES: u64 = 1 << 20;

pub(super) fn is_marked(digest: &EntryDigest) -> bool {
    digest.starts_with(MARK)
}

/// Returns whether a checkpoint explains the difference between two digests.
pub(super) fn has_same_pages(old: &EntryDigest, new: &EntryDigest) -> bool {
    old[CHECKPOINTED] == new[CHECKPOINTED]
}

/// Returns the digest of an entry, combined from its `plain` digest and the result of [`hash_checkpointed`].
pub(super) fn marked(mut plain: EntryDigest, checkpointed: Option<EntryDigest>) -> EntryDigest {
    if let Some(checkpointed) = checkpointed {
        plain[..MARK.len()].copy_from_slice(MARK);
        plain[CHECKPOINTED].copy_from_slice(&checkpointed[CHECKPOINTED]);
    }
    plain
}

/// Hashes the content that `database` would have after a checkpoint. Returns `None` if `log` is not a valid write-ahead
/// log for it. Blocks.
pub(super) fn hash_checkpointed(database: &File, log: &File) -> io::Result<Option<EntryDigest>> {
    let hash = match CommittedFrames::read(log) {
        Ok(Some(frames)) => frames.hash(database, log),
        other => other.map(|_| None),
    };
    match hash {
        Err(why) if why.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        hash => hash,
    }
}

/// The committed transactions in a write-ahead log.
struct CommittedFrames {
    page_bytes: usize,
    /// The size of the database in bytes after the last committed transaction.
    size: Option<u64>,
    /// Maps the offset of each changed database page to the offset of its newest copy in the log.
    pages: BTreeMap<u64, u64>,
}

fn word(bytes: &[u8], index: usize) -> u32 {
    u32::from_be_bytes(bytes.as_chunks().0[index])
}

impl CommittedFrames {
    fn read(log: &File) -> io::Result<Option<Self>> {
        let mut header = [0; LOG_HEADER_BYTES];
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
        let page_bytes = word(&header, 2) as usize;
        let has_page_size = page_bytes.is_power_of_two() && (512..=65_536).contains(&page_bytes);
        if word(&header, 0) & !1 != LOG_MAGIC || !has_page_size || checksum != [word(&header, 6), word(&header, 7)] {
            return Ok(None);
        }
        let mut frames = Self { page_bytes, size: None, pages: BTreeMap::new() };
        let mut uncommitted = Vec::new();
        let mut frame = vec![0; FRAME_HEADER_BYTES + page_bytes];
        let last_start = log.status()?.size.saturating_sub(frame.len() as u64);
        for start in (LOG_HEADER_BYTES as u64..=last_start).step_by(frame.len()) {
            log.read_exact_at(&mut frame, start)?;
            checksum = add(add(checksum, &frame[..8]), &frame[FRAME_HEADER_BYTES..]);
            let [number, pages_after_commit] = [0, 1].map(|index| u64::from(word(&frame, index)));
            // A log that was restarted has new salts, and stale frames with the old salts at its end.
            let has_salts = frame[8..16] == header[16..24];
            if number == 0 || !has_salts || checksum != [word(&frame, 4), word(&frame, 5)] {
                break;
            }
            uncommitted.push(((number - 1) * page_bytes as u64, start + FRAME_HEADER_BYTES as u64));
            if pages_after_commit > 0 {
                frames.size = Some(pages_after_commit * page_bytes as u64);
                frames.pages.extend(uncommitted.drain(..));
            }
        }
        Ok(Some(frames))
    }

    fn hash(&self, database: &File, log: &File) -> io::Result<Option<EntryDigest>> {
        let old_size = database.status()?.size;
        let size = self.size.unwrap_or(old_size);
        // Bound the work, because a damaged log could declare a size of terabytes.
        if size > old_size + log.status()?.size + READ_BYTES {
            return Ok(None);
        }
        let mut hasher = blake3::Hasher::new();
        for start in (0..size).step_by(READ_BYTES as usize) {
            let end = size.min(start + READ_BYTES);
            let mut bytes = vec![0; (end - start) as usize];
            database.read_exact_at(&mut bytes[..(old_size.clamp(start, end) - start) as usize], start)?;
            for (offset, in_log) in self.pages.range(start..end) {
                log.read_exact_at(&mut bytes[(offset - start) as usize..][..self.page_bytes], *in_log)?;
            }
            hasher.update(&bytes);
        }
        Ok(Some(hasher.finalize().into()))
    }
}
