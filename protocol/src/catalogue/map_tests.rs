//! Tests the map's queries and the algebraic properties of its merge, without exceeding its size limits.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};

use super::{
    signed::tests::{keypair, publication, with_root},
    *,
};
use crate::{
    Codec,
    reconcile::{IdBound, IdMap, IdRanges as _},
};

/// A catalogue map together with the signed bytes that its owner must store.
#[derive(Clone, Debug, Default)]
pub(super) struct CatalogueMapFixture {
    map: CatalogueMap,
    stored: BTreeMap<VersionKey, Bytes>,
}

impl CatalogueMapFixture {
    pub(super) fn with_limits(limits: CatalogueLimits) -> Self {
        Self { map: CatalogueMap::with_limits(limits), ..Self::default() }
    }

    pub(super) fn merge(&mut self, signed: SignedPublication) -> MergeReport {
        let merge = self.map.merge(&signed, &self.stored);
        for dropped in &merge.dropped {
            let stored = self.stored.remove(&dropped.key).expect("a dropped publication was stored");
            assert_eq!(dropped.publication, signed::decode_unchecked(&stored).ok());
        }
        if merge.outcome.is_accepted() {
            let before = self.stored.insert(signed.publication().version_key(), Bytes::copy_from_slice(signed.bytes()));
            assert_eq!(before, None, "a replaced publication is dropped first");
        }
        merge
    }

    pub(super) fn set_class(&mut self, publisher: &PeerId, class: PublisherClass) {
        self.map.set_class(publisher, class);
    }

    pub(super) fn fits_quota(&self, publisher: &PeerId, key: &EntryKey, version: u64, floor: u64) -> bool {
        self.map.fits_quota(publisher, key, version, floor)
    }

    pub(super) fn has_overflowed(&self) -> bool {
        self.map.has_overflowed()
    }

    pub(super) fn get(&self, publisher: &PeerId, key: &EntryKey) -> Option<Publication> {
        self.map.get(publisher, key, &self.stored)
    }

    pub(super) fn ids(&self) -> &IdMap<u32> {
        self.map.ids()
    }

    pub(super) fn len(&self) -> usize {
        self.map.len()
    }

    pub(super) fn signed_bytes(&self, id: &PublicationId) -> Option<Bytes> {
        self.map.signed_bytes(id, &self.stored)
    }

    /// Returns all live publications, current or earlier.
    pub(super) fn live(&self) -> impl Iterator<Item = Publication> + '_ {
        let all = self.stored.values().map(|bytes| signed::decode_unchecked(bytes).expect("it was signed"));
        all.filter(|publication| !publication.removed)
    }

    /// Returns all current versions except removals.
    pub(super) fn publications(&self) -> impl Iterator<Item = Publication> + '_ {
        let current = |entry: &Publication| self.map.current(&entry.publisher, &entry.key());
        self.live().filter(move |entry| current(entry) == Some(entry.version))
    }

    pub(super) fn by_root(&self, root: &Cid) -> Vec<Publication> {
        let retained = self.map.all_with_root(root, &self.stored);
        retained.into_iter().filter(|publication| !publication.removed).collect()
    }

    pub(super) fn by_name(&self, name: &str) -> Vec<Publication> {
        let current = self.map.current_with_name(name, &self.stored);
        current.into_iter().filter(|publication| !publication.removed).collect()
    }
}

impl PartialEq for CatalogueMapFixture {
    fn eq(&self, other: &Self) -> bool {
        self.map == other.map && self.stored == other.stored
    }
}

/// Signs a publication from a small value space, so that keys and versions often collide.
pub(super) fn sign(publisher: u8, name: Option<u8>, root: u8, version: u64, floor: u64) -> SignedPublication {
    signed(publisher, name, root, version, floor, false)
}

pub(super) fn removal(publisher: u8, name: Option<u8>, root: u8, version: u64) -> SignedPublication {
    signed(publisher, name, root, version, version, true)
}

fn signed(publisher: u8, name: Option<u8>, root: u8, version: u64, floor: u64, removed: bool) -> SignedPublication {
    let publication = Publication {
        name: name.map(|name| format!("name {name}")),
        version,
        floor,
        removed,
        wrapped_key: None,
        ..with_root(Cid::of(Codec::Raw, &[root]), publication(publisher))
    };
    SignedPublication::sign(&keypair(publisher), "main", publication).expect("it is valid")
}

/// Generates publications with any floor up to the version, as a hostile publisher could.
fn any_publication() -> impl Strategy<Value = SignedPublication> {
    (0u8..3, prop::option::of(0u8..2), 0u8..3, (1u64..6).prop_flat_map(|version| (Just(version), 1..=version)), 0u8..4)
        .prop_map(|(publisher, name, root, (version, floor), removed)| match removed {
            0 => removal(publisher, name, root, version),
            _ => sign(publisher, name, root, version, floor),
        })
}

