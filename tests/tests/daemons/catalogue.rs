//! Tests removals, versions and catalogue updates with real daemons.

use std::{fs, path::Path, thread};

use p2p_tests::process::{Cluster, Daemon, ScratchDir, TIMEOUT, Watcher, text, utf8, wait::check, wait_until};
use serde_json::Value;

use super::NODE;

/// Writes `content` to `file` and adds it with extra `arguments`.
#[track_caller]
fn publish(node: &Daemon, file: &Path, content: &str, arguments: &[&str]) -> Value {
    fs::write(file, content).expect("write file");
    node.json(["add", utf8(file)].into_iter().chain(arguments.iter().copied()))
}

#[track_caller]
fn wait_for_names(node: &Daemon, names: &[&str]) {
    wait_until("the catalogue lists the expected names", TIMEOUT, || {
        let lines = node.json_lines(["ls"]);
        let mut listed: Vec<_> = lines.iter().map(|line| text(&line["name"])).collect();
        listed.sort();
        check(listed == names, format!("{listed:?}"))
    });
}

fn versions(node: &Daemon, name: &str) -> Vec<u64> {
    let lines = node.json_lines(["history", name]);
    lines.iter().map(|line| line["version"].as_u64().expect("a version")).collect()
}

#[test]
fn concurrent_adds_are_all_acknowledged() {
    let nodes = Cluster::start(NODE, 2);
    let (node, work) = (&nodes[0], ScratchDir::new("at-once"));
    thread::scope(|scope| {
        for number in 0..32 {
            let file = work.join(number.to_string());
            scope.spawn(move || publish(node, &file, &number.to_string(), &[]));
        }
    });
}

#[test]
fn removal_and_restore_in_an_open_network_reach_every_node() {
    let mut cluster = Cluster::start_with(NODE, 4, |_, options| options.network("open"));
    let work = ScratchDir::new("removed");
    let file = work.join("file");
    let site = publish(&cluster[0], &file, "site", &["--name", "site"]);
    let plain = publish(&cluster[0], &file, "plain", &[]);
    publish(&cluster[1], &work.join("other"), "other", &["--name", "other"]);
    for node in &cluster.nodes {
        wait_for_names(node, &["file", "other", "site"]);
    }
    // One node is offline during the removal.
    assert!(cluster[3].terminate().0.success());
    let removed = cluster[0].json_lines(["rm", "site", &text(&plain["cid"])]);
    assert_eq!(removed.len(), 2);
    assert_eq!(
        (&removed[0]["cid"], &removed[0]["name"], &removed[0]["version"]),
        (&site["cid"], &"site".into(), &2.into())
    );
    assert_eq!((&removed[1]["cid"], &removed[1]["name"]), (&plain["cid"], &"file".into()));
    for node in &cluster.nodes[..3] {
        wait_for_names(node, &["other"]);
        node.run_json(["cat", "site"]).failure(4, "not_found");
    }
    cluster[3].restart();
    wait_for_names(&cluster[3], &["other"]);
    let history = cluster[3].json_lines(["history", "site"]);
    assert_eq!((history.len(), &history[0]["removed"], &history[0]["version"]), (1, &true.into(), &2.into()));

    // Invalid removals fail with a hint.
    let message = cluster[0].run_json(["rm", "other"]).failure(6, "refused");
    assert!(message.contains(cluster[1].peer_id()), "{message}");
    cluster[0].run_json(["rm", "site"]).failure(4, "not_found");
    cluster[0].run_json(["rm", "no-such-name"]).failure(4, "not_found");
    let unknown = "bafkr4ig4ljhnxasawambeqcsymycobuw7ftxdjr3iusquxax2maa5artku";
    for command in ["rm", "restore", "history"] {
        let message = cluster[0].run_json([command, unknown]).failure(4, "not_found");
        assert!(message.contains("stored with the CID") && !message.contains("name"), "{command}: {message}");
    }
    cluster[1].run_json(["rm", "other@1"]).failure(2, "usage");
    // If one reference is invalid, nothing is removed.
    cluster[1].run_json(["rm", "other", "no-such-name"]).failure(4, "not_found");
    cluster[0].run_json(["restore", "other"]).failure(6, "refused");
    cluster[1].run_json(["restore", "other"]).failure(2, "usage");
    cluster[1].run_json(["restore", "no-such-name"]).failure(4, "not_found");
    for node in &cluster.nodes {
        wait_for_names(node, &["other"]);
    }

    let restored = cluster[0].json(["restore", "site"]);
    assert_eq!((&restored["cid"], &restored["version"]), (&site["cid"], &3.into()));
    assert_eq!(cluster[0].run(["restore", &text(&plain["cid"])]).ok().text(), format!("{}\n", text(&plain["cid"])));
    for node in &cluster.nodes {
        wait_for_names(node, &["file", "other", "site"]);
        assert_eq!(node.run(["cat", "site"]).ok().text(), "site");
        // The removal appears in the history, but is not a readable version.
        let message = node.run_json(["cat", "site@2"]).failure(4, "not_found");
        assert!(message.contains("removal"), "{message}");
        let message = node.run_json(["cat", "site@1"]).failure(4, "not_found");
        assert!(message.contains(": 3 is kept"), "{message}");
    }
    // Removing a CID removes every entry with that root.
    publish(&cluster[0], &file, "site", &[]);
    assert_eq!(cluster[0].json_lines(["rm", &text(&site["cid"])]).len(), 2);
    wait_for_names(&cluster[2], &["file", "other"]);
}

