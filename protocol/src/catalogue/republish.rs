//! Decides what to republish after two copies of a data directory have published independently.
//!
//! A directory that was restored from a backup or copied to a second machine continues from the version numbers it
//! knows, and so reuses some. The catalogue retains one publication per version number, and the floor (lowest version
//! to keep) set by one copy drops versions of the other. Publications lost in this way are *displaced*. [`republish`]
//! publishes their content again under new version numbers.
//!
//! # Bounds
//!
//! Content that some retained version still has is republished only to make the most recently added content current,
//! and doing so never raises the floor. Only one of two running copies may do this (see [`RepublishOrder::Unordered`]).
//! Otherwise each copy's latest version could keep taking the number that the other copy has just given to displaced
//! content.

use super::Publication;

/// A publication of this node that the merged catalogue does not retain, because another copy of the data directory
/// published conflicting versions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DisplacedPublication {
    /// The original publication.
    pub publication: Publication,
    /// Where the publication belongs relative to the retained versions.
    pub order: RepublishOrder,
}

/// The order of a displaced publication relative to the retained versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepublishOrder {
    /// Any position, because the other running copy decides the order.
    Unordered,
    /// Timestamps decide which version becomes current.
    ByTime,
    /// The publication belongs after all retained versions. The value is the number of versions to keep, including this
    /// version, or 0 to keep all.
    Newest(u64),
}

/// Returns the floor (lowest version to keep) that retains the last `keep` versions up to `version`, or all versions if
/// `keep` is 0. The result is never less than `current_floor`.
pub fn floor_of(version: u64, keep: u64, current_floor: u64) -> u64 {
    let wanted = if keep == 0 { 1 } else { version.saturating_sub(keep - 1) };
    wanted.max(current_floor).max(1)
}

/// Returns the publications to issue, in order, to restore the content of `displaced`. `retained` holds the entry's
/// versions, newest first, and `floor` is its current floor.
pub fn republish(retained: &[Publication], floor: u64, mut displaced: Vec<DisplacedPublication>) -> Vec<Publication> {
    displaced.sort_by_key(|displaced| time_key(&displaced.publication));
    let current = retained.first();
    let mut plan = RepublishPlan {
        version: current.map_or(0, |current| current.version),
        floor,
        current,
        publications: Vec::new(),
    };
    // A removal or trash marker is republished only if it is known to be newer than all retained versions.
    let unordered = displaced.iter().filter(|displaced| {
        !matches!(displaced.order, RepublishOrder::Newest(_)) && displaced.publication.is_content()
    });
    for DisplacedPublication { publication, .. } in unordered.clone() {
        let is_same = |other: &Publication| other.has_same_content(publication);
        let removed_since =
            current.is_some_and(|current| !current.is_content() && time_key(current) > time_key(publication));
        if !removed_since && !retained.iter().chain(&plan.publications).any(is_same) {
            plan.push(publication, 0);
        }
    }
    let mut by_time = unordered
        .filter(|displaced| displaced.order == RepublishOrder::ByTime)
        .map(|displaced| &displaced.publication)
        .peekable();
    if by_time.peek().is_some()
        && let Some(latest) = by_time.chain(current).max_by_key(|publication| time_key(publication))
        && plan.publications.last().or(current).is_some_and(|top| !top.has_same_content(latest))
    {
        plan.push(latest, 0);
    }
    displaced.sort_by_key(|displaced| displaced.publication.version);
    for DisplacedPublication { publication, order } in &displaced {
        let RepublishOrder::Newest(keep) = order else { continue };
        let is_redundant = match plan.publications.last().or(current) {
            Some(before) => before.has_same_content(publication),
            None => publication.removed,
        };
        if !is_redundant {
            // The floor can be computed from version numbers only if a single machine writes the name, so that the
            // numbers are consecutive. Otherwise all versions are kept here, and the next add drops the excess.
            let is_plain = retained.iter().chain([publication]).all(|version| version.lineage.is_empty())
                && retained.windows(2).all(|pair| pair[0].version - 1 == pair[1].version);
            plan.push(publication, if is_plain { *keep } else { 0 });
        }
    }
    plan.publications
}

/// Returns a key that orders publications by timestamp, then by root.
fn time_key(publication: &Publication) -> (u64, [u8; crate::cid::CID_BYTES]) {
    (publication.time_milliseconds, publication.root.to_bytes())
}

