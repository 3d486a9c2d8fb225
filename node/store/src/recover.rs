//! Index recovery: replays the log's tail into the existing index, or rebuilds the index from the segments.
//!
//! A new index is built in its own directory and replaces the old one once it is complete and synced. Records that only
//! the old index can locate, because a segment or its headers are lost, are appended again if their bytes are intact.
//! Otherwise their chunks are marked as damaged.
//!
//! A rebuild also rewrites the last segment, which holds up to 256 MiB, to make sure that its records are durable.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use p2p_protocol::{Chunk, ChunkRef};

use super::{
    StoreError, UnreadableValue,
    change_set::ChunkCounters,
    disk::Disk,
    index::{
        paged,
        table::{IndexTable, IndexedValue, LogPosition},
    },
    index_scan::scan_index,
    log::{RecordLog as _, SegmentLog, io_error},
    record::{DeletionReason, HEADER_BYTES, LogRecord, RecordHeader, VALUE_HEADER_BYTES, body_checksum},
    replay::{index_appended, replay},
    segment::{self, LogLocation, SEGMENT_HEADER_BYTES, SegmentItem, SegmentReader},
    shutdown_record::{SegmentStats, ShutdownRecord},
};

/// Entries per page when scanning an old index.
const PAGE: usize = 1024;
/// Limits per append of rescued records: one index batch, or two maximum-size chunks.
const RESCUE_RECORDS: usize = 64;
const RESCUE_BYTES: u64 = 4 * 1024 * 1024;

/// Directories of the index and of its stages during a rebuild.
#[derive(Clone, Debug)]
pub(super) struct IndexPaths {
    root: PathBuf,
    index: PathBuf,
    /// The index being built.
    unfinished: PathBuf,
    /// The replaced index, until its records have been rescued.
    old: PathBuf,
    /// The last replaced index, kept for inspection.
    aside: PathBuf,
}

impl IndexPaths {
    /// Returns the paths inside the data directory `root`.
    pub(super) fn new(root: &Path) -> Self {
        let [index, unfinished, old, aside] =
            ["index", "index.new", "index.old", "index.aside"].map(|name| root.join(name));
        Self { root: root.to_owned(), index, unfinished, old, aside }
    }
}

/// An index that is up to date with the log, and its totals.
pub(super) struct RecoveredIndex {
    pub(super) table: IndexTable,
    pub(super) counters: ChunkCounters,
    /// Bytes of the live chunks and values of each segment.
    pub(super) live: BTreeMap<u32, u64>,
    /// Bytes of the known deletion records of each segment.
    pub(super) deletions: BTreeMap<u32, u64>,
}

/// Opens the index, brings it up to date and truncates a torn log tail. A reason in `failed` forces a rebuild.
pub(super) fn open_index(
    paths: &IndexPaths,
    log: &mut SegmentLog,
    failed: Option<String>,
) -> Result<RecoveredIndex, StoreError> {
    let disk = std::sync::Arc::clone(log.disk());
    // The shutdown record must be deleted before anything changes.
    let shutdown = ShutdownRecord::take(&*disk, &paths.root)?;
    let reason = match failed {
        Some(reason) => reason,
        None if !disk.exists(&paths.index) => "it is missing".into(),
        None => {
            match open_existing(&*disk, paths, shutdown.as_ref()).and_then(|table| replay_tail(table, log, shutdown)) {
                Ok(recovered) => {
                    // An interrupted start may have left an old index behind.
                    move_old_aside(&*disk, paths)?;
                    return Ok(recovered);
                }
                Err(StoreError::Index(reason)) => reason,
                // A rebuild would not help.
                Err(error) => return Err(error),
            }
        }
    };
    rebuild(&*disk, paths, log, &reason)
}

