//! Evicts local copies of chunks once enough peers nearer to the chunk's key have proved that they hold it.
//!
//! Surplus copies are evicted in whole batches, so more space may be freed than is needed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use libp2p_identity::PeerId;

use super::REQUEST_KEYS;
use crate::{ChunkRef, key::Key, placement::ReplicaSet, site::Location};

/// Maximum number of copies awaiting proofs, chosen so that a single request to each peer covers them all.
const MAX_PROVING: usize = REQUEST_KEYS;

/// A peer that may prove that it holds a chunk.
pub(super) type Prover = (PeerId, Location);

/// The peers whose proofs allow an eviction.
#[derive(Debug)]
pub(super) struct EvictionProvers {
    /// The holders that have given their proof.
    proved: ReplicaSet,
    /// The location of this node, whose copy they must make redundant.
    own: Location,
    /// Peers whose proof is outstanding.
    awaited: BTreeMap<PeerId, Location>,
    /// Peers that are asked in a second round, once the peers in `awaited` have answered and if enough proofs are still
    /// possible.
    later: Vec<Prover>,
}

impl EvictionProvers {
    /// Chooses the peers to ask for proofs among the `likely` holders and the `full` peers, for the empty replica `set`
    /// of the chunk. Returns `None` if all of them together would still need a copy at `own`.
    ///
    /// If the likely holders are not enough, the full peers are asked first. They often lack the chunk, in which case
    /// the other peers are spared from hashing it for nothing.
    pub(super) fn choose(set: ReplicaSet, own: Location, likely: Vec<Prover>, full: Vec<Prover>) -> Option<Self> {
        debug_assert_eq!(
            likely.iter().chain(&full).map(|(peer, _)| peer).collect::<BTreeSet<_>>().len(),
            likely.len() + full.len(),
            "one peer's proof would count twice"
        );
        let mut chosen = BTreeMap::new();
        let mut expected = set;
        for (peer, location) in &likely {
            if expected.needs(own) && expected.needs(*location) {
                expected.add(*location);
                chosen.insert(*peer, *location);
            }
        }
        let provers = match expected.needs(own) {
            true => Self { proved: set, own, awaited: full.into_iter().collect(), later: likely },
            false => Self { proved: set, own, awaited: chosen, later: Vec::new() },
        };
        (!provers.awaited.is_empty() && provers.may_succeed()).then_some(provers)
    }

    fn may_succeed(&self) -> bool {
        let outstanding = self.awaited.values().chain(self.later.iter().map(|(_, location)| location));
        !self.proved.with(outstanding.copied()).needs(self.own)
    }
}

#[derive(Debug)]
struct PendingEviction {
    entry: ChunkRef,
    provers: EvictionProvers,
}

/// Cached copies that await proofs before eviction.
#[derive(Debug, Default)]
pub(super) struct Evictions {
    proving: BTreeMap<Key, PendingEviction>,
    unsent: BTreeMap<PeerId, Vec<Key>>,
    requests: BTreeMap<u64, (PeerId, Vec<Key>)>,
    busy: BTreeSet<PeerId>,
    /// When more copies may become evictable.
    retry_at: Option<Instant>,
    /// End of the backoff for each peer that did not answer. The size is bounded by the number of peers in view.
    backoff: BTreeMap<PeerId, Instant>,
}

impl Evictions {
    pub(super) fn has_capacity(&self) -> bool {
        self.proving.len() < MAX_PROVING
    }

    /// Schedules another eviction scan at `at`, or after the current batch if that ends later.
    pub(super) fn schedule(&mut self, at: Instant) {
        self.retry_at = Some(self.retry_at.map_or(at, |before| before.min(at)));
    }

