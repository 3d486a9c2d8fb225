//! Files and folders as people have them, and what a slip of the hand must not lose.

use std::{
    fs,
    os::unix::{
        fs::{PermissionsExt as _, symlink},
        net::UnixListener,
        process::CommandExt as _,
    },
    path::Path,
    process::Command,
};

use p2p_tests::process::{Cluster, Output, Scratch, text, tree, utf8};
use serde_json::{Value, json};

use super::NODE;

/// A file of patterns that cannot be used: its directory then cannot be read, by root either.
fn lock(directory: &Path) {
    fs::write(directory.join(".p2pignore"), "[z-a]").expect("it is ours");
}

fn pipe(path: &Path) {
    assert!(Command::new("mkfifo").arg(path).status().expect("coreutils").success());
}

#[test]
fn a_home_is_added_without_what_is_no_file_of_its_user() {
    let home = Scratch::new("home");
    fs::create_dir_all(home.join("Documents/old")).expect("fresh");
    fs::write(home.join("Documents/letter.txt"), "Dear all").expect("fresh");
    fs::write(home.join("Documents/old/draft.tmp"), "Dear").expect("fresh");
    let expected = Scratch::new("expected");
    assert!(Command::new("cp").arg("-a").arg(home.path()).arg(expected.join("home")).status().expect("cp").success());
    let node = NODE.daemon().data_dir(home.join(".local/share/p2p-node")).start();
    fs::create_dir_all(expected.join("home/.local/share")).expect("fresh");
    let _agent = UnixListener::bind(home.join("agent.sock")).expect("fresh");
    pipe(&home.join("Documents/pipe"));

    let output = node.run(["add", "--name", "home", utf8(home.path())]).ok();
    assert!(output.stderr.contains("left out: 1 socket, 1 named pipe, this node's own data directory"), "{output}");
    let out = Scratch::new("out");
    node.get("home", &out.join("home"));
    tree::assert_same(&expected.join("home"), &out.join("home"));
    // The same without a daemon, and nothing is said with -q.
    let hashed = node.run(["add", "--only-hash", utf8(home.path())]).ok().text();
    assert_eq!(hashed, output.text());
    let quiet = node.run(["add", "-q", "--name", "home", utf8(home.path())]).ok();
    assert!(!quiet.stderr.contains("left out"), "{quiet}");

    let listed = node.run(["add", "-n", "--exclude", "*.tmp", utf8(home.path())]).ok();
    assert_eq!(listed.text().trim(), utf8(&home.join("Documents/letter.txt")));
    assert_eq!(node.json_lines(["ls"]).len(), 1, "a dry run publishes nothing");
    node.run(["add", "--name", "home", "--exclude", "*.tmp", utf8(home.path())]).ok();
    node.run_json(["cat", "home/Documents/old/draft.tmp"]).failure(4, "not_found");
    let refused = node.run_json(["get", "home/.local", utf8(home.path()), "--force"]).failure(6, "refused");
    assert!(refused.contains("data directory") && refused.contains("--merge"), "{refused}");
}

#[test]
fn what_cannot_be_read_stays_as_the_version_before_has_it() {
    let cluster = Cluster::start(NODE, 3);
    let work = Scratch::new("locked");
    let (tree, notes) = (work.join("tree"), work.join("tree/notes"));
    tree::grow(&tree, 351, 4);
    fs::create_dir(&notes).expect("fresh");
    tree::noise_file(&notes.join("long"), 352, 3 << 20);
    for how in [&["--name", "plain"][..], &["--name", "sealed", "--encrypt"]] {
        let add = |more: &[&str]| cluster[0].run_json([&["add", utf8(&tree)][..], how, more].concat());
        let first = add(&[]).ok().json();
        lock(&notes);
        fs::write(tree.join("new"), how[1]).expect("it is ours");
        let refused = add(&[]).failure(1, "failed");
        assert!(refused.contains("notes") && refused.contains("--keep-going"), "{refused}");
        let output = add(&["--keep-going"]).expect(7);
        let second = output.json();
        assert!(output.stderr.contains("notes"), "{output}");
        assert_eq!(second["skipped"][0]["path"], utf8(&notes), "{second}");
        assert_eq!(second["chunks"].as_u64(), first["chunks"].as_u64().map(|chunks| chunks + 1), "{second}");
        fs::remove_file(notes.join(".p2pignore")).expect("it is ours");
        let out = work.join(format!("out-{}", how[1]));
        cluster[1].get(how[1], &out);
        tree::assert_same(&tree, &out);
        let verified = cluster[2].json(["verify", how[1]]);
        assert_eq!((&verified["manifest"], &verified["missing"]), (&"equal".into(), &0.into()), "{verified}");
        fs::remove_file(tree.join("new")).expect("it is ours");
    }
    // Without a version before, it is missing, and that is said.
    lock(&notes);
    let output = cluster[0].run_json(["add", utf8(&tree), "--keep-going"]).expect(7);
    cluster[1].run_json(["ls", &format!("{}/notes", text(&output.json()["cid"]))]).failure(4, "not_found");
}

