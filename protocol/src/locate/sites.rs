//! Orders the peers for writes and reads so that neither waits for a slow line to another site.

use std::collections::{BTreeMap, BTreeSet};

use libp2p_identity::PeerId;

use super::LocateTable;
use crate::{
    placement::ReplicaSet,
    site::{Location, SiteId},
};

/// What a node knows about the sites of the storing machines, whether or not they are connected.
#[derive(Debug, Default)]
pub(super) struct KnownSites {
    own: Location,
    /// The locations in the storing members' status reports.
    reported: BTreeMap<PeerId, Location>,
    /// Whether a storing machine without a battery is at `home`. Unlabelled laptops are then treated as being there;
    /// otherwise they fit in with any site.
    has_home: bool,
    pub(super) has_other_site: bool,
    /// The sites of the other storing machines.
    of_others: BTreeSet<SiteId>,
    /// Whether a machine that can accept chunks now is at a site other than `home`.
    pub(super) has_labels: bool,
}

impl KnownSites {
    fn is_own_site(&self, other: Location) -> bool {
        let site_of = |location: Location| location.site.or(self.has_home.then_some(SiteId::HOME));
        site_of(self.own).zip(site_of(other)).is_none_or(|(own, other)| own == other)
    }
}

impl LocateTable {
    /// Sets this node's location.
    #[must_use]
    pub fn at(mut self, own: Location) -> Self {
        self.sites.own = own;
        self.update_sites();
        self
    }

    /// Sets the locations that the storing members have reported, which are known even for members that have been
    /// offline for long. Returns whether any has changed.
    pub fn set_reported_locations(&mut self, reported: BTreeMap<PeerId, Location>) -> bool {
        if self.sites.reported == reported {
            return false;
        }
        for (peer, known) in self.known.iter_mut().filter(|(_, known)| known.epoch.is_none()) {
            known.status.location = reported.get(peer).copied().unwrap_or_default();
        }
        self.sites.reported = reported;
        self.update_sites();
        true
    }

    pub(super) fn update_sites(&mut self) {
        let greeted = self.storing().map(|(_, known)| known.status.location);
        let reported = self.sites.reported.iter().filter(|(peer, _)| !self.known.contains_key(peer));
        let mut all = Vec::from_iter(greeted.chain(reported.map(|(_, location)| *location)));
        self.sites.of_others = all.iter().filter_map(|location| location.site).collect();
        let own = self.includes_local().then_some(self.sites.own);
        all.extend(own);
        let connected = Vec::from_iter(self.connected_locations().map(|(_, location)| location).chain(own));
        self.sites.has_labels = connected.iter().any(Location::is_labelled);
        self.sites.has_home = all.iter().any(|location| location.site == Some(SiteId::HOME));
        self.sites.has_other_site = all.iter().any(|location| !self.sites.is_own_site(*location));
    }

    /// Yields the connected storing peers that are not draining, with whether each is full.
    fn connected_locations(&self) -> impl Iterator<Item = (bool, Location)> {
        let connected = self.storing().filter(|(_, known)| known.connected);
        connected.map(|(_, known)| (known.status.full, known.status.location))
    }

    /// Returns whether a storing machine is at another site than this node.
    pub fn has_other_site(&self) -> bool {
        self.sites.has_other_site
    }

    /// Counts the sites that have a storing machine.
    pub fn storing_sites(&self) -> usize {
        let own = self.sites.own.site.filter(|own| self.includes_local() && !self.sites.of_others.contains(own));
        self.sites.of_others.len() + usize::from(own.is_some())
    }

    /// Returns the sites of the other storing machines, connected or not.
    pub fn other_machines_sites(&self) -> Vec<SiteId> {
        self.sites.of_others.iter().copied().collect()
    }

    /// Returns the location of a peer or of this node.
    pub fn location(&self, peer: &PeerId) -> Location {
        match self.known.get(peer) {
            Some(known) => known.status.location,
            None if *peer == self.id => self.sites.own,
            None => Location::UNKNOWN,
        }
    }

    /// Returns whether `peer` is known to be at another site than this node.
    pub fn is_elsewhere(&self, peer: &PeerId) -> bool {
        !self.sites.is_own_site(self.location(peer))
    }