fn merged<'a>(publications: impl IntoIterator<Item = &'a SignedPublication>) -> CatalogueMapFixture {
    let mut catalogue = CatalogueMapFixture::default();
    for publication in publications {
        catalogue.merge(publication.clone());
    }
    check_consistent(&catalogue, CatalogueLimits::default());
    catalogue
}

/// Asserts that all queries agree and the limits hold.
pub(super) fn check_consistent(catalogue: &CatalogueMapFixture, limits: CatalogueLimits) {
    assert!(catalogue.len() <= limits.entries);
    assert_eq!(catalogue.len(), catalogue.ids().len());
    let mut live = 0;
    for id in catalogue.ids().iter() {
        let bytes = catalogue.signed_bytes(id).expect("every id has its bytes");
        let publication = SignedPublication::decode("main", &bytes).expect("stored bytes decode").into_parts().0;
        let current = catalogue.get(&publication.publisher, &publication.key()).expect("something is current");
        let CatalogueMapFixture { map, stored } = catalogue;
        let history = map.history(&publication.publisher, &publication.key(), stored);
        assert!(history.is_sorted_by(|a, b| a.version > b.version), "the current one first");
        assert_eq!(history.first(), Some(&current));
        assert!(history.contains(&publication) && history.iter().all(|other| publication.version >= other.floor));
        assert!(!current.removed || history.len() == 1, "no version is retained below a removal");
        live += usize::from(!publication.removed);
        let (publisher, key) = (&publication.publisher, publication.key());
        assert_eq!(map.version(publisher, &key, publication.version, stored).as_ref(), Some(&publication));
        assert_eq!(map.current(publisher, &key), Some(current.version));
        assert!(map.contains(publisher, &key, publication.version) && !map.contains(publisher, &key, u64::MAX));
        assert_eq!(map.key_of(id), Some(publication.version_key()));
        assert_eq!(map.floor(publisher, &key), history.iter().map(|other| other.floor).max().expect("one"));
        assert!(map.all_with_root(&publication.root, stored).contains(&publication));
        assert_eq!(catalogue.by_root(&publication.root).contains(&publication), !publication.removed);
        let listed = publication == current && !publication.removed;
        assert_eq!(catalogue.publications().any(|other| other == publication), listed);
        if let Some(name) = &publication.name {
            assert_eq!(catalogue.by_name(name).contains(&publication), listed);
            let shown = map.current_with_name(name, stored).contains(&publication);
            assert_eq!(shown, publication == current);
            let of_all = map.keys_with_name(None, name);
            let of_one = map.keys_with_name(Some(publisher), name);
            assert_eq!(of_one.0, [current.version_key()]);
            let before: Vec<_> = history.iter().skip(1).map(Publication::version_key).collect();
            assert_eq!(of_one.1, before);
            assert!(
                of_one.0.iter().all(|key| of_all.0.contains(key)) && of_one.1.iter().all(|key| of_all.1.contains(key))
            );
            let named = |key: &VersionKey| {
                stored.get(key).is_some_and(|bytes| {
                    signed::decode_unchecked(bytes).is_ok_and(|entry| entry.name.as_deref() == Some(name.as_str()))
                })
            };
            assert!(of_all.0.iter().chain(&of_all.1).all(named));
        }
    }
    assert_eq!(catalogue.live().count(), live);
}

fn versions(catalogue: &CatalogueMapFixture, of: &SignedPublication) -> Vec<u64> {
    let (of, CatalogueMapFixture { map, stored }) = (of.publication(), catalogue);
    map.history(&of.publisher, &of.key(), stored).iter().map(|publication| publication.version).collect()
}

fn dropped(merge: &MergeReport) -> Vec<u64> {
    merge.dropped.iter().map(|dropped| dropped.key.version).collect()
}