/// Builds a new index from the log, replacing any existing one.
fn rebuild(
    disk: &dyn Disk,
    paths: &IndexPaths,
    log: &mut SegmentLog,
    reason: &str,
) -> Result<RecoveredIndex, StoreError> {
    if disk.exists(&paths.index) {
        tracing::warn!(
            %reason, aside = %paths.aside.display(),
            "the index does not match the data files; moving it aside and rebuilding it"
        );
        move_old_aside(disk, paths)?;
        rename(disk, &paths.index, &paths.old)?;
    } else if log.all().iter().any(|(_, _, length)| *length > SEGMENT_HEADER_BYTES) {
        tracing::warn!(index = %paths.index.display(), "the index is missing; rebuilding it from the data files");
    }
    remove(disk, &paths.unfinished)?;
    let table = open(disk, paths, &paths.unfinished)?;
    replay(&table, log, None)?;
    if disk.exists(&paths.old) {
        // The rescue is best effort: unreadable parts of the old index are lost.
        match open(disk, paths, &paths.old).and_then(|old| rescue_lost(&old, &table, log)) {
            Err(StoreError::Index(reason)) => tracing::debug!(%reason, "the old index could not be read to its end"),
            other => other?,
        }
        // The rescued records are in the log now.
        move_old_aside(disk, paths)?;
    }
    // The index is already synced. It is closed before the rename, because sled opens files by path. Reopening syncs
    // the rename before any acknowledgement, so the old index is never used again.
    drop(table);
    rename(disk, &paths.unfinished, &paths.index)?;
    recount(open(disk, paths, &paths.index)?, log)
}

/// Moves the old index aside for inspection.
fn move_old_aside(disk: &dyn Disk, paths: &IndexPaths) -> Result<(), StoreError> {
    if disk.exists(&paths.old) {
        remove(disk, &paths.aside)?;
        rename(disk, &paths.old, &paths.aside)?;
    }
    Ok(())
}

fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), StoreError> {
    disk.rename(from, to).map_err(|e| io_error("moving", from, e))
}

fn remove(disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
    disk.remove_directory(path).map_err(|e| io_error("removing", path, e))
}

fn sync(disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
    disk.sync_directory(path).map_err(|e| io_error("syncing", path, e))
}

fn open(disk: &dyn Disk, paths: &IndexPaths, directory: &Path) -> Result<IndexTable, StoreError> {
    // The directory is created here, because sled would make it world-readable.
    disk.make_directory(directory).map_err(|e| io_error("creating", directory, e))?;
    let index = disk.open_index(directory)?;
    sync(disk, directory)?;
    sync(disk, &paths.root)?;
    IndexTable::new(index)
}

/// Opens the existing index. After an unclean shutdown, drops its cached pages first.
fn open_existing(
    disk: &dyn Disk,
    paths: &IndexPaths,
    shutdown: Option<&ShutdownRecord>,
) -> Result<IndexTable, StoreError> {
    if shutdown.is_none() {
        let dropped = disk.drop_cache(&paths.index);
        dropped.map_err(|error| StoreError::Index(format!("its files cannot be synced: {error}")))?;
        // A full scan follows.
        disk.read_ahead(&paths.index);
    }
    open(disk, paths, &paths.index)
}

/// Replays the log from the index's position. Takes the totals from the shutdown record if it is still valid, and scans
/// the index otherwise.
fn replay_tail(
    table: IndexTable,
    log: &mut SegmentLog,
    shutdown: Option<ShutdownRecord>,
) -> Result<RecoveredIndex, StoreError> {
    let Some(position) = table.position()? else { return Err(StoreError::Index("it is empty".into())) };
    let fits = log.all().iter().any(|(number, salt, length)| {
        *number == position.segment && *salt == Some(position.salt) && position.offset <= *length
    });
    if !fits {
        return Err(StoreError::Index("it points outside the data files".into()));
    }
    let is_current = shutdown.as_ref().is_some_and(|shutdown| is_unchanged(shutdown, position, log));
    replay(&table, log, Some(position))?;
    match shutdown.filter(|_| is_current) {
        Some(shutdown) if table.sum()? == shutdown.sum => {
            let counts = |of: fn(&SegmentStats) -> u64| shutdown.segments.iter().map(move |(n, count)| (*n, of(count)));
            let (live, deletions) = (counts(|count| count.live).collect(), counts(|count| count.deletions).collect());
            Ok(RecoveredIndex { table, counters: shutdown.counters, live, deletions })
        }
        _ => recount(table, log),
    }
}

