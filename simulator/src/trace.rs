//! Generates random event traces from a seed, runs them, and shrinks those that violate an invariant.

use std::time::Duration;

use p2p_protocol::{
    manifest::ManifestForm,
    replication::{RepairConfig, RepairInput},
    rng::SeededRng,
    site::SiteId,
};

use crate::{catalogue::PublicationKey, node::NodeId, world::World};

/// An event in a trace. Node and publication indices wrap around, so any subset of a trace is valid.
#[derive(Clone, PartialEq, Debug)]
pub enum TraceEvent {
    /// A new node joins.
    Join,
    /// A node is switched off, or dies.
    Stop(NodeId),
    /// A stopped node starts again.
    Start(NodeId),
    /// A node leaves permanently, with its disk.
    Depart(NodeId),
    /// Like `Depart`, but the departure is announced, so that nodes of the current release do not wait for the node to
    /// return.
    Retire(NodeId),
    /// A node restarts with an empty disk and its old identity.
    Wipe(NodeId),
    /// The given nodes are partitioned from the rest.
    Partition(Vec<NodeId>),
    /// The partition ends.
    Heal,
    /// The link from the first node to the second drops all traffic.
    Cut(NodeId, NodeId),
    /// All cut links work again.
    RestoreLinks,
    /// A disk is limited to this many more chunks.
    Fill(NodeId, u64),
    /// A disk's limit is lifted.
    Grow(NodeId),
    /// A node adds content: number of chunks, wanted copies and duration.
    Add(NodeId, usize, u8, Duration),
    /// A node adds the content of an existing publication.
    AddAgain(NodeId, PublicationKey),
    /// The publisher removes a publication.
    Remove(PublicationKey),
    /// The publisher undoes a removal over the given time, if all chunks still exist.
    Restore(PublicationKey, Duration),
    /// A node starts draining.
    Drain(NodeId),
    /// A node stops draining.
    CancelDrain(NodeId),
    /// A node pins a publication's current root, or its name if the flag is set.
    Pin(NodeId, PublicationKey, bool),
    /// A node removes all its pins of a publication.
    Unpin(NodeId, PublicationKey),
    /// The publisher adds a new version of a name: number of chunks and duration.
    Update(PublicationKey, usize, Duration),
    /// A backup of a node's disk is made.
    BackUp(NodeId),
    /// A node's disk is restored from its last backup.
    RestoreBackup(NodeId),
    /// A node joins with a clone of this node's disk and a new identity.
    CloneDisk(NodeId),
    /// A node starts lying: it stores nothing and claims to have everything.
    Lie(NodeId),
    /// A node restarts with the label of another site.
    Relabel(NodeId, SiteId),
    /// From now on, new content gets prefix-tree manifests.
    UsePrefixTrees,
    /// The publisher adds a version that shares most chunks with the previous version.
    Edit(PublicationKey, Edit),
    /// A node crashes and restarts in the middle of indexing a history, after it has written this many more rows of its
    /// reference table.
    Interrupt(NodeId, usize),
}

/// How a new version differs from the previous version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Edit {
    /// Number of chunks that are replaced.
    pub changed: usize,
    /// Number of versions to retain.
    pub keep: u64,
    /// The wanted copies, if they change.
    pub copies: Option<u8>,
    /// The form of the new manifest. With `None`, the content is cut to so few chunks that they are listed inline.
    pub form: Option<ManifestForm>,
    /// Duration of the add.
    pub time: Duration,
}

impl Edit {
    /// Creates an edit that replaces `changed` chunks, has a prefix-tree manifest and takes no time.
    pub fn new(changed: usize, keep: u64) -> Self {
        Self { changed, keep, copies: None, form: Some(ManifestForm::PrefixTree), time: Duration::ZERO }
    }
}

/// Chunk size in small networks.
pub const CHUNK_BYTES: u32 = 1 << 20;

