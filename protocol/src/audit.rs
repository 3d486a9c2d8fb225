//! Computes the key range and the proofs of possession for an audit, in which a peer checks that a neighbour holds its
//! assigned chunks (`SPEC.md`, "Audits").
//!
//! The *common range* is the set of keys that are assigned to the audited peer and covered by the auditor's reference
//! table. It depends only on which storing peers each side knows. If both sides have the same catalogue fingerprint and
//! the same range fingerprint, their sets of chunks can therefore be compared.
//!
//! A proof is a hash of the chunk under a fresh key. It shows that the prover had the bytes after the challenge, though
//! it may have fetched them. The key includes the auditor's id, which an honest peer takes from the connection, so a
//! challenge cannot be relayed to an honest holder. The key does not include the prover's id, so an auditor without a
//! copy can compare the proofs of two holders.

use libp2p_identity::PeerId;

use crate::{
    key::Key,
    placement::MAX_REPLICAS,
    reconcile::Fingerprint,
    replication::{EXTRA, KeyRangeSet, peer_rank::PeerRank},
};

/// Length of a nonce, which is random and used for one challenge.
pub const NONCE_BYTES: usize = 32;
/// Length of a proof: half a BLAKE3 hash, which is enough because a prover has one attempt.
pub const PROOF_BYTES: usize = 16;
/// The fingerprint that a peer sends if its catalogue has overflowed its size limit. Such a catalogue differs
/// permanently from those of other peers, but the peer should still be audited. Finding a real set with this
/// fingerprint is infeasible.
pub const OVERFLOWED: Fingerprint = Fingerprint([0; 16]);
/// Key derivation context for proofs.
const PROOF_CONTEXT: &str = "p2p-node 2026 proof of possession";

/// Returns whether two peers with these catalogue fingerprints can audit each other: the catalogues are equal, or
/// either has overflowed. Chunks that a peer does not store because of an overflow count as missing on that peer, so
/// other peers take them over.
pub fn is_comparable(one: Fingerprint, other: Fingerprint) -> bool {
    one == other || one == OVERFLOWED || other == OVERFLOWED
}

/// The values that a proof is bound to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AuditChallenge {
    /// A fresh random nonce.
    pub nonce: [u8; NONCE_BYTES],
    /// The peer that requests the proof.
    pub auditor: PeerId,
}

impl AuditChallenge {
    /// Returns the first half of the BLAKE3 hash of `bytes`, under a key derived from the nonce and the auditor's id.
    pub fn proof(&self, bytes: &[u8]) -> [u8; PROOF_BYTES] {
        let mut hasher = blake3::Hasher::new_derive_key(PROOF_CONTEXT);
        hasher.update(&self.nonce).update(&self.auditor.to_bytes());
        let hash = blake3::keyed_hash(hasher.finalize().as_bytes(), bytes);
        hash.as_bytes().as_chunks().0[0]
    }
}

/// The key ranges that two neighbours compare in an audit. There is one set of ranges for each replication factor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommonRange {
    /// The ranges for chunks that need k copies are at index k − 1.
    ranges: Vec<KeyRangeSet>,
}

impl CommonRange {
    /// Computes, for each k up to `max_copies`, the keys for which the audited peer is among the k nearest peers and
    /// the auditor is among the k + [`EXTRA`] nearest. The auditor's reference table is complete for those keys.
    pub fn new(auditor: &PeerRank, audited: &PeerRank, max_copies: u8) -> Self {
        let of = |copies: usize| audited.within(copies).intersection(&auditor.within(copies + EXTRA));
        Self { ranges: (1..=usize::from(max_copies)).map(of).collect() }
    }

    /// Finds the common range that has the auditor's `fingerprint`, by trying every value of `max_copies`. Peers can
    /// disagree on `max_copies` permanently, because a node keeps the ranges of removed publications that a member who
    /// joined later never saw.
    pub fn find(auditor: &PeerRank, audited: &PeerRank, fingerprint: Fingerprint) -> Option<Self> {
        let mut range = Self::new(auditor, audited, MAX_REPLICAS);
        while range.fingerprint() != fingerprint {
            range.ranges.pop()?;
        }
        Some(range)
    }

    /// Returns a fingerprint that identifies these ranges. It is the first 16 bytes of a BLAKE3 hash over the encoded
    /// range sets, in order of replication factor, each prefixed by its length in 4 bytes.
    pub fn fingerprint(&self) -> Fingerprint {
        let mut hasher = blake3::Hasher::new();
        for ranges in &self.ranges {
            let bytes = ranges.to_bytes();
            // The length fits: there are a few ranges per key bit, of at most 66 bytes each.
            hasher.update(&(bytes.len() as u32).to_be_bytes()).update(&bytes);
        }
        Fingerprint(hasher.finalize().as_bytes().as_chunks().0[0])
    }

