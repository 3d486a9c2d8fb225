//! Implements the scrub, which verifies every chunk sequentially in log order, in resumable steps.
//!
//! A pass runs from the first segment to where the log ended when the pass began; newer chunks wait for the next pass.
//! A chunk that compaction moves before the pass reaches it is verified by the compaction, and may be read twice.
//! Locations only increase, so no chunk can move behind the cursor.
//!
//! The pass also overwrites removed chunks (`overwrite.rs`), and compresses the chunks that an earlier format stored
//! uncompressed.

use std::{ops::Range, path::Path, sync::Arc};

use p2p_node_platform::if_found;
use p2p_protocol::{Chunk, ChunkRef, Key, Multihash, compression::compress};
use tokio::task;

use super::{
    RecordKind, Store, StoreError, WriterAccess,
    disk::Disk,
    index::paged,
    log::io_error,
    overwrite::{Overwriter, is_overwritten},
    record::{HEADER_BYTES, LogRecord, RecordHeader},
    segment::{self, LogLocation, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentItem, SegmentReader},
    shared::{StoreState, StoreVolume},
    writer::WriteRequest,
};

/// Maximum records per step: about 0.1 s of small records.
const STEP_RECORDS: usize = 16 * 1024;
/// Maximum number of newly compressed records that are written in one commit.
const MOVED_RECORDS: usize = 256;
/// Index entries per page when searching for the chunks of an unreadable range.
const PAGE: usize = 1024;

/// Position and end of a scrub pass. Serialises to 24 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubCursor {
    next: LogLocation,
    end: LogLocation,
}

impl ScrubCursor {
    /// Serialises the cursor.
    pub fn to_bytes(&self) -> [u8; 24] {
        let mut out = [0; 24];
        out[..12].copy_from_slice(&self.next.to_bytes());
        out[12..].copy_from_slice(&self.end.to_bytes());
        out
    }

    /// Deserialises a cursor, or returns `None` if `bytes` has the wrong length. A cursor from another store merely
    /// causes a partial pass.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let location = |at| LogLocation::decode(bytes, at);
        if bytes.len() == 24 { Some(Self { next: location(0)?, end: location(12)? }) } else { None }
    }
}

/// Result of one scrub step.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScrubStep {
    /// Start of the next step, or `None` if the pass is complete.
    pub next: Option<ScrubCursor>,
    /// Number of chunks verified.
    pub chunks: u64,
    /// Total uncompressed size of the verified chunks, in bytes.
    pub bytes: u64,
    /// Damaged chunks, which have been quarantined, logged and removed.
    pub damaged: Vec<ChunkRef>,
    /// Payload bytes of removed chunks that were overwritten.
    pub overwritten: u64,
}

/// The findings of a scrub step, before the chunks that failed verification are rechecked.
#[derive(Default)]
struct ScrubFindings {
    pass: ScrubStep,
    /// Chunks that failed verification. They may only have moved.
    suspects: Vec<ChunkRef>,
    /// Newly compressed records, each with the location of the uncompressed record that it can replace.
    compressed: Vec<(LogLocation, LogRecord)>,
}

impl Store {
    /// Returns whether a chunk is marked as [damaged](Self::damaged) and not yet replaced.
    pub fn is_damaged(&self, hash: &Multihash) -> Result<bool, StoreError> {
        Ok(self.with_index(|table| table.damaged(&Key::from(hash)))?.is_some())
    }

    /// Verifies chunks and overwrites removed ones from `position` on; `None` starts a new pass. Covers about `bytes`
    /// of payload, and at least one chunk. The caller sets the pace. Does nothing for an in-memory store.
    pub async fn scrub_step(&self, position: Option<ScrubCursor>, bytes: u64) -> Result<ScrubStep, StoreError> {
        self.step(position, bytes, ScrubScope::All).await
    }

    /// Like [`scrub_step`](Self::scrub_step), but only overwrites removed chunks, and does not read the others.
    pub async fn overwrite_step(&self, position: Option<ScrubCursor>, bytes: u64) -> Result<ScrubStep, StoreError> {
        self.step(position, bytes, ScrubScope::Removed).await
    }

