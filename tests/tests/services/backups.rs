//! Tests which data a backup run includes, and which snapshots remain after pruning, on a paused clock.

use std::{fs, path::Path, time::Duration};

use p2p_node::{
    api::commands::{
        backup::{BackupAddRequest, BackupPruneRequest, BackupRunRequest, BackupVerifyRequest},
        edit::MvRequest,
    },
    daemon::health::FindingKind,
};
use p2p_tests::{
    nodes::{clock::fast_forward, follower::Follower},
    process::{fixture::copy_quick_repository, tree},
};
use serde_json::{Value, json};

use crate::{
    household::{Household, NAS},
    machines::files_below,
};

const MIB: u64 = 1 << 20;
const DAY: Duration = Duration::from_secs(86_400);

fn usb() -> Value {
    json!({ "name": "usb" })
}

/// Rewrites `docs/draft`, the only file in `docs` that changes, and runs the backup.
async fn back_up(home: &Household, seed: u64, bytes: u64) {
    tree::write_random(&home.machines.home(NAS, "docs/draft"), seed, bytes);
    home.add(NAS, "docs", json!({ "name": "docs" })).await;
    home.on(NAS).command::<BackupRunRequest>(usb()).await.expect("it runs");
}

/// Advances the clock by a day, runs the backup, and returns the number of remaining snapshots.
async fn snapshots_tomorrow(home: &Household) -> usize {
    fast_forward(DAY + DAY / 24).await;
    home.on(NAS).command::<BackupRunRequest>(usb()).await.expect("it runs");
    snapshots(home)
}

fn snapshots(home: &Household) -> usize {
    fs::read_dir(home.machines.home(NAS, "usb/snapshots")).expect("a repository").count()
}

#[tokio::test(start_paused = true)]
async fn pruning_frees_a_little_by_itself_and_leaves_much_to_a_person() {
    let home = Household::found(1).await;
    let client = home.on(NAS);
    tree::write_random(&home.write(NAS, "docs/film", ""), 1, MIB);
    add_quick_backup(&home, &[]).await;
    for seed in 2..6 {
        back_up(&home, seed, 1000).await;
    }
    assert_eq!(snapshots(&home), 4);
    // The test uses the real date. If it has run across midnight, the last snapshot of both days is kept.
    let pruned = snapshots_tomorrow(&home).await;
    assert!((1..=2).contains(&pruned), "{pruned}");

    for seed in 6..10 {
        back_up(&home, seed, MIB).await;
    }
    let waiting = snapshots(&home);
    assert_eq!(snapshots_tomorrow(&home).await, waiting);
    assert!(client.status().await.backups[0].prunable_bytes > Some(2 * MIB));
    client.command::<BackupPruneRequest>(json!({ "name": "usb", "dry_run": false })).await.expect("it is pruned");
    assert!((1..=2).contains(&snapshots(&home)));
    assert_eq!(client.status().await.backups[0].prunable_bytes, None);
    assert_eq!(client.command::<BackupVerifyRequest>(usb()).await.expect("it is whole")[0].compared_files, 2);
}

/// Returns a machine whose backup `usb` has snapshots to prune, and a stale lock left by a restic process on the host
/// `air`.
async fn with_stale_lock() -> Household {
    let home = Household::found(1).await;
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/locked-repository");
    for file in files_below(&fixture) {
        let inside = file.strip_prefix(&fixture).unwrap().display();
        fs::copy(&file, home.write(NAS, &format!("usb/{inside}"), "")).unwrap();
    }
    tree::write_random(&home.write(NAS, "docs/film", ""), 1, MIB);
    let location = json!({ "target": home.machines.home(NAS, "usb"), "directory": "/", "password": "secret" });
    let request = json!({ "name": "usb", "location": location, "choices": { "every": 30 * DAY, "only": [] } });
    home.on(NAS).command::<BackupAddRequest>(request).await.expect("it is added");
    for seed in 2..6 {
        back_up(&home, seed, 1000).await;
    }
    assert_eq!(snapshots_tomorrow(&home).await, 4);
    home
}

#[tokio::test(start_paused = true)]
async fn pruning_waits_for_a_stale_lock_and_a_prune_deletes_it() {
    let mut home = with_stale_lock().await;
    let client = home.on(NAS);
    let locks = home.machines.home(NAS, "usb/locks");
    assert_eq!(client.status().await.backups[0].stale_lock.as_deref(), Some("air"));
    client.command::<BackupPruneRequest>(json!({ "name": "usb", "dry_run": true })).await.expect("it only reads");
    assert_eq!(files_below(&locks).len(), 1);
    Follower::new(&mut home.machines, NAS).cure(FindingKind::BackupLocked).await;
    assert_eq!(files_below(&locks).len(), 0);
    assert!((1..=2).contains(&snapshots(&home)));
    assert_eq!(client.status().await.backups[0].stale_lock, None);
}

