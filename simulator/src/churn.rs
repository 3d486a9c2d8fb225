//! Runs a large network through days of churn and reports the cost.
//!
//! Each node runs the real state machines, but on a sample of the content. A simulated chunk represents many real
//! chunks, and its length is scaled so that repair takes a realistic time. A simulated file (a *root*) represents many
//! real files of its size, and is charged their total manifest cost. The reported figures are scaled to the whole
//! population.

use std::{fmt::Write as _, time::Duration};

use p2p_protocol::{replication::RepairConfig, rng::SeededRng};

use crate::{content::Sample, node::NodeId, sampled, world::World};

/// Size of a real chunk in bytes.
const CHUNK: u64 = 1 << 20;
/// Simulated chunks per node, and simulated roots in total.
const SAMPLES: u64 = 50;
const ROOTS: usize = 500;
/// Networks with more nodes than this use fewer samples, and estimate the cost of audits instead of simulating them.
const MAX_DETAILED_NODES: usize = 2000;
const FEWER_SAMPLES: u64 = 30;
const FEWER_ROOTS: usize = 100;
/// Maximum size of a simulated chunk. Lengths must fit in 32 bits, and fetching a larger chunk would be too coarse a
/// time step.
const MAX_SAMPLE_BYTES: u64 = 3 << 30;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Time for which the network runs without faults before measurement starts.
const WARM_UP: Duration = Duration::from_secs(12 * 3600);
/// Time for which the simulation continues after the last event, so that the last losses are repaired too.
const COOL_DOWN: Duration = Duration::from_secs(3 * 3600);
/// How long a restart takes.
const RESTART: Duration = Duration::from_secs(120);

/// Parameters of a churn simulation.
#[derive(Clone, PartialEq, Debug)]
pub struct ChurnPlan {
    /// Initial number of nodes.
    pub nodes: usize,
    /// Number of days measured.
    pub days: u32,
    /// Seed for all randomness.
    pub seed: u64,
    /// Copies of each chunk.
    pub replicas: u8,
    /// Total number of distinct 1 MiB chunks.
    pub chunks: u64,
    /// Mean number of chunks per file.
    pub chunks_per_file: u64,
    /// Permanent departures plus joins per day.
    pub departures_a_day: f64,
    /// Fraction of `departures_a_day` that are joins.
    pub joins: f64,
    /// Restarts per day, each shorter than the repair delay.
    pub restarts_a_day: f64,
    /// Fraction of nodes that sleep each night.
    pub sleepers: f64,
    /// Disks lost per day by nodes that keep their identity.
    pub wipes_a_day: f64,
    /// Disks per day that become full for half a day.
    pub full_a_day: f64,
    /// Files added per day. Half as many are removed.
    pub adds_a_day: f64,
}

