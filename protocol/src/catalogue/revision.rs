//! Defines *revisions*: copies of a version without some erased paths, which replace it under the same number
//! (`SPEC.md`, "Erasures").
//!
//! Keeping the number keeps the version's place in the history, its time and its expiry.

use super::{Publication, lineage::take_varint};
use crate::{Cid, dag::put_varint};

/// Tag of the extension item, which follows the attribute tree.
const TAG: u8 = 7;

/// Marks a publication as a revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Revision {
    /// How often the version has been revised. The highest count wins a merge.
    count: u64,
    /// The start of the digest of the root that the version had at first. It tells a revision from unrelated content
    /// that a copy of the data directory has published under the same number.
    original: [u8; 8],
}

fn short_digest(root: &Cid) -> [u8; 8] {
    root.hash.digest.as_chunks().0[0]
}

impl Revision {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![TAG];
        bytes.extend(self.original);
        put_varint(&mut bytes, self.count);
        bytes
    }

    /// Decodes a canonically encoded revision at the start of `bytes`, and also returns the remaining bytes.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (original, mut rest) = bytes.strip_prefix(&[TAG])?.split_first_chunk()?;
        let revision = Self { count: take_varint(&mut rest)?, original: *original };
        (revision.encode() == bytes[..bytes.len() - rest.len()]).then_some((revision, rest))
    }
}

impl Publication {
    /// Returns how often this version has been revised.
    pub fn revisions(&self) -> u64 {
        self.lineage.revision.map_or(0, |revision| revision.count)
    }

    /// Returns the mark of this version's next revision.
    pub fn next_revision(&self) -> Revision {
        Revision { count: self.revisions().saturating_add(1), original: self.original_digest() }
    }

    /// Returns whether this version has the root `root`, or had it before its first revision.
    pub fn stems_from(&self, root: &Cid) -> bool {
        self.root == *root || self.lineage.revision.is_some_and(|revision| revision.original == short_digest(root))
    }

    /// Returns whether this and `other`, which has the same entry and number, are different revisions of one version.
    pub fn is_other_revision_of(&self, other: &Self) -> bool {
        self.revisions() != other.revisions() && self.original_digest() == other.original_digest()
    }

    fn original_digest(&self) -> [u8; 8] {
        self.lineage.revision.map_or_else(|| short_digest(&self.root), |revision| revision.original)
    }
}
