//! Disks restored from a backup or cloned to another machine, and publishing from such an outdated state.
//!
//! As in the real catalogue service, a node holds back its publications, under temporary version numbers, until its
//! first catch-up. It then publishes them again on top of the current versions.

use crate::{
    catalogue::{PublicationKey, Version},
    node::{Disk, Node, NodeId},
    world::World,
};

/// First temporary version number. No real version is this high.
const HELD_BACK: u64 = 1 << 31;

/// A publication that no other node has yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeldBack {
    key: PublicationKey,
    version: Version,
    /// The version that it replaced.
    before: Option<Version>,
}

impl World {
    /// Returns the next version number that `node` publishes under `key`.
    pub(crate) fn next_version(&mut self, node: NodeId, key: PublicationKey) -> u64 {
        if self.is_held_back(node) {
            self.held_back += 1;
            return HELD_BACK + self.held_back;
        }
        self.nodes[node].disk.catalogue.get(key).map_or(0, |version| version.version) + 1
    }

    /// Returns whether a node still holds back its publications.
    pub(crate) fn is_held_back(&self, node: NodeId) -> bool {
        self.nodes[node].running.as_ref().is_some_and(|running| !running.caught_up)
    }

    /// Returns whether a node knows its identity's last version, or will learn it before publishing.
    pub(crate) fn knows_last_version(&self, node: NodeId, key: PublicationKey) -> bool {
        let known = self.nodes[node].disk.catalogue.get(key).map(|version| version.version);
        self.is_held_back(node) || known == Some(self.publications[key as usize].last)
    }

    pub(crate) fn hold_back(&mut self, node: NodeId, key: PublicationKey, version: Version) {
        let before = self.nodes[node].disk.catalogue.get(key);
        self.nodes[node].disk.held_back.push(HeldBack { key, version, before });
        self.learn(node, key, version);
    }

    /// Removes the held-back publications from the catalogue at the start of a catch-up.
    pub(crate) fn take_held_back(&mut self, node: NodeId) -> Vec<HeldBack> {
        if !self.is_held_back(node) {
            return Vec::new();
        }
        if let Some(running) = &mut self.nodes[node].running {
            running.caught_up = true;
        }
        let held_back = std::mem::take(&mut self.nodes[node].disk.held_back);
        for HeldBack { key, version, before } in held_back.iter().rev() {
            self.unlearn(node, *key, *version, *before);
        }
        held_back
    }

    /// Publishes the held-back publications on top of the current versions after a catch-up.
    pub(crate) fn publish_held_back(&mut self, node: NodeId, held_back: Vec<HeldBack>) {
        for HeldBack { key, version, .. } in held_back {
            let root = self.root_of(key, version.version);
            self.log_event(|| format!("node {node} publishes what it held back of publication {key}"));
            self.announce(node, key, root, version.removed);
        }
    }

    /// Backs up a node's disk.
    pub(crate) fn back_up(&mut self, node: NodeId) {
        self.nodes[node].backup = Some(Box::new(self.snapshot_disk(node)));
    }

    /// Restores a node's disk from its backup.
    pub(crate) fn restore_backup(&mut self, node: NodeId) {
        if self.nodes[node].departed || self.nodes[node].liar || !self.survives_without(node) {
            return;
        }
        let Some(backup) = self.nodes[node].backup.clone() else { return };
        self.stop(node);
        self.destroy(node);
        self.put_disk(node, *backup);
        self.start(node);
    }

    /// Adds a node with a clone of this node's disk and a new identity.
    pub(crate) fn clone_node(&mut self, node: NodeId) {
        if self.nodes[node].departed || self.nodes[node].liar {
            return;
        }
        let mut disk = self.snapshot_disk(node);
        // Only the original node publishes the held-back publications.
        disk.held_back.clear();
        disk.pins.clear();
        let copy = Node::new(&mut self.rng);
        self.add_node(copy, Some(disk));
    }

    /// Returns a copy of a node's disk, including the state that it would save on stopping.
    fn snapshot_disk(&self, node: NodeId) -> Disk {
        let node = &self.nodes[node];
        let mut disk = node.disk.clone();
        if let Some(running) = &node.running {
            disk.clock = running.repair.local_time(self.instant());
            disk.ranges = running.indexer.ranges().clone();
        }
        disk
    }

    pub(crate) fn put_disk(&mut self, node: NodeId, disk: Disk) {
        for (key, _) in disk.rows.iter().filter(|(_, stored)| stored.held) {
            self.model.add_copy(*key, node);
        }
        self.nodes[node].disk = disk;
    }
}
