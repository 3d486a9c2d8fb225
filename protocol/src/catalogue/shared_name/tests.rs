//! Tests the rules of shared names, with one scenario per rule.

use super::*;
use crate::{
    ChunkRef, Cid, Codec,
    catalogue::{
        BaseVersion, EntryVersions, Lineage, RetainedVersion, SignedPublication,
        signed::tests::{keypair, publication},
    },
    manifest::ChunkListing,
    seal::WRAPPED_BYTES,
};

const LAPTOP: u8 = 1;
const NAS: u8 = 2;
const SERVER: u8 = 3;

pub(super) fn peer(machine: u8) -> PeerId {
    keypair(machine).public().to_peer_id()
}

/// Returns a publication by `machine` whose content is determined by `size`, so that tests can identify content by its
/// size.
pub(super) fn content(machine: u8, size: u64) -> Publication {
    let root = Cid::of(Codec::Raw, &size.to_be_bytes());
    let listing = ChunkListing::Inline(vec![ChunkRef { cid: root, length: 8 }]);
    Publication { root, listing, size, time_milliseconds: size, ..publication(machine) }
}

pub(super) fn from(version: &Publication) -> VersionParent {
    VersionParent::Folder(BaseVersion::of(version))
}

/// One node's entries of a name, merged by the catalogue's rules.
#[derive(Clone, Default, PartialEq, Debug)]
pub(super) struct NameReplica(pub(super) BTreeMap<PeerId, EntryVersions<Publication>>);

impl NameReplica {
    pub(super) fn merge(&mut self, new: &Publication) -> Publication {
        let rank = |of: &Publication| (of.root.to_bytes(), of.to_unsigned_bytes().expect("it is valid"));
        let (own, retained) =
            (rank(new), RetainedVersion { version: new.version, floor: new.floor, value: new.clone() });
        self.0.entry(new.publisher).or_default().merge(retained, |other| own.cmp(&rank(other)));
        new.clone()
    }

    pub(super) fn all(&self) -> Vec<Publication> {
        self.0.values().flat_map(EntryVersions::iter).map(|retained| retained.value.clone()).collect()
    }

    pub(super) fn name(&self) -> SharedName {
        SharedName::new(self.all(), |_| false)
    }

    fn add(&mut self, machine: u8, size: u64, parent: VersionParent) -> Publication {
        let next = self.name().add(content(machine, size), &parent, 10).expect("a number is left");
        let (NextVersion::New(version) | NextVersion::Unchanged(version)) = next;
        self.merge(&version)
    }

    fn supersede(&mut self, machine: u8, old: &Publication, trash: bool) -> Publication {
        let next = self.name().supersede(content(machine, old.size), |line| line.includes(old), trash);
        self.merge(&next.expect("a number is left"))
    }

    /// Deletes the versions that `machine` has in the trash, as when the trash period expires.
    pub(super) fn expire(&mut self, machine: u8) -> Option<Publication> {
        let name = self.name();
        let ended = |line: &Timeline| line.is_in_trash() && line.keepers().contains(&peer(machine));
        let removed = content(machine, name.timelines().iter().find(|line| ended(line))?.current().size);
        Some(self.merge(&name.withdraw(removed, ended).or_else(|| name.trim(peer(machine), ended))?))
    }

    fn heads(&self) -> Vec<Vec<u64>> {
        heads(&self.name())
    }

    fn kept(&self) -> Vec<u64> {
        self.name().versions().filter(|version| version.is_content()).map(|version| version.size).collect()
    }
}

fn heads(name: &SharedName) -> Vec<Vec<u64>> {
    name.offered().iter().map(|line| line.heads().map(|head| head.size).collect()).collect()
}

/// Returns a name whose first version (content 1) was added on the laptop and then changed to content 2 on the NAS,
/// along with both versions.
fn shared() -> (NameReplica, Publication, Publication) {
    let mut node = NameReplica::default();
    let first = node.add(LAPTOP, 1, VersionParent::Unknown);
    let second = node.add(NAS, 2, from(&first));
    assert!(first.lineage.is_empty());
    assert_eq!((second.version, node.heads()), (2, vec![vec![2]]));
    (node, first, second)
}

#[test]
fn an_outdated_folder_yields_until_it_replaces() {
    let (mut node, first, second) = shared();
    assert_eq!(node.add(LAPTOP, 1, from(&first)), first, "an unchanged folder publishes nothing");
    let stale = node.add(LAPTOP, 3, from(&first));
    node.add(NAS, 4, from(&second));
    node.add(LAPTOP, 5, from(&stale));
    assert_eq!(node.heads(), [[4, 5]]);
    node.add(LAPTOP, 5, VersionParent::Everything);
    assert_eq!(node.heads(), [[5]]);
}

