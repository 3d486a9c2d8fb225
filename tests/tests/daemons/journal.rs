//! What an operator finds in the journal: a line for each thing that changed, with its priority, and nothing else.

use std::{fs, time::Duration};

use p2p_tests::process::{Cluster, Daemon, LONG, Scratch, until, utf8, wait::check};

use super::NODE;

/// Repair is over once nothing has come for a minute.
const PATIENCE: Duration = Duration::from_secs(400);

/// The lines of the log without time and level, in their order.
fn lines(node: &Daemon) -> Vec<String> {
    let line = |line: &str| Some(line.split_once(" INFO ").or_else(|| line.split_once(" WARN "))?.1.trim().to_owned());
    node.log().lines().filter_map(line).collect()
}

#[test]
fn machines_and_repair_have_a_line_each_time_and_nothing_else_has_one() {
    let labels = ["nas", "server", "desktop", "laptop"];
    // As long as there is between two looks: the cause of a repair is then known when it is first seen.
    let mut cluster = Cluster::start_with(NODE, 4, |place, options| {
        options.arguments(["--repair-delay", "10s", "--audit-interval", "2s", "--label", labels[place]])
    });
    let work = Scratch::new("journal");
    cluster[0].keep(&work.join("file"), 930, 24 << 20);
    let says = |node: &Daemon, what: &str| {
        until(what, PATIENCE, || {
            let lines = lines(node);
            check(lines.iter().any(|line| line.contains(what)), lines.join("\n"))
        });
    };
    // It is missed only by those that have noted it: machines are looked at every ten seconds.
    cluster.nodes[..3].iter().for_each(|node| says(node, "new in this network."));
    cluster.nodes[3].stay_put();
    cluster.nodes[3].kill();
    cluster.nodes[..3].iter().for_each(|node| says(node, "laptop is away, for 10 s or longer."));
    // The one that added the file has all of it; each of the others has some copies to make.
    cluster.nodes[1..3]
        .iter()
        .for_each(|node| says(node, "Repair begins: copies are made on this machine, because laptop is away."));
    cluster.nodes[1..3].iter().for_each(|node| says(node, "Repair has ended: "));
    cluster.nodes[3].restart();
    cluster.nodes[..3].iter().for_each(|node| says(node, "laptop is back."));
    for node in &cluster.nodes[..3] {
        let known = |line: &&String| {
            let begins =
                ["p2p-node ", "Repair begins: ", "Repair has ended: "].iter().any(|begin| line.starts_with(begin));
            // The first machine may have run for some seconds before the second.
            !begins && !line.contains("was reached") && !labels.iter().any(|label| line.contains(label))
        };
        let lines = lines(node);
        assert_eq!(lines.iter().filter(known).collect::<Vec<_>>(), [""; 0]);
        assert_eq!(lines.iter().filter(|line| line.contains("laptop is away,")).count(), 1, "{lines:?}");
        assert!(lines[0].contains(env!("CARGO_PKG_VERSION")) && lines[0].contains(utf8(node.data_dir())), "{lines:?}");
    }
}

#[test]
fn under_systemd_each_line_has_its_priority_and_no_time() {
    let work = Scratch::new("systemd");
    let (journal, place) = (work.join("journal"), utf8(work.path()).to_owned());
    // As systemd starts a service: its standard error is the journal, which a variable names.
    let script = r#"exec 2>>"$0/journal"; export JOURNAL_STREAM="$(stat -c %d:%i "$0/journal")"; exec "$@""#;
    let mut node = NODE.daemon().network("lab").prefix(["sh", "-c", script, &place]).start();
    assert_eq!(node.run(["get", "nothing"]).code, 4);
    node.terminate();
    let said = fs::read_to_string(&journal).expect("it is there");
    let version = env!("CARGO_PKG_VERSION");
    assert!(said.starts_with(&format!("<6>p2p-node {version} starts. Its data is in ")), "{said}");
    assert!(said.lines().all(|line| line.starts_with("<") && line[2..].starts_with('>')), "{said}");
    assert!(said.contains("<4>warning: the network \"lab\" is open to all"), "{said}");
    assert!(said.contains("<3>error: "), "{said}");

    // The variable is inherited by what does not write to the journal.
    let mut node = NODE.daemon().environment("JOURNAL_STREAM", "1:2").start();
    until("it says that it starts", LONG, || check(node.log().contains(" INFO p2p-node "), node.log()));
    node.terminate();
}
