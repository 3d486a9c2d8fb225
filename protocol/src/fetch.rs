//! Schedules a reader's chunk downloads: a state machine that decides which peer to ask for each chunk, and when.
//!
//! A chunk is stored on the k peers nearest to its key by XOR distance, where k is the replication factor. The
//! scheduler therefore asks peers in rounds of growing size: the k nearest, then the k + 4 nearest, then twice as many
//! in each further round. Next it asks the content's publishers and its Kademlia providers ([`FetchOutput::Widen`]).
//! Finally it retries, once, the peers whose session failed.
//!
//! A *want* is a reader's demand for one chunk. Unless it is cancelled, each want ends exactly once, in
//! [`FetchOutput::Found`] or [`FetchOutput::NotFound`], whatever the order of responses, because every wait has a
//! deadline. Within a round, a want is assigned to, or waits for, the peer that is expected to respond first. The state
//! machine does no I/O: a driver ranks the peers, sends the requests and reports the results.
//!
//! A *window* limits the requests in flight to each peer. It uses additive increase, multiplicative decrease, as in TCP
//! (Jacobson, 1988; RFC 5681).
//!
//! A late request is *hedged*: the same chunk is also requested from another peer, and the first response wins (Dean
//! and Barroso, "The Tail at Scale", 2013). Requests to a stalled peer are hedged at once, and idle peers take over
//! requests from slow peers. Nothing is hedged while the other peers are about as slow, because the cause is then many
//! concurrent readers or this reader's own link, and a hedge would add to the load.

#[cfg(test)]
mod link_tests;
mod peer;
#[cfg(test)]
mod tests;
mod want;

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use self::{
    peer::FetchPeer,
    want::{FetchAttempt, WantAction, WantState},
};
use crate::{PeerId, state_machine::StateMachine};

/// Maximum number of concurrent requests for one chunk: the original request and two hedged duplicates.
const MAX_REQUESTS_PER_WANT: usize = 3;
/// At most one in this many requests in flight may be a hedge, so that hedging does not double the load on a slow
/// shared link. Two hedges are always allowed.
const REQUESTS_PER_HEDGE: usize = 8;
/// A peer's requests are hedged only if it is at least this many times slower than the median of the other peers.
const STRAGGLER_FACTOR: u32 = 3;
/// Time after which a request counts as failed. It is longer than the timeout of any transfer session.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a want waits for the driver to supply candidate peers before it assumes that there are none. It is longer
/// than a Kademlia lookup takes.
const CANDIDATES_TIMEOUT: Duration = Duration::from_secs(30);

/// Identifies a want, which is a reader's demand for one chunk. The driver chooses the id and never reuses it.
pub type WantId = u64;

/// An event for the fetch scheduler.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FetchInput {
    /// A reader needs a chunk, which opens a new want.
    Want {
        /// Id of the new want.
        want: WantId,
        /// Expected size of the chunk's payload in bytes. An estimate is enough, because it only affects how many
        /// requests are sent to a peer at once.
        bytes: u32,
    },
    /// The chunk is no longer needed. The want ends without a result.
    Cancel {
        /// Id of the want.
        want: WantId,
    },
    /// Response to [`FetchOutput::Locate`]: the storing peers nearest to the chunk's key, excluding this node. The list
    /// is shorter than the requested limit only if no more peers are known.
    Candidates {
        /// Id of the want.
        want: WantId,
        /// The peers, ordered by XOR distance from the chunk's key, nearest first.
        peers: Vec<PeerId>,
    },
    /// Response to [`FetchOutput::Widen`]: other peers that may have the chunk.
    Providers {
        /// Id of the want.
        want: WantId,
        /// Peers that published the content or have a Kademlia provider record for it, in the order to try.
        peers: Vec<PeerId>,
    },
    /// A peer delivered the chunk, and it was verified.
    Delivered {
        /// Id of the want.
        want: WantId,
        /// The sender.
        peer: PeerId,
        /// Payload size in bytes.
        bytes: u32,
    },
    /// A peer does not have the chunk.
    Missing {
        /// Id of the want.
        want: WantId,
        /// The responding peer.
        peer: PeerId,
    },
    /// A request failed because the session with the peer broke, could not be opened, or timed out.
    Failed {
        /// Id of the want.
        want: WantId,
        /// The session's peer.
        peer: PeerId,
    },
    /// A peer sent wrong bytes or violated the protocol. It gets no further requests.
    Misbehaved {
        /// Id of the want.
        want: WantId,
        /// The offending peer.
        peer: PeerId,
    },
}

