//! The rules for which versions of an entry are retained, independent of how they are stored.

use std::cmp::Ordering;

/// Maximum retained versions per entry. A merge scans all of them, and a longer history is unlikely to be wanted (an
/// estimate).
pub const MAX_VERSIONS: usize = 1024;

/// The retained versions of one entry (a publisher's name or unnamed root).
///
/// `T` represents a publication: a handle, a record or the publication itself. It is used only to break ties between
/// equal versions and floors.
///
/// # Retention
///
/// Among all publications of the entry ever merged:
///
/// 1. The *floor* (the lowest version to keep) is the greatest floor of any of them.
/// 2. For each version, the greatest by (floor, revision, root CID bytes, signed bytes) wins.
/// 3. Of the winners at or above the floor, the `MOST` highest versions are retained.
///
/// The highest retained version is *current*; the others can be restored. Nothing is retained below a removal, because
/// its floor is its own version, but a removal can be retained below a later version.
///
/// # Convergence
///
/// [`merge`](Self::merge) is the least upper bound of a semilattice: commutative, associative and idempotent. The
/// retained set depends only on the set of merged publications, and merging the retained set has the same effect as
/// merging all of them, because:
///
/// - The publication with the greatest floor is retained, or `MOST` higher versions are: a version is never below its
///   own floor, and the greater floor wins a tie. (If the root alone broke ties, one node would forget the loser's
///   floor while another had already dropped versions because of it.)
/// - If `MOST` higher versions are retained, nothing below them is, whatever the floor. A version dropped for that
///   reason need not be remembered either.
///
/// A higher version with a lower floor therefore restores nothing, and of two publications with the same version every
/// node retains the same winner.
///
/// # Costs
///
/// O(versions) per merge, and 24 bytes per version with a 4-byte `T`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EntryVersions<T, const MOST: usize = MAX_VERSIONS> {
    /// Ascending by version.
    retained: Vec<RetainedVersion<T>>,
}

/// A retained version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RetainedVersion<T> {
    /// The version number.
    pub version: u64,
    /// The lowest version that its publisher keeps.
    pub floor: u64,
    /// The publication, or a handle to it.
    pub value: T,
}

/// The outcome of merging a version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VersionOutcome<T> {
    /// The version is now retained, and these versions were dropped.
    Accepted(Vec<RetainedVersion<T>>),
    /// The version was already retained.
    Duplicate,
    /// The retained versions supersede this version.
    Obsolete,
}

impl<T, const MOST: usize> Default for EntryVersions<T, MOST> {
    fn default() -> Self {
        Self { retained: Vec::new() }
    }
}

impl<T, const MOST: usize> EntryVersions<T, MOST> {
    /// Wraps retained versions in ascending order, as [`iter`](Self::iter) returns them.
    pub(crate) fn from_sorted(retained: Vec<RetainedVersion<T>>) -> Self {
        Self { retained }
    }

    /// Merges a publication. `order` compares it with a retained publication of the same version and floor, by revision,
    /// root CID bytes and signed bytes.
    pub fn merge(&mut self, new: RetainedVersion<T>, order: impl FnOnce(&T) -> Ordering) -> VersionOutcome<T> {
        if new.version < self.floor() {
            return VersionOutcome::Obsolete;
        }
        let highest = self.current().map_or(new.version, |current| current.version.max(new.version));
        // Only the new floor can drop versions, because none is below the current floor.
        let floor = new.floor;
        let mut dropped = Vec::new();
        match self.retained.binary_search_by_key(&new.version, |retained| retained.version) {
            Ok(at) => {
                let Some(retained) = self.retained.get_mut(at) else { return VersionOutcome::Obsolete };
                match new.floor.cmp(&retained.floor).then_with(|| order(&retained.value)) {
                    Ordering::Less => return VersionOutcome::Obsolete,
                    Ordering::Equal => return VersionOutcome::Duplicate,
                    Ordering::Greater => dropped.push(std::mem::replace(retained, new)),
                }
            }
            Err(0) if self.retained.len() >= MOST => return VersionOutcome::Obsolete,
            Err(at) => self.retained.insert(at, new),
        }
        let below = self.retained.partition_point(|retained| retained.version < floor);
        let over = self.retained.len().saturating_sub(MOST);
        dropped.extend(self.retained.drain(..below.max(over)));
        debug_assert!(self.get(highest).is_some(), "the highest version of an entry is dropped");
        VersionOutcome::Accepted(dropped)
    }

