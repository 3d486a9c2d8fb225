//! Tests of dial scheduling, lookups and the first discovery round.

use super::{first_round::QUIET_PERIOD, *};
use crate::key::Key;

pub(super) const CONFIG: DiscoveryConfig = DiscoveryConfig {
    full_mesh: 64,
    mdns_wait: None,
    first_round: Duration::from_secs(10),
    redial_min: Duration::from_secs(1),
    redial_max: Duration::from_secs(60),
};
const SECOND: Duration = Duration::from_secs(1);

type TestDiscovery = Discovery<u16>;

/// Returns a state machine that knows only `bootstrap`.
fn with_bootstrap(bootstrap: &[(u16, Option<PeerId>)], config: DiscoveryConfig, now: Instant) -> TestDiscovery {
    Discovery::new(PeerId::random(), bootstrap.to_vec(), Vec::new(), config, SeededRng::new(1), now)
}

pub(super) fn drain(machine: &mut TestDiscovery) -> Vec<DiscoveryOutput<u16>> {
    std::iter::from_fn(|| machine.poll_output()).collect()
}

/// Advances the time to `now` and returns the outputs.
fn outputs_at(machine: &mut TestDiscovery, now: Instant) -> Vec<DiscoveryOutput<u16>> {
    machine.handle_timeout(now);
    drain(machine)
}

/// Returns the attempt ids of the `DialPeer` outputs.
fn attempts(outputs: Vec<DiscoveryOutput<u16>>) -> Vec<AttemptId> {
    let attempt = |output| match output {
        DiscoveryOutput::DialPeer { attempt, .. } => Some(attempt),
        _ => None,
    };
    outputs.into_iter().filter_map(attempt).collect()
}

fn learn(machine: &mut TestDiscovery, peer: PeerId, address: u16, source: PeerSource, now: Instant) {
    machine.handle(now, DiscoveryInput::Discovered { peer, addresses: vec![address], source });
}

fn connect(machine: &mut TestDiscovery, peer: PeerId, addresses: &[u16], now: Instant) {
    machine
        .handle(now, DiscoveryInput::Connected { peer, addresses: addresses.to_vec(), source: PeerSource::Incoming });
}

#[test]
fn first_round_ends_once_all_known_peers_were_tried() {
    let now = Instant::now();
    assert!(with_bootstrap(&[], CONFIG, now).discovered());

    let mut joining = with_bootstrap(&[(1, None)], CONFIG, now);
    assert!(!joining.discovered());
    assert_eq!(drain(&mut joining), [DiscoveryOutput::DialBootstrap { attempt: 0, address: 1 }]);
    assert_eq!(outputs_at(&mut joining, now + SECOND), [], "one attempt at a time");
    let peer = PeerId::random();
    joining.handle(now, DiscoveryInput::Established { attempt: 0, peer });
    assert_eq!(joining.source(&peer), Some(PeerSource::Bootstrap));
    joining.handle(now, DiscoveryInput::Connected { peer, addresses: vec![1], source: PeerSource::Bootstrap });
    assert!(!joining.discovered(), "no lookup has finished");
    let outputs = drain(&mut joining);
    let [DiscoveryOutput::Lookup { targets }] = outputs.as_slice() else { panic!("{outputs:?}") };
    let other = PeerId::random();
    learn(&mut joining, other, 2, PeerSource::Kademlia, now);
    for _ in targets {
        joining.handle(now, DiscoveryInput::LookupDone);
    }
    assert!(!joining.discovered(), "a peer that was found was not tried yet");
    assert_eq!(
        outputs_at(&mut joining, now + SECOND),
        [DiscoveryOutput::DialPeer { attempt: 1, peer: other, addresses: vec![2] }]
    );
    joining.handle(now + SECOND, DiscoveryInput::Failed { attempt: 1, reason: DialFailure::Unreachable });
    assert!(joining.discovered());
}

#[test]
fn first_round_times_out() {
    let now = Instant::now();
    let mut joining = with_bootstrap(&[(1, None)], CONFIG, now);
    assert_eq!(joining.poll_timeout(), Some((now + CONFIG.first_round, "the end of the first round")));
    joining.handle_timeout(now + Duration::from_secs(9));
    assert!(!joining.discovered());
    joining.handle_timeout(now + Duration::from_secs(10));
    assert!(joining.discovered());
    assert_eq!(joining.poll_timeout(), None);
}

