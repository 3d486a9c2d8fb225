//! The simulated network: nodes, links and the event queue.

mod event;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap},
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;
use p2p_protocol::{
    Chunk, Key,
    manifest::ManifestForm,
    placement::{KeyedPeer, REGION_TTL},
    ranking::Ranking,
    replication::{
        self, PeerFlags, RepairConfig, RepairInput,
        indexer::{self, IndexerSource},
    },
    rng::SeededRng,
    state_machine::StateMachine as _,
};

pub(crate) use self::event::Event;
use self::event::QueuedEvent;
use crate::{
    catalogue::{PublicationKey, Version},
    content::Root,
    model::Model,
    node::{Disk, Node, NodeId},
    stats::RunStats,
    trace::TraceEvent,
};

/// In a large network, a node knows its `NEAR` nearest peers and `BUCKET` peers per Kademlia bucket. Both exceed the
/// number of peers that can hold one chunk, so a node never wrongly concludes that it is among the nearest to a key in
/// a distant bucket.
const NEAR: usize = 24;
const BUCKET: usize = 20;
/// Time that a started node needs to connect to its known peers.
const DISCOVERY_TIME: Duration = Duration::from_secs(5);
/// Bounds of the interval at which each node's count of assigned chunks is checked. The interval drops to the minimum
/// at each trace event and then grows. Checks can be this rare because a wrong count lasts for hours, and they must be
/// because each scans all rows.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(300);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Number of events at one instant that indicates an endless loop.
const LIVELOCK_EVENTS: u64 = 1_000_000;

/// A published entry with all its versions.
#[derive(Debug)]
pub struct Publication {
    /// The root of each version whose add was started, in order.
    pub roots: Vec<usize>,
    /// The publishing node.
    pub publisher: NodeId,
    /// The number of copies that the latest add asked for.
    pub copies: u8,
}

/// A simulated network.
#[derive(Debug)]
pub struct World {
    pub(crate) base: Instant,
    pub(crate) now: Duration,
    queue: BinaryHeap<Reverse<QueuedEvent>>,
    order: u64,
    /// Events handled since time last advanced.
    events_now: u64,
    /// When each node's count of assigned chunks is checked next.
    next_check: Duration,
    check_interval: Duration,
    /// All nodes, including departed nodes.
    pub nodes: Vec<Node>,
    /// Maps peer ids to nodes. The map is never iterated, so its order cannot affect determinism.
    pub(crate) by_peer: HashMap<PeerId, NodeId>,
    /// Nodes that have not departed.
    pub(crate) members: Ranking,
    pub(crate) roots: Vec<Root>,
    pub(crate) publications: Vec<Publication>,
    pub(crate) settings: RepairConfig,
    /// The invariant checker.
    pub model: Model,
    /// The run's counters.
    pub stats: RunStats,
    pub(crate) rng: SeededRng,
    /// Links that drop all traffic from the first node to the second.
    pub(crate) cut_links: BTreeSet<(NodeId, NodeId)>,
    pub(crate) adds: BTreeMap<PublicationKey, crate::client::RunningAdd>,
    /// The encoded nodes of all prefix-tree manifests. A simulated node can read one only if it can reach a holder of
    /// that chunk.
    pub(crate) tree_nodes: BTreeMap<Key, Chunk>,
    /// The form of the manifests of new content.
    pub(crate) form: ManifestForm,
    /// Whether to skip disk losses that would destroy the last copy of a live chunk.
    pub protect_last_copy: bool,
    /// Whether audits are assumed clean and only their cost is counted, for very large networks.
    pub closed_form_audits: bool,
    /// Human-readable event log, if enabled.
    pub log: Option<Vec<String>>,
}

impl World {
    /// Creates an empty network.
    pub fn new(seed: u64, settings: RepairConfig) -> Self {
        Self {
            base: Instant::now(),
            now: Duration::ZERO,
            queue: BinaryHeap::new(),
            order: 0,
            events_now: 0,
            next_check: Duration::ZERO,
            check_interval: MIN_CHECK_INTERVAL,
            nodes: Vec::new(),
            by_peer: HashMap::new(),
            members: Ranking::default(),
            roots: Vec::new(),
            publications: Vec::new(),
            settings,
            model: Model::default(),
            stats: RunStats::default(),
            rng: SeededRng::new(seed),
            cut_links: BTreeSet::new(),
            adds: BTreeMap::new(),
            tree_nodes: BTreeMap::new(),
            form: ManifestForm::Flat,
            protect_last_copy: true,
            closed_form_audits: false,
            log: None,
        }
    }

