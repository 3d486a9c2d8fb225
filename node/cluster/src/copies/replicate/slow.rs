//! Finds the peers that a background save should not wait for: those far behind the second copy of a chunk.
//!
//! No rate is measured, because the first large save to a far machine is the one that would wait. Instead each peer
//! starts with a small window, so that little is on its link when it turns out to be slow. Repair brings it the rest.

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

/// A peer may be this much later than the second copy, or a multiple of the time that that took. The multiple spares
/// peers that share a busy processor or a slow link with the others.
const MIN_PATIENCE: Duration = Duration::from_millis(500);
const PATIENCE_FACTOR: u32 = 3;
/// How long a peer counts as slow. Each new try costs a save the patience.
const SLOW_FOR: Duration = Duration::from_secs(60);
/// A second of a line of 8 Mbit/s. Each acknowledgement adds its bytes, up to what a job can have in flight.
const INITIAL_WINDOW_BYTES: usize = 1 << 20;
const MAX_WINDOW_BYTES: usize = 32 << 20;

/// Returns the end of the wait for further copies, when two have just been acknowledged of what `began` then.
pub(super) fn patience_ends(began: Instant) -> Instant {
    Instant::now() + MIN_PATIENCE.max(PATIENCE_FACTOR * began.elapsed())
}

/// The slow peers of a node, each with the time until which it counts as such.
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
        // `self` owns the sender.
        while !self.contains(&peer) && changes.changed().await.is_ok() {}
    }
}

/// The bytes that one job may have in flight to each peer.
#[derive(Default, Debug)]
pub(super) struct PeerWindows(Mutex<HashMap<PeerId, Arc<Semaphore>>>);

/// An upload's part of a window.
pub(super) struct WindowShare(OwnedSemaphorePermit);

impl PeerWindows {
    /// Waits for room. Cancel-safe.
    pub(super) async fn admit(&self, peer: PeerId, bytes: usize) -> WindowShare {
        let window = lock(&self.0).entry(peer).or_insert_with(|| Semaphore::new(INITIAL_WINDOW_BYTES).into()).clone();
        let permit = window.acquire_many_owned(bytes.min(INITIAL_WINDOW_BYTES) as u32).await;
        WindowShare(permit.expect("it is never closed"))
    }

    /// Lets the next try of a slow peer begin small again.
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