#[test]
fn first_round_skips_an_offline_peer_if_others_connected() {
    let start = Instant::now();
    for (found, over) in [(Duration::from_millis(100), QUIET_PERIOD), (Duration::from_secs(2), Duration::from_secs(4))]
    {
        let mut joining = with_bootstrap(&[(1, None), (2, None)], CONFIG, start);
        assert_eq!(drain(&mut joining).len(), 2, "both are dialled, and one never answers");
        connect(&mut joining, PeerId::random(), &[1], start + found);
        joining.handle_timeout(start + found + over - Duration::from_millis(1));
        assert!(!joining.discovered());
        joining.handle_timeout(start + found + over);
        assert!(joining.discovered());
    }
    // With no peer connected, the round lasts until its timeout.
    let mut joining = with_bootstrap(&[(1, None), (2, None)], CONFIG, start);
    let peer = PeerId::random();
    connect(&mut joining, peer, &[1], start);
    joining.handle(start, DiscoveryInput::Lost { peer });
    joining.handle_timeout(start + Duration::from_secs(9));
    assert!(!joining.discovered());
}

#[test]
fn first_round_waits_for_mdns() {
    let (now, first) = (Instant::now(), Duration::from_millis(1500));
    let mut alone = with_bootstrap(&[], DiscoveryConfig { mdns_wait: Some(first), ..CONFIG }, now);
    assert!(!alone.discovered());
    assert_eq!(alone.poll_timeout().map(|(at, _)| at), Some(now + first));
    alone.handle_timeout(now + first);
    assert!(alone.discovered());
}

#[test]
fn bootstrap_peer_is_retried_forever_with_backoff() {
    let start = Instant::now();
    let mut joining = with_bootstrap(&[(1, None)], CONFIG, start);
    let (mut now, mut attempts) = (start, 0);
    while now < start + Duration::from_secs(3600) {
        for output in drain(&mut joining) {
            let DiscoveryOutput::DialBootstrap { attempt, .. } = output else { panic!("{output:?}") };
            joining.handle(now, DiscoveryInput::Failed { attempt, reason: DialFailure::Unreachable });
            attempts += 1;
        }
        now = joining.poll_timeout().expect("it is tried again").0;
        joining.handle_timeout(now);
    }
    assert!((50..100).contains(&attempts), "{attempts} attempts in an hour");
}

#[test]
fn node_with_the_greater_id_delays_its_dial() {
    let now = Instant::now();
    let mut discovery = with_bootstrap(&[], CONFIG, now);
    let local = discovery.local;
    let mut others = std::iter::repeat_with(PeerId::random);
    let (greater, less) = (others.find(|peer| *peer > local), others.find(|peer| *peer < local));
    let dialled = |outputs: Vec<DiscoveryOutput<u16>>| {
        let peer = |output: DiscoveryOutput<u16>| match output {
            DiscoveryOutput::DialPeer { peer, .. } => Some(peer),
            _ => None,
        };
        outputs.into_iter().find_map(peer)
    };
    for (address, other) in (1..).zip([greater, less]) {
        learn(&mut discovery, other.expect("ids are spread"), address, PeerSource::Mdns, now);
    }
    assert_eq!(dialled(drain(&mut discovery)), greater);
    assert_eq!(dialled(outputs_at(&mut discovery, now + TIE_BREAK_DELAY / 2)), None, "the other one dials");
    assert_eq!(dialled(outputs_at(&mut discovery, now + TIE_BREAK_DELAY)), less);
}

#[test]
fn a_dropped_peer_is_dialled_again_for_an_hour() {
    let now = Instant::now();
    let mut discovery = with_bootstrap(&[], CONFIG, now);
    let peer = PeerId::random();
    connect(&mut discovery, peer, &[1], now);
    assert!(matches!(drain(&mut discovery).as_slice(), [DiscoveryOutput::Lookup { .. }]));
    discovery.handle(now, DiscoveryInput::Lost { peer });
    assert_eq!(drain(&mut discovery), [], "not in the same moment");
    let (soon, _) = discovery.poll_timeout().expect("it is dialled again");
    assert!(soon >= now + CONFIG.redial_min && soon <= now + CONFIG.redial_min + TIE_BREAK_DELAY);
    assert_eq!(outputs_at(&mut discovery, soon), [DiscoveryOutput::DialPeer { attempt: 0, peer, addresses: vec![1] }]);
    discovery.handle(soon, DiscoveryInput::Failed { attempt: 0, reason: DialFailure::Unreachable });
    // A restarting peer dials this node itself, so the backoff is longer.
    let dials = |outputs: Vec<DiscoveryOutput<u16>>| {
        outputs.iter().any(|output| matches!(output, DiscoveryOutput::DialPeer { .. }))
    };
    assert!(!dials(outputs_at(&mut discovery, soon + CONFIG.redial_min * (OFFLINE_BACKOFF_FACTOR - 2))), "too soon");
    assert!(
        dials(outputs_at(&mut discovery, soon + CONFIG.redial_min * (OFFLINE_BACKOFF_FACTOR + 2))),
        "the peer was not redialled"
    );
    discovery.handle_timeout(now + Duration::from_secs(3599));
    assert_eq!(discovery.known_count(), 1);
    discovery.handle_timeout(now + Duration::from_secs(3600));
    assert_eq!(discovery.known_count(), 0);
}

