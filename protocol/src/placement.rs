//! Placement: a chunk belongs on the k storing peers nearest to its key, which may include this node.
//!
//! A Kademlia lookup never returns the local node, so the caller adds it to the candidates.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use crate::{key::Key, ranking::Ranking, replication::PeerFlags};

/// Maximum number of copies that a publication may want.
pub const MAX_REPLICAS: u8 = 16;

/// How many copies are enough in a network of exactly two storing machines.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum PairPolicy {
    /// Two copies satisfy content that asks for three, which is the default. The stored count stays, so a third
    /// machine fills itself.
    #[default]
    TwoAreEnough,
    /// The user has set three or more copies, and is told that they are missing.
    Strict,
}

impl PairPolicy {
    /// Returns the copies with which content that asks for `wanted` is complete among so many storing `machines`.
    pub fn required(self, wanted: u8, machines: usize) -> u8 {
        if self == Self::TwoAreEnough && machines == 2 && wanted == 3 { 2 } else { wanted }
    }
}

/// Number of peers beyond the k nearest that are asked early for a chunk, and always keep a row for it.
pub const EXTRA_CANDIDATES: usize = 4;
/// Number of peers beyond the k nearest that may stand in for a full or broken one. A further one must have indexed all
/// keys: any other would find no reference to the chunk, and free it.
pub const STAND_INS: usize = 12;
/// The most storing machines of a private network at which each indexes all keys. That is four times its usual rows.
pub const MAX_INDEXING_ALL: usize = 64;

/// Returns the peers that may be given a chunk with so many `copies`, nearest first.
pub fn candidates(ranking: &Ranking, key: &Key, copies: usize, flags: impl Fn(&PeerId) -> PeerFlags) -> Vec<PeerId> {
    let mut peers = ranking.nearest(key, copies + STAND_INS);
    if peers.len() < ranking.len() && peers.iter().any(|peer| flags(peer).full) {
        let further = ranking.nearest(key, MAX_INDEXING_ALL).into_iter().skip(peers.len());
        peers.extend(further.filter(|peer| flags(peer).indexes_all));
    }
    peers
}

/// Returns the first `limit` peers that a reader asks for a chunk. Where most of the nearest are full, an old chunk is
/// on the very nearest, and a recent one on the nearest with room.
pub fn sources(ranking: &Ranking, key: &Key, limit: usize, is_full: impl Fn(&PeerId) -> bool) -> Vec<PeerId> {
    /// The usual number of copies, which is a reader's first round.
    const FIRST_ROUND: usize = 3;
    let mut peers = ranking.nearest(key, limit.max(FIRST_ROUND));
    if peers.iter().take(FIRST_ROUND).filter(|peer| is_full(peer)).count() > 1 {
        peers = ranking.nearest(key, limit.max(MAX_INDEXING_ALL));
        for place in 1..FIRST_ROUND {
            if let Some(skipped) = peers.iter().skip(place).position(|peer| !is_full(peer)) {
                peers[place..=place + skipped].rotate_right(1);
            }
        }
    }
    peers.truncate(limit);
    peers
}

/// A peer with its key computed once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyedPeer {
    /// The peer.
    pub peer: PeerId,
    /// The peer's position in the keyspace.
    pub key: Key,
}

impl From<PeerId> for KeyedPeer {
    fn from(peer: PeerId) -> Self {
        Self { peer, key: Key::from(&peer) }
    }
}

/// Returns up to `count` candidates nearest to `key`, nearest first.
///
/// Candidates must be distinct. Cost: O(n + count log count). Tests and the benchmark use this as the reference for
/// [`Ranking::nearest`](crate::ranking::Ranking::nearest).
pub fn closest(key: &Key, candidates: &[KeyedPeer], count: usize) -> Vec<PeerId> {
    let mut ranked: Vec<_> = candidates.iter().map(|c| (c.key.distance(key), c.peer)).collect();
    if count == 0 || ranked.is_empty() {
        return Vec::new();
    }
    if count < ranked.len() {
        ranked.select_nth_unstable_by_key(count - 1, |(distance, _)| *distance);
        ranked.truncate(count);
    }
    ranked.sort_unstable_by_key(|(distance, _)| *distance);
    ranked.into_iter().map(|(_, peer)| peer).collect()
}

/// A part of the keyspace: every key that shares the first `bits` bits of `start`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Region {
    /// The lowest key of the region.
    pub start: Key,
    /// How many bits its keys share, 0 (all keys) to 256 (one key).
    pub bits: u32,
}

