//! Tracks the search for one chunk (a *want*): which candidate peers remain to be asked, and which requests are in
//! flight.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{CANDIDATES_TIMEOUT, peer::FetchPeer};
use crate::{PeerId, placement::EXTRA_CANDIDATES};

/// A want waits for a peer whose window is full if that peer is expected to respond this many times sooner than any
/// peer that is free.
const MIN_SPEEDUP_TO_WAIT: u32 = 2;

/// A request in flight.
#[derive(Clone, Debug)]
pub(super) struct FetchAttempt {
    pub(super) sent_at: Instant,
    /// Expected time of the response, estimated when the request was sent.
    pub(super) due_at: Instant,
    /// Time of the next check for lateness.
    pub(super) late_at: Instant,
    pub(super) late: bool,
    pub(super) hedge: bool,
    pub(super) bytes: u32,
}

impl FetchAttempt {
    /// Returns the time of the next check for lateness, which is earlier if the peer stalls first.
    pub(super) fn next_check(&self, peer: Option<&FetchPeer>) -> Instant {
        let stalls_at = peer.and_then(FetchPeer::stalls_at).filter(|_| !self.late);
        stalls_at.map_or(self.late_at, |at| at.min(self.late_at))
    }
}

/// Stage of a want's search for peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WantStage {
    /// Waiting for the list of peers nearest to the chunk's key. The first `reach` of them will be tried.
    Locating { until: Instant, reach: usize },
    /// Trying the `reach` peers nearest to the chunk's key.
    Ranked { reach: usize },
    /// Waiting for the list of publishers and Kademlia providers.
    Widening { until: Instant },
    /// Trying the publishers and Kademlia providers.
    Widened,
    /// Retrying peers whose session failed.
    Retrying,
}

/// The next action for a want.
pub(super) enum WantAction {
    Request(PeerId),
    Wait,
    /// More candidates are needed, `limit` in total.
    Locate {
        limit: usize,
    },
    Widen,
    /// The stage changed, so the caller must poll again.
    StageChanged,
    NotFound {
        asked: usize,
    },
}

/// A reader's demand for one chunk.
#[derive(Debug)]
pub(super) struct WantState {
    pub(super) bytes: u32,
    stage: WantStage,
    /// Candidates not tried yet, starting with the current round.
    untried: Vec<PeerId>,
    /// Number of candidates removed from `untried` so far.
    tried: usize,
    /// Number of nearest peers that the driver was asked for, or `None` if it has no more to offer.
    candidate_limit: Option<usize>,
    /// Peers whose session failed. They are retried once at the end.
    to_retry: Vec<PeerId>,
    seen: Vec<PeerId>,
    asked: usize,
    /// The requests in flight.
    pub(super) attempts: Vec<(PeerId, FetchAttempt)>,
}

impl WantState {
    pub(super) fn new(bytes: u32, replicas: usize, until: Instant) -> Self {
        Self {
            bytes,
            stage: WantStage::Locating { until, reach: replicas },
            untried: Vec::new(),
            tried: 0,
            // The first request for candidates covers the first two rounds: the k nearest peers and the extra
            // candidates.
            candidate_limit: Some(replicas + EXTRA_CANDIDATES),
            to_retry: Vec::new(),
            seen: Vec::new(),
            asked: 0,
            attempts: Vec::new(),
        }
    }

    /// Returns the number of nearest peers to ask the driver for.
    pub(super) fn candidate_limit(&self) -> usize {
        self.candidate_limit.unwrap_or(usize::MAX)
    }

    /// Returns whether the want has no request in flight and is not waiting for candidates.
    pub(super) fn needs_request(&self) -> bool {
        self.attempts.is_empty() && !matches!(self.stage, WantStage::Locating { .. } | WantStage::Widening { .. })
    }

    pub(super) fn attempt_mut(&mut self, peer: &PeerId) -> Option<&mut FetchAttempt> {
        self.attempts.iter_mut().find(|(of, _)| of == peer).map(|(_, attempt)| attempt)
    }

