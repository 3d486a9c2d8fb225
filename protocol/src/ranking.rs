//! Finds the peers nearest to a key by XOR distance, without visiting all peers.
//!
//! The peers are kept sorted by key. Keys with a common prefix are then adjacent, so the sorted list is an implicit
//! binary trie. At each bit, all keys in the half that matches the target are nearer than those in the other half
//! (Maymounkov and Mazières, 2002, section 2.1).

use libp2p_identity::PeerId;

use crate::{key::Key, placement::KeyedPeer};

/// A set of candidate peers, sorted by key, that answers nearest-peer queries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ranking {
    sorted: Vec<KeyedPeer>,
}

impl Ranking {
    /// Sorts and deduplicates the candidates. Cost: O(n log n), once per membership change.
    pub fn new(candidates: impl IntoIterator<Item = KeyedPeer>) -> Self {
        let mut sorted: Vec<_> = candidates.into_iter().collect();
        sorted.sort_unstable_by_key(|candidate| candidate.key);
        sorted.dedup_by_key(|candidate| candidate.key);
        Self { sorted }
    }

    /// Inserts a candidate unless its key is present. Cost: O(n) moves.
    pub fn insert(&mut self, candidate: KeyedPeer) {
        if let Err(at) = self.sorted.binary_search_by_key(&candidate.key, |other| other.key) {
            self.sorted.insert(at, candidate);
        }
    }

    /// Removes the candidate with `key`, if any. Cost: O(n) moves.
    pub fn remove(&mut self, key: &Key) {
        if let Ok(at) = self.sorted.binary_search_by_key(key, |other| other.key) {
            self.sorted.remove(at);
        }
    }

    /// Yields the keys in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.sorted.iter().map(|candidate| &candidate.key)
    }

    /// Returns the number of candidates.
    pub fn len(&self) -> usize {
        self.sorted.len()
    }

    /// Returns whether there are no candidates.
    pub fn is_empty(&self) -> bool {
        self.sorted.is_empty()
    }

    /// Returns how many leading bits of a key determine the order of the candidates by distance from it. This is one
    /// more than the longest prefix that two candidates share. Cost: O(n).
    pub fn significant_bits(&self) -> u32 {
        let shared = self.sorted.windows(2).map(|pair| pair[0].key.common_prefix_bits(&pair[1].key));
        shared.max().map_or(0, |bits| bits + 1)
    }

    /// Returns up to `count` peers nearest to `key`, nearest first. Cost: O(count + log² n) for uniformly spread keys.
    pub fn nearest(&self, key: &Key, count: usize) -> Vec<PeerId> {
        let mut nearest = Vec::with_capacity(count.min(self.sorted.len()));
        collect_nearest(&self.sorted, key, count, &mut nearest);
        nearest
    }
}

/// Appends the peers of `sorted` that are nearest to `key`, until `nearest` has `count` entries. Recurses at most 256
/// levels.
fn collect_nearest(sorted: &[KeyedPeer], key: &Key, count: usize, nearest: &mut Vec<PeerId>) {
    let ([first, .., last], true) = (sorted, nearest.len() < count) else {
        if let ([only], true) = (sorted, nearest.len() < count) {
            nearest.push(only.peer);
        }
        return;
    };
    // The keys are distinct and sorted, so all share the common prefix of the first and the last.
    let bit = first.key.common_prefix_bits(&last.key);
    let (zeros, ones) = sorted.split_at(sorted.partition_point(|candidate| !candidate.key.bit(bit)));
    let (near, far) = if key.bit(bit) { (ones, zeros) } else { (zeros, ones) };
    collect_nearest(near, key, count, nearest);
    collect_nearest(far, key, count, nearest);
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::placement::closest;

    /// Builds a candidate with an arbitrary key, since only key order matters here.
    fn candidate(peer: PeerId, key: [u8; 32]) -> KeyedPeer {
        KeyedPeer { peer, key: Key(key) }
    }

    proptest! {
        #[test]
        fn nearest_matches_a_full_sort(
            keys in vec(any::<[u8; 32]>(), 0..60), close in vec(0..8_u8, 0..8), wanted: [u8; 32], count in 0..70_usize,
        ) {
            // Some keys differ only in their last bits.
            let all = keys.into_iter().chain(close.into_iter().map(|last| { let mut key = wanted; key[31] ^= last; key }));
            let candidates: Vec<_> = all
                .enumerate()
                .map(|(at, key)| {
                    let seed = [u8::try_from(at).expect("few"); 32];
                    candidate(Keypair::ed25519_from_bytes(seed).expect("32 bytes").public().to_peer_id(), key)
                })
                .collect();
            let ranking = Ranking::new(candidates.clone());
            let distinct: Vec<_> = candidates.iter().copied().filter(|one| ranking.sorted.contains(one)).collect();
            prop_assert_eq!(ranking.nearest(&Key(wanted), count), closest(&Key(wanted), &distinct, count));
            prop_assert_eq!(ranking.len(), distinct.len());
            let mut alike = Key(wanted);
            let significant = ranking.significant_bits();
            (significant as usize..256).for_each(|bit| alike.0[bit / 8] ^= 0x80 >> (bit % 8));
            prop_assert_eq!(ranking.nearest(&alike, count), ranking.nearest(&Key(wanted), count));
            let mut grown = Ranking::default();
            distinct.iter().chain(&distinct).for_each(|one| grown.insert(*one));
            prop_assert_eq!(&grown, &ranking);
            distinct.iter().step_by(2).for_each(|one| grown.remove(&one.key));
            prop_assert_eq!(grown, Ranking::new(distinct.iter().skip(1).step_by(2).copied()));
        }
    }
}
