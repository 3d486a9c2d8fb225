//! Decides when to retry hole punching with a peer that is connected only through a relay.
//!
//! libp2p's DCUtR tries only when a relayed connection opens, and only with the addresses known at that moment. An
//! address learnt late or a short outage would leave two machines on the relay for as long as they run. A retry
//! therefore opens a new relayed connection. The machine with the smaller peer id opens it.

use std::time::{Duration, Instant};

use libp2p::{PeerId, swarm::ConnectionId};

use super::PeerTracker;

/// Age of a relayed connection by which DCUtR has given up. It makes three attempts of ten seconds each.
const ATTEMPTS_TIME: Duration = Duration::from_secs(35);
/// Times of the retries, measured from when the peer connected. There are only two, because some routers never allow a
/// direct path.
const RETRY_TIMES: [Duration; 2] = [ATTEMPTS_TIME, Duration::from_secs(10 * 60)];
/// Time for which the peer must have been silent before each step of a retry, because closing a connection interrupts
/// its transfers.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// A step of a retry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PunchRetry {
    /// Open another connection to the peer.
    Dial(PeerId),
    /// Close a connection that a failed retry has made redundant.
    Close(ConnectionId),
}

impl PeerTracker {
    /// Returns the steps that are due for peers with only relayed connections.
    pub fn punch_retries(&mut self, now: Instant) -> Vec<PunchRetry> {
        let (mut steps, since) = (Vec::new(), |at: Instant| now.saturating_duration_since(at));
        for (peer, open) in &mut self.open {
            let Some((newest, older)) = open.connections.split_last() else { continue };
            let has_failed = open.connections.iter().all(|c| c.is_relayed()) && since(newest.since) >= ATTEMPTS_TIME;
            if !has_failed || !open.identified || self.local > *peer || open.silence(now) < QUIET_TIME {
                continue;
            }
            if open.punch_retries > 0 && !older.is_empty() {
                steps.extend(older.iter().map(|connection| PunchRetry::Close(connection.id)));
            } else if RETRY_TIMES.get(open.punch_retries).is_some_and(|time| since(open.since) >= *time) {
                open.punch_retries += 1;
                steps.push(PunchRetry::Dial(*peer));
            }
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::tests::{connected_peer, open_connection},
        *,
    };
    use crate::route::Route;

    /// Simulates an hour, and returns each retry step with its second: the connection to close, or `None` for a dial.
    /// The peer sends data for `busy_seconds`, and all retries fail.
    fn steps(first: Route, is_lesser: bool, busy_seconds: u64) -> Vec<(u64, Option<ConnectionId>)> {
        let ((mut peers, peer, liveness, start), mut taken) = (connected_peer(&[first]), Vec::new());
        if !is_lesser {
            peers.local = super::super::tests::peer_id(9);
        }
        for second in 1..3600 {
            let now = start + Duration::from_secs(second);
            if second <= busy_seconds {
                liveness[0].record_received(now);
            }
            for step in peers.punch_retries(now) {
                match step {
                    PunchRetry::Dial(_) => {
                        open_connection(&mut peers, peer, second as usize, Route::Relayed, now);
                        taken.push((second, None));
                    }
                    PunchRetry::Close(id) => {
                        assert!(!peers.on_closed(peer, id, now), "a connection remains");
                        taken.push((second, Some(id)));
                    }
                }
            }
        }
        taken
    }

    #[test]
    fn lesser_peer_retries_twice_when_quiet() {
        let close = |id| Some(ConnectionId::new_unchecked(id));
        assert_eq!(steps(Route::Relayed, true, 0), [(35, None), (70, close(0)), (600, None), (635, close(35))]);
        assert_eq!(steps(Route::Relayed, true, 100)[0], (102, None));
        assert_eq!(steps(Route::Relayed, false, 0), []);
        assert_eq!(steps(Route::Direct, true, 0), []);
    }
}
