//! The on-disk reference table, which records which publications and pins need each chunk, and how long an unreferenced
//! chunk is protected from deletion.
//!
//! Each chunk has a *row* ([`p2p_protocol::replication::references`]) in the store's key table. Metadata is kept beside
//! the rows in named key-value records, called *notes*. A lost table is rebuilt from the store and the catalogue.
//! Whenever a chunk is acknowledged, the local time is recorded in the same commit and before the reply, so an
//! acknowledged chunk is never deleted a moment later.

mod backfill;
mod checkpoint;
mod coverage;
mod histories;
mod put;
mod quotas;
mod remains;
mod spill;
mod sums;
mod unreadable;
mod waiting;

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use p2p_node_platform::clock::running;
use p2p_node_store::{KeyTable, MAX_TABLE_CHANGES, PutOutcome, Store, StoreError, TableChange, TableEdit};
use p2p_node_util::{lock, runner::now};
use p2p_protocol::{
    ChunkRef, Key, Multihash,
    replication::{
        KeyRange, KeyRangeSet, LocalTime, ReferenceRow, Referrer, RepairConfig, SCAN_ROWS, ScannedRow, key_range,
        references::{RowChange, merge},
    },
};
use tokio::sync::{Notify, RwLock, mpsc};

use self::{
    checkpoint::CheckpointState,
    coverage::{covered_name, covered_note},
    quotas::UploadQuotas,
    remains::{PromiseCounts, THIS_MACHINE},
    sums::SumCache,
};
pub use self::{
    checkpoint::IndexerCheckpoint,
    sums::{RowFilter, RowSet},
    waiting::{NeededChunks, NeededChunksReply},
};
pub(crate) use self::{
    histories::HistoryEpoch,
    unreadable::{UnreadableKey, UnreadableNote},
};

/// Name of the metadata note that holds the local clock (this node's running time): eight bytes, in seconds.
const CLOCK: &[u8] = b"clock";
/// Maximum number of row edits and notes per table change. One slot is reserved for the `CLOCK` note.
const MAX_EDITS: usize = MAX_TABLE_CHANGES - 1;
/// Chunks listed per store scan during a rebuild.
const PAGE: usize = 4096;

/// A page of rows, in key order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowPage {
    /// At most [`SCAN_ROWS`] rows.
    pub rows: Vec<ScannedRow>,
    /// The remaining key range, or `None` on the last page.
    pub rest: Option<KeyRange>,
}

/// Handle to the reference table. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ReferenceTable {
    inner: Arc<ReferenceTableState>,
}

#[derive(Debug)]
struct ReferenceTableState {
    store: Store,
    keys: KeyTable,
    /// When this node started, and the reading of its persistent local clock at that moment.
    started: (Instant, LocalTime),
    /// Generation of the current table, or 0 if there is none.
    generation: AtomicU64,
    /// Held shared while chunks are acknowledged, and exclusively while chunks are deleted.
    gc_lock: RwLock<()>,
    lost: Notify,
    /// Last saved local time in seconds, or `u64::MAX` before the first save.
    saved_clock: AtomicU64,
    /// A panic under this lock only leaves a stale bucket, which is recomputed.
    sums: Mutex<SumCache>,
    /// Number of table scans made for the sum cache since the node started.
    scans: AtomicU64,
    /// Unpublished bytes uploaded by each peer.
    quotas: UploadQuotas,
    /// How long after its removal a chunk may still be renewed.
    grace: Duration,
    /// Set when a new chunk is stored.
    new_chunks: AtomicBool,
    /// In-memory copy of the saved indexer checkpoint.
    checkpoint: Mutex<CheckpointState>,
    /// Held while a note that contains a history's epoch is read and replaced.
    epochs: Mutex<()>,
    /// The local time of the oldest write that is [`waiting`] to be published, or `u64::MAX` if there is none.
    oldest_waiting: AtomicU64,
    /// Channel for asking which chunks the unpublished writes still need.
    writer: Mutex<Option<mpsc::Sender<NeededChunksReply>>>,
    promises: Mutex<PromiseCounts>,
    /// Held while references change, because updating a row and its overflow notes is a read-modify-write operation.
    spill_lock: Mutex<()>,
}

