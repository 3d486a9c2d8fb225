//! Reserves store space for chunks whose offer was accepted but which have not arrived yet.
//!
//! Many offers of a batch are answered before the first chunk arrives. Without reservations, a node with space for one
//! chunk would accept them all and discard the rest. Reservations are per session, so a peer that never sends its
//! chunks takes no space from other peers.

use std::{
    collections::VecDeque,
    sync::Mutex,
    time::{Duration, Instant},
};

use p2p_node_store::space_needed;
use p2p_node_util::lock;
use p2p_protocol::Multihash;

use super::stream::STALL_TIMEOUT;

/// Lifetime of a reservation. A session that stalls for this long ends.
const TTL: Duration = STALL_TIMEOUT;
/// Maximum reservations; more than a peer has in flight. Beyond it the oldest is dropped.
const MAX_RESERVATIONS: usize = 4096;

/// A session's reservations: hash, bytes and creation time.
#[derive(Debug, Default)]
pub(super) struct SpaceReservations(Mutex<VecDeque<(Multihash, u64, Instant)>>);

impl SpaceReservations {
    /// Reserves space for a chunk of `length` bytes out of the store's `free` bytes. Returns whether it fits.
    pub(super) fn try_reserve(&self, hash: Multihash, length: u32, free: u64, now: Instant) -> bool {
        let mut entries = lock(&self.0);
        entries.retain(|(other, _, since)| *other != hash && now.duration_since(*since) < TTL);
        let bytes = space_needed(length);
        let sum: u64 = entries.iter().map(|(_, bytes, _)| bytes).sum();
        if sum + bytes > free {
            return false;
        }
        entries.push_back((hash, bytes, now));
        if entries.len() > MAX_RESERVATIONS {
            entries.pop_front();
        }
        true
    }

    /// Releases a reservation once the chunk has been stored or rejected.
    pub(super) fn release(&self, hash: &Multihash) {
        lock(&self.0).retain(|(other, ..)| other != hash);
    }
}

#[cfg(test)]
mod tests {
    use p2p_protocol::HashCode;

    use super::*;

    fn hash(number: u8) -> Multihash {
        Multihash::of(HashCode::Blake3, &[number])
    }

    #[test]
    fn space_is_reserved_only_once() {
        let (reservations, now) = (SpaceReservations::default(), Instant::now());
        assert!(reservations.try_reserve(hash(1), 1000, 3000, now));
        assert!(reservations.try_reserve(hash(2), 1000, 3000, now));
        assert!(!reservations.try_reserve(hash(3), 1000, 3000, now), "two chunks plus overhead leave too little");
        // A repeated offer replaces its reservation.
        assert!(reservations.try_reserve(hash(2), 1000, 3000, now));
        reservations.release(&hash(1));
        assert!(reservations.try_reserve(hash(3), 1000, 3000, now));
        assert!(!reservations.try_reserve(hash(4), 10_000, 3000, now));
    }

    #[test]
    fn reservations_expire_and_are_bounded() {
        let (reservations, now) = (SpaceReservations::default(), Instant::now());
        assert!(reservations.try_reserve(hash(1), 1000, 1500, now));
        assert!(!reservations.try_reserve(hash(2), 1000, 1500, now + TTL - Duration::from_millis(1)));
        assert!(reservations.try_reserve(hash(2), 1000, 1500, now + TTL));
        let all = SpaceReservations::default();
        for number in 0..2 * MAX_RESERVATIONS as u64 {
            let hash = Multihash::of(HashCode::Blake3, &number.to_be_bytes());
            assert!(all.try_reserve(hash, 0, u64::MAX, now));
        }
        assert_eq!(lock(&all.0).len(), MAX_RESERVATIONS);
    }
}
