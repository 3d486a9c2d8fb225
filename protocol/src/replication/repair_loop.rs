//! The repair loop: scans changed ranges, fetches missing chunks and deletes expired chunks.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use super::{
    AuditOutcome, EXTRA, KeyRange, LocalTime, MARGIN, MAX_AUDIT_INTERVAL, PeerView, PullOutcome, ReferenceRow,
    RepairConfig, RepairInput, RepairOutput, RowEdit, ScannedRow,
    audit_schedule::AuditSchedule,
    copy_counts::{CopyCounter, CopyCounts},
    evictions::{EvictionProvers, Evictions},
    gc::{GcAction, GcLimit, GcSchedule},
    holdings::PeerHoldings,
    peer_rank::PeerRank,
    prefix_counts::{CopyHistogram, PrefixCounts},
    range_scan::RangeScanner,
    repair_queue::{HURRIED_TURN, HoldingsResult, LocatedChunk, RepairQueue, queried_ranks},
};
use crate::{
    ChunkRef,
    key::Key,
    placement::{MAX_INDEXING_ALL, STAND_INS},
    rng::SeededRng,
    site::evidence::Completion,
    state_machine::StateMachine,
};

/// Usage fraction at which the store stops accepting chunks, until it drops to [`RESUME_THRESHOLD`].
pub const FULL_THRESHOLD: f64 = 0.95;
const RESUME_THRESHOLD: f64 = 0.85;
/// Usage fraction from which cached copies are evicted.
const EVICT_THRESHOLD: f64 = 0.90;
/// Usage fraction up to which this node stores chunks in place of a sleeping laptop. Above it, the node would have to
/// evict those chunks again each time the laptop wakes up.
const STAND_IN_THRESHOLD: f64 = 0.85;
/// Number of copies that a chunk must have on running machines for repair to wait for a sleeping laptop instead of
/// replacing its copy.
const RUNNING_COPIES: usize = 2;
/// Backoff after the disk refuses a chunk, and after a peer ignores a proof request.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(600);
/// Number of audited neighbours, as a multiple of the peers that may share a chunk.
const NEIGHBOUR_FACTOR: usize = 2;

/// Number of storing machines at or below which a node that has stopped indexing the whole keyspace resumes doing so.
/// Without this hysteresis, a machine that is switched on and off while the network is at the limit would make all
/// others read every manifest each time.
const RESUME_INDEXING_ALL: usize = MAX_INDEXING_ALL - 8;

/// The role of a chunk on this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChunkRole {
    /// This node should hold the chunk, because it is among the nearest peers, has pinned the chunk, or is an archive.
    Assigned,
    /// The chunk is referenced but assigned to other peers.
    Cached,
    /// No publication or pin references the chunk.
    Unreferenced,
}

/// The repair state machine. The [module](super) describes its rules.
#[derive(Debug)]
pub struct RepairLoop {
    settings: RepairConfig,
    view: PeerView,
    /// Overrides this node's rank if its key ranges do not depend on the peers: an archive covers all keys, and a node
    /// that stores nothing covers none.
    fixed_rank: Option<PeerRank>,
    /// The rank of a node that is nearest to every key.
    first_rank: PeerRank,
    /// This node's rank with the margin added, while there are sites. Any of the k + 12 nearest peers may then be a
    /// chunk's only holder at a second site, and so must have its row.
    rank_with_sites: Option<PeerRank>,
    /// Whether the view allowed extra holders when it last changed.
    could_spread: bool,
    /// Whether there are too many storing machines for each to index all keys.
    is_crowded: bool,
    holdings: PeerHoldings,
    rng: SeededRng,
    max_copies: u8,
    used: f64,
    full: bool,
    /// End of the backoff after the disk refused a chunk, and the peak usage since. The store counts as full until
    /// then, or until usage drops.
    refused: Option<(Instant, f64)>,
    draining: bool,
    scanner: RangeScanner,
    /// When the last scan returned its rows.
    scanned_at: Instant,
    queue: RepairQueue,
    audits: AuditSchedule,
    evictions: Evictions,
    requests: u64,
    gc: GcSchedule,
    counts: PrefixCounts,
    outputs: VecDeque<RepairOutput>,
}

