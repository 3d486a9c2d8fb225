//! Tests disks that become read-only, are filled by other programs, or are replaced.
//!
//! Tests that lack root, a loop device or `mkfs.ext4` are reported as ignored, with the reason.

use std::{fs, net::SocketAddr, path::Path, process::Command, time::Duration};

use libtest_mimic::{Completion, Failed, Trial};
use p2p_tests::{
    http::request,
    process::{Cluster, Daemon, ScratchDir, mounts::SmallDisk, text, tree, utf8, wait::check, wait_until},
};
use serde_json::Value;

use crate::NODE;

/// Long enough to detect a fault: an idle disk is probed after 40 s and checked every 10 s.
const DISK_TIMEOUT: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;
const HTTP_ARGS: [&str; 5] = ["--json", "--http", "127.0.0.1:0", "--metrics", "127.0.0.1:0"];

pub fn trials() -> Vec<Trial> {
    vec![
        Trial::ignorable_test("disks::read_only_disk_is_reported_and_stays_readable", read_only),
        Trial::ignorable_test("disks::node_on_a_full_disk_starts_serves_and_refuses_adds", no_free_space),
        Trial::ignorable_test("disks::default_capacity_adapts_to_a_new_disk", another_disk),
    ]
}

/// Mounts a new ext4 image, which unlike a tmpfs can be made read-only under a running daemon.
pub fn ext4(work: &ScratchDir, name: &str, mebibytes: u64) -> Result<SmallDisk, String> {
    let image = work.join(name);
    fs::File::create(&image).and_then(|file| file.set_len(mebibytes * MIB)).map_err(|error| error.to_string())?;
    let mkfs = Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image).output();
    if !mkfs.is_ok_and(|mkfs| mkfs.status.success()) {
        return Err("creating a disk image needs mkfs.ext4".into());
    }
    SmallDisk::image(&image)
}

fn server_address(node: &Daemon, what: &str) -> SocketAddr {
    let ready: Value = serde_json::from_str(node.ready_line()).expect("valid JSON");
    text(&ready[what]).trim_start_matches("http://").parse().expect("an address")
}

/// Checks that status, health endpoint and metrics all report the disk as `state`.
fn check_disk_state(node: &Daemon, state: &str) -> Result<(), String> {
    let disk = node.status()["disk"].take();
    let health = request(server_address(node, "http"), "GET", "/health/ready", &[], b"");
    let metrics = request(server_address(node, "metrics"), "GET", "/metrics", &[], b"").text();
    let writable = state == "ok";
    let reported = disk["state"] == state
        && disk["writable"] == writable
        && health.status == if writable { 200 } else { 503 }
        && (writable || health.text().contains(state))
        && metrics.contains(&format!("p2p_node_disk_writable {}\n", u8::from(writable)));
    check(reported, format!("{disk}, {} {}", health.status, health.text()))
}

fn add(node: &Daemon, file: &Path) -> Value {
    node.json(["add", utf8(file), "--chunker", "size-65536"])
}

fn read_only() -> Result<Completion, Failed> {
    const READ_ONLY: usize = 3;
    let work = ScratchDir::new("read-only");
    let disk = match ext4(&work, "image", 256) {
        Ok(disk) => disk,
        Err(reason) => return Ok(Completion::ignored_with(reason)),
    };
    let mut cluster =
        Cluster::start_with(
            NODE,
            4,
            |index, options| {
                if index == READ_ONLY { disk.on(options).arguments(HTTP_ARGS) } else { options }
            },
        );
    let [own, others, late] = ["own", "others", "late"].map(|name| work.join(name));
    tree::write_random(&own, 401, 4 * MIB);
    tree::write_random(&others, 402, 4 * MIB);
    tree::write_random(&late, 403, 4 * MIB);
    let (own_root, others_root) =
        (text(&add(&cluster[READ_ONLY], &own)["cid"]), text(&add(&cluster[0], &others)["cid"]));
    check_disk_state(&cluster[READ_ONLY], "ok").expect("disk state");
    // The kernel aborts a file system in the same way after an error.
    let (aborted, _) = disk.shell("mount -o remount,abort .");
    assert!(aborted, "cannot abort the ext4 file system");
    // The node must notice without any write request.
    wait_until("the idle node reports a read-only disk", DISK_TIMEOUT, || {
        check_disk_state(&cluster[READ_ONLY], "read-only")
    });
    for arguments in [vec!["add", utf8(&late)], vec!["rm", &own_root]] {
        let message = cluster[READ_ONLY].run_json(arguments).failure(1, "failed");
        assert!(message.contains("the disk is read-only"), "{message}");
    }
    assert!(cluster[READ_ONLY].status_text().contains("read-only: no new data is stored here"));
    // Reads still work, from the local store and from peers.
    cluster[READ_ONLY].assert_serves(&own_root, &own);
    cluster[READ_ONLY].assert_serves(&others_root, &others);
    // The peers skip the read-only node and still make three copies.
    let added = wait_until("peers substitute for the read-only node", DISK_TIMEOUT, || {
        let added = cluster[0].run_json(["add", utf8(&late), "--chunker", "size-65536"]);
        check(added.code == 0, added.to_string()).map(|()| added.json())
    });
    assert_eq!(added["replicas"]["min"], 3, "{added}");
    let late_root = text(&added["cid"]);
    cluster[READ_ONLY].assert_serves(&late_root, &late);
    // The daemon also starts on that disk, and commands reach it although no socket can be created there.
    cluster[READ_ONLY].restart();
    cluster.settled();
    check_disk_state(&cluster[READ_ONLY], "read-only").expect("disk state");
    cluster[READ_ONLY].assert_serves(&own_root, &own);
    cluster[READ_ONLY].assert_serves(&late_root, &late);
    for index in 0..READ_ONLY {
        cluster[index].kill();
    }
    // The node still lists its chunks without any peer.
    let held = cluster[READ_ONLY].json_lines(["stat", "--local"]).len();
    assert!(held > 0, "the node lists no local chunks");
    let (status, _) = cluster[READ_ONLY].terminate();
    assert!(status.success(), "{}", cluster[READ_ONLY].log());
    Ok(Completion::Completed)
}

