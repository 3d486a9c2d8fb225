//! Randomised consistency test of fresh reads. Real services on the simulated network read and write names while nodes
//! crash, lose disks, join, leave and are partitioned. The history is checked against the guarantees of
//! `protocol/src/fresh`:
//!
//! - A fresh read on any node sees every write that settled before it began.
//! - The fresh reads of one node are monotonic.
//! - In a private network, which odd seeds run, all nodes continue each other's versions. A fresh read of the name then
//!   gives no version that a settled write has replaced.
//!
//! The seed determines a run, except for hash map order. A failing trace is shrunk and printed. `P2P_TEST_SEED` sets
//! the seed and `P2P_TEST_RUNS` the number of runs.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use libp2p::PeerId;
use p2p_node::{
    cluster::names::{catalogue::PublicationDraft, catalogue_sync::record_log_origin},
    net::simulated::{LinkProfile, SimulatedNetwork, Topology, keypair},
    node::{ServiceConfig, Services},
    store::Store,
};
use p2p_protocol::{
    ChunkRef, Cid, Codec,
    catalogue::{BaseVersion, ContentKind, EntryKey, Publication, VersionParent},
    fresh::write_quorum,
    manifest::ChunkListing,
};
use p2p_tests::process::default_join_code;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::time::sleep;

const K: u8 = 3;
const NAMES: [&str; 2] = ["red", "blue"];
/// Maximum number of nodes in a run, including crashed nodes.
const MAX_NODES: usize = 9;
/// Simulated time after which every read and write has finished.
const QUIESCE_TIME: Duration = Duration::from_secs(60);

/// An operation of a trace. Node indices are taken modulo the node count; inapplicable operations are skipped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Op {
    Wait(u64),
    Write {
        node: usize,
        name: usize,
    },
    Read {
        node: usize,
        name: usize,
        publisher: Option<usize>,
    },
    /// Partitions the network in two. Bit n selects the side of node n.
    Partition(u16),
    Heal,
    Crash(usize),
    Restart(usize),
    /// Erases a node's disk but keeps its identity.
    Wipe(usize),
    Join {
        stores: bool,
    },
}

/// A seed and the operations generated from it.
#[derive(Clone)]
struct Trace {
    seed: u64,
    ops: Vec<Op>,
}

impl Trace {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut ops = Vec::new();
        // The network grows from one node; later joins overlap with writes.
        for _ in 0..rng.random_range(1..5) {
            ops.push(Op::Join { stores: true });
            ops.push(Op::Wait(rng.random_range(0..4000)));
        }
        for _ in 0..rng.random_range(30..70) {
            let node = rng.random_range(0..MAX_NODES);
            let name = rng.random_range(0..NAMES.len());
            ops.push(match rng.random_range(0..100) {
                0..30 => Op::Write { node, name },
                30..70 => {
                    let publisher = rng.random_bool(0.6).then(|| rng.random_range(0..MAX_NODES));
                    Op::Read { node, name, publisher }
                }
                70..76 => Op::Partition(rng.random()),
                76..82 => Op::Heal,
                82..86 => Op::Crash(node),
                86..92 => Op::Restart(node),
                92..96 => Op::Wipe(node),
                _ => Op::Join { stores: rng.random_bool(0.8) },
            });
            let wait = match rng.random_range(0..3) {
                0 => 0,
                1 => rng.random_range(0..300),
                _ => rng.random_range(0..8000),
            };
            ops.push(Op::Wait(wait));
        }
        Self { seed, ops }
    }
}

/// Result of a read or write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    /// Still running, or its node crashed.
    Pending,
    /// The version that a write settled or a fresh read saw (0: none).
    Done(u64),
    /// The write did not settle, or the read got too few responses.
    NoQuorum,
}

