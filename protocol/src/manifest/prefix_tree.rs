//! Manifests as prefix trees over the keys, in which a changed entry changes only the nodes above it (`SPEC.md`,
//! "Prefix trees").
//!
//! A node of level j is a largest region of the keyspace with at most [`capacity`]`(j)` entries. It links to the nodes
//! of level j − 1 in that region, so a set of entries has exactly one tree.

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
/// Each level holds 2^4 times as many entries as the level below.
const LEVEL_BITS: u8 = 4;

/// Returns the maximum number of entries under a node of `level`, which is at most 7.
const fn capacity(level: u8) -> u64 {
    LEAF_CAPACITY << (LEVEL_BITS * level)
}

/// Returns the first 64 bits of a key, which determine its regions.
fn position(key: &Key) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = key.0;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

/// The keys that share their first `bits` bits (at most 64) with `start`, whose other bits are zero.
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
