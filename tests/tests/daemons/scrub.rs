//! Tests the scrub and `verify`. Damaged chunks must be detected, never served, and repaired from peers.

use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use p2p_tests::process::{
    Cluster, Daemon, ScratchDir, TIMEOUT, placement,
    segments::{self, corrupt, is_held},
    text, tree, utf8,
    wait::check,
    wait_until,
};
use serde_json::Value;

use super::NODE;

const MIB: u64 = 1 << 20;
/// Long enough for a scheduled scrub pass.
const LONG_TIMEOUT: Duration = Duration::from_secs(240);

#[track_caller]
fn number(value: &Value, name: &str) -> u64 {
    value[name].as_u64().unwrap_or_else(|| panic!("no {name} in {value}"))
}

/// Returns the damaged, repaired and missing counts of a `verify` result.
#[track_caller]
fn damage_counts(verified: &Value) -> (u64, u64, u64) {
    assert!(verified["seconds"].as_f64().is_some_and(|seconds| seconds >= 0.0), "{verified}");
    (number(verified, "damaged"), number(verified, "repaired"), number(verified, "missing"))
}

/// Returns the numeric field `name` of the last log line that contains `what`.
fn log_field(log: &str, what: &str, name: &str) -> Option<u64> {
    let line = log.lines().rfind(|line| line.contains(what))?;
    let value = line.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('='))?;
    value.parse().ok()
}

#[test]
fn verify_finds_damage_and_repairs_it_from_peers() {
    let mut cluster = Cluster::start_with(NODE, 3, |_, options| options.arguments(["--scrub-period", "0"]));
    let work = ScratchDir::new("verify");
    let file = work.join("file");
    let root = cluster[0].add_random(&file, 801, 5 * MIB);
    let held = placement::local_chunks(&cluster[1]).len() as u64;
    let clean = cluster[1].json(["verify"]);
    assert_eq!((number(&clean, "chunks"), damage_counts(&clean)), (held, (0, 0, 0)));
    let status = cluster[1].status();
    assert_eq!(number(&clean, "bytes"), number(&status, "bytes"), "verify must read every byte");

    corrupt(&cluster[1], &file, &[2 * MIB]);
    // Reads on every node still return the correct bytes.
    cluster.nodes.iter().for_each(|node| node.assert_serves(&root, &file));
    corrupt(&cluster[1], &file, &[0, 4 * MIB]);
    let verified = cluster[1].json(["verify"]);
    let (damaged, repaired, missing) = damage_counts(&verified);
    // The reads already detected the first damaged chunk, so it may be repaired by now.
    assert!((2..=3).contains(&damaged) && repaired == damaged && missing == 0, "{verified}");
    assert_eq!(placement::local_chunks(&cluster[1]).len() as u64, held);
    assert_eq!(cluster[1].status()["damaged"], 0);
    let log = cluster[1].log();
    // An audit may have detected one of the two chunks before the scrub did.
    assert!(log_field(&log, "finished checking all stored data", "damaged") >= Some(1), "{log}");

    corrupt(&cluster[2], &file, &[MIB]);
    let page = cluster[2].run(["verify"]).ok().text();
    assert!(page.contains("1 chunk, of which 1 repaired"), "{page}");
    // The repaired node serves the whole file without its peers.
    cluster[0].kill();
    cluster[1].kill();
    cluster[2].assert_serves(&root, &file);
}

