//! Resolves a name that several machines publish into timelines and their heads (`SPEC.md`, "Shared names").
//!
//! Versions with a common origin form a *timeline*. A version *continues* the earlier versions that it descends from
//! and replaces, and a *head* is a version with content that no other version continues.
//!
//! The result depends only on the retained versions and the set of locked-out machines. Both converge across the
//! network, so all nodes find the same heads. This module never drops a version: a version is dropped only when its
//! publisher raises the entry's floor (the lowest version to keep).

mod buried;
mod next;
#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

pub(super) use self::next::MAX_SPARES;
pub use self::next::{NextVersion, VersionParent};
use super::{NamePolicy, Publication, ShortPublisher, TimelineOrigin};
use crate::PeerId;

/// Largest allowed gap between successive version numbers of a name. Versions above a larger gap are untrusted and
/// ignored when choosing the next number, so that one publisher cannot exhaust the version numbers.
const MAX_GAP: u64 = 1 << 32;

/// The retained versions of one name, or of one unnamed root, from all publishers.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SharedName {
    /// The timelines, in descending order of their highest version number.
    timelines: Vec<Timeline>,
    trust: VersionTrust,
}

/// Decides which versions may replace those of other publishers.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct VersionTrust {
    /// The highest trusted version number, which is the last number before any gap larger than `MAX_GAP`.
    highest: u64,
    excluded: BTreeSet<PeerId>,
}

impl VersionTrust {
    fn covers(&self, version: &Publication) -> bool {
        version.version <= self.highest && !self.excluded.contains(&version.publisher)
    }
}

/// The versions of a name, from all publishers, that have a common history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Timeline {
    /// Newest first; never empty.
    versions: Vec<Publication>,
    origins: BTreeSet<TimelineOrigin>,
    /// Indexes into `versions` of the heads: the versions with content that no other version replaces. The current head
    /// is first.
    heads: Vec<usize>,
}

impl SharedName {
    /// Sorts `versions`, given in any order, into timelines.
    pub fn new(mut versions: Vec<Publication>, is_excluded: impl Fn(&PeerId) -> bool) -> Self {
        versions.sort_unstable_by_key(|version| Reverse((version.version, version.publisher)));
        let count = |highest, next: &Publication| if next.version - highest > MAX_GAP { highest } else { next.version };
        let mut excluded: BTreeSet<PeerId> = versions.iter().map(|version| version.publisher).collect();
        excluded.retain(is_excluded);
        let trust = VersionTrust { highest: versions.iter().rev().fold(0, count), excluded };
        let timelines = group_by_origin(versions).map(|versions| Timeline::new(versions, &trust)).collect();
        Self { timelines, trust }
    }

    /// Returns all timelines, including those that were removed.
    pub fn timelines(&self) -> &[Timeline] {
        &self.timelines
    }

    /// Returns all versions, including trash markers and removals.
    pub fn versions(&self) -> impl Iterator<Item = &Publication> {
        self.timelines.iter().flat_map(Timeline::versions)
    }

    /// Returns the timelines that have a head.
    pub fn active(&self) -> impl Iterator<Item = &Timeline> {
        self.timelines.iter().filter(|timeline| timeline.is_active())
    }

    /// Returns whether the heads would stay the same if the versions of `publisher` up to number `last` were dropped.
    /// Dropping them can turn an older version back into a head, if no other version replaces it.
    pub fn can_spare(&self, publisher: &PeerId, last: u64) -> bool {
        let staying = self.versions().filter(|old| !(old.publisher == *publisher && old.version <= last));
        let after = Self::new(staying.cloned().collect(), |peer| self.trust.excluded.contains(peer));
        let heads = |name: &Self| BTreeSet::from_iter(name.active().flat_map(Timeline::heads).map(Publication::place));
        heads(self) == heads(&after)
    }

