//! The tags of writes, and the vector of those that a state has seen.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// One run of one writer. It is random, so that a machine from a backup never uses a dot twice.
pub type WriterId = u64;

/// The unique tag of a write. A write has a higher dot than all that its writer had seen, except at a first contact.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
pub struct Dot {
    /// The number of the commit.
    pub count: u64,
    /// Its writer.
    pub writer: WriterId,
    /// The number of the write within the commit.
    pub index: u32,
}

impl Dot {
    /// The id of the top directory, which no write has made.
    pub const TOP: Self = Self { count: 0, writer: 0, index: 0 };
}

/// For each writer, the highest count seen and its machine's label. It is the only trace of a deletion, so no writer
/// is ever dropped.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct VersionVector(pub(super) BTreeMap<WriterId, (u64, String)>);

impl VersionVector {
    /// Returns whether the write with this dot was seen.
    pub fn has_seen(&self, dot: Dot) -> bool {
        self.count_of(dot.writer) >= dot.count
    }

    /// Returns whether all that `other` has seen was seen.
    pub fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|(writer, (count, _))| self.count_of(*writer) >= *count)
    }

    /// Returns whether both have seen writes, but of no common writer.
    pub fn is_unrelated_to(&self, other: &Self) -> bool {
        !self.0.is_empty() && !other.0.is_empty() && self.0.keys().all(|writer| !other.0.contains_key(writer))
    }

    /// Returns the writers of which `other` has seen less.
    #[must_use]
    pub fn beyond(&self, other: &Self) -> Self {
        let ahead = self.0.iter().filter(|(writer, (count, _))| other.count_of(**writer) < *count);
        Self(ahead.map(|(writer, seen)| (*writer, seen.clone())).collect())
    }

    /// Adds what `other` has seen.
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