impl Region {
    /// Returns the region of the keys that share `bits` bits with `key`.
    pub fn around(key: &Key, bits: u32) -> Self {
        let bits = bits.min(256);
        let mut start = *key;
        for (at, byte) in (0_u32..).zip(&mut start.0) {
            let kept = bits.saturating_sub(at * 8).min(8);
            // The mask keeps the upper `kept` bits; a shift by 8 leaves none.
            *byte &= u8::MAX.checked_shl(8 - kept).unwrap_or(0);
        }
        Self { start, bits }
    }

    /// Returns whether `key` is in the region.
    pub fn contains(&self, key: &Key) -> bool {
        self.start.common_prefix_bits(key) >= self.bits
    }

    /// Returns the region for which one lookup's result is valid.
    ///
    /// `answer` holds the peers nearest to `key`. It includes every peer that shares more bits with the key than its
    /// farthest peer does, so it is complete for that prefix. If at least `least` peers are inside, they include the
    /// `least` nearest to any key of the region; otherwise it is valid only for `key`. `all` means that it holds every
    /// peer of the network.
    pub fn from_lookup(key: &Key, answer: &[PeerId], least: usize, all: bool) -> Self {
        if all {
            return Self::around(key, 0);
        }
        let shared: Vec<u32> = answer.iter().map(|peer| Key::from(peer).common_prefix_bits(key)).collect();
        let farthest = shared.iter().min().copied().unwrap_or(256);
        let inside = shared.iter().filter(|bits| **bits > farthest).count();
        Self::around(key, if inside >= least { farthest + 1 } else { 256 })
    }
}

/// Disjoint regions covered by recent lookups. A region expires with age, or when a peer in it joins or leaves.
#[derive(Clone, Debug, Default)]
pub struct RegionCache {
    /// Maps each region's lowest key to its prefix length and lookup time.
    known: BTreeMap<Key, (u32, Instant)>,
}

/// Maximum number of cached regions: enough for 40,000 peers, in a quarter of a megabyte.
pub const MAX_REGIONS: usize = 4096;
/// Lifetime of a cached region. Peers can join without this node noticing.
pub const REGION_TTL: Duration = Duration::from_secs(600);

impl RegionCache {
    /// Returns whether an unexpired region contains `key`.
    pub fn covers(&self, key: &Key, now: Instant) -> bool {
        self.find(key).is_some_and(|(_, learned)| now.saturating_duration_since(learned) < REGION_TTL)
    }

    /// Caches a region, replacing any that overlap it.
    pub fn insert(&mut self, region: Region, now: Instant) {
        if let Some((outer, _)) = self.find(&region.start)
            && outer.bits <= region.bits
        {
            self.known.remove(&outer.start);
        }
        let inside: Vec<Key> =
            self.known.range(region.start..).map(|(start, _)| *start).take_while(|key| region.contains(key)).collect();
        for start in inside {
            self.known.remove(&start);
        }
        while self.known.len() >= MAX_REGIONS {
            // Any region can be evicted: a miss costs one lookup.
            self.known.pop_first();
        }
        self.known.insert(region.start, (region.bits, now));
    }

    /// Drops the region of a peer that joined or left.
    pub fn invalidate(&mut self, peer: &Key) {
        if let Some((region, _)) = self.find(peer) {
            self.known.remove(&region.start);
        }
    }

    /// Returns the number of cached regions.
    pub fn len(&self) -> usize {
        self.known.len()
    }

    /// Returns whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Returns the region that contains `key`. Regions are disjoint, so only the last that starts at or before it can.
    fn find(&self, key: &Key) -> Option<(Region, Instant)> {
        let (start, (bits, learned)) = self.known.range(..=*key).next_back()?;
        let region = Region { start: *start, bits: *bits };
        region.contains(key).then_some((region, *learned))
    }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;
    use proptest::{collection::vec, prelude::*};

    use super::*;

    #[test]
    fn closest_matches_a_full_sort() {
        let peers: Vec<KeyedPeer> =
            (0..40).map(|_| KeyedPeer::from(Keypair::generate_ed25519().public().to_peer_id())).collect();
        for seed in 0..50_u8 {
            let key = Key([seed.wrapping_mul(37); 32]);
            let mut sorted = peers.clone();
            sorted.sort_by_key(|c| c.key.distance(&key));
            let wanted: Vec<_> = sorted.iter().take(3).map(|c| c.peer).collect();
            assert_eq!(closest(&key, &peers, 3), wanted);
            assert_eq!(closest(&key, &peers, 100).len(), 40);
            assert!(closest(&key, &peers, 0).is_empty());
        }
    }

