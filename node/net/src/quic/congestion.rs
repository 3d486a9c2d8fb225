//! quinn's BBR, with an upper bound on its window.
//!
//! BBR ignores loss, which keeps it fast on lossy links. But quinn's version overestimates a link after many small
//! messages, and then keeps sending at twice the link's speed. The bound grows only while the window is in use (RFC
//! 9002, 7.8), and shrinks when more packets are lost than random loss explains.

use std::{any::Any, sync::Arc, time::Instant};

use quinn::congestion::{BbrConfig, Controller, ControllerFactory};
use quinn_proto::RttEstimator;

/// A loss rate above this means that a queue is overflowing. Bad Wi-Fi loses a few percent.
const MAX_LOSS_PERCENT: u64 = 10;
/// Minimum bytes over which the loss rate is measured: about 64 packets.
const MIN_SAMPLE_BYTES: u64 = 80_000;
/// The lowest bound: 16 packets.
const MIN_BOUND_BYTES: u64 = 20_000;
/// After the first overflow, the bound grows by this fraction per round trip, instead of doubling.
const GROWTH_DIVISOR: u64 = 8;

/// The bound, and the packets that have been acknowledged or lost since its last review.
#[derive(Clone, Copy, Debug)]
struct WindowBound {
    bytes: u64,
    /// When the bound last shrank. Packets sent before then say nothing about the new bound.
    shrunk_at: Option<Instant>,
    acknowledged: u64,
    lost: u64,
}

impl WindowBound {
    fn new(bytes: u64) -> Self {
        Self { bytes, shrunk_at: None, acknowledged: 0, lost: 0 }
    }

    fn grow(&mut self, acknowledged: u64) {
        self.bytes += if self.shrunk_at.is_some() { acknowledged / GROWTH_DIVISOR } else { acknowledged };
    }

    /// Counts the fate of packets that were `sent` with `window`, and reviews the bound once per window.
    fn count(&mut self, acknowledged: u64, lost: u64, window: u64, sent: Instant, now: Instant) {
        if self.shrunk_at.is_some_and(|shrunk_at| sent <= shrunk_at) {
            return;
        }
        self.acknowledged += acknowledged;
        self.lost += lost;
        let total = self.acknowledged + self.lost;
        if total < window.max(MIN_SAMPLE_BYTES) {
            return;
        }
        let loss_percent = self.lost * 100 / total;
        if loss_percent > MAX_LOSS_PERCENT {
            // The share that arrived is what the link holds. The margin lets its queue drain.
            let kept_percent = (100 - loss_percent) * 3 / 4;
            self.bytes = MIN_BOUND_BYTES.max(window / 100 * kept_percent);
            self.shrunk_at = Some(now);
        }
        self.acknowledged = 0;
        self.lost = 0;
    }
}

/// Creates a [`BoundedBbr`] for each connection.
pub(super) struct BoundedBbrFactory;

impl ControllerFactory for BoundedBbrFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let bbr = Arc::new(BbrConfig::default()).build(now, mtu);
        Box::new(BoundedBbr { bound: WindowBound::new(bbr.initial_window()), bbr })
    }
}

struct BoundedBbr {
    bbr: Box<dyn Controller>,
    bound: WindowBound,
}

impl Controller for BoundedBbr {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.bbr.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        if !app_limited && self.bound.bytes <= self.bbr.window() {
            self.bound.grow(bytes);
        }
        self.bound.count(bytes, 0, self.window(), sent, now);
        self.bbr.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest_acked: Option<u64>) {
        self.bbr.on_end_acks(now, in_flight, app_limited, largest_acked);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.bound.count(0, lost_bytes, self.window(), sent, now);
        self.bbr.on_congestion_event(now, sent, is_persistent, lost_bytes);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.bbr.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.bbr.window().min(self.bound.bytes)
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { bbr: self.bbr.clone_box(), bound: self.bound })
    }

    fn initial_window(&self) -> u64 {
        self.bbr.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Sends full windows over a link that holds `capacity` bytes and randomly loses `loss_percent`. Returns the bytes
    /// delivered, as a percentage of the bytes sent and of the link's capacity.
    fn send(first_window: u64, capacity: u64, loss_percent: u64) -> (u64, u64) {
        const ROUNDS: u64 = 1000;
        let (mut bound, mut now) = (WindowBound::new(first_window), Instant::now());
        let (mut sent, mut delivered) = (0, 0);
        for _ in 0..ROUNDS {
            let window = bound.bytes;
            let arrived = window.min(capacity) * (100 - loss_percent) / 100;
            sent += window;
            delivered += arrived;
            now += Duration::from_millis(50);
            bound.grow(arrived);
            bound.count(arrived, window - arrived, window, now, now);
        }
        (delivered * 100 / sent, delivered * 100 / (capacity * ROUNDS))
    }

    #[test]
    fn bound_follows_the_link_despite_random_loss() {
        for (first_window, capacity, loss_percent) in
            [(4_000_000, 140_000, 0), (240_000, 5_000_000, 0), (240_000, 1_000_000, 3)]
        {
            let (useful, used) = send(first_window, capacity, loss_percent);
            assert!(useful >= 88 && used >= 80, "{capacity}, {loss_percent} %: {useful} % useful, {used} % used");
        }
    }
}
