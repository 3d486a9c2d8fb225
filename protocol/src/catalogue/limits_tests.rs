//! Tests of eviction from a full catalogue.

use proptest::{collection::vec, prelude::*};

use super::{
    map_tests::{CatalogueMapFixture, check_consistent, removal, shuffle, sign},
    signed::tests::{publication, with_root},
    *,
};
use crate::Codec;

fn peer(seed: u8) -> PeerId {
    publication(seed).publisher
}

fn count(catalogue: &CatalogueMapFixture, publisher: u8) -> usize {
    catalogue.live().filter(|entry| entry.publisher == peer(publisher)).count()
}

#[test]
fn largest_publisher_is_evicted_first() {
    let mut catalogue = CatalogueMapFixture::with_limits(CatalogueLimits { entries: 6, entries_per_publisher: 5 });
    let fits = |catalogue: &CatalogueMapFixture, root| {
        let publication = sign(1, None, root, 1, 1).into_parts().0;
        catalogue.fits_quota(&publication.publisher, &publication.key(), 1, 1)
    };
    for root in 0..5 {
        assert!(fits(&catalogue, root));
        catalogue.merge(sign(1, None, root, 1, 1));
    }
    assert!(!fits(&catalogue, 5) && !catalogue.has_overflowed());
    let full = catalogue.merge(sign(1, None, 5, 1, 1));
    assert!(full.outcome == MergeOutcome::Refused || full.dropped.len() == 1 && full.dropped[0].evicted);
    assert!(catalogue.has_overflowed());
    catalogue.merge(sign(2, None, 0, 1, 1));
    let third = catalogue.merge(sign(3, None, 0, 1, 1));
    assert_eq!((third.outcome, third.dropped.len()), (MergeOutcome::Accepted { current: true, previous: None }, 1));
    assert_eq!([1, 2, 3].map(|publisher| count(&catalogue, publisher)), [4, 1, 1]);
}

#[test]
fn versions_count_towards_the_quota_and_a_removal_always_fits() {
    let limits = CatalogueLimits { entries: 100, entries_per_publisher: 4 };
    let mut catalogue = CatalogueMapFixture::with_limits(limits);
    for version in 1..=4 {
        catalogue.merge(sign(1, Some(0), 0, version, 1));
    }
    let key = sign(1, Some(0), 0, 1, 1).publication().key();
    let fits = |catalogue: &CatalogueMapFixture, version, floor| catalogue.fits_quota(&peer(1), &key, version, floor);
    assert_eq!((fits(&catalogue, 5, 1), fits(&catalogue, 5, 2), fits(&catalogue, 5, 5)), (false, true, true));
    // The fifth version exceeds the quota, so the lowest is reported as evicted.
    let merge = catalogue.merge(sign(1, Some(0), 0, 5, 1));
    assert_eq!(
        merge.dropped.iter().map(|dropped| (dropped.key.version, dropped.evicted)).collect::<Vec<_>>(),
        [(1, true)]
    );
    assert!(catalogue.merge(removal(1, Some(0), 0, 6)).outcome.is_accepted());
    assert_eq!((catalogue.len(), catalogue.live().count()), (1, 0));
}

/// Interleaves honest publications with 65,700 publications from as many throwaway identities.
#[test]
#[ignore = "run by .ci/run"]
fn sybil_flood_evicts_no_known_publisher() {
    const FLOOD: u32 = 65_700;
    let keypair = |number: u32| {
        let mut seed = [9; 32];
        seed[..4].copy_from_slice(&number.to_be_bytes());
        libp2p_identity::Keypair::ed25519_from_bytes(seed).expect("32 bytes are a key")
    };
    let root = Cid::of(Codec::Raw, b"flood");
    let mut catalogue = CatalogueMapFixture::default();
    catalogue.set_class(&peer(1), PublisherClass::Own);
    catalogue.set_class(&peer(2), PublisherClass::Known);
    let mut honest = Vec::new();
    let mut merge = |catalogue: &mut CatalogueMapFixture, publisher: u8, root: u8| {
        let signed = sign(publisher, None, root, 1, 1);
        assert!(catalogue.merge(signed.clone()).outcome.is_accepted());
        honest.push(signed.id());
    };
    for number in 0..FLOOD {
        let keypair = keypair(number);
        let publication =
            Publication { publisher: keypair.public().to_peer_id(), name: None, ..with_root(root, publication(1)) };
        let signed = SignedPublication::sign(&keypair, "main", publication).expect("it is valid");
        catalogue.merge(signed);
        // Honest publications arrive before, during and after the flood.
        if number % (FLOOD / 50) == 0 {
            merge(&mut catalogue, 1, (number / (FLOOD / 50)) as u8);
            merge(&mut catalogue, 2, (number / (FLOOD / 50)) as u8);
        }
    }
    merge(&mut catalogue, 1, 200);
    merge(&mut catalogue, 2, 200);
    assert_eq!(catalogue.len(), MAX_ENTRIES);
    assert!(honest.iter().all(|id| catalogue.ids().contains(id)));
    assert_eq!((count(&catalogue, 1), count(&catalogue, 2)), (51, 51));
}

