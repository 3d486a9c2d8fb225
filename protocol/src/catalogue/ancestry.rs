//! Records what a version descends from, for whatever outlives the version: a snapshot, a batch in the trash, or a grant
//! (`SPEC.md`, "Ancestry").
//!
//! A version's number says nothing about its descent. A machine that is offline gives high numbers to versions that
//! lack everything the others did meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use cid::multibase::Base;

use super::{Lineage, Publication, RoleMark, ShortPublisher, TimelineOrigin};
use crate::PeerId;

/// Tag of the extension item, which follows the revision.
const TAG: u8 = 8;

/// A version and all versions that it replaces.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Ancestry {
    origins: BTreeSet<TimelineOrigin>,
    /// The highest included number of each publisher.
    versions: BTreeMap<ShortPublisher, u64>,
    /// Versions that are not included, although `versions` covers their numbers.
    spares: BTreeSet<(ShortPublisher, u64)>,
}

impl Ancestry {
    /// Returns whether the version is, or replaces, version `number` of `publisher`.
    pub fn contains(&self, publisher: &PeerId, number: u64) -> bool {
        let publisher = ShortPublisher::from(publisher);
        self.versions.get(&publisher).is_some_and(|last| number <= *last) && !self.spares.contains(&(publisher, number))
    }

    /// Parses the output of [`Display`](fmt::Display).
    pub fn parse(text: &str) -> Option<Self> {
        match Self::decode(&Base::Base32Lower.decode(text).ok()?)? {
            (ancestry, []) => Some(ancestry),
            _ => None,
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let Self { origins, versions, spares } = self.clone();
        [vec![TAG], Lineage { origins, continues: versions, spares, ..Lineage::default() }.encode()].concat()
    }

    /// Decodes a canonically encoded ancestry at the start of `bytes`, and also returns the remaining bytes.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (Lineage { origins, continues, spares, .. }, rest) = Lineage::decode(bytes.strip_prefix(&[TAG])?)?;
        let ancestry = Self { origins, versions: continues, spares };
        (ancestry.encode() == bytes[..bytes.len() - rest.len()]).then_some((ancestry, rest))
    }
}

/// Writes the extension item in base32, which fits into a file name.
impl fmt::Display for Ancestry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&Base::Base32Lower.encode(self.encode()))
    }
}

impl Publication {
    /// Returns the ancestry of this version, or of the version that this snapshot keeps. A snapshot from before 0.7 has
    /// none.
    pub fn ancestry(&self) -> Option<Ancestry> {
        if !self.is_ordinary() {
            return self.lineage.ancestry.clone();
        }
        let mut spares = self.lineage.spares.clone();
        spares.remove(&self.place());
        Some(Ancestry { origins: self.origins(), versions: self.continued().chain([self.place()]).collect(), spares })
    }

    /// Returns the lineage of a snapshot of this version or snapshot.
    pub fn snapshot_lineage(&self) -> Lineage {
        Lineage { mark: RoleMark::snapshot(self.shown_number()), ancestry: self.ancestry(), ..Lineage::default() }
    }

    /// Marks this version as a snapshot of itself, and keeps the rest of its lineage.
    pub fn mark_as_snapshot(&mut self) {
        let Lineage { mark, ancestry, .. } = self.snapshot_lineage();
        self.lineage.mark = mark;
        self.lineage.ancestry = ancestry;
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection, prelude::*};

    use super::{
        super::{
            SignedPublication,
            lineage::MAX_LINEAGE_BYTES,
            signed::tests::{keypair, publication},
        },
        *,
    };
    use crate::dag::MAX_NAME_BYTES;

    fn peer(seed: u8) -> PeerId {
        keypair(seed).public().to_peer_id()
    }

    fn short(seed: u8) -> ShortPublisher {
        (&peer(seed)).into()
    }

    fn snapshot_of(version: &Publication) -> Publication {
        let snapshot = Publication { lineage: version.snapshot_lineage(), ..publication(9) };
        let signed = SignedPublication::sign(&keypair(9), "main", snapshot).expect("it is valid");
        SignedPublication::decode("main", signed.bytes()).expect("it is valid").into_parts().0
    }

    #[test]
    fn text_is_as_specified() {
        let ancestry = Ancestry {
            origins: [TimelineOrigin { founder: ShortPublisher([1; 8]), generation: 0 }].into(),
            versions: [(ShortPublisher([1; 8]), 3), (ShortPublisher([2; 8]), 7)].into(),
            spares: BTreeSet::new(),
        };
        assert_eq!(ancestry.to_string(), "babqaaabaeaqcaibaeaqcaacaeaqcaibaeaqcaycaibaeaqcaibao");
    }

    #[test]
    fn longest_ancestry_fits_into_a_snapshot_and_a_name() {
        let mut version = Publication { version: u64::MAX, ..publication(1) };
        for seed in 2.. {
            version.lineage.continues.insert(short(seed), 1);
            if version.lineage.encode().len() > MAX_LINEAGE_BYTES {
                break;
            }
        }
        let ancestry = snapshot_of(&version).ancestry().expect("it is recorded");
        assert_eq!(Some(&ancestry), version.ancestry().as_ref());
        assert!(ancestry.to_string().len() + 100 < MAX_NAME_BYTES);
    }

    proptest! {
        #[test]
        fn snapshot_contains_what_its_version_does(
            continues in collection::btree_map((1..5_u8).prop_map(short), 1..10_u64, 0..4),
            spares in collection::btree_set(((1..5_u8).prop_map(short), 1..10_u64), 0..4),
        ) {
            let version = Publication { lineage: Lineage { continues, spares, ..Lineage::default() }, ..publication(1) };
            let ancestry = snapshot_of(&snapshot_of(&version)).ancestry().expect("it is recorded");
            prop_assert_eq!(Ancestry::parse(&ancestry.to_string()), Some(ancestry.clone()));
            for publisher in (1..6).map(peer) {
                for number in 1..11 {
                    prop_assert_eq!(ancestry.contains(&publisher, number), version.contains(&publisher, number));
                }
            }
        }

        #[test]
        fn any_bytes_are_refused_or_canonical(bytes in collection::vec(0..4_u8, 0..40)) {
            let item = [&[TAG, 3][..], &bytes].concat();
            if let Some((ancestry, rest)) = Ancestry::decode(&item) {
                prop_assert_eq!([&ancestry.encode(), rest].concat(), item);
            }
        }
    }
}
