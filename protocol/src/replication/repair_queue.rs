//! Queues missing chunks for repair: finds their holders, then fetches them at a limited rate, starting with the chunks
//! that have the fewest copies.
//!
//! Among chunks with equally many copies, a node starts with the keys nearest to its own. Two nodes behind the same
//! slow link therefore fetch different chunks over that link, and get the remaining chunks from each other.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use super::{KeyRange, REQUEST_KEYS, site_waits::SiteWaits};
use crate::{ChunkRef, key::Key, rng::SeededRng};

/// Maximum number of queued chunks (under 2 MiB). Scans pause while the queue is full.
const MAX_QUEUED: usize = 4096;
/// Maximum number of concurrent fetches. Small chunks that arrive together are written to disk with a single sync.
const MAX_PULLS: usize = 64;
/// Bytes in flight at which no further fetch starts: enough to keep a link busy beside user traffic.
const MAX_PULL_BYTES: u64 = 8 << 20;
/// Initial backoff after a failed fetch. It doubles up to `MAX_BACKOFF`.
const MIN_BACKOFF: Duration = Duration::from_secs(30);
const MAX_BACKOFF: Duration = Duration::from_secs(3600);
/// The turn of a chunk that nobody has asked for.
const LAST_TURN: u64 = u64::MAX;
/// The turn that all hurried chunks share. It follows the turns of chunks that were given an order.
pub(super) const HURRIED_TURN: u64 = LAST_TURN - 1;

#[derive(Debug)]
struct QueuedRepair {
    entry: ChunkRef,
    copies: u8,
    pinned: bool,
    turn: u64,
    /// Number of peers that have not yet answered whether they hold the chunk.
    unanswered: usize,
    holders: Vec<PeerId>,
    tries: u32,
    stage: RepairStage,
}

impl QueuedRepair {
    fn order(&self, key: Key, local: u64) -> PullOrder {
        PullOrder { turn: self.turn, holders: self.holders.len(), distance: key.head() ^ local, key }
    }
}

/// The sort key of a chunk that is ready to be fetched. The chunk with the lowest key is fetched first.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct PullOrder {
    turn: u64,
    holders: usize,
    distance: u64,
    key: Key,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RepairStage {
    Querying,
    /// Another machine of this site is expected to fetch the chunk first.
    Awaiting,
    Ready,
    Pulling,
    /// The fetch failed and is retried at this time.
    Backoff(Instant),
    /// The row is being rescanned before the retry.
    Rescanning,
}

/// A peer's processed response to a query about which chunks it holds.
#[derive(Debug)]
pub(super) struct HoldingsResult {
    pub(super) peer: PeerId,
    /// Each queried key and whether the peer has it, or `None` if the peer did not answer.
    pub(super) reported: Vec<(Key, Option<bool>)>,
    /// Chunks for which all queried peers have now responded.
    pub(super) located: Vec<LocatedChunk>,
}

/// A missing chunk for which all queries to possible holders have finished.
#[derive(Debug)]
pub(super) struct LocatedChunk {
    pub(super) key: Key,
    pub(super) copies: u8,
    /// Whether the chunk is pinned, and so assigned regardless of other holders.
    pub(super) pinned: bool,
}

/// Queue of the assigned chunks that this node lacks.
#[derive(Debug)]
pub(super) struct RepairQueue {
    missing: BTreeMap<Key, QueuedRepair>,
    /// The [first eight bytes](Key::head) of this node's key.
    local: u64,
    ready: BTreeSet<PullOrder>,
    waiting: BTreeSet<(Instant, Key)>,
    site_waits: SiteWaits,
    /// Keys still to be queried, by peer.
    unsent: BTreeMap<PeerId, Vec<Key>>,
    requests: BTreeMap<u64, (PeerId, Vec<Key>)>,
    busy: BTreeSet<PeerId>,
    pulling: usize,
    bytes: u64,
    bytes_per_second: u64,
    /// Earliest time at which the rate limit allows the next fetch.
    next_pull_at: Instant,
}

/// Returns how many of the nearest peers to query for a missing chunk.
///
/// This is at least `copies + EXTRA`. It grows to include all `nearer` peers that this node might have to substitute
/// for, up to `copies + stand_ins`.
pub(super) fn queried_ranks(copies: u8, nearer: usize, stand_ins: usize) -> usize {
    nearer.clamp(usize::from(copies) + super::EXTRA, usize::from(copies) + stand_ins)
}

