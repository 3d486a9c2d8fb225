//! Computes a peer's rank by XOR distance for any key, and the keys to which it is among the nearest peers, without
//! iterating over the other peers.
//!
//! Of two peers, the nearer to a key is the peer that matches the key in the first bit where the two differ (Maymounkov
//! and Mazières, 2002, section 2.1). It is therefore enough to count, for each bit, the peers that first differ there.

use super::key_range::{KeyRange, KeyRangeSet};
use crate::key::Key;

/// Gives one peer's XOR-distance rank among a set of peers, for any key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerRank {
    peer: Key,
    /// For each bit, the number of other peers that first differ from this peer there.
    differ: Vec<usize>,
    /// Whether the peer is excluded from every replica set, however few peers there are.
    excluded: bool,
    /// Number of ranks that [`within`](Self::within) adds to its count.
    slack: usize,
}

impl PeerRank {
    /// Ranks `peer` among `others`, which may include it. Cost: O(others).
    pub fn new<'a>(peer: Key, others: impl IntoIterator<Item = &'a Key>) -> Self {
        let mut differ = Vec::new();
        for other in others {
            let bits = other.common_prefix_bits(&peer) as usize;
            if bits == 256 {
                continue;
            }
            if differ.len() <= bits {
                differ.resize(bits + 1, 0);
            }
            differ[bits] += 1;
        }
        Self { peer, differ, excluded: false, slack: 0 }
    }

    /// Returns a copy that ranks last for every key, as a peer that stores no chunks does.
    #[must_use]
    pub fn excluded(&self) -> Self {
        Self { excluded: true, ..self.clone() }
    }

    /// Returns a copy whose ranges reach `slack` ranks further.
    #[must_use]
    pub fn widened(&self, slack: usize) -> Self {
        Self { slack, ..self.clone() }
    }

    /// Returns the number of other peers nearer to `key`.
    pub fn nearer(&self, key: &Key) -> usize {
        if self.excluded {
            return usize::MAX;
        }
        let differs = |(bit, _): &(u32, &usize)| key.bit(*bit) != self.peer.bit(*bit);
        (0_u32..).zip(&self.differ).filter(differs).map(|(_, count)| count).sum()
    }

    /// Returns the keys to which fewer than `count` other peers are nearer.
    pub fn within(&self, count: usize) -> KeyRangeSet {
        let mut ranges = KeyRangeSet::new();
        if !self.excluded {
            self.collect_within(Key([0; 32]), 0, count.saturating_add(self.slack), &mut ranges);
        }
        ranges
    }

    /// Adds the result of `within` for the keys that share `bits` bits with `start`.
    fn collect_within(&self, start: Key, bits: u32, count: usize, ranges: &mut KeyRangeSet) {
        let (known, undecided) = self.differ.split_at(self.differ.len().min(bits as usize));
        let differs = |(bit, _): &(u32, &usize)| start.bit(*bit) != self.peer.bit(*bit);
        let nearer: usize = (0_u32..).zip(known).filter(differs).map(|(_, others)| others).sum();
        if nearer >= count {
            return;
        }
        if nearer + undecided.iter().sum::<usize>() < count {
            ranges.insert(KeyRange::from_prefix(start, bits));
            return;
        }
        // The order of some peers still depends on later bits of the key, so `bits` is below 256.
        let mut one = start;
        one.0[bits as usize / 8] |= 0x80 >> (bits % 8);
        self.collect_within(start, bits + 1, count, ranges);
        self.collect_within(one, bits + 1, count, ranges);
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn ranks_and_ranges_match_brute_force(
            peers in vec(any::<[u8; 2]>(), 1..80), keys in vec(any::<[u8; 2]>(), 1..50), count in 1..20_usize,
        ) {
            let key = |[a, b]: [u8; 2]| { let mut key = [0; 32]; (key[0], key[1]) = (a, b); Key(key) };
            let others: Vec<Key> = peers[1..].iter().copied().map(key).filter(|other| *other != key(peers[0])).collect();
            let peer = key(peers[0]);
            let rank = PeerRank::new(peer, &others);
            let ranges = rank.within(count);
            prop_assert!(rank.excluded().within(usize::MAX).is_empty());
            for target in keys.into_iter().map(key) {
                prop_assert_eq!(rank.excluded().nearer(&target), usize::MAX);
                let nearer = others.iter().filter(|other| other.distance(&target) < peer.distance(&target)).count();
                prop_assert_eq!(rank.nearer(&target), nearer);
                prop_assert_eq!(ranges.contains(&target), nearer < count);
            }
        }
    }
}
