//! Tests unreadable local records on complete nodes. Such a record must be reported, and no data may be freed because
//! of it until the user gives it up.

use std::{collections::BTreeSet, fs, path::PathBuf, time::Duration};

use p2p_node::{
    api::commands::{
        backup::{BackupAddRequest, BackupRmRequest, BackupRunRequest},
        pin::PinRequest,
        status::DismissRequest,
        sync::SyncStartRequest,
    },
    daemon::health::FindingKind,
    store::RecordKind,
};
use p2p_tests::nodes::follower::Follower;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    client::Login,
    household::{DESK, Household, NAS, until},
};

const NOISE: &str = "?";
/// Several trash periods, and many more grace periods.
const LONG: Duration = Duration::from_secs(600);

/// Restarts the NAS with all records of these kinds overwritten with garbage, and returns their number.
async fn spoil(home: &mut Household, kinds: &[RecordKind]) -> usize {
    let store = home.machines.store(NAS);
    let mut changes = Vec::new();
    for kind in kinds {
        let records = store.records(kind.prefix().as_bytes(), None, 1000).expect("it reads");
        assert!(!records.is_empty(), "no record of {kind:?}");
        changes.extend(records.into_iter().map(|(key, _)| (key, Some(NOISE.into()))));
    }
    let count = changes.len();
    store.change_records(changes).await.expect("it writes");
    home.restart_with(NAS, |_| ()).await;
    count
}

async fn unreadable(home: &Household) -> BTreeSet<String> {
    home.on(NAS).status().await.unreadable_records.into_iter().map(|line| line.place).collect()
}

async fn follow_advice(home: &mut Household) {
    Follower::new(&mut home.machines, NAS).choosing("--set-aside").cure(FindingKind::RecordsUnreadable).await;
}

fn data_file(home: &Household, name: &str) -> PathBuf {
    home.on(NAS).node.data_dir().join(name)
}

fn read(home: &Household, name: &str) -> String {
    fs::read_to_string(data_file(home, name)).expect("a file")
}

async fn assert_stays_until_given_up(home: &mut Household, chunk: String) {
    // Dismissing must not give up the record, because it is the remedy for other findings, which do not warn of that
    // loss.
    home.on(NAS).command::<DismissRequest>(json!({})).await.expect("it runs");
    sleep(LONG).await;
    assert!(home.stored(NAS).await.contains(&chunk));
    assert!(!home.on(NAS).is_safe().await);
    follow_advice(home).await;
    home.wait_until_freed(&[chunk]).await;
}

#[tokio::test(start_paused = true)]
async fn files_of_an_unreadable_pin_stay() {
    let mut home = Household::found(2).await;
    let root = home.save(DESK, "docs", "pinned").await;
    home.wait_for_file("docs/text", "pinned").await;
    home.on(NAS).command::<PinRequest>(json!({ "reference": root })).await.expect("it is pinned");
    home.rm_now(DESK, "docs").await;
    spoil(&mut home, &[RecordKind::Pin]).await;
    let is_told = async || home.on(DESK).status().await.alerts.iter().any(|alert| alert.message.contains("of a pin"));
    until("the other machine has the alert", is_told).await;
    assert_eq!(home.on(DESK).status().await.unreadable_records, []);
    assert_stays_until_given_up(&mut home, root).await;
}

#[tokio::test(start_paused = true)]
async fn files_of_an_unreadable_publication_stay() {
    let mut home = Household::found(1).await;
    let root = home.save(NAS, "docs", "the only copy").await;
    spoil(&mut home, &[RecordKind::Publication]).await;
    assert_stays_until_given_up(&mut home, root).await;
}

