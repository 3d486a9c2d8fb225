//! Tests that a machine that cannot reach any peer reports that fact and its cause.

use p2p_tests::process::{Daemon, DaemonOptions, TIMEOUT, text, utf8, wait::check, wait_until};

use super::NODE;

const ALONE: &str = "no other machine of \"home\" has been reached yet";

/// Returns options for a daemon with this join code. With an empty code, the daemon creates a network.
fn with_code(code: &str) -> DaemonOptions {
    NODE.daemon().environment("P2P_NODE_JOIN", code)
}

fn assert_isolation_reported(node: &Daemon, cause: &str) {
    let message = format!("{ALONE}: {cause}");
    wait_until("the message is logged", TIMEOUT, || check(node.log().contains(&message), node.log()));
    for output in [
        node.run_json(["get", "holiday"]).failure(4, "not_found"),
        node.run(["ls"]).ok().stderr,
        node.run(["peers"]).ok().stderr,
        node.status_text(),
        text(&node.status()["alone"]),
    ] {
        assert!(output.contains(&message), "{output}");
    }
}

#[test]
fn unreachable_machines_are_reported_until_one_connects() {
    // No other test listens on this address, so the port stays closed.
    let mut first = with_code("").listen(["/ip4/127.0.11.1/tcp/0"]).arguments(["--label", "nas"]).start();
    assert_eq!(first.run(["ls"]).ok().stderr, "", "a new network has no other machine to miss");
    let code = text(&first.json(["network", "code"])["code"]);
    first.terminate();
    let mut second = with_code(&code).start();
    assert_isolation_reported(&second, &format!("no answer at 127.0.11.1:{}", first.tcp_port()));

    first.restart();
    second.run(["connect", &first.listen()[0]]).ok();
    second.wait_for_peers(1);
    assert!(second.status().get("alone").is_none());
    assert_eq!(second.run(["ls"]).ok().stderr, "");

    second.terminate();
    first.terminate();
    second.restart();
    assert_isolation_reported(&second, "no answer from nas");
}

#[test]
fn join_code_from_before_a_rotation_is_reported_as_outdated() {
    let first = with_code("").start();
    let code = text(&first.json(["network", "code"])["code"]);
    first.run(["network", "rotate", "--recovery-file", utf8(&first.data_dir().join("recovery.txt"))]).ok();
    let late = with_code(&code).start();
    let port = first.tcp_port();
    assert_isolation_reported(
        &late,
        &format!("the machine at 127.0.0.1:{port} refuses this one: the join code is outdated"),
    );
}
