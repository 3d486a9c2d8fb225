//! Decides when garbage collection may delete unreferenced chunks.
//!
//! The chunk's grace period must have expired ([`ReferenceRow::grace_ends`]), and the chunk must have become
//! unreferenced before the *barrier*. The barrier is the time since which every storing peer seen within
//! [`GC_WAIT_GRACES`] grace periods has begun and completed a catalogue sync with this node. This node therefore knows
//! any publication made before the barrier on the other side of a partition. A peer that never completes a sync is
//! awaited no longer than a departed peer. An unreadable manifest [pauses](GcPause) deletion.
//!
//! With several sites, the chunk must also have become unreferenced before this node last held all its assigned chunks.
//! Otherwise a site behind a slow line could free an old version before it has the new one, and so have neither.
//!
//! This module keeps no rows. A full scan of the reference table finds the expired rows and records when the next scan
//! is worthwhile: when the next grace period ends, or when the barrier may have advanced past a blocked row.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use super::{GC_WAIT_GRACES, LocalTime, PeerView, ReferenceRow, view::MAX_PEERS};

/// Minimum interval between full scans, capped by the grace period. Scanning a million rows takes seconds of CPU time.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of scans for expired chunks per grace period. Without this limit, every dropped version would cause
/// its own scan.
const SCANS_PER_GRACE: u32 = 24;
/// Interval between barrier checks when nothing has changed, capped by the grace period. The checks are needed because
/// the wait for a departed peer ends without any event.
const IDLE_INTERVAL: Duration = Duration::from_secs(600);
/// Interval between catalogue sync requests to one peer, capped by the grace period.
const CATALOGUE_SYNC_RETRY: Duration = Duration::from_secs(60);
/// Lower bound on the intervals, however short the grace period.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node must go on holding all assigned chunks before that counts for garbage collection, capped by half
/// the grace period. The news that a version was dropped can arrive shortly before its replacement.
const COMPLETION_MARGIN: Duration = Duration::from_secs(60);

/// Why garbage collection is paused. In each case, a chunk without a reference may still belong to a live version that
/// is not indexed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GcPause {
    /// Some publications in an open network are not indexed. The pause ends at the given time, because otherwise any
    /// peer could block garbage collection and fill every disk.
    Until(Instant),
    /// Some publications are still being indexed.
    Reading,
    /// A manifest in a private network cannot be read.
    ///
    /// After [`GC_WAIT_GRACES`] grace periods, a full store nevertheless deletes the chunks that once had a reference
    /// on this node. Chunks that never had a reference are kept, because they are the most likely to belong to the
    /// unreadable manifest.
    Unreadable,
}

impl GcPause {
    /// Returns when the pause ends by itself.
    pub(super) fn end(self) -> Option<Instant> {
        match self {
            Self::Until(end) => Some(end),
            Self::Reading | Self::Unreadable => None,
        }
    }
}

/// Which chunks may be deleted once their grace period is over. The default allows none.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct GcLimit {
    unreferenced_before: LocalTime,
    only_withdrawn: bool,
}

impl GcLimit {
    /// Returns whether the row's chunk may be deleted once its grace period is over.
    pub fn allows(&self, row: &ReferenceRow) -> bool {
        let is_old = row.unreferenced_at().is_some_and(|time| time < self.unreferenced_before);
        is_old && (row.was_referenced() || !self.only_withdrawn)
    }
}

/// The next step of garbage collection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum GcAction {
    /// Scan every row, because some may have expired.
    Scan,
    /// Run a catalogue sync with these connected peers.
    CatalogueSync(Vec<PeerId>),
}

