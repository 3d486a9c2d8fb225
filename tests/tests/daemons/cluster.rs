//! Tests several daemons acting as one store: placement, node loss, missing copies and the catalogue.
//!
//! These are black-box tests. They check exit codes, JSON, files on disk and independently computed placement.

use std::{collections::BTreeMap, fs};

use p2p_tests::process::{
    Cluster, CommandOutput, Daemon, ScratchDir, TIMEOUT, Watcher, placement, settled, text, tree, utf8, wait::check,
    wait_until,
};
use serde_json::Value;

use super::NODE;

/// Returns the JSON line of an `add` that contains the CID.
fn add_result(output: &CommandOutput) -> Value {
    output.json_lines().into_iter().find(|line| line.get("cid").is_some()).unwrap_or_else(|| panic!("no CID: {output}"))
}

/// Returns a node's catalogue as sorted lines.
fn catalogue(node: &Daemon) -> Vec<String> {
    let mut lines: Vec<_> = node.json_lines(["ls"]).iter().map(Value::to_string).collect();
    lines.sort();
    lines
}

#[track_caller]
fn assert_equal_catalogues(nodes: &[Daemon], entries: usize) {
    settled(nodes);
    let all: Vec<_> = nodes.iter().map(catalogue).collect();
    assert!(all.iter().all(|one| *one == all[0] && one.len() == entries), "{all:#?}");
}

#[test]
fn content_added_on_one_node_is_readable_on_all() {
    let cluster = Cluster::start(NODE, 5);
    let work = ScratchDir::new("given");
    let directory = work.join("tree");
    tree::generate(&directory, 11, 30);
    let file = work.join("file.bin");
    tree::write_random(&file, 5012, (5 << 20) + 77);
    let piped = tree::seeded_bytes(5013, 2_500_000);

    let added_directory = cluster[0].add(&directory);
    let added_file = cluster[1].add(&file);
    let added_pipe =
        CommandOutput::run_with_input(cluster[2].command(["add", "-", "--json"]), Some(piped.clone())).ok().json();
    for (line, from) in [(&added_directory, utf8(&directory)), (&added_file, utf8(&file)), (&added_pipe, "-")] {
        assert_eq!(line["path"], from);
        assert_eq!(line["replicas"]["wanted"], 3);
        assert_eq!(line["replicas"]["min"], 3, "{line}");
        assert!(line["seconds"].as_f64().expect("seconds") >= 0.0);
    }
    assert_eq!(added_file["size"], (5 << 20) + 77);
    // The DAG has six leaves and one root.
    assert_eq!((&added_file["chunks"], &added_file["chunks_new"]), (&7.into(), &7.into()));
    assert_eq!(added_pipe["size"], piped.len());

    // Adding the file again reports no new chunks.
    let again = cluster[1].add(&file);
    assert_eq!((&again["cid"], &again["chunks"], &again["chunks_new"]), (&added_file["cid"], &7.into(), &0.into()));
    // Each path prints one line, which without --json is only the root.
    let both = cluster[3].run(["add", utf8(&file), utf8(&directory)]).ok();
    assert_eq!(both.text(), format!("{}\n{}\n", text(&added_file["cid"]), text(&added_directory["cid"])));

    for (index, node) in cluster.nodes.iter().enumerate() {
        let before = placement::local_chunks(node);
        let copy = work.join(format!("tree-{index}"));
        let got = node.get(&text(&added_directory["cid"]), &copy);
        tree::assert_same(&directory, &copy);
        assert_eq!(got["path"], utf8(&copy));
        assert_eq!(got["cid"], added_directory["cid"]);
        assert_eq!(got["size"], added_directory["size"]);
        assert_eq!(got["chunks"], added_directory["chunks"]);
        let sent: u64 = got["from"].as_object().expect("a map by peer id").values().filter_map(Value::as_u64).sum();
        assert!(sent >= got["size"].as_u64().expect("bytes"), "{got}");

        let copy = work.join(format!("file-{index}"));
        node.get(&text(&added_file["cid"]), &copy);
        tree::assert_same(&file, &copy);
        assert_eq!(node.run(["cat", &text(&added_pipe["cid"])]).ok().stdout, piped);
        assert_eq!(placement::local_chunks(node), before, "reading left something in the store");
    }
    let names = ["tree", "file.bin"];
    let copies: Vec<_> = (0..5).flat_map(|index| [format!("tree-{index}"), format!("file-{index}")]).collect();
    let expected: Vec<_> = names.into_iter().chain(copies.iter().map(String::as_str)).collect();
    assert!(tree::unexpected_names(work.path(), &expected).is_empty(), "partial files were left");
}

