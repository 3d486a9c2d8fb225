//! Tests of pings, connection closing and the peer table.

use libp2p::{
    core::{Endpoint, transport::PortUse},
    identity::Keypair,
};

use super::{connections::ConnectionActions, *};
use crate::{Liveness, ping::Pong, protocol_name, route::Route};

/// Returns peer ids that are ordered like their numbers.
pub(super) fn peer_id(number: u8) -> PeerId {
    PeerId::from_bytes(&[0, 1, number]).expect("an identity multihash")
}

/// Adds a dialled connection, and returns its liveness.
pub(super) fn open_connection(
    peers: &mut PeerTracker,
    peer: PeerId,
    id: usize,
    route: Route,
    now: Instant,
) -> Liveness {
    let endpoint = ConnectedPoint::Dialer {
        address: "/ip4/10.0.0.2/tcp/4242".parse().expect("a multiaddr"),
        role_override: Endpoint::Dialer,
        port_use: PortUse::New,
    };
    let liveness = Liveness::since(now);
    let link = ConnectionLink { liveness: liveness.clone(), route };
    peers.on_established(peer, ConnectionId::new_unchecked(id), &endpoint, link, now);
    liveness
}

pub(super) fn identify_info(network: &str) -> identify::Info {
    identify::Info {
        public_key: Keypair::generate_ed25519().public(),
        protocol_version: protocol_name(network, "id"),
        agent_version: "p2p-node/\u{7}test".to_owned(),
        listen_addrs: vec!["/ip4/127.0.0.1/tcp/1".parse().expect("a multiaddr")],
        protocols: Vec::new(),
        observed_addr: "/ip4/10.0.0.1/tcp/1".parse().expect("a multiaddr"),
        signed_peer_record: None,
    }
}

pub(super) fn table() -> (PeerTracker, watch::Receiver<Arc<PeerTable>>) {
    let (sender, receiver) = watch::channel(Arc::default());
    (PeerTracker::new(peer_id(1), "a", NetTuning::default(), sender), receiver)
}

pub(super) const TICK: Duration = Duration::from_secs(1);

#[test]
fn a_peer_that_comes_back_has_a_new_epoch_and_keeps_its_source() {
    let (mut peers, watch) = table();
    let (peer, now) = (PeerId::random(), Instant::now());
    for round in 1..=3 {
        let (a, b) = (ConnectionId::new_unchecked(round * 2), ConnectionId::new_unchecked(round * 2 + 1));
        open_connection(&mut peers, peer, round * 2, Route::Direct, now);
        assert!(!peers.is_connected(&peer));
        let first = peers.on_identify(peer, &identify_info("a"), Some(PeerSource::Manual), now);
        assert!(matches!(first, Some(IdentifyOutcome::Member { first: true, .. })));
        open_connection(&mut peers, peer, round * 2 + 1, Route::Direct, now);
        let again = peers.on_identify(peer, &identify_info("a"), None, now);
        assert!(matches!(again, Some(IdentifyOutcome::Member { first: false, .. })));
        peers.publish(false, true);
        let seen = watch.borrow().peers[&peer].clone();
        // Each round has three epochs: those of the two connections, and the one after the first has closed.
        assert_eq!((seen.epoch, seen.source, seen.connected), (round as u64 * 3 - 1, PeerSource::Manual, true));
        assert_eq!(seen.agent.as_deref(), Some("p2p-node/test"));
        // Another machine's loopback addresses are omitted, and the dialled address is included.
        assert_eq!(seen.addresses, vec!["/ip4/10.0.0.2/tcp/4242".parse().expect("a multiaddr")]);
        assert!(!peers.on_closed(peer, a, now));
        assert!(peers.on_closed(peer, b, now));
        peers.publish(false, true);
        assert!(!watch.borrow().peers[&peer].connected);
    }
    peers.forget_old(now + DISCONNECTED_TTL + TICK);
    assert_eq!(peers.len(), 0);
}

#[test]
fn member_with_another_protocol_number_is_listed_until_it_is_upgraded_or_long_gone() {
    let earlier = identify::Info {
        protocol_version: "/p2p-node/a/id/1".to_owned(),
        agent_version: "p2p-node/0.5.0".to_owned(),
        ..identify_info("a")
    };
    for is_upgraded in [true, false] {
        let (mut peers, watch) = table();
        let (peer, mut now) = (PeerId::random(), Instant::now());
        let connection = ConnectionId::new_unchecked(1);
        open_connection(&mut peers, peer, 1, Route::Direct, now);
        let listed = IncompatiblePeer { protocol: 1, version: "0.5.0".to_owned(), ip: Some([10, 0, 0, 2].into()) };
        let outcome = peers.on_identify(peer, &earlier, None, now);
        assert!(matches!(outcome, Some(IdentifyOutcome::Incompatible(found)) if found == listed));
        assert_eq!(next_actions(&mut peers, &mut now).1, 1, "it is disconnected at the next tick");
        peers.on_closed(peer, connection, now);
        peers.publish(false, true);
        assert_eq!(watch.borrow().incompatible, [(peer, listed)].into());
        assert!(watch.borrow().peers.is_empty() && watch.borrow().foreign_peers == 0);

        if is_upgraded {
            open_connection(&mut peers, peer, 1, Route::Direct, now);
            peers.on_identify(peer, &identify_info("a"), None, now);
        } else {
            peers.forget_old(now + DISCONNECTED_TTL + TICK);
        }
        peers.publish(false, true);
        assert!(watch.borrow().incompatible.is_empty());
    }
}

