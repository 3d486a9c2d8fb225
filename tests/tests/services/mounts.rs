//! Tests the mount behaviour that needs a simulated clock or network. The `machines` suite tests the mount through the
//! kernel.

use std::{fs, os::unix::fs::PermissionsExt as _, time::Duration};

use p2p_node::{
    api::commands::{ls::LsInsideRequest, sync::SyncStartRequest},
    settings::MachineRole,
};
use p2p_node_mount::{AttributeChanges, MountFaultKind, OpenMode};
use p2p_tests::process::two_way::files_in;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::{
    client::{Login, Tree},
    household::{DESK, Household, NAS, PI, until},
    mounted::Mounted,
};

const MIB: usize = 1 << 20;

async fn sync_both_ways(home: &Household, encrypt: bool) {
    let request = json!({
        "path": home.machines.home(NAS, "docs"), "options": { "encrypt": encrypt },
        "two_way": true, "yes": true, "confirm": false, "replace": false,
    });
    home.on(NAS).command::<SyncStartRequest>(request).await.expect("it is synced");
}

/// Returns lines of 1 KiB that all differ.
fn lines(bytes: usize) -> String {
    (0..bytes / 1024).map(|line| format!("{line:08}").repeat(128)).collect()
}

#[tokio::test(start_paused = true)]
async fn patched_file_has_its_bytes_in_any_layout_and_the_cid_of_an_add() {
    let home = Household::found(1).await;
    let mounted = Mounted::on(&home.on(NAS)).await;
    let mut content = String::new();
    for (name, chunker) in
        [("small", json!({ "size": 2048 })), ("cut", json!("fastcdc")), ("usual", json!({ "size": MIB }))]
    {
        content = lines(5 * MIB / 2);
        home.write(NAS, &format!("{name}/file"), &content);
        home.add(NAS, name, json!({ "name": name, "chunker": chunker })).await;
        let path = format!("{name}/file");
        let file = mounted.open(&path, OpenMode::Write).await.unwrap();
        for (offset, size) in [(MIB - 2, 5 * MIB / 2), (3, 2 * MIB + 7), (2 * MIB + 5, 5 * MIB + 1)] {
            content.truncate(size);
            content += &"\0".repeat(size - content.len());
            content.replace_range(offset..offset + 5, "patch");
            mounted.tree.write(file, offset as u64, "patch".into()).await.unwrap();
            let changes = AttributeChanges { size: Some(size as u64), modified: Some((0, 0)), ..Default::default() };
            mounted.tree.set_attributes(file, changes).await.unwrap();
            mounted.tree.save(file).await.unwrap();
        }
        assert!(mounted.text(file).await.unwrap() == content, "{name}");
        assert!(home.on(NAS).cat(&path).await.unwrap() == content, "{name}");
    }
    let copy = fs::File::open(home.write(NAS, "copy", &content)).unwrap();
    copy.set_permissions(fs::Permissions::from_mode(0o644)).unwrap();
    copy.set_modified(std::time::UNIX_EPOCH).unwrap();
    let listed = home.on(NAS).command::<LsInsideRequest>(json!({ "reference": "usual" })).await.unwrap();
    assert_eq!(listed[0].cid, home.add(NAS, "copy", json!({ "preserve": true })).await);
}

#[tokio::test(start_paused = true)]
async fn unreachable_content_fails_in_time_and_a_save_arrives_in_time() {
    let mut home = Household::found(3).await;
    home.restart_with(PI, |settings| settings.role = MachineRole::Light).await;
    home.save(NAS, "docs", "far away").await;
    Mounted::on(&home.on(NAS)).await.write("docs/new", "news").await.unwrap();
    // The kernel's cache adds up to 0.75 s.
    sleep(Duration::from_millis(1250)).await;
    let mounted = Mounted::on(&home.on(PI)).await;
    assert_eq!(mounted.read("docs/new").await.unwrap(), "news");

    home.machines.move_to(PI, 1);
    let read = timeout(Duration::from_secs(10), mounted.read("docs/text")).await.expect("it ends in simulated time");
    assert_eq!(read.unwrap_err().kind, MountFaultKind::Io);
    assert_eq!(mounted.read("docs/new").await.unwrap(), "news");
}

