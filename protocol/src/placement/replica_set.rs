//! Decides who holds a chunk: its k nearest peers, and each further peer that spreads it over a second site or
//! computer.
//!
//! Whether a peer holds a chunk depends only on the peers nearer to the chunk. Machines therefore need no agreement,
//! and the nearest holder of a second site can never find the chunk redundant.

use libp2p_identity::PeerId;

use crate::site::{ComputerId, Location, SiteId};

/// How many distinct places of one kind the holders are in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Spread<T> {
    Nowhere,
    One(T),
    Several,
}

impl<T: Copy + PartialEq> Spread<T> {
    fn with(self, place: T) -> Self {
        match self {
            Self::Nowhere => Self::One(place),
            Self::One(only) if only == place => self,
            Self::One(_) | Self::Several => Self::Several,
        }
    }

    fn is_widened_by(self, place: Option<T>) -> bool {
        place.is_some_and(|place| self.with(place) != self)
    }
}

/// The holders of a chunk that have been counted so far. Placement, repair, eviction and hand-overs all ask it whether
/// one more machine is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaSet {
    wanted: usize,
    holders: usize,
    sites: Spread<SiteId>,
    computers: Spread<ComputerId>,
}

impl ReplicaSet {
    /// Begins the set of a chunk with `wanted` copies. `has_labels` is whether any storing machine is at a site other
    /// than `home`; if none is, laptops need no company from a machine that stays at home.
    pub fn new(wanted: usize, has_labels: bool) -> Self {
        let sites = if has_labels { Spread::Nowhere } else { Spread::One(SiteId::HOME) };
        Self { wanted, holders: 0, sites, computers: Spread::Nowhere }
    }

    /// Counts a holder.
    pub fn add(&mut self, holder: Location) {
        self.holders += 1;
        self.sites = holder.site.map_or(self.sites, |site| self.sites.with(site));
        // A computer that is not known is taken to be a separate one.
        self.computers = holder.computer.map_or(Spread::Several, |computer| self.computers.with(computer));
    }

    /// Returns the set with `holders` counted.
    #[must_use]
    pub fn with(mut self, holders: impl IntoIterator<Item = Location>) -> Self {
        holders.into_iter().for_each(|holder| self.add(holder));
        self
    }

    /// Returns the number of holders.
    pub fn copies(&self) -> usize {
        self.holders
    }

    /// Returns whether a machine at `location` must hold the chunk in addition to the holders so far.
    pub fn needs(&self, location: Location) -> bool {
        self.holders < self.wanted || self.is_widened_by(location)
    }

    /// Returns whether a machine at `location` would add a second site or a second computer. A single copy is never
    /// spread.
    pub fn is_widened_by(&self, location: Location) -> bool {
        self.wanted > 1 && (self.sites.is_widened_by(location.site) || self.computers.is_widened_by(location.computer))
    }

    /// Returns whether the holders are at two or more sites.
    pub fn spans_sites(&self) -> bool {
        self.sites == Spread::Several
    }

    /// Yields those of `ranked`, nearest first, that must hold the chunk.
    pub fn select(mut self, ranked: impl IntoIterator<Item = (PeerId, Location)>) -> impl Iterator<Item = PeerId> {
        ranked.into_iter().filter_map(move |(peer, location)| {
            let is_needed = self.needs(location);
            if is_needed {
                self.add(location);
            }
            is_needed.then_some(peer)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::site::location;

    /// Returns the ranks of the holders among machines at `places`, nearest first.
    fn holders(wanted: usize, places: &[Location]) -> Vec<usize> {
        let peers = Vec::from_iter(places.iter().map(|_| PeerId::random()));
        let set = ReplicaSet::new(wanted, places.iter().any(Location::is_labelled));
        let chosen = Vec::from_iter(set.select(peers.iter().copied().zip(places.iter().copied())));
        (0..places.len()).filter(|rank| chosen.contains(&peers[*rank])).collect()
    }

    #[test]
    fn extra_holder_is_the_nearest_at_a_second_site_or_computer() {
        for (wanted, places, expected) in [
            (3, "home/a home/b home/c home/d", &[0, 1, 2][..]),
            (3, "home/a home/b home/c home/d far/e far/f", &[0, 1, 2, 4]),
            (3, "home/a far/b home/c cloud/d", &[0, 1, 2]),
            (2, "far/a far/b far/c home/d", &[0, 1, 3]),
            (1, "home/a far/b", &[0]),
            (2, "home/a home/a home/a home/b home/c", &[0, 1, 3]),
            (2, "home/a home/a home/a", &[0, 1]),
            (2, "home home home/b", &[0, 1]),
            // Laptops have no site.
            (2, "/a /b home/c", &[0, 1]),
            (2, "office/a office/b /c", &[0, 1]),
            (2, "far/a /b home/c", &[0, 1, 2]),
            (2, "/a /b home/c home/d far/e", &[0, 1, 2, 4]),
        ] {
            assert_eq!(holders(wanted, &Vec::from_iter(places.split(' ').map(location))), expected, "{places}");
        }
    }

    proptest! {
        /// The evidence for `status` rests on this.
        #[test]
        fn nearest_machine_outside_any_site_is_a_holder(places in vec((0..4_usize, 0..4_u8), 1..20), wanted in 2..5_usize) {
            let names = ["", "home", "far", "cloud"];
            let places = Vec::from_iter(places.iter().map(|(site, computer)| location(&format!("{}/{computer}", names[*site]))));
            let chosen = holders(wanted, &places);
            for lost in places.iter().filter_map(|place| place.site) {
                let nearest = places.iter().position(|place| place.site.is_some_and(|site| site != lost));
                prop_assert!(nearest.is_none_or(|rank| chosen.contains(&rank)));
            }
        }
    }
}
