//! The fingerprint of a set of ids: BLAKE3 of their sum modulo 2^256 and their count, truncated to 16 bytes.
//!
//! A sum can be updated in a few instructions, and the sums of adjacent ranges add up. XOR would be as cheap, but
//! collisions would be easy to construct.

use super::ItemId;

/// The sum and count of a set of ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct IdSum {
    /// The sum as four 64-bit limbs, least significant first.
    limbs: [u64; 4],
    count: u64,
}

impl IdSum {
    /// Adds an id, read as a little-endian number.
    pub fn add(&mut self, id: &ItemId) {
        self.plus(limbs(id));
        self.count = self.count.wrapping_add(1);
    }

    /// Subtracts an id that was added before.
    pub fn subtract(&mut self, id: &ItemId) {
        let mut borrow = false;
        for (mine, theirs) in self.limbs.iter_mut().zip(limbs(id)) {
            (*mine, borrow) = mine.borrowing_sub(theirs, borrow);
        }
        self.count = self.count.wrapping_sub(1);
    }

    /// Adds another range's sum.
    pub fn join(&mut self, other: &Self) {
        self.plus(other.limbs);
        self.count = self.count.wrapping_add(other.count);
    }

    /// Returns the number of ids.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the first 16 bytes of BLAKE3 over the sum (32 bytes) and the count (8 bytes), both little-endian.
    pub fn fingerprint(&self) -> Fingerprint {
        let mut input = [0; 40];
        for (bytes, limb) in input.as_chunks_mut().0.iter_mut().zip(self.limbs.iter().chain([&self.count])) {
            *bytes = limb.to_le_bytes();
        }
        Fingerprint(blake3::hash(&input).as_bytes().as_chunks().0[0])
    }

    fn plus(&mut self, other: [u64; 4]) {
        let mut carry = false;
        for (mine, theirs) in self.limbs.iter_mut().zip(other) {
            (*mine, carry) = mine.carrying_add(theirs, carry);
        }
    }
}

fn limbs(id: &ItemId) -> [u64; 4] {
    std::array::from_fn(|at| u64::from_le_bytes(id.as_chunks().0[at]))
}

/// A 16-byte hash of a set. Different sets have different fingerprints, barring collisions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint(pub [u8; 16]);
