//! Tests Sybil peers, which join nearest to a chunk and acknowledge it without storing it. Their claims must never
//! cause an honest copy to be deleted.

use std::{path::Path, time::Duration};

use p2p_tests::process::{
    Cluster, Daemon, ScratchDir,
    evil::{EvilPeer, Tactic},
    forge::Chunks,
    placement::{self, chunks_by_node, wait_for_gc_cycle},
    sybil, tree,
    wait::{check, poll_until},
    wait_until,
};

use super::NODE;

const K: usize = 3;
const MIB: u64 = 1 << 20;
/// Long enough for a grace period, a repair delay and a range scan in sequence.
const LONG_TIMEOUT: Duration = Duration::from_secs(400);

/// Starts `count` honest nodes with a short repair delay, grace period and probation.
fn honest_cluster(count: usize, arguments: &[&str], capacity: &str) -> Cluster {
    Cluster::start_with(NODE, count, |_, options| {
        options
            .fast_repair("4s")
            .arguments(arguments.iter().copied())
            .environment("P2P_NODE_PROBATION", "1s")
            .capacity(capacity)
    })
}

/// Adds a file in small chunks, tolerating missing copies. Returns its root and chunks.
#[track_caller]
fn add(node: &Daemon, observer: &Daemon, file: &Path, seed: u64, length: u64) -> (String, Vec<String>) {
    tree::write_random(file, seed, length);
    let root = node.add_best_effort(file, &["--chunker", "size-65536"]);
    let chunks = placement::chunks(observer, &root);
    (root, chunks)
}

/// Starts `count` Sybil peers nearer to `chunk` than any honest node, and waits until all nodes know them.
#[track_caller]
fn start_sybils(cluster: &Cluster, chunk: &str, count: usize) -> Vec<EvilPeer> {
    let honest: Vec<&Daemon> = cluster.nodes.iter().collect();
    let ids: Vec<&str> = honest.iter().map(|node| node.peer_id()).collect();
    let keys = sybil::nearest_keys(&[chunk], &ids, count);
    let start = |key| EvilPeer::start_as(key, "main", &honest, Tactic::Acknowledge, Chunks::new());
    let sybils = keys.into_iter().map(start).collect();
    for node in honest {
        node.wait_for_peers(cluster.nodes.len() - 1 + count);
    }
    sybils
}

/// Returns the chunks whose k nearest peers are all Sybils.
fn eclipsed_chunks<'a>(cluster: &Cluster, sybils: &[EvilPeer], chunks: &'a [String]) -> Vec<&'a String> {
    let sybils: Vec<String> = sybils.iter().map(EvilPeer::peer_id).collect();
    let all = || cluster.nodes.iter().map(Daemon::peer_id).chain(sybils.iter().map(String::as_str));
    let lost =
        |chunk: &&String| placement::closest(chunk, all(), K).iter().all(|peer| sybils.iter().any(|one| one == peer));
    chunks.iter().filter(lost).collect()
}

