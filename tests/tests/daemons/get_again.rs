//! Tests `get` into a directory that an earlier `get` wrote. It must fetch only what differs, and never lose a change
//! that the user made there.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};

use p2p_tests::process::{Cluster, Daemon, ScratchDir, TIMEOUT, text, tree, utf8, wait::check, wait_until};
use serde_json::Value;

use super::NODE;

const MIB: u64 = 1 << 20;
/// A traffic limit that allows for a test's changed directories and small files, but not for the listing of the
/// unchanged directory `still`.
const SMALL_BYTES: u64 = 3000;

fn write(path: &Path, content: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().expect("a parent")).expect("create dir");
    fs::write(path, content).expect("write file");
}

fn patch(path: &Path, offset: u64) {
    fs::File::options().write(true).open(path).expect("open").write_all_at(b"!?", offset).expect("write");
}

fn make_tree(root: &Path) {
    for name in ["a/edited", "a/same", "gone/deep/file", "to-folder", "to-file/inner", "to-link/inner"] {
        write(&root.join(name), name);
    }
    (0..80).for_each(|number| write(&root.join(format!("still/{number}")), tree::seeded_bytes(number, 4000)));
    tree::write_random(&root.join("large"), 1, 3 * MIB);
}

fn add(node: &Daemon, name: &str, path: &Path, options: &[&str]) -> Value {
    node.json([&["add", "--keep", "5", "--name", name, utf8(path)], options].concat())
}

fn fetched(got: &Value) -> u64 {
    got["from"].as_object().expect("an object").values().filter_map(Value::as_u64).sum()
}

/// Returns the inode number and ctime of the entries that no test changes.
fn inodes(root: &Path) -> BTreeMap<PathBuf, (u64, i64, i64)> {
    let paths = (0..80).map(|number| format!("still/{number}")).chain(["still".into(), "a/same".into()]);
    let inode = |path: PathBuf| path.metadata().map(|found| (path, (found.ino(), found.ctime(), found.ctime_nsec())));
    paths.map(|path| inode(root.join(path)).expect("metadata")).collect()
}

#[test]
fn plain_get_writes_only_what_differs() {
    let node = NODE.daemon().start();
    for (name, options) in [("plain", &[][..]), ("sealed", &["--encrypt"]), ("preserved", &["--preserve"])] {
        let work = ScratchDir::new("again");
        let (source, out, outside) = (work.join("source"), work.join("out"), work.join("outside"));
        make_tree(&source);
        write(&outside.join("inner"), "outside");
        add(&node, name, &source, options);
        let first = node.get(name, &out);
        let (version_one, before) = (tree::snapshot(&out), inodes(&out));
        let same = node.get(name, &out);
        assert!(fetched(&same) < SMALL_BYTES, "{same}");

        patch(&source.join("large"), MIB + 5);
        patch(&source.join("a/edited"), 0);
        for folder in ["gone", "to-file", "to-link"] {
            fs::remove_dir_all(source.join(folder)).expect("remove dir");
        }
        fs::remove_file(source.join("to-folder")).expect("remove file");
        write(&source.join("to-folder/new"), "new");
        write(&source.join("to-file"), "a file");
        symlink(&outside, source.join("to-link")).expect("symlink");
        fs::set_permissions(source.join("a"), fs::Permissions::from_mode(0o700)).expect("chmod");
        add(&node, name, &source, options);
        let newer = node.get(name, &out);
        tree::assert_same(&source, &out);
        if name == "preserved" {
            assert_eq!(tree::modes(&source), tree::modes(&out));
        }

        let older = node.get(&format!("{name}@1"), &out);
        assert_eq!(tree::snapshot(&out), version_one);
        for got in [&newer, &older] {
            assert!((MIB..MIB + SMALL_BYTES).contains(&fetched(got)), "{name}: {got}");
        }
        for field in ["cid", "path", "size", "chunks"] {
            assert_eq!([&same[field], &older[field]], [&first[field]; 2], "{name}: {field}");
        }
        assert_eq!(inodes(&out), before, "{name}");
        assert_eq!(fs::read(outside.join("inner")).expect("read"), b"outside");
        assert_eq!(tree::unexpected_names(work.path(), &["source", "out", "outside"]), [""; 0]);
    }
}

#[test]
fn plain_get_names_a_change_made_by_hand_and_writes_nothing() {
    let (node, work) = (NODE.daemon().start(), ScratchDir::new("by-hand"));
    let source = work.join("source");
    for content in ["one", "two"] {
        write(&source.join("a/file"), content);
        add(&node, "docs", &source, &[]);
    }
    let refuses = |path: &str, change: &dyn Fn(&Path)| {
        let out = work.join("out");
        node.get("docs@1", &out);
        change(&out.join(path));
        let before = tree::snapshot(work.path());
        let message = node.run_json(["get", "docs", utf8(&out)]).failure(1, "failed");
        assert!(message.contains(&format!("out/{path} ")) && message.contains("--merge"), "{message}");
        assert_eq!(tree::snapshot(work.path()), before);
        fs::remove_dir_all(out).expect("remove dir");
    };
    refuses("a/file", &|path| {
        let time = path.metadata().and_then(|found| found.modified()).expect("metadata");
        patch(path, 0);
        fs::File::open(path).and_then(|file| file.set_modified(time)).expect("set time");
    });
    refuses("a/file", &|path| fs::set_permissions(path, fs::Permissions::from_mode(0o700)).expect("chmod"));
    refuses("a/mine", &|path| write(path, "mine"));
    refuses("a", &|path| fs::remove_file(path.join("file")).expect("remove file"));
    refuses("a", &|path| {
        fs::rename(path, work.join("moved")).expect("rename");
        symlink(work.join("moved"), path).expect("symlink");
    });
}