impl RepairQueue {
    pub(super) fn new(local: Key, now: Instant, bytes_per_second: u64) -> Self {
        Self {
            local: local.head(),
            missing: BTreeMap::new(),
            ready: BTreeSet::new(),
            waiting: BTreeSet::new(),
            site_waits: SiteWaits::default(),
            unsent: BTreeMap::new(),
            requests: BTreeMap::new(),
            busy: BTreeSet::new(),
            pulling: 0,
            bytes: 0,
            bytes_per_second: bytes_per_second.max(1),
            next_pull_at: now,
        }
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.missing.len() < MAX_QUEUED
    }

    pub(super) fn len(&self) -> usize {
        self.missing.len()
    }

    /// Yields the missing chunks whose holders are known.
    pub(super) fn missing(&self) -> impl Iterator<Item = &Key> {
        self.missing.iter().filter(|(_, missing)| missing.stage != RepairStage::Querying).map(|(key, _)| key)
    }

    /// Returns whether a chunk is missing and its holders are known.
    pub(super) fn is_missing(&self, key: &Key) -> bool {
        self.missing.get(key).is_some_and(|missing| missing.stage != RepairStage::Querying)
    }

    /// Returns the peers that have reported holding a chunk that this node is missing.
    pub(super) fn holders(&self, key: &Key) -> &[PeerId] {
        self.missing.get(key).map_or(&[], |missing| &missing.holders)
    }

    /// Returns whether `peer` has reported holding a chunk that this node is missing.
    pub(super) fn is_holder(&self, key: &Key, peer: &PeerId) -> bool {
        self.holders(key).contains(peer)
    }

    /// Returns whether a chunk is in the queue and is not in backoff after a failed fetch.
    pub(super) fn is_under_way(&self, key: &Key) -> bool {
        self.missing.get(key).is_some_and(|missing| !matches!(missing.stage, RepairStage::Backoff(_)))
    }

    /// Gives a queued chunk the `turn`, unless it has an earlier one. Lower turns are fetched first.
    pub(super) fn advance_to(&mut self, key: Key, turn: u64) {
        let Some(missing) = self.missing.get_mut(&key) else { return };
        let was_ready = self.ready.remove(&missing.order(key, self.local));
        missing.turn = missing.turn.min(turn);
        if was_ready {
            self.ready.insert(missing.order(key, self.local));
        }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.pulling
    }

    /// Queues a missing chunk, unless it is already queued. `members` are the reachable peers that may hold it.
    pub(super) fn add(&mut self, key: Key, entry: ChunkRef, (copies, pinned): (u8, bool), members: &[PeerId]) {
        let (tries, turn) = match self.missing.get(&key) {
            None => (0, LAST_TURN),
            Some(known) if known.stage == RepairStage::Rescanning => (known.tries, known.turn),
            Some(_) => return,
        };
        for peer in members {
            self.unsent.entry(*peer).or_default().push(key);
        }
        let unanswered = members.len();
        let stage = RepairStage::Querying;
        let holders = Vec::new();
        self.missing.insert(key, QueuedRepair { entry, copies, pinned, turn, unanswered, holders, tries, stage });
        if unanswered == 0 {
            self.mark_ready(key);
        }
    }

    /// Removes a chunk that has arrived or is no longer assigned.
    pub(super) fn remove(&mut self, key: &Key) {
        // A fetch in flight stays counted until it ends.
        if self.missing.get(key).is_some_and(|missing| missing.stage != RepairStage::Pulling)
            && let Some(missing) = self.missing.remove(key)
        {
            self.ready.remove(&missing.order(*key, self.local));
            if let RepairStage::Backoff(until) = missing.stage {
                self.waiting.remove(&(until, *key));
            }
        }
    }

    /// Empties the queue, except for fetches in flight.
    pub(super) fn clear(&mut self) {
        self.missing.retain(|_, missing| missing.stage == RepairStage::Pulling);
        self.ready.clear();
        self.waiting.clear();
        self.unsent.clear();
    }

    /// Returns the next query to send, if any: a peer, and the chunks to ask it about.
    pub(super) fn next_request(&mut self, request: u64) -> Option<(PeerId, Vec<ChunkRef>)> {
        let peer = *self.unsent.keys().find(|peer| !self.busy.contains(peer))?;
        let mut keys = self.unsent.remove(&peer)?;
        if keys.len() > REQUEST_KEYS {
            self.unsent.insert(peer, keys.split_off(REQUEST_KEYS));
        }
        keys.retain(|key| self.missing.get(key).is_some_and(|missing| missing.stage == RepairStage::Querying));
        let entries: Vec<_> = keys.iter().filter_map(|key| self.missing.get(key)).map(|item| item.entry).collect();
        if entries.is_empty() {
            return self.next_request(request);
        }
        self.busy.insert(peer);
        self.requests.insert(request, (peer, keys));
        Some((peer, entries))
    }