#[test]
fn network_change_redials_immediately() {
    let now = Instant::now();
    let mut machine = with_bootstrap(&[], CONFIG, now);
    let [away, lost] = [0; 2].map(|_| {
        loop {
            // A peer with a greater id is dialled without the tie-break delay.
            let peer = PeerId::random();
            if peer > machine.local {
                break peer;
            }
        }
    });
    learn(&mut machine, away, 1, PeerSource::Kademlia, now);
    connect(&mut machine, lost, &[2], now);
    let first = drain(&mut machine);
    assert!(first.contains(&DiscoveryOutput::DialPeer { attempt: 0, peer: away, addresses: vec![1] }), "{first:?}");
    for attempt in 0..6 {
        machine.handle(now, DiscoveryInput::Failed { attempt, reason: DialFailure::Unreachable });
        machine.handle(now, DiscoveryInput::NetworkChanged);
        let again = DiscoveryOutput::DialPeer { attempt: attempt + 1, peer: away, addresses: vec![1] };
        // A `RemoveRoute` output may precede the dial.
        assert_eq!(drain(&mut machine).last(), Some(&again), "however often it failed");
    }
    machine.handle(now + SECOND, DiscoveryInput::Lost { peer: lost });
    assert_eq!(drain(&mut machine), [DiscoveryOutput::DialPeer { attempt: 7, peer: lost, addresses: vec![2] }]);
}

#[test]
fn route_is_removed_after_remote_but_not_local_failures() {
    let mut now = Instant::now();
    let mut discovery = with_bootstrap(&[], CONFIG, now);
    let peer = PeerId::random();
    learn(&mut discovery, peer, 1, PeerSource::Mdns, now);
    let mut outputs = drain(&mut discovery);
    let failures =
        [DialFailure::Unreachable, DialFailure::Unreachable, DialFailure::NotStarted, DialFailure::Unreachable];
    for (attempt, reason) in (0..).zip(failures) {
        if outputs.is_empty() {
            now = discovery.poll_timeout().expect("it is tried again").0;
            outputs = outputs_at(&mut discovery, now);
        }
        assert_eq!(outputs, [DiscoveryOutput::DialPeer { attempt, peer, addresses: vec![1] }]);
        discovery.handle(now, DiscoveryInput::Failed { attempt, reason });
        outputs = drain(&mut discovery);
        let expected: Vec<_> = (attempt == 3).then_some(DiscoveryOutput::RemoveRoute { peer }).into_iter().collect();
        assert_eq!(outputs, expected);
    }
}

#[test]
fn foreign_peer_is_forgotten_and_ignored() {
    let now = Instant::now();
    let mut discovery = with_bootstrap(&[], CONFIG, now);
    let peer = PeerId::random();
    learn(&mut discovery, peer, 1, PeerSource::Mdns, now);
    assert_eq!(discovery.known_count(), 1);
    discovery.handle(now, DiscoveryInput::Foreign { peer });
    learn(&mut discovery, peer, 1, PeerSource::Mdns, now);
    assert_eq!(discovery.known_count(), 0);
    discovery.handle_timeout(now + FOREIGN_TTL);
    learn(&mut discovery, peer, 1, PeerSource::Mdns, now + FOREIGN_TTL);
    assert_eq!(discovery.known_count(), 1);
}

