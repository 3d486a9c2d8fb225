//! Tracks what the fetch scheduler knows about one peer: its request window, latency, throughput, backoff and ban.

use std::time::{Duration, Instant};

use crate::MAX_CHUNK_BYTES;

/// Number of requests that may be in flight to a peer at first.
const INITIAL_WINDOW: usize = 4;
/// Limit on the bytes in flight to a peer whose throughput is still unknown. It is small because the peer may turn out
/// to be slow.
const INITIAL_WINDOW_BYTES: u64 = 2 << 20;
/// Limit on the bytes in flight to a peer of unknown throughput, if other peers can serve the chunk too. Should the
/// peer be slow, every large chunk queued behind its first would be requested again from a faster peer and transferred
/// twice.
const INITIAL_SHARED_WINDOW_BYTES: u64 = 1 << 20;
/// Maximum number of requests in flight per peer: enough for full speed at a 20 ms round trip (measured).
const MAX_WINDOW: usize = 64;
/// Maximum bytes in flight per peer, which bounds a reader's memory with large chunks.
const MAX_WINDOW_BYTES: u64 = 32 << 20;
/// Limit on the estimated time that a peer needs to deliver all its requests in flight. Other peers might finish a
/// longer queue sooner. The limit is longer than any round trip.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(1);
/// Time after which a request is hedged if its peer has never delivered a chunk, and may need to be dialled first.
const INITIAL_HEDGE_DELAY: Duration = Duration::from_secs(1);
/// Minimum time before a request is hedged. Hedging sooner costs more than it gains.
pub(super) const MIN_HEDGE_DELAY: Duration = Duration::from_millis(100);
/// Time after which any request counts as late.
const MAX_HEDGE_DELAY: Duration = Duration::from_secs(5);
/// Minimum time without a delivery before a peer counts as stalled. A busy disk, or a Wi-Fi radio that wakes from power
/// saving, recovers sooner.
const MIN_STALL_TIMEOUT: Duration = Duration::from_millis(500);
/// Time without a delivery after which a peer of unknown throughput counts as stalled. It is enough for a 1 MiB chunk
/// at 5 Mbit/s.
const INITIAL_STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Backoff after a peer's first failure. Each consecutive failure doubles it.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
/// Caps the backoff at 500 ms × 2⁴ = 8 s.
const MAX_DOUBLINGS: u32 = 4;

/// Fixed cost of delivering a chunk (round trip and processing), expressed as an equivalent number of bytes.
const CHUNK_COST: f64 = 32.0 * 1024.0;
/// Minimum amount that a peer must have delivered before its throughput is estimated, in bytes including `CHUNK_COST`
/// per chunk. One large chunk or eight small chunks are enough.
const MIN_SAMPLE_COST: f64 = 128.0 * 1024.0;

/// Moving estimate of a peer's throughput.
#[derive(Clone, Copy, Debug, Default)]
struct ThroughputEstimate {
    cost: f64,
    seconds: f64,
}

impl ThroughputEstimate {
    fn record(&mut self, bytes: u32, elapsed: Duration) {
        self.cost = self.cost * 7.0 / 8.0 + f64::from(bytes) + CHUNK_COST;
        self.seconds = self.seconds * 7.0 / 8.0 + elapsed.as_secs_f64();
    }

    /// Estimates the time to deliver `bytes` in `chunks` chunks. Returns `None` without enough samples.
    fn transfer_time(&self, bytes: u64, chunks: usize) -> Option<Duration> {
        let cost = bytes as f64 + chunks as f64 * CHUNK_COST;
        (self.cost >= MIN_SAMPLE_COST).then(|| Duration::from_secs_f64(cost * self.seconds / self.cost))
    }
}

/// A reader's state for one peer.
#[derive(Debug)]
pub(super) struct FetchPeer {
    /// Maximum number of requests in flight. It grows by 1 per delivery until a request is late or fails (slow start),
    /// and then by 1 per full window of deliveries.
    window: f64,
    slow_start: bool,
    in_flight: usize,
    in_flight_bytes: u64,
    /// Smoothed time from request to delivery and its mean deviation, as in TCP (RFC 6298).
    latency: Option<(Duration, Duration)>,
    /// Recent throughput over all pipelined requests. Each delivery decays earlier samples by 7/8.
    throughput: ThroughputEstimate,
    last_delivery: Option<Instant>,
    /// Start of the current period with requests in flight but no delivery.
    silent_since: Option<Instant>,
    failures: u32,
    /// The end of the current backoff, if any.
    pub(super) backoff_until: Option<Instant>,
    pub(super) is_banned: bool,
    /// Whether the peer is at another site.
    pub(super) is_distant: bool,
}

impl Default for FetchPeer {
    fn default() -> Self {
        Self {
            window: INITIAL_WINDOW as f64,
            slow_start: true,
            in_flight: 0,
            in_flight_bytes: 0,
            latency: None,
            throughput: ThroughputEstimate::default(),
            last_delivery: None,
            silent_since: None,
            failures: 0,
            backoff_until: None,
            is_banned: false,
            is_distant: false,
        }
    }
}

impl FetchPeer {
    pub(super) fn window(&self) -> usize {
        self.window as usize
    }