/// The publications to issue, with the version number and floor of the last publication so far.
struct RepublishPlan<'a> {
    /// The highest retained version.
    current: Option<&'a Publication>,
    version: u64,
    floor: u64,
    publications: Vec<Publication>,
}

impl RepublishPlan<'_> {
    fn push(&mut self, publication: &Publication, keep: u64) {
        let continued = publication.continued().map(|(_, number)| number).fold(self.version, u64::max);
        // Only a forged version can reach `u64::MAX`, which leaves no number to use.
        let Some(version) = continued.checked_add(1) else { return };
        self.version = version;
        let mut lineage = publication.lineage.clone();
        // Two kinds of publication must not replace the current head. An edit is outdated apart from the paths that it
        // changed, so it stays a concurrent head until its changes are rebased. A whole tree replaces its publisher's
        // own versions, but must not hide the changes that those versions merged from other machines.
        let hides_others = |current: &Publication| {
            publication.is_content()
                && current.continued().any(|place| current.includes(place) && !publication.includes(place))
        };
        let is_outdated = |current: &&Publication| publication.terms().is_edit || hides_others(current);
        match self.current.filter(|current| current.is_content()).filter(is_outdated) {
            Some(current) if current.root != publication.root => {
                lineage.spares.insert(current.place());
                lineage.yields = true;
            }
            _ if publication.removed => self.floor = version,
            _ => self.floor = floor_of(version, keep, self.floor),
        }
        self.publications.push(Publication { version, floor: self.floor, lineage, ..publication.clone() });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection::vec, prelude::*};

    use super::{super::signed::tests::publication, *};
    use crate::{
        ChunkRef, Cid, Codec,
        catalogue::{EntryVersions, RetainedVersion, VersionOutcome},
        manifest::ChunkListing,
    };

    fn diary_version(content: u8, version: u64, floor: u64, time: u64) -> Publication {
        let root = Cid::of(Codec::Raw, &[content]);
        let listing = ChunkListing::Inline(vec![ChunkRef { cid: root, length: 1 }]);
        let name = Some("diary".to_owned());
        let base = publication(1);
        Publication { name, root, listing, chunks: 1, version, floor, time_milliseconds: time, removed: false, ..base }
    }

    fn numbers(plan: &[Publication]) -> Vec<(u64, u64, u64)> {
        plan.iter().map(|plan| (plan.version, plan.floor, plan.time_milliseconds)).collect()
    }

    fn with_order(publication: Publication, order: RepublishOrder) -> DisplacedPublication {
        DisplacedPublication { publication, order }
    }

    #[test]
    fn adds_after_a_restore_follow_all_retained_versions() {
        let retained: Vec<_> =
            (21..=30).rev().map(|version| diary_version(version, version.into(), 21, 1000)).collect();
        // Versions 6 and 7 were reused offline, with a clock that was far behind.
        let added = vec![
            with_order(diary_version(106, 6, 1, 5), RepublishOrder::Newest(10)),
            with_order(diary_version(107, 7, 1, 6), RepublishOrder::Newest(10)),
        ];
        assert_eq!(numbers(&republish(&retained, 21, added)), [(31, 22, 5), (32, 23, 6)]);
        // Content equal to the current version creates no new version.
        assert_eq!(
            republish(&retained, 21, vec![with_order(diary_version(30, 6, 1, 5), RepublishOrder::Newest(10))]),
            []
        );
        // A removal also becomes the newest version.
        let removal = Publication { removed: true, ..diary_version(5, 6, 6, 5) };
        assert_eq!(
            numbers(&republish(&retained, 21, vec![with_order(removal, RepublishOrder::Newest(0))])),
            [(31, 31, 5)]
        );
    }

    #[test]
    fn old_content_is_republished_below_newer_content() {
        let retained = [diary_version(30, 30, 21, 1000), diary_version(29, 29, 21, 900)];
        let plan = republish(&retained, 21, vec![with_order(diary_version(6, 6, 1, 500), RepublishOrder::ByTime)]);
        assert_eq!(numbers(&plan), [(31, 21, 500), (32, 21, 1000)]);
        // Later content becomes current, and retained content is not republished.
        let plan = republish(
            &retained,
            21,
            vec![
                with_order(diary_version(7, 6, 1, 2000), RepublishOrder::ByTime),
                with_order(diary_version(29, 6, 1, 1), RepublishOrder::ByTime),
            ],
        );
        assert_eq!(numbers(&plan), [(31, 21, 2000)]);
        // Content older than a removal stays removed.
        let removal = [Publication { removed: true, ..diary_version(30, 30, 30, 1000) }];
        assert_eq!(republish(&removal, 30, vec![with_order(diary_version(6, 6, 1, 500), RepublishOrder::ByTime)]), []);
        assert_eq!(
            numbers(&republish(&removal, 30, vec![with_order(diary_version(6, 6, 1, 1500), RepublishOrder::ByTime)])),
            [(31, 30, 1500)]
        );
    }

    /// A model node: either one of two running copies of a data directory, or the peer that both are connected to.
    #[derive(Clone, Default)]
    struct RepublishModel {
        versions: EntryVersions<Publication>,
        displaced: Vec<DisplacedPublication>,
        /// Whether this copy lets the other copy decide the order.
        defers: bool,
    }

    impl RepublishModel {
        fn retained(&self) -> Vec<Publication> {
            self.versions.iter().rev().map(|retained| retained.value.clone()).collect()
        }

        fn merge(&mut self, new: &Publication) -> VersionOutcome<Publication> {
            let rank = |publication: &Publication| (publication.root.to_bytes(), publication.time_milliseconds);
            let retained = RetainedVersion { version: new.version, floor: new.floor, value: new.clone() };
            self.versions.merge(retained, |other| rank(new).cmp(&rank(other)))
        }

        /// Merges a publication of this node's identity received from the network, and records the loser of a version
        /// conflict.
        fn receive_own(&mut self, theirs: &Publication) {
            let ours = self.versions.get(theirs.version).map(|retained| retained.value.clone());
            let conflicting = ours.filter(|ours| !ours.has_same_content(theirs));
            let loser = match self.merge(theirs) {
                VersionOutcome::Accepted(_) => conflicting,
                VersionOutcome::Duplicate => None,
                VersionOutcome::Obsolete => conflicting.map(|_| theirs.clone()),
            };
            let order = if self.defers { RepublishOrder::Unordered } else { RepublishOrder::ByTime };
            self.displaced.extend(loser.map(|publication| DisplacedPublication { publication, order }));
        }

        fn add(&mut self, content: u8, time: u64, keep: u64) {
            let version = self.versions.current().map_or(0, |current| current.version) + 1;
            let floor = floor_of(version, keep, self.versions.floor());
            self.merge(&diary_version(content, version, floor, time));
        }

        /// Runs a catalogue sync with `member`, republishes displaced content, and returns the number of republished
        /// versions.
        fn catalogue_sync(&mut self, member: &mut Self) -> usize {
            member.retained().iter().for_each(|theirs| self.receive_own(theirs));
            self.retained().iter().for_each(|ours| drop(member.merge(ours)));
            let plan = republish(&self.retained(), self.versions.floor(), std::mem::take(&mut self.displaced));
            plan.iter().for_each(|plan| drop(self.merge(plan)));
            plan.len()
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1000))]

        /// Two copies of a data directory add versions and sync with a common peer in any order. They converge within a
        /// few rounds, and lose no content if all versions are kept.
        #[test]
        fn two_copies_agree_and_lose_nothing(
            steps in vec((0usize..2, any::<bool>(), 0u64..50), 0..40),
            keep in prop_oneof![Just(0u64), 1u64..4],
            yielding in 0usize..2,
        ) {
            let (mut copies, mut member) = ([RepublishModel::default(), RepublishModel::default()], RepublishModel::default());
            copies[yielding].defers = true;
            let mut added = BTreeSet::new();
            for (number, (copy, adds, time)) in (0u8..).zip(steps) {
                if adds {
                    copies[copy].add(number, time, keep);
                    added.insert(Cid::of(Codec::Raw, &[number]).to_bytes());
                } else {
                    copies[copy].catalogue_sync(&mut member);
                }
            }
            let mut rounds = 0;
            loop {
                let plan: usize = copies.iter_mut().map(|copy| copy.catalogue_sync(&mut member)).sum();
                let equal = copies.iter().all(|copy| copy.versions == member.versions && copy.displaced.is_empty());
                if plan == 0 && equal {
                    break;
                }
                rounds += 1;
                prop_assert!(rounds < 50, "the copies do not converge");
            }
            if keep == 0 {
                let is_same: BTreeSet<_> = member.retained().iter().map(|retained| retained.root.to_bytes()).collect();
                prop_assert_eq!(is_same, added);
            }
        }
    }
}
