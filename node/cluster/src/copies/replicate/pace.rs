//! Keeps a long upload from filling the queues of a slow link, where every other request would wait behind it.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, RwLock, RwLockWriteGuard},
    time::Instant,
};

use crate::copies::window::DelayWindow;

/// It exceeds the round trips and syncs of a chain of far peers, which a smaller window would not shorten.
const TARGET_DELAY: Duration = Duration::from_secs(2);
/// Two usual chunks with their seals, so that the link is busy while the other is synced or passed on.
const MIN_WINDOW_BYTES: usize = (2 << 20) + (64 << 10);

/// Limits the bytes that a job has in flight to what its links carry in a few seconds.
#[derive(Debug)]
pub struct UploadPace {
    window: DelayWindow,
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
        Self { window: DelayWindow::new(MIN_WINDOW_BYTES, TARGET_DELAY), gate: RwLock::default() }
    }
}

impl UploadPace {
    /// Lets no further chunk begin until the result is dropped. The job must be polled meanwhile.
    pub async fn hold(&self) -> RwLockWriteGuard<'_, ()> {
        self.gate.write().await
    }

    /// Waits for room in the window. Cancel-safe.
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

    /// Sends 100 MiB over a link that carries one chunk after the other, and returns the window in MiB.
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
