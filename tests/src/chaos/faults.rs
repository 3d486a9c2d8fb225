//! Injects random faults and reverts them later.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use rand::{RngExt, rngs::StdRng, seq::SliceRandom};

use super::{COPIES, ChaosRun, checks, cluster::WipeKeeps, workload};
use crate::process::wait::sleep_tick;

/// Time limit for a repair once all nodes are back. Allows for several repair delays on a busy host.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(300);

/// An injected fault and the time to revert it.
#[derive(Debug)]
struct ActiveFault {
    at: Instant,
    nodes: Vec<usize>,
    kind: FaultKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FaultKind {
    Down,
    Partitioned,
    Full,
}

/// State of the fault injection loop.
struct FaultInjector<'a> {
    chaos: &'a ChaosRun,
    rng: StdRng,
    active: Vec<ActiveFault>,
    /// Nodes with flipped bits that have not been verified yet.
    flipped: BTreeSet<usize>,
    /// Time from which injection pauses until the repair is complete.
    pause_at: Option<Instant>,
    repair_started: Option<Instant>,
    /// The chunks that have had too few copies at every check since `repair_started`.
    short_chunks: Option<BTreeSet<String>>,
}

/// Injects faults for the configured time, then reverts those still active.
pub fn run(chaos: &ChaosRun) {
    let mut injector = FaultInjector {
        rng: chaos.rng(1),
        chaos,
        active: Vec::new(),
        flipped: BTreeSet::new(),
        pause_at: None,
        repair_started: None,
        short_chunks: None,
    };
    let mut next = Instant::now() + Duration::from_secs(2);
    while !chaos.log.is_over() && chaos.log.elapsed() < chaos.config.time {
        sleep_tick();
        injector.revert_due(Instant::now());
        injector.check_for_crash();
        if injector.is_paused() {
            injector.wait_for_repair();
        } else if Instant::now() >= next {
            next = Instant::now() + Duration::from_millis(injector.rng.random_range(500..4000));
            injector.inject();
        }
    }
    chaos.log.event("fault injection is over");
    injector.revert_due(Instant::now() + Duration::from_secs(1_000_000));
    // Reading exposes any remaining corruption, as a scrub would.
    let until = Instant::now() + REPAIR_TIMEOUT;
    while !injector.flipped.is_empty() && !chaos.log.is_over() && Instant::now() < until {
        sleep_tick();
        injector.read_flipped();
    }
}

