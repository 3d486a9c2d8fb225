//! Collects the pending index changes of one batch, for the writer and for log replay.

use std::collections::HashMap;

use bytes::Bytes;
use p2p_protocol::{ChunkRef, Key};

use super::{
    StoreError,
    index::{
        IndexWrite, MAX_BATCH,
        table::{self, IndexTable, IndexedChunk, IndexedValue, LogPosition, ValueInfo},
    },
    record::{DeletionReason, HEADER_BYTES, LogRecord},
    segment::LogLocation,
};

/// Reference to a record in the log or in the current batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RecordRef {
    /// The record is already in the log.
    Log(LogLocation),
    /// Index of a record in the batch, which is not appended yet.
    Batch(usize),
}

/// A chunk as it will be indexed.
#[derive(Clone, Copy)]
pub(super) struct PlannedChunk {
    pub(super) entry: ChunkRef,
    pub(super) payload_bytes: u32,
    pub(super) at: RecordRef,
}

impl From<IndexedChunk> for PlannedChunk {
    fn from(IndexedChunk { location, entry, payload_bytes }: IndexedChunk) -> Self {
        Self { entry, payload_bytes, at: RecordRef::Log(location) }
    }
}

#[derive(Clone, Copy)]
struct ChunkChange {
    before: Option<IndexedChunk>,
    after: Option<PlannedChunk>,
    /// Damage mark to store, if the chunk was dropped as damaged.
    damaged: Option<ChunkRef>,
}

struct ValueChange {
    /// The record before this batch.
    before: Option<IndexedValue>,
    /// The record after this batch, or `None` if removed.
    after: Option<(RecordRef, ValueInfo)>,
}

/// Running totals of the stored chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct ChunkCounters {
    /// Number of chunks.
    pub(super) chunks: u64,
    /// Total payload bytes.
    pub(super) payload_bytes: u64,
    /// Total bytes saved by compression.
    pub(super) saved_bytes: u64,
}

impl ChunkCounters {
    /// Returns the bytes that count against the capacity: payloads and record headers.
    pub(super) fn used_bytes(&self) -> u64 {
        self.payload_bytes + self.chunks * HEADER_BYTES as u64
    }

    /// Adds a chunk to the totals.
    pub(super) fn add(&mut self, chunk: PlannedChunk) {
        self.chunks += 1;
        self.payload_bytes += u64::from(chunk.payload_bytes);
        self.saved_bytes += u64::from(chunk.entry.length - chunk.payload_bytes);
    }

    /// Subtracts a chunk from the totals.
    pub(super) fn subtract(&mut self, chunk: PlannedChunk) {
        self.chunks -= 1;
        self.payload_bytes -= u64::from(chunk.payload_bytes);
        self.saved_bytes -= u64::from(chunk.entry.length - chunk.payload_bytes);
    }
}

/// Returns the bytes of capacity that a chunk uses.
pub(super) fn stored_bytes(payload_bytes: u32) -> u64 {
    u64::from(payload_bytes) + HEADER_BYTES as u64
}

/// Uncommitted changes, layered over the index.
pub(super) struct IndexChangeSet<'a> {
    table: &'a IndexTable,
    chunks: HashMap<Key, ChunkChange>,
    values: HashMap<Bytes, ValueChange>,
    /// The result of the last chunk lookup, which a following change of that chunk reuses. It cannot become stale,
    /// because only the owner of this set changes indexed chunks.
    last_lookup: Option<(Key, Option<IndexedChunk>)>,
    /// Counters after the changes. `None` during replay, which is followed by a recount.
    counters: Option<ChunkCounters>,
}

/// A record that became live or dead, for per-segment accounting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LiveDelta {
    pub(super) location: LogLocation,
    pub(super) bytes: u64,
    pub(super) live: bool,
}

