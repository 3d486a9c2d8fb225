//! Simulated pins. A root pin lasts until it is unpinned; a name pin follows new versions until the name is removed.

use std::collections::BTreeSet;

use p2p_protocol::{
    Key,
    replication::{PIN, indexer, indexer::IndexerSource},
    state_machine::StateMachine as _,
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

/// Tag bits of pin ids in rows. No publication id in a trace is this large.
const PIN_BIT: u64 = 1 << 63;
const NAME_BIT: u64 = 1 << 62;

impl World {
    /// Pins a publication's current root, or its name.
    pub(crate) fn pin(&mut self, node: NodeId, publication: PublicationKey, by_name: bool) {
        let version = self.nodes[node].disk.catalogue.get(publication).filter(|version| !version.removed);
        let (Some(version), true, false) = (version, self.nodes[node].is_up(), self.nodes[node].liar) else { return };
        let root = PinTarget::Root(self.root_of(publication, version.version));
        let target = if by_name { PinTarget::Name(publication) } else { root };
        if self.nodes[node].disk.pins.insert(target) {
            self.log_event(|| format!("node {node} pins {target:?}"));
            self.pin_live(node, target);
            self.drive(node);
        }
    }

    /// Removes a node's pins on a publication's name and on all its roots.
    pub(crate) fn unpin(&mut self, node: NodeId, publication: PublicationKey) {
        if !self.nodes[node].is_up() {
            return;
        }
        let roots: BTreeSet<usize> = self.publications[publication as usize].roots().collect();
        let ended: Vec<PinTarget> = self.nodes[node]
            .disk
            .pins
            .iter()
            .filter(|target| match target {
                PinTarget::Root(root) => roots.contains(root),
                PinTarget::Name(key) => *key == publication,
            })
            .copied()
            .collect();
        for target in ended {
            self.log_event(|| format!("node {node} unpins {target:?}"));
            let id = self.pin_id(node, target);
            self.nodes[node].disk.pins.remove(&target);
            if let Some(id) = id {
                self.pin_gone(node, id);
            }
        }
        self.drive(node);
    }

    /// Updates a name pin after `version` replaced `before`.
    pub(crate) fn repin(&mut self, node: NodeId, key: PublicationKey, before: Option<Version>, version: Version) {
        let target = PinTarget::Name(key);
        if !self.nodes[node].disk.pins.contains(&target) {
            return;
        }
        if version.removed {
            self.log_event(|| format!("node {node} pins {target:?} no more: it is removed"));
            self.nodes[node].disk.pins.remove(&target);
        } else {
            self.pin_live(node, target);
        }
        if let Some(before) = before.filter(|before| !before.removed) {
            self.pin_gone(node, PIN_BIT | NAME_BIT | before.id(key));
        }
    }

    /// Returns a pin's id in rows, or `None` if it resolves to no content.
    fn pin_id(&self, node: NodeId, target: PinTarget) -> Option<u64> {
        match target {
            PinTarget::Root(root) => Some(PIN_BIT | root as u64),
            PinTarget::Name(key) => {
                let version = self.nodes[node].disk.catalogue.get(key).filter(|version| !version.removed)?;
                Some(PIN_BIT | NAME_BIT | version.id(key))
            }
        }
    }

    /// Returns the root for a publication or pin id.
    pub(crate) fn root_of_id(&self, id: u64) -> usize {
        if id & (PIN_BIT | NAME_BIT) == PIN_BIT {
            return (id & !PIN_BIT) as usize;
        }
        let id = id & !(PIN_BIT | NAME_BIT);
        self.root_of((id >> 32) as PublicationKey, id & 0xffff_ffff)
    }

    /// Reports a pin to a node's indexer.
    pub(crate) fn pin_live(&mut self, node: NodeId, target: PinTarget) {
        let Some(id) = self.pin_id(node, target) else { return };
        let root = &self.roots[self.root_of_id(id)];
        let (listing, chunks) = (root.listing.clone(), root.entries.len() as u64);
        self.report_live(node, IndexerSource { publication: id, listing, chunks, copies: PIN, publisher: None });
    }

    /// Reports an ended pin. The root's publications are re-indexed first, because outside the assigned ranges they
    /// reference only chunks that were stored at indexing time.
    fn pin_gone(&mut self, node: NodeId, id: u64) {
        let (root, now) = (self.root_of_id(id), self.instant());
        let entries: Vec<_> = self.nodes[node].disk.catalogue.entries().collect();
        let live = entries.into_iter().filter(|(_, version)| !version.removed);
        let of_root = live.filter(|(key, version)| self.root_of(*key, version.version) == root);
        let again = of_root.map(|(key, version)| version.id(key)).collect();
        if let Some(running) = &mut self.nodes[node].running {
            running.live.remove(&id);
            running.indexer.handle(now, indexer::IndexerInput::Verify(again));
            running.indexer.handle(now, indexer::IndexerInput::Gone { publication: id, source: None });
        }
    }

    /// Returns a node's pinned roots and whether each is indexed yet.
    fn pinned_roots(&self, node: NodeId) -> Vec<(usize, bool)> {
        let disk = &self.nodes[node].disk;
        let ids = disk.pins.iter().filter_map(|target| self.pin_id(node, *target));
        ids.map(|id| (self.root_of_id(id), disk.covered.contains_key(&id))).collect()
    }

    /// Returns whether a chunk belongs to a root or its manifest.
    fn root_contains(&self, root: usize, key: &Key) -> bool {
        let root = &self.roots[root];
        let listed = root.entries.binary_search_by_key(key, |(key, _)| *key).is_ok();
        listed || root.manifest.iter().any(|(own, _)| own == key)
    }

    /// Returns whether a pin on `node` covers the chunk.
    pub(crate) fn is_pinned(&self, node: NodeId, key: &Key) -> bool {
        self.pinned_roots(node).into_iter().any(|(root, _)| self.root_contains(root, key))
    }

    /// Checks that a node did not delete a chunk of an indexed pin.
    pub(crate) fn check_pinned(&mut self, node: NodeId, key: &Key, how: &str) {
        if self.pinned_roots(node).into_iter().any(|(root, listed)| listed && self.root_contains(root, key)) {
            let now = self.now().as_secs();
            self.model.fail(format!("at {now} s node {node} has {how} {key:?}, and it is pinned there"));
        }
    }

    /// Checks the steady state: a node holds all available pinned chunks, and ended pins left no references. Returns
    /// whether some pinned chunk is unavailable everywhere.
    pub(crate) fn check_pins(&mut self, node: NodeId) -> bool {
        let mut unrecoverable = false;
        let available = |world: &Self, key: &Key| world.model.holders(key).any(|holder| world.nodes[holder].is_up());
        for (root, _) in self.pinned_roots(node) {
            let content = &self.roots[root];
            let keys: Vec<Key> = content.manifest.iter().chain(&content.entries).map(|(key, _)| *key).collect();
            // The chunks of a root are unknown without its whole manifest.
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
        let stale = rows.filter(|(key, _)| !self.is_pinned(node, key)).count();
        if stale > 0 {
            self.model.fail(format!("node {node} keeps {stale} chunks for ended pins"));
        }
        unrecoverable
    }
}
