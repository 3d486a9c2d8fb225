//! Tests the command-line interface: help, usage errors, output streams, exit codes and completions.

use std::{
    fs,
    io::Write,
    process::{Command, Stdio},
};

use p2p_tests::process::{
    Cluster, CommandOutput, ScratchDir, TIMEOUT, reaper, text, tree, utf8, wait::check, wait_until,
};
use rustix::process::{Pid, Signal};

use super::NODE;

const COMMANDS: [&str; 23] = [
    "daemon", "gc", "drain", "verify", "add", "get", "cat", "ls", "stat", "rm", "restore", "history", "watch", "peers",
    "connect", "status", "pin", "unpin", "network", "web", "export", "import", "dht",
];

#[test]
fn every_command_has_help_with_exit_codes() {
    let help = NODE.run(["--help"]).ok();
    assert!(help.text().contains("completions"));
    for subcommand in COMMANDS {
        assert!(help.text().contains(subcommand), "{subcommand} is not in --help");
        let own = NODE.run([subcommand, "--help"]).ok().text();
        assert!(own.to_lowercase().contains("exit code"), "{subcommand} --help does not mention exit codes");
        assert!(own.contains("--data-dir") && own.contains("--json"), "{subcommand} --help lacks the global options");
    }
    assert!(help.text().contains("private network"), "the help does not mention the private network");
    assert!(NODE.run(["--version"]).ok().text().contains(env!("CARGO_PKG_VERSION")));
}

#[test]
fn usage_errors_exit_2_for_every_command() {
    let wrong: [&[&str]; 16] = [
        &[],
        &["no-such-verb"],
        &["add"],
        &["get"],
        &["cat"],
        &["export"],
        &["import"],
        &["connect"],
        &["connect", "localhost"],
        &["status", "--no-such-flag"],
        &["add", "x", "--replicas", "17"],
        &["add", "-", "-"],
        &["daemon", "--listen", "127.0.0.1"],
        &["daemon", "--capacity", "much"],
        &["daemon", "--replicas", "0"],
        &["daemon", "--network", "a/b"],
    ];
    for arguments in wrong {
        let output = NODE.run(arguments).expect_code(2);
        assert!(output.stdout.is_empty(), "{output}");
        assert!(!output.stderr.trim().is_empty(), "{output}");
        assert!(!output.stderr.contains("Error {") && !output.stderr.contains("Err("), "Debug output: {output}");
    }
    let mut json = Vec::from(["get", "--json"]);
    NODE.run(&json).failure(2, "usage");
    json.push("--no-such-flag");
    NODE.run(&json).failure(2, "usage");
}

#[test]
fn global_options_work_in_any_position_and_from_the_environment() {
    let node = NODE.daemon().start();
    let directory = utf8(node.data_dir());
    for arguments in [
        ["--data-dir", directory, "--json", "status"],
        ["status", "--json", "--data-dir", directory],
        ["--json", "status", "--data-dir", directory],
    ] {
        assert_eq!(NODE.run(arguments).ok().json()["peer_id"], node.peer_id());
    }
    let mut command = NODE.command(["status", "--json"]);
    command.env("P2P_NODE_DATA_DIR", directory);
    assert_eq!(CommandOutput::run(command).ok().json()["peer_id"], node.peer_id());
    // A relative path is resolved against the caller's working directory.
    let mut command = NODE.command(["status", "--json", "--data-dir", "d"]);
    command.current_dir(node.data_dir().parent().expect("parent dir"));
    assert_eq!(CommandOutput::run(command).ok().json()["peer_id"], node.peer_id());
    // The default is the platform's data directory, where no daemon runs.
    let message = NODE.run(["status"]).failure(3, "no_daemon");
    assert!(message.contains("p2p-node daemon"), "the error has no hint: {message}");
}

#[test]
fn results_go_to_stdout_and_nothing_else_does() {
    let cluster = Cluster::start(NODE, 2);
    let work = ScratchDir::new("stdout");
    let file = work.join("file");
    tree::write_random(&file, 401, 3 << 20);
    let added = cluster[0].run(["add", "--replicas", "3", utf8(&file)]).ok();
    let root = added.text().trim_end().to_owned();
    assert_eq!(added.text(), format!("{root}\n"));
    let target = work.join("target");
    let got = cluster[1].run(["get", &root, "-o", utf8(&target)]).ok();
    assert_eq!(got.text(), format!("{}\n", utf8(&target)));
    assert!(cluster[1].run(["cat", &root]).ok().stdout == fs::read(&file).expect("read"));
    for output in [&added, &got] {
        // Output that is not a terminal has no progress bars or colours.
        assert!(!output.stderr.contains('\x1b') && !output.stderr.contains('\r'), "{output}");
    }
    // Making only two of three explicitly requested copies prints a warning on stderr.
    assert!(!added.stderr.trim().is_empty(), "no warning: {added}");
    for (subcommand, columns) in [("peers", 3), ("ls", 3)] {
        let text = cluster[0].run([subcommand]).ok().text();
        assert_eq!(text.lines().count(), 1, "{text}");
        assert!(text.split_whitespace().count() >= columns, "{text}");
    }
    assert!(cluster[0].run(["stat", "--chunks", &root]).ok().text().contains(cluster[0].peer_id()));
    assert!(cluster[0].run(["status", "--all"]).ok().text().contains(cluster[0].peer_id()));
    let lines = cluster[0].json_lines(["stat", "--local"]);
    assert_eq!(lines.len(), 4);
    for line in &lines {
        assert!(line["cid"].is_string() && line["size"].is_u64() && line["wanted"] == 3, "{line}");
        assert!(line["role"] == "replica" || line["role"] == "cache", "{line}");
    }
}

