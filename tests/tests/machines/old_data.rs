//! Tests that fixtures open on a read-only disk, and that the folders and backups in them go on working
//! (`tests/fixtures/README.md`).

use std::{fs, path::Path};

use libtest_mimic::Trial;
use p2p_node::{
    content::scanner::lasting_identity,
    store::{FORMAT, RecordKind, Store},
};
use p2p_tests::process::{
    CommandOutput, Daemon, ScratchDir, fixture::FormatFixture, mounts::SmallDisk, text, tree, utf8,
};

use crate::{
    NODE,
    last_release::{Capture, RELEASES, assert_answers},
    trial_with,
};

pub fn trials() -> Vec<Trial> {
    let trial = |name: &str, test: fn() -> Result<(), String>| trial_with(&format!("old_data::{name}"), &["tar"], test);
    vec![
        trial("every_format_opens_on_a_read_only_disk", every_format_opens_on_a_read_only_disk),
        trial("every_release_opens_on_a_read_only_disk", every_release_opens_on_a_read_only_disk),
        trial("folder_without_attributes_keeps_its_options", folder_without_attributes_keeps_its_options),
        trial("stopped_folders_keep_their_options", stopped_folders_keep_their_options),
        trial("files_with_earlier_cuts_are_not_sent_again", files_with_earlier_cuts_are_not_sent_again),
        trial("backup_repairs_a_name_and_follows_its_rename", backup_repairs_a_name_and_follows_its_rename),
    ]
}

/// Runs a command that is split at spaces.
fn run(node: &Daemon, line: &str) -> CommandOutput {
    node.run(line.split(' '))
}

fn make_read_only(namespace: &SmallDisk, directory: &Path) {
    let directory = directory.display();
    assert!(namespace.shell(&format!("mount --bind '{directory}' '{directory}'")).0);
    assert!(namespace.shell(&format!("mount -o remount,bind,ro '{directory}'")).0);
}

fn every_format_opens_on_a_read_only_disk() -> Result<(), String> {
    for fixture in (1..=FORMAT).map(FormatFixture) {
        let (work, temporary) = (ScratchDir::new("read-only"), ScratchDir::new("temporary"));
        let directory = fixture.unpack(work.path());
        let namespace = SmallDisk::new(1)?;
        make_read_only(&namespace, &directory);
        let options = NODE.daemon().data_dir(&directory).environment("P2P_NODE_JOIN", "");
        let options = options.environment("TMPDIR", utf8(temporary.path())).arguments(["--label", "fixture"]);
        let mut node = namespace.visible_to(options).start();
        // The second start must remove the temporary copies of the killed daemon.
        node.restart();
        fixture.check(&node);
        assert_eq!(run(&node, "cat hello").ok().text(), "hello\n");
        let refusal = node.run_json(["rm", "hello"]).failure(1, "failed");
        assert!(refusal.contains("the disk is read-only"), "{refusal}");
        node.terminate();
        assert_eq!(fs::read_dir(temporary.path()).expect("list").count(), 0, "format {}", fixture.0);
    }
    Ok(())
}

fn every_release_opens_on_a_read_only_disk() -> Result<(), String> {
    for (fixture, word) in RELEASES {
        let capture = Capture::unpack(fixture)?;
        for label in ["nas", "air"] {
            make_read_only(&capture.namespace, &capture.root.join(label));
        }
        let nas = capture.machine("nas").arguments(["--http", "127.0.0.1:0"]).start();
        assert_answers(&nas, &capture.answers);
        nas.wait_for_file("Secret/s", Some(&format!("secret {word}\n")));
        for version in ["Backup", "Work@1", "Work@2", "Work@3"] {
            // `get` verifies every chunk against its CID.
            nas.get(version, &capture.work.join(version));
        }
        tree::assert_same(&capture.root.join("Backup"), &capture.work.join("Backup"));
        let air = capture.machine("air").arguments(["--role", "light"]).start();
        air.wait_for_file("note", Some(&format!("outbox {word}\n")));
    }

    let capture = Capture::unpack("used-format-3")?;
    make_read_only(&capture.namespace, &capture.root.join("format-3"));
    let node = capture.machine("format-3").start();
    // The write in the journal cannot be published on this disk.
    assert_eq!(node.status()["unpublished"]["writes"], 1);
    for command in ["ls", "history Documents", "history vault", "history drive"] {
        for line in &capture.answers[command] {
            let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
            let version = format!("{}@{}", text(&line["name"]), line["version"]);
            node.get(&version, &capture.work.join(format!("{command} {version}")));
        }
    }
    Ok(())
}