    /// Handles the response to a holdings query. `has` is `None` if the peer did not answer.
    pub(super) fn on_response(&mut self, request: u64, has: Option<&[bool]>) -> Option<HoldingsResult> {
        let (peer, keys) = self.requests.remove(&request)?;
        self.busy.remove(&peer);
        let mut reported = Vec::with_capacity(keys.len());
        let mut located = Vec::new();
        for (at, key) in keys.into_iter().enumerate() {
            let has = has.map(|has| has.get(at).copied().unwrap_or(false));
            reported.push((key, has));
            let Some(missing) = self.missing.get_mut(&key).filter(|missing| missing.stage == RepairStage::Querying)
            else {
                continue;
            };
            if has == Some(true) {
                missing.holders.push(peer);
            }
            missing.unanswered = missing.unanswered.saturating_sub(1);
            if missing.unanswered == 0 {
                located.push(LocatedChunk { key, copies: missing.copies, pinned: missing.pinned });
            }
        }
        Some(HoldingsResult { peer, reported, located })
    }

    /// Marks a chunk as ready to fetch once its queries have finished.
    pub(super) fn mark_ready(&mut self, key: Key) {
        if let Some(missing) = self.missing.get_mut(&key) {
            missing.stage = RepairStage::Ready;
            self.ready.insert(missing.order(key, self.local));
        }
    }

    /// Lets a chunk wait until `peer` has fetched it, or marks it as ready if that peer makes no progress.
    pub(super) fn wait_for(&mut self, now: Instant, key: Key, peer: PeerId) {
        match self.missing.get_mut(&key) {
            Some(missing) if self.site_waits.add(now, peer, key) => missing.stage = RepairStage::Awaiting,
            _ => self.mark_ready(key),
        }
    }

    /// Records that `peer` has a chunk that this node lacks.
    pub(super) fn on_progress(&mut self, now: Instant, peer: &PeerId) {
        self.site_waits.on_progress(now, peer);
    }

    /// Queries the awaited peers again, if that is due. No query crosses the line to another site.
    pub(super) fn poll_awaited(&mut self, now: Instant) {
        for (peer, keys) in self.site_waits.take_due(now) {
            for key in keys {
                let Some(missing) = self.missing.get_mut(&key) else { continue };
                if missing.stage == RepairStage::Awaiting {
                    missing.stage = RepairStage::Querying;
                    missing.unanswered = 1;
                    self.unsent.entry(peer).or_default().push(key);
                }
            }
        }
    }

    /// Returns the next chunk to fetch now, with its known holders.
    pub(super) fn next_pull(&mut self, now: Instant) -> Option<(ChunkRef, Vec<PeerId>)> {
        if self.pulling >= MAX_PULLS || self.bytes >= MAX_PULL_BYTES || self.next_pull_at > now {
            return None;
        }
        let key = self.ready.pop_first()?.key;
        let missing = self.missing.get_mut(&key)?;
        missing.stage = RepairStage::Pulling;
        let length = u64::from(missing.entry.length);
        self.pulling += 1;
        self.bytes += length;
        let pace = Duration::from_secs_f64(length as f64 / self.bytes_per_second as f64);
        self.next_pull_at = self.next_pull_at.max(now) + pace;
        Some((missing.entry, missing.holders.clone()))
    }

    /// Handles the end of a fetch and schedules a retry if it failed.
    pub(super) fn on_pulled(&mut self, now: Instant, key: &Key, stored: bool, rng: &mut SeededRng) {
        let Some(missing) = self.missing.get_mut(key).filter(|missing| missing.stage == RepairStage::Pulling) else {
            return;
        };
        self.pulling -= 1;
        self.bytes -= u64::from(missing.entry.length);
        if stored {
            self.missing.remove(key);
            return;
        }
        let wait = MIN_BACKOFF.saturating_mul(1 << missing.tries.min(16)).min(MAX_BACKOFF);
        missing.tries += 1;
        let until = now + rng.jitter(wait, 0.2);
        missing.stage = RepairStage::Backoff(until);
        self.waiting.insert((until, *key));
    }