    pub(super) fn take_attempt(&mut self, peer: &PeerId) -> Option<FetchAttempt> {
        let at = self.attempts.iter().position(|(of, _)| of == peer)?;
        Some(self.attempts.swap_remove(at).1)
    }

    pub(super) fn on_candidates(&mut self, peers: Vec<PeerId>) {
        if let WantStage::Locating { reach, .. } = self.stage {
            self.candidate_limit = self.candidate_limit.filter(|limit| peers.len() >= *limit);
            self.add_candidates(peers);
            self.stage = WantStage::Ranked { reach };
        }
    }

    pub(super) fn on_providers(&mut self, peers: Vec<PeerId>) {
        if matches!(self.stage, WantStage::Widening { .. }) {
            self.add_candidates(peers);
            self.stage = WantStage::Widened;
        }
    }

    /// Adds candidates, skipping duplicates so that no peer is asked twice.
    fn add_candidates(&mut self, peers: Vec<PeerId>) {
        for peer in peers {
            if let Err(at) = self.seen.binary_search(&peer) {
                self.seen.insert(at, peer);
                self.untried.push(peer);
            }
        }
    }

    /// Returns when the wait for candidates times out.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.stage {
            WantStage::Locating { until, .. } | WantStage::Widening { until } => Some(until),
            WantStage::Ranked { .. } | WantStage::Widened | WantStage::Retrying => None,
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        match self.stage {
            WantStage::Locating { until, reach } if now >= until => {
                self.candidate_limit = None;
                self.stage = WantStage::Ranked { reach };
            }
            WantStage::Widening { until } if now >= until => self.stage = WantStage::Widened,
            _ => {}
        }
    }

    /// Returns the untried candidates of the current round.
    fn current_round(&self) -> &[PeerId] {
        let reach = match self.stage {
            WantStage::Ranked { reach } => reach.saturating_sub(self.tried).min(self.untried.len()),
            WantStage::Widened | WantStage::Retrying => self.untried.len(),
            WantStage::Locating { .. } | WantStage::Widening { .. } => 0,
        };
        &self.untried[..reach]
    }

    /// Picks the fastest peer of the current round whose window is not full; ties go to the earlier candidate. Returns
    /// `None` if waiting for a busy peer is faster. If `late` is set, windows are ignored.
    fn best_peer(&self, now: Instant, peers: &BTreeMap<PeerId, FetchPeer>, late: bool) -> Option<(PeerId, Duration)> {
        let unknown = FetchPeer::default();
        let usable = || {
            let states = self.current_round().iter().map(|id| (*id, peers.get(id).unwrap_or(&unknown)));
            states.filter(|(_, peer)| !peer.is_banned && peer.backoff_until.is_none())
        };
        let may_go_far = (late || self.attempts.is_empty()) && usable().all(|(_, peer)| peer.is_distant);
        let eligible = || usable().filter(|(_, peer)| may_go_far || !peer.is_distant);
        let only_candidate = eligible().nth(1).is_none();
        let best = eligible()
            .filter(|(_, peer)| late || peer.has_capacity(self.bytes, only_candidate))
            .map(|(id, peer)| (id, peer.expected_latency(now, self.bytes)))
            .min_by_key(|(_, expected)| *expected)?;
        // A want waits only for peers whose throughput is known.
        let soonest = eligible()
            .filter(|(_, peer)| peer.has_estimate())
            .map(|(_, peer)| peer.expected_latency(now, self.bytes))
            .min();
        soonest.is_none_or(|soonest| best.1 <= soonest.saturating_mul(MIN_SPEEDUP_TO_WAIT)).then_some(best)
    }

    /// Decides the next action when no request is in flight.
    pub(super) fn next_action(
        &mut self,
        now: Instant,
        peers: &BTreeMap<PeerId, FetchPeer>,
        replicas: usize,
    ) -> WantAction {
        self.drop_banned(peers);
        if let Some((peer, _)) = self.best_peer(now, peers, false) {
            return WantAction::Request(peer);
        }
        // If a peer of this round is merely busy, wait for it. Peers in backoff are skipped while other candidates
        // remain.
        let busy = self.current_round().iter().any(|id| peers.get(id).is_none_or(|peer| peer.backoff_until.is_none()));
        if busy {
            return WantAction::Wait;
        }
        match self.stage {
            WantStage::Locating { .. } | WantStage::Widening { .. } => WantAction::Wait,
            WantStage::Ranked { reach }
                if self.candidate_limit.is_some() || self.current_round().len() < self.untried.len() =>
            {
                let reach = if reach < replicas + EXTRA_CANDIDATES { replicas + EXTRA_CANDIDATES } else { reach * 2 };
                match self.candidate_limit {
                    Some(limit) if limit < reach => {
                        self.candidate_limit = Some(reach);
                        self.stage = WantStage::Locating { until: now + CANDIDATES_TIMEOUT, reach };
                        WantAction::Locate { limit: reach }
                    }
                    _ => {
                        self.stage = WantStage::Ranked { reach };
                        WantAction::StageChanged
                    }
                }
            }
            WantStage::Ranked { .. } => {
                self.stage = WantStage::Widening { until: now + CANDIDATES_TIMEOUT };
                WantAction::Widen
            }
            // Only peers in backoff remain, so the want waits for them.
            WantStage::Widened | WantStage::Retrying if !self.untried.is_empty() => WantAction::Wait,
            WantStage::Widened => {
                self.untried = std::mem::take(&mut self.to_retry);
                self.stage = WantStage::Retrying;
                WantAction::StageChanged
            }
            WantStage::Retrying => WantAction::NotFound { asked: self.asked },
        }
    }

    /// Picks a peer from the current or next round to send a hedged request to. Returns the peer and its expected
    /// latency.
    pub(super) fn hedge_peer(
        &mut self,
        now: Instant,
        peers: &BTreeMap<PeerId, FetchPeer>,
        late: bool,
    ) -> Option<(PeerId, Duration)> {
        self.drop_banned(peers);
        if let Some(best) = self.best_peer(now, peers, late) {
            return Some(best);
        }
        if let WantStage::Ranked { reach } = self.stage
            && self.current_round().is_empty()
            && !self.untried.is_empty()
        {
            self.stage = WantStage::Ranked { reach: reach + EXTRA_CANDIDATES };
            return self.best_peer(now, peers, late);
        }
        None
    }

    fn drop_banned(&mut self, peers: &BTreeMap<PeerId, FetchPeer>) {
        let before = self.untried.len();
        self.untried.retain(|id| peers.get(id).is_none_or(|peer| !peer.is_banned));
        self.tried += before - self.untried.len();
    }

    /// Returns the earliest end of a backoff in the current round.
    pub(super) fn backoff_until(&self, peers: &BTreeMap<PeerId, FetchPeer>) -> Option<Instant> {
        self.current_round().iter().filter_map(|id| peers.get(id)?.backoff_until).min()
    }

    /// Records a request sent to `peer`.
    pub(super) fn add_attempt(&mut self, peer: PeerId, attempt: FetchAttempt) {
        if let Some(at) = self.untried.iter().position(|id| *id == peer) {
            self.untried.remove(at);
            self.tried += 1;
        }
        if self.stage != WantStage::Retrying {
            self.asked += 1;
        }
        self.attempts.push((peer, attempt));
    }

    /// Records that the session with `peer` failed. A peer that was chosen by distance is retried once at the end,
    /// because it was reachable when it was chosen.
    pub(super) fn on_failure(&mut self, peer: PeerId) {
        if matches!(self.stage, WantStage::Ranked { .. }) && !self.to_retry.contains(&peer) {
            self.to_retry.push(peer);
        }
    }
}
