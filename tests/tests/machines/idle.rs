//! Tests the traffic of an idle network and of a restart, and the detection of a vanished machine. `cargo benchmark
//! idle` measures that traffic at realistic size and duration.
//!
//! Needs root and iproute2. Without them every test is reported as ignored, with the reason.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use libtest_mimic::Trial;
use p2p_tests::process::{
    Daemon, ScratchDir,
    namespace::{IpVersion, Lan, trial},
    tree,
    wait::check,
    wait_until,
};

use crate::NODE;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("idle::idle_network_and_restarts_cause_little_traffic", idle_traffic),
        trial("idle::vanished_machine_is_detected_on_use", vanished),
    ]
}

/// Measures six daemons on the loopback interface of a namespace without other traffic.
fn idle_traffic() {
    const NODES: usize = 6;
    const MAX_IDLE_BYTES_PER_SECOND: u64 = 1000;
    let lan = Lan::new(1, IpVersion::V4);
    let mut nodes: Vec<Daemon> = Vec::new();
    for _ in 0..NODES {
        // The first node founds this network. With a join code, all nodes would search for their inviter for ten
        // minutes.
        let mut options = lan.on(0, NODE.daemon().network("idle"));
        if let Some(first) = nodes.first() {
            options = options.bootstrap(first);
        }
        nodes.push(options.start());
    }
    nodes.iter().for_each(|node| node.wait_for_peers(NODES - 1));
    // Catalogue sync and all but one of the initial discovery rounds finish within this time.
    sleep(Duration::from_secs(15));

    let window = Duration::from_secs(30);
    let sent = || lan.sent_bytes(0, "lo");
    let before = sent();
    sleep(window);
    let idle_bytes = sent() - before;
    // The expected traffic is one catalogue comparison per node and minute (1.5 KB each) and at most one discovery
    // round (15 KB). Pings every 5 s alone would take 150 KB.
    assert!(idle_bytes < MAX_IDLE_BYTES_PER_SECOND * window.as_secs(), "{idle_bytes} bytes in {window:?}");

    // The totals include all headers, even the 14 link-layer bytes per packet.
    let mut costs = Vec::new();
    for node in &mut nodes[1..] {
        node.keep_addresses();
        let (before, started) = (sent(), Instant::now());
        node.restart();
        node.wait_for_peers(NODES - 1);
        sleep(Duration::from_secs(8));
        // The other nodes keep sending their idle traffic, for as long as the restart happens to take.
        let background = MAX_IDLE_BYTES_PER_SECOND * started.elapsed().as_secs();
        costs.push((sent() - before).saturating_sub(background) / (NODES as u64 - 1));
    }
    // Simultaneous dials and discovery rounds add to some restarts, so the bound is on the median.
    costs.sort_unstable();
    assert!(costs[costs.len() / 2] < 10_000, "bytes per neighbour for each restart: {costs:?}");
}

/// Unplugs a machine, so that no packet tells its peers that it is gone.
fn vanished() {
    let lan = Lan::new(4, IpVersion::V4);
    let nodes: Vec<_> = (0..4)
        .map(|index| lan.on(index, NODE.daemon().listen::<String>([]).mdns().arguments(["--replicas", "2"])).start())
        .collect();
    nodes.iter().for_each(|node| node.wait_for_peers(3));
    let work = ScratchDir::new("vanished");
    let file = work.join("file");
    let cid = nodes[0].add_random(&file, 3, 12 << 20);
    let stat = nodes[0].json(["stat", &cid]);
    let holds = |node: &Daemon| stat["holders"][node.peer_id()].as_u64().unwrap_or_default();
    // The adding node holds everything. Of the other nodes, the largest holder vanishes and another reads.
    let victim = (1..4).max_by_key(|index| holds(&nodes[*index])).expect("not empty");
    assert!(holds(&nodes[victim]) > 0, "{stat}");
    let reader = (1..4).find(|index| *index != victim).expect("another node");

    lan.unplug(victim);
    let copy = work.join("copy");
    nodes[reader].get(&cid, &copy);
    tree::assert_same(&file, &copy);
    wait_until("the reader has disconnected the vanished machine", Duration::from_secs(60), || {
        let peers = nodes[reader].json_lines(["peers"]);
        check(peers.iter().all(|peer| peer["peer_id"] != nodes[victim].peer_id()), format!("{peers:?}"))
    });
}
