//! Measures the upload rate to a peer during periods with chunks continuously in flight.

use std::{sync::Mutex, time::Duration};

use p2p_node_util::lock;
use tokio::time::Instant;

/// Bytes of uninterrupted upload per sample. A smaller sample would measure the disk's sync latency.
const SAMPLE_BYTES: u64 = 4 << 20;
/// Age at which the older half of a sample is discarded, so that the rate follows changes in the link. Restarting the
/// sample with uploads in flight would instead mistake the burst of acknowledgements after one slow disk sync for a
/// fast link.
const MAX_SAMPLE_TIME: Duration = Duration::from_secs(10);

/// Measures the upload rate of one session.
#[derive(Debug)]
pub(super) struct ThroughputMeter(Mutex<ThroughputSample>);

#[derive(Debug)]
struct ThroughputSample {
    in_flight: u32,
    /// Start of the current sample. `bytes` were acknowledged since then.
    since: Instant,
    bytes: u64,
    last: Option<u64>,
}

/// Counts one upload as in flight until dropped.
pub(super) struct MeteredUpload<'a>(&'a ThroughputMeter);

impl Default for ThroughputMeter {
    fn default() -> Self {
        Self(Mutex::new(ThroughputSample { in_flight: 0, since: Instant::now(), bytes: 0, last: None }))
    }
}

impl ThroughputMeter {
    /// Records the start of an upload.
    pub(super) fn start_upload(&self) -> MeteredUpload<'_> {
        let mut sample = lock(&self.0);
        if sample.in_flight == 0 {
            (sample.since, sample.bytes) = (Instant::now(), 0);
        }
        sample.in_flight += 1;
        MeteredUpload(self)
    }

    /// Returns the latest measured rate in bytes per second.
    pub(super) fn last(&self) -> Option<u64> {
        lock(&self.0).last
    }
}

impl MeteredUpload<'_> {
    /// Records that the peer acknowledged `bytes` bytes.
    pub(super) fn complete(self, bytes: usize) {
        let mut sample = lock(&self.0.0);
        sample.bytes += bytes as u64;
        if sample.bytes >= SAMPLE_BYTES {
            let time = sample.since.elapsed().max(Duration::from_micros(1));
            // The cast cannot overflow: no link moves a terabyte in a microsecond.
            sample.last = Some((sample.bytes as f64 / time.as_secs_f64()) as u64);
            if time > MAX_SAMPLE_TIME {
                sample.since += time / 2;
                sample.bytes /= 2;
            }
        }
    }
}

impl Drop for MeteredUpload<'_> {
    fn drop(&mut self) {
        lock(&self.0.0).in_flight -= 1;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const MIB: usize = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn acknowledgements_that_come_at_once_show_no_fast_link() {
        let meter = ThroughputMeter::default();
        let uploads: Vec<_> = (0..8).map(|_| meter.start_upload()).collect();
        sleep(Duration::from_secs(1)).await;
        uploads.into_iter().for_each(|upload| upload.complete(MIB));
        assert_eq!(meter.last(), Some(8 * MIB as u64));
    }

    #[tokio::test(start_paused = true)]
    async fn only_continuous_uploads_are_measured() {
        let meter = ThroughputMeter::default();
        for _ in 0..20 {
            let chunk = meter.start_upload();
            sleep(Duration::from_millis(100)).await;
            chunk.complete(MIB);
        }
        assert_eq!(meter.last(), None, "each waited for the one before it");
        let mut before = meter.start_upload();
        for _ in 0..20 {
            sleep(Duration::from_millis(100)).await;
            let next = meter.start_upload();
            std::mem::replace(&mut before, next).complete(MIB);
        }
        assert_eq!(meter.last(), Some(10 * MIB as u64));
    }
}
