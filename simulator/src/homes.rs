//! Simulates home networks: private networks of unequal machines, with small disks, laptops that sleep, and archives.

use std::time::Duration;

use p2p_protocol::{
    Key,
    replication::{RepairConfig, RepairInput},
    rng::SeededRng,
};

use crate::{
    node::{Disk, Node, NodeId, NodeTraits},
    stats::RunStats,
    trace::TraceEvent,
    world::{World, quick_settings},
};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Number of days with random events, and number of quiet days afterwards in which all machines run.
const BUSY_DAYS: u32 = 4;
const CALM_DAYS: u32 = 2;
/// Upper bound on the total number of chunks in all adds.
const CHUNKS: usize = 160;

/// Returns the settings of a private network.
pub fn home_settings() -> RepairConfig {
    RepairConfig { is_private: true, newcomer: Duration::ZERO, ..quick_settings() }
}

/// Runs the home network generated from `seed`, and returns its counters or the first invariant violation.
///
/// # Errors
/// Fails if a needed copy was deleted, or if copies are missing at the end although a machine has free space.
pub fn run(seed: u64) -> Result<RunStats, String> {
    let mut rng = SeededRng::new(seed);
    let mut world = World::new(rng.next_u64(), home_settings());
    let machines = 3 + rng.below(10);
    let copies = 2 + rng.below(2);
    let share = (CHUNKS * copies / machines) as u64 * u64::from(crate::trace::CHUNK_BYTES);
    for _ in 0..machines {
        let is_archive = rng.below(7) == 0;
        let traits = NodeTraits { is_archive, is_laptop: !is_archive && rng.below(3) == 0 };
        let capacity = if rng.below(3) == 0 { u64::MAX } else { share * (10 + rng.below(110) as u64) / 100 };
        let node = world.join_home(traits, capacity);
        if traits.is_laptop {
            schedule_nights(&mut world, &mut rng, node);
        }
    }
    for _ in 0..8 {
        let add = TraceEvent::Add(rng.below(machines), 1 + rng.below(CHUNKS / 8 * 3 / 2), copies as u8, Duration::ZERO);
        world.schedule(HOUR + rng.duration_below(DAY * BUSY_DAYS), add);
    }
    for _ in 0..rng.below(6) {
        let (node, at) = (rng.below(machines), HOUR + rng.duration_below(DAY * BUSY_DAYS));
        match rng.below(4) {
            0 => world.schedule(at, TraceEvent::Remove(rng.below(8) as u32)),
            1 => world.schedule(at, TraceEvent::Wipe(node)),
            _ => {
                world.schedule(at, TraceEvent::Stop(node));
                world.schedule(at + rng.duration_below(DAY / 2), TraceEvent::Start(node));
            }
        }
    }
    let calm = DAY * (BUSY_DAYS + 1);
    (0..machines).for_each(|node| world.schedule(calm, TraceEvent::Start(node)));
    world.run(calm + DAY * CALM_DAYS);
    world.check_home_settled();
    world.model.violation.map_or(Ok(world.stats), Err)
}

/// Schedules a laptop's sleep. It sleeps every night, and sometimes stays asleep for a day or more.
fn schedule_nights(world: &mut World, rng: &mut SeededRng, laptop: NodeId) {
    for day in 0..BUSY_DAYS {
        let evening = DAY * day + 12 * HOUR + rng.duration_below(3 * HOUR);
        world.schedule(evening, TraceEvent::Stop(laptop));
        if rng.below(3) > 0 {
            world.schedule(evening + rng.jitter(10 * HOUR, 0.3), TraceEvent::Start(laptop));
        }
    }
}

impl World {
    /// Adds a machine with an empty disk of `capacity` bytes.
    pub fn join_home(&mut self, traits: NodeTraits, capacity: u64) -> NodeId {
        let node = Node { traits, disk: Disk { capacity, ..Disk::default() }, ..Node::new(&mut self.rng) };
        self.add_node(node, None)
    }

    /// Tells the restarted node `id` what its peer cache and saved status reports would say about `other`: when they
    /// first met, and whether `other` is a laptop.
    pub(crate) fn recall(&mut self, id: NodeId, other: NodeId) {
        let Node { peer, joined, down_since, traits, .. } = self.nodes[other];
        self.send(id, RepairInput::Met(peer, self.now - joined.max(self.nodes[id].joined)));
        if traits.is_laptop {
            self.send(id, RepairInput::Sleeps(peer, Some(down_since.map_or(Duration::ZERO, |since| self.now - since))));
        }
    }

    /// Checks that an eviction in a private network was not made by an archive, and has left all wanted copies. The
    /// count is exact because home networks have no lying nodes, and all their content wants the same number of copies.
    pub(crate) fn check_eviction_at_home(&mut self, id: NodeId, key: &Key) {
        let left = self.model.copies(key);
        if self.settings.is_private && (self.nodes[id].traits.is_archive || left < self.model.wanted_copies(key)) {
            self.model
                .fail(format!("at {} s node {id} evicted {key:?}, which leaves {left} copies", self.now.as_secs()));
        }
    }

    /// Checks that every archive with free space holds all live chunks, and that no chunk lacks a copy while another
    /// machine has free space for it.
    pub(crate) fn check_home_settled(&mut self) {
        let live: Vec<(Key, u8)> = self.model.live().map(|(key, copies)| (*key, copies)).collect();
        for (id, node) in self.nodes.iter().enumerate() {
            if node.running.as_ref().is_none_or(|running| running.repair.is_full()) {
                continue;
            }
            let is_due = |key: &Key, copies: u8| node.traits.is_archive || self.model.copies(key) < usize::from(copies);
            if let Some((key, _)) = live.iter().find(|(key, copies)| !node.disk.holds(key) && is_due(key, *copies)) {
                let copies = self.model.copies(key);
                return self
                    .model
                    .fail(format!("{key:?} has {copies} copies, and node {id} has room: {:?}", node.traits));
            }
        }
    }
}
