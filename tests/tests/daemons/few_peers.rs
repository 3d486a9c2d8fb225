//! Tests networks that have fewer machines than the wanted number of copies. The missing copies must not create a
//! backlog, so that the cost of an add does not grow with the stored content.

use std::{fs, path::Path};

use p2p_tests::process::{
    Cluster, Daemon, ScratchDir,
    evil::{EvilPeer, Tactic},
    forge::Chunks,
    tree, utf8,
};

use super::NODE;

/// Chunks in the large file that is added between the two measurements.
const LARGE_FILE_CHUNKS: usize = 4000;
/// Size of a small file, whose single chunk is sent without an offer.
const SMALL_FILE_BYTES: usize = 10_000;

/// Adds four small files. Returns the number of chunks offered, renewed or queried at the peer, and the bytes
/// transferred in both directions.
#[track_caller]
fn measure_small_adds(node: &Daemon, other: &EvilPeer, directory: &Path, seed: u64) -> (u64, u64) {
    let bytes = || {
        let transfers = node.status()["transfers"].take();
        ["sent_bytes", "received_bytes"]
            .map(|direction| transfers[direction].as_u64().expect("a number"))
            .iter()
            .sum::<u64>()
    };
    let (before, bytes_before) = (other.request_stats().for_peer(node.peer_id()), bytes());
    for number in 0..4 {
        let file = directory.join(format!("{seed}-{number}"));
        fs::write(&file, tree::seeded_bytes(seed + number, SMALL_FILE_BYTES)).expect("write file");
        let added = node.add(&file);
        assert_eq!(added["replicas"], serde_json::json!({"wanted": 3, "min": 2}), "{added}");
    }
    let after = other.request_stats().for_peer(node.peer_id());
    let requested = after.offered + after.renewed + after.queried - before.offered - before.renewed - before.queried;
    (requested, bytes() - bytes_before)
}

#[test]
fn node_with_zero_capacity_adds_to_its_peers() {
    let cluster = Cluster::start(NODE, 2);
    let laptop = NODE.daemon().capacity("0").bootstrap(&cluster[0]).start();
    laptop.wait_for_peers(2);
    let work = ScratchDir::new("laptop");
    let tree = work.join("tree");
    tree::generate(&tree, 530, 20);
    let added = laptop.json(["add", "--name", "documents", utf8(&tree)]);
    assert_eq!(added["replicas"], serde_json::json!({"wanted": 3, "min": 2}), "{added}");
    assert_eq!(laptop.status()["chunks"], 0);
    laptop.assert_serves("documents", &tree);
    drop(laptop);
    cluster[1].assert_serves("documents", &tree);

    let alone = NODE.daemon().capacity("0").start();
    alone.run_json(["add", utf8(&tree)]).failure(6, "refused");
}

#[test]
fn add_traffic_does_not_grow_with_stored_chunks() {
    let node = NODE.daemon().start();
    // This peer acknowledges and counts every request.
    let other = EvilPeer::start("main", &[&node], Tactic::Acknowledge, Chunks::new());
    other.wait_until_known_by(&node, 0);
    let work = ScratchDir::new("few-peers");
    let (first, first_bytes) = measure_small_adds(&node, &other, work.path(), 510);
    let many = work.join("many");
    tree::write_random(&many, 502, LARGE_FILE_CHUNKS as u64 * 1024);
    let added = node.json(["add", utf8(&many), "--chunker", "size-1024"]);
    assert!(added["chunks"].as_u64().expect("a number") > LARGE_FILE_CHUNKS as u64, "{added}");
    assert!(
        other.request_stats().for_peer(node.peer_id()).offered > LARGE_FILE_CHUNKS as u64,
        "every chunk must be offered"
    );
    let (later, later_bytes) = measure_small_adds(&node, &other, work.path(), 520);
    println!(
        "{first} chunks asked about and {first_bytes} bytes with nothing, {later} and {later_bytes} with {LARGE_FILE_CHUNKS}"
    );
    assert!(
        (4..=8).contains(&first) && later <= first,
        "{later} chunks in requests, against {first} with an empty store"
    );
    // The total covers four files and their framing, and may include an extra handshake.
    assert!(
        first_bytes > 4 * SMALL_FILE_BYTES as u64 && later_bytes <= first_bytes + 1000,
        "{later_bytes} bytes transferred, against {first_bytes} with an empty store"
    );
}