impl RepairLoop {
    /// Creates the loop for a node that starts `now`, at local time `time`. `storing` is whether it accepts chunks.
    pub fn new(
        local: PeerId,
        storing: bool,
        settings: RepairConfig,
        now: Instant,
        time: LocalTime,
        rng: SeededRng,
    ) -> Self {
        let view = PeerView::new(local, storing, settings.repair_delay)
            .with_sleep_delay(settings.sleep_delay)
            .at(settings.location);
        let mut gc = GcSchedule::new(settings.grace, now, time);
        gc.keep_completed(settings.location.is_labelled());
        // A view without peers ranks this node first for every key.
        let fixed_rank =
            if storing { settings.is_archive.then(|| view.rank().clone()) } else { Some(view.rank().excluded()) };
        Self {
            settings,
            first_rank: view.rank().clone(),
            rank_with_sites: None,
            could_spread: false,
            is_crowded: false,
            view,
            fixed_rank,
            holdings: PeerHoldings::default(),
            rng,
            max_copies: 1,
            used: 0.0,
            full: false,
            refused: None,
            draining: false,
            scanner: RangeScanner::new(now),
            scanned_at: now,
            queue: RepairQueue::new(Key::from(&local), now, settings.repair_bytes_per_second),
            audits: AuditSchedule::new(settings.audit_interval, settings.repair_delay),
            evictions: Evictions::default(),
            requests: 0,
            gc,
            counts: PrefixCounts::default(),
            outputs: VecDeque::new(),
        }
    }

    /// Converts `now` to this node's local time.
    pub fn local_time(&self, now: Instant) -> LocalTime {
        self.gc.local_time(now)
    }

    /// Returns the view of the peers that could hold chunks.
    pub fn view(&self) -> &PeerView {
        &self.view
    }

    /// Returns the rank from which the indexer derives the key ranges that the reference table covers.
    pub fn indexed_rank(&self) -> &PeerRank {
        let first = self.stands_in_anywhere().then_some(&self.first_rank);
        self.fixed_rank.as_ref().or(first).or(self.rank_with_sites.as_ref()).unwrap_or(self.view.rank())
    }

    /// Returns whether this node indexes the whole keyspace, so that it can store a chunk in place of full peers even
    /// if it is not among the k + 12 nearest. This is unnecessary in a small network, where every node is always among
    /// them.
    pub fn stands_in_anywhere(&self) -> bool {
        self.settings.is_private
            && self.view.is_storing()
            && !self.is_crowded
            && self.view.ranking().len() > 1 + STAND_INS
    }

    /// Returns how many peers beyond the k nearest may hold a chunk in place of a nearer peer.
    fn stand_ins(&self) -> usize {
        if self.stands_in_anywhere() { MAX_INDEXING_ALL } else { STAND_INS }
    }

    /// Returns whether a missing chunk is being fetched or is queued for fetching. A chunk in backoff after a failed
    /// fetch does not count.
    pub fn is_fetching(&self, key: &Key) -> bool {
        self.queue.is_under_way(key)
    }

    /// Returns whether the local store is full, as announced to peers in handshakes.
    pub fn is_full(&self) -> bool {
        self.full
    }

    /// Returns the number of assigned chunks, stored or not, as of each range's last scan.
    pub fn assigned(&self) -> u64 {
        self.counts.total().iter().sum()
    }

    /// Returns the assigned chunks by number of copies. A peer is assumed to hold its chunks until found to lack them.
    pub fn copies(&self) -> CopyHistogram {
        self.copy_counts().by_copies
    }

    /// Like `copies`, but also counts the under-replicated chunks.
    pub fn copy_counts(&self) -> CopyCounts {
        let Self { view, holdings, queue, counts, .. } = self;
        CopyCounter { view, holdings, queue, counts, stand_ins: self.stand_ins() }.count()
    }

    /// Returns the garbage collection barrier: the time since which every recently seen storing peer has completed a
    /// catalogue sync with this node.
    pub fn barrier(&self, now: Instant) -> LocalTime {
        self.gc.barrier(now, &self.view)
    }

    /// Returns when the last completed catalogue sync with `peer` began, if it is recent enough to be remembered.
    pub fn caught_up_at(&self, peer: &PeerId) -> Option<LocalTime> {
        self.gc.caught_up_at(peer)
    }

    /// Returns which expired chunks may be deleted.
    pub fn gc_limit(&self, now: Instant) -> GcLimit {
        self.gc.limit(now, &self.view)
    }

    /// Returns whether deletion waits for the indexer.
    pub fn is_gc_paused(&self) -> bool {
        self.gc.is_paused()
    }

