//! Tests the daemon's log. It must have one line per change, with the right priority, and nothing else.

use std::{fs, time::Duration};

use p2p_tests::process::{Cluster, Daemon, ScratchDir, TIMEOUT, tree, utf8, wait::check, wait_until};

use super::NODE;

/// Long enough for a repair, which ends only after a minute without new chunks.
const LONG_TIMEOUT: Duration = Duration::from_secs(400);

/// Returns the info and warning lines of the log, without time and level.
fn lines(node: &Daemon) -> Vec<String> {
    let line = |line: &str| Some(line.split_once(" INFO ").or_else(|| line.split_once(" WARN "))?.1.trim().to_owned());
    node.log().lines().filter_map(line).collect()
}

#[test]
fn only_machine_changes_and_repairs_are_logged() {
    let labels = ["nas", "server", "desktop", "laptop"];
    let mut cluster = Cluster::start_with(NODE, 4, |place, options| {
        options.arguments(["--repair-delay", "10s", "--audit-interval", "2s", "--label", labels[place]])
    });
    let work = ScratchDir::new("journal");
    // A node can be assigned 7/8 of the keys. With 256 chunks, each node still lacks some.
    let file = work.join("file");
    tree::write_random(&file, 930, 4 << 20);
    cluster[0].json(["add", "--chunker", "size-16384", utf8(&file)]);
    let wait_for_line = |node: &Daemon, what: &str| {
        wait_until(what, LONG_TIMEOUT, || {
            let lines = lines(node);
            check(lines.iter().any(|line| line.contains(what)), lines.join("\n"))
        });
    };
    // A machine is reported as offline only after it has been recorded, and machines are polled every 10 s.
    cluster.nodes[..3].iter().for_each(|node| wait_for_line(node, "new in this network."));
    cluster.nodes[3].keep_addresses();
    cluster.nodes[3].kill();
    cluster.nodes[..3].iter().for_each(|node| wait_for_line(node, "laptop is offline (for 10 s or longer)."));
    // The adding node holds the whole file, so only the other nodes have copies to make.
    cluster.nodes[1..3].iter().for_each(|node| {
        wait_for_line(node, "Repair started: copying data to this machine, because laptop is offline.")
    });
    cluster.nodes[1..3].iter().for_each(|node| wait_for_line(node, "Repair finished: "));
    cluster.nodes[3].restart();
    cluster.nodes[..3].iter().for_each(|node| wait_for_line(node, "laptop is back online."));
    for node in &cluster.nodes[..3] {
        let is_unexpected = |line: &&String| {
            let begins =
                ["p2p-node ", "Repair started: ", "Repair finished: "].iter().any(|begin| line.starts_with(begin));
            // The first machine may have run for some seconds before the second.
            let is_about_isolation = line.contains("has been reached yet") || line.contains("was reached");
            !begins && !is_about_isolation && !labels.iter().any(|label| line.contains(label))
        };
        let lines = lines(node);
        assert_eq!(lines.iter().filter(is_unexpected).collect::<Vec<_>>(), [""; 0]);
        assert_eq!(lines.iter().filter(|line| line.contains("laptop is offline (")).count(), 1, "{lines:?}");
        assert!(lines[0].contains(env!("CARGO_PKG_VERSION")) && lines[0].contains(utf8(node.data_dir())), "{lines:?}");
    }
}

#[test]
fn under_systemd_each_line_has_its_priority_and_no_time() {
    let work = ScratchDir::new("systemd");
    let (journal, place) = (work.join("journal"), utf8(work.path()).to_owned());
    // The script mimics systemd: standard error is the journal, which `JOURNAL_STREAM` identifies.
    let script = r#"exec 2>>"$0/journal"; export JOURNAL_STREAM="$(stat -c %d:%i "$0/journal")"; exec "$@""#;
    let mut node = NODE.daemon().network("lab").prefix(["sh", "-c", script, &place]).start();
    assert_eq!(node.run(["get", "nothing"]).code, 4);
    node.terminate();
    let log = fs::read_to_string(&journal).expect("read");
    let version = env!("CARGO_PKG_VERSION");
    assert!(log.starts_with(&format!("<6>p2p-node {version} is starting. Its data is in ")), "{log}");
    assert!(log.lines().all(|line| line.starts_with("<") && line[2..].starts_with('>')), "{log}");
    assert!(log.contains("<4>warning: the network \"lab\" is open to all"), "{log}");
    assert!(log.contains("<3>error: "), "{log}");

    // A process can inherit the variable without writing to the journal.
    let mut node = NODE.daemon().environment("JOURNAL_STREAM", "1:2").start();
    wait_until("the start is logged", TIMEOUT, || check(node.log().contains(" INFO p2p-node "), node.log()));
    node.terminate();
}