#[test]
fn versions_are_kept_read_and_restored() {
    let cluster = Cluster::start(NODE, 3);
    let work = ScratchDir::new("versions");
    let file = work.join("notes");
    for content in ["one", "two", "three"] {
        publish(&cluster[0], &file, content, &["--name", "notes", "--keep", "2"]);
    }
    for node in &cluster.nodes {
        wait_until("the node has the kept versions", TIMEOUT, || {
            let kept = versions(node, "notes");
            check(kept == [3, 2], format!("{kept:?}"))
        });
        assert_eq!(node.run(["cat", "notes"]).ok().text(), "three");
        assert_eq!(node.run(["cat", "notes@2"]).ok().text(), "two");
        let message = node.run_json(["cat", "notes@1"]).failure(4, "not_found");
        assert!(message.contains("2 to 3"), "the error does not list the kept versions: {message}");
    }
    let qualified = format!("{}/notes@2", cluster[0].peer_id());
    let copy = work.join("copy");
    cluster[1].get(&qualified, &copy);
    assert_eq!(fs::read_to_string(&copy).expect("read"), "two");
    let line = &cluster[2].json_lines(["history", "notes"])[1];
    for field in ["name", "version", "cid", "kind", "size", "publisher", "time"] {
        assert!(!line[field].is_null(), "no {field} in {line}");
    }
    assert_eq!(cluster[2].run(["history", "notes"]).ok().text().lines().count(), 2);

    let restored = cluster[0].json(["restore", "notes@2"]);
    assert_eq!(restored["version"], 4);
    wait_until("the restored version is the newest", TIMEOUT, || {
        let now = cluster[2].run(["cat", "notes"]).ok().text();
        check(now == "two", now)
    });
    // `--keep 0` keeps all versions from now on, and `--keep 1` only the newest.
    publish(&cluster[0], &file, "five", &["--name", "notes", "--keep", "0"]);
    assert_eq!(versions(&cluster[0], "notes"), [5, 4, 3, 2]);
    publish(&cluster[0], &file, "five", &["--name", "notes", "--keep", "1"]);
    assert_eq!(versions(&cluster[0], "notes"), [6]);
    cluster[1].run_json(["history", "no-such-name"]).failure(4, "not_found");

    // `history` rejects a reference to a single version.
    let (name, peer) = ("notes".to_owned(), cluster[0].peer_id());
    for (reference, whole) in
        [("notes@6".to_owned(), name.clone()), (format!("{peer}/notes@1"), format!("{peer}/notes"))]
    {
        let output = cluster[1].run_json(["history", &reference]);
        assert!(output.stderr.contains(&format!("p2p-node history {whole}`")), "{output}");
        assert!(output.failure(2, "usage").contains(&reference));
    }
    cluster[1].run_json(["history", "no-such-name@1"]).failure(4, "not_found");
}

