//! Decides which manifests to read into the reference table, and over which key ranges, so that the table matches the
//! catalogue.
//!
//! A publication *covers* the ranges over which it was indexed. It should cover the [assigned
//! ranges](super::assigned_ranges), which change as peers join and leave. Rows record each reference by id, so indexing
//! is idempotent.
//!
//! A [history](super::history) (the live versions of one entry) is indexed like a single publication, and is read again
//! whenever it is reported as live.
//!
//! A pin is indexed like a publication with [`PIN`] copies, always over the whole keyspace.
//!
//! Chunk listings are kept in memory only while work is pending. When the listing of a fully indexed, or
//! [settled](super::settled), publication is needed again, the indexer requests a *replay*, in which the driver reports
//! all live publications again ([`IndexerOutput::Replay`]).
//!
//! No coverage is saved on disk for inline listings. Instead, each run saves a [`PublicationDigest`], and the next run
//! re-indexes the publications that differ from it ([`IndexerInput::Checkpoint`]).

mod events;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

pub use self::events::{IndexerInput, IndexerOutput, IndexerSource};
use super::{
    GC_WAIT_GRACES, GcPause, KeyRangeSet, PIN, PublicationDigest,
    assigned_ranges::{AssignedRanges, RangeChange},
    peer_rank::PeerRank,
    settled::{IndexCoverage, SettledPublications},
};
use crate::state_machine::StateMachine;

/// Initial backoff after a failed manifest read. It doubles up to `MAX_BACKOFF`.
const MIN_BACKOFF: Duration = Duration::from_secs(60);
const MAX_BACKOFF: Duration = Duration::from_secs(3600);
/// Maximum number of concurrent manifest reads and purges.
const MAX_SLOW_READS: usize = 4;
/// Maximum number of publications indexed concurrently, including those with inline listings. This is the size of one
/// disk batch.
const MAX_IN_FLIGHT: usize = 256;
/// Maximum number of [pending](ManifestIndexer::pending) publications, at about 300 bytes each. Further publications
/// are recorded in `settled` as incomplete, without their listings, until a replay reports them again.
pub const MAX_PENDING: usize = 4096;
/// Maximum number of publications purged in one full scan.
const PURGE_BATCH: usize = 4096;

#[derive(Debug)]
struct IndexerTask {
    source: IndexerSource,
    /// Indexed ranges that are still assigned.
    covered: Arc<KeyRangeSet>,
    /// Ranges that may contain the publication's references.
    touched: Arc<KeyRangeSet>,
    /// Whether the publication is no longer live, so that its references must be removed.
    gone: bool,
    /// Whether a history may have changed since its last successful read began.
    changed: bool,
    /// Replay round in which the publication was last reported.
    round: u16,
    first_seen: Instant,
    /// The value that `first_seen` had when the current series of failed reads began.
    failing_since: Option<Instant>,
    reading: Option<IndexRead>,
    tries: u32,
    /// Time of the next attempt after a failed read.
    retry_at: Option<Instant>,
}

impl IndexerTask {
    /// Creates the task for a live publication.
    fn new(source: IndexerSource, covered: Arc<KeyRangeSet>, touched: Arc<KeyRangeSet>, first_seen: Instant) -> Self {
        let changed = source.is_history();
        Self {
            source,
            covered,
            touched,
            gone: false,
            changed,
            round: 0,
            first_seen,
            failing_since: None,
            reading: None,
            tries: 0,
            retry_at: None,
        }
    }
}

/// A read or purge in flight.
#[derive(Debug)]
struct IndexRead {
    add: bool,
    covers: Arc<KeyRangeSet>,
    /// Whether the operation is slow because it fetches a manifest or scans every row.
    slow: bool,
}

