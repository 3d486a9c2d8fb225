//! Background throttle: background work pauses after each step while users or peers are transferring chunks.
//!
//! Indexing and repair start right after an add. They can wait, unlike a user who gets the same content on another
//! machine and needs the same processor and index.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use p2p_node_util::runner::now;
use tokio::time::sleep;

/// How long the node counts as busy after a foreground chunk transfer.
const BUSY_WINDOW: Duration = Duration::from_millis(250);
/// Pause as a multiple of the step's duration, which leaves background work an eighth of a core.
const PAUSE_FACTOR: u32 = 7;
/// Maximum pause. A step that would exceed it mostly waited for the network or the disk.
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// Slows background work while there is recent foreground activity.
#[derive(Debug)]
pub struct BackgroundThrottle {
    since: Instant,
    /// Time of the last activity in milliseconds after `since`, plus one. Zero means never.
    last: AtomicU64,
}

impl Default for BackgroundThrottle {
    fn default() -> Self {
        Self { since: now(), last: AtomicU64::new(0) }
    }
}

impl BackgroundThrottle {
    fn elapsed(&self) -> u64 {
        // No uptime is long enough to overflow.
        u64::try_from(now().saturating_duration_since(self.since).as_millis()).unwrap_or(u64::MAX - 1) + 1
    }

    /// Records that a user or peer is reading or writing a chunk through this node.
    pub fn record_activity(&self) {
        self.last.store(self.elapsed(), Ordering::Relaxed);
    }

    fn is_busy(&self) -> bool {
        let last = self.last.load(Ordering::Relaxed);
        last != 0 && u128::from(self.elapsed().saturating_sub(last)) < BUSY_WINDOW.as_millis()
    }

    /// Pauses after a background step of duration `took` if the node is busy. Cancel-safe.
    pub async fn pause_if_busy(&self, took: Duration) {
        if self.is_busy() {
            sleep((took * PAUSE_FACTOR).min(MAX_PAUSE)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, advance};

    use super::*;

    async fn measure_pause(throttle: &BackgroundThrottle, took: Duration) -> Duration {
        let began = Instant::now();
        throttle.pause_if_busy(took).await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn background_work_pauses_only_while_busy() {
        let (throttle, took) = (BackgroundThrottle::default(), Duration::from_millis(5));
        assert_eq!(measure_pause(&throttle, took).await, Duration::ZERO, "no activity yet");
        throttle.record_activity();
        assert_eq!(measure_pause(&throttle, took).await, took * PAUSE_FACTOR);
        assert_eq!(measure_pause(&throttle, Duration::from_secs(9)).await, MAX_PAUSE, "the pause is capped");
        advance(BUSY_WINDOW).await;
        assert_eq!(measure_pause(&throttle, took).await, Duration::ZERO, "the activity has expired");
    }
}