#[test]
fn only_the_same_name_of_the_same_machine_updates() {
    let (cluster, work) = (Cluster::start(NODE, 2), ScratchDir::new("unrelated"));
    let (node, source, out, file) = (&cluster[0], work.join("source"), work.join("out"), work.join("file"));
    write(&source.join("a"), "a");
    write(&source.join("b"), "b");
    let cid = text(&add(node, "docs", &source, &[])["cid"]);
    add(node, "other", &source, &[]);
    node.get("docs", &out);
    assert_eq!(node.get("other", &out)["path"], utf8(&out.join("other")));
    fs::rename(&out, work.join("moved")).expect("rename");
    fs::create_dir(&out).expect("create dir");
    for _ in 0..2 {
        assert_eq!(node.get("docs", &out)["path"], utf8(&out.join("docs")), "this is another folder");
    }

    node.get("docs/a", &file);
    write(&source.join("a"), "theirs");
    add(&cluster[1], "docs", &source, &[]);
    let [mine, theirs] = [0, 1].map(|index| format!("{}/docs", cluster[index].peer_id()));
    wait_until("the other name", TIMEOUT, || check(node.run(["stat", &theirs]).code == 0, "unknown"));
    for reference in [format!("{mine}/b"), format!("{theirs}/a"), format!("{cid}/a"), "other/a".into()] {
        assert!(node.run_json(["get", &reference, utf8(&file)]).failure(1, "failed").contains("already exists"));
    }
    node.get(&format!("{mine}/a"), &file);
}

#[test]
fn merge_fetches_only_what_differs_with_or_without_a_record() {
    let node = NODE.daemon().start();
    for (name, options) in [("plain", &[][..]), ("sealed", &["--encrypt", "--preserve"])] {
        let work = ScratchDir::new("merge");
        let out = work.join(name);
        make_tree(&out);
        add(&node, name, &out, options);
        write(&out.join("a/mine"), "mine");
        let (expected, before) = (tree::snapshot(&out), inodes(&out));
        // In the first round there is no record of an earlier `get`, so all directory listings are fetched.
        for listing_bytes in [20_000, SMALL_BYTES] {
            patch(&out.join("large"), 2 * MIB);
            write(&out.join("a/edited"), "by hand");
            fs::remove_file(out.join("gone/deep/file")).expect("remove file");
            let got = node.json(["get", name, utf8(work.path()), "--merge"]);
            assert!((MIB..MIB + listing_bytes).contains(&fetched(&got)), "{got}");
            assert_eq!((&tree::snapshot(&out), &inodes(&out)), (&expected, &before));
            assert_eq!(fs::read(Path::new(&text(&got["aside"])).join("a/edited")).expect("read"), b"by hand");
        }
        assert!(node.run_json(["get", name, utf8(work.path())]).failure(1, "failed").contains("a/mine"));
    }
}

#[test]
fn a_large_file_reuses_shifted_chunks_and_is_not_read_once_settled() {
    let (mut node, work) = (NODE.daemon().start(), ScratchDir::new("large"));
    let (source, out, unrecorded) = (work.join("source"), work.join("out"), work.join("unrecorded"));
    let content = tree::seeded_bytes(2, 8 << 20);
    write(&source, &content);
    write(&unrecorded, &content);
    add(&node, "image", &source, &["--chunker=fastcdc"]);
    node.get("image", &out);
    fs::hard_link(&out, work.join("old")).expect("link");
    node.terminate();
    node.restart();
    write(&source, [b"inserted", &content[..]].concat());
    add(&node, "image", &source, &["--chunker=fastcdc"]);
    for got in [node.get("image", &out), node.json(["get", "image", utf8(&unrecorded), "--merge"])] {
        assert!(fetched(&got) < 2 * MIB + SMALL_BYTES, "{got}");
        tree::assert_same(&source, Path::new(&text(&got["path"])));
    }
    assert!(fs::read(work.join("old")).expect("read") == content, "the old file is replaced, not written into");

    let read_bytes = || -> u64 {
        let counts = fs::read_to_string(format!("/proc/{}/io", node.pid())).expect("read");
        counts.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok()).expect("a number")
    };
    wait_until("a get that does not read the file", TIMEOUT, || {
        let before = read_bytes();
        node.get("image", &out);
        check(read_bytes() - before < MIB, "it was read")
    });
    patch(&out, MIB);
    node.run_json(["get", "image@1", utf8(&out)]).failure(1, "failed");
}
