//! Data directories of earlier formats open, with all that was in them.

use std::{fs, path::Path, process::Stdio, time::Duration};

use p2p_node::store::{
    FORMAT, Store,
    format_1::{CONVERTED, PEERS},
};
use p2p_tests::process::{
    Daemon, LONG, Options, Scratch,
    fixture::Fixture,
    reaper, text, until, utf8,
    wait::{any_moment, check},
};

use super::NODE;

/// A daemon that is told of no network.
fn on(directory: &Path) -> Options {
    NODE.daemon().data_dir(directory).environment("P2P_NODE_JOIN", "").arguments(["--label", "fixture"])
}

fn says(node: &Daemon, words: &str) {
    until(words, LONG, || check(node.log().contains(words), node.log()));
}

fn versions(node: &Daemon, name: &str) -> Vec<String> {
    let lines = node.run_json(["history", name]).json_lines();
    lines.iter().rev().filter_map(|line| line.get("cid").map(text)).collect()
}

/// Waits until `node` has both versions of the first fixture's tree under `name`.
fn has_tree(node: &Daemon, name: &str) {
    until("both versions are listed", LONG, || {
        let versions = versions(node, name);
        check(versions == Fixture(1).answers()[2..4], format!("{versions:?}"))
    });
}

/// Another machine of the first fixture's network, which holds all of its chunks and publications.
fn holder(parent: &Path) -> Options {
    let directory = Fixture(1).unpack(parent);
    fs::remove_file(directory.join("identity.key")).expect("it was unpacked");
    on(&directory).network("fixture")
}

/// The first fixture's publisher, without the roots of its tree.
fn publisher_without_roots(parent: &Path) -> Options {
    let directory = Fixture(1).unpack(parent);
    let path = directory.join("segments/00000001.seg");
    let mut bytes = fs::read(&path).expect("it was unpacked");
    for root in &Fixture(1).answers()[2..4] {
        let hash = root.parse::<p2p_protocol::Cid>().expect("a CID").hash.to_bytes();
        let is_its_head = |head: &[u8]| head.starts_with(b"\xc5p2\xa9\x01") && head[16..].starts_with(&hash);
        let head = bytes.windows(96).position(is_its_head).expect("the chunk is there");
        bytes[head + 96] ^= 1;
    }
    fs::write(path, bytes).expect("it is ours");
    on(&directory).network("fixture")
}

#[test]
fn every_format_has_a_fixture_that_gives_its_recorded_answers() {
    for fixture in (1..=FORMAT).map(Fixture) {
        let work = Scratch::new("formats");
        let mut node = on(&fixture.unpack(work.path())).start();
        fixture.check(&node);
        assert_eq!(node.run(["cat", "hello"]).ok().text(), "hello\n");
        // The open network of format 1 has a name that only its settings knew.
        assert_eq!(node.status()["private"], true);
        node.restart();
        fixture.check(&node);
        if fixture.0 >= 2 {
            assert_eq!(node.run(["cat", "secret"]).ok().stdout.len(), 6);
            node.run(["ls", "gone"]).failure(4, "not_found");
            node.run(["restore", "gone"]).ok();
        }
    }
}

#[test]
fn format_1_is_carried_over_and_goes_on_like_any_other_content() {
    let work = Scratch::new("format-1");
    let mut node = on(&Fixture(1).unpack(work.path())).network("fixture").start();
    says(&node, "Carried over from format 1: this machine's identity, 21 chunks and 4 published versions");
    assert_eq!(node.run(["cat", "--fresh", "hello"]).ok().text(), "hello\n");
    node.restart();
    let other = on(&work.join("other")).network("fixture").bootstrap(&node).start();
    has_tree(&other, "tree");
    until("the other machine has its copies", LONG, || {
        check(other.status()["chunks"] == node.status()["chunks"], other.status())
    });
    fs::write(work.join("file"), "next").expect("fresh");
    node.json(["add", "--name", "tree", utf8(&work.join("file"))]);
    assert_eq!(node.run(["cat", "tree@3"]).ok().text(), "next");
    assert_eq!(node.log().matches("Carried over").count(), 1, "{}", node.log());
}

