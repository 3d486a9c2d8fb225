//! Schedules DHT lookups for unknown peers, and chooses their target keys.

use std::time::{Duration, Instant};

use super::{Discovery, DiscoveryOutput};
use crate::key::Key;

/// Lookup targets besides this node's key, one per quarter of the keyspace. They cover a small network: a lookup
/// returns twenty peers, usually more than a quarter of [`full_mesh`](super::DiscoveryConfig::full_mesh).
const QUARTERS: usize = 4;
/// Up to this many known peers, a lookup of this node's key returns them all.
const SINGLE_LOOKUP_PEERS: usize = 16;
/// Delays between discovery rounds. They grow while no new peer is found, since newcomers run their own lookups. A
/// lookup queries every peer that it returns: about 50 KB with fifty nodes.
pub(super) const LOOKUP_INTERVALS: [Duration; 7] = [
    Duration::from_secs(2),
    Duration::from_secs(10),
    Duration::from_secs(60),
    Duration::from_secs(5 * 60),
    Duration::from_secs(30 * 60),
    Duration::from_secs(2 * 60 * 60),
    Duration::from_secs(6 * 60 * 60),
];
/// Index into [`LOOKUP_INTERVALS`] from which a round has one target, cycling through this node's key and the quarters.
/// A node that reconnects to most remembered peers starts here.
pub(super) const IDLE_STEP: usize = 3;

impl<A: Clone + Eq> Discovery<A> {
    pub(super) fn restart_lookups(&mut self, now: Instant) {
        (self.trying_remembered, self.lookup_step) = (false, 0);
        self.next_lookup = self.next_lookup.map(|at| at.min(now + LOOKUP_INTERVALS[0]));
    }

    pub(super) fn start_due_lookups(&mut self, now: Instant) {
        if self.trying_remembered && now.duration_since(self.started) < self.config.first_round / 2 {
            return;
        }
        if self.lookups_in_flight > 0 || self.next_lookup.is_none_or(|at| at > now) {
            return;
        }
        self.next_lookup = Some(now + LOOKUP_INTERVALS[self.lookup_step.min(LOOKUP_INTERVALS.len() - 1)]);
        let choices = if self.known_count() > SINGLE_LOOKUP_PEERS { 0..=QUARTERS } else { 0..=0 };
        let targets: Vec<_> = if self.lookup_step < IDLE_STEP {
            choices.map(|target| self.lookup_target(target)).collect()
        } else {
            let target = (self.lookup_step - IDLE_STEP) % choices.count();
            vec![self.lookup_target(target)]
        };
        self.lookup_step += 1;
        self.lookups_in_flight = targets.len();
        self.outputs.push_back(DiscoveryOutput::Lookup { targets });
    }

    /// Returns the preimage of this node's key for 0, or of a random key in quarter 1 to 4.
    fn lookup_target(&mut self, target: usize) -> Vec<u8> {
        match target.checked_sub(1) {
            Some(quarter) => self.random_target_in(quarter),
            None => self.local.to_bytes(),
        }
    }

    /// Returns a random preimage whose key is in `quarter`. Takes four tries on average.
    fn random_target_in(&mut self, quarter: usize) -> Vec<u8> {
        let mut target = self.rng.bytes();
        // All 64 tries miss once in 10^8 calls, which only reduces that round's coverage.
        for _ in 0..64 {
            if usize::from(Key::of(&target).0[0] >> 6) == quarter {
                break;
            }
            target = self.rng.bytes();
        }
        target.to_vec()
    }
}
