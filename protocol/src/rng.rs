//! Seeded randomness for state machines, so that a seed reproduces a run.
//!
//! Uses ChaCha8 (`rand_chacha`), whose output is stable across crate versions and platforms. Not for secrets: keys and
//! nonces are generated from real entropy elsewhere.

use std::time::Duration;

use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng as _, SeedableRng as _},
};

/// A deterministic random generator. Each state machine that needs randomness has its own.
#[derive(Clone, Debug)]
pub struct SeededRng(ChaCha8Rng);

impl SeededRng {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    /// Returns a random `u64`, for example to seed another generator.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a random index below `count`, or 0 if `count` is 0.
    pub fn below(&mut self, count: usize) -> usize {
        // A multiplication maps 64 bits onto the range (Lemire, 2019), with a bias under count / 2^64.
        let wide = u128::from(self.next_u64()) * count as u128;
        (wide >> 64) as usize
    }

    /// Returns a random number in `0.0..1.0`.
    pub fn fraction(&mut self) -> f64 {
        (self.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Returns a random duration below `upto`, so that nodes do not act in lockstep.
    pub fn duration_below(&mut self, upto: Duration) -> Duration {
        upto.mul_f64(self.fraction())
    }

    /// Returns `period`, randomly lengthened or shortened by up to the fraction `spread` (0 to 1).
    pub fn jitter(&mut self, period: Duration, spread: f64) -> Duration {
        period.mul_f64(1.0 - spread + 2.0 * spread * self.fraction())
    }

    /// Returns 32 random bytes, for example a point in the keyspace.
    pub fn bytes(&mut self) -> [u8; 32] {
        let mut bytes = [0; 32];
        self.0.fill_bytes(&mut bytes);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_output() {
        let run = |seed| {
            let mut rng = SeededRng::new(seed);
            (rng.next_u64(), rng.below(1000), rng.bytes(), rng.duration_below(Duration::from_secs(60)))
        };
        assert_eq!(run(7), run(7));
        assert_ne!(run(7), run(8));
        assert_eq!(SeededRng::new(0).next_u64(), 0xb585_f767_a79a_3b6c, "the output for a seed must never change");
    }

    #[test]
    fn values_stay_within_bounds() {
        let mut rng = SeededRng::new(1);
        let minute = Duration::from_secs(60);
        let mut seen = [false; 5];
        for _ in 0..1000 {
            seen[rng.below(5)] = true;
            assert!(rng.fraction() < 1.0 && rng.duration_below(minute) < minute);
            let jittered = rng.jitter(minute, 0.1).as_secs_f64();
            assert!((54.0..=66.0).contains(&jittered), "{jittered}");
        }
        assert_eq!((seen, rng.below(0), rng.below(1)), ([true; 5], 0, 0));
    }
}
