//! Records which chunks peers are known to hold or lack.
//!
//! Only two kinds of record are needed for repair decisions: since when a peer has lacked an assigned chunk, and that a
//! full peer holds a chunk, so that it is not asked again. Each kind has its own size limit.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use super::KeyRange;
use crate::key::Key;

/// Maximum number of records of missing copies, which take about 25 MiB. Dropped records are rediscovered by queries or
/// audits.
const MAX_RECORDS: usize = 65_536;
/// Maximum number of records of copies on full peers, which take about 16 MiB. Copies beyond this limit are queried
/// again in each scan.
const MAX_HELD: usize = 1 << 20;

/// Maximum number of repair delays to wait for a peer that is still making progress in fetching its assigned chunks.
const MAX_FILL_DELAYS: u32 = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct MissingCopy {
    since: Instant,
    /// Start of the repair delay: `since`, or the time of the last audit that found the peer making progress.
    delay_start: Instant,
}

/// Bounded record of the chunks that peers hold or lack.
#[derive(Debug, Default)]
pub(super) struct PeerHoldings {
    /// The peers that lack each chunk. They are kept in a `Vec`, because a `BTreeMap` of one or two peers would take
    /// over 1 KiB.
    missing: BTreeMap<Key, Vec<(PeerId, MissingCopy)>>,
    missing_count: usize,
    /// For each full peer, the [first eight bytes](Key::head) of the keys of the chunks that it holds.
    held: BTreeMap<PeerId, BTreeSet<u64>>,
    /// Number of chunks that each neighbour lacked in its last audit, if any.
    last_missing: BTreeMap<PeerId, usize>,
    /// Missing chunks not yet returned by [`take_overdue`](Self::take_overdue), ordered by the start of their repair
    /// delay.
    timers: BTreeSet<(Instant, Key, PeerId)>,
    /// The keys whose records changed since the last call of [`take_changes`](Self::take_changes). That method is
    /// called after every update, so the list stays short.
    changes: Vec<KeyRange>,
}

impl PeerHoldings {
    /// Records that a full `peer` holds the chunk. The peer must have proved it, or made a claim that is safe to
    /// believe.
    pub(super) fn set_held(&mut self, key: Key, peer: PeerId) {
        self.clear_missing(key, &peer);
        let has_space = self.held.values().map(BTreeSet::len).sum::<usize>() < MAX_HELD;
        if has_space && self.held.entry(peer).or_default().insert(key.head()) {
            self.changes.push(KeyRange::single(key));
        }
    }

    /// Records that `peer` lacks the chunk. The repair delay runs from the first such report.
    pub(super) fn set_missing(&mut self, now: Instant, key: Key, peer: PeerId) {
        if !self.is_missing(&key, &peer) {
            self.insert(key, peer, MissingCopy { since: now, delay_start: now });
        }
    }

    /// Records that an audit found exactly `keys` missing on `peer`. `filling` is whether the peer reports fetching
    /// them.
    ///
    /// A peer that lacks fewer chunks than before, or equally many while fetching, is making progress, as a new peer or
    /// a replaced disk does. Its repair delays restart so that no other peer takes over its chunks, for at most
    /// [`MAX_FILL_DELAYS`] delays in total.
    pub(super) fn on_audit(&mut self, now: Instant, peer: PeerId, keys: Vec<Key>, filling: bool, delay: Duration) {
        let before = self.last_missing.insert(peer, keys.len());
        let fills = before.is_some_and(|before| keys.len() < before || filling && keys.len() == before);
        let keys: BTreeSet<Key> = keys.into_iter().collect();
        for recovered in self.missing_on(&peer).into_iter().filter(|key| !keys.contains(key)) {
            self.clear_missing(recovered, &peer);
        }
        for key in keys {
            match self.get(&key, &peer) {
                Some(MissingCopy { since, delay_start }) if fills => {
                    let delay_start = delay_start.max(now.min(since + delay * (MAX_FILL_DELAYS - 1)));
                    self.insert(key, peer, MissingCopy { since, delay_start });
                }
                _ => self.set_missing(now, key, peer),
            }
        }
    }