/// State machine that schedules the indexing of publications and pins.
#[derive(Debug)]
pub struct ManifestIndexer {
    grace: Duration,
    ranges: AssignedRanges,
    /// Publications with unfinished work, and pins.
    tasks: BTreeMap<u64, IndexerTask>,
    /// The live publications that have no entry in `tasks`.
    settled: SettledPublications,
    /// Settled publications whose rows must be verified.
    verifying: BTreeSet<u64>,
    /// Number of replays started, wrapping.
    round: u16,
    /// Whether a replay is needed to get the listings of some publications in `settled`. `replaying` is set once the
    /// replay has been requested.
    needs_replay: bool,
    replaying: bool,
    /// Time of the first input. The timestamps in `settled` are seconds since this time.
    began: Option<Instant>,
    /// Tasks that can start now. Tasks in backoff are in `waiting`; tasks in flight are in neither.
    ready: BTreeSet<u64>,
    waiting: BTreeSet<(Instant, u64)>,
    reading: usize,
    /// Number of reads in flight that fetch a manifest or scan every row.
    slow_reads: usize,
    /// Live publications that are not fully indexed, by time first seen.
    unindexed: BTreeSet<(Instant, u64)>,
    is_private: bool,
    /// In a private network, the live publications whose last read failed. They are in `unindexed` as well only if they
    /// have changed since that read.
    unreadable: BTreeSet<u64>,
    /// `None` unless the assigned ranges are the whole keyspace. Otherwise, whether all publications were fully indexed
    /// at some point since the ranges became the whole keyspace.
    has_all_keys: Option<bool>,
    gc_pause: Option<GcPause>,
    /// Digest of all live publications.
    digest: PublicationDigest,
    outputs: VecDeque<IndexerOutput>,
}

impl ManifestIndexer {
    /// Creates an empty indexer. `ranges` are the assigned ranges saved by an earlier run, for each requested number of
    /// copies.
    pub fn new(grace: Duration, ranges: BTreeMap<u8, Arc<KeyRangeSet>>) -> Self {
        Self {
            grace,
            ranges: AssignedRanges::new(ranges),
            tasks: BTreeMap::new(),
            settled: SettledPublications::default(),
            verifying: BTreeSet::new(),
            round: 0,
            needs_replay: false,
            replaying: false,
            began: None,
            ready: BTreeSet::new(),
            waiting: BTreeSet::new(),
            reading: 0,
            slow_reads: 0,
            unindexed: BTreeSet::new(),
            is_private: false,
            unreadable: BTreeSet::new(),
            has_all_keys: None,
            gc_pause: None,
            digest: PublicationDigest::new(0),
            outputs: VecDeque::new(),
        }
    }

    /// Sets the salt of the [`digest`](Self::digest), which must match the salt of an earlier run's checkpoint.
    #[must_use]
    pub fn with_salt(self, salt: u64) -> Self {
        Self { digest: PublicationDigest::new(salt), ..self }
    }

    /// Sets whether the network is private, so that all publishers are trusted members. In a private network, a
    /// [pause](GcPause) of garbage collection never times out.
    #[must_use]
    pub fn with_private(self, is_private: bool) -> Self {
        Self { is_private, ..self }
    }

    /// Returns the digest of the live publications and pins.
    pub fn digest(&self) -> &PublicationDigest {
        &self.digest
    }

    /// Returns the highest number of copies that a live publication wants.
    pub fn max_copies(&self) -> u8 {
        self.ranges().keys().copied().max().unwrap_or(1)
    }

    /// Returns the key ranges that the reference table covers, for each requested number of copies.
    pub fn ranges(&self) -> &BTreeMap<u8, Arc<KeyRangeSet>> {
        self.ranges.by_copies()
    }

    /// Returns whether all live publications are indexed.
    pub fn is_idle(&self) -> bool {
        let replayed = !self.needs_replay && !self.replaying && self.settled.newest_incomplete().is_none();
        self.reading == 0 && self.ready.is_empty() && self.waiting.is_empty() && replayed
    }

