//! Tests the packaged alert rules with a real Prometheus. Each alert must fire while its fault lasts, and then resolve.
//!
//! Without Prometheus every test is reported as ignored. `promtool` checks the rules' durations on hours of synthetic
//! samples. The other tests cause real faults and count an alert as soon as it is pending.

use std::{fs, net::SocketAddr, process::Command};

use libtest_mimic::{Completion, Trial};
use p2p_tests::process::{
    Cluster, Daemon, ScratchDir, TIMEOUT,
    prometheus::{self, Prometheus, fixed_address},
    segments::corrupt,
    spare_port, text, tree, utf8,
    wait::check,
    wait_until,
};

use crate::NODE;

const MIB: u64 = 1 << 20;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("alerts::each_rule_waits_fires_and_resolves", each_rule),
        trial("alerts::lost_machine_alerts_until_its_copies_are_repaired", lost_machine),
        trial("alerts::full_machine_alerts_without_missing_copies", full_machine),
        trial("alerts::isolated_machine_with_a_damaged_chunk_alerts", alone_and_damaged),
        trial("alerts::full_catalogue_alerts", full_catalogue),
    ]
}

fn trial(name: &str, body: impl FnOnce() + Send + 'static) -> Trial {
    Trial::ignorable_test(name, move || {
        Ok(match prometheus::skip_reason() {
            Some(reason) => Completion::ignored_with(reason),
            None => {
                body();
                Completion::Completed
            }
        })
    })
}

/// Runs `packaging/prometheus/alerts_test.yml` and checks that it covers every rule.
fn each_rule() {
    let rules = prometheus::rules();
    let tests = rules.with_file_name("alerts_test.yml");
    for arguments in [["check", "rules", utf8(&rules)], ["test", "rules", utf8(&tests)]] {
        let output = Command::new("promtool").args(arguments).output().expect("run command");
        let printed = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
    }
    let (rules, tests) = [&rules, &tests].map(|path| fs::read_to_string(path).expect("read")).into();
    let names: Vec<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(names.len() >= 8, "{names:?}");
    for name in names {
        let fires = tests.contains(&format!("- alertname: {name}\n"));
        let inactive = tests.matches(&format!("- {{alertname: {name}, ")).count();
        assert!(fires && inactive >= 2, "{name} has no test that it fires, or that it ends");
    }
}

/// Starts a cluster with fixed metrics addresses and a Prometheus that scrapes them.
fn monitored_cluster(
    count: usize,
    arguments: &[&str],
    capacity: impl Fn(usize) -> &'static str,
) -> (Cluster, Vec<SocketAddr>, Prometheus) {
    let addresses: Vec<SocketAddr> = (0..count).map(|_| fixed_address()).collect();
    let cluster = Cluster::start_with(NODE, count, |index, options| {
        let metrics = ["--metrics".to_owned(), addresses[index].to_string()];
        let options = options.listen([format!("/ip4/127.0.0.1/tcp/{}", spare_port())]);
        options.arguments(arguments.iter().copied()).arguments(metrics).capacity(capacity(index))
    });
    let prometheus = Prometheus::start(&addresses);
    (cluster, addresses, prometheus)
}

fn under_replicated(node: &Daemon) -> u64 {
    node.status()["replication"]["under_replicated"].as_u64().expect("a number")
}

fn lost_machine() {
    // The repair delay is long enough to show that the alert does not wait for it.
    let settings = ["--repair-delay", "60s", "--audit-interval", "2s"];
    let (mut cluster, addresses, prometheus) = monitored_cluster(4, &settings, |_| "2GiB");
    let work = ScratchDir::new("goes");
    let file = work.join("file");
    tree::write_random(&file, 901, 2 * MIB);
    // The adding node keeps a surplus copy, so losing a node may leave only a quarter of the chunks with two copies.
    // With 128 chunks, some are sure to be affected.
    let root = text(&cluster[0].json(["add", "--chunker", "size-16384", utf8(&file)])["cid"]);
    prometheus.wait_for_alerts("no alert is active", &[]);
    cluster.nodes[3].kill();
    let missing = "P2pNodeCopiesMissing";
    prometheus.wait_for_alerts(
        "the machine is down and each peer reports missing copies",
        &[("P2pNodeDown", addresses[3]), (missing, addresses[0]), (missing, addresses[1]), (missing, addresses[2])],
    );
    let left = cluster.nodes[0].json(["stat", &root]);
    assert_eq!(left["replicas"]["min"], 2, "the alert must precede the repair: {left}");
    prometheus.wait_for_alerts("the missing copies are repaired", &[("P2pNodeDown", addresses[3])]);
    wait_until("there are three copies", TIMEOUT, || {
        let stat = cluster[0].json(["stat", &root]);
        check(stat["replicas"]["min"] == 3, stat)
    });
    cluster.nodes[3].restart();
    prometheus.wait_for_alerts("the restarted machine's alert resolves", &[]);
}

