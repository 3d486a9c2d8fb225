//! A two-level log-structured merge tree (O'Neil et al. 1996) that packs small entries into sorted blocks.
//!
//! A chunk's index data is about 90 bytes under a random key. sled rewrites a leaf for each key, and a leaf holds at
//! most 16 keys with about 500 bytes of memory overhead. This layer therefore stores only two kinds of values:
//!
//! - *rows*, keyed by sequence number: a write-ahead log that makes each [`Index::apply`] durable and atomic.
//! - *blocks*, keyed by their lower bound: all entries up to the next block.
//!
//! Unmerged changes are also kept in a sorted memtable, which overrides the blocks. Once it exceeds [`MEMTABLE_BYTES`],
//! each batch merges as much as it adds. A cursor cycles through the keys, so a block is written once per cycle. Rows
//! record the cursor (`checkpoint.rs`) and are deleted once merged.
//!
//! While the write rate is low, a background *trim* merges all changes, so that the rows and the memtable of a small
//! index stay small. In a large index, a trim only frees part of the memtable, so that a small change can be applied
//! without merging.

mod block;
mod bloom;
mod checkpoint;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard},
};

use bytes::Bytes;
use smallvec::SmallVec;

use self::{
    block::{BlockEntries, merge, push_entry},
    bloom::BloomFilter,
    checkpoint::MergeCheckpoints,
};
use super::{Index, IndexPair, IndexVisitor, IndexWrite, MAX_BATCH, PredecessorIndex, StoreError};

/// The first byte of the keys of blocks.
const BLOCK: u8 = 10;
/// The first byte of the keys of write-ahead log rows.
const ROW: u8 = 11;
/// Memtable size, including map overhead, at which merging starts.
const MEMTABLE_BYTES: usize = 12 * 1024 * 1024;
/// Key count above which the memtable may grow, up to double, to limit write amplification. Measured: adding a million
/// 1 KiB chunks takes 23 s instead of 29 s.
const LARGE_INDEX_KEYS: usize = 1 << 17;
/// A trim (background merge) starts when the unmerged changes exceed this many bytes per key in the index. It then
/// writes about four times as many bytes of blocks.
const TRIM_BYTES_PER_KEY: usize = 16;
/// Bytes of changes that one step of a trim merges. In the worst case, each change rewrites a different block.
const TRIM_STEP_BYTES: usize = 16 * 1024;
/// A trim frees 1/`SPACE_FRACTION` of the memtable once less than half of that amount is free. Merging in bulk is
/// several times cheaper than merging with each change.
const SPACE_FRACTION: usize = 8;
/// Merged rows are deleted only once per this many single-row writes, because adding a deletion turns a single write
/// into a more expensive batch.
const ROWS_PER_DELETION: u64 = 32;
/// Map overhead per memtable entry.
const CHANGE_BYTES: usize = 64;
/// Size at which a row is closed. sled keeps up to 16 rows in one leaf.
const ROW_BYTES: usize = 2048;
/// Changes of up to this total size are written as one row, which avoids a sled batch. A sled leaf must stay under 128
/// KiB, or sled moves it to a file that is not synced.
const SINGLE_ROW_BYTES: usize = 6 * 1024;
/// Number of blocks read at a time. One more is fetched to learn its lower bound.
const BLOCKS_PER_READ: usize = 8;
/// Memtable entries that a walk copies at a time.
const PAGE: usize = 1024;

/// Unmerged changes by key. `None` is a deletion.
type Memtable = BTreeMap<MemtableKey, Option<Box<[u8]>>>;

/// A memtable key. Chunk and key table keys fit inline, which speeds up comparisons.
type MemtableKey = SmallVec<u8, 42>;

/// Index layer that buffers changes and merges them into sorted blocks.
pub(crate) struct MergeTree {
    index: Arc<dyn PredecessorIndex>,
    /// [`MEMTABLE_BYTES`], or less in tests.
    memtable_limit: usize,
    memtable: RwLock<Memtable>,
    bloom: RwLock<Arc<BloomFilter>>,
    /// Locked for the duration of each change.
    progress: Mutex<MergeProgress>,
}