    /// Returns whether this node has indexed the whole keyspace. If so, a chunk with any key is safe to store here:
    /// either its references are in the table, or garbage collection is paused until they are.
    pub fn has_all_keys(&self) -> bool {
        self.has_all_keys == Some(true)
    }

    /// Returns the number of ready and in-flight reads. The driver uses it for backpressure.
    pub fn pending(&self) -> usize {
        self.reading + self.ready.len()
    }

    fn on_rank_change(&mut self, rank: PeerRank) {
        let first = !self.ranges.has_rank();
        let moved = self.ranges.set_rank(rank);
        self.has_all_keys = self.ranges.is_everywhere().then_some(self.has_all_keys());
        for RangeChange { copies, ranges: assigned, narrowed } in &moved {
            if *narrowed {
                self.outputs.push_back(IndexerOutput::Narrowed { copies: *copies, ranges: assigned.clone() });
            }
            self.needs_replay |= self.settled.set_ranges(*copies, assigned);
        }
        let mut opened: Vec<u64> = if first { self.tasks.keys().copied().collect() } else { Vec::new() };
        // Most publications share their coverage, so each distinct coverage is computed once.
        let mut cache: BTreeMap<(u8, *const KeyRangeSet), (Arc<KeyRangeSet>, bool)> = BTreeMap::new();
        for (id, task) in &mut self.tasks {
            let copies = task.source.copies;
            let Some(RangeChange { ranges: assigned, .. }) = moved.iter().find(|moved| moved.copies == copies) else {
                continue;
            };
            let cache_key = (copies, Arc::as_ptr(&task.covered));
            let (covered, complete) = cache
                .entry(cache_key)
                .or_insert_with(|| {
                    let covered = task.covered.intersection(assigned);
                    let complete = assigned.difference(&covered).is_empty();
                    (Arc::new(covered), complete)
                })
                .clone();
            task.covered = covered;
            if !complete {
                opened.push(*id);
            }
        }
        opened.into_iter().for_each(|id| self.schedule(id));
    }

    /// Marks a publication as needing work.
    fn schedule(&mut self, id: u64) {
        let Some(task) = self.tasks.get(&id) else { return };
        let since = (task.first_seen, id);
        if task.gone {
            self.unindexed.remove(&since);
            self.unreadable.remove(&id);
        } else {
            self.unindexed.insert(since);
        }
        // A task that is in flight or in backoff is reconsidered when its read or backoff ends.
        if task.reading.is_none() && task.retry_at.is_none() {
            self.ready.insert(id);
        }
    }

    /// Marks a publication as fully indexed, and moves it from `tasks` to `settled` if possible.
    fn finish(&mut self, id: u64) {
        self.ready.remove(&id);
        let Some(task) = self.tasks.get(&id) else { return };
        self.unindexed.remove(&(task.first_seen, id));
        self.unreadable.remove(&id);
        // Pins stay in `tasks`: they are few and are not replayed.
        let stays = task.source.copies == PIN;
        if !stays && !task.gone && task.reading.is_none() && task.retry_at.is_none() {
            let seen = self.seconds(task.first_seen);
            let (covered, touched) = (task.covered.clone(), task.touched.clone());
            let cover =
                IndexCoverage { copies: task.source.copies, covered, touched, complete: true, unverified: false };
            if self.settled.put(id, cover, seen, task.round) {
                self.tasks.remove(&id);
            }
        }
    }

    /// Converts a time to seconds since the first input.
    fn seconds(&self, at: Instant) -> u32 {
        let seconds = self.began.map_or(0, |began| at.saturating_duration_since(began).as_secs());
        u32::try_from(seconds).unwrap_or(u32::MAX)
    }

    /// Inverts [`seconds`](Self::seconds). The result is up to a second early.
    fn instant(&self, now: Instant, seconds: u32) -> Instant {
        self.began.map_or(now, |began| began + Duration::from_secs(u64::from(seconds)))
    }

