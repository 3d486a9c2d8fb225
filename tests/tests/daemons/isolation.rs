//! A machine that has reached no other one says so, and why.

use p2p_tests::process::{Daemon, LONG, Options, text, until, utf8, wait::check};

use super::NODE;

const ALONE: &str = "no other machine of \"home\" was reached yet";

/// A daemon with this join code; with an empty one it makes a network.
fn with_code(code: &str) -> Options {
    NODE.daemon().environment("P2P_NODE_JOIN", code)
}

fn says_everywhere(node: &Daemon, cause: &str) {
    let message = format!("{ALONE}: {cause}");
    until("the log says it", LONG, || check(node.log().contains(&message), node.log()));
    for said in [
        node.run_json(["get", "holiday"]).failure(4, "not_found"),
        node.run(["ls"]).ok().stderr,
        node.run(["peers"]).ok().stderr,
        node.run(["status"]).ok().text(),
        text(&node.status()["alone"]),
    ] {
        assert!(said.contains(&message), "{said}");
    }
}

#[test]
fn machines_that_do_not_answer_are_named_until_one_does() {
    // No other test listens on this address, so the port stays closed.
    let mut first = with_code("").listen(["/ip4/127.0.11.1/tcp/0"]).arguments(["--label", "nas"]).start();
    assert_eq!(first.run(["ls"]).ok().stderr, "", "a new network has no other machine to miss");
    let code = text(&first.json(["network", "code"])["code"]);
    first.terminate();
    let mut second = with_code(&code).start();
    says_everywhere(&second, &format!("no answer at 127.0.11.1:{}", first.tcp_port()));

    first.restart();
    second.run(["connect", &first.listen()[0]]).ok();
    second.wait_for_peers(1);
    assert!(second.status().get("alone").is_none());
    assert_eq!(second.run(["ls"]).ok().stderr, "");

    second.terminate();
    first.terminate();
    second.restart();
    says_everywhere(&second, "no answer from nas");
}

#[test]
fn a_join_code_from_before_a_new_key_is_called_outdated() {
    let first = with_code("").start();
    let code = text(&first.json(["network", "code"])["code"]);
    first.run(["network", "rotate", "--recovery-file", utf8(&first.data_dir().join("recovery.txt"))]).ok();
    let late = with_code(&code).start();
    let port = first.tcp_port();
    says_everywhere(
        &late,
        &format!("the machine at 127.0.0.1:{port} does not let this one in: the join code is outdated"),
    );
}