    /// Returns whether the range includes a chunk that has `key` and needs `copies` copies.
    pub fn contains(&self, key: &Key, copies: u8) -> bool {
        self.for_copies(copies).is_some_and(|ranges| ranges.contains(key))
    }

    /// Returns the key ranges for chunks that need `copies` copies.
    pub fn for_copies(&self, copies: u8) -> Option<&KeyRangeSet> {
        usize::from(copies).checked_sub(1).and_then(|at| self.ranges.get(at))
    }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn peer(seed: u8) -> PeerId {
        // Any 32 bytes are an ed25519 secret key.
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id()
    }

    #[test]
    fn proof_matches_the_specification_and_depends_on_every_input() {
        let challenge = AuditChallenge { nonce: [7; 32], auditor: peer(1) };
        let proof = challenge.proof(b"a chunk");
        // Test vector from SPEC.md.
        let hex: String = proof.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "1012b953d2f6c9fc01f7b695a901bce7");
        for other in [AuditChallenge { nonce: [8; 32], ..challenge }, AuditChallenge { auditor: peer(3), ..challenge }]
        {
            assert_ne!(other.proof(b"a chunk"), proof);
        }
        assert_ne!(challenge.proof(b"a chunk "), proof);
    }

    /// A catalogue that has reached its size limit may never equal a neighbour's, but the two peers must still audit
    /// each other.
    #[test]
    fn catalogues_are_comparable_if_equal_or_overflowed() {
        let [one, other] = [Fingerprint([1; 16]), Fingerprint([2; 16])];
        assert!(is_comparable(one, one) && !is_comparable(one, other));
        assert!(is_comparable(OVERFLOWED, one) && is_comparable(one, OVERFLOWED));
    }

    proptest! {
        /// The range matches a brute-force ranking of all peers.
        #[test]
        fn common_range_is_the_audited_assignment_within_the_auditors_rows(
            peers in vec(any::<[u8; 2]>(), 2..60), keys in vec(any::<[u8; 2]>(), 1..40), max_copies in 1..5_u8,
        ) {
            let key = |[a, b]: [u8; 2]| { let mut key = [0; 32]; (key[0], key[1]) = (a, b); Key(key) };
            let all: Vec<Key> = peers.into_iter().map(key).collect();
            prop_assume!(all[0] != all[1]);
            let rank = |peer: Key| PeerRank::new(peer, &all);
            let common = CommonRange::new(&rank(all[0]), &rank(all[1]), max_copies);
            for target in keys.into_iter().map(key) {
                let nearer = |peer: Key| {
                    let distinct: std::collections::BTreeSet<_> = all.iter().collect();
                    distinct.into_iter().filter(|other| other.distance(&target) < peer.distance(&target)).count()
                };
                // `PeerRank` ignores duplicates only of the peer's own key.
                prop_assume!(all.iter().collect::<std::collections::BTreeSet<_>>().len() == all.len());
                for copies in 0..=max_copies + 1 {
                    let within = copies > 0 && copies <= max_copies
                        && nearer(all[1]) < usize::from(copies)
                        && nearer(all[0]) < usize::from(copies) + EXTRA;
                    prop_assert_eq!(common.contains(&target, copies), within);
                }
            }
        }
    }

    #[test]
    fn different_ranges_have_different_fingerprints() {
        let key = |first: u8| Key(std::array::from_fn(|at| if at == 0 { first } else { 0 }));
        let all: Vec<Key> = (0..16).map(|at| key(at * 16)).collect();
        let of = |others: &[Key], max_copies| {
            CommonRange::new(&PeerRank::new(all[0], others), &PeerRank::new(all[1], others), max_copies).fingerprint()
        };
        let whole = of(&all, 3);
        assert_eq!(of(&all, 3), whole);
        assert_ne!(of(&all[..6], 3), whole, "peers that are near are not in view");
        assert_ne!(of(&all, 2), whole);
        // A peer far from both sides does not change the range.
        assert_eq!(of(&all[..15], 2), of(&all, 2));
        let first = CommonRange::new(&PeerRank::new(all[0], &[]), &PeerRank::new(all[1], &[]), 1).fingerprint();
        let hex: String = first.0.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "f4c01ae2e5c77cb4f9473358c79dd443", "the vector of SPEC.md: everything, for one copy");
    }
}
