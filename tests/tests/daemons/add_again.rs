//! Tests adding a tree that is already stored. The cost must depend only on what changed, and the new version must be
//! complete even if chunks were lost in the meantime.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use p2p_tests::process::{Cluster, Daemon, ScratchDir, TIMEOUT, placement, text, tree, utf8, wait::check, wait_until};
use serde_json::Value;

use super::NODE;

const FILES: u64 = 200;
/// A file size small enough that a new file is sent directly, without being offered first.
const FILE_BYTES: u64 = 15_000;
const TREE_BYTES: u64 = FILES * FILE_BYTES;

fn make_tree(work: &ScratchDir, name: &str) -> PathBuf {
    let root = work.join(name);
    (0..FILES).for_each(|file| write(&root, file, file));
    root
}

fn write(root: &Path, file: u64, seed: u64) {
    let folder = root.join((file % 10).to_string());
    fs::create_dir_all(&folder).expect("create dir");
    tree::write_random(&folder.join(file.to_string()), seed, FILE_BYTES);
}

#[track_caller]
fn add(node: &Daemon, root: &Path, options: &[&str]) -> Value {
    node.json(["add", "--name", "docs", utf8(root)].iter().chain(options))
}

/// Adds the tree, and returns the bytes that the node sent meanwhile.
#[track_caller]
fn sent_by_add(node: &Daemon, root: &Path, options: &[&str]) -> u64 {
    let sent = || node.status()["transfers"]["sent_bytes"].as_u64().expect("a number");
    let before = sent();
    assert_eq!(add(node, root, options)["replicas"]["min"], 3);
    sent() - before
}

/// Asserts that the node's own store has every chunk of the current version.
#[track_caller]
fn assert_holds_all(node: &Daemon, publisher: &Daemon) {
    let stored = placement::stored_chunks(node);
    assert!(placement::chunks(publisher, "docs").iter().all(|chunk| stored.contains(chunk)));
}

