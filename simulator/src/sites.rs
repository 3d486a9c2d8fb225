//! Simulates private networks at several sites, with small disks, partitions, changed labels and long outages.

use std::{collections::BTreeSet, time::Duration};

use p2p_protocol::{
    Key,
    rng::SeededRng,
    site::{
        Location, Site, SiteId,
        evidence::{Witness, covering_groups},
    },
};

use crate::{
    homes::home_settings,
    node::{Disk, Node, NodeId, NodeTraits},
    stats::RunStats,
    trace::{CHUNK_BYTES, TraceEvent},
    world::World,
};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Number of days with random events.
const BUSY_DAYS: u32 = 3;
/// Upper bound on the total number of chunks in all adds.
const CHUNKS: usize = 120;

/// Returns the id of the site `name`.
///
/// # Panics
/// Panics if the name is not valid.
pub fn site(name: &str) -> SiteId {
    name.parse::<Site>().expect("a valid name").id()
}

/// Runs the network generated from `seed`, and returns its counters or the first invariant violation.
///
/// # Errors
/// Fails if a deletion left a chunk at one site, if the machines' reports wrongly show that a site can be lost, if a
/// chunk stays at one site although another has space, or if chunks keep moving in a quiet network.
pub fn run(seed: u64) -> Result<RunStats, String> {
    let mut rng = SeededRng::new(seed);
    let mut world = World::new(rng.next_u64(), home_settings());
    let sites = [SiteId::HOME, site("cottage"), site("office")];
    let at_home = 2 + rng.below(16);
    let machines = at_home + 1 + rng.below(3);
    let copies = 2 + rng.below(2);
    for number in 0..machines {
        let is_laptop = number < at_home && rng.below(5) == 0;
        let place =
            if number < at_home { (!is_laptop).then_some(SiteId::HOME) } else { Some(sites[1 + rng.below(4) / 3]) };
        let chunks = if rng.below(2) == 0 { 10 + rng.below(CHUNKS) } else { 10 * CHUNKS };
        world.join_site(place, NodeTraits { is_laptop, is_archive: false }, chunks as u64);
    }
    let any_time = |rng: &mut SeededRng| HOUR + rng.duration_below(DAY * BUSY_DAYS);
    for _ in 0..8 {
        let add = TraceEvent::Add(rng.below(machines), 1 + rng.below(CHUNKS / 4), copies as u8, Duration::ZERO);
        world.schedule(any_time(&mut rng), add);
    }
    let mut calm = DAY * (BUSY_DAYS + 1);
    for _ in 0..rng.below(8) {
        let node = rng.below(machines);
        let at = any_time(&mut rng);
        let later = at + rng.duration_below(DAY / 2);
        let events = match rng.below(8) {
            0 => vec![(at, TraceEvent::Remove(rng.below(8) as u32))],
            1 => vec![(at, TraceEvent::Relabel(node, sites[rng.below(3)]))],
            2 => vec![(at, TraceEvent::Partition((at_home..machines).collect())), (later, TraceEvent::Heal)],
            3 => vec![(at, TraceEvent::Fill(node, 1)), (later, TraceEvent::Grow(node))],
            4 if rng.below(3) == 0 => {
                calm = 21 * DAY;
                (at_home..machines).map(|far| (at, TraceEvent::Stop(far))).collect()
            }
            _ => vec![(at, TraceEvent::Stop(node)), (later, TraceEvent::Start(node))],
        };
        events.into_iter().for_each(|(at, event)| world.schedule(at, event));
    }
    (0..machines).for_each(|node| world.schedule(calm, TraceEvent::Start(node)));
    while world.now() < calm + 2 * DAY && world.model.violation.is_none() {
        world.run(world.now() + 3 * HOUR);
        world.check_evidence(&sites);
    }
    world.check_spread_settled();
    let pulls = world.stats.pulls;
    world.run(world.now() + 2 * DAY);
    if world.stats.pulls > pulls {
        world.model.fail(format!("a quiet network fetched {} chunks", world.stats.pulls - pulls));
    }
    world.model.violation.map_or(Ok(world.stats), Err)
}

