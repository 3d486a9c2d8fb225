//! Decides which peers store a chunk: the k storing peers whose keys are closest to the chunk's key by XOR distance.
//!
//! Here k is the chunk's number of copies (its replication factor, usually 3), not Kademlia's bucket size. A *storing*
//! peer is a peer that offers disk space to the network. If one of the k closest peers is full or failing, the next
//! closest peer stores the chunk instead. If the k holders share a site or a computer, [`ReplicaSet`] adds a holder.
//!
//! One Kademlia lookup finds the closest peers for a whole subtree of the keyspace. `RegionCache` remembers these
//! subtrees, so that most chunks are placed without a lookup of their own.
//!
//! The local node may be one of the k closest peers. A Kademlia lookup never returns the local node, so the caller adds
//! it to the candidates.

mod replica_set;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

pub use self::replica_set::ReplicaSet;
use crate::{key::Key, ranking::Ranking, replication::PeerFlags};

/// Maximum number of copies (replication factor) that a publication may request.
pub const MAX_REPLICAS: u8 = 16;

/// How many copies are enough in a network of exactly two storing machines.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum PairPolicy {
    /// Two copies are enough for content that requests three, the default number. The content still requests three
    /// copies, so a third machine that joins later fetches its copy automatically.
    #[default]
    TwoAreEnough,
    /// Every requested copy is required. The user has explicitly set three or more copies, so the missing copies are
    /// reported.
    Strict,
}

impl PairPolicy {
    /// Returns how many copies must exist for content that requests `wanted` copies to count as fully replicated.
    /// `machines` is the number of storing machines in the network.
    pub fn required(self, wanted: u8, machines: usize) -> u8 {
        if self == Self::TwoAreEnough && machines == 2 && wanted == 3 { 2 } else { wanted }
    }
}

/// Number of peers, beyond the k closest to a chunk's key, that a reader asks early for the chunk. These peers always
/// track the chunk in their reference tables, even if they do not store it.
pub const EXTRA_CANDIDATES: usize = 4;
/// Number of peers, beyond the k closest to a chunk's key, that may store the chunk in place of a full or failing peer.
///
/// A more distant peer may do so only if its reference table covers the whole keyspace. Otherwise it would find no
/// reference to the chunk and garbage-collect it.
pub const STAND_INS: usize = 12;
/// Maximum number of storing machines in a private network for which every machine's reference table covers the whole
/// keyspace. At this size, the table has four times as many rows as a table of only the nearby keys.
pub const MAX_INDEXING_ALL: usize = 64;

/// Returns the peers that may store a chunk with the given `key` and number of `copies`, closest first.
///
/// These are the `copies + STAND_INS` closest peers. If any of them is full, or the network `has_labels` of sites, they
/// are followed by the more distant peers whose reference tables cover the whole keyspace.
pub fn candidates(
    ranking: &Ranking,
    key: &Key,
    copies: usize,
    has_labels: bool,
    flags: impl Fn(&PeerId) -> PeerFlags,
) -> Vec<PeerId> {
    let mut peers = ranking.nearest(key, copies + STAND_INS);
    if peers.len() < ranking.len() && (has_labels || peers.iter().any(|peer| flags(peer).full)) {
        let further = ranking.nearest(key, MAX_INDEXING_ALL).into_iter().skip(peers.len());
        peers.extend(further.filter(|peer| flags(peer).indexes_all));
    }
    peers
}

/// Returns up to `limit` peers to ask for the chunk at `key`, in the order in which a reader should try them.
///
/// The order is normally by XOR distance. If at least two of the three closest peers are full, the closest peer stays
/// first, and the next two places go to the closest other peers with free space. An old chunk is then on the closest
/// peer, whereas a recent chunk was stored on the closest peers that still had space.
pub fn sources(ranking: &Ranking, key: &Key, limit: usize, is_full: impl Fn(&PeerId) -> bool) -> Vec<PeerId> {
    /// Number of peers that a reader asks in its first round, equal to the default number of copies.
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

/// A peer id together with its Kademlia key, which is cached so that it is computed only once.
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

/// Returns the `count` candidates closest to `key` by XOR distance, closest first, or all candidates if there are
/// fewer.
///
/// Candidates must be distinct. Cost: O(n log n). Tests and the benchmark use this as the reference
/// implementation of [`Ranking::nearest`](crate::ranking::Ranking::nearest).
pub fn closest(key: &Key, candidates: &[KeyedPeer], count: usize) -> Vec<PeerId> {
    let mut ranked: Vec<_> = candidates.iter().map(|c| (c.key.distance(key), c.peer)).collect();
    ranked.sort_unstable_by_key(|(distance, _)| *distance);
    ranked.into_iter().take(count).map(|(_, peer)| peer).collect()
}

/// A subtree of the Kademlia keyspace: all keys that share their first `bits` bits with `start`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Region {
    /// The lowest key of the region.
    pub start: Key,
    /// Length of the common prefix in bits, from 0 (the whole keyspace) to 256 (a single key).
    pub bits: u32,
}

impl Region {
    /// Returns the region of all keys that share their first `bits` bits with `key`.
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

    /// Returns the region around `key` in which the result of a lookup of `key` can be reused for other keys.
    ///
    /// `answer` is the lookup's result: the peers closest to `key`. Suppose that the farthest of them shares a prefix
    /// of `b` bits with `key`. Then `answer` contains every peer in the subtree that shares `b + 1` bits with `key`. If
    /// that subtree has at least `least` peers, they include the `least` closest peers of every key in the subtree, so
    /// the subtree is returned. Otherwise the region contains only `key`.
    ///
    /// `all` means that `answer` contains every peer in the network, in which case the region is the whole keyspace.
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

/// A cache of the keyspace regions whose closest peers are known from recent lookups. The regions are disjoint. A
/// region expires after `REGION_TTL`, or when a peer whose key lies in it joins or leaves.
#[derive(Clone, Debug, Default)]
pub struct RegionCache {
    /// Maps each region's lowest key to its prefix length and lookup time.
    known: BTreeMap<Key, (u32, Instant)>,
}

/// Maximum number of cached regions: enough for 40,000 peers, in a quarter of a megabyte.
pub const MAX_REGIONS: usize = 4096;
/// Lifetime of a cached region. Regions must expire because peers can join without this node noticing.
pub const REGION_TTL: Duration = Duration::from_secs(600);

impl RegionCache {
    /// Returns whether an unexpired region contains `key`.
    pub fn covers(&self, key: &Key, now: Instant) -> bool {
        self.find(key).is_some_and(|(_, learned)| now.saturating_duration_since(learned) < REGION_TTL)
    }

    /// Caches a region, replacing any cached regions that overlap it.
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

    /// Removes the cached region that contains the key `peer`. Call this when that peer joins or leaves.
    pub fn invalidate(&mut self, peer: &Key) {
        if let Some((region, _)) = self.find(peer) {
            self.known.remove(&region.start);
        }
    }

    /// Returns the cached region that contains `key`, and the time of its lookup. Regions are disjoint, so the only
    /// candidate is the last region that starts at or before `key`.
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
        assert!(!regions.covers(&key, now) && regions.known.is_empty());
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
