//! Tests that this release resumes from the data directories of two machines that were killed while running an earlier
//! release (`tests/fixtures/README.md`).

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use libtest_mimic::Trial;
use p2p_tests::process::{
    Daemon, DaemonOptions, ScratchDir, TIMEOUT,
    fixture::{assert_lines, kill_during_conversion, unpack_used},
    mounts::SmallDisk,
    placement::stored_chunks,
    tree,
    wait::check,
    wait_until,
};
use p2p_tests::{drive::DriveClient, http::request};
use serde_json::Value;

use crate::{NODE, trial_with};

/// The fixtures, each with the word in which all its text files end.
pub const RELEASES: [(&str, &str); 5] = [
    ("release-0.2", "one"),
    ("release-0.3", "one"),
    ("release-0.4", "four"),
    ("release-0.5", "given"),
    ("release-0.6", "six"),
];

pub fn trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    for (fixture, word) in RELEASES {
        for (ending, is_killed) in [("", false), ("_after_kills_during_the_conversion", true)] {
            let name = format!("last_release::all_of_{}_is_there{ending}", fixture.replace(['-', '.'], "_"));
            trials.push(trial_with(&name, &["tar"], move || opens_whole(fixture, word, is_killed)));
        }
    }
    trials
}

/// A fixture that is unpacked at `/srv/fixture` in its own mount namespace, because daemons record their synced folders
/// by absolute path.
pub struct Capture {
    pub namespace: SmallDisk,
    /// The output lines that the earlier release printed for each command.
    pub answers: BTreeMap<String, Vec<String>>,
    /// The path of `/srv/fixture` outside the namespace.
    pub root: PathBuf,
    pub work: ScratchDir,
}

impl Capture {
    pub fn unpack(fixture: &str) -> Result<Self, String> {
        let work = ScratchDir::new("last-release");
        let root = work.join("fixture");
        fs::create_dir(&root).expect("create dir");
        let answers = unpack_used(fixture, &root);
        let namespace = SmallDisk::new(1)?;
        assert!(namespace.shell(&format!("mount --bind '{}' /srv", work.path().display())).0);
        Ok(Self { namespace, answers, root, work })
    }

    /// Returns the options for the machine whose data directory is named after its `label`.
    pub fn machine(&self, label: &str) -> DaemonOptions {
        let options = NODE.daemon().data_dir(self.root.join(label)).environment("P2P_NODE_JOIN", "");
        self.namespace.visible_to(options).arguments(["--label", label, "--replicas", "1", "--gc-grace", "5s"])
    }
}

/// Checks that `nas` prints what the earlier release printed.
pub fn assert_answers(nas: &Daemon, answers: &BTreeMap<String, Vec<String>>) {
    for (command, lines) in answers {
        let mut recorded: Vec<Value> = lines.iter().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        let mut answered = nas.json_lines(command.split(' '));
        // The answers of release 0.6 were recorded before it stored `Plain`.
        answered
            .retain(|line| !line["name"].as_str().is_some_and(|name| name.starts_with("Plain") || name == "Before"));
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
}

/// Checks that `fixture` opens with all its data. All text files of the fixture end in `word`.
fn opens_whole(fixture: &str, word: &str, is_killed: bool) -> Result<(), String> {
    let capture = Capture::unpack(fixture)?;
    let Capture { answers, root, work, .. } = &capture;
    let nas = capture.machine("nas").arguments(["--http", "127.0.0.1:0"]);
    let air = capture.machine("air").arguments(["--role", "light"]);
    if is_killed {
        kill_during_conversion(&nas, &root.join("nas"));
        kill_during_conversion(&air, &root.join("air"));
    }
    let nas = nas.start();
    assert_answers(&nas, answers);

    let air = air.bootstrap(&nas).start();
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
        archive_backup_and_passwords_go_on(&nas, root);
    }
    if fixture == "release-0.6" {
        modes_erasure_link_and_friend_go_on(&nas, &air, &capture);
    }
    Ok(())
}

fn modes_erasure_link_and_friend_go_on(nas: &Daemon, air: &Daemon, Capture { root, work, .. }: &Capture) {
    nas.get("Plain", &work.join("Plain"));
    let mode = |file: &str| fs::metadata(work.join("Plain").join(file)).expect("it exists").mode() & 0o177;
    assert_eq!(mode("sub/moved"), 0);
    assert_ne!(mode("run") & 0o100, 0);
    assert!(!work.join("Plain/scan").exists());
    nas.wait_for_file("Plain@2/scan", Some("erased\n"));
    air.run(["erase", "--confirm", "Plain", "--yes"]).ok();
    wait_until("the erasure goes on", TIMEOUT, || check(nas.run(["cat", "Plain@2/scan"]).code != 0, "not yet"));

    // The link ends on 2028-01-10.
    if std::time::UNIX_EPOCH.elapsed().expect("a date").as_secs() < 1_831_150_000 {
        let link = fs::read_to_string(root.join("keys/folder-link")).expect("a link");
        let path = &link[link.find("/s/").expect("a link")..];
        assert_eq!(request(DriveClient::new(nas).address, "GET", path, &[], b"").status, 200);
    }
    assert_eq!(nas.json_lines(["friend"])[0]["name"], "pal");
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
