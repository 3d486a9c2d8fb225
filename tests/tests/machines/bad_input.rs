//! Tests invalid input. The error must name the input, the exit code must be right, and nothing may be published. The
//! submodules cover the use of a node by other Unix users.
//!
//! Tests that lack root or a required tool are reported as ignored, with the reason.

pub mod guests;
mod service;

use std::{
    fs,
    io::{Seek, SeekFrom, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, symlink},
    },
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
};

use libtest_mimic::{Completion, Failed, Trial};
use p2p_tests::process::{Daemon, ScratchDir, TIMEOUT, reaper, text, tree, utf8, wait::check, wait_until};

use crate::NODE;

pub fn trials() -> Vec<Trial> {
    vec![
        Trial::ignorable_test("bad_input::unreadable_file_is_reported_and_nothing_is_published", unreadable),
        Trial::ignorable_test("bad_input::group_members_use_the_node_with_their_own_permissions", guests::test),
        Trial::ignorable_test("bad_input::commands_use_the_packaged_service_or_print_a_hint", service::test),
        trial("bad_input::unsupported_input_is_reported_and_nothing_is_published", unsupported_input),
        trial("bad_input::non_utf8_names_are_refused", non_utf8_names),
        trial("bad_input::file_that_changes_while_read_is_not_published", changing_file),
        trial("bad_input::invalid_and_unknown_references_fail", bad_references),
        trial("bad_input::unwritable_outputs_fail", bad_outputs),
        trial("bad_input::interrupted_add_publishes_nothing", interrupted_add),
    ]
}

fn trial(name: &str, body: fn()) -> Trial {
    Trial::test(name, move || -> Result<(), Failed> {
        body();
        Ok(())
    })
}

/// Asserts that nothing was published and that the daemon still responds.
#[track_caller]
fn assert_nothing_published(node: &Daemon) {
    assert!(node.json_lines(["ls"]).is_empty(), "something was published");
    assert_eq!(node.status()["peer_id"], node.peer_id());
}

fn unreadable() -> Result<Completion, Failed> {
    use std::os::unix::fs::PermissionsExt;
    let work = ScratchDir::new("unreadable");
    let directory = work.join("tree");
    tree::generate(&directory, 261, 3);
    for name in ["exact", ".hidden"] {
        fs::set_permissions(directory.join(name), fs::Permissions::from_mode(0o000)).expect("chmod");
    }
    // Root can read everything unless it drops these capabilities.
    let mut options = NODE.daemon();
    if rustix::process::geteuid().is_root() {
        let prefix = ["setpriv", "--bounding-set", "-dac_override,-dac_read_search"];
        let tried = Command::new(prefix[0]).args(&prefix[1..]).arg("cat").arg(directory.join("exact")).output();
        match tried {
            Ok(output) if !output.status.success() && !output.stderr.is_empty() => options = options.prefix(prefix),
            _ => return Ok(Completion::ignored_with("root reads everything, and setpriv cannot take that away here")),
        }
    }
    let node = options.start();
    let message = node.run_json(["add", utf8(&directory)]).failure(1, "failed");
    // The error lists every unreadable path, not only the first.
    for name in ["exact", ".hidden"] {
        assert!(message.contains(name), "{name} is not named: {message}");
    }
    assert_nothing_published(&node);

    // A synced folder keeps the last content of a directory that can no longer be listed.
    let (synced, closed) = (work.join("docs"), work.join("docs/closed"));
    fs::create_dir_all(&closed).expect("create dir");
    fs::write(closed.join("file"), "kept").expect("write file");
    node.run(["sync", utf8(&synced)]).ok();
    fs::set_permissions(&closed, fs::Permissions::from_mode(0o000)).expect("chmod");
    fs::write(synced.join("new"), "new").expect("write file");
    let output = node.run_json(["sync", utf8(&synced)]);
    fs::set_permissions(&closed, fs::Permissions::from_mode(0o700)).expect("chmod");
    assert!(text(&output.expect_code(7).json()["skipped"][0]["path"]).ends_with("closed"));
    let read = |file: &str| node.run(["cat", &format!("docs/{file}")]).ok().text();
    assert_eq!(["new", "closed/file"].map(read), ["new", "kept"]);
    // Restoring the mode lets a non-root user delete the directory.
    fs::set_permissions(directory.join(".hidden"), fs::Permissions::from_mode(0o700)).expect("chmod");
    Ok(Completion::Completed)
}

