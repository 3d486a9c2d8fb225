//! Data directories that are restored from a backup or copied to another machine: nothing that an add acknowledged is lost,
//! and two machines with one identity are told apart.

use std::{fs, path::Path, process::Command};

use p2p_tests::process::{Daemon, LONG, Options, Output, Scratch, text, until, utf8, wait::check};
use serde_json::Value;

use super::NODE;

/// A daemon that is told of no network.
fn private() -> Options {
    NODE.daemon().environment("P2P_NODE_JOIN", "")
}

/// One that joins the private network of `member`.
fn joining(member: &Daemon) -> Options {
    NODE.daemon().environment("P2P_NODE_JOIN", &text(&member.json(["network", "code"])["code"])).bootstrap(member)
}

/// Copies a data directory with everything in it, as `tar` and `cp` do.
fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().expect("cp is there");
    assert!(copied.success());
}

fn try_add(node: &Daemon, work: &Scratch, content: &str) -> Output {
    let file = work.join(content);
    fs::write(&file, content).expect("it is ours");
    node.run_json(["add", "--name", "diary", "--keep", "10", utf8(&file)])
}

/// Adds where no other machine can be reached; gives the root.
fn add_offline(node: &Daemon, work: &Scratch, content: &str) -> String {
    let file = work.join(content);
    fs::write(&file, content).expect("it is ours");
    text(&node.json(["add", "--local", "--name", "diary", "--keep", "10", utf8(&file)])["cid"])
}

fn add(node: &Daemon, work: &Scratch, content: &str) {
    try_add(node, work, content).ok();
}

/// The versions of the diary that a node knows, newest first, and what they hold; nothing where one goes meanwhile.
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
fn has(node: &Daemon, expected: &[(u64, String)]) {
    until("the versions are there", LONG, || {
        let diary = diary(node);
        check(diary == expected, format!("{diary:?}"))
    });
}

fn identity(node: &Daemon) -> Value {
    node.status()["identity"].clone()
}

#[test]
fn a_restored_directory_goes_on_after_what_it_had_published() {
    let work = Scratch::new("restored");
    let mut member = private().start();
    member.stay_put();
    let mut node = joining(&member).data_dir(work.join("node")).start();
    node.wait_for_peers(1);
    let numbered = |version: u64| (version, format!("version {version}"));
    (1..=5).for_each(|version| add(&node, &work, &numbered(version).1));
    node.terminate();
    copy(&work.join("node"), &work.join("backup"));
    node.restart();
    node.wait_for_peers(1);
    (6..=30).for_each(|version| add(&node, &work, &numbered(version).1));
    has(&member, &(21..=30).rev().map(numbered).collect::<Vec<_>>());

    let restore = |node: &mut Daemon| {
        node.terminate();
        fs::remove_dir_all(work.join("node")).expect("it is ours");
        copy(&work.join("backup"), &work.join("node"));
    };
    // Without a connection: the numbers 6 and 7 are given a second time.
    restore(&mut node);
    member.terminate();
    node.restart();
    add_offline(&node, &work, "offline");
    add_offline(&node, &work, "offline too");
    assert_eq!(diary(&node)[0], (7, "offline too".to_owned()));
    // It is switched off in between.
    node.terminate();
    node.restart();
    add_offline(&node, &work, "offline again");
    member.restart();
    let offline = [(33, "offline again"), (32, "offline too"), (31, "offline")];
    let offline = offline.map(|(version, content)| (version, content.to_owned()));
    let expected: Vec<_> = offline.into_iter().chain((24..=30).rev().map(numbered)).collect();
    has(&member, &expected);
    has(&node, &expected);

    // With a connection it hears first what it had published.
    restore(&mut node);
    node.restart();
    add(&node, &work, "online");
    let online = (34, "online".to_owned());
    let expected: Vec<_> = [online].into_iter().chain(expected.into_iter().take(9)).collect();
    has(&member, &expected);
    has(&node, &expected);
}