    /// Handles a new or replayed live publication.
    fn on_live(&mut self, now: Instant, source: IndexerSource, covered: Arc<KeyRangeSet>, unverified: bool) {
        let (id, copies) = (source.publication, source.copies);
        let (verify, is_history) = (self.verifying.remove(&id), source.is_history());
        self.settled.mark_replayed(id, self.round);
        if self.settled.get(id).is_some_and(|cover| cover.complete && !verify && !is_history) {
            return;
        }
        let full = self.pending() >= MAX_PENDING;
        if full && let Some(cover) = self.settled.get(id).cloned() {
            // A history with a new version is marked incomplete, so that it pauses garbage collection even while it
            // waits for a replay.
            let (seen, outdated) = (self.seconds(now), IndexCoverage { complete: false, ..cover.clone() });
            if is_history && !self.settled.put(id, outdated, seen, self.round) {
                self.settled.put(id, cover, seen, self.round);
            }
            self.needs_replay = true;
            if verify {
                self.verifying.insert(id);
            }
            return;
        }
        if let Some((cover, seen)) = self.settled.take(id) {
            // Rows stay valid during verification, so garbage collection is not paused.
            let covered = if cover.complete && verify { Arc::default() } else { cover.covered };
            let first_seen = if is_history { now } else { self.instant(now, seen) };
            let task = IndexerTask::new(source, covered, cover.touched, first_seen);
            self.tasks.insert(id, IndexerTask { round: self.round, ..task });
            if cover.complete && !is_history {
                self.ready.insert(id);
            } else {
                self.schedule(id);
            }
            return;
        }
        if let Some(task) = self.tasks.get_mut(&id) {
            task.round = self.round;
            // If `gone` was set, the publication was restored before its references were removed. The task may then
            // lack its listing.
            let restored = std::mem::take(&mut task.gone);
            if restored {
                self.digest.toggle(id);
            }
            if is_history {
                task.changed = true;
                if let Some(retry_at) = task.retry_at.take() {
                    self.waiting.remove(&(retry_at, id));
                }
                self.unindexed.remove(&(task.first_seen, id));
                task.first_seen = now;
            }
            if restored || is_history {
                task.source = source;
                self.schedule(id);
            }
            return;
        }
        self.digest.toggle(id);
        let assigned = self.ranges.for_copies(copies);
        let touched = covered.clone();
        let covered = if *covered == *assigned { assigned.clone() } else { Arc::new(covered.intersection(&assigned)) };
        // An earlier run may have indexed all assigned ranges.
        let complete = !is_history && !covered.is_empty() && assigned.difference(&covered).is_empty();
        if (full && !complete || unverified && complete) && copies != PIN {
            let cover =
                IndexCoverage { copies, covered: covered.clone(), touched: touched.clone(), complete, unverified };
            if self.settled.put(id, cover, self.seconds(now), self.round) {
                self.needs_replay |= !complete;
                return;
            }
        }
        let (covered, complete) = if unverified { (Arc::default(), false) } else { (covered, complete) };
        let task = IndexerTask::new(source, covered, touched, now);
        self.tasks.insert(id, IndexerTask { round: self.round, ..task });
        if complete { self.finish(id) } else { self.schedule(id) }
    }

    /// Handles a publication that is no longer live.
    fn on_gone(&mut self, now: Instant, id: u64, source: Option<IndexerSource>) {
        self.verifying.remove(&id);
        if let Some((cover, seen)) = self.settled.take(id) {
            // If the listing is unknown, `tries = 1` selects a purge, which removes the references by a full scan.
            let tries = u32::from(source.is_none());
            let source = source.unwrap_or_else(|| IndexerSource::unknown(id, cover.copies));
            let task = IndexerTask::new(source, cover.covered, cover.touched, self.instant(now, seen));
            self.tasks.insert(id, IndexerTask { tries, ..task });
        }
        if let Some(task) = self.tasks.get_mut(&id) {
            if !std::mem::replace(&mut task.gone, true) {
                self.digest.toggle(id);
            }
            if let Some(retry_at) = task.retry_at.take() {
                self.waiting.remove(&(retry_at, id));
            }
            self.schedule(id);
        }
    }

