//! Decides what to republish after two copies of a data directory have published independently.
//!
//! A directory that was restored from a backup or copied to a second machine continues from the version numbers it
//! knows, and so reuses some. The catalogue retains one publication per version number, and the floor (lowest version
//! to keep) set by one copy drops versions of the other. Publications lost in this way are *displaced*. [`republish`]
//! publishes their content again under new version numbers.
//!
//! The two copies count as two machines: the content of one is republished beside the other's, as a conflicting head.
//!
//! # Bounds
//!
//! Content that some retained version still has is republished only to make a copy's latest content a head, and doing
//! so never raises the floor. Only one of two running copies may do this (see [`RepublishOrder::Unordered`]). Otherwise
//! each copy's latest version could keep taking the number that the other copy has just given to displaced content.

use super::{Publication, shared_name::MAX_SPARES};

/// A publication of this node that the merged catalogue does not retain, because another copy of the data directory
/// published conflicting versions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DisplacedPublication {
    /// The original publication.
    pub publication: Publication,
    /// Where the publication belongs relative to the retained versions.
    pub order: RepublishOrder,
    /// The copy that wrote it.
    pub written_by: DirectoryCopy,
}

/// The copy of a data directory that wrote a version with this node's identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DirectoryCopy {
    /// This data directory, or one that it was restored from, before the backup was made.
    This,
    /// Another copy. The version has arrived from the network.
    Other,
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
/// versions, newest first, the first of which `current_by` wrote. `floor` is the entry's current floor.
pub fn republish(
    retained: &[Publication],
    floor: u64,
    current_by: DirectoryCopy,
    displaced: Vec<DisplacedPublication>,
) -> Vec<Publication> {
    let current = retained.first();
    let (rivals, same): (Vec<_>, Vec<_>) = displaced
        .into_iter()
        .partition(|displaced| displaced.written_by != current_by && current.is_some_and(Publication::is_content));
    let mut plan = RepublishPlan {
        retained,
        current: current.cloned(),
        is_beside: false,
        version: current.map_or(0, |current| current.version),
        floor,
        publications: Vec::new(),
    };
    plan.restore(same);
    plan.current = plan.top().cloned();
    plan.is_beside = true;
    plan.restore(rivals);
    plan.publications
}

/// Returns a key that orders publications by timestamp. The number orders one copy's versions of the same millisecond.
fn time_key(publication: &Publication) -> (u64, u64, [u8; crate::cid::CID_BYTES]) {
    (publication.time_milliseconds, publication.version, publication.root.to_bytes())
}

/// The publications to issue, with the version number and floor of the last publication so far.
struct RepublishPlan<'a> {
    /// The entry's versions, newest first.
    retained: &'a [Publication],
    /// The highest version before the publications that are being restored.
    current: Option<Publication>,
    /// Whether those publications come from another copy of the data directory than `current`.
    is_beside: bool,
    version: u64,
    floor: u64,
    publications: Vec<Publication>,
}