impl ReferenceTable {
    /// Opens the table of `store` with the default grace period. A lost table needs a [`rebuild`](Self::rebuild).
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn open(store: Store) -> Result<Self, StoreError> {
        Self::open_with(store, RepairConfig::default().grace)
    }

    /// Opens the table with the given grace period for unreferenced chunks.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn open_with(store: Store, grace: Duration) -> Result<Self, StoreError> {
        let keys = store.key_table();
        let note = keys.note(CLOCK)?;
        let clock = note.and_then(|bytes| Some(u64::from_be_bytes(bytes.as_ref().try_into().ok()?)));
        let inner = ReferenceTableState {
            store,
            started: (running(now()), LocalTime(clock.unwrap_or(0))),
            generation: AtomicU64::new(keys.generation()?.unwrap_or(0)),
            checkpoint: Mutex::new(CheckpointState::read(&keys)?),
            keys,
            gc_lock: RwLock::default(),
            lost: Notify::new(),
            saved_clock: AtomicU64::new(u64::MAX),
            sums: Mutex::default(),
            scans: AtomicU64::new(0),
            quotas: UploadQuotas::default(),
            grace,
            // The flag can start as `false`, because the first full scan finds the chunks left by an earlier run.
            new_chunks: AtomicBool::new(false),
            epochs: Mutex::default(),
            oldest_waiting: AtomicU64::new(u64::MAX),
            writer: Mutex::default(),
            promises: Mutex::default(),
            spill_lock: Mutex::default(),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Returns the local clock, which counts the seconds that this node has run, across restarts.
    pub fn local_time(&self) -> LocalTime {
        let (started, time) = self.inner.started;
        LocalTime(time.0 + running(now()).saturating_duration_since(started).as_secs())
    }

    /// Returns whether the table exists.
    pub fn is_built(&self) -> bool {
        self.inner.generation.load(Ordering::Acquire) != 0
    }

    /// Rebuilds the table from the stored chunks, as if each had just arrived. Returns `false` if the index was lost in
    /// the meantime, which leaves no table. Blocks. The new rows record no uploader, so their chunks are not charged to
    /// any peer's quota.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written.
    pub fn rebuild(&self) -> Result<bool, StoreError> {
        // The acknowledgement counts are reset, because the rebuilt rows do not record which chunks a version once
        // referenced. Such chunks must not be deleted early.
        *self.promises() = PromiseCounts::default();
        let mut rebuild = self.inner.keys.rebuild()?;
        let (time, generation) = (self.local_time(), rebuild.generation());
        let mut after = None;
        loop {
            let page = self.inner.store.scan(after, PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.key());
            for held in page {
                let row = ReferenceRow::new(held, time);
                if !rebuild.push(held.key(), row.to_bytes().into())? {
                    return Ok(false);
                }
            }
        }
        let clock = Bytes::copy_from_slice(&time.0.to_be_bytes());
        let applied = rebuild.finish(&[(CLOCK.into(), clock)])?;
        if applied {
            *lock(&self.inner.checkpoint) = CheckpointState::Absent;
            self.inner.generation.store(generation, Ordering::Release);
        }
        Ok(applied)
    }

    /// Waits until the table is found to be lost and needs a rebuild. Cancel-safe; supports one waiter.
    pub async fn lost(&self) {
        self.inner.lost.notified().await;
    }

    /// Returns whether new chunks were stored since the last call. Garbage collection must scan for them, because they
    /// may never become referenced.
    pub fn take_new_chunks(&self) -> bool {
        self.inner.new_chunks.swap(false, Ordering::Relaxed)
    }

    /// Restarts the grace period of the stored chunks among `hashes` and returns which are stored. Durable on return,
    /// and atomic with respect to deletion.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written.
    pub async fn renew(&self, hashes: &[Multihash]) -> Result<Vec<bool>, StoreError> {
        let _guard = self.inner.gc_lock.read().await;
        let held = hashes.iter().map(|hash| self.inner.store.lookup(hash)).collect::<Result<Vec<_>, _>>()?;
        let stored: Vec<_> = held.iter().flatten().collect();
        for entry in &stored {
            self.promises().promise(&entry.key(), THIS_MACHINE, PutOutcome::Existing);
        }
        if self.is_built() {
            for batch in stored.chunks(MAX_EDITS) {
                let edits = batch.iter().map(|entry| self.renewal(entry)).collect();
                let (change, clock) = self.build_change(edits, Vec::new());
                let saved = self.inner.keys.commit(change).await?;
                self.after_change(clock, saved);
            }
        }
        Ok(held.iter().map(Option::is_some).collect())
    }

    /// Returns the missing `entries` and the number that are stored but not pinned. No chunk is evicted or deleted
    /// during the check.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub async fn pin_backlog(&self, entries: &[ChunkRef]) -> Result<(Vec<ChunkRef>, usize), StoreError> {
        let _guard = self.inner.gc_lock.read().await;
        let (mut missing, mut unpinned) = (Vec::new(), 0);
        for entry in entries {
            if !self.holds(entry)? {
                missing.push(*entry);
            } else if !self.row(&entry.key())?.is_some_and(|row| row.is_pinned()) {
                unpinned += 1;
            }
        }
        Ok((missing, unpinned))
    }

