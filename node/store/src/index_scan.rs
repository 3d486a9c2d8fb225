//! Scans the whole index in parallel. A start after an unclean shutdown waits for this scan.
//!
//! The scan recounts the contents and recomputes the checksum to detect lost writes. Each thread claims the next
//! unscanned key range, so slow threads do less of the work.
//!
//! Checksums per key prefix could not narrow the scan to recent changes, because sled also moves old entries when it
//! cleans its file.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::atomic::{AtomicU16, Ordering},
    thread,
};

use bytes::Bytes;
use p2p_protocol::{ChunkRef, Key};

use super::{
    StoreError,
    change_set::{ChunkCounters, stored_bytes},
    index::{
        key_table_index::KeyTableSum,
        table::{IndexTable, IndexedValue, value_fingerprint},
    },
    segment::LogLocation,
};

/// Number of first-byte values per key range. Keys are hashes, so the 32 ranges are about equal: enough to keep the
/// last one short, and few enough to be cheap on an empty store.
const RANGE_WIDTH: u16 = 8;
/// Maximum number of scan threads. More would probably contend in the index (not measured).
const MAX_THREADS: usize = 8;
/// A log smaller than this is scanned on one thread. It has at most about a thousand records, which take less time to
/// scan than a thread takes to start.
const MIN_PARALLEL_BYTES: u64 = 64 * 1024;

/// Totals of an index scan.
#[derive(Default)]
pub(super) struct IndexTotals {
    /// Checksum over all chunks and values.
    pub(super) sum: u64,
    pub(super) counters: ChunkCounters,
    /// Bytes of the live chunks and values of each segment.
    pub(super) live: BTreeMap<u32, u64>,
    /// Chunks whose part of the log is lost. Each takes about 45 bytes of memory.
    pub(super) lost: Vec<ChunkRef>,
    /// Keys of values whose part of the log is lost.
    pub(super) lost_values: Vec<Bytes>,
    /// Count and checksum of the key table's entries.
    pub(super) keys: KeyTableSum,
}

impl IndexTotals {
    fn add(&mut self, other: Self) {
        self.sum ^= other.sum;
        self.counters.chunks += other.counters.chunks;
        self.counters.payload_bytes += other.counters.payload_bytes;
        self.counters.saved_bytes += other.counters.saved_bytes;
        other.live.iter().for_each(|(segment, bytes)| *self.live.entry(*segment).or_default() += bytes);
        self.lost.extend(other.lost);
        self.lost_values.extend(other.lost_values);
        self.keys.add(other.keys);
    }

    /// Counts a record as live. Returns `false` if it lies outside all segments.
    fn count_live(&mut self, segments: &BTreeMap<u32, u64>, location: LogLocation, bytes: u64) -> bool {
        let inside = segments.get(&location.segment).is_some_and(|length| location.offset + bytes <= *length);
        if inside {
            *self.live.entry(location.segment).or_default() += bytes;
        }
        inside
    }
}

/// Scans all chunks, values and current key table entries. `segments` maps segment numbers to lengths.
pub(super) fn scan_index(table: &IndexTable, segments: BTreeMap<u32, u64>) -> Result<IndexTotals, StoreError> {
    let next = AtomicU16::new(0);
    let work = || {
        let mut totals = IndexTotals::default();
        loop {
            let start = next.fetch_add(RANGE_WIDTH, Ordering::Relaxed);
            if start >= 256 {
                return Ok::<_, StoreError>(totals);
            }
            let range = start..start + RANGE_WIDTH;
            scan_chunks(table, &segments, &range, &mut totals)?;
            totals.keys.add(table.keys().count(&range)?);
        }
    };
    let threads = if segments.values().sum::<u64>() < MIN_PARALLEL_BYTES {
        1
    } else {
        thread::available_parallelism().map_or(1, |threads| threads.get().min(MAX_THREADS))
    };
    let mut all = IndexTotals::default();
    thread::scope(|scope| {
        // If a thread cannot be spawned, the others take its ranges.
        let others = (1..threads).map_while(|_| thread::Builder::new().spawn_scoped(scope, work).ok());
        let others: Vec<_> = others.collect();
        all.add(work()?);
        for other in others {
            // Panics of the index itself are already caught at each call.
            all.add(other.join().map_err(|_| StoreError::Index("a scan thread crashed".into()))??);
        }
        Ok::<_, StoreError>(())
    })?;
    // Values are scanned on one thread: they are few, and their keys are not hashes.
    table.walk_values(|key, IndexedValue { location, content }| {
        all.sum ^= value_fingerprint(key, location);
        if !all.count_live(&segments, location, content.record_bytes(key)) {
            all.lost_values.push(Bytes::copy_from_slice(key));
        }
        Ok(())
    })?;
    Ok(all)
}

fn scan_chunks(
    table: &IndexTable,
    segments: &BTreeMap<u32, u64>,
    range: &Range<u16>,
    totals: &mut IndexTotals,
) -> Result<(), StoreError> {
    table.walk_chunks(range, |key, indexed, fingerprint| {
        if Key::from(&indexed.entry.cid.hash) != key {
            return Err(StoreError::Index("an entry is stored under the wrong key".into()));
        }
        totals.sum ^= fingerprint;
        if totals.count_live(segments, indexed.location, stored_bytes(indexed.payload_bytes)) {
            totals.counters.add(indexed.into());
        } else {
            totals.lost.push(indexed.entry);
        }
        Ok(())
    })
}
