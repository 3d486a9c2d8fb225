//! Tests of pings, connection closing and the peer table.

use libp2p::{
    core::{Endpoint, transport::PortUse},
    identity::Keypair,
};

use super::*;
use crate::protocol_name;

pub(super) fn endpoint() -> ConnectedPoint {
    ConnectedPoint::Dialer {
        address: "/ip4/10.0.0.2/tcp/4242".parse().expect("a multiaddr"),
        role_override: Endpoint::Dialer,
        port_use: PortUse::New,
    }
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
    (PeerTracker::new("a", NetTuning::default(), LivenessTracker::default(), sender), receiver)
}

const TICK: Duration = Duration::from_secs(1);

#[test]
fn a_peer_that_comes_back_has_a_new_epoch_and_keeps_its_source() {
    let (mut peers, watch) = table();
    let (peer, now) = (PeerId::random(), Instant::now());
    for round in 1..=3 {
        let (a, b) = (ConnectionId::new_unchecked(round * 2), ConnectionId::new_unchecked(round * 2 + 1));
        peers.on_established(peer, a, &endpoint(), now);
        assert!(!peers.is_connected(&peer));
        let first = peers.on_identify(peer, &identify_info("a"), Some(PeerSource::Manual), now);
        assert!(matches!(first, Some(IdentifyOutcome::Member { first: true, .. })));
        peers.on_established(peer, b, &endpoint(), now);
        let again = peers.on_identify(peer, &identify_info("a"), None, now);
        assert!(matches!(again, Some(IdentifyOutcome::Member { first: false, .. })));
        peers.publish(false, true);
        let seen = watch.borrow().peers[&peer].clone();
        assert_eq!((seen.epoch, seen.source, seen.connected), (round as u64, PeerSource::Manual, true));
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
        peers.on_established(peer, connection, &endpoint(), now);
        let listed = IncompatiblePeer { protocol: 1, version: "0.5.0".to_owned(), ip: Some([10, 0, 0, 2].into()) };
        let outcome = peers.on_identify(peer, &earlier, None, now);
        assert!(matches!(outcome, Some(IdentifyOutcome::Incompatible(found)) if found == listed));
        assert_eq!(next_actions(&mut peers, &mut now).1, 1, "it is disconnected at the next tick");
        peers.on_closed(peer, connection, now);
        peers.publish(false, true);
        assert_eq!(watch.borrow().incompatible, [(peer, listed)].into());
        assert!(watch.borrow().peers.is_empty() && watch.borrow().foreign_peers == 0);

        if is_upgraded {
            peers.on_established(peer, connection, &endpoint(), now);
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

fn pings(peer: PeerId, ids: &[ConnectionId]) -> ConnectionActions {
    ConnectionActions { close: Vec::new(), ping: ids.iter().map(|id| (peer, *id)).collect() }
}

fn closes(ids: &[ConnectionId]) -> ConnectionActions {
    ConnectionActions { close: ids.to_vec(), ping: Vec::new() }
}

/// Returns a tracker with one identified peer on connections `ids`, that peer, its liveness and the time.
fn connected_peer(ids: &[ConnectionId]) -> (PeerTracker, PeerId, Liveness, Instant) {
    let (mut peers, _) = table();
    let (peer, now) = (PeerId::random(), Instant::now());
    for id in ids {
        peers.on_established(peer, *id, &endpoint(), now);
    }
    peers.on_identify(peer, &identify_info("a"), None, now);
    let liveness = peers.liveness.get_or_create(&peer);
    liveness.record_received(now);
    (peers, peer, liveness, now)
}

#[test]
fn unidentified_peer_is_disconnected() {
    let (mut peers, _watch) = table();
    let (peer, mut now) = (PeerId::random(), Instant::now());
    let id = ConnectionId::new_unchecked(1);
    peers.on_established(peer, id, &endpoint(), now);
    assert_eq!(next_actions(&mut peers, &mut now), (closes(&[id]), 11));
}

#[test]
fn idle_peer_is_pinged_after_ten_minutes_and_closed_without_a_reply() {
    let id = ConnectionId::new_unchecked(1);
    let (mut peers, peer, liveness, mut now) = connected_peer(&[id]);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, &[id]), 601));
    // Any received data counts as a reply.
    liveness.record_received(now + TICK / 2);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, &[id]), 601));
    let round_trip = Duration::from_millis(3);
    peers.on_pong(Pong { peer, connection: id, round_trip }, now + TICK / 2);
    assert_eq!(liveness.latency(), Some(round_trip));
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, &[id]), 601));
    assert_eq!(next_actions(&mut peers, &mut now), (closes(&[id]), 11));
}