#[test]
fn replicas_are_on_exactly_the_k_closest() {
    let cluster = Cluster::start(NODE, 6);
    let work = ScratchDir::new("placement");
    let directory = work.join("tree");
    tree::generate(&directory, 21, 60);
    for (index, copies) in [(0, 3), (4, 2)] {
        let file = work.join(format!("k-{copies}"));
        tree::write_random(&file, 5022 + copies as u64, 6 << 20);
        for source in [&file, &directory] {
            let output = cluster[index].run_json(["add", utf8(source), "--replicas", &copies.to_string()]).ok();
            let root = text(&output.json()["cid"]);
            // The directory was first added with three copies, and the higher count applies.
            let copies = if source == &directory { 3 } else { copies };
            let chunks = placement::chunks(&cluster[index], &root);
            assert_eq!(chunks.len() as u64, output.json()["chunks"].as_u64().expect("a number"));
            // A chunk counts as a replica once its holder has indexed the manifest leaf that references it.
            wait_until("replicas are on exactly the k closest", TIMEOUT, || {
                let wrong = placement::misplaced(&cluster.nodes, &chunks, copies);
                check(wrong.is_empty(), format!("{} of {}: {wrong:#?}", wrong.len(), chunks.len()))
            });
            assert_stat_agrees(&cluster, &root, copies);
        }
    }
}

/// Asserts that `stat` reports the expected holders on every node.
#[track_caller]
fn assert_stat_agrees(cluster: &Cluster, root: &str, copies: usize) {
    let mut expected: BTreeMap<String, u64> = BTreeMap::new();
    let first = cluster[0].json(["stat", root]);
    for row in first["placement"].as_array().expect("rows") {
        let mut holders: Vec<_> = row["holders"].as_array().expect("peers").iter().map(text).collect();
        holders.sort();
        let ids = cluster.peer_ids();
        assert_eq!(holders, placement::closest(&text(&row["cid"]), ids.iter().map(String::as_str), copies));
        for holder in holders {
            *expected.entry(holder).or_default() += 1;
        }
    }
    for node in &cluster.nodes {
        let stat = node.json(["stat", root]);
        let holders: BTreeMap<String, u64> = serde_json::from_value(stat["holders"].clone()).expect("a map by peer id");
        assert_eq!(holders, expected, "{}", node.peer_id());
        assert_eq!((&stat["replicas"]["min"], &stat["replicas"]["max"]), (&copies.into(), &copies.into()), "{stat}");
        for field in ["cid", "kind", "size", "chunks"] {
            assert_eq!(stat[field], first[field]);
        }
        let short = node.json(["stat", root, "--no-placement"]);
        assert!(short.get("placement").is_none() && short["replicas"] == stat["replicas"]);
    }
}

#[test]
fn content_survives_loss_of_the_adding_node() {
    let mut cluster = Cluster::start(NODE, 5);
    let work = ScratchDir::new("death");
    let directory = work.join("tree");
    tree::generate(&directory, 31, 40);
    let line = cluster[2].add(&directory);
    assert_eq!(line["replicas"]["min"], 3);
    let root = text(&line["cid"]);
    let disk = cluster[2].data_dir().to_owned();
    cluster.destroy(2);
    assert!(!disk.exists());
    for (index, node) in cluster.nodes.iter().enumerate() {
        let copy = work.join(format!("copy-{index}"));
        node.get(&root, &copy);
        tree::assert_same(&directory, &copy);
        let entry = node.json_lines(["ls"]);
        assert!(entry.iter().any(|line| line["cid"] == root.as_str()), "{entry:?}");
    }
    // Three copies also survive the loss of a second node.
    cluster.destroy(0);
    let copy = work.join("after-two");
    cluster[1].get(&root, &copy);
    tree::assert_same(&directory, &copy);
}