#[test]
fn cat_into_a_closed_pipe_does_not_panic() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("pipe");
    let root = node.add_random(&work.join("file"), 411, 8 << 20);
    let mut command = node.command(["cat", &root]);
    let mut reading = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("spawn");
    reaper::register_process(reading.id());
    let mut pipe = reading.stdout.take().expect("piped stdio");
    std::io::Read::read_exact(&mut pipe, &mut [0; 10]).expect("read");
    drop(pipe);
    let ended = reading.wait_with_output().expect("wait for child");
    let stderr = String::from_utf8_lossy(&ended.stderr);
    assert!(!stderr.contains("panicked"), "{stderr}");
    node.assert_serves(&root, &work.join("file"));
}

#[test]
fn interrupted_get_leaves_no_output_and_can_be_retried() {
    let source = NODE.daemon().start();
    let work = ScratchDir::new("interrupt");
    let file = work.join("file");
    tree::write_random(&file, 421, 64 << 20);
    let root = text(&source.json(["add", utf8(&file), "--replicas", "1"])["cid"]);
    let reader = NODE.daemon().bootstrap(&source).start();
    reader.wait_for_peers(1);
    // The source is paused so that the get cannot finish before the interrupt.
    source.signal(Signal::STOP);
    let out = ScratchDir::new("interrupted");
    let mut command = reader.command(["get", &root, "-o", utf8(&out.join("target"))]);
    let mut getting = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("spawn");
    reaper::register_process(getting.id());
    assert!(matches!(getting.try_wait(), Ok(None)));
    let pid = i32::try_from(getting.id()).ok().and_then(Pid::from_raw).expect("a positive pid");
    rustix::process::kill_process(pid, Signal::INT).expect("send signal");
    let status = wait_until("the command ended", TIMEOUT, || match getting.try_wait() {
        Ok(Some(status)) => Ok(status),
        _ => Err("still running"),
    });
    reaper::unregister_process(getting.id());
    assert!(!status.success());
    source.signal(Signal::CONT);
    assert!(!out.join("target").exists());
    reader.wait_for_peers(1);
    reader.get(&root, &out.join("target"));
    tree::assert_same(&file, &out.join("target"));
}

#[test]
fn watch_ends_when_its_daemon_does() {
    let mut node = NODE.daemon().start();
    let mut command = node.command(["watch", "--json"]);
    let mut watcher = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("spawn");
    reaper::register_process(watcher.id());
    assert_eq!(node.status()["peer_id"], node.peer_id());
    let (status, took) = node.terminate();
    assert!(status.success() && took.as_secs() < 10, "a watcher delayed the shutdown: {status}, {took:?}");
    wait_until("the watch ended", TIMEOUT, || check(matches!(watcher.try_wait(), Ok(Some(_))), "still running"));
    reaper::unregister_process(watcher.id());
}

#[test]
fn completions_cover_every_command_and_parse_in_bash() {
    for shell in ["bash", "zsh", "fish"] {
        let script = NODE.run(["completions", shell]).ok().text();
        for subcommand in COMMANDS {
            assert!(script.contains(subcommand), "{shell} does not know {subcommand}");
        }
    }
    NODE.run(["completions", "no-such-shell"]).expect_code(2);
    // Only bash is always installed, so only its script gets a syntax check.
    let script = NODE.run(["completions", "bash"]).ok().stdout;
    let mut bash = Command::new("bash").arg("-n").stdin(Stdio::piped()).spawn().expect("the scripts here need bash");
    bash.stdin.take().expect("piped stdio").write_all(&script).expect("write");
    assert!(bash.wait().expect("wait for child").success());
}

#[test]
fn only_hash_gives_known_roots_without_a_daemon() {
    let work = ScratchDir::new("hash");
    fs::write(work.join("hello"), "hello world\n").expect("write file");
    let known = "bafkr4ig4ljhnxasawambeqcsymycobuw7ftxdjr3iusquxax2maa5artku";
    let output = NODE.run(["add", utf8(&work.join("hello")), "--only-hash"]).ok();
    assert_eq!(output.text(), format!("{known}\n"));
    let piped =
        CommandOutput::run_with_input(NODE.command(["add", "-", "--only-hash"]), Some(b"hello world\n".to_vec())).ok();
    assert_eq!(piped.text(), format!("{known}\n"));
    let json = NODE.run(["add", utf8(&work.join("hello")), "--only-hash", "--json"]).ok().json();
    assert_eq!(json["cid"], known);
    NODE.run(["add", utf8(&work.join("missing")), "--only-hash"]).expect_code(1);
}