    async fn step(
        &self,
        position: Option<ScrubCursor>,
        bytes: u64,
        scope: ScrubScope,
    ) -> Result<ScrubStep, StoreError> {
        let shared = Arc::clone(&self.inner.shared);
        let step = move || {
            ScrubReader {
                shared: &shared,
                scope,
                budget: bytes,
                found: ScrubFindings::default(),
                payload: Vec::new(),
                dead_bytes: 0,
            }
            .run(position)
        };
        let found = match &self.inner.writer {
            WriterAccess::Inline(..) => step(),
            WriterAccess::Thread { .. } => task::spawn_blocking(step).await.map_err(|_| StoreError::Closed)?,
        };
        let ScrubFindings { mut pass, suspects, compressed } = self.handle_error(found)?;
        for records in compressed.chunks(MOVED_RECORDS) {
            // The compressed copies need extra space, because the uncompressed records stay on disk until compaction
            // frees them.
            let needed: u64 = records.iter().map(|(_, record)| record.total_bytes()).sum();
            if needed < self.inner.shared.free_on_disk()
                && let Err(error) = self.submit(WriteRequest::Relocate(records.to_vec()), 0).await
            {
                tracing::debug!(%error, "chunks stay uncompressed until the next pass");
            }
        }
        for entry in suspects {
            // `get` reads the chunk again and quarantines it if it is still bad.
            if self.get(&entry.cid.hash).await?.is_none() && self.is_damaged(&entry.cid.hash)? {
                pass.damaged.push(entry);
            }
        }
        Ok(pass)
    }
}

/// The chunks that a step reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScrubScope {
    All,
    Removed,
}

/// State of one scrub step.
struct ScrubReader<'a> {
    shared: &'a StoreState,
    scope: ScrubScope,
    /// Payload bytes after which the step ends.
    budget: u64,
    found: ScrubFindings,
    /// Reused payload buffer.
    payload: Vec<u8>,
    /// Payload bytes read from removed chunks, which also count against the budget.
    dead_bytes: u64,
}