/// A read or write of one register, with logical start and end times.
#[derive(Clone, Debug)]
struct Event {
    write: bool,
    node: usize,
    /// Number of times the node's disk has been wiped.
    incarnation: u32,
    publisher: usize,
    name: usize,
    began: u64,
    ended: u64,
    outcome: Outcome,
    /// The version that a write published, or the versions that a read of the whole name returned.
    versions: Vec<Publication>,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.write { "writes" } else { "reads" };
        let Self { node, incarnation, publisher, name, began, ended, outcome, .. } = self;
        let name = NAMES[*name];
        write!(
            f,
            "{began:>5} to {ended:>5}: node {node} (incarnation {incarnation}) {what} {publisher}/{name}: {outcome:?}"
        )
    }
}

#[derive(Default)]
struct History {
    clock: u64,
    events: Vec<Event>,
}

impl History {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Returns the first pair of events that violates a guarantee.
    fn violation(&self) -> Option<(String, Event, Event)> {
        for read in self.events.iter().filter(|event| !event.write) {
            let Outcome::Done(seen) = read.outcome else { continue };
            let before = self.events.iter().filter(|event| {
                event.ended < read.began && (event.publisher, event.name) == (read.publisher, read.name)
            });
            for earlier in before {
                let Outcome::Done(version) = earlier.outcome else { continue };
                let replaces = |new: &Publication| {
                    read.versions
                        .iter()
                        .any(|given| new.continues(given) && !new.origins().is_disjoint(&given.origins()))
                };
                if earlier.write && earlier.versions.iter().any(replaces) {
                    return Some(("a fresh read gives a replaced version".to_owned(), earlier.clone(), read.clone()));
                }
                let same_incarnation = (earlier.node, earlier.incarnation) == (read.node, read.incarnation);
                if version > seen && (earlier.write || same_incarnation) {
                    let what = if earlier.write {
                        "misses a write that returned"
                    } else {
                        "is older than a read that returned"
                    };
                    return Some((format!("a fresh read {what} before it began"), earlier.clone(), read.clone()));
                }
            }
        }
        None
    }
}

struct HistoryNode {
    peer: PeerId,
    store: Store,
    /// The services, while the node is running.
    services: Option<Services>,
    incarnation: u32,
    /// State on disk while the node is stopped.
    snapshot: DiskSnapshot,
}

/// A node's persistent state.
#[derive(Clone, Default)]
struct DiskSnapshot {
    complete: bool,
    /// The newest versions, by publisher and name.
    versions: BTreeMap<(usize, usize), u64>,
}

struct Run {
    fabric: SimulatedNetwork,
    nodes: Vec<HistoryNode>,
    history: Arc<Mutex<History>>,
    partition: Option<u16>,
    /// Start number of each running node, used to discard results from before a crash.
    running: Arc<Mutex<BTreeMap<usize, u32>>>,
    starts: u32,
    private: bool,
}

impl Run {
    async fn start_node(&mut self, number: usize) {
        let network = self.fabric.join(self.nodes[number].peer);
        // Gossip is disabled, because it would mask gaps in pushes and catalogue sync.
        self.fabric.mute(self.nodes[number].peer);
        self.apply_partition();
        let keyring = self.private.then(|| default_join_code().membership().into());
        let config = ServiceConfig { replicas: K, keyring, ..ServiceConfig::new("simulation", u64::from(self.starts)) };
        let store = self.nodes[number].store.clone();
        let services =
            Services::build(network, store, keypair(number as u64), config).await.expect("the services start");
        self.nodes[number].services = Some(services);
        self.starts += 1;
        self.running.lock().expect("not poisoned").insert(number, self.starts);
    }

    /// Severs the links across the partition and connects all others.
    fn apply_partition(&self) {
        for (a, one) in self.nodes.iter().enumerate() {
            for (b, other) in self.nodes.iter().enumerate().skip(a + 1) {
                let apart = self.partition.is_some_and(|bits| (bits >> a) & 1 != (bits >> b) & 1);
                if apart {
                    self.fabric.sever(one.peer, other.peer);
                } else {
                    self.fabric.connect(one.peer, other.peer);
                }
            }
        }
    }

