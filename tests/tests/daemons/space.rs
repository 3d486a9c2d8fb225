//! Tests garbage collection, draining a machine, and machine labels.

use std::{collections::BTreeSet, fs, time::Duration};

use p2p_tests::process::{Cluster, Daemon, ScratchDir, placement, text, tree, utf8, wait::check, wait_until};

use super::NODE;

const K: usize = 3;
/// Long enough for a repair delay and a range scan in sequence.
const LONG_TIMEOUT: Duration = Duration::from_secs(400);

fn received_bytes(node: &Daemon) -> u64 {
    node.status()["transfers"]["received_bytes"].as_u64().expect("a number")
}

/// Returns the chunks of `all` that are missing from any of their `copies` nearest nodes.
fn missing_chunks(nodes: &[Daemon], all: &[String], copies: usize) -> Vec<String> {
    let ids: Vec<&str> = nodes.iter().map(Daemon::peer_id).collect();
    let held: Vec<BTreeSet<String>> =
        nodes.iter().map(|node| placement::local_chunks(node).into_keys().collect()).collect();
    let is_placed = |chunk: &&String| {
        let closest = placement::closest(chunk, ids.iter().copied(), copies);
        nodes.iter().zip(&held).all(|(node, held)| !closest.contains(&node.peer_id()) || held.contains(*chunk))
    };
    all.iter().filter(|chunk| !is_placed(chunk)).cloned().collect()
}

#[track_caller]
fn wait_for_placement(nodes: &[Daemon], all: &[String], copies: usize) {
    wait_until("every chunk is on its nearest nodes", LONG_TIMEOUT, || {
        let missing = missing_chunks(nodes, all, copies);
        check(missing.is_empty(), format!("{} chunks are missing, such as {:?}", missing.len(), missing.first()))
    });
}

#[test]
fn machine_labels_appear_in_output_and_qualify_names() {
    let labels = ["laptop", "Ann's NAS"];
    let cluster = Cluster::start_with(NODE, 2, |index, options| options.arguments(["--label", labels[index]]));
    let work = ScratchDir::new("labels");
    let root = cluster[0].add_random(&work.join("file"), 1, 1000);
    wait_until("the peer is listed with its label", LONG_TIMEOUT, || {
        let peers = cluster[1].json_lines(["peers"]);
        check(peers.iter().any(|peer| peer["label"] == labels[0]), format!("{peers:?}"))
    });
    wait_until("the entry is listed with its publisher's label", LONG_TIMEOUT, || {
        let lines = cluster[1].json_lines(["ls"]);
        check(lines.iter().any(|line| line["publisher_label"] == labels[0]), format!("{lines:?}"))
    });
    let id = cluster[0].peer_id();
    assert_eq!(cluster[1].json(["stat", &root])["labels"][id], labels[0]);
    assert_eq!(cluster[1].status()["label"], labels[1]);
    assert!(cluster[1].run(["history", "-l", &root]).ok().text().contains(&format!("laptop ({id})")));
    assert!(cluster[1].run(["peers"]).ok().text().contains("laptop"));
    // Both nodes publish the same name. A label can qualify it wherever a peer id can.
    for (node, content) in cluster.nodes.iter().zip(["of the laptop", "of the NAS"]) {
        fs::write(work.join("film"), content).expect("write file");
        node.json(["add", "--name", "film", utf8(&work.join("film"))]);
    }
    wait_until("both nodes know both entries", LONG_TIMEOUT, || {
        let known = |node: &Daemon| node.run(["cat", "film"]).code == 2;
        check(cluster.nodes.iter().all(known), "the name is not ambiguous yet")
    });
    for node in &cluster.nodes {
        assert_eq!(node.run(["cat", "laptop/film"]).ok().text(), "of the laptop");
        // The machines take their version numbers from one sequence.
        assert_eq!(node.run(["cat", "Ann's NAS/film@2"]).ok().text(), "of the NAS");
        node.run(["history", "laptop/film"]).ok();
        node.run(["cat", "phone/film"]).failure(4, "not_found");
    }
    let refused = NODE.run(["daemon", "--label", "a\nb"]);
    assert_eq!(refused.code, 2, "{refused}");
}

