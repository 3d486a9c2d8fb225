//! `peers`: lists the connected peers.

use std::sync::Arc;

use futures::{FutureExt as _, future::ready};
use p2p_node_cluster::copies::locate::LocateService;
use p2p_node_local::{node::LocalNode, report::PeerLine};
use p2p_node_net::{Network, PeerSource};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, item_stream, ls::peer_label};

/// `peers`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeersRequest {}

impl ApiCommand for PeersRequest {
    const PATH: &'static str = "peers";
    const READ_ONLY: bool = true;
    type Answer = PeerLine;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<PeerLine> {
        ready(Ok(item_stream(peers(&node.services().network, &node.services().locate)))).boxed()
    }
}

fn peers(network: &Network, locate: &LocateService) -> Vec<PeerLine> {
    let table = Arc::clone(&network.peers().borrow());
    let connected = table.peers.iter().filter(|(_, peer)| peer.connected);
    connected
        .map(|(id, peer)| PeerLine {
            peer_id: id.to_string(),
            label: peer_label(locate, id),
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