impl ChurnPlan {
    /// Returns the default plan for a network of `nodes`.
    pub fn new(nodes: usize) -> Self {
        let all = nodes as f64;
        Self {
            nodes,
            days: 7,
            seed: 1,
            replicas: 3,
            chunks: 100_000 * nodes as u64,
            chunks_per_file: 1000,
            departures_a_day: all / 25.0,
            joins: 0.5,
            restarts_a_day: all / 7.0,
            sleepers: 0.1,
            wipes_a_day: all / 500.0,
            full_a_day: all / 500.0,
            adds_a_day: (all / 10.0).min(100.0),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum ChurnEvent {
    Join,
    Depart,
    Restart,
    Wipe,
    Fill,
    Add,
    Remove,
    Sleep(NodeId),
    Start(NodeId),
    Grow(NodeId),
}

/// Runs a plan and returns its deterministic report, one `name=value` per line.
pub fn run(plan: &ChurnPlan) -> String {
    let mut rng = SeededRng::new(plan.seed);
    let mut world = World::new(rng.next_u64(), RepairConfig::default());
    (world.protect_last_copy, world.closed_form_audits) = (false, plan.nodes > MAX_DETAILED_NODES);
    let scale = warm_up(&mut world, plan, &mut rng);
    let began = world.now();
    world.stats = crate::stats::RunStats { since: began, ..Default::default() };
    let mut schedule = schedule(plan, &mut rng);
    let mut added = Vec::new();
    while let Some((at, event)) = schedule.pop() {
        world.run(began + at);
        let mut later = |wait: Duration, event| {
            let index = schedule.partition_point(|(other, _)| *other > at + wait);
            schedule.insert(index, (at + wait, event));
        };
        let up: Vec<NodeId> = (0..world.nodes.len()).filter(|node| world.nodes[*node].is_up()).collect();
        let Some(&node) = up.get(rng.below(up.len())) else { break };
        match event {
            ChurnEvent::Join => {
                world.join();
            }
            ChurnEvent::Depart => world.depart(node),
            ChurnEvent::Restart => {
                world.stop(node);
                later(RESTART, ChurnEvent::Start(node));
            }
            ChurnEvent::Wipe => world.wipe(node),
            ChurnEvent::Fill => {
                world.set_capacity(node, world.nodes[node].disk.used);
                later(DAY / 2, ChurnEvent::Grow(node));
            }
            ChurnEvent::Grow(node) => world.set_capacity(node, u64::MAX),
            ChurnEvent::Add => {
                let chunks = sampled::sizes(&mut rng, 64, plan.chunks_per_file as f64)[0];
                let samples = (chunks * CHUNK).div_ceil(scale * CHUNK);
                let length = chunks * CHUNK / samples;
                let sample = Sample { files: 1, chunks };
                let root = world.make_sample(samples as usize, length as u32, sample);
                added.push(world.publications.len());
                world.begin_add(node, root, plan.replicas, Duration::from_secs(60));
            }
            ChurnEvent::Remove if !added.is_empty() => {
                let publication = added.swap_remove(rng.below(added.len()));
                world.withdraw(publication as u32);
            }
            ChurnEvent::Remove => {}
            ChurnEvent::Sleep(node) if world.nodes[node].is_up() => {
                world.stop(node);
                let night = Duration::from_secs(8 * 3600);
                later(rng.jitter(night, 0.2), ChurnEvent::Start(node));
            }
            ChurnEvent::Sleep(_) => {}
            ChurnEvent::Start(node) => world.start(node),
        }
    }
    world.run(began + DAY * plan.days + COOL_DOWN);
    report(&mut world, plan, scale)
}

/// Joins all nodes, places the content and waits for indexing. Returns the number of real chunks per simulated chunk.
fn warm_up(world: &mut World, plan: &ChurnPlan, rng: &mut SeededRng) -> u64 {
    for _ in 0..plan.nodes {
        world.join();
    }
    world.run(Duration::from_secs(30));
    let (samples, roots) =
        if plan.nodes > MAX_DETAILED_NODES { (FEWER_SAMPLES, FEWER_ROOTS) } else { (SAMPLES, ROOTS) };
    let files = (plan.chunks / plan.chunks_per_file.max(1)).max(1);
    let roots = roots.min(files as usize);
    let scale = plan.chunks.div_ceil(samples * plan.nodes as u64).clamp(1, MAX_SAMPLE_BYTES / CHUNK);
    for chunks in sampled::sizes(rng, roots, plan.chunks_per_file as f64) {
        let sample = Sample { files: files / roots as u64, chunks };
        let all = sample.files * chunks;
        let samples = all.div_ceil(scale);
        let root = world.make_sample(samples as usize, (all * CHUNK / samples) as u32, sample);
        world.place(rng.below(plan.nodes), root, plan.replicas);
    }
    world.run(WARM_UP);
    scale
}

/// Returns the events in reverse time order.
fn schedule(plan: &ChurnPlan, rng: &mut SeededRng) -> Vec<(Duration, ChurnEvent)> {
    let all = DAY * plan.days;
    let mut schedule = Vec::new();
    let rates = [
        (plan.departures_a_day * (1.0 - plan.joins), ChurnEvent::Depart),
        (plan.departures_a_day * plan.joins, ChurnEvent::Join),
        (plan.restarts_a_day, ChurnEvent::Restart),
        (plan.wipes_a_day, ChurnEvent::Wipe),
        (plan.full_a_day, ChurnEvent::Fill),
        (plan.adds_a_day, ChurnEvent::Add),
        (plan.adds_a_day / 2.0, ChurnEvent::Remove),
    ];
    for (rate, event) in rates {
        let count = (rate * f64::from(plan.days)).round() as u64;
        schedule.extend((0..count).map(|_| (rng.duration_below(all), event)));
    }
    let sleepers = (plan.sleepers * plan.nodes as f64).round() as usize;
    for _ in 0..sleepers {
        let node = rng.below(plan.nodes);
        for day in 0..plan.days {
            // All nodes that sleep at night stop within three hours of each other.
            let bed = Duration::from_secs(12 * 3600) + rng.duration_below(Duration::from_secs(3 * 3600));
            schedule.push((DAY * day + bed, ChurnEvent::Sleep(node)));
        }
    }
    schedule.sort_by_key(|(at, _)| std::cmp::Reverse(*at));
    schedule
}

/// Returns the number of chunks that theory expects to lose their last copy.
///
/// The model is a Markov chain over the remaining copies, where each of k fails at rate λ and is repaired at rate μ. A
/// single copy remains for the fraction k (λ/μ)^(k-1) of the time, and then fails at rate λ (Ramabhadran and Pasquale,
/// "Analysis of long-running replicated systems", 2006, for λ far below μ).
pub fn expected_losses(chunks: f64, days: f64, copies: u8, failures_a_day: f64, repair_days: f64) -> f64 {
    let k = f64::from(copies);
    chunks * days * k * failures_a_day * (failures_a_day * repair_days).powi(i32::from(copies) - 1)
}

fn report(world: &mut World, plan: &ChurnPlan, scale: u64) -> String {
    let days = f64::from(plan.days);
    let counted = world.now().saturating_sub(world.stats.since);
    let node_days = counted.as_secs_f64() / DAY.as_secs_f64() * plan.nodes as f64;
    let failures = (plan.departures_a_day * (1.0 - plan.joins) + plan.wipes_a_day) / plan.nodes as f64;
    let repair_days = world.stats.repair_mean() / DAY.as_secs_f64();
    let expected = expected_losses(plan.chunks as f64, days, plan.replicas, failures, repair_days);
    let (half, slow) = (world.stats.repair_percentile(50), world.stats.repair_percentile(99));
    let stats = &world.stats;
    let per_day = |all: u64| (all as f64 / node_days).round();
    let ratio = |part: u64, whole: u64| part as f64 / whole.max(1) as f64;
    let mut out = String::new();
    let mut line = |name: &str, value: String| {
        // Writing to a string cannot fail.
        let _ = writeln!(out, "{name}={value}");
    };
    line("lost", (stats.lost_bytes / CHUNK).to_string());
    line("lost_expected", format!("{expected:.3}"));
    line("repair_p50_s", format!("{half:.0}"));
    line("repair_p99_s", format!("{slow:.0}"));
    line("moved_per_lost", format!("{:.3}", ratio(stats.moved_for_losses(), stats.lost_copy_bytes)));
    line("restart_bytes", format!("{:.0}", ratio(stats.restart_bytes, stats.restarts)));
    line("manifest_bytes_per_node_day", per_day(stats.manifest_bytes).to_string());
    line("audit_bytes_per_node_day", per_day(stats.audit_bytes).to_string());
    line("gossip_bytes_per_node_day", per_day(stats.gossip_bytes).to_string());
    line("lookups_per_node_day", per_day(stats.lookups).to_string());
    line("manifest_bytes_per_node_day_with_leaves_of_1024", per_day(stats.wide_manifest_bytes).to_string());
    line("nodes", plan.nodes.to_string());
    line("days", plan.days.to_string());
    line("seed", plan.seed.to_string());
    line("replicas", plan.replicas.to_string());
    line("chunks", plan.chunks.to_string());
    line("chunks_a_sample", scale.to_string());
    line("repair_mean_s", format!("{:.0}", stats.repair_mean()));
    line("copies_lost_gib", (stats.lost_copy_bytes >> 30).to_string());
    line("moved_for_losses_gib", (stats.moved_for_losses() >> 30).to_string());
    line("moved_to_joiners_gib", (stats.joined_bytes >> 30).to_string());
    line("moved_for_absences_gib", (stats.absent_bytes >> 30).to_string());
    line("restarts", stats.restarts.to_string());
    line("audits_per_node_day", per_day(stats.audits).to_string());
    let joined = world.nodes.iter().filter(|node| node.joined > stats.since).count();
    line("joined", joined.to_string());
    line("departed", world.nodes.iter().filter(|node| node.departed).count().to_string());
    out
}

impl World {
    /// Stores a root directly on its replica sets and gives every node its publication.
    fn place(&mut self, publisher: NodeId, root: usize, copies: u8) {
        let key = self.publications.len() as u32;
        self.publications.push(crate::world::Publication { roots: vec![root], publisher, copies });
        let entries = self.roots[root].entries.clone();
        for (chunk, entry) in &entries {
            for holder in self.nearest(chunk, usize::from(copies)) {
                self.store(holder, *chunk, *entry);
            }
        }
        let version = crate::catalogue::Version::first(key, root, copies);
        self.model.on_acknowledged(version, self.roots[root].keys().collect());
        (0..self.nodes.len()).for_each(|node| self.learn(node, version));
    }
}