    async fn crash(&mut self, number: usize) {
        self.running.lock().expect("not poisoned").remove(&number);
        self.fabric.kill(self.nodes[number].peer);
        if let Some(services) = self.nodes[number].services.take() {
            self.nodes[number].snapshot = self.snapshot(&services);
            services.stop(Duration::from_secs(2)).await;
        }
    }

    fn snapshot(&self, services: &Services) -> DiskSnapshot {
        let version = |publisher: usize, name: usize| {
            let (peer, name) = (self.nodes[publisher].peer, NAMES[name]);
            services.catalogue.current(&peer, &EntryKey::named(&peer, name)).map(|current| current.version)
        };
        let keys = (0..self.nodes.len()).flat_map(|publisher| (0..NAMES.len()).map(move |name| (publisher, name)));
        let versions = keys.filter_map(|(publisher, name)| Some(((publisher, name), version(publisher, name)?)));
        DiskSnapshot { complete: services.catalogue_sync.is_complete(), versions: versions.collect() }
    }

    /// Returns whether wiping node `number` stays within the fault model. Every settled write must remain on another
    /// complete member, running or not. While writes are pending, fewer disks may be lost than a write has witnesses.
    fn may_wipe(&self, number: usize) -> bool {
        let others: Vec<(&HistoryNode, DiskSnapshot)> = self
            .nodes
            .iter()
            .enumerate()
            .filter(|(other, node)| *other != number && node.store.usage().capacity_bytes > 0)
            .map(|(_, node)| {
                (node, node.services.as_ref().map_or_else(|| node.snapshot.clone(), |services| self.snapshot(services)))
            })
            .collect();
        let history = self.history.lock().expect("not poisoned");
        let writes = || history.events.iter().filter(|event| event.write);
        let safe = |event: &Event| match event.outcome {
            Outcome::Done(version) => {
                let key = (event.publisher, event.name);
                others.iter().any(|(_, snapshot)| snapshot.complete && snapshot.versions.get(&key) >= Some(&version))
            }
            Outcome::Pending | Outcome::NoQuorum => true,
        };
        let lost = others.iter().filter(|(node, snapshot)| node.incarnation > 0 && !snapshot.complete).count();
        let is_pending = |event: &Event| {
            let incarnation = (self.nodes[event.node].incarnation, self.nodes[event.node].services.is_some());
            event.outcome == Outcome::Pending && incarnation == (event.incarnation, true)
        };
        writes().all(safe) && (!writes().any(is_pending) || lost + 1 < write_quorum(others.len() + 1))
    }

    async fn apply(&mut self, op: Op) {
        let count = self.nodes.len();
        match op {
            Op::Wait(milliseconds) => sleep(Duration::from_millis(milliseconds)).await,
            Op::Join { stores } if count < MAX_NODES => {
                let store = Store::in_memory(if stores { 64 << 20 } else { 0 });
                let peer = keypair(count as u64).public().to_peer_id();
                record_log_origin(&store, &peer, count == 0).await.expect("it is kept");
                self.nodes.push(HistoryNode {
                    peer,
                    store,
                    services: None,
                    incarnation: 0,
                    snapshot: DiskSnapshot::default(),
                });
                self.start_node(count).await;
            }
            _ if count == 0 => {}
            Op::Join { .. } => {}
            Op::Partition(bits) => {
                self.partition = Some(bits);
                self.apply_partition();
            }
            Op::Heal => {
                self.partition = None;
                self.apply_partition();
            }
            Op::Crash(node) => self.crash(node % count).await,
            Op::Restart(node) if self.nodes[node % count].services.is_none() => self.start_node(node % count).await,
            Op::Restart(_) => {}
            Op::Wipe(node) => {
                let node = node % count;
                if self.may_wipe(node) {
                    self.crash(node).await;
                    let capacity = self.nodes[node].store.usage().capacity_bytes;
                    self.nodes[node].store = Store::in_memory(capacity);
                    self.nodes[node].incarnation += 1;
                    self.nodes[node].snapshot = DiskSnapshot::default();
                    self.start_node(node).await;
                }
            }
            Op::Write { node, name } => self.spawn_op(node % count, name, None, true),
            Op::Read { node, name, publisher: Some(publisher) } => {
                self.spawn_op(node % count, name, Some(publisher % count), false);
            }
            Op::Read { node, name, publisher: None } => self.spawn_op(node % count, name, None, false),
        }
    }