#[tokio::test(start_paused = true)]
async fn file_that_is_written_for_longer_than_the_grace_period_stays_whole() {
    let mut home = Household::found(1).await;
    home.save(NAS, "docs", "text").await;
    let mounted = Mounted::on(&home.on(NAS)).await;
    let file = mounted.open("docs/recording", OpenMode::Write).await.unwrap();
    let staged = "s".repeat(16 * MIB);
    mounted.tree.write(file, 0, staged.clone().into()).await.unwrap();
    mounted.tree.write(file, staged.len() as u64, "end".into()).await.unwrap();
    let waiting = async {
        mounted.connect_to(None);
        home.machines.kill(NAS).await;
        home.machines.start(NAS).await;
        mounted.connect_to(Some(&home.on(NAS)));
        home.wait_for_gc_cycle().await;
    };
    tokio::select! {
        () = waiting => {}
        never = mounted.tree.write_back(&|_| {}) => match never {},
    }
    assert!(home.on(NAS).cat("docs/recording").await.unwrap() == staged + "end");
}

#[tokio::test(start_paused = true)]
async fn close_fails_if_staged_writes_were_freed() {
    let home = Household::found(1).await;
    home.save(NAS, "docs", "text").await;
    let mounted = Mounted::on(&home.on(NAS)).await;
    let file = mounted.open("docs/text", OpenMode::Write).await.unwrap();
    mounted.tree.write(file, 0, vec![1; 16 * MIB].into()).await.unwrap();
    mounted.tree.write(file, 16 * MIB as u64, "end".into()).await.unwrap();
    home.wait_for_gc_cycle().await;
    assert_eq!(mounted.tree.close_file(file, true).await.unwrap_err().kind, MountFaultKind::Io);
    assert_eq!(mounted.read("docs/text").await.unwrap(), "text");
}

#[tokio::test(start_paused = true)]
async fn open_file_is_saved_with_the_key_that_its_name_has_got() {
    let home = Household::found(2).await;
    let content = lines(2 * MIB);
    home.write(NAS, "docs/text", &content);
    sync_both_ways(&home, false).await;
    let mounted = Mounted::on(&home.on(NAS)).await;
    let file = mounted.open("docs/text", OpenMode::Write).await.unwrap();
    sync_both_ways(&home, true).await;
    mounted.tree.write(file, content.len() as u64, "end".into()).await.unwrap();
    mounted.tree.close_file(file, true).await.unwrap();
    let expected = content + "end";
    let has_it =
        async || home.on(DESK).tree("docs").await.is_ok_and(|tree| tree.values().any(|text| *text == expected));
    until("the save has arrived", has_it).await;
}

#[tokio::test(start_paused = true)]
async fn removing_a_folder_spares_a_file_that_arrives_before_the_version() {
    let mut home = Household::found(3).await;
    home.write(NAS, "docs/sub/old", "old");
    sync_both_ways(&home, false).await;
    home.wait_for_file("docs/sub/old", "old").await;
    let mounted = Mounted::on(&home.on(DESK)).await;
    mounted.write("docs/kept", "kept").await.unwrap();
    mounted.remove("docs/sub/old", false).await.unwrap();
    mounted.remove("docs/sub", true).await.unwrap();
    drop(mounted);
    home.machines.kill(DESK).await;
    home.put(PI, "docs/sub/new", "new").await;
    home.machines.start(DESK).await;
    home.wait_for_file("docs/kept", "kept").await;
    assert_eq!(Vec::from_iter(home.on(PI).tree("docs").await.unwrap().into_keys()), ["kept", "sub/new"]);
}

fn contents(tree: &Tree, ending: &str) -> Vec<String> {
    let mut found =
        Vec::from_iter(tree.iter().filter(|(path, _)| path.ends_with(ending)).map(|(_, text)| text.clone()));
    found.sort();
    found
}