/// Progress of merging the memtable into blocks.
#[derive(Clone, Default)]
struct MergeProgress {
    /// Current size of the memtable.
    memtable_bytes: usize,
    /// The stored rows are numbered `first..next`.
    first: u64,
    next: u64,
    /// Key at which merging continues.
    cursor: Vec<u8>,
    /// First row of the current cycle. All earlier rows are merged when the cycle ends.
    cycle_start: u64,
    /// Bytes of changes logged in this cycle, including repeated changes of a key.
    logged_bytes: usize,
    /// All rows before this number are merged.
    done: u64,
    /// Bytes of changes since the last `poll_trim`.
    recent_bytes: usize,
    /// A trim is in progress as long as any row with a lower number remains.
    trim_to: u64,
}

/// Consecutive blocks, and the lower bound of the next block if there is one in the requested range.
struct BlockRun {
    blocks: Vec<IndexPair>,
    next_bound: Option<Bytes>,
}

impl MergeTree {
    /// Replays the rows into the memtable. Fails on any other layout, so that the index is rebuilt.
    pub(crate) fn open(index: Arc<dyn PredecessorIndex>) -> Result<Self, StoreError> {
        Self::open_with(index, MEMTABLE_BYTES)
    }

    /// Like `open`, with a custom limit instead of [`MEMTABLE_BYTES`].
    pub(crate) fn open_with(index: Arc<dyn PredecessorIndex>, memtable_limit: usize) -> Result<Self, StoreError> {
        if !index.range(&[], &[BLOCK], 1)?.is_empty() {
            return Err(StoreError::Index("it has entries outside its blocks".into()));
        }
        let (mut memtable, mut progress, mut checkpoints) =
            (Memtable::new(), MergeProgress::default(), MergeCheckpoints::default());
        let mut first = None;
        index.walk(&[ROW], &[ROW + 1], &mut |key, row| {
            let number = row_number(key)?;
            first.get_or_insert(number);
            progress.next = number + 1;
            checkpoints.read(number, row)
        })?;
        progress.first = first.unwrap_or_default();
        (progress.cycle_start, progress.done) = (progress.next, progress.first);
        checkpoints.resume(&mut progress);
        index.walk(&[ROW], &[ROW + 1], &mut |key, row| {
            let number = row_number(key)?;
            let mut entries = BlockEntries::of_row(row);
            while let Some((key, value)) = entries.next()? {
                if !checkpoint::is_change(key) {
                    continue;
                }
                if number >= progress.cycle_start {
                    progress.logged_bytes += change_bytes(key, value);
                }
                if checkpoints.is_merged(number, key) {
                    progress.remove(&mut memtable, key);
                } else {
                    progress.set(&mut memtable, key.into(), value.map(Into::into));
                }
            }
            Ok(())
        })?;
        let known = BloomFilter::default();
        add_to_bloom(&known, &memtable);
        Ok(Self {
            index,
            memtable_limit,
            memtable: RwLock::new(memtable),
            bloom: RwLock::new(Arc::new(known)),
            progress: Mutex::new(progress),
        })
    }

