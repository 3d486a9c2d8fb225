//! What a publisher publishes again after two copies of its data directory published apart.
//!
//! A directory that was restored from a backup, or copied to a second machine, goes on with the version numbers that it
//! knows, and so uses some twice. The catalogue keeps one publication of each version, and the floor of one copy removes
//! versions of the other. [`republish`] gives what was lost so a new version.
//!
//! # Bounds
//!
//! Content that stands in any version is published again only to make the latest add the current version, and no floor
//! rises by it. Of two running copies only one may do that ([`Order::Apart`]): otherwise the latest add of each can take the
//! number that the other has just given to lost content, round after round.

use super::Publication;

/// A publication that the merged catalogue does not hold.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lost {
    /// What it said.
    pub publication: Publication,
    /// Where its place is among those that stand.
    pub order: Order,
}

/// What is known of when a lost publication was made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    /// By a copy that leaves the order to the other running one. Any place will do.
    Apart,
    /// Before or after what stands: the clocks decide which version is the current one.
    ByTime,
    /// After all that stands. So many versions are kept from it on, itself included; 0: all.
    Newest(u64),
}

/// The floor of a version of which `keep` versions are kept (0: all), where the floor `in_force` is set already.
pub fn floor_of(version: u64, keep: u64, in_force: u64) -> u64 {
    let wanted = if keep == 0 { 1 } else { version.saturating_sub(keep - 1) };
    wanted.max(in_force).max(1)
}

/// The publications to make so that the content of `lost` stands again, in their order. `standing`: the versions of the
/// entry, newest first; `floor`: the one in force.
pub fn republish(standing: &[Publication], floor: u64, mut lost: Vec<Lost>) -> Vec<Publication> {
    lost.sort_by_key(|lost| age(&lost.publication));
    let current = standing.first();
    let mut again = Again { version: current.map_or(0, |current| current.version), floor, made: Vec::new() };
    // A removal whose place in the order is not known removes nothing.
    let unplaced = lost.iter().filter(|lost| !matches!(lost.order, Order::Newest(_)) && !lost.publication.removed);
    for Lost { publication, .. } in unplaced.clone() {
        let stands = |other: &Publication| other.has_content_of(publication);
        let removed_since = current.is_some_and(|current| current.removed && age(current) > age(publication));
        if !removed_since && !standing.iter().chain(&again.made).any(stands) {
            again.push(publication, 0);
        }
    }
    let mut by_time = unplaced.filter(|lost| lost.order == Order::ByTime).map(|lost| &lost.publication).peekable();
    if by_time.peek().is_some()
        && let Some(latest) = by_time.chain(current).max_by_key(|publication| age(publication))
        && again.made.last().or(current).is_some_and(|top| !top.has_content_of(latest))
    {
        again.push(latest, 0);
    }
    lost.sort_by_key(|lost| lost.publication.version);
    for Lost { publication, order } in &lost {
        let Order::Newest(keep) = order else { continue };
        let says_nothing_new = match again.made.last().or(current) {
            Some(before) => before.has_content_of(publication),
            None => publication.removed,
        };
        if !says_nothing_new {
            again.push(publication, *keep);
        }
    }
    again.made
}

/// Later publications are greater, as far as clocks tell.
fn age(publication: &Publication) -> (u64, [u8; crate::cid::CID_BYTES]) {
    (publication.time_milliseconds, publication.root.to_bytes())
}

/// The new publications, and the version and floor that the last of them has.
struct Again {
    version: u64,
    floor: u64,
    made: Vec<Publication>,
}

impl Again {
    fn push(&mut self, publication: &Publication, keep: u64) {
        // Nobody gets to 2^64 versions; a forged last version leaves no number.
        let Some(version) = self.version.checked_add(1) else { return };
        self.version = version;
        self.floor = if publication.removed { version } else { floor_of(version, keep, self.floor) };
        self.made.push(Publication { version, floor: self.floor, ..publication.clone() });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection::vec, prelude::*};

    use super::{super::signed::tests::publication, *};
    use crate::{
        Cid, Codec,
        catalogue::{Merged, Standing, Versions},
        manifest::{Entry, Listing},
    };

    fn said(content: u8, version: u64, floor: u64, time: u64) -> Publication {
        let root = Cid::of(Codec::Raw, &[content]);
        let listing = Listing::Inline(vec![Entry { cid: root, length: 1 }]);
        let name = Some("diary".to_owned());
        let base = publication(1);
        Publication { name, root, listing, chunks: 1, version, floor, time_milliseconds: time, removed: false, ..base }
    }

    fn numbers(again: &[Publication]) -> Vec<(u64, u64, u64)> {
        again.iter().map(|again| (again.version, again.floor, again.time_milliseconds)).collect()
    }

    fn lost(publication: Publication, order: Order) -> Lost {
        Lost { publication, order }
    }

