//! Schedules the periodic Kademlia lookups that discover new peers, and chooses their target keys.

use std::time::{Duration, Instant};

use super::{Discovery, DiscoveryOutput};
use crate::key::Key;

/// Number of equal parts of the keyspace. A round of lookups targets this node's own key and one random key in each
/// part. That finds every peer of a small network, because a lookup returns twenty peers, which is usually more than a
/// quarter of [`full_mesh`](super::DiscoveryConfig::full_mesh).
const QUARTERS: usize = 4;
/// While at most this many peers are known, only this node's own key is looked up, because that one lookup returns all
/// peers.
const SINGLE_LOOKUP_PEERS: usize = 16;
/// Delays between successive rounds of lookups. The delay grows while no new peer is found, since newcomers run their
/// own lookups. A lookup queries every peer that it returns, which costs about 50 KB in a network of fifty nodes.
pub(super) const LOOKUP_INTERVALS: [Duration; 7] = [
    Duration::from_secs(2),
    Duration::from_secs(10),
    Duration::from_secs(60),
    Duration::from_secs(5 * 60),
    Duration::from_secs(30 * 60),
    Duration::from_secs(2 * 60 * 60),
    Duration::from_secs(6 * 60 * 60),
];
/// Index into [`LOOKUP_INTERVALS`] from which each round looks up only one target, cycling through this node's key and
/// the four quarters of the keyspace. A node that reconnects to most of its remembered peers starts at this index.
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

    /// Returns the bytes whose hash is the key to look up: this node's key if `target` is 0, or a random key in that
    /// quarter of the keyspace if it is 1 to 4.
    fn lookup_target(&mut self, target: usize) -> Vec<u8> {
        match target.checked_sub(1) {
            Some(quarter) => self.random_target_in(quarter),
            None => self.local.to_bytes(),
        }
    }

    /// Returns random bytes whose key (their SHA-256 hash) lies in the given quarter of the keyspace. This takes four
    /// tries on average.
    fn random_target_in(&mut self, quarter: usize) -> Vec<u8> {
        let mut target = self.rng.bytes();
        // All 64 tries miss in about one of 10^8 calls. The round then merely covers less of the keyspace.
        for _ in 0..64 {
            if usize::from(Key::of(&target).0[0] >> 6) == quarter {
                break;
            }
            target = self.rng.bytes();
        }
        target.to_vec()
    }
}
