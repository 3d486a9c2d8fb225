//! Tests that a synced folder belongs to one network, and is merged with an unrelated folder of the same name only
//! after the user confirms.

use std::fs;

use p2p_node::{api::commands::network::RotateRequest, report::SyncState};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::MERGE_TIME;
use crate::household::{DESK, Household, NAS, PI};

/// Removes the record of its network from the settings of the desk's folder, as release 0.3 does.
fn unmark(home: &Household) {
    let file = home.docs(DESK).join(".p2p-sync/settings");
    let mut settings: Value = serde_json::from_slice(&fs::read(&file).expect("it exists")).expect("JSON");
    settings.as_object_mut().and_then(|fields| fields.remove("network")).expect("it is marked");
    fs::write(file, settings.to_string()).expect("a writable file");
}

#[tokio::test(start_paused = true)]
async fn a_second_network_is_refused_until_it_takes_the_folder_over() {
    let home = Household::two_way("put a 0").await;
    let club = Household::found(2).await;
    let path = home.docs(DESK);
    for name in ["docs", "other"] {
        let refusal = club.sync_with(DESK, json!({ "path": path, "name": name, "yes": true })).await;
        assert!(refusal.expect_err("it is refused").message.contains("is synced with another network"));
    }
    home.change(DESK, "put a 1").await;
    sleep(MERGE_TIME).await;
    assert_eq!(home.stored_docs().await, "a=1");
    assert!(club.on(NAS).ls().await.is_empty());

    home.pause_docs(DESK).await;
    let line = club.sync_with(DESK, json!({ "path": path, "confirm": true, "two_way": false })).await;
    assert_eq!((line.expect("it is taken").state, &*club.stored_docs().await), (SyncState::InStep, "a=1"));
    club.sync_with(DESK, json!({ "path": path, "paused": true })).await.expect("it is paused");
    home.sh(DESK, "put b 2");
    home.sync_with(DESK, json!({ "paused": false })).await.expect_err("it is the club's");
    assert_eq!(home.stored_docs().await, "a=1");

    // The folder's record no longer refers to this network, so the merge needs a separate confirmation.
    home.sync_with(DESK, json!({ "confirm": true, "yes": true })).await.expect("it is taken back");
    assert_eq!(home.stored_docs().await, "a=1 b=2");
}

#[tokio::test(start_paused = true)]
async fn an_unmarked_folder_takes_the_network_that_resumes_it_and_goes_on_in_no_other() {
    let mut home = Household::two_way("put a 0").await;
    home.machines.kill(DESK).await;
    unmark(&home);
    let mut club = Household::found(2).await;
    let line = club.sync_with(DESK, json!({ "path": home.docs(DESK) })).await.expect("it asks");
    assert_eq!(line.state, SyncState::Waiting);
    club.restart_with(DESK, |_| ()).await;
    sleep(2 * MERGE_TIME).await;
    assert!(club.on(NAS).ls().await.is_empty());

    club.machines.kill(DESK).await;
    home.machines.start(DESK).await;
    home.change(DESK, "put a 1").await;
    assert_eq!(home.stored_docs().await, "a=1");
    club.machines.start(DESK).await;
    let refusal = club.sync_with(DESK, json!({ "path": home.docs(DESK) })).await.expect_err("it is marked now");
    assert!(refusal.message.contains("another network"), "{refusal:?}");
}

#[tokio::test(start_paused = true)]
async fn a_folder_keeps_its_network_through_a_new_key() {
    let mut home = Household::two_way("put a 0").await;
    home.stop_docs(DESK).await;
    let recovery = fs::read_to_string(home.machines.settings(NAS).data_dir.join("recovery.txt")).expect("it exists");
    let rotation = json!({ "recovery": recovery, "without": [] });
    home.on(NAS).command::<RotateRequest>(rotation).await.expect("the key changes");
    sleep(MERGE_TIME).await;
    assert_eq!(home.sync(DESK).await.state, SyncState::InStep);
}

#[tokio::test(start_paused = true)]
async fn a_name_that_is_begun_while_a_machine_is_away_warns_of_a_merge() {
    let mut home = Household::found(3).await;
    home.sh(DESK, "put a 0; put ../other/a 0");
    let other = json!({ "path": home.machines.home(DESK, "other") });
    assert!(!home.sync_with(DESK, other).await.expect("it begins").warnings.concat().contains("merged"));
    home.cut_off(PI).await;
    sleep(MERGE_TIME).await;
    let warnings = home.sync(DESK).await.warnings.concat();
    assert!(warnings.contains("pi could not be reached") && warnings.contains("will be merged"), "{warnings}");
    assert!(!home.sync(DESK).await.warnings.concat().contains("merged"));
}