#[test]
fn labels_do_not_qualify_names_in_an_open_network() {
    let open = Cluster::start_with(NODE, 2, |_, options| options.network("lab").arguments(["--label", "laptop"]));
    let work = ScratchDir::new("open");
    fs::write(work.join("film"), "of anybody").expect("write file");
    open[0].json(["add", "--name", "film", utf8(&work.join("film"))]);
    wait_until("the entry is listed with its publisher's label", LONG_TIMEOUT, || {
        let lines = open[1].json_lines(["ls"]);
        check(lines.iter().any(|line| line["publisher_label"] == "laptop"), format!("{lines:?}"))
    });
    open[1].run(["cat", &format!("{}/film", open[0].peer_id())]).ok();
    open[1].run(["cat", "laptop/film"]).failure(4, "not_found");
}

#[test]
fn gc_frees_expired_chunks_and_reports_those_in_grace() {
    let settings =
        |grace| move |_, options: p2p_tests::process::DaemonOptions| options.arguments(["--gc-grace", grace]);
    let work = ScratchDir::new("gc");
    {
        let cluster = Cluster::start_with(NODE, 3, settings("1h"));
        let root = cluster[0].add_random(&work.join("waits"), 2, 5 << 20);
        let all = placement::chunks(&cluster[0], &root);
        wait_for_placement(&cluster.nodes, &all, K);
        let stays = cluster[1].json(["gc"]);
        assert_eq!((stays["chunks_freed"].as_u64(), stays["kept_in_grace"].as_u64()), (Some(0), Some(0)), "{stays}");
        cluster[0].run(["rm", "--now", &root]).ok();
        wait_until("the removed chunks are in their grace period", LONG_TIMEOUT, || {
            let waits = cluster[1].json(["gc"]);
            assert_eq!((waits["chunks_freed"].as_u64(), waits["bytes_freed"].as_u64()), (Some(0), Some(0)), "{waits}");
            assert!(waits["seconds"].is_number());
            check(waits["kept_in_grace"] == all.len(), waits)
        });
        assert!(missing_chunks(&cluster.nodes, &all, K).is_empty(), "chunks were freed within the grace period");
    }
    let cluster = Cluster::start_with(NODE, 3, settings("1s"));
    let kept = cluster[0].add_random(&work.join("kept"), 3, 3 << 20);
    let root = cluster[0].add_random(&work.join("goes"), 4, 5 << 20);
    cluster[0].run(["rm", &root]).ok();
    let all: BTreeSet<String> = placement::chunks(&cluster[0], &kept).into_iter().collect();
    wait_until("gc leaves only referenced chunks", LONG_TIMEOUT, || {
        let left = cluster[2].json(["gc"]);
        let held: BTreeSet<String> = placement::local_chunks(&cluster[2]).into_keys().collect();
        check(left["kept_in_grace"] == 0 && held == all, format!("{left}, {} of {}", held.len(), all.len()))
    });
    cluster[2].assert_serves(&kept, &work.join("kept"));
}

#[test]
fn removing_a_drained_machine_causes_no_transfers() {
    let settings = ["--repair-delay", "3s", "--label", "one of five"];
    let mut cluster = Cluster::start_with(NODE, 5, |_, options| options.arguments(settings));
    let work = ScratchDir::new("drained");
    let (directory, single_copy) = (work.join("tree"), work.join("lonely"));
    tree::generate(&directory, 81, 150);
    tree::write_random(&single_copy, 82, 6 << 20);
    let root = text(&cluster[0].add(&directory)["cid"]);
    let one = text(&cluster[4].json(["add", "--replicas", "1", utf8(&single_copy)])["cid"]);
    let all = placement::chunks(&cluster[4], &root);
    let singles = placement::chunks(&cluster[4], &one);
    wait_for_placement(&cluster.nodes, &all, K);

    let drained = cluster[4].json(["drain"]);
    assert_eq!(drained["draining"], true);
    assert!(drained["chunks"].as_u64().is_some_and(|chunks| chunks > 0) && drained["bytes"].is_number(), "{drained}");
    // All copies must be in place as soon as `drain` returns.
    assert_eq!(missing_chunks(&cluster.nodes[..4], &all, K), [""; 0]);
    assert_eq!(missing_chunks(&cluster.nodes[..4], &singles, 1), [""; 0], "single copies must be handed over too");
    assert_eq!(cluster[4].status()["draining"], true);
    assert!(cluster[4].run(["status", "--all"]).ok().text().contains("handing its copies"));
    wait_until("the drained node is no longer a storing peer", LONG_TIMEOUT, || {
        let known: Vec<u64> = cluster.nodes[..4].iter().map(Daemon::known_peers).collect();
        check(known == [3; 4], format!("{known:?}"))
    });

    let before: Vec<u64> = cluster.nodes[..4].iter().map(received_bytes).collect();
    cluster.destroy(4);
    let uptime = |node: &Daemon| node.status()["uptime"].as_f64().expect("a number");
    let started = uptime(&cluster[0]);
    wait_until("the repair delay is long over", LONG_TIMEOUT, || {
        let now = uptime(&cluster[0]);
        check(now > started + 10.0, now)
    });
    for (node, before) in cluster.nodes.iter().zip(before) {
        assert!(
            received_bytes(node) - before < 4096,
            "{} bytes were transferred needlessly",
            received_bytes(node) - before
        );
    }
    for node in &cluster.nodes {
        node.assert_serves(&root, &directory);
        node.assert_serves(&one, &single_copy);
    }
}

