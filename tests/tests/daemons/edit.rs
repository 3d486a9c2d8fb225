//! Tests that `add --into`, `rm`, `mv` and `mkdir` change a stored folder in place, from any machine.

use std::{fs, path::Path, thread};

use p2p_tests::process::{Cluster, Daemon, ScratchDir, TIMEOUT, text, tree, utf8, wait::check, wait_until};

use super::NODE;

/// Writes files that contain their own paths.
pub(super) fn write<S: AsRef<str>>(root: &Path, files: impl IntoIterator<Item = S>) {
    for file in files {
        let path = root.join(file.as_ref());
        fs::create_dir_all(path.parent().expect("parent dir")).expect("create dir");
        fs::write(path, file.as_ref()).expect("write file");
    }
}

#[track_caller]
fn names(node: &Daemon, reference: &str) -> Vec<String> {
    node.json_lines(["ls", reference]).iter().map(|line| text(&line["name"])).collect()
}

#[track_caller]
fn versions(node: &Daemon, name: &str) -> usize {
    node.json_lines(["history", name]).len()
}

/// Asserts that `docs` has the CID of `model`, the size of its files, and an exact manifest.
#[track_caller]
fn assert_equals(node: &Daemon, model: &Path) {
    let verified = node.json(["verify", "docs"]);
    assert_eq!(verified["cid"], node.json(["add", "--only-hash", utf8(model)])["cid"]);
    assert_eq!(verified["manifest"], "equal", "{verified}");
    assert_eq!(node.json_lines(["history", "docs"])[0]["size"], node.json(["add", "-n", utf8(model)])["size"]);
}

#[test]
fn edits_from_every_machine_equal_a_fresh_add_and_cost_what_changed() {
    let mut cluster = Cluster::start(NODE, 2);
    cluster.nodes.push(NODE.daemon().capacity("0").bootstrap(&cluster[0]).start());
    cluster[2].wait_for_peers(2);
    let work = ScratchDir::new("edit");
    let docs = work.join("docs");
    // Long names make the folder sharded, and some hundred KB large.
    let long = |number: u32| format!("wide/{number:0200}");
    write(&docs, (0..2500).map(long).chain(["a.txt".to_owned(), "Zu\u{308}rich/b.txt".to_owned()]));
    ["large", "twin"].iter().for_each(|name| tree::write_random(&docs.join(name), 1, 3 << 20));
    cluster[0].json(["add", "--name", "docs", utf8(&docs)]);

    write(&docs, ["2026/tax/x", "2026/tax/sub/y"]);
    let [x, sub, absent] = ["x", "sub", "absent"].map(|name| docs.join("2026/tax").join(name));
    let added = cluster[2].run_json(["add", utf8(&x), utf8(&absent), utf8(&sub), "--into", "docs/2026/tax"]);
    let stored: Vec<_> =
        added.expect_code(1).json_lines().iter().filter_map(|line| line.get("stored_as")).map(text).collect();
    assert_eq!(stored, ["docs/2026/tax/x", "docs/2026/tax/sub"]);
    assert_eq!(versions(&cluster[2], "docs"), 2);
    assert_equals(&cluster[0], &docs);

    let removed = cluster[1].run(["rm", "docs/twin", "docs/Zürich/b.txt", "docs/Zürich", "docs/twin"]).ok();
    assert!(removed.stderr.contains("/docs@2"), "{removed}");
    fs::remove_file(docs.join("twin")).and_then(|()| fs::remove_dir_all(docs.join("Zu\u{308}rich"))).expect("remove");
    assert_equals(&cluster[0], &docs);

    // This machine stores nothing, so everything that it reads shows in its network traffic.
    let traffic = || {
        let totals = &cluster[2].status()["transfers"];
        ["sent_bytes", "received_bytes"].iter().map(|way| totals[way].as_u64().expect("a number")).sum::<u64>()
    };
    let before = traffic();
    assert_eq!(cluster[2].json(["mv", "docs/large", "docs/a.txt", "docs/wide"])["version"], 4);
    assert!(traffic() - before < 250_000, "{}", traffic() - before);
    for name in ["large", "a.txt"] {
        fs::rename(docs.join(name), docs.join("wide").join(name)).expect("rename");
    }
    assert_eq!(cluster[0].json(["mkdir", "-p", "docs/wide"])["version"], 4, "nothing changes");
    assert_equals(&cluster[1], &docs);
    cluster[1].assert_serves("docs", &docs);

    cluster[0].json(["rm", "docs/wide"]);
    fs::remove_dir_all(docs.join("wide")).expect("remove");
    assert_equals(&cluster[1], &docs);
}

#[test]
fn concurrent_requests_all_arrive_or_fail_alone() {
    let (node, work) = (&NODE.daemon().start(), &ScratchDir::new("together"));
    node.json(["mkdir", "-p", "docs/taken"]);
    thread::scope(|scope| {
        for number in 0..12 {
            let file = format!("{number}/image.jpg");
            write(&work.join(""), [&file]);
            scope.spawn(move || node.json(["add", utf8(&work.join(&file)), "--into", "docs", "--keep-both"]));
            scope.spawn(|| node.run(["mkdir", "docs/never", "docs/taken"]).failure(1, "failed"));
        }
    });
    let all = names(node, "docs");
    assert!(all.len() == 13 && all.contains(&"image (12).jpg".to_owned()), "{all:?}");
    assert_eq!(node.json(["verify", "docs"])["manifest"], "equal");
}