fn full_machine() {
    const FULL: usize = 4;
    let settings = ["--repair-delay", "3s", "--audit-interval", "2s", "--gc-grace", "3s"];
    let (cluster, addresses, prometheus) =
        monitored_cluster(5, &settings, |index| if index == FULL { "12MiB" } else { "2GiB" });
    let work = ScratchDir::new("full");
    let roots: Vec<String> = (0..3)
        .map(|number| cluster[0].add_random_best_effort(&work.join(number.to_string()), 910 + number, 16 * MIB))
        .collect();
    prometheus.wait_for_alerts("only the nearly-full alert is active", &[("P2pNodeNearlyFull", addresses[FULL])]);
    for root in &roots {
        wait_until("peers hold the full machine's copies", TIMEOUT, || {
            let stat = cluster[1].json(["stat", root]);
            check(stat["replicas"]["min"].as_u64() >= Some(3), stat)
        });
    }
    wait_until("no machine reports missing copies", TIMEOUT, || {
        let counts: Vec<u64> = cluster.nodes.iter().map(under_replicated).collect();
        check(counts == [0; 5], format!("{counts:?}"))
    });
    for root in &roots {
        cluster[0].run(["rm", root]).ok();
    }
    prometheus.wait_for_alerts("the nearly-full alert resolves", &[]);
}

fn alone_and_damaged() {
    let (mut cluster, addresses, prometheus) =
        monitored_cluster(2, &["--repair-delay", "3s", "--audit-interval", "2s"], |_| "2GiB");
    let work = ScratchDir::new("alone");
    let file = work.join("file");
    let root = cluster[0].add_random(&file, 921, 4 * MIB);
    wait_until("the third copy is reported missing", TIMEOUT, || {
        check(under_replicated(&cluster[0]) > 0, cluster[0].status())
    });
    prometheus.wait_for_alerts("having only two machines raises no alert", &[]);
    cluster.nodes[1].kill();
    corrupt(&cluster[0], &file, &[0]);
    // Reading the chunk detects the damage.
    cluster[0].run(["verify"]);
    prometheus.wait_for_alerts(
        "the isolation and damage alerts are active",
        &[
            ("P2pNodeDown", addresses[1]),
            ("P2pNodeAlone", addresses[0]),
            ("P2pNodeDiskDamages", addresses[0]),
            ("P2pNodeBehind", addresses[0]),
        ],
    );
    cluster.nodes[1].restart();
    prometheus.wait_for_alerts("the chunk is repaired and the alerts resolve", &[]);
    cluster[0].assert_serves(&root, &file);
}

fn full_catalogue() {
    let (mut cluster, addresses, prometheus) = monitored_cluster(2, &[], |_| "2GiB");
    let set_catalogue_limit = |node: &mut Daemon, entries: &str| {
        node.terminate();
        *node.options() = node.options().clone().environment("P2P_NODE_CATALOGUE_ENTRIES", entries);
        node.restart();
    };
    set_catalogue_limit(&mut cluster[1], "16");
    cluster.settled();
    let work = ScratchDir::new("entries");
    // One publisher may use half of the entries.
    for number in 0..9 {
        let file = work.join(format!("file {number}"));
        fs::write(&file, format!("file {number}")).expect("write file");
        cluster[0].run_json(["add", utf8(&file)]);
    }
    prometheus.wait_for_alerts("the catalogue-full alert is active", &[("P2pNodeCatalogueFull", addresses[1])]);
    set_catalogue_limit(&mut cluster[1], "1000");
    prometheus.wait_for_alerts("the catalogue-full alert resolves", &[]);
}