#[test]
fn an_upgrade_that_is_killed_again_and_again_loses_nothing() {
    let work = Scratch::new("killed-upgrade");
    let directory = Fixture(1).unpack(work.path());
    let options = ["daemon", "--network", "fixture", "--no-mdns", "--http", "off", "--listen", "/ip4/127.0.0.1/tcp/0"];
    for round in 1..=16 {
        let mut command = NODE.command(options);
        command.arg("--data-dir").arg(&directory).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = command.spawn().expect("it starts");
        reaper::born(child.id());
        any_moment(&mut rand::rng(), Duration::from_millis(20 * round));
        child.kill().expect("it is this test's child");
        assert_eq!(child.wait().expect("it ends").code(), None, "it failed by itself");
        reaper::ended(child.id());
    }
    let node = on(&directory).network("fixture").start();
    Fixture(1).check(&node);
    has_tree(&node, "tree");
}

#[test]
fn machines_keep_each_others_chunks_until_all_are_upgraded() {
    let work = Scratch::new("two-upgrades");
    let holder = holder(&work.join("a")).arguments(["--gc-grace", "1s"]).start();
    says(&holder, "entries of other machines are listed again");
    until("the grace period is over", LONG, || check(holder.status()["uptime"].as_f64() > Some(3.0), "not yet"));
    until("garbage is collected", LONG, || check(holder.run(["gc"]).code == 0, "not yet"));
    assert_eq!(holder.status()["chunks"], 21);

    let publisher = publisher_without_roots(&work.join("b")).start();
    says(&publisher, "2 versions of format 1 are not published yet");
    publisher.json(["connect", &holder.listen()[0]]);
    for node in [&publisher, &holder] {
        has_tree(node, "tree");
        says(node, "Everything of format 1 is published again");
        node.get("tree@1", &work.join(node.peer_id()));
    }
}

#[test]
fn a_version_that_comes_late_replaces_no_newer_one() {
    let work = Scratch::new("late-upgrade");
    let publisher = publisher_without_roots(&work.join("a")).start();
    fs::write(work.join("file"), "newer").expect("fresh");
    publisher.json(["add", "--name", "tree", utf8(&work.join("file"))]);
    let _holder = holder(&work.join("b")).bootstrap(&publisher).start();
    has_tree(&publisher, "tree-from-format-1");
    assert_eq!(publisher.run(["cat", "tree"]).ok().text(), "newer");
}

#[tokio::test]
async fn entries_of_a_machine_that_is_never_upgraded_are_taken_over() {
    let work = Scratch::new("lost-publisher");
    let options = holder(work.path());
    let store = Store::open(&work.join("format-1"), None).expect("it is converted");
    store.put_record(CONVERTED.into(), 1_u64.to_be_bytes().to_vec().into()).await.expect("that was long ago");
    store.close().await.expect("it closes");
    let node = options.start();
    says(&node, "Everything of format 1 is published again");
    has_tree(&node, "tree-from-gYYqaq");
    assert_eq!(node.json_lines(["ls"]).len(), 3);
}

#[test]
fn format_1_goes_along_into_a_private_network() {
    let work = Scratch::new("upgrade-and-join");
    let (directory, home) = (Fixture(1).unpack(work.path()), on(&work.join("home")).start());
    let code = text(&home.json(["network", "code"])["code"]);
    NODE.run_on(&directory, ["network", "join", &code]).failure(6, "refused");
    let joined = NODE.run_on(&directory, ["network", "join", &code, "--keep-content", "--json"]).ok().json();
    assert_eq!([&joined["content"]["entries"], &joined["content"]["versions"]], [3, 4]);
    let _node = on(&directory).start();
    has_tree(&home, "tree");
    home.get("tree", &work.join("tree"));
}

#[tokio::test]
async fn a_start_without_settings_finds_the_network_and_the_peers_of_format_1() {
    let work = Scratch::new("remembered");
    let (directory, other) = (Fixture(1).unpack(work.path()), on(&work.join("other")).network("fixture").start());
    let row = serde_json::json!({
        "addresses": [format!("/ip4/127.0.0.1/tcp/{}", other.tcp_port())],
        "met_unix_seconds": std::time::UNIX_EPOCH.elapsed().expect("it is past").as_secs(),
        "stores_in": "fixture",
    });
    let key = [PEERS, &other.peer_id().parse::<libp2p::PeerId>().expect("a peer id").to_bytes()].concat();
    let store = Store::open(&directory, None).expect("it is converted");
    store.put_record(key.into(), row.to_string().into()).await.expect("it is written");
    store.close().await.expect("it closes");
    let node = on(&directory).start();
    assert_eq!(node.status()["network"], "fixture");
    has_tree(&other, "tree");
}