#[test]
fn known_publishers_are_evicted_only_after_all_strangers() {
    let limits = CatalogueLimits { entries: 6, entries_per_publisher: 6 };
    let mut catalogue = CatalogueMapFixture::with_limits(limits);
    catalogue.set_class(&peer(1), PublisherClass::Own);
    for publisher in [2, 3] {
        catalogue.set_class(&peer(publisher), PublisherClass::Known);
    }
    catalogue.merge(sign(4, None, 0, 1, 1));
    for root in 0..4 {
        catalogue.merge(sign(2, None, root, 1, 1));
    }
    catalogue.merge(sign(1, None, 0, 1, 1));
    catalogue.merge(sign(3, None, 0, 1, 1));
    assert_eq!([1, 2, 3, 4].map(|publisher| count(&catalogue, publisher)), [1, 4, 1, 0]);
    for root in 1..4 {
        catalogue.merge(sign(1, None, root, 1, 1));
    }
    assert_eq!([1, 2, 3, 4].map(|publisher| count(&catalogue, publisher)), [4, 1, 1, 0]);
    // A new publication from an unknown publisher (a stranger) is rejected and evicts nothing.
    let public_key = |seed| body::public_key_bytes(&peer(seed)).expect("an ed25519 peer");
    let above = (5..).find(|seed| public_key(*seed) > public_key(4)).expect("half of all keys are greater");
    let key = sign(above, None, 0, 1, 1).publication().key();
    assert!(!catalogue.fits_quota(&peer(above), &key, 1, 1), "keys above an evicted publisher stay rejected");
    let late = catalogue.merge(sign(5, None, 0, 1, 1));
    assert_eq!((late.outcome, late.dropped), (MergeOutcome::Refused, vec![]));
    // A publisher demoted to stranger is evicted first.
    catalogue.set_class(&peer(3), PublisherClass::Stranger);
    catalogue.merge(sign(1, None, 4, 1, 1));
    assert_eq!([1, 2, 3].map(|publisher| count(&catalogue, publisher)), [5, 1, 0]);
    check_consistent(&catalogue, limits);
}

/// Generates publications whose floors never rise.
fn any_publication() -> impl Strategy<Value = SignedPublication> {
    (0u8..5, prop::option::of(0u8..3), 0u8..3, 1u64..4)
        .prop_map(|(publisher, name, root, version)| sign(publisher, name, root, version, 1))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    #[ignore = "run by .ci/run"]
    fn eviction_is_independent_of_arrival_order(publications in vec(any_publication(), 0..30), seed in any::<u64>()) {
        let limits = CatalogueLimits { entries: 8, entries_per_publisher: 5 };
        let merged = |publications: &[SignedPublication]| {
            let mut catalogue = CatalogueMapFixture::with_limits(limits);
            catalogue.set_class(&peer(0), PublisherClass::Own);
            catalogue.set_class(&peer(1), PublisherClass::Known);
            for publication in publications {
                catalogue.merge(publication.clone());
                check_consistent(&catalogue, limits);
            }
            catalogue
        };
        let forward = merged(&publications);
        let mut shuffled = publications;
        shuffle(&mut shuffled, seed);
        prop_assert_eq!(&merged(&shuffled), &forward);
        shuffled.reverse();
        prop_assert_eq!(&merged(&shuffled), &forward);
    }
}