#[test]
fn peer_that_keeps_refusing_is_ignored_unless_it_was_a_member() {
    let (now, stranger, member) = (Instant::now(), PeerId::random(), PeerId::random());
    let mut discovery = with_bootstrap(&[], CONFIG, now);
    connect(&mut discovery, member, &[2], now);
    discovery.handle(now, DiscoveryInput::Lost { peer: member });
    learn(&mut discovery, stranger, 1, PeerSource::Mdns, now);
    for refusal in 1..=MAX_REFUSALS {
        let later = now + CONFIG.redial_max * 2 * refusal;
        let attempts = attempts(outputs_at(&mut discovery, later));
        assert_eq!(attempts.len(), 2, "a busy member refuses too, so both are dialled again");
        for attempt in attempts {
            discovery.handle(later, DiscoveryInput::Failed { attempt, reason: DialFailure::Foreign });
        }
    }
    // The member is not forgotten, because it may have refused only while shutting down.
    assert_eq!(discovery.known_count(), 1);
    assert_eq!(discovery.addresses(&member), [2]);
}

#[test]
fn member_is_retried_after_a_failed_identify() {
    let (now, member) = (Instant::now(), PeerId::random());
    let mut discovery = with_bootstrap(&[], CONFIG, now);
    connect(&mut discovery, member, &[2], now);
    discovery.handle(now, DiscoveryInput::Lost { peer: member });
    let soon = now + CONFIG.redial_min + TIE_BREAK_DELAY;
    let dialled = attempts(outputs_at(&mut discovery, soon));
    assert_eq!(dialled.len(), 1);
    discovery.handle(soon, DiscoveryInput::Established { attempt: dialled[0], peer: member });
    discovery.handle(soon, DiscoveryInput::Foreign { peer: member });
    discovery.handle(soon, DiscoveryInput::Lost { peer: member });
    let later = soon + CONFIG.redial_min * (OFFLINE_BACKOFF_FACTOR + 1);
    assert_eq!(attempts(outputs_at(&mut discovery, later)).len(), 1, "{:?}", discovery.poll_timeout());
}

#[test]
fn banned_bootstrap_peer_is_not_dialled_until_the_ban_expires() {
    let now = Instant::now();
    let (named, ban) = (PeerId::random(), Duration::from_secs(600));
    let mut discovery = with_bootstrap(&[(1, Some(named))], CONFIG, now);
    assert_eq!(drain(&mut discovery).len(), 1);
    discovery.handle(now, DiscoveryInput::Established { attempt: 0, peer: named });
    connect(&mut discovery, named, &[1], now);
    discovery.handle(now, DiscoveryInput::Banned { peer: named, duration: ban });
    discovery.handle(now, DiscoveryInput::Lost { peer: named });
    drain(&mut discovery);
    learn(&mut discovery, named, 1, PeerSource::Mdns, now);
    let dials = |outputs: Vec<DiscoveryOutput<u16>>| {
        outputs.iter().filter(|o| matches!(o, DiscoveryOutput::DialPeer { .. })).count()
    };
    assert_eq!((discovery.known_count(), dials(outputs_at(&mut discovery, now + ban - SECOND))), (0, 0));
    assert_eq!(dials(outputs_at(&mut discovery, now + ban)), 1);
}

#[test]
fn full_ignore_list_evicts_the_earliest_expiry() {
    let now = Instant::now();
    let mut alone = IgnoredPeers::new(2);
    let [a, b, c] = [(); 3].map(|()| PeerId::random());
    alone.add(a, 2 * SECOND, now);
    alone.add(a, SECOND, now);
    alone.add(b, 3 * SECOND, now);
    alone.expire(now + SECOND);
    assert!(alone.contains(&a) && alone.contains(&b), "the longer duration applies");
    alone.add(c, Duration::MAX, now);
    assert!(!alone.contains(&a) && alone.contains(&b) && alone.contains(&c));
    assert_eq!(alone.next_expiry(), Some(now + 3 * SECOND));
}