    /// Spawns a read or write on node `number`. A read without a publisher reads every publisher's register.
    fn spawn_op(&self, number: usize, name: usize, publisher: Option<usize>, write: bool) {
        let node = &self.nodes[number];
        let Some(services) = node.services.clone() else { return };
        let (history, running) = (self.history.clone(), self.running.clone());
        let start = running.lock().expect("not poisoned").get(&number).copied();
        let peers: Vec<PeerId> = self.nodes.iter().map(|node| node.peer).collect();
        let registers: Vec<usize> = match (write, publisher) {
            (true, _) => vec![number],
            (false, Some(publisher)) => vec![publisher],
            (false, None) => (0..peers.len()).collect(),
        };
        let first = {
            let mut history = history.lock().expect("not poisoned");
            let began = history.tick();
            let first = history.events.len();
            history.events.extend(registers.iter().map(|publisher| Event {
                write,
                node: number,
                incarnation: node.incarnation,
                publisher: *publisher,
                name,
                began,
                ended: u64::MAX,
                outcome: Outcome::Pending,
                versions: Vec::new(),
            }));
            first
        };
        tokio::spawn(async move {
            let mut versions = Vec::new();
            let outcomes: Vec<Outcome> = if write {
                vec![publish(&services, NAMES[name], first, &mut versions).await]
            } else {
                let reference = match publisher {
                    Some(publisher) => format!("{}/{}", peers[publisher], NAMES[name]),
                    None => NAMES[name].to_owned(),
                };
                let fresh = services.inspect.fresh_read(&reference).await.is_ok();
                if publisher.is_none() {
                    versions = services.catalogue.by_name(NAMES[name]);
                }
                let seen = |register: &usize| {
                    let publisher = peers[*register];
                    let current = services.catalogue.current(&publisher, &EntryKey::named(&publisher, NAMES[name]));
                    if fresh { Outcome::Done(current.map_or(0, |current| current.version)) } else { Outcome::NoQuorum }
                };
                registers.iter().map(seen).collect()
            };
            if start.is_none() || running.lock().expect("not poisoned").get(&number).copied() != start {
                return;
            }
            let mut history = history.lock().expect("not poisoned");
            let ended = history.tick();
            for (event, outcome) in history.events[first..].iter_mut().zip(outcomes) {
                event.ended = ended;
                event.outcome = outcome;
                event.versions.clone_from(&versions);
            }
        });
    }
}

/// Publishes `name` like a get, an edit and an add whose chunks are already stored. Appends the new version.
async fn publish(services: &Services, name: &str, content: usize, versions: &mut Vec<Publication>) -> Outcome {
    let got = services.catalogue.writable(name).active().next().map(|line| BaseVersion::of(line.current()));
    let root = Cid::of(Codec::Raw, format!("{name} {content}").as_bytes());
    let draft = PublicationDraft {
        attributes: None,
        has_state: false,
        name: Some(name.to_owned()),
        label: name.to_owned(),
        root,
        kind: ContentKind::File,
        size: 1,
        replicas: K,
        chunks: 1,
        listing: ChunkListing::Inline(vec![ChunkRef { cid: root, length: 1 }]),
        keep: 10,
        wrapped_key: None,
        parent: got.map(VersionParent::Folder).unwrap_or_default(),
    };
    let Ok(published) = services.publisher.publish(draft).await else { return Outcome::NoQuorum };
    versions.push(published.clone());
    let candidates = services.locate.ranked(&published.key().address(), usize::from(K) + 4).await;
    let expected = K.min(u8::try_from(services.locate.seen()).expect("few"));
    let confirmed = services.catalogue_sync.confirm(&published, candidates, expected).await;
    if confirmed.missing_acks == 0 { Outcome::Done(published.version) } else { Outcome::NoQuorum }
}

