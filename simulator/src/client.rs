//! Simulated user actions: adds of any duration, updates, removals and restores.

use std::time::Duration;

use p2p_protocol::{
    ChunkRef, Key,
    replication::{EXTRA, RepairInput},
};

use crate::{
    catalogue::{PublicationKey, Version},
    node::NodeId,
    world::{Event, Publication, World},
};

/// Size of a signed publication without its inline entries.
const PUBLICATION_BYTES: u64 = 300;
/// Number of times a node in the mesh receives each message.
const GOSSIP_COPIES: u64 = 3;

/// One step of a running add.
#[derive(Clone, Debug)]
pub(crate) enum AddStep {
    Put(PublicationKey),
    Renew(PublicationKey),
}

/// An add in progress.
#[derive(Debug)]
pub(crate) struct RunningAdd {
    pub(crate) node: NodeId,
    /// Chunks still to be stored, popped from the end: content first, then the manifest.
    remaining: Vec<(Key, ChunkRef)>,
    acknowledged: Vec<(Key, ChunkRef, Duration, usize)>,
    /// Delay between two chunks.
    pace: Duration,
    /// Whether this restores a removed publication from the chunks that peers still hold.
    restores: bool,
    root: usize,
}

impl World {
    /// Starts adding a root on `node`, which takes about `time`.
    pub(crate) fn begin_add(&mut self, node: NodeId, root: usize, copies: u8, time: Duration) {
        if !self.nodes[node].is_up() {
            return;
        }
        let key = self.publications.len() as PublicationKey;
        self.publications.push(Publication::new(root, node, copies));
        let chunks = self.roots[root].entries.len();
        self.log_event(|| format!("node {node} begins to add publication {key}: {chunks} chunks, {copies} copies"));
        self.begin(key, node, root, time, false);
    }

    fn begin(&mut self, key: PublicationKey, node: NodeId, root: usize, time: Duration, restores: bool) {
        let info = &self.roots[root];
        let remaining: Vec<_> = info.manifest.iter().chain(info.entries.iter().rev()).copied().collect();
        let pace = time / u32::try_from(remaining.len().max(1)).unwrap_or(u32::MAX);
        self.adds.insert(key, RunningAdd { node, remaining, acknowledged: Vec::new(), pace, restores, root });
        self.after(Duration::ZERO, Event::Client(AddStep::Put(key)));
        let quarter = self.settings.grace / 4;
        self.after(quarter, Event::Client(AddStep::Renew(key)));
    }

    pub(crate) fn client(&mut self, step: AddStep) {
        match step {
            AddStep::Put(key) => self.put_next(key),
            AddStep::Renew(key) => {
                if self.adds.contains_key(&key) {
                    self.renew(key, self.settings.grace / 4);
                    self.after(self.settings.grace / 4, Event::Client(AddStep::Renew(key)));
                }
            }
        }
    }

    fn put_next(&mut self, publication: PublicationKey) {
        // Chunks without a pause between them are put at once.
        loop {
            let Some(add) = self.adds.get_mut(&publication) else { return };
            let (node, pace, restores) = (add.node, add.pace, add.restores);
            let Some((key, entry)) = add.remaining.pop() else { return self.publish(publication) };
            if restores && !self.nodes[node].disk.holds(&key) && self.source(node, &key, &[]).is_none() {
                self.log_event(|| format!("publication {publication} is not restored: {key:?} is gone"));
                self.adds.remove(&publication);
                return;
            }
            let copies = self.publications[publication as usize].copies;
            let acknowledged = self.put(node, key, entry, copies);
            let now = self.now;
            if let Some(add) = self.adds.get_mut(&publication) {
                add.acknowledged.push((key, entry, now, acknowledged));
            }
            if !pace.is_zero() {
                return self.after(pace, Event::Client(AddStep::Put(publication)));
            }
        }
    }

    /// Stores a chunk locally and on the k nearest nodes in the adder's view. Returns the number of acknowledgements.
    fn put(&mut self, node: NodeId, key: Key, entry: ChunkRef, copies: u8) -> usize {
        let k = usize::from(copies);
        let Some(view) = self.view(node) else { return 0 };
        let ranked: Vec<NodeId> = if self.is_large() {
            let ranked = self.nearest_up(&key, k + EXTRA);
            self.count_lookups(node, 1);
            ranked
        } else {
            view.ranking().nearest(&key, k + EXTRA).iter().map(|peer| self.by_peer[peer]).collect()
        };
        let mut acknowledged = 0;
        for to in ranked {
            if acknowledged == k {
                break;
            }
            let full = self.nodes[to].running.as_ref().is_some_and(|running| running.repair.is_full());
            let takes = (to == node || self.reaches(node, to)) && (!full || self.nodes[to].disk.holds(&key));
            if takes && self.store(to, key, entry) {
                acknowledged += 1;
                self.report_space(to);
            }
        }
        // Its own copy is renewed like any other, or it would be freed while the add goes on.
        self.store(node, key, entry);
        acknowledged
    }

