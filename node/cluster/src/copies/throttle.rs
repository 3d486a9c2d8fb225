//! Background throttle: background work pauses after each step while users or peers are transferring chunks.
//!
//! Indexing and repair start right after an add. They can wait, unlike a user who gets the same content on another
//! machine and needs the same processor and index.

use std::{
    ops::RangeInclusive,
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

/// How much each chunk extends a burst. So one builds up only above 250 chunks a second.
const MILLISECONDS_PER_CHUNK: u64 = 4;
/// A burst counts while this much of it is left: from 4,000 chunks on, and for up to ten seconds after the last. That
/// bridges the gap between two versions of a first sync.
const BURST_MILLISECONDS: RangeInclusive<u64> = 16_000..=26_000;
/// How long a step waits for the end of a burst, so that the work never stands still.
const MAX_BURST_PAUSE: Duration = Duration::from_secs(5);

/// Slows background work while there is recent foreground activity.
#[derive(Debug)]
pub struct BackgroundThrottle {
    since: Instant,
    /// Time of the last activity in milliseconds after `since`, plus one. Zero means never.
    last: AtomicU64,
    /// On the same clock.
    burst_end: AtomicU64,
}

impl Default for BackgroundThrottle {
    fn default() -> Self {
        Self { since: now(), last: AtomicU64::new(0), burst_end: AtomicU64::new(0) }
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

    /// Records that a user or peer is writing so many `chunks`, or that a user is reading them.
    pub fn record_chunks(&self, chunks: usize) {
        self.record_activity();
        let now = self.elapsed();
        let added = chunks as u64 * MILLISECONDS_PER_CHUNK;
        let extend = |end: u64| Some((end.max(now) + added).min(now + BURST_MILLISECONDS.end()));
        let _always_extended = self.burst_end.fetch_update(Ordering::Relaxed, Ordering::Relaxed, extend);
    }

    /// Pauses work that is cheaper after a burst than between its parts. Cancel-safe.
    pub async fn pause_in_burst(&self) {
        let left = self.burst_end.load(Ordering::Relaxed).saturating_sub(self.elapsed() + BURST_MILLISECONDS.start());
        if left > 0 {
            sleep(Duration::from_millis(left).min(MAX_BURST_PAUSE)).await;
        }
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

    #[tokio::test(start_paused = true)]
    async fn only_many_quick_writes_are_a_burst_and_it_ends_soon_after_them() {
        for (chunks_per_second, paused_seconds) in [(240, 0), (50_000, 10)] {
            let throttle = BackgroundThrottle::default();
            for _ in 0..60 {
                advance(Duration::from_secs(1)).await;
                throttle.record_chunks(chunks_per_second);
            }
            let began = Instant::now();
            for step in 1..20 {
                throttle.pause_in_burst().await;
                assert_eq!(began.elapsed().as_secs(), (5 * step).min(paused_seconds));
            }
        }
    }
}
