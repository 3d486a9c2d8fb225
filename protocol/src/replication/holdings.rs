//! Records which chunks peers are known to hold or lack.
//!
//! Only the records that decisions need are kept: since when a peer lacks an assigned chunk, and that a full peer holds
//! a chunk, so that it is not asked again.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use crate::key::Key;

/// Maximum number of records, about 10 MiB. Dropped records are rediscovered by queries or audits.
const MAX_RECORDS: usize = 65_536;

/// Number of repair delays for which a filling peer is awaited.
const MAX_FILL_DELAYS: u32 = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum HoldingRecord {
    Has,
    Lacks {
        since: Instant,
        /// Start of the repair delay: `since`, or the last audit that found the peer filling.
        delay_start: Instant,
    },
}

/// Bounded record of the chunks that peers hold or lack.
#[derive(Debug, Default)]
pub(super) struct PeerHoldings {
    records: BTreeMap<Key, BTreeMap<PeerId, HoldingRecord>>,
    count: usize,
    /// Cached length of [`lacked`](Self::lacked), which is needed after every step and may be in the thousands.
    lacked: usize,
    /// Number of chunks that each neighbour lacked in its last audit, if any.
    last_missing: BTreeMap<PeerId, usize>,
    /// Missing chunks not yet returned by [`take_overdue`](Self::take_overdue), by start of their delay.
    timers: BTreeSet<(Instant, Key, PeerId)>,
    /// Changes since the last [`take_changes`](Self::take_changes), which is called after every update.
    changes: Vec<HoldingChange>,
}

/// A possible change in a peer's credibility for a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct HoldingChange {
    pub(super) key: Key,
    pub(super) peer: PeerId,
    /// True if a `Has` record was added or dropped, which matters only for a full peer. False if an overdue `Lacks`
    /// record was dropped.
    pub(super) had: bool,
}

impl PeerHoldings {
    /// Records that `peer` has the chunk, by proof or by a claim that is safe to believe.
    pub(super) fn set_held(&mut self, key: Key, peer: PeerId) {
        if !self.is_held(&key, &peer) {
            self.insert(key, peer, HoldingRecord::Has);
            self.changes.push(HoldingChange { key, peer, had: true });
        }
    }

    /// Records that `peer` lacks the chunk. The delay runs from the first report.
    pub(super) fn set_missing(&mut self, now: Instant, key: Key, peer: PeerId) {
        if !matches!(self.get(&key, &peer), Some(HoldingRecord::Lacks { .. })) {
            self.insert(key, peer, HoldingRecord::Lacks { since: now, delay_start: now });
        }
    }

    /// Records that an audit found exactly `keys` missing. `filling` is whether the peer reports fetching them.
    ///
    /// A peer that lacks fewer chunks than before, or equally many while fetching, is filling (a new disk or a new
    /// peer). Its delays restart so that no other peer takes over, for at most [`MAX_FILL_DELAYS`] delays in total.
    pub(super) fn on_audit(&mut self, now: Instant, peer: PeerId, keys: Vec<Key>, filling: bool, delay: Duration) {
        let before = self.last_missing.insert(peer, keys.len());
        let fills = before.is_some_and(|before| keys.len() < before || filling && keys.len() == before);
        let keys: BTreeSet<Key> = keys.into_iter().collect();
        let lacked = |(key, peers): (&Key, &BTreeMap<PeerId, HoldingRecord>)| {
            let lacks = matches!(peers.get(&peer), Some(HoldingRecord::Lacks { .. }));
            (lacks && !keys.contains(key)).then_some(*key)
        };
        let recovered: Vec<Key> = self.records.iter().filter_map(lacked).collect();
        recovered.into_iter().for_each(|key| self.remove(key, &peer));
        for key in keys {
            match self.get(&key, &peer) {
                Some(HoldingRecord::Lacks { since, delay_start }) if fills => {
                    let delay_start = delay_start.max(now.min(since + delay * (MAX_FILL_DELAYS - 1)));
                    self.insert(key, peer, HoldingRecord::Lacks { since, delay_start });
                }
                Some(HoldingRecord::Lacks { .. }) => {}
                _ => self.insert(key, peer, HoldingRecord::Lacks { since: now, delay_start: now }),
            }
        }
    }

    /// Drops the audit counts of former neighbours. Their assignment will differ when they return, so the old count
    /// cannot show whether they are filling.
    pub(super) fn retain_neighbours(&mut self, neighbours: &[PeerId]) {
        self.last_missing.retain(|peer, _| neighbours.contains(peer));
    }

    /// Returns whether there is any record for a chunk.
    pub(super) fn contains(&self, key: &Key) -> bool {
        self.records.contains_key(key)
    }

