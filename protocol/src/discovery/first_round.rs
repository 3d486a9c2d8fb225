//! Decides when the first discovery round is over, which means that all peers reachable at startup have been found.

use std::time::{Duration, Instant};

use super::Discovery;

/// Once a peer is connected, the first round ends when no further peer has connected for this long, or for twice the
/// time from startup to the latest connection if that is longer. This avoids waiting for dials of offline peers to time
/// out. The value is a guess, far above the round-trip time of a slow link. An add right after startup waits this long
/// for an offline machine, and can miss a slow machine, in which case repair supplies the missing copies.
pub(super) const QUIET_PERIOD: Duration = Duration::from_secs(3);

impl<A: Clone + Eq> Discovery<A> {
    pub(super) fn first_round_is_over(&self, now: Instant) -> bool {
        let since = now.duration_since(self.started);
        if since >= self.config.first_round {
            return true;
        }
        let mdns_done = self.config.mdns_wait.is_none_or(|first| since >= first);
        let bootstraps = self
            .bootstraps
            .iter()
            .all(|b| b.tried || b.is_self || b.peer.is_some_and(|peer| self.banned.contains(&peer)));
        let known = self.nearest().all(|known| known.tried || known.addresses.is_empty());
        let alone = self.known.iter().all(|known| !known.connected);
        let quiet = !alone && self.quiet_deadline().is_some_and(|at| now >= at);
        mdns_done && (quiet || bootstraps && known && (alone || self.first_lookup_done))
    }

    /// Returns when the round ends if no further peer connects.
    pub(super) fn quiet_deadline(&self) -> Option<Instant> {
        self.last_connected.map(|at| at + QUIET_PERIOD.max(2 * at.duration_since(self.started)))
    }
}
