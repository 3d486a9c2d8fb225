//! Tracks the missing chunks that another machine of this site is expected to fetch from outside, so that each chunk
//! crosses the line to the site only once.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use super::REQUEST_KEYS;
use crate::key::Key;

/// How long to wait for a peer that receives none of the chunks. Three machines that share the lowest rate limit each
/// receive a chunk within this time.
const PATIENCE: Duration = Duration::from_secs(120);
/// Interval at which the awaited peers are asked again. It is one second longer for each full request.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct AwaitedPeer {
    keys: Vec<Key>,
    /// When the wait began, or when the peer last had a chunk that this node lacks.
    progress_at: Instant,
    /// When a chunk was last expected from the peer.
    needed_at: Instant,
}

/// The chunks that are awaited from each peer. The repair queue bounds their number.
#[derive(Debug, Default)]
pub(super) struct SiteWaits {
    peers: BTreeMap<PeerId, AwaitedPeer>,
    /// When the first chunk since the last poll began to wait.
    since: Option<Instant>,
}

impl SiteWaits {
    /// Waits for `peer` to fetch a chunk. Returns `false` instead if the peer has stopped making progress.
    pub(super) fn add(&mut self, now: Instant, peer: PeerId, key: Key) -> bool {
        self.peers.retain(|_, awaited| !awaited.keys.is_empty() || now < awaited.needed_at + PATIENCE);
        let awaited =
            self.peers.entry(peer).or_insert(AwaitedPeer { keys: Vec::new(), progress_at: now, needed_at: now });
        awaited.needed_at = now;
        if now >= awaited.progress_at + PATIENCE {
            return false;
        }
        awaited.keys.push(key);
        self.since.get_or_insert(now);
        true
    }

    /// Records that `peer` has a chunk that this node lacks.
    pub(super) fn on_progress(&mut self, now: Instant, peer: &PeerId) {
        if let Some(awaited) = self.peers.get_mut(peer) {
            awaited.progress_at = now;
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let keys: usize = self.peers.values().map(|awaited| awaited.keys.len()).sum();
        Some(self.since? + POLL_INTERVAL * (1 + keys / REQUEST_KEYS) as u32)
    }

    /// Removes and returns the chunks that each peer must be asked about again, if that is due.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<(PeerId, Vec<Key>)> {
        if self.deadline().is_none_or(|at| at > now) {
            return Vec::new();
        }
        self.since = None;
        self.peers.iter_mut().map(|(peer, awaited)| (*peer, std::mem::take(&mut awaited.keys))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_lasts_while_the_peer_makes_progress() {
        let (start, peer, key) = (Instant::now(), PeerId::random(), Key([1; 32]));
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut waits = SiteWaits::default();
        for seconds in 0..220 {
            if seconds == 100 {
                waits.on_progress(at(seconds), &peer);
            }
            assert!(waits.add(at(seconds), peer, key), "{seconds}");
            assert!(waits.take_due(at(seconds)).is_empty());
            assert_eq!(waits.take_due(at(seconds + 1)), [(peer, vec![key])]);
        }
        assert!(!waits.add(at(220), peer, key) && waits.deadline().is_none());
        assert!(waits.add(at(340), peer, key), "a later transfer gets a new chance");
    }
}
