//! Tests `--fresh` reads with real daemons. A node that missed an update must return the newest version or exit with
//! code 4.

use std::{fs, path::Path};

use p2p_tests::process::{Cluster, Daemon, DaemonOptions, ScratchDir, TIMEOUT, text, utf8, wait_until};
use rustix::process::Signal;

use super::NODE;

/// Returns options for a daemon in an open network, which its first node founds. With a join code, the daemon would
/// wait for the machine that issued the code.
fn open_daemon() -> DaemonOptions {
    NODE.daemon().network("fresh")
}

/// Starts a cluster in the open network.
#[track_caller]
fn cluster(nodes: usize) -> Cluster {
    Cluster::start_with(NODE, nodes, |_, options| options.network("fresh"))
}

/// Adds `content` under the name `site` and returns standard error.
#[track_caller]
fn publish(node: &Daemon, file: &Path, content: &str) -> String {
    fs::write(file, content).expect("write file");
    let output = node.run(["add", utf8(file), "--name", "site"]).ok();
    output.stderr
}

/// Waits until an ordinary read of `site` returns `content`.
#[track_caller]
fn wait_for_content(node: &Daemon, content: &str) {
    wait_until("the name has the expected content", TIMEOUT, || {
        let output = node.run(["cat", "site"]);
        if output.code == 0 && output.text() == content { Ok(()) } else { Err(output.to_string()) }
    });
}

/// Asserts that a fresh read returns `content`. Retries while there is no quorum, as can happen right after a start.
#[track_caller]
fn assert_fresh_read(node: &Daemon, content: &str) {
    let output = wait_until("a quorum responds", TIMEOUT, || {
        let output = node.run(["cat", "site", "--fresh"]);
        if output.code == 4 { Err(output.to_string()) } else { Ok(output) }
    });
    assert_eq!(output.ok().text(), content);
}

/// Returns the newest version of `site` in the node's own catalogue.
fn local_version(node: &Daemon) -> u64 {
    node.json_lines(["history", "site"])[0]["version"].as_u64().expect("a version")
}

/// A guard that pauses a daemon with SIGSTOP and resumes it on drop.
struct PauseGuard<'a>(&'a Daemon);

impl<'a> PauseGuard<'a> {
    fn pause(node: &'a Daemon) -> Self {
        node.signal(Signal::STOP);
        Self(node)
    }
}

impl Drop for PauseGuard<'_> {
    fn drop(&mut self) {
        self.0.signal(Signal::CONT);
    }
}

#[test]
fn fresh_read_after_downtime_returns_the_newest_version_or_fails() {
    let mut cluster = cluster(5);
    let work = ScratchDir::new("fresh");
    let file = work.join("file");
    assert!(!publish(&cluster[0], &file, "first").contains("--fresh"));
    for node in &cluster.nodes {
        wait_for_content(node, "first");
    }

    let version = local_version(&cluster[4]);

    // One node is offline while a version is published, and the publisher is offline when it returns.
    assert!(cluster[4].terminate().0.success());
    let stderr = publish(&cluster[0], &file, "second");
    assert!(!stderr.contains("--fresh"), "four of five nodes are a quorum: {stderr}");
    assert!(cluster[0].terminate().0.success());
    {
        // No peer responds, so the fresh read fails instead of returning the stale local version.
        let (others, back) = cluster.nodes.split_at_mut(4);
        let _silent: Vec<PauseGuard> = others[1..].iter().map(PauseGuard::pause).collect();
        back[0].restart();
        assert_eq!(local_version(&back[0]), version);
        back[0].run_json(["cat", "site", "--fresh"]).failure(4, "not_found");
    }
    assert_fresh_read(&cluster[4], "second");
    assert_eq!(local_version(&cluster[4]), version + 1);

    // The quorum is three of five nodes. Two are not enough.
    let publisher = cluster[0].peer_id().to_owned();
    assert!(cluster[1].terminate().0.success());
    assert_fresh_read(&cluster[4], "second");
    assert_eq!(cluster[4].json(["stat", "site", "--fresh"])["size"], 6);
    assert_eq!(cluster[4].json_lines(["ls", "site", "--fresh"])[0]["size"], 6);
    assert!(cluster[2].terminate().0.success());
    for command in [&["cat", "site", "--fresh"][..], &["stat", "site", "--fresh"], &["ls", "site", "--fresh"]] {
        let message = cluster[4].run_json(command).failure(4, "not_found");
        for silent in [&publisher, cluster[1].peer_id(), cluster[2].peer_id()] {
            assert!(message.contains(silent) && message.contains("2 of 3"), "{command:?}: {message}");
        }
    }
    // The local catalogue remains readable.
    assert_eq!(local_version(&cluster[4]), version + 1);

    // The publisher alone is enough for a name qualified with its peer id.
    cluster[0].restart();
    cluster[4].wait_for_peers(2);
    assert!(cluster[3].terminate().0.success());
    cluster[4].run_json(["cat", "site", "--fresh"]).failure(4, "not_found");
    let own = format!("{publisher}/site");
    let target = work.join("got");
    cluster[4].run(["get", &own, "--fresh", "-o", utf8(&target)]).ok();
    assert_eq!(fs::read_to_string(&target).expect("read"), "second");
}

#[test]
fn fresh_read_returns_a_version_missed_in_gossip() {
    let cluster = cluster(4);
    let work = ScratchDir::new("paused");
    let file = work.join("file");
    assert!(!publish(&cluster[0], &file, "first").contains("--fresh"));
    wait_for_content(&cluster[3], "first");

    let reader = PauseGuard::pause(&cluster[3]);
    let stderr = publish(&cluster[0], &file, "second");
    assert!(!stderr.contains("--fresh"), "three of four nodes are a quorum: {stderr}");
    drop(reader);
    assert_fresh_read(&cluster[3], "second");
}

#[test]
fn fresh_rejects_cids_and_status_reports_completeness() {
    let node = open_daemon().start();
    let work = ScratchDir::new("usage");
    let file = work.join("file");
    let root = node.add_random(&file, 1, 1000);
    for command in ["cat", "stat", "ls", "get"] {
        node.run_json([command, &root, "--fresh"]).failure(2, "usage");
    }
    node.run_json(["ls", "--fresh"]).failure(2, "usage");
    node.run_json(["cat", "no-such-name", "--fresh"]).failure(4, "not_found");
    // A lone node's catalogue is complete.
    let stderr = publish(&node, &file, "alone");
    assert!(!stderr.contains("--fresh"), "{stderr}");
    assert_eq!(node.run(["cat", "site", "--fresh"]).ok().text(), "alone");
    assert_eq!(text(&node.json(["stat", "site", "--fresh"])["kind"]), "file");
    assert_eq!(node.json(["status"])["complete"], true);
    // A node that has not reached its bootstrap peers may lack their entries.
    let isolated = open_daemon().arguments(["--bootstrap", "/ip4/127.0.0.1/tcp/1"]).start();
    assert_eq!(isolated.json(["status"])["complete"], false);
    assert!(isolated.run(["status", "--all"]).ok().text().contains("--fresh"));
    let joining = open_daemon().bootstrap(&node).start();
    wait_until("the new node's catalogue is complete", TIMEOUT, || {
        let status = joining.json(["status"]);
        if status["complete"] == true { Ok(()) } else { Err(status.to_string()) }
    });
}
