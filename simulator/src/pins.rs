//! Simulates pins, which keep a whole local copy of some content. A pin of a root lasts until it is unpinned; a pin of
//! a name follows new versions until the name is removed.

use std::collections::{BTreeMap, BTreeSet};

use p2p_protocol::{
    Key,
    replication::{KeyRangeSet, PIN, indexer::IndexerInput},
};

use crate::{
    catalogue::{PublicationKey, Version},
    node::NodeId,
    world::World,
};

/// The root or name that is pinned.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PinTarget {
    /// A fixed root.
    Root(usize),
    /// The current version of a name.
    Name(PublicationKey),
}

/// Bits that mark an id in the reference table as a pin, and as a pin of a name. No publication id in a trace is this
/// large.
pub(crate) const PIN_BIT: u64 = 1 << 63;
const NAME_BIT: u64 = 1 << 62;

impl World {
    /// Pins a publication's current root, or its name.
    pub(crate) fn pin(&mut self, node: NodeId, publication: PublicationKey, by_name: bool) {
        let version = self.nodes[node].disk.catalogue.get(publication).filter(|version| !version.removed);
        let (Some(version), true, false) = (version, self.nodes[node].is_up(), self.nodes[node].liar) else { return };
        let root = PinTarget::Root(version.root);
        let target = if by_name { PinTarget::Name(publication) } else { root };
        if self.nodes[node].disk.pins.insert(target) {
            self.log_event(|| format!("node {node} pins {target:?}"));
            self.refresh_pins(node);
            self.drive(node);
        }
    }

    /// Removes a node's pins on a publication's name and on all its roots.
    pub(crate) fn unpin(&mut self, node: NodeId, publication: PublicationKey) {
        if !self.nodes[node].is_up() {
            return;
        }
        let roots = &self.publications[publication as usize].roots;
        self.nodes[node].disk.pins.retain(|target| match target {
            PinTarget::Root(root) => !roots.contains(root),
            PinTarget::Name(key) => *key != publication,
        });
        self.refresh_pins(node);
        self.drive(node);
    }

    /// Resolves a node's pins again, and reports the changes to its indexer.
    pub(crate) fn refresh_pins(&mut self, node: NodeId) {
        let targets = self.nodes[node].disk.pins.iter();
        let pins: BTreeMap<_, _> = targets.filter_map(|target| Some((*target, self.resolve(node, *target)?))).collect();
        self.nodes[node].disk.pins.retain(|target| pins.contains_key(target));
        let Some(running) = &mut self.nodes[node].running else { return };
        let before = std::mem::replace(&mut running.pins, pins.clone());
        for (_, &(id, root)) in pins.iter().filter(|(target, pin)| before.get(*target) != Some(*pin)) {
            self.report_live(node, self.index_source(id, root, PIN));
        }
        for (target, &(id, root)) in before.iter().filter(|(target, pin)| pins.get(*target) != Some(*pin)) {
            let ended = pins.get(target).is_none_or(|(next, _)| *next != id);
            let mut ranges = self.nodes[node].running.iter().flat_map(|running| running.indexer.ranges().values());
            // Outside the node's assigned ranges, a publication references only the chunks that were stored when it was
            // indexed. The publications of this root are therefore indexed again, so that they reference the chunks
            // that the pin fetched.
            if ended || ranges.any(|assigned| **assigned != KeyRangeSet::all()) {
                let of_root = self.nodes[node].disk.catalogue.all().filter(|version| version.root == root);
                let again = of_root.map(|version| self.reference_id(version)).collect();
                self.tell_indexer(node, IndexerInput::Verify(again));
            }
            if ended {
                self.report_gone(node, id, None);
            }
        }
    }

    /// Returns a pin's id in the reference table and its root, or `None` if the pinned name was removed.
    fn resolve(&self, node: NodeId, target: PinTarget) -> Option<(u64, usize)> {
        match target {
            PinTarget::Root(root) => Some((PIN_BIT | root as u64, root)),
            PinTarget::Name(key) => {
                let version = self.nodes[node].disk.catalogue.get(key).filter(|version| !version.removed)?;
                Some((PIN_BIT | NAME_BIT | self.reference_id(Version { copies: 0, ..version }), version.root))
            }
        }
    }

    /// Returns a node's pinned roots and whether each is indexed yet.
    fn pinned_roots(&self, node: NodeId) -> Vec<(usize, bool)> {
        let disk = &self.nodes[node].disk;
        let is_indexed = |id: u64, root: usize| match self.roots[root].prefix_tree() {
            Some(manifest) => disk.histories.get(&id).is_some_and(|(_, indexed)| indexed.get(&1) == Some(&manifest)),
            None => disk.covered.contains_key(&id),
        };
        let pins = disk.pins.iter().filter_map(|target| self.resolve(node, *target));
        pins.map(|(id, root)| (root, is_indexed(id, root))).collect()
    }

    /// Returns whether a pin on `node` covers the chunk.
    pub(crate) fn is_pinned(&self, node: NodeId, key: &Key) -> bool {
        self.pinned_roots(node).into_iter().any(|(root, _)| self.roots[root].contains(key))
    }

    /// Checks that a node did not delete a chunk of an indexed pin.
    pub(crate) fn check_pinned(&mut self, node: NodeId, key: &Key, how: &str) {
        if self.pinned_roots(node).into_iter().any(|(root, listed)| listed && self.roots[root].contains(key)) {
            let now = self.now().as_secs();
            self.model.fail(format!("at {now} s node {node} has {how} {key:?}, and it is pinned there"));
        }
    }

    /// Checks the steady state: a node holds all available pinned chunks, and ended pins left no references. Returns
    /// whether some pinned chunk is unavailable everywhere.
    pub(crate) fn check_pins(&mut self, node: NodeId, excused: &BTreeSet<Key>) -> bool {
        let mut unrecoverable = false;
        let available = |world: &Self, key: &Key| world.model.holders(key).any(|holder| world.nodes[holder].is_up());
        for (root, _) in self.pinned_roots(node) {
            let content = &self.roots[root];
            let keys: Vec<Key> = content.keys().collect();
            // A node can learn all chunks of a root only if the root's whole manifest is available.
            let readable = content.manifest.iter().all(|(key, _)| available(self, key));
            unrecoverable |= !keys.iter().all(|key| available(self, key));
            let disk = &self.nodes[node].disk;
            let stored = |key: &Key| disk.rows.get(key).is_some_and(|stored| stored.held && stored.row.is_pinned());
            let missing = keys.iter().filter(|key| readable && available(self, key) && !stored(key)).count();
            if missing > 0 {
                self.model.fail(format!("node {node} has pinned root {root}, and lacks {missing} chunks of it"));
            }
        }
        let rows = self.nodes[node].disk.rows.iter().filter(|(_, stored)| stored.row.is_pinned());
        let stale = rows.filter(|(key, _)| !self.is_pinned(node, key) && !excused.contains(*key)).count();
        if stale > 0 {
            self.model.fail(format!("node {node} keeps {stale} chunks for ended pins"));
        }
        unrecoverable
    }
}
