//! Selects idle connections to close. In a network of thousands, lookups and placement eventually dial every peer, and
//! a node at its connection limit could no longer place chunks.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    time::{Duration, Instant},
};

use libp2p::{PeerId, swarm::ConnectionId};

use super::PeerTracker;

/// Number of connected peers above which idle peers are dropped: half the connection limit.
const MAX_CONNECTED: usize = 512;
/// A connection is idle after receiving nothing for this long.
const IDLE_AFTER: Duration = Duration::from_secs(60);

impl PeerTracker {
    /// Returns whether too many peers are connected.
    pub fn has_surplus(&self) -> bool {
        self.open.len() > MAX_CONNECTED
    }

    /// Returns the connections to close: the longest-idle outbound connections to peers outside `near`. Inbound
    /// connections stay, because their peers would reconnect.
    pub fn surplus(&self, near: &BTreeSet<PeerId>, now: Instant) -> Vec<ConnectionId> {
        let mut idle: Vec<_> = self
            .open
            .iter()
            .filter(|(peer, open)| {
                open.identified && !near.contains(peer) && open.connections.iter().all(|c| c.dialled)
            })
            .map(|(_, open)| (open.silence(now), open))
            .filter(|(silence, _)| *silence > IDLE_AFTER)
            .collect();
        idle.sort_by_key(|(silence, _)| Reverse(*silence));
        let excess = self.open.len().saturating_sub(MAX_CONNECTED);
        idle.into_iter().take(excess).flat_map(|(_, open)| open.connections.iter().map(|c| c.id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::tests::{identify_info, open_connection, table},
        *,
    };
    use crate::route::Route;

    #[test]
    fn idle_peers_over_the_limit_are_disconnected() {
        let ((mut peers, _watch), now) = (table(), Instant::now());
        let all: Vec<PeerId> = (0..MAX_CONNECTED + 10).map(|_| PeerId::random()).collect();
        for (number, peer) in all.iter().enumerate() {
            open_connection(&mut peers, *peer, number, Route::Direct, now);
            peers.on_identify(*peer, &identify_info("a"), None, now);
        }
        assert!(peers.has_surplus());
        assert_eq!(peers.surplus(&BTreeSet::new(), now), [], "no peer is idle yet");
        let later = now + 2 * IDLE_AFTER;
        let near: BTreeSet<PeerId> = all.iter().skip(5).copied().collect();
        let mut closed = peers.surplus(&near, later);
        closed.sort();
        assert_eq!(closed, (0..5).map(ConnectionId::new_unchecked).collect::<Vec<_>>(), "the near ones stay");
        assert_eq!(peers.surplus(&BTreeSet::new(), later).len(), 10);
    }
}
