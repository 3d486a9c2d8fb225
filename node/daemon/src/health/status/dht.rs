//! Shows the DHT: this machine's routing table, and a lookup for a chunk.

use std::time::Duration;

use futures::future::join_all;
use p2p_node_net::{LookupPeer, MAX_CLOSEST_PEERS, TracedLookup};
use p2p_protocol::{Cid, Key, Multihash, PeerId};
use tokio::time::timeout;

use super::NodeStatus;
use crate::{
    error::Result,
    report::{ClosePeer, LabelledPeer, Lookup, QueriedPeer, RoutingBucket, RoutingTable},
};

/// How long a peer that has just answered the lookup may take to say whether it holds the chunk.
const HOLDS_TIMEOUT: Duration = Duration::from_secs(10);

impl NodeStatus<'_> {
    /// Returns the routing table, once the first search for peers has ended.
    pub async fn routing_table(self) -> Result<RoutingTable> {
        self.discovered().await;
        let key = Key::from(&self.services.network.local());
        let mut peers = self.services.network.routing_table().await?;
        peers.sort_by_cached_key(|peer| Key::from(peer).distance(&key));
        let index = |peer: &PeerId| 255_u32.saturating_sub(key.common_prefix_bits(&Key::from(peer)));
        let labelled = |peer: &PeerId| LabelledPeer::new(peer, self.services.fs.names().label(peer));
        let buckets = peers
            .chunk_by(|a, b| index(a) == index(b))
            .map(|peers| RoutingBucket { index: index(&peers[0]), peers: peers.iter().map(labelled).collect() });
        Ok(RoutingTable { key: key.to_string(), buckets: buckets.collect() })
    }

    /// Runs a Kademlia lookup for a chunk, and asks the closest peers whether they hold it.
    pub async fn look_up(self, chunk: Cid) -> Result<Lookup> {
        self.discovered().await;
        let network = &self.services.network;
        let key = Key::from(&chunk.hash);
        let TracedLookup { asked, mut closest } = network.trace_lookup(chunk.hash.to_bytes().to_vec()).await?;
        closest.push(network.local());
        closest.sort_by_cached_key(|peer| Key::from(peer).distance(&key));
        closest.truncate(MAX_CLOSEST_PEERS);
        // Labels are read afterwards, because a peer that was not connected sends its label with this answer.
        let holdings = join_all(closest.iter().map(|peer| self.holds(*peer, chunk.hash))).await;
        let queried = |LookupPeer { peer, has_answered }| QueriedPeer {
            peer_id: peer.to_string(),
            label: self.services.fs.names().label(&peer),
            answered: has_answered,
        };
        let close = |(peer, holds): (PeerId, _)| ClosePeer {
            peer_id: peer.to_string(),
            label: self.services.fs.names().label(&peer),
            distance: Key::from(&peer).distance(&key).to_string(),
            holds,
            this: peer == network.local(),
        };
        Ok(Lookup {
            cid: chunk.to_string(),
            key: key.to_string(),
            asked: asked.into_iter().map(queried).collect(),
            closest: closest.into_iter().zip(holdings).map(close).collect(),
        })
    }

    /// Returns whether `peer` has a chunk, or `None` if that cannot be found out.
    async fn holds(self, peer: PeerId, hash: Multihash) -> Option<bool> {
        if peer == self.services.network.local() {
            let store = self.services.store.clone();
            let entry = tokio::task::spawn_blocking(move || store.lookup(&hash)).await.ok()?.ok()?;
            return Some(entry.is_some());
        }
        let holdings = timeout(HOLDS_TIMEOUT, self.services.transfer.holdings(peer, vec![hash])).await.ok()?.ok()?;
        holdings.first().map(Option::is_some)
    }
}