    /// Returns the highest number of copies that any live publication wants.
    pub fn max_copies(&self) -> u8 {
        self.max_copies
    }

    /// Returns the numbers of chunks that are queued for repair, being fetched, and missing on peers.
    pub fn backlog(&self) -> (usize, usize, usize) {
        (self.queue.len(), self.queue.in_flight(), self.holdings.lacked_count())
    }

    /// Returns whether only timers remain, with no pending outputs, scans or repairs.
    pub fn is_idle(&self) -> bool {
        self.outputs.is_empty() && self.scanner.is_idle() && self.queue.len() == 0
    }

    /// Returns whether every indexed chunk that is assigned to this node is stored, and nothing is left to index.
    fn is_complete(&self) -> bool {
        self.scanner.is_idle() && self.queue.len() == 0 && !self.full && !self.gc.is_paused()
    }

    /// Returns this node's claim to hold its share of `catalogue`, or `None` if it lacks chunks or cannot tell.
    pub fn completion(&self, catalogue: [u8; 16]) -> Option<Completion> {
        let is_small = self.view.ranking().len() <= 1 + STAND_INS;
        self.is_complete().then(|| Completion {
            catalogue,
            members: self.view.assumed_members(),
            reaches_all: is_small || self.stands_in_anywhere() || self.settings.is_archive,
        })
    }

    /// Returns the current role of a chunk on this node.
    pub fn role(&self, now: Instant, key: &Key, row: &ReferenceRow) -> ChunkRole {
        match row.copies() {
            // A pin applies regardless of other holders, even on a non-storing node.
            _ if row.is_pinned() => ChunkRole::Assigned,
            0 => ChunkRole::Unreferenced,
            copies if self.is_assigned(now, key, copies) => ChunkRole::Assigned,
            _ => ChunkRole::Cached,
        }
    }

    fn is_assigned(&self, now: Instant, key: &Key, copies: u8) -> bool {
        let k = usize::from(copies);
        let nearer = self.view.nearer(key);
        if self.settings.is_archive {
            return true;
        }
        if !self.view.is_storing() || self.draining || nearer >= k + self.stand_ins() {
            return false;
        }
        // This node's rank nearly always decides the assignment. The nearer peers are examined only if this node may
        // have to replace or complement them.
        if nearer < k || !(self.view.has_unreliable() || self.view.may_spread() || self.holdings.contains(key)) {
            return nearer < k;
        }
        let own = self.settings.location;
        let mut credible = self.view.replica_set(k);
        let mut running = 0;
        for (rank, peer) in self.view.ranking().nearest(key, nearer).iter().enumerate() {
            let flags = self.view.flags(peer);
            if (rank < k + STAND_INS || flags.indexes_all) && self.is_credible(now, key, peer) {
                credible.add(flags.location);
                running += usize::from(!self.view.is_asleep(peer));
            }
            if running >= k && !credible.needs(own) {
                return false;
            }
        }
        credible.needs(own) || (running < k.min(RUNNING_COPIES) && self.may_stand_in())
    }

    fn may_stand_in(&self) -> bool {
        self.used < STAND_IN_THRESHOLD
    }

    fn is_credible(&self, now: Instant, key: &Key, peer: &PeerId) -> bool {
        if self.view.is_liar(peer) {
            false
        } else if self.view.is_full(peer) {
            self.holdings.is_held(key, peer)
        } else {
            !self.holdings.is_lacking(now, key, peer, self.settings.repair_delay)
        }
    }