/// Schedules garbage collection, and tracks the *barrier*: the time since which every recently seen storing peer has
/// synced its catalogue with this node.
#[derive(Debug)]
pub(super) struct GcSchedule {
    grace: Duration,
    /// When this node started, on the driver's clock and on the local clock.
    started: (Instant, LocalTime),
    /// Start time of the last completed catalogue sync with each peer. Entries are kept for seven grace periods, and
    /// for at most `MAX_PEERS` peers.
    caught_up: BTreeMap<PeerId, LocalTime>,
    /// Catalogue sync requests made within [`CATALOGUE_SYNC_RETRY`], with their times.
    requested: BTreeMap<PeerId, Instant>,
    /// Earliest end of a grace period among stored chunks.
    grace_ends: Option<LocalTime>,
    /// The earliest time at which a blocked row became unreferenced. A row is blocked if its grace period has expired
    /// but the barrier or a pause still prevents its deletion.
    blocked: Option<LocalTime>,
    /// Like `blocked`, but only among the rows that once had a reference.
    blocked_withdrawn: Option<LocalTime>,
    /// Earliest time of the next scan for expired chunks.
    next_scan: Instant,
    /// When the next action was last computed.
    last_check: Option<Instant>,
    /// Whether the next check should happen soon: a catalogue sync completed or peers changed since the last check, or
    /// a sync with a connected peer is awaited.
    dirty: bool,
    pause: Option<GcPause>,
    /// When the current pause began. Meaningless while there is no pause.
    paused_at: Instant,
    is_full: bool,
    /// Whether the versions that were live at `completed_at` are kept.
    keeps_completed: bool,
    /// When this run last held all assigned chunks, less the margin.
    completed_at: LocalTime,
}

impl GcSchedule {
    /// Creates the schedule for a node that starts `now`, at local time `time`.
    pub(super) fn new(grace: Duration, now: Instant, time: LocalTime) -> Self {
        Self {
            grace,
            started: (now, time),
            caught_up: BTreeMap::new(),
            requested: BTreeMap::new(),
            grace_ends: None,
            blocked: None,
            blocked_withdrawn: None,
            next_scan: now,
            last_check: None,
            dirty: false,
            pause: None,
            paused_at: now,
            is_full: false,
            keeps_completed: false,
            completed_at: LocalTime::default(),
        }
    }

    /// Converts `now` to this node's local time.
    pub(super) fn local_time(&self, now: Instant) -> LocalTime {
        let (started, time) = self.started;
        LocalTime(time.0 + now.saturating_duration_since(started).as_secs())
    }

    /// Records that the peers changed, which may move the barrier.
    pub(super) fn mark_dirty(&mut self) {
        self.dirty = true;
    }

    /// Records a completed catalogue sync that started at `begun`.
    pub(super) fn on_caught_up(&mut self, peer: PeerId, begun: Instant) {
        let begun = self.local_time(begun);
        let known = self.caught_up.entry(peer).or_default();
        *known = (*known).max(begun);
        self.dirty = true;
        // Syncs older than seven grace periods are irrelevant, because no peer is awaited for longer.
        let longest = (self.grace * GC_WAIT_GRACES).as_secs();
        self.caught_up.retain(|_, known| known.0.saturating_add(longest) >= begun.0);
        while self.caught_up.len() > MAX_PEERS
            && let Some(oldest) = self.caught_up.iter().min_by_key(|(_, known)| **known).map(|(peer, _)| *peer)
        {
            self.caught_up.remove(&oldest);
        }
    }

    pub(super) fn caught_up_at(&self, peer: &PeerId) -> Option<LocalTime> {
        self.caught_up.get(peer).copied()
    }

    /// Records that a stored chunk became unreferenced or arrived without a reference.
    pub(super) fn on_unreferenced(&mut self, now: Instant) {
        self.record_expiry(self.local_time(now).plus(self.grace));
    }

    /// Pauses deletion because of unindexed publications. `None` resumes it.
    pub(super) fn set_pause(&mut self, now: Instant, pause: Option<GcPause>) {
        if self.pause.is_none() {
            self.paused_at = now;
        }
        self.pause = pause;
        self.dirty = true;
    }

    pub(super) fn set_full(&mut self, is_full: bool) {
        self.dirty |= self.is_full != is_full;
        self.is_full = is_full;
    }

    pub(super) fn keep_completed(&mut self, keeps: bool) {
        self.keeps_completed = keeps;
    }

    /// Records that this node holds all its assigned chunks.
    pub(super) fn on_complete(&mut self, now: Instant) {
        let margin = COMPLETION_MARGIN.min(self.grace / 2);
        self.completed_at = LocalTime(self.local_time(now).0.saturating_sub(margin.as_secs()));
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Returns the end of the current pause, if it has one.
    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.pause?.end()
    }