/// Release 0.1 stored no times, modes or owners.
fn folder_without_attributes_keeps_its_options() -> Result<(), String> {
    let capture = Capture::unpack("used-format-3")?;
    let node = capture.machine("format-3").start();
    let newest = || node.json_lines(["history", "Documents"])[0]["version"].clone();
    let sync = "sync /srv/fixture/Documents";
    assert!(run(&node, sync).ok().stderr.contains("sync --preserve"));
    assert_eq!(run(&node, sync).ok().stderr, "", "it is said once");
    assert_eq!(newest(), 3);
    run(&node, &format!("{sync} --preserve")).ok();
    assert_eq!(newest(), 4);
    Ok(())
}

/// Records the options of `folder` under its identity, as release 0.4 did. Unpacking has changed that identity.
#[tokio::main(flavor = "current_thread")]
async fn record_identity(data_dir: &Path, folder: &Path) -> Result<(), String> {
    let identity = lasting_identity(folder).ok_or("the file system has no creation times")?;
    let store = Store::open(data_dir, None).expect("open");
    for (key, patterns) in [(format!("{identity}/"), r#"["key"]"#), (format!("{identity}/encrypted"), "[]")] {
        let key =
            [RecordKind::StoppedFolder.prefix().as_bytes(), &blake3::hash(key.as_bytes()).as_bytes()[..16]].concat();
        store.put_record(key.into(), patterns.into()).await.expect("put record");
    }
    store.close().await.expect("close");
    Ok(())
}

fn stopped_folders_keep_their_options() -> Result<(), String> {
    let capture = Capture::unpack("stopped-0.4")?;
    record_identity(&capture.root.join("nas"), &capture.root.join("renamed"))?;
    let node = capture.machine("nas").start();
    assert_answers(&node, &capture.answers);
    assert!(
        capture.namespace.shell("cd /srv/fixture && mv renamed new && mkdir disk && cp -a moved disk && rm -r moved").0
    );
    for (folder, code) in [("same", 6), ("new", 0), ("disk/moved", 6), ("both --two-way", 6)] {
        let said = run(&node, &format!("sync /srv/fixture/{folder}")).expect_code(code).to_string();
        assert!(said.contains("; encrypted, ") && said.contains("; excludes key"), "{said}");
    }
    for name in ["same", "new", "moved", "both"] {
        run(&node, &format!("cat {name}/k")).ok();
        run(&node, &format!("cat {name}/key")).expect_code(4);
        run(&node, &format!("cat {name}/diary")).expect_code(4);
    }
    Ok(())
}

/// Release 0.2 cut files at other boundaries, and compressed nothing.
fn files_with_earlier_cuts_are_not_sent_again() -> Result<(), String> {
    let capture = Capture::unpack("release-0.2")?;
    let nas = capture.machine("nas").start();
    let bytes = |field: &str| nas.status()[field].as_u64().expect("a number");
    let before = bytes("bytes");
    // This changes only the ctime, which makes the daemon read the file again.
    assert!(capture.namespace.shell("cd /srv/fixture/nas-Work; touch -r large large").0);
    let synced = nas.json(["sync", "--two-way", "/srv/fixture/nas-Work"]);
    assert_eq!((text(&synced["state"]).as_str(), synced["conflicts"].as_u64()), ("in_step", Some(1)));
    assert!(bytes("bytes") < before + 20_000, "{} after {before}", bytes("bytes"));
    run(&nas, "verify").ok();
    assert!(bytes("disk_bytes") < before / 2, "the scrub compresses");
    Ok(())
}

fn backup_repairs_a_name_and_follows_its_rename() -> Result<(), String> {
    let capture = Capture::unpack("backup-0.4")?;
    assert!(capture.namespace.shell("LC_ALL=C sed -i s/sector-is-fine/sector-is-gone/ /srv/fixture/nas/segments/*").0);
    let node = capture.machine("nas").start();
    let restore = "backup restore /srv/fixture/usb --password-file /srv/fixture/password";
    assert!(run(&node, restore).ok().text().contains("was repaired and is complete again"));
    assert_eq!(run(&node, "cat old/a/sector-is-fine").ok().text(), "1\n");

    let prune = || node.json(["backup", "prune", "usb"]);
    for line in ["mv old new", "backup run usb"] {
        run(&node, line).ok();
        assert_eq!(prune()["snapshots"], 0);
    }
    let restored = node.json(restore.split(' '));
    assert!(restored["name"] == "new" && restored["existed"] == true, "{restored}");
    run(&node, "rm new").ok();
    let pruned = prune();
    assert!(pruned["snapshots"] == 3 && pruned["names"][0] == "new", "{pruned}");
    Ok(())
}
