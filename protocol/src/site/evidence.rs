//! Decides from the machines' reports whether everything has a copy outside a site.
//!
//! Of the machines outside a site, the one nearest to a chunk is always assigned that chunk: the nearer holders are all
//! inside the site or at no site, so it widens their [`ReplicaSet`](crate::placement::ReplicaSet). The site can
//! therefore be lost once a group of outside machines holds all that is assigned to it, provided that each of them
//! relied on no outside machine beyond the group. What they assumed about the site itself does not matter.

use std::collections::BTreeMap;

use libp2p_identity::PeerId;
use serde::{Deserialize, Serialize};

use super::{SiteId, short_hash};
use crate::{
    key::Key,
    placement::STAND_INS,
    replication::{KeyRangeSet, peer_rank::PeerRank},
};

/// The machines on which a node relied when it worked out its assigned chunks, as one sum of hashes for each site.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct AssumedMembers(BTreeMap<SiteId, u64>);

impl AssumedMembers {
    /// Sums up `members`.
    pub fn of(members: impl IntoIterator<Item = (PeerId, SiteId)>) -> Self {
        let mut sums = BTreeMap::<_, u64>::new();
        for (peer, site) in members {
            let sum = sums.entry(site).or_default();
            *sum = sum.wrapping_add(short_hash(&[&peer.to_bytes(), &site.0.get().to_be_bytes()]).get());
        }
        Self(sums)
    }

    fn outside(&self, site: SiteId) -> u64 {
        self.0.iter().filter(|(other, _)| **other != site).fold(0, |all, (_, sum)| all.wrapping_add(*sum))
    }
}

/// A machine's claim that it held all its assigned chunks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Completion {
    /// The fingerprint of the catalogue that the claim covers.
    pub catalogue: [u8; 16],
    /// The storing machines with space that it counted on, including itself.
    pub members: AssumedMembers,
    /// Whether it takes chunks however many peers are nearer to them.
    pub reaches_all: bool,
}

/// A storing machine with its present site and its last completion.
#[derive(Clone, Copy, Debug)]
pub struct Witness<'a> {
    /// The machine.
    pub peer: PeerId,
    /// Where it is now.
    pub site: SiteId,
    /// Its last completion.
    pub completion: &'a Completion,
}

/// Returns each group of `witnesses` outside `site` whose members together held every chunk that has two or more
/// copies. `storing` holds all storing machines.
pub fn covering_groups(site: SiteId, witnesses: &[Witness<'_>], storing: &[PeerId]) -> Vec<Vec<PeerId>> {
    let mut groups = BTreeMap::<u64, Vec<_>>::new();
    for witness in witnesses.iter().filter(|witness| witness.site != site) {
        groups.entry(witness.completion.members.outside(site)).or_default().push(witness);
    }
    let mut covering = Vec::new();
    for (assumed, group) in groups {
        let peers = Vec::from_iter(group.iter().map(|witness| witness.peer));
        let actual = AssumedMembers::of(group.iter().map(|witness| (witness.peer, witness.site)));
        let reaches_all = group.iter().all(|witness| witness.completion.reaches_all);
        if actual.outside(site) == assumed && (reaches_all || is_near_every_key(&peers, storing)) {
            covering.push(peers);
        }
    }
    covering
}

/// Returns whether, for every key, one of `group` is near enough to be assigned a chunk with two copies.
fn is_near_every_key(group: &[PeerId], storing: &[PeerId]) -> bool {
    let keys = Vec::from_iter(storing.iter().map(Key::from));
    let reached = group.iter().map(|peer| PeerRank::new(Key::from(peer), &keys).within(2 + STAND_INS));
    reached.fold(KeyRangeSet::all(), |left, ranges| left.difference(&ranges)).is_empty()
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;

    use super::*;
    use crate::site::location;

    fn peer(seed: u8) -> PeerId {
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id()
    }

    fn site(name: &str) -> SiteId {
        location(name).site.expect("a name")
    }

    type Machine = (u8, &'static str);

    /// Returns the groups that cover `home`. Each report is a machine with the members that it assumed.
    fn groups(reports: &[(Machine, &[Machine])], reaches_all: bool, machines: u8) -> Vec<Vec<PeerId>> {
        let completion = |assumed: &[Machine]| Completion {
            catalogue: [0; 16],
            members: AssumedMembers::of(assumed.iter().map(|(seed, name)| (peer(*seed), site(name)))),
            reaches_all,
        };
        let completions = Vec::from_iter(reports.iter().map(|(_, assumed)| completion(assumed)));
        let witnesses =
            Vec::from_iter(reports.iter().zip(&completions).map(|(((seed, name), _), completion)| Witness {
                peer: peer(*seed),
                site: site(name),
                completion,
            }));
        covering_groups(SiteId::HOME, &witnesses, &Vec::from_iter((0..machines).map(peer)))
    }

    #[test]
    fn group_must_be_exactly_the_outside_machines_that_it_assumed() {
        const NAS: Machine = (0, "home");
        const PI: Machine = (1, "cottage");
        const VPS: Machine = (2, "cloud");
        let all: &[Machine] = &[NAS, PI, VPS];
        let both = vec![peer(1), peer(2)];
        assert_eq!(groups(&[(NAS, all), (PI, all), (VPS, all)], true, 3), [&both[..]]);
        assert_eq!(groups(&[(PI, all), (VPS, &[PI, VPS])], true, 3), [both], "the lost site does not matter");
        assert!(groups(&[(NAS, all), (PI, all)], true, 3).is_empty(), "a machine that it relied on is silent");
        assert_eq!(groups(&[(PI, &[NAS, PI]), (VPS, all)], true, 3), [[peer(1)]], "one has taken over");
        assert!(groups(&[(PI, all), ((2, "home"), all)], true, 3).is_empty(), "one has moved into the site");
    }

    #[test]
    fn few_far_machines_cannot_cover_a_crowded_network() {
        const PI: Machine = (1, "cottage");
        assert_eq!(groups(&[(PI, &[PI])], false, 14).len(), 1);
        assert!(groups(&[(PI, &[PI])], false, 100).is_empty());
    }
}
