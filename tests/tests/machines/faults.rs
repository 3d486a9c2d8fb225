//! Tests accidental faults: processes killed at any moment, damaged files and full disks.
//!
//! Tests that lack root or a required tool are reported as ignored, with the reason.

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use libtest_mimic::{Completion, Failed, Trial};
use p2p_tests::process::{
    Cluster, CommandOutput, Daemon, ScratchDir, TIMEOUT,
    mounts::SmallDisk,
    placement, segments, text, tree, utf8,
    wait::{check, sleep_random},
    wait_until,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::NODE;

/// Rounds of the kill test. Each adds a file, kills and restarts a node, and checks all acknowledged adds.
const ROUNDS: usize = 15;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("faults::acknowledged_adds_survive_random_kills", killed_at_any_moment),
        trial("faults::lost_index_is_rebuilt", lost_index),
        trial("faults::damaged_bytes_are_detected_never_served_and_repaired", damaged_bytes),
        trial("faults::get_of_a_damaged_file_fails_without_another_holder", damaged_and_alone),
        trial("faults::adding_a_file_again_rewrites_damaged_copies", added_again),
        Trial::ignorable_test("faults::acknowledged_adds_survive_a_power_cut_on_ext4", power_cut),
        trial("faults::acknowledged_adds_survive_a_torn_log_tail", torn_tail),
        Trial::ignorable_test("faults::full_disk_exits_6_and_the_daemon_keeps_running", full_disk),
        Trial::ignorable_test("faults::get_onto_a_full_disk_leaves_no_output", full_output_disk),
        trial("faults::full_store_exits_6_and_next_nearest_takes_the_copy", full_store),
    ]
}

fn trial(name: &str, body: fn()) -> Trial {
    Trial::test(name, move || -> Result<(), Failed> {
        body();
        Ok(())
    })
}

// --- Tests that kill daemons.

fn killed_at_any_moment() {
    let seed = rand::random::<u64>();
    let seed = std::env::var("P2P_TEST_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(seed);
    println!("killed_at_any_moment: P2P_TEST_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::start(NODE, 3);
    // Addresses are fixed, because a node may be killed again before it can announce a new one.
    cluster.nodes.iter_mut().for_each(Daemon::keep_addresses);
    let work = ScratchDir::new("killing");
    let mut acknowledged: Vec<(PathBuf, String, u64)> = Vec::new();
    for round in 0..ROUNDS {
        let file = work.join(format!("file-{round}"));
        tree::write_random(&file, seed ^ round as u64, rng.random_range(1..5 << 20));
        let (adder, victim) = (rng.random_range(0..3), rng.random_range(0..3));
        let command = {
            let mut command = cluster[adder].command(["add", utf8(&file), "--json"]);
            command.env("P2P_TEST_ROUND", round.to_string());
            command
        };
        let adding = std::thread::spawn(move || CommandOutput::run(command));
        sleep_random(&mut rng, Duration::from_millis(500));
        cluster[victim].kill();
        let output = adding.join().expect("join thread");
        // The add succeeds, loses its daemon, or lacks a copy because a peer died.
        assert!(matches!(output.code, 0 | 1 | 3 | 5), "round {round}: {output}");
        if let Some(line) = output.json_lines().into_iter().find(|line| line.get("cid").is_some()) {
            let copies = line["replicas"]["min"].as_u64().expect("a number");
            acknowledged.push((file, text(&line["cid"]), copies));
        }
        cluster[victim].restart();
        cluster.settled();
        for (file, root, copies) in &acknowledged {
            let reader = rng.random_range(0..3);
            let stat = cluster[reader].json(["stat", root]);
            let min = stat["replicas"]["min"].as_u64().expect("a number");
            assert!(min >= *copies, "round {round}: {copies} copies were acknowledged but {min} exist: {stat}");
            if rng.random_range(0..3) == 0 {
                cluster[reader].assert_serves(root, file);
            }
        }
    }
    assert!(!acknowledged.is_empty(), "no add was acknowledged, so nothing was tested");
    for (file, root, _) in &acknowledged {
        cluster.nodes.iter().for_each(|node| node.assert_serves(root, file));
    }
}

// --- Tests that damage the data directory.

/// Returns the size and path of every file under `directory`, largest first.
fn files(directory: &Path) -> Vec<(u64, PathBuf)> {
    let mut found = Vec::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(&directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display())) {
            let entry = entry.expect("dir entry");
            let metadata = entry.metadata().expect("metadata");
            if metadata.is_dir() {
                pending.push(entry.path());
            } else if metadata.is_file() {
                found.push((metadata.len(), entry.path()));
            }
        }
    }
    found.sort();
    found.reverse();
    found
}

/// Returns sled's index directory, identified by its file `db`.
fn index_dir(node: &Daemon) -> PathBuf {
    let found = files(node.data_dir()).into_iter().find(|(_, path)| path.file_name().is_some_and(|name| name == "db"));
    let (_, db) = found.expect("a store has an index");
    db.parent().expect("a file is in a directory").to_owned()
}

