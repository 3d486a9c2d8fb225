//! Tests one-way folders, whose changes are saved automatically. Tests that need mounts or a wrong clock are in
//! `machines/sync.rs`.

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::Command,
};

use p2p_tests::{
    drive::DriveClient,
    http::request,
    process::{Daemon, ScratchDir, TIMEOUT, text, utf8, wait::check, wait_until},
};
use serde_json::Value;

use super::{
    NODE,
    shared_names::{change, machines, versions},
};

/// A local folder `docs`. Each file initially contains its own path.
struct LocalFolder {
    path: PathBuf,
    work: ScratchDir,
}

impl LocalFolder {
    fn new<S: AsRef<str>>(files: impl IntoIterator<Item = S>) -> Self {
        let work = ScratchDir::new("sync");
        let folder = Self { path: work.join("docs"), work };
        files.into_iter().for_each(|file| folder.write(file.as_ref(), file.as_ref()));
        folder
    }

    fn write(&self, file: &str, content: &str) {
        let path = self.path.join(file);
        fs::create_dir_all(path.parent().expect("a parent")).expect("create dir");
        fs::write(path, content).expect("write file");
    }

    /// Runs `sync DIR`, which scans at once, and checks its exit code.
    #[track_caller]
    fn sync(&self, node: &Daemon, options: &[&str], code: i32) -> Value {
        node.run_json(["sync", utf8(&self.path)].iter().chain(options)).expect_code(code).json()
    }
}

pub fn alone() -> Daemon {
    NODE.daemon().arguments(["--replicas", "1", "--json", "--metrics", "127.0.0.1:0"]).start()
}

#[track_caller]
fn files(node: &Daemon) -> Vec<String> {
    let copy = ScratchDir::new("copy");
    node.get("docs", &copy.join("docs"));
    let paths = p2p_tests::process::tree::snapshot(&copy.join("docs")).into_keys();
    paths.filter(|path| copy.join("docs").join(path).is_file()).map(|path| utf8(&path).to_owned()).collect()
}

fn copy_directory(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs").success());
}

#[test]
fn changes_reach_the_other_machines_until_the_folder_is_stopped() {
    let (mut cluster, folder) = (machines(2, &["--replicas", "2"]), LocalFolder::new(["a/old", "a/stays", "b/stays"]));
    let line = folder.sync(&cluster[0], &[], 0);
    assert_eq!((&line["name"], &line["state"], &line["version"]), (&"docs".into(), &"in_step".into(), &1.into()));
    assert!(cluster[0].run(["sync"]).ok().text().contains("): up to date; last change "));
    assert_eq!(folder.sync(&cluster[0], &[], 0)["version"], 1, "an unchanged folder makes no version");

    fs::remove_file(folder.path.join("a/old")).expect("remove file");
    folder.write("a/new/deep/file", "new");
    cluster[1].wait_for_file("docs/a/new/deep/file", Some("new"));
    assert_eq!(files(&cluster[1]), ["a/new/deep/file", "a/stays", "b/stays"]);
    assert_eq!(cluster[1].run(["cat", "docs@1/a/old"]).ok().text(), "a/old");

    let file = folder.path.join("a/stays");
    let edits: [&[&str]; 4] = [
        &["add", utf8(&file), "--into", "docs/b/c"],
        &["rm", "docs/a/stays"],
        &["mv", "docs/a/stays", "docs/moved"],
        &["mkdir", "docs/c"],
    ];
    for edit in edits {
        let refusal = cluster[1].run(edit);
        assert!(refusal.code != 0 && refusal.stderr.contains("laptop"), "{refusal}");
    }
    assert!(DriveClient::new(&cluster[1]).dav("PUT docs/file", &[], "text", 403).text().contains("laptop"));

    cluster.nodes[0].kill();
    folder.write("b/stays", "changed while the daemon was off");
    cluster.nodes[0].restart();
    cluster[1].wait_for_file("docs/b/stays", Some("changed while the daemon was off"));

    cluster.settled();
    assert_eq!(folder.sync(&cluster[0], &["--stop"], 0)["state"], "stopped");
    cluster.nodes[0].restart();
    assert!(cluster[0].json_lines(["sync"]).is_empty());
    change(&cluster[1], &["mkdir", "docs/c"]);
}

#[test]
fn what_cannot_be_read_stays_and_is_named() {
    let (node, folder) = (alone(), LocalFolder::new(["locked/file", "open/file"]));
    folder.sync(&node, &[], 0);
    // A pattern file that cannot be read makes its directory unreadable, even for root.
    fs::write(folder.path.join("locked/.p2pignore"), b"\xc3(").expect("write file");
    fs::remove_file(folder.path.join("locked/file")).expect("remove file");
    folder.write("open/new", "new");
    assert!(text(&folder.sync(&node, &[], 7)["skipped"][0]["path"]).contains("locked"));
    assert_eq!(files(&node), ["locked/file", "open/file", "open/new"]);

    fs::remove_file(folder.path.join("locked/.p2pignore")).expect("remove file");
    node.wait_for_file("docs/locked/file", None);

    fs::rename(&folder.path, folder.work.join("away")).expect("rename");
    assert!(text(&node.wait_for_sync("failed")["summary"]).contains("cannot read"));
    assert_eq!(files(&node), ["open/file", "open/new"]);
}