    fn memtable(&self) -> RwLockReadGuard<'_, Memtable> {
        self.memtable.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn bloom(&self) -> Arc<BloomFilter> {
        Arc::clone(&self.bloom.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns whether changes arrive too fast for a trim: over 2 MiB between two polls.
    fn is_busy(&self, progress: &MergeProgress) -> bool {
        progress.recent_bytes > self.memtable_limit / 6
    }

    /// Returns the memtable size at which each change has to merge.
    fn limit(&self) -> usize {
        self.memtable_limit / 4 * (self.bloom().keys() * 4 / LARGE_INDEX_KEYS).clamp(4, 8)
    }

    /// Returns whether less than 1/`fraction` of the memtable is free.
    fn lacks_room(&self, progress: &MergeProgress, fraction: usize) -> bool {
        let limit = self.limit();
        progress.memtable_bytes + limit / fraction > limit
    }

    /// Adds the keys of the next few blocks to the Bloom filter. This is called by lookups that miss, since they are
    /// the ones that benefit from the filter. With a million chunks, it adds about 50 ms to each of the first few dozen
    /// versions that are saved after startup.
    fn fill_bloom(&self, known: &BloomFilter) -> Result<(), StoreError> {
        // Concurrent lookups skip the work instead of waiting.
        let Ok(mut left) = known.fill_cursor.try_lock() else { return Ok(()) };
        let Some(from) = left.as_deref().filter(|_| !known.is_full()) else { return Ok(()) };
        let BlockRun { blocks, next_bound } = self.blocks(from, &[BLOCK])?;
        for (_, block) in &blocks {
            let mut entries = BlockEntries::of_block(block)?;
            while let Some((key, _)) = entries.next()? {
                known.add(key);
            }
        }
        *left = next_bound.map(|next_bound| next_bound.to_vec());
        if left.is_none() {
            known.mark_complete();
        }
        Ok(())
    }

    /// Applies `changes`. If `trims` is set, also performs one step of a trim.
    fn change(&self, changes: Vec<IndexWrite>, trims: bool) -> Result<(), StoreError> {
        let mut writes = Vec::new();
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        let mut next = progress.clone();
        // The filter is replaced under the lock, while no keys are moving into blocks.
        if let Some(known) = self.bloom().replacement() {
            add_to_bloom(&known, &self.memtable());
            *self.bloom.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(known);
        }
        let new_bytes: usize = changes.iter().map(|(key, value)| change_bytes(key, value.as_deref())).sum();
        let merged = self.merge_step(&mut next, new_bytes, trims, &mut writes)?;
        let mut row = Vec::new();
        // The first row of a cycle also gets a checkpoint, so that every later row has one before it.
        if trims || next.next == next.cycle_start || next.cursor != progress.cursor {
            checkpoint::write(&mut row, &next)?;
        }
        if trims {
            writes.push((row_key(next.next), Some(std::mem::take(&mut row))));
            next.next += 1;
        }
        let encoded_bytes = new_bytes - changes.len() * (CHANGE_BYTES - block::HEADER_BYTES);
        let is_small = encoded_bytes <= SINGLE_ROW_BYTES;
        for (number, (key, value)) in changes.iter().enumerate() {
            push_entry(&mut row, key, value.as_deref())?;
            if row.len() >= ROW_BYTES && !is_small || number + 1 == changes.len() {
                writes.push((row_key(next.next), Some(std::mem::take(&mut row))));
                next.next += 1;
            }
        }
        // Up to twice as many rows are deleted as added, so the backlog shrinks.
        let deletions = match writes.len() {
            _ if trims => MAX_BATCH as u64 / 2,
            1 if next.next.is_multiple_of(ROWS_PER_DELETION) => 2 * ROWS_PER_DELETION,
            1 => 0,
            _ => 2 * (next.next - progress.next),
        };
        let first_kept = next.done.min(next.first + deletions);
        writes.extend((next.first..first_kept).map(|number| (row_key(number), None)));
        next.first = first_kept;
        self.index.apply(writes)?;
        // The filter must contain the keys before they become visible.
        let known = self.bloom();
        changes.iter().filter(|(_, value)| value.is_some()).for_each(|(key, _)| known.add(key));
        let mut memtable = self.memtable.write().unwrap_or_else(PoisonError::into_inner);
        for key in merged {
            next.remove(&mut memtable, &key);
        }
        for (key, value) in changes {
            next.set(&mut memtable, key.into(), value.map(Into::into));
        }
        drop(memtable);
        *progress = next;
        Ok(())
    }

    /// Adds block merges to `writes` if `new_bytes` overfill the memtable, or for a trim. Returns the merged keys.
    fn merge_step(
        &self,
        progress: &mut MergeProgress,
        new_bytes: usize,
        trims: bool,
        writes: &mut Vec<IndexWrite>,
    ) -> Result<Vec<MemtableKey>, StoreError> {
        let memtable = self.memtable();
        let (mut merged, mut bytes) = (Vec::new(), 0);
        progress.logged_bytes += new_bytes;
        progress.recent_bytes = progress.recent_bytes.saturating_add(new_bytes);
        let limit = self.limit();
        // Repeated changes of a few keys keep the memtable small while rows pile up. With distinct keys, a cycle logs
        // only twice the memtable's size.
        let log_is_long = progress.logged_bytes > 4 * limit || trims && progress.done < progress.trim_to;
        // A batch merges at most twice its size, so it never waits for an earlier process's whole backlog.
        let budget = if trims { TRIM_STEP_BYTES.min(self.memtable_limit / 4) } else { 2 * new_bytes };
        let space = if trims { limit / SPACE_FRACTION } else { new_bytes };
        while (log_is_long || progress.memtable_bytes + space > limit + bytes) && bytes < budget {
            let mut left = memtable.range::<[u8], _>((Bound::Included(&progress.cursor[..]), Bound::Unbounded));
            let Some((first, _)) = left.next() else {
                // The cycle is complete. Merging stops here, because this batch's blocks are not readable yet.
                progress.cursor.clear();
                (progress.done, progress.cycle_start) = (progress.cycle_start, progress.next);
                progress.logged_bytes = new_bytes;
                break;
            };
            let BlockRun { blocks, next_bound } = self.blocks(first, &[BLOCK])?;
            let bounds = blocks.iter().skip(1).map(|(lower, _)| lower.slice(1..));
            let bounds = bounds.chain([next_bound.unwrap_or_else(|| Bytes::from_static(&[BLOCK]))]);
            for ((lower, block), upper) in blocks.iter().zip(bounds) {
                let mut changes = Vec::new();
                // Changes before the cursor wait for the next cycle.
                let from = std::mem::replace(&mut progress.cursor, upper.to_vec());
                let start = Ord::max(&from[..], &lower[1..]);
                // Sequential inserts all land in one block, so the cursor may stop inside it.
                for (key, value) in memtable.range::<[u8], _>((Bound::Included(start), Bound::Excluded(&upper[..]))) {
                    if bytes >= budget {
                        progress.cursor = key.to_vec();
                        break;
                    }
                    bytes += change_bytes(key, value.as_deref());
                    changes.push((&key[..], value.as_deref()));
                }
                if changes.is_empty() {
                    continue;
                }
                let mut parts = merge(block, &changes)?.into_iter();
                writes.push((lower.to_vec(), parts.next().map(|(_, block)| block)));
                writes.extend(parts.map(|(first, block)| (block_key(&first), Some(block))));
                merged.extend(changes.into_iter().map(|(key, _)| MemtableKey::from(key)));
                if bytes >= budget {
                    break;
                }
            }
        }
        Ok(merged)
    }

    /// Returns the block that covers `key`, and a few following blocks that start before `end`.
    fn blocks(&self, key: &[u8], end: &[u8]) -> Result<BlockRun, StoreError> {
        let first = self.index.last_in(&[BLOCK], &block_key(key))?;
        let first = first.unwrap_or_else(|| (Bytes::from_static(&[BLOCK]), Bytes::new()));
        let mut next = self.index.range(&successor(&first.0), &block_key(end), BLOCKS_PER_READ)?;
        let next_bound =
            if next.len() == BLOCKS_PER_READ { next.pop().map(|(lower, _)| lower.slice(1..)) } else { None };
        Ok(BlockRun { blocks: [vec![first], next].concat(), next_bound })
    }

    /// Calls `visit` for each entry of `start..end` in key order until it returns `false`. Copies `page` memtable
    /// entries at a time.
    fn visit(&self, start: &[u8], end: &[u8], page: usize, visit: &mut MergeTreeVisitor<'_>) -> Result<(), StoreError> {
        let (mut start, mut known) = (start.to_vec(), start.to_vec());
        let mut changes = Vec::new().into_iter().peekable();
        while start[..] < *end {
            if start >= known {
                // The memtable is read before the blocks, so that a concurrently merged change cannot be missed.
                let memtable = self.memtable();
                let found = memtable.range::<[u8], _>((Bound::Included(&start[..]), Bound::Excluded(end))).take(page);
                let found: Vec<_> = found.map(|(key, value)| (key.clone(), value.clone())).collect();
                known = found
                    .last()
                    .filter(|_| found.len() == page)
                    .map_or_else(|| end.to_vec(), |(key, _)| successor(key));
                changes = found.into_iter().peekable();
            }
            let BlockRun { blocks, next_bound } = self.blocks(&start, &known)?;
            let upto = next_bound.map_or_else(|| known.clone(), |next_bound| next_bound.to_vec());
            for (_, block) in &blocks {
                let mut entries = BlockEntries::of_block(block)?;
                while let Some((key, value)) = entries.next()? {
                    // A block that was split between two reads repeats keys already visited.
                    if *key < start[..] || *key >= upto[..] {
                        continue;
                    }
                    while let Some((key, value)) = changes.next_if(|(changed, _)| changed[..] < *key) {
                        if !value.map_or(Ok(true), |value| visit(&key, &value))? {
                            return Ok(());
                        }
                    }
                    let more = match changes.next_if(|(changed, _)| changed[..] == *key) {
                        Some((_, Some(value))) => visit(key, &value)?,
                        Some((_, None)) => true,
                        None => visit(key, value.unwrap_or_default())?,
                    };
                    if !more {
                        return Ok(());
                    }
                    start.clear();
                    start.extend_from_slice(key);
                    start.push(0);
                }
            }
            while let Some((key, value)) = changes.next_if(|(changed, _)| changed[..] < upto[..]) {
                if !value.map_or(Ok(true), |value| visit(&key, &value))? {
                    return Ok(());
                }
            }
            // Never move backwards: if a block was split after it was looked up, all the following blocks that were
            // read may lie before `start`.
            start = start.max(upto);
        }
        Ok(())
    }
}

/// Callback for each entry of a walk. Returns whether to continue.
type MergeTreeVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<bool, StoreError> + 'a;

impl MergeProgress {
    fn is_trimming(&self) -> bool {
        self.first < self.trim_to
    }

    fn set(&mut self, memtable: &mut Memtable, key: MemtableKey, value: Option<Box<[u8]>>) {
        let (key_bytes, bytes) = (key.len(), change_bytes(&key, value.as_deref()));
        let before = memtable.insert(key, value);
        self.memtable_bytes -=
            before.map_or(0, |before| CHANGE_BYTES + key_bytes + before.map_or(0, |value| value.len()));
        self.memtable_bytes += bytes;
    }

    fn remove(&mut self, memtable: &mut Memtable, key: &[u8]) {
        if let Some(value) = memtable.remove(key) {
            self.memtable_bytes -= change_bytes(key, value.as_deref());
        }
    }
}

impl Index for MergeTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let known = self.bloom();
        if !known.may_contain(key) {
            return Ok(None);
        }
        if let Some(value) = self.memtable().get(key) {
            return Ok(value.as_deref().map(Bytes::copy_from_slice));
        }
        let block = self.index.last_in(&[BLOCK], &block_key(key))?;
        let found = block.map_or(Ok(None), |(_, block)| block::find(&block, key))?;
        if found.is_none() {
            self.fill_bloom(&known)?;
        }
        Ok(found)
    }

