//! Indexes the versions of an entry by their differences, so that a new version costs what changed.
//!
//! A *history* is the live versions of one entry that have prefix trees and want the same number of copies. A row
//! references it once, with the [span](VersionSpan) from the first to the last version that lists the chunk.
//!
//! Each indexed version *owns* the numbers from its own to just below the next version's. The lowest version also owns
//! all numbers below it, and the highest all above, so a chunk of every version has a span that never changes. When a
//! version comes or goes, in any order, one span changes its owner, and only the two owners are compared.
//!
//! Invariant: a row's span contains every number whose owner lists the chunk. A reference ends only when its span is
//! empty, so no listed chunk loses it. While versions go lowest first, it also ends with the last version that lists
//! the chunk. In another order, a chunk that had left and returned would keep it, so a rebuild follows.
//!
//! A comparison that breaks off leaves the spans unreliable. The history is then *rebuilt* under a higher *epoch*, and
//! a sweep afterwards ends the references that still have a lower one.

use std::collections::{BTreeMap, BTreeSet};

use crate::manifest::ManifestRef;

/// Manifests by version number.
pub type HistoryVersions = BTreeMap<u64, ManifestRef>;

/// A non-empty, inclusive range of version numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionSpan {
    /// The lowest number.
    pub first: u64,
    /// The highest number.
    pub last: u64,
}

impl VersionSpan {
    /// All numbers.
    pub const ALL: Self = Self { first: 0, last: u64::MAX };

    /// Returns the smallest span that contains both.
    #[must_use]
    pub fn including(self, other: Self) -> Self {
        Self { first: self.first.min(other.first), last: self.last.max(other.last) }
    }

    /// Returns the smallest span that contains this span's numbers outside `other`, if there are any.
    pub fn excluding(self, other: Self) -> Option<Self> {
        let inside = |number| (other.first..=other.last).contains(&number);
        match (inside(self.first), inside(self.last)) {
            (true, true) => None,
            (true, false) => Some(Self { first: other.last + 1, ..self }),
            (false, true) => Some(Self { last: other.first - 1, ..self }),
            (false, false) => Some(self),
        }
    }
}

/// A span that changes its owner. Rows include it for the chunks that only `new` has, and exclude it for those that
/// only `old` has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryStep {
    /// The numbers that change their owner.
    pub span: VersionSpan,
    /// The manifest of the previous owner, if any.
    pub old: Option<ManifestRef>,
    /// The manifest of the next owner, if any.
    pub new: Option<ManifestRef>,
    /// The version that comes or goes.
    version: u64,
}

/// How a [`HistoryStep`] ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StepOutcome {
    /// All differences were applied.
    Applied,
    /// The root of the new manifest is unavailable, and no row was changed.
    NotStarted,
    /// Another node is unavailable. A [rebuild](HistoryUpdate::is_rebuild) must apply whatever can be read. Any other
    /// update must stop before the first change that it finds after the gap.
    Incomplete,
}

/// Plans the steps that take a history's rows from the indexed versions to the live ones.
#[derive(Debug)]
pub struct HistoryUpdate {
    indexed: HistoryVersions,
    live: HistoryVersions,
    /// Live versions that are not indexed, and were not tried yet.
    arrivals: BTreeSet<u64>,
    rebuild: bool,
    failed: bool,
}

impl HistoryUpdate {
    /// Plans an update, or a rebuild if the `indexed` versions are unknown.
    pub fn new(indexed: Option<HistoryVersions>, live: HistoryVersions) -> Self {
        let (rebuild, indexed) = (indexed.is_none(), indexed.unwrap_or_default());
        let arrivals = live.keys().copied().filter(|version| indexed.get(version) != live.get(version)).collect();
        Self { indexed, live, arrivals, rebuild, failed: false }
    }

    /// Returns whether the steps need a new epoch. An update can turn into a rebuild after any step.
    pub fn is_rebuild(&self) -> bool {
        self.rebuild
    }

    /// Returns the next step, which stays the same until it is [finished](Self::finish_step).
    pub fn next_step(&self) -> Option<HistoryStep> {
        let version = match self.arrivals.first() {
            Some(version) => *version,
            // A version that could not be indexed may need the chunks of those that have gone.
            None if self.failed => return None,
            None => *self.indexed.keys().find(|version| !self.live.contains_key(version))?,
        };
        let below = self.indexed.range(..version).next_back();
        let above = self.indexed.range(version..).find(|(number, _)| **number > version);
        let span =
            VersionSpan { first: below.map_or(0, |_| version), last: above.map_or(u64::MAX, |(number, _)| number - 1) };
        let owner = |versions: &HistoryVersions| versions.get(&version).or(below.or(above).map(|(_, of)| of)).copied();
        Some(HistoryStep { span, old: owner(&self.indexed), new: owner(&self.live), version })
    }

    /// Records how a step ended.
    pub fn finish_step(&mut self, step: &HistoryStep, outcome: StepOutcome) {
        self.arrivals.remove(&step.version);
        self.failed |= outcome != StepOutcome::Applied;
        let out_of_order = step.span.first > 0 && step.old != step.new && self.indexed.contains_key(&step.version);
        match (outcome, self.live.get(&step.version)) {
            (StepOutcome::NotStarted, Some(_)) => {}
            _ if out_of_order => *self = Self::new(None, std::mem::take(&mut self.live)),
            (StepOutcome::Applied, None) => drop(self.indexed.remove(&step.version)),
            (_, Some(manifest)) if self.rebuild || outcome == StepOutcome::Applied => {
                self.indexed.insert(step.version, *manifest);
            }
            _ => *self = Self::new(None, std::mem::take(&mut self.live)),
        }
    }

    /// Returns, after the last step, whether exactly the live versions are indexed.
    pub fn is_complete(&self) -> bool {
        !self.failed
    }

    /// Returns, after the last step, the versions from which the next update can start. After a rebuild, the references
    /// of lower epochs may be swept if there are such versions. `None` means that the next update is a rebuild.
    pub fn indexed(&self) -> Option<&HistoryVersions> {
        (!self.rebuild || !self.failed).then_some(&self.indexed)
    }
}

#[cfg(test)]
mod tests;