#[test]
fn a_new_exclusion_deletes_nothing() {
    let (node, folder) = (alone(), LocalFolder::new(["build/out", "gone.log", "kept.log", "text"]));
    folder.sync(&node, &[], 0);
    folder.write(".p2pignore", "build/");
    folder.write("kept.log", "changed");
    folder.write("new.log", "new");
    fs::remove_file(folder.path.join("gone.log")).expect("remove file");
    folder.sync(&node, &["--exclude", "*.log"], 0);
    assert_eq!(files(&node), [".p2pignore", "build/out", "kept.log", "text"]);
    node.wait_for_file("docs/kept.log", Some("kept.log"));

    node.run(["rm", "docs/build"]).ok();
    folder.write("more", "more");
    folder.sync(&node, &[], 0);
    assert_eq!(files(&node), [".p2pignore", "kept.log", "more", "text"]);
}

#[test]
fn unusual_deletions_wait_while_other_changes_are_saved() {
    let names = (0..30).map(|number| format!("photos/{number}")).chain(["text".to_owned()]);
    let (mut node, folder) = (alone(), LocalFolder::new(names));
    folder.sync(&node, &[], 0);
    let remove = |numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| fs::remove_file(folder.path.join(format!("photos/{number}"))).expect("remove file"));
    };
    remove(0..15);
    assert_eq!(folder.sync(&node, &[], 0)["state"], "in_step");
    // Deletions within one hour count together towards the threshold for confirmation.
    remove(15..25);
    folder.write("text", "changed");
    node.wait_for_file("docs/text", Some("changed"));
    assert!(text(&node.wait_for_sync("deletions_wait")["summary"]).starts_with("10 files vanished"));
    assert!(node.status_text().contains("docs needs attention"));
    let ready: Value = serde_json::from_str(node.ready_line()).expect("valid JSON");
    let address = text(&ready["metrics"]).trim_start_matches("http://").parse().expect("an address");
    assert!(request(address, "GET", "/metrics", &[], b"").text().contains("p2p_node_sync_deletions_waiting 1\n"));

    node.restart();
    node.wait_for_sync("deletions_wait");
    assert_eq!(files(&node).len(), 16);
    assert_eq!(folder.sync(&node, &["--confirm"], 0)["state"], "in_step");
    assert_eq!(files(&node).len(), 6);
}

#[test]
fn a_file_that_is_being_written_holds_nothing_up() {
    let (node, folder) = (alone(), LocalFolder::new(["log"]));
    folder.sync(&node, &[], 0);
    let mut log = fs::File::options().append(true).open(folder.path.join("log")).expect("open file");
    folder.write("quiet", "quiet");
    wait_until("the quiet file is saved", TIMEOUT, || {
        log.write_all(b" more").expect("write file");
        check(node.run(["cat", "docs/quiet"]).code == 0, "it is not")
    });
    let whole = fs::read_to_string(folder.path.join("log")).expect("read file");
    assert!(whole.starts_with(&node.run(["cat", "docs/log"]).ok().text()));
    node.wait_for_file("docs/log", Some(&whole));
}

#[test]
fn a_rename_that_changes_only_case_is_a_rename() {
    let (node, folder) = (alone(), LocalFolder::new(["notes/readme", "plan"]));
    folder.sync(&node, &[], 0);
    for (from, to) in [("notes/readme", "notes/README"), ("notes", "Notes")] {
        fs::rename(folder.path.join(from), folder.path.join(to)).expect("rename");
    }
    node.wait_for_file("docs/Notes/README", Some("notes/readme"));
    assert_eq!(files(&node), ["Notes/README", "plan"]);
    folder.write("Notes/later", "later");
    node.wait_for_file("docs/Notes/later", Some("later"));
}

/// The restored machine's folder is saved as a conflict, and becomes the current version only with `--confirm`.
#[test]
fn a_machine_from_a_backup_does_not_set_the_name_back() {
    let (mut cluster, folder) = (machines(2, &["--replicas", "2"]), LocalFolder::new(["text"]));
    folder.sync(&cluster[0], &[], 0);
    let data_dir = cluster[0].data_dir().to_owned();
    cluster.nodes[0].terminate();
    copy_directory(&data_dir, &folder.work.join("backup"));
    cluster.nodes[0].restart();
    cluster.settled();
    folder.write("later", "later");
    cluster[1].wait_for_file("docs/later", Some("later"));

    cluster.nodes[0].terminate();
    fs::remove_dir_all(&data_dir).expect("remove dir");
    copy_directory(&folder.work.join("backup"), &data_dir);
    fs::remove_file(folder.path.join("later")).expect("remove file");
    folder.write("since", "since");
    cluster.nodes[0].restart();
    cluster[0].wait_for_sync("apart");
    wait_until("the folder is saved too", TIMEOUT, || check(versions(&cluster[1], "docs").len() == 3, "it is not"));
    assert_eq!(files(&cluster[1]), ["later", "text"]);

    assert_eq!(folder.sync(&cluster[0], &["--confirm"], 0)["state"], "in_step");
    assert_eq!(files(&cluster[1]), ["since", "text"]);
}

#[test]
fn a_removed_name_is_not_brought_back_unasked() {
    let (node, folder) = (alone(), LocalFolder::new(["text"]));
    folder.sync(&node, &["--encrypt"], 0);
    node.run(["rm", "docs"]).ok();
    folder.write("more", "more");
    assert_eq!(node.run_json(["sync", utf8(&folder.path)]).json()["state"], "removed");
    node.run(["restore", "docs"]).ok();
    folder.sync(&node, &[], 0);
    assert_eq!(files(&node), ["more", "text"]);
    assert_eq!(node.json_lines(["ls"])[0]["kind"], "encrypted");
}
