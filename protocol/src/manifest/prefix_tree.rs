//! Stores a manifest as a prefix tree over the chunks' keys, so that changing an entry changes only the nodes on its
//! path to the root (`SPEC.md`, "Prefix trees").
//!
//! A *region* is the set of keys that share a bit prefix. A node of level j covers a maximal region that has at most
//! [`capacity`]`(j)` entries, and links to the nodes of level j − 1 within that region. Leaves have level 0. A given
//! set of entries therefore has exactly one tree.

mod diff;
mod edit;
mod node;
#[cfg(test)]
mod tests;
mod write;

pub use diff::{ManifestChange, ManifestDiff};
pub use edit::{ManifestEditStep, ManifestEditor};
pub(super) use write::PrefixTreeWriter;

use crate::{Key, replication::KeyRange};

/// Maximum number of entries in a leaf. `docs/dev/versions.md` compares this and [`LEVEL_BITS`] with larger values.
const LEAF_CAPACITY: u64 = 64;
/// Base-2 logarithm of the growth per level: a node covers up to 2^4 times as many entries as a node of the level
/// below.
const LEVEL_BITS: u8 = 4;

/// Returns the maximum number of entries under a node of `level`. The level must be at most 7.
const fn capacity(level: u8) -> u64 {
    LEAF_CAPACITY << (LEVEL_BITS * level)
}

/// A region of the keyspace: the keys whose first `bits` bits (at most 64) equal those of `start`. The remaining bits
/// of `start` are zero. The *position* of a key is its [first 64 bits](Key::head).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct PrefixRegion {
    start: u64,
    bits: u8,
}

impl PrefixRegion {
    const ALL: Self = Self { start: 0, bits: 0 };

    fn last(self) -> u64 {
        self.start | u64::MAX.checked_shr(self.bits.into()).unwrap_or(0)
    }

    fn contains(self, position: u64) -> bool {
        (self.start..=self.last()).contains(&position)
    }

    /// Returns the largest region that starts right after this one.
    fn next(self) -> Option<Self> {
        let start = self.last().checked_add(1)?;
        Some(Self { start, bits: 64 - start.trailing_zeros() as u8 })
    }

    fn halves(self) -> Option<[Self; 2]> {
        let bits = self.bits + 1;
        (bits <= 64).then(|| [self.start, self.start | 1 << (64 - bits)].map(|start| Self { start, bits }))
    }

    fn keys(self) -> KeyRange {
        let mut start = Key([0; 32]);
        start.0[..8].copy_from_slice(&self.start.to_be_bytes());
        KeyRange::from_prefix(start, self.bits.into())
    }
}
