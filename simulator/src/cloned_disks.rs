//! Simulates disks that are restored from a backup or cloned to another machine, and nodes that publish from such an
//! outdated state.
//!
//! As in the real catalogue service, a node holds back its publications, under temporary version numbers, until its
//! first catalogue sync. It then publishes them again on top of the current versions.

use crate::{
    catalogue::Version,
    node::{Disk, Node, NodeId},
    world::World,
};

/// A publication that its node holds back until its first catalogue sync, so no other node has it yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeldBack {
    pub(crate) version: Version,
    /// The number of versions to retain.
    pub(crate) keep: u64,
}

impl World {
    /// Returns whether a node still holds back its publications.
    pub(crate) fn is_held_back(&self, node: NodeId) -> bool {
        self.nodes[node].running.as_ref().is_some_and(|running| !running.caught_up)
    }

    /// Removes the held-back publications from the node's catalogue at the start of a catalogue sync. Returns each with
    /// a flag that says whether the model required its chunks to survive.
    pub(crate) fn take_held_back(&mut self, node: NodeId) -> Vec<(HeldBack, bool)> {
        if let Some(running) = &mut self.nodes[node].running {
            running.caught_up = true;
        }
        let held_back = std::mem::take(&mut self.nodes[node].disk.held_back);
        let retract = |held: HeldBack| {
            self.nodes[node].disk.catalogue.retract(held.version);
            self.report_version(node, held.version);
            (held, self.model.on_removed(held.version))
        };
        held_back.into_iter().map(retract).collect()
    }

    /// Publishes the held-back publications on top of the current versions, after a catalogue sync.
    pub(crate) fn publish_held_back(&mut self, node: NodeId, held_back: Vec<(HeldBack, bool)>) {
        for (HeldBack { version, keep }, guaranteed) in held_back {
            self.announce(node, version, keep, guaranteed);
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
        disk.held_back.drain(..).for_each(|held| disk.catalogue.retract(held.version));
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
