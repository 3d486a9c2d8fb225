//! Tests discovery against a seeded network model: which peers it dials, when, and that it settles.

use libp2p_identity::Keypair;
use proptest::prelude::*;

use super::{tests::CONFIG, *};

/// Number of peers in the model.
const PEERS: u8 = 24;
/// Final period without random events: longer than the maximum backoff with jitter, plus a dial.
const SETTLE_TIME: Duration = Duration::from_secs(16 * 60);

fn peer(seed: u8) -> PeerId {
    Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes are a key").public().to_peer_id()
}

/// How a model peer responds to a dial. Its index serves as its address, also for bootstrap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DialResponse {
    Member,
    Foreign,
    Offline,
    /// The peer accepts the connection but sends nothing until it closes.
    Silent,
}

/// The state machine, the expected state and the scheduled inputs.
struct DiscoveryModel {
    machine: Discovery<u16>,
    now: Instant,
    started: Instant,
    rng: SeededRng,
    ids: Vec<PeerId>,
    responses: Vec<DialResponse>,
    /// The configured bootstrap peers.
    bootstrap_peers: BTreeSet<PeerId>,
    attempts: BTreeMap<AttemptId, Option<PeerId>>,
    connected: BTreeSet<PeerId>,
    foreign: BTreeMap<PeerId, Instant>,
    banned: BTreeMap<PeerId, Instant>,
    /// Scheduled inputs, by time and sequence number.
    scheduled: BTreeMap<(Instant, u64), DiscoveryInput<u16>>,
    sequence: u64,
    outputs: Vec<DiscoveryOutput<u16>>,
}

impl DiscoveryModel {
    fn new(responses: &[DialResponse], bootstraps: &[(u16, bool)], full_mesh: usize, seed: u64) -> Self {
        let ids: Vec<_> = (0..PEERS).map(peer).collect();
        let bootstrap: Vec<_> =
            bootstraps.iter().map(|(at, pinned)| (*at, pinned.then(|| ids[usize::from(*at)]))).collect();
        let mdns_wait = seed.is_multiple_of(2).then_some(Duration::from_millis(1500));
        let settings = DiscoveryConfig { full_mesh, mdns_wait, ..CONFIG };
        let now = Instant::now();
        let machine = Discovery::new(peer(255), bootstrap, Vec::new(), settings, SeededRng::new(seed), now);
        Self {
            machine,
            now,
            started: now,
            rng: SeededRng::new(!seed),
            bootstrap_peers: bootstraps.iter().map(|(at, _)| ids[usize::from(*at)]).collect(),
            ids,
            responses: responses.to_vec(),
            attempts: BTreeMap::new(),
            connected: BTreeSet::new(),
            foreign: BTreeMap::new(),
            banned: BTreeMap::new(),
            scheduled: BTreeMap::new(),
            sequence: 0,
            outputs: Vec::new(),
        }
    }

    fn response(&self, peer: &PeerId) -> DialResponse {
        self.responses[self.ids.iter().position(|id| id == peer).expect("a peer of the model")]
    }

    fn is_banned(&self, peer: &PeerId) -> bool {
        self.banned.get(peer).is_some_and(|until| *until > self.now)
    }

    fn schedule(&mut self, max: Duration, input: DiscoveryInput<u16>) {
        let at = self.now + self.rng.duration_below(max);
        self.sequence += 1;
        self.scheduled.insert((at, self.sequence), input);
    }

