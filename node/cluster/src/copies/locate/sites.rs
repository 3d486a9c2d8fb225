//! Answers the questions about placement that depend on where the peers are.

use std::collections::BTreeMap;

use p2p_node_util::lock;
use p2p_protocol::{
    Key, Multihash, PeerId,
    placement::ReplicaSet,
    site::{Location, SiteId},
};

use super::LocateService;

impl LocateService {
    /// Returns the location of a peer or of this node.
    pub fn location(&self, peer: &PeerId) -> Location {
        lock(&self.shared.table).location(peer)
    }

    /// Sets the locations in the storing members' status reports.
    pub fn set_reported_locations(&self, reported: BTreeMap<PeerId, Location>) {
        let changed = lock(&self.shared.table).set_reported_locations(reported);
        self.shared.notify_if(changed);
    }

    /// Returns whether a storing machine, connected or not, is at another site than this node.
    pub fn has_other_site(&self) -> bool {
        lock(&self.shared.table).has_other_site()
    }

    /// Counts the sites that have a storing machine, connected or not.
    pub fn storing_sites(&self) -> usize {
        lock(&self.shared.table).storing_sites()
    }

    /// Returns the sites of the other storing machines, connected or not.
    pub fn other_machines_sites(&self) -> Vec<SiteId> {
        lock(&self.shared.table).other_machines_sites()
    }

    /// Returns whether `peer` is known to be at another site than this node.
    pub fn is_elsewhere(&self, peer: &PeerId) -> bool {
        lock(&self.shared.table).is_elsewhere(peer)
    }

    pub(crate) fn peers_elsewhere(&self) -> Vec<PeerId> {
        lock(&self.shared.table).peers_elsewhere()
    }

    /// Returns the storing machines that are full, which may include this one.
    pub fn full(&self) -> Vec<PeerId> {
        let peers = self.storing().into_iter().filter(|(.., flags)| flags.full).map(|(peer, ..)| peer);
        peers.chain(self.shared.transfer.own_handshake().full.then(|| self.local())).collect()
    }

    /// Begins the replica set of a chunk with `wanted` copies.
    pub fn replica_set(&self, wanted: usize) -> ReplicaSet {
        lock(&self.shared.table).replica_set(wanted)
    }

    /// Returns those of `ranked`, nearest first, that must hold a chunk with `wanted` copies.
    pub fn holders_among(&self, ranked: impl IntoIterator<Item = PeerId>, wanted: u8) -> Vec<PeerId> {
        let table = lock(&self.shared.table);
        table.replica_set(wanted.into()).select(ranked.into_iter().map(|peer| (peer, table.location(&peer)))).collect()
    }

    /// Returns the peers that must hold the chunk at `key`, if only the connected peers that are `credible` count.
    pub fn holders(&self, key: &Key, wanted: u8, credible: impl Fn(&PeerId) -> bool) -> Vec<PeerId> {
        let mut candidates = self.candidates_cached(key, wanted.into());
        candidates.retain(credible);
        self.holders_among(candidates, wanted)
    }

    /// Returns for how many of `wanted` copies a write waits. It is fewer if this node's site has fewer machines and
    /// another site will fetch the rest.
    pub fn write_quorum(&self, wanted: u8) -> u8 {
        let is_full = self.shared.transfer.own_handshake().full;
        lock(&self.shared.table).write_quorum(wanted, is_full)
    }

    /// Reorders `candidates` so that the first `quorum` are those for which a write should wait.
    pub fn order_for_write(&self, candidates: &mut [PeerId], quorum: u8) {
        lock(&self.shared.table).order_for_write(candidates, quorum.into());
    }

    /// Like [`candidates`](Self::candidates), in the order for a write that waits for `quorum` copies.
    pub async fn write_candidates(&self, hash: &Multihash, wanted: u8, quorum: u8) -> Vec<PeerId> {
        let mut candidates = self.candidates(hash, wanted).await;
        self.order_for_write(&mut candidates, quorum);
        candidates
    }
}