    /// Returns the timelines that the name resolves to when no publisher is specified. Trusted timelines are preferred.
    /// The name is ambiguous if there are several timelines with different content.
    pub fn offered(&self) -> Vec<&Timeline> {
        let trusted: Vec<_> = self.active().filter(|timeline| self.trust.covers(timeline.current())).collect();
        if trusted.is_empty() { self.active().collect() } else { trusted }
    }

    /// Returns the timeline that `version` belongs to, even if that version is no longer retained.
    pub fn timeline_of(&self, version: &Publication) -> Option<&Timeline> {
        self.timelines.iter().find(|timeline| timeline.includes(version))
    }

    /// Returns the timeline that the reference `PUBLISHER/NAME` means. Listings and messages show a timeline under the
    /// publisher of its current version, so such a timeline takes precedence over one that `publisher` started.
    pub fn timeline_listed_under(&self, publisher: &PeerId) -> Option<&Timeline> {
        let own = self.timeline_by(publisher);
        own.into_iter().chain(self.active()).find(|timeline| timeline.current().publisher == *publisher).or(own)
    }

    /// Returns the active timeline in which `publisher` has content, preferring a timeline that `publisher` started,
    /// and then one whose current version it wrote.
    pub fn timeline_by(&self, publisher: &PeerId) -> Option<&Timeline> {
        let founded = [TimelineOrigin::first(publisher)].into();
        let joined = self.active().filter(|timeline| timeline.newest_by(publisher).is_some());
        joined.min_by_key(|timeline| (!timeline.shares_founder(&founded), timeline.current().publisher != *publisher))
    }

    /// Returns the timeline of `version` if it is active, or else the timeline that was started in its place after it
    /// was removed.
    pub fn successor_of(&self, version: &Publication) -> Option<&Timeline> {
        self.successor(&version.origins())
    }

    fn successor(&self, origins: &BTreeSet<TimelineOrigin>) -> Option<&Timeline> {
        let related = self.active().filter(|timeline| timeline.shares_founder(origins));
        related.min_by_key(|timeline| timeline.origins.is_disjoint(origins))
    }

    /// Returns the version that a pin of `version` should keep now: the current version of the active timeline that
    /// `version` belongs to or was succeeded by. If there is no such timeline, returns the content that was last
    /// removed.
    pub fn follow(&self, version: &Publication) -> Option<&Publication> {
        let origins = version.origins();
        let removed = || self.timelines.iter().find(|timeline| timeline.shares_founder(&origins));
        self.successor(&origins).or_else(removed).map(Timeline::current)
    }
}

/// Groups the versions that are connected, directly or transitively, by shared origins. Each group keeps the input
/// order.
fn group_by_origin(versions: Vec<Publication>) -> impl Iterator<Item = Vec<Publication>> {
    let mut by_origin: BTreeMap<TimelineOrigin, Vec<usize>> = BTreeMap::new();
    for (index, version) in versions.iter().enumerate() {
        version.origins().into_iter().for_each(|origin| by_origin.entry(origin).or_default().push(index));
    }
    let mut group_of = vec![None; versions.len()];
    for first in 0..versions.len() {
        let mut open = vec![first];
        while let Some(index) = open.pop() {
            if group_of[index].is_none() {
                group_of[index] = Some(first);
                open.extend(versions[index].origins().iter().filter_map(|origin| by_origin.remove(origin)).flatten());
            }
        }
    }
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    group_of.into_iter().zip(versions).for_each(|(group, version)| groups.entry(group).or_default().push(version));
    groups.into_values()
}