    /// Drops the missing-chunk counts of peers that are no longer neighbours. Their assigned chunks will differ when
    /// they return, so an old count cannot show whether they are making progress.
    pub(super) fn retain_neighbours(&mut self, neighbours: &[PeerId]) {
        self.last_missing.retain(|peer, _| neighbours.contains(peer));
    }

    /// Returns whether any peer is known to lack a chunk.
    pub(super) fn contains(&self, key: &Key) -> bool {
        self.missing.contains_key(key)
    }

    /// Returns whether a full `peer` is known to have the chunk.
    pub(super) fn is_held(&self, key: &Key, peer: &PeerId) -> bool {
        self.held.get(peer).is_some_and(|held| held.contains(&key.head()))
    }

    /// Returns whether `peer` has lacked the chunk for at least `delay`.
    pub(super) fn is_lacking(&self, now: Instant, key: &Key, peer: &PeerId, delay: Duration) -> bool {
        self.get(key, peer).is_some_and(|missing| now.saturating_duration_since(missing.delay_start) >= delay)
    }

    /// Returns the chunks that a peer has now lacked for `delay`. Each is returned once.
    pub(super) fn take_overdue(&mut self, now: Instant, delay: Duration) -> Vec<Key> {
        let mut overdue = Vec::new();
        while let Some(&(counted, key, _)) = self.timers.first()
            && counted + delay <= now
        {
            self.timers.pop_first();
            overdue.push(key);
        }
        overdue
    }

    /// Returns when the next missing chunk becomes overdue.
    pub(super) fn deadline(&self, delay: Duration) -> Option<Instant> {
        self.timers.first().map(|(counted, ..)| *counted + delay)
    }

    /// Returns the keys whose assignment may have changed since the last call, because a peer was found to hold or lack
    /// the chunk. Keys reported by [`take_overdue`](Self::take_overdue) are not included.
    pub(super) fn take_changes(&mut self) -> Vec<KeyRange> {
        std::mem::take(&mut self.changes)
    }

    /// Yields the chunks that some peer is known to lack.
    pub(super) fn lacked(&self) -> impl Iterator<Item = &Key> {
        self.missing.keys()
    }

    /// Returns the number of chunks that some peer is known to lack.
    pub(super) fn lacked_count(&self) -> usize {
        self.missing.len()
    }

    /// Returns whether `peer` is known to lack the chunk, however briefly.
    pub(super) fn is_missing(&self, key: &Key, peer: &PeerId) -> bool {
        self.get(key, peer).is_some()
    }

    /// Returns whether [`take_overdue`](Self::take_overdue) has reported the chunk as missing on `peer`.
    pub(super) fn is_overdue(&self, key: &Key, peer: &PeerId) -> bool {
        self.get(key, peer).is_some_and(|missing| !self.timers.contains(&(missing.delay_start, *key, *peer)))
    }

    /// Drops all records of a peer, for example after a clean audit.
    pub(super) fn forget_peer(&mut self, peer: &PeerId) {
        self.last_missing.remove(peer);
        for key in self.missing_on(peer) {
            self.clear_missing(key, peer);
        }
        if self.held.remove(peer).is_some() {
            self.changes.push(KeyRange::ALL);
        }
    }

    /// Drops the record that `peer` lacks a chunk.
    pub(super) fn clear_missing(&mut self, key: Key, peer: &PeerId) {
        let Some(peers) = self.missing.get_mut(&key) else { return };
        let Some(position) = peers.iter().position(|(known, _)| known == peer) else { return };
        let (_, missing) = peers.remove(position);
        if peers.is_empty() {
            self.missing.remove(&key);
        }
        self.missing_count -= 1;
        let was_overdue = !self.timers.remove(&(missing.delay_start, key, *peer));
        if was_overdue {
            self.changes.push(KeyRange::single(key));
        }
    }

    fn missing_on(&self, peer: &PeerId) -> Vec<Key> {
        let lacked = self.missing.iter().filter(|(_, peers)| peers.iter().any(|(known, _)| known == peer));
        lacked.map(|(key, _)| *key).collect()
    }