fn lost_index() {
    let mut node = NODE.daemon().start();
    let work = ScratchDir::new("index");
    let (file, named) = (work.join("file"), work.join("named"));
    let root = node.add_random(&file, 201, 5 << 20);
    tree::generate(&named, 202, 20);
    let tree_root = text(&node.json(["add", utf8(&named), "--name", "kept"])["cid"]);
    let before = wait_until("both adds are indexed", TIMEOUT, || {
        let held = placement::local_chunks(&node);
        check(held.values().all(|role| role == "replica"), format!("{held:?}")).map(|()| held)
    });
    for damage in ["removed", "garbage", "truncated"] {
        node.kill();
        let index = index_dir(&node);
        match damage {
            "removed" => fs::remove_dir_all(&index).expect("remove dir"),
            "garbage" => fs::write(index.join("db"), tree::seeded_bytes(203, 1 << 20)).expect("write file"),
            _ => {
                let db = fs::OpenOptions::new().write(true).open(index.join("db")).expect("open");
                let length = db.metadata().expect("metadata").len();
                db.set_len(length / 2).expect("truncate");
            }
        }
        let log_start = node.log().len();
        node.restart();
        let log = node.log()[log_start..].to_owned();
        // Truncation may lose only unused space or rows that log replay restores, so no rebuild need be logged.
        assert!(log.contains("index") || damage == "truncated", "{damage}: the index rebuild is not logged: {log}");
        assert!(!log.contains("panicked"), "{damage}: {log}");
        // The chunks' roles are restored once the catalogue has been read.
        wait_until("the node holds the same chunks as before", TIMEOUT, || {
            let held = placement::local_chunks(&node);
            check(held == before, format!("{damage}: {held:?}"))
        });
        node.assert_serves(&root, &file);
        node.assert_serves(&tree_root, &named);
        // The node has no peers, so its publications must be recovered from its own log.
        node.assert_serves("kept", &named);
    }
}

/// Starts three nodes with a file and corrupts two of its chunks on the second. Returns the cluster, file and root.
fn cluster_with_damage(work: &ScratchDir) -> (Cluster, PathBuf, String) {
    let mut cluster = Cluster::start(NODE, 3);
    let file = work.join("file");
    let root = cluster[0].add_random(&file, 211, 4 << 20);
    cluster[1].kill();
    segments::corrupt(&cluster[1], &file, &[100_000, (2 << 20) + 5000]);
    cluster[1].restart();
    cluster.settled();
    (cluster, file, root)
}

fn added_again() {
    let work = ScratchDir::new("again");
    let (mut cluster, file, root) = cluster_with_damage(&work);
    let line = cluster[0].json(["add", "--reread", utf8(&file)]);
    assert_eq!((text(&line["cid"]), line["replicas"]["min"].as_u64()), (root.clone(), Some(3)), "{line}");
    // The repaired node serves the whole file without its peers.
    cluster[0].kill();
    cluster[2].kill();
    cluster[1].assert_serves(&root, &file);
}

fn power_cut() -> Result<Completion, Failed> {
    let work = ScratchDir::new("power");
    let (image, snapshot) = (work.join("image"), work.join("cut"));
    fs::File::create(&image).and_then(|file| file.set_len(256 << 20)).expect("create image");
    let mkfs = std::process::Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&image).output();
    if !mkfs.is_ok_and(|mkfs| mkfs.status.success()) {
        return Ok(Completion::ignored_with("creating a disk image needs mkfs.ext4"));
    }
    let disk = match SmallDisk::image(&image) {
        Ok(disk) => disk,
        Err(reason) => return Ok(Completion::ignored_with(reason)),
    };
    let mut node = disk.on(NODE.daemon()).start();
    let files: Vec<(PathBuf, String)> = (0..3)
        .map(|number| {
            let file = work.join(format!("file-{number}"));
            let root = node.add_random(&file, 260 + number, (3 << 20) + 1000 * number);
            (file, root)
        })
        .collect();
    // The copy holds only what the file system has flushed so far.
    fs::copy(&image, &snapshot).expect("copy file");
    node.kill();
    drop((node, disk));
    let disk = SmallDisk::image(&snapshot).expect("mount image");
    let node = disk.on(NODE.daemon()).start();
    for (file, root) in &files {
        node.assert_serves(root, file);
    }
    assert_eq!(node.json_lines(["ls"]).len(), files.len());
    assert!(!node.log().contains("index"), "the index should not need a rebuild: {}", node.log());
    Ok(Completion::Completed)
}

fn damaged_bytes() {
    let work = ScratchDir::new("damage");
    let (mut cluster, file, root) = cluster_with_damage(&work);
    // Every node returns the correct bytes, whichever holder it tries first.
    cluster.nodes.iter().for_each(|node| node.assert_serves(&root, &file));
    let log = cluster[1].log();
    assert!(log.contains("damaged") || log.contains("quarantined"), "the damage is not logged: {log}");
    // After the repair, the node serves the whole file without its peers.
    wait_until("nothing is damaged any more", TIMEOUT * 3, || {
        let status = cluster[1].status();
        check(status["damaged"] == 0 && status["replication"]["missing"] == 0, status)
    });
    cluster[0].kill();
    cluster[2].kill();
    cluster[1].assert_serves(&root, &file);
}

