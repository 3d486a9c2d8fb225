//! Tests a data directory from which files are missing. The daemon must report the loss, delete no chunks, and give
//! advice that works.

use std::fs;

use p2p_tests::process::{
    Cluster, CommandOutput, Daemon, ScratchDir, TIMEOUT, placement::wait_for_gc_cycle, text, utf8, wait::check,
    wait_until,
};

use super::NODE;

fn lone_machine() -> Daemon {
    NODE.daemon().environment("P2P_NODE_JOIN", "").arguments(["--replicas", "1", "--gc-grace", "2s"]).start()
}

/// Returns a stopped machine with the names `plain` and `secret`, and its first join code. The key has been rotated.
fn last_disk() -> (Daemon, String) {
    let mut node = lone_machine();
    let code = text(&node.json(["network", "code"])["code"]);
    node.run(["network", "rotate", "--recovery-file", utf8(&node.data_dir().join("recovery.txt"))]).ok();
    let work = ScratchDir::new("last-disk");
    fs::write(work.join("file"), "content").expect("write file");
    node.run(["add", "--name", "plain", utf8(&work.join("file"))]).ok();
    node.run(["add", "--encrypt", "--name", "secret", utf8(&work.join("file"))]).ok();
    node.terminate();
    (node, code)
}

#[test]
fn either_code_replaces_a_network_file_that_is_damaged_missing_or_anothers() {
    let (mut node, code) = last_disk();
    let file = node.data_dir().join("network.toml");
    let recovery = fs::read_to_string(node.data_dir().join("recovery.txt")).expect("read");
    let foreign = text(&lone_machine().json(["network", "code"])["code"]);
    for (damage, cause, code) in [
        (Some(""), "is damaged", &code),
        (None, "is missing", &recovery),
        (Some("open = \"main\""), "names a different network", &code),
    ] {
        damage.map_or_else(|| fs::remove_file(&file), |text| fs::write(&file, text)).expect("change file");
        let (_, log) = node.try_restart().expect_err("it knows no network");
        assert!(log.contains(cause) && log.contains("network join CODE"), "{log}");
        NODE.daemon().data_dir(node.data_dir()).network("main").try_start().expect_err("it stays private");
        node.run(["network", "join", &foreign]).expect_code(1);

        CommandOutput::run_with_input(node.command(["network", "join", "-"]), Some(code.clone().into_bytes())).ok();
        node.restart();
        assert_eq!(node.run(["cat", "secret"]).ok().text(), "content");
        node.terminate();
    }
}

#[test]
fn without_any_code_the_files_move_into_a_new_network() {
    let (mut node, _) = last_disk();
    fs::remove_file(node.data_dir().join("network.toml")).expect("remove file");
    node.run(["network", "create"]).expect_code(1);
    let refused = node.run(["network", "create", "--keep-content"]).expect_code(6);
    assert!(refused.stderr.contains("secret is encrypted"), "{}", refused.stderr);
    node.run(["network", "create", "--keep-content", "--allow-incomplete"]).ok();
    node.restart();
    wait_for_gc_cycle([&node], 1);
    assert_eq!(node.run(["cat", "plain"]).ok().text(), "content");
}

#[test]
fn deleted_data_files_end_the_safe_verdict_of_another_machine() {
    let cluster = Cluster::start_with(NODE, 2, |_, daemon| daemon.arguments(["--replicas", "2"]));
    let work = ScratchDir::new("deleted");
    cluster[0].add_random(&work.join("file"), 1, 1000);
    let level = || cluster[0].json(["status", "--check"])["safety"]["level"].clone();
    wait_until("it is safe", TIMEOUT, || check(level() == "safe", level()));
    fs::remove_dir_all(cluster[1].data_dir().join("segments")).expect("remove dir");
    wait_until("the other machine knows", TIMEOUT, || {
        let status = cluster[0].status_text();
        check(status.contains("disk is failing"), status)
    });
    assert_ne!(level(), "safe");
    assert!(text(&cluster[1].status()["disk"]["reason"]).contains("was deleted"));
}
