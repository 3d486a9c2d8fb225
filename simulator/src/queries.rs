//! Read-only queries on the simulated network: time, reachability, replica sets and chunk listings.

use std::time::{Duration, Instant};

use p2p_protocol::{
    Key,
    placement::STAND_INS,
    replication::{indexer::IndexerSource, view::PeerView},
};

use crate::{
    catalogue::{Version, key_in},
    node::NodeId,
    world::World,
};

/// Largest network in which every node knows all others.
const MAX_FULL_MESH: usize = 128;

impl World {
    /// Returns the simulated time since the start.
    pub fn now(&self) -> Duration {
        self.now
    }

    pub(crate) fn instant(&self) -> Instant {
        self.base + self.now
    }

    /// Returns whether the network is so large that each node knows only some of the others.
    pub(crate) fn is_large(&self) -> bool {
        self.members.len() > MAX_FULL_MESH
    }

    /// Returns whether two nodes can connect.
    pub(crate) fn reaches(&self, a: NodeId, b: NodeId) -> bool {
        let (one, other) = (&self.nodes[a], &self.nodes[b]);
        let cut = self.cut_links.contains(&(a, b)) || self.cut_links.contains(&(b, a));
        one.is_up() && other.is_up() && one.side == other.side && !cut
    }

    /// Returns a node's peer view, if it is up.
    pub fn view(&self, node: NodeId) -> Option<&PeerView> {
        Some(self.nodes[node].running.as_ref()?.repair.view())
    }

    /// Returns the nodes that should hold a chunk. Of the k + 12 nearest nodes that are up and not draining, these are
    /// the k nearest that do not lie.
    pub fn nearest(&self, key: &Key, k: usize) -> Vec<NodeId> {
        let mut near = self.nearest_up(key, k + STAND_INS);
        near.retain(|id| !self.nodes[*id].liar);
        near.truncate(k);
        near
    }

    /// Returns the nearest nodes that are up and not draining, nearest first.
    pub(crate) fn nearest_up(&self, key: &Key, count: usize) -> Vec<NodeId> {
        let among = |those: usize| -> Vec<NodeId> {
            let near = self.members.nearest(key, those);
            near.iter().map(|peer| self.by_peer[peer]).filter(|id| self.is_eligible(*id)).take(count).collect()
        };
        // Usually few nodes are down, so a short list of the nearest is enough. If it is not, all nodes are ranked.
        let up = among(2 * count + 8);
        if up.len() == count { up } else { among(self.members.len()) }
    }

    /// Returns whether a node is up and not draining.
    fn is_eligible(&self, id: NodeId) -> bool {
        self.nodes[id].is_up() && !self.nodes[id].disk.draining
    }

    /// Returns the id under which the reference table records a version.
    pub(crate) fn reference_id(&self, version: Version) -> u64 {
        if self.roots[version.root].prefix_tree().is_some() { version.history_id() } else { version.id() }
    }

    /// Yields the live versions in a node's catalogue that the reference table records under `id`.
    pub(crate) fn versions_of_id(&self, node: NodeId, id: u64) -> impl Iterator<Item = Version> + '_ {
        let retained = self.nodes[node].disk.catalogue.versions(key_in(id));
        retained.filter(move |version| !version.removed && self.reference_id(*version) == id)
    }

    /// Returns the indexer's input for a publication or pin.
    pub(crate) fn index_source(&self, id: u64, root: usize, copies: u8) -> IndexerSource {
        let (listing, chunks) = (self.roots[root].listing.clone(), self.roots[root].entries.len() as u64);
        IndexerSource { publication: id, listing, chunks, copies, publisher: None, entry: None }
    }
}