    /// Returns whether another request of `bytes` fits the window. An idle peer accepts any size.
    pub(super) fn has_capacity(&self, bytes: u32, only_candidate: bool) -> bool {
        let queued_bytes = self.in_flight_bytes + u64::from(bytes);
        let fits = match self.throughput.transfer_time(queued_bytes, self.in_flight + 1) {
            // A second request is allowed even on a slow link, so that the link never idles.
            Some(time) => queued_bytes <= MAX_WINDOW_BYTES && (time <= MAX_QUEUE_TIME || self.in_flight < 2),
            None => queued_bytes <= if only_candidate { INITIAL_WINDOW_BYTES } else { INITIAL_SHARED_WINDOW_BYTES },
        };
        self.in_flight == 0 || (fits && self.in_flight < self.window())
    }

    /// Estimates how long the peer would take to answer one more request of `bytes`. The estimate is near zero for an
    /// untried peer, so that the peer is tried at once.
    pub(super) fn expected_latency(&self, now: Instant, bytes: u32) -> Duration {
        let chunks = self.in_flight + 1;
        // Among peers without a throughput estimate, the one with the fewest requests in flight wins. A peer that has
        // delivered nothing for some time is assumed to need at least that long per chunk.
        let unknown = Duration::from_nanos(1).max(self.silence(now)).saturating_mul(chunks as u32);
        self.throughput
            .transfer_time(self.in_flight_bytes + u64::from(bytes), chunks)
            .map_or(unknown, |time| time.max(unknown))
    }

    /// Estimates the peer's current time to deliver one chunk of `bytes`. Returns `None` if the peer has been idle
    /// since `since`, because older measurements say nothing about the present load.
    pub(super) fn pace(&self, now: Instant, since: Instant, bytes: u32) -> Option<Duration> {
        let is_active = self.in_flight > 0 || self.last_delivery.is_some_and(|last| last > since);
        let measured = self.throughput.transfer_time(u64::from(bytes), 1).or(self.latency.map(|(mean, _)| mean));
        is_active.then(|| measured.unwrap_or_default().max(self.silence(now)))
    }

    /// Returns whether the peer's throughput is known.
    pub(super) fn has_estimate(&self) -> bool {
        self.throughput.transfer_time(0, 0).is_some()
    }

    /// Returns how long the peer has had requests in flight without delivering.
    pub(super) fn silence(&self, now: Instant) -> Duration {
        self.silent_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// Returns the time at which the peer will count as stalled unless it delivers a chunk first. All requests to a
    /// stalled peer are hedged.
    pub(super) fn stalls_at(&self) -> Option<Instant> {
        let largest = self.throughput.transfer_time(MAX_CHUNK_BYTES as u64, 1);
        let timeout = largest
            .map_or(INITIAL_STALL_TIMEOUT, |time| time.saturating_mul(2).clamp(MIN_STALL_TIMEOUT, MAX_HEDGE_DELAY));
        Some(self.silent_since? + timeout)
    }

    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        self.stalls_at().is_some_and(|at| now >= at)
    }

    /// Clears the backoff if it has expired.
    pub(super) fn expire_backoff(&mut self, now: Instant) {
        self.backoff_until = self.backoff_until.filter(|until| *until > now);
    }

    /// Returns how long a request of `bytes` may take before it counts as late.
    pub(super) fn hedge_delay(&self, now: Instant, bytes: u32) -> Duration {
        let Some((mean, deviation)) = self.latency else { return INITIAL_HEDGE_DELAY };
        if !self.has_estimate() {
            // The peer has delivered only small chunks, whose latency does not predict this request's.
            return INITIAL_STALL_TIMEOUT;
        }
        let usual = mean.saturating_mul(2) + deviation.saturating_mul(4);
        usual.max(self.expected_latency(now, bytes).saturating_mul(2)).clamp(MIN_HEDGE_DELAY, MAX_HEDGE_DELAY)
    }

    pub(super) fn on_request_sent(&mut self, now: Instant, bytes: u32) {
        self.silent_since.get_or_insert(now);
        self.in_flight += 1;
        self.in_flight_bytes += u64::from(bytes);
    }

    pub(super) fn on_request_ended(&mut self, bytes: u32) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.in_flight_bytes = self.in_flight_bytes.saturating_sub(u64::from(bytes));
        if self.in_flight == 0 {
            self.silent_since = None;
        }
    }

    pub(super) fn on_response(&mut self) {
        self.failures = 0;
        self.backoff_until = None;
    }

    pub(super) fn on_delivery(&mut self, now: Instant, sent_at: Instant, bytes: u32, late: bool) {
        self.on_response();
        let elapsed = now.saturating_duration_since(sent_at);
        self.latency = Some(match self.latency {
            None => (elapsed, elapsed / 2),
            Some((mean, deviation)) => ((mean * 7 + elapsed) / 8, (deviation * 3 + mean.abs_diff(elapsed)) / 4),
        });
        let busy_since = self.last_delivery.map_or(sent_at, |last| last.max(sent_at));
        self.throughput.record(bytes, now.saturating_duration_since(busy_since));
        self.last_delivery = Some(now);
        self.silent_since = self.silent_since.map(|_| now);
        if !late {
            let step = if self.slow_start { 1.0 } else { 1.0 / self.window };
            self.window = (self.window + step).min(MAX_WINDOW as f64);
        }
    }

    pub(super) fn on_failure(&mut self, now: Instant) {
        if self.backoff_until.is_some() {
            // A broken session fails all its requests, which counts as a single failure.
            return;
        }
        self.shrink_window();
        self.backoff_until = Some(now + INITIAL_BACKOFF * 2_u32.pow(self.failures.min(MAX_DOUBLINGS)));
        self.failures = self.failures.saturating_add(1);
    }

    /// Halves the window, after a request was late or failed.
    pub(super) fn shrink_window(&mut self) {
        self.slow_start = false;
        self.window = (self.window / 2.0).max(1.0);
    }
}