    /// Returns whether `peer` is known to have the chunk.
    pub(super) fn is_held(&self, key: &Key, peer: &PeerId) -> bool {
        self.get(key, peer) == Some(HoldingRecord::Has)
    }

    /// Returns whether `peer` has lacked the chunk for at least `delay`.
    pub(super) fn is_lacking(&self, now: Instant, key: &Key, peer: &PeerId, delay: Duration) -> bool {
        match self.get(key, peer) {
            Some(HoldingRecord::Lacks { delay_start, .. }) => now.saturating_duration_since(delay_start) >= delay,
            Some(HoldingRecord::Has) | None => false,
        }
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

    /// Returns the changes since the last call, except those reported by [`take_overdue`](Self::take_overdue).
    pub(super) fn take_changes(&mut self) -> Vec<HoldingChange> {
        std::mem::take(&mut self.changes)
    }

    /// Yields the chunks that some peer is known to lack.
    pub(super) fn lacked(&self) -> impl Iterator<Item = &Key> {
        self.records.iter().filter(|(_, peers)| is_lacked(peers)).map(|(key, _)| key)
    }

    /// Returns the number of chunks that some peer is known to lack.
    pub(super) fn lacked_count(&self) -> usize {
        self.lacked
    }

    /// Returns whether `peer` is known to lack the chunk, however briefly.
    pub(super) fn is_missing(&self, key: &Key, peer: &PeerId) -> bool {
        matches!(self.get(key, peer), Some(HoldingRecord::Lacks { .. }))
    }

    /// Returns whether [`take_overdue`](Self::take_overdue) has reported the chunk as missing on `peer`.
    pub(super) fn is_overdue(&self, key: &Key, peer: &PeerId) -> bool {
        match self.get(key, peer) {
            Some(HoldingRecord::Lacks { delay_start, .. }) => !self.timers.contains(&(delay_start, *key, *peer)),
            Some(HoldingRecord::Has) | None => false,
        }
    }

    /// Drops all records of a chunk.
    fn forget(&mut self, key: &Key) {
        let peers = self.records.remove(key).unwrap_or_default();
        self.lacked -= usize::from(is_lacked(&peers));
        for (peer, record) in peers {
            self.on_removed(*key, peer, record);
        }
    }

    /// Drops all records of a peer, for example after a clean audit.
    pub(super) fn forget_peer(&mut self, peer: &PeerId) {
        self.last_missing.remove(peer);
        let keys: Vec<_> =
            self.records.iter().filter(|(_, peers)| peers.contains_key(peer)).map(|(key, _)| *key).collect();
        keys.into_iter().for_each(|key| self.remove(key, peer));
    }

    fn remove(&mut self, key: Key, peer: &PeerId) {
        let Some(peers) = self.records.get_mut(&key) else { return };
        let before = is_lacked(peers);
        let record = peers.remove(peer);
        self.lacked -= usize::from(before && !is_lacked(peers));
        if peers.is_empty() {
            self.records.remove(&key);
        }
        if let Some(record) = record {
            self.on_removed(key, *peer, record);
        }
    }

    fn get(&self, key: &Key, peer: &PeerId) -> Option<HoldingRecord> {
        self.records.get(key)?.get(peer).copied()
    }

    fn insert(&mut self, key: Key, peer: PeerId, record: HoldingRecord) {
        let peers = self.records.entry(key).or_default();
        let was_lacked = is_lacked(peers);
        let before = peers.insert(peer, record);
        self.lacked = self.lacked + usize::from(is_lacked(peers)) - usize::from(was_lacked);
        if let Some(before) = before {
            self.on_removed(key, peer, before);
        }
        self.count += 1;
        if let HoldingRecord::Lacks { delay_start, .. } = record {
            self.timers.insert((delay_start, key, peer));
        }
        while self.count > MAX_RECORDS
            && let Some((key, _)) = self.records.first_key_value()
        {
            self.forget(&key.clone());
        }
    }

    fn on_removed(&mut self, key: Key, peer: PeerId, record: HoldingRecord) {
        self.count -= 1;
        let delay_start = match record {
            HoldingRecord::Has => true,
            HoldingRecord::Lacks { delay_start, .. } => !self.timers.remove(&(delay_start, key, peer)),
        };
        if delay_start {
            self.changes.push(HoldingChange { key, peer, had: record == HoldingRecord::Has });
        }
    }
}

/// Returns whether any of a chunk's records marks it as missing.
fn is_lacked(peers: &BTreeMap<PeerId, HoldingRecord>) -> bool {
    peers.values().any(|record| *record != HoldingRecord::Has)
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
