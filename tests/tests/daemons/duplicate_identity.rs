//! Tests data directories that are restored from a backup or cloned to another machine. No acknowledged add may be
//! lost, and a duplicate identity must be detected.

use std::{fs, path::Path, process::Command};

use p2p_tests::process::{
    CommandOutput, Daemon, DaemonOptions, ScratchDir, TIMEOUT, text, utf8, wait::check, wait_until,
};
use serde_json::Value;

use super::NODE;

/// Returns options for a daemon without a join code.
fn without_join_code() -> DaemonOptions {
    NODE.daemon().environment("P2P_NODE_JOIN", "")
}

/// Returns options for a daemon that joins the private network of `member`.
fn joining(member: &Daemon) -> DaemonOptions {
    NODE.daemon().environment("P2P_NODE_JOIN", &text(&member.json(["network", "code"])["code"])).bootstrap(member)
}

/// Copies a data directory with everything in it, as `tar` and `cp` do.
fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().expect("run command");
    assert!(copied.success());
}

fn try_add(node: &Daemon, work: &ScratchDir, content: &str) -> CommandOutput {
    let file = work.join(content);
    fs::write(&file, content).expect("write file");
    node.run_json(["add", "--name", "diary", "--keep", "10", utf8(&file)])
}

/// Adds a version without waiting for peers and returns its root.
fn add_offline(node: &Daemon, work: &ScratchDir, content: &str) -> String {
    let file = work.join(content);
    fs::write(&file, content).expect("write file");
    text(&node.json(["add", "--local", "--name", "diary", "--keep", "10", utf8(&file)])["cid"])
}

fn add(node: &Daemon, work: &ScratchDir, content: &str) {
    try_add(node, work, content).ok();
}

/// Returns the number and content of each version of `diary`, newest first. The result is empty if any read fails.
fn diary(node: &Daemon) -> Vec<(u64, String)> {
    let history = node.run_json(["history", "diary"]);
    let history = if history.code == 0 { history.json_lines() } else { Vec::new() };
    let version = |line: &Value| line["version"].as_u64().expect("a version");
    let read = |version: u64| {
        let content = node.run(["cat", &format!("diary@{version}")]);
        (content.code == 0).then(|| (version, content.text()))
    };
    history.iter().map(version).map(read).collect::<Option<_>>().unwrap_or_default()
}

/// Waits until a node has exactly these versions.
fn wait_for_versions(node: &Daemon, expected: &[(u64, String)]) {
    wait_until("the node has the expected versions", TIMEOUT, || {
        let diary = diary(node);
        check(diary == expected, format!("{diary:?}"))
    });
}

fn identity(node: &Daemon) -> Value {
    node.status()["identity"].clone()
}