    /// Applies an input to the model and the state machine, then checks and answers the outputs.
    fn apply(&mut self, input: DiscoveryInput<u16>) {
        let mut follow_ups = Vec::new();
        match &input {
            DiscoveryInput::Established { attempt, peer } => {
                self.attempts.remove(attempt);
                if !self.connected.contains(peer) {
                    follow_ups.push(match self.response(peer) {
                        DialResponse::Member if self.is_banned(peer) => DiscoveryInput::Lost { peer: *peer },
                        DialResponse::Member => {
                            DiscoveryInput::Connected { peer: *peer, addresses: Vec::new(), source: PeerSource::Manual }
                        }
                        DialResponse::Foreign => DiscoveryInput::Foreign { peer: *peer },
                        DialResponse::Offline | DialResponse::Silent => DiscoveryInput::Lost { peer: *peer },
                    });
                }
            }
            DiscoveryInput::Failed { attempt, reason } => {
                let peer = self.attempts.remove(attempt).flatten().filter(|_| *reason == DialFailure::Foreign);
                let known = &self.machine.known;
                let peer = peer.filter(|peer| known.get(peer).is_none_or(|known| known.refusals + 1 == MAX_REFUSALS));
                self.foreign.extend(peer.map(|peer| (peer, self.now + FOREIGN_TTL)));
            }
            DiscoveryInput::Connected { peer, .. } if self.is_banned(peer) => {
                return self.schedule(Duration::from_millis(500), DiscoveryInput::Lost { peer: *peer });
            }
            DiscoveryInput::Connected { peer, .. } => {
                self.connected.insert(*peer);
                self.foreign.remove(peer);
            }
            DiscoveryInput::Lost { peer } => drop(self.connected.remove(peer)),
            DiscoveryInput::Foreign { peer } => {
                self.foreign.insert(*peer, self.now + FOREIGN_TTL);
                follow_ups.push(DiscoveryInput::Lost { peer: *peer });
            }
            DiscoveryInput::Banned { peer, duration } => {
                let until = self.now + *duration;
                let expiry = self.banned.entry(*peer).or_insert(until);
                *expiry = (*expiry).max(until);
                if self.connected.contains(peer) {
                    follow_ups.push(DiscoveryInput::Lost { peer: *peer });
                }
            }
            DiscoveryInput::Discovered { .. }
            | DiscoveryInput::Announced { .. }
            | DiscoveryInput::WrongAddress { .. }
            | DiscoveryInput::LookupDone
            | DiscoveryInput::RestartLookups
            | DiscoveryInput::StoringMembers(_)
            | DiscoveryInput::NetworkChanged => {}
        }
        self.machine.handle(self.now, input);
        self.handle_outputs();
        for follow_up in follow_ups {
            self.schedule(Duration::from_millis(500), follow_up);
        }
    }

    fn handle_outputs(&mut self) {
        while let Some(output) = self.machine.poll_output() {
            match &output {
                DiscoveryOutput::DialPeer { attempt, peer, addresses } => {
                    assert!(!self.connected.contains(peer), "dials a connected peer");
                    assert!(!self.attempts.values().any(|of| of.as_ref() == Some(peer)), "dials a peer twice at once");
                    assert!(!self.is_banned(peer), "dials a banned peer");
                    let foreign = self.foreign.get(peer).is_some_and(|until| *until > self.now);
                    assert!(!foreign || self.bootstrap_peers.contains(peer), "dials a peer of another network");
                    assert!((1..=MAX_ADDRESSES).contains(&addresses.len()));
                    self.attempts.insert(*attempt, Some(*peer));
                    self.answer(*attempt, *peer);
                }
                DiscoveryOutput::DialBootstrap { attempt, address } => {
                    self.attempts.insert(*attempt, None);
                    self.answer(*attempt, self.ids[usize::from(*address)]);
                }
                DiscoveryOutput::Lookup { targets } => {
                    for _ in targets {
                        self.schedule(Duration::from_secs(15), DiscoveryInput::LookupDone);
                    }
                }
                DiscoveryOutput::RemoveRoute { .. } | DiscoveryOutput::FindPeer { .. } => {}
            }
            assert!(self.attempts.len() <= MAX_ATTEMPTS && self.machine.known_count() <= MAX_KNOWN);
            self.outputs.push(output);
        }
        if let Some((at, why)) = self.machine.poll_timeout() {
            assert!(at > self.now, "{why} is due already, and was not done");
            // An early timeout must have no effect.
            let mut early = self.machine.clone();
            early.handle_timeout(self.now + self.rng.duration_below(at - self.now));
            assert_eq!(early.poll_output(), None, "something was due before {why}");
            assert_eq!(early.poll_timeout(), Some((at, why)));
            assert_eq!(
                (early.known_count(), early.discovered()),
                (self.machine.known_count(), self.machine.discovered())
            );
        }
        let over = self.now >= self.started + CONFIG.first_round;
        assert!(!over || self.machine.discovered(), "the first round is still not over");
    }