    /// Rescans the ranges near the `changed` peers and updates the audit schedule.
    fn on_view_change(&mut self, now: Instant, changed: &[Key]) {
        if changed.is_empty() {
            return;
        }
        self.gc.mark_dirty();
        let count = usize::from(self.max_copies) + EXTRA + 1;
        let most = if self.is_crowded { RESUME_INDEXING_ALL } else { MAX_INDEXING_ALL };
        let was_crowded = std::mem::replace(&mut self.is_crowded, self.view.ranking().len() > most);
        // A change of a peer that is far from a key matters only if some nearer peers do not hold their assigned
        // chunks, or share a location.
        let could_spread = std::mem::replace(&mut self.could_spread, self.view.may_spread());
        let matters_anywhere =
            self.view.has_unreliable() || self.holdings.lacked_count() > 0 || self.could_spread || could_spread;
        let had_labels = self.rank_with_sites.is_some();
        self.rank_with_sites = self.view.has_labels().then(|| self.view.rank().widened(MARGIN));
        let shared_keys = |ranks: usize| {
            let view = &self.view;
            let own = view.rank().within(ranks);
            changed.iter().map(move |key| own.intersection(&view.rank_of(*key).within(ranks)))
        };
        let near = shared_keys(count).any(|keys| !keys.is_empty());
        let reaches_far = self.stands_in_anywhere() || self.settings.is_private && self.is_crowded != was_crowded;
        if matters_anywhere && reaches_far || had_labels != self.view.has_labels() {
            self.scanner.mark(KeyRange::ALL);
        } else {
            for keys in shared_keys(usize::from(self.max_copies) + STAND_INS + 1) {
                self.scanner.mark_all(&keys);
            }
        }
        self.evictions.reset(now);
        let neighbours = self.view.neighbours(NEIGHBOUR_FACTOR * count);
        self.audits.set_neighbours(now, &neighbours, &mut self.rng);
        self.holdings.retain_neighbours(&neighbours);
        if near {
            self.audits.reset(now, &mut self.rng);
        }
    }

    fn on_rows(&mut self, now: Instant, scan: u64, rows: &[ScannedRow], ended: bool) {
        let last = rows.last().map(|row| row.key);
        let Some(covered) = self.scanner.finish(scan, last, ended) else { return };
        self.scanned_at = now;
        let (mut free, mut assigned) = (Vec::new(), Vec::new());
        let time = self.local_time(now);
        // The barrier costs O(peers), and most scans do not need it.
        let limit = rows.iter().any(|chunk| chunk.held && !chunk.row.is_referenced()).then(|| self.gc_limit(now));
        for scanned in rows.iter().filter(|scanned| covered.contains(&scanned.key)) {
            let ScannedRow { key, row, held } = scanned;
            let role = self.role(now, key, row);
            if role == ChunkRole::Assigned {
                // A chunk that is pinned but not published counts as one wanted copy.
                assigned.push((*key, row.copies().max(1)));
            }
            if *held || role != ChunkRole::Assigned {
                self.queue.remove(key);
            }
            match (role, held) {
                (ChunkRole::Assigned, false) => self.queue_repair(key, row),
                // Assigned chunks are eviction candidates too: this node may hold the chunk in place of a nearer peer
                // that has since fetched it, without this node knowing.
                (ChunkRole::Assigned | ChunkRole::Cached, true) if self.needs_space() && !row.is_pinned() => {
                    self.queue_eviction(now, key, row)
                }
                (ChunkRole::Unreferenced, true) if self.gc.may_free(row, time, limit.unwrap_or_default()) => {
                    free.push(row.entry)
                }
                _ => {}
            }
        }
        self.counts.record_scan(&covered, assigned);
        self.queue.on_scanned(&covered);
        if !free.is_empty() {
            self.outputs.push_back(RepairOutput::Free(free));
        }
    }

    /// Updates the chunk counts directly from edited rows, which avoids the two index reads of a scan. Rows that need
    /// more work than counting are marked for a scan instead.
    fn on_edited(&mut self, now: Instant, begun: Instant, edits: Vec<RowEdit>) {
        // A scan that overlapped the edits may have counted them already.
        let is_countable = self.scanner.is_idle() && self.scanned_at < begun && !self.needs_space();
        for RowEdit { key, before, after, is_lacking } in edits {
            let wanted =
                |row: &ReferenceRow| (self.role(now, &key, row) == ChunkRole::Assigned).then(|| row.copies().max(1));
            let (before, after) = (before.as_ref().and_then(wanted), wanted(&after));
            if is_countable && !(is_lacking && after.is_some()) && self.counts.recount(&key, before, after) {
                self.queue.remove(&key);
            } else {
                self.scanner.mark(KeyRange::single(key));
            }
        }
    }

    /// Queues a missing assigned chunk for repair.
    fn queue_repair(&mut self, key: &Key, row: &ReferenceRow) {
        if self.full {
            return;
        }
        if !self.queue.has_capacity() {
            self.scanner.mark(KeyRange::single(*key));
            return;
        }
        self.queue.add(*key, row.entry, (row.copies(), row.is_pinned()), &self.possible_holders(key, row.copies()));
    }

    /// Returns the connected peers to ask for a chunk.
    fn possible_holders(&self, key: &Key, copies: u8) -> Vec<PeerId> {
        let mut peers =
            self.view.ranking().nearest(key, queried_ranks(copies, self.view.nearer(key), self.stand_ins()));
        peers.retain(|peer| *peer != self.view.local() && self.view.is_connected(peer));
        peers
    }