    /// Ends the pause if it has expired.
    pub(super) fn update(&mut self, now: Instant) {
        if self.paused_until().is_some_and(|until| until <= now) {
            self.set_pause(now, None);
        }
    }

    /// Returns which expired chunks may be deleted, given the barrier and any pause. Cost: O(peers).
    pub(super) fn limit(&self, now: Instant, view: &PeerView) -> GcLimit {
        let longest = self.grace * GC_WAIT_GRACES;
        match self.pause {
            None if self.keeps_completed && !self.is_full => {
                GcLimit { unreferenced_before: self.barrier(now, view).min(self.completed_at), only_withdrawn: false }
            }
            None => GcLimit { unreferenced_before: self.barrier(now, view), only_withdrawn: false },
            Some(GcPause::Unreadable) if self.is_full => {
                let unreferenced_before = if now >= self.paused_at + longest {
                    self.barrier(now, view)
                } else {
                    // A restart resets `paused_at`, but the rows' timestamps persist on disk. Chunks that became
                    // unreferenced over seven grace periods ago may therefore be deleted. The barrier is never older
                    // than that.
                    LocalTime(self.local_time(now).0.saturating_sub(longest.as_secs()))
                };
                GcLimit { unreferenced_before, only_withdrawn: true }
            }
            Some(_) => GcLimit::default(),
        }
    }

    /// Returns the time since which every recently seen storing peer has completed a catalogue sync, but no earlier
    /// than seven grace periods ago. Cost: O(peers).
    pub(super) fn barrier(&self, now: Instant, view: &PeerView) -> LocalTime {
        let longest = self.grace * GC_WAIT_GRACES;
        let seen = view.seen_within(now, longest);
        let known = seen.map(|peer| self.caught_up.get(&peer).copied().unwrap_or_default()).min();
        known.unwrap_or(LocalTime(u64::MAX)).max(LocalTime(self.local_time(now).0.saturating_sub(longest.as_secs())))
    }

    /// Returns whether a stored chunk may be deleted at `time`. If not, records when to scan again.
    pub(super) fn may_free(&mut self, row: &ReferenceRow, time: LocalTime, limit: GcLimit) -> bool {
        let (Some(unreferenced), Some(ends)) = (row.unreferenced_at(), row.grace_ends(self.grace)) else {
            return false;
        };
        if ends > time {
            self.record_expiry(ends);
            return false;
        }
        if !limit.allows(row) {
            self.dirty |= self.blocked.is_none();
            self.blocked = Some(self.blocked.map_or(unreferenced, |first| first.min(unreferenced)));
            if row.was_referenced() {
                self.dirty |= self.blocked_withdrawn.is_none();
                self.blocked_withdrawn =
                    Some(self.blocked_withdrawn.map_or(unreferenced, |first| first.min(unreferenced)));
            }
            return false;
        }
        true
    }

    /// Returns the action that is due, if any. `Scan` clears the deadlines, and the scan records them again.
    pub(super) fn take_due(&mut self, now: Instant, view: &PeerView) -> Option<GcAction> {
        if self.deadline().is_none_or(|at| at > now) {
            return None;
        }
        (self.last_check, self.dirty) = (Some(now), false);
        let expired = self.next_scan <= now && self.grace_ends.is_some_and(|ends| ends <= self.local_time(now));
        let limit = self.limit(now, view);
        // Rows that the current limit can never release are ignored, because they would otherwise trigger one scan
        // after another.
        let blocked = if limit.only_withdrawn { self.blocked_withdrawn } else { self.blocked };
        let unblocked = blocked.is_some_and(|unreferenced| unreferenced < limit.unreferenced_before);
        if expired || unblocked {
            self.grace_ends = None;
            self.blocked = None;
            self.blocked_withdrawn = None;
            self.next_scan = now + self.grace / SCANS_PER_GRACE;
            return Some(GcAction::Scan);
        }
        let unreferenced = blocked?;
        Some(GcAction::CatalogueSync(self.request_catalogue_syncs(now, unreferenced, view)))
    }