    fn answer(&mut self, attempt: AttemptId, peer: PeerId) {
        let failed = |reason| DiscoveryInput::Failed { attempt, reason };
        match (self.response(&peer), self.rng.below(12)) {
            (_, 0) => self.schedule(Duration::ZERO, failed(DialFailure::Busy)),
            (_, 1) => self.schedule(Duration::ZERO, failed(DialFailure::NotStarted)),
            (DialResponse::Foreign, 2..8) => self.schedule(Duration::from_secs(1), failed(DialFailure::Foreign)),
            (DialResponse::Offline, _) => self.schedule(Duration::from_secs(10), failed(DialFailure::Unreachable)),
            _ => self.schedule(Duration::from_secs(3), DiscoveryInput::Established { attempt, peer }),
        }
    }

    /// Applies a random unsolicited event.
    fn random_event(&mut self) {
        let at = self.rng.below(self.ids.len());
        let peer = self.ids[at];
        let address = u16::try_from(at).expect("few");
        let input = match self.rng.below(8) {
            0 if self.response(&peer) == DialResponse::Member => {
                DiscoveryInput::Connected { peer, addresses: vec![address], source: PeerSource::Incoming }
            }
            1 if self.connected.contains(&peer) => DiscoveryInput::Lost { peer },
            // Some bans expire before the connection closes.
            2 => {
                let max = [Duration::from_secs(1), Duration::from_secs(300)][self.rng.below(2)];
                DiscoveryInput::Banned { peer, duration: self.rng.duration_below(max) }
            }
            3 => DiscoveryInput::WrongAddress { peer, address },
            4 | 5 => DiscoveryInput::Discovered { peer, addresses: vec![address], source: PeerSource::Mdns },
            _ => DiscoveryInput::Discovered {
                peer,
                addresses: vec![address, address + 100],
                source: PeerSource::Kademlia,
            },
        };
        self.apply(input);
    }

    /// Processes the next input or timeout. Returns `false` if there is none by `until`.
    fn step(&mut self, until: Instant) -> bool {
        let due = self.machine.poll_timeout().map(|(at, _)| at);
        let scheduled = self.scheduled.first_key_value().map(|((at, _), _)| *at);
        let Some(at) = [due, scheduled].into_iter().flatten().min().filter(|at| *at <= until) else {
            self.now = until;
            return false;
        };
        self.now = self.now.max(at);
        if scheduled.is_some_and(|scheduled| due.is_none_or(|due| scheduled <= due)) {
            let (_, input) = self.scheduled.pop_first().expect("an input is scheduled");
            self.apply(input);
        } else {
            self.machine.handle_timeout(self.now);
            self.handle_outputs();
        }
        true
    }

    /// Applies random events, then lets the model settle.
    fn run(&mut self, events: usize) {
        self.handle_outputs();
        for _ in 0..events {
            let until = self.now + self.rng.duration_below(Duration::from_secs(5));
            while self.step(until) {}
            self.random_event();
        }
        let (quiet, mut steps) = (self.now + SETTLE_TIME, 0);
        while self.step(quiet) {
            steps += 1;
            assert!(steps < 100_000, "discovery never settles");
        }
    }
}

fn any_response() -> impl Strategy<Value = DialResponse> {
    prop_oneof![3 => Just(DialResponse::Member), 1 => Just(DialResponse::Foreign), 1 => Just(DialResponse::Offline), 1 => Just(DialResponse::Silent)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "run by .ci/run"]
    fn dials_exactly_the_eligible_peers_deterministically(
        responses in prop::collection::vec(any_response(), usize::from(PEERS)),
        bootstraps in prop::collection::vec((0..u16::from(PEERS), any::<bool>()), 0..20),
        full_mesh in prop_oneof![Just(6_usize), Just(64)],
        events in 0_usize..80,
        seed in any::<u64>(),
    ) {
        let mut model = DiscoveryModel::new(&responses, &bootstraps, full_mesh, seed);
        model.run(events);
        for known in model.machine.nearest().filter(|known| !known.addresses.is_empty()) {
            prop_assert!(known.tried, "{:?} was never tried", known);
            if model.response(&known.peer) == DialResponse::Member {
                prop_assert!(model.connected.contains(&known.peer), "{:?} is not connected", known);
            }
        }
        for (at, _) in &bootstraps {
            let peer = model.ids[usize::from(*at)];
            if model.response(&peer) == DialResponse::Member && !model.is_banned(&peer) {
                prop_assert!(model.connected.contains(&peer), "bootstrap peer {} is not connected", at);
            }
        }
        let mut again = DiscoveryModel::new(&responses, &bootstraps, full_mesh, seed);
        again.run(events);
        prop_assert_eq!(model.outputs, again.outputs);
    }
}