impl<'a> IndexChangeSet<'a> {
    /// Creates an empty change set that updates `counters`.
    pub(super) fn new(table: &'a IndexTable, counters: ChunkCounters) -> Self {
        Self { counters: Some(counters), ..Self::replay(table) }
    }

    /// Creates an empty change set that keeps no counters.
    pub(super) fn replay(table: &'a IndexTable) -> Self {
        Self { table, chunks: HashMap::new(), values: HashMap::new(), last_lookup: None, counters: None }
    }

    /// Returns the counters after the changes.
    pub(super) fn counters(&self) -> ChunkCounters {
        self.counters.unwrap_or_default()
    }

    /// Returns the number of changed keys.
    pub(super) fn len(&self) -> usize {
        self.chunks.len() + self.values.len()
    }

    /// Looks a chunk up, taking pending changes into account.
    pub(super) fn chunk(&mut self, key: &Key) -> Result<Option<PlannedChunk>, StoreError> {
        if let Some(change) = self.chunks.get(key) {
            return Ok(change.after);
        }
        let indexed = self.table.chunk(key)?;
        self.last_lookup = Some((*key, indexed));
        Ok(indexed.map(PlannedChunk::from))
    }

    /// Applies the effect of the new `record`, which is written `at`.
    pub(super) fn add(&mut self, record: &LogRecord, at: RecordRef) -> Result<(), StoreError> {
        match record {
            LogRecord::Chunk(entry, payload) => self.put_chunk(entry.key(), *entry, payload.len() as u32, at),
            LogRecord::Deletion(entry, reason, _) => self.drop_chunk(*entry, *reason),
            LogRecord::Value(key, value) => self.set_value(key.clone(), Some((at, ValueInfo::of(key, value)))),
            LogRecord::Unset(key, _) => self.set_value(key.clone(), None),
        }
    }

    /// Adds or moves a chunk.
    pub(super) fn put_chunk(
        &mut self,
        key: Key,
        entry: ChunkRef,
        payload_bytes: u32,
        at: RecordRef,
    ) -> Result<(), StoreError> {
        self.set(key, Some(PlannedChunk { entry, payload_bytes, at }), None)
    }

    /// Removes a chunk. A damaged one is marked for fetching again.
    pub(super) fn drop_chunk(&mut self, entry: ChunkRef, reason: DeletionReason) -> Result<(), StoreError> {
        self.set(entry.key(), None, (reason == DeletionReason::Damaged).then_some(entry))
    }

    /// Returns the chunk's damage mark, taking pending changes into account.
    pub(super) fn damaged(&self, key: &Key) -> Result<Option<ChunkRef>, StoreError> {
        match self.chunks.get(key) {
            Some(change) => Ok(change.damaged),
            None => self.table.damaged(key),
        }
    }

    fn set(&mut self, key: Key, after: Option<PlannedChunk>, damaged: Option<ChunkRef>) -> Result<(), StoreError> {
        let before = match (self.chunks.get(&key), self.last_lookup) {
            (Some(change), _) => change.before,
            (None, Some((last, indexed))) if last == key => indexed,
            (None, _) => self.table.chunk(&key)?,
        };
        let current = match self.chunks.get(&key) {
            Some(change) => change.after,
            None => before.map(PlannedChunk::from),
        };
        if let Some(counters) = &mut self.counters {
            if let Some(chunk) = current {
                counters.subtract(chunk);
            }
            if let Some(chunk) = after {
                counters.add(chunk);
            }
        }
        self.chunks.insert(key, ChunkChange { before, after, damaged });
        Ok(())
    }

    /// Locates the current record of a value.
    pub(super) fn value(&self, key: &Bytes) -> Result<Option<RecordRef>, StoreError> {
        match self.values.get(key) {
            Some(change) => Ok(change.after.map(|(at, _)| at)),
            None => Ok(self.table.value(key)?.map(|indexed| RecordRef::Log(indexed.location))),
        }
    }

