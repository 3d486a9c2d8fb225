//! Tests full, flooded and large catalogues with real daemons.

use std::{fs, time::Duration};

use libp2p::identity::Keypair;
use p2p_tests::process::{
    Cluster, DEFAULT_NETWORK, Daemon, ScratchDir, TIMEOUT,
    evil::{EvilPeer, Tactic},
    forge::{Chunks, publication},
    text, utf8,
    wait::check,
    wait_until,
};

use super::NODE;

/// A timeout longer than any flood takes on a busy machine.
const LONG_TIMEOUT: Duration = Duration::from_secs(300);

fn history(node: &Daemon, name: &str) -> usize {
    node.json_lines(["history", name]).len()
}

#[test]
fn flood_of_new_publishers_does_not_evict_known_publishers() {
    // The flood must overfill the catalogue, or nothing is evicted.
    const ENTRIES: u64 = 1024;
    const FLOOD: u64 = 2 * ENTRIES;
    /// The number of entries listed when the catalogue is full. Older versions of the honest names take the other six
    /// slots.
    const FULL: u64 = ENTRIES - 6;
    let cluster =
        Cluster::start_with(NODE, 3, |_, options| options.arguments(["--catalogue-entries", &ENTRIES.to_string()]));
    let work = ScratchDir::new("flood");
    let file = work.join("file");
    // Each node publishes several versions, because the unknown publisher with the most is evicted first.
    let publish = |content: &str| {
        for (index, node) in cluster.nodes.iter().enumerate() {
            fs::write(&file, format!("{content} {index}")).expect("write file");
            node.json(["add", utf8(&file), "--name", &format!("of {index}")]);
        }
    };
    let wait_for_versions = |versions: usize| {
        for node in &cluster.nodes {
            for index in 0..cluster.nodes.len() {
                wait_until("the honest nodes' versions are listed", TIMEOUT, || {
                    let found = history(node, &format!("of {index}"));
                    check(found == versions, format!("{found} of {versions} versions of {index}"))
                });
            }
        }
    };
    publish("one");
    publish("two");
    wait_for_versions(2);

    let evil = EvilPeer::start("main", &[&cluster[0]], Tactic::Serve, Chunks::new());
    evil.wait_until_known_by(&cluster[0], 2);
    let keys = (0..FLOOD).map(|number| {
        let mut seed = [7; 32];
        seed[..8].copy_from_slice(&number.to_be_bytes());
        publication(
            DEFAULT_NETWORK,
            &Keypair::ed25519_from_bytes(seed).expect("32 bytes are a key"),
            number,
            &number.to_be_bytes(),
        )
    });
    let kept = evil.push_publications(&cluster[0], keys);
    assert!(kept >= FULL, "only {kept} publications of the flood were accepted");
    // Honest nodes forward the flood until every catalogue is full.
    for node in &cluster.nodes {
        wait_until("the flood is everywhere", LONG_TIMEOUT, || {
            let lines = node.json_lines(["ls"]).len() as u64;
            check(lines >= FULL, format!("{lines} entries"))
        });
    }
    wait_for_versions(2);
    publish("three");
    wait_for_versions(3);
    // The content is still readable.
    let content = cluster[2].run(["cat", "of 0"]).ok().text();
    assert_eq!(content, "three 0");
}

#[test]
fn add_over_the_publisher_quota_is_refused_up_front() {
    let node = NODE.daemon().arguments(["--catalogue-entries", "16"]).start();
    let work = ScratchDir::new("share");
    let add = |name: &str, more: &[&str]| {
        let file = work.join(name);
        fs::write(&file, name).expect("write file");
        node.run_json(["add", utf8(&file)].into_iter().chain(more.iter().copied()))
    };
    for number in 0..8 {
        add(&format!("file {number}"), &[]).ok();
    }
    let chunks = node.json(["status"])["chunks"].clone();
    for more in [&[][..], &["--name", "site"]] {
        let message = add("one more", more).failure(6, "refused");
        assert!(message.contains("8 versions") && message.contains("p2p-node rm"), "{message}");
    }
    assert_eq!(node.json(["status"])["chunks"], chunks, "the refused add stored chunks");
    assert_eq!(node.json_lines(["ls"]).len(), 8, "an entry was evicted");
    // A removal frees no slot, because it is itself a version.
    let listed = node.json_lines(["ls"]);
    assert!(listed.is_sorted_by_key(|line| text(&line["name"])));
    node.run(["rm", "--now", &text(&listed[0]["cid"])]).ok();
    add("one more", &[]).failure(6, "refused");
    let message =
        NODE.daemon().arguments(["--catalogue-entries", "3"]).try_start().expect_err("the limit is too low").1;
    assert!(message.contains("--catalogue-entries") && message.contains("16"), "{message}");
}

#[test]
fn full_catalogue_is_reported_in_status_and_log() {
    let small = NODE.daemon().arguments(["--catalogue-entries", "16"]).start();
    let other = NODE.daemon().bootstrap(&small).start();
    let work = ScratchDir::new("no-room");
    let listed = |count: usize| {
        wait_until("the small catalogue has the expected entries", LONG_TIMEOUT, || {
            let listed = small.json_lines(["ls"]).len();
            check(listed == count, format!("{listed} entries"))
        });
    };
    for number in 0..9 {
        if number == 8 {
            listed(8);
            assert!(small.json(["status"])["catalogue_full"].is_null());
            assert!(!small.run(["status", "--all"]).ok().text().contains("The catalogue is full"));
        }
        let file = work.join(format!("file {number}"));
        fs::write(&file, format!("file {number}")).expect("write file");
        // The small node does not confirm the last add.
        other.run_json(["add", utf8(&file)]);
    }
    wait_until("status reports a full catalogue", LONG_TIMEOUT, || {
        let status = small.json(["status"]);
        check(status["catalogue_full"] == true, format!("{status}"))
    });
    listed(8);
    assert!(small.run(["status", "--all"]).ok().text().contains("The catalogue is full"));
    assert!(small.log().contains("the catalogue is full"), "{}", small.log());
    assert!(other.json(["status"])["catalogue_full"].is_null());
}
