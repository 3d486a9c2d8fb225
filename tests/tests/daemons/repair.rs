//! Tests automatic repair and garbage collection after machines are lost, wiped or restarted and after files are
//! removed.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use p2p_tests::process::{
    Cluster, Daemon, ScratchDir,
    placement::{self, chunks_by_node},
    text, tree, utf8,
    wait::check,
    wait_until,
};

use super::NODE;

const K: usize = 3;
/// Long enough for a repair delay, a grace period and a range scan in sequence.
const LONG_TIMEOUT: Duration = Duration::from_secs(400);
/// Name of the identity file.
const IDENTITY: &str = "identity.key";

/// Returns the chunks that `stat` lists for `root`.
fn chunks(node: &Daemon, root: &str) -> Vec<String> {
    placement::chunks(node, root)
}

/// Waits until each chunk is on its k nearest nodes, or on all nodes if there are fewer.
#[track_caller]
fn wait_for_placement(nodes: &[Daemon], chunks: &[String]) {
    let ids: Vec<&str> = nodes.iter().map(Daemon::peer_id).collect();
    wait_until("every chunk is on its k closest", LONG_TIMEOUT, || {
        let held: Vec<BTreeSet<String>> =
            nodes.iter().map(|node| placement::local_chunks(node).into_keys().collect()).collect();
        let missing = chunks.iter().find(|chunk| {
            let closest = placement::closest(chunk, ids.iter().copied(), K);
            !nodes.iter().zip(&held).all(|(node, held)| !closest.contains(&node.peer_id()) || held.contains(*chunk))
        });
        check(missing.is_none(), format!("{missing:?}"))
    });
}

#[track_caller]
fn assert_get_matches(node: &Daemon, root: &str, original: &Path, work: &ScratchDir, name: &str) {
    let copy = work.join(name);
    node.get(root, &copy);
    tree::assert_same(original, &copy);
}

#[test]
fn content_survives_losing_four_of_seven_machines_in_turn() {
    let mut cluster = NODE.fast_cluster(7, "5s");
    let work = ScratchDir::new("four-lost");
    let (directory, file) = (work.join("tree"), work.join("file.bin"));
    tree::generate(&directory, 71, 200);
    tree::write_random(&file, 72, (9 << 20) + 1);
    let roots = [text(&cluster[0].add(&directory)["cid"]), text(&cluster[1].add(&file)["cid"])];
    let all: Vec<String> = roots.iter().flat_map(|root| chunks(&cluster[2], root)).collect();
    for lost in 0..4 {
        // The adding nodes are lost first, because only they hold complete copies.
        cluster.destroy(0);
        wait_for_placement(&cluster.nodes, &all);
        assert_get_matches(&cluster[1], &roots[0], &directory, &work, &format!("tree-{lost}"));
    }
    assert_eq!(cluster.nodes.len(), K);
    assert_get_matches(&cluster[0], &roots[1], &file, &work, "file");
}

#[test]
fn a_machine_whose_disk_was_wiped_gets_its_share_back() {
    let mut cluster = NODE.fast_cluster(5, "5s");
    let work = ScratchDir::new("wiped");
    let directory = work.join("tree");
    tree::generate(&directory, 73, 150);
    let root = text(&cluster[0].add(&directory)["cid"]);
    let all = chunks(&cluster[0], &root);
    wait_for_placement(&cluster.nodes, &all);
    let node = &mut cluster.nodes[3];
    node.keep_addresses();
    node.kill();
    for entry in fs::read_dir(node.data_dir()).expect("read dir") {
        let path = entry.expect("dir entry").path();
        if path.file_name().is_some_and(|name| name != IDENTITY) {
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.expect("remove entry");
        }
    }
    node.restart();
    wait_for_placement(&cluster.nodes, &all);
}