fn unsupported_input() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("unfit");

    let missing = work.join("missing");
    let message = node.run_json(["add", utf8(&missing)]).failure(1, "failed");
    assert!(message.contains(utf8(&missing)), "{message}");

    // A non-UTF-8 name is reported. A pipe without a writer is skipped instead of blocking the add.
    let directory = work.join("names");
    fs::create_dir(&directory).expect("create dir");
    fs::write(directory.join("fine"), "fine").expect("write file");
    fs::write(directory.join(std::ffi::OsStr::from_bytes(b"b\xffd")), "bad").expect("write file");
    let fifo = directory.join("pipe");
    assert!(Command::new("mkfifo").arg(&fifo).status().expect("run command").success());
    let message = node.run_json(["add", utf8(&directory)]).failure(1, "failed");
    assert!(message.contains("--keep-going") && !message.contains("pipe"), "{message}");
    assert!(message.contains("UTF-8") || message.contains("b\\xffd") || message.contains("b\u{fffd}d"), "{message}");
    assert_nothing_published(&node);
    node.run_json(["add", utf8(&fifo)]).failure(1, "failed");

    // The node's own data directory is refused, because it would grow while being read.
    let message = node.run_json(["add".as_ref(), node.data_dir().as_os_str()]);
    assert!(matches!(message.code, 1 | 2 | 6), "{message}");
    assert!(message.stderr.contains(utf8(node.data_dir())), "{message}");
    assert_nothing_published(&node);

    // With one valid and one missing path, the valid path is added but the command fails.
    let good = work.join("good");
    fs::write(&good, "good").expect("write file");
    let output = node.run_json(["add", utf8(&good), utf8(&missing)]);
    assert_eq!(output.code, 1, "{output}");
    assert!(output.stderr.contains(utf8(&missing)), "{output}");

    // Cyclic symbolic links are stored as links.
    let cycle = work.join("circle");
    fs::create_dir_all(cycle.join("inside")).expect("create dir");
    symlink("b", cycle.join("a")).expect("symlink");
    symlink("a", cycle.join("b")).expect("symlink");
    symlink("../..", cycle.join("inside/up")).expect("symlink");
    let root = text(&node.add(&cycle)["cid"]);
    node.assert_serves(&root, &cycle);
}

/// Checks that a non-UTF-8 name gives the same error as an argument or inside a directory, for every file type, and
/// with `--only-hash`.
fn non_utf8_names() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("no-text");
    let named = |name: &[u8]| std::ffi::OsStr::from_bytes(name).to_owned();
    let directory = work.join("inside");
    fs::create_dir(&directory).expect("create dir");
    fs::write(directory.join(named(b"b\xffd")), "bad").expect("write file");
    let (file, link, tree) =
        (work.join(named(b"b\xffd")), work.join(named(b"l\xffnk")), work.join(named(b"tr\xff\xff")));
    fs::write(&file, "bad").expect("write file");
    fs::write(work.join("b"), "good").expect("write file");
    symlink("b", &link).expect("symlink");
    fs::create_dir(&tree).expect("create dir");
    fs::write(tree.join(named(b"\xff")), "bad").expect("write file");
    for (path, shown) in [(&directory, "b\u{fffd}d"), (&file, "b\u{fffd}d"), (&link, "l\u{fffd}nk")] {
        for hash in [None, Some("--only-hash")] {
            let add = ["add".as_ref(), path.as_os_str()].into_iter().chain(hash.map(std::ffi::OsStr::new));
            let message = node.run_json(add).failure(1, "failed");
            assert!(message.contains(&format!("{shown}: its name is not UTF-8; rename it; nothing was")), "{message}");
        }
    }
    // A directory with an invalid name is still scanned for further errors.
    let message = node.run_json(["add".as_ref(), tree.as_os_str()]).failure(1, "failed");
    assert!(message.contains("2 items in ") && message.matches("its name is not UTF-8").count() == 2, "{message}");
    assert_nothing_published(&node);
    // Only the file's own name matters, not the names of its parent directories.
    let below = tree.join("fine");
    fs::write(&below, "fine").expect("write file");
    node.run_json(["add".as_ref(), below.as_os_str()]).ok();
    let names: Vec<String> = node.json_lines(["ls"]).iter().map(|line| text(&line["name"])).collect();
    assert_eq!(names, ["fine"]);
}

