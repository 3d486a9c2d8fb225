//! Looks around: when the DHT is asked for peers that nobody named, and near which places of the keyspace.

use std::time::{Duration, Instant};

use super::{Discovery, Output};
use crate::key::Key;

/// Places that are looked at beside the own one, one in each quarter of the keyspace, so that a small network is soon
/// known whole: a lookup names twenty peers, and a quarter of [`full_mesh`](super::Settings::full_mesh) peers are fewer as
/// a rule.
const QUARTERS: usize = 4;
/// Up to so many known peers a look at the own place is enough: it names as many.
const ONE_LOOKUP: usize = 16;
/// Waits between looks around: soon while there is news, rarely when there is none, since whoever comes looks for the
/// others. A lookup asks each of the peers that it names, which costs some 50 KB in a network of fifty.
pub(super) const LOOKS: [Duration; 7] = [
    Duration::from_secs(2),
    Duration::from_secs(10),
    Duration::from_secs(60),
    Duration::from_secs(5 * 60),
    Duration::from_secs(30 * 60),
    Duration::from_secs(2 * 60 * 60),
    Duration::from_secs(6 * 60 * 60),
];
/// The step of [`LOOKS`] from which a look is at one place only, the own one and the quarters in turn. A node that finds most
/// of the peers that it remembers begins with it.
pub(super) const AT_REST: usize = 3;

impl<A: Clone + Eq> Discovery<A> {
    pub(super) fn explore(&mut self, now: Instant) {
        (self.remembers, self.look_step) = (false, 0);
        self.next_look = self.next_look.map(|at| at.min(now + LOOKS[0]));
    }

    pub(super) fn look_around(&mut self, now: Instant) {
        if self.remembers && now.duration_since(self.started) < self.settings.first_round / 2 {
            return;
        }
        if self.looking > 0 || self.next_look.is_none_or(|at| at > now) {
            return;
        }
        self.next_look = Some(now + LOOKS[self.look_step.min(LOOKS.len() - 1)]);
        let places = if self.known.len() > ONE_LOOKUP { 0..=QUARTERS } else { 0..=0 };
        let targets: Vec<_> = if self.look_step < AT_REST {
            places.map(|place| self.place(place)).collect()
        } else {
            let place = (self.look_step - AT_REST) % places.count();
            vec![self.place(place)]
        };
        self.look_step += 1;
        self.looking = targets.len();
        self.outputs.push_back(Output::LookAround { targets });
    }

    /// The preimage of place 0, the own one, or of some place in one of the quarters 1 to 4.
    fn place(&mut self, place: usize) -> Vec<u8> {
        match place.checked_sub(1) {
            Some(quarter) => self.place_in(quarter),
            None => self.local.to_bytes(),
        }
    }

    /// Some place in a quarter of the keyspace: found by trying, four times on average.
    fn place_in(&mut self, quarter: usize) -> Vec<u8> {
        let mut place = self.chance.bytes();
        // With 64 tries one in 10^8 is elsewhere, which costs a look nothing but a little of its view.
        for _ in 0..64 {
            if usize::from(Key::of(&place).0[0] >> 6) == quarter {
                break;
            }
            place = self.chance.bytes();
        }
        place.to_vec()
    }
}