async fn add_backup(home: &Household, only: &[&str]) {
    add_quick_backup(home, only).await;
    home.on(NAS).command::<BackupRunRequest>(usb()).await.expect("it runs");
}

async fn add_quick_backup(home: &Household, only: &[&str]) {
    let target = home.machines.home(NAS, "usb");
    copy_quick_repository("red", &target);
    let location = json!({ "target": target, "directory": "/", "password": "secret" });
    let request = json!({ "name": "usb", "location": location, "choices": { "every": 30 * DAY, "only": only } });
    home.on(NAS).command::<BackupAddRequest>(request).await.expect("it is added");
}

#[tokio::test(start_paused = true)]
async fn a_vanished_snapshot_is_reported_and_outlasts_pruning() {
    let mut home = Household::found(1).await;
    let client = home.on(NAS);
    tree::write_random(&home.write(NAS, "docs/film", ""), 1, MIB);
    add_backup(&home, &[]).await;
    back_up(&home, 2, 1000).await;
    let first = files_below(&home.machines.home(NAS, "usb/snapshots")).remove(0);
    for seed in 3..6 {
        back_up(&home, seed, 1000).await;
    }
    fs::remove_file(&first).unwrap();
    assert_eq!(snapshots_tomorrow(&home).await, 3);
    let warnings = async || client.command::<BackupVerifyRequest>(usb()).await.unwrap().remove(0).warnings.concat();
    let warning = warnings().await;
    let (_, rest) = warning.split_once("copy the files in ").expect(&warning);
    fs::copy(Path::new(rest.split_once(" into ").unwrap().0).join(first.file_name().unwrap()), &first).unwrap();
    assert_eq!(warnings().await, "");

    fs::remove_file(&first).unwrap();
    client.command::<BackupRunRequest>(usb()).await.unwrap();
    Follower::new(&mut home.machines, NAS).choosing("restic removed").cure(FindingKind::BackupDamaged).await;
    assert_eq!(warnings().await, "");
}

#[tokio::test(start_paused = true)]
async fn a_prune_keeps_a_chosen_folder_that_was_moved_into_another() {
    let home = Household::found(1).await;
    home.save(NAS, "taxes", "2026").await;
    home.save(NAS, "papers", "letter").await;
    add_backup(&home, &["taxes"]).await;
    home.on(NAS).command::<MvRequest>(json!({ "sources": ["taxes"], "destination": "papers/taxes" })).await.unwrap();
    home.on(NAS).command::<BackupPruneRequest>(json!({ "name": "usb", "dry_run": false })).await.unwrap();
    assert_eq!(snapshots(&home), 1);
    home.save(NAS, "taxes", "2027").await;
    home.on(NAS).command::<BackupRunRequest>(usb()).await.unwrap();
    home.on(NAS).command::<BackupPruneRequest>(json!({ "name": "usb", "dry_run": false })).await.unwrap();
    assert_eq!(snapshots(&home), 2, "a namesake ends no history");
}

#[tokio::test(start_paused = true)]
async fn a_choice_follows_a_rename_until_it_is_given_again() {
    let home = Household::found(1).await;
    home.save(NAS, "shared", "first").await;
    add_backup(&home, &["shared"]).await;
    home.on(NAS).command::<MvRequest>(json!({ "sources": ["shared"], "destination": "private" })).await.unwrap();
    home.save(NAS, "shared", "second").await;
    let run = async || home.on(NAS).command::<BackupRunRequest>(usb()).await.unwrap().remove(0);
    assert!(json!(run().await.backup).to_string().contains("private"));
    add_backup(&home, &["shared"]).await;
    home.put(NAS, "private/diary", "secret").await;
    assert_eq!(run().await.snapshots, 0);
}

#[tokio::test(start_paused = true)]
async fn a_run_saves_the_synced_folders_first_or_names_them() {
    for two_way in [false, true] {
        let home = Household::found(1).await;
        home.sh(NAS, "put a 0");
        home.sync_with(NAS, json!({ "two_way": two_way })).await.unwrap();
        add_backup(&home, &[]).await;
        let run = async || home.on(NAS).command::<BackupRunRequest>(usb()).await.unwrap().remove(0);
        home.sh(NAS, "put holiday/photo 1");
        let report = run().await;
        assert!(report.snapshots == 1 && report.warnings.is_empty(), "{report:?}");
        home.sync_with(NAS, json!({ "two_way": two_way, "paused": true })).await.unwrap();
        assert!(run().await.warnings.concat().contains("docs: paused"));
    }
}