/// Runs a trace on its own runtime and network.
fn run(trace: &Trace) -> History {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    let runtime = runtime.expect("a runtime");
    runtime.block_on(async {
        let mut run = Run {
            fabric: SimulatedNetwork::new(trace.seed, Topology::Full, LinkProfile::LAN),
            nodes: Vec::new(),
            history: Arc::default(),
            partition: None,
            running: Arc::default(),
            starts: 0,
            private: trace.seed % 2 == 1,
        };
        for op in &trace.ops {
            run.apply(*op).await;
        }
        sleep(QUIESCE_TIME).await;
        let history = std::mem::take(&mut *run.history.lock().expect("not poisoned"));
        for number in 0..run.nodes.len() {
            run.crash(number).await;
        }
        history
    })
}

/// Removes operations that the failure does not need, within a bounded number of attempts.
fn shrink(mut trace: Trace) -> (Trace, History) {
    let mut history = run(&trace);
    let mut tries = 120;
    let mut length = trace.ops.len() / 2;
    while length > 0 && tries > 0 {
        let mut at = 0;
        while at + length <= trace.ops.len() && tries > 0 {
            let mut smaller = trace.clone();
            smaller.ops.drain(at..at + length);
            tries -= 1;
            let outcome = run(&smaller);
            if outcome.violation().is_some() {
                (trace, history) = (smaller, outcome);
            } else {
                at += length;
            }
        }
        length /= 2;
    }
    (trace, history)
}

/// Outcome counts over all seeds, used to detect a vacuous test.
#[derive(Default, Debug)]
struct OutcomeCounts {
    settled: usize,
    unsettled: usize,
    fresh: usize,
    no_quorum: usize,
    /// Fresh reads that returned a version.
    non_empty: usize,
    /// Settled writes that continue another node's version.
    continuing: usize,
}

impl OutcomeCounts {
    fn count(&mut self, history: &History) {
        for event in &history.events {
            match (event.write, event.outcome) {
                (true, Outcome::Done(_)) => {
                    self.settled += 1;
                    self.continuing += event.versions.iter().filter(|new| !new.lineage.continues.is_empty()).count();
                }
                (true, Outcome::NoQuorum) => self.unsettled += 1,
                (false, Outcome::Done(seen)) => {
                    self.fresh += 1;
                    self.non_empty += usize::from(seen > 0);
                }
                (false, Outcome::NoQuorum) => self.no_quorum += 1,
                (_, Outcome::Pending) => {}
            }
        }
    }
}

#[test]
fn a_fresh_read_never_misses_a_write_that_returned_before_it_began() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = number("P2P_TEST_SEED").unwrap_or(20_261_127);
    let runs = number("P2P_TEST_RUNS").unwrap_or(if number("P2P_TEST_SEED").is_some() { 1 } else { 60 });
    let mut counts = OutcomeCounts::default();
    for seed in first..first + runs {
        let trace = Trace::new(seed);
        let history = run(&trace);
        counts.count(&history);
        if history.violation().is_none() {
            continue;
        }
        let (trace, history) = shrink(trace);
        let (what, earlier, read) = history.violation().expect("shrinking preserves the violation");
        let register = (read.publisher, read.name);
        let lines: Vec<String> = history
            .events
            .iter()
            .filter(|event| (event.publisher, event.name) == register)
            .map(ToString::to_string)
            .collect();
        panic!(
            "seed {seed}: {what}\n  {earlier}\n  {read}\nall of that register:\n  {}\nshrunk trace: {:#?}\n\
             to run it again: P2P_TEST_SEED={seed} cargo test --workspace --test services fresh_history::",
            lines.join("\n  "),
            trace.ops
        );
    }
    eprintln!("{runs} runs: {counts:?}");
    if runs >= 40 {
        let OutcomeCounts { settled, fresh, non_empty, continuing, .. } = counts;
        assert!(
            settled > 100 && fresh > 200 && non_empty > 100 && continuing > 30,
            "too few operations succeeded for a meaningful test: {counts:?}"
        );
    }
}
