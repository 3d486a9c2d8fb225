//! Tests reading content back: names, paths, ranges, outputs, resumption, metadata and chunkers.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use p2p_tests::process::{
    Cluster, CommandOutput, ScratchDir, TIMEOUT, reaper, text, tree, utf8,
    wait::{check, poll_until},
    wait_until,
};
use rustix::process::Signal;
use serde_json::Value;

use super::NODE;

#[test]
fn named_entries_are_versioned_and_unnamed_entries_coexist() {
    let cluster = Cluster::start(NODE, 3);
    let work = ScratchDir::new("names");
    let directory = work.join("docs");
    tree::generate(&directory, 81, 3);
    let first = cluster[0].json(["add", utf8(&directory), "--name", "docs"]);
    fs::write(directory.join("new"), "second").expect("write file");
    let second = cluster[0].json(["add", utf8(&directory), "--name", "docs"]);
    assert_ne!(first["cid"], second["cid"]);
    wait_until("the second version is known", TIMEOUT, || {
        let lines = cluster[2].json_lines(["ls"]);
        let [line] = &lines[..] else { return Err(format!("{lines:?}")) };
        check(line["version"] == 2 && line["name"] == "docs" && line["cid"] == second["cid"], line)
    });
    let copy = work.join("by-name");
    assert_eq!(cluster[2].get("docs", &copy)["cid"], second["cid"]);
    tree::assert_same(&directory, &copy);
    let qualified = format!("{}/docs", cluster[0].peer_id());
    assert_eq!(cluster[1].json(["stat", &qualified])["cid"], second["cid"]);
    assert_eq!(cluster[1].run(["cat", "docs/new"]).ok().text(), "second");
    assert_eq!(cluster[1].run(["cat", &format!("{qualified}/new")]).ok().text(), "second");
    // The earlier version is still available by its CID.
    cluster[1].json(["stat", &text(&first["cid"])]);

    // A name with two publishers must be qualified.
    let other = work.join("other");
    fs::write(&other, "other").expect("write file");
    cluster[1].json(["add", utf8(&other), "--name", "docs"]);
    wait_until("both entries are listed", TIMEOUT, || {
        check(cluster[2].json_lines(["ls"]).len() == 2, format!("{:?}", cluster[2].json_lines(["ls"])))
    });
    let output = cluster[2].run_json(["cat", "docs"]);
    assert!(matches!(output.code, 1 | 2), "{output}");
    assert!(output.stderr.contains(cluster[0].peer_id()) && output.stderr.contains(cluster[1].peer_id()), "{output}");
    assert_eq!(cluster[2].run(["cat", &format!("{}/docs", cluster[1].peer_id())]).ok().text(), "other");

    // An unnamed add only gets the file name as a label, so a second file with the same label does not replace the
    // first.
    for (index, content) in [(0, "mine"), (0, "yours")] {
        let report = work.join(format!("{content}/report.txt"));
        fs::create_dir(work.join(content)).expect("create dir");
        fs::write(&report, content).expect("write file");
        cluster[index].add(&report);
    }
    wait_until("both reports are listed", TIMEOUT, || {
        let lines = cluster[1].json_lines(["ls"]);
        let reports = lines.iter().filter(|line| line["name"] == "report.txt").count();
        check(reports == 2, format!("{lines:?}"))
    });
    cluster[1].run_json(["cat", "report.txt"]).failure(4, "not_found");
    cluster[1].run_json(["cat", "no-such-name"]).failure(4, "not_found");
    cluster[1].run_json(["add", utf8(&other), "--name", "a/b"]).failure(2, "usage");
    cluster[1].run_json(["add", utf8(&other), "--name", ""]).failure(2, "usage");
}