const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(10);

/// Ticks until there are actions. Returns them with the elapsed seconds.
fn next_actions(peers: &mut PeerTracker, now: &mut Instant) -> (ConnectionActions, u64) {
    let start = *now;
    loop {
        *now += TICK;
        let actions = peers.check_connections(IDENTIFY_TIMEOUT, *now);
        if actions != ConnectionActions::default() {
            return (actions, now.duration_since(start).as_secs());
        }
        assert!(*now < start + Duration::from_secs(3600), "no action within an hour");
    }
}

fn pings(peer: PeerId, id: usize) -> ConnectionActions {
    ConnectionActions { ping: vec![(peer, ConnectionId::new_unchecked(id))], ..ConnectionActions::default() }
}

fn closes(id: usize) -> ConnectionActions {
    ConnectionActions { close: vec![ConnectionId::new_unchecked(id)], ..ConnectionActions::default() }
}

fn redials(peer: PeerId) -> ConnectionActions {
    ConnectionActions { redial: vec![peer], ..ConnectionActions::default() }
}

/// Answers a ping as a connection does: the bytes arrive, and then the reply is reported.
fn answer(peers: &mut PeerTracker, peer: PeerId, id: usize, round_trip: Duration, now: Instant) {
    let connection = ConnectionId::new_unchecked(id);
    let answering = peers.open[&peer].connections.iter().find(|open| open.id == connection).expect("it is open");
    answering.liveness.record_received(now);
    peers.on_pong(Pong { peer, connection, round_trip }, now);
}

/// Returns a tracker with one identified peer, that peer, the liveness of its connections, and the time. The
/// connections have the given routes and are numbered from 0. The peer's id is greater than the tracker's.
pub(super) fn connected_peer(routes: &[Route]) -> (PeerTracker, PeerId, Vec<Liveness>, Instant) {
    let (mut peers, _) = table();
    let (peer, now) = (peer_id(2), Instant::now());
    let liveness = routes.iter().enumerate().map(|(id, route)| open_connection(&mut peers, peer, id, *route, now));
    let liveness = liveness.collect();
    peers.on_identify(peer, &identify_info("a"), None, now);
    (peers, peer, liveness, now)
}

#[test]
fn unidentified_peer_is_disconnected() {
    let (mut peers, _watch) = table();
    let mut now = Instant::now();
    open_connection(&mut peers, PeerId::random(), 0, Route::Direct, now);
    assert_eq!(next_actions(&mut peers, &mut now), (closes(0), 11));
}

#[test]
fn idle_peer_is_pinged_after_ten_minutes_and_closed_without_a_reply() {
    let (mut peers, peer, liveness, mut now) = connected_peer(&[Route::Direct]);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, 0), 601));
    // Any received data counts as a reply.
    liveness[0].record_received(now + TICK / 2);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, 0), 601));
    let round_trip = Duration::from_millis(3);
    answer(&mut peers, peer, 0, round_trip, now + TICK / 2);
    assert_eq!(liveness[0].latency(), Some(round_trip));
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, 0), 601));
    assert_eq!(next_actions(&mut peers, &mut now), (redials(peer), 2));
    assert_eq!(next_actions(&mut peers, &mut now), (closes(0), 13));
}

#[test]
fn unanswered_send_triggers_an_early_ping() {
    let (mut peers, peer, liveness, mut now) = connected_peer(&[Route::Direct]);
    liveness[0].record_sent(now + TICK * 3);
    liveness[0].record_received(now + TICK * 4);
    liveness[0].record_sent(now + TICK * 7 + TICK / 2);
    liveness[0].record_sent(now + TICK * 9);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, 0), 12));
    assert_eq!(next_actions(&mut peers, &mut now), (redials(peer), 2));
    assert_eq!(next_actions(&mut peers, &mut now), (closes(0), 13));
}

#[test]
fn silent_older_connection_is_avoided_and_closed() {
    for (old, new) in [(Route::Local, Route::Local), (Route::Local, Route::Relayed), (Route::Relayed, Route::Direct)] {
        let (mut peers, peer, _, mut now) = connected_peer(&[old]);
        // The greater id closes only dead connections.
        peers.local = peer_id(9);
        let liveness = open_connection(&mut peers, peer, 1, new, now);
        assert_eq!(peers.table.peers[&peer].liveness == liveness, new >= old, "a worse route is not used at once");
        assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now), pings(peer, 0));
        assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, 1), 2), "{old:?}, {new:?}");
        assert_eq!((peers.table.peers[&peer].epoch, &peers.table.peers[&peer].liveness), (2, &liveness));
        liveness.record_received(now + TICK / 100);
        assert_eq!(next_actions(&mut peers, &mut now), (closes(0), 1), "{old:?}, {new:?}");
    }
}