    fn hurry(&mut self, copies: u8, chunks: Vec<ChunkRef>) {
        if self.full {
            return;
        }
        for entry in chunks {
            let key = entry.key();
            self.queue.add(key, entry, (copies, true), &self.possible_holders(&key, copies));
            self.queue.advance_to(key, HURRIED_TURN);
        }
    }

    fn order(&mut self, now: Instant, first_turn: u64, chunks: Vec<(ChunkRef, u8)>) {
        for (turn, (entry, copies)) in (first_turn..).zip(chunks) {
            let key = entry.key();
            if !self.full && self.is_assigned(now, &key, copies) {
                self.queue.add(key, entry, (copies, false), &self.possible_holders(&key, copies));
                self.queue.advance_to(key, turn);
            }
        }
    }

    /// Queues a copy for eviction, which waits for proofs from k nearer peers.
    fn queue_eviction(&mut self, now: Instant, key: &Key, row: &ReferenceRow) {
        let k = usize::from(row.copies());
        let nearer = self.view.nearer(key);
        if nearer < k {
            return;
        }
        let mut provers = self.view.ranking().nearest(key, nearer.min(k + self.stand_ins()));
        provers.retain(|peer| {
            self.view.is_connected(peer) && !self.view.is_liar(peer) && !self.holdings.is_missing(key, peer)
        });
        let mut by_readiness = provers.clone();
        by_readiness.sort_by_cached_key(|peer| self.may_prove_from(peer));
        let mut ready = self.view.replica_set(k);
        let last_needed = by_readiness.iter().find(|peer| {
            ready.add(self.view.location(peer));
            !ready.needs(self.settings.location)
        });
        match last_needed.and_then(|peer| self.may_prove_from(peer)) {
            None => return,
            Some(at) if at > now => return self.evictions.schedule(at),
            // The eviction batch is full. The key is marked dirty, so that scanning resumes from it once there is
            // capacity.
            Some(_) if !self.evictions.has_capacity() => return self.scanner.mark(KeyRange::single(*key)),
            Some(_) => {}
        }
        provers.retain(|peer| self.may_prove_from(peer).is_some_and(|at| at <= now));
        let provers = provers.into_iter().map(|peer| (peer, self.view.location(&peer)));
        let (likely, full) = provers.partition(|(peer, _)| self.is_credible(now, key, peer));
        if let Some(provers) = EvictionProvers::choose(self.view.replica_set(k), self.settings.location, likely, full) {
            self.evictions.add(*key, row.entry, provers);
        }
    }

    /// Returns the time from which a proof by `peer` can allow an eviction: the end of its probation period and of any
    /// backoff.
    fn may_prove_from(&self, peer: &PeerId) -> Option<Instant> {
        let settled = match self.settings.is_private {
            true => self.view.known_for(peer, self.settings.probation)?,
            false => self.view.since(peer)? + self.settings.probation,
        };
        Some(settled.max(self.evictions.backoff_until(peer).unwrap_or(settled)))
    }

    /// Starts the full scan or the catalogue syncs that garbage collection needs.
    fn poll_gc(&mut self, now: Instant) {
        match self.gc.take_due(now, &self.view) {
            Some(GcAction::Scan) => self.scanner.start_full_scan(now),
            Some(GcAction::CatalogueSync(peers)) => {
                self.outputs.extend(peers.into_iter().map(RepairOutput::CatalogueSync))
            }
            None => {}
        }
    }

    fn on_holdings(&mut self, now: Instant, request: u64, has: Option<&[bool]>) {
        let Some(HoldingsResult { peer, reported, located }) = self.queue.on_response(request, has) else { return };
        if reported.iter().any(|(_, has)| *has == Some(true)) {
            self.queue.on_progress(now, &peer);
        }
        for (key, has) in reported {
            match has {
                Some(true) if self.view.is_full(&peer) => self.holdings.set_held(key, peer),
                Some(true) => self.holdings.clear_missing(key, &peer),
                Some(false) => self.on_peer_lacks(now, key, peer),
                None => {}
            }
        }
        for chunk in located {
            if !chunk.pinned && (!self.is_assigned(now, &chunk.key, chunk.copies) || self.has_nearer_copies(&chunk)) {
                self.queue.remove(&chunk.key);
            } else if let Some(peer) = self.fetcher_for_site(&chunk) {
                self.queue.wait_for(now, chunk.key, peer);
            } else {
                self.queue.mark_ready(chunk.key);
            }
        }
    }