/// A later index rebuild must not mistake the overwritten records for damage.
#[test]
fn scrub_overwrites_freed_chunks_in_live_segments() {
    let settings = ["--scrub-period", "0", "--gc-grace", "1s"];
    let mut cluster = Cluster::start_with(NODE, 2, |_, options| options.arguments(settings));
    let work = ScratchDir::new("erased");
    let (removed_file, kept_file) = (work.join("gone"), work.join("stays"));
    // Less than 1 MiB is freed, or a compaction would delete the segment before the scrub gets to it.
    tree::write_random(&removed_file, 803, MIB / 2 + 1000);
    let root = text(&cluster[0].json(["add", "--chunker", "size-524288", utf8(&removed_file)])["cid"]);
    let kept = cluster[0].add_random(&kept_file, 804, 6 * MIB);
    let bytes = fs::read(&removed_file).expect("read");
    // The needles are from the file's first and second chunk.
    let needles = [&bytes[500_000..500_064], &bytes[MIB as usize / 2 + 500..][..64]];
    let left = |node: &Daemon| needles.iter().filter(|needle| segments::find(node, needle).is_some()).count();
    assert_eq!(left(&cluster[1]), 2, "the peer must hold both chunks");
    cluster[0].run(["rm", &root]).ok();
    let all: BTreeSet<String> = placement::chunks(&cluster[0], &kept).into_iter().collect();
    wait_until("the removed file is freed", LONG_TIMEOUT, || {
        cluster[1].run(["gc"]).ok();
        let held: BTreeSet<String> = placement::local_chunks(&cluster[1]).into_keys().collect();
        check(held == all, format!("{} of {}", held.len(), all.len()))
    });
    assert_eq!(left(&cluster[1]), 2, "this test needs the freed bytes to be still on disk");
    assert_eq!(damage_counts(&cluster[1].json(["verify"])), (0, 0, 0));
    assert_eq!(left(&cluster[1]), 0, "the freed bytes are still on disk");
    // The remaining file survives an index rebuild from the log, and is served without the peer.
    cluster[1].kill();
    fs::remove_dir_all(cluster[1].data_dir().join("index")).expect("remove dir");
    cluster[1].restart();
    cluster[1].assert_serves(&kept, &kept_file);
    let log = cluster[1].log();
    assert!(
        log.contains("the index is missing") && !log.contains("damaged record"),
        "expected an index rebuild without damage: {log}"
    );
    assert_eq!(damage_counts(&cluster[1].json(["verify"])), (0, 0, 0));
    cluster[0].kill();
    cluster[1].assert_serves(&kept, &kept_file);
}

#[test]
fn damage_without_a_holder_is_reported_and_repaired_when_one_returns() {
    let mut cluster = Cluster::start_with(NODE, 2, |_, options| options.arguments(["--scrub-period", "0"]));
    let work = ScratchDir::new("alone");
    let file = work.join("file");
    let root = cluster[0].add_random(&file, 802, 3 * MIB);
    cluster.nodes.iter_mut().for_each(Daemon::keep_addresses);
    cluster[0].kill();
    corrupt(&cluster[1], &file, &[MIB + 500]);
    let output = cluster[1].run_json(["verify"]).expect_code(1);
    assert_eq!(damage_counts(&output.json()), (1, 0, 1), "{output}");
    for expected in ["1 chunk is damaged here", "1 chunk is missing on this machine", "p2p-node peers"] {
        assert!(output.stderr.contains(expected), "stderr lacks {expected:?}: {output}");
    }
    // The get fails instead of returning wrong bytes.
    let copy = work.join("copy");
    assert_eq!(cluster[1].run(["get", &root, "-o", utf8(&copy)]).code, 4);
    assert!(!copy.exists());
    assert_eq!(cluster[1].status()["damaged"], 1);
    cluster[0].restart();
    cluster.settled();
    let verified = cluster[1].json(["verify"]);
    let (damaged, repaired, missing) = damage_counts(&verified);
    // The repair loop may have fetched the chunk before `verify` ran.
    assert!(damaged <= 1 && repaired == damaged && missing == 0, "{verified}");
    cluster[0].kill();
    cluster[1].assert_serves(&root, &file);
}

#[test]
fn background_scrub_finds_and_repairs_damage() {
    let mut cluster = Cluster::start_with(NODE, 3, |position, options| {
        // Only the damaged node scrubs. Setting `RUST_LOG` keeps repeated log lines from being suppressed.
        let options = options.environment("RUST_LOG", "info");
        options.arguments(["--scrub-period", if position == 1 { "6s" } else { "0" }])
    });
    let work = ScratchDir::new("unasked");
    let file = work.join("file");
    let root = cluster[0].add_random(&file, 803, 4 * MIB);
    wait_until("a scrub pass has finished", LONG_TIMEOUT, || {
        let log = cluster[1].log();
        check(log_field(&log, "finished checking all stored data", "chunks") >= Some(5), log)
    });
    // An audit may detect one chunk first, and rarely both, so the test repeats until a scrub pass finds any.
    let by_pass = (1..=8).find(|round| {
        corrupt(&cluster[1], &file, &[0, 3 * MIB]);
        wait_until("both chunks are detected and repaired", LONG_TIMEOUT, || {
            let (log, status) = (cluster[1].log(), cluster[1].status());
            let detected = log.matches("a chunk is damaged and was quarantined").count();
            let whole = status["damaged"] == 0 && status["replication"]["missing"] == 0;
            // A pass logs its damage count when it ends, so wait for that. An unnecessary extra round would race with
            // the segment's compaction.
            let has_ended = log.rfind("finished checking all stored data") > log.rfind("a chunk is damaged");
            check(detected >= 2 * round && whole && has_ended, format!("{status}\n{log}"))
        });
        let log = cluster[1].log();
        let passes = log.lines().filter(|line| line.contains("finished checking all stored data"));
        passes.filter_map(|line| log_field(line, "finished", "damaged")).sum::<u64>() > 0
    });
    assert!(by_pass.is_some(), "no scrub pass found damage: {}", cluster[1].log());
    cluster[0].kill();
    cluster[2].kill();
    cluster[1].assert_serves(&root, &file);
}

