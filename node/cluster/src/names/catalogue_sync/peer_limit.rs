//! Limits concurrent short exchanges per peer. Many parallel adds or reads would exceed the peer's session limit
//! ([`MAX_SESSIONS_PER_PEER`]), beyond which it closes streams.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use libp2p::PeerId;
use p2p_node_util::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum served or queued sessions per peer. It allows for [`MAX_EXCHANGES`] running exchanges, as many finished ones
/// whose end this node has not noticed yet, one catalogue sync and one introduction.
pub(super) const MAX_SESSIONS_PER_PEER: usize = 2 * MAX_EXCHANGES + 2;
/// Maximum concurrent outbound exchanges with one peer.
const MAX_EXCHANGES: usize = 3;

/// A semaphore for each peer with running or waiting exchanges.
#[derive(Clone, Debug, Default)]
pub(super) struct ExchangeLimiter(Arc<Mutex<HashMap<PeerId, Arc<Semaphore>>>>);

impl ExchangeLimiter {
    /// Waits for a permit for one exchange with `peer`.
    pub(super) async fn acquire(&self, peer: PeerId) -> Option<OwnedSemaphorePermit> {
        let semaphore = {
            let mut limits = lock(&self.0);
            // Unused semaphores are dropped.
            limits.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            limits.entry(peer).or_insert_with(|| Arc::new(Semaphore::new(MAX_EXCHANGES))).clone()
        };
        // The semaphore is never closed.
        semaphore.acquire_owned().await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn peer_at_its_limit_waits_without_blocking_others() {
        let (limits, one, other) = (ExchangeLimiter::default(), PeerId::random(), PeerId::random());
        let mut permits: Vec<_> =
            (0..MAX_EXCHANGES).map(|_| limits.acquire(one).now_or_never().expect("below the limit")).collect();
        let mut waiting = Box::pin(limits.acquire(one));
        assert!((&mut waiting).now_or_never().is_none());
        drop(limits.acquire(other).now_or_never().expect("another peer has its own limit"));
        permits.pop();
        assert!(waiting.now_or_never().is_some());
        drop(permits);
        drop(limits.acquire(other).await);
        // The private map is inspected, because the public interface does not reveal this memory bound.
        assert_eq!(limits.0.lock().expect("nothing panicked").len(), 1, "unused semaphores are dropped");
    }
}