#[test]
fn removed_content_is_freed_everywhere_and_the_rest_is_kept() {
    let cluster = NODE.fast_cluster(5, "5s");
    let work = ScratchDir::new("freed");
    let (kept, removed) = (work.join("kept"), work.join("removed"));
    tree::generate(&kept, 74, 150);
    tree::generate(&removed, 75, 300);
    let root = text(&cluster[1].add(&kept)["cid"]);
    let all = chunks(&cluster[0], &root);
    // The baseline is each node's chunks of the kept tree, including its manifest.
    wait_for_placement(&cluster.nodes, &all);
    let before: Vec<BTreeSet<String>> = chunks_by_node(&cluster.nodes);
    let gone = text(&cluster[2].add(&removed)["cid"]);
    cluster[2].run(["rm", &gone]).ok();
    // The trees share some chunks, and the adding node may keep its copies of them.
    wait_until("only the kept tree is stored", LONG_TIMEOUT, || {
        let now: Vec<_> = cluster.nodes.iter().map(placement::local_chunks).collect();
        let left: Vec<_> = now
            .iter()
            .zip(&before)
            .map(|(now, before)| {
                now.iter()
                    .filter(|(chunk, _)| !before.contains(*chunk) && !all.contains(chunk))
                    .take(8)
                    .collect::<Vec<_>>()
            })
            .collect();
        let gone = now.iter().zip(&before).any(|(now, before)| before.iter().any(|chunk| !now.contains_key(chunk)));
        check(!gone && left.iter().all(Vec::is_empty), format!("not freed: {left:?}, kept chunks lost: {gone}"))
    });
    assert_get_matches(&cluster[4], &root, &kept, &work, "copy");
    assert_eq!(cluster[4].run(["get", &gone, "-o", utf8(&work.join("nothing"))]).code, 4);
    let message = cluster[2].run_json(["restore", &gone]).failure(4, "not_found");
    assert!(message.contains("--gc-grace"), "the error does not give the cause: {message}");
}

#[test]
fn status_reports_longer_repair_delay_when_over_a_third_is_offline() {
    let mut cluster = Cluster::start(NODE, 4);
    let wait_for_cautious = |node: &Daemon, cautious: bool| {
        wait_until("status has the expected `cautious` flag", LONG_TIMEOUT, || {
            let status = node.status();
            check(status["cautious"].as_bool().unwrap_or_default() == cautious, status.to_string())
        });
    };
    wait_for_cautious(&cluster[0], false);
    // One of three peers is not yet over a third.
    cluster.nodes[1].keep_addresses();
    cluster.nodes[1].kill();
    wait_until("the killed peer is disconnected", LONG_TIMEOUT, || {
        let peers = cluster[0].status()["peers"].as_u64();
        check(peers == Some(2), format!("{peers:?}"))
    });
    wait_for_cautious(&cluster[0], false);
    cluster.nodes[2].kill();
    wait_for_cautious(&cluster[0], true);
    cluster.nodes[1].restart();
    wait_for_cautious(&cluster[0], false);
}

#[test]
fn restart_within_the_repair_delay_transfers_nothing() {
    let mut cluster = Cluster::start(NODE, 5);
    let work = ScratchDir::new("restarted");
    let file = work.join("file.bin");
    tree::write_random(&file, 76, 20 << 20);
    let root = text(&cluster[0].add(&file)["cid"]);
    wait_for_placement(&cluster.nodes, &chunks(&cluster[0], &root));
    let before = chunks_by_node(&cluster.nodes);
    let received = |node: &Daemon| node.json(["status"])["transfers"]["received_bytes"].as_u64().expect("a number");
    let baseline: Vec<u64> = cluster.nodes[..4].iter().map(received).collect();
    let node = &mut cluster.nodes[4];
    node.keep_addresses();
    node.kill();
    node.restart();
    cluster.settled();
    assert_eq!(chunks_by_node(&cluster.nodes), before);
    for (node, baseline) in cluster.nodes[..4].iter().zip(baseline) {
        assert!(received(node) - baseline < 10_000, "{} bytes for a restart", received(node) - baseline);
    }
}
