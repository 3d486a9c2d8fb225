//! Tests the invariants of the file system (`docs/dev/file-system.md`) that need no real daemon. The other invariants
//! are tested in `daemons/invariants.rs`.

use p2p_node::api::commands::{edit::MkdirRequest, release::ReleaseRequest};
use serde_json::json;

use crate::{
    client::Login,
    household::{DESK, Household, NAS, until},
};

/// A machine with an outdated view must not revert newer changes.
#[tokio::test(start_paused = true)]
async fn a_restored_machine_applies_its_writes_to_the_real_head() {
    let mut home = Household::found(2).await;
    for name in ["docs", "drive"] {
        home.on(NAS).command::<MkdirRequest>(json!({ "references": [name] })).await.expect("it is made");
    }
    home.restic_init(NAS).await;
    let image = home.machines.image(NAS);
    let snapshot = home.restic_save(NAS, "snapshots", "tuesday").await;
    home.put(NAS, "docs/tuesday", "t").await;
    home.on(NAS).http(Login::Drive, "PUT /dav/drive/tuesday", "t").await.expect("it is written");
    assert_eq!(home.on(NAS).cat("drive/tuesday").await.expect("it is there"), "t");
    home.wait_for_file("drive/tuesday", "t").await;

    home.machines.replace_disk(NAS, image).await;
    home.machines.kill(DESK).await;
    home.machines.start(NAS).await;
    let nas = home.on(NAS);
    let versions = async || nas.history("backup").await.expect("it exists").len();
    let before = versions().await;
    home.restic_save(NAS, "locks", "a lock").await;
    assert_eq!(versions().await, before, "a lock makes no version");
    home.put(NAS, "docs/friday", "f").await;
    home.put(NAS, "docs/saturday", "s").await;
    nas.http(Login::Drive, "PUT /dav/drive/friday", "f").await.expect("it is written");
    assert_eq!(nas.cat("drive/friday").await.expect("it is there"), "f");

    home.machines.start(DESK).await;
    for (file, content) in [("docs/friday", "f"), ("docs/saturday", "s"), ("drive/friday", "f")] {
        home.wait_for_file(file, content).await;
    }
    for client in home.all() {
        until("no name has a conflict", async || client.ls().await.iter().all(|name| name.others.is_empty())).await;
    }
    for (file, content) in [("docs/tuesday", "t"), ("drive/tuesday", "t"), (&snapshot, "tuesday")] {
        home.wait_for_file(file, content).await;
    }
}

/// After the retention count is lowered, another machine's versions are freed only after that machine's trash period.
#[tokio::test(start_paused = true)]
async fn a_lowered_count_spares_the_versions_of_another_machine() {
    let home = Household::found(2).await;
    for number in 1..=4 {
        home.save(NAS, "docs", &number.to_string()).await;
    }
    home.check_out(DESK, "docs").await;
    home.write(DESK, "docs/text", "5");
    home.add(DESK, "docs", json!({ "name": "docs", "keep": 1 })).await;
    home.check_out(NAS, "docs").await;
    home.save(NAS, "docs", "6").await;
    assert_eq!(home.on(NAS).cat("docs@1/text").await.expect("it is retained"), "1");
}

/// restic keeps its own history, so earlier versions of a repository are not retained.
#[tokio::test(start_paused = true)]
async fn what_restic_deletes_is_freed_without_a_further_write() {
    let home = Household::found(3).await;
    let nas = home.on(NAS);
    home.restic_init(NAS).await;
    let pack = home.restic_save(NAS, "data", &"x".repeat(300_000)).await;
    home.restic_save(NAS, "index", "index").await;
    assert!(nas.status().await.bytes > 300_000);
    nas.http(Login::Restic, &format!("DELETE /restic/{pack}"), "").await.expect("it is deleted");
    until("the pack is freed", async || nas.status().await.bytes < 100_000).await;
}

/// The last save of a machine that lost power is still published when it returns, but does not claim the name again.
#[tokio::test(start_paused = true)]
async fn a_returning_machine_does_not_take_a_released_drive_back() {
    for (is_in_use, starts_alone) in [(true, false), (true, true), (false, false)] {
        let mut home = Household::found(3).await;
        let save = async |home: &Household, machine, file: &str| {
            home.on(machine).http(Login::Drive, &format!("PUT /dav/work/{file}"), "text").await
        };
        home.on(NAS).command::<MkdirRequest>(json!({ "references": ["work"] })).await.expect("it is made");
        save(&home, NAS, "first").await.expect("it is written");
        home.wait_for_file("work/first", "text").await;
        save(&home, NAS, "last").await.expect("it is written");
        home.machines.kill(NAS).await;
        // Timestamps come from the real clock and have millisecond resolution, so sleep in real time.
        std::thread::sleep(std::time::Duration::from_millis(5));
        home.on(DESK).command::<ReleaseRequest>(json!({ "reference": "work" })).await.expect("it is released");
        if is_in_use {
            save(&home, DESK, "second").await.expect("it is written");
            home.on(DESK).cat("work/second").await.expect("it is published");
        }

        home.machines.move_to(NAS, usize::from(starts_alone));
        home.machines.start(NAS).await;
        until("the save is published", async || home.on(NAS).status().await.unpublished.writes == 0).await;
        home.machines.move_to(NAS, 0);
        home.wait_for_file("work/last", "text").await;
        save(&home, DESK, "third").await.expect("the machine in use goes on");
        home.wait_for_file("work/third", "text").await;
        assert_eq!(save(&home, NAS, "fourth").await.expect_err("desk is the writer").status, Some(403));
    }
}