#[test]
fn scrub_resumes_after_a_kill() {
    // The resumption of a pass is logged at debug level.
    let options = NODE.daemon().environment("RUST_LOG", "info,p2p_node=debug");
    let mut node = options.environment("P2P_NODE_SCRUB_PERIOD", "0").start();
    let work = ScratchDir::new("resumed");
    let file = work.join("file");
    node.add_random(&file, 804, 14 * MIB);
    let all = placement::local_chunks(&node).len() as u64;
    assert_eq!(log_field(&node.log(), "finished checking", "chunks"), None, "a period of 0 must disable the scrub");
    // A pass that has half a month to finish reads 1 MiB/s.
    node.terminate();
    *node.options() = node.options().clone().environment("P2P_NODE_SCRUB_PERIOD", "30d");
    node.restart();
    let done = |node: &Daemon| {
        let status = node.status();
        let work = status["work"].as_array().cloned().unwrap_or_default();
        work.iter().find(|work| work["name"] == "scrub" && work["state"] == "working").map(|work| number(work, "done"))
    };
    wait_until("the scrub is more than half done", LONG_TIMEOUT, || {
        let done = done(&node);
        check(done >= Some(9 * MIB), format!("{done:?}"))
    });
    node.kill();
    let before = node.log().len();
    node.restart();
    wait_until("the scrub pass has finished", LONG_TIMEOUT, || {
        let log = node.log()[before..].to_owned();
        check(log.contains("finished checking all stored data"), log)
    });
    let log = node.log()[before..].to_owned();
    let resumed =
        log_field(&log, "resuming the scrub", "chunks").unwrap_or_else(|| panic!("the pass did not resume: {log}"));
    assert!((1..all).contains(&resumed), "{resumed} of {all}");
    assert_eq!(
        log_field(&log, "finished checking all stored data", "chunks"),
        Some(all),
        "each chunk must be counted once: {log}"
    );
    assert_eq!(number(&node.json(["verify"]), "chunks"), all);
}

#[test]
fn verify_of_a_reference_reports_holders_and_checks_the_manifest() {
    let cluster = Cluster::start_with(NODE, 4, |_, options| options.arguments(["--scrub-period", "0"]));
    let work = ScratchDir::new("reference");
    let (directory, file) = (work.join("tree"), work.join("tree").join("large"));
    tree::generate(&directory, 805, 40);
    tree::write_random(&file, 806, 4 * MIB);
    let added = cluster[0].json(["add", utf8(&directory), "--name", "kept"]);
    let root = text(&added["cid"]);
    let stat = cluster[3].json(["stat", "kept"]);
    for node in &cluster.nodes {
        let verified = node.json(["verify", "kept"]);
        assert_eq!(
            (text(&verified["cid"]), &verified["manifest"]),
            (root.clone(), &Value::from("equal")),
            "{verified}"
        );
        assert_eq!((number(&verified, "chunks"), damage_counts(&verified)), (number(&stat, "chunks"), (0, 0, 0)));
        assert_eq!((number(&verified, "under_replicated"), number(&verified, "wanted")), (0, 3), "{verified}");
        let holders: u64 = cluster.nodes.iter().filter_map(|node| verified["holders"][node.peer_id()].as_u64()).sum();
        assert!(holders >= 3 * number(&stat, "chunks"), "{verified}");
    }
    // A path inside the tree has no manifest of its own.
    let part = cluster[1].json(["verify", &format!("{root}/large")]);
    assert_eq!((number(&part, "chunks"), &part["manifest"]), (5, &Value::from("none")), "{part}");

    let holder = (0..4).find(|at| is_held(&cluster[*at], &file, 2 * MIB)).expect("a holder");
    corrupt(&cluster[holder], &file, &[2 * MIB]);
    let verified = cluster[holder].json(["verify", &root]);
    assert_eq!(damage_counts(&verified), (1, 1, 0), "{verified}");
    let page = cluster[holder].run(["verify", &root]).ok().text();
    assert!(page.contains("matches the content") && page.contains("Machines"), "{page}");
    cluster[holder].run(["verify", "nothing-has-this-name"]).expect_code(4);
    cluster[holder].run(["verify", "bafk"]).expect_code(2);
}

