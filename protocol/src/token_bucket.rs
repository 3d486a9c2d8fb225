//! A token bucket for rate limiting. The caller supplies the time.

use std::time::{Duration, Instant};

/// A token bucket that allows debt: taking more tokens than are available returns a time to wait.
#[derive(Clone, Debug)]
pub struct TokenBucket {
    capacity: f64,
    per_second: f64,
    /// Available tokens. Negative when waiters have reserved future tokens, so no two wait for the same token.
    tokens: f64,
    refilled_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket of `capacity` tokens that refills at `per_second`.
    pub fn new(now: Instant, capacity: u32, per_second: u32) -> Self {
        let capacity = f64::from(capacity);
        Self { capacity, per_second: f64::from(per_second), tokens: capacity, refilled_at: now }
    }

    /// Takes `count` tokens and returns the time until they are available, which may be zero.
    pub fn take(&mut self, now: Instant, count: u32) -> Duration {
        self.refill(now);
        self.tokens -= f64::from(count);
        if self.tokens < 0.0 { Duration::from_secs_f64(-self.tokens / self.per_second) } else { Duration::ZERO }
    }

    /// Takes `count` tokens if they are available. Returns whether it did.
    pub fn try_take(&mut self, now: Instant, count: u32) -> bool {
        self.refill(now);
        let enough = self.tokens >= f64::from(count);
        if enough {
            self.tokens -= f64::from(count);
        }
        enough
    }

    /// Returns whether the bucket has refilled completely.
    pub fn is_full(&mut self, now: Instant) -> bool {
        self.refill(now);
        self.tokens >= self.capacity
    }

    fn refill(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.refilled_at).as_secs_f64();
        self.tokens = (self.tokens + elapsed * self.per_second).min(self.capacity);
        self.refilled_at = now.max(self.refilled_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_burst_then_limits_to_rate() {
        let now = Instant::now();
        let mut bucket = TokenBucket::new(now, 10, 5);
        assert!(bucket.is_full(now));
        assert_eq!(bucket.take(now, 10), Duration::ZERO);
        assert!(!bucket.try_take(now, 1) && !bucket.is_full(now));
        assert_eq!(bucket.take(now, 5), Duration::from_secs(1));
        // The second waiter queues behind the first.
        assert_eq!(bucket.take(now, 5), Duration::from_secs(2));
        let later = now + Duration::from_secs(2);
        assert!(!bucket.try_take(later, 1) && bucket.try_take(later + Duration::from_secs(1), 5));
        assert!(bucket.is_full(later + Duration::from_secs(100)));
        // An earlier timestamp adds no tokens.
        assert_eq!(bucket.take(now, 10), Duration::ZERO);
        assert!(!bucket.is_full(now));
    }
}
