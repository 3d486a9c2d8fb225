//! Simulates office networks: private networks of a few large disks and many small ones. The small disks fill up, so
//! replicas must go to peers beyond the k + 12 nearest to their key.

use std::time::Duration;

use p2p_protocol::{placement, replication::RepairConfig, rng::SeededRng};

use crate::{
    homes::home_settings,
    node::NodeTraits,
    stats::RunStats,
    trace::{CHUNK_BYTES, TraceEvent},
    world::World,
};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const BUSY: Duration = Duration::from_secs(2 * 3600);
/// Length of the quiet period at the end. It lasts until the last machine has returned and seven more grace periods
/// have passed, so that a copy that wrongly lacks a reference would be freed.
const CALM: Duration = Duration::from_secs(6 * 3600);
const COPIES: u8 = 3;
const CHUNK: u64 = CHUNK_BYTES as u64;

/// Runs the office network generated from `seed`, and returns its counters.
///
/// # Errors
/// Fails if a needed copy was deleted, or if copies are missing at the end although a machine has free space.
pub fn run(seed: u64) -> Result<RunStats, String> {
    let mut rng = SeededRng::new(seed);
    // These periods are short, so that copies are freed and evicted within the run.
    let settings = RepairConfig { grace: HOUR / 2, audit_interval: HOUR / 2, probation: HOUR / 4, ..home_settings() };
    let mut world = World::new(rng.next_u64(), settings);
    let machines = 17 + rng.below(5);
    let large = 3 + rng.below(3);
    for number in 0..machines {
        world.join_home(NodeTraits::default(), CHUNK * if number < large { 999 } else { 1 + rng.below(4) as u64 });
    }
    for _ in 0..8 {
        let add = TraceEvent::Add(rng.below(machines), 1 + rng.below(12), COPIES, Duration::ZERO);
        world.schedule(MINUTE + rng.duration_below(BUSY), add);
    }
    for _ in 0..rng.below(8) {
        let among = if rng.below(2) == 0 { large } else { machines };
        let node = rng.below(among);
        let at = MINUTE + rng.duration_below(BUSY);
        let (first, then) = match rng.below(7) {
            0 => (TraceEvent::Remove(rng.below(8) as u32), None),
            1 => (TraceEvent::Wipe(node), None),
            2 => (TraceEvent::Grow(node), None),
            3 => (TraceEvent::Retire(node), Some(TraceEvent::Join)),
            4 => (TraceEvent::Drain(node), Some(TraceEvent::Retire(node))),
            _ => (TraceEvent::Stop(node), Some(TraceEvent::Start(node))),
        };
        world.schedule(at, first);
        if let Some(then) = then {
            world.schedule(at + rng.duration_below(HOUR), then);
        }
    }
    // A draining machine that held the last copy of a chunk was not allowed to leave, so all drains are cancelled.
    for node in 0..machines {
        world.schedule(BUSY + 2 * HOUR, TraceEvent::CancelDrain(node));
    }
    world.run(BUSY + CALM);
    world.check_home_settled();
    world.model.violation.map_or(Ok(world.stats), Err)
}

/// How much a network can store before an add first fails to get all its copies.
#[derive(Clone, Copy, Debug)]
pub struct UsableSpace {
    /// The fraction of the total disk capacity that fully replicated chunks occupy at that point.
    pub share: f64,
    /// The average number of peers that a reader must ask to find a chunk at that point.
    pub requests: f64,
}

/// Adds content to a network until an add lacks a copy. `disks` holds the capacity of each machine in chunks.
pub fn fill(seed: u64, disks: &[u64]) -> UsableSpace {
    let mut world = World::new(seed, home_settings());
    for chunks in disks {
        world.join_home(NodeTraits::default(), chunks * CHUNK);
    }
    // The writer has no capacity, so that it keeps no copies of its own adds.
    let writer = world.join_home(NodeTraits::default(), 0);
    let mut stored = 0;
    loop {
        world.schedule(world.now() + MINUTE, TraceEvent::Add(writer, 8, COPIES, Duration::ZERO));
        world.run(world.now() + MINUTE);
        let whole = world.model.live().filter(|(key, _)| world.model.copies(key) >= COPIES.into()).count();
        if whole < stored + 8 {
            break;
        }
        stored = whole;
    }
    let node = |peer: &_| &world.nodes[world.by_peer[peer]];
    let mut requests = 0;
    for (key, _) in world.model.live() {
        let asked = placement::sources(&world.members, key, usize::MAX, |peer| node(peer).flags().full);
        requests += 1 + asked.iter().take_while(|peer| !node(peer).disk.holds(key)).count();
    }
    UsableSpace {
        share: (stored * usize::from(COPIES)) as f64 / disks.iter().sum::<u64>() as f64,
        requests: requests as f64 / world.model.live().count() as f64,
    }
}