    /// Selects the connected peers that have not synced their catalogue with this node since `unreferenced` and were
    /// not asked recently.
    fn request_catalogue_syncs(&mut self, now: Instant, unreferenced: LocalTime, view: &PeerView) -> Vec<PeerId> {
        let interval = self.cap_to_grace(CATALOGUE_SYNC_RETRY);
        let known = |peer: &PeerId| self.caught_up.get(peer).is_some_and(|begun| *begun > unreferenced);
        let seen = view.seen_within(now, self.grace * GC_WAIT_GRACES);
        let mut waited_for: Vec<PeerId> = seen.filter(|peer| !known(peer) && view.is_connected(peer)).collect();
        self.dirty |= !waited_for.is_empty();
        self.requested.retain(|_, at| now.saturating_duration_since(*at) < interval);
        waited_for.retain(|peer| !self.requested.contains_key(peer));
        self.requested.extend(waited_for.iter().map(|peer| (*peer, now)));
        waited_for
    }

    /// Returns when to call [`take_due`](Self::take_due) next.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let (started, first) = self.started;
        let ends = self.grace_ends.map(|ends| started + Duration::from_secs(ends.0.saturating_sub(first.0)));
        let after = |wait: Duration| self.last_check.map_or(started, |at| at + wait);
        let interval = self.cap_to_grace(SCAN_INTERVAL);
        let blocked = self.blocked.map(|_| after(if self.dirty { interval } else { self.cap_to_grace(IDLE_INTERVAL) }));
        let ends = ends.map(|ends| ends.max(after(interval)).max(self.next_scan));
        ends.into_iter().chain(blocked).min()
    }

    /// Records the end of a stored chunk's grace period.
    fn record_expiry(&mut self, ends: LocalTime) {
        self.grace_ends = Some(self.grace_ends.map_or(ends, |first| first.min(ends)));
    }

    /// Caps `wait` so that it does not prolong a short grace period.
    fn cap_to_grace(&self, wait: Duration) -> Duration {
        wait.min(self.grace.max(MIN_INTERVAL))
    }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;

    use super::*;
    use crate::{ChunkRef, Cid, Codec, replication::PeerFlags};

    const GRACE: Duration = Duration::from_secs(1000);
    const SECOND: Duration = Duration::from_secs(1);
    /// The node's local time at its start.
    const FIRST: LocalTime = LocalTime(50_000);

    /// Returns a distinct peer id for each seed. Any 32 bytes are a valid ed25519 secret key.
    fn peer(seed: u8) -> PeerId {
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id()
    }

    /// Creates a node that knows two storing peers and one non-storing peer.
    fn node(start: Instant) -> (GcSchedule, PeerView) {
        let mut view = PeerView::new(peer(0), true, GRACE);
        for (other, storing) in [(1, true), (2, true), (3, false)] {
            view.on_seen(start, peer(other), true);
            view.set_flags(
                start,
                peer(other),
                PeerFlags {
                    storing,
                    full: false,
                    failing: false,
                    draining: false,
                    indexes_all: false,
                    location: crate::site::Location::UNKNOWN,
                },
            );
        }
        (GcSchedule::new(GRACE, start, FIRST), view)
    }

    fn row(unreferenced: LocalTime) -> ReferenceRow {
        ReferenceRow::new(ChunkRef { cid: Cid::of(Codec::Raw, b"a chunk"), length: 1 }, unreferenced)
    }

    /// Returns whether a row that became unreferenced at the given time may be deleted `now`.
    fn may_free(gc: &mut GcSchedule, now: Instant, view: &PeerView, unreferenced: LocalTime) -> bool {
        gc.may_free(&row(unreferenced), gc.local_time(now), gc.limit(now, view))
    }

    #[test]
    fn barrier_is_the_oldest_catalogue_sync_within_seven_grace_periods() {
        let start = Instant::now();
        let at = |seconds| start + SECOND * seconds;
        let (mut gc, mut view) = node(start);
        let barrier = |gc: &GcSchedule, seconds, view: &PeerView| gc.barrier(at(seconds), view).0;
        assert_eq!(barrier(&gc, 100, &view), FIRST.0 + 100 - 7000, "no peer has caught up");
        gc.on_caught_up(peer(1), at(90));
        assert_eq!(barrier(&gc, 100, &view), FIRST.0 + 100 - 7000, "only one peer has caught up");
        gc.on_caught_up(peer(2), at(70));
        assert_eq!(barrier(&gc, 100, &view), FIRST.0 + 70);
        // Catalogue syncs may finish out of order.
        gc.on_caught_up(peer(1), at(60));
        gc.on_caught_up(peer(2), at(95));
        assert_eq!(barrier(&gc, 100, &view), FIRST.0 + 90);
        // A departed peer holds back the barrier for seven grace periods after it was last seen.
        view.on_left(at(100), &peer(1), at(100));
        assert_eq!(barrier(&gc, 7099, &view), FIRST.0 + 99, "capped at seven grace periods");
        assert_eq!(barrier(&gc, 7094, &view), FIRST.0 + 94);
        gc.on_caught_up(peer(2), at(7050));
        assert_eq!(barrier(&gc, 7099, &view), FIRST.0 + 99);
        assert_eq!(barrier(&gc, 7100, &view), FIRST.0 + 7050);
        view.on_left(at(7100), &peer(2), at(7100));
        assert_eq!(gc.barrier(at(14_100), &view), LocalTime(u64::MAX), "no peers remain");
    }

    #[test]
    fn row_is_freed_after_grace_before_the_barrier_unless_paused() {
        let start = Instant::now();
        let (mut gc, view) = node(start);
        let now = start + 2 * GRACE;
        [1, 2].into_iter().for_each(|other| gc.on_caught_up(peer(other), start + GRACE / 2));
        let below = LocalTime(FIRST.0 + 499);
        assert!(may_free(&mut gc, now, &view, below));
        assert!(!may_free(&mut gc, now, &view, LocalTime(FIRST.0 + 500)), "exactly at the barrier");
        assert!(!may_free(&mut gc, start + GRACE, &view, below), "within the grace period");
        assert_eq!(gc.barrier(now, &view), LocalTime(FIRST.0 + 500));
        gc.set_pause(now, Some(GcPause::Until(now + SECOND)));
        assert!(!may_free(&mut gc, now, &view, below));
        gc.update(now);
        assert_eq!(gc.paused_until(), Some(now + SECOND));
        gc.update(now + SECOND);
        assert!(may_free(&mut gc, now + SECOND, &view, below));
    }

    #[test]
    fn scans_when_grace_ends_and_again_after_all_catalogue_syncs() {
        let start = Instant::now();
        let (mut gc, view) = node(start);
        assert!(gc.deadline().is_none() && gc.take_due(start, &view).is_none());
        gc.on_unreferenced(start);
        let now = start + GRACE;
        assert_eq!(gc.deadline(), Some(now));
        assert_eq!(gc.take_due(now, &view), Some(GcAction::Scan));
        assert!(!may_free(&mut gc, now, &view, FIRST), "the barrier");
        // A newly blocked row is checked soon, and connected storing peers are asked for a catalogue sync at intervals.
        let now = now + SCAN_INTERVAL;
        assert_eq!(gc.deadline(), Some(now));
        assert_eq!(gc.take_due(now, &view), Some(GcAction::CatalogueSync(vec_sorted([1, 2]))));
        gc.on_caught_up(peer(1), now);
        assert_eq!(
            gc.take_due(now + SCAN_INTERVAL, &view),
            Some(GcAction::CatalogueSync(vec![])),
            "the other was asked just now"
        );
        assert_eq!(gc.take_due(now + CATALOGUE_SYNC_RETRY, &view), Some(GcAction::CatalogueSync(vec![peer(2)])));
        gc.on_caught_up(peer(2), now + CATALOGUE_SYNC_RETRY);
        assert_eq!(gc.take_due(now + CATALOGUE_SYNC_RETRY + SCAN_INTERVAL, &view), Some(GcAction::Scan));
        assert!(may_free(&mut gc, now + CATALOGUE_SYNC_RETRY + SCAN_INTERVAL, &view, FIRST));
        assert!(gc.deadline().is_none(), "nothing waits any more");
    }

    #[test]
    fn waiting_for_departed_peers_needs_only_two_scans() {
        let start = Instant::now();
        let (mut gc, mut view) = node(start);
        [1, 2].into_iter().for_each(|other| drop(view.on_left(start, &peer(other), start)));
        gc.on_unreferenced(start);
        let mut now = start + GRACE;
        let mut scans = 0;
        loop {
            if gc.take_due(now, &view) == Some(GcAction::Scan) {
                scans += 1;
                if may_free(&mut gc, now, &view, FIRST) {
                    break;
                }
            }
            now = gc.deadline().expect("a deadline");
        }
        assert_eq!(scans, 2, "when the grace period ends and when the peers expire");
        assert!(now >= start + 7 * GRACE && now < start + 7 * GRACE + IDLE_INTERVAL + SECOND, "{:?}", now - start);
    }

    /// Returns a distinct peer for each number. Any 32 bytes form a valid SHA-256 peer id.
    fn numbered_peer(number: u64) -> PeerId {
        PeerId::from_bytes(&[[0x12, 32].as_slice(), &[0; 24], &number.to_be_bytes()].concat()).expect("a hash")
    }

    #[test]
    fn pruning_old_catalogue_syncs_does_not_change_the_barrier() {
        let start = Instant::now();
        let (mut gc, mut view) = node(start);
        // The reference model remembers every catalogue sync.
        let (mut all, mut asked) = (BTreeMap::new(), 0);
        for number in 0..200_u32 {
            let now = start + GRACE / 10 * number;
            let other = numbered_peer(number.into());
            view.on_seen(now, other, true);
            view.set_flags(
                now,
                other,
                PeerFlags {
                    storing: true,
                    full: false,
                    failing: false,
                    draining: false,
                    indexes_all: false,
                    location: crate::site::Location::UNKNOWN,
                },
            );
            gc.on_caught_up(other, now);
            all.insert(other, gc.local_time(now));
            view.on_left(now, &other, now);
            // The two connected peers have not synced their catalogues, so they are asked to.
            asked += gc.request_catalogue_syncs(now, gc.local_time(now), &view).len();
            let seen: Vec<PeerId> = view.seen_within(now, GRACE * GC_WAIT_GRACES).collect();
            // The memory bound is checked on the private field, because no behaviour reveals it.
            assert!(gc.caught_up.len() <= seen.len() + 1, "{} of {}", gc.caught_up.len(), seen.len());
            let longest = LocalTime(gc.local_time(now).0.saturating_sub(7000));
            let slowest = seen.iter().map(|peer| all.get(peer).copied().unwrap_or_default()).min();
            assert_eq!(gc.barrier(now, &view), slowest.unwrap_or_default().max(longest));
        }
        assert_eq!(asked, 400);
        // Requests to departed peers are forgotten.
        let now = start + GRACE * 20;
        [1, 2].into_iter().for_each(|other| drop(view.on_left(now, &peer(other), now)));
        assert!(gc.request_catalogue_syncs(now, gc.local_time(now), &view).is_empty());
        // The memory bound is checked on the private field, because no behaviour reveals it.
        assert!(gc.requested.is_empty());
        [1, 2].into_iter().for_each(|other| gc.on_caught_up(peer(other), now));
        assert_eq!(gc.barrier(now, &view).0, FIRST.0 + 13_100, "the oldest catch-up of an awaited peer is kept");
    }

    #[test]
    #[ignore = "run by .ci/run"]
    fn catalogue_sync_records_are_bounded() {
        let start = Instant::now();
        let (mut gc, _) = node(start);
        for number in 0..MAX_PEERS as u64 + 10 {
            gc.on_caught_up(numbered_peer(number), start + SECOND * (number / 100) as u32);
        }
        let is_recorded = |number: u64| {
            let (mut view, other) = (PeerView::new(numbered_peer(u64::MAX), true, GRACE), numbered_peer(number));
            view.on_seen(start, other, true);
            view.set_flags(
                start,
                other,
                PeerFlags {
                    storing: true,
                    full: false,
                    failing: false,
                    draining: false,
                    indexes_all: false,
                    location: crate::site::Location::UNKNOWN,
                },
            );
            gc.barrier(start, &view) >= FIRST
        };
        assert_eq!([0, 9, 10, MAX_PEERS as u64 + 9].map(is_recorded), [false, false, true, true]);
    }

    fn vec_sorted<const N: usize>(seeds: [u8; N]) -> Vec<PeerId> {
        let mut peers = seeds.map(peer).to_vec();
        peers.sort_unstable();
        peers
    }
}