    /// Handles a publication id that was found in the reference table. If the publication is not live and the ranges of
    /// its references are unknown, schedules a purge.
    fn on_stale(&mut self, now: Instant, id: u64) {
        if self.settled.get(id).is_some() {
            return;
        }
        if let Some(task) = self.tasks.get_mut(&id) {
            if task.gone && task.touched.is_empty() {
                (task.touched, task.tries) = (Arc::new(KeyRangeSet::all()), 1);
            }
            return;
        }
        let source = IndexerSource::unknown(id, self.max_copies());
        let task = IndexerTask::new(source, Arc::default(), Arc::new(KeyRangeSet::all()), now);
        // `tries: 1` selects a purge, as after a failed manifest read.
        self.tasks.insert(id, IndexerTask { gone: true, tries: 1, ..task });
        self.schedule(id);
    }

    /// Re-indexes a publication from scratch. Its rows stay valid, so garbage collection is not paused.
    fn verify(&mut self, id: u64) {
        if self.settled.get(id).is_some_and(|cover| !cover.covered.is_empty()) {
            self.verifying.insert(id);
            self.needs_replay = true;
            return;
        }
        let Some(task) = self.tasks.get_mut(&id) else { return };
        // An update of a history that is running or will be retried reads only differences. Clearing its coverage
        // forces a full rebuild afterwards.
        if task.source.is_history() && (task.reading.is_some() || task.retry_at.is_some()) {
            task.covered = Arc::default();
            task.reading.iter_mut().for_each(|read| read.covers = Arc::default());
        }
        if task.gone || task.reading.is_some() || task.retry_at.is_some() || task.covered.is_empty() {
            return;
        }
        task.covered = Arc::default();
        self.ready.insert(id);
    }

    /// Ends a replay. Publications that the replay did not report are treated as no longer live.
    fn on_replay_end(&mut self, now: Instant) {
        self.replaying = false;
        // Publications still awaiting verification were not replayed, so they are no longer live.
        if !self.needs_replay {
            self.verifying.clear();
        }
        let stale = |task: &IndexerTask| !task.gone && task.round != self.round && task.source.copies != PIN;
        let open = self.tasks.iter().filter(|(_, task)| stale(task)).map(|(id, _)| *id);
        for id in open.chain(self.settled.not_replayed(self.round)).collect::<Vec<_>>() {
            self.on_gone(now, id, None);
        }
    }

    /// Makes all tasks ready whose backoff ends at or before `time`.
    fn end_backoffs(&mut self, time: Instant) {
        while let Some(&(retry_at, id)) = self.waiting.first()
            && retry_at <= time
        {
            self.waiting.pop_first();
            if let Some(task) = self.tasks.get_mut(&id) {
                task.retry_at = None;
                self.ready.insert(id);
            }
        }
    }

    fn advance(&mut self, now: Instant) {
        if self.has_all_keys == Some(false) && self.is_idle() {
            self.has_all_keys = Some(true);
        }
        self.end_backoffs(now);
        while self.ranges.has_rank()
            && self.reading < MAX_IN_FLIGHT
            && self.slow_reads < MAX_SLOW_READS
            && let Some(id) = self.ready.pop_first()
        {
            self.start_read(id);
        }
        let pause = self.needed_pause(now);
        if pause != self.gc_pause {
            self.gc_pause = pause;
            self.outputs.push_back(IndexerOutput::PauseGc(pause));
        }
        if self.ranges.has_rank() && self.needs_replay && !self.replaying {
            (self.needs_replay, self.replaying) = (false, true);
            self.outputs.push_back(IndexerOutput::Replay);
        }
    }