fn no_free_space() -> Result<Completion, Failed> {
    let work = ScratchDir::new("no-byte");
    let disk = match ext4(&work, "image", 256) {
        Ok(disk) => disk,
        Err(reason) => return Ok(Completion::ignored_with(reason)),
    };
    let mut node = disk.on(NODE.daemon()).default_capacity().arguments(HTTP_ARGS).start();
    let (file, more) = (work.join("file"), work.join("more"));
    let root = node.add_random(&file, 411, 3 * MIB);
    tree::write_random(&more, 412, MIB);
    node.kill();
    disk.shell("dd if=/dev/zero of=ballast bs=1M; dd if=/dev/zero of=rest bs=512");
    node.restart();
    check_disk_state(&node, "full").expect("disk state");
    node.assert_serves(&root, &file);
    let message = node.run_json(["add", utf8(&more)]).failure(6, "refused");
    assert!(message.contains("the disk is full"), "{message}");
    assert_eq!(node.json_lines(["ls"]).len(), 1, "the refused file was published");
    disk.shell("rm ballast rest");
    wait_until("the node accepts chunks again without a restart", DISK_TIMEOUT, || {
        check_disk_state(&node, "ok")?;
        let added = node.run_json(["add", utf8(&more)]);
        check(added.code == 0, added.to_string())
    });
    node.assert_serves(&root, &file);
    node.kill();
    node.restart();
    assert_eq!(node.json_lines(["ls"]).len(), 2);
    node.assert_serves(&root, &file);
    assert!(node.terminate().0.success(), "{}", node.log());
    Ok(Completion::Completed)
}

fn another_disk() -> Result<Completion, Failed> {
    let work = ScratchDir::new("another-disk");
    let disks: Result<Vec<_>, _> = [("first", 512), ("larger", 1024), ("smaller", 256)]
        .iter()
        .map(|(name, size)| ext4(&work, name, *size))
        .collect();
    let disks = match disks {
        Ok(disks) => disks,
        Err(reason) => return Ok(Completion::ignored_with(reason)),
    };
    let file = work.join("file");
    let mut node = disks[0].on(NODE.daemon()).default_capacity().start();
    let root = node.add_random(&file, 421, 20 * MIB);
    let mut capacities = vec![node.status()["capacity"].as_u64().expect("a number")];
    for pair in disks.windows(2) {
        assert!(node.terminate().0.success(), "{}", node.log());
        let archive = work.join("archive.tar");
        let [from, to] = [&pair[0], &pair[1]].map(SmallDisk::external_path);
        let packed = Command::new("tar").arg("-C").arg(&from).arg("-cf").arg(&archive).arg("d").status();
        assert!(packed.is_ok_and(|status| status.success()));
        let unpacked = Command::new("tar").arg("-C").arg(&to).arg("-xf").arg(&archive).status();
        assert!(unpacked.is_ok_and(|status| status.success()));
        node = pair[1].on(NODE.daemon()).default_capacity().start();
        node.assert_serves(&root, &file);
        let status = node.status();
        let (capacity, disk) = (status["capacity"].as_u64().expect("a number"), &status["disk"]);
        // The capacity is 80% of the free space plus the store's 20 MiB, with a margin for file system overhead.
        let space = disk["free_bytes"].as_u64().expect("a number") + 20 * MIB;
        assert!((space * 79 / 100..space * 81 / 100 + MIB).contains(&capacity), "{capacity} of {disk}");
        capacities.push(capacity);
    }
    assert!(capacities[1] > capacities[0] && capacities[0] > capacities[2], "{capacities:?}");
    assert!(node.terminate().0.success(), "{}", node.log());
    // An explicit capacity is kept, with a warning that it exceeds the disk.
    let node = disks[2].on(NODE.daemon()).capacity("1TiB").start();
    assert_eq!(node.status()["capacity"], 1_u64 << 40);
    assert!(node.log().contains("larger than the disk"), "{}", node.log());
    assert!(node.status_text().contains("the configured capacity is larger than the disk"));
    Ok(Completion::Completed)
}