    pub(crate) fn log_event(&mut self, message: impl FnOnce() -> String) {
        let now = self.now;
        if let Some(log) = &mut self.log {
            log.push(format!("{:>9.1} s  {}", now.as_secs_f64(), message()));
        }
    }

    pub(crate) fn after(&mut self, wait: Duration, event: Event) {
        self.at(self.now + wait, event);
    }

    pub(crate) fn at(&mut self, at: Duration, event: Event) {
        self.order += 1;
        self.queue.push(Reverse(QueuedEvent { at: at.max(self.now), order: self.order, event }));
    }

    /// Schedules a trace event.
    pub fn schedule(&mut self, at: Duration, event: TraceEvent) {
        self.at(at, Event::Trace(event));
    }

    /// Runs until the given time or the first invariant violation.
    pub fn run(&mut self, until: Duration) {
        while self.model.violation.is_none()
            && self.queue.peek().is_some_and(|Reverse(due)| due.at <= until)
            && let Some(Reverse(due)) = self.queue.pop()
        {
            if due.at > self.now {
                self.events_now = 0;
            }
            self.events_now += 1;
            if self.events_now > LIVELOCK_EVENTS {
                let last = format!("{:?}", due.event);
                self.model.violation = Some(format!("endless loop at {:?}: {last}", due.at));
                break;
            }
            self.now = due.at;
            self.step(due.event);
            if self.now >= self.next_check {
                self.check_interval = (self.check_interval * 3).min(MAX_CHECK_INTERVAL);
                self.next_check = self.now + self.check_interval;
                self.check_assigned();
            }
        }
        if self.model.violation.is_none() {
            self.now = self.now.max(until);
        }
    }

    fn step(&mut self, event: Event) {
        match event {
            Event::Timer { node, starts } => {
                let now = self.instant();
                // Superseded timers are ignored.
                if let Some(running) = self.running(node, starts)
                    && running.timer == Some(now)
                {
                    running.timer = None;
                    running.repair.handle_timeout(now);
                    running.indexer.handle_timeout(now);
                    self.drive(node);
                }
            }
            Event::Discovered { node, starts } => {
                if let Some(running) = self.running(node, starts) {
                    running.discovered = true;
                    self.drive(node);
                }
            }
            Event::Link { a, b } => self.link(a, b),
            Event::Input { node, starts, input } => {
                if self.running(node, starts).is_some() {
                    self.send(node, input);
                }
            }
            Event::Query { node, starts, peer, request, keys } => self.on_query(node, starts, peer, request, &keys),
            Event::Prove { node, starts, peer, request, keys } => self.on_prove(node, starts, peer, request, &keys),
            Event::Pulled { node, starts, key, entry, source } => self.on_pulled(node, starts, key, entry, source),
            Event::Free { node, starts, entries } => {
                if self.running(node, starts).is_some() {
                    self.free(node, &entries);
                }
            }
            Event::Audit { node, starts, peer } => self.audit(node, starts, peer),
            Event::CatalogueSync { node, starts, peer, begun } => self.catalogue_sync(node, starts, peer, begun),
            Event::Read { node, starts, .. } | Event::Update { node, starts, .. } | Event::Sweep { node, starts }
                if self.running(node, starts).is_none() => {}
            Event::Read { node, source, ranges, add, covers, .. } if source.is_history() => {
                self.index_history(node, &source, ranges, add.then_some(covers));
            }
            Event::Read { node, source, ranges, add, covers, .. } => self.read(node, &source, &ranges, add, covers),
            Event::Update { node, job, .. } => self.continue_update(node, job),
            Event::Sweep { node, .. } => self.sweep(node),
            Event::Purge { node, starts, publications } => self.purge(node, starts, publications),
            Event::Replay { node, starts } => self.replay(node, starts),
            Event::Gossip { node, version } => self.learn(node, version),
            Event::Client(step) => self.client(step),
            Event::Trace(happening) => {
                self.check_interval = MIN_CHECK_INTERVAL;
                self.next_check = self.next_check.min(self.now + MIN_CHECK_INTERVAL);
                self.apply(happening);
            }
        }
    }

