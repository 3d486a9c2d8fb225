//! Schedules audits, in which this node checks that its neighbours in the keyspace hold the chunks assigned to them.
//!
//! The first audit after startup scans the node's whole key range.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use super::MAX_AUDIT_INTERVAL;
use crate::rng::SeededRng;

/// Time after which an unanswered audit is abandoned.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Minimum interval before a follow-up audit. It applies however short the repair delay is, but is capped by the base
/// interval.
const MIN_FOLLOW_UP: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct AuditTimer {
    next: Instant,
    interval: Duration,
    /// Start times of the last audit and of the last conclusive audit.
    begun: Option<Instant>,
    conclusive: Option<Instant>,
}

/// The time of each neighbour's next audit.
#[derive(Debug)]
pub(super) struct AuditSchedule {
    base: Duration,
    /// Interval after an audit that found a problem.
    follow_up: Duration,
    neighbours: BTreeMap<PeerId, AuditTimer>,
}

impl AuditSchedule {
    /// Creates a schedule with initial interval `base`. A peer that lacks chunks is audited again within the repair
    /// `delay`, to see whether it is making progress in fetching them.
    pub(super) fn new(base: Duration, delay: Duration) -> Self {
        let base = base.min(MAX_AUDIT_INTERVAL);
        Self { base, follow_up: base.min((delay * 2 / 3).max(MIN_FOLLOW_UP)), neighbours: BTreeMap::new() }
    }

    /// Replaces the neighbours. Each new neighbour gets a random time within the base interval.
    pub(super) fn set_neighbours(&mut self, now: Instant, peers: &[PeerId], rng: &mut SeededRng) {
        self.neighbours.retain(|peer, _| peers.contains(peer));
        for peer in peers {
            let base = self.base;
            self.neighbours.entry(*peer).or_insert_with(|| AuditTimer {
                next: now + rng.duration_below(base),
                interval: base,
                begun: None,
                conclusive: None,
            });
        }
    }

    /// Resets every neighbour's interval, and schedules its next audit within the base interval. Called after nearby
    /// peers have changed.
    pub(super) fn reset(&mut self, now: Instant, rng: &mut SeededRng) {
        for neighbour in self.neighbours.values_mut() {
            neighbour.interval = self.base;
            neighbour.next = neighbour.next.min(now + rng.duration_below(self.base));
        }
    }

    /// Brings a peer's next audit forward to the follow-up interval.
    pub(super) fn expedite(&mut self, now: Instant, peer: &PeerId, rng: &mut SeededRng) {
        let follow_up = self.follow_up;
        if let Some(neighbour) = self.neighbours.get_mut(peer) {
            neighbour.next = neighbour.next.min(now + rng.jitter(follow_up, 0.1));
        }
    }

    /// Returns the connected neighbours that are due, and reschedules all due neighbours.
    pub(super) fn take_due(&mut self, now: Instant, connected: impl Fn(&PeerId) -> bool) -> Vec<PeerId> {
        let mut due = Vec::new();
        for (peer, neighbour) in &mut self.neighbours {
            if neighbour.next > now {
                continue;
            }
            if connected(peer) {
                neighbour.next = now + AUDIT_TIMEOUT.max(neighbour.interval);
                neighbour.begun = Some(now);
                due.push(*peer);
            } else {
                neighbour.next = now + neighbour.interval;
            }
        }
        due
    }

    /// Schedules the next audit of `peer`. `clean` is whether the last audit found no problem.
    pub(super) fn on_finished(&mut self, now: Instant, peer: &PeerId, clean: bool, rng: &mut SeededRng) {
        let follow_up = self.follow_up;
        if let Some(neighbour) = self.neighbours.get_mut(peer) {
            neighbour.interval = if clean { (neighbour.interval * 2).min(MAX_AUDIT_INTERVAL) } else { follow_up };
            neighbour.next = now + rng.jitter(neighbour.interval, 0.1);
        }
    }