impl FaultInjector<'_> {
    fn inject(&mut self) {
        match self.rng.random_range(0..12) {
            0..4 => self.kill(),
            4..6 => self.wipe(),
            6..9 => self.partition(),
            9..11 => self.flip(),
            _ => self.fill(),
        }
    }

    /// Picks a healthy node, unless that would leave fewer than k healthy.
    fn victim(&mut self) -> Option<usize> {
        let faulty: BTreeSet<usize> = self.active.iter().flat_map(|fault| fault.nodes.iter().copied()).collect();
        let count = self.chaos.cluster.count();
        if faulty.len() >= count - COPIES {
            return None;
        }
        let mut healthy: Vec<usize> = (0..count).filter(|node| !faulty.contains(node)).collect();
        healthy.shuffle(&mut self.rng);
        healthy.pop()
    }

    /// Returns a time `min` to `max` seconds from now, biased towards `min`.
    fn later(&mut self, min: f64, max: f64) -> Instant {
        let share: f64 = self.rng.random_range(0.0..1.0);
        Instant::now() + Duration::from_secs_f64((max - min).mul_add(share * share, min))
    }

    fn kill(&mut self) {
        let Some(node) = self.victim() else { return };
        let at = self.later(0.0, 12.0);
        self.event(format!("{node} is killed"));
        self.chaos.log.count("kills");
        self.chaos.cluster.kill(node);
        self.active.push(ActiveFault { at, nodes: vec![node], kind: FaultKind::Down });
    }

    /// Returns whether `node` may lose its copies. The model does not track saves that an editor made with too few
    /// copies during a partition, so with a two-way folder the other nodes must also hold all of this node's chunks.
    fn may_damage(&self, node: usize) -> bool {
        let is_allowed = self.chaos.model().may_damage(node);
        is_allowed && (!self.chaos.config.two_way || checks::is_dispensable(self.chaos, node))
    }

    fn wipe(&mut self) {
        let Some(node) = self.victim() else { return };
        if !self.may_damage(node) {
            return;
        }
        let left = if self.rng.random_range(0..5) < 3 { WipeKeeps::Identity } else { WipeKeeps::Nothing };
        let at = self.later(0.0, 8.0);
        self.event(format!("{node} loses its disk and keeps: {left:?}"));
        self.chaos.log.count("wipes");
        self.chaos.cluster.kill(node);
        self.record_damage(node);
        self.chaos.model().mark_wiped(node);
        if let Err(error) = self.chaos.cluster.wipe(node, left) {
            self.chaos.log.violation("broken", format!("{node} cannot be wiped: {error}"));
        }
        self.flipped.remove(&node);
        self.active.push(ActiveFault { at, nodes: vec![node], kind: FaultKind::Down });
    }

    fn flip(&mut self) {
        let Some(node) = self.victim() else { return };
        if !self.may_damage(node) {
            return;
        }
        let stopped = self.rng.random_range(0..2) == 0;
        let bits = self.rng.random_range(1..4);
        if stopped {
            self.chaos.cluster.kill(node);
        }
        self.record_damage(node);
        for _ in 0..bits {
            match self.chaos.cluster.flip(node, &mut self.rng) {
                Ok(Some(at)) => {
                    self.event(format!(
                        "{node} has a bit flipped{}: {at}",
                        if stopped { " while it is down" } else { "" }
                    ));
                    self.chaos.log.count("flips");
                    self.flipped.insert(node);
                }
                Ok(None) => {}
                Err(error) => self.event(format!("cannot flip a bit on {node}: {error}")),
            }
        }
        if stopped {
            let at = self.later(0.0, 3.0);
            self.active.push(ActiveFault { at, nodes: vec![node], kind: FaultKind::Down });
        }
    }

    fn partition(&mut self) {
        let mut nodes = Vec::new();
        let max = self.rng.random_range(1..=self.chaos.cluster.count() / 2);
        let at = self.later(1.0, 28.0);
        while nodes.len() < max {
            let Some(node) = self.victim() else { break };
            nodes.push(node);
            self.active.push(ActiveFault { at, nodes: vec![node], kind: FaultKind::Partitioned });
        }
        if !nodes.is_empty() {
            self.event(format!("{nodes:?} are cut off"));
            self.chaos.log.count("cuts");
            self.chaos.cluster.partition(&nodes);
        }
    }

    fn fill(&mut self) {
        let node = self.chaos.cluster.fillable(&mut self.rng);
        let faulty = self.active.iter().any(|fault| fault.nodes.contains(&node));
        if faulty || self.victim().is_none() {
            return;
        }
        let at = self.later(3.0, 20.0);
        self.event(format!("{node} is filled up"));
        self.chaos.log.count("fills");
        if let Err(reason) = self.chaos.cluster.fill(node) {
            self.chaos.log.violation("broken", format!("{node} did not come back: {reason}"));
        }
        self.active.push(ActiveFault { at, nodes: vec![node], kind: FaultKind::Full });
    }

    /// Records that a node lost copies, and schedules a pause for their repair.
    fn record_damage(&mut self, node: usize) {
        self.chaos.model().mark_damaged(node);
        if self.pause_at.is_none() {
            self.pause_at = Some(self.later(2.0, 20.0));
        }
    }

    fn revert_due(&mut self, now: Instant) {
        let (due, left) = std::mem::take(&mut self.active).into_iter().partition(|fault| fault.at <= now);
        self.active = left;
        let due: Vec<ActiveFault> = due;
        for ActiveFault { nodes, kind, .. } in due {
            let cluster = &self.chaos.cluster;
            let outcome = match kind {
                FaultKind::Down => {
                    self.chaos.log.count("restarts");
                    cluster.restart(nodes[0])
                }
                FaultKind::Partitioned => {
                    cluster.reconnect(&nodes);
                    Ok(())
                }
                FaultKind::Full => cluster.free_space(nodes[0]),
            };
            let message = match kind {
                FaultKind::Down => "is running again",
                FaultKind::Partitioned => "is reconnected",
                FaultKind::Full => "has space again",
            };
            match outcome {
                Ok(()) => self.event(format!("{} {message}", nodes[0])),
                Err(reason) => self.chaos.log.violation("broken", format!("{} did not come back: {reason}", nodes[0])),
            }
        }
    }

    /// Records a violation if a daemon exited unexpectedly.
    fn check_for_crash(&self) {
        let down = |node| self.active.iter().any(|fault| fault.kind == FaultKind::Down && fault.nodes.contains(&node));
        if let Some((node, text)) = self.chaos.cluster.find_crashed(|node| !down(node)) {
            self.chaos.log.violation("broken", format!("{node} exited unexpectedly: {text}"));
        }
    }

    fn is_paused(&self) -> bool {
        self.pause_at.is_some_and(|at| Instant::now() >= at)
    }

    fn wait_for_repair(&mut self) {
        if !self.active.is_empty() {
            return;
        }
        let since = *self.repair_started.get_or_insert_with(Instant::now);
        self.read_flipped();
        let outcome =
            if self.flipped.is_empty() { checks::check_repaired(self.chaos) } else { Err("damage".to_owned()) };
        match outcome.and_then(|()| self.check_folder_repaired()) {
            Ok(()) => {
                let took = since.elapsed().as_secs();
                self.event(format!("all is repaired, {took} s after the last machine was back"));
                self.chaos.log.count("repairs");
                self.chaos.log.record_max("repair_longest_s", took);
                self.pause_at = None;
                self.repair_started = None;
            }
            Err(why) if since.elapsed() > REPAIR_TIMEOUT => {
                self.chaos
                    .log
                    .violation("misplaced", format!("not repaired after {} s: {why}", REPAIR_TIMEOUT.as_secs()));
            }
            // The next check is delayed, because each one lists every node's chunks.
            Err(_) => (0..10).for_each(|_| sleep_tick()),
        }
    }

    /// Checks that no chunk has had too few copies at every check of this repair. The model does not track the chunks
    /// of the editors' folder, and at any moment some new chunks are still being replicated.
    fn check_folder_repaired(&mut self) -> Result<(), String> {
        if !self.chaos.config.two_way {
            return Ok(());
        }
        let mut short = checks::short_chunks(self.chaos)?;
        if let Some(before) = self.short_chunks.take() {
            short.retain(|chunk| before.contains(chunk));
        }
        let Some(first) = short.first() else { return Ok(()) };
        let why = format!("{} chunks lack a copy, such as {first}", short.len());
        self.short_chunks = Some(short);
        Err(why)
    }

    /// Runs `verify` on each corrupted node and reads all kept content from it, because only reads detect damage.
    fn read_flipped(&mut self) {
        let chaos = self.chaos;
        let verified = |node| {
            let Some(output) = chaos.cluster.run(node, ["verify"]) else { return false };
            if output.code != 0 {
                let text = String::from_utf8_lossy(&output.stdout);
                chaos.log.event(format!("verify at {node}, which is damaged: exit {}, {}", output.code, text.trim()));
            }
            output.code == 0
        };
        self.flipped.retain(|node| !(verified(*node) && workload::read_all(chaos, *node)));
    }

    fn event(&self, text: impl AsRef<str>) {
        self.chaos.log.event(text);
    }
}