    /// Simulates a perfect lookup, which returns the 20 nearest peers.
    fn lookup(key: &Key, peers: &[KeyedPeer]) -> Vec<PeerId> {
        closest(key, peers, 20)
    }

    fn peers(seeds: &[[u8; 32]]) -> Vec<KeyedPeer> {
        seeds
            .iter()
            .filter_map(|seed| Keypair::ed25519_from_bytes(*seed).ok())
            .map(|pair| KeyedPeer::from(pair.public().to_peer_id()))
            .collect()
    }

    /// Places `keys` using the cache. Returns the number of lookups and whether every placement was correct.
    fn place(peers: &[KeyedPeer], keys: &[[u8; 32]], k: usize) -> (usize, bool) {
        let now = Instant::now();
        let (mut regions, mut known, mut lookups, mut right) = (RegionCache::default(), Vec::new(), 0, true);
        for key in keys.iter().map(|key| Key(*key)) {
            if !regions.covers(&key, now) {
                let answer = lookup(&key, peers);
                regions.insert(Region::from_lookup(&key, &answer, k, answer.len() == peers.len()), now);
                lookups += 1;
                for candidate in answer.into_iter().map(KeyedPeer::from) {
                    if !known.contains(&candidate) {
                        known.push(candidate);
                    }
                }
                assert!(regions.covers(&key, now), "what was looked up is covered");
            }
            right &= closest(&key, &known, k) == closest(&key, peers, k);
        }
        (lookups, right)
    }

    #[test]
    fn the_cost_grows_with_regions_and_not_with_chunks() {
        let seeds: Vec<[u8; 32]> = (0..300_u32).map(|n| *blake3::hash(&n.to_be_bytes()).as_bytes()).collect();
        let keys: Vec<[u8; 32]> =
            (0..6_000_u32).map(|n| *blake3::hash(&[&n.to_be_bytes()[..], b"key"].concat()).as_bytes()).collect();
        let peers = peers(&seeds);
        let (few, right) = place(&peers, &keys[..1_000], 3);
        assert!(right);
        let (many, right) = place(&peers, &keys, 3);
        assert!(right);
        assert!(few <= 60, "{few} lookups for 300 peers");
        assert!(many <= few + 10, "{many} lookups for six times the chunks, {few} before");
        assert_eq!(place(&peers[..15], &keys, 3), (1, true), "a small network is one region");
    }

    #[test]
    fn region_expires_with_age_or_peer_change() {
        let (key, now) = (Key([0x55; 32]), Instant::now());
        let mut regions = RegionCache::default();
        regions.insert(Region::around(&key, 4), now);
        assert!(regions.covers(&Key([0x5a; 32]), now) && !regions.covers(&Key([0x65; 32]), now));
        regions.invalidate(&Key([0x65; 32]));
        assert!(regions.covers(&key, now));
        assert!(!regions.covers(&key, now + REGION_TTL));
        regions.invalidate(&Key([0x50; 32]));
        assert!(!regions.covers(&key, now) && regions.is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn cached_placement_matches_a_fresh_lookup(
            seeds in vec(any::<[u8; 32]>(), 1..120), keys in vec(any::<[u8; 32]>(), 1..200), k in 1..8_usize,
        ) {
            let (_, right) = place(&peers(&seeds), &keys, k);
            prop_assert!(right);
        }

        #[test]
        fn regions_never_overlap(learned in vec((any::<[u8; 32]>(), 0..12_u32), 1..60), key: [u8; 32]) {
            let now = Instant::now();
            let mut regions = RegionCache::default();
            for (start, bits) in learned {
                let region = Region::around(&Key(start), bits);
                prop_assert!(region.contains(&Key(start)) && region.contains(&region.start));
                regions.insert(region, now);
                prop_assert!(regions.covers(&Key(start), now));
            }
            let around = regions.known.iter().filter(|(start, (bits, _))| Region { start: **start, bits: *bits }.contains(&Key(key)));
            let count = around.count();
            prop_assert!(count <= 1);
            prop_assert_eq!(regions.covers(&Key(key), now), count == 1);
        }
    }
}