    /// Returns up to [`SCAN_ROWS`] rows of a range in key order, and whether the range is exhausted. Also deletes rows
    /// whose chunk is neither referenced nor stored. Blocks.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written.
    pub fn scan(&self, range: &KeyRange) -> Result<(Vec<ScannedRow>, bool), StoreError> {
        let found = match range.to {
            Some(to) => self.inner.keys.range(range.from..to, SCAN_ROWS)?,
            None => self.inner.keys.range(range.from.., SCAN_ROWS)?,
        };
        let ended = found.len() < SCAN_ROWS;
        let (mut rows, mut unused) = (Vec::with_capacity(found.len()), Vec::new());
        let present = self.inner.store.present(&found.iter().map(|(key, _)| *key).collect::<Vec<_>>())?;
        for ((key, bytes), held) in found.into_iter().zip(present) {
            let Some(row) = ReferenceRow::from_bytes(&bytes) else { continue };
            if !held && !row.is_referenced() {
                unused.push(row_edit(key, &RowChange::DeleteIfEqual(bytes.to_vec())));
            }
            rows.push(ScannedRow { key, row, held });
        }
        for batch in unused.chunks(MAX_EDITS) {
            self.apply(batch.to_vec(), Vec::new())?;
        }
        Ok((rows, ended))
    }

    /// Like [`scan`](Self::scan), but returns the remaining range with the rows. Blocks.
    ///
    /// # Errors
    /// As [`scan`](Self::scan).
    pub fn rows(&self, range: &KeyRange) -> Result<RowPage, StoreError> {
        let (rows, ended) = self.scan(range)?;
        let from = rows.last().filter(|_| !ended).and_then(|last| key_range::after(&last.key));
        Ok(RowPage { rows, rest: from.map(|from| KeyRange { from, to: range.to }) })
    }