#[test]
fn false_acknowledgements_do_not_evict_honest_copies() {
    // The stores are just full enough to evict cached copies. Audits are rare, or they would expose the Sybils before
    // eviction requests proofs.
    let cluster = honest_cluster(3, &["--audit-interval", "6h"], "8MiB");
    let work = ScratchDir::new("sybils");
    let file = work.join("file");
    let (root, chunks) = add(&cluster[0], &cluster[1], &file, 71, 7 * MIB + MIB / 4);
    let holds_all = |what: &str| {
        for (index, held) in chunks_by_node(&cluster.nodes).iter().enumerate() {
            let deleted: Vec<_> = chunks.iter().filter(|chunk| !held.contains(*chunk)).collect();
            assert!(
                deleted.is_empty(),
                "{what}, machine {index} has lost {} chunks, such as {}",
                deleted.len(),
                deleted[0]
            );
        }
    };
    wait_until("every node holds all chunks", LONG_TIMEOUT, || {
        let held = chunks_by_node(&cluster.nodes);
        check(chunks.iter().all(|chunk| held.iter().all(|held| held.contains(chunk))), "not yet")
    });
    for node in &cluster.nodes {
        let status = node.status();
        let share = status["bytes"].as_f64().expect("a number") / status["capacity"].as_f64().expect("a number");
        assert!((0.90..0.95).contains(&share), "{share}");
    }
    let sybils = start_sybils(&cluster, &root, K);
    let eclipsed = eclipsed_chunks(&cluster, &sybils, &chunks);
    assert!(eclipsed.contains(&&root));
    // After one Sybil fails a chunk's proof, the others may never be challenged for it, so the counts are summed.
    wait_until("every node has requested proofs from the sybils", LONG_TIMEOUT, || {
        let challenged = |node: &Daemon| {
            sybils.iter().map(|sybil| sybil.request_stats().for_peer(node.peer_id()).challenged).sum::<u64>()
        };
        let without = cluster.nodes.iter().find(|node| challenged(node) < eclipsed.len() as u64);
        check(without.is_none(), format!("{:?} requested too few proofs", without.map(Daemon::peer_id)))
    });
    wait_for_gc_cycle(&cluster.nodes, 72);
    holds_all("after the proof requests");

    // The Sybils acknowledge new content too, but a real copy must still exist.
    let late = work.join("late");
    let (late_root, late_chunks) = add(&cluster[2], &cluster[1], &late, 73, 2 << 16);
    for node in &cluster.nodes {
        node.assert_serves(&root, &file);
        node.assert_serves(&late_root, &late);
    }
    drop(sybils);
    wait_until("all replicas are on honest nodes", LONG_TIMEOUT, || {
        let wrong = placement::misplaced(&cluster.nodes, &[&chunks[..], &late_chunks].concat(), K);
        check(wrong.is_empty(), format!("{wrong:?}"))
    });
    holds_all("when the sybils are gone");
}

/// The peer falsely claims in audits to hold all its assigned chunks.
#[test]
fn peer_that_lies_in_audits_is_logged_and_not_counted_as_a_holder() {
    let cluster = honest_cluster(4, &["--audit-interval", "1s"], "2GiB");
    let work = ScratchDir::new("liar");
    let first = work.join("first");
    let (_, anchor) = add(&cluster[0], &cluster[1], &first, 74, MIB);
    let liars = start_sybils(&cluster, &anchor[0], 1);
    let liar = liars[0].peer_id();
    let file = work.join("file");
    let (root, chunks) = add(&cluster[0], &cluster[1], &file, 75, 4 * MIB);
    let kept = liars[0].request_stats().for_peer(cluster[0].peer_id()).offered;
    assert!(kept > chunks.len() as u64 / 4, "the lying peer was offered only {kept} of {} chunks", chunks.len());
    wait_until("a node logs the false claims", LONG_TIMEOUT, || {
        let reported = |node: &Daemon| {
            let log = node.log();
            log.lines().any(|line| line.contains("claims chunks that it does not have") && line.contains(&liar))
        };
        check(cluster.nodes.iter().any(reported), "not logged")
    });
    poll_until("status reports under-replicated chunks", LONG_TIMEOUT, Duration::from_millis(10), || {
        let missing = |node: &Daemon| node.status()["replication"]["under_replicated"].as_u64().expect("a number");
        let missing: Vec<u64> = cluster.nodes.iter().map(missing).collect();
        check(missing.iter().any(|missing| *missing > 0), format!("{missing:?}"))
    });
    wait_until("the k honest machines nearest to each chunk have it", LONG_TIMEOUT, || {
        let held = chunks_by_node(&cluster.nodes);
        let unplaced = chunks.iter().find(|chunk| {
            let nearest = placement::closest(chunk, cluster.nodes.iter().map(Daemon::peer_id), K);
            cluster
                .nodes
                .iter()
                .zip(&held)
                .any(|(node, held)| nearest.contains(&node.peer_id()) && !held.contains(*chunk))
        });
        check(unplaced.is_none(), format!("{unplaced:?}"))
    });
    // Reads succeed although the lying peer claims to hold every chunk.
    for node in &cluster.nodes {
        node.assert_serves(&root, &file);
    }
}