    /// Returns whether the nearer peers that have just reported holding the chunk make this node's copy redundant. This
    /// uses their responses directly, because `holdings` may have been too full to record them.
    fn has_nearer_copies(&self, chunk: &LocatedChunk) -> bool {
        let k = usize::from(chunk.copies);
        let nearer = self.view.ranking().nearest(&chunk.key, self.view.nearer(&chunk.key).min(k + self.stand_ins()));
        let holds = |peer: &&PeerId| self.queue.is_holder(&chunk.key, peer) && !self.view.is_liar(peer);
        let holders = self.view.replica_set(k).with(nearer.iter().filter(holds).map(|peer| self.view.location(peer)));
        !self.settings.is_archive && !holders.needs(self.settings.location)
    }

    /// Returns the peer that fetches a chunk for this node's site, if only other sites have the chunk and that is not
    /// this node's task.
    fn fetcher_for_site(&self, chunk: &LocatedChunk) -> Option<PeerId> {
        let Self { view, settings, .. } = self;
        let own = settings.location.site?;
        let holders = self.queue.holders(&chunk.key);
        let is_outside = |peer: &PeerId| view.location(peer).site.is_some_and(|site| site != own);
        // A user is waiting for a pin. An archive marks all chunks as pinned.
        if holders.is_empty() || !holders.iter().all(is_outside) || chunk.pinned && !settings.is_archive {
            return None;
        }
        let k = usize::from(chunk.copies);
        let ranked = view.ranking().nearest(&chunk.key, k + self.stand_ins()).into_iter();
        let credible = ranked.filter(|peer| !view.is_liar(peer) && (!view.is_full(peer) || holders.contains(peer)));
        let mut assigned = view.replica_set(k).select(credible.map(|peer| (peer, view.location(&peer))));
        let is_running = |peer: &PeerId| *peer == view.local() || view.is_connected(peer);
        let fetcher = assigned.find(|peer| view.location(peer).site == Some(own) && is_running(peer))?;
        (fetcher != view.local()).then_some(fetcher)
    }

    /// Records that a queried peer lacks a chunk.
    fn on_peer_lacks(&mut self, now: Instant, key: Key, peer: PeerId) {
        // An archive queries peers for every chunk, and peers outside a chunk's replica set are expected to lack it.
        // The archive's assignment does not depend on other peers, so it records only the missing copies that are
        // needed to count replicas.
        let is_holder = || self.view.ranking().nearest(&key, self.max_copies.into()).contains(&peer);
        if self.settings.is_archive && !self.view.has_unreliable() && !is_holder() {
            return;
        }
        self.holdings.set_missing(now, key, peer);
        // The peer may be fetching the chunk, and only an audit shows that it has arrived.
        self.audits.expedite(now, &peer, &mut self.rng);
    }

    fn on_audit(&mut self, now: Instant, peer: PeerId, outcome: AuditOutcome) {
        let clean = outcome == AuditOutcome::Equal;
        self.audits.on_finished(now, &peer, clean, &mut self.rng);
        if !matches!(outcome, AuditOutcome::Incomparable | AuditOutcome::Failed) {
            self.audits.mark_conclusive(&peer);
        }
        match outcome {
            AuditOutcome::Equal => {
                self.view.mark_complete(&peer);
                self.holdings.forget_peer(&peer);
            }
            AuditOutcome::Lacks { keys, filling } => {
                self.holdings.on_audit(now, peer, keys, filling, self.settings.repair_delay)
            }
            AuditOutcome::Lied(keys) => self.on_lie(now, peer, keys),
            AuditOutcome::Incomparable | AuditOutcome::Failed => {}
        }
    }

    fn on_lie(&mut self, now: Instant, peer: PeerId, keys: Vec<Key>) {
        keys.into_iter().for_each(|key| self.holdings.set_missing(now, key, peer));
        let changed = self.view.distrust(now, &peer, self.settings.probation);
        self.on_view_change(now, &changed);
    }

