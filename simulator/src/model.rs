//! Checks invariants with a global view of all disks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use p2p_protocol::{
    Key,
    replication::{KeyRangeSet, history::HistoryVersions, repair_loop::ChunkRole},
    state_machine::StateMachine as _,
};

use crate::{
    catalogue::{Catalogue, Version},
    node::{DiskRow, NodeId},
    pins::PIN_BIT,
    world::World,
};

/// The global truth against which invariants are checked: the acknowledged publications and the locations of all
/// copies.
#[derive(Debug, Default)]
pub struct Model {
    /// Honest holders of each chunk, including nodes that are down.
    copies: BTreeMap<Key, BTreeSet<NodeId>>,
    /// The merge of all versions that were published.
    published: Catalogue,
    /// The chunks of each live version. A version is live from its acknowledgement until another version displaces it
    /// on any node.
    live: BTreeMap<Version, Vec<Key>>,
    /// For each chunk, the wanted copies of every live version that references it.
    referenced: BTreeMap<Key, Vec<u8>>,
    /// For each chunk, the times at which it lost the copies that have not been replaced yet.
    unrepaired: BTreeMap<Key, Vec<Duration>>,
    /// The first invariant violation found.
    pub violation: Option<String>,
}

impl Model {
    pub(crate) fn add_copy(&mut self, key: Key, node: NodeId) {
        self.copies.entry(key).or_default().insert(node);
    }

    pub(crate) fn remove_copy(&mut self, key: &Key, node: NodeId) {
        if let Some(copies) = self.copies.get_mut(key) {
            copies.remove(&node);
            if copies.is_empty() {
                self.copies.remove(key);
            }
        }
    }

    /// Records a published version and returns whether it will be retained. It may not be, because a publisher with an
    /// outdated disk can reuse a version number.
    pub(crate) fn on_published(&mut self, version: Version) -> bool {
        for old in self.published.merge(version).unwrap_or_default() {
            self.on_removed(old);
        }
        self.published.contains(version)
    }

    /// Records a finished add.
    pub(crate) fn on_acknowledged(&mut self, version: Version, keys: Vec<Key>) {
        self.on_removed(version);
        keys.iter().for_each(|key| self.referenced.entry(*key).or_default().push(version.copies));
        self.live.insert(version, keys);
    }

    /// Records that a version is no longer live, and returns whether it was live before.
    pub(crate) fn on_removed(&mut self, version: Version) -> bool {
        let Some(keys) = self.live.remove(&version) else { return false };
        for key in keys {
            if let Some(wanted) = self.referenced.get_mut(&key)
                && let Some(at) = wanted.iter().position(|copies| *copies == version.copies)
            {
                wanted.swap_remove(at);
                if wanted.is_empty() {
                    self.referenced.remove(&key);
                    self.unrepaired.remove(&key);
                }
            }
        }
        true
    }

    /// Records a copy lost with its disk. Returns whether it was the last copy of a live chunk.
    pub(crate) fn on_lost(&mut self, key: &Key, node: NodeId, now: Duration) -> bool {
        self.remove_copy(key, node);
        // A loss needs repair only if the remaining copies, including cached copies, are fewer than wanted.
        if self.copies(key) < self.wanted_copies(key) {
            self.unrepaired.entry(*key).or_default().push(now);
        }
        self.is_live(key) && !self.copies.contains_key(key)
    }

    /// Records a new copy and returns the time since the loss that it repairs.
    pub(crate) fn on_pulled(&mut self, key: Key, now: Duration) -> Option<Duration> {
        let gaps = self.unrepaired.get_mut(&key)?;
        let since = gaps.remove(0);
        if gaps.is_empty() {
            self.unrepaired.remove(&key);
        }
        Some(now.saturating_sub(since))
    }

    /// Returns whether a live publication references the chunk.
    pub fn is_live(&self, key: &Key) -> bool {
        self.referenced.contains_key(key)
    }

    /// Returns the wanted copies of a chunk, or 0 if it is not live.
    pub fn wanted_copies(&self, key: &Key) -> usize {
        self.referenced.get(key).and_then(|wanted| wanted.iter().max()).map_or(0, |copies| usize::from(*copies))
    }

    /// Returns the number of honest holders of a chunk.
    pub fn copies(&self, key: &Key) -> usize {
        self.copies.get(key).map_or(0, BTreeSet::len)
    }

