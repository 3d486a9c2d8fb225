//! Rate limits for gossip, per forwarding peer and per publisher.
//!
//! Each forwarded message costs every node a signature check, and costs bandwidth. The catalogue's quota does not bound
//! this load, because any number of rapid versions of one entry take only one of the publisher's slots. Excess messages
//! are dropped without penalty, and catalogue sync later delivers the entry's latest version.

use std::{collections::HashMap, time::Instant};

use libp2p::PeerId;
use p2p_protocol::token_bucket::TokenBucket;

/// Burst and per-second limit of messages forwarded by one peer. Verifying them takes under 5% of a core.
const FORWARDER_LIMIT: (u32, u32) = (1024, 100);
/// Burst and per-second limit for one publisher. A script that adds small files one by one reaches about 20 per second.
const PUBLISHER_LIMIT: (u32, u32) = (256, 20);
/// Maximum number of recently active forwarders, and of publishers, that are tracked.
const MAX_TRACKED: usize = 4096;

/// A token bucket for each recently active peer.
#[derive(Debug)]
pub(super) struct GossipBuckets {
    limit: (u32, u32),
    buckets: HashMap<PeerId, TokenBucket>,
}

impl GossipBuckets {
    fn new(limit: (u32, u32)) -> Self {
        Self { limit, buckets: HashMap::new() }
    }

    pub(super) fn try_take(&mut self, peer: PeerId, now: Instant) -> bool {
        if self.buckets.len() >= MAX_TRACKED && !self.buckets.contains_key(&peer) {
            self.buckets.retain(|_, bucket| !bucket.is_full(now));
            if self.buckets.len() >= MAX_TRACKED {
                return false;
            }
        }
        let (burst, per_second) = self.limit;
        self.buckets.entry(peer).or_insert_with(|| TokenBucket::new(now, burst, per_second)).try_take(now, 1)
    }
}

/// Rate limiter for incoming gossip.
#[derive(Debug)]
pub(super) struct GossipLimiter {
    /// Limits the messages that are verified, by the peer that forwarded them.
    pub(super) forwarders: GossipBuckets,
    /// Limits the publications that are accepted and forwarded, by the peer that signed them.
    pub(super) publishers: GossipBuckets,
}

impl GossipLimiter {
    pub(super) fn new() -> Self {
        Self { forwarders: GossipBuckets::new(FORWARDER_LIMIT), publishers: GossipBuckets::new(PUBLISHER_LIMIT) }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn flooding_publisher_is_limited_without_affecting_others() {
        let (mut limiter, now, flooder) = (GossipLimiter::new(), Instant::now(), PeerId::random());
        let passed = (0..10_000).filter(|_| limiter.publishers.try_take(flooder, now)).count();
        assert_eq!(passed, PUBLISHER_LIMIT.0 as usize);
        assert!(limiter.publishers.try_take(PeerId::random(), now) && limiter.forwarders.try_take(flooder, now));
        let later = now + Duration::from_secs(2);
        assert_eq!(
            (0..10_000).filter(|_| limiter.publishers.try_take(flooder, later)).count(),
            2 * PUBLISHER_LIMIT.1 as usize
        );
    }

    #[test]
    fn idle_publishers_are_evicted_from_a_full_table() {
        let (mut limiter, now) = (GossipLimiter::new(), Instant::now());
        for at in [now, now + Duration::from_secs(1)] {
            let allowed = (0..=MAX_TRACKED).filter(|_| limiter.publishers.try_take(PeerId::random(), at)).count();
            assert_eq!(allowed, MAX_TRACKED);
        }
    }
}
