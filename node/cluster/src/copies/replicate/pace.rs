//! Keeps a long upload from filling the queues of a slow link, where every other request would wait behind it.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_util::lock;
use tokio::{
    sync::{OwnedSemaphorePermit, RwLock, RwLockWriteGuard, Semaphore},
    time::Instant,
};

/// The window grows while chunks get their copies within this time, and shrinks otherwise. It exceeds the round trips
/// and syncs of a chain of far peers, which a smaller window would not shorten.
const TARGET_DELAY: Duration = Duration::from_secs(2);
/// Three usual chunks with their seals, so that the link is busy while others are synced or passed on.
const MIN_WINDOW_BYTES: usize = (3 << 20) + (64 << 10);
/// No job has more in flight.
const MAX_WINDOW_BYTES: usize = 32 << 20;

/// Limits the bytes that a job has in flight to what its links carry in a few seconds.
#[derive(Debug)]
pub struct UploadPace {
    free_bytes: Arc<Semaphore>,
    window_bytes: Mutex<usize>,
    gate: RwLock<()>,
}

/// A chunk's part of the window.
#[derive(Debug)]
pub(super) struct PacedChunk {
    pace: Arc<UploadPace>,
    permit: OwnedSemaphorePermit,
    began: Instant,
}

impl Default for UploadPace {
    fn default() -> Self {
        Self {
            free_bytes: Semaphore::new(MIN_WINDOW_BYTES).into(),
            window_bytes: Mutex::new(MIN_WINDOW_BYTES),
            gate: RwLock::default(),
        }
    }
}

impl UploadPace {
    /// Lets no further chunk begin until the result is dropped. The job must be polled meanwhile.
    pub async fn hold(&self) -> RwLockWriteGuard<'_, ()> {
        self.gate.write().await
    }

    /// Waits for room in the window. Cancel-safe.
    pub(super) async fn admit(self: &Arc<Self>, bytes: usize) -> PacedChunk {
        let permit = self.free_bytes.clone().acquire_many_owned(bytes.min(MIN_WINDOW_BYTES) as u32).await;
        drop(self.gate.read().await);
        PacedChunk { pace: self.clone(), permit: permit.expect("it is never closed"), began: Instant::now() }
    }
}

impl Drop for PacedChunk {
    fn drop(&mut self) {
        let mut window = lock(&self.pace.window_bytes);
        let bytes = self.permit.num_permits();
        if self.began.elapsed() < TARGET_DELAY {
            let more = bytes.min(MAX_WINDOW_BYTES - *window);
            *window += more;
            self.pace.free_bytes.add_permits(more);
        } else if let Some(less) = self.permit.split((bytes / 2).min(*window - MIN_WINDOW_BYTES)) {
            *window -= less.num_permits();
            less.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, future::join_all};

    use super::*;

    const MIB: usize = 1 << 20;

    /// Sends 100 MiB over a link that carries one chunk after the other, and returns the window in MiB.
    async fn window_after(pace: &Arc<UploadPace>, time_per_chunk: Duration) -> usize {
        let link = tokio::sync::Mutex::new(());
        let send = async |_| {
            let _admitted = pace.admit(MIB).await;
            let _turn = link.lock().await;
            tokio::time::sleep(time_per_chunk).await;
        };
        join_all((0..100).map(send)).await;
        assert_eq!(pace.free_bytes.available_permits(), *lock(&pace.window_bytes));
        pace.free_bytes.available_permits() / MIB
    }

    #[tokio::test(start_paused = true)]
    async fn window_follows_the_link_and_a_hold_admits_nothing() {
        let pace = Arc::default();
        assert_eq!(window_after(&pace, Duration::from_millis(10)).await, 32);
        assert_eq!(window_after(&pace, Duration::from_secs(1)).await, 3);
        let held = pace.hold().await;
        assert!(pace.admit(1).now_or_never().is_none());
        drop(held);
        assert!(pace.admit(1).now_or_never().is_some());
    }
}
