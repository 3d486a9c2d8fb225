//! Tests `add` and `get` with realistic home directories, and the safeguards against losing data by mistake.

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

use p2p_tests::process::{Cluster, CommandOutput, ScratchDir, text, tree, utf8};
use serde_json::{Value, json};

use super::NODE;

/// Makes `add` treat a directory as unreadable, even for root, by giving it an invalid `.p2pignore`.
fn make_unreadable(directory: &Path) {
    fs::write(directory.join(".p2pignore"), b"\xc3(").expect("write file");
}

fn make_fifo(path: &Path) {
    assert!(Command::new("mkfifo").arg(path).status().expect("run command").success());
}

#[test]
fn add_skips_sockets_pipes_and_the_data_directory() {
    let home = ScratchDir::new("home");
    fs::create_dir_all(home.join("Documents/old")).expect("create dir");
    fs::write(home.join("Documents/letter.txt"), "Dear all").expect("write file");
    fs::write(home.join("Documents/old/draft.tmp"), "Dear").expect("write file");
    let expected = ScratchDir::new("expected");
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(home.path())
            .arg(expected.join("home"))
            .status()
            .expect("run command")
            .success()
    );
    let node = NODE.daemon().data_dir(home.join(".local/share/p2p-node")).start();
    fs::create_dir_all(expected.join("home/.local/share")).expect("create dir");
    let _agent = UnixListener::bind(home.join("agent.sock")).expect("bind");
    make_fifo(&home.join("Documents/pipe"));

    let output = node.run(["add", "--name", "home", utf8(home.path())]).ok();
    let skipped = "not included: 1 socket, 1 named pipe, this machine's own data directory";
    assert!(output.stderr.contains(skipped), "{output}");
    let out = ScratchDir::new("out");
    node.get("home", &out.join("home"));
    tree::assert_same(&expected.join("home"), &out.join("home"));
    // `--only-hash` skips the same files, and `-q` suppresses the note.
    let hashed = node.run(["add", "--only-hash", utf8(home.path())]).ok().text();
    assert_eq!(hashed, output.text());
    let quiet = node.run(["add", "-q", "--name", "home", utf8(home.path())]).ok();
    assert!(!quiet.stderr.contains("not included"), "{quiet}");

    let listed = node.run(["add", "-n", "--exclude", "*.tmp", utf8(home.path())]).ok();
    assert_eq!(listed.text().trim(), utf8(&home.join("Documents/letter.txt")));
    assert_eq!(node.json_lines(["ls"]).len(), 1, "a dry run publishes nothing");
    node.run(["add", "--name", "home", "--exclude", "*.tmp", utf8(home.path())]).ok();
    node.run_json(["cat", "home/Documents/old/draft.tmp"]).failure(4, "not_found");
    let refused = node.run_json(["get", "home/.local", utf8(home.path()), "--force"]).failure(6, "refused");
    assert!(refused.contains("data directory") && refused.contains("--merge"), "{refused}");
}

#[test]
fn unreadable_directory_keeps_its_previous_content() {
    let cluster = Cluster::start(NODE, 3);
    let work = ScratchDir::new("locked");
    let (tree, notes) = (work.join("tree"), work.join("tree/notes"));
    tree::generate(&tree, 351, 4);
    fs::create_dir(&notes).expect("create dir");
    tree::write_random(&notes.join("long"), 352, 3 << 20);
    for options in [&["--name", "plain"][..], &["--name", "sealed", "--encrypt"]] {
        let add = |more: &[&str]| cluster[0].run_json([&["add", utf8(&tree)][..], options, more].concat());
        let first = add(&[]).ok().json();
        make_unreadable(&notes);
        fs::write(tree.join("new"), options[1]).expect("write file");
        let refused = add(&[]).failure(1, "failed");
        assert!(refused.contains("notes") && refused.contains("--keep-going"), "{refused}");
        let output = add(&["--keep-going"]).expect_code(7);
        let second = output.json();
        assert!(output.stderr.contains("notes"), "{output}");
        assert_eq!(second["skipped"][0]["path"], utf8(&notes), "{second}");
        assert_eq!(second["chunks"].as_u64(), first["chunks"].as_u64().map(|chunks| chunks + 1), "{second}");
        fs::remove_file(notes.join(".p2pignore")).expect("remove file");
        let out = work.join(format!("out-{}", options[1]));
        cluster[1].get(options[1], &out);
        tree::assert_same(&tree, &out);
        let verified = cluster[2].json(["verify", options[1]]);
        assert_eq!((&verified["manifest"], &verified["missing"]), (&"equal".into(), &0.into()), "{verified}");
        fs::remove_file(tree.join("new")).expect("remove file");
    }
    // Without a previous version, the directory is omitted and reported.
    make_unreadable(&notes);
    let output = cluster[0].run_json(["add", utf8(&tree), "--keep-going"]).expect_code(7);
    cluster[1].run_json(["ls", &format!("{}/notes", text(&output.json()["cid"]))]).failure(4, "not_found");
}