fn damaged_and_alone() {
    let work = ScratchDir::new("damage-alone");
    let (mut cluster, _, root) = cluster_with_damage(&work);
    let other = work.join("other");
    let other_root = cluster[1].add_random(&other, 212, 1 << 20);
    cluster[0].kill();
    cluster[2].kill();
    // Without peers, the node serves intact files and reports the damaged file as not found.
    cluster[1].assert_serves(&other_root, &other);
    let target = work.join("not-whole");
    cluster[1].run_json(["get", &root, "-o", utf8(&target)]).failure(4, "not_found");
    assert!(!target.exists());
    assert!(cluster[1].status()["damaged"].as_u64().expect("a number") > 0);
}

fn torn_tail() {
    let mut node = NODE.daemon().start();
    let work = ScratchDir::new("torn");
    let (first, last) = (work.join("first"), work.join("last"));
    let root = node.add_random(&first, 221, 3 << 20);
    node.kill();
    let before = fs::read(&first).expect("read");
    let (segment, _) = segments::find(&node, &before[..64]).expect("a segment has these bytes");
    // A crash during an unacknowledged batch leaves a partial record or unwritten blocks.
    for rubbish in [tree::seeded_bytes(222, 5000), vec![0; 70_000], fs::read(&segment).expect("read")[..1000].to_vec()]
    {
        let mut log = fs::OpenOptions::new().append(true).open(&segment).expect("open");
        log.write_all(&rubbish).expect("write");
        drop(log);
        node.restart();
        node.assert_serves(&root, &first);
        let last_root = node.add_random(&last, 223, 1 << 20);
        node.kill();
        node.restart();
        node.assert_serves(&root, &first);
        node.assert_serves(&last_root, &last);
        node.kill();
    }
}

// --- Tests that run out of disk space.

fn full_disk() -> Result<Completion, Failed> {
    // The store leaves 64 MiB free, so only about half of the large file fits.
    let disk = match SmallDisk::new(96) {
        Ok(disk) => disk,
        Err(reason) => return Ok(Completion::ignored_with(reason)),
    };
    let work = ScratchDir::new("full");
    let mut node = disk.on(NODE.daemon()).start();
    let small = work.join("small");
    let kept = node.add_random(&small, 231, 2 << 20);
    let large = work.join("large");
    tree::write_random(&large, 232, 64 << 20);
    let message = node.run_json(["add", utf8(&large)]).failure(6, "refused");
    assert!(message.to_lowercase().contains("space"), "{message}");
    assert!(node.is_alive(), "{}", node.log());
    node.assert_serves(&kept, &small);
    assert_eq!(node.json_lines(["ls"]).len(), 1, "the refused file was published");
    // The store still opens on the full disk.
    node.kill();
    node.restart();
    node.assert_serves(&kept, &small);
    assert!(node.terminate().0.success(), "{}", node.log());
    Ok(Completion::Completed)
}

fn full_output_disk() -> Result<Completion, Failed> {
    let disk = match SmallDisk::new(8) {
        Ok(disk) => disk,
        Err(reason) => return Ok(Completion::ignored_with(reason)),
    };
    let work = ScratchDir::new("output");
    let node = disk.visible_to(NODE.daemon()).start();
    let file = work.join("file");
    let root = node.add_random(&file, 241, 20 << 20);
    let target = disk.path().join("target");
    let message = node.run_json(["get", &root, "-o", utf8(&target)]).failure(6, "refused");
    assert!(message.to_lowercase().contains("space"), "{message}");
    let (listed, names) = disk.shell("ls");
    assert!(listed && !names.lines().any(|name| name == "target"), "{names}");
    node.assert_serves(&root, &file);
    Ok(Completion::Completed)
}

fn full_store() {
    let work = ScratchDir::new("capacity");
    let node = NODE.daemon().capacity("4MiB").start();
    let small = work.join("small");
    let kept = node.add_random(&small, 251, 1 << 20);
    let large = work.join("large");
    tree::write_random(&large, 252, 12 << 20);
    let message = node.run_json(["add", utf8(&large)]).failure(6, "refused");
    assert!(message.to_lowercase().contains("space") || message.contains("capacity"), "{message}");
    node.assert_serves(&kept, &small);
    assert_eq!(node.json_lines(["ls"]).len(), 1, "the refused file was published");
    assert!(node.status()["bytes"].as_u64().expect("bytes") <= 4 << 20);
    drop(node);

    // One of four nodes is small, and the next nearest node takes the copies that it refuses.
    let cluster = Cluster::start_with(
        NODE,
        4,
        |position, options| if position == 3 { options.capacity("2MiB") } else { options },
    );
    let line = cluster[0].add(&large);
    assert_eq!(line["replicas"]["min"], 3, "{line}");
    assert!(cluster[3].status()["bytes"].as_u64().expect("bytes") <= 2 << 20);
    cluster[3].assert_serves(&text(&line["cid"]), &large);
}