    fn needed_pause(&self, now: Instant) -> Option<GcPause> {
        let last = self.unindexed.last().map(|(seen, _)| *seen);
        // One second is added because the stored time was rounded down.
        let lacking = self.settled.newest_incomplete().map(|seconds| self.instant(now, seconds.saturating_add(1)));
        match last.max(lacking) {
            Some(_) if self.is_private => Some(GcPause::Reading),
            Some(seen) => {
                let until = seen + self.grace * GC_WAIT_GRACES;
                (until > now).then_some(GcPause::Until(until))
            }
            None if self.unreadable.is_empty() => None,
            None => Some(GcPause::Unreadable),
        }
    }

    fn start_read(&mut self, id: u64) {
        let Some(copies) = self.tasks.get(&id).map(|task| task.source.copies) else { return };
        let assigned = self.ranges.for_copies(copies);
        let Some(task) = self.tasks.get_mut(&id) else { return };
        if task.gone && task.touched.is_empty() {
            self.finish(id);
            self.tasks.remove(&id);
            return;
        }
        // An earlier run indexed all assigned ranges.
        if !task.gone && !task.changed && !task.covered.is_empty() && assigned.difference(&task.covered).is_empty() {
            self.finish(id);
            return;
        }
        let (add, source) = (!task.gone, task.source.clone());
        let covers = if add { assigned } else { Arc::default() };
        let purged = !add && task.tries > 0;
        let slow = purged || source.listing.manifest().is_some();
        task.changed = false;
        task.reading = Some(IndexRead { add, covers: covers.clone(), slow });
        self.reading += 1;
        self.slow_reads += usize::from(slow);
        if purged {
            self.purge(id);
            return;
        }
        let ranges = if add { Arc::new(covers.difference(&task.covered)) } else { task.touched.clone() };
        if add {
            task.touched = Arc::new(task.touched.iter().chain(ranges.iter()).collect());
        }
        self.outputs.push_back(IndexerOutput::Read { source, ranges, add, covers });
    }

    /// Requests a full scan that removes the references of `id` and of other publications awaiting a purge.
    fn purge(&mut self, id: u64) {
        let purged = |task: &IndexerTask| task.gone && task.tries > 0 && !task.touched.is_empty();
        let others = self.ready.iter().filter(|id| self.tasks.get(id).is_some_and(purged));
        let others: Vec<u64> = others.take(PURGE_BATCH - 1).copied().collect();
        for other in &others {
            self.ready.remove(other);
            if let Some(task) = self.tasks.get_mut(other) {
                task.reading = Some(IndexRead { add: false, covers: Arc::default(), slow: true });
                self.reading += 1;
                self.slow_reads += 1;
            }
        }
        self.outputs.push_back(IndexerOutput::Purge([vec![id], others].concat()));
    }

