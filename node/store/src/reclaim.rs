//! The writer's part in reclaiming disk space: it seals, selects and deletes the segments that `compact.rs` empties.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    StoreError,
    index::table::position_write,
    log::{RecordLog as _, SealedSegment, SegmentLog},
    segment::SEGMENT_HEADER_BYTES,
    writer::{StoreWriter, WriteReply, WriteResult},
};

/// The active segment may hold dead bytes up to this fraction of the log. A segment that is sealed early and stays is
/// four times as large, so there are fewer than a hundred of them, and none after the log has reached 4 GiB.
const DEAD_FRACTION: u64 = 64;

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
            // The index would have to be rebuilt if the segment of its position were deleted.
            table.index().apply(vec![position_write(&segments.position())])?;
            table.index().sync()
        })
    }

    /// Returns whether the index's log should be trimmed now. Call it at regular intervals.
    pub(super) fn poll_index_trim(&self) -> bool {
        self.can_reclaim() && self.shared.with_index(|table| Ok(table.backend().poll_trim())).unwrap_or(false)
    }

    /// Returns whether the disk takes writes that are not strictly needed. A failed one would delay removals.
    fn can_reclaim(&self) -> bool {
        self.backend.as_ref().is_some_and(|backend| backend.read_only.is_none()) && self.log.free_bytes() > 0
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
        segments.remove(number)?;
        self.live.remove(&number);
        self.deletions.remove(&number);
        self.shared.source.evict(number);
        Ok(WriteReply::Done)
    }

    /// Returns the sealed segment with the fewest live bytes among those that are under `percent` live, fit in the free
    /// space, and are not in `except`.
    pub(super) fn next_to_compact(&mut self, percent: u64, except: &BTreeSet<u32>) -> Option<(u32, SealedSegment)> {
        if self.backend.as_ref().is_some_and(|backend| backend.read_only.is_some()) {
            return None;
        }
        let free = self.log.free_bytes();
        let (live, deletions) = (&self.live, &self.deletions);
        let segments: &SegmentLog = self.log.segments()?;
        let candidates = segments.sealed().iter().filter_map(|(number, sealed)| {
            // A segment cannot be read without its salt, so its live records stay in place.
            sealed.salt?;
            if except.contains(number) {
                return None;
            }
            let bytes = |of: &BTreeMap<u32, u64>| of.get(number).copied().unwrap_or(0);
            let live = (bytes(live) + bytes(deletions)).min(sealed.length);
            (live * 100 < sealed.length * percent && (live == 0 || live < free)).then_some((live, *number, *sealed))
        });
        candidates.min_by_key(|(live, number, _)| (*live, *number)).map(|(_, number, sealed)| (number, sealed))
    }

    /// Returns whether the key table may have stale generations.
    pub(super) fn has_garbage(&self) -> bool {
        self.shared.with_index(|table| Ok(table.keys().has_garbage())).unwrap_or(false)
    }
}