#[tokio::test(start_paused = true)]
async fn repository_that_two_mounts_change_in_steps_stays_twice_and_unmixed() {
    let home = Household::found(3).await;
    home.write(NAS, "docs/.git/HEAD", "base");
    sync_both_ways(&home, false).await;
    home.wait_for_file("docs/.git/HEAD", "base").await;
    let slow = Mounted::on(&home.on(DESK)).await;
    slow.write("docs/.git/HEAD.lock", "slow").await.unwrap();
    Mounted::on(&home.on(PI)).await.write("docs/.git/HEAD", "fast").await.unwrap();
    for _ in 0..10 {
        sleep(Duration::from_millis(200)).await;
        slow.write("docs/.git/log", "slow").await.unwrap();
    }
    assert_eq!(slow.read("docs/.git/HEAD").await.unwrap(), "base");
    slow.rename("docs/.git/HEAD.lock", "docs/.git/HEAD").await.unwrap();
    slow.write("docs/.git/index.lock", "held").await.unwrap();
    let folder = home.machines.home(NAS, "docs");
    until("the folder has both", async || contents(&files_in(&folder), "HEAD") == ["fast", "slow"]).await;
    assert_eq!(contents(&files_in(&folder), "log"), ["slow"]);
    assert_eq!(contents(&files_in(&folder), ".lock"), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn drives_keep_their_own_writes_until_the_heads_are_merged() {
    let mut home = Household::found(3).await;
    home.write(NAS, "docs/text", "text");
    sync_both_ways(&home, false).await;
    home.wait_for_file("docs/text", "text").await;
    home.machines.kill(NAS).await;
    home.machines.move_to(PI, 1);
    for machine in [DESK, PI] {
        Mounted::on(&home.on(machine)).await.write(&format!("docs/{machine}"), "mine").await.unwrap();
    }
    sleep(Duration::from_secs(120)).await;
    home.machines.move_to(PI, 0);
    let read = async |on, of| home.on(on).http(Login::Drive, &format!("GET /dav/docs/{of}"), "").await;
    let is_merged = async || {
        for machine in [DESK, PI] {
            assert_eq!(read(machine, machine).await.unwrap(), "mine");
        }
        read(DESK, PI).await.is_ok() && read(PI, DESK).await.is_ok()
    };
    until("the heads are merged", is_merged).await;
}

#[tokio::test(start_paused = true)]
async fn open_file_that_another_writer_changes_is_saved_as_one_copy() {
    for (file_name, between) in [("text", "between"), ("new", "between"), ("text", "text")] {
        let home = Household::found(1).await;
        home.save(NAS, "docs", "text").await;
        let client = home.on(NAS);
        let mounted = Mounted::on(&client).await;
        let path = format!("docs/{file_name}");
        let file = mounted.open(&path, OpenMode::Write).await.unwrap();
        for (offset, text) in [(0, "first"), (5, " second")] {
            client.http(Login::Drive, &format!("PUT /dav/{path}"), between).await.unwrap();
            mounted.tree.write(file, offset, text.into()).await.unwrap();
            mounted.tree.save(file).await.unwrap();
        }
        mounted.tree.close_file(file, true).await.unwrap();
        let mut files = Vec::new();
        for name in client.tree("docs").await.unwrap().into_keys().filter(|name| name.starts_with(file_name)) {
            let is_copy = name.starts_with(&format!("{file_name} (conflicted copy nas "));
            files.push((is_copy, client.cat(&format!("docs/{name}")).await.unwrap()));
        }
        assert_eq!(files, [(false, between.to_owned()), (true, "first second".to_owned())], "{file_name} {between}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_side_of_a_conflicted_copy_is_kept_by_its_machine() {
    for machine in ["nas", "desk"] {
        let mut home = Household::found(2).await;
        home.save(NAS, "docs", "text").await;
        home.wait_for_file("docs/text", "text").await;
        let mounted = Mounted::on(&home.on(DESK)).await;
        let file = mounted.open("docs/text", OpenMode::Write).await.unwrap();
        home.save(NAS, "docs", "nas").await;
        home.wait_for_file("docs/text", "nas").await;
        mounted.rewrite(file, "desk").await.unwrap();
        crate::advice::run(&mut home, DESK, &format!("conflicts docs/text --keep {machine}")).await;
        home.wait_for_file("docs/text", machine).await;
    }
}

#[tokio::test(start_paused = true)]
async fn machine_without_capacity_makes_a_name_offline_and_at_once() {
    let mut home = Household::found(3).await;
    home.restart_with(PI, |settings| settings.capacity_bytes = Some(0)).await;
    let mounted = Mounted::on(&home.on(PI)).await;
    home.machines.move_to(PI, 1);
    for name in ["empty", "new"] {
        timeout(Duration::from_secs(2), mounted.mkdir(name)).await.expect("it ends in simulated time").unwrap();
    }
    mounted.write("new/text", "text").await.unwrap();
    home.machines.move_to(PI, 0);
    home.wait_for_file("new/text", "text").await;
    until("the empty name has its copies", async || home.stat(NAS, "empty").await.1 == 2).await;
}

#[tokio::test(start_paused = true)]
async fn open_database_takes_no_log_after_another_machine_has_changed_it() {
    for log in ["docs/app.db-wal", "docs/app.db-journal"] {
        let home = Household::found(2).await;
        home.write(NAS, "docs/app.db", &lines(1024));
        sync_both_ways(&home, false).await;
        let mounted = Mounted::on(&home.on(DESK)).await;
        let database = mounted.open("docs/app.db", OpenMode::Write).await.unwrap();
        home.write(NAS, "docs/app.db", &lines(2048));
        sync_both_ways(&home, false).await;
        home.wait_for_file("docs/app.db", &lines(2048)).await;
        let file = mounted.open(log, OpenMode::Write).await.unwrap();
        let fault = mounted.tree.write(file, 0, "pages".into()).await.unwrap_err();
        assert!(fault.explanation().unwrap().contains("app.db was changed elsewhere"), "{fault:?}");
        mounted.tree.close_file(database, true).await.unwrap();
        mounted.open("docs/app.db", OpenMode::Write).await.unwrap();
        mounted.tree.write(file, 0, "pages".into()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn unsaved_log_stays_with_the_database_that_it_was_written_for() {
    for closes_database_first in [false, true] {
        let home = Household::found(2).await;
        home.write(NAS, "docs/app.db", &lines(1024));
        sync_both_ways(&home, false).await;
        let mounted = Mounted::on(&home.on(DESK)).await;
        let database = mounted.open("docs/app.db", OpenMode::Write).await.unwrap();
        let log = mounted.open("docs/app.db-wal", OpenMode::Write).await.unwrap();
        mounted.tree.write(log, 0, "pages".into()).await.unwrap();
        home.write(NAS, "docs/app.db", &lines(2048));
        sync_both_ways(&home, false).await;
        home.wait_for_file("docs/app.db", &lines(2048)).await;
        let [first, second] = if closes_database_first { [database, log] } else { [log, database] };
        let fault = mounted.tree.close_file(first, true).await.unwrap_err();
        assert!(fault.explanation().unwrap().contains("were saved as app (rescued).db"), "{fault:?}");
        mounted.tree.close_file(second, true).await.unwrap();
        home.wait_for_file("docs/app (rescued).db", &lines(1024)).await;
        home.wait_for_file("docs/app (rescued).db-wal", "pages").await;
        assert!(home.on(DESK).cat("docs/app.db-wal").await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn transaction_fails_if_its_database_changes_before_the_commit() {
    for was_saved in [false, true] {
        let home = Household::found(2).await;
        home.write(NAS, "docs/app.db", &lines(1024));
        sync_both_ways(&home, false).await;
        let mounted = Mounted::on(&home.on(DESK)).await;
        mounted.open("docs/app.db", OpenMode::Write).await.unwrap();
        let journal = mounted.open("docs/app.db-journal", OpenMode::Write).await.unwrap();
        mounted.tree.write(journal, 0, "head".into()).await.unwrap();
        if was_saved {
            mounted.tree.save(journal).await.unwrap();
            home.wait_for_file("docs/app.db-journal", "head").await;
            sync_both_ways(&home, false).await;
        }
        mounted.tree.write(journal, 4, "pages".into()).await.unwrap();
        home.write(NAS, "docs/app.db", &lines(2048));
        sync_both_ways(&home, false).await;
        home.wait_for_file("docs/app.db", &lines(2048)).await;
        let fault = mounted.tree.save(journal).await.unwrap_err();
        assert!(fault.explanation().unwrap().contains("app.db was changed elsewhere"), "{fault:?}");
        mounted.tree.close_file(journal, true).await.unwrap();
        assert!(!home.on(DESK).cat("docs/app.db-journal").await.unwrap_or_default().contains("pages"));
    }
}

#[tokio::test(start_paused = true)]
async fn log_that_cannot_be_rescued_joins_no_other_database() {
    let mut home = Household::found(2).await;
    home.write(NAS, "docs/app.db", &lines(1024));
    sync_both_ways(&home, false).await;
    let mounted = Mounted::on(&home.on(DESK)).await;
    let database = mounted.open("docs/app.db", OpenMode::Write).await.unwrap();
    let log = mounted.open("docs/app.db-wal", OpenMode::Write).await.unwrap();
    mounted.tree.write(log, 0, "pages".into()).await.unwrap();
    home.write(NAS, "docs/app.db", &lines(2048));
    sync_both_ways(&home, false).await;
    home.wait_for_file("docs/app.db", &lines(2048)).await;
    home.machines.set_full(DESK, true);
    mounted.tree.close_file(database, true).await.unwrap_err();
    home.machines.set_full(DESK, false);
    mounted.tree.close_file(log, true).await.unwrap();
    assert!(home.on(DESK).cat("docs/app.db-wal").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn open_log_is_saved_within_a_minute_and_its_removed_directory_returns_private() {
    let home = Household::found(2).await;
    home.write(NAS, "docs/own/log", "one");
    sync_both_ways(&home, false).await;
    let mounted = Mounted::on(&home.on(DESK)).await;
    let log = mounted.open("docs/own/log", OpenMode::Write).await.unwrap();
    home.rm(DESK, "docs/own").await;
    mounted.tree.write(log, 3, " two".into()).await.unwrap();
    let minute = std::time::Duration::from_secs(60);
    tokio::time::timeout(minute, mounted.tree.write_back(&|_| {})).await.unwrap_err();
    home.wait_for_file("docs/own/log", "one two").await;
    let top = home.on(NAS).node.fs().view_entry("docs").await.unwrap();
    assert_eq!(top.view.lookup(&["own".to_owned()]).await.unwrap().unwrap().annotation.metadata.mode, Some(0o700));
}

#[tokio::test(start_paused = true)]
async fn repeated_lookups_do_not_change_what_a_folder_lists() {
    let home = Household::found(1).await;
    home.save(NAS, "docs", "text").await;
    let mounted = Mounted::on(&home.on(NAS)).await;
    let list = async |path: &str| {
        let mut names = Vec::new();
        let mut add = |name: &str, _| {
            names.push(name.to_owned());
            true
        };
        mounted.tree.read_directory(mounted.find(path).await.unwrap(), 1, 0, &mut add).await.unwrap();
        names.split_off(2)
    };
    let versions = list("docs/.versions").await;
    for _ in 0..20 {
        mounted.find(&format!("docs/.versions/{}/text", versions[0])).await.unwrap();
    }
    assert_eq!(list("docs/.versions").await, versions);
    assert_eq!(list("docs").await, ["text"]);
    home.put(NAS, "docs/new", "new").await;
    assert_eq!(list("docs").await, ["new", "text"]);
}