/// Returns whether the index position and the segments match the shutdown record.
fn is_unchanged(shutdown: &ShutdownRecord, position: LogPosition, log: &SegmentLog) -> bool {
    let segments = log.all().into_iter().map(|(number, salt, length)| salt.map(|_| (number, length)));
    let totals = shutdown.segments.iter().map(|(number, count)| Some((*number, count.length)));
    position == shutdown.position && log.position() == shutdown.position && segments.eq(totals)
}

/// Recounts the index and verifies its checksum: after a failed sync and a kill, later writes may be on disk without
/// earlier ones. Entries that point outside the segments are recorded as lost.
fn recount(table: IndexTable, log: &mut SegmentLog) -> Result<RecoveredIndex, StoreError> {
    let lengths = log.all().iter().map(|(number, _, length)| (*number, *length)).collect();
    let totals = scan_index(&table, lengths)?;
    if totals.sum != table.sum()? {
        return Err(StoreError::Index("its checksum does not match".into()));
    }
    let mut lost = RescueWriter::new(&table, log);
    totals.lost.into_iter().try_for_each(|entry| lost.mark_damaged(entry))?;
    for key in totals.lost_values {
        lost.add(LogRecord::Unset(key.clone(), None))?;
        lost.mark_lost_value(&key)?;
    }
    lost.finish()?;
    table.keys().check(totals.keys)?;
    Ok(RecoveredIndex { table, counters: totals.counters, live: totals.live, deletions: BTreeMap::new() })
}

/// Rescues records that `old` has but the rebuilt `table` lacks because the log is damaged. Records that are intact in
/// the log are skipped, since a later record must have removed them.
fn rescue_lost(old: &IndexTable, table: &IndexTable, log: &mut SegmentLog) -> Result<(), StoreError> {
    let mut lost = RescueWriter::new(table, log);
    for chunk in paged(PAGE, |after| old.chunks(after, PAGE)) {
        let (key, indexed) = chunk?;
        if table.chunk(&key)?.is_some() || table.damaged(&key)?.is_some() {
            continue;
        }
        let entry = indexed.entry;
        let recorded =
            matches!(lost.read_header(indexed.location), Some(RecordHeader::Chunk(found, _)) if found.cid == entry.cid);
        let payload = lost.read_bytes(indexed.location, HEADER_BYTES as u64, indexed.payload_bytes.into());
        match payload.and_then(|payload| Chunk::unpack(entry, payload).ok()) {
            Some(_) if recorded => {}
            Some(chunk) => lost.add(LogRecord::Chunk(entry, chunk.payload().clone()))?,
            None => lost.mark_damaged(entry)?,
        }
    }
    let mut after = None;
    loop {
        let page = old.all_damaged(after, PAGE)?;
        let Some(last) = page.last() else { break };
        after = Some(last.key());
        for entry in page {
            let key = entry.key();
            if table.chunk(&key)?.is_none() && table.damaged(&key)?.is_none() {
                lost.mark_damaged(entry)?;
            }
        }
    }
    for value in paged(PAGE, |after: Option<Bytes>| old.values(&[], after.as_deref(), PAGE)) {
        let (key, IndexedValue { location, content }) = value?;
        let now = table.value(&key)?.map(|indexed| indexed.location);
        let newer = now.is_some_and(|found| found >= location);
        let recorded = match lost.read_header(location) {
            Some(header @ RecordHeader::Value { .. }) => {
                let body = lost.read_bytes(location, header.header_bytes(), header.body_bytes());
                body.is_some_and(|body| header.is_overwritten_value(&body) || header.value_record(body).is_some())
            }
            _ => false,
        };
        if newer || recorded {
            continue;
        }
        let header_bytes = VALUE_HEADER_BYTES as u64;
        let body = lost.read_bytes(location, header_bytes, content.record_bytes(&key) - header_bytes);
        match body.map(Bytes::from).filter(|body| body_checksum(body, &[]) == content.checksum) {
            Some(body) => lost.add(LogRecord::Value(key.clone(), body.slice(key.len()..)))?,
            None => {
                // The superseded value must not reappear.
                if now.is_some() {
                    lost.add(LogRecord::Unset(key.clone(), None))?;
                }
                lost.mark_lost_value(&key)?;
            }
        }
    }
    lost.finish()
}

