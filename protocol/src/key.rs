//! The 256-bit Kademlia keyspace and its XOR metric (Maymounkov and Mazières, 2002).
//!
//! Peers and chunks share this keyspace, and a chunk is stored on the peers whose keys are nearest to its own. As in
//! the libp2p kad-dht specification, a peer's key is the SHA-256 hash of its peer id, and a chunk's key is the SHA-256
//! hash of its multihash.

use std::{cmp::Ordering, fmt};

use libp2p_identity::PeerId;
use sha2::{Digest as _, Sha256};

use crate::cid::Multihash;

/// A 256-bit Kademlia key: the SHA-256 hash of a chunk's multihash or of a peer id.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Key(pub [u8; 32]);

impl Key {
    /// Returns the key of `preimage`: its SHA-256 hash.
    pub fn of(preimage: &[u8]) -> Self {
        Self(Sha256::digest(preimage).into())
    }

    /// Returns the XOR distance to `other`.
    #[inline]
    pub fn distance(&self, other: &Self) -> Distance {
        let half = |key: &Self, at: usize| u128::from_ne_bytes(key.0.as_chunks().0[at]);
        let mut out = [0; 32];
        out[..16].copy_from_slice(&(half(self, 0) ^ half(other, 0)).to_ne_bytes());
        out[16..].copy_from_slice(&(half(self, 1) ^ half(other, 1)).to_ne_bytes());
        Distance(out)
    }

    /// Returns the first 64 bits of the key as a number. They are enough to tell keys apart, unless an attacker crafted
    /// a collision.
    pub fn head(&self) -> u64 {
        u64::from_be_bytes(self.0.as_chunks().0[0])
    }

    /// Returns whether bit `at` is set. Bit 0 is the most significant; bits from 256 on are unset.
    #[inline]
    pub fn bit(&self, at: u32) -> bool {
        self.0.get(at as usize / 8).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0)
    }

    /// Returns the length of the prefix that this key shares with `other`, from 0 to 256 bits. In Kademlia, this length
    /// selects the k-bucket.
    pub fn common_prefix_bits(&self, other: &Self) -> u32 {
        let mut bits = 0;
        for byte in self.distance(other).0 {
            bits += byte.leading_zeros();
            if byte != 0 {
                break;
            }
        }
        bits
    }
}

impl From<&Multihash> for Key {
    fn from(hash: &Multihash) -> Self {
        Self::of(&hash.to_bytes())
    }
}

impl From<&PeerId> for Key {
    fn from(peer: &PeerId) -> Self {
        Self::of(&peer.to_bytes())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().take(8).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// Formats all 256 bits in hexadecimal.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// XOR distance between two keys, ordered as a big-endian number.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Distance(pub [u8; 32]);

/// Formats all 256 bits in hexadecimal.
impl fmt::Display for Distance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Key(self.0).fmt(f)
    }
}

/// Compares two 256-bit big-endian numbers. The first 64 bits are compared separately because hashes nearly always
/// differ there, which saves a call to `memcmp`.
#[inline]
fn compare(a: &[u8; 32], b: &[u8; 32]) -> Ordering {
    let first_word = |bytes: &[u8; 32]| u64::from_be_bytes(bytes.as_chunks().0[0]);
    first_word(a).cmp(&first_word(b)).then_with(|| a.cmp(b))
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        compare(&self.0, &other.0)
    }
}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Distance {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        compare(&self.0, &other.0)
    }
}

impl PartialOrd for Distance {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn order_and_distance_are_those_of_the_bytes(a: [u8; 32], mut b: [u8; 32], shared in 0..=32_usize) {
            b[..shared].copy_from_slice(&a[..shared]);
            prop_assert_eq!(Key(a).cmp(&Key(b)), a.cmp(&b));
            prop_assert_eq!(Distance(a).cmp(&Distance(b)), a.cmp(&b));
            prop_assert_eq!(Key(a).distance(&Key(b)).0, std::array::from_fn(|at| a[at] ^ b[at]));
        }
    }
}