#[test]
fn known_peers_are_bounded_and_only_the_nearest_are_dialled() {
    let now = Instant::now();
    let mut discovery = with_bootstrap(&[], DiscoveryConfig { full_mesh: 4, ..CONFIG }, now);
    let mut peers: Vec<_> = (0..MAX_KNOWN + 100).map(|_| PeerId::random()).collect();
    for peer in &peers {
        discovery.known.insert(DiscoveredPeer {
            is_long_offline: false,
            is_storing_member: false,
            peer: *peer,
            addresses: vec![1],
            source: PeerSource::Kademlia,
            connected: false,
            last_seen: None,
            last_reported: now,
            failures: 0,
            refusals: 0,
            next_dial: now,
            tried: false,
        });
    }
    assert_eq!(discovery.known_count(), MAX_KNOWN);
    let own = crate::Key::from(&discovery.local);
    peers.retain(|peer| discovery.known.get(peer).is_some());
    peers.sort_by_key(|peer| crate::Key::from(peer).distance(&own));
    let outputs = outputs_at(&mut discovery, now + SECOND);
    let dialled: BTreeSet<_> = outputs
        .iter()
        .map(|output| match output {
            DiscoveryOutput::DialPeer { peer, .. } => *peer,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(dialled, peers[..4].iter().copied().collect());
}

#[test]
fn pinned_bootstrap_address_keeps_its_peer_id() {
    let now = Instant::now();
    let named = PeerId::random();
    let mut discovery = with_bootstrap(&[(1, Some(named))], CONFIG, now);
    assert_eq!(drain(&mut discovery), [DiscoveryOutput::DialPeer { attempt: 0, peer: named, addresses: vec![1] }]);
    discovery.handle(now, DiscoveryInput::WrongAddress { peer: named, address: 1 });
    discovery.handle(now, DiscoveryInput::Failed { attempt: 0, reason: DialFailure::Unreachable });
    let (next, _) = discovery.poll_timeout().expect("it is tried again");
    assert_eq!(
        outputs_at(&mut discovery, next),
        [DiscoveryOutput::DialPeer { attempt: 1, peer: named, addresses: vec![1] }]
    );
}

#[test]
fn a_bootstrap_node_that_comes_back_with_another_identity_is_joined_again() {
    let now = Instant::now();
    let [old, new] = [(); 2].map(|()| PeerId::random());
    let mut discovery = with_bootstrap(&[(1, None)], CONFIG, now);
    discovery.handle(now, DiscoveryInput::Established { attempt: 0, peer: old });
    connect(&mut discovery, old, &[1], now);
    discovery.handle(now, DiscoveryInput::Lost { peer: old });
    drain(&mut discovery);
    let again = now + 2 * SECOND;
    assert_eq!(
        outputs_at(&mut discovery, again),
        [DiscoveryOutput::DialPeer { attempt: 1, peer: old, addresses: vec![1] }]
    );
    discovery.handle(again, DiscoveryInput::WrongAddress { peer: old, address: 1 });
    discovery.handle(again, DiscoveryInput::Failed { attempt: 1, reason: DialFailure::Unreachable });
    let outputs = drain(&mut discovery);
    assert_eq!(outputs, [DiscoveryOutput::DialBootstrap { attempt: 2, address: 1 }]);
    discovery.handle(again, DiscoveryInput::Established { attempt: 2, peer: new });
    assert_eq!(discovery.source(&new), Some(PeerSource::Bootstrap));
}

#[test]
fn second_bootstrap_address_of_a_connected_peer_does_not_block_discovery() {
    let now = Instant::now();
    let peer = PeerId::random();
    let mut discovery = with_bootstrap(&[(1, None), (2, None)], CONFIG, now);
    assert_eq!(drain(&mut discovery).len(), 2);
    discovery.handle(now, DiscoveryInput::Established { attempt: 0, peer });
    connect(&mut discovery, peer, &[1], now);
    // The second connection is not followed by another `Connected` input.
    discovery.handle(now, DiscoveryInput::Established { attempt: 1, peer });
    discovery.handle(now, DiscoveryInput::LookupDone);
    assert!(discovery.discovered());
    discovery.handle(now, DiscoveryInput::Lost { peer });
    discovery.handle_timeout(now + Duration::from_secs(4000));
    assert_eq!(drain(&mut discovery).iter().filter(|o| matches!(o, DiscoveryOutput::DialPeer { .. })).count(), 1);
}

#[test]
fn connected_bootstrap_peer_without_addresses_is_not_redialled() {
    let now = Instant::now();
    let peer = PeerId::random();
    let mut discovery = with_bootstrap(&[(1, Some(peer))], CONFIG, now);
    connect(&mut discovery, peer, &[], now);
    discovery.handle(now, DiscoveryInput::Failed { attempt: 0, reason: DialFailure::Busy });
    drain(&mut discovery);
    discovery.handle(now, DiscoveryInput::LookupDone);
    let outputs = outputs_at(&mut discovery, now + 5 * SECOND);
    assert!(outputs.iter().all(|output| matches!(output, DiscoveryOutput::Lookup { .. })), "{outputs:?}");
}

/// Runs until `end`, and returns each lookup's time and target. Lookups finish immediately, without results.
fn lookups_until(machine: &mut TestDiscovery, mut now: Instant, end: Instant) -> Vec<(Instant, Vec<u8>)> {
    let mut found_lookups = Vec::new();
    loop {
        while let Some(output) = machine.poll_output() {
            match output {
                DiscoveryOutput::Lookup { targets } => {
                    for target in targets {
                        found_lookups.push((now, target));
                        machine.handle(now, DiscoveryInput::LookupDone);
                    }
                }
                DiscoveryOutput::DialPeer { attempt, .. } => {
                    machine.handle(now, DiscoveryInput::Failed { attempt, reason: DialFailure::Unreachable });
                }
                _ => {}
            }
        }
        match machine.poll_timeout() {
            Some((at, _)) if at <= end => now = now.max(at),
            _ => return found_lookups,
        }
        machine.handle_timeout(now);
    }
}

#[test]
fn lookups_are_broad_after_new_peers_and_rare_when_idle() {
    let now = Instant::now();
    let day = Duration::from_secs(24 * 60 * 60);
    let mut discovery = with_bootstrap(&[], CONFIG, now);
    for address in 0..40 {
        let (peer, source) = (PeerId::random(), PeerSource::Kademlia);
        discovery.handle(now, DiscoveryInput::Connected { peer, addresses: vec![address], source });
    }
    let first = lookups_until(&mut discovery, now, now + Duration::from_secs(100));
    let quarter = |preimage: &[u8]| Key::of(preimage).0[0] >> 6;
    let wide: BTreeSet<_> = first.iter().map(|(_, target)| quarter(target)).collect();
    assert_eq!(wide.len(), 4, "lookups cover every quarter of the keyspace");
    let rest = lookups_until(&mut discovery, now + Duration::from_secs(100), now + day * 7);
    assert!((20..=32).contains(&rest.len()), "{} lookups in a week", rest.len());
    let quarters: BTreeSet<_> = rest.iter().map(|(_, target)| quarter(target)).collect();
    assert_eq!(quarters.len(), 4, "idle lookups cycle through the quarters");

    // An inbound peer runs its own lookups, but a discovered peer may know further peers.
    let (later, addresses) = (now + day * 8, vec![77]);
    discovery
        .handle(later, DiscoveryInput::Connected { peer: PeerId::random(), addresses, source: PeerSource::Incoming });
    let usual = lookups_until(&mut discovery, later, later + Duration::from_secs(100));
    assert!(usual.len() <= 1, "{usual:?}");
    let found = DiscoveryInput::Connected { peer: PeerId::random(), addresses: vec![78], source: PeerSource::Kademlia };
    discovery.handle(later, found);
    assert!(lookups_until(&mut discovery, later, later + Duration::from_secs(100)).len() >= 10);
}

#[test]
fn restart_skips_lookups_if_most_remembered_peers_connect() {
    let now = Instant::now();
    for (online, immediate_lookup) in [(40, false), (21, false), (20, true), (1, true)] {
        let remembered: Vec<_> = (0..40).map(|address| (PeerId::random(), vec![address])).collect();
        let mut discovery =
            TestDiscovery::new(PeerId::random(), Vec::new(), remembered.clone(), CONFIG, SeededRng::new(1), now);
        for (peer, addresses) in remembered.iter().take(online) {
            let (peer, addresses, source) = (*peer, addresses.clone(), PeerSource::Bootstrap);
            discovery.handle(now, DiscoveryInput::Connected { peer, addresses, source });
        }
        // All remaining dials fail.
        let soon = lookups_until(&mut discovery, now, now + Duration::from_secs(4 * 60));
        assert_eq!(!soon.is_empty(), immediate_lookup, "{online} of 40: {soon:?}");
        assert!(discovery.discovered());
        let later = now + Duration::from_secs(5 * 60);
        assert!(immediate_lookup || lookups_until(&mut discovery, later, later + SECOND).len() == 1);
        let found =
            DiscoveryInput::Connected { peer: PeerId::random(), addresses: vec![99], source: PeerSource::Kademlia };
        discovery.handle(later + SECOND, found);
        assert!(
            lookups_until(&mut discovery, later + SECOND, later + Duration::from_secs(200)).len() >= 10,
            "a new peer restarts lookups"
        );
    }
}