#[test]
fn paths_ranges_and_listings() {
    let cluster = Cluster::start(NODE, 3);
    let work = ScratchDir::new("paths");
    let directory = work.join("tree");
    tree::generate(&directory, 91, 5);
    let root = text(&cluster[0].add(&directory)["cid"]);
    let reader = &cluster[1];

    let lines = reader.json_lines(["ls", &root]);
    let names: Vec<_> = lines.iter().map(|line| text(&line["name"])).collect();
    for (name, kind, size) in
        [("exact", "file", 1 << 20), (".hidden", "directory", 10), ("nothing", "file", 0), ("one byte", "file", 1)]
    {
        let line = &lines[names.iter().position(|found| found == name).unwrap_or_else(|| panic!("{names:?}"))];
        assert_eq!((&line["kind"], &line["size"]), (&kind.into(), &size.into()), "{line}");
        // Each listed entry is accessible by its own CID.
        assert_eq!(reader.json(["stat", &text(&line["cid"])])["kind"], kind);
    }
    let dangling = lines.iter().find(|line| line["name"] == "dangling").expect("links are listed");
    assert_eq!(dangling["kind"], "symlink");
    assert_eq!(reader.json_lines(["ls", &format!("{root}/.hidden")]).len(), 1);

    let inside = format!("{root}/больше/日本語 ünïcode");
    let whole = tree::seeded_bytes(91 + 3, 3_500_000);
    assert_eq!(reader.run(["cat", &inside]).ok().stdout, whole);
    let size = whole.len() as u64;
    for (offset, length) in [
        (0, 1),
        (1_048_575, 2),
        (1_048_576, 1_048_576),
        (3_000_000, 500_000),
        (3_499_999, 10),
        (3_500_000, 1),
        (9_999_999, 5),
        (5, 0),
    ] {
        let (from, to) = (offset.min(size) as usize, (offset + length).min(size) as usize);
        let (offset, length) = (offset.to_string(), length.to_string());
        let part = reader.run(["cat", &inside, "--offset", &offset, "--length", &length]).ok().stdout;
        assert!(part == whole[from..to], "--offset {offset} --length {length} gave {} bytes", part.len());
    }
    assert!(reader.run(["cat", &inside, "--offset", "3400000"]).ok().stdout == whole[3_400_000..]);
    reader.run_json(["cat", &root]).failure(1, "failed");
    reader.run_json(["cat", &format!("{root}/no/such/thing")]).failure(4, "not_found");
    reader.run_json(["stat", &format!("{root}/exact/inside-a-file")]).failure(4, "not_found");

    // `get` extracts a subtree, a link or a single file.
    let out = work.join("out");
    fs::create_dir(&out).expect("create dir");
    let mut command = reader.command(["get", &format!("{root}/.hidden")]);
    command.current_dir(&out);
    assert_eq!(CommandOutput::run(command).ok().text().trim_end(), utf8(&out.join(".hidden")));
    tree::assert_same(&directory.join(".hidden"), &out.join(".hidden"));
    reader.get(&format!("{root}/link"), &out.join("link"));
    assert_eq!(fs::read_link(out.join("link")).expect("a link"), Path::new("exact"));
    // In an existing directory, the output takes the entry's name.
    let got = reader.get(&format!("{root}/over"), &out);
    assert_eq!(got["path"], utf8(&out.join("over")));
    tree::assert_same(&directory.join("over"), &out.join("over"));
    // The output is named after its published label, or after its CID if it has no publication.
    let labelled = work.join("labelled");
    fs::create_dir(&labelled).expect("create dir");
    reader.get(&root, &labelled);
    tree::assert_same(&directory, &labelled.join("tree"));
    let hidden = text(&lines.iter().find(|line| line["name"] == ".hidden").expect("listed")["cid"]);
    reader.get(&hidden, &labelled);
    tree::assert_same(&directory.join(".hidden"), &labelled.join(&hidden));
}

#[test]
fn get_never_overwrites_unless_forced() {
    let cluster = Cluster::start(NODE, 2);
    let work = ScratchDir::new("force");
    let file = work.join("file");
    tree::write_random(&file, 101, 2 << 20);
    let root = text(&cluster[0].add(&file)["cid"]);
    let target = work.join("target");
    fs::write(&target, "precious").expect("write file");
    let message = cluster[1].run_json(["get", &root, "-o", utf8(&target)]).failure(1, "failed");
    assert!(message.contains(utf8(&target)) && message.contains("--force"), "{message}");
    assert_eq!(fs::read(&target).expect("read"), b"precious");
    cluster[1].run_json(["get", &root, "-o", utf8(&target), "--force"]).ok();
    tree::assert_same(&file, &target);

    let directory = work.join("tree");
    tree::generate(&directory, 102, 3);
    let root = text(&cluster[0].add(&directory)["cid"]);
    let into = work.join("into");
    fs::create_dir_all(into.join("tree/src")).expect("create dir");
    fs::write(into.join("tree/exact"), "precious").expect("write file");
    cluster[1].run_json(["get", &root, "-o", utf8(&into)]).failure(1, "failed");
    assert_eq!(fs::read(into.join("tree/exact")).expect("read"), b"precious");
    cluster[1].run_json(["get", &root, "-o", utf8(&into), "--force"]).ok();
    assert_eq!(fs::read(into.join("tree/exact")).expect("read"), tree::seeded_bytes(103, 1 << 20));
    assert!(tree::unexpected_names(&into, &["tree", "tree.replaced"]).is_empty(), "partial files were left");
}

