//! Tests the parts of sites that need real hosts: computers with several daemons, and labels on one fast network.

use libtest_mimic::Trial;
use p2p_tests::process::{
    DaemonOptions, TIMEOUT, UserHome, namespace::trial, settled, tree, utf8, wait::check, wait_until,
};

use crate::NODE;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("sites::two_daemons_on_one_computer_never_hold_the_only_copies", shared_computer),
        trial("sites::labels_on_one_fast_network_are_believed_only_on_request", contradiction),
    ]
}

/// Gives a daemon a host name of its own, which makes it a separate computer.
fn on_another_computer(options: DaemonOptions) -> DaemonOptions {
    options.prefix(["unshare", "--uts", "sh", "-c", r#"echo other >/proc/sys/kernel/hostname && exec "$@""#, "sh"])
}

fn shared_computer() {
    let options = || NODE.daemon().arguments(["--replicas", "2"]);
    let first = UserHome::new(options().start(), "");
    let second = options().bootstrap(&first.node).start();
    let other = UserHome::new(on_another_computer(options()).bootstrap(&first.node).start(), "");
    settled([&first.node, &second, &other.node]);
    tree::write_random(&first.path("film"), 1, 8 << 20);
    first.run("add --name film film").ok();

    first.node.signal(rustix::process::Signal::KILL);
    drop(second);
    other.run("get film -o film").ok();
    other.wait_for(&format!("cmp film {}", utf8(&first.path("film"))));
}

fn contradiction() {
    let nas = UserHome::new(NODE.daemon().arguments(["--label", "nas", "--site", "home"]).start(), "echo text >note");
    let mut pi = NODE.daemon().arguments(["--label", "pi", "--site", "cottage"]).bootstrap(&nas.node).start();
    settled([&nas.node, &pi]);
    nas.run("add --wait sites note").ok();
    let wait_for_line = |line: &str| {
        wait_until(line, TIMEOUT, || {
            let page = nas.node.status_text().split_whitespace().collect::<Vec<_>>().join(" ");
            check(page.contains(line), page)
        });
    };
    wait_for_line("Losing home may lose files: nas and pi are on one local network.");
    *pi.options() = pi.options().clone().arguments(["--trust-site"]);
    pi.restart();
    wait_for_line("Any one site can be lost: home, cottage (as of ");
}
