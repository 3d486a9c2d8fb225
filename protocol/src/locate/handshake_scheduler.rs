//! Schedules the transfer protocol's handshakes with connected peers: once per connection, again after a failure, and
//! periodically to refresh each peer's free space.
//!
//! A handshake informs both ends, so each pair of peers needs only one. The peer with the smaller id initiates it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use crate::state_machine::StateMachine;

/// Maximum number of concurrent handshakes, each of which may use a slow link. The value is an estimate.
pub const MAX_CONCURRENT_HANDSHAKES: usize = 16;
/// Base backoff after a failed handshake. It doubles with each failure, up to [`MAX_BACKOFF`].
const BASE_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// Interval between the repeated handshakes that refresh a peer's free space, which cost about 600 bytes each. The
/// interval is an estimate. Stale information does little harm, because a full peer refuses new chunks.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// How long the peer with the greater id waits for the other peer to initiate the handshake.
pub(super) const TIE_BREAK_DELAY: Duration = Duration::from_millis(1500);

/// An event for the handshake scheduler.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HandshakeInput {
    /// The complete set of connected peers with which a handshake is possible.
    Peers {
        /// The peers, each with an epoch that changes on reconnect.
        connected: Vec<(PeerId, u64)>,
        /// Whether the first round of peer discovery has finished.
        discovered: bool,
    },
    /// A peer responded to a handshake that this node initiated.
    Greeted {
        /// The peer.
        peer: PeerId,
        /// Connection epoch of the corresponding [`HandshakeRequest`].
        epoch: u64,
    },
    /// A peer initiated a handshake with this node.
    Received {
        /// The peer.
        peer: PeerId,
        /// Epoch of the connection on which the handshake arrived.
        epoch: u64,
    },
    /// A handshake that this node initiated has failed.
    Failed {
        /// The peer.
        peer: PeerId,
        /// Connection epoch, as in [`HandshakeInput::Greeted`].
        epoch: u64,
    },
}

/// Instructs the caller to perform a handshake with a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HandshakeRequest {
    /// The peer with which to perform the handshake.
    pub peer: PeerId,
    /// Epoch of the peer's connection.
    pub epoch: u64,
    /// Whether a handshake has already succeeded on this connection. If so, the caller must perform a new handshake
    /// instead of reusing the cached result.
    pub refresh: bool,
}

/// Handshake state of a connected peer.
#[derive(Debug)]
struct HandshakeState {
    epoch: u64,
    /// Whether a handshake has succeeded on this connection.
    greeted: bool,
    failures: u32,
    /// When the next handshake is due.
    due: Instant,
}

/// State machine that schedules handshakes. Its memory use is proportional to the number of connected peers.
#[derive(Debug)]
pub struct HandshakeScheduler {
    local: PeerId,
    peers: BTreeMap<PeerId, HandshakeState>,
    in_flight: BTreeSet<PeerId>,
    outputs: VecDeque<HandshakeRequest>,
    discovered: bool,
    settled: bool,
}

impl HandshakeScheduler {
    /// Creates a scheduler with no connected peers.
    pub fn new(local: PeerId) -> Self {
        let (peers, in_flight, outputs) = (BTreeMap::new(), BTreeSet::new(), VecDeque::new());
        Self { local, peers, in_flight, outputs, discovered: false, settled: false }
    }

    /// Returns whether the first round of peer discovery has finished and a handshake was attempted with every peer
    /// that it found.
    pub fn is_settled(&self) -> bool {
        self.settled
    }

    /// Returns the number of connected peers, and how many of them have completed a handshake.
    pub fn counts(&self) -> (usize, usize) {
        (self.peers.len(), self.peers.values().filter(|state| state.greeted).count())
    }

    fn advance(&mut self, now: Instant) {
        // First handshakes take priority over refreshes, because a peer that has completed a handshake already counts
        // for placement.
        let mut due: Vec<_> = self
            .peers
            .iter()
            .filter(|(peer, state)| state.due <= now && !self.in_flight.contains(peer))
            .map(|(peer, state)| (state.greeted, state.due, *peer))
            .collect();
        due.sort_unstable();
        let available = MAX_CONCURRENT_HANDSHAKES.saturating_sub(self.in_flight.len());
        for (refresh, _, peer) in due.into_iter().take(available) {
            if let Some(state) = self.peers.get(&peer) {
                self.in_flight.insert(peer);
                self.outputs.push_back(HandshakeRequest { peer, epoch: state.epoch, refresh });
            }
        }
        let tried = |state: &HandshakeState| state.greeted || state.failures > 0;
        self.settled |= self.discovered && self.peers.values().all(tried);
    }

    /// Records a successful or failed handshake and schedules the next handshake with that peer.
    fn on_result(&mut self, now: Instant, peer: PeerId, epoch: u64, greeted: bool) {
        // A result from an older connection is ignored; the new connection still needs its own handshake.
        let Some(state) = self.peers.get_mut(&peer).filter(|state| state.epoch == epoch) else { return };
        if greeted {
            state.greeted = true;
            state.failures = 0;
            state.due = now + REFRESH_INTERVAL;
        } else {
            state.failures = state.failures.saturating_add(1);
            state.due = now + BASE_BACKOFF.saturating_mul(1 << state.failures.min(10)).min(MAX_BACKOFF);
        }
    }
}

impl StateMachine for HandshakeScheduler {
    type Input = HandshakeInput;
    type Output = HandshakeRequest;

    fn handle(&mut self, now: Instant, input: HandshakeInput) {
        match input {
            HandshakeInput::Peers { connected, discovered } => {
                self.discovered |= discovered;
                let mut before = std::mem::take(&mut self.peers);
                for (peer, epoch) in connected {
                    let known = before.remove(&peer).filter(|state| state.epoch == epoch);
                    let due = now + if self.local < peer { Duration::ZERO } else { TIE_BREAK_DELAY };
                    let state = known.unwrap_or(HandshakeState { epoch, greeted: false, failures: 0, due });
                    self.peers.insert(peer, state);
                }
            }
            HandshakeInput::Received { peer, epoch } => self.on_result(now, peer, epoch, true),
            HandshakeInput::Greeted { peer, epoch } => {
                self.in_flight.remove(&peer);
                self.on_result(now, peer, epoch, true);
            }
            HandshakeInput::Failed { peer, epoch } => {
                self.in_flight.remove(&peer);
                self.on_result(now, peer, epoch, false);
            }
        }
        self.advance(now);
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.advance(now);
    }

    fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        // At the concurrency limit no timer is needed, because nothing can start until a handshake finishes.
        if self.in_flight.len() >= MAX_CONCURRENT_HANDSHAKES {
            return None;
        }
        let waiting = self.peers.iter().filter(|(peer, _)| !self.in_flight.contains(peer));
        waiting.map(|(_, state)| (state.due, "greeting")).min()
    }

    fn poll_output(&mut self) -> Option<HandshakeRequest> {
        self.outputs.pop_front()
    }
}