    pub(crate) fn running(&mut self, node: NodeId, starts: u32) -> Option<&mut crate::node::RunningNode> {
        let node = &mut self.nodes[node];
        if node.starts == starts { node.running.as_mut() } else { None }
    }

    /// Adds a node with an empty disk.
    pub fn join(&mut self) -> NodeId {
        let node = Node::new(&mut self.rng);
        self.add_node(node, None)
    }

    /// Adds and starts a node, optionally with an existing disk.
    pub(crate) fn add_node(&mut self, mut node: Node, disk: Option<Disk>) -> NodeId {
        node.joined = self.now;
        let id = self.nodes.len();
        self.by_peer.insert(node.peer, id);
        let candidate = KeyedPeer { peer: node.peer, key: node.key };
        self.nodes.push(node);
        for other in self.initial_peers(id) {
            self.nodes[id].known_peers.insert(other);
            self.nodes[other].known_peers.insert(id);
        }
        self.members.insert(candidate);
        self.stats.lookups += 1;
        if let Some(disk) = disk {
            self.put_disk(id, disk);
        }
        self.start(id);
        id
    }

    /// Returns the peers that a new node discovers.
    fn initial_peers(&self, id: NodeId) -> Vec<NodeId> {
        let present = (0..id).filter(|other| !self.nodes[*other].departed);
        if !self.is_large() {
            return present.collect();
        }
        let key = self.nodes[id].key;
        let mut near: Vec<_> = present.map(|other| (self.nodes[other].key.distance(&key), other)).collect();
        near.sort_unstable();
        let mut buckets: BTreeMap<u32, usize> = BTreeMap::new();
        let known = near.into_iter().enumerate().filter(|(at, (_, other))| {
            let bucket = buckets.entry(self.nodes[*other].key.common_prefix_bits(&key)).or_default();
            *bucket += 1;
            *at < NEAR || *bucket <= BUCKET
        });
        known.map(|(_, (_, other))| other).collect()
    }

    /// Forgets a departed node. In a large network, its peers replace it with another node of the same bucket.
    pub(crate) fn forget(&mut self, id: NodeId) {
        let key = self.nodes[id].key;
        self.members.remove(&key);
        let known_peers = std::mem::take(&mut self.nodes[id].known_peers);
        let near: Vec<NodeId> = self.members.nearest(&key, BUCKET).iter().map(|peer| self.by_peer[peer]).collect();
        for other in known_peers {
            self.nodes[other].known_peers.remove(&id);
            if !self.is_large() {
                continue;
            }
            let unknown = near.iter().find(|new| **new != other && !self.nodes[other].known_peers.contains(new));
            if let Some(&new) = unknown {
                self.nodes[other].known_peers.insert(new);
                self.nodes[new].known_peers.insert(other);
                let wait = self.delay();
                self.after(wait, Event::Link { a: other, b: new });
                self.stats.lookups += 1;
            }
        }
    }

    /// Counts the Kademlia lookups needed for `keys` keys, given that each result is cached for its region of the
    /// keyspace.
    pub(crate) fn count_lookups(&mut self, id: NodeId, keys: u64) {
        let regions = (self.members.len() / BUCKET).max(1) as u64;
        let (now, cache) = (self.now, &mut self.nodes[id].region_cache);
        if now.saturating_sub(cache.0) >= REGION_TTL {
            *cache = (now, 0);
        }
        let new = keys.min(regions - cache.1.min(regions));
        cache.1 += new;
        self.stats.lookups += new;
    }