#[test]
fn a_linked_folder_is_added_with_what_is_in_it() {
    let node = NODE.daemon().start();
    let work = Scratch::new("linked");
    tree::grow(&work.join("disk/documents"), 361, 3);
    symlink("disk/documents", work.join("Documents")).expect("fresh");
    let added = node.json(["add", utf8(&work.join("Documents")), "--name", "Documents"]);
    node.gives("Documents", &work.join("disk/documents"));
    assert_eq!(added["cid"], node.add(&work.join("disk/documents"))["cid"]);
    let link = node.json(["add", "--no-dereference", utf8(&work.join("Documents"))]);
    assert_eq!(node.json(["stat", &text(&link["cid"])])["kind"], "symlink");
}

#[test]
fn getting_a_folder_again_loses_nothing_that_was_done_in_it() {
    let node = NODE.daemon().start();
    let work = Scratch::new("again");
    let folder = work.join("Documents");
    fs::create_dir(&folder).expect("fresh");
    fs::write(folder.join("old.txt"), "old").expect("fresh");
    node.run(["add", "--name", "Documents", utf8(&folder)]).ok();
    fs::write(folder.join("new.txt"), "written since").expect("it is ours");
    fs::remove_file(folder.join("old.txt")).expect("it is there");
    let get = |more: &[&str]| {
        let mut command = node.command([&["get", "Documents"][..], more].concat());
        command.current_dir(work.path());
        Output::of(command)
    };
    let refused = get(&[]).expect(1).stderr;
    assert!(refused.contains("--merge") && refused.contains("--force"), "{refused}");
    get(&["--merge"]).ok();
    assert_eq!(fs::read_to_string(folder.join("new.txt")).expect("it stays"), "written since");
    assert_eq!(fs::read_to_string(folder.join("old.txt")).expect("it is back"), "old");
    let forced = get(&["--force"]).ok();
    let aside = work.join("Documents.replaced");
    assert!(forced.stderr.contains(utf8(&aside)), "{forced}");
    assert_eq!(fs::read_to_string(aside.join("new.txt")).expect("it is kept"), "written since");
    assert_eq!(fs::read_dir(&folder).expect("it is there").count(), 1);
    assert_eq!(fs::read_dir(&aside).expect("it is there").count(), 1);
}

#[test]
fn outputs_that_are_no_files_are_written_into() {
    let node = NODE.daemon().start();
    let work = Scratch::new("outputs");
    let file = work.join("film");
    tree::noise_file(&file, 371, 2 << 20);
    let root = text(&node.add(&file)["cid"]);
    let content = fs::read(&file).expect("it is there");
    let run = |arguments: &[&str]| {
        let mut command = node.command(arguments);
        command.current_dir(work.path());
        Output::of(command).ok().stdout
    };
    assert!(run(&["get", &root, "-o", "-"]) == content);
    assert!(run(&["get", &root, "-"]) == content);
    let archive = run(&["export", &root, "-o", "-"]);
    assert_eq!(archive, run(&["export", &root]));
    assert!(archive.len() > content.len());
    pipe(&work.join("pipe"));
    let reader = std::thread::spawn({
        let pipe = work.join("pipe");
        move || fs::read(pipe).expect("it is written into")
    });
    run(&["get", &root, "-o", "pipe", "--force"]);
    assert!(reader.join().expect("it ends") == content);
    // As /dev/stdout is: the path must not follow the bytes.
    symlink("/dev/fd/1", work.join("stdout")).expect("fresh");
    assert!(run(&["get", &root, "-o", "stdout", "--force"]) == content);
    assert!(tree::strangers(work.path(), &["film", "pipe", "stdout"]).is_empty());
    run(&["get", &root, "copy"]);
    tree::assert_same(&file, &work.join("copy"));
}