#[test]
fn an_outdated_folder_spares_what_its_machine_restored() {
    let (mut node, mut folder, second) = shared();
    node.supersede(LAPTOP, &second, true);
    node.supersede(LAPTOP, &second, false);
    for night in 10..30 {
        folder = node.add(LAPTOP, night, from(&folder));
        assert_eq!(node.heads(), [[2, night]]);
    }
    node.add(NAS, 3, from(&second));
    assert_eq!(node.heads(), [[3, 29]], "a restoration is no change that the NAS lacks");
}

#[test]
fn a_change_made_apart_stays_a_head_through_the_edits_of_all_machines() {
    let (mut node, first, mut current) = shared();
    node.add(LAPTOP, 3, from(&first));
    for size in 10..40 {
        let parent = if size % 4 == 3 { from(&current) } else { VersionParent::Edit(Box::new(current)) };
        current = node.add(LAPTOP + size as u8 % 3, size, parent);
        assert_eq!(node.heads(), [[size, 3]]);
    }
    node.add(SERVER, 40, VersionParent::Everything);
    assert_eq!(node.heads(), [[40]]);
}

#[test]
fn unrelated_machines_keep_ten_versions_each() {
    let mut node = NameReplica::default();
    let added: Vec<_> = (0..100).map(|size| node.add(size as u8 % 5, size, VersionParent::Unknown)).collect();
    assert_eq!((node.heads().len(), node.kept().len()), (5, 50));
    node.supersede(0, &added[99], true);
    for size in 100..120 {
        node.add(0, size, VersionParent::Unknown);
    }
    assert_eq!(node.heads(), [[119], [98], [97], [96]], "a machine removes another's and goes on with its own");
}

#[test]
fn a_removal_goes_on_hiding_the_versions_of_an_absent_machine() {
    let (mut node, _, second) = shared();
    node.supersede(SERVER, &second, true);
    assert_eq!(node.kept(), [2, 1]);
    node.expire(SERVER);
    node.expire(NAS);
    assert_eq!((node.heads().len(), node.name().timelines()[0].keepers()), (0, [peer(LAPTOP)].into()));
    node.expire(LAPTOP);
    assert!(node.kept().is_empty());
    assert_eq!(node.name().follow(&second).map(|pinned| pinned.size), Some(2));
}

#[test]
fn a_name_that_is_added_anew_outlasts_the_trash() {
    let (mut node, first, second) = shared();
    node.supersede(NAS, &second, true);
    let anew = node.add(NAS, 3, from(&second));
    assert_eq!((node.heads(), node.kept()), (vec![vec![3]], vec![3, 2, 1]));
    assert_eq!(node.name().follow(&first), Some(&anew));
    node.expire(NAS);
    assert_eq!((node.heads(), node.kept()), (vec![vec![3]], vec![3, 1]));
    node.expire(LAPTOP);
    node.expire(NAS);
    assert!(!node.name().timelines().iter().any(Timeline::is_in_trash));
    node.add(LAPTOP, 4, from(&first));
    assert_eq!(node.heads(), [[3, 4]]);
}

#[test]
fn a_change_that_the_remover_did_not_know_cancels_the_removal() {
    let (mut node, _, second) = shared();
    let offline = node.clone().add(LAPTOP, 3, from(&second));
    node.supersede(NAS, &second, true);
    node.merge(&offline);
    assert_eq!((node.expire(NAS), node.heads()), (None, vec![vec![3]]));
}

#[test]
fn an_excluded_machine_replaces_nothing_unless_a_member_adopts_it() {
    let (mut node, _, second) = shared();
    let without_nas = |node: &NameReplica| heads(&SharedName::new(node.all(), |publisher| *publisher == peer(NAS)));
    assert_eq!(without_nas(&node), [[1]]);
    let adopted = node.merge(&node.name().adopt(peer(SERVER), &second).expect("a number is left"));
    node.add(NAS, 666, VersionParent::Everything);
    assert_eq!(without_nas(&node), [[2]]);
    node.supersede(NAS, &adopted, true);
    assert_eq!(without_nas(&node), [[2]]);
}

#[test]
fn a_huge_number_neither_wins_nor_uses_the_numbers_up() {
    let (mut node, _, second) = shared();
    let forged = node.clone().add(SERVER, 666, VersionParent::Everything);
    node.merge(&Publication { version: u64::MAX, ..forged });
    assert_eq!((node.add(NAS, 3, from(&second)).version, node.heads()), (3, vec![vec![3]]));
}