    /// Records that the last audit of `peer` determined which chunks it holds.
    pub(super) fn mark_conclusive(&mut self, peer: &PeerId) {
        if let Some(neighbour) = self.neighbours.get_mut(peer) {
            neighbour.conclusive = neighbour.begun;
        }
    }

    /// Returns the time since which every connected neighbour has had a conclusive audit, or `None` if some connected
    /// neighbour has never had one.
    pub(super) fn all_audited_since(&self, now: Instant, connected: impl Fn(&PeerId) -> bool) -> Option<Instant> {
        let reachable = self.neighbours.iter().filter(|(peer, _)| connected(peer));
        reachable.map(|(_, neighbour)| neighbour.conclusive).try_fold(now, |all, one| Some(all.min(one?)))
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.neighbours.values().map(|neighbour| neighbour.next).min()
    }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;

    use super::*;

    const BASE: Duration = Duration::from_secs(600);
    const DELAY: Duration = Duration::from_secs(300);

    /// Returns a distinct peer id for each seed. Any 32 bytes are a valid ed25519 secret key.
    fn peer(seed: u8) -> PeerId {
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id()
    }

    fn about(time: Duration, expected: Duration) -> bool {
        (expected.mul_f64(0.9)..=expected.mul_f64(1.1)).contains(&time)
    }

    #[test]
    fn interval_doubles_after_clean_audits_and_shrinks_after_a_problem() {
        let (mut now, mut rng) = (Instant::now(), SeededRng::new(1));
        let mut audits = AuditSchedule::new(BASE, DELAY);
        audits.set_neighbours(now, &[peer(1)], &mut rng);
        let first = audits.deadline().expect("a neighbour");
        assert!(first - now < BASE);
        for expected in [1200, 2400, 4800, 9600, 19_200, 21_600, 21_600] {
            now = audits.deadline().expect("a neighbour");
            assert_eq!(audits.take_due(now, |_| true), [peer(1)]);
            assert!(audits.take_due(now, |_| true).is_empty(), "the audit has started");
            audits.on_finished(now, &peer(1), true, &mut rng);
            let wait = audits.deadline().expect("a neighbour") - now;
            assert!(about(wait, Duration::from_secs(expected)), "{wait:?} of {expected} s");
        }
        audits.on_finished(now, &peer(1), false, &mut rng);
        assert!(about(audits.deadline().expect("a neighbour") - now, DELAY * 2 / 3), "sooner than the repair delay");
        audits.on_finished(now, &peer(1), true, &mut rng);
        audits.reset(now, &mut rng);
        assert!(audits.deadline().expect("a neighbour") - now < BASE, "something changed");
    }

    #[test]
    fn absent_peer_is_skipped_and_silent_peer_is_retried() {
        let (now, mut rng) = (Instant::now(), SeededRng::new(1));
        let mut audits = AuditSchedule::new(BASE, DELAY);
        audits.set_neighbours(now, &[peer(1)], &mut rng);
        let at = audits.deadline().expect("a neighbour");
        assert!(audits.take_due(at, |_| false).is_empty());
        assert_eq!(audits.deadline(), Some(at + BASE));
        assert_eq!(audits.take_due(at + BASE, |_| true), [peer(1)]);
        assert_eq!(audits.deadline(), Some(at + 2 * BASE), "no answer came");
        audits.set_neighbours(now, &[peer(2)], &mut rng);
        audits.on_finished(now, &peer(1), true, &mut rng);
        assert_eq!(audits.take_due(at + MAX_AUDIT_INTERVAL, |_| true), [peer(2)], "only neighbours are audited");
    }

    #[test]
    fn follow_up_waits_even_without_a_repair_delay() {
        let (now, mut rng) = (Instant::now(), SeededRng::new(1));
        let mut audits = AuditSchedule::new(BASE, Duration::ZERO);
        audits.set_neighbours(now, &[peer(1)], &mut rng);
        audits.on_finished(now, &peer(1), false, &mut rng);
        assert!(about(audits.deadline().expect("a neighbour") - now, MIN_FOLLOW_UP));
    }
}