#[test]
fn unanswered_send_triggers_an_early_ping() {
    let id = ConnectionId::new_unchecked(1);
    let (mut peers, peer, liveness, mut now) = connected_peer(&[id]);
    liveness.record_sent(now + TICK * 3);
    liveness.record_received(now + TICK * 4);
    liveness.record_sent(now + TICK * 7 + TICK / 2);
    liveness.record_sent(now + TICK * 9);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, &[id]), 16));
    assert_eq!(next_actions(&mut peers, &mut now), (closes(&[id]), 11));
}

#[test]
fn each_connection_must_answer_its_own_ping() {
    let [dead, good] = [1, 2].map(ConnectionId::new_unchecked);
    let (mut peers, peer, liveness, mut now) = connected_peer(&[dead, good]);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, &[dead, good]), 601));
    liveness.record_received(now + TICK);
    peers.on_pong(Pong { peer, connection: good, round_trip: TICK }, now + TICK);
    assert_eq!(next_actions(&mut peers, &mut now), (closes(&[dead]), 11));
}

#[test]
fn suspend_does_not_time_out_peers() {
    let id = ConnectionId::new_unchecked(1);
    let (mut peers, peer, _, mut now) = connected_peer(&[id]);
    peers.check_connections(IDENTIFY_TIMEOUT, now);
    now += Duration::from_secs(3600);
    assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now), pings(peer, &[id]), "the peer is pinged first");
    now += Duration::from_secs(3600);
    assert_eq!(
        peers.check_connections(IDENTIFY_TIMEOUT, now),
        ConnectionActions::default(),
        "the answer may not have been read yet"
    );
    assert_eq!(next_actions(&mut peers, &mut now), (closes(&[id]), 11));
}

#[test]
fn traffic_from_before_a_network_change_does_not_prove_liveness() {
    let id = ConnectionId::new_unchecked(1);
    let moved = || {
        let (mut peers, peer, liveness, now) = connected_peer(&[id]);
        peers.mark_all_suspect();
        assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now), pings(peer, &[id]));
        (peers, peer, liveness, now)
    };
    let pong = |peer, round_trip| Pong { peer, connection: id, round_trip };
    let (mut peers, _, liveness, mut now) = moved();
    liveness.record_received(now + TICK / 100);
    assert_eq!(next_actions(&mut peers, &mut now), (closes(&[id]), 3), "the data was already in flight");
    let (mut peers, peer, liveness, mut now) = moved();
    liveness.record_received(now + TICK * 3 / 2);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, &[id]), 602), "later data counts");
    let (mut peers, peer, _, mut now) = moved();
    peers.on_pong(pong(peer, TICK / 10), now + TICK / 2);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, &[id]), 601), "the ping was answered");
    let (mut peers, peer, _, mut now) = moved();
    peers.on_pong(pong(peer, TICK), now + TICK / 2);
    assert_eq!(next_actions(&mut peers, &mut now), (pings(peer, &[id]), 1), "the ping predates the change");
}

#[test]
fn foreign_peer_is_disconnected_and_never_listed() {
    let (mut peers, _watch) = table();
    let (peer, now) = (PeerId::random(), Instant::now());
    peers.on_established(peer, ConnectionId::new_unchecked(1), &endpoint(), now);
    assert!(matches!(peers.on_identify(peer, &identify_info("b"), None, now), Some(IdentifyOutcome::Foreign { .. })));
    assert_eq!((peers.len(), peers.is_connected(&peer)), (0, false));
    assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now), ConnectionActions::default());
    assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now + FOREIGN_CLOSE_DELAY).close.len(), 1);
}
#[test]
fn failed_identify_does_not_close_other_connections() {
    let (mut peers, _watch) = table();
    let (peer, now) = (PeerId::random(), Instant::now());
    peers.on_established(peer, ConnectionId::new_unchecked(1), &endpoint(), now);
    peers.on_established(peer, ConnectionId::new_unchecked(2), &endpoint(), now);
    peers.on_unidentifiable(peer, now);
    assert!(matches!(peers.on_identify(peer, &identify_info("a"), None, now), Some(IdentifyOutcome::Member { .. })));
    assert_eq!(peers.check_connections(IDENTIFY_TIMEOUT, now + FOREIGN_CLOSE_DELAY).close, []);
}