    fn on_space(&mut self, now: Instant, used: u64, capacity: u64) {
        let needed = self.needs_space();
        let stood_in = self.may_stand_in();
        self.used = if capacity == 0 { 1.0 } else { used as f64 / capacity as f64 };
        if let Some((_, at)) = &mut self.refused {
            // Usage may have grown further, so freed space is measured from the peak.
            *at = at.max(self.used);
        }
        self.update_full(now);
        if self.needs_space() && !needed {
            self.scanner.start_full_scan(now);
        }
        if self.may_stand_in() != stood_in && self.view.has_sleepers() {
            self.queue.clear();
            self.scanner.start_full_scan(now);
        }
    }

    /// Returns whether copies should be evicted.
    fn needs_space(&self) -> bool {
        !self.settings.is_archive && (self.used >= EVICT_THRESHOLD || self.full)
    }

    /// Updates `full` from the usage and from recent refusals by the disk.
    fn update_full(&mut self, now: Instant) {
        // The usage comparison is strict. Otherwise, an empty store that is too small for any chunk would never count
        // as full.
        self.refused.take_if(|(until, at)| *until <= now || self.used < *at * (RESUME_THRESHOLD / FULL_THRESHOLD));
        let before = self.full;
        self.full = self.refused.is_some()
            || if self.full { self.used > RESUME_THRESHOLD } else { self.used >= FULL_THRESHOLD };
        self.gc.set_full(self.full);
        match (before, self.full) {
            (false, true) => self.queue.clear(),
            (true, false) => {
                self.queue.retry_now(now);
                self.scanner.start_full_scan(now);
            }
            _ => {}
        }
    }

    /// Forgets departed peers once all rows have been scanned and all neighbours have been audited since the departure,
    /// because missing copies are then known per chunk. Neighbours that never answer are not awaited indefinitely.
    fn prune_departed(&mut self, now: Instant) {
        if self.view.departed().is_empty() || !self.scanner.is_idle() {
            return;
        }
        let found = self.audits.all_audited_since(now, |peer| self.view.is_connected(peer));
        if let Some(time) = found.max(now.checked_sub(MAX_AUDIT_INTERVAL)) {
            self.view.prune_departed(time);
        }
    }

    /// Emits all outputs that are due after an input or a timeout.
    fn advance(&mut self, now: Instant) {
        let delay = self.settings.repair_delay;
        for key in self.holdings.take_overdue(now, delay) {
            self.scanner.mark(KeyRange::single(key));
        }
        for range in self.holdings.take_changes() {
            self.scanner.mark(range);
        }
        for key in self.queue.take_due(now) {
            self.scanner.mark(KeyRange::single(key));
        }
        if self.scanner.next_full_scan() <= now || (self.needs_space() && self.evictions.take_due(now)) {
            self.scanner.start_full_scan(now);
        }
        if self.is_complete() {
            self.gc.on_complete(now);
        }
        self.poll_gc(now);
        self.queue.poll_awaited(now);
        for peer in self.audits.take_due(now, |peer| self.view.is_connected(peer)) {
            self.outputs.push_back(RepairOutput::Audit(peer));
        }
        while let Some((peer, entries)) = self.queue.next_request(self.requests + 1) {
            self.requests += 1;
            self.outputs.push_back(RepairOutput::Query { request: self.requests, peer, entries });
        }
        while let Some((peer, entries)) = self.evictions.next_request(self.requests + 1) {
            self.requests += 1;
            self.outputs.push_back(RepairOutput::Prove { request: self.requests, peer, entries });
        }
        while let Some((entry, from)) = self.queue.next_pull(now) {
            self.outputs.push_back(RepairOutput::Pull { entry, from });
        }
        if self.queue.has_capacity()
            && self.evictions.has_capacity()
            && let Some((scan, range)) = self.scanner.begin()
        {
            self.outputs.push_back(RepairOutput::Scan { scan, range });
        }
        self.prune_departed(now);
    }
}

impl StateMachine for RepairLoop {
    type Input = RepairInput;
    type Output = RepairOutput;