#[test]
fn add_follows_a_symlink_argument() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("linked");
    tree::generate(&work.join("disk/documents"), 361, 3);
    symlink("disk/documents", work.join("Documents")).expect("symlink");
    let added = node.json(["add", utf8(&work.join("Documents")), "--name", "Documents"]);
    node.assert_serves("Documents", &work.join("disk/documents"));
    assert_eq!(added["cid"], node.add(&work.join("disk/documents"))["cid"]);
    let link = node.json(["add", "--no-dereference", utf8(&work.join("Documents"))]);
    assert_eq!(node.json(["stat", &text(&link["cid"])])["kind"], "symlink");
}

#[test]
fn get_into_an_existing_folder_preserves_local_changes() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("again");
    let folder = work.join("Documents");
    fs::create_dir(&folder).expect("create dir");
    fs::write(folder.join("old.txt"), "old").expect("write file");
    node.run(["add", "--name", "Documents", utf8(&folder)]).ok();
    fs::write(folder.join("new.txt"), "written since").expect("write file");
    fs::remove_file(folder.join("old.txt")).expect("remove file");
    let get = |more: &[&str]| {
        let mut command = node.command([&["get", "Documents"][..], more].concat());
        command.current_dir(work.path());
        CommandOutput::run(command)
    };
    let refused = get(&[]).expect_code(1).stderr;
    assert!(refused.contains("--merge") && refused.contains("--force"), "{refused}");
    get(&["--merge"]).ok();
    assert_eq!(fs::read_to_string(folder.join("new.txt")).expect("read"), "written since");
    assert_eq!(fs::read_to_string(folder.join("old.txt")).expect("read"), "old");
    let forced = get(&["--force"]).ok();
    let replaced = work.join("Documents.replaced");
    assert!(forced.stderr.contains(utf8(&replaced)), "{forced}");
    assert_eq!(fs::read_to_string(replaced.join("new.txt")).expect("read"), "written since");
    assert_eq!(fs::read_dir(&folder).expect("read dir").count(), 1);
    assert_eq!(fs::read_dir(&replaced).expect("read dir").count(), 1);
}

#[test]
fn output_can_be_stdout_or_a_pipe() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("outputs");
    let file = work.join("film");
    tree::write_random(&file, 371, 2 << 20);
    let root = text(&node.add(&file)["cid"]);
    let content = fs::read(&file).expect("read");
    let run = |arguments: &[&str]| {
        let mut command = node.command(arguments);
        command.current_dir(work.path());
        CommandOutput::run(command).ok().stdout
    };
    assert!(run(&["get", &root, "-o", "-"]) == content);
    assert!(run(&["get", &root, "-"]) == content);
    let archive = run(&["export", &root, "-o", "-"]);
    assert_eq!(archive, run(&["export", &root]));
    assert!(archive.len() > content.len());
    make_fifo(&work.join("pipe"));
    let reader = std::thread::spawn({
        let pipe = work.join("pipe");
        move || fs::read(pipe).expect("read")
    });
    run(&["get", &root, "-o", "pipe", "--force"]);
    assert!(reader.join().expect("join thread") == content);
    // This link acts like /dev/stdout, so the output path must not be printed after the content.
    symlink("/dev/fd/1", work.join("stdout")).expect("symlink");
    assert!(run(&["get", &root, "-o", "stdout", "--force"]) == content);
    assert!(tree::unexpected_names(work.path(), &["film", "pipe", "stdout"]).is_empty());
    run(&["get", &root, "copy"]);
    tree::assert_same(&file, &work.join("copy"));
}

#[test]
fn get_applies_the_callers_umask() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("umask");
    tree::generate(&work.join("taxes"), 381, 3);
    fs::write(work.join("taxes/key"), "secret").expect("write file");
    fs::set_permissions(work.join("taxes/key"), fs::Permissions::from_mode(0o600)).expect("chmod");
    node.json(["add", "--name", "taxes", utf8(&work.join("taxes"))]);
    node.json(["add", "--preserve", "--name", "kept", utf8(&work.join("taxes"))]);
    let mode = |path: &str| fs::metadata(work.join(path)).expect("metadata").permissions().mode() & 0o777;
    for (umask, directory, file) in [(0o077, 0o700, 0o600), (0o027, 0o750, 0o640), (0o002, 0o775, 0o664)] {
        let out = format!("out-{umask:o}");
        let mut command = Command::new("sh");
        command.args(["-c", &format!("umask {umask:o}; exec \"$0\" \"$@\"")]);
        let get = node.command(["get", "taxes", "-o", utf8(&work.join(&out))]);
        command.arg(get.get_program()).args(get.get_args()).process_group(0);
        CommandOutput::run(command).ok();
        let found = [mode(&out), mode(&format!("{out}/.hidden")), mode(&format!("{out}/exact"))];
        assert_eq!(found, [directory, directory, file], "umask {umask:o}");
    }
    node.get("kept", &work.join("kept"));
    assert_eq!(mode("kept/key"), 0o600);
}