    fn on_done(&mut self, now: Instant, id: u64, complete: bool) {
        let assigned = self.tasks.get(&id).map(|task| task.source.copies).map(|copies| self.ranges.for_copies(copies));
        let (Some(task), Some(assigned)) = (self.tasks.get_mut(&id), assigned) else { return };
        let Some(IndexRead { add, covers, slow }) = task.reading.take() else { return };
        self.reading -= 1;
        self.slow_reads -= usize::from(slow);
        if !complete {
            let wait = MIN_BACKOFF.saturating_mul(1 << task.tries.min(16)).min(MAX_BACKOFF);
            task.tries += 1;
            let since = *task.failing_since.get_or_insert(task.first_seen);
            let changed = std::mem::replace(&mut task.changed, task.source.is_history());
            if self.is_private && !task.gone {
                self.unindexed.remove(&(task.first_seen, id));
                self.unreadable.insert(id);
            }
            if task.gone || changed {
                // There is no backoff here: a publication that is no longer live is purged instead of retried, and a
                // history with a new version can be read at once.
                self.schedule(id);
            } else {
                // `first_seen` is reset to the start of the failures. Otherwise, each new version of a history would
                // prolong the garbage collection pause caused by one unreadable version.
                if self.unindexed.remove(&(std::mem::replace(&mut task.first_seen, since), id)) {
                    self.unindexed.insert((since, id));
                }
                task.retry_at = Some(now + wait);
                self.waiting.insert((now + wait, id));
            }
            return;
        }
        (task.tries, task.failing_since) = (0, None);
        if add {
            task.covered =
                if Arc::ptr_eq(&covers, &assigned) { covers } else { Arc::new(covers.intersection(&assigned)) };
            if !task.gone && !task.changed && assigned.difference(&task.covered).is_empty() {
                self.finish(id);
            } else {
                self.schedule(id);
            }
        } else if task.gone {
            self.finish(id);
            self.tasks.remove(&id);
        } else {
            // The publication was restored during the removal, so it is indexed again.
            (task.covered, task.touched) = Default::default();
            self.schedule(id);
        }
    }
}

impl StateMachine for ManifestIndexer {
    type Input = IndexerInput;
    type Output = IndexerOutput;

    fn handle(&mut self, now: Instant, input: IndexerInput) {
        self.began.get_or_insert(now);
        match input {
            IndexerInput::Live { source, covered, unverified } => self.on_live(now, source, covered, unverified),
            IndexerInput::Gone { publication, source } => self.on_gone(now, publication, source),
            // The counter may wrap: two replays get the same number only if all 65,535 replays between them were
            // aborted.
            IndexerInput::ReplayStart => self.round = self.round.wrapping_add(1),
            IndexerInput::SourceArrived => self.end_backoffs(now + MAX_BACKOFF),
            IndexerInput::GivenUp(id) => drop(self.unreadable.remove(&id)),
            IndexerInput::ReplayEnd => self.on_replay_end(now),
            IndexerInput::ListLive => {
                let live = self.tasks.iter().filter(|(_, task)| !task.gone).map(|(id, _)| *id);
                // The vector is preallocated: a million ids take 8 MiB, but three times as much if the vector grows by
                // doubling.
                let mut all = Vec::with_capacity(self.tasks.len() + self.settled.len());
                all.extend(live.chain(self.settled.ids()));
                all.sort_unstable();
                self.outputs.push_back(IndexerOutput::Live(all));
            }
            IndexerInput::Completed(ids) => ids.into_iter().for_each(|id| self.on_done(now, id, true)),
            IndexerInput::Failed(ids) => ids.into_iter().for_each(|id| self.on_done(now, id, false)),
            IndexerInput::Stale(ids) => ids.into_iter().for_each(|id| self.on_stale(now, id)),
            IndexerInput::Verify(ids) => ids.into_iter().for_each(|id| self.verify(id)),
            IndexerInput::Checkpoint(digest) => {
                let differing = self.digest.differing(&digest);
                self.needs_replay |= self.settled.apply_checkpoint(differing);
                if differing != 0 {
                    self.outputs.push_back(IndexerOutput::Drifted);
                }
            }
            IndexerInput::RankChanged(rank) => self.on_rank_change(rank),
            IndexerInput::Done { publication, complete } => self.on_done(now, publication, complete),
        }
        self.advance(now);
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.advance(now);
    }

    fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let retry_at = self.waiting.first().map(|(at, _)| (*at, "manifest retry due"));
        let gc_pause = self.gc_pause.and_then(GcPause::end).map(|at| (at, "garbage collection pause expired"));
        retry_at.into_iter().chain(gc_pause).min_by_key(|(at, _)| *at)
    }

    fn poll_output(&mut self) -> Option<IndexerOutput> {
        self.outputs.pop_front()
    }
}

#[cfg(test)]
mod tests;
