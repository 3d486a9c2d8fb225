//! Schedules greetings: once per connection, again after a failure, and periodically to refresh free space.
//!
//! Both ends of a session receive a greeting, so a pair needs only one session. The peer with the smaller id opens it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use crate::state_machine::StateMachine;

/// Maximum number of concurrent greetings (a guess). Each is a handshake on a possibly slow link.
pub const MAX_CONCURRENT_HANDSHAKES: usize = 16;
/// Base backoff after a failed greeting, doubled per failure up to [`MAX_BACKOFF`].
const BASE_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// Interval between greetings that refresh a peer's free space (a guess), at about 600 bytes each. A stale value does
/// little harm, because a full peer refuses new chunks.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// How long the peer with the greater id waits for the other to greet first.
pub(super) const TIE_BREAK_DELAY: Duration = Duration::from_millis(1500);

/// An event for the greeter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HandshakeInput {
    /// The full set of connected peers that can be greeted.
    Peers {
        /// The peers, each with an epoch that changes on reconnect.
        connected: Vec<(PeerId, u64)>,
        /// Whether the first discovery round has finished.
        discovered: bool,
    },
    /// A peer responded to a greeting.
    Greeted {
        /// The peer.
        peer: PeerId,
        /// Connection epoch of the corresponding [`HandshakeRequest`].
        epoch: u64,
    },
    /// A peer sent an unsolicited greeting.
    Received {
        /// The peer.
        peer: PeerId,
        /// Epoch of the connection on which the greeting arrived.
        epoch: u64,
    },
    /// A peer could not be greeted.
    Failed {
        /// The peer.
        peer: PeerId,
        /// Connection epoch, as in [`HandshakeInput::Greeted`].
        epoch: u64,
    },
}

/// Instructs the driver to greet a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HandshakeRequest {
    /// The peer to greet.
    pub peer: PeerId,
    /// Epoch of the peer's connection.
    pub epoch: u64,
    /// Whether the peer was already greeted on this connection, so the cached greeting must not be reused.
    pub refresh: bool,
}

/// Greeting state of a connected peer.
#[derive(Debug)]
struct HandshakeState {
    epoch: u64,
    /// Whether the peer was greeted on this connection.
    greeted: bool,
    failures: u32,
    /// Time of the next greeting.
    due: Instant,
}

/// State machine that schedules greetings. Its memory is proportional to the connected peers.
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
    /// Creates a greeter without connected peers.
    pub fn new(local: PeerId) -> Self {
        let (peers, in_flight, outputs) = (BTreeMap::new(), BTreeSet::new(), VecDeque::new());
        Self { local, peers, in_flight, outputs, discovered: false, settled: false }
    }

    /// Returns whether the first discovery round has finished and a greeting was attempted with every peer it found.
    pub fn is_settled(&self) -> bool {
        self.settled
    }

    /// Returns the numbers of connected peers and of greeted peers.
    pub fn counts(&self) -> (usize, usize) {
        (self.peers.len(), self.peers.values().filter(|state| state.greeted).count())
    }

    fn advance(&mut self, now: Instant) {
        // Ungreeted peers sort first, because the others are already counted.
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

    /// Records a received or failed greeting and schedules the next.
    fn on_result(&mut self, now: Instant, peer: PeerId, epoch: u64, greeted: bool) {
        // A result from an older connection is ignored; the new connection still needs a greeting.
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
        // At the concurrency limit, only a finished greeting allows progress.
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