    /// Yields the honest holders of a chunk, excluding departed nodes.
    pub fn holders(&self, key: &Key) -> impl Iterator<Item = NodeId> + '_ {
        self.copies.get(key).into_iter().flatten().copied()
    }

    /// Yields the live chunks with their wanted copies.
    pub fn live(&self) -> impl Iterator<Item = (&Key, u8)> {
        self.referenced.iter().filter_map(|(key, wanted)| Some((key, *wanted.iter().max()?)))
    }

    pub(crate) fn fail(&mut self, message: String) {
        self.violation.get_or_insert(message);
    }
}

impl World {
    /// Checks that a node did not delete the last copy of a live chunk.
    pub(crate) fn check_copies(&mut self, key: &Key, how: &str) {
        if self.model.is_live(key) && self.model.copies(key) == 0 {
            let now = self.now().as_secs();
            self.model.fail(format!("at {now} s the last copy of referenced chunk {key:?} was {how}"));
        }
    }

    /// Returns whether every chunk of a finished add has a copy. A chunk without a copy is a violation, unless some
    /// node lies about what it stores.
    pub(crate) fn check_acknowledged(&mut self, version: Version) -> bool {
        let Some(key) = self.roots[version.root].keys().find(|key| self.model.copies(key) == 0) else { return true };
        if !self.nodes.iter().any(|node| node.liar) {
            self.model.fail(format!("publication {} is acknowledged, but {key:?} is nowhere", version.key));
        }
        false
    }

    /// Checks that the node's reference table references all chunks in `ranges` of those retained versions of history
    /// `id` that were `indexed`.
    pub(crate) fn check_history(&mut self, node: NodeId, id: u64, indexed: &HistoryVersions, ranges: &KeyRangeSet) {
        let violation = self
            .versions_of_id(node, id)
            .filter(|version| indexed.get(&version.number).copied() == self.roots[version.root].prefix_tree())
            .find_map(|version| self.missing_reference(node, version, ranges));
        violation.into_iter().for_each(|message| self.model.fail(message));
    }

    /// Returns an error message if a chunk of `version`, in the part of `ranges` that is assigned to the node, lacks
    /// its reference in the node's reference table.
    fn missing_reference(&self, node: NodeId, version: Version, ranges: &KeyRangeSet) -> Option<String> {
        let ranges = self.nodes[node].running.as_ref()?.indexer.ranges().get(&version.copies)?.intersection(ranges);
        let (rows, id) = (&self.nodes[node].disk.rows, self.reference_id(version));
        let references = |stored: &DiskRow| stored.row.has_reference(id);
        let key = self.roots[version.root]
            .keys()
            .find(|key| ranges.contains(key) && !rows.get(key).is_some_and(references))?;
        Some(format!("at {} s node {node} has no reference from {version:?} to {key:?}", self.now().as_secs()))
    }

    /// Returns an error message if a stored or assigned chunk has a reference from a publication that does not contain
    /// the chunk.
    fn stale_reference(&self, node: NodeId, excused: &BTreeSet<Key>) -> Option<String> {
        let ranges = self.nodes[node].running.as_ref()?.indexer.ranges();
        let (key, stored) = self.nodes[node].disk.rows.iter().find(|&(key, stored)| {
            let lists = |id| self.versions_of_id(node, id).any(|version| self.roots[version.root].contains(key));
            let matters = stored.held || ranges.values().all(|assigned| assigned.contains(key));
            matters && !excused.contains(key) && stored.row.publications().any(|id| id < PIN_BIT && !lists(id))
        })?;
        Some(format!("node {node} has a stale reference to {key:?}: {:?}", stored.row))
    }

    /// Returns the chunks that may remain on disks although the model does not count them as live. They belong to
    /// versions that a node retains but whose chunks were never guaranteed. If the manifest of such a version is lost,
    /// the chunks of all other versions of its publication may remain too.
    fn excused_chunks(&self) -> BTreeSet<Key> {
        let retained = self.nodes.iter().flat_map(|node| node.disk.catalogue.all());
        let mut roots = BTreeSet::new();
        for version in retained.filter(|version| !version.removed && !self.model.live.contains_key(version)) {
            roots.insert(version.root);
            if self.roots[version.root].manifest.iter().any(|(key, _)| self.model.copies(key) == 0) {
                roots.extend(&self.publications[version.key as usize].roots);
            }
        }
        roots.into_iter().flat_map(|root| self.roots[root].keys()).collect()
    }