    /// Starts a node.
    pub(crate) fn start(&mut self, id: NodeId) {
        if self.nodes[id].is_up() || self.nodes[id].departed {
            return;
        }
        let now = self.instant();
        let rng = SeededRng::new(self.rng.next_u64());
        let settings = self.settings;
        let restarted = self.nodes[id].starts > 0;
        let down = self.nodes[id].down_since.take();
        if down.is_some_and(|down| self.now - down < settings.repair_delay) {
            self.nodes[id].restarted = Some(self.now);
            self.stats.restarts += 1;
        }
        self.nodes[id].start(now, settings, rng);
        let starts = self.nodes[id].starts;
        let known_peers: Vec<NodeId> = self.nodes[id].known_peers.iter().copied().collect();
        if restarted {
            for other in &known_peers {
                let peer = self.nodes[*other].peer;
                self.send(id, RepairInput::Remembered(peer));
                self.recall(id, *other);
                let flags = PeerFlags { full: false, indexes_all: false, ..self.nodes[*other].flags() };
                self.send(id, RepairInput::Flags(peer, flags));
            }
        }
        let (used, capacity) = (self.nodes[id].disk.used, self.nodes[id].disk.capacity);
        self.send(id, RepairInput::Space { used, capacity });
        if self.nodes[id].disk.draining {
            self.send(id, RepairInput::Draining(true));
        }
        self.report_catalogue(id);
        self.refresh_pins(id);
        // The previous run may have left stale references.
        let stale = self.running(id, starts).map(|running| std::mem::take(&mut running.covered)).unwrap_or_default();
        self.tell_indexer(id, indexer::IndexerInput::Stale(stale.into_keys().collect()));
        self.after(Duration::from_secs(1), Event::Sweep { node: id, starts });
        for other in known_peers {
            let wait = self.delay();
            self.after(wait, Event::Link { a: id, b: other });
        }
        self.after(DISCOVERY_TIME, Event::Discovered { node: id, starts });
        self.drive(id);
    }

    /// Stops a node and discards its in-memory state.
    pub(crate) fn stop(&mut self, id: NodeId) {
        let now = self.instant();
        let Some(running) = self.nodes[id].running.take() else { return };
        let down = self.now;
        let node = &mut self.nodes[id];
        node.down_since = Some(down);
        node.disk.clock = running.repair.local_time(now);
        node.disk.ranges = running.indexer.ranges().clone();
        let connected: Vec<NodeId> = std::mem::take(&mut node.connected).into_iter().collect();
        for other in connected {
            self.disconnect(other, id);
        }
        self.adds.retain(|_, add| add.node != id);
    }

    /// Schedules a connectivity check of each of a node's links.
    pub(crate) fn relink(&mut self, id: NodeId) {
        let known_peers: Vec<NodeId> = self.nodes[id].known_peers.iter().copied().collect();
        for other in known_peers {
            let wait = self.delay();
            self.after(wait, Event::Link { a: id, b: other });
        }
    }

    fn link(&mut self, a: NodeId, b: NodeId) {
        let linked = self.nodes[a].connected.contains(&b);
        match (linked, self.reaches(a, b)) {
            (false, true) => {
                self.connect(a, b);
                self.connect(b, a);
                let wait = self.delay();
                let (starts, begun) = (self.nodes[a].starts, self.instant());
                // Every new connection starts a catalogue sync.
                self.after(wait, Event::CatalogueSync { node: a, starts, peer: b, begun });
                let starts = self.nodes[b].starts;
                self.after(wait, Event::CatalogueSync { node: b, starts, peer: a, begun });
            }
            (true, false) => {
                self.disconnect(a, b);
                self.disconnect(b, a);
            }
            _ => {}
        }
    }

    fn connect(&mut self, node: NodeId, other: NodeId) {
        self.nodes[node].connected.insert(other);
        let peer = self.nodes[other].peer;
        self.send(node, RepairInput::Seen(peer));
        if self.nodes[other].traits.is_laptop {
            self.send(node, RepairInput::Sleeps(peer, Some(Duration::ZERO)));
        }
        self.send(node, RepairInput::Flags(peer, self.nodes[other].flags()));
    }

    fn disconnect(&mut self, node: NodeId, other: NodeId) {
        if self.nodes[node].connected.remove(&other) {
            let (peer, now) = (self.nodes[other].peer, self.instant());
            self.send(node, RepairInput::Left(peer, now));
        }
    }

    /// Sends an input to a node's repair loop and executes the outputs.
    pub(crate) fn send(&mut self, node: NodeId, input: RepairInput) {
        let now = self.instant();
        if let Some(running) = &mut self.nodes[node].running {
            running.repair.handle(now, input);
            self.drive(node);
        }
    }