#[test]
fn missing_copies_are_made_as_peers_join() {
    // Short intervals make audits detect missing copies, and repair replace a lost node, quickly.
    let audited = ["--audit-interval", "2s", "--repair-delay", "2s"];
    // A network of two machines warns of the missing third copy only if three copies are requested explicitly.
    let mut cluster =
        Cluster::start_with(NODE, 2, |_, options| options.arguments(audited).arguments(["--replicas", "3"]));
    let work = ScratchDir::new("few");
    let file = work.join("file");
    tree::write_random(&file, 41, 4 << 20);
    let output = cluster[0].run_json(["add".as_ref(), file.as_os_str()]).ok();
    let root = text(&output.json()["cid"]);
    assert_eq!(output.json()["replicas"], serde_json::json!({"wanted": 3, "min": 2}));
    assert!(output.stderr.contains("Kept on 2 machines. The third copy"), "no warning: {}", output.stderr);
    let replication = |node: &Daemon| node.status()["replication"].take();
    let counted = |node: &Daemon| replication(node)["copies"].as_object().expect("a map").keys().cloned().collect();
    wait_until("each chunk is seen to have two copies", TIMEOUT, || {
        let copies: Vec<String> = counted(&cluster[0]);
        check(copies == ["2"], format!("{copies:?}"))
    });
    assert!(replication(&cluster[0])["under_replicated"].as_u64().expect("a number") > 0);

    // The adding node is lost before any peer joins, so the copies must come from the survivor.
    cluster.destroy(0);
    let second = NODE.daemon().arguments(audited).bootstrap(&cluster[0]).start();
    let third = NODE.daemon().arguments(audited).bootstrap(&cluster[0]).start();
    cluster.nodes.extend([second, third]);
    cluster.settled();
    wait_until("three copies of each chunk are there", TIMEOUT, || {
        let stat = cluster[1].json(["stat", &root]);
        check(stat["replicas"]["min"] == 3, stat)
    });
    let chunks = placement::chunks(&cluster[0], &root);
    wait_until("the replicas are assigned to the three remaining nodes", TIMEOUT, || {
        let wrong = placement::misplaced(&cluster.nodes, &chunks, 3);
        check(wrong.is_empty(), format!("{wrong:#?}"))
    });
    wait_until("no chunk is under-replicated", TIMEOUT, || {
        let replicated = |node: &Daemon| replication(node)["under_replicated"] == 0 && counted(node) == ["3"];
        check(
            cluster.nodes.iter().all(replicated),
            format!("{:?}", cluster.nodes.iter().map(replication).collect::<Vec<_>>()),
        )
    });

    // Once the copies exist, the other original node can be lost too.
    cluster.destroy(0);
    let copy = work.join("copy");
    cluster[1].get(&root, &copy);
    tree::assert_same(&file, &copy);
}

#[test]
fn content_of_a_lone_node_is_replicated_to_joining_peers() {
    let mut cluster = Cluster::start(NODE, 1);
    let work = ScratchDir::new("lone");
    let file = work.join("file");
    tree::write_random(&file, 45, 6 << 20);
    let output = cluster[0].run_json(["add".as_ref(), file.as_os_str()]).ok();
    let root = text(&output.json()["cid"]);
    assert_eq!(output.json()["replicas"]["min"], 1);
    for _ in 0..3 {
        let next = NODE.daemon().bootstrap(&cluster[0]).start();
        cluster.nodes.push(next);
    }
    cluster.settled();
    // With four nodes, the first is in about three quarters of the replica sets and caches the other chunks.
    wait_until("three copies of each chunk are there", TIMEOUT, || {
        let stat = cluster[3].json(["stat", &root]);
        check(stat["replicas"]["min"] == 3, stat)
    });
    let copy = work.join("copy");
    cluster[2].get(&root, &copy);
    tree::assert_same(&file, &copy);
}

#[test]
fn under_replicated_add_exits_5() {
    let mut cluster = Cluster::start(NODE, 3);
    let work = ScratchDir::new("short");
    let file = work.join("more-than-there-are");
    tree::write_random(&file, 51, 1 << 20);
    let arguments = ["add", utf8(&file), "--replicas", "5", "--wait", "5"];
    let output = cluster[0].run_json(arguments);
    let line = add_result(&output);
    assert_eq!(line["replicas"], serde_json::json!({"wanted": 5, "min": 3}));
    output.failure(5, "under_replicated");
    assert_eq!(
        cluster[0].run(arguments).expect_code(5).text().trim(),
        text(&line["cid"]),
        "the CID must still be printed"
    );

    // Without --wait, a copy on each of the three nodes is enough although five are wanted.
    let output = cluster[0].run_json(["add", utf8(&file), "--replicas", "5"]).ok();
    assert_eq!(add_result(&output)["replicas"]["min"], 3);
    // The add fails if `--wait` exceeds `--replicas`, even with enough nodes.
    let output = cluster[0].run_json(["add", utf8(&file), "--replicas", "2", "--wait", "3"]);
    assert_eq!(add_result(&output)["replicas"], serde_json::json!({"wanted": 2, "min": 2}));
    let message = output.failure(5, "under_replicated");
    assert!(message.contains("--replicas 3"), "the error does not give the cause: {message}");
    // The add waits for two copies only. The third is still made.
    cluster[0].run_json(["add", utf8(&file), "--wait", "2"]).ok();

    // A recently seen storing peer is dead.
    let dead = cluster[1].peer_id().to_owned();
    cluster[1].kill();
    let file = work.join("while-one-is-dead");
    tree::write_random(&file, 52, 1 << 20);
    let output = cluster[0].run_json(["add", utf8(&file)]);
    let line = add_result(&output);
    assert_eq!(line["replicas"]["min"], 2);
    let message = output.failure(5, "under_replicated");
    assert!(message.contains(&dead), "the error does not name the peer: {message}");
    // The adding node remembers the dead peer across a restart.
    cluster[0].keep_addresses();
    cluster[0].terminate();
    cluster[0].restart();
    let file = work.join("while-one-is-still-dead");
    tree::write_random(&file, 53, 1 << 20);
    let output = cluster[0].run_json(["add", utf8(&file)]);
    let later = add_result(&output);
    let message = output.failure(5, "under_replicated");
    assert!(message.contains(&dead), "the error does not name the peer: {message}");
    cluster[1].restart();
    wait_until("the missing copies are made after the peer's restart", TIMEOUT, || {
        let stats = [&line, &later].map(|line| cluster[2].json(["stat", &text(&line["cid"])]));
        check(stats.iter().all(|stat| stat["replicas"]["min"] == 3), format!("{stats:?}"))
    });
}

