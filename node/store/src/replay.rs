//! Replays the whole log, or its unindexed tail, into the index.

use std::path::Path;

use bytes::Bytes;
use p2p_protocol::Chunk;

use super::{
    StoreError,
    change_set::{IndexChangeSet, RecordRef},
    disk::DiskFile,
    index::table::{IndexTable, LogPosition},
    log::{RecordLog as _, SegmentLog, io_error},
    overwrite::is_overwritten,
    record::{LogRecord, RecordHeader, SegmentSalt},
    salvage::SalvagedFile,
    segment::{self, LogLocation, SEGMENT_HEADER_BYTES, SegmentItem, SegmentReader},
};

/// Number of records whose changes are applied to the index in one batch.
const REPLAY_BATCH: usize = 64;

/// Replays the log from `from`, or from the start, and truncates a torn tail of the active segment.
pub(super) fn replay(table: &IndexTable, log: &mut SegmentLog, from: Option<LogPosition>) -> Result<(), StoreError> {
    let segments = log.all();
    let directory = log.directory().to_owned();
    if let Some((number, ..)) = segments.last() {
        // Indexed records must be durable, because a repeated put is acknowledged without another sync.
        log.rewrite_tail(from.filter(|from| from.segment == *number).map_or(SEGMENT_HEADER_BYTES, |from| from.offset))?;
    }
    // If the index's position is in a sealed segment, it must be advanced, because compaction may delete that segment.
    let mut changed = from.is_none_or(|from| from.segment != log.position().segment);
    for (index, (number, salt, length)) in segments.iter().copied().enumerate() {
        let head = index + 1 == segments.len();
        let start = match from {
            Some(position) if number < position.segment => continue,
            Some(position) if number == position.segment => position.offset,
            _ => SEGMENT_HEADER_BYTES,
        };
        let path = segment::path(&directory, number);
        let Some(salt) = salt else {
            tracing::warn!(segment = %path.display(), "cannot index a data file because its header is damaged");
            continue;
        };
        if start >= length {
            continue;
        }
        let file = log.disk().open(&path, false).map_err(|e| io_error("opening", &path, e))?;
        let mut replayer = SegmentReplay { table, number, salt, path: &path, verify: head, end: start, replayed: 0 };
        replayer.replay(&SalvagedFile::new(file), length)?;
        changed |= replayer.replayed > 0;
        if head && replayer.end < length {
            let torn = length - replayer.end;
            tracing::warn!(segment = %path.display(), bytes = torn, "discarded an incomplete write at the end of a data file");
            log.truncate(replayer.end)?;
        }
    }
    if changed {
        // The position moves to the end of the log, even if the log is empty.
        IndexChangeSet::replay(table).apply(&[], &log.position())?;
    }
    // The sync is needed even if nothing was replayed: the previous process may have died before syncing, and the
    // segment that holds the durable position must not be deleted first.
    table.index().sync()?;
    Ok(())
}

/// The replay of one segment.
struct SegmentReplay<'a> {
    table: &'a IndexTable,
    number: u32,
    salt: SegmentSalt,
    path: &'a Path,
    /// Whether to hash payloads. Set for the active segment, whose last batch a power cut may have torn.
    verify: bool,
    /// End offset of the last valid record.
    end: u64,
    replayed: u64,
}

impl SegmentReplay<'_> {
    fn replay(&mut self, file: &dyn DiskFile, length: u64) -> Result<(), StoreError> {
        let mut walk = SegmentReader::new(file, self.salt, self.end, length);
        let mut changes = IndexChangeSet::replay(self.table);
        loop {
            let step = walk.next_item().map_err(|e| io_error("reading", self.path, e))?;
            match step {
                SegmentItem::Record { offset, header } => {
                    let end = offset + header.header_bytes() + header.body_bytes();
                    if self.add_record(&walk, &mut changes, offset, header)? {
                        self.end = end;
                        self.replayed += 1;
                    } else {
                        tracing::warn!(segment = %self.path.display(), offset, "skipping a damaged record in a data file");
                    }
                }
                SegmentItem::Damage { offset, length } => {
                    tracing::warn!(segment = %self.path.display(), offset, bytes = length, "skipping a damaged part of a data file");
                }
                SegmentItem::Torn { offset } => {
                    if !self.verify {
                        tracing::warn!(segment = %self.path.display(), offset, bytes = length - offset, "skipping the damaged end of a data file");
                    }
                    break;
                }
                SegmentItem::End => break,
            }
            if changes.len() >= REPLAY_BATCH {
                let full = std::mem::replace(&mut changes, IndexChangeSet::replay(self.table));
                full.apply(&[], &self.position())?;
            }
        }
        changes.apply(&[], &self.position())
    }

    fn position(&self) -> LogPosition {
        LogPosition { segment: self.number, salt: self.salt, offset: self.end }
    }

    /// Adds a record to the change set. Returns `false` if its body is damaged.
    fn add_record(
        &self,
        walk: &SegmentReader<'_>,
        changes: &mut IndexChangeSet<'_>,
        offset: u64,
        head: RecordHeader,
    ) -> Result<bool, StoreError> {
        let location = LogLocation { segment: self.number, offset };
        let body_offset = offset + head.header_bytes();
        let body = || walk.read(body_offset, head.body_bytes()).map_err(|e| io_error("reading", self.path, e));
        match head {
            RecordHeader::Chunk(entry, payload_bytes) => {
                if self.verify {
                    let payload = Bytes::from(body()?);
                    if Chunk::unpack(entry, payload.clone()).is_err() {
                        // An overwritten payload is not damage: a later record removed or moved the chunk.
                        return Ok(is_overwritten(&payload));
                    }
                }
                changes.put_chunk(entry.key(), entry, payload_bytes, RecordRef::Log(location))?;
            }
            RecordHeader::Deletion(entry, reason, _) => changes.drop_chunk(entry, reason)?,
            // Records of a newer version are skipped, and compaction leaves them in place.
            RecordHeader::Unknown { .. } => {}
            RecordHeader::Value { .. } | RecordHeader::Unset { .. } => {
                let body = body()?;
                let is_overwritten = head.is_overwritten_value(&body);
                match head.value_record(body) {
                    Some(record) => changes.add(&record, RecordRef::Log(location))?,
                    None => return Ok(is_overwritten),
                }
            }
        }
        Ok(true)
    }
}

/// Syncs the log and indexes `records`, which were just appended at `locations`.
pub(super) fn index_appended(
    table: &IndexTable,
    log: &mut SegmentLog,
    records: &[LogRecord],
    locations: &[LogLocation],
) -> Result<(), StoreError> {
    log.sync()?;
    let mut changes = IndexChangeSet::replay(table);
    for (number, record) in records.iter().enumerate() {
        changes.add(record, RecordRef::Batch(number))?;
    }
    changes.apply(locations, &log.position())
}