#[test]
fn wrong_edits_are_refused_and_moves_cross_names() {
    let (node, work) = (NODE.daemon().start(), ScratchDir::new("moves"));
    let (docs, a) = (work.join("docs"), work.join("docs/a"));
    write(&docs, ["a", "b", "sub/a"]);
    let cid = text(&node.json(["add", "--name", "docs", "--preserve", utf8(&docs)])["cid"]);
    node.json(["mkdir", &format!("{}/docs@1/new", node.peer_id())]);
    for (command, code, message) in [
        (&["mkdir", "docs@1/x"][..], 2, "earlier version"),
        (&["mkdir", "docs"], 1, "already exists"),
        (&["mkdir", "docs/x/y"], 4, "the folder docs/x does not exist"),
        (&["mkdir", "-p", "docs/a/y"], 1, "not a folder"),
        (&["mkdir", "docs/.."], 2, "cannot contain"),
        (&["rm", "docs/a", "docs/x"], 4, "docs/x does not exist"),
        (&["rm", "--now", "docs/a"], 2, "--now"),
        (&["rm", &format!("{cid}/a")], 2, "with a name"),
        (&["mv", "docs/a", "docs/b"], 1, "already exists"),
        (&["mv", "-f", "docs/sub", "docs/b"], 1, "only a file"),
        (&["mv", "-f", "docs/a", "docs/sub/a", "docs/new"], 2, "are called a"),
        (&["mv", "docs/a", "docs/x/"], 4, "the folder docs/x does not exist"),
        (&["mv", "docs/a", "c"], 4, "use docs/c"),
        (&["mv", "docs/sub", "docs/sub/x"], 2, "into itself"),
        (&["mv", "docs", "docs/sub"], 2, "into itself"),
        (&["add", utf8(&a), "--into", "dosc"], 4, "mkdir"),
        (&["add", "-", "--into", "docs"], 2, "file name"),
    ] {
        let refused = node.run(command).expect_code(code);
        assert!(refused.stderr.contains(message), "{refused}");
    }
    assert_eq!(versions(&node, "docs"), 2);

    node.json(["mkdir", "other"]);
    assert_eq!(node.json_lines(["mv", "docs/sub", "docs/a", "other"]).len(), 2);
    node.json_lines(["mv", "other", "renamed"]);
    node.run(["ls", "other"]).expect_code(4);
    assert_eq!(node.json(["verify", "renamed"])["manifest"], "equal");
    node.json_lines(["mv", "renamed", "docs/new"]);
    node.json(["mv", "docs/new/renamed/sub", "docs"]);
    node.json(["add", "--preserve", utf8(&a), "--into", "docs"]);
    assert_eq!(node.json(["rm", "docs/new"])["cid"], cid, "modes and times have survived");
    node.json(["mv", "-f", "docs/a", "docs/b"]);
    assert_eq!(node.run(["cat", "docs/b"]).ok().stdout, b"a");
}

#[test]
fn an_encrypted_name_is_edited_with_its_key_until_a_rotation() {
    let (node, work) = (NODE.daemon().environment("P2P_NODE_JOIN", "").start(), ScratchDir::new("sealed"));
    let (docs, new, file) = (work.join("docs"), work.join("docs/new"), work.join("docs/file"));
    write(&docs, (0..20).map(|number| number.to_string()));
    let add = || node.json(["add", "--encrypt", "--name", "docs", utf8(&docs)]);
    add();
    write(&docs, ["new/a", "file"]);
    node.json_lines(["add", utf8(&new), utf8(&file), "--into", "docs"]);
    // The client reads a `/dev/fd` path itself and streams it to the daemon, as it does for all files of another Unix
    // user.
    let mut guest = std::process::Command::new("sh");
    guest
        .args(["-c", r#""$0" --data-dir "$1" add /dev/fd/7 --into docs 7<"$2""#, NODE.0])
        .arg(node.data_dir())
        .arg(&file);
    p2p_tests::process::isolate(&mut guest);
    p2p_tests::process::CommandOutput::run(guest).ok();
    fs::copy(&file, docs.join("7")).expect("copy");
    let verified = node.json(["verify", "docs"]);
    assert_eq!((&verified["manifest"], &verified["cid"]), (&"equal".into(), &add()["cid"]));
    node.json(["mkdir", "plain"]);
    assert!(node.run(["mv", "docs/file", "plain"]).failure(6, "refused").contains("encrypted"));

    node.json(["network", "rotate", "--recovery-file", utf8(&node.data_dir().join("recovery.txt"))]);
    node.json(["rm", "docs/1"]);
    for command in [&["add", utf8(&file), "--into", "docs/new"][..], &["mkdir", "docs/x"]] {
        assert!(node.run(command).failure(6, "refused").contains("rotation"));
    }
    add();
    node.json(["mkdir", "docs/x"]);
    assert_eq!(node.json(["verify", "docs"])["manifest"], "equal");
}

#[test]
fn in_an_open_network_only_the_publisher_edits_and_missing_copies_are_reported() {
    let mut cluster = Cluster::start_with(NODE, 2, |_, options| options.network("open-edits"));
    cluster[0].json(["mkdir", "-p", "docs/a"]);
    wait_until("the name arrives", TIMEOUT, || check(cluster[1].run(["ls", "docs"]).code == 0, "unknown"));
    for command in [&["mkdir", "docs/b"][..], &["rm", "docs/a"], &["mv", "docs/a", "docs/b"]] {
        cluster[1].run(command).failure(6, "refused");
    }
    cluster[1].kill();
    cluster[0].run(["mv", "docs/a", "docs/b"]).expect_code(5);
    assert_eq!(names(&cluster[0], "docs"), ["b"]);
}