#[test]
fn drain_reports_fewer_copies_when_a_peer_is_full() {
    const FULL: usize = 3;
    let cluster = Cluster::start_with(NODE, 4, |index, options| {
        let capacity = if index == FULL { "20MiB" } else { "2GiB" };
        options.arguments(["--repair-delay", "3s"]).capacity(capacity)
    });
    let work = ScratchDir::new("two-of-three");
    let file = work.join("file");
    tree::write_random(&file, 86, 56 << 20);
    // Small chunks fill the node completely. With space left for part of a large chunk, it would not report itself
    // full.
    cluster[0].run_json(["add", "--chunker", "size-65536", utf8(&file)]);
    let drained = cluster[0].json(["drain"]);
    assert_eq!(drained["replicas"], serde_json::json!({"wanted": 3, "min": 2}), "{drained}");
    let stdout = cluster[0].run(["drain"]).ok().text();
    let expected = "is on 2 other machines (3 were wanted, no other machine can accept a copy now)";
    assert!(stdout.contains(expected), "{stdout}");
}

/// A draining node accepts no chunks. The cancellation survives a restart too.
#[test]
fn drain_persists_across_restarts_until_cancelled() {
    let mut cluster = Cluster::start_with(NODE, 4, |_, options| options.arguments(["--repair-delay", "3s"]));
    let work = ScratchDir::new("stays");
    let first = cluster[0].add_random(&work.join("first"), 83, 8 << 20);
    let all = placement::chunks(&cluster[0], &first);
    wait_for_placement(&cluster.nodes, &all, K);
    cluster[3].json(["drain"]);
    let node = &mut cluster.nodes[3];
    node.keep_addresses();
    node.kill();
    node.restart();
    assert_eq!(cluster[3].status()["draining"], true);
    wait_until("the draining node has reconnected", LONG_TIMEOUT, || {
        let known: Vec<u64> = cluster.nodes.iter().map(Daemon::known_peers).collect();
        check(known == [2, 2, 2, 3], format!("{known:?}"))
    });
    // A draining node can still add content, but accepts no replicas.
    let second = cluster[3].json(["add", utf8(&work.join("first")), "--chunker", "size-65536"]);
    assert_eq!(second["replicas"]["min"], 3, "{second}");
    let third = cluster[0].add_random(&work.join("third"), 84, 5 << 20);
    let third_chunks = placement::chunks(&cluster[0], &third);
    let held = placement::local_chunks(&cluster[3]);
    assert!(third_chunks.iter().all(|chunk| !held.contains_key(chunk)), "the draining node accepted a chunk");
    cluster[3].assert_serves(&third, &work.join("third"));

    let stays = cluster[3].json(["drain", "--cancel"]);
    assert_eq!(stays["draining"], false);
    assert!(cluster[3].status().get("draining").is_none());
    wait_for_placement(&cluster.nodes, &third_chunks, K);
    let node = &mut cluster.nodes[3];
    node.kill();
    node.restart();
    assert!(cluster[3].status().get("draining").is_none(), "the cancellation must survive a restart");
}

#[test]
fn drain_fails_without_peers() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("alone");
    let root = node.add_random(&work.join("file"), 85, 1 << 20);
    let refused = node.run_json(["drain"]);
    assert_eq!(refused.code, 1, "{refused}");
    assert!(refused.text().contains("take over the copies"), "{refused}");
    node.assert_serves(&root, &work.join("file"));
    node.json(["drain", "--cancel"]);
}