    fn range(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<IndexPair>, StoreError> {
        let mut found = Vec::new();
        if limit > 0 {
            self.visit(start, end, limit.clamp(BLOCKS_PER_READ, PAGE), &mut |key, value| {
                found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                Ok(found.len() < limit)
            })?;
        }
        Ok(found)
    }

    fn walk(&self, start: &[u8], end: &[u8], visit: &mut IndexVisitor<'_>) -> Result<(), StoreError> {
        self.visit(start, end, PAGE, &mut |key, value| visit(key, value).map(|()| true))
    }

    fn apply(&self, writes: Vec<IndexWrite>) -> Result<(), StoreError> {
        if writes.is_empty() { Ok(()) } else { self.change(writes, false) }
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.index.sync()
    }

    fn poll_trim(&self) -> bool {
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        let is_busy = self.is_busy(&progress);
        progress.recent_bytes = 0;
        let allowed_bytes = (self.bloom().keys() * TRIM_BYTES_PER_KEY).max(self.memtable_limit / 12);
        // A large index may double its memtable, but only during bursts, because it then takes 40 MiB.
        let is_grown = progress.memtable_bytes > self.memtable_limit && !progress.is_trimming();
        if !is_busy && (is_grown || progress.logged_bytes.max(progress.memtable_bytes) > allowed_bytes) {
            progress.trim_to = progress.next;
        }
        !is_busy && (progress.is_trimming() || self.lacks_room(&progress, 2 * SPACE_FRACTION) || self.index.poll_trim())
    }

    fn trim(&self) -> Result<bool, StoreError> {
        let progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if self.is_busy(&progress) {
            Ok(false)
        } else if progress.is_trimming() || self.lacks_room(&progress, SPACE_FRACTION) {
            self.change(Vec::new(), true).map(|()| true)
        } else {
            self.index.trim()
        }
    }
}

/// Adds the memtable's keys to the Bloom filter.
fn add_to_bloom(known: &BloomFilter, memtable: &Memtable) {
    memtable.iter().filter(|(_, value)| value.is_some()).for_each(|(key, _)| known.add(key));
}

fn change_bytes(key: &[u8], value: Option<&[u8]>) -> usize {
    CHANGE_BYTES + key.len() + value.map_or(0, <[u8]>::len)
}

fn block_key(lower: &[u8]) -> Vec<u8> {
    [&[BLOCK], lower].concat()
}

fn row_key(number: u64) -> Vec<u8> {
    [&[ROW], &number.to_be_bytes()[..]].concat()
}

fn row_number(key: &[u8]) -> Result<u64, StoreError> {
    let number = key[1..].try_into().map(u64::from_be_bytes);
    number.map_err(|_| StoreError::Index("a row key is malformed".into()))
}

/// Returns the smallest key greater than `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
