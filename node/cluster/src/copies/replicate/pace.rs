//! Keeps a long upload from filling the queues of a slow link, where every other request would wait behind it.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, RwLock, RwLockWriteGuard},
    time::Instant,
};

use crate::copies::window::DelayWindow;

/// Target time from sending a chunk to its acknowledgement. It exceeds the round trips and disk syncs of a chain of
/// remote peers, which a smaller window would not shorten.
const TARGET_DELAY: Duration = Duration::from_secs(2);
/// Minimum window: two default-sized chunks with their encryption overhead, so that one keeps the link busy while the
/// other is synced or forwarded.
const MIN_WINDOW_BYTES: usize = (2 << 20) + (64 << 10);

/// Limits the bytes that a job has in flight to what its links carry in a few seconds.
#[derive(Debug)]
pub struct UploadPace {
    window: DelayWindow,
    gate: RwLock<()>,
}

/// One chunk's share of the upload window. Dropping it adapts the window to the time that the chunk took.
#[derive(Debug)]
pub(super) struct PacedChunk {
    pace: Arc<UploadPace>,
    permit: OwnedSemaphorePermit,
    began: Instant,
}

impl Default for UploadPace {
    fn default() -> Self {
        Self { window: DelayWindow::new(MIN_WINDOW_BYTES, TARGET_DELAY), gate: RwLock::default() }
    }
}

impl UploadPace {
    /// Prevents further chunks from starting until the returned guard is dropped. The job must still be polled in the
    /// meantime.
    pub async fn hold(&self) -> RwLockWriteGuard<'_, ()> {
        self.gate.write().await
    }

    /// Waits until the window has capacity for `bytes` more bytes. Cancel-safe.
    pub(super) async fn admit(self: &Arc<Self>, bytes: usize) -> PacedChunk {
        let permit = self.window.admit(bytes).await;
        drop(self.gate.read().await);
        PacedChunk { pace: self.clone(), permit, began: Instant::now() }
    }
}

impl Drop for PacedChunk {
    fn drop(&mut self) {
        self.pace.window.adapt(&mut self.permit, self.began.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, future::join_all};

    use super::*;

    const MIB: usize = 1 << 20;

    /// Sends 100 MiB over a link that carries one chunk at a time, and returns the resulting window size in MiB.
    async fn window_after(pace: &Arc<UploadPace>, time_per_chunk: Duration) -> usize {
        let link = tokio::sync::Mutex::new(());
        let send = async |_| {
            let _admitted = pace.admit(MIB).await;
            let _turn = link.lock().await;
            tokio::time::sleep(time_per_chunk).await;
        };
        join_all((0..100).map(send)).await;
        pace.window.idle_bytes() / MIB
    }

    #[tokio::test(start_paused = true)]
    async fn window_follows_the_link_and_a_hold_admits_nothing() {
        let pace = Arc::default();
        assert_eq!(window_after(&pace, Duration::from_millis(10)).await, 32);
        assert_eq!(window_after(&pace, Duration::from_secs(1)).await, 2);
        let held = pace.hold().await;
        assert!(pace.admit(1).now_or_never().is_none());
        drop(held);
        assert!(pace.admit(1).now_or_never().is_some());
    }
}