impl ScrubReader<'_> {
    /// Returns whether the step has used its budget.
    fn is_done(&self) -> bool {
        self.found.pass.bytes + self.dead_bytes >= self.budget
    }

    fn run(mut self, position: Option<ScrubCursor>) -> Result<ScrubFindings, StoreError> {
        let Some(StoreVolume { disk, directory, .. }) = &self.shared.volume else { return Ok(self.found) };
        let position = match position {
            Some(position) => position,
            None => {
                let Some(end) = self.shared.with_index(|table| table.position())? else { return Ok(self.found) };
                let end = LogLocation { segment: end.segment, offset: end.offset };
                ScrubCursor { next: LogLocation { segment: 0, offset: 0 }, end }
            }
        };
        let mut numbers = segment::numbers(&**disk, directory)?;
        let ScrubCursor { mut next, end } = position;
        numbers.retain(|number| (next.segment..=end.segment).contains(number));
        for number in numbers {
            if number > next.segment {
                next = LogLocation { segment: number, offset: SEGMENT_HEADER_BYTES };
            }
            let limit = if number == end.segment { end.offset } else { u64::MAX };
            next = match self.scrub_segment(&**disk, directory, next, limit)? {
                Some(offset) => LogLocation { segment: number, offset },
                None => LogLocation { segment: number + 1, offset: SEGMENT_HEADER_BYTES },
            };
            if next.segment == number || (self.is_done() && next.segment <= end.segment) {
                self.found.pass.next = Some(ScrubCursor { next, end });
                return Ok(self.found);
            }
        }
        Ok(self.found)
    }

    /// Scrubs a segment from `from` to `limit`. Returns the offset to resume at if the step ends earlier.
    fn scrub_segment(
        &mut self,
        disk: &dyn Disk,
        directory: &Path,
        from: LogLocation,
        limit: u64,
    ) -> Result<Option<u64>, StoreError> {
        let number = from.segment;
        let path = segment::path(directory, number);
        let opened = if_found(disk.open(&path, false)).map_err(|error| io_error("opening", &path, error))?;
        // A missing segment was just compacted, which verified its live chunks.
        let Some(file) = opened else { return Ok(None) };
        let reading = |error| io_error("reading", &path, error);
        let own = SegmentHeader::read(&*file, number).map_err(reading)?;
        let sidecar = SegmentHeader::read_sidecar(disk, directory, number).map_err(reading)?;
        let length = file.length().map_err(reading)?.min(limit);
        let Some(header) = sidecar.or(own) else {
            // Without a header, only the index can locate the chunks.
            self.suspect_range(number, 0..u64::MAX)?;
            return Ok(None);
        };
        let end = if header.end == 0 { length } else { length.min(header.end) };
        let mut walk = SegmentReader::new(&*file, header.salt, from.offset, end);
        let mut overwriter = Overwriter::new(disk, &path);
        let next = self.scrub_records(&mut walk, number, &path, &mut overwriter);
        overwriter.finish();
        next
    }

    /// Scrubs the records of segment `number`. Returns the offset to resume at if the step ends first.
    fn scrub_records(
        &mut self,
        walk: &mut SegmentReader<'_>,
        number: u32,
        path: &Path,
        overwriter: &mut Overwriter<'_>,
    ) -> Result<Option<u64>, StoreError> {
        for _ in 0..STEP_RECORDS {
            match walk.next_item().map_err(|error| io_error("reading", path, error))? {
                SegmentItem::Record { offset, header: RecordHeader::Chunk(entry, payload_bytes) } => {
                    // The length was bounded when the header was decoded.
                    self.payload.resize(payload_bytes as usize, 0);
                    self.scrub_chunk(walk, LogLocation { segment: number, offset }, entry, overwriter)?;
                }
                SegmentItem::Record { offset, header: header @ RecordHeader::Value { key, .. } } => {
                    self.overwrite_dead_value(walk, LogLocation { segment: number, offset }, header, key, overwriter)?;
                }
                SegmentItem::Record { .. } => {}
                SegmentItem::Damage { offset, length } => self.suspect_range(number, offset..offset + length)?,
                SegmentItem::Torn { offset } => {
                    self.suspect_range(number, offset..u64::MAX)?;
                    return Ok(None);
                }
                SegmentItem::End => return Ok(None),
            }
            if self.is_done() {
                break;
            }
        }
        Ok(Some(walk.offset()))
    }

    /// Verifies a chunk if the index points to `location`, and overwrites it otherwise.
    fn scrub_chunk(
        &mut self,
        walk: &SegmentReader<'_>,
        location: LogLocation,
        entry: ChunkRef,
        overwriter: &mut Overwriter<'_>,
    ) -> Result<(), StoreError> {
        let indexed = self.shared.with_index(|table| table.chunk(&entry.key()))?;
        let indexed = indexed.filter(|indexed| indexed.location == location);
        if indexed.is_some() && self.scope == ScrubScope::Removed {
            return Ok(());
        }
        let at = location.offset + HEADER_BYTES as u64;
        let read = walk.read_into(at, &mut self.payload);
        let Some(indexed) = indexed else {
            self.dead_bytes += self.payload.len() as u64;
            // An unreadable payload is overwritten too, if possible.
            if read.is_err() || !is_overwritten(&self.payload) {
                self.found.pass.overwritten += overwriter.overwrite(at, self.payload.len());
            }
            return Ok(());
        };
        let Multihash { code, digest } = indexed.entry.cid.hash;
        self.found.pass.chunks += 1;
        self.found.pass.bytes += u64::from(entry.length);
        let is_intact = match indexed.is_compressed() {
            true => Chunk::unpack(indexed.entry, self.payload.clone()).is_ok(),
            false => code.digest(&self.payload) == digest,
        };
        if read.is_err() || !is_intact {
            self.found.suspects.push(indexed.entry);
        } else if !indexed.is_compressed()
            && let Some(frame) = compress(&self.payload)
        {
            self.found.compressed.push((location, LogRecord::Chunk(indexed.entry, frame.into())));
        }
        Ok(())
    }

    /// Overwrites the value at `location` if it may name a file, and the index no longer points to it.
    fn overwrite_dead_value(
        &mut self,
        walk: &SegmentReader<'_>,
        location: LogLocation,
        header: RecordHeader,
        key_bytes: usize,
        overwriter: &mut Overwriter<'_>,
    ) -> Result<(), StoreError> {
        let at = location.offset + header.header_bytes();
        let Ok(body) = walk.read(at, header.body_bytes()) else { return Ok(()) };
        let (key, value) = body.split_at(key_bytes);
        if !RecordKind::of(key).is_some_and(RecordKind::names_files) || is_overwritten(value) {
            return Ok(());
        }
        let indexed = self.shared.with_index(|table| table.value(key))?;
        let value_bytes = value.len();
        // A damaged key finds nothing in the index, but its record may be the live one.
        if indexed.is_none_or(|live| live.location != location) && header.value_record(body).is_some() {
            overwriter.overwrite(at + key_bytes as u64, value_bytes);
        }
        Ok(())
    }

    /// Marks all chunks indexed in an unreadable range of a segment as suspects. Each call scans the whole index.
    fn suspect_range(&mut self, number: u32, range: Range<u64>) -> Result<(), StoreError> {
        if self.scope == ScrubScope::Removed {
            return Ok(());
        }
        let shared = self.shared;
        for chunk in paged(PAGE, |after| shared.with_index(|table| table.chunks(after, PAGE))) {
            let (_, indexed) = chunk?;
            if indexed.location.segment == number && range.contains(&indexed.location.offset) {
                self.found.pass.chunks += 1;
                self.found.pass.bytes += u64::from(indexed.entry.length);
                self.found.suspects.push(indexed.entry);
            }
        }
        Ok(())
    }
}
