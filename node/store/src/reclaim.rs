//! Implements the writer's side of reclaiming disk space: sealing, selecting and deleting the segments that
//! `compact.rs` empties.

use std::collections::BTreeSet;

use super::{
    StoreError,
    index::table::position_write,
    log::{RecordLog as _, SealedSegment},
    segment::SEGMENT_HEADER_BYTES,
    writer::{StoreWriter, WriteReply, WriteResult},
};

/// The active segment is sealed early once its dead bytes reach 1/`DEAD_FRACTION` of the log. If such a segment is not
/// then compacted, it is at least four times that size. There are therefore fewer than a hundred of them, and no new
/// ones once the log has reached 4 GiB.
const DEAD_FRACTION: u64 = 64;
/// A segment is compacted immediately when less than this percentage of it is still needed.
const LIVE_PERCENT: u64 = 75;
/// Dead records and deletion records may each take up to 1/`WASTE_FRACTION` of the sealed segments. Compaction thus
/// copies at most twenty bytes for each byte that it frees.
const WASTE_FRACTION: u64 = 20;

/// A sealed segment, and how much of it a compaction would copy.
struct SegmentUse {
    number: u32,
    sealed: SealedSegment,
    /// Bytes of live records and deletion records.
    needed: u64,
}

impl SegmentUse {
    fn dead(&self) -> u64 {
        self.sealed.length.saturating_sub(SEGMENT_HEADER_BYTES + self.needed)
    }
}

impl StoreWriter {
    /// Seals the active segment if much of it is dead. A small store would otherwise free nothing until it is full.
    pub(super) fn seal_if_wasteful(&mut self) -> Result<(), StoreError> {
        let Some(backend) = self.backend.as_ref().filter(|_| self.can_reclaim()) else { return Ok(()) };
        let min_dead_bytes = backend.storage.tuning.min_dead_bytes;
        let end = self.log.position();
        let needed = [&self.live, &self.deletions].into_iter().filter_map(|of| of.get(&end.segment)).sum::<u64>();
        let dead = end.offset.saturating_sub(SEGMENT_HEADER_BYTES + needed);
        let Some(segments) = self.log.segments() else { return Ok(()) };
        let total = end.offset + segments.sealed().values().map(|sealed| sealed.length).sum::<u64>();
        if dead < min_dead_bytes.max(total / DEAD_FRACTION) {
            return Ok(());
        }
        self.shared.with_index(|table| {
            segments.roll_over()?;
            // Move the index's log position to the new segment. If the segment that it points into were deleted, the
            // index would have to be rebuilt.
            table.index().apply(vec![position_write(&segments.position())])?;
            table.index().sync()
        })
    }

    /// Returns whether the index should be trimmed now. Call it at regular intervals.
    pub(super) fn poll_index_trim(&self) -> bool {
        self.can_reclaim() && self.shared.with_index(|table| Ok(table.poll_trim())).unwrap_or(false)
    }

    /// Returns whether the disk is writable and has space for optional maintenance writes. A failed write would delay
    /// removals.
    fn can_reclaim(&self) -> bool {
        self.backend.as_ref().is_some_and(|backend| backend.read_only.is_none())
            && self.shared.recent_free_on_disk() > 0
    }

    /// Deletes a sealed segment that has no live records.
    pub(super) fn retire(&mut self, number: u32) -> WriteResult {
        if let Some(fault) = self.backend.as_ref().and_then(|backend| backend.read_only.as_ref()) {
            return Err(fault.to_error(0));
        }
        let Some(segments) = self.log.segments() else { return Ok(WriteReply::Done) };
        if self.live.get(&number).is_some_and(|live| *live > 0) {
            return Err(StoreError::Index(format!("segment {number} still has live records")));
        }
        // `LoggedValues` requests do not sync the index, so the index on disk may still point into this segment.
        self.shared.with_index(|table| table.index().sync())?;
        segments.remove(number)?;
        self.live.remove(&number);
        self.deletions.remove(&number);
        self.shared.source.evict(number);
        Ok(WriteReply::Done)
    }

    /// Returns the segment with the fewest needed bytes among those under [`LIVE_PERCENT`].
    pub(super) fn next_to_compact(&mut self, except: &BTreeSet<u32>) -> Option<(u32, SealedSegment)> {
        let sparse = self.movable(except).filter(|at| at.needed * 100 < at.sealed.length * LIVE_PERCENT);
        sparse.min_by_key(|at| at.needed).map(|at| (at.number, at.sealed))
    }

    /// Returns a segment to compact if dead records, or deletion records, exceed their share of the log. This copies
    /// many bytes for each one freed, so it is meant to be called at intervals.
    pub(super) fn next_to_tidy(&mut self, except: &BTreeSet<u32>) -> Option<(u32, SealedSegment)> {
        let min_dead_bytes = self.backend.as_ref().filter(|_| self.can_reclaim())?.storage.tuning.min_dead_bytes;
        let sealed = self.log.segments()?.sealed();
        let oldest = *sealed.keys().next()?;
        let allowed = min_dead_bytes.max(sealed.values().map(|sealed| sealed.length).sum::<u64>() / WASTE_FRACTION);
        let movable: Vec<_> = self.movable(except).collect();
        let chosen = if movable.iter().map(SegmentUse::dead).sum::<u64>() > allowed {
            movable.iter().max_by_key(|at| (at.dead() << 20) / at.sealed.length.max(1))
        } else {
            // A deletion record is needed until all older segments are gone, so compact the oldest. Damage marks count
            // as deletions but are always copied, so skip this while any exist, or the copying might never end.
            let deletions: u64 = movable.iter().filter_map(|at| self.deletions.get(&at.number)).sum();
            let is_undamaged =
                || self.shared.with_index(|table| table.all_damaged(None, 1)).is_ok_and(|of| of.is_empty());
            movable.first().filter(|at| at.number == oldest && deletions > allowed && is_undamaged())
        };
        chosen.map(|at| (at.number, at.sealed))
    }

    /// Returns the sealed segments, oldest first, whose needed records can be read and fit in the free space.
    fn movable(&mut self, except: &BTreeSet<u32>) -> impl Iterator<Item = SegmentUse> {
        let is_read_only = self.backend.as_ref().is_some_and(|backend| backend.read_only.is_some());
        let free = self.shared.recent_free_on_disk();
        let sealed = self.log.segments().filter(|_| !is_read_only).into_iter().flat_map(|segments| segments.sealed());
        // A segment cannot be read without its salt, so its live records stay in place.
        let readable = sealed.filter(|(number, at)| at.salt.is_some() && !except.contains(number));
        let uses = readable.map(|(&number, &sealed)| {
            let needed = [&self.live, &self.deletions].into_iter().filter_map(|of| of.get(&number)).sum::<u64>();
            SegmentUse { number, sealed, needed: needed.min(sealed.length) }
        });
        uses.filter(move |at| at.needed == 0 || at.needed < free)
    }

    /// Returns whether the key table may have stale generations.
    pub(super) fn has_garbage(&self) -> bool {
        self.shared.with_index(|table| Ok(table.keys().has_garbage())).unwrap_or(false)
    }
}
