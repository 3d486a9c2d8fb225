//! A small, bucketed digest of the set of live publications, which shows in which buckets the set has changed.
//!
//! The digest is saved whenever all publications are indexed. After a restart, buckets that still match need no
//! re-indexing, so each change causes only 1/64 of the publications to be re-indexed.

/// Number of buckets, selected by the first six bits of an id.
const BUCKETS: usize = 64;

/// The XOR of the salted id hashes in each of 64 buckets. The salt is private to this node, so a publisher cannot
/// choose ids that cancel out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PublicationDigest {
    salt: u64,
    sums: [u64; BUCKETS],
    /// Bit mask of the invalidated buckets.
    invalid: u64,
}

impl PublicationDigest {
    /// Creates an empty digest.
    pub fn new(salt: u64) -> Self {
        Self { salt, sums: [0; BUCKETS], invalid: 0 }
    }

    /// Returns the salt.
    pub fn salt(&self) -> u64 {
        self.salt
    }

    /// Adds an id, or removes it if present.
    pub fn toggle(&mut self, id: u64) {
        let input = [self.salt.to_be_bytes(), id.to_be_bytes()].concat();
        let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(&input).as_bytes();
        self.sums[bucket_of(id)] ^= u64::from_be_bytes([a, b, c, d, e, f, g, h]);
    }

    /// Invalidates the buckets of `ids`. Returns whether any was valid before.
    pub fn invalidate(&mut self, ids: impl IntoIterator<Item = u64>) -> bool {
        let before = self.invalid;
        self.invalid = ids.into_iter().fold(before, |invalid, id| invalid | 1 << bucket_of(id));
        self.invalid != before
    }

    /// Returns a bit mask of the buckets that are not known to be equal.
    pub(super) fn differing(&self, other: &Self) -> u64 {
        let different = self.sums.iter().zip(&other.sums).enumerate().filter(|(_, (one, other))| one != other);
        let different = different.fold(0, |bits, (bucket, _)| bits | 1 << bucket);
        let salts = if self.salt == other.salt { 0 } else { u64::MAX };
        different | salts | self.invalid | other.invalid
    }

    /// Encodes the salt, the 64 sums and the mask of invalid buckets: 8 bytes each, big-endian.
    pub fn to_bytes(&self) -> Vec<u8> {
        let numbers = [self.salt].into_iter().chain(self.sums).chain([self.invalid]);
        numbers.flat_map(u64::to_be_bytes).collect()
    }

    /// Decodes a digest. Returns `None` if the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let ([salt, sums @ .., invalid], []) = bytes.as_chunks::<8>() else { return None };
        let sums: [[u8; 8]; BUCKETS] = sums.try_into().ok()?;
        Some(Self {
            salt: u64::from_be_bytes(*salt),
            sums: sums.map(u64::from_be_bytes),
            invalid: u64::from_be_bytes(*invalid),
        })
    }
}

/// Returns the bucket of an id.
fn bucket_of(id: u64) -> usize {
    (id >> 58) as usize
}

/// Returns whether the bucket of `id` is in the bit mask.
pub(super) fn in_buckets(id: u64, buckets: u64) -> bool {
    buckets >> bucket_of(id) & 1 == 1
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        /// Digests differ in exactly the buckets that were changed or invalidated.
        #[test]
        fn digests_differ_where_the_sets_differ(
            one in vec(any::<u64>(), 0..40),
            other in vec(any::<u64>(), 0..6),
            forgotten in vec(any::<u64>(), 0..3),
        ) {
            let (mut a, mut b) = (PublicationDigest::new(7), PublicationDigest::new(7));
            let one: BTreeSet<u64> = one.into_iter().collect();
            let other: BTreeSet<u64> = other.into_iter().collect();
            one.iter().for_each(|id| { a.toggle(*id); b.toggle(*id) });
            other.iter().for_each(|id| b.toggle(*id));
            prop_assert_eq!(a.invalidate(forgotten.iter().copied()), !forgotten.is_empty());
            let expected = other.iter().chain(&forgotten).fold(0_u64, |bits, id| bits | 1 << bucket_of(*id));
            prop_assert_eq!(a.differing(&b), expected);
            prop_assert_eq!(b.differing(&a), expected);
            prop_assert!(other.iter().all(|id| in_buckets(*id, a.differing(&b))));
            prop_assert_eq!(PublicationDigest::from_bytes(&a.to_bytes()), Some(a));
        }
    }

    #[test]
    fn different_salts_differ_in_every_bucket() {
        assert_eq!(PublicationDigest::new(1).differing(&PublicationDigest::new(2)), u64::MAX);
        assert_eq!(PublicationDigest::new(1).differing(&PublicationDigest::new(1)), 0);
        let bytes = PublicationDigest::new(1).to_bytes();
        assert_eq!(bytes.len(), 8 * (BUCKETS + 2));
        assert!((0..bytes.len()).all(|cut| PublicationDigest::from_bytes(&bytes[..cut]).is_none()));
    }
}