/// An action for the driver of the fetch scheduler.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FetchOutput {
    /// Find the storing peers nearest to the chunk's key, and respond with [`FetchInput::Candidates`]. This is repeated
    /// with a higher limit once all candidates have been tried.
    Locate {
        /// Id of the want.
        want: WantId,
        /// Maximum number of peers to return.
        limit: usize,
    },
    /// None of the peers near the chunk's key delivered it. Find the content's publishers and Kademlia providers, and
    /// respond with [`FetchInput::Providers`].
    Widen {
        /// Id of the want.
        want: WantId,
    },
    /// Request the chunk from a peer.
    Request {
        /// Id of the want.
        want: WantId,
        /// Recipient of the request.
        peer: PeerId,
    },
    /// Stop waiting for the response to a request.
    Abandon {
        /// Id of the want.
        want: WantId,
        /// Recipient of the request.
        peer: PeerId,
    },
    /// The want ended with the chunk delivered.
    Found {
        /// Id of the want.
        want: WantId,
        /// The peer that delivered the chunk.
        peer: PeerId,
    },
    /// The want ended without any peer delivering the chunk.
    NotFound {
        /// Id of the want.
        want: WantId,
        /// Number of peers asked.
        asked: usize,
    },
}

/// State machine that schedules one reader's chunk requests. Its memory grows with the number of open wants, which the
/// driver bounds, and with the number of peers that were ever candidates.
#[derive(Debug)]
pub struct FetchScheduler {
    replicas: usize,
    /// Which of a chunk's k nearest peers this reader asks first when all look equally fast. 0 is the nearest.
    preferred_rank: usize,
    wants: BTreeMap<WantId, WantState>,
    peers: BTreeMap<PeerId, FetchPeer>,
    outputs: VecDeque<FetchOutput>,
    /// Number of requests in flight, including the `hedges`.
    in_flight: usize,
    hedges: usize,
}

impl FetchScheduler {
    /// Creates a scheduler whose first round tries the `replicas` nearest peers.
    pub fn new(replicas: u8) -> Self {
        Self {
            replicas: usize::from(replicas.max(1)),
            preferred_rank: 0,
            wants: BTreeMap::new(),
            peers: BTreeMap::new(),
            outputs: VecDeque::new(),
            in_flight: 0,
            hedges: 0,
        }
    }

    /// Derives from the `reader`'s peer id which of a chunk's k nearest peers is asked first, so that many readers of
    /// one chunk spread their load over its replicas.
    #[must_use]
    pub fn for_reader(self, reader: &PeerId) -> Self {
        let id = reader.to_bytes();
        Self { preferred_rank: id.last().map_or(0, |byte| usize::from(*byte)) % self.replicas, ..self }
    }

    /// Names the peers at other sites. Such a peer is asked for a chunk only after the other peers of its round,
    /// however busy they are, and gets a hedge only if the first request has stalled.
    #[must_use]
    pub fn with_distant(mut self, peers: impl IntoIterator<Item = PeerId>) -> Self {
        for peer in peers {
            self.peers.entry(peer).or_default().is_distant = true;
        }
        self
    }

    /// Removes the in-flight request for `want` to `peer`. Returns `None` if it has already ended.
    fn take_request(&mut self, want: WantId, peer: &PeerId) -> Option<FetchAttempt> {
        let attempt = self.wants.get_mut(&want)?.take_attempt(peer)?;
        self.on_request_ended(peer, &attempt);
        Some(attempt)
    }

    fn on_request_ended(&mut self, peer: &PeerId, attempt: &FetchAttempt) {
        self.in_flight -= 1;
        self.hedges -= usize::from(attempt.hedge);
        if let Some(state) = self.peers.get_mut(peer) {
            state.on_request_ended(attempt.bytes);
        }
    }

    /// Ends a want and abandons its requests.
    fn end_want(&mut self, want: WantId) {
        let Some(ended) = self.wants.remove(&want) else { return };
        for (peer, attempt) in ended.attempts {
            self.on_request_ended(&peer, &attempt);
            self.outputs.push_back(FetchOutput::Abandon { want, peer });
        }
    }

    /// Sends a request for each want that needs one, oldest first, as far as the peers' windows allow.
    fn assign(&mut self, now: Instant) {
        self.peers.values_mut().for_each(|peer| peer.expire_backoff(now));
        let open: Vec<WantId> = self.wants.iter().filter(|(_, want)| want.needs_request()).map(|(id, _)| *id).collect();
        for id in open {
            self.advance(now, id);
        }
        self.hedge_stragglers(now);
    }