/// Waits until the node references the files of exactly these versions, each in three copies.
#[track_caller]
fn wait_for_references(node: &Daemon, versions: &[Vec<String>]) {
    let listed: BTreeSet<&String> = versions.iter().flatten().collect();
    wait_until("the rows follow the versions", TIMEOUT, || {
        let rows = node.json_lines(["stat", "--local"]);
        let referenced: Vec<_> = rows.iter().filter(|row| row["role"] != "pending").collect();
        let (right, rest): (Vec<&Value>, Vec<&Value>) =
            referenced.iter().partition(|row| listed.contains(&text(&row["cid"])));
        let surplus = rest.iter().filter(|row| row["size"] == FILE_BYTES).count();
        let copies_right = referenced.iter().all(|row| row["wanted"] == 3);
        check(
            right.len() == listed.len() && surplus == 0 && copies_right,
            format!("{} of {}, {surplus} more", right.len(), listed.len()),
        )
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's /proc")]
fn unchanged_files_are_not_read() {
    let (node, work) = (NODE.daemon().arguments(["--scrub-period", "0"]).start(), ScratchDir::new("unread"));
    let root = make_tree(&work, "docs");
    let read_by_add = |options: &[&str]| {
        let read = || {
            let counters = fs::read_to_string(format!("/proc/{}/io", node.pid())).expect("read");
            counters.split_whitespace().nth(1).and_then(|rchar| rchar.parse::<u64>().ok()).expect("a number")
        };
        let before = read();
        assert_eq!(add(&node, &root, options)["cid"], node.json(["add", "--only-hash", utf8(&root)])["cid"]);
        read() - before
    };
    wait_until("the files are old enough", TIMEOUT, || {
        let read = read_by_add(&[]);
        check(read < TREE_BYTES / 10, read)
    });
    // The size and mtime stay the same, so only the ctime reveals this edit.
    let modified = fs::metadata(root.join("0/0")).and_then(|file| file.modified()).expect("a time");
    write(&root, 0, 1000);
    fs::File::open(root.join("0/0")).and_then(|file| file.set_modified(modified)).expect("the old time");
    assert!(read_by_add(&[]) < TREE_BYTES / 2);
    assert!(read_by_add(&["--reread"]) >= TREE_BYTES);
    assert_eq!(node.json_lines(["history", "docs"]).len(), 2);
}

#[test]
fn nothing_is_sent_that_is_there() {
    let (mut cluster, work) = (NODE.cluster(3), ScratchDir::new("unsent"));
    let root = make_tree(&work, "docs");
    assert!(sent_by_add(&cluster[0], &root, &[]) > 2 * TREE_BYTES);
    let first = [placement::chunks(&cluster[0], "docs")];
    cluster.nodes.iter().for_each(|node| wait_for_references(node, &first));
    assert!(sent_by_add(&cluster[0], &root, &[]) < 1000);

    cluster[0].keep_addresses();
    cluster[0].terminate();
    cluster[0].restart();
    cluster.settled();
    assert!(sent_by_add(&cluster[0], &root, &[]) < TREE_BYTES / 50);

    write(&root, 0, 1000);
    assert!(sent_by_add(&cluster[0], &root, &[]) < TREE_BYTES / 30);
    assert_holds_all(&cluster[2], &cluster[0]);
    // Chunks of re-read files are offered rather than sent, even by a machine that has not added them before.
    assert!(sent_by_add(&cluster[0], &root, &["--reread"]) < TREE_BYTES / 50);
    assert!(sent_by_add(&cluster[1], &root, &[]) < TREE_BYTES / 50);
}

#[test]
fn a_machine_that_stores_nothing_sends_only_what_changed() {
    let (cluster, work) = (NODE.cluster(3), ScratchDir::new("laptop"));
    let mut laptop = NODE.daemon().capacity("0").bootstrap(&cluster[0]).start();
    laptop.wait_for_peers(3);
    let root = make_tree(&work, "docs");
    add(&laptop, &root, &["--encrypt"]);
    // After a restart the node no longer trusts recent acknowledgements, and compares its chunks with the peers'. The
    // add is retried, because on a loaded machine that comparison can time out.
    wait_until("the baseline is used after a restart", TIMEOUT, || {
        laptop.terminate();
        laptop.restart();
        laptop.wait_for_peers(3);
        let sent = sent_by_add(&laptop, &root, &["--encrypt"]);
        assert!(sent < TREE_BYTES / 50, "{sent}");
        check(sent < 1000, sent)
    });
    write(&root, 0, 1000);
    assert!(sent_by_add(&laptop, &root, &["--encrypt"]) < TREE_BYTES / 20);
    laptop.kill();
    cluster[1].assert_serves("docs", &root);
}

#[test]
fn chunks_that_were_freed_since_the_last_add_are_sent_again() {
    let (mut cluster, work) = (NODE.fast_cluster(3, "8s"), ScratchDir::new("freed"));
    let root = make_tree(&work, "docs");
    add(&cluster[0], &root, &[]);
    // A backup of the data directory records the version as acknowledged, and does not know that it is removed later.
    let (data, backup) = (cluster[0].data_dir().to_owned(), work.join("backup"));
    cluster[0].keep_addresses();
    cluster[0].terminate();
    assert!(std::process::Command::new("cp").arg("-a").args([&data, &backup]).status().expect("cp").success());
    cluster[0].restart();
    for from_backup in [false, true] {
        cluster.settled();
        cluster[0].run(["rm", "--now", "docs"]).ok();
        wait_until("everything is freed", TIMEOUT, || {
            let left: usize = placement::chunks_by_node(&cluster.nodes).iter().map(BTreeSet::len).sum();
            check(left == 0, left)
        });
        if from_backup {
            cluster[0].terminate();
            fs::remove_dir_all(&data).and_then(|()| fs::rename(&backup, &data)).expect("restore");
            cluster[0].restart();
            cluster.settled();
        }
        assert!(sent_by_add(&cluster[0], &root, &[]) > 2 * TREE_BYTES);
        assert_holds_all(&cluster[1], &cluster[0]);
    }
    cluster.destroy(0);
    cluster[1].assert_serves("docs", &root);
}

#[test]
fn an_unchanged_add_makes_the_copies_that_are_missing() {
    // The repair rate is so low that only the add can make the missing copies.
    let slow = ["--repair-rate", "1KiB"];
    let (mut cluster, work) =
        (Cluster::start_with(NODE, 3, |_, node| node.arguments(slow)), ScratchDir::new("missing"));
    let root = make_tree(&work, "docs");
    add(&cluster[0], &root, &["--local"]);
    assert_eq!(add(&cluster[0], &root, &[])["replicas"]["min"], 3);
    assert_holds_all(&cluster[1], &cluster[0]);

    cluster[2].keep_addresses();
    cluster[2].terminate();
    ["segments", "index"].iter().for_each(|part| fs::remove_dir_all(cluster[2].data_dir().join(part)).expect("wipe"));
    cluster[2].restart();
    // At this repair rate the cluster would take hours to settle, so the test waits only for the connections.
    cluster[0].wait_for_peers(2);
    cluster[2].wait_for_peers(2);
    assert_eq!(add(&cluster[0], &root, &[])["replicas"]["min"], 3);
    assert_holds_all(&cluster[2], &cluster[0]);
}

#[test]
fn dropping_a_version_reuses_the_difference_to_its_successor() {
    let cluster = Cluster::start_with(NODE, 3, |_, node| {
        node.environment("RUST_LOG", "p2p_node_cluster=debug,p2p_node_content=debug")
    });
    let (node, work) = (&cluster[1], ScratchDir::new("reused"));
    let root = make_tree(&work, "docs");
    let mut versions = Vec::new();
    // If a peer's handshake arrives late, the first versions get a flat manifest instead of a difference.
    wait_until("a difference is reused", TIMEOUT, || {
        write(&root, 0, 1000 + versions.len() as u64);
        add(&cluster[0], &root, &["--keep", "2"]);
        versions.push(placement::chunks(&cluster[0], "docs"));
        wait_for_references(node, &versions[versions.len().saturating_sub(2)..]);
        check(node.log().contains("reusing the difference"), format!("{} versions", versions.len()))
    });
}

#[test]
fn rows_follow_many_versions_also_on_a_machine_that_slept_through_them() {
    let (mut cluster, work) = (NODE.fast_cluster(3, "8s"), ScratchDir::new("versions"));
    let root = make_tree(&work, "docs");
    let mut versions = Vec::new();
    let mut next_version = |node: &Daemon, keep: usize| {
        let number = versions.len() as u64;
        write(&root, 0, 1000 + number);
        // This file cycles through four contents, so it reuses chunks of earlier versions.
        write(&root, 1, 2000 + number % 4);
        let cid = node.add_best_effort(&root, &["--name", "docs", "--keep", &keep.to_string()]);
        versions.push(placement::chunks(node, &cid));
        versions[versions.len().saturating_sub(keep)..].to_vec()
    };
    // A row of the reference table holds 16 references, so keeping 18 versions overflows it.
    let kept = (0..20).fold(Vec::new(), |_, _| next_version(&cluster[0], 18));
    cluster.nodes.iter().for_each(|node| wait_for_references(node, &kept));

    cluster[2].keep_addresses();
    cluster[2].kill();
    let kept = (0..3).fold(Vec::new(), |_, _| next_version(&cluster[0], 2));
    cluster[2].restart();
    cluster.nodes.iter().for_each(|node| wait_for_references(node, &kept));
    cluster.settled();
    placement::wait_for_gc_cycle(&cluster.nodes, 3000);
    cluster[2].assert_serves("docs", &root);
    cluster[1].run(["verify", "docs@22"]).ok();
}
