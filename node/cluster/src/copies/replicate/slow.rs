//! Detects slow peers, which a background save should not wait for. A peer is slow if its acknowledgement lags far
//! behind the chunk's second acknowledgement.
//!
//! This does not rely on measured rates, because the first large save to a remote machine, which has no measurement
//! yet, is the very save that would be delayed. Instead each peer starts with a small send window, so that little data
//! is queued on its link when it turns out to be slow. Repair delivers the remaining chunks to it later.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_util::lock;
use p2p_protocol::PeerId;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::Instant,
};

/// After the second copy is acknowledged, the other peers get this much more time, or `PATIENCE_FACTOR` times as long
/// as the second copy took, whichever is longer. The factor avoids marking peers as slow that share a busy processor or
/// a slow link with the others.
const MIN_PATIENCE: Duration = Duration::from_millis(500);
const PATIENCE_FACTOR: u32 = 3;
/// How long a peer counts as slow. Each retry of a peer that is still slow delays a save by at least `MIN_PATIENCE`.
const SLOW_FOR: Duration = Duration::from_secs(60);
/// Initial send window per peer: one second of an 8 Mbit/s link. Each acknowledgement grows the window by its bytes, up
/// to the amount that a job can have in flight.
const INITIAL_WINDOW_BYTES: usize = 1 << 20;
const MAX_WINDOW_BYTES: usize = 32 << 20;

/// Returns the deadline for the remaining copies of an upload that started at `began` and has just received its second
/// acknowledgement.
pub(super) fn patience_ends(began: Instant) -> Instant {
    Instant::now() + MIN_PATIENCE.max(PATIENCE_FACTOR * began.elapsed())
}

/// The peers that are currently considered slow, each with the time at which that status expires.
#[derive(Default, Debug)]
pub(super) struct SlowPeers(watch::Sender<HashMap<PeerId, Instant>>);

impl SlowPeers {
    pub(super) fn contains(&self, peer: &PeerId) -> bool {
        self.0.borrow().get(peer).is_some_and(|until| *until > Instant::now())
    }

    pub(super) fn insert(&self, peer: PeerId) {
        if !self.contains(&peer) {
            tracing::debug!(%peer, "a slow peer gets its copies by repair");
            self.0.send_modify(|slow| {
                slow.retain(|_, until| *until > Instant::now());
                slow.insert(peer, Instant::now() + SLOW_FOR);
            });
        }
    }

    /// Waits until `peer` is slow. Cancel-safe.
    pub(super) async fn wait_for(&self, peer: PeerId) {
        let mut changes = self.0.subscribe();
        // `changed` cannot fail, because `self` owns the sender.
        while !self.contains(&peer) && changes.changed().await.is_ok() {}
    }
}

/// The bytes that one job may have in flight to each peer.
#[derive(Default, Debug)]
pub(super) struct PeerWindows(Mutex<HashMap<PeerId, Arc<Semaphore>>>);

/// One upload's share of a peer's send window.
pub(super) struct WindowShare(OwnedSemaphorePermit);

impl PeerWindows {
    /// Waits until the send window of `peer` has capacity for `bytes` more bytes. Cancel-safe.
    pub(super) async fn admit(&self, peer: PeerId, bytes: usize) -> WindowShare {
        let window = lock(&self.0).entry(peer).or_insert_with(|| Semaphore::new(INITIAL_WINDOW_BYTES).into()).clone();
        let permit = window.acquire_many_owned(bytes.min(INITIAL_WINDOW_BYTES) as u32).await;
        WindowShare(permit.expect("it is never closed"))
    }

    /// Resets the peer's window to its initial size, so that the next attempt with a slow peer starts small again.
    pub(super) fn reset(&self, peer: &PeerId) {
        lock(&self.0).remove(peer);
    }
}

impl WindowShare {
    pub(super) fn acknowledge(self) {
        let window = self.0.semaphore();
        if window.available_permits() < MAX_WINDOW_BYTES {
            window.add_permits(self.0.num_permits());
        }
    }
}
