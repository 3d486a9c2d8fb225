//! Tests an off-site archive machine. It must preserve the data when all other machines are lost, must not delay saves,
//! and must be reachable over a VPN.

use std::collections::BTreeMap;

use libtest_mimic::Trial;
use p2p_tests::{
    drive::DriveClient,
    http,
    process::{
        Daemon, ScratchDir, TIMEOUT, UserHome,
        namespace::{IpVersion, Lan, trial},
        settled, text, tree, utf8,
        wait::check,
        wait_until,
    },
};
use serde_json::Value;

use crate::{
    NODE,
    clients::{make_folder, succeed},
    trial_with,
};

const MIB: u64 = 1 << 20;

pub fn trials() -> Vec<Trial> {
    vec![
        trial_with("archive::everything_outlasts_a_fire_and_goes_on_with_new_machines", &["restic"], fire),
        trial("archive::save_does_not_wait_for_a_slow_machine", slow_machine),
        trial("archive::machine_in_a_vpn_relays", vpn),
    ]
}

/// Waits until `node` reports that the archive holds all the data that `node` knows of.
#[track_caller]
fn wait_for_archive(node: &Daemon) {
    wait_until("the archive is complete", TIMEOUT, || {
        let archives = node.status()["archives"].clone();
        check(archives[0]["missing_bytes"] == 0 && archives[0]["complete_as_of"].is_string(), archives)
    });
}