/// Writes rescued records and damage marks to the log and index in batches.
struct RescueWriter<'a> {
    table: &'a IndexTable,
    log: &'a mut SegmentLog,
    records: Vec<LogRecord>,
    bytes: u64,
    total: u64,
}

impl<'a> RescueWriter<'a> {
    fn new(table: &'a IndexTable, log: &'a mut SegmentLog) -> Self {
        Self { table, log, records: Vec::new(), bytes: 0, total: 0 }
    }

    /// Reads the record header at `location`.
    fn read_header(&self, location: LogLocation) -> Option<RecordHeader> {
        let (_, salt, length) = self.log.all().into_iter().find(|(number, ..)| *number == location.segment)?;
        let file = self.log.disk().open(&segment::path(self.log.directory(), location.segment), false).ok()?;
        match SegmentReader::new(&*file, salt?, location.offset, length).next_item() {
            Ok(SegmentItem::Record { offset, header }) if offset == location.offset => Some(header),
            _ => None,
        }
    }

    /// Reads `length` bytes, starting `skip` bytes after `location`.
    fn read_bytes(&self, location: LogLocation, skip: u64, length: u64) -> Option<Vec<u8>> {
        let file = self.log.disk().open(&segment::path(self.log.directory(), location.segment), false).ok()?;
        // The length was bounded when the index entry was decoded.
        let mut bytes = vec![0; length as usize];
        file.read_at(&mut bytes, location.offset + skip).ok()?;
        Some(bytes)
    }

    fn mark_damaged(&mut self, entry: ChunkRef) -> Result<(), StoreError> {
        self.add(LogRecord::Deletion(entry, DeletionReason::Damaged, None))
    }

    fn add(&mut self, record: LogRecord) -> Result<(), StoreError> {
        self.bytes += record.total_bytes();
        self.records.push(record);
        if self.records.len() >= RESCUE_RECORDS || self.bytes >= RESCUE_BYTES { self.flush() } else { Ok(()) }
    }

    /// Writes a marker for a lost value, so that the loss is reported. Does nothing if the node recovers this kind of
    /// value automatically.
    fn mark_lost_value(&mut self, key: &[u8]) -> Result<(), StoreError> {
        match UnreadableValue::lost(key) {
            Some(lost) => self.add(LogRecord::Value(lost.copy_key(), Bytes::new())),
            None => Ok(()),
        }
    }

    fn finish(mut self) -> Result<(), StoreError> {
        self.flush()?;
        if self.total > 0 {
            tracing::warn!(
                records = self.total,
                "parts of the data files are lost; their records were recovered or marked as missing"
            );
            self.table.index().sync()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        let records = std::mem::take(&mut self.records);
        self.bytes = 0;
        if records.is_empty() {
            return Ok(());
        }
        let locations = match self.log.append(&records) {
            Ok(locations) => locations,
            // A full disk must not prevent the store from opening. The next start tries again.
            Err(error @ StoreError::NoSpace { .. }) => {
                tracing::warn!(%error, "cannot record which data was lost; retrying at the next start");
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        self.total += records.len() as u64;
        index_appended(self.table, self.log, &records, &locations)
    }
}
