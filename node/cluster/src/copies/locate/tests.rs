//! Tests of peer tracking, handshakes and DHT lookups per keyspace region.

use p2p_node_net::simulated::SimulatedNetwork;
use p2p_protocol::{
    Chunk, Codec,
    placement::{KeyedPeer, closest},
};

use super::*;
use crate::fixture::{AMPLE_CAPACITY, ServeChunks as _, eventually, peer};

fn hash(seed: u32) -> Multihash {
    Chunk::new(Codec::Raw, seed.to_be_bytes().to_vec()).expect("it is short").cid().hash
}

#[tokio::test(start_paused = true)]
async fn storing_peers_are_ranked_and_counted_as_they_come_and_go() {
    let fabric = SimulatedNetwork::default();
    let (network, _, transfer) = fabric.serve(1, AMPLE_CAPACITY).await;
    let locate = LocateService::start(network, transfer, true, &TaskGroup::detached());
    locate.discovered().await;
    assert_eq!((locate.reachable(), locate.seen(), locate.missing()), (0, 1, vec![]));
    assert_eq!(locate.ranked(&hash(1), usize::MAX).await, [peer(1)]);
    let mut changes = locate.changes();
    let _two = fabric.serve(2, AMPLE_CAPACITY).await;
    let _client = fabric.serve(3, 0).await;
    eventually("the storing one is known", || locate.reachable() == 1).await;
    assert!(changes.has_changed().expect("it lives"));
    changes.mark_unchanged();
    eventually("the client was greeted", || lock(&locate.shared.table).is_connected(&peer(3))).await;
    assert_eq!((locate.reachable(), locate.seen()), (1, 2), "a client is not counted");
    for seed in 0..20 {
        let ranked = locate.ranked(&hash(seed), usize::MAX).await;
        let key = Key::from(&hash(seed));
        assert_eq!(ranked.len(), 2);
        assert!(Key::from(&ranked[0]).distance(&key) < Key::from(&ranked[1]).distance(&key));
    }
    fabric.take_offline(peer(2));
    eventually("it is gone", || locate.reachable() == 0).await;
    assert!(changes.has_changed().expect("it lives"));
    assert_eq!((locate.seen(), locate.missing()), (2, vec![peer(2)]));
    tokio::time::sleep(Duration::from_secs(3590)).await;
    assert_eq!(locate.seen(), 2);
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!((locate.seen(), locate.missing()), (1, vec![]));
    fabric.bring_online(peer(2));
    eventually("it is back", || locate.reachable() == 1).await;
    assert_eq!(fabric.lookups(), 0, "all peers are known: no lookup");
}