impl RepublishPlan<'_> {
    fn top(&self) -> Option<&Publication> {
        self.publications.last().or(self.retained.first())
    }

    /// Adds the publications that restore `displaced`, all of which one copy wrote.
    fn restore(&mut self, mut displaced: Vec<DisplacedPublication>) {
        displaced.sort_by_key(|displaced| time_key(&displaced.publication));
        let retained = self.retained;
        let current = self.current.clone();
        // A removal or trash marker is republished only if it is known to be newer than all retained versions.
        let unordered = displaced.iter().filter(|displaced| {
            !matches!(displaced.order, RepublishOrder::Newest(_)) && displaced.publication.is_content()
        });
        for DisplacedPublication { publication, .. } in unordered.clone() {
            let is_same = |other: &Publication| other.has_same_content(publication);
            let removed_since = current
                .as_ref()
                .is_some_and(|current| !current.is_content() && time_key(current) > time_key(publication));
            if !removed_since && !retained.iter().chain(&self.publications).any(is_same) {
                self.push(publication, 0);
            }
        }
        let mut by_time = unordered
            .filter(|displaced| displaced.order == RepublishOrder::ByTime)
            .map(|displaced| &displaced.publication)
            .peekable();
        let competitor = if self.is_beside { None } else { current.as_ref() };
        if by_time.peek().is_some()
            && let Some(latest) = by_time.chain(competitor).max_by_key(|publication| time_key(publication))
            && self.top().is_some_and(|top| !top.has_same_content(latest))
        {
            self.push(latest, 0);
        }
        displaced.sort_by_key(|displaced| displaced.publication.version);
        for DisplacedPublication { publication, order, .. } in &displaced {
            let RepublishOrder::Newest(keep) = order else { continue };
            let is_redundant = match self.top() {
                Some(before) => before.has_same_content(publication),
                None => publication.removed,
            };
            if !is_redundant {
                // The floor can be computed from version numbers only if a single machine writes the name, so that the
                // numbers are consecutive. Otherwise all versions are kept here, and the next add drops the excess.
                let is_plain = retained.iter().chain([publication]).all(|version| version.lineage.is_empty())
                    && retained.windows(2).all(|pair| pair[0].version - 1 == pair[1].version);
                self.push(publication, if is_plain { *keep } else { 0 });
            }
        }
    }

    fn push(&mut self, publication: &Publication, keep: u64) {
        // A folder's base still has the old number. A higher one shows that it does not include the spared versions.
        if self.is_beside {
            self.version = self.version.max(publication.version);
        }
        let continued = publication.continued().map(|(_, number)| number).fold(self.version, u64::max);
        // Only a forged version can reach `u64::MAX`, which leaves no number to use.
        let Some(version) = continued.checked_add(1) else { return };
        self.version = version;
        let mut lineage = publication.lineage.clone();
        // Two kinds of publication must not replace the current head. An edit is outdated apart from the paths that it
        // changed, so it stays a concurrent head until its changes are rebased. A whole tree replaces the versions of
        // its own data directory, but must not hide another copy's, or changes that were merged from other machines.
        let hides_others = |current: &Publication| {
            let is_hidden = |place| current.includes(place) && !publication.includes(place);
            publication.is_content() && (self.is_beside || current.continued().any(is_hidden))
        };
        let is_outdated = |current: &&Publication| publication.terms().is_edit || hides_others(current);
        let current = self.current.as_ref().filter(|current| current.is_content());
        match current.filter(is_outdated) {
            Some(current) if current.root != publication.root => {
                lineage.spares.insert(current.place());
                lineage.yields = true;
            }
            _ if publication.removed => self.floor = version,
            _ => self.floor = floor_of(version, keep, self.floor),
        }
        // The publisher's other heads are listed by the current version, and a higher number alone would replace them.
        if publication.is_content()
            && let Some(current) = current
        {
            let inherited = current.lineage.spares.iter().filter(|spared| spared.0 == publication.place().0).rev();
            lineage.spares.extend(inherited.take(MAX_SPARES.saturating_sub(lineage.spares.len())));
        }
        self.publications.push(Publication { version, floor: self.floor, lineage, ..publication.clone() });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection::vec, prelude::*};

    use super::{
        super::signed::tests::publication,
        DirectoryCopy::{Other, This},
        *,
    };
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
        DisplacedPublication { publication, order, written_by: This }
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
        assert_eq!(numbers(&republish(&retained, 21, This, added)), [(31, 22, 5), (32, 23, 6)]);
        // Content equal to the current version creates no new version.
        assert_eq!(
            republish(&retained, 21, This, vec![with_order(diary_version(30, 6, 1, 5), RepublishOrder::Newest(10))]),
            []
        );
        // A removal also becomes the newest version.
        let removal = Publication { removed: true, ..diary_version(5, 6, 6, 5) };
        assert_eq!(
            numbers(&republish(&retained, 21, This, vec![with_order(removal, RepublishOrder::Newest(0))])),
            [(31, 31, 5)]
        );
    }

    #[test]
    fn old_content_is_republished_below_newer_content() {
        let retained = [diary_version(30, 30, 21, 1000), diary_version(29, 29, 21, 900)];
        let plan =
            republish(&retained, 21, This, vec![with_order(diary_version(6, 6, 1, 500), RepublishOrder::ByTime)]);
        assert_eq!(numbers(&plan), [(31, 21, 500), (32, 21, 1000)]);
        // Later content becomes current, and retained content is not republished.
        let plan = republish(
            &retained,
            21,
            This,
            vec![
                with_order(diary_version(7, 6, 1, 2000), RepublishOrder::ByTime),
                with_order(diary_version(29, 6, 1, 1), RepublishOrder::ByTime),
            ],
        );
        assert_eq!(numbers(&plan), [(31, 21, 2000)]);
        // Content older than a removal stays removed.
        let removal = [Publication { removed: true, ..diary_version(30, 30, 30, 1000) }];
        assert_eq!(
            republish(&removal, 30, This, vec![with_order(diary_version(6, 6, 1, 500), RepublishOrder::ByTime)]),
            []
        );
        assert_eq!(
            numbers(&republish(
                &removal,
                30,
                This,
                vec![with_order(diary_version(6, 6, 1, 1500), RepublishOrder::ByTime)]
            )),
            [(31, 30, 1500)]
        );
    }

    #[test]
    fn each_copy_keeps_one_head() {
        let (ours, theirs) = (diary_version(20, 2, 1, 500), diary_version(30, 2, 1, 100));
        let of_other =
            |publication| DisplacedPublication { publication, order: RepublishOrder::ByTime, written_by: Other };
        let heads = |retained: &[Publication], plan: &[Publication]| {
            let all = Vec::from_iter(retained.iter().chain(plan));
            let heads = all.iter().filter(|version| !all.iter().any(|later| later.continues(version)));
            BTreeSet::from_iter(heads.map(|head| head.time_milliseconds))
        };

        // Either version wins the number.
        let both = vec![with_order(ours.clone(), RepublishOrder::ByTime), of_other(theirs.clone())];
        for (winner, current_by) in [(&ours, This), (&theirs, Other)] {
            let retained = [winner.clone()];
            assert_eq!(heads(&retained, &republish(&retained, 1, current_by, both.clone())), [100, 500].into());
        }

        // A later version of the other copy replaces that copy's head only.
        let mut retained = republish(std::slice::from_ref(&ours), 1, This, both);
        retained.push(ours);
        let plan = republish(&retained, 1, Other, vec![of_other(diary_version(31, 3, 1, 200))]);
        assert_eq!(heads(&retained, &plan), [200, 500].into());

        // A held-back add replaces neither head, and gets a higher number than it had.
        let added = with_order(diary_version(21, 4, 4, 600), RepublishOrder::Newest(1));
        let plan = republish(&retained, 1, Other, vec![added]);
        assert_eq!((heads(&retained, &plan), numbers(&plan)), ([100, 500, 600].into(), vec![(5, 1, 600)]));
    }

    #[test]
    fn versions_of_one_millisecond_keep_their_order() {
        let retained = [diary_version(30, 1, 1, 100)];
        for contents in [[20, 21], [21, 20]] {
            let added = [1, 2].map(|number| diary_version(contents[number - 1], number as u64, 1, 500));
            let displaced = added.iter().map(|added| with_order(added.clone(), RepublishOrder::ByTime)).collect();
            let plan = republish(&retained, 1, Other, displaced);
            assert_eq!(Vec::from_iter(plan.iter().map(|new| new.root)), added.map(|added| added.root));
        }
    }

    /// A model node: either one of two running copies of a data directory, or the peer that both are connected to.
    #[derive(Clone, Default)]
    struct RepublishModel {
        versions: EntryVersions<Publication>,
        displaced: Vec<DisplacedPublication>,
        /// Whether this copy lets the other copy decide the order.
        defers: bool,
        /// The roots that this copy has added, if it tells them from those of the other copy.
        written: Option<Vec<Cid>>,
    }

    impl RepublishModel {
        fn writer_of(&self, publication: &Publication) -> DirectoryCopy {
            if self.written.as_ref().is_none_or(|written| written.contains(&publication.root)) { This } else { Other }
        }

        fn retained(&self) -> Vec<Publication> {
            self.versions.iter().rev().map(|retained| retained.value.clone()).collect()
        }

        fn merge(&mut self, new: &Publication) -> VersionOutcome<Publication> {
            // The order is total, as in the catalogue. Two copies may republish one content with different lineages.
            let rank = |of: &Publication| (of.root.to_bytes(), of.time_milliseconds, of.lineage.encode());
            let retained = RetainedVersion { version: new.version, floor: new.floor, value: new.clone() };
            self.versions.merge(retained, |other| rank(new).cmp(&rank(other)))
        }

        /// Merges a publication of this node's identity received from the network, and records both sides of a version
        /// conflict, as a node does.
        fn receive_own(&mut self, theirs: &Publication) {
            let ours = self.versions.get(theirs.version).map(|retained| retained.value.clone());
            if let Some(ours) = ours.filter(|ours| !ours.has_same_content(theirs)) {
                let waiting = self.displaced.iter().map(|displaced| &displaced.publication);
                let is_known = self.retained().iter().chain(waiting).any(|known| known.has_same_content(theirs));
                let order = if self.defers || is_known { RepublishOrder::Unordered } else { RepublishOrder::ByTime };
                for publication in [ours].into_iter().chain((!is_known).then(|| theirs.clone())) {
                    let written_by = self.writer_of(&publication);
                    self.displaced.push(DisplacedPublication { publication, order, written_by });
                }
            }
            self.merge(theirs);
        }

        fn add(&mut self, content: u8, time: u64, keep: u64) {
            let version = self.versions.current().map_or(0, |current| current.version) + 1;
            let floor = floor_of(version, keep, self.versions.floor());
            let added = diary_version(content, version, floor, time);
            self.written.iter_mut().for_each(|written| written.push(added.root));
            self.merge(&added);
        }

        /// Runs a catalogue sync with `member`, republishes displaced content, and returns the number of republished
        /// versions.
        fn catalogue_sync(&mut self, member: &mut Self) -> usize {
            member.retained().iter().for_each(|theirs| self.receive_own(theirs));
            self.retained().iter().for_each(|ours| drop(member.merge(ours)));
            let retained = self.retained();
            let current_by = retained.first().map_or(This, |current| self.writer_of(current));
            let plan = republish(&retained, self.versions.floor(), current_by, std::mem::take(&mut self.displaced));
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
            is_private: bool,
        ) {
            let (mut copies, mut member) = ([RepublishModel::default(), RepublishModel::default()], RepublishModel::default());
            copies[yielding].defers = true;
            copies.iter_mut().for_each(|copy| copy.written = is_private.then(Vec::new));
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