    /// Returns the change in the number of versions if a new publication with `version` and `floor` were merged. It may
    /// be negative.
    pub fn growth(&self, version: u64, floor: u64) -> isize {
        let below = self.retained.iter().filter(|retained| retained.version < floor).count();
        let same = self.retained.iter().any(|retained| retained.version == version);
        // The count is at most `MOST`, so the cast is lossless.
        isize::from(!same) - below as isize
    }

    /// Returns the current floor, or 0 if no version is retained.
    pub fn floor(&self) -> u64 {
        self.retained.iter().map(|retained| retained.floor).max().unwrap_or(0)
    }

    /// Returns the highest version.
    pub fn current(&self) -> Option<&RetainedVersion<T>> {
        self.retained.last()
    }

    /// Returns the given version, if it is retained.
    pub fn get(&self, version: u64) -> Option<&RetainedVersion<T>> {
        let at = self.retained.binary_search_by_key(&version, |retained| retained.version).ok()?;
        self.retained.get(at)
    }

    /// Iterates over the versions in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &RetainedVersion<T>> + ExactSizeIterator {
        self.retained.iter()
    }
    /// Returns the number of retained versions.
    pub fn len(&self) -> usize {
        self.retained.len()
    }

    /// Returns whether no version is retained.
    pub fn is_empty(&self) -> bool {
        self.retained.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// A small limit, so that tests reach it often.
    const LIMIT: usize = 3;

    /// Version, floor, and a tie-breaker in place of root and bytes.
    type VersionTuple = (u64, u64, u8);

    fn merge(versions: &mut EntryVersions<u8, LIMIT>, (version, floor, value): VersionTuple) -> VersionOutcome<u8> {
        versions.merge(RetainedVersion { version, floor, value }, |other| value.cmp(other))
    }

    fn merged(item: impl IntoIterator<Item = VersionTuple>) -> EntryVersions<u8, LIMIT> {
        let mut versions = EntryVersions::default();
        for item in item {
            merge(&mut versions, item);
        }
        versions
    }

    fn tuples(versions: &EntryVersions<u8, LIMIT>) -> Vec<VersionTuple> {
        versions.iter().map(|retained| (retained.version, retained.floor, retained.value)).collect()
    }

    /// Applies the documented rules to all publications at once, as a reference model.
    fn model(all: &[VersionTuple]) -> Vec<VersionTuple> {
        let floor = all.iter().map(|item| item.1).max().unwrap_or(0);
        let mut greatest = BTreeMap::new();
        for &(version, floor, value) in all {
            let retained = greatest.entry(version).or_insert((floor, value));
            *retained = (*retained).max((floor, value));
        }
        let retained = greatest.into_iter().map(|(version, (floor, value))| (version, floor, value));
        let retained: Vec<VersionTuple> = retained.filter(|item| item.0 >= floor).collect();
        retained[retained.len().saturating_sub(LIMIT)..].to_vec()
    }

    /// Generates versions with any floor up to the version, regardless of earlier floors.
    fn any_version() -> impl Strategy<Value = VersionTuple> {
        (1u64..9).prop_flat_map(|version| (Just(version), 1..=version, 0u8..3))
    }

    #[test]
    fn versions_below_the_floor_are_dropped() {
        let mut versions = merged([(1, 1, 0), (2, 1, 0), (3, 1, 0)]);
        assert_eq!((versions.len(), versions.floor(), versions.current().map(|v| v.version)), (3, 1, Some(3)));
        assert_eq!(versions.growth(4, 3), -1);
        let outcome = merge(&mut versions, (4, 3, 0));
        assert!(
            matches!(&outcome, VersionOutcome::Accepted(dropped) if dropped.iter().map(|v| v.version).eq([1, 2])),
            "{outcome:?}"
        );
        assert_eq!(merge(&mut versions, (2, 1, 0)), VersionOutcome::Obsolete);
        assert_eq!(merge(&mut versions, (4, 3, 0)), VersionOutcome::Duplicate);
        // A later version with a lower floor does not restore dropped versions.
        assert_eq!(merge(&mut versions, (5, 1, 0)), VersionOutcome::Accepted(vec![]));
        assert_eq!(merge(&mut versions, (2, 1, 0)), VersionOutcome::Obsolete);
        // A removal drops all earlier versions.
        assert_eq!(versions.growth(6, 6), -2);
        merge(&mut versions, (6, 6, 0));
        assert_eq!(tuples(&versions), [(6, 6, 0)]);
        assert_eq!((versions.get(6).is_some(), versions.get(5).is_some()), (true, false));
    }

    #[test]
    fn lowest_versions_are_dropped_over_the_limit() {
        let mut versions = merged([(2, 1, 0), (3, 1, 0), (4, 1, 0)]);
        assert_eq!(merge(&mut versions, (1, 1, 0)), VersionOutcome::Obsolete);
        assert!(
            matches!(merge(&mut versions, (5, 1, 0)), VersionOutcome::Accepted(dropped) if dropped[0].version == 2)
        );
        assert_eq!(versions.len(), LIMIT);
    }

    #[test]
    fn greater_floor_wins_a_tie_in_any_order() {
        // One node receives (5, floor 4) before (5, floor 1), and the other node after it.
        let all = [(1, 1, 0), (3, 1, 0), (5, 4, 0), (5, 1, 2)];
        let mut backwards = all;
        backwards.reverse();
        assert_eq!(tuples(&merged(all)), [(5, 4, 0)]);
        assert_eq!(merged(backwards), merged(all));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn merge_matches_model_in_any_order(all in vec(any_version(), 0..14), swaps in vec((0usize..14, 0usize..14), 0..20)) {
            prop_assert_eq!(tuples(&merged(all.iter().copied())), model(&all));
            let mut shuffled = all.clone();
            for (a, b) in swaps {
                if a < shuffled.len() && b < shuffled.len() {
                    shuffled.swap(a, b);
                }
            }
            prop_assert_eq!(tuples(&merged(shuffled)), model(&all));
        }

        #[test]
        fn merge_is_idempotent(all in vec(any_version(), 1..14), again in any::<prop::sample::Index>()) {
            let mut versions = merged(all.iter().copied());
            let before = versions.clone();
            let merge = merge(&mut versions, all[again.index(all.len())]);
            prop_assert!(!matches!(merge, VersionOutcome::Accepted(_)), "{merge:?}");
            prop_assert_eq!(versions, before);
        }

        /// Merging only each group's retained versions equals merging all publications.
        #[test]
        fn merge_is_associative(groups in vec(vec(any_version(), 0..8), 1..5)) {
            let mut joined = merged([]);
            for group in &groups {
                for item in tuples(&merged(group.iter().copied())) {
                    merge(&mut joined, item);
                }
            }
            prop_assert_eq!(tuples(&joined), model(&groups.concat()));
        }

        /// Nodes exchange random subsets of their versions, and finally all of them.
        #[test]
        fn nodes_that_exchange_parts_become_equal(
            arrivals in vec((0usize..3, any_version()), 0..20),
            exchanges in vec((0usize..3, 0usize..3, any::<u8>(), 0usize..20), 0..20),
        ) {
            let mut nodes = [merged([]), merged([]), merged([])];
            let mut exchanges = exchanges.into_iter().peekable();
            let all: Vec<VersionTuple> = arrivals.iter().map(|arrivals| arrivals.1).collect();
            for (at, (node, received)) in arrivals.into_iter().enumerate() {
                merge(&mut nodes[node], received);
                while let Some((from, to, part, _)) = exchanges.next_if(|exchange| exchange.3 <= at) {
                    let sent = tuples(&nodes[from]);
                    for (bit, item) in sent.into_iter().enumerate() {
                        if part & (1 << bit) != 0 {
                            merge(&mut nodes[to], item);
                        }
                    }
                }
            }
            for (from, to) in [(0, 1), (1, 2), (2, 1), (1, 0)] {
                for item in tuples(&nodes[from]) {
                    merge(&mut nodes[to], item);
                }
            }
            for node in &nodes {
                prop_assert_eq!(tuples(node), model(&all));
            }
        }

        #[test]
        fn growth_predicts_the_change_in_length(all in vec(any_version(), 0..10), new in any_version()) {
            let mut versions = merged(all);
            let (before, growth) = (versions.len(), versions.growth(new.0, new.1));
            if let VersionOutcome::Accepted(_) = merge(&mut versions, new) && before < LIMIT {
                prop_assert_eq!(versions.len() as isize - before as isize, growth);
            }
        }
    }
}