/// Runs `during` while another thread repeatedly calls `write` on the file.
fn while_written<T>(file: &Path, mut write: impl FnMut(&mut fs::File, u64) + Send, during: impl FnOnce() -> T) -> T {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut file = fs::OpenOptions::new().write(true).open(file).expect("open");
            // The loop is bounded so that a hanging test does not fill the disk.
            (0..2_000_000).take_while(|_| !stop.load(Ordering::Relaxed)).for_each(|number| write(&mut file, number));
        });
        let outcome = during();
        stop.store(true, Ordering::Relaxed);
        outcome
    })
}

fn changing_file() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("changing");
    let file = work.join("database");
    tree::write_random(&file, 271, 48 << 20);
    let rewrite = |file: &mut fs::File, number: u64| file.write_all_at(&number.to_be_bytes(), 0).expect("write file");
    let refused = while_written(&file, rewrite, || node.run_json(["add", utf8(&file)]));
    let message = refused.failure(1, "failed");
    assert!(message.contains("keeps changing") && message.contains(utf8(&file)), "{message}");
    assert_nothing_published(&node);

    // A file that only grows, such as a log, is added up to its initial length.
    let append = |file: &mut fs::File, number: u64| {
        file.seek(SeekFrom::End(0)).expect("seek");
        writeln!(file, "line {number}").expect("write");
    };
    let added = while_written(&file, append, || node.add(&file));
    let (whole, kept) = (fs::read(&file).expect("read"), node.run(["cat", &text(&added["cid"])]).ok().stdout);
    assert!(kept.len() >= 48 << 20 && whole.starts_with(&kept), "{} of {} bytes", kept.len(), whole.len());
}

fn bad_references() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("references");
    let target = work.join("target");
    let unknown = "bafkr4ig4ljhnxasawambeqcsymycobuw7ftxdjr3iusquxax2maa5artku";
    for command in [&["get", unknown, "-o", utf8(&target)][..], &["cat", unknown], &["stat", unknown], &["ls", unknown]]
    {
        node.run_json(command).failure(4, "not_found");
    }
    // This CID is valid, but its codec (dag-cbor) is unsupported.
    let cbor = "bafyreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy";
    for command in [&["get", cbor, "-o", utf8(&target)][..], &["cat", cbor], &["stat", cbor], &["ls", cbor]] {
        node.run_json(command).failure(2, "usage");
    }
    // A truncated CID is neither a valid CID nor a published name.
    let output = node.run_json(["get", &unknown[..unknown.len() - 1], "-o", utf8(&target)]);
    assert!(matches!(output.code, 2 | 4), "{output}");
    node.run_json(["get", ""]).failure(2, "usage");
    node.run(["no-such-verb"]).expect_code(2);
    node.run(["get", "--no-such-flag", unknown]).expect_code(2);
    assert!(!target.exists());
}

fn bad_outputs() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("outputs");
    let file = work.join("file");
    let root = node.add_random(&file, 281, 1 << 20);
    let missing = work.join("no/such/directory/target");
    let message = node.run_json(["get", &root, "-o", utf8(&missing)]).failure(1, "failed");
    assert!(message.contains("folder"), "{message}");
    let message = node.run_json(["get", &root, "-o", utf8(&file.join("below-a-file"))]).failure(1, "failed");
    assert!(message.contains(utf8(&file)), "{message}");
    let output = node.run_json(["get", &root, "-o", "/proc/target"]);
    assert!(matches!(output.code, 1 | 6), "{output}");
    assert!(tree::unexpected_names(work.path(), &["file"]).is_empty());
    node.assert_serves(&root, &file);
}

fn interrupted_add() {
    use std::process::Stdio;
    let node = NODE.daemon().start();
    let mut command = node.command(["add", "-"]);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut adding = command.spawn().expect("spawn");
    reaper::register_process(adding.id());
    let mut pipe = adding.stdin.take().expect("piped stdio");
    // The input is larger than the batch that is buffered before storing.
    pipe.write_all(&tree::seeded_bytes(291, 40 << 20)).expect("write");
    wait_until("some chunks are stored", TIMEOUT, || {
        let status = node.status();
        check(status["chunks"].as_u64().is_some_and(|chunks| chunks > 0), status)
    });
    adding.kill().expect("send signal");
    adding.wait().expect("wait for child");
    reaper::unregister_process(adding.id());
    drop(pipe);
    assert_nothing_published(&node);
    // The daemon has abandoned the interrupted add and accepts a new one.
    let work = ScratchDir::new("after");
    let file = work.join("file");
    let root = node.add_random(&file, 292, 1 << 20);
    node.assert_serves(&root, &file);
    assert_eq!(node.json_lines(["ls"]).len(), 1);
}