    /// Ends all backoffs, for example because a possible holder has connected.
    pub(super) fn retry_now(&mut self, now: Instant) {
        for (_, key) in std::mem::take(&mut self.waiting) {
            if let Some(missing) = self.missing.get_mut(&key) {
                missing.stage = RepairStage::Backoff(now);
                self.waiting.insert((now, key));
            }
        }
    }

    /// Returns the chunks whose backoff has ended. Their rows must be rescanned.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Key> {
        let mut due = Vec::new();
        while let Some(&(until, key)) = self.waiting.first()
            && until <= now
        {
            self.waiting.pop_first();
            if let Some(missing) = self.missing.get_mut(&key) {
                missing.stage = RepairStage::Rescanning;
                due.push(key);
            }
        }
        due
    }

    /// Drops the chunks in `range` that were waiting for this scan before a retry and that the scan did not queue
    /// again, because their rows no longer exist.
    pub(super) fn on_scanned(&mut self, range: &KeyRange) {
        self.missing.retain(|key, missing| missing.stage != RepairStage::Rescanning || !range.contains(key));
    }

    /// Returns the time of the next retry, query of an awaited peer or rate-limited fetch.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let waiting = self.waiting.first().map(|(until, _)| *until);
        let free = self.pulling < MAX_PULLS && self.bytes < MAX_PULL_BYTES && !self.ready.is_empty();
        waiting.into_iter().chain(free.then_some(self.next_pull_at)).chain(self.site_waits.deadline()).min()
    }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;

    use super::*;
    use crate::{Cid, Codec};

    /// Returns a distinct peer id for each seed. Any 32 bytes are a valid ed25519 secret key.
    fn peer(seed: u8) -> PeerId {
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id()
    }

    fn chunk(number: u32, length: u32) -> (Key, ChunkRef) {
        let entry = ChunkRef { cid: Cid::of(Codec::Raw, &number.to_be_bytes()), length };
        (entry.key(), entry)
    }

    /// Answers all queries according to `has`.
    fn answer(queue: &mut RepairQueue, has: impl Fn(&PeerId, &ChunkRef) -> bool) {
        while let Some((peer, entries)) = queue.next_request(1) {
            let has: Vec<bool> = entries.iter().map(|entry| has(&peer, entry)).collect();
            let answer = queue.on_response(1, Some(&has)).expect("a known request");
            answer.located.into_iter().for_each(|item| queue.mark_ready(item.key));
        }
    }

    #[test]
    fn rarest_chunks_are_fetched_first_from_known_holders() {
        let now = Instant::now();
        let mut queue = RepairQueue::new(Key([0; 32]), now, u64::MAX);
        let chunks = [chunk(1, 10), chunk(2, 10), chunk(3, 10)];
        for (key, entry) in chunks {
            queue.add(key, entry, (3, false), &[peer(1), peer(2)]);
        }
        // The three chunks have two holders, one holder and no holder.
        answer(&mut queue, |holder, entry| *entry == chunks[0].1 || (*entry == chunks[1].1 && *holder == peer(2)));
        assert_eq!(queue.next_pull(now), Some((chunks[2].1, vec![])));
        assert_eq!(queue.next_pull(now), Some((chunks[1].1, vec![peer(2)])));
        let (entry, from) = queue.next_pull(now).expect("the third");
        assert_eq!((entry, from.len()), (chunks[0].1, 2));
        assert_eq!((queue.next_pull(now), queue.in_flight()), (None, 3));
    }

    #[test]
    fn urgent_chunks_come_first_and_two_nodes_begin_with_different_ones() {
        let now = Instant::now();
        let order = |local: u8, urgent: Option<u32>| {
            let mut queue = RepairQueue::new(Key([local; 32]), now, u64::MAX);
            for (key, entry) in (0..20).map(|number| chunk(number, 10)) {
                queue.add(key, entry, (3, false), &[]);
            }
            if let Some(number) = urgent {
                queue.advance_to(chunk(number, 10).0, HURRIED_TURN);
            }
            std::iter::from_fn(|| queue.next_pull(now)).map(|(entry, _)| entry).collect::<Vec<_>>()
        };
        assert!(order(0, None).into_iter().eq(order(0xff, None).into_iter().rev()));
        for number in 0..20 {
            assert_eq!(order(0, Some(number))[0], chunk(number, 10).1);
        }
    }

    #[test]
    fn peer_gets_one_query_at_a_time_without_duplicates() {
        let mut queue = RepairQueue::new(Key([0; 32]), Instant::now(), u64::MAX);
        let (first, second) = (chunk(1, 10), chunk(2, 10));
        queue.add(first.0, first.1, (3, false), &[peer(1)]);
        assert_eq!(queue.next_request(1), Some((peer(1), vec![first.1])));
        queue.add(first.0, first.1, (3, false), &[peer(1)]);
        queue.add(second.0, second.1, (3, false), &[peer(1)]);
        assert_eq!(queue.next_request(2), None, "the first is not answered");
        let HoldingsResult { peer: holder, reported, located } = queue.on_response(1, None).expect("a known request");
        assert_eq!((holder, reported, located.len()), (peer(1), vec![(first.0, None)], 1));
        assert_eq!(queue.next_request(2), Some((peer(1), vec![second.1])));
        assert!(queue.on_response(1, Some(&[true])).is_none(), "answered already");
        for number in 10..10 + 2000 {
            let (key, entry) = chunk(number, 10);
            queue.add(key, entry, (3, false), &[peer(2)]);
        }
        assert_eq!(queue.next_request(3).map(|(_, entries)| entries.len()), Some(REQUEST_KEYS));
    }

    #[test]
    fn failed_fetch_backs_off_until_a_peer_connects() {
        let (start, mut rng) = (Instant::now(), SeededRng::new(1));
        let (mut now, mut queue, (key, entry)) = (start, RepairQueue::new(Key([0; 32]), start, u64::MAX), chunk(1, 10));
        let mut waits = Vec::new();
        for _ in 0..10 {
            queue.add(key, entry, (3, false), &[]);
            assert!(queue.next_pull(now).is_some() && queue.deadline().is_none());
            queue.on_pulled(now, &key, false, &mut rng);
            let again = queue.deadline().expect("a deadline");
            assert!(queue.take_due(now).is_empty());
            waits.push((again - now).as_secs_f64());
            now = again;
            assert_eq!(queue.take_due(now), [key]);
        }
        assert!((24.0..=36.0).contains(&waits[0]) && (2880.0..=4320.0).contains(&waits[9]), "{waits:?}");
        queue.add(key, entry, (3, false), &[]);
        assert!(queue.next_pull(now).is_some());
        queue.on_pulled(now, &key, false, &mut rng);
        queue.retry_now(now);
        assert_eq!(queue.take_due(now), [key]);
        queue.on_scanned(&KeyRange::single(key));
        assert_eq!((queue.len(), queue.deadline()), (0, None), "its row is gone");
    }

    #[test]
    fn rate_and_bytes_in_flight_are_bounded() {
        let now = Instant::now();
        let mut queue = RepairQueue::new(Key([0; 32]), now, 1 << 20);
        for number in 0..MAX_QUEUED as u32 {
            let (key, entry) = chunk(number, 1 << 20);
            queue.add(key, entry, (3, false), &[]);
        }
        assert!(!queue.has_capacity() && queue.next_pull(now).is_some());
        assert_eq!(
            (queue.next_pull(now), queue.deadline()),
            (None, Some(now + Duration::from_secs(1))),
            "a MiB a second"
        );
        let later = now + Duration::from_secs(60);
        let mut fast = RepairQueue::new(Key([0; 32]), now, u64::MAX);
        for number in 0..20 {
            let (key, entry) = chunk(number, if number < 10 { 1 } else { 9 << 20 });
            fast.add(key, entry, (3, false), &[]);
        }
        let mut started = Vec::new();
        while let Some((entry, _)) = fast.next_pull(later) {
            started.push(u64::from(entry.length));
        }
        let bytes: u64 = started.iter().sum();
        assert!(started.len() <= MAX_PULLS && bytes < MAX_PULL_BYTES + (9 << 20), "{started:?}");
    }

    #[test]
    fn remove_and_clear_keep_fetches_in_flight() {
        let (now, mut rng) = (Instant::now(), SeededRng::new(1));
        let mut queue = RepairQueue::new(Key([0; 32]), now, u64::MAX);
        let (first, second) = (chunk(1, 10), chunk(2, 10));
        queue.add(first.0, first.1, (3, false), &[]);
        assert!(queue.next_pull(now).is_some());
        queue.add(second.0, second.1, (3, false), &[]);
        queue.remove(&first.0);
        queue.remove(&second.0);
        assert_eq!((queue.len(), queue.in_flight(), queue.next_pull(now)), (1, 1, None));
        queue.clear();
        queue.on_pulled(now, &first.0, true, &mut rng);
        assert_eq!((queue.len(), queue.in_flight()), (0, 0));
    }
}