#[test]
fn more_machines_than_fit_share_one_history() {
    let (mut node, _, mut last) = shared();
    for size in 3..200 {
        let machine = size as u8 % 70;
        last = node.add(machine, size, from(&last));
        assert_eq!(node.heads(), [[size]]);
        let sealed = Publication { wrapped_key: Some([7; WRAPPED_BYTES]), ..last.clone() };
        let signed = SignedPublication::sign(&keypair(machine), "net", sealed).expect("it fits");
        assert_eq!(SignedPublication::decode("net", signed.bytes()), Ok(signed));
    }
    assert_eq!(last.lineage.continues.len(), 43);
}

#[test]
fn lineage_has_one_encoding() {
    let (one, two) = (ShortPublisher([1; 8]), ShortPublisher([2; 8]));
    let lineage = Lineage {
        origins: [TimelineOrigin { founder: one, generation: 1 }].into(),
        continues: [(one, 5), (two, 300)].into(),
        spares: [(two, 4)].into(),
        yields: true,
        trash: false,
        ..Lineage::default()
    };
    let golden = [&[3, 1, 1][..], &[2; 8], &[4, 1], &[1; 8], &[1, 2], &[1; 8], &[5], &[2; 8], &[0xac, 2]].concat();
    assert_eq!(lineage.encode(), golden);
    assert_eq!(Lineage::decode(&[&golden[..], b"later"].concat()), Some((lineage, &b"later"[..])));
    for odd in [&golden[..20], &[3, 0, 0, 0, 0], &[3, 5, 0, 0, 0], &[3, 1, 0x80, 0, 0, 0], &[3, 1, 0, 0xff, 0x7f]] {
        let signed = SignedPublication::sign_extended(&keypair(1), "net", publication(1), odd).expect("it fits");
        assert_eq!(SignedPublication::decode("net", signed.bytes()), Ok(signed), "{odd:?} is skipped");
    }
}

#[test]
fn a_copy_from_an_earlier_network_and_its_original_are_one_version() {
    let mut old = NameReplica::default();
    let original = old.add(LAPTOP, 1, VersionParent::Unknown);
    let lineage = Lineage { origins: original.origins(), continues: [original.place()].into(), ..Lineage::default() };
    let mut new = NameReplica::default();
    let copy = new.merge(&Publication { publisher: peer(NAS), lineage, ..original.clone() });
    let united =
        |old: &NameReplica, new: &NameReplica| heads(&SharedName::new([old.all(), new.all()].concat(), |_| false));
    assert_eq!(united(&old, &new), [[1]]);
    for (machine, version, side, other) in [(LAPTOP, &original, &old, &new), (NAS, &copy, &new, &old)] {
        let mut edited = side.clone();
        edited.add(machine, 2, from(version));
        assert_eq!(united(&edited, other), [[2]]);
        let mut removed = side.clone();
        removed.supersede(machine, version, true);
        assert_eq!(united(&removed, other).concat(), [0; 0]);
    }
}

#[test]
fn machine_that_wrote_to_two_namesakes_names_the_one_that_is_listed_under_it() {
    let mut node = NameReplica::default();
    let [nas, laptop] = [(NAS, 1), (LAPTOP, 2)].map(|(machine, size)| node.merge(&content(machine, size)));
    let edited = node.add(SERVER, 3, from(&nas));
    let listed = node.add(SERVER, 4, from(&laptop));
    node.add(NAS, 5, from(&edited));
    let name = node.name();
    assert_eq!(name.active().count(), 2);
    assert_eq!(name.timeline_by(&peer(SERVER)).map(Timeline::current), Some(&listed));
}

#[test]
fn reference_means_the_listed_namesake_even_if_the_machine_started_the_other() {
    let mut node = NameReplica::default();
    let [nas, laptop] = [(NAS, 1), (LAPTOP, 2)].map(|(machine, size)| node.merge(&content(machine, size)));
    let started = node.add(SERVER, 3, from(&nas));
    let listed = node.add(NAS, 4, from(&laptop));
    let name = node.name();
    assert_eq!(name.timeline_by(&peer(NAS)).map(Timeline::current), Some(&started));
    for (machine, version) in [(NAS, &listed), (SERVER, &started), (LAPTOP, &listed)] {
        assert_eq!(name.timeline_listed_under(&peer(machine)).map(Timeline::current), Some(version));
    }
}