#[test]
fn restored_node_continues_after_its_last_published_version() {
    let work = ScratchDir::new("restored");
    let mut member = without_join_code().start();
    member.keep_addresses();
    let mut node = joining(&member).data_dir(work.join("node")).start();
    node.wait_for_peers(1);
    let numbered = |version: u64| (version, format!("version {version}"));
    (1..=5).for_each(|version| add(&node, &work, &numbered(version).1));
    node.terminate();
    copy(&work.join("node"), &work.join("backup"));
    node.restart();
    node.wait_for_peers(1);
    (6..=30).for_each(|version| add(&node, &work, &numbered(version).1));
    wait_for_versions(&member, &(21..=30).rev().map(numbered).collect::<Vec<_>>());

    let restore = |node: &mut Daemon| {
        node.terminate();
        fs::remove_dir_all(work.join("node")).expect("remove dir");
        copy(&work.join("backup"), &work.join("node"));
    };
    // While offline, the node reuses version numbers 6 and 7.
    restore(&mut node);
    member.terminate();
    node.restart();
    add_offline(&node, &work, "offline");
    add_offline(&node, &work, "offline too");
    assert_eq!(diary(&node)[0], (7, "offline too".to_owned()));
    // The node restarts between offline adds.
    node.terminate();
    node.restart();
    add_offline(&node, &work, "offline again");
    member.restart();
    let offline = [(33, "offline again"), (32, "offline too"), (31, "offline")];
    let offline = offline.map(|(version, content)| (version, content.to_owned()));
    let expected: Vec<_> = offline.into_iter().chain((21..=30).rev().map(numbered)).collect();
    wait_for_versions(&member, &expected);
    wait_for_versions(&node, &expected);
    assert_eq!(member.run(["cat", "diary"]).ok().text(), "version 30", "the adds are not based on it");

    // While online, the node learns of its earlier publications before it publishes.
    restore(&mut node);
    node.restart();
    add(&node, &work, "online");
    let online = (34, "online".to_owned());
    // Ten versions are kept, beside the two heads that the add does not replace.
    let expected: Vec<_> = [online].into_iter().chain(expected.into_iter().take(11)).collect();
    wait_for_versions(&member, &expected);
    wait_for_versions(&node, &expected);
    assert_eq!(node.run(["cat", "diary"]).ok().text(), "version 30");

    node.json(["add", "--name", "diary", "--replace", utf8(&work.join("online"))]);
    assert_eq!(node.run(["cat", "diary"]).ok().text(), "online");
}

#[test]
fn cloned_directory_is_detected_and_new_identity_resolves_it() {
    let work = ScratchDir::new("cloned");
    let member = without_join_code().start();
    let mut node = joining(&member).data_dir(work.join("node")).start();
    node.wait_for_peers(1);
    add(&node, &work, "before");
    node.terminate();
    copy(&work.join("node"), &work.join("clone"));
    node.restart();
    let mut clone = without_join_code().data_dir(work.join("clone")).bootstrap(&member).start();
    assert_eq!(clone.peer_id(), node.peer_id());
    wait_until("the clone reports the duplicate identity", TIMEOUT, || {
        check(identity(&clone) == "copied", clone.status())
    });
    wait_until("the original reports the duplicate identity", TIMEOUT, || {
        check(identity(&node) == "copy_elsewhere", node.status())
    });
    for (machine, expected) in [(&clone, "cannot add files"), (&node, "keeps working")] {
        wait_until("the duplicate identity is logged", TIMEOUT, || {
            check(machine.log().contains(expected), machine.log())
        });
        assert!(machine.log().contains("ERROR"));
        assert!(machine.log().contains("p2p-node network new-identity"));
        assert!(machine.run(["status", "--all"]).ok().text().contains("p2p-node network new-identity"));
    }
    assert_eq!(identity(&member), Value::Null);
    add(&node, &work, "one");
    let refused = try_add(&clone, &work, "two").failure(6, "refused");
    assert!(refused.contains("identity") && refused.contains("p2p-node network new-identity"), "{refused}");
    // The clone also refuses after a restart, without having met the original again.
    clone.restart();
    try_add(&clone, &work, "two").failure(6, "refused");

    let renewed = clone.json(["network", "new-identity"]);
    assert_eq!(renewed["before"], node.peer_id());
    assert_eq!(clone.status()["peer_id"], renewed["peer_id"]);
    assert_ne!(renewed["peer_id"], node.peer_id());
    assert_eq!(identity(&clone), Value::Null);
    let file = work.join("own");
    fs::write(&file, "own").expect("write file");
    clone.json(["add", "--name", "own", utf8(&file)]);
    wait_until("the clone reads the original's version", TIMEOUT, || {
        let read = clone.run(["cat", "diary"]);
        check(read.code == 0 && read.text() == "one", read)
    });
    wait_until("the original knows the clone as a peer", TIMEOUT, || check(node.known_peers() == 2, node.status()));
    assert_eq!(node.run(["cat", "own"]).ok().text(), "own");
    wait_until("the duplicate identity warning clears", TIMEOUT, || check(identity(&node).is_null(), node.status()));
    add(&node, &work, "three");
    // The name still resolves. If the new identity had also published it, the name would be ambiguous.
    assert_eq!(node.run(["cat", "diary"]).ok().text(), "three");
}

