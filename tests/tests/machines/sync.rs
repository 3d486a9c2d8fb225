//! Tests one-way folders on disks that are mounted and unmounted, with too few inotify watches, and with a wrong clock.

use std::{fs, process::Command};

use libtest_mimic::Trial;
use p2p_tests::process::{DaemonOptions, ScratchDir, mounts::SmallDisk, text, utf8};

use crate::{NODE, trial_with};

pub fn trials() -> Vec<Trial> {
    vec![
        trial_with("sync::a_disk_that_is_not_mounted_deletes_nothing", &[], mounts),
        trial_with("sync::without_watches_changes_are_found_by_scanning", &["unshare"], too_few_watches),
        trial_with("sync::a_wrong_clock_drops_no_version_and_days_get_snapshots", &["faketime"], wrong_clocks),
    ]
}

fn alone() -> DaemonOptions {
    NODE.daemon().arguments(["--replicas", "1"])
}

/// Files stay stored when their disk is unmounted or another is mounted over them. Deleting them needs `--confirm`.
fn mounts() -> Result<(), String> {
    let disk = SmallDisk::new(8)?;
    let shell = |line: &str| assert!(disk.shell(line).0, "{line}");
    shell("mkdir docs && mount -t tmpfs none docs && cd docs && mkdir usb plain && mount -t tmpfs none usb");
    shell("cd docs && printf usb >usb/file && printf plain >plain/file");
    let (node, folder) = (disk.visible_to(alone()).start(), disk.path().join("docs"));
    let sync = |options: &[&str]| node.run_json(["sync", utf8(&folder)].iter().chain(options));
    let assert_kept = || ["usb", "plain"].map(|name| node.wait_for_file(&format!("docs/{name}/file"), Some(name)));
    sync(&[]).ok();

    shell("cd docs && umount usb && mount -t tmpfs none plain && printf new >new");
    let skipped = sync(&[]).expect_code(7).json()["skipped"].to_string();
    assert!(skipped.contains("is not mounted") && skipped.contains("mounted over it"), "{skipped}");
    node.wait_for_file("docs/new", Some("new"));
    assert_kept();
    // Desktop environments also remove the mount point when they unmount a disk.
    shell("cd docs && rmdir usb && umount plain");
    sync(&[]).expect_code(7);
    assert_kept();
    sync(&["--confirm"]).ok();
    node.wait_for_file("docs/usb/file", None);

    // A bind mount has the same device number as the folder that contains it.
    shell("cd docs && mkdir bound && mount --bind plain bound");
    sync(&[]).ok();
    shell("umount docs/bound");
    sync(&[]).expect_code(7);
    node.wait_for_file("docs/bound/file", Some("plain"));

    shell("umount docs");
    assert!(sync(&[]).expect_code(1).stderr.contains("is not mounted"));
    node.wait_for_sync("failed");
    node.wait_for_file("docs/plain/file", Some("plain"));
    Ok(())
}

fn too_few_watches() -> Result<(), String> {
    // The limit on inotify watches applies only inside the new user namespace.
    let prefix = ["unshare", "-Ur", "sh", "-c", r#"echo 3 >/proc/sys/user/max_inotify_watches && exec "$@""#, "sh"];
    if !Command::new(prefix[0]).args(&prefix[1..]).arg("true").output().is_ok_and(|run| run.status.success()) {
        return Err("limiting the watches needs user namespaces".into());
    }
    let (node, work) = (alone().prefix(prefix).start(), ScratchDir::new("watches"));
    fs::create_dir_all(work.join("docs/a/b/c/d")).expect("create dir");
    assert!(text(&node.json(["sync", utf8(&work.join("docs"))])["unwatched"]).contains("max_user_watches"));
    fs::write(work.join("docs/a/b/c/d/file"), "found").expect("write file");
    node.wait_for_file("docs/a/b/c/d/file", Some("found"));
    Ok(())
}

/// Versions expire by the daemon's running time rather than by the date, so a clock that jumps by decades loses neither
/// the first version nor a snapshot.
fn wrong_clocks() -> Result<(), String> {
    let library = Command::new("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]).output();
    let library = String::from_utf8_lossy(&library.map_err(|why| why.to_string())?.stdout).trim().to_owned();
    let (work, mut number) = (ScratchDir::new("clocks"), 0);
    fs::create_dir(work.join("docs")).expect("create dir");
    let start = |day: &str| {
        let options = alone().data_dir(work.join("data")).environment("LD_PRELOAD", &library).environment("TZ", "UTC");
        let options = options.environment("FAKETIME_DONT_FAKE_MONOTONIC", "1").environment("NO_FAKE_STAT", "1");
        options.environment("FAKETIME", &format!("@{day} 12:00:00")).start()
    };
    for day in ["2030-05-03", "2030-05-04", "2070-01-15", "1970-01-15", "2030-05-05"] {
        let mut node = start(day);
        for _ in 0..3 {
            number += 1;
            fs::write(work.join("docs/file"), format!("{day} {number}")).expect("write file");
            node.run(["sync", utf8(&work.join("docs"))]).ok();
        }
        node.terminate();
    }
    let node = start("2030-05-05");
    for (reference, content) in
        [("docs", "2030-05-05 15"), ("docs@1", "2030-05-03 1"), ("docs@2030-05-03", "2030-05-03 3")]
    {
        // The command has the daemon's clock, because it refuses a date in its future.
        let mut cat = node.command(["cat", &format!("{reference}/file")]);
        cat.env("LD_PRELOAD", &library).env("FAKETIME", "@2030-05-05 12:00:00");
        cat.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("NO_FAKE_STAT", "1");
        assert_eq!(p2p_tests::process::CommandOutput::run(cat).ok().text(), content);
    }
    assert_eq!(node.json_lines(["ls"]).len(), 1, "snapshots are not listed");
    Ok(())
}
