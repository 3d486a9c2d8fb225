//! Reports on the connections to other machines, and dials new peers.

use std::sync::Arc;

use libp2p::{Multiaddr, PeerId};
use p2p_node_net::PeerSource;

use super::NodeStatus;
use crate::{error::Result, report::PeerLine};

impl NodeStatus<'_> {
    /// Returns whether every machine of the network is connected.
    pub fn is_all_connected(self) -> bool {
        let network = &self.services.network;
        let table = network.peers().borrow().clone();
        let is_connected = |peer| peer == network.local() || table.peers.get(&peer).is_some_and(|peer| peer.connected);
        self.node.members().iter().all(|(peer, _)| is_connected(*peer))
    }

    /// Lists the connected peers.
    pub fn peers(self) -> Vec<PeerLine> {
        let table = Arc::clone(&self.services.network.peers().borrow());
        let connected = table.peers.iter().filter(|(_, peer)| peer.connected);
        connected
            .map(|(id, peer)| PeerLine {
                peer_id: id.to_string(),
                label: self.services.fs.names().label(id),
                addresses: peer.addresses.iter().map(ToString::to_string).collect(),
                latency: peer.liveness.latency().map(|latency| latency.as_secs_f64()),
                agent: peer.agent.clone(),
                source: match peer.source {
                    PeerSource::Mdns => "mdns",
                    PeerSource::Kademlia => "kademlia",
                    PeerSource::Bootstrap => "bootstrap",
                    PeerSource::Incoming => "incoming",
                    PeerSource::Manual => "manual",
                }
                .to_owned(),
                path: if peer.relayed { "relayed" } else { "direct" }.to_owned(),
            })
            .collect()
    }

    /// Lists the connected peers that store copies, and this machine if it does.
    pub fn storing_peers(self) -> Vec<PeerId> {
        let connected = self.services.locate.storing().into_iter().filter(|(_, connected, _)| *connected);
        connected.map(|(peer, ..)| peer).chain(self.space().map(|_| self.services.network.local())).collect()
    }

    /// Waits until `count` other machines that store copies are connected. Returns `false` if the node stops first.
    pub async fn storing_peers_connected(self, count: usize) -> bool {
        let locate = &self.services.locate;
        let mut changes = locate.changes();
        let connected = async {
            while locate.storing().iter().filter(|(_, is_connected, _)| *is_connected).count() < count {
                changes.changed().await.ok()?;
            }
            Some(())
        };
        self.node.stopping().run_until_cancelled(connected).await.flatten().is_some()
    }

    /// Dials a peer.
    pub async fn connect(self, address: Multiaddr) -> Result<PeerId> {
        Ok(self.services.network.dial(address, PeerSource::Manual).await?)
    }

    /// Waits until the first search for peers has ended.
    pub async fn discovered(self) {
        self.services.locate.discovered().await;
    }

    /// Waits until a machine of another network is seen. Returns `false` if the node stops first.
    pub async fn other_network_seen(self) -> bool {
        self.services.network.peers().wait_for(|table| table.foreign_peers > 0).await.is_ok()
    }
}