#[test]
fn versions_are_retained_until_the_floor_rises() {
    let mut catalogue = CatalogueMapFixture::default();
    let (first, second, third) = (sign(1, Some(0), 0, 1, 1), sign(1, Some(0), 1, 2, 1), sign(1, Some(0), 2, 3, 2));
    let accepted = |current, previous: Option<&SignedPublication>| MergeOutcome::Accepted {
        current,
        previous: previous.map(|signed| signed.publication().version),
    };
    assert_eq!(catalogue.merge(second.clone()).outcome, accepted(true, None));
    assert_eq!(catalogue.merge(second.clone()).outcome, MergeOutcome::Duplicate);
    assert_eq!(catalogue.merge(first.clone()).outcome, accepted(false, Some(&second)));
    assert_eq!(versions(&catalogue, &first), [2, 1]);
    assert_eq!((catalogue.publications().count(), catalogue.live().count(), catalogue.len()), (1, 2, 2));
    assert_eq!(catalogue.by_root(&first.publication().root).len(), 1, "an earlier version is still found by its root");
    let merge = catalogue.merge(third.clone());
    assert_eq!((&merge.outcome, dropped(&merge)), (&accepted(true, Some(&second)), vec![1]));
    assert!(!merge.dropped[0].evicted && merge.dropped[0].publication.as_ref() == Some(first.publication()));
    assert_eq!(catalogue.by_root(&first.publication().root).len(), 0);
    assert_eq!(catalogue.merge(first.clone()).outcome, MergeOutcome::Obsolete);
    let merge = catalogue.merge(removal(1, Some(0), 2, 4));
    assert_eq!((&merge.outcome, dropped(&merge)), (&accepted(true, Some(&third)), vec![2, 3]));
    assert_eq!((catalogue.publications().count(), catalogue.live().count(), catalogue.len()), (0, 0, 1));
    assert!(catalogue.get(&third.publication().publisher, &third.publication().key()).is_some_and(|it| it.removed));
    assert_eq!(catalogue.merge(third).outcome, MergeOutcome::Obsolete);
    // The removed content is republished after the removal.
    assert!(catalogue.merge(sign(1, Some(0), 2, 5, 1)).outcome.is_accepted());
    assert_eq!((catalogue.publications().count(), catalogue.live().count(), catalogue.len()), (1, 1, 2));
    check_consistent(&catalogue, CatalogueLimits::default());
}

#[test]
fn different_names_roots_and_publishers_are_separate_entries() {
    let mut catalogue = CatalogueMapFixture::default();
    for publication in [
        sign(1, None, 0, 1, 1),
        sign(1, None, 1, 1, 1),
        sign(1, Some(0), 0, 1, 1),
        sign(2, None, 0, 1, 1),
        sign(2, Some(0), 0, 1, 1),
    ] {
        assert_eq!(catalogue.merge(publication).outcome, MergeOutcome::Accepted { current: true, previous: None });
    }
    assert_eq!(catalogue.by_root(&Cid::of(Codec::Raw, &[0])).len(), 4);
    assert_eq!(catalogue.by_name("name 0").len(), 2);
}

