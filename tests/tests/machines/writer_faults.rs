//! Tests power cuts, kills, full disks and offline machines while restic and WebDAV clients write.

use std::{fs, process::Command, thread};

use libtest_mimic::Trial;
use p2p_tests::{
    drive::DriveClient,
    process::{Cluster, CommandOutput, ScratchDir, TIMEOUT, mounts::SmallDisk, tree, wait::check, wait_until},
};
use rustix::process::Signal;

use crate::{
    NODE,
    clients::{make_folder, succeed},
    disks::ext4,
    trial_with,
};

const MIB: u64 = 1 << 20;

pub fn trials() -> Vec<Trial> {
    vec![
        trial_with("writer_faults::power_cuts_lose_nothing_that_was_acknowledged", &["restic"], power_cuts),
        trial_with("writer_faults::a_backup_outlasts_a_killed_machine", &["restic"], killed_machines),
        trial_with("writer_faults::a_full_disk_is_507_and_the_client_says_why", &["rclone"], full_disk),
        trial_with("writer_faults::a_missing_machine_is_503_and_never_404", &["rclone"], missing_machine),
    ]
}

fn content(number: u64) -> Vec<u8> {
    tree::seeded_bytes(number, 1 + (number as usize % 7) * 20_000)
}

/// Checks that a write that was acknowledged to restic or a WebDAV client survives a power cut. The cut is simulated by
/// copying the disk image of a frozen machine, which holds only the data that was synced.
fn power_cuts() -> Result<(), String> {
    let work = ScratchDir::new("power");
    let mut disk = ext4(&work, "image", 256)?;
    let mut next = 0;
    for cut in 0..3 {
        let mut node = disk.on(NODE.daemon().capacity("128MiB").arguments(["--replicas", "1"])).start();
        // The command runs outside the disk's mount namespace, so it uses the external path.
        let link = NODE.run_on(&disk.external_path().join("d"), ["web", "--json"]).ok().json();
        let client = DriveClient::of(&link);
        let restic = |arguments: &[&str]| succeed(client.restic("backup", work.path(), arguments));
        if cut == 0 {
            client.dav("MKCOL docs", &[], "", 201);
            restic(&["init"]);
        } else {
            for number in 0..next {
                assert!(client.dav(&format!("GET docs/{number}"), &[], "", 200).body == content(number));
            }
            restic(&["restore", "latest", "--target", &format!("restored-{cut}")]);
            tree::assert_same(&work.join("files"), &work.join(format!("restored-{cut}/files")));
        }
        if cut == 2 {
            assert!(restic(&["check", "--read-data"]).contains("no errors"));
            break;
        }
        make_folder(&work, "files", cut, 2 * MIB);
        thread::scope(|scope| {
            let backup = scope.spawn(|| restic(&["backup", "files"]));
            // The last writes are acknowledged just before the cut, so that they are not yet in any version.
            let mut is_last = false;
            while !is_last {
                is_last = backup.is_finished();
                client.dav("PUT docs/aside", &[], content(next), 201);
                client.dav("MOVE docs/aside", &[("Destination", &format!("/dav/docs/{next}"))], "", 201);
                next += 1;
            }
        });
        node.signal(Signal::STOP);
        let (image, copy) =
            (if cut == 0 { "image".to_owned() } else { format!("cut-{}", cut - 1) }, format!("cut-{cut}"));
        let mut command = Command::new("cp");
        command.arg("--sparse=always").args([work.join(image), work.join(&copy)]);
        succeed(command);
        node.kill();
        drop(node);
        disk = SmallDisk::image(&work.join(copy))?;
    }
    Ok(())
}

fn killed_machines() -> Result<(), String> {
    let (mut cluster, work) = (NODE.cluster(3), ScratchDir::new("killed"));
    let client = DriveClient::new(&cluster[0]);
    succeed(client.restic("backup", work.path(), &["init"]));
    make_folder(&work, "files", 1, 24 * MIB);
    thread::scope(|scope| {
        let arguments = ["backup", "--pack-size", "4", "--limit-upload", "6000", "files"];
        let backup = client.restic("backup", work.path(), &arguments);
        let backup = scope.spawn(|| succeed(backup));
        wait_until("a pack has arrived", TIMEOUT, || {
            check(
                client.request("GET", "/restic/backup/data/", &[], b"").text() != "[]" || backup.is_finished(),
                "none",
            )
        });
        cluster.nodes[2].kill();
    });
    cluster.nodes[0].kill();
    let other = DriveClient::new(&cluster[1]);
    succeed(other.restic("backup", work.path(), &["restore", "latest", "--target", "restored"]));
    tree::assert_same(&work.join("files"), &work.join("restored/files"));
    Ok(())
}

/// Runs an rclone command that must fail, and returns its messages.
#[track_caller]
fn refusal(client: &DriveClient, work: &ScratchDir, arguments: &[&str]) -> String {
    let mut command = client.rclone(work.path(), arguments);
    command.args(["--retries", "1", "--low-level-retries", "1"]);
    let output = CommandOutput::run(command);
    assert_ne!(output.code, 0, "{output}");
    output.stderr
}

fn full_disk() -> Result<(), String> {
    let (node, work) = (NODE.daemon().capacity("8MiB").arguments(["--replicas", "1"]).start(), ScratchDir::new("full"));
    let client = DriveClient::new(&node);
    client.dav("MKCOL docs", &[], "", 201);
    assert_eq!(client.request("POST", "/restic/backup/?create=true", &[], b"").status, 200);
    client.dav("PUT docs/film", &[], "earlier", 201);
    node.wait_for_file("docs/film", Some("earlier"));
    tree::write_random(&work.join("film"), 1, 16 * MIB);
    let film = fs::read(work.join("film")).expect("read file");
    client.dav("PUT docs/film", &[], &film, 507);
    assert_eq!(client.request("POST", "/restic/backup/config", &[], &film).status, 507);
    assert_eq!(client.dav("GET docs/film", &[], "", 200).text(), "earlier");
    let message = refusal(&client, &work, &["copyto", "film", "drive:docs/other"]);
    assert!(message.contains("507") && message.contains("space"), "{message}");
    Ok(())
}

/// Checks that unreachable content gives 503 and never "not found". A restic write that cannot be fully replicated must
/// also give 503.
fn missing_machine() -> Result<(), String> {
    let work = ScratchDir::new("missing");
    let mut cluster = Cluster::start_with(NODE, 2, |index, options| {
        options.arguments(["--label", ["nas", "laptop"][index], "--replicas", "2"])
    });
    let client = DriveClient::new(&cluster[0]);
    assert_eq!(client.request("POST", "/restic/backup/?create=true", &[], b"").status, 200);
    let empty = NODE.daemon().capacity("0").bootstrap(&cluster[0]).start();
    empty.wait_for_peers(2);
    let reader = DriveClient::new(&empty);
    make_folder(&work, "docs", 1, MIB);
    cluster[0].json(["add", "--name", "docs", work.join("docs").to_str().expect("UTF-8")]);
    empty.wait_for_file("docs/empty", Some(""));
    reader.dav("PROPFIND docs", &[("Depth", "0")], "", 207);

    cluster.nodes[1].kill();
    let response = client.request("POST", "/restic/backup/config", &[], b"configuration");
    assert!(response.status == 503 && response.text().contains("laptop"), "{response:?}");
    cluster.nodes[0].kill();
    reader.dav("GET docs/large", &[], "", 503);
    let message = refusal(&reader, &work, &["copy", "drive:docs", "copy"]);
    assert!(message.contains("503") && message.contains("machine"), "{message}");
    Ok(())
}