impl World {
    pub(crate) fn apply(&mut self, event: TraceEvent) {
        let count = self.nodes.len().max(1);
        self.log_event(|| format!("{event:?}"));
        match event {
            TraceEvent::Join => {
                self.join();
            }
            TraceEvent::Stop(node) => self.stop(node % count),
            TraceEvent::Start(node) => self.start(node % count),
            TraceEvent::Depart(node) => self.depart(node % count),
            TraceEvent::Retire(node) => self.retire(node % count),
            TraceEvent::Wipe(node) => self.wipe(node % count),
            TraceEvent::Partition(nodes) => {
                for node in nodes {
                    self.nodes[node % count].side = 1;
                }
                (0..count).for_each(|node| self.relink(node));
            }
            TraceEvent::Heal => {
                self.nodes.iter_mut().for_each(|node| node.side = 0);
                (0..count).for_each(|node| self.relink(node));
            }
            TraceEvent::Cut(from, to) => {
                let (from, to) = (from % count, to % count);
                self.cut_links.insert((from, to));
                self.relink(from);
            }
            TraceEvent::RestoreLinks => {
                let cut = std::mem::take(&mut self.cut_links);
                cut.into_iter().for_each(|(from, _)| self.relink(from));
            }
            TraceEvent::Fill(node, chunks) => {
                let node = node % count;
                let space = chunks * u64::from(CHUNK_BYTES);
                self.set_capacity(node, self.nodes[node].disk.used + space);
            }
            TraceEvent::Grow(node) => {
                self.set_capacity(node % count, u64::MAX);
            }
            TraceEvent::Add(node, chunks, copies, time) => {
                let root = self.make_root(chunks, CHUNK_BYTES);
                if !self.nodes[node % count].liar {
                    self.begin_add(node % count, root, copies, time);
                }
            }
            TraceEvent::AddAgain(node, publication) => {
                if let Some(key) = self.pick(publication)
                    && !self.nodes[node % count].liar
                {
                    let (root, copies) =
                        (self.publications[key as usize].roots[0], self.publications[key as usize].copies);
                    self.begin_add(node % count, root, copies, Duration::ZERO);
                }
            }
            TraceEvent::Remove(publication) => {
                if let Some(key) = self.pick(publication) {
                    self.withdraw(key);
                }
            }
            TraceEvent::Restore(publication, time) => {
                if let Some(key) = self.pick(publication) {
                    self.restore(key, time);
                }
            }
            TraceEvent::Drain(node) => self.set_draining(node % count, true),
            TraceEvent::CancelDrain(node) => self.set_draining(node % count, false),
            TraceEvent::Pin(node, publication, by_name) => {
                if let Some(key) = self.pick(publication) {
                    self.pin(node % count, key, by_name);
                }
            }
            TraceEvent::Unpin(node, publication) => {
                if let Some(key) = self.pick(publication) {
                    self.unpin(node % count, key);
                }
            }
            TraceEvent::Update(publication, chunks, time) => {
                if let Some(key) = self.pick(publication) {
                    let root = self.make_root(chunks, CHUNK_BYTES);
                    self.update(key, root, None, 1, time);
                }
            }
            TraceEvent::BackUp(node) => self.back_up(node % count),
            TraceEvent::RestoreBackup(node) => self.restore_backup(node % count),
            TraceEvent::CloneDisk(node) => self.clone_node(node % count),
            TraceEvent::Lie(node) => self.lie(node % count),
            TraceEvent::Relabel(node, site) => self.relabel(node % count, site),
            TraceEvent::UsePrefixTrees => self.form = ManifestForm::PrefixTree,
            TraceEvent::Edit(publication, edit) => {
                if let Some(key) = self.pick(publication) {
                    let root = self.edit_root(key, &edit);
                    self.update(key, root, edit.copies, edit.keep, edit.time);
                }
            }
            TraceEvent::Interrupt(node, writes) => self.nodes[node % count].writes_left = Some(writes),
        }
    }

    fn pick(&self, publication: PublicationKey) -> Option<PublicationKey> {
        publication.checked_rem(self.publications.len() as PublicationKey)
    }

    /// Removes a node permanently, unless `protect_last_copy` forbids it.
    pub(crate) fn depart(&mut self, node: NodeId) {
        if self.nodes[node].departed || (self.protect_last_copy && !self.survives_without(node)) {
            return;
        }
        self.stop(node);
        self.destroy(node);
        self.nodes[node].departed = true;
        self.forget(node);
    }

    fn retire(&mut self, node: NodeId) {
        self.depart(node);
        if self.nodes[node].departed {
            for other in 0..self.nodes.len() {
                self.send(other, RepairInput::Retired(self.nodes[node].peer));
            }
        }
    }

    pub(crate) fn wipe(&mut self, node: NodeId) {
        if self.nodes[node].departed || (self.protect_last_copy && !self.survives_without(node)) {
            return;
        }
        self.stop(node);
        self.destroy(node);
        self.start(node);
    }

    fn lie(&mut self, node: NodeId) {
        if self.nodes[node].departed || !self.survives_without(node) {
            return;
        }
        let stored: Vec<_> =
            self.nodes[node].disk.rows.iter().filter(|(_, stored)| stored.held).map(|(key, _)| *key).collect();
        for key in stored {
            self.drop_chunk(node, &key);
        }
        self.nodes[node].liar = true;
    }
}

