//! Tests adds and unpublished writes that last longer than the grace period of unreferenced chunks, and adds that never
//! finish.

use std::{
    collections::BTreeSet,
    io::Write as _,
    process::{Child, Stdio},
    time::Duration,
};

use p2p_tests::{
    drive::DriveClient,
    process::{
        Daemon, ScratchDir,
        placement::{self, chunks_by_node, wait_for_gc_cycle},
        text, tree,
        wait::check,
        wait_until,
    },
};
use rustix::process::Signal;
use serde_json::Value;

use super::NODE;

const K: usize = 3;
/// Long enough for a grace period, a catalogue sync and a range scan in sequence.
const LONG_TIMEOUT: Duration = Duration::from_secs(400);

/// Spawns `add -` with its standard input piped from the test.
fn spawn_add(node: &Daemon) -> Child {
    let mut command = node.command(["add", "-", "--json"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("spawn")
}

fn write(adding: &mut Child, bytes: &[u8]) {
    let input = adding.stdin.as_mut().expect("piped stdio");
    input.write_all(bytes).and_then(|()| input.flush()).expect("write");
}

/// Waits until the nodes hold k copies of `chunks` chunks.
#[track_caller]
fn wait_for_copies(nodes: &[Daemon], chunks: usize) {
    wait_until("the written chunks are replicated", LONG_TIMEOUT, || {
        let held: usize = chunks_by_node(nodes).iter().map(BTreeSet::len).sum();
        check(held >= K * chunks, format!("{held} copies"))
    });
}

#[test]
fn add_longer_than_the_grace_period_loses_no_chunks() {
    let cluster = NODE.fast_cluster(5, "12s");
    let content = tree::seeded_bytes(81, (12 << 20) + 99);
    let (first, rest) = content.split_at(9 << 20);
    let mut child = spawn_add(&cluster[0]);
    write(&mut child, first);
    // Input is read in batches of 8 MiB, so the remainder stays buffered.
    wait_for_copies(&cluster.nodes, 8);
    let sent: BTreeSet<String> = chunks_by_node(&cluster.nodes).into_iter().flatten().collect();

    // Once another file has been freed, the grace period has expired and every chunk has been scanned.
    wait_for_gc_cycle([1, 2, 3, 4, 0].map(|index| &cluster[index]), 82);
    let remaining: BTreeSet<String> = chunks_by_node(&cluster.nodes).into_iter().flatten().collect();
    assert!(remaining.is_superset(&sent), "chunks of the running add were freed");

    write(&mut child, rest);
    drop(child.stdin.take());
    let output = child.wait_with_output().expect("wait for child");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text_out = String::from_utf8(output.stdout).expect("JSON is UTF-8");
    let lines = text_out.lines().map(|line| serde_json::from_str::<Value>(line).expect("a line of JSON"));
    let line = lines.into_iter().find(|line| line.get("cid").is_some()).expect("a line with the CID");
    assert_eq!(line["replicas"], serde_json::json!({"wanted": 3, "min": 3}), "{line}");
    let root = text(&line["cid"]);
    // A holder's chunks stay pending until it has indexed the manifest.
    wait_until("replicas are on exactly the k closest", LONG_TIMEOUT, || {
        let wrong = placement::misplaced(&cluster.nodes, &placement::chunks(&cluster[3], &root), K);
        check(wrong.is_empty(), format!("{wrong:#?}"))
    });
    assert_eq!(cluster[4].run(["cat", &root]).ok().stdout, content);
}

/// A peer that stops replying does not hold up the renewals on the other peers.
#[test]
fn add_over_several_grace_periods_with_a_paused_peer_loses_no_chunks() {
    let cluster = NODE.fast_cluster(5, "8s");
    let content = tree::seeded_bytes(85, (12 << 20) + 99);
    let (first, rest) = content.split_at(9 << 20);
    let mut child = spawn_add(&cluster[0]);
    write(&mut child, first);
    wait_for_copies(&cluster.nodes, 8);
    // After this cycle all nodes have synced their catalogues, so only renewals protect the chunks already sent.
    wait_for_gc_cycle([1, 2, 3, 4, 0].map(|index| &cluster[index]), 86);
    let running = [0, 1, 2, 3].map(|index| &cluster[index]);
    let held =
        || -> BTreeSet<String> { running.iter().flat_map(|node| placement::local_chunks(node).into_keys()).collect() };
    let sent = held();
    cluster[4].signal(Signal::STOP);
    // The paused peer stays silent for seven grace periods and must not block the renewals.
    wait_for_gc_cycle(running.iter().copied(), 87);
    assert!(held().is_superset(&sent), "chunks of the running add were freed");

    write(&mut child, rest);
    drop(child.stdin.take());
    let output = child.wait_with_output().expect("wait for child");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(matches!(output.status.code(), Some(0 | 5)), "{stderr}");
    let text_out = String::from_utf8(output.stdout).expect("JSON is UTF-8");
    let mut lines = text_out.lines().map(|line| serde_json::from_str::<Value>(line).expect("a line of JSON"));
    let line = lines.find(|line| line.get("cid").is_some()).expect("a line with the CID");
    let root = text(&line["cid"]);
    for node in running {
        assert_eq!(node.run(["cat", &root]).ok().stdout, content);
    }
    cluster[4].signal(Signal::CONT);
    cluster.settled();
    assert_eq!(cluster[4].run(["cat", &root]).ok().stdout, content);
    wait_until("every copy is where it belongs", LONG_TIMEOUT, || {
        let wrong = placement::misplaced(&cluster.nodes, &placement::chunks(&cluster[3], &root), K);
        check(wrong.is_empty(), format!("{wrong:?}"))
    });
}

#[test]
fn chunks_of_a_killed_add_are_freed_on_every_node() {
    let mut cluster = NODE.fast_cluster(4, "12s");
    let work = ScratchDir::new("died-add");
    let kept = work.join("kept");
    let root = cluster[1].add_random(&kept, 83, 1 << 20);
    let before: usize = chunks_by_node(&cluster.nodes).iter().map(BTreeSet::len).sum();
    let mut child = spawn_add(&cluster[0]);
    write(&mut child, &tree::seeded_bytes(84, 8 << 20));
    wait_until("most chunks are replicated", LONG_TIMEOUT, || {
        let held: usize = chunks_by_node(&cluster.nodes).iter().map(BTreeSet::len).sum();
        check(held >= before + K * 7, format!("{held} copies"))
    });
    cluster[0].keep_addresses();
    cluster[0].kill();
    let code = child.wait_with_output().expect("wait for child").status.code();
    assert!(code.is_some_and(|code| code != 0), "{code:?}");
    cluster[0].restart();
    cluster.settled();
    let referenced: BTreeSet<String> = placement::chunks(&cluster[1], &root).into_iter().collect();
    wait_until("only referenced chunks are stored", LONG_TIMEOUT, || {
        let left: Vec<usize> =
            chunks_by_node(&cluster.nodes).iter().map(|held| held.difference(&referenced).count()).collect();
        check(left.iter().all(|left| *left == 0), format!("{left:?}"))
    });
    for node in &cluster.nodes {
        node.assert_serves(&root, &kept);
    }
}

#[test]
fn write_in_the_outbox_outlasts_a_kill_and_the_grace_period() {
    let mut cluster = NODE.fast_cluster(2, "2s");
    let options = NODE.daemon().fast_repair("2s").capacity("0").arguments(["--http", "127.0.0.1:0"]);
    let mut laptop = options.bootstrap(&cluster[0]).start();
    laptop.wait_for_peers(2);
    let drive = DriveClient::new(&laptop);
    drive.dav("MKCOL documents", &[], "", 201);
    drive.dav("PUT documents/report.txt", &[], "Friday's work", 201);
    laptop.kill();
    wait_for_gc_cycle(&cluster.nodes, 88);

    laptop.restart();
    cluster[1].wait_for_file("documents/report.txt", Some("Friday's work"));
    wait_until("the outbox is empty", LONG_TIMEOUT, || check(laptop.status()["chunks"] == 0, laptop.status()));
    laptop.kill();
    cluster[0].kill();
    assert_eq!(cluster[1].run(["cat", "documents/report.txt"]).ok().text(), "Friday's work");
}
