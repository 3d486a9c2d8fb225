//! Verifies part of a chunk without reading the rest.
//!
//! BLAKE3 is a tree hash (O'Connor, Aumasson, Neves and Wilcox-O'Hearn, "BLAKE3", 2020, section 2.1), so a subtree's
//! hash verifies its bytes. An outboard (Bao's term) holds the hashes of all 16 KiB subtrees of a chunk that was once
//! verified in full: 2 KiB per MiB.

use std::ops::Range;

use blake3::{
    Hasher,
    hazmat::{ChainingValue, HasherExt as _, Mode, left_subtree_len, merge_subtrees_non_root, merge_subtrees_root},
};

use crate::{HashCode, Multihash};

/// Size of a group, the subtree covered by each stored hash. The widest SIMD instructions hash this much at once.
pub const GROUP_BYTES: usize = 16 * 1024;

/// The hashes of a chunk's groups, verified against the chunk's hash on construction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outboard {
    length: usize,
    groups: Box<[ChainingValue]>,
}

impl Outboard {
    /// Returns whether a chunk can have an outboard: it must use BLAKE3 and span more than one group.
    pub fn is_supported(hash: &Multihash, length: u64) -> bool {
        hash.code == HashCode::Blake3 && length > GROUP_BYTES as u64
    }

    /// Verifies a whole chunk and returns its outboard. Returns `None` on a mismatch or if an outboard is [not
    /// supported](Self::is_supported).
    pub fn verify(hash: &Multihash, bytes: &[u8]) -> Option<Self> {
        if !Self::is_supported(hash, bytes.len() as u64) {
            return None;
        }
        let groups = bytes.chunks(GROUP_BYTES).enumerate();
        let groups: Box<[_]> = groups.map(|(index, group)| hash_group(index * GROUP_BYTES, group)).collect();
        let [left, right] = child_hashes(&groups, bytes.len() as u64);
        let root = merge_subtrees_root(&left, &right, Mode::Hash);
        (*root.as_bytes() == hash.digest).then_some(Self { length: bytes.len(), groups })
    }

    /// Clamps `range` to the chunk and widens it to whole groups, which is what verification must read.
    pub fn align_range(&self, range: &Range<usize>) -> Range<usize> {
        let end = range.end.min(self.length);
        let start = range.start.min(end) / GROUP_BYTES * GROUP_BYTES;
        start..end.next_multiple_of(GROUP_BYTES).min(self.length)
    }

    /// Returns whether `bytes` match the chunk at `start`. They must be whole groups; see
    /// [`align_range`](Self::align_range).
    pub fn matches(&self, start: usize, bytes: &[u8]) -> bool {
        let is_boundary = |at: usize| at.is_multiple_of(GROUP_BYTES) || at == self.length;
        let end = start.saturating_add(bytes.len());
        if !start.is_multiple_of(GROUP_BYTES) || end > self.length || !is_boundary(end) {
            return false;
        }
        let offsets = (start..).step_by(GROUP_BYTES);
        offsets.zip(bytes.chunks(GROUP_BYTES)).all(|(at, group)| self.groups[at / GROUP_BYTES] == hash_group(at, group))
    }
}

/// Hashes the non-empty group at offset `start` of its chunk.
fn hash_group(start: usize, group: &[u8]) -> ChainingValue {
    Hasher::new().set_input_offset(start as u64).update(group).finalize_non_root()
}

/// Returns the two child hashes of a subtree of `length` bytes, which must exceed one group.
fn child_hashes(groups: &[ChainingValue], length: u64) -> [ChainingValue; 2] {
    // The left subtree's length is a power of two and at least one group.
    let left = left_subtree_len(length);
    let (before, after) = groups.split_at(left as usize / GROUP_BYTES);
    [subtree_hash(before, left), subtree_hash(after, length - left)]
}

fn subtree_hash(groups: &[ChainingValue], length: u64) -> ChainingValue {
    if let [only] = groups {
        return *only;
    }
    let [left, right] = child_hashes(groups, length);
    merge_subtrees_non_root(&left, &right, Mode::Hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noise(length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        Hasher::new().update(&length.to_be_bytes()).finalize_xof().fill(&mut bytes);
        bytes
    }

    #[test]
    fn ranges_verify_and_corruption_is_detected() {
        const G: usize = GROUP_BYTES;
        for length in
            [G + 1, 2 * G - 1, 2 * G, 2 * G + 1, 3 * G, 5 * G + 700, 64 * G, 64 * G + 1, crate::MAX_CHUNK_BYTES]
        {
            let mut bytes = noise(length);
            let hash = Multihash::of(HashCode::Blake3, &bytes);
            let outboard = Outboard::verify(&hash, &bytes).expect("they are its bytes");
            for range in [0..1, 0..length, G - 1..G + 1, G..G + 1, length - 1..length, length - 1..usize::MAX, 5..5] {
                let read = outboard.align_range(&range);
                assert!(
                    read.start <= range.start && read.end >= range.end.min(length),
                    "{range:?} of {length}: {read:?}"
                );
                assert!(read.len() < range.end.min(length) - range.start + 2 * G, "{range:?} of {length}: {read:?}");
                assert!(outboard.matches(read.start, &bytes[read.clone()]), "{range:?} of {length}");
                if let Some(last) = read.clone().last() {
                    bytes[last] ^= 1;
                    assert!(!outboard.matches(read.start, &bytes[read]), "{range:?} of {length}");
                    assert_eq!(Outboard::verify(&hash, &bytes), None);
                    bytes[last] ^= 1;
                }
            }
            assert!(!outboard.matches(G, &bytes[..G]), "wrong offset");
            assert!(!outboard.matches(0, &bytes[..G - 1]) && !outboard.matches(1, &bytes[1..G]), "no whole group");
            assert!(!outboard.matches(0, &[&bytes[..], &[0]].concat()), "longer than the chunk");
        }
    }

    #[test]
    fn sha2_and_single_group_chunks_have_no_outboard() {
        let bytes = noise(GROUP_BYTES + 1);
        assert_eq!(Outboard::verify(&Multihash::of(HashCode::Sha2_256, &bytes), &bytes), None);
        assert_eq!(Outboard::verify(&Multihash::of(HashCode::Blake3, &bytes[1..]), &bytes[1..]), None);
    }
}