#[test]
fn two_machines_with_one_directory_are_noticed_and_one_gets_an_identity_of_its_own() {
    let work = Scratch::new("cloned");
    let member = private().start();
    let mut node = joining(&member).data_dir(work.join("node")).start();
    node.wait_for_peers(1);
    add(&node, &work, "before");
    node.terminate();
    copy(&work.join("node"), &work.join("clone"));
    node.restart();
    let mut clone = private().data_dir(work.join("clone")).bootstrap(&member).start();
    assert_eq!(clone.peer_id(), node.peer_id());
    until("the copy says so", LONG, || check(identity(&clone) == "copied", clone.status()));
    until("the other one says so", LONG, || check(identity(&node) == "copy_elsewhere", node.status()));
    for (machine, says) in [(&clone, "adds nothing"), (&node, "goes on")] {
        until("its log says it", LONG, || check(machine.log().contains(says), machine.log()));
        assert!(machine.log().contains("ERROR"));
        assert!(machine.log().contains("p2p-node network new-identity"));
        assert!(machine.run(["status"]).ok().text().contains("p2p-node network new-identity"));
    }
    assert_eq!(identity(&member), Value::Null);
    add(&node, &work, "one");
    let refused = try_add(&clone, &work, "two").failure(6, "refused");
    assert!(refused.contains("identity") && refused.contains("p2p-node network new-identity"), "{refused}");
    // Also where it cannot meet the other one.
    clone.restart();
    try_add(&clone, &work, "two").failure(6, "refused");

    let renewed = clone.json(["network", "new-identity"]);
    assert_eq!(renewed["before"], node.peer_id());
    assert_eq!(clone.status()["peer_id"], renewed["peer_id"]);
    assert_ne!(renewed["peer_id"], node.peer_id());
    assert_eq!(identity(&clone), Value::Null);
    let file = work.join("own");
    fs::write(&file, "own").expect("it is ours");
    clone.json(["add", "--name", "own", utf8(&file)]);
    until("the copy has what the other one added", LONG, || {
        let read = clone.run(["cat", "diary"]);
        check(read.code == 0 && read.text() == "one", read)
    });
    until("the two know each other", LONG, || check(node.known_peers() == 2, node.status()));
    assert_eq!(node.run(["cat", "own"]).ok().text(), "own");
    until("there is no copy any more", LONG, || check(identity(&node).is_null(), node.status()));
    add(&node, &work, "three");
    // The new identity has not published the name too, which would make it ambiguous.
    assert_eq!(node.run(["cat", "diary"]).ok().text(), "three");
}

#[test]
fn what_two_copies_added_apart_is_there_afterwards() {
    let work = Scratch::new("apart");
    let mut member = private().start();
    member.stay_put();
    let mut node = joining(&member).data_dir(work.join("node")).start();
    node.wait_for_peers(1);
    add(&node, &work, "before");
    node.terminate();
    member.terminate();
    copy(&work.join("node"), &work.join("clone"));
    node.restart();
    let clone = private().data_dir(work.join("clone")).start();
    let mut added = Vec::new();
    for content in ["one", "two"] {
        added.push(add_offline(&node, &work, content));
        added.push(add_offline(&clone, &work, &format!("{content} of the copy")));
    }
    member.restart();
    for machine in [&member, &node, &clone] {
        until("every version is there", LONG, || {
            let history = machine.run_json(["history", "diary"]);
            check(added.iter().all(|root| history.text().contains(root)), history)
        });
    }
    until("one of them adds nothing more", LONG, || {
        let identities = [identity(&node), identity(&clone)];
        check(identities == ["copy_elsewhere", "copied"], format!("{identities:?}"))
    });
    // What is on the copy's disk alone is found once the two are told apart.
    clone.json(["network", "new-identity"]);
    let all = ["before", "one", "one of the copy", "two", "two of the copy"];
    for machine in [&member, &node, &clone] {
        until("everything can be read", LONG, || {
            let diary = diary(machine);
            let there = |content: &&str| diary.iter().any(|(_, version)| version == content);
            check(all.iter().all(there), format!("{diary:?}"))
        });
    }
}

#[test]
fn a_machine_that_was_killed_and_started_again_is_no_copy() {
    let member = private().start();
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
fn a_machine_that_was_shut_out_is_told_how_to_join_again() {
    let work = Scratch::new("out");
    let made = NODE.run_on(&work.join("member"), ["network", "create", "--json"]).ok().json();
    let recovery = work.join("recovery");
    fs::write(&recovery, text(&made["recovery"])).expect("it is ours");
    let member = private().data_dir(work.join("member")).start();
    NODE.run_on(&work.join("node"), ["network", "join", &text(&made["code"])]).ok();
    let mut node = private().data_dir(work.join("node")).bootstrap(&member).start();
    node.wait_for_peers(1);
    add(&node, &work, "before");
    member.run(["network", "rotate", "--without", node.peer_id(), "--recovery-file", utf8(&recovery)]).ok();
    node.terminate();

    let code = text(&member.json(["network", "code"])["code"]);
    node.run(["network", "join", &code]).ok();
    node.restart();
    until("it is told", LONG, || check(identity(&node) == "shut_out", node.status()));
    let told = "shut out";
    until("the log says it", LONG, || check(node.log().contains(told), node.log()));
    node.terminate();
    let again = node.run(["network", "join", &code]).ok().stderr;
    assert!(again.contains(told) && again.contains("p2p-node network new-identity"), "{again}");

    // Without a daemon.
    let renewed = node.json(["network", "new-identity"]);
    assert_eq!(renewed["before"], node.peer_id());
    node.restart();
    assert_eq!(renewed["peer_id"], node.peer_id());
    node.wait_for_peers(1);
    assert_eq!(identity(&node), Value::Null);
    assert_eq!(node.run(["cat", "diary"]).ok().text(), "before");
}