    /// Returns whether every live chunk would survive the loss of this node's disk.
    pub(crate) fn survives_without(&self, node: NodeId) -> bool {
        let held = self.nodes[node].disk.rows.iter().filter(|(_, stored)| stored.held);
        let mut live = held.filter(|(key, _)| self.model.is_live(key));
        live.all(|(key, _)| self.model.copies(key) > 1)
    }

    /// Destroys a node's disk and records the lost copies.
    pub(crate) fn destroy(&mut self, node: NodeId) {
        let disk = std::mem::take(&mut self.nodes[node].disk);
        for version in disk.catalogue.all() {
            if !self.nodes.iter().any(|other| other.disk.catalogue.contains(version)) {
                self.model.on_removed(version);
            }
        }
        for (key, stored) in disk.rows.iter().filter(|(_, stored)| stored.held) {
            if self.model.is_live(key) {
                self.stats.lost_copy_bytes += u64::from(stored.row.entry.length);
            }
            if self.model.on_lost(key, node, self.now()) {
                self.stats.lost += 1;
                self.stats.lost_bytes += u64::from(stored.row.entry.length);
            }
        }
    }

    /// Checks each idle node's count of assigned chunks against its rows.
    pub(crate) fn check_assigned(&mut self) {
        if self.is_large() {
            return;
        }
        let now = self.instant();
        for (id, node) in self.nodes.iter().enumerate() {
            let Some(running) = &node.running else { continue };
            let repair = &running.repair;
            if !repair.is_idle() || repair.poll_timeout().is_some_and(|(at, _)| at <= now) {
                continue;
            }
            let is_assigned =
                |(key, stored): &(&Key, &DiskRow)| repair.role(now, key, &stored.row) == ChunkRole::Assigned;
            let assigned = node.disk.rows.iter().filter(is_assigned).count() as u64;
            if repair.assigned() != assigned {
                let (counts, at) = (repair.assigned(), self.now().as_secs());
                return self
                    .model
                    .fail(format!("at {at} s node {id} counts {counts} assigned chunks instead of {assigned}"));
            }
        }
    }

    /// Checks the steady state: every live chunk is on its k nearest nodes, and no unreferenced chunks remain.
    pub fn check_settled(&mut self) {
        let excused = self.excused_chunks();
        let liars = self.nodes.iter().any(|node| node.liar && node.is_up());
        let live: Vec<(Key, u8)> = self.model.live().map(|(key, copies)| (*key, copies)).collect();
        for (key, copies) in live {
            let nearest = self.nearest(&key, usize::from(copies));
            let holders = self.nodes.iter().filter(|node| node.is_up() && node.disk.holds(&key)).count();
            let missing: Vec<_> = nearest.iter().filter(|node| !self.nodes[**node].disk.holds(&key)).collect();
            // A node that lies about its chunks occupies a place in the replica set until it is caught; then the next
            // nearest node holds the copy.
            if holders < nearest.len() || (!liars && !missing.is_empty()) {
                let message = format!("{key:?} has {holders} copies and is missing on {missing:?}, of {nearest:?}");
                return self.model.fail(message);
            }
        }
        for (id, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.is_up() && !node.liar) {
            let left = node
                .disk
                .rows
                .iter()
                .filter(|(key, stored)| stored.held && !self.model.is_live(key) && !excused.contains(*key))
                .filter(|(key, _)| !self.is_pinned(id, key));
            if let Some((key, stored)) = left.clone().next() {
                let message =
                    format!("node {id} still has {} unreferenced chunks: {key:?}, {:?}", left.count(), stored.row);
                return self.model.fail(message);
            }
        }
        for id in 0..self.nodes.len() {
            if !self.nodes[id].is_up() || self.nodes[id].liar {
                continue;
            }
            let all = KeyRangeSet::all();
            let missing = self.model.live.keys().find_map(|version| self.missing_reference(id, *version, &all));
            if let Some(message) = missing.or_else(|| self.stale_reference(id, &excused)) {
                return self.model.fail(message);
            }
            let unrecoverable = self.check_pins(id, &excused);
            let missing = self.nodes[id].running.as_ref().map_or(0, |running| running.repair.backlog().0);
            if missing > 0 && excused.is_empty() && !unrecoverable {
                return self.model.fail(format!("node {id} still has {missing} chunks queued for repair"));
            }
        }
        let catalogues: BTreeSet<u64> =
            self.nodes.iter().filter(|node| node.is_up()).map(|node| node.disk.catalogue.fingerprint()).collect();
        if catalogues.len() > 1 {
            self.model.fail(format!("{} different catalogues", catalogues.len()));
        }
    }
}