impl Timeline {
    fn new(versions: Vec<Publication>, trust: &VersionTrust) -> Self {
        // For each publisher, the higher versions that may replace some of that publisher's versions. Checking the
        // first of them is normally enough.
        let mut later: BTreeMap<ShortPublisher, Vec<&Publication>> = BTreeMap::new();
        let mut heads = Vec::new();
        // One pass from newest to oldest suffices, because a version replaces only versions with lower numbers.
        for (index, version) in versions.iter().enumerate() {
            if version.is_content()
                && !later.get(&version.place().0).into_iter().flatten().any(|new| new.continues(version))
            {
                heads.push(index);
            }
            for (publisher, _) in version.continued().filter(|_| trust.covers(version)).chain([version.place()]) {
                later.entry(publisher).or_default().push(version);
            }
        }
        // A version that was copied from an earlier network is not a head if its original is present, or any later
        // version that replaces the original.
        heads.retain(|head| {
            let copy = &versions[*head];
            copy.original().is_none_or(|original| {
                let is_original = |other: &Publication| other.place() == original && other.original().is_none();
                let is_later = |other: &Publication| other.version > copy.version && other.includes(original);
                !versions.iter().any(|other| trust.covers(other) && (is_original(other) || is_later(other)))
            })
        });
        if heads.iter().any(|head| trust.covers(&versions[*head])) {
            heads.retain(|head| trust.covers(&versions[*head]));
        }
        heads.sort_by_key(|head| (versions[*head].lineage.yields, versions[*head].terms().is_provisional));
        Self { origins: versions.iter().flat_map(Publication::origins).collect(), versions, heads }
    }

    /// Returns the versions, newest first, including trash markers and removals.
    pub fn versions(&self) -> &[Publication] {
        &self.versions
    }

    /// Returns the heads: the versions with content that no other version replaces. The current head is first.
    pub fn heads(&self) -> impl Iterator<Item = &Publication> {
        self.heads.iter().map(|head| &self.versions[*head])
    }

    /// Returns whether the timeline has a head. A concurrent change that no trash marker replaces is a head, so it
    /// cancels a removal.
    pub fn is_active(&self) -> bool {
        !self.heads.is_empty()
    }

    /// Returns whether the timeline was removed but some publisher still retains its content.
    pub fn is_in_trash(&self) -> bool {
        !self.is_active() && self.versions.iter().any(|version| !version.removed)
    }

    /// Returns the current version, which is the highest-numbered head, except that provisional heads rank below the
    /// others and heads with the `yields` flag rank last.
    ///
    /// If there is no head, returns the highest trash marker or removal, which describes the removed content.
    pub fn current(&self) -> &Publication {
        let mark = || self.versions.iter().find(|version| version.lineage.trash);
        self.heads().next().or_else(mark).unwrap_or(&self.versions[0])
    }

    /// Returns the heads whose content differs from that of the current head.
    pub fn others(&self) -> impl Iterator<Item = &Publication> {
        self.heads().filter(|head| head.root != self.current().root)
    }

    /// Returns the strongest retention policy among the heads, or `None` if no head has one.
    pub fn policy(&self) -> Option<NamePolicy> {
        let inherited = |head: &Publication| {
            let mut past = self.versions.iter().filter(|old| head.contains(&old.publisher, old.version));
            past.find_map(|old| Some(old.lineage.terms?.policy))
        };
        self.heads().filter_map(inherited).reduce(NamePolicy::stronger)
    }

    /// Returns the newest version of `publisher` that has content.
    pub fn newest_by(&self, publisher: &PeerId) -> Option<&Publication> {
        self.by(*publisher).find(|version| version.is_content())
    }

    /// Returns the publishers that have live versions.
    pub fn keepers(&self) -> BTreeSet<PeerId> {
        self.versions.iter().filter(|version| !version.removed).map(|version| version.publisher).collect()
    }

    /// Returns whether `version` shares an origin with this timeline, and so belongs to it.
    pub fn includes(&self, version: &Publication) -> bool {
        !self.origins.is_disjoint(&version.origins())
    }

    /// Returns the versions of one publisher, newest first.
    pub fn by(&self, publisher: PeerId) -> impl DoubleEndedIterator<Item = &Publication> {
        self.versions.iter().filter(move |version| version.publisher == publisher)
    }

    fn shares_founder(&self, origins: &BTreeSet<TimelineOrigin>) -> bool {
        self.origins.iter().any(|own| origins.iter().any(|other| own.founder == other.founder))
    }
}
