//! Tests that this release resumes from the data directories of two machines that were killed while running an earlier
//! release (`tests/fixtures/README.md`).

use std::{fs, os::unix::fs::MetadataExt as _, path::Path};

use libtest_mimic::Trial;
use p2p_tests::drive::DriveClient;
use p2p_tests::process::{
    Daemon, ScratchDir, TIMEOUT,
    fixture::{assert_lines, unpack_used},
    mounts::SmallDisk,
    placement::stored_chunks,
    tree,
    wait::check,
    wait_until,
};
use serde_json::Value;

use crate::{NODE, trial_with};

pub fn trials() -> Vec<Trial> {
    vec![
        trial_with("last_release::all_of_0_2_is_there", &["tar"], || opens_whole("release-0.2", "one")),
        trial_with("last_release::all_of_0_3_is_there", &["tar"], || opens_whole("release-0.3", "one")),
        trial_with("last_release::all_of_0_4_is_there", &["tar"], || opens_whole("release-0.4", "four")),
    ]
}

/// Checks that `fixture` opens with all its data. All text files of the fixture end in `word`.
fn opens_whole(fixture: &str, word: &str) -> Result<(), String> {
    let work = ScratchDir::new("last-release");
    let root = work.join("fixture");
    fs::create_dir(&root).expect("create dir");
    let answers = unpack_used(fixture, &root);
    // The daemons record their synced folders by absolute path, so they run in a mount namespace with a private `/srv`.
    let namespace = SmallDisk::new(1)?;
    assert!(namespace.shell(&format!("mount --bind '{}' /srv", work.path().display())).0);
    let machine = |label: &str| {
        let options = NODE.daemon().data_dir(root.join(label)).environment("P2P_NODE_JOIN", "");
        namespace.visible_to(options).arguments(["--label", label, "--replicas", "1", "--gc-grace", "5s"])
    };

    let nas = machine("nas").arguments(["--http", "127.0.0.1:0"]).start();
    for (command, lines) in answers {
        let mut recorded: Vec<Value> = lines.iter().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        let mut answered = nas.json_lines(command.split(' '));
        // Unpacking gave the hard link a new inode, which the daemon stores as a new version of `Backup` with the same
        // files.
        if command == "history Backup" {
            answered.retain(|line| line["version"] == 1);
        }
        for line in recorded.iter_mut().filter(|line| line["name"] == "Backup") {
            line.as_object_mut()
                .expect("an object")
                .retain(|field, _| !["version", "updated", "current"].contains(&&**field));
        }
        // These fields depend on today's date, so they are not compared.
        if command == "backup" || command == "ls --removed" {
            let dated = ["complete_as_of", "checked", "state", "behind_from", "until"];
            recorded[0].as_object_mut().expect("an object").retain(|field, _| !dated.contains(&&**field));
        }
        if command == "share" {
            // The port differs, and the earliest link ends on 2027-12-30.
            let has_ended = std::time::UNIX_EPOCH.elapsed().expect("a date").as_secs() > 1_830_124_800;
            assert!(has_ended || answered[0]["id"] == recorded[0]["id"], "{answered:?}");
        } else {
            assert_lines(&answered, &Vec::from_iter(&recorded));
        }
    }

    let air = machine("air").arguments(["--role", "light"]).bootstrap(&nas).start();
    let content = |start: &str| format!("{start} {word}\n");
    nas.wait_for_file("note", Some(&content("outbox")));
    wait_until("the unsent edit arrives", TIMEOUT, || {
        let text = fs::read_to_string(root.join("nas-Work/dir/in")).unwrap_or_default();
        check(text == content("unsent"), text)
    });
    // Once this decoy has been freed, so has every other unreferenced chunk. An archive frees it only if it is removed
    // with `--now`.
    let decoy = nas.add_random(&work.join("decoy"), 1, 1000);
    nas.run(["rm", "--now", &decoy]).ok();
    wait_until("garbage is collected", TIMEOUT, || check(!stored_chunks(&nas).contains(&decoy), "not yet"));
    assert_eq!(nas.json_lines(["conflicts"]).len(), 1, "the upgrade makes no conflict");
    for (file, start) in [("Secret/s", "secret"), ("Work@1/dir/in", "dir/in"), ("Work@3/later", "later")] {
        air.wait_for_file(file, Some(&content(start)));
    }
    nas.get("Backup", &work.join("Backup"));
    tree::assert_same(&root.join("Backup"), &work.join("Backup"));
    let key = fs::metadata(work.join("Backup/key")).expect("it exists");
    assert_eq!((key.mode() & 0o777, key.nlink(), key.mtime()), (0o600, 2, 1_000_000_000));
    if fixture != "release-0.2" {
        archive_backup_and_passwords_go_on(&nas, &root);
    }
    Ok(())
}

fn archive_backup_and_passwords_go_on(nas: &Daemon, root: &Path) {
    wait_until("it is still an archive, and lacks nothing", TIMEOUT, || {
        let archives = nas.status()["archives"].clone();
        check(archives[0]["label"] == "nas" && archives[0]["missing_bytes"] == 0, archives)
    });
    nas.run(["backup", "run", "usb"]).ok();
    nas.run(["backup", "verify", "usb"]).ok();
    assert_eq!(nas.json_lines(["backup", "prune", "usb", "--dry-run"])[0]["names"], serde_json::json!([]));
    let login = |key: &str| {
        let password = fs::read_to_string(root.join("keys").join(key)).expect("a password").trim().to_owned();
        DriveClient { password, ..DriveClient::new(nas) }
    };
    login("drive").dav("GET Secret/s", &[], "", 200);
    let device = login("device");
    device.dav("GET Work/dir/in", &[], "", 200);
    device.dav("PUT Work/new", &[], "new", 403);
    assert_ne!(device.request("GET", "/dav/Secret/s", &[], b"").status, 200);
}