    fn handle(&mut self, now: Instant, input: RepairInput) {
        match input {
            RepairInput::Seen(peer) => {
                let connected = !self.view.is_connected(&peer);
                let changed = self.view.on_seen(now, peer, true);
                self.on_view_change(now, &changed);
                if connected {
                    self.queue.retry_now(now);
                }
            }
            RepairInput::SourceArrived => self.queue.retry_now(now),
            RepairInput::Remembered(peer) => {
                let changed = self.view.on_seen(now, peer, false);
                self.on_view_change(now, &changed);
            }
            RepairInput::Met(peer, ago) => self.view.on_met(now, peer, ago),
            RepairInput::Sleeps(peer, away) => {
                let changed = self.view.set_sleeper(now, peer, away);
                self.on_view_change(now, &changed);
            }
            RepairInput::Flags(peer, reported) => {
                if self.view.is_full(&peer) && !reported.full {
                    // The peer has space again and will fetch its missing chunks itself, so its repair delays restart.
                    self.holdings.forget_peer(&peer);
                }
                let changed = self.view.set_flags(now, peer, reported);
                self.on_view_change(now, &changed);
            }
            RepairInput::Left(peer, last_seen) => {
                let changed = self.view.on_left(now, &peer, last_seen);
                self.on_view_change(now, &changed);
            }
            RepairInput::Retired(peer) => {
                self.holdings.forget_peer(&peer);
                let changed = self.view.remove(now, peer);
                self.gc.mark_dirty();
                self.on_view_change(now, &changed);
            }
            RepairInput::Space { used, capacity } => self.on_space(now, used, capacity),
            RepairInput::MaxCopies(copies) => {
                if copies > self.max_copies {
                    self.scanner.start_full_scan(now);
                }
                self.max_copies = copies;
            }
            RepairInput::Rows { scan, rows, ended } => self.on_rows(now, scan, &rows, ended),
            RepairInput::Holdings { request, has } => self.on_holdings(now, request, has.as_deref()),
            RepairInput::Pulled(key, outcome) => {
                self.queue.on_pulled(now, &key, outcome == PullOutcome::Stored, &mut self.rng);
                if outcome == PullOutcome::NoSpace {
                    let needed = self.needs_space();
                    self.refused = Some((now + REFUSAL_BACKOFF, self.used));
                    self.update_full(now);
                    if !needed {
                        self.scanner.start_full_scan(now);
                    }
                }
            }
            RepairInput::Proved { request, proved } => {
                if let Some((peer, evictable, failed)) = self.evictions.on_response(request, proved.as_deref()) {
                    failed.iter().for_each(|key| self.on_peer_lacks(now, *key, peer));
                    if proved.is_none() {
                        self.evictions.back_off(peer, now + REFUSAL_BACKOFF);
                    }
                    if !evictable.is_empty() {
                        self.outputs.push_back(RepairOutput::Evict(evictable));
                    }
                }
            }
            RepairInput::Audited(peer, outcome) => self.on_audit(now, peer, outcome),
            RepairInput::CaughtUp(peer, begun) => self.gc.on_caught_up(peer, begun),
            RepairInput::Changed(range) => self.scanner.mark(range),
            RepairInput::Edited(begun, edits) => self.on_edited(now, begun, edits),
            RepairInput::Hurry(copies, chunks) => self.hurry(copies, chunks),
            RepairInput::Order(first_turn, chunks) => self.order(now, first_turn, chunks),
            RepairInput::OtherSite(exists) => self.gc.keep_completed(exists || self.settings.location.is_labelled()),
            RepairInput::Unreferenced => self.gc.on_unreferenced(now),
            RepairInput::PauseGc(pause) => self.gc.set_pause(now, pause),
            RepairInput::Draining(draining) => {
                self.draining = draining;
                self.queue.clear();
                self.scanner.start_full_scan(now);
            }
        }
        self.advance(now);
    }

    fn handle_timeout(&mut self, now: Instant) {
        let changed = self.view.update(now);
        self.on_view_change(now, &changed);
        self.gc.update(now);
        if self.refused.is_some_and(|(until, _)| until <= now) {
            self.update_full(now);
        }
        self.advance(now);
    }

    fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let times = [
            (self.view.deadline(), "peer absence or distrust expired"),
            (self.holdings.deadline(self.settings.repair_delay), "chunk overdue on a peer"),
            (self.queue.deadline(), "next fetch due"),
            (self.audits.deadline(), "audit due"),
            (Some(self.scanner.next_full_scan()), "full scan due"),
            (self.gc.deadline(), "grace period expired"),
            (self.refused.map(|(until, _)| until), "full-disk backoff expired"),
            (self.needs_space().then(|| self.evictions.deadline()).flatten(), "eviction due"),
            (self.gc.paused_until(), "garbage collection pause expired"),
        ];
        times.into_iter().filter_map(|(at, why)| Some((at?, why))).min_by_key(|(at, _)| *at)
    }

    fn poll_output(&mut self) -> Option<RepairOutput> {
        self.outputs.pop_front()
    }
}