#[test]
fn peer_is_dialled_again_when_both_connections_are_dead() {
    let (mut peers, peer, liveness, mut now) = connected_peer(&[Route::Direct; 2]);
    peers.check_connections(IDENTIFY_TIMEOUT, now);
    answer(&mut peers, peer, 0, Duration::ZERO, now);
    liveness[1].record_sent(now + TICK * 3);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, 1), 8));
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, 0), 3));
    assert_eq!(next_actions(&mut peers, &mut now), (redials(peer), 1));
}

#[test]
fn best_route_is_preferred_and_the_lesser_id_closes_the_rest() {
    use Route::{Direct, Local, Relayed};
    let table: [(&[Route], usize, &[usize]); 5] = [
        (&[Relayed, Direct], 1, &[0]),
        (&[Direct, Local], 1, &[0]),
        (&[Local, Direct, Relayed], 0, &[1, 2]),
        (&[Direct, Direct], 1, &[]),
        (&[Direct, Direct, Direct], 2, &[1]),
    ];
    for (routes, preferred, closed) in table {
        for (local, closed) in [(peer_id(1), closed), (peer_id(9), &[])] {
            let (mut peers, peer, _, now) = connected_peer(routes);
            peers.local = local;
            for (_, id) in peers.check_connections(IDENTIFY_TIMEOUT, now).ping {
                peers.on_pong(Pong { peer, connection: id, round_trip: Duration::ZERO }, now);
            }
            let last = peers.take_preferred().pop().expect("a connection is preferred");
            assert_eq!(last.id, ConnectionId::new_unchecked(preferred), "{routes:?}");
            assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now + TICK).close, [], "it has not settled");
            let closed = Vec::from_iter(closed.iter().copied().map(ConnectionId::new_unchecked));
            assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now + TICK * 2).close, closed, "{routes:?}");
        }
    }
}

#[test]
fn suspend_does_not_time_out_peers() {
    let (mut peers, peer, _, mut now) = connected_peer(&[Route::Direct]);
    peers.check_connections(IDENTIFY_TIMEOUT, now);
    now += Duration::from_secs(3600);
    assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now), pings(peer, 0), "the peer is pinged first");
    now += Duration::from_secs(3600);
    assert_eq!(
        peers.check_connections(IDENTIFY_TIMEOUT, now),
        ConnectionActions::default(),
        "the answer may not have been read yet"
    );
    assert_eq!(next_actions(&mut peers, &mut now), (redials(peer), 2));
}

#[test]
fn traffic_from_before_a_network_change_does_not_prove_liveness() {
    let moved = || {
        let (mut peers, peer, mut liveness, now) = connected_peer(&[Route::Direct]);
        peers.mark_all_suspect(now);
        assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now), pings(peer, 0));
        (peers, peer, liveness.remove(0), now)
    };
    let (mut peers, peer, liveness, mut now) = moved();
    liveness.record_received(now + TICK / 100);
    assert_eq!(next_actions(&mut peers, &mut now), (redials(peer), 1), "the data was already in flight");
    assert_eq!(next_actions(&mut peers, &mut now), (closes(0), 2));
    let (mut peers, peer, liveness, mut now) = moved();
    liveness.record_received(now + TICK * 3 / 2);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, 0), 602), "later data counts");
    let (mut peers, peer, _, mut now) = moved();
    answer(&mut peers, peer, 0, TICK / 10, now + TICK / 2);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, 0), 601), "the ping was answered");
    let (mut peers, peer, _, mut now) = moved();
    answer(&mut peers, peer, 0, TICK, now + TICK / 2);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, 0), 1), "the ping predates the change");
}

#[test]
fn foreign_peer_is_disconnected_and_never_listed() {
    let (mut peers, _watch) = table();
    let (peer, now) = (PeerId::random(), Instant::now());
    open_connection(&mut peers, peer, 1, Route::Direct, now);
    assert!(matches!(peers.on_identify(peer, &identify_info("b"), None, now), Some(IdentifyOutcome::Foreign { .. })));
    assert_eq!((peers.len(), peers.is_connected(&peer)), (0, false));
    assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now), ConnectionActions::default());
    assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now + FOREIGN_CLOSE_DELAY).close.len(), 1);
}

#[test]
fn failed_identify_does_not_close_other_connections() {
    let (mut peers, _watch) = table();
    let (peer, now) = (PeerId::random(), Instant::now());
    open_connection(&mut peers, peer, 1, Route::Direct, now);
    open_connection(&mut peers, peer, 2, Route::Direct, now);
    peers.on_unidentifiable(peer, now);
    assert!(matches!(peers.on_identify(peer, &identify_info("a"), None, now), Some(IdentifyOutcome::Member { .. })));
    assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now + FOREIGN_CLOSE_DELAY).close, []);
}