/// Writes data through every frontend, each on a different machine. `work` holds the source files of restic's backup.
fn write_everywhere(homes: &[UserHome], work: &ScratchDir) {
    let [desk, laptop, nas, phone, backup] = homes else { panic!("five machines") };
    tree::generate(&desk.path("photos"), 1, 200);
    tree::write_random(&desk.path("photos/film"), 2, 12 * MIB);
    desk.shell("echo first >photos/edited; echo deleted >photos/deleted; echo secret >secret; echo trashed >trashed");
    desk.run("add --name photos photos").ok();
    desk.shell("rm photos/deleted");
    for number in 0..11 {
        desk.shell(&format!("echo {number} >photos/edited"));
        desk.run("add --name photos photos").ok();
    }
    for line in ["add --encrypt --name secret secret", "add --replicas 1 photos/film", "add --name trashed trashed"] {
        desk.run(line).ok();
    }
    desk.run("rm trashed").ok();

    laptop.shell("mkdir docs; echo 1 >docs/a");
    laptop.run("sync --two-way docs").ok();
    desk.run("sync --two-way docs").ok();
    desk.shell("echo 2 >docs/b");
    laptop.wait_for_docs("a=1 b=2");
    nas.shell("mkdir mail; echo mail >mail/inbox");
    nas.run("sync mail").ok();

    let drive = DriveClient::new(&phone.node);
    drive.dav("MKCOL drive", &[], "", 201);
    drive.dav("PUT drive/note", &[], "note", 201);
    let bearer = format!("Bearer {}", drive.password);
    let headers = [("Authorization", &*bearer), ("Content-Type", "application/json")];
    for (method, path, body) in [
        ("PUT", "/api/v1/uploads/1?into=photos&path=upload&size=6", "upload"),
        ("POST", "/api/v1/uploads", r#"{"into":"photos","ids":["1"],"taken":"replace"}"#),
    ] {
        let response = http::request(drive.address, method, path, &headers, body.as_bytes());
        assert_eq!(response.status, 200, "{}", response.text());
    }

    make_folder(work, "files", 3, 2 * MIB);
    for arguments in [&["init"][..], &["backup", "files"]] {
        succeed(DriveClient::new(&backup.node).restic("backup", work.path(), arguments));
    }
    for home in homes {
        wait_until("all writes are published", TIMEOUT, || {
            let unpublished = home.node.status()["unpublished"].clone();
            check(unpublished["writes"] == 0, unpublished)
        });
    }
}

/// Returns the files of every version of every name, keyed by reference.
fn read_all(node: &Daemon) -> BTreeMap<String, impl PartialEq + use<>> {
    let mut references = vec!["photos@1/deleted".to_owned()];
    for line in node.json_lines(["ls"]) {
        let history = node.run_json(["history", &text(&line["name"])]);
        if history.code == 0 {
            let reference =
                |of: &Value| format!("{}/{}@{}", text(&of["publisher"]), text(&line["name"]), of["version"]);
            references.extend(history.json_lines().iter().map(reference));
        } else {
            references.push(text(&line["cid"]));
        }
    }
    let read = |reference: String| {
        let copy = ScratchDir::new("fire-copy");
        node.run(["get", &reference, "-o", utf8(&copy.join("copy"))]).ok();
        (reference, tree::snapshot(copy.path()))
    };
    references.into_iter().map(read).collect()
}

fn fire() -> Result<(), String> {
    let work = ScratchDir::new("fire");
    let options = |label: &str| NODE.daemon().arguments(["--label", label, "--repair-delay", "2s"]);
    let mut pi = options("pi").arguments(["--archive"]).start();
    let at_home = |label| UserHome::new(options(label).bootstrap(&pi).start(), "");
    let homes = ["desk", "laptop", "nas", "phone", "backup"].map(at_home);
    settled(homes.iter().map(|home| &home.node).chain([&pi]));
    write_everywhere(&homes, &work);
    homes.iter().for_each(|home| wait_for_archive(&home.node));
    assert!(homes[0].node.status_text().contains("Archive: pi has everything as of "));
    let before = read_all(&homes[1].node);
    assert!(before.len() >= 18, "{:?}", before.keys());

    drop(homes);
    pi.restart();
    assert!(read_all(&pi) == before);
    pi.run(["restore", "trashed"]);
    pi.wait_for_file("trashed", Some("trashed\n"));

    let new = ["new-desk", "new-nas"].map(|label| UserHome::new(options(label).bootstrap(&pi).start(), ""));
    for name in ["photos", "docs", "mail", "drive", "backup", "secret"] {
        wait_until("the new machines have their copies", 2 * TIMEOUT, || {
            let copies = new[0].node.run_json(["stat", name]);
            check(copies.code == 0 && copies.json()["replicas"]["min"] == 3, copies.text())
        });
    }
    new.iter().for_each(|home| drop(home.run("sync --two-way docs").ok()));
    new[0].shell("echo 3 >docs/c");
    new[1].wait_for_docs("a=1 b=2 c=3");

    new[1].run("release backup").ok();
    let restic = |arguments: &[&str]| succeed(DriveClient::new(&new[1].node).restic("backup", work.path(), arguments));
    restic(&["restore", "latest", "--target", "restored"]);
    tree::assert_same(&work.join("files"), &work.join("restored/files"));
    restic(&["backup", "restored"]);
    assert!(restic(&["check", "--read-data"]).contains("no errors were found"));
    wait_for_archive(&new[1].node);
    Ok(())
}

/// Checks that a slow machine does not delay a save. At that machine's rate the file would take nine minutes, far
/// longer than any timeout in this test.
fn slow_machine() {
    let lan = Lan::new(3, IpVersion::V4);
    let options = |index| lan.on(index, NODE.daemon().listen::<String>([]));
    let desk = UserHome::new(options(0).start(), "mkdir docs; echo 1 >docs/a");
    let laptop = UserHome::new(options(1).bootstrap(&desk.node).start(), "");
    let mut far = options(2).bootstrap(&desk.node).arguments(["--archive"]).start();
    for home in [&desk, &laptop] {
        home.node.wait_for_peers(2);
        home.run("sync --two-way docs").ok();
    }
    wait_for_archive(&desk.node);
    lan.limit(2, "500kbit");
    let received = lan.received_bytes(2);

    tree::write_random(&desk.path("film"), 1, 32 * MIB);
    desk.shell("mv film docs");
    laptop.wait_for(&format!("cmp docs/film {}", utf8(&desk.path("docs/film"))));
    assert!(desk.node.status()["archives"][0]["missing_bytes"] != 0);
    wait_until("the archive says what it lacks", TIMEOUT, || {
        let archive = far.status()["archives"][0].clone();
        check(archive["missing_bytes"].as_u64() > Some(16 * MIB) && archive["seconds_left"].is_u64(), archive)
    });

    lan.limit(2, "1gbit");
    wait_for_archive(&desk.node);
    let crossed = (lan.received_bytes(2) - received) as f64 / (32 * MIB) as f64;
    assert!((1.0..1.3).contains(&crossed), "{crossed} times the file");

    far.kill();
    tree::write_random(&desk.path("photo"), 2, MIB);
    desk.run("add --wait 2 photo").ok();
    wait_until("the others say what it lacks", TIMEOUT, || {
        let archive = laptop.node.status()["archives"][0].clone();
        check(archive["missing_bytes"].as_u64() >= Some(MIB), archive)
    });
}

/// Tests a NAS that is on the home network with the desktop, and on a VPN with the remote machine.
fn vpn() {
    let lan = Lan::new(3, IpVersion::V4);
    lan.unplug(2);
    lan.add_cable("vpn0", [(0, "100.101.1.1/24"), (2, "100.101.1.2/24")]);
    let options = |index| lan.on(index, NODE.daemon().listen::<String>([]));
    let nas = options(0).start();
    let desk = options(1).bootstrap(&nas).start();
    let far = options(2).bootstrap(&nas).start();
    wait_until("the two ends have met", TIMEOUT, || {
        let peers = far.json_lines(["peers"]);
        check(peers.iter().any(|peer| peer["peer_id"] == desk.peer_id() && peer["path"] == "relayed"), peers.len())
    });
}