    /// Returns the time of the next eviction scan, or `None` if none is scheduled or a batch is in progress.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.retry_at.filter(|_| self.proving.is_empty())
    }

    /// Returns whether an eviction scan is due, and clears the schedule if so.
    pub(super) fn take_due(&mut self, now: Instant) -> bool {
        self.proving.is_empty() && self.retry_at.take_if(|at| *at <= now).is_some()
    }

    /// Suspends requests to a peer that did not answer.
    pub(super) fn back_off(&mut self, peer: PeerId, until: Instant) {
        self.backoff.insert(peer, until);
        self.schedule(until);
    }

    /// Returns the end of a peer's backoff, if it has one.
    pub(super) fn backoff_until(&self, peer: &PeerId) -> Option<Instant> {
        self.backoff.get(peer).copied()
    }

    /// Queues a local copy for eviction. It is evicted once enough `provers` have proved that they hold the chunk.
    pub(super) fn add(&mut self, key: Key, entry: ChunkRef, provers: EvictionProvers) {
        if self.proving.contains_key(&key) {
            return;
        }
        for peer in provers.awaited.keys() {
            self.unsent.entry(*peer).or_default().push(key);
        }
        self.proving.insert(key, PendingEviction { entry, provers });
    }

    /// Returns the next proof request to send, if any.
    pub(super) fn next_request(&mut self, request: u64) -> Option<(PeerId, Vec<ChunkRef>)> {
        let peer = *self.unsent.keys().find(|peer| !self.busy.contains(peer))?;
        let mut keys = self.unsent.remove(&peer)?;
        if keys.len() > REQUEST_KEYS {
            self.unsent.insert(peer, keys.split_off(REQUEST_KEYS));
        }
        keys.retain(|key| self.proving.contains_key(key));
        let entries: Vec<_> = keys.iter().filter_map(|key| self.proving.get(key)).map(|one| one.entry).collect();
        if entries.is_empty() {
            return self.next_request(request);
        }
        self.busy.insert(peer);
        self.requests.insert(request, (peer, keys));
        Some((peer, entries))
    }

    /// Handles the response to a proof request, where `proved` is `None` if the peer did not answer. Returns the peer,
    /// the copies that can now be evicted, and the keys for which the peer's proof failed.
    pub(super) fn on_response(
        &mut self,
        request: u64,
        proved: Option<&[bool]>,
    ) -> Option<(PeerId, Vec<ChunkRef>, Vec<Key>)> {
        let (peer, keys) = self.requests.remove(&request)?;
        self.busy.remove(&peer);
        let (mut evictable, mut failed) = (Vec::new(), Vec::new());
        for (at, key) in keys.into_iter().enumerate() {
            let Some(PendingEviction { entry, provers }) = self.proving.get_mut(&key) else { continue };
            let Some(location) = provers.awaited.remove(&peer) else { continue };
            match proved.map(|proved| proved.get(at).copied().unwrap_or(false)) {
                Some(true) => provers.proved.add(location),
                Some(false) => failed.push(key),
                None => {}
            }
            if !provers.proved.needs(provers.own) {
                evictable.push(*entry);
                self.proving.remove(&key);
            } else if !provers.may_succeed() {
                self.proving.remove(&key);
            } else if provers.awaited.is_empty() {
                for (peer, location) in provers.later.drain(..) {
                    provers.awaited.insert(peer, location);
                    self.unsent.entry(peer).or_default().push(key);
                }
            }
        }
        Some((peer, evictable, failed))
    }

    /// Discards all proofs, because replica sets may have changed.
    pub(super) fn reset(&mut self, now: Instant) {
        self.backoff.retain(|_, until| *until > now);
        if !self.proving.is_empty() {
            self.schedule(now);
        }
        self.proving.clear();
        self.unsent.clear();
        // Responses to requests still in flight must not count for a later batch.
        self.requests.values_mut().for_each(|(_, keys)| keys.clear());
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

    fn chunk(name: &str) -> (Key, ChunkRef) {
        let entry = ChunkRef { cid: Cid::of(Codec::Raw, name.as_bytes()), length: 1 };
        (entry.key(), entry)
    }

    fn choose(needed: usize, likely: Vec<PeerId>, full: Vec<PeerId>) -> Option<EvictionProvers> {
        let [likely, full] =
            [likely, full].map(|peers| peers.into_iter().map(|peer| (peer, Location::UNKNOWN)).collect());
        EvictionProvers::choose(ReplicaSet::new(needed, false), Location::UNKNOWN, likely, full)
    }

    #[test]
    fn last_copy_of_a_site_needs_a_proof_from_outside_the_other_site() {
        let [home, far] = ["home", "far"].map(crate::site::location);
        let set = ReplicaSet::new(2, true);
        let at_home = vec![(peer(1), home), (peer(2), home)];
        assert!(EvictionProvers::choose(set, far, at_home.clone(), Vec::new()).is_none());
        for has_far_copy in [false, true] {
            let (mut evictions, (key, entry)) = (Evictions::default(), chunk("one"));
            let provers = EvictionProvers::choose(set, far, [&at_home[..], &[(peer(3), far)]].concat(), Vec::new());
            evictions.add(key, entry, provers.expect("a far peer"));
            let mut evicted = Vec::new();
            while let Some((asked, _)) = evictions.next_request(1) {
                let proved = [asked != peer(3) || has_far_copy];
                evicted.extend(evictions.on_response(1, Some(&proved)).expect("a known request").1);
            }
            assert_eq!(evicted.len(), usize::from(has_far_copy));
        }
    }

    fn all_of(peers: &[PeerId]) -> EvictionProvers {
        choose(peers.len(), peers.to_vec(), Vec::new()).expect("they are enough")
    }

    /// Queues two chunks and sends their proof requests to two peers.
    fn requested() -> (Evictions, [(Key, ChunkRef); 2]) {
        let (mut evictions, chunks) = (Evictions::default(), [chunk("one"), chunk("two")]);
        for (key, entry) in chunks {
            evictions.add(key, entry, all_of(&[peer(1), peer(2)]));
            evictions.add(key, entry, all_of(&[peer(1), peer(2)]));
        }
        for request in 1..=2 {
            let (_, entries) = evictions.next_request(request).expect("two peers");
            assert_eq!(entries, chunks.map(|(_, entry)| entry));
        }
        assert!(evictions.next_request(3).is_none(), "one request per peer");
        (evictions, chunks)
    }

    #[test]
    fn copy_is_evicted_only_if_every_holder_proves_it() {
        let (mut evictions, [one, two]) = requested();
        let (_, evictable, failed) = evictions.on_response(1, Some(&[true, true])).expect("a known request");
        assert!(evictable.is_empty() && failed.is_empty());
        let (_, evictable, failed) = evictions.on_response(2, Some(&[true, false])).expect("a known request");
        assert_eq!((evictable, failed), (vec![one.1], vec![two.0]));
        assert!(evictions.on_response(2, Some(&[true, true])).is_none());
        let now = Instant::now();
        evictions.schedule(now);
        assert!(evictions.take_due(now), "a finished batch does not delay the next scan");
    }

    #[test]
    fn missing_or_short_response_or_view_change_evicts_nothing() {
        let (mut evictions, _) = requested();
        evictions.on_response(1, None).expect("a known request");
        let (_, evictable, failed) = evictions.on_response(2, Some(&[true, true])).expect("a known request");
        assert!(evictable.is_empty() && failed.is_empty());
        let (mut evictions, _) = requested();
        evictions.on_response(1, Some(&[true, true])).expect("a known request");
        assert_eq!(evictions.on_response(2, Some(&[])).expect("a known request").1, []);
        let (mut evictions, _) = requested();
        evictions.on_response(1, Some(&[true, true])).expect("a known request");
        evictions.reset(Instant::now());
        assert_eq!(evictions.on_response(2, Some(&[true, true])).expect("a known request").1, []);
        assert!(choose(0, Vec::new(), Vec::new()).is_none(), "no copy goes without a proof");
    }

    #[test]
    fn full_peers_are_asked_first_and_any_of_them_will_do() {
        let mut evictions = Evictions::default();
        let [kept, evicted] = [chunk("one"), chunk("two")];
        for (key, entry) in [kept, evicted] {
            let provers = choose(2, vec![peer(1)], vec![peer(2), peer(3)]);
            evictions.add(key, entry, provers.expect("three peers"));
        }
        for (request, proved) in [(1, [false, false]), (2, [false, true])] {
            assert_ne!(evictions.next_request(request).expect("a full peer").0, peer(1));
            assert_eq!(evictions.on_response(request, Some(&proved)).expect("a known request").1, []);
        }
        assert_eq!(evictions.next_request(3), Some((peer(1), vec![evicted.1])));
        assert_eq!(evictions.on_response(3, Some(&[true])).expect("a known request").1, [evicted.1]);
    }

    #[test]
    fn pending_evictions_are_bounded() {
        let mut evictions = Evictions::default();
        for at in 0..MAX_PROVING {
            assert!(evictions.has_capacity());
            let (key, entry) = chunk(&at.to_string());
            evictions.add(key, entry, all_of(&[peer(1)]));
        }
        assert!(!evictions.has_capacity());
        assert_eq!(evictions.next_request(1).map(|(_, entries)| entries.len()), Some(REQUEST_KEYS));
    }
}