#[test]
fn verify_of_a_reference_reports_lost_chunks() {
    let cluster = Cluster::start_with(NODE, 2, |_, options| options.arguments(["--scrub-period", "0"]));
    let work = ScratchDir::new("nobody");
    let (file, small) = (work.join("file"), work.join("small"));
    let root = cluster[0].add_random(&file, 807, 4 * MIB);
    let leaf = cluster[1].add_random(&small, 808, MIB / 2);
    for node in &cluster.nodes {
        corrupt(node, &file, &[3 * MIB]);
        corrupt(node, &small, &[0]);
    }
    // Each node detects its own damage and finds no intact copy on the peer.
    thread::scope(|scope| {
        for node in &cluster.nodes {
            scope.spawn(|| node.run(["verify"]).expect_code(1));
        }
    });
    let output = cluster[1].run_json(["verify", &root]).expect_code(1);
    assert_eq!(damage_counts(&output.json()), (1, 0, 1), "{output}");
    assert_eq!((&output.json()["manifest"], number(&output.json(), "chunks")), (&Value::from("equal"), 5), "{output}");
    assert!(output.stderr.contains("missing on all reachable machines"), "{output}");
    cluster[1].run_json(["verify", &leaf]).failure(4, "not_found");
}

#[test]
fn damaged_unassigned_copy_is_dropped_and_not_fetched() {
    let cluster = Cluster::start_with(NODE, 5, |_, options| options.arguments(["--scrub-period", "0"]));
    let work = ScratchDir::new("forgotten");
    // With this many files, some are assigned to the node and some not, even if it is in three quarters of the replica
    // sets.
    let files: Vec<PathBuf> = (0..48).map(|number| work.join(format!("file-{number}"))).collect();
    // Each file is a single chunk.
    let roots: Vec<String> =
        (0..).zip(&files).map(|(number, file)| cluster[0].add_random(file, 900 + number, MIB / 4)).collect();
    let role = |root: &str| placement::local_chunks(&cluster[0]).remove(root);
    let cached = roots.iter().position(|root| role(root).as_deref() == Some("cache"));
    let own = roots.iter().position(|root| role(root).as_deref() == Some("replica"));
    let (cached, own) = (cached.expect("a cached chunk"), own.expect("an assigned chunk"));
    cluster[0].run(["rm", "--now", &roots[own]]).ok();
    wait_until("the chunk is unreferenced", TIMEOUT, || {
        check(role(&roots[own]).as_deref() == Some("pending"), "still referenced")
    });
    for at in [cached, own] {
        corrupt(&cluster[0], &files[at], &[1000]);
    }
    let before = cluster[0].status();
    let verified = cluster[0].json(["verify"]);
    assert_eq!(damage_counts(&verified), (2, 2, 0), "{verified}");
    assert_eq!((role(&roots[cached]), role(&roots[own])), (None, None));
    let (received, status) = (|status: &Value| number(&status["transfers"], "received_bytes"), cluster[0].status());
    assert_eq!(number(&status, "damaged"), 0);
    assert!(received(&status) - received(&before) < MIB / 4, "it was fetched again: {before}\n{status}");
    cluster[0].assert_serves(&roots[cached], &files[cached]);
}

/// Sets a stop flag on drop, also during a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Regression test: `verify` must not wait for newly missing chunks, because a busy network always has some.
#[test]
fn verify_finishes_while_peers_keep_adding() {
    let cluster = Cluster::start_with(NODE, 2, |position, options| {
        // At this rate, fetching one file takes 3 s.
        if position == 1 { options.arguments(["--repair-rate", "64KiB"]) } else { options }
    });
    let work = ScratchDir::new("busy");
    let stop = AtomicBool::new(false);
    let missing = || number(&cluster[1].status()["replication"], "missing");
    thread::scope(|scope| {
        let adding = scope.spawn(|| {
            // The loop runs for half an hour unless it is stopped.
            for number in 0..600 {
                let file = work.join(format!("{number}"));
                tree::write_random(&file, number, 200_000);
                cluster[0].json(["add", "--local", utf8(&file)]);
                wait_until("the repair backlog is short", TIMEOUT, || {
                    check(missing() < 4 || stop.load(Ordering::Relaxed), "")
                });
                if stop.load(Ordering::Relaxed) {
                    return number;
                }
            }
            0
        });
        let guard = StopOnDrop(&stop);
        wait_until("a repair backlog has formed", TIMEOUT, || check(missing() > 2, missing()));
        let verified = cluster[1].run_json(["verify"]);
        drop(guard);
        assert_eq!(number(&verified.json(), "damaged"), 0, "{verified}");
        assert!(adding.join().expect("join thread") > 3);
    });
}
