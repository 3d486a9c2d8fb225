//! Detects system suspend, during which the wall clock advances but the monotonic clock does not.

use std::time::{Duration, Instant, SystemTime};

use p2p_node_platform::clock::running;

/// Clock adjustments up to this size do not count as a suspend.
const MIN_SUSPEND: Duration = Duration::from_secs(5);

/// The last readings of both clocks.
#[derive(Debug)]
pub struct SuspendDetector {
    wall: SystemTime,
    monotonic: Instant,
}

impl Default for SuspendDetector {
    /// Starts from the current time.
    fn default() -> Self {
        Self { wall: SystemTime::now(), monotonic: running(Instant::now()) }
    }
}

impl SuspendDetector {
    /// Returns how long the machine was suspended since the last call, if at all. Setting the clock forward is mistaken
    /// for a suspend, which only causes a few unnecessary pings and renewals.
    pub fn suspended_for(&mut self, wall: SystemTime, monotonic: Instant) -> Option<Duration> {
        let monotonic = running(monotonic);
        let ran = monotonic.saturating_duration_since(self.monotonic);
        let passed = wall.duration_since(self.wall).unwrap_or_default();
        (self.wall, self.monotonic) = (wall, monotonic);
        passed.checked_sub(ran).filter(|slept| *slept > MIN_SUSPEND)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspend_is_wall_time_minus_monotonic_time() {
        let mut detector = SuspendDetector::default();
        let (mut wall, mut monotonic) = (detector.wall, detector.monotonic);
        let mut after = |passed: u64, ran: u64| {
            wall += Duration::from_secs(passed);
            monotonic += Duration::from_secs(ran);
            detector.suspended_for(wall, monotonic)
        };
        assert_eq!((after(1, 1), after(3600, 3600)), (None, None), "busy is not asleep");
        assert_eq!(after(3600, 1), Some(Duration::from_secs(3599)));
        assert_eq!(after(1, 1), None);
        assert_eq!(detector.suspended_for(wall - Duration::from_secs(3600), monotonic), None, "the clock was set back");
    }
}
