//! Indexes the versions of an entry incrementally, so that the cost of a new version is proportional to what changed.
//!
//! A *history* is the live versions of one entry that have prefix trees as manifests and request the same number of
//! copies. A chunk's row in the reference table has a single reference to the history, with the [span](VersionSpan)
//! from the first to the last version that lists the chunk.
//!
//! Each indexed version *owns* the version numbers from its own to just below the next version's. The lowest version
//! also owns all numbers below it, and the highest all numbers above it, so a chunk that is in every version has a span
//! that never changes. When a version is added or removed, in any order, one span of numbers changes its owner, and
//! only the manifests of the old and the new owner are compared.
//!
//! Invariant: a row's span contains every number whose owner lists the chunk. A reference is removed only when its span
//! is empty, so a listed chunk never loses its reference. If versions are removed lowest first, the reference is also
//! removed together with the last version that lists the chunk. In any other order, a chunk that was dropped and later
//! re-added could keep a stale reference, so such a removal triggers a rebuild.
//!
//! An interrupted comparison leaves the spans unreliable. The history is then *rebuilt* under a higher *epoch* number,
//! and a subsequent sweep removes the references that still have a lower epoch.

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

/// One step of an incremental update, which reassigns a span of version numbers from the `old` manifest to the `new`
/// manifest. The span is added to the rows of the chunks that only `new` lists, and removed from the rows of the chunks
/// that only `old` lists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryStep {
    /// The version numbers that are reassigned.
    pub span: VersionSpan,
    /// The manifest that represented these version numbers before the step, if any.
    pub old: Option<ManifestRef>,
    /// The manifest that represents these version numbers after the step, if any.
    pub new: Option<ManifestRef>,
    /// The version that is added or removed.
    version: u64,
}

/// How a [`HistoryStep`] ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StepOutcome {
    /// All differences were applied.
    Applied,
    /// The root of the new manifest is unavailable, and no row was changed.
    NotStarted,
    /// A manifest node other than the new root is unavailable. A [rebuild](HistoryUpdate::is_rebuild) must apply
    /// whatever can be read. Any other update must stop before the first change that it finds after the unavailable
    /// node.
    Incomplete,
}

/// Plans the steps that update a history's references from the currently indexed versions to the live versions.
#[derive(Debug)]
pub struct HistoryUpdate {
    indexed: HistoryVersions,
    live: HistoryVersions,
    /// Live versions that are not indexed and have not been attempted yet.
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

    /// Returns whether this update is a full rebuild, whose steps must use a new epoch. An update can turn into a
    /// rebuild after any step.
    pub fn is_rebuild(&self) -> bool {
        self.rebuild
    }

    /// Returns the next step, which stays the same until it is [finished](Self::finish_step).
    pub fn next_step(&self) -> Option<HistoryStep> {
        let version = match self.arrivals.first() {
            Some(version) => *version,
            // Removed versions keep their references for now, because a version that could not be indexed may need the
            // same chunks.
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

    /// Returns whether exactly the live versions are indexed. Call this after the last step.
    pub fn is_complete(&self) -> bool {
        !self.failed
    }

    /// Returns the indexed versions from which the next update can start, or `None` if the next update must be a
    /// rebuild. Call this after the last step. If it returns `Some` after a rebuild, the references from lower epochs
    /// may be swept.
    pub fn indexed(&self) -> Option<&HistoryVersions> {
        (!self.rebuild || !self.failed).then_some(&self.indexed)
    }
}

#[cfg(test)]
mod tests;
