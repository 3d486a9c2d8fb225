//! Throttles background work, which pauses after each step while users or peers are transferring chunks.
//!
//! Indexing and repair start right after an add, but they are not urgent. A user who is downloading the same content on
//! another machine is waiting, and competes with them for the processor and the index.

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

/// Time by which each chunk moves `burst_end` forward. A burst therefore builds up only above 250 chunks per second.
const MILLISECONDS_PER_CHUNK: u64 = 4;
/// A burst is active while `burst_end` is further ahead than the start of this range, and the end of the range caps
/// that lead. A burst thus starts after 4,000 chunks and lasts for up to ten seconds after the last chunk, which
/// bridges the gap between two versions of an initial sync.
const BURST_MILLISECONDS: RangeInclusive<u64> = 16_000..=26_000;
/// Maximum time that a step waits for a burst to end, so that background work always makes progress.
const MAX_BURST_PAUSE: Duration = Duration::from_secs(5);

/// Slows background work while there is recent foreground activity.
#[derive(Debug)]
pub struct BackgroundThrottle {
    since: Instant,
    /// Time of the last activity in milliseconds after `since`, plus one. Zero means never.
    last: AtomicU64,
    /// The time to which recent chunks have extended the current burst, on the same clock as `last`.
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

    /// Records that a user or peer is writing, or that a user is reading, the given number of `chunks`.
    pub fn record_chunks(&self, chunks: usize) {
        self.record_activity();
        let now = self.elapsed();
        let added = chunks as u64 * MILLISECONDS_PER_CHUNK;
        let extend = |end: u64| Some((end.max(now) + added).min(now + BURST_MILLISECONDS.end()));
        let _always_extended = self.burst_end.try_update(Ordering::Relaxed, Ordering::Relaxed, extend);
    }

    /// Waits for the current burst of foreground chunks to end, for at most `MAX_BURST_PAUSE`. Meant for work that is
    /// cheaper to do once after a burst than repeatedly during it. Cancel-safe.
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
