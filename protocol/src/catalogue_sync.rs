//! Schedules catalogue sync (anti-entropy) sessions: one per new connection, two after a publication that did not
//! arrive by gossip, and a periodic session with a random peer.
//!
//! One session makes both catalogues equal, so only one side has to open it. The peer with the smaller id opens first.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use libp2p_identity::PeerId;

use crate::{rng::SeededRng, state_machine::StateMachine};

/// Maximum concurrent outbound sessions. More would pull the same entries several times.
const MAX_SESSIONS: usize = 4;
/// Maximum random delay before the first session with a newly connected peer.
const CONNECT_JITTER: Duration = Duration::from_millis(250);
/// Extra delay on the side with the greater peer id, which lets the other side open first.
const TIE_BREAK_DELAY: Duration = Duration::from_millis(1500);
/// Initial backoff after a failure. It doubles each time.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum number of consecutive retries. After that, the peer is contacted only if it is chosen for the periodic
/// session.
const MAX_RETRIES: u32 = 5;
/// Interval between sessions with a random peer, with 10% jitter.
const PERIODIC_INTERVAL: Duration = Duration::from_secs(60);
/// Delay that batches new publications before they are spread.
const SPREAD_DELAY: Duration = Duration::from_secs(2);
/// Number of peers that new publications are spread to. Two reach a small network within a few [`SPREAD_DELAY`]
/// periods.
const FANOUT: usize = 2;

/// An event for the catalogue sync scheduler.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CatalogueSyncInput {
    /// All connected peers that support the protocol, each with an epoch that changes on reconnection.
    Peers(Vec<(PeerId, u64)>),
    /// This node has a new publication that gossip may not have spread.
    NewPublication,
    /// A caller requested a catalogue sync with this peer.
    Request(PeerId),
    /// The peer completed a session with this node, so the catalogues are equal.
    Served(PeerId),
    /// A session started by [`CatalogueSyncOutput::Open`] ended.
    Ended {
        /// The other side.
        peer: PeerId,
        /// Whether to retry, as after a transient failure.
        retry: bool,
    },
}

/// An action requested by the catalogue sync scheduler.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CatalogueSyncOutput {
    /// Run a session with this peer.
    Open(PeerId),
}

/// Scheduling state of a connected peer.
#[derive(Debug)]
struct CatalogueSyncPeer {
    epoch: u64,
    due: Option<Instant>,
    running: bool,
    failures: u32,
    /// Whether a session has ended on this connection, successfully or not.
    compared: bool,
}

/// State machine that schedules catalogue sync sessions. Its memory use is proportional to the number of connected
/// peers.
#[derive(Debug)]
pub struct CatalogueSyncScheduler {
    local: PeerId,
    rng: SeededRng,
    peers: BTreeMap<PeerId, CatalogueSyncPeer>,
    outputs: VecDeque<CatalogueSyncOutput>,
    /// Time at which new publications are spread.
    spread_at: Option<Instant>,
    /// Time of the next periodic session.
    periodic_at: Instant,
}

impl CatalogueSyncScheduler {
    /// Creates a scheduler with no connected peers.
    pub fn new(local: PeerId, mut rng: SeededRng, now: Instant) -> Self {
        let periodic_at = now + rng.jitter(PERIODIC_INTERVAL, 0.1);
        Self { local, rng, peers: BTreeMap::new(), outputs: VecDeque::new(), spread_at: None, periodic_at }
    }

    /// Returns whether a session has completed or failed with every connected peer.
    pub fn is_caught_up(&self) -> bool {
        self.peers.values().all(|state| state.compared)
    }

    /// Returns the number of running sessions.
    pub fn running(&self) -> usize {
        self.peers.values().filter(|state| state.running).count()
    }