    fn get(&self, key: &Key, peer: &PeerId) -> Option<MissingCopy> {
        self.missing.get(key)?.iter().find(|(known, _)| known == peer).map(|(_, missing)| *missing)
    }

    fn insert(&mut self, key: Key, peer: PeerId, missing: MissingCopy) {
        self.clear_missing(key, &peer);
        if self.held.get_mut(&peer).is_some_and(|held| held.remove(&key.head())) {
            self.changes.push(KeyRange::single(key));
        }
        let peers = self.missing.entry(key).or_default();
        peers.reserve_exact(1);
        peers.push((peer, missing));
        self.missing_count += 1;
        self.timers.insert((missing.delay_start, key, peer));
        while self.missing_count > MAX_RECORDS
            && let Some((&lowest, peers)) = self.missing.first_key_value()
            && let Some(peer) = peers.iter().map(|(peer, _)| *peer).min()
        {
            self.clear_missing(lowest, &peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;

    use super::*;

    const DELAY: Duration = Duration::from_secs(100);

    fn key(first: u8) -> Key {
        Key([first; 32])
    }

    fn peer(seed: u8) -> PeerId {
        // Any 32 bytes are an ed25519 secret key.
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id()
    }

    #[test]
    fn delay_runs_from_the_first_report_and_fires_once() {
        let (start, mut holdings) = (Instant::now(), PeerHoldings::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        holdings.set_missing(at(0), key(1), peer(1));
        holdings.set_missing(at(50), key(1), peer(1));
        assert!(!holdings.is_lacking(at(99), &key(1), &peer(1), DELAY));
        assert_eq!((holdings.deadline(DELAY), holdings.take_overdue(at(99), DELAY)), (Some(at(100)), vec![]));
        assert!(holdings.is_lacking(at(100), &key(1), &peer(1), DELAY));
        assert_eq!(holdings.take_overdue(at(100), DELAY), [key(1)]);
        assert_eq!((holdings.take_overdue(at(200), DELAY), holdings.lacked().count()), (vec![], 1));
        holdings.set_held(key(1), peer(1));
        assert!(holdings.is_held(&key(1), &peer(1)) && !holdings.is_lacking(at(300), &key(1), &peer(1), DELAY));
        holdings.set_missing(at(300), key(1), peer(1));
        assert!(!holdings.is_lacking(at(399), &key(1), &peer(1), DELAY), "it had it meanwhile");
    }

    #[test]
    fn filling_peer_gets_at_most_eight_delays() {
        let (start, mut holdings) = (Instant::now(), PeerHoldings::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut lacks: Vec<Key> = (1..=20).map(key).collect();
        holdings.on_audit(at(0), peer(1), lacks.clone(), false, DELAY);
        for round in 1..=14 {
            lacks.remove(0);
            holdings.on_audit(at(round * 50), peer(1), lacks.clone(), false, DELAY);
            assert!(!holdings.is_lacking(at(round * 50 + 49), &key(20), &peer(1), DELAY), "round {round}");
            assert!(!holdings.contains(&key(1)), "the peer fetched it");
        }
        lacks.remove(0);
        holdings.on_audit(at(750), peer(1), lacks.clone(), false, DELAY);
        assert!(!holdings.is_lacking(at(799), &key(20), &peer(1), DELAY));
        assert!(holdings.is_lacking(at(800), &key(20), &peer(1), DELAY), "at most eight delays");
    }

    #[test]
    fn peer_without_progress_gets_no_extension() {
        let (start, mut holdings) = (Instant::now(), PeerHoldings::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        holdings.on_audit(at(0), peer(1), vec![key(1), key(2)], false, DELAY);
        holdings.on_audit(at(50), peer(1), vec![key(1), key(2)], false, DELAY);
        assert!(holdings.is_lacking(at(100), &key(1), &peer(1), DELAY));
        holdings.on_audit(at(100), peer(1), vec![key(1)], false, DELAY);
        assert!(!holdings.is_lacking(at(199), &key(1), &peer(1), DELAY), "the peer made progress");
        assert_eq!(holdings.deadline(DELAY), Some(at(200)));
        holdings.forget_peer(&peer(1));
        assert!(!holdings.contains(&key(1)) && holdings.deadline(DELAY).is_none());
    }

    #[test]
    fn fetching_peer_gets_an_extension_unless_it_lacks_more() {
        let (start, mut holdings) = (Instant::now(), PeerHoldings::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        for round in 0..20 {
            holdings.on_audit(at(round * 50), peer(1), vec![key(1), key(2)], true, DELAY);
            holdings.on_audit(at(round * 50), peer(2), (0..=round as u8).map(key).collect(), true, DELAY);
        }
        assert!(!holdings.is_lacking(at(799), &key(1), &peer(1), DELAY));
        assert!(holdings.is_lacking(at(800), &key(1), &peer(1), DELAY), "at most eight delays");
        assert!(holdings.is_lacking(at(100), &key(0), &peer(2), DELAY), "it lacks more and more");
    }

    #[test]
    fn missing_count_is_kept_only_for_neighbours() {
        let (start, mut holdings) = (Instant::now(), PeerHoldings::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        let (more, fewer) = (vec![key(1), key(2)], vec![key(1)]);
        [1, 2].into_iter().for_each(|other| holdings.on_audit(at(0), peer(other), more.clone(), false, DELAY));
        holdings.retain_neighbours(&[peer(2), peer(3)]);
        [1, 2].into_iter().for_each(|other| holdings.on_audit(at(50), peer(other), fewer.clone(), false, DELAY));
        let lacking = [1, 2].map(|other| holdings.is_lacking(at(100), &key(1), &peer(other), DELAY));
        assert_eq!(lacking, [true, false], "the other fills up");
    }

    #[test]
    #[ignore = "run by .ci/run"]
    fn records_are_bounded_and_counted() {
        let (start, mut holdings) = (Instant::now(), PeerHoldings::default());
        for at in 0..70_000_u32 {
            let mut key = [0; 32];
            key[..4].copy_from_slice(&at.to_be_bytes());
            holdings.set_missing(start, Key(key), peer(1));
        }
        assert_eq!(
            (holdings.lacked().count(), holdings.take_overdue(start + DELAY, DELAY).len()),
            (MAX_RECORDS, MAX_RECORDS)
        );
        assert_eq!(holdings.lacked_count(), MAX_RECORDS);
        holdings.forget_peer(&peer(1));
        assert_eq!(holdings.lacked_count(), 0);
        holdings.set_missing(start, key(1), peer(2));
        assert_eq!(holdings.lacked().collect::<Vec<_>>(), [&key(1)], "forgotten records free their space");
    }

    #[test]
    fn copies_on_full_peers_outlast_any_number_of_missing_ones() {
        let (start, mut holdings) = (Instant::now(), PeerHoldings::default());
        holdings.set_held(key(0), peer(1));
        let other = peer(2);
        for at in 0..=MAX_RECORDS as u32 {
            let mut key = [1; 32];
            key[..4].copy_from_slice(&at.to_be_bytes());
            holdings.set_missing(start, Key(key), other);
        }
        assert!(holdings.is_held(&key(0), &peer(1)));
    }

    #[test]
    fn lacked_count_follows_every_update() {
        let (start, mut holdings) = (Instant::now(), PeerHoldings::default());
        let mut counts = Vec::new();
        let steps: [&dyn Fn(&mut PeerHoldings); 8] = [
            &|holdings| holdings.set_missing(start, key(1), peer(1)),
            &|holdings| holdings.set_missing(start, key(1), peer(2)),
            &|holdings| holdings.set_held(key(1), peer(1)),
            &|holdings| holdings.set_held(key(2), peer(1)),
            &|holdings| holdings.on_audit(start, peer(1), vec![key(2), key(3)], false, DELAY),
            &|holdings| holdings.on_audit(start, peer(1), vec![key(3)], false, DELAY),
            &|holdings| holdings.set_held(key(1), peer(2)),
            &|holdings| holdings.forget_peer(&peer(1)),
        ];
        for step in steps {
            step(&mut holdings);
            assert_eq!(holdings.lacked_count(), holdings.lacked().count());
            counts.push(holdings.lacked_count());
        }
        assert_eq!(counts, [1, 1, 1, 1, 3, 2, 1, 0]);
    }
}
