//! Checks invariants with a global view of all disks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use p2p_protocol::{Key, replication::repair_loop::ChunkRole, state_machine::StateMachine as _};

use crate::{
    catalogue::PublicationKey,
    node::{DiskRow, NodeId},
    world::World,
};

/// The acknowledged publications and the locations of all copies.
#[derive(Debug, Default)]
pub struct Model {
    /// Honest holders of each chunk, including nodes that are down.
    copies: BTreeMap<Key, BTreeSet<NodeId>>,
    /// Chunks and wanted copies of each publication that is acknowledged and not removed.
    live: BTreeMap<PublicationKey, (Vec<Key>, u8)>,
    /// Publications with chunks that only liars accepted.
    incomplete: BTreeMap<PublicationKey, BTreeSet<Key>>,
    /// For each chunk, the number of live publications that reference it and the highest wanted copies.
    referenced: BTreeMap<Key, (usize, u8)>,
    /// Loss times of each chunk's copies that are not repaired yet.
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

    /// Records a finished add. It carries no guarantee if only liars accepted one of its chunks.
    pub(crate) fn on_acknowledged(&mut self, publication: PublicationKey, keys: Vec<Key>, copies: u8) {
        if keys.iter().any(|key| self.copies(key) == 0) {
            self.incomplete.insert(publication, keys.into_iter().collect());
            return;
        }
        for key in &keys {
            let referenced = self.referenced.entry(*key).or_insert((0, copies));
            referenced.0 += 1;
            referenced.1 = referenced.1.max(copies);
        }
        self.live.insert(publication, (keys, copies));
    }

    pub(crate) fn on_removed(&mut self, publication: PublicationKey) {
        self.incomplete.remove(&publication);
        let Some((keys, _)) = self.live.remove(&publication) else { return };
        for key in keys {
            if let Some(referenced) = self.referenced.get_mut(&key) {
                referenced.0 -= 1;
                if referenced.0 == 0 {
                    self.referenced.remove(&key);
                    self.unrepaired.remove(&key);
                }
            }
        }
    }

    /// Records a copy lost with its disk. Returns whether it was the last copy of a live chunk.
    pub(crate) fn on_lost(&mut self, key: &Key, node: NodeId, now: Duration) -> bool {
        self.remove_copy(key, node);
        let Some((_, wanted)) = self.referenced.get(key) else { return false };
        // No repair is needed while cached copies make up the wanted number.
        if self.copies(key) < usize::from(*wanted) {
            self.unrepaired.entry(*key).or_default().push(now);
        }
        !self.copies.contains_key(key)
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
        self.referenced.get(key).map_or(0, |(_, copies)| usize::from(*copies))
    }

    fn in_incomplete(&self, key: &Key) -> bool {
        self.incomplete.values().any(|keys| keys.contains(key))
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
        self.referenced.iter().map(|(key, (_, copies))| (key, *copies))
    }

    /// Yields the live publications.
    pub fn publications(&self) -> impl Iterator<Item = PublicationKey> + '_ {
        self.live.keys().copied()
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

    /// Returns whether every live chunk would survive the loss of this node's disk.
    pub(crate) fn survives_without(&self, node: NodeId) -> bool {
        let held = self.nodes[node].disk.rows.iter().filter(|(_, stored)| stored.held);
        let mut live = held.filter(|(key, _)| self.model.is_live(key));
        live.all(|(key, _)| self.model.copies(key) > 1)
    }

    /// Destroys a node's disk and records the lost copies.
    pub(crate) fn destroy(&mut self, node: NodeId) {
        let disk = std::mem::take(&mut self.nodes[node].disk);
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
        let liars = self.nodes.iter().any(|node| node.liar && node.is_up());
        let live: Vec<(Key, u8)> = self.model.live().map(|(key, copies)| (*key, copies)).collect();
        for (key, copies) in live {
            let nearest = self.nearest(&key, usize::from(copies));
            let holders = self.nodes.iter().filter(|node| node.is_up() && node.disk.holds(&key)).count();
            let missing: Vec<_> = nearest.iter().filter(|node| !self.nodes[**node].disk.holds(&key)).collect();
            // A liar occupies a replica slot until it is caught; then the next nearest node holds the copy.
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
                .filter(|(key, stored)| stored.held && !self.model.is_live(key) && !self.model.in_incomplete(key))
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
            let unrecoverable = self.check_pins(id);
            let missing = self.nodes[id].running.as_ref().map_or(0, |running| running.repair.backlog().0);
            if missing > 0 && self.model.incomplete.is_empty() && !unrecoverable {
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
