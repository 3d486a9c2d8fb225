//! Limits the bytes in flight to what the links can carry within a target delay. Any excess would only sit in queues,
//! where every other request would wait behind it.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_util::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Upper limit of the window, in bytes.
const MAX_BYTES: usize = 32 << 20;

/// A limit on the bytes in flight, which grows while chunks arrive within `target_delay` and shrinks otherwise.
#[derive(Debug)]
pub(super) struct DelayWindow {
    min_bytes: usize,
    target_delay: Duration,
    free_bytes: Arc<Semaphore>,
    bytes: Mutex<usize>,
}

impl DelayWindow {
    pub(super) fn new(min_bytes: usize, target_delay: Duration) -> Self {
        Self { min_bytes, target_delay, free_bytes: Semaphore::new(min_bytes).into(), bytes: Mutex::new(min_bytes) }
    }

    /// Waits until the window has capacity for `bytes` more bytes. Cancel-safe.
    pub(super) async fn admit(&self, bytes: usize) -> OwnedSemaphorePermit {
        let permit = self.free_bytes.clone().acquire_many_owned(bytes.min(self.min_bytes) as u32).await;
        permit.expect("it is never closed")
    }

    /// Adapts the window to the time that the chunk with this `permit` took.
    pub(super) fn adapt(&self, permit: &mut OwnedSemaphorePermit, took: Duration) {
        let mut window = lock(&self.bytes);
        let bytes = permit.num_permits();
        if took < self.target_delay {
            let more = bytes.min(MAX_BYTES - *window);
            *window += more;
            self.free_bytes.add_permits(more);
        } else if let Some(less) = permit.split((bytes / 2).min(*window - self.min_bytes)) {
            *window -= less.num_permits();
            less.forget();
        }
    }

    /// Returns the window size in bytes. Panics if any bytes are in flight.
    #[cfg(test)]
    pub(super) fn idle_bytes(&self) -> usize {
        assert_eq!(self.free_bytes.available_permits(), *lock(&self.bytes));
        self.free_bytes.available_permits()
    }
}