/// A sequence of timed events.
#[derive(Clone, PartialEq, Debug)]
pub struct Trace {
    /// Seed for delays, identities and content.
    pub seed: u64,
    /// Initial number of nodes.
    pub nodes: usize,
    /// The events, in time order.
    pub events: Vec<(Duration, TraceEvent)>,
}

/// Period over which a small network's events are spread.
const TRACE_DURATION: Duration = Duration::from_secs(3 * 24 * 3600);

impl Trace {
    /// Generates a small network with a few dozen events over three days.
    pub fn small(seed: u64, settings: &RepairConfig) -> Self {
        let mut rng = SeededRng::new(seed);
        let nodes = 2 + rng.below(10);
        let count = 10 + rng.below(50);
        // Each run enables only some kinds of event, because some faults are masked by others.
        let kinds = rng.next_u64();
        let mut events: Vec<_> = (0..count)
            .map(|_| {
                let at = Duration::from_secs(60) + rng.duration_below(TRACE_DURATION);
                (at, Self::random_event(&mut rng, kinds, settings))
            })
            .collect();
        events.extend(Self::disk_events(&mut rng));
        events.extend(Self::history_events(&mut rng, settings));
        events.sort_by_key(|(at, _)| *at);
        Self { seed, nodes, events }
    }

    /// Generates disk clones and restored backups in two of three runs, with an update right after each restore.
    fn disk_events(rng: &mut SeededRng) -> Vec<(Duration, TraceEvent)> {
        let mut events = Vec::new();
        for _ in 0..rng.below(3) {
            let (node, publication) = (rng.below(32), rng.below(64) as PublicationKey);
            let [backup, restored] = [0; 2].map(|_| Duration::from_secs(60) + rng.duration_below(TRACE_DURATION / 2));
            events.extend([
                (backup, TraceEvent::BackUp(node)),
                (backup + restored, TraceEvent::RestoreBackup(node)),
                (backup + restored, TraceEvent::Update(publication, 1 + rng.below(32), Duration::ZERO)),
                (restored, TraceEvent::CloneDisk(rng.below(32))),
            ]);
        }
        events
    }

    /// Generates bursts of edits to the first publication, each burst combined with a fault or a pin. A burst is faster
    /// than gossip, so its versions arrive in any order.
    fn history_events(rng: &mut SeededRng, settings: &RepairConfig) -> Vec<(Duration, TraceEvent)> {
        let (start, publisher) = (Duration::from_secs(60), rng.below(2));
        // More chunks make the run slower, so only a third of the runs use a manifest with more than one leaf.
        let chunks = [12, 20, 66][rng.below(3)];
        let mut events = vec![
            (start + TRACE_DURATION / 4 * rng.below(2) as u32, TraceEvent::UsePrefixTrees),
            (start, TraceEvent::Add(publisher, chunks, 2 + rng.below(2) as u8, Duration::ZERO)),
        ];
        for _ in 0..2 + rng.below(5) {
            let mut at = start + rng.duration_below(TRACE_DURATION);
            let (node, keep) = (rng.below(32), 1 + rng.below(6) as u64);
            // The outage can exceed seven grace periods, after which the other nodes free old manifests without waiting
            // for the offline node.
            let back = (at + rng.duration_below(settings.grace * 12)).min(start + TRACE_DURATION);
            match rng.below(6) {
                0 => events.extend([(at, TraceEvent::Stop(node)), (back, TraceEvent::Start(node))]),
                1 => events.push((at, TraceEvent::Pin(node, 0, true))),
                2 => events.extend([(at, TraceEvent::RestoreBackup(publisher)), (back, TraceEvent::BackUp(publisher))]),
                _ => events.push((at, TraceEvent::Interrupt(node, rng.below(15)))),
            }
            for _ in 0..1 + rng.below(6) {
                let mut edit = Edit::new(rng.below(5), keep);
                match rng.below(20) {
                    0 => edit.form = None,
                    1 => edit.form = Some(ManifestForm::Flat),
                    2 | 3 => edit.copies = Some(1 + rng.below(4) as u8),
                    4 => edit.time = rng.duration_below(settings.grace),
                    _ => {}
                }
                events.push((at, TraceEvent::Edit(0, edit)));
                at += rng.duration_below(Duration::from_millis(400));
            }
        }
        events
    }