    /// Sends an input to a node's indexer. Its outputs are executed only by the next call to `drive`.
    pub(crate) fn tell_indexer(&mut self, node: NodeId, input: indexer::IndexerInput) {
        let now = self.instant();
        if let Some(running) = &mut self.nodes[node].running {
            running.indexer.handle(now, input);
        }
    }

    /// Delivers a version of a publication to a node.
    pub(crate) fn learn(&mut self, node: NodeId, version: Version) {
        if !self.nodes[node].is_up() {
            return;
        }
        let Some(dropped) = self.nodes[node].disk.catalogue.merge(version) else { return };
        self.report_version(node, version);
        for old in dropped {
            self.model.on_removed(old);
            self.report_version(node, old);
        }
        self.refresh_pins(node);
        self.drive(node);
    }

    /// Reports a live publication or pin to a node's indexer.
    pub(crate) fn report_live(&mut self, node: NodeId, source: IndexerSource) {
        let Some(running) = &mut self.nodes[node].running else { return };
        let covered = running.covered.remove(&source.publication).unwrap_or_default();
        self.tell_indexer(node, indexer::IndexerInput::Live { source, covered, unverified: false });
    }

    /// Tells a node's indexer that a publication or pin is no longer live.
    pub(crate) fn report_gone(&mut self, node: NodeId, publication: u64, source: Option<IndexerSource>) {
        self.tell_indexer(node, indexer::IndexerInput::Gone { publication, source });
        // If an earlier run began a rebuild of this history, the indexer does not know the references that it wrote, so
        // they are reported as stale.
        if self.nodes[node].disk.covered.get(&publication).is_some_and(|covered| covered.is_empty()) {
            self.tell_indexer(node, indexer::IndexerInput::Stale(vec![publication]));
        }
    }

    /// Tells a node's indexer that a version was added or removed. A history stays live until its last version is
    /// removed.
    pub(crate) fn report_version(&mut self, node: NodeId, version: Version) {
        if version.removed {
            return;
        }
        let id = self.reference_id(version);
        let source = self.index_source(id, version.root, version.copies);
        if self.versions_of_id(node, id).next().is_some() {
            self.report_live(node, source);
        } else {
            self.report_gone(node, id, Some(source));
        }
    }

    /// Reports all live versions to a node's indexer.
    pub(crate) fn report_catalogue(&mut self, node: NodeId) {
        let versions: Vec<_> = self.nodes[node].disk.catalogue.all().collect();
        versions.into_iter().for_each(|version| self.report_version(node, version));
    }

    /// Returns a random message latency.
    pub(crate) fn delay(&mut self) -> Duration {
        Duration::from_millis(5) + self.rng.duration_below(Duration::from_millis(60))
    }

    /// Starts or cancels a node's drain. The state survives restarts.
    pub(crate) fn set_draining(&mut self, id: NodeId, draining: bool) {
        if self.nodes[id].departed || self.nodes[id].disk.draining == draining {
            return;
        }
        self.nodes[id].disk.draining = draining;
        self.send(id, RepairInput::Draining(draining));
        self.announce_flags(id);
    }

    /// Sets a node's disk capacity.
    pub(crate) fn set_capacity(&mut self, id: NodeId, capacity: u64) {
        self.nodes[id].disk.capacity = capacity;
        self.report_space(id);
    }

    /// Sends a node's flags to its connected peers.
    pub(crate) fn announce_flags(&mut self, id: NodeId) {
        let flags = self.nodes[id].flags();
        let peer = self.nodes[id].peer;
        let connected: Vec<NodeId> = self.nodes[id].connected.iter().copied().collect();
        for other in connected {
            let (wait, starts) = (self.delay(), self.nodes[other].starts);
            self.after(wait, Event::Input { node: other, starts, input: RepairInput::Flags(peer, flags) });
        }
    }
}

/// Returns the configuration for small networks, with a grace period of six hours to keep tests short.
pub fn quick_settings() -> RepairConfig {
    RepairConfig { grace: Duration::from_secs(6 * 3600), ..replication::RepairConfig::default() }
}