    /// Returns the row of a chunk.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn row(&self, key: &Key) -> Result<Option<ReferenceRow>, StoreError> {
        Ok(self.inner.keys.get(key)?.and_then(|bytes| ReferenceRow::from_bytes(&bytes)))
    }

    /// Adds `reference` to the rows of `entries`. Blocks.
    ///
    /// An empty coverage note (the key ranges over which the publication is indexed) is saved before the first row. A
    /// node that is killed half-way therefore finds the publication at its next start, even if it is no longer live.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written. Partial writes remain, and a retry repeats them.
    pub fn add_references(&self, reference: Referrer, entries: &[(Key, ChunkRef)]) -> Result<(), StoreError> {
        if !entries.is_empty() && self.inner.keys.note(&covered_name(reference.publication))?.is_none() {
            self.set_covered(reference.publication, Some(&KeyRangeSet::new()))?;
        }
        let now = self.local_time();
        let change = |entry: &ChunkRef| RowChange::AddReference(*entry, reference, now);
        if !entries.is_empty() {
            self.before_add()?;
        }
        self.apply_all(entries.iter().map(|(key, entry)| (*key, change(entry))))
    }

    /// Batched [`add_references`](Self::add_references) and [`remove_references`](Self::remove_references) for
    /// publications that list their chunks inline. These get no coverage notes, because the
    /// [checkpoint](Self::save_checkpoint) records that they are indexed. Blocks.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written.
    pub fn apply_inline(&self, all: impl IntoIterator<Item = InlineUpdate>) -> Result<(), StoreError> {
        let now = self.local_time();
        let (mut changes, mut notes) = (Vec::new(), Vec::new());
        for InlineUpdate { reference, entries, add } in all {
            if !add {
                self.before_remove([reference.publication])?;
                notes.push(covered_note(reference.publication, None));
            } else if !entries.is_empty() {
                self.before_add()?;
            }
            for (key, entry) in entries {
                let change = match add {
                    true => RowChange::AddReference(entry, reference, now),
                    false => RowChange::RemoveReference(reference.publication, now),
                };
                changes.push((key, change));
            }
        }
        self.apply_all(changes.into_iter())?;
        self.write_notes(&notes)
    }

    /// Removes a publication's references from the rows of `keys`. Blocks.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written.
    pub fn remove_references(&self, publication: u64, keys: impl IntoIterator<Item = Key>) -> Result<(), StoreError> {
        let now = self.local_time();
        self.before_remove([publication])?;
        self.apply_all(keys.into_iter().map(|key| (key, RowChange::RemoveReference(publication, now))))
    }

    /// Deletes the rows outside `ranges` whose chunks are neither stored nor pinned. Blocks.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written.
    pub fn narrow(&self, ranges: &KeyRangeSet) -> Result<(), StoreError> {
        self.before_range_change()?;
        for outside in KeyRangeSet::all().difference(ranges).iter() {
            let mut next = Some(outside);
            while let Some(range) = next {
                let page = self.rows(&range)?;
                let unused = page.rows.iter().filter(|scanned| !scanned.held && !scanned.row.is_pinned());
                self.apply_all(unused.map(|scanned| (scanned.key, RowChange::DeleteIfEqual(scanned.row.to_bytes()))))?;
                next = page.rest;
            }
        }
        Ok(())
    }

    /// Deletes the `entries` that are still unreferenced and whose grace period has expired: removed content and
    /// leftovers of unfinished adds.
    ///
    /// # Errors
    /// Fails if the index or the log cannot be read or written. Chunks already deleted stay deleted.
    pub async fn free(&self, entries: &[ChunkRef], grace: Duration) -> Result<u64, StoreError> {
        // The time is read before asking which chunks unpublished writes need. A write missing from the answer began
        // after this time, and so cannot need a chunk that had already expired.
        let time = self.local_time();
        let mut needed = None;
        if self.may_be_needed(entries, grace)? {
            needed = self.needed_by_waiting().await;
        }
        // The lock blocks acknowledgements during the deletion.
        let _exclusive = self.inner.gc_lock.write().await;
        let oldest_waiting = self.oldest_waiting();
        let mut rows = Vec::new();
        for entry in entries {
            let Some(row) = self.row(&entry.key())? else { continue };
            let Some(ends) = row.grace_ends(grace).filter(|ends| *ends <= time) else { continue };
            let is_held = oldest_waiting.is_some_and(|oldest| oldest < ends)
                && needed.as_ref().is_none_or(|needed| needed.contains(&entry.cid.hash));
            if is_held {
                // Setting the flag schedules another garbage collection scan, which finds the chunk once the writes are
                // published.
                self.inner.new_chunks.store(true, Ordering::Relaxed);
            } else {
                rows.push(row);
            }
        }
        Ok(self.delete_unreferenced(rows).await?.len() as u64)
    }

    /// Returns whether an unpublished write began before the grace period of any of the `entries` ended.
    fn may_be_needed(&self, entries: &[ChunkRef], grace: Duration) -> Result<bool, StoreError> {
        let Some(oldest) = self.oldest_waiting() else { return Ok(false) };
        for entry in entries {
            if self.row(&entry.key())?.and_then(|row| row.grace_ends(grace)).is_some_and(|ends| oldest < ends) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the chunks and their rows, and returns the deleted chunks. The caller must hold `gc_lock` exclusively,
    /// and must have read the rows under it.
    async fn delete_unreferenced(&self, rows: Vec<ReferenceRow>) -> Result<Vec<ChunkRef>, StoreError> {
        debug_assert!(self.inner.gc_lock.try_read().is_err(), "chunks are freed while others are acknowledged");
        debug_assert!(!rows.iter().any(ReferenceRow::is_referenced), "a chunk is freed that a version or pin needs");
        if self.inner.store.unreadable().holds_chunks() {
            // An unreadable record may still need these chunks. Setting the flag schedules another scan, which finds
            // them once such records have been set aside.
            self.inner.new_chunks.store(true, Ordering::Relaxed);
            return Ok(Vec::new());
        }
        // Nothing is deleted while a store converted from format 1 is being migrated, because its publications
        // reference no chunks until they are republished.
        if !self.is_built() || self.inner.store.record(p2p_node_store::convert::format_1::CONVERTED)?.is_some() {
            return Ok(Vec::new());
        }
        self.inner.store.remove(rows.iter().map(|row| row.entry.cid.hash).collect()).await?;
        for batch in rows.chunks(MAX_EDITS) {
            let edits: Vec<_> =
                batch.iter().map(|row| row_edit(row.entry.key(), &RowChange::DeleteIfEqual(row.to_bytes()))).collect();
            self.promises().forget(edits.iter().map(|(key, _)| key));
            self.apply(edits, Vec::new())?;
        }
        Ok(rows.iter().map(|row| row.entry).collect())
    }

    /// Evicts the `entries` that are published, not pinned, and accepted by `may_evict` (given the key and wanted
    /// copies).
    ///
    /// # Errors
    /// As [`free`](Self::free).
    pub async fn evict(&self, entries: &[ChunkRef], may_evict: impl Fn(&Key, u8) -> bool) -> Result<u64, StoreError> {
        // An unreadable record may be a pin or may request more copies, so nothing is evicted.
        if self.inner.store.unreadable().holds_chunks() {
            return Ok(0);
        }
        // The lock blocks acknowledgements during the deletion.
        let _exclusive = self.inner.gc_lock.write().await;
        let mut to_delete = Vec::new();
        for entry in entries {
            let key = entry.key();
            let cached = |row: &ReferenceRow| row.is_published() && !row.is_pinned();
            let Some(row) = self.row(&key)?.filter(cached) else { continue };
            debug_assert!(row.copies() > 0, "a published chunk could be evicted with no copy elsewhere");
            if may_evict(&key, row.copies()) {
                to_delete.push(entry.cid.hash);
            }
        }
        let evicted = to_delete.len() as u64;
        self.inner.store.remove(to_delete).await?;
        Ok(evicted)
    }

    /// Saves the local clock. If a crash loses unsaved running time, grace periods merely end later. Blocks.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written.
    pub fn save_clock(&self) -> Result<(), StoreError> {
        self.apply(Vec::new(), Vec::new())
    }

    /// Returns the gaps between `ranges` that contain stored chunks.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn occupied_gaps(&self, ranges: &KeyRangeSet) -> Result<KeyRangeSet, StoreError> {
        let outside = KeyRangeSet::all().difference(ranges);
        let mut strays = KeyRangeSet::new();
        for range in outside.iter() {
            let before = key_range::before(&range.from);
            let first = self.inner.store.scan(before, 1)?;
            if first.iter().any(|held| range.contains(&held.key())) {
                strays.insert(range);
            }
        }
        Ok(strays)
    }

    /// Returns whether a chunk is stored locally.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn holds(&self, entry: &ChunkRef) -> Result<bool, StoreError> {
        Ok(self.inner.store.lookup(&entry.cid.hash)?.is_some())
    }

    fn apply(&self, entries: Vec<(Key, TableEdit)>, notes: Vec<NoteUpdate>) -> Result<(), StoreError> {
        self.apply_observed(entries, notes, |_, _, _| {})
    }

    /// Applies the edits. If an edit references or deletes a chunk that is charged to an uploader's quota, the charge
    /// is released. `observe` is as for [`KeyTable::apply_observed`].
    fn apply_observed(
        &self,
        entries: Vec<(Key, TableEdit)>,
        notes: Vec<NoteUpdate>,
        mut observe: impl FnMut(usize, &[u8], Option<&[u8]>),
    ) -> Result<(), StoreError> {
        let (change, clock) = self.build_change(entries, notes);
        let charged = |bytes: &[u8]| ReferenceRow::from_bytes(bytes).filter(|row| row.uploader().is_some());
        let (has_charges, mut released) = (!self.inner.quotas.is_empty(), Vec::new());
        let saved = self.inner.keys.apply_observed(&change, |position, old, new| {
            observe(position, old, new);
            if has_charges {
                released.extend(charged(old).filter(|_| new.and_then(charged).is_none()));
            }
        })?;
        released.iter().for_each(|row| self.inner.quotas.release(row));
        self.after_change(clock, saved);
        Ok(())
    }

    fn renewal(&self, entry: &ChunkRef) -> (Key, TableEdit) {
        row_edit(entry.key(), &RowChange::Renew(*entry, self.local_time()))
    }

    /// Builds a change for the current generation. The first change of each second also saves the clock and returns
    /// that time, so no row on disk is ahead of the saved clock (except by a second, if changes are reordered).
    fn build_change(
        &self,
        entries: Vec<(Key, TableEdit)>,
        mut notes: Vec<NoteUpdate>,
    ) -> (TableChange, Option<LocalTime>) {
        let time = self.local_time();
        let due = (self.inner.saved_clock.load(Ordering::Acquire) != time.0).then_some(time);
        if due.is_some() {
            let clock = Bytes::copy_from_slice(&time.0.to_be_bytes());
            notes.push((CLOCK.into(), Some(clock)));
        }
        (TableChange { generation: self.inner.generation.load(Ordering::Acquire), entries, notes }, due)
    }

    /// Records the `clock` saved with an applied change, or marks the table as lost if the change was rejected.
    fn after_change(&self, clock: Option<LocalTime>, applied: bool) {
        if let Some(LocalTime(seconds)) = clock.filter(|_| applied) {
            self.inner.saved_clock.store(seconds, Ordering::Release);
        }
        if !applied && self.is_built() {
            self.inner.generation.store(0, Ordering::Release);
            self.inner.lost.notify_one();
        }
    }
}

/// References to add or remove for a publication with an inline listing.
#[derive(Clone, Debug)]
pub struct InlineUpdate {
    /// The publication's id and wanted copies.
    pub reference: Referrer,
    /// The referenced chunks.
    pub entries: Vec<(Key, ChunkRef)>,
    /// Whether the references are added or removed.
    pub add: bool,
}

/// The name and new value of a note (a metadata record in the key table). `None` deletes the note.
type NoteUpdate = (Bytes, Option<Bytes>);

fn row_edit(key: Key, change: &RowChange) -> (Key, TableEdit) {
    (key, TableEdit::Merge(merge, change.to_bytes().into()))
}

#[cfg(test)]
mod tests;

/// Returns the first eight bytes of the BLAKE3 hash. An unkeyed hash suffices, because the resulting id protects no
/// secret and is used only in local rows.
pub(crate) fn short_hash(bytes: &[u8]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = Multihash::of(p2p_protocol::HashCode::Blake3, bytes).digest;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}
