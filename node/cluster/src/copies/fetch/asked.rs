//! Tracks the peers to which a reader has requests in flight. Whether they are still sending data distinguishes a slow
//! link from a chunk that will never arrive.

use std::{sync::Mutex, time::Duration};

use p2p_node_util::lock;
use p2p_protocol::PeerId;

use crate::copies::transfer::TransferService;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The peer of each request in flight.
#[derive(Default, Debug)]
pub(super) struct AskedPeers(Mutex<Vec<PeerId>>);

/// Guard that keeps a peer in `AskedPeers` until the guard is dropped.
pub(super) struct AskedPeer<'a>(&'a AskedPeers, PeerId);

impl AskedPeers {
    pub(super) fn begin(&self, peer: PeerId) -> AskedPeer<'_> {
        lock(&self.0).push(peer);
        AskedPeer(self, peer)
    }

    /// Waits at least `time`, and then until every queried peer has been silent for `time`. Returns the number of
    /// queried peers.
    pub(super) async fn wait_for_silence(&self, transfer: &TransferService, time: Duration) -> usize {
        tokio::time::sleep(time).await;
        loop {
            let mut peers = lock(&self.0).clone();
            peers.sort_unstable();
            peers.dedup();
            if peers.iter().filter_map(|peer| transfer.last_received(*peer)).all(|last| last.elapsed() >= time) {
                return peers.len();
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

impl Drop for AskedPeer<'_> {
    fn drop(&mut self) {
        let mut peers = lock(&self.0.0);
        peers.iter().position(|peer| *peer == self.1).map(|at| peers.swap_remove(at));
    }
}
