//! Tests `add --encrypt`. Peers that store the chunks cannot read the content, and with the key it behaves like any
//! other content.

use std::{fs, path::Path, process::Stdio};

use p2p_tests::process::{Cluster, Daemon, ScratchDir, TIMEOUT, text, tree, utf8, wait::check, wait_until};
use serde_json::Value;

use super::NODE;

/// Plaintext marker in every file's name and content.
const MARKER: &str = "no holder may read this";

/// Returns the files under `directory` whose content contains `marker`.
fn files_containing(directory: &Path, marker: &str) -> Vec<String> {
    let (mut found, mut pending) = (Vec::new(), vec![directory.to_owned()]);
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).expect("a directory").map(|entry| entry.expect("an entry").path()));
        } else if fs::read(&path).is_ok_and(|bytes| bytes.windows(marker.len()).any(|part| part == marker.as_bytes())) {
            found.push(path.display().to_string());
        }
    }
    found
}

fn write_marked_tree(at: &Path) {
    for (index, name) in ["a", "b/c", "b/d/e"].into_iter().enumerate() {
        let path = at.join(name).join(MARKER);
        fs::create_dir_all(path.parent().expect("parent dir")).expect("create dir");
        let mut bytes = MARKER.repeat(5).into_bytes();
        bytes.extend(tree::seeded_bytes(index as u64, 3_000_000 * index));
        fs::write(path, bytes).expect("write file");
    }
}

fn add(node: &Daemon, path: &Path, option: &str) -> (Value, String) {
    let added = node.json(["add", option, utf8(path)]);
    let reference = format!("{}#{}", text(&added["cid"]), text(&added["key"]));
    (added, reference)
}

#[test]
fn pinned_part_of_encrypted_content_is_readable_offline() {
    let mut cluster = Cluster::start(NODE, 2);
    let work = ScratchDir::new("encrypted-pin");
    let source = work.join("tree");
    write_marked_tree(&source);
    let added = cluster[0].json(["add", "--encrypt", "--replicas", "1", "--chunker", "size-65536", utf8(&source)]);
    let key = text(&added["key"]);
    let pinned = cluster[1].json(["pin", &format!("{}/b/c#{key}", text(&added["cid"]))]);
    cluster.nodes[0].kill();
    let copy = work.join("copy");
    cluster[1].get(&format!("{}#{key}", text(&pinned["cid"])), &copy);
    tree::assert_same(&source.join("b/c"), &copy);
}

#[test]
fn encrypted_content_is_readable_only_with_its_key() {
    let cluster = Cluster::start(NODE, 4);
    let work = ScratchDir::new("encrypted");
    let source = work.join("tree");
    write_marked_tree(&source);
    let (added, reference) = add(&cluster[0], &source, "--encrypt");
    assert_eq!(added["replicas"]["min"], 3, "{added}");
    for node in &cluster.nodes {
        assert_eq!(files_containing(node.data_dir(), MARKER), [""; 0]);
        assert!(!node.log().contains(&text(&added["key"])));
    }
    let cid = text(&added["cid"]);
    wait_until("the entry is listed as encrypted", TIMEOUT, || {
        let lines = cluster[3].json_lines(["ls"]);
        check(lines.iter().any(|line| line["cid"] == *cid && line["kind"] == "encrypted"), format!("{lines:?}"))
    });
    for verb in ["get", "cat", "ls", "stat"] {
        let refused = cluster[3].run([verb, &cid]).failure(6, "refused");
        assert!(refused.contains("CID#KEY"), "{refused}");
    }

    let copy = work.join("copy");
    cluster[3].get(&reference, &copy);
    tree::assert_same(&source, &copy);
    // Paths, ranges and `stat` also work with the key.
    let inside = format!("{reference}/b/c");
    let names: Vec<_> = cluster[3].json_lines(["ls", &inside]).iter().map(|line| text(&line["name"])).collect();
    assert_eq!(names, [MARKER]);
    let file = format!("{cid}/b/c/{MARKER}#{}", text(&added["key"]));
    let part = NODE.run_on(cluster[2].data_dir(), ["cat", &file, "--offset", "5", "--length", "7"]).ok().stdout;
    assert_eq!(part, MARKER.as_bytes()[5..12]);
    let stat = cluster[1].json(["stat", &reference]);
    assert_eq!((&stat["cid"], &stat["chunks"], &stat["replicas"]["min"]), (&added["cid"], &added["chunks"], &3.into()));

    // Members of the network read named content without a key.
    let named = cluster[0].json(["add", "--encrypt", "--name", "theirs", utf8(&source)]);
    assert_ne!(named["cid"], added["cid"]);
    let copy = work.join("by-name");
    cluster[2].get("theirs", &copy);
    tree::assert_same(&source, &copy);

    // A wrong key is refused.
    let (_, other) = add(&cluster[0], &source.join("a"), "--encrypt");
    let wrong = format!("{cid}#{}", other.split_once('#').expect("a key").1);
    let refused = cluster[1].run(["get", &wrong]).failure(6, "refused");
    assert!(refused.contains("does not decrypt"), "{refused}");
}

#[test]
fn only_convergent_encryption_deduplicates() {
    let cluster = Cluster::start(NODE, 2);
    let work = ScratchDir::new("convergent");
    let file = work.join("file");
    tree::write_random(&file, 1, 3 << 20);
    let roots = |option: &str| [0, 1].map(|at| add(&cluster[at], &file, option).1);
    let [one, other] = roots("--encrypt");
    assert_ne!(one, other);
    let [one, other] = roots("--encrypt=convergent");
    assert_eq!(one, other);
    cluster[1].assert_serves(&one, &file);
    let mut piped = NODE.command(["--data-dir", utf8(cluster[0].data_dir()), "add", "-", "--encrypt=convergent"]);
    let refused = piped.stdin(Stdio::null()).output().expect("run command");
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
}
