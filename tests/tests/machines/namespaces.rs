//! Tests zero-configuration discovery and network partitions, using daemons with mDNS in bridged network namespaces.
//!
//! Needs root and iproute2. Without them every test is reported as ignored, with the reason.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use libtest_mimic::Trial;
use p2p_tests::process::{
    Daemon, ScratchDir, TIMEOUT,
    namespace::{IpVersion, Lan, trial},
    placement, text, tree, utf8,
    wait::check,
    wait_until,
};
use serde_json::Value;

use crate::NODE;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("namespaces::partitioned_sides_keep_working_and_heal_without_redundant_transfers", partition_and_heal),
        trial("namespaces::three_machines_connect_and_share_without_configuration", || {
            discover_and_share(IpVersion::V4)
        }),
        trial("namespaces::ipv6_only_machines_connect_and_share", || discover_and_share(IpVersion::V6)),
        trial("namespaces::unplugged_machine_catches_up", unplug_and_catch_up),
        trial("namespaces::different_networks_on_one_lan_never_mix", different_networks),
    ]
}

/// Starts a daemon as a user would, without listen or bootstrap addresses. Only the capacity is limited.
fn start(lan: &Lan, index: usize, more: &[&str]) -> Daemon {
    let options = NODE.daemon().listen::<String>([]).mdns().arguments(more.iter().copied());
    lan.on(index, options).start()
}

fn discover_and_share(ip_version: IpVersion) {
    let lan = Lan::new(3, ip_version);
    let nodes: Vec<_> = (0..3).map(|index| start(&lan, index, &[])).collect();
    for node in &nodes {
        // Discovery takes seconds on an idle machine, but the test does not assert its speed.
        node.wait_for_peers(2);
        let sources: Vec<_> = node.json_lines(["peers"]);
        assert!(sources.iter().any(|peer| peer["source"] == "mdns" || peer["source"] == "incoming"), "{sources:?}");
        let prefix = if ip_version == IpVersion::V4 { "/ip4/10.94.0." } else { "/ip6/fd94::" };
        assert!(node.listen().iter().any(|address| address.starts_with(prefix)), "{:?}", node.listen());
    }
    let sources: Vec<_> = nodes.iter().flat_map(|node| node.json_lines(["peers"])).collect();
    assert!(sources.iter().any(|peer| peer["source"] == "mdns"), "no peer was found by mDNS: {sources:?}");

    let work = ScratchDir::new("namespaces");
    let source = work.join("tree");
    tree::generate(&source, 1, 20);
    let added = nodes[0].add(&source);
    assert_eq!(added["replicas"]["min"], 3, "{added}");
    let cid = added["cid"].as_str().expect("a root");
    for (index, node) in nodes.iter().enumerate().skip(1) {
        let copy = work.join(format!("copy-{index}"));
        node.get(cid, &copy);
        tree::assert_same(&source, &copy);
    }
}

fn unplug_and_catch_up() {
    let lan = Lan::new(3, IpVersion::V4);
    let nodes: Vec<_> = (0..3).map(|index| start(&lan, index, &[])).collect();
    nodes.iter().for_each(|node| node.wait_for_peers(2));

    lan.unplug(2);
    let work = ScratchDir::new("cut");
    let file = work.join("while-away");
    tree::write_random(&file, 7, 3 << 20);
    let output = nodes[0].run_json(["add".as_ref(), file.as_os_str()]);
    // One of the three storing peers seen within the hour is offline, so the file is stored with a copy missing.
    let lines = output.expect_code(5).json_lines();
    let added = lines.iter().find(|line| line.get("cid").is_some()).expect("a line with the CID").clone();
    let cid = added["cid"].as_str().expect("a root").to_owned();
    // Unanswered requests mark the unplugged node as offline. That node notices too, when it attempts a catalogue sync.
    nodes[0].wait_for_peers(1);
    nodes[2].wait_for_peers(0);

    lan.plug_in(2);
    nodes.iter().for_each(|node| node.wait_for_peers(2));
    wait_until("the reconnected machine lists the file", TIMEOUT, || {
        let lines = nodes[2].json_lines(["ls"]);
        check(lines.iter().any(|line| line["cid"] == cid.as_str()), format!("{lines:?}"))
    });
    wait_until("the missing copies are made", TIMEOUT, || {
        let stat = nodes[1].json(["stat", &cid]);
        check(stat["replicas"]["min"] == 3, stat)
    });
    let copy = work.join("copy");
    nodes[2].get(&cid, &copy);
    tree::assert_same(&file, &copy);
}

/// The changes that one side made during a partition.
struct PartitionSide {
    /// Root of the added file.
    root: String,
    file: PathBuf,
    /// Chunks of the removed file.
    removed: Vec<String>,
}