    fn set_value(&mut self, key: Bytes, after: Option<(RecordRef, ValueInfo)>) -> Result<(), StoreError> {
        let before = match self.values.get(&key) {
            Some(change) => change.before,
            None => self.table.value(&key)?,
        };
        self.values.insert(key, ValueChange { before, after });
        Ok(())
    }

    /// Applies the changes to the index. `locations` are those of the newly appended records.
    pub(super) fn apply(self, locations: &[LogLocation], position: &LogPosition) -> Result<(), StoreError> {
        let table = self.table;
        let (batches, _) = self.finish(locations, position)?;
        batches.into_iter().try_for_each(|batch| table.index().apply(batch))
    }

    /// Returns the index batches to apply in order, and the records that became live or dead. `locations` has one
    /// element per appended record. The last batch stores `position`. A key's writes never span two batches.
    pub(super) fn finish(
        self,
        locations: &[LogLocation],
        position: &LogPosition,
    ) -> Result<(Vec<Vec<IndexWrite>>, Vec<LiveDelta>), StoreError> {
        let resolve = |at: RecordRef| match at {
            RecordRef::Log(location) => location,
            RecordRef::Batch(number) => locations[number],
        };
        let mut sum = self.table.sum()?;
        let mut batches = Vec::new();
        let mut deltas = Vec::new();
        for (key, change) in self.chunks {
            let after = change.after.map(|PlannedChunk { entry, payload_bytes, at }| IndexedChunk {
                entry,
                payload_bytes,
                location: resolve(at),
            });
            let mut writes = Vec::new();
            if after != change.before {
                writes.push((table::chunk_key(&key), after.as_ref().map(table::encode_chunk)));
            }
            if let Some(entry) = change.damaged {
                // A damage mark has no readable record, so its location is a dummy.
                let indexed = IndexedChunk {
                    entry,
                    payload_bytes: entry.length,
                    location: LogLocation { segment: 0, offset: 0 },
                };
                writes.push((table::damaged_key(&key), Some(table::encode_chunk(&indexed))));
            } else if change.before.is_none() && self.table.damaged(&key)?.is_some() {
                writes.push((table::damaged_key(&key), None));
            }
            for indexed in [change.before, after].into_iter().flatten() {
                sum ^= table::chunk_fingerprint(&key, &indexed);
            }
            push(&mut batches, writes, sum);
            if change.before.map(|indexed| indexed.location) != after.map(|indexed| indexed.location) {
                for (indexed, live) in [(change.before, false), (after, true)] {
                    let Some(IndexedChunk { location, payload_bytes, .. }) = indexed else { continue };
                    deltas.push(LiveDelta { location, bytes: stored_bytes(payload_bytes), live });
                }
            }
        }
        for (key, ValueChange { before, after }) in self.values {
            let after = after.map(|(at, content)| IndexedValue { location: resolve(at), content });
            if before.is_none() && after.is_none() {
                continue;
            }
            for (indexed, live) in [(before, false), (after, true)] {
                let Some(IndexedValue { location, content }) = indexed else { continue };
                deltas.push(LiveDelta { location, bytes: content.record_bytes(&key), live });
                sum ^= table::value_fingerprint(&key, location);
            }
            push(&mut batches, vec![table::value_write(&key, after)], sum);
        }
        push(&mut batches, vec![table::position_write(position)], sum);
        Ok((batches, deltas))
    }
}

/// Appends `writes` to the last batch, or to a new one if they do not fit. `sum` is the index checksum after these
/// writes; the first write of each batch stores the batch's final checksum.
fn push(batches: &mut Vec<Vec<IndexWrite>>, writes: Vec<IndexWrite>, sum: u64) {
    match batches.last_mut() {
        Some(last) if last.len() + writes.len() <= MAX_BATCH => {
            last[0] = table::sum_write(sum);
            last.extend(writes);
        }
        _ => batches.push([vec![table::sum_write(sum)], writes].concat()),
    }
}