impl World {
    /// Adds a machine at `site` with space for this many `chunks`.
    pub fn join_site(&mut self, site: Option<SiteId>, traits: NodeTraits, chunks: u64) -> NodeId {
        let disk = Disk { capacity: chunks * u64::from(CHUNK_BYTES), ..Disk::default() };
        let location = Location { site, computer: None };
        let node = Node { traits, disk, location, ..Node::new(&mut self.rng) };
        self.add_node(node, None)
    }

    pub(crate) fn relabel(&mut self, id: NodeId, site: SiteId) {
        self.stop(id);
        self.nodes[id].location.site = Some(site);
        self.start(id);
    }

    /// Returns the sites at which a chunk has a copy.
    pub fn sites_of(&self, key: &Key) -> BTreeSet<SiteId> {
        self.model.holders(key).filter_map(|holder| self.nodes[holder].location.site).collect()
    }

    /// Checks that the eviction of a chunk by node `id` has not left it at one other site.
    pub(crate) fn check_spread_kept(&mut self, id: NodeId, key: &Key) {
        let left = self.sites_of(key);
        let was_needed = self.nodes[id].location.site.is_some_and(|own| left.len() == 1 && !left.contains(&own));
        // A machine that has not seen another site for days relies on laptops, as in a network without sites.
        let knows_sites = self.view(id).is_some_and(|view| view.has_labels());
        if was_needed && knows_sites && self.model.wanted_copies(key) > 1 {
            self.model.fail(format!("at {} s node {id} evicted {key:?}, which leaves one site", self.now.as_secs()));
        }
    }

    /// Returns whether the running machines' completions of the newest catalogue show that `site` can be lost.
    pub fn can_be_lost(&self, site: SiteId) -> bool {
        let catalogues = BTreeSet::from_iter(self.nodes.iter().map(|node| node.disk.catalogue.fingerprint()));
        let completions = Vec::from_iter(self.nodes.iter().filter_map(|node| {
            let running = node.running.as_ref().filter(|running| running.indexer.is_idle() && running.discovered)?;
            Some((node.peer, node.location.site?, running.repair.completion([0; 16])?))
        }));
        let witnesses =
            completions.iter().map(|(peer, site, completion)| Witness { peer: *peer, site: *site, completion });
        let storing = Vec::from_iter(self.nodes.iter().map(|node| node.peer));
        catalogues.len() == 1 && !covering_groups(site, &Vec::from_iter(witnesses), &storing).is_empty()
    }

    /// Returns the number of live chunks that have no copy at a site other than `site`.
    pub fn lost_with(&self, site: SiteId) -> usize {
        self.model.live().filter(|(key, _)| self.sites_of(key).iter().all(|other| *other == site)).count()
    }

    fn check_evidence(&mut self, sites: &[SiteId]) {
        for site in sites {
            if self.can_be_lost(*site) && self.lost_with(*site) > 0 {
                self.model.fail(format!("at {} s {site:?} can be lost, but has the only copies", self.now.as_secs()));
            }
        }
    }

    /// Checks that each chunk is outside every site, unless all machines outside that site are full.
    fn check_spread_settled(&mut self) {
        for site in BTreeSet::from_iter(self.nodes.iter().filter_map(|node| node.location.site)) {
            let mut outside = self.nodes.iter().filter(|node| node.location.site.is_some_and(|other| other != site));
            let has_space = outside.any(|node| !node.flags().full);
            if has_space && (self.lost_with(site) > 0 || !self.can_be_lost(site)) {
                self.model.fail(format!("{} chunks are only at {site:?}, or that is not known", self.lost_with(site)));
            }
        }
    }
}