    /// Takes the next step for a want: sends a request, starts the next round of candidates, or ends the want.
    fn advance(&mut self, now: Instant, id: WantId) {
        loop {
            let Some(want) = self.wants.get_mut(&id) else { return };
            if !want.needs_request() {
                return;
            }
            match want.next_action(now, &self.peers, self.replicas) {
                WantAction::Request(peer) => {
                    self.send_request(now, id, peer, false);
                    return;
                }
                WantAction::Wait => return,
                WantAction::Widen => self.outputs.push_back(FetchOutput::Widen { want: id }),
                WantAction::Locate { limit } => self.outputs.push_back(FetchOutput::Locate { want: id, limit }),
                WantAction::StageChanged => {}
                WantAction::NotFound { asked } => {
                    self.end_want(id);
                    self.outputs.push_back(FetchOutput::NotFound { want: id, asked });
                    return;
                }
            }
        }
    }

    fn send_request(&mut self, now: Instant, id: WantId, peer: PeerId, hedge: bool) {
        let Some(want) = self.wants.get_mut(&id) else { return };
        let state = self.peers.entry(peer).or_default();
        let (due_at, late_at) =
            (now + state.expected_latency(now, want.bytes), now + state.hedge_delay(now, want.bytes));
        let attempt = FetchAttempt { sent_at: now, due_at, late_at, late: false, hedge, bytes: want.bytes };
        state.on_request_sent(now, want.bytes);
        want.add_attempt(peer, attempt);
        self.in_flight += 1;
        self.hedges += usize::from(hedge);
        self.outputs.push_back(FetchOutput::Request { want: id, peer });
    }

    /// Marks overdue requests as late and hedges them, up to the limit on hedges. Requests that have timed out count as
    /// failed.
    fn check_requests(&mut self, now: Instant) {
        let mut late = Vec::new();
        let mut timed_out = Vec::new();
        for (id, want) in &self.wants {
            for (peer, attempt) in &want.attempts {
                if now >= attempt.sent_at + REQUEST_TIMEOUT {
                    timed_out.push((*id, *peer));
                } else if now >= attempt.next_check(self.peers.get(peer)) {
                    late.push((*id, *peer));
                }
            }
        }
        for (id, peer) in timed_out {
            self.outputs.push_back(FetchOutput::Abandon { want: id, peer });
            self.fail(now, id, peer);
        }
        for (id, peer) in late {
            let is_load_general = self.is_load_general(now, id);
            let Some(want) = self.wants.get_mut(&id) else { continue };
            let Some(attempt) = want.attempt_mut(&peer) else { continue };
            // Check the request again when its age has doubled, because another peer may have capacity by then. If all
            // peers are slow, check sooner, because the others may soon prove to be faster.
            let pause = (now - attempt.sent_at) / if is_load_general { 4 } else { 1 };
            attempt.late_at = now + pause.max(Duration::from_millis(50));
            if !attempt.late {
                attempt.late = true;
                if let Some(state) = self.peers.get_mut(&peer) {
                    state.shrink_window();
                }
            }
            let is_stalled = |peer| self.peers.get(peer).is_some_and(|state: &FetchPeer| state.is_stalled(now));
            let stalled = want.attempts.len() == 1 && is_stalled(&peer);
            if want.attempts.len() < MAX_REQUESTS_PER_WANT
                && !is_load_general
                && (stalled || self.hedges < max_hedges(self.in_flight))
                && let Some((backup, _)) = want.hedge_peer(now, &self.peers, stalled)
                && !(stalled && is_stalled(&backup))
            {
                self.send_request(now, id, backup, true);
            }
        }
    }

    /// Once every want has a request in flight, duplicates slow requests on faster peers, because the last chunk
    /// determines when a file is complete.
    fn hedge_stragglers(&mut self, now: Instant) {
        if self.wants.values().any(|want| want.attempts.is_empty()) {
            return;
        }
        let unhedged: Vec<WantId> =
            self.wants.iter().filter(|(_, want)| want.attempts.len() == 1).map(|(id, _)| *id).collect();
        for id in unhedged {
            if self.hedges >= max_hedges(self.in_flight) {
                return;
            }
            let Some(want) = self.wants.get_mut(&id) else { continue };
            let Some(&(peer, FetchAttempt { due_at, .. })) = want.attempts.first() else { continue };
            let silence = self.peers.get(&peer).map_or(Duration::ZERO, |peer| peer.silence(now));
            let remaining = due_at.saturating_duration_since(now).max(silence);
            if remaining > peer::MIN_HEDGE_DELAY
                && let Some((backup, expected)) = want.hedge_peer(now, &self.peers, false)
                && remaining - peer::MIN_HEDGE_DELAY > expected * 2
                && !self.is_load_general(now, id)
            {
                self.send_request(now, id, backup, true);
            }
        }
    }