#[test]
fn empty_version_over_content_requires_allow_empty() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("nothing");
    let add_stdin = |input: &str, more: &[&str]| {
        CommandOutput::run_with_input(
            node.command([&["add", "-", "--name", "dump"][..], more].concat()),
            Some(input.into()),
        )
    };
    add_stdin("", &[]).ok();
    add_stdin("rows", &[]).ok();
    let refused = add_stdin("", &[]).failure(6, "refused");
    assert!(refused.contains("--allow-empty"), "{refused}");
    assert_eq!(node.run(["cat", "dump"]).ok().text(), "rows");
    add_stdin("", &["--allow-empty"]).ok();
    assert_eq!(node.run(["cat", "dump"]).ok().text(), "");

    // An unmounted disk looks like an empty directory.
    let photos = work.join("photos");
    tree::generate(&photos, 391, 2);
    node.json(["add", "--name", "photos", utf8(&photos)]);
    fs::remove_dir_all(&photos).expect("remove dir");
    fs::create_dir(&photos).expect("create dir");
    node.run(["add", "--name", "photos", utf8(&photos)]).failure(6, "refused");
    let versions: Vec<Value> = node.json_lines(["history", "photos"]);
    assert_eq!(versions.len(), 1, "{}", json!(versions));
}

#[test]
fn dry_run_has_the_same_exit_code_as_add() {
    let node = NODE.daemon().environment("P2P_NODE_KEEP_GOING", "true").start();
    let work = ScratchDir::new("dry");
    fs::create_dir(work.join("locked")).expect("create dir");
    make_fifo(&work.join("pipe"));
    assert_eq!(node.run(["add", "-nq", utf8(work.path())]).ok().stderr, "");
    let both = node.run(["add", "-n", utf8(&work.join("missing")), "-"]).expect_code(1);
    assert!(both.text().trim() == "-" && both.stderr.contains("standard input"), "{both}");
    make_unreadable(&work.join("locked"));
    assert!(node.run(["add", "-n", utf8(work.path())]).expect_code(7).stderr.contains("the rest would be added"));
    node.run(["add", utf8(work.path())]).expect_code(7);
}

/// This test runs only on Linux, because other systems refuse file names that are not UTF-8.
#[cfg(target_os = "linux")]
#[test]
fn a_name_that_is_not_utf8_is_skipped_or_excluded() {
    use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};
    let node = NODE.daemon().start();
    let work = ScratchDir::new("latin");
    fs::write(work.join(OsStr::from_bytes(b"caf\xe9.tmp")), "").expect("write file");
    make_fifo(&work.join(OsStr::from_bytes(b"pip\xe9")));
    let kept = node.run_json(["add", "--keep-going", utf8(work.path())]).expect_code(7).json();
    assert_eq!(kept["skipped"].as_array().map(Vec::len), Some(1), "{kept}");
    assert_eq!(node.json(["add", "--exclude", "*.tmp", utf8(work.path())])["cid"], kept["cid"]);
}

#[test]
fn keep_going_does_not_reuse_differently_encrypted_files() {
    let node = NODE.daemon().start();
    // An encrypted name keeps its key for the next add, so that add can reuse files from the previous version.
    for (name, first, second, same_key) in [
        ("a", "-q", "--encrypt", false),
        ("b", "--encrypt", "-q", true),
        ("c", "--encrypt=convergent", "--encrypt=convergent", false),
    ] {
        let work = ScratchDir::new("keys");
        fs::create_dir(work.join("notes")).expect("create dir");
        fs::write(work.join("notes/a"), "kept").expect("write file");
        let add = |options| node.run_json(["add", "--keep-going", "--name", name, options, utf8(work.path())]);
        add(first).ok();
        make_unreadable(&work.join("notes"));
        if same_key {
            assert_eq!(add(second).code, 7);
        } else {
            assert!(add(second).failure(1, "failed").contains("encrypted differently"));
        }
        assert_eq!(node.run(["cat", &format!("{name}/notes/a")]).ok().text(), "kept");
    }
}

#[test]
fn dev_fd_0_reads_the_callers_stdin() {
    let node = NODE.daemon().start();
    CommandOutput::run_with_input(node.command(["add", "/dev/fd/0", "--name", "dump"]), Some("rows".into())).ok();
    assert_eq!(node.run(["cat", "dump"]).ok().text(), "rows");
}