    /// Renews the chunks acknowledged at least `age` ago, uploading any that are gone.
    fn renew(&mut self, publication: PublicationKey, age: Duration) {
        let Some(add) = self.adds.get(&publication) else { return };
        let (node, now) = (add.node, self.now);
        let copies = self.publications[publication as usize].copies;
        let old: Vec<usize> = (0..add.acknowledged.len()).filter(|at| now - add.acknowledged[*at].2 >= age).collect();
        for at in old {
            let Some(&(key, entry, ..)) = self.adds.get(&publication).and_then(|add| add.acknowledged.get(at)) else {
                return;
            };
            let restores = self.adds.get(&publication).is_some_and(|add| add.restores);
            let available = !restores || self.nodes[node].disk.holds(&key) || self.source(node, &key, &[]).is_some();
            let acknowledged = if available { self.put(node, key, entry, copies) } else { 0 };
            if let Some(add) = self.adds.get_mut(&publication) {
                add.acknowledged[at] = (key, entry, now, acknowledged);
            }
        }
    }

    fn publish(&mut self, publication: PublicationKey) {
        self.renew(publication, Duration::ZERO);
        let Some(add) = self.adds.remove(&publication) else { return };
        let fewest = add.acknowledged.iter().map(|(.., copies)| *copies).min().unwrap_or(0);
        if fewest == 0 {
            self.log_event(|| format!("publication {publication} fails: no node accepted a chunk"));
            return;
        }
        // The previous version no longer references anything.
        self.model.on_removed(publication);
        self.announce(add.node, publication, add.root, false);
        let keys: Vec<Key> = add.acknowledged.iter().map(|(key, ..)| *key).collect();
        let copies = self.publications[publication as usize].copies;
        self.log_event(|| format!("publication {publication} is acknowledged, {fewest} copies at least"));
        self.model.on_acknowledged(publication, keys, copies);
    }

    /// Makes the publisher remove a publication.
    pub(crate) fn withdraw(&mut self, publication: PublicationKey) {
        let Some(info) = self.publications.get(publication as usize) else { return };
        let node = info.publisher;
        let live = self.nodes[node].disk.catalogue.get(publication).filter(|version| !version.removed);
        if let Some(root) = live.map(|version| self.root_of(publication, version.version))
            && self.nodes[node].is_up()
        {
            self.log_event(|| format!("node {node} removes publication {publication}"));
            self.model.on_removed(publication);
            self.announce(node, publication, root, true);
        }
    }

    /// Starts undoing a removal. Each chunk is stored on its replica set again, from any remaining holder, so that none
    /// is freed before the new version has spread. The restore fails if a chunk is gone.
    pub(crate) fn restore(&mut self, publication: PublicationKey, time: Duration) {
        let Some(info) = self.publications.get(publication as usize) else { return };
        let node = info.publisher;
        let removed = self.nodes[node].disk.catalogue.get(publication).filter(|version| version.removed);
        if let Some(root) = removed.map(|version| self.root_of(publication, version.version))
            && self.nodes[node].is_up()
            && !self.nodes[node].liar
            && !self.adds.contains_key(&publication)
        {
            self.log_event(|| format!("node {node} begins to restore publication {publication}"));
            self.begin(publication, node, root, time, true);
        }
    }

    /// Starts adding another root under the same name, which takes about `time`.
    pub(crate) fn update(&mut self, publication: PublicationKey, root: usize, time: Duration) {
        let Some(info) = self.publications.get(publication as usize) else { return };
        let node = info.publisher;
        let version = self.nodes[node].disk.catalogue.get(publication);
        // A publisher that lost its disk and does not know its last version would reuse a version number.
        let live = version.is_some_and(|version| !version.removed) && self.knows_last_version(node, publication);
        if live && self.nodes[node].is_up() && !self.nodes[node].liar && !self.adds.contains_key(&publication) {
            self.log_event(|| format!("node {node} begins to add another version of publication {publication}"));
            self.begin(publication, node, root, time, false);
        }
    }

    pub(crate) fn announce(&mut self, node: NodeId, publication: PublicationKey, root: usize, removed: bool) {
        let version = Version { version: self.next_version(node, publication), removed };
        if self.root_of(publication, version.version) != root {
            self.publications[publication as usize].later.insert(version.version, root);
        }
        if self.is_held_back(node) {
            return self.hold_back(node, publication, version);
        }
        let info = &mut self.publications[publication as usize];
        info.last = info.last.max(version.version);
        self.learn(node, publication, version);
        let inline = match &self.roots[self.root_of(publication, version.version)].listing {
            p2p_protocol::manifest::ChunkListing::Inline(entries) => 40 * entries.len() as u64,
            p2p_protocol::manifest::ChunkListing::Manifest(_) => 36,
        };
        let side = self.nodes[node].side;
        let recipients: Vec<NodeId> = (0..self.nodes.len())
            .filter(|other| *other != node && self.nodes[*other].is_up() && self.nodes[*other].side == side)
            .collect();
        self.stats.gossip_bytes += recipients.len() as u64 * GOSSIP_COPIES * (PUBLICATION_BYTES + inline);
        // The publication is on k peers before the add returns; the rest receive it by gossip.
        let copies = usize::from(self.publications[publication as usize].copies);
        for (at, other) in recipients.into_iter().enumerate() {
            if at < copies && self.reaches(node, other) {
                self.learn(other, publication, version);
            } else {
                let wait = self.delay() + self.rng.duration_below(Duration::from_secs(1));
                self.after(wait, Event::Gossip { node: other, key: publication, version });
            }
        }
        // Chunks may have become unreferenced, so garbage collection is scheduled.
        self.send(node, RepairInput::Unreferenced);
    }
}