#[test]
fn what_comes_back_has_the_modes_of_its_user() {
    let node = NODE.daemon().start();
    let work = Scratch::new("umask");
    tree::grow(&work.join("taxes"), 381, 3);
    fs::write(work.join("taxes/key"), "secret").expect("fresh");
    fs::set_permissions(work.join("taxes/key"), fs::Permissions::from_mode(0o600)).expect("it is ours");
    node.json(["add", "--name", "taxes", utf8(&work.join("taxes"))]);
    node.json(["add", "--preserve", "--name", "kept", utf8(&work.join("taxes"))]);
    let mode = |path: &str| fs::metadata(work.join(path)).expect("it is there").permissions().mode() & 0o777;
    for (umask, directory, file) in [(0o077, 0o700, 0o600), (0o027, 0o750, 0o640), (0o002, 0o775, 0o664)] {
        let out = format!("out-{umask:o}");
        let mut command = Command::new("sh");
        command.args(["-c", &format!("umask {umask:o}; exec \"$0\" \"$@\"")]);
        let get = node.command(["get", "taxes", "-o", utf8(&work.join(&out))]);
        command.arg(get.get_program()).args(get.get_args()).process_group(0);
        Output::of(command).ok();
        let found = [mode(&out), mode(&format!("{out}/.hidden")), mode(&format!("{out}/exact"))];
        assert_eq!(found, [directory, directory, file], "umask {umask:o}");
    }
    node.get("kept", &work.join("kept"));
    assert_eq!(mode("kept/key"), 0o600);
}

#[test]
fn nothing_does_not_follow_on_something_by_itself() {
    let node = NODE.daemon().start();
    let work = Scratch::new("nothing");
    let fed = |input: &str, more: &[&str]| {
        Output::fed(node.command([&["add", "-", "--name", "dump"][..], more].concat()), Some(input.into()))
    };
    fed("", &[]).ok();
    fed("rows", &[]).ok();
    let refused = fed("", &[]).failure(6, "refused");
    assert!(refused.contains("--allow-empty"), "{refused}");
    assert_eq!(node.run(["cat", "dump"]).ok().text(), "rows");
    fed("", &["--allow-empty"]).ok();
    assert_eq!(node.run(["cat", "dump"]).ok().text(), "");

    // A disk that is not mounted is an empty directory.
    let photos = work.join("photos");
    tree::grow(&photos, 391, 2);
    node.json(["add", "--name", "photos", utf8(&photos)]);
    fs::remove_dir_all(&photos).expect("it is ours");
    fs::create_dir(&photos).expect("it is gone");
    node.run(["add", "--name", "photos", utf8(&photos)]).failure(6, "refused");
    let versions: Vec<Value> = node.json_lines(["history", "photos"]);
    assert_eq!(versions.len(), 1, "{}", json!(versions));
}

#[test]
fn a_dry_run_ends_as_the_add_would() {
    let node = NODE.daemon().environment("P2P_NODE_KEEP_GOING", "true").start();
    let work = Scratch::new("dry");
    fs::create_dir(work.join("locked")).expect("fresh");
    pipe(&work.join("pipe"));
    assert_eq!(node.run(["add", "-nq", utf8(work.path())]).ok().stderr, "");
    let both = node.run(["add", "-n", utf8(&work.join("missing")), "-"]).expect(1);
    assert!(both.text().trim() == "-" && both.stderr.contains("standard input"), "{both}");
    lock(&work.join("locked"));
    assert!(node.run(["add", "-n", utf8(work.path())]).expect(7).stderr.contains("the rest would be added"));
    node.run(["add", utf8(work.path())]).expect(7);
}

/// Other systems refuse such names.
#[cfg(target_os = "linux")]
#[test]
fn a_name_that_is_not_utf8_is_skipped_or_excluded() {
    use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};
    let node = NODE.daemon().start();
    let work = Scratch::new("latin");
    fs::write(work.join(OsStr::from_bytes(b"caf\xe9.tmp")), "").expect("fresh");
    pipe(&work.join(OsStr::from_bytes(b"pip\xe9")));
    let kept = node.run_json(["add", "--keep-going", utf8(work.path())]).expect(7).json();
    assert_eq!(kept["skipped"].as_array().map(Vec::len), Some(1), "{kept}");
    assert_eq!(node.json(["add", "--exclude", "*.tmp", utf8(work.path())])["cid"], kept["cid"]);
}

#[test]
fn no_version_links_to_files_that_its_key_does_not_open() {
    let node = NODE.daemon().start();
    for (name, first, second) in
        [("a", "-q", "--encrypt"), ("b", "--encrypt", "-q"), ("c", "--encrypt=convergent", "--encrypt=convergent")]
    {
        let work = Scratch::new("keys");
        fs::create_dir(work.join("notes")).expect("fresh");
        fs::write(work.join("notes/a"), "kept").expect("fresh");
        let add = |how| node.run_json(["add", "--keep-going", "--name", name, how, utf8(work.path())]);
        add(first).ok();
        lock(&work.join("notes"));
        assert!(add(second).failure(1, "failed").contains("encrypted differently"));
        assert_eq!(node.run(["cat", &format!("{name}/notes/a")]).ok().text(), "kept");
    }
}

#[test]
fn a_path_to_standard_input_means_that_of_the_caller() {
    let node = NODE.daemon().start();
    Output::fed(node.command(["add", "/dev/fd/0", "--name", "dump"]), Some("rows".into())).ok();
    assert_eq!(node.run(["cat", "dump"]).ok().text(), "rows");
}