    #[test]
    fn what_was_added_after_a_restore_goes_on_after_all_that_stands() {
        let standing: Vec<_> = (21..=30).rev().map(|version| said(version, version.into(), 21, 1000)).collect();
        // Versions 6 and 7 were published again without a connection, and by a clock that was far behind.
        let added = vec![lost(said(106, 6, 1, 5), Order::Newest(10)), lost(said(107, 7, 1, 6), Order::Newest(10))];
        assert_eq!(numbers(&republish(&standing, 21, added)), [(31, 22, 5), (32, 23, 6)]);
        // The same content as the current version makes no new one.
        assert_eq!(republish(&standing, 21, vec![lost(said(30, 6, 1, 5), Order::Newest(10))]), []);
        // A removal is the last word as well.
        let removal = Publication { removed: true, ..said(5, 6, 6, 5) };
        assert_eq!(numbers(&republish(&standing, 21, vec![lost(removal, Order::Newest(0))])), [(31, 31, 5)]);
    }

    #[test]
    fn old_content_comes_back_below_newer_versions() {
        let standing = [said(30, 30, 21, 1000), said(29, 29, 21, 900)];
        let again = republish(&standing, 21, vec![lost(said(6, 6, 1, 500), Order::ByTime)]);
        assert_eq!(numbers(&again), [(31, 21, 500), (32, 21, 1000)]);
        // A later one is the current version from then on, and content that stands is left alone.
        let again = republish(
            &standing,
            21,
            vec![lost(said(7, 6, 1, 2000), Order::ByTime), lost(said(29, 6, 1, 1), Order::ByTime)],
        );
        assert_eq!(numbers(&again), [(31, 21, 2000)]);
        // What was removed since stays so.
        let removal = [Publication { removed: true, ..said(30, 30, 30, 1000) }];
        assert_eq!(republish(&removal, 30, vec![lost(said(6, 6, 1, 500), Order::ByTime)]), []);
        assert_eq!(numbers(&republish(&removal, 30, vec![lost(said(6, 6, 1, 1500), Order::ByTime)])), [(31, 30, 1500)]);
    }

    /// One of two running copies, or the member that both are connected to.
    #[derive(Clone, Default)]
    struct Machine {
        versions: Versions<Publication>,
        lost: Vec<Lost>,
        /// It leaves the order to the other copy.
        yields: bool,
    }

    impl Machine {
        fn standing(&self) -> Vec<Publication> {
            self.versions.iter().rev().map(|standing| standing.held.clone()).collect()
        }

        fn merge(&mut self, new: &Publication) -> Merged<Publication> {
            let rank = |publication: &Publication| (publication.root.to_bytes(), publication.time_milliseconds);
            let standing = Standing { version: new.version, floor: new.floor, held: new.clone() };
            self.versions.merge(standing, |other| rank(new).cmp(&rank(other)))
        }

        /// What comes back from the network: of two with one number, the one that goes is noted.
        fn take_own(&mut self, theirs: &Publication) {
            let ours = self.versions.get(theirs.version).map(|standing| standing.held.clone());
            let parted = ours.filter(|ours| !ours.has_content_of(theirs));
            let gone = match self.merge(theirs) {
                Merged::Taken(_) => parted,
                Merged::Known => None,
                Merged::Older => parted.map(|_| theirs.clone()),
            };
            let order = if self.yields { Order::Apart } else { Order::ByTime };
            self.lost.extend(gone.map(|publication| Lost { publication, order }));
        }

        fn add(&mut self, content: u8, time: u64, keep: u64) {
            let version = self.versions.current().map_or(0, |current| current.version) + 1;
            let floor = floor_of(version, keep, self.versions.floor());
            self.merge(&said(content, version, floor, time));
        }

        /// A comparison with the member, and what follows from it; how much was published again.
        fn meet(&mut self, member: &mut Self) -> usize {
            member.standing().iter().for_each(|theirs| self.take_own(theirs));
            self.standing().iter().for_each(|ours| drop(member.merge(ours)));
            let again = republish(&self.standing(), self.versions.floor(), std::mem::take(&mut self.lost));
            again.iter().for_each(|again| drop(self.merge(again)));
            again.len()
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1000))]

        /// Two copies add and meet a common member in any order: they end with one catalogue after a few rounds, and where
        /// all versions are kept each content is in it.
        #[test]
        fn two_copies_agree_and_lose_nothing(
            steps in vec((0usize..2, any::<bool>(), 0u64..50), 0..40),
            keep in prop_oneof![Just(0u64), 1u64..4],
            yielding in 0usize..2,
        ) {
            let (mut copies, mut member) = ([Machine::default(), Machine::default()], Machine::default());
            copies[yielding].yields = true;
            let mut added = BTreeSet::new();
            for (number, (copy, adds, time)) in (0u8..).zip(steps) {
                if adds {
                    copies[copy].add(number, time, keep);
                    added.insert(Cid::of(Codec::Raw, &[number]).to_bytes());
                } else {
                    copies[copy].meet(&mut member);
                }
            }
            let mut rounds = 0;
            loop {
                let again: usize = copies.iter_mut().map(|copy| copy.meet(&mut member)).sum();
                let equal = copies.iter().all(|copy| copy.versions == member.versions && copy.lost.is_empty());
                if again == 0 && equal {
                    break;
                }
                rounds += 1;
                prop_assert!(rounds < 50, "they go on for ever");
            }
            if keep == 0 {
                let stands: BTreeSet<_> = member.standing().iter().map(|standing| standing.root.to_bytes()).collect();
                prop_assert_eq!(stands, added);
            }
        }
    }
}