#[test]
fn version_ties_are_broken_by_floor_then_root() {
    let root = |signed: &SignedPublication| signed.publication().root.to_bytes();
    let (mut less, mut more) = (sign(1, Some(0), 0, 2, 1), sign(1, Some(0), 1, 2, 1));
    if root(&less) > root(&more) {
        std::mem::swap(&mut less, &mut more);
    }
    // This publication has the lesser root but the greater floor.
    let publication = Publication { floor: 2, ..less.publication().clone() };
    let floor = SignedPublication::sign(&keypair(1), "main", publication).expect("it is valid");
    for (a, b, winner) in
        [(&less, &more, &more), (&more, &less, &more), (&floor, &more, &floor), (&more, &floor, &floor)]
    {
        let mut catalogue = merged([a]);
        let merge = catalogue.merge(b.clone());
        assert_eq!(merge.outcome.is_accepted(), b == winner);
        assert_eq!(dropped(&merge).len(), usize::from(b == winner));
        assert_eq!(catalogue.publications().collect::<Vec<_>>(), [winner.publication().clone()]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn merge_is_commutative(publications in vec(any_publication(), 0..24), seed in any::<u64>()) {
        let forward = merged(&publications);
        let mut shuffled = publications.clone();
        shuffle(&mut shuffled, seed);
        prop_assert_eq!(&merged(&shuffled), &forward);
        shuffled.reverse();
        prop_assert_eq!(&merged(&shuffled), &forward);
    }

    #[test]
    fn merge_is_idempotent(
        publications in vec(any_publication(), 1..16),
        again in vec(any::<prop::sample::Index>(), 0..16),
    ) {
        let mut catalogue = merged(&publications);
        let before = catalogue.clone();
        for index in again {
            let merge = catalogue.merge(index.get(&publications).clone());
            prop_assert!(!merge.outcome.is_accepted() && merge.dropped.is_empty(), "{:?}", merge);
        }
        prop_assert_eq!(catalogue, before);
    }

    /// Merging is associative, although a node forwards only its retained publications and not all that it ever
    /// received.
    #[test]
    fn catalogue_syncs_may_be_grouped_in_any_way(a in vec(any_publication(), 0..12), b in vec(any_publication(), 0..12), c in vec(any_publication(), 0..12)) {
        let join = |left: &CatalogueMapFixture, right: &CatalogueMapFixture| {
            let mut joined = left.clone();
            for id in right.ids().ids(&(IdBound::START..IdBound::End), usize::MAX) {
                let bytes = right.signed_bytes(&id).expect("the publication is retained");
                joined.merge(SignedPublication::decode("main", &bytes).expect("it is valid"));
            }
            joined
        };
        let all = merged(a.iter().chain(&b).chain(&c));
        let [a, b, c] = [a, b, c].map(|part| merged(&part));
        prop_assert_eq!(&join(&join(&a, &b), &c), &all);
        prop_assert_eq!(&join(&a, &join(&b, &c)), &all);
        prop_assert_eq!(join(&a, &b), join(&b, &a));
        prop_assert_eq!(join(&a, &a), a);
    }

    /// The live set can be reconstructed from the merge reports.
    #[test]
    fn merge_reports_track_the_live_set(
        publications in vec(any_publication(), 0..30),
        limits in prop::sample::select(vec![CatalogueLimits::default(), CatalogueLimits { entries: 6, entries_per_publisher: 3 }]),
    ) {
        let mut catalogue = CatalogueMapFixture::with_limits(limits);
        let mut live: Vec<Publication> = Vec::new();
        for signed in publications {
            let reported = signed.publication().clone();
            let merge = catalogue.merge(signed);
            let dropped = merge.dropped.into_iter().filter_map(|gone| gone.publication);
            for gone in dropped.filter(|gone| !gone.removed) {
                let at = live.iter().position(|other| *other == gone);
                live.remove(at.expect("only live publications are dropped"));
            }
            if merge.outcome.is_accepted() && !reported.removed {
                live.push(reported);
            }
            check_consistent(&catalogue, limits);
            prop_assert_eq!(catalogue.live().count(), live.len());
            prop_assert!(catalogue.live().all(|publication| live.contains(&publication)));
        }
    }
}

pub(super) fn shuffle(publications: &mut [SignedPublication], seed: u64) {
    let key = *blake3::hash(&seed.to_le_bytes()).as_bytes();
    publications.sort_by_key(|publication| *blake3::keyed_hash(&key, publication.bytes()).as_bytes());
}

/// Losing a publication's bytes affects only that publication.
#[test]
fn publication_with_lost_bytes_can_be_forgotten_and_merged_again() {
    let (first, second, other) = (sign(1, Some(0), 0, 1, 1), sign(1, Some(0), 1, 2, 1), sign(2, None, 0, 1, 1));
    let mut catalogue = merged([&first, &second, &other]);
    let publication = second.publication();
    let (publisher, key) = (&publication.publisher, publication.key());
    // Lookups of the lost publication find nothing.
    catalogue.stored.remove(&publication.version_key());
    assert_eq!((catalogue.signed_bytes(&second.id()), catalogue.get(publisher, &key)), (None, None));
    // The publication stays retained until it is forgotten, and then merges as new.
    assert_eq!(catalogue.merge(second.clone()).outcome, MergeOutcome::Duplicate);
    catalogue.map.forget_id(&second.id());
    assert_eq!(catalogue, merged([&first, &other]));
    assert!(catalogue.merge(second.clone()).outcome.is_accepted());
    catalogue.stored.remove(&publication.version_key());
    catalogue.map.forget(publisher, &key, 2);
    assert_eq!(catalogue, merged([&first, &other]));
    assert!(catalogue.merge(second.clone()).outcome.is_accepted());
    check_consistent(&catalogue, CatalogueLimits::default());
    // A later version still drops the publication whose bytes are lost, along with its id.
    catalogue.stored.remove(&publication.version_key());
    let merge = catalogue.map.merge(&removal(1, Some(0), 1, 3), &catalogue.stored);
    assert!(merge.outcome.is_accepted());
    let dropped: Vec<_> = merge.dropped.into_iter().map(|gone| (gone.key.version, gone.publication)).collect();
    assert_eq!(dropped, [(1, Some(first.publication().clone())), (2, None)]);
    assert_eq!((catalogue.ids().len(), catalogue.len()), (2, 2));
    // A new publication wins a tie against a publication whose bytes are lost.
    let mut catalogue = merged([&second]);
    catalogue.stored.clear();
    let less = Publication { label: "less".to_owned(), ..publication.clone() };
    let less = SignedPublication::sign(&keypair(1), "main", less).expect("it is valid");
    assert!(catalogue.map.merge(&less, &catalogue.stored).outcome.is_accepted());
    assert_eq!(catalogue.ids().iter().copied().collect::<Vec<_>>(), [less.id()]);
}
