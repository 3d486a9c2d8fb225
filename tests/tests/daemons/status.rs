//! Tests the safety verdict of `status` while machines join, fill up, leave and restart.

use p2p_tests::process::{Cluster, Daemon, ScratchDir, TIMEOUT, text, utf8, wait::check, wait_until};

use crate::NODE;

/// Waits until `status --all` opens with `summary`, and returns its text on one line.
#[track_caller]
fn wait_for_summary(node: &Daemon, summary: &str) -> String {
    wait_until(summary, TIMEOUT, || {
        let brief = node.run(["status"]).ok().text();
        let page = node.run(["status", "--all"]).ok().text();
        assert!(brief.lines().chain(page.lines()).all(|line| line.chars().count() <= 80), "{brief}\n{page}");
        check(page.lines().next() == Some(summary), &page).map(|()| Vec::from_iter(page.split_whitespace()).join(" "))
    })
}

#[test]
fn verdict_follows_joins_absence_and_restart() {
    // Without a join code, the first machine creates a network.
    let mut cluster = Cluster::start_with(NODE, 1, |_, options| options.environment("P2P_NODE_JOIN", ""));
    let code = text(&cluster[0].json(["network", "code"])["code"]);
    let member = |label: &str| NODE.daemon().environment("P2P_NODE_JOIN", &code).arguments(["--label", label]);
    let work = ScratchDir::new("verdict");
    wait_for_summary(&cluster[0], "No files yet");
    cluster[0].add_random_best_effort(&work.join("file"), 1, 1000);
    let page = wait_for_summary(&cluster[0], "Only on 1 machine: there is no second copy");
    assert!(page.contains("What to do: Add another machine"), "{page}");
    cluster.join(member("server").capacity("1GiB"));
    let page = wait_for_summary(&cluster[0], "Safe on 2 machines");
    assert!(page.contains("Tip: A third machine would automatically get a third copy."), "{page}");
    cluster.join(member("laptop"));
    assert!(wait_for_summary(&cluster[0], "Safe on 3 machines").contains("run on the same computer"));
    assert_eq!(cluster[0].json(["status", "--check"])["machines"][2]["capacity"], 1 << 30);
    assert!(cluster[0].status().get("safety").is_none(), "the plain JSON asks no peer");

    cluster[2].kill();
    let page = wait_for_summary(&cluster[0], "laptop is offline: 2 of 3 copies are reachable");
    assert!(page.contains("laptop has been offline since "), "{page}");
    assert!(!page.contains("new copies"), "no machine is spare: {page}");
    cluster[0].terminate();
    cluster[0].restart();
    wait_for_summary(&cluster[0], "laptop is offline: 2 of 3 copies are reachable");
}

#[test]
fn machine_that_is_still_copying_does_not_make_files_safe() {
    let mut cluster = Cluster::start(NODE, 2);
    let work = ScratchDir::new("copying");
    cluster[0].add_random_best_effort(&work.join("file"), 2, 12 << 20);
    cluster.join(NODE.daemon().arguments(["--label", "slow", "--repair-rate", "1KiB"]));
    for node in &cluster.nodes {
        assert_ne!(node.json(["status", "--check"])["safety"]["level"], "safe");
        wait_for_summary(node, "Copies are still being made on slow");
    }
}

#[test]
fn drained_machine_is_not_missed_and_a_spare_machine_gives_a_repair_time() {
    let mut cluster = Cluster::start_with(NODE, 4, |index, options| {
        options.arguments(["--replicas", "2", "--label", ["nas", "server", "laptop", "old"][index]])
    });
    let work = ScratchDir::new("spare");
    cluster[0].add_random_best_effort(&work.join("file"), 3, 1000);
    cluster[3].json(["drain"]);
    for node in &cluster.nodes[..3] {
        wait_until("the drain is known", TIMEOUT, || check(node.known_peers() == 2, "not yet"));
    }
    cluster[3].terminate();
    let page = wait_for_summary(&cluster[0], "Safe on 2 machines");
    for absence in ["old is offline:", "old has been offline", "old offline"] {
        assert!(!page.contains(absence), "{page}");
    }
    cluster[2].kill();
    let page = wait_for_summary(&cluster[0], "laptop is offline: some files may be on only 1 machine");
    assert!(page.contains("; if it stays offline, new copies will be made from "), "{page}");
}

#[test]
fn machine_that_joins_after_a_removal_of_more_copies_can_be_checked() {
    let mut cluster = Cluster::start(NODE, 2);
    let work = ScratchDir::new("more-copies");
    let file = work.join("file");
    cluster[0].add_random_best_effort(&file, 4, 1000);
    cluster[0].json(["add", "--name", "many", "--replicas", "5", utf8(&file)]);
    wait_for_summary(&cluster[0], "Kept on 2 machines, but 5 copies are wanted");
    cluster[0].json(["rm", "--now", "many"]);
    wait_until("the other machine reports the drop", TIMEOUT, || {
        let dismissed = cluster[1].json_lines(["status", "--dismiss"]);
        check(dismissed.iter().any(|notice| notice["kind"] == "dropped"), "not yet")
    });
    cluster.join(NODE.daemon());
    for node in &cluster.nodes {
        wait_for_summary(node, "Safe on 3 machines");
    }
}