#[test]
fn a_unique_label_serves_reading_only() {
    let cluster = Cluster::start(NODE, 2);
    let work = ScratchDir::new("labels");
    let plain = publish(&cluster[0], &work.join("report.txt"), "one", &[]);
    let root = text(&plain["cid"]);
    let (copy, full) = (work.join("copy"), format!("{}/report.txt", cluster[0].peer_id()));
    cluster[1].get("report.txt", &copy);
    assert_eq!(cluster[1].run(["cat", &full]).ok().text(), "one");
    for command in ["ls", "stat", "pin", "verify"] {
        assert_eq!(cluster[1].json([command, "report.txt"])["cid"], root);
    }
    for command in ["rm", "restore", "history"].map(|verb| [verb, "report.txt"]) {
        for node in &cluster.nodes {
            let message = node.run_json(command).failure(4, "not_found");
            assert!(message.contains(&root), "{command:?}: {message}");
        }
    }
    // A label matches only under its own publisher, and the error lists every matching root.
    let other = format!("{}/report.txt", cluster[1].peer_id());
    let message = cluster[1].run_json(["cat", &other]).failure(4, "not_found");
    assert!(!message.contains(&root), "{message}");
    let second = publish(&cluster[0], &work.join("report.txt"), "two", &[]);
    let message = cluster[1].run_json(["cat", "report.txt"]).failure(4, "not_found");
    assert!(message.contains(&root) && message.contains(&text(&second["cid"])), "{message}");
    // A name takes precedence over a label.
    publish(&cluster[0], &work.join("other"), "three", &["--name", "report.txt"]);
    assert_eq!(cluster[1].run(["cat", "report.txt"]).ok().text(), "three");
}

#[test]
fn name_survives_loss_of_publisher_and_crash_of_all_nodes() {
    let mut cluster = Cluster::start(NODE, 3);
    let work = ScratchDir::new("outlives");
    publish(&cluster[0], &work.join("file"), "kept", &["--name", "kept"]);
    // Right after the add returns, the publisher loses its disk and the other nodes crash.
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    cluster.destroy(0);
    cluster.nodes[0].keep_addresses();
    cluster.nodes[0].restart();
    let other = cluster.nodes[1].options();
    *other = other.clone().bootstrap_address("/ip4/127.0.0.1/tcp/1");
    cluster.nodes[1].restart();
    for node in &cluster.nodes {
        assert_eq!(node.run(["cat", "kept"]).ok().text(), "kept");
    }
}

#[test]
fn watch_since_replays_missed_updates() {
    let mut node = NODE.daemon().start();
    let work = ScratchDir::new("watch");
    let file = work.join("file");
    publish(&node, &file, "one", &["--name", "site"]);
    publish(&node, &file, "plain", &[]);
    let watcher = Watcher::start(&node, Some(0));
    let events = watcher.next(2);
    drop(watcher);
    let position = |event: &Value| event["position"].as_u64().expect("a position");
    assert_eq!(events.iter().map(|event| text(&event["event"])).collect::<Vec<_>>(), ["added", "added"]);
    assert!(position(&events[0]) < position(&events[1]));

    publish(&node, &file, "two", &["--name", "site"]);
    node.json(["rm", "--now", "site"]);
    publish(&node, &file, "three", &["--name", "new"]);
    node.kill();
    node.restart();
    let watcher = Watcher::start(&node, Some(position(&events[1])));
    let missed = watcher.next(2);
    // The second version of the site was superseded by its removal.
    let reported: Vec<_> = missed.iter().map(|event| (text(&event["event"]), text(&event["name"]))).collect();
    assert_eq!(reported, [("removed".to_owned(), "site".to_owned()), ("added".to_owned(), "new".to_owned())]);
    node.json(["rm", "new"]);
    assert_eq!(watcher.next(1)[0]["event"], "removed");
    let ahead = format!("{}", position(&missed[1]) + 100);
    node.run_json(["watch", "--since", &ahead]).failure(2, "usage");
}