    /// Schedules newly connected peers and forgets disconnected peers.
    fn update_peers(&mut self, now: Instant, connected: Vec<(PeerId, u64)>) {
        let mut before = std::mem::take(&mut self.peers);
        for (peer, epoch) in connected {
            let known = before.remove(&peer);
            let running = known.as_ref().is_some_and(|state| state.running);
            let state = match known {
                Some(state) if state.epoch == epoch => state,
                _ => {
                    let wait = if self.local < peer { Duration::ZERO } else { TIE_BREAK_DELAY };
                    let due = Some(now + wait + self.rng.duration_below(CONNECT_JITTER));
                    CatalogueSyncPeer { epoch, due, running, failures: 0, compared: false }
                }
            };
            self.peers.insert(peer, state);
        }
    }

    fn on_ended(&mut self, now: Instant, peer: PeerId, retry: bool) {
        let Some(state) = self.peers.get_mut(&peer) else { return };
        state.running = false;
        state.compared = true;
        state.failures = if retry { state.failures + 1 } else { 0 };
        // If the peer has reconnected, a session may already be scheduled, and no retry is needed.
        if (1..=MAX_RETRIES).contains(&state.failures) && state.due.is_none() {
            let wait = MIN_BACKOFF * (1 << (state.failures - 1));
            state.due = Some(now + wait + self.rng.duration_below(wait));
        }
    }

    /// Schedules an immediate session with up to `count` random peers.
    fn schedule_random(&mut self, now: Instant, count: usize) {
        let mut peers: Vec<_> = self.peers.values_mut().collect();
        for _ in 0..count.min(peers.len()) {
            let state = peers.swap_remove(self.rng.below(peers.len()));
            state.due = Some(state.due.map_or(now, |due| due.min(now)));
        }
    }

    /// Opens due sessions, up to the concurrency limit.
    fn advance(&mut self, now: Instant) {
        if self.spread_at.is_some_and(|at| at <= now) {
            self.spread_at = None;
            self.schedule_random(now, FANOUT);
        }
        if self.periodic_at <= now {
            self.periodic_at = now + self.rng.jitter(PERIODIC_INTERVAL, 0.1);
            self.schedule_random(now, 1);
        }
        for _ in self.running()..MAX_SESSIONS {
            let due = self.peers.iter_mut().filter(|(_, state)| !state.running);
            let first = due.filter(|(_, s)| s.due.is_some_and(|due| due <= now)).min_by_key(|(_, s)| s.due);
            let Some((peer, state)) = first else { return };
            state.due = None;
            state.running = true;
            self.outputs.push_back(CatalogueSyncOutput::Open(*peer));
        }
    }
}

impl StateMachine for CatalogueSyncScheduler {
    type Input = CatalogueSyncInput;
    type Output = CatalogueSyncOutput;

    fn handle(&mut self, now: Instant, input: CatalogueSyncInput) {
        match input {
            CatalogueSyncInput::Peers(connected) => self.update_peers(now, connected),
            CatalogueSyncInput::NewPublication => {
                self.spread_at.get_or_insert(now + SPREAD_DELAY);
            }
            CatalogueSyncInput::Request(peer) => {
                if let Some(state) = self.peers.get_mut(&peer) {
                    state.due = Some(state.due.map_or(now, |due| due.min(now)));
                }
            }
            CatalogueSyncInput::Served(peer) => {
                if let Some(state) = self.peers.get_mut(&peer) {
                    state.due = None;
                    state.failures = 0;
                    state.compared = true;
                }
            }
            CatalogueSyncInput::Ended { peer, retry } => self.on_ended(now, peer, retry),
        }
        self.advance(now);
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.advance(now);
    }

    fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        // Due peers need no timer while all session slots are in use.
        let full = self.running() >= MAX_SESSIONS;
        let sessions = self.peers.values().filter(|state| !state.running && !full);
        let due = sessions.filter_map(|state| state.due).map(|at| (at, "session"));
        let spread = self.spread_at.map(|at| (at, "news"));
        due.chain(spread).chain([(self.periodic_at, "safety net")]).min()
    }

    fn poll_output(&mut self) -> Option<CatalogueSyncOutput> {
        self.outputs.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;
    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// Returns peer ids in ascending order.
    fn ids<const N: usize>() -> [PeerId; N] {
        let mut ids = std::array::from_fn(|seed| {
            let seed = u8::try_from(seed).expect("few");
            Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes are a key").public().to_peer_id()
        });
        ids.sort();
        ids
    }

    fn new_scheduler(local: PeerId) -> (CatalogueSyncScheduler, Instant) {
        let now = Instant::now();
        (CatalogueSyncScheduler::new(local, SeededRng::new(1), now), now)
    }

    /// Advances time to `end` and returns the time and peer of each opened session.
    fn run_until(scheduler: &mut CatalogueSyncScheduler, end: Instant) -> Vec<(Instant, PeerId)> {
        let mut opened = Vec::new();
        let mut now = None;
        loop {
            opened.extend(
                std::iter::from_fn(|| scheduler.poll_output()).map(|CatalogueSyncOutput::Open(peer)| (now, peer)),
            );
            match scheduler.poll_timeout() {
                Some((at, _)) if at <= end => {
                    now = Some(at);
                    scheduler.handle_timeout(at);
                }
                _ => return opened.into_iter().map(|(at, peer)| (at.unwrap_or(end), peer)).collect(),
            }
        }
    }

    #[test]
    fn each_connection_gets_one_session_after_any_running_session() {
        let [local, peer, other] = ids();
        let (mut scheduler, now) = new_scheduler(local);
        scheduler.handle(now, CatalogueSyncInput::Peers(vec![(peer, 1)]));
        assert!(!scheduler.is_caught_up());
        let soon = now + CONNECT_JITTER;
        assert_eq!(run_until(&mut scheduler, soon).len(), 1);
        scheduler.handle(soon, CatalogueSyncInput::Peers(vec![(peer, 2), (other, 1)]));
        let soon = soon + CONNECT_JITTER;
        assert_eq!(run_until(&mut scheduler, soon).iter().map(|(_, peer)| *peer).collect::<Vec<_>>(), [other]);
        scheduler.handle(soon, CatalogueSyncInput::Ended { peer, retry: false });
        assert_eq!(run_until(&mut scheduler, soon).iter().map(|(_, peer)| *peer).collect::<Vec<_>>(), [peer]);
        scheduler.handle(soon, CatalogueSyncInput::Ended { peer, retry: false });
        scheduler.handle(soon, CatalogueSyncInput::Ended { peer: other, retry: false });
        scheduler.handle(soon, CatalogueSyncInput::Peers(vec![(peer, 2), (other, 1)]));
        assert!(run_until(&mut scheduler, soon + TIE_BREAK_DELAY).is_empty() && scheduler.is_caught_up());
    }

    #[test]
    fn greater_peer_id_waits_and_skips_its_session_once_served() {
        let [peer, local] = ids();
        let (mut scheduler, now) = new_scheduler(local);
        scheduler.handle(now, CatalogueSyncInput::Peers(vec![(peer, 1)]));
        assert!(run_until(&mut scheduler, now + TIE_BREAK_DELAY - CONNECT_JITTER).is_empty());
        scheduler.handle(now + TIE_BREAK_DELAY - CONNECT_JITTER, CatalogueSyncInput::Served(peer));
        assert!(
            run_until(&mut scheduler, now + TIE_BREAK_DELAY + CONNECT_JITTER).is_empty() && scheduler.is_caught_up()
        );
    }

    #[test]
    fn failures_back_off_and_then_wait_for_the_periodic_session() {
        let [local, peer] = ids();
        let (mut scheduler, now) = new_scheduler(local);
        scheduler.periodic_at = now + PERIODIC_INTERVAL * 10;
        scheduler.handle(now, CatalogueSyncInput::Peers(vec![(peer, 1)]));
        let mut tries = Vec::new();
        while let [(at, _)] = run_until(&mut scheduler, now + PERIODIC_INTERVAL * 9)[..] {
            tries.push(at - now);
            scheduler.handle(at, CatalogueSyncInput::Ended { peer, retry: true });
        }
        assert_eq!(tries.len(), 1 + MAX_RETRIES as usize, "{tries:?}");
        assert!(tries.windows(2).skip(1).all(|pair| pair[1] > pair[0]));
        assert_eq!(run_until(&mut scheduler, now + PERIODIC_INTERVAL * 11).len(), 1, "the periodic session");
    }

    #[test]
    fn new_publications_are_spread_to_two_peers_after_a_delay() {
        let [local, a, b, c] = ids();
        let (mut scheduler, now) = new_scheduler(local);
        scheduler.handle(now, CatalogueSyncInput::Peers(vec![(a, 1), (b, 1), (c, 1)]));
        [a, b, c].into_iter().for_each(|peer| scheduler.handle(now, CatalogueSyncInput::Served(peer)));
        scheduler.handle(now, CatalogueSyncInput::NewPublication);
        scheduler.handle(now + SPREAD_DELAY / 2, CatalogueSyncInput::NewPublication);
        let opened = run_until(&mut scheduler, now + SPREAD_DELAY * 3);
        assert_eq!(opened.iter().map(|(at, _)| *at - now).collect::<Vec<_>>(), [SPREAD_DELAY; FANOUT]);
    }

    proptest! {
        /// For any event order: sessions are bounded and opened only to connected peers, a seed determines the run, and
        /// every connected peer is reached once sessions end.
        #[test]
        fn schedule_invariants_hold(seed: u64, steps in vec((0..8_usize, 0..3_u64, 0..5_u8, 0..3000_u64), 1..150)) {
            let [local, peers @ ..] = ids::<9>();
            let start = Instant::now();
            let run = || {
                let (mut now, mut scheduler) = (start, CatalogueSyncScheduler::new(local, SeededRng::new(seed), start));
                let (mut connected, mut open, mut log) = (BTreeMap::new(), Vec::<PeerId>::new(), Vec::new());
                for (at, epoch, action, wait) in &steps {
                    now += Duration::from_millis(*wait);
                    let peer = peers[*at];
                    match action {
                        0 => drop(connected.insert(peer, *epoch)),
                        1 => drop(connected.remove(&peer)),
                        2 => scheduler.handle(now, CatalogueSyncInput::NewPublication),
                        3 => scheduler.handle(now, CatalogueSyncInput::Served(peer)),
                        _ if !open.is_empty() => {
                            let peer = open.swap_remove(at % open.len());
                            scheduler.handle(now, CatalogueSyncInput::Ended { peer, retry: epoch % 2 == 0 });
                        }
                        _ => {}
                    }
                    scheduler.handle(now, CatalogueSyncInput::Peers(connected.iter().map(|(peer, epoch)| (*peer, *epoch)).collect()));
                    scheduler.handle_timeout(now);
                    for CatalogueSyncOutput::Open(peer) in std::iter::from_fn(|| scheduler.poll_output()) {
                        assert!(connected.contains_key(&peer), "sessions open only to connected peers");
                        log.push((now, peer));
                        open.push(peer);
                    }
                    assert!(scheduler.running() <= MAX_SESSIONS);
                }
                let end = now + Duration::from_secs(30);
                for peer in open {
                    scheduler.handle(now, CatalogueSyncInput::Ended { peer, retry: false });
                }
                loop {
                    while let Some(CatalogueSyncOutput::Open(peer)) = scheduler.poll_output() {
                        scheduler.handle(now, CatalogueSyncInput::Ended { peer, retry: false });
                    }
                    match scheduler.poll_timeout() {
                        Some((at, _)) if at <= end => now = now.max(at),
                        _ => break,
                    }
                    scheduler.handle_timeout(now);
                }
                assert!(scheduler.is_caught_up(), "every connected peer had a session");
                log
            };
            prop_assert_eq!(run(), run());
        }
    }
}
