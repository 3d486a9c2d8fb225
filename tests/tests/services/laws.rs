//! Laws of the file system (`docs/dev/file-system.md`) that need no process. `daemons/laws.rs` has the others.

use p2p_node::api::commands::edit::MkdirRequest;
use serde_json::json;

use crate::{
    client::Login,
    household::{DESK, Household, NAS, until},
};

/// Law 4: a machine that was behind sets nothing back.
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

/// Law 6: a lowered retention frees another machine's versions only after that machine's trash period.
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

/// Law 7: restic keeps its own history.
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
