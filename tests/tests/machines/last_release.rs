//! Two machines of release 0.2 that were killed in use go on where they were (`tests/fixtures/README.md`).

use std::{fs, os::unix::fs::MetadataExt as _};

use libtest_mimic::Trial;
use p2p_tests::process::{
    ScratchDir, TIMEOUT,
    fixture::{assert_lines, unpack_used},
    mounts::SmallDisk,
    placement::wait_for_gc_cycle,
    tree,
    wait::check,
    wait_until,
};
use serde_json::Value;

use crate::{NODE, trial_with};

pub fn trials() -> Vec<Trial> {
    vec![trial_with("last_release::folders_history_and_unsent_writes_are_all_there", &["tar"], opens_whole)]
}

fn opens_whole() -> Result<(), String> {
    let work = ScratchDir::new("last-release");
    let root = work.join("fixture");
    fs::create_dir(&root).expect("create dir");
    let answers = unpack_used("release-0.2", &root);
    // The daemons know their folders by path, so they get a /srv of their own.
    let namespace = SmallDisk::new(1)?;
    assert!(namespace.shell(&format!("mount --bind '{}' /srv", work.path().display())).0);
    let machine = |label: &str| {
        let options = NODE.daemon().data_dir(root.join(label)).environment("P2P_NODE_JOIN", "");
        namespace.visible_to(options).arguments(["--label", label, "--replicas", "1", "--gc-grace", "5s"])
    };

    let nas = machine("nas").start();
    for (command, lines) in answers {
        let mut recorded: Vec<Value> = lines.iter().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        let mut answered = nas.json_lines(command.split(' '));
        // Unpacking has given the hard link another inode, which the backup stores as a version with the same files.
        if command == "history Backup" {
            answered.retain(|line| line["version"] == 1);
        }
        for line in recorded.iter_mut().filter(|line| line["name"] == "Backup") {
            line.as_object_mut()
                .expect("an object")
                .retain(|field, _| !["version", "updated", "current"].contains(&&**field));
        }
        if command == "share" {
            // The link's port differs, and it ends on 2027-12-30.
            let has_ended = std::time::UNIX_EPOCH.elapsed().expect("a date").as_secs() > 1_830_124_800;
            assert!(has_ended || answered[0]["id"] == recorded[0]["id"], "{answered:?}");
        } else {
            assert_lines(&answered, &Vec::from_iter(&recorded));
        }
    }

    let air = machine("air").arguments(["--role", "light"]).bootstrap(&nas).start();
    nas.wait_for_file("note", Some("outbox one\n"));
    wait_until("the unsent edit arrives", TIMEOUT, || {
        let text = fs::read_to_string(root.join("nas-Work/dir/in")).unwrap_or_default();
        check(text == "unsent one\n", text)
    });
    wait_for_gc_cycle([&nas], 1);
    assert_eq!(nas.json_lines(["conflicts"]).len(), 1, "the upgrade makes no conflict");
    for (file, content) in
        [("Secret/s", "secret one\n"), ("Work@1/dir/in", "dir/in one\n"), ("Work@3/later", "later one\n")]
    {
        air.wait_for_file(file, Some(content));
    }
    nas.get("Backup", &work.join("Backup"));
    tree::assert_same(&root.join("Backup"), &work.join("Backup"));
    let key = fs::metadata(work.join("Backup/key")).expect("it exists");
    assert_eq!((key.mode() & 0o777, key.nlink(), key.mtime()), (0o600, 2, 1_000_000_000));
    Ok(())
}
