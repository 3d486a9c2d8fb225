//! Tests full disks. A full node must refuse chunks before their bytes are sent, the next nearest node must hold the
//! copies meanwhile, and nothing that does not fit may be acknowledged.
//!
//! Tests that need root are reported as ignored without it, with the reason.

use std::{
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use libtest_mimic::{Completion, Failed, Trial};
use p2p_tests::process::{
    Cluster, Daemon, ScratchDir,
    fixture::FormatFixture,
    mounts::SmallDisk,
    placement::{self, chunks_by_node},
    text, tree, utf8,
    wait::{check, poll_until},
    wait_until,
};
use serde_json::Value;

use crate::NODE;

const K: usize = 3;
/// Index of the full machine in the cluster.
const FULL: usize = 4;
/// Long enough for a grace period, a range scan and the transfers in sequence.
const LONG_TIMEOUT: Duration = Duration::from_secs(240);
const MIB: u64 = 1 << 20;

pub fn trials() -> Vec<Trial> {
    vec![
        Trial::test("full_disks::full_peer_refuses_and_next_nearest_holds_the_copy_meanwhile", || {
            full_machine();
            Ok(())
        }),
        Trial::ignorable_test("full_disks::node_fetches_its_replicas_once_space_is_freed", space_freed_externally),
        Trial::ignorable_test("full_disks::add_is_not_acknowledged_if_the_disk_fills_up", disk_fills_during_add),
        Trial::ignorable_test(
            "full_disks::format_1_is_untouched_until_there_is_space_to_convert_it",
            upgrade_on_full_disk,
        ),
    ]
}

fn upgrade_on_full_disk() -> Result<Completion, Failed> {
    let disk = match SmallDisk::new(96) {
        Ok(disk) => disk,
        Err(reason) => return Ok(Completion::ignored_with(reason)),
    };
    let work = ScratchDir::new("full-upgrade");
    let original = FormatFixture(1).unpack(work.path());
    disk.shell(&format!("cp -a '{}' d && dd if=/dev/zero of=ballast bs=1M", original.display()));
    let options = disk.on(NODE.daemon().network("fixture"));
    let (status, log) = options.clone().try_start().expect_err("the disk is full");
    assert!(status.ends_with(": 6") && log.contains("needs 66 MiB of free space"), "{status}: {log}");
    tree::assert_same(&original, &disk.external_path().join("d"));
    disk.shell("rm ballast");
    FormatFixture(1).check(&options.start());
    Ok(Completion::Completed)
}

fn received_bytes(node: &Daemon) -> u64 {
    node.status()["transfers"]["received_bytes"].as_u64().expect("a number")
}

/// Describes a chunk that is missing from one of its k nearest nodes, skipping the full node.
fn find_missing_copy(nodes: &[Daemon], chunks: &[String]) -> Option<String> {
    let (ids, stores): (Vec<&str>, _) = (nodes.iter().map(Daemon::peer_id).collect(), chunks_by_node(nodes));
    let nearest = |chunk: &str, count| placement::closest(chunk, ids.iter().copied(), count);
    chunks.iter().find_map(|chunk| {
        let has = |id: &str| (0..ids.len()).any(|index| ids[index] == id && stores[index].contains(chunk));
        // The full node counts only if it holds the chunk.
        let substituted = nearest(chunk, K).contains(&ids[FULL]) && !has(ids[FULL]);
        let expected =
            nearest(chunk, K + usize::from(substituted)).into_iter().filter(|id| !substituted || *id != ids[FULL]);
        let without: Vec<&str> = expected.filter(|id| !has(id)).collect();
        (!without.is_empty()).then(|| format!("{chunk} is not at {without:?}"))
    })
}

/// Adds a file in small chunks, so that a store can fill up to its last percent.
fn add(node: &Daemon, file: &Path) -> Value {
    node.json(["add", utf8(file), "--chunker", "size-65536"])
}

fn full_machine() {
    let settings = ["--repair-delay", "3s", "--gc-grace", "5s"];
    let cluster = Cluster::start_with(NODE, 5, |index, options| {
        let options = options.arguments(settings);
        if index == FULL { options.capacity("8MiB") } else { options }
    });
    let work = ScratchDir::new("full-machine");
    let (first, second, third) = (work.join("first"), work.join("second"), work.join("third"));
    // Each node is assigned about three fifths of this file, which exceeds the small node's capacity.
    tree::write_random(&first, 301, 24 * MIB);
    let added = add(&cluster[0], &first);
    assert_eq!(added["replicas"]["min"], 3, "{added}");
    let root = text(&added["cid"]);
    let bytes = |node: &Daemon| node.status()["bytes"].as_u64().expect("a number");
    // The small node fetches its assigned chunks by itself until it is full.
    wait_until("the small node is full", LONG_TIMEOUT, || {
        let used = bytes(&cluster[FULL]);
        check(used > 7 * MIB, format!("{used} bytes"))
    });
    // Wait for the small node's own fetches to end, so that they are not counted as traffic of the next add.
    let mut received = 0;
    poll_until("the small node has stopped fetching", LONG_TIMEOUT, Duration::from_secs(2), || {
        let earlier = std::mem::replace(&mut received, received_bytes(&cluster[FULL]));
        check(received - earlier < 65_536, format!("{received} bytes"))
    });
    let (before, used) = (received_bytes(&cluster[FULL]), bytes(&cluster[FULL]));
    assert!(used <= 8 * MIB, "{used}");
    tree::write_random(&second, 302, 8 * MIB);
    let added = add(&cluster[1], &second);
    assert_eq!(added["replicas"]["min"], 3, "{added}");
    let second_root = text(&added["cid"]);
    let accepted = received_bytes(&cluster[FULL]) - before;
    assert!(
        accepted < 8 * MIB - used + MIB / 4,
        "{accepted} bytes were sent to a machine with {used} bytes of 8 MiB used"
    );
    let chunks = placement::chunks(&cluster[0], &second_root);
    wait_until("the next nearest nodes hold the full node's copies", LONG_TIMEOUT, || {
        let missing = find_missing_copy(&cluster.nodes, &chunks);
        check(missing.is_none(), format!("{missing:?}"))
    });

    // Substitute holders count these chunks as replicas too, in `stat --local` and in `status`.
    wait_until("each node's assigned count equals its stored replicas", LONG_TIMEOUT, || {
        let others = (0..cluster.nodes.len()).filter(|index| *index != FULL).map(|index| &cluster[index]);
        let (ids, mut substitutes) = (cluster.peer_ids(), 0);
        for node in others {
            let replicas = placement::local_chunks(node).into_iter().filter(|(_, role)| role == "replica");
            let replicas: Vec<String> = replicas.map(|(chunk, _)| chunk).collect();
            let nearest = |chunk: &String| placement::closest(chunk, ids.iter().map(String::as_str), K);
            substitutes += replicas.iter().filter(|chunk| !nearest(chunk).contains(&node.peer_id())).count();
            let replication = node.status()["replication"].take();
            let same = replication["duty"] == replicas.len() && replication["missing"] == 0;
            check(same, format!("{} replicas, and {replication}", replicas.len()))?;
        }
        check(substitutes > 0, "no node substitutes for the full node")
    });

    // Placement stays stable and the full node receives no chunks for a grace period, measured by freeing another file.
    let before = received_bytes(&cluster[FULL]);
    tree::write_random(&third, 303, 2 * MIB);
    let third_root = text(&cluster[2].add(&third)["cid"]);
    let third_chunks = placement::chunks(&cluster[0], &third_root);
    cluster[2].run(["rm", &third_root]).ok();
    wait_until("the removed file is freed", LONG_TIMEOUT, || {
        let left = chunks_by_node(&cluster.nodes)
            .iter()
            .filter(|store| third_chunks.iter().any(|chunk| store.contains(chunk)))
            .count();
        check(left == 0, format!("{left} machines still hold chunks"))
    });
    assert_eq!(find_missing_copy(&cluster.nodes, &chunks), None);
    let transferred = received_bytes(&cluster[FULL]) - before;
    assert!(transferred < MIB, "{transferred} bytes were sent to a machine known to be full");
    cluster[FULL].assert_serves(&second_root, &second);

    // Once it has space, the node takes its replicas over from the substitutes.
    cluster[0].run(["rm", &root]).ok();
    wait_until("the copies are on the k closest", LONG_TIMEOUT, || {
        let wrong = placement::misplaced(&cluster.nodes, &chunks, K);
        check(wrong.is_empty(), format!("{wrong:?}"))
    });
    assert!(bytes(&cluster[FULL]) <= 8 * MIB);
    cluster[FULL].assert_serves(&second_root, &second);
}

/// A full node notices disk space that another program frees, and fetches its replicas.
/// Another program fills the disk of one of four nodes while a peer publishes.
fn space_freed_externally() -> Result<Completion, Failed> {
    let disk = match SmallDisk::new(192) {
        Ok(disk) => disk,
        Err(reason) => return Ok(Completion::ignored_with(reason)),
    };
    const SMALL: usize = 3;
    let settings = ["--repair-delay", "3s", "--gc-grace", "5s"];
    let cluster = Cluster::start_with(NODE, 4, |index, options| {
        let options = options.arguments(settings);
        if index == SMALL { disk.on(options) } else { options }
    });
    let work = ScratchDir::new("others-make-room");
    let (before, file) = (work.join("before"), work.join("file"));
    // After a refusal, a disk counts as full until it has more space than at any time since. An empty store would pass
    // every such check, so the node first gets some chunks.
    tree::write_random(&before, 322, 4 * MIB);
    let root = text(&add(&cluster[0], &before)["cid"]);
    let chunks = placement::chunks(&cluster[0], &root);
    wait_until("all replicas are placed", LONG_TIMEOUT, || {
        let wrong = placement::misplaced(&cluster.nodes, &chunks, K);
        check(wrong.is_empty(), format!("{wrong:?}"))
    });
    disk.shell("dd if=/dev/zero of=ballast bs=1M");
    tree::write_random(&file, 321, 3 * MIB);
    // Every node fetches its assigned chunks, but one has no space for them.
    let root = text(&cluster[0].json(["add", "--local", utf8(&file), "--chunker", "size-65536"])["cid"]);
    let chunks = placement::chunks(&cluster[0], &root);
    wait_until("the peers substitute for the full node", LONG_TIMEOUT, || {
        let stores = chunks_by_node(&cluster.nodes);
        let missing = chunks.iter().find(|chunk| stores[..SMALL].iter().any(|store| !store.contains(*chunk)));
        check(missing.is_none(), format!("{missing:?} is not on all of them"))
    });
    assert!(!placement::misplaced(&cluster.nodes, &chunks, K).is_empty(), "the disk was not full");
    disk.shell("rm ballast");
    wait_until("the copies are on the k closest", LONG_TIMEOUT, || {
        let wrong = placement::misplaced(&cluster.nodes, &chunks, K);
        check(wrong.is_empty(), format!("{wrong:?}"))
    });
    Ok(Completion::Completed)
}

/// Another program fills the disk completely while files are being added.
fn disk_fills_during_add() -> Result<Completion, Failed> {
    // The disk fits the store's reserve and the files of all rounds, since removed chunks stay for the grace period.
    let disk = match SmallDisk::new(320) {
        Ok(disk) => disk,
        Err(reason) => return Ok(Completion::ignored_with(reason)),
    };
    let work = ScratchDir::new("fills-up");
    let mut node = disk.on(NODE.daemon()).start();
    let kept = work.join("kept");
    let root = node.add_random(&kept, 311, 3 * MIB);
    for round in 0..4 {
        let spare = node.add_random(&work.join(format!("spare-{round}")), 330 + round, MIB);
        let mut removed = false;
        let file = work.join(format!("file-{round}"));
        tree::write_random(&file, 312 + round, 40 * MIB);
        // Each race begins with 128 MiB free, however the earlier ones ended.
        disk.shell("fallocate -l $(( $(stat -f -c '%a * %S' .) - (128 << 20) )) padding");
        let started = AtomicBool::new(false);
        let output = std::thread::scope(|scope| {
            scope.spawn(|| {
                wait_until("the add has begun", LONG_TIMEOUT, || check(started.load(Ordering::Relaxed), "not yet"));
                // Each round uses larger blocks, so the disk fills at a different moment. Both `dd` runs stop when it
                // is full.
                let step = 1 << round;
                disk.shell(&format!("dd if=/dev/zero of=ballast bs={step}M; dd if=/dev/zero of=rest bs=512")).0
            });
            started.store(true, Ordering::Relaxed);
            node.run_json(["add", utf8(&file)])
        });
        let listed = node.json_lines(["ls"]).len();
        if output.code == 0 {
            // The add won the race.
            let cid = text(&output.json()["cid"]);
            disk.shell("rm -f padding ballast rest");
            node.assert_serves(&cid, &file);
            node.run(["rm", &cid]).ok();
        } else {
            let message = output.failure(6, "refused");
            assert!(message.to_lowercase().contains("space") || message.contains("full"), "{message}");
            assert_eq!(listed, 2, "the refused file was published");
            // A removal needs only a few hundred bytes and an index update, so it may still fit.
            let removal = node.run_json(["rm", &spare]);
            removed = removal.code == 0;
            if !removed {
                removal.failure(6, "refused");
            }
        }
        assert!(node.is_alive(), "{}", node.log());
        node.assert_serves(&root, &kept);
        // Acknowledged content survives a kill on a full disk.
        node.kill();
        disk.shell("rm -f padding ballast rest");
        node.restart();
        node.assert_serves(&root, &kept);
        if !removed {
            node.run(["rm", &spare]).ok();
        }
    }
    let last = work.join("last");
    let last_root = node.add_random(&last, 320, 3 * MIB);
    node.assert_serves(&last_root, &last);
    assert!(node.terminate().0.success(), "{}", node.log());
    Ok(Completion::Completed)
}