    /// Returns whether the want is slow because of general load: a peer that was asked for it is not much slower than
    /// the median of the other active peers. At least two other peers are needed for the comparison, because two
    /// machines often fail together.
    fn is_load_general(&self, now: Instant, id: WantId) -> bool {
        let Some(want) = self.wants.get(&id) else { return false };
        let Some(since) = want.attempts.iter().map(|(_, attempt)| attempt.sent_at).min() else { return false };
        let paces = |asked: bool| {
            let peers =
                self.peers.iter().filter(move |(id, _)| want.attempts.iter().any(|(peer, _)| peer == *id) == asked);
            peers.filter_map(|(_, peer)| peer.pace(now, since, want.bytes))
        };
        let mut others: Vec<Duration> = paces(false).collect();
        if others.len() < 2 {
            return false;
        }
        others.sort_unstable();
        let median = others[(others.len() - 1) / 2];
        paces(true).any(|pace| pace < median.saturating_mul(STRAGGLER_FACTOR))
    }

    fn fail(&mut self, now: Instant, want: WantId, peer: PeerId) {
        if self.take_request(want, &peer).is_some() {
            if let Some(state) = self.peers.get_mut(&peer) {
                state.on_failure(now);
            }
            if let Some(want) = self.wants.get_mut(&want) {
                want.on_failure(peer);
            }
        }
    }
}

/// Returns how many of `in_flight` requests may be hedges. Hedges of requests to stalled peers may exceed this limit.
fn max_hedges(in_flight: usize) -> usize {
    (in_flight / REQUESTS_PER_HEDGE).max(2)
}

impl StateMachine for FetchScheduler {
    type Input = FetchInput;
    type Output = FetchOutput;

    fn handle(&mut self, now: Instant, input: FetchInput) {
        match input {
            FetchInput::Want { want, bytes } => {
                if self.wants.contains_key(&want) {
                    return;
                }
                let open = WantState::new(bytes, self.replicas, now + CANDIDATES_TIMEOUT);
                self.outputs.push_back(FetchOutput::Locate { want, limit: open.candidate_limit() });
                self.wants.insert(want, open);
            }
            FetchInput::Cancel { want } => self.end_want(want),
            FetchInput::Candidates { want, mut peers } => {
                if let Some(holders) = peers.get_mut(..self.replicas) {
                    holders.rotate_left(self.preferred_rank);
                }
                if let Some(open) = self.wants.get_mut(&want) {
                    open.on_candidates(peers);
                }
            }
            FetchInput::Providers { want, peers } => {
                if let Some(open) = self.wants.get_mut(&want) {
                    open.on_providers(peers);
                }
            }
            FetchInput::Delivered { want, peer, bytes } => {
                if let Some(attempt) = self.take_request(want, &peer) {
                    if let Some(state) = self.peers.get_mut(&peer) {
                        state.on_delivery(now, attempt.sent_at, bytes, attempt.late);
                    }
                    self.end_want(want);
                    self.outputs.push_back(FetchOutput::Found { want, peer });
                }
            }
            FetchInput::Missing { want, peer } => {
                if self.take_request(want, &peer).is_some()
                    && let Some(state) = self.peers.get_mut(&peer)
                {
                    state.on_response();
                }
            }
            FetchInput::Failed { want, peer } => self.fail(now, want, peer),
            FetchInput::Misbehaved { want, peer } => {
                // The peer is banned even if its request has already ended.
                self.peers.entry(peer).or_default().is_banned = true;
                self.take_request(want, &peer);
            }
        }
        self.assign(now);
    }

    fn handle_timeout(&mut self, now: Instant) {
        for want in self.wants.values_mut() {
            want.handle_timeout(now);
        }
        self.check_requests(now);
        self.assign(now);
    }

    fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let waits = self.wants.values().filter_map(|want| want.deadline().map(|at| (at, "candidates")));
        let in_flight = self.wants.values().flat_map(|want| &want.attempts).map(|(peer, attempt)| {
            let late_at = attempt.next_check(self.peers.get(peer));
            (late_at.min(attempt.sent_at + REQUEST_TIMEOUT), "late ask")
        });
        let backoffs = self
            .wants
            .values()
            .filter(|want| want.needs_request())
            .filter_map(|want| want.backoff_until(&self.peers).map(|at| (at, "put-off peer")));
        waits.chain(in_flight).chain(backoffs).min_by_key(|(at, _)| *at)
    }

    fn poll_output(&mut self) -> Option<FetchOutput> {
        self.outputs.pop_front()
    }
}