#[tokio::test(start_paused = true)]
async fn at_startup_reads_use_online_peers_and_adds_wait_for_discovery() {
    let fabric = SimulatedNetwork::default();
    let (network, _, transfer) = fabric.serve(1, AMPLE_CAPACITY).await;
    fabric.set_discovered(peer(1), false);
    let locate = LocateService::start(network, transfer, true, &TaskGroup::detached());
    let started = Instant::now();
    let reader = locate.clone();
    let reading = tokio::spawn(async move { reader.first_sources(&hash(1), 9).await });
    tokio::time::sleep(4 * QUIET_PERIOD).await;
    assert!(!reading.is_finished(), "no peer is there");
    let _two = fabric.serve(2, AMPLE_CAPACITY).await;
    assert_eq!(reading.await.expect("it does not panic").len(), 2);
    assert!(started.elapsed() < DISCOVERY_TIMEOUT, "it waited for a machine that is off");
    locate.discovered().await;
    assert!(started.elapsed() >= DISCOVERY_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn restored_peers_count_as_seen_for_an_hour() {
    let fabric = SimulatedNetwork::default();
    let (network, _, transfer) = fabric.serve(1, AMPLE_CAPACITY).await;
    let locate = LocateService::start(network, transfer, true, &TaskGroup::detached());
    let minutes = |count: u64| Duration::from_secs(60 * count);
    locate.restore_peers([
        (peer(2), minutes(0)),
        (peer(3), minutes(50)),
        (peer(4), minutes(61)),
        (peer(5), minutes(1)),
    ]);
    assert_eq!((locate.reachable(), locate.seen(), locate.missing().len()), (0, 4, 3));
    assert_eq!(locate.ranked(&hash(1), usize::MAX).await, [peer(1)], "none of them is here to take a chunk");
    let _two = fabric.serve(2, AMPLE_CAPACITY).await;
    let _no_longer = fabric.serve(5, 0).await;
    eventually("both were greeted", || locate.missing() == [peer(3)]).await;
    assert_eq!((locate.last_seen(), locate.seen()), (BTreeMap::from([(peer(2), minutes(0))]), 3));
    tokio::time::sleep(minutes(11)).await;
    assert_eq!((locate.missing(), locate.seen()), (vec![], 2));
}

#[tokio::test(start_paused = true)]
async fn sparse_network_needs_one_lookup_per_region() {
    let fabric = SimulatedNetwork::sparse();
    let mut others = Vec::new();
    for seed in 2..62 {
        others.push(fabric.serve(seed, AMPLE_CAPACITY).await);
    }
    let (network, _, transfer) = fabric.serve(1, AMPLE_CAPACITY).await;
    let locate = LocateService::start(network, transfer, true, &TaskGroup::detached());
    let all: Vec<KeyedPeer> = (1..62).map(|seed| KeyedPeer::from(peer(seed))).collect();
    for seed in 0..400 {
        let ranked = locate.ranked(&hash(seed), usize::MAX).await;
        assert_eq!(ranked[..3], closest(&Key::from(&hash(seed)), &all, 3), "chunk {seed}");
    }
    let lookups = fabric.lookups();
    assert!(lookups < 30, "{lookups} lookups for 400 chunks among 61 peers");
    // A region is looked up again when one of its peers disconnects.
    let nearest = closest(&Key::from(&hash(1)), &all[1..], 1)[0];
    let seed = (2..62).find(|seed| peer(*seed) == nearest).expect("it is one of them");
    fabric.take_offline(peer(seed));
    eventually("it is gone", || !lock(&locate.shared.table).is_connected(&nearest)).await;
    let ranked = locate.ranked(&hash(1), usize::MAX).await;
    assert!(!ranked.contains(&nearest));
    let left: Vec<KeyedPeer> = all.into_iter().filter(|candidate| candidate.peer != nearest).collect();
    assert_eq!(ranked[..3], closest(&Key::from(&hash(1)), &left, 3));
    assert_eq!(fabric.lookups(), lookups + 1);
}

#[tokio::test(start_paused = true)]
async fn status_changes_are_announced_promptly() {
    let fabric = SimulatedNetwork::default();
    let (network, _, transfer) = fabric.serve(1, AMPLE_CAPACITY).await;
    let one = LocateService::start(network, transfer, true, &TaskGroup::detached());
    let (network, store, transfer) = fabric.serve(2, 100 * 1024).await;
    transfer.set_label(Label::new("nas"));
    let two = LocateService::start(network, transfer.clone(), true, &TaskGroup::detached());
    eventually("they know each other", || (one.reachable(), two.reachable()) == (1, 1)).await;
    assert_eq!(one.label(&peer(2)), Some(Label::new("nas")));
    assert_eq!((two.label(&peer(2)), two.label(&peer(1))), (Some(Label::new("nas")), None));
    let began = Instant::now();
    let status = |full, draining| {
        vec![(
            peer(2),
            true,
            PeerFlags {
                storing: true,
                full,
                failing: false,
                draining,
                indexes_all: false,
                location: p2p_protocol::site::Location::UNKNOWN,
            },
        )]
    };
    assert_eq!(one.storing(), status(false, false));
    let mut changes = one.changes();
    changes.mark_unchanged();
    for seed in 0..60_u32 {
        let chunk = crate::copies::noise_chunk(seed, 1604);
        // The last puts fail because the store is full.
        let _ = store.put(chunk).await;
    }
    eventually("it says that it is full", || one.storing() == status(true, false)).await;
    assert!(changes.has_changed().expect("it lives"));
    two.set_draining(true);
    transfer.set_label(Label::new("old nas"));
    eventually("it says that it leaves", || one.storing() == status(true, true)).await;
    eventually("and its other name", || one.label(&peer(2)) == Some(Label::new("old nas"))).await;
    assert_eq!((one.reachable(), one.seen()), (0, 1), "a draining peer is not counted");
    assert_eq!(one.ranked(&hash(1), 9).await, [peer(1)]);
    assert_eq!(one.sources(&hash(1), 9).await.len(), 2, "a draining peer is still a source");
    assert_eq!(two.ranked(&hash(1), 9).await, [peer(1)], "a draining node does not rank itself");
    two.set_draining(false);
    eventually("it stays", || one.storing() == status(true, false)).await;
    assert!(began.elapsed() < Duration::from_secs(600), "long before the periodic refresh");
}

/// A session opened between two status changes carries the intermediate status. The peer must still receive the final
/// status, because its next periodic refresh is an hour later.
#[tokio::test(start_paused = true)]
async fn peer_greeted_between_two_changes_receives_the_latest_status() {
    let fabric = SimulatedNetwork::default();
    let (network, _, transfer) = fabric.serve(2, AMPLE_CAPACITY).await;
    let two = LocateService::start(network, transfer, true, &TaskGroup::detached());
    tokio::time::sleep(Duration::from_secs(2)).await;
    let changed_at = Instant::now();
    two.set_draining(true);
    // The change is announced while there are no peers.
    tokio::time::sleep(Duration::from_millis(50)).await;
    two.set_draining(false);
    let (network, _, transfer) = fabric.serve(1, AMPLE_CAPACITY).await;
    let one = LocateService::start(network, transfer, true, &TaskGroup::detached());
    eventually("the peer is greeted as not draining", || one.reachable() == 1).await;
    assert!(changed_at.elapsed() < Duration::from_secs(1), "before the next announcement");
    two.set_draining(true);
    eventually("the peer is reported as leaving", || one.reachable() == 0).await;
    assert!(changed_at.elapsed() < Duration::from_secs(600), "long before the periodic refresh");
}

/// Builds a service and a driver that the test steps by hand, without a state machine.
async fn manual_driver(fabric: &SimulatedNetwork) -> (LocateService, HandshakeDriver) {
    let (network, _, transfer) = fabric.serve(1, AMPLE_CAPACITY).await;
    let table = Mutex::new(LocateTable::new(network.local(), true));
    let peers = network.peers();
    let (settled, settled_seen) = watch::channel(false);
    let (changes, changes_seen) = watch::channel(0);
    let (started, lookup_lock) = (Instant::now(), tokio::sync::Mutex::default());
    let shared = Arc::new(LocateInner {
        network,
        transfer,
        started,
        table,
        remembered_labels: Mutex::default(),
        lookup_lock,
        changes,
    });
    let locate = LocateService { shared: shared.clone(), settled: settled_seen, changes: changes_seen };
    let (sender, incoming) = mpsc::channel(1);
    // The test does not use this channel.
    drop(sender);
    let mut handle = None;
    TaskGroup::detached().spawn("following", |worker| {
        handle = Some(worker);
        std::future::ready(())
    });
    let (early, inputs, running) = (Vec::new(), VecDeque::new(), FuturesUnordered::new());
    let worker = handle.expect("a worker is listed at once");
    (locate, HandshakeDriver { shared, peers, incoming, early, inputs, running, settled, worker })
}

#[tokio::test(start_paused = true)]
async fn latest_handshake_supersedes_buffered_handshake() {
    let fabric = SimulatedNetwork::default();
    let (locate, mut driver) = manual_driver(&fabric).await;
    let (_network, _, transfer) = fabric.serve(9, AMPLE_CAPACITY).await;
    let handshake = |draining| PeerHandshake { storing: true, full: false, draining, ..transfer.own_handshake() };
    let counts = |locate: &LocateService, other| {
        let storing = locate.storing();
        storing.iter().find(|(known, ..)| *known == peer(other)).map(|(_, _, status)| !status.draining)
    };
    // One handshake arrives before the peer is identified and one after.
    driver.on_handshake(peer(2), handshake(false));
    let _two = fabric.serve(2, AMPLE_CAPACITY).await;
    eventually("it is connected", || driver.shared.epoch(&peer(2)).is_some()).await;
    driver.on_handshake(peer(2), handshake(true));
    driver.on_peers_changed();
    assert_eq!(counts(&locate, 2), Some(false), "it leaves");
    // Both handshakes arrive before the peer is identified.
    [false, true].into_iter().for_each(|draining| driver.on_handshake(peer(3), handshake(draining)));
    // The private field is inspected, because this memory bound has no observable behaviour.
    assert_eq!(driver.early.len(), 1, "one buffered greeting per peer");
    let _three = fabric.serve(3, AMPLE_CAPACITY).await;
    eventually("it is connected", || driver.shared.epoch(&peer(3)).is_some()).await;
    driver.on_peers_changed();
    assert_eq!(counts(&locate, 3), Some(false), "it leaves");
    // The reply to a requested handshake arrives before the buffered handshake is processed.
    driver.on_handshake(peer(4), handshake(true));
    let _four = fabric.serve(4, AMPLE_CAPACITY).await;
    eventually("it is connected", || driver.shared.epoch(&peer(4)).is_some()).await;
    let epoch = driver.shared.epoch(&peer(4)).expect("it is connected");
    driver.execute(HandshakeRequest { peer: peer(4), epoch, refresh: false });
    let answer = driver.running.next().await.expect("it is under way");
    driver.running.push(futures::future::ready(answer).boxed());
    driver.peers.mark_unchanged();
    driver.inputs.clear();
    assert!(
        matches!(driver.next_input().await, Some(HandshakeInput::Greeted { peer: answered, .. }) if answered == peer(4))
    );
    driver.on_peers_changed();
    assert_eq!(counts(&locate, 4), Some(true), "it stays");
}