#[tokio::test(start_paused = true)]
async fn archive_keeps_a_removed_version_whose_record_is_unreadable() {
    let mut home = Household::found(2).await;
    home.restart_with(NAS, |settings| settings.archive = Some(true)).await;
    let root = home.save(DESK, "docs", "archived").await;
    let store = home.machines.store(NAS);
    until("it is archived", async || !store.records(b"archive/version/", None, 1).expect("it reads").is_empty()).await;
    home.rm_now(DESK, "docs").await;
    until("the archive knows of the removal", async || home.on(NAS).ls().await.is_empty()).await;
    spoil(&mut home, &[RecordKind::Archived]).await;
    assert_stays_until_given_up(&mut home, root).await;
}

#[tokio::test(start_paused = true)]
async fn acknowledged_write_stays_while_its_record_is_unreadable() {
    let mut home = Household::found(1).await;
    home.save(NAS, "docs", "first").await;
    let before = home.stored(NAS).await;
    home.on(NAS).http(Login::Drive, "PUT /dav/docs/new", "new".repeat(1000)).await.expect("it is written");
    spoil(&mut home, &[RecordKind::Journal]).await;
    let written = home.stored(NAS).await.difference(&before).next().expect("a new chunk").clone();
    assert_stays_until_given_up(&mut home, written).await;
}

#[tokio::test(start_paused = true)]
async fn saves_go_on_and_drop_no_version_while_the_periods_are_unreadable() {
    let mut home = Household::found(1).await;
    home.save(NAS, "docs", "first").await;
    home.put(NAS, "docs/edit", "edit").await;
    spoil(&mut home, &[RecordKind::Retention]).await;
    home.check_out(NAS, "docs").await;
    for number in 0..12 {
        home.save(NAS, "docs", &"n".repeat(number + 1)).await;
    }
    assert_eq!(home.on(NAS).history("docs").await.expect("it exists").len(), 14);
    follow_advice(&mut home).await;
}