    fn random_event(rng: &mut SeededRng, kinds: u64, settings: &RepairConfig) -> TraceEvent {
        let grace = settings.grace;
        loop {
            let kind = rng.below(22);
            if kind != 12 && !(13..=15).contains(&kind) && kinds & (1 << kind) == 0 {
                continue;
            }
            let (a, b) = (rng.below(32), rng.below(32));
            let publication = rng.below(64) as PublicationKey;
            return match kind {
                0 => TraceEvent::Join,
                1 => TraceEvent::Stop(a),
                2 => TraceEvent::Start(a),
                3 => TraceEvent::Depart(a),
                4 => TraceEvent::Wipe(a),
                5 => TraceEvent::Partition((0..1 + a % 6).map(|_| rng.below(32)).collect()),
                6 => TraceEvent::Cut(a, b),
                7 => TraceEvent::Fill(a, b as u64),
                8 => TraceEvent::Grow(a),
                9 => TraceEvent::Lie(a),
                10 => TraceEvent::AddAgain(a, publication),
                11 => TraceEvent::Add(a, 1 + b, 1 + rng.below(4) as u8, grace.mul_f64(3.0 * rng.fraction())),
                12 => TraceEvent::Remove(publication),
                13 if rng.below(2) == 0 => TraceEvent::Heal,
                13 => TraceEvent::RestoreLinks,
                14 => TraceEvent::Start(a),
                16 => TraceEvent::Restore(publication, grace.mul_f64(rng.fraction())),
                17 => TraceEvent::Drain(a),
                18 => TraceEvent::CancelDrain(a),
                19 => TraceEvent::Pin(a, publication, b % 2 == 0),
                20 => TraceEvent::Unpin(a, publication),
                21 => TraceEvent::Update(publication, 1 + b, grace.mul_f64(rng.fraction())),
                _ => TraceEvent::Add(a, 1 + rng.below(200), 1 + rng.below(4) as u8, Duration::ZERO),
            };
        }
    }

    /// Runs the trace, lets the network settle and reports any violation.
    pub fn run(&self, settings: RepairConfig, log: bool) -> TraceOutcome {
        let mut world = World::new(self.seed, settings);
        world.log = log.then(Vec::new);
        for _ in 0..self.nodes {
            world.join();
        }
        world.run(Duration::from_secs(60));
        for (at, event) in &self.events {
            world.schedule(*at, event.clone());
        }
        world.run(TRACE_DURATION + Duration::from_secs(120));
        // All faults end, and all nodes that have not departed start again.
        let now = world.now();
        world.schedule(now, TraceEvent::Heal);
        world.schedule(now, TraceEvent::RestoreLinks);
        for node in 0..world.nodes.len() {
            world.schedule(now, TraceEvent::Grow(node));
            world.schedule(now, TraceEvent::Start(node));
        }
        // Departed nodes block garbage collection for seven grace periods.
        let settle_time = settings.grace * 10;
        world.run(now + settle_time);
        let pulls = world.stats.pulls;
        world.run(now + settle_time + settings.grace);
        if world.model.violation.is_none() {
            world.check_settled();
        }
        if world.model.violation.is_none() && world.stats.pulls > pulls {
            world.model.violation =
                Some(format!("{} copies were made after the network had settled", world.stats.pulls - pulls));
        }
        TraceOutcome { violation: world.model.violation.take(), stats: world.stats, log: world.log.unwrap_or_default() }
    }

    /// Returns a smaller trace that still fails, by removing events and then nodes.
    pub fn shrink(&self, settings: RepairConfig) -> Self {
        let mut smallest = self.clone();
        let mut part = smallest.events.len().div_ceil(2);
        while part > 0 {
            let mut at = 0;
            while at < smallest.events.len() {
                let mut fewer = smallest.clone();
                fewer.events.drain(at..(at + part).min(smallest.events.len()));
                if fewer.run(settings, false).violation.is_some() {
                    smallest = fewer;
                } else {
                    at += part;
                }
            }
            part = if part == 1 { 0 } else { part.div_ceil(2) };
        }
        while smallest.nodes > 1 {
            let fewer = Self { nodes: smallest.nodes - 1, ..smallest.clone() };
            if fewer.run(settings, false).violation.is_none() {
                break;
            }
            smallest = fewer;
        }
        smallest
    }
}

/// Result of running a trace.
#[derive(Debug)]
pub struct TraceOutcome {
    /// The first invariant violation, if any.
    pub violation: Option<String>,
    /// The run's counters.
    pub stats: crate::stats::RunStats,
    /// The event log, if it was enabled.
    pub log: Vec<String>,
}