#[test]
fn interrupted_get_resumes() {
    const SIZE: u64 = 96 << 20;
    let source = NODE.daemon().start();
    let work = ScratchDir::new("resume");
    let file = work.join("large");
    tree::write_random(&file, 111, SIZE);
    // The only copy is added before any peer joins, so all chunks are on this node.
    let line = source.json(["add", utf8(&file), "--replicas", "1"]);
    let root = text(&line["cid"]);
    let mut reader = NODE.daemon().bootstrap(&source).start();
    reader.wait_for_peers(1);

    let out = ScratchDir::new("resumed");
    let target = out.join("copy");
    let mut command = reader.command(["get", &root, "-o", utf8(&target)]);
    let mut getting = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("spawn");
    reaper::register_process(getting.id());
    poll_until("part of the file has arrived", TIMEOUT, Duration::from_millis(1), || {
        let Some(partial) = tree::unexpected_names(out.path(), &[]).pop() else {
            return Err("no partial file".to_owned());
        };
        let written = allocated(&out.join(&partial));
        check(written > 8 << 20, format!("{written} bytes in {partial}"))
    });
    // The source is paused so that the get cannot finish before the kill.
    source.signal(Signal::STOP);
    reader.kill();
    let code = getting.wait().expect("wait for child").code();
    reaper::unregister_process(getting.id());
    assert!(!target.exists(), "the output must not exist before it is complete");
    assert!(matches!(code, Some(1 | 3)), "unexpected exit code after the daemon was killed: {code:?}");
    source.signal(Signal::CONT);

    reader.restart();
    reader.wait_for_peers(1);
    let got = reader.get(&root, &target);
    tree::assert_same(&file, &target);
    let sent: u64 = got["from"].as_object().expect("a map by peer id").values().filter_map(Value::as_u64).sum();
    assert!(sent <= SIZE - (1 << 20), "{sent} of {SIZE} bytes were fetched once more");
    assert!(tree::unexpected_names(out.path(), &["copy"]).is_empty(), "the partial file is still there");
}

/// Returns the bytes allocated on disk. A partial file may be sparse.
fn allocated(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    fs::metadata(path).map_or(0, |kind| kind.blocks() * 512)
}

#[test]
fn preserved_modes_and_times_are_restored() {
    use std::os::unix::fs::PermissionsExt;
    let cluster = Cluster::start(NODE, 2);
    let work = ScratchDir::new("preserve");
    let directory = work.join("tree");
    tree::generate(&directory, 121, 2);
    fs::set_permissions(directory.join("exact"), fs::Permissions::from_mode(0o750)).expect("chmod");
    fs::set_permissions(directory.join("empty"), fs::Permissions::from_mode(0o700)).expect("chmod");
    let old = std::time::SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, 123_456_789);
    for name in ["over", "one byte", ".hidden", ""] {
        let file = fs::File::open(directory.join(name)).expect("open");
        file.set_modified(old).expect("set mtime");
    }
    let plain = cluster[0].add(&directory);
    let kept = cluster[0].json(["add", utf8(&directory), "--preserve"]);
    assert_ne!(plain["cid"], kept["cid"], "metadata must affect the CID");
    let copy = work.join("copy");
    cluster[1].get(&text(&kept["cid"]), &copy);
    tree::assert_same(&directory, &copy);
    assert_eq!(tree::modes(&directory), tree::modes(&copy));
}

#[test]
fn chunkers_and_only_hash_agree() {
    let cluster = Cluster::start(NODE, 2);
    let work = ScratchDir::new("chunkers");
    let file = work.join("file");
    let mut bytes = tree::seeded_bytes(131, 6 << 20);
    fs::write(&file, &bytes).expect("write file");
    for chunker in ["size-1048576", "size-65536", "fastcdc"] {
        let line = cluster[0].json(["add", utf8(&file), "--chunker", chunker]);
        // `--only-hash` needs no daemon and stores nothing.
        let hashed = NODE.run(["add", utf8(&file), "--chunker", chunker, "--only-hash"]).ok();
        assert_eq!(hashed.text().trim_end(), text(&line["cid"]), "{chunker}");
        let copy = work.join(chunker);
        cluster[1].get(&text(&line["cid"]), &copy);
        tree::assert_same(&file, &copy);
    }
    // A prepended byte changes every fixed-size chunk, but few content-defined chunks.
    bytes.insert(0, 7);
    fs::write(&file, &bytes).expect("write file");
    let line = cluster[0].json(["add", utf8(&file), "--chunker", "fastcdc"]);
    let (chunks, new) = (line["chunks"].as_u64().expect("a number"), line["chunks_new"].as_u64().expect("a number"));
    assert!(new * 2 <= chunks, "{new} of {chunks} chunks are new");
    for chunker in ["size-1023", "size-2097153", "size-", "rabin", ""] {
        cluster[0].run_json(["add", utf8(&file), "--chunker", chunker]).failure(2, "usage");
    }
    for (option, value) in [("--replicas", "0"), ("--replicas", "17"), ("--wait", "0"), ("--replicas", "x")] {
        cluster[0].run_json(["add", utf8(&file), option, value]).failure(2, "usage");
    }
}

#[test]
fn relative_paths_resolve_against_the_callers_directory() {
    let cluster = Cluster::start(NODE, 1);
    let work = ScratchDir::new("relative");
    fs::create_dir(work.join("inside")).expect("create dir");
    fs::write(work.join("inside/file"), "relative").expect("write file");
    let run = |args: &[&str]| {
        let mut command: Command = cluster[0].command(args.iter().copied());
        command.current_dir(work.join("inside"));
        CommandOutput::run(command).ok()
    };
    let line = run(&["add", "file", "--json"]).json();
    assert_eq!(line["path"], "file");
    run(&["get", &text(&line["cid"]), "-o", "../copy"]);
    assert_eq!(fs::read(work.join("copy")).expect("read"), b"relative");
    let line = run(&["add", ".", "--json"]).json();
    assert_eq!(cluster[0].json_lines(["ls", &text(&line["cid"])])[0]["name"], "file");
}
