//! Tests how a program that embeds a node joins daemons, and what it can list.

use std::fs;

use p2p_node::{EntryKind, Kind, Node, Settings};
use p2p_tests::process::{ScratchDir, TIMEOUT, text, utf8};
use tokio::time::timeout;

use crate::NODE;

fn settings(work: &ScratchDir) -> Settings {
    let mut settings = Settings::new(&work.join("embedded")).expect("an absolute path");
    settings.mdns = false;
    settings.listen = vec!["/ip4/127.0.0.1/tcp/0".parse().expect("an address")];
    settings
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_by_code_and_lists_what_a_daemon_has() {
    let (daemon, work) = (NODE.daemon().start(), ScratchDir::new("library"));
    fs::create_dir(work.join("docs")).expect("create dir");
    fs::write(work.join("docs/a.txt"), "hello").expect("write");
    let root = text(&daemon.json(["add", "--name", "docs", utf8(&work.join("docs"))])["cid"]);
    assert_eq!(settings(&work).join("p2p1nonsense").expect_err("not a code").kind, Kind::Usage);

    let code = text(&daemon.json(["network", "code"])["code"]);
    let node = Node::start(settings(&work).join(&code).expect("a code")).await.expect("it starts");
    // The first listing waits for the catalogue by itself.
    let names = node.names().await.expect("names");
    assert_eq!(Vec::from_iter(names.iter().map(|line| (&*line.name, &line.cid))), [("docs", &root)]);
    let inside = node.list("docs").await.expect("a folder");
    assert_eq!(Vec::from_iter(inside.iter().map(|line| (&*line.name, line.kind))), [("a.txt", EntryKind::File)]);
    assert_eq!(node.peers().await.expect("peers")[0].peer_id, daemon.peer_id());
    assert_eq!(node.routing_table().await.expect("a table").buckets[0].peers[0].peer_id, daemon.peer_id());
    let lookup = node.look_up("docs").await.expect("a lookup");
    assert!(lookup.closest.iter().any(|peer| peer.peer_id == daemon.peer_id() && peer.holds == Some(true)));

    let (waited, stopped) = tokio::join!(node.wait_for_peers(2), node.stop());
    stopped.expect("it stops");
    waited.expect_err("there is only one peer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_an_open_network_by_address() {
    let (daemon, work) = (NODE.daemon().network("lab").start(), ScratchDir::new("library"));
    assert_eq!(settings(&work).join_open("no/name").expect_err("not a name").kind, Kind::Usage);
    let node = Node::start(settings(&work).join_open("lab").expect("a name")).await.expect("it starts");
    assert_eq!(node.join_code().await.expect_err("an open network has none").kind, Kind::Refused);
    assert_eq!(node.connect("nonsense").await.expect_err("not an address").kind, Kind::Usage);

    assert_eq!(node.connect(&daemon.listen()[0]).await.expect("it connects"), daemon.peer_id());
    timeout(TIMEOUT, node.wait_for_peers(1)).await.expect("in time").expect("it runs");
    node.stop().await.expect("it stops");
}