#[tokio::test(start_paused = true)]
async fn folder_does_not_begin_again_without_its_unreadable_patterns() {
    let mut home = Household::found(1).await;
    home.write(NAS, "docs/text", "text");
    home.write(NAS, "docs/private", "private");
    let path = home.machines.home(NAS, "docs");
    let request = |options| json!({ "path": path, "options": options, "confirm": false, "replace": false });
    let excluding = request(json!({ "exclude": ["private"] }));
    home.on(NAS).command::<SyncStartRequest>(excluding.clone()).await.expect("it is synced");
    spoil(&mut home, &[RecordKind::OneWayFolder]).await;
    let refusal = home.on(NAS).command::<SyncStartRequest>(request(json!({}))).await.expect_err("it is refused");
    assert!(refusal.message.contains("cannot read its record of a synced folder"), "{refusal:?}");

    follow_advice(&mut home).await;
    home.on(NAS).command::<SyncStartRequest>(excluding).await.expect("it is synced");
    assert!(home.on(NAS).cat("docs/private").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn machine_works_on_without_its_bookkeeping_and_loses_none_of_the_bytes() {
    use RecordKind::{Confirmed, FolderBase, IdentityPlace, LogOrigin, Member, Publication, TrashTimer};

    let mut home = Household::found(2).await;
    home.save(NAS, "docs", "first").await;
    home.write(NAS, "old", "old");
    home.rm(NAS, &home.add(NAS, "old", json!({})).await).await;
    let store = home.machines.store(NAS);
    until("the trash has a timer", async || !store.records(b"trash/", None, 1).expect("it reads").is_empty()).await;
    let kinds = [Confirmed, FolderBase, IdentityPlace, LogOrigin, Member, Publication, TrashTimer];
    let spoiled = spoil(&mut home, &kinds).await;

    home.wait_for_file("docs/text", "first").await;
    // Nothing shows any more that this directory wrote the version, or that the folder is based on it.
    home.save(NAS, "docs", "second").await;
    assert_eq!(home.on(NAS).cat("docs/text").await.expect("it exists"), "first");
    home.add(NAS, "docs", json!({ "name": "docs", "replace": true })).await;
    home.wait_for_file("docs/text", "second").await;
    home.wait_for_empty_trash().await;
    home.restart_with(NAS, |_| ()).await;
    assert_eq!(unreadable(&home).await, kinds.map(|kind| kind.prefix().to_owned()).into());
    follow_advice(&mut home).await;
    assert_eq!(read(&home, "unreadable-1-records.txt").matches(" 3f\n").count(), spoiled);
}

async fn add_backup(home: &Household) {
    home.save(NAS, "docs", "text").await;
    let location = json!({ "target": home.machines.home(NAS, "usb"), "directory": "/" });
    let request = json!({ "name": "usb", "location": location, "choices": { "only": [] } });
    home.on(NAS).command::<BackupAddRequest>(request).await.expect("it is added");
    // The backup runs twice, because a scheduled run may be queued behind the first run, and its thread would outlive a
    // simulated kill.
    for _ in 0..2 {
        home.on(NAS).command::<BackupRunRequest>(json!({ "name": "usb" })).await.expect("it runs");
    }
}

/// Restarts the NAS with these files of its data directory overwritten with garbage.
async fn spoil_files(home: &mut Household, names: &[&str]) {
    let paths: Vec<_> = names.iter().map(|name| data_file(home, name)).collect();
    home.machines.kill(NAS).await;
    for path in &paths {
        fs::write(path, NOISE).expect("a writable directory");
    }
    home.machines.start(NAS).await;
    assert_eq!(unreadable(home).await, paths.iter().map(|path| path.display().to_string()).collect());
}

#[tokio::test(start_paused = true)]
async fn unreadable_state_files_are_not_overwritten() {
    let mut home = Household::found(1).await;
    add_backup(&home).await;
    let names = ["monitor.json", "logins.json", "shares.json", "backups/usb/state.json"];
    spoil_files(&mut home, &names).await;
    home.on(NAS).command::<BackupRunRequest>(json!({ "name": "usb" })).await.expect("it runs");
    let link = home.on(NAS).share("docs/text").await.expect("it is shared");
    sleep(LONG).await;
    assert_eq!(names.map(|name| read(&home, name)), [NOISE; 4]);

    follow_advice(&mut home).await;
    assert_eq!(read(&home, "unreadable-1-logins.json"), NOISE);
    home.restart_with(NAS, |_| ()).await;
    assert!(unreadable(&home).await.is_empty());
    assert_eq!(home.on(NAS).download(&link).await.expect("the link was saved"), "text");
}

#[tokio::test(start_paused = true)]
async fn unreadable_settings_of_a_backup_outlast_its_end() {
    let mut home = Household::found(1).await;
    add_backup(&home).await;
    spoil_files(&mut home, &["backups/usb/settings.json"]).await;
    follow_advice(&mut home).await;
    assert!(home.on(NAS).status().await.backups.is_empty());

    spoil_files(&mut home, &["backups/usb/settings.json"]).await;
    home.on(NAS).command::<BackupRmRequest>(json!({ "name": "usb" })).await.expect("it is removed");
    assert!(unreadable(&home).await.is_empty());
    assert_eq!(read(&home, "unreadable-2-settings.json"), NOISE);
}

#[tokio::test(start_paused = true)]
async fn backup_whose_settings_have_vanished_is_reported() {
    let mut home = Household::found(1).await;
    add_backup(&home).await;
    home.on(NAS).command::<BackupRunRequest>(json!({ "name": "usb" })).await.expect("it runs");
    fs::remove_file(data_file(&home, "backups/usb/settings.json")).expect("it is there");
    home.restart_with(NAS, |_| ()).await;
    follow_advice(&mut home).await;
    home.restart_with(NAS, |_| ()).await;
    assert!(unreadable(&home).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn backups_that_cannot_be_listed_are_reported() {
    let mut home = Household::found(1).await;
    spoil_files(&mut home, &["backups"]).await;
    follow_advice(&mut home).await;
    add_backup(&home).await;
}