#[test]
fn catalogues_converge_on_every_node() {
    let mut cluster = Cluster::start(NODE, 4);
    let work = ScratchDir::new("catalogue");
    let watcher = Watcher::start(&cluster[3], None);
    // The watch starts asynchronously, so probes are added until it reports one.
    let probe = work.join("probe");
    let mut sent = 0;
    wait_until("the watch reports an update", TIMEOUT, || {
        sent += 1;
        fs::write(&probe, format!("{sent}")).expect("write file");
        cluster[3].json(["add", utf8(&probe), "--name", "probe"]);
        watcher.try_next().ok_or("nothing")
    });
    for index in 0..3 {
        let file = work.join(format!("file-{index}"));
        tree::write_random(&file, 60 + index as u64, 10_000);
        cluster[index].add(&file);
    }
    // The entries are the three files and the probe.
    assert_equal_catalogues(&cluster.nodes, 4);
    let lines = cluster[1].json_lines(["ls"]);
    let entry = lines.iter().find(|line| line["name"] == "file-0").unwrap_or_else(|| panic!("{lines:?}"));
    for field in ["name", "cid", "kind", "size", "publisher", "version", "updated"] {
        assert!(!entry[field].is_null(), "no {field} in {entry}");
    }
    assert_eq!((&entry["kind"], &entry["size"], &entry["version"]), (&"file".into(), &10_000.into(), &1.into()));
    assert!(text(&entry["updated"]).ends_with('Z'), "times are UTC: {entry}");
    let events = watcher.next_except(3, "probe");
    for event in &events {
        assert_eq!(event["event"], "added");
        for field in ["cid", "name", "size", "publisher", "version", "time", "position"] {
            assert!(!event[field].is_null(), "no {field} in {event}");
        }
    }
    drop(watcher);

    // One node is offline while two others add files. One of those two then crashes.
    assert!(cluster[2].terminate().0.success());
    for index in [0, 1] {
        let file = work.join(format!("away-{index}"));
        tree::write_random(&file, 70 + index as u64, 10_000);
        // The add exits with 5 if the offline peer was assigned a copy.
        let output = cluster[index].run_json(["add".as_ref(), file.as_os_str()]);
        assert!(matches!(output.code, 0 | 5), "{output}");
    }
    cluster[2].restart();
    assert_equal_catalogues(&cluster.nodes, 6);
    cluster[0].kill();
    cluster[0].restart();
    assert_equal_catalogues(&cluster.nodes, 6);
    let newcomer = NODE.daemon().bootstrap(&cluster[1]).start();
    cluster.nodes.push(newcomer);
    assert_equal_catalogues(&cluster.nodes, 6);
}

#[test]
fn a_local_add_is_replicated_in_the_background() {
    let cluster = Cluster::start(NODE, 4);
    let work = ScratchDir::new("local");
    let file = work.join("file");
    tree::write_random(&file, 141, 4 << 20);
    let line = cluster[0].json(["add", utf8(&file), "--local"]);
    let root = text(&line["cid"]);
    assert_eq!(placement::local_chunks(&cluster[0]).len() as u64, line["chunks"].as_u64().expect("a number"));
    let copy = work.join("copy");
    cluster[1].get(&root, &copy);
    tree::assert_same(&file, &copy);
    let mut stat = Value::Null;
    wait_until("the copies are made", TIMEOUT, || {
        stat = cluster[2].json(["stat", &root]);
        check(stat["replicas"]["min"] == 3, &stat)
    });
    wait_until("replicas are on exactly the k closest", TIMEOUT, || {
        let wrong = placement::misplaced(&cluster.nodes, &placement::chunks(&cluster[0], &root), 3);
        check(wrong.is_empty(), format!("{wrong:#?}"))
    });
}