fn partition_and_heal() {
    const NODES: usize = 6;
    let lan = Lan::new(NODES, IpVersion::V4);
    // The partition ends within the repair delay, so only missing copies move afterwards. The grace period outlasts an
    // add that waits for unreachable peers.
    let settings = ["--repair-delay", "5m", "--gc-grace", "30s"];
    let nodes: Vec<_> = (0..NODES).map(|index| start(&lan, index, &settings)).collect();
    nodes.iter().for_each(|node| node.wait_for_peers(NODES - 1));
    let work = ScratchDir::new("halves");
    let before = work.join("before");
    tree::write_random(&before, 21, 6 << 20);
    // With four copies on six nodes, each half holds every chunk.
    let four = ["add", utf8(&before), "--replicas", "4"];
    let common = text(&nodes[0].json(four)["cid"]);
    let to_remove: Vec<_> = [0, 3]
        .into_iter()
        .map(|index| nodes[index].add_random(&work.join(format!("doomed-{index}")), 22 + index as u64, 2 << 20))
        .collect();
    let to_remove_chunks: Vec<_> = to_remove.iter().map(|root| placement::chunks(&nodes[1], root)).collect();
    nodes.iter().for_each(|node| wait_for_listing(node, &common, true));

    lan.partition(&[3, 4, 5]);
    let sides: Vec<PartitionSide> = [0, 3]
        .into_iter()
        .map(|first| {
            let file = work.join(format!("while-apart-{first}"));
            // The add tries unreachable peers first and then falls back to all nodes of this side.
            let root = nodes[first].add_random_best_effort(&file, 30 + first as u64, 4 << 20);
            nodes[first].wait_for_peers(2);
            nodes[first + 1].assert_serves(&root, &file);
            nodes[first + 2].assert_serves(&common, &before);
            let output = nodes[first].run(["rm", &to_remove[first / 3]]);
            assert!(matches!(output.code, 0 | 5), "{output}");
            nodes[first..first + 3].iter().for_each(|node| wait_for_listing(node, &to_remove[first / 3], false));
            PartitionSide { root, file, removed: to_remove_chunks[first / 3].clone() }
        })
        .collect();
    // Neither side has seen the other's changes.
    wait_for_listing(&nodes[0], &sides[1].root, false);
    wait_for_listing(&nodes[3], &to_remove[0], true);

    let expected = [(common.as_str(), 4), (&sides[0].root, 3), (&sides[1].root, 3)];
    let chunks: Vec<(Value, usize)> = expected
        .iter()
        .zip([0, 0, 3])
        .flat_map(|((root, copies), at)| {
            let placement = nodes[at].json(["stat", root])["placement"].as_array().cloned().unwrap_or_default();
            placement.into_iter().map(|row| (row, *copies))
        })
        .collect();
    assert_eq!(chunks.len(), 7 + 5 + 5);
    let ids: Vec<&str> = nodes.iter().map(Daemon::peer_id).collect();
    let stores: Vec<_> = nodes.iter().map(placement::local_chunks).collect();
    let missing_copies = |row: &Value, copies| {
        let cid = text(&row["cid"]);
        let replica_set = placement::closest(&cid, ids.iter().copied(), copies);
        (0..NODES).filter(|index| replica_set.contains(&ids[*index]) && !stores[*index].contains_key(&cid)).count()
            as u64
    };
    let missing: u64 =
        chunks.iter().map(|(row, copies)| missing_copies(row, *copies) * row["size"].as_u64().expect("a size")).sum();
    let received =
        || nodes.iter().map(|node| node.status()["transfers"]["received_bytes"].as_u64().expect("bytes")).sum();
    let received_before: u64 = received();

    lan.rejoin(&[3, 4, 5]);
    nodes.iter().for_each(|node| node.wait_for_peers(NODES - 1));
    wait_until("the catalogues converge", TIMEOUT * 3, || {
        let all: Vec<BTreeSet<String>> = nodes.iter().map(entries).collect();
        check(all.iter().all(|entries| *entries == all[0] && entries.len() == 3), format!("{all:?}"))
    });
    for (copies, cids) in [(4, &chunks[..7]), (3, &chunks[7..])] {
        let cids: Vec<String> = cids.iter().map(|(row, _)| text(&row["cid"])).collect();
        wait_until("every copy is where it belongs", TIMEOUT * 3, || {
            let wrong = placement::misplaced(&nodes, &cids, copies);
            check(wrong.is_empty(), format!("{wrong:?}"))
        });
    }
    wait_until("the removed files are freed on both sides", TIMEOUT * 3, || {
        let left = nodes.iter().map(placement::local_chunks).enumerate().find_map(|(index, held)| {
            let removed = sides.iter().flat_map(|side| &side.removed);
            removed.into_iter().find(|chunk| held.contains_key(*chunk)).map(|chunk| format!("{chunk} is at {index}"))
        });
        check(left.is_none(), format!("{left:?}"))
    });
    let moved: u64 = received() - received_before;
    println!("two_halves: missing={missing} moved={moved}");
    assert!(missing > 0, "the partition must leave some copies missing");
    // The margin covers handshakes, requests and offers.
    assert!(moved < missing + missing / 20 + 200_000, "{moved} bytes for {missing} that were missing");
    for node in &nodes {
        node.assert_serves(&common, &before);
        sides.iter().for_each(|side| node.assert_serves(&side.root, &side.file));
    }
}

fn entries(node: &Daemon) -> BTreeSet<String> {
    node.json_lines(["ls"])
        .iter()
        .map(|line| format!("{} {} {}", line["cid"], line["publisher"], line["version"]))
        .collect()
}

/// Waits until the presence of `root` in a node's catalogue equals `listed`.
#[track_caller]
fn wait_for_listing(node: &Daemon, root: &str, listed: bool) {
    wait_until("the catalogue reflects the change", TIMEOUT, || {
        let entries = entries(node);
        check(entries.iter().any(|entry| entry.contains(root)) == listed, format!("{entries:?}"))
    });
}

fn different_networks() {
    let lan = Lan::new(3, IpVersion::V4);
    let one = start(&lan, 0, &["--network", "one"]);
    let two = start(&lan, 1, &["--network", "two"]);
    let other_one = start(&lan, 2, &["--network", "one"]);
    one.wait_for_peers(1);
    other_one.wait_for_peers(1);
    // The two nodes of one network have connected, so discovery has also found and ignored the third.
    for node in [&one, &other_one] {
        assert!(node.json_lines(["peers"]).iter().all(|peer| peer["peer_id"] != two.peer_id()));
    }
    wait_until("the other network stays alone", Duration::from_secs(10), || {
        let status = two.status();
        check(status["known_peers"] == 0 && status["peers"] == 0, status)
    });
}
