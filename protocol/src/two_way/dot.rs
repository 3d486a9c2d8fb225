//! Defines dots, which uniquely identify writes, and the version vector, which records the dots that a state has seen.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Identifies one writer for the duration of one run. The id is random, so that a machine restored from a backup never
/// reuses a dot.
pub type WriterId = u64;

/// The unique identifier of a write. A write's dot is higher than every dot that its writer had seen, except in a
/// commit that must lose its conflicts, such as a folder's first sync.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
pub struct Dot {
    /// The number of the commit.
    pub count: u64,
    /// The writer that made the commit.
    pub writer: WriterId,
    /// The number of the write within the commit.
    pub index: u32,
}

impl Dot {
    /// The id of the root directory, which is not created by any write.
    pub const TOP: Self = Self { count: 0, writer: 0, index: 0 };
}

/// Maps each writer to the highest commit count seen from it, and to the label of its machine. There are no tombstones,
/// so this vector is the only record of deletions, and writers are never removed from it.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct VersionVector(pub(super) BTreeMap<WriterId, (u64, String)>);

impl VersionVector {
    /// Returns whether the write with this dot was seen.
    pub fn has_seen(&self, dot: Dot) -> bool {
        self.count_of(dot.writer) >= dot.count
    }

    /// Returns whether this vector has seen every write that `other` has seen.
    pub fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|(writer, (count, _))| self.count_of(*writer) >= *count)
    }

    /// Returns whether both vectors are non-empty and have no writer in common.
    pub fn is_unrelated_to(&self, other: &Self) -> bool {
        !self.0.is_empty() && !other.0.is_empty() && self.0.keys().all(|writer| !other.0.contains_key(writer))
    }

    /// Returns the entries of this vector that are ahead of `other`.
    #[must_use]
    pub fn beyond(&self, other: &Self) -> Self {
        let ahead = self.0.iter().filter(|(writer, (count, _))| other.count_of(**writer) < *count);
        Self(ahead.map(|(writer, seen)| (*writer, seen.clone())).collect())
    }

    /// Merges `other` into this vector, keeping the higher count for each writer.
    pub fn join(&mut self, other: &Self) {
        let ahead = other.beyond(self);
        self.0.extend(ahead.0);
    }

    /// Returns the highest count of any writer, or 0.
    pub fn highest(&self) -> u64 {
        self.0.values().map(|(count, _)| *count).max().unwrap_or(0)
    }

    /// Returns the label of a writer's machine.
    pub fn label(&self, writer: WriterId) -> &str {
        self.0.get(&writer).map_or("", |(_, label)| label)
    }

    /// Returns the label of the writer with the highest count, which has made the last commit.
    pub fn last_label(&self) -> Option<&str> {
        self.0.values().max().map(|(_, label)| label.as_str())
    }

    fn count_of(&self, writer: WriterId) -> u64 {
        self.0.get(&writer).map_or(0, |(count, _)| *count)
    }
}
