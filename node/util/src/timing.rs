//! Duration histograms for metrics.

use std::time::Instant;

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// First bucket bound in seconds, growth factor and bucket count. The last bound is about a minute.
const BUCKETS: (f64, f64, u16) = (0.001, 4.0, 9);

/// Histogram of an operation's durations. Clones share state.
#[derive(Clone, Debug)]
pub struct DurationHistogram(Histogram);

impl Default for DurationHistogram {
    fn default() -> Self {
        let (first, factor, count) = BUCKETS;
        Self(Histogram::new(exponential_buckets(first, factor, count)))
    }
}

impl DurationHistogram {
    /// Records the time elapsed since `started`.
    pub fn record_since(&self, started: Instant) {
        self.0.observe(started.elapsed().as_secs_f64());
    }

    /// Returns the Prometheus histogram.
    pub fn histogram(&self) -> &Histogram {
        &self.0
    }
}