    /// Returns the known peers that are at another site than this node.
    pub fn peers_elsewhere(&self) -> Vec<PeerId> {
        self.known.keys().copied().filter(|peer| self.is_elsewhere(peer)).collect()
    }

    /// Begins the replica set of a chunk with `wanted` copies.
    pub fn replica_set(&self, wanted: usize) -> ReplicaSet {
        ReplicaSet::new(wanted, self.sites.has_labels)
    }

    /// Returns for how many of `wanted` copies a write waits: those that this node's site has space for, but at least
    /// two. If the site cannot store any, the write waits for all copies elsewhere. `is_full` refers to this node.
    pub fn write_quorum(&self, wanted: u8, is_full: bool) -> u8 {
        let own = self.includes_local().then_some((is_full, self.sites.own));
        let machines = self.connected_locations().chain(own);
        match machines.filter(|(is_full, location)| !is_full && self.sites.is_own_site(*location)).count() {
            nearby @ 1.. if self.sites.has_other_site => usize::from(wanted).min(nearby.max(2)) as u8,
            _ => wanted,
        }
    }

    /// Reorders `candidates`, nearest first, for a write that waits for `quorum` copies. The peers with space at this
    /// node's site come first, and the first `quorum` peers are on two computers if that is possible.
    pub fn order_for_write(&self, candidates: &mut [PeerId], quorum: usize) {
        if self.sites.has_other_site {
            let is_full = |peer: &PeerId| self.known.get(peer).is_some_and(|known| known.status.full);
            candidates.sort_by_cached_key(|peer| is_full(peer) || self.is_elsewhere(peer));
        }
        let computer = |peer: &PeerId| self.location(peer).computer;
        let Some(first) = candidates.first().and_then(computer).filter(|_| quorum > 1) else { return };
        let other = candidates.iter().position(|peer| computer(peer) != Some(first));
        if let Some(rank) = other.filter(|rank| *rank >= quorum) {
            candidates[quorum - 1..=rank].rotate_right(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::{Label, replication::PeerFlags, site::location};

    /// Returns the ranks of the peers that a light writer at `own` waits for. A `!` marks a full machine.
    fn awaited(own: &str, places: &str, wanted: u8) -> Vec<usize> {
        let mut table = LocateTable::new(PeerId::random(), false).at(location(own));
        let mut peers = Vec::new();
        for place in places.split(' ') {
            let flags = PeerFlags {
                storing: true,
                full: place.ends_with('!'),
                location: location(place.trim_end_matches('!')),
                ..PeerFlags::default()
            };
            let peer = PeerId::random();
            table.on_handshake(Instant::now(), (peer, Label::default()), 1, true, flags);
            peers.push(peer);
        }
        let quorum = table.write_quorum(wanted, false).into();
        let mut order = peers.clone();
        table.order_for_write(&mut order, quorum);
        order.iter().take(quorum).filter_map(|peer| peers.iter().position(|other| other == peer)).collect()
    }

    #[test]
    fn write_waits_for_its_own_site_and_for_two_computers() {
        for (own, places, wanted, expected) in [
            ("home", "home/a home/b! home/c home/d", 3, &[0, 1, 2][..]),
            ("home", "far/a home/b far/c home/d home/e", 3, &[1, 3, 4]),
            ("home", "far/a home/b home/c", 3, &[1, 2]),
            ("home", "far/a home/b! home/c home/d", 3, &[2, 3]),
            ("home", "far/a far/b home/c", 3, &[2, 0]),
            ("home", "far/a home/b", 1, &[1]),
            ("cafe", "far/a home/b far/c home/d", 3, &[0, 1, 2]),
            ("home", "home/a home/a home/a home/b", 2, &[0, 3]),
            ("home", "home/a home/a far/b", 3, &[0, 2]),
            // An unlabelled laptop is at home, if there is one.
            ("", "far/a home/b /c", 3, &[1, 2]),
            ("far", "/a far/b home/c far/d", 3, &[1, 3]),
            ("", "office/a /b office/c", 3, &[0, 1, 2]),
        ] {
            assert_eq!(awaited(own, places, wanted), expected, "{own}: {places}");
        }
    }
}