#[test]
fn versions_added_offline_by_both_clones_survive() {
    let work = ScratchDir::new("apart");
    let mut member = without_join_code().start();
    member.keep_addresses();
    let mut node = joining(&member).data_dir(work.join("node")).start();
    node.wait_for_peers(1);
    add(&node, &work, "before");
    node.terminate();
    member.terminate();
    copy(&work.join("node"), &work.join("clone"));
    node.restart();
    let clone = without_join_code().data_dir(work.join("clone")).start();
    let mut added = Vec::new();
    for content in ["one", "two"] {
        added.push(add_offline(&node, &work, content));
        added.push(add_offline(&clone, &work, &format!("{content} of the copy")));
    }
    member.restart();
    for machine in [&member, &node, &clone] {
        wait_until("every version is listed", TIMEOUT, || {
            let history = machine.run_json(["history", "diary"]);
            check(added.iter().all(|root| history.text().contains(root)), history)
        });
    }
    wait_until("both nodes report the duplicate identity", TIMEOUT, || {
        let identities = [identity(&node), identity(&clone)];
        check(identities == ["copy_elsewhere", "copied"], format!("{identities:?}"))
    });
    // Chunks that only the clone holds become reachable once it has its own identity.
    clone.json(["network", "new-identity"]);
    let all = ["before", "one", "one of the copy", "two", "two of the copy"];
    for machine in [&member, &node, &clone] {
        wait_until("everything can be read", TIMEOUT, || {
            let diary = diary(machine);
            let present = |content: &&str| diary.iter().any(|(_, version)| version == content);
            check(all.iter().all(present), format!("{diary:?}"))
        });
    }
}

#[test]
fn restart_after_kill_is_not_a_duplicate_identity() {
    let member = without_join_code().start();
    let mut node = joining(&member).start();
    for _ in 0..20 {
        node.wait_for_peers(1);
        node.restart();
        assert_eq!(identity(&node), Value::Null);
    }
    node.wait_for_peers(1);
    for machine in [&member, &node] {
        assert!(!machine.log().contains("identity"), "{}", machine.log());
    }
}

#[test]
fn excluded_machine_explains_how_to_rejoin() {
    let work = ScratchDir::new("out");
    let created = NODE.run_on(&work.join("member"), ["network", "create", "--json"]).ok().json();
    let recovery = work.join("recovery");
    fs::write(&recovery, text(&created["recovery"])).expect("write file");
    let member = without_join_code().data_dir(work.join("member")).start();
    NODE.run_on(&work.join("node"), ["network", "join", &text(&created["code"])]).ok();
    let mut node = without_join_code().data_dir(work.join("node")).bootstrap(&member).start();
    node.wait_for_peers(1);
    add(&node, &work, "before");
    member.run(["network", "rotate", "--without", node.peer_id(), "--recovery-file", utf8(&recovery)]).ok();
    node.terminate();

    let code = text(&member.json(["network", "code"])["code"]);
    node.run(["network", "join", &code]).ok();
    node.restart();
    wait_until("status reports the exclusion", TIMEOUT, || check(identity(&node) == "shut_out", node.status()));
    let expected = "locked out";
    wait_until("the message is logged", TIMEOUT, || check(node.log().contains(expected), node.log()));
    node.terminate();
    let again = node.run(["network", "join", &code]).ok().stderr;
    assert!(again.contains(expected) && again.contains("p2p-node network new-identity"), "{again}");

    // `new-identity` also works without a running daemon.
    let renewed = node.json(["network", "new-identity"]);
    assert_eq!(renewed["before"], node.peer_id());
    node.restart();
    assert_eq!(renewed["peer_id"], node.peer_id());
    node.wait_for_peers(1);
    assert_eq!(identity(&node), Value::Null);
    assert_eq!(node.run(["cat", "diary"]).ok().text(), "before");
}
