//! Tests two-way sync between machines that sleep, are restored from a backup, or are never online at the same time.

use std::time::Duration;

use p2p_node::report::SyncState;
use serde_json::json;
use tokio::time::sleep;

use super::MERGE_TIME;
use crate::household::{DESK, Household, NAS, PI};

#[tokio::test(start_paused = true)]
async fn a_machine_without_capacity_brings_its_edit_and_nothing_that_was_freed() {
    let mut home = Household::found(3).await;
    home.machines.remove_capacity(PI);
    home.machines.kill(PI).await;
    home.machines.start(PI).await;
    home.sh(DESK, "put f 0; for n in $(seq 10); do put old/$n $n; done");
    home.sync(DESK).await;
    home.sync(PI).await;
    let (chunks, _) = home.stat(NAS, "docs/old").await;
    home.cut_off(PI).await;
    home.sh(PI, "put f edited");
    let failure = home.sync_with(PI, json!({})).await.expect_err("it cannot send").message;
    assert!(failure.contains("no machine that stores copies is reachable"), "{failure}");
    assert_eq!(home.on(PI).status().await.folders[0].pending, 1);
    home.change(DESK, "rm -r old").await;
    home.add(DESK, "docs", json!({ "name": "docs", "keep": 1 })).await;
    home.wait_until_freed(&chunks).await;
    assert_eq!(home.meet().await, "f=edited");
    for line in home.on(NAS).history("docs").await.expect("it exists") {
        home.on(NAS).tree(&line.cid).await.expect("every version is whole");
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_of_the_folder_or_the_data_sets_nothing_back() {
    for (restores_folder, restores_data) in [(true, false), (false, true), (true, true)] {
        let mut home = Household::two_way("for f in edited newer own deleted; do put $f 0; done").await;
        home.machines.kill(PI).await;
        home.sh(PI, "cp -a . ../backup");
        let image = home.machines.image(PI);
        home.meet().await;
        home.change(DESK, "put newer 1; rm deleted").await;
        home.change(PI, "put own 1").await;
        home.machines.kill(PI).await;
        home.cut_off(PI).await;
        if restores_folder {
            home.sh(PI, "cd ..; rm -r docs; mv backup docs");
        }
        if restores_data {
            home.machines.replace_disk(PI, image).await;
        }
        home.machines.start(PI).await;
        assert_eq!(home.change(PI, "put edited 1").await.state == SyncState::Waiting, !restores_folder);
        assert_eq!(home.meet().await, "edited=1 newer=1 own=1", "folder {restores_folder}, data {restores_data}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_folder_without_its_record_is_left_alone() {
    let mut home = Household::two_way("put a 1; put b 2").await;
    home.machines.kill(PI).await;
    home.sh(PI, "rm -r .p2p-sync a b");
    home.machines.start(PI).await;
    assert!(home.sync_with(PI, json!({})).await.expect_err("it fails").message.contains("may not be mounted"));
    assert_eq!(home.sh(PI, "ls -A"), "");
    home.sync_with(PI, json!({ "confirm": true })).await.expect("it starts over");
    assert_eq!(home.meet().await, "a=1 b=2");
}

#[tokio::test(start_paused = true)]
async fn a_machine_without_the_folder_merges_when_it_is_alone() {
    let mut home = Household::two_way("put a 0; put b 0").await;
    home.apart("put a desk", "put b pi").await;
    home.machines.kill(DESK).await;
    // A machine with a full disk passes its version to the others, but does not merge.
    home.machines.set_full(PI, true);
    home.machines.move_to(PI, 0);
    crate::household::until("the NAS has both", async || !home.on(NAS).ls().await[0].others.is_empty()).await;
    sleep(Duration::from_secs(20)).await;
    home.machines.kill(PI).await;
    sleep(MERGE_TIME).await;
    assert_eq!(super::summary(&home.on(NAS).tree("docs").await.expect("it is whole")), "a=desk b=pi");
    let listed = home.on(NAS).ls().await.remove(0);
    assert!(listed.others.is_empty() && listed.publisher == home.on(NAS).status().await.peer_id);
    assert_eq!(home.meet().await, "a=desk b=pi");
}

#[tokio::test(start_paused = true)]
async fn names_that_began_separately_are_merged_under_the_key() {
    let mut home = Household::found(3).await;
    home.cut_off(PI).await;
    home.sh(DESK, "put d/a 1; put same 0");
    home.sh(PI, "put d/b 2; put same 0");
    home.sync(DESK).await;
    home.sync_with(PI, json!({ "options": { "encrypt": true } })).await.expect("it begins");
    assert_eq!(home.meet().await, "d/a=1 d/b=2 same=0");
    assert_eq!(home.on(NAS).ls().await[0].kind, p2p_node::report::EntryKind::Encrypted);
}

#[tokio::test(start_paused = true)]
async fn a_folder_fills_a_store_that_has_lost_every_copy() {
    let mut home = Household::found(3).await;
    home.machines.remove_capacity(PI);
    home.machines.kill(PI).await;
    home.machines.start(PI).await;
    home.sh(PI, "put d/a 0; put b 0");
    home.sync(PI).await;
    for machine in [NAS, DESK] {
        home.machines.replace_disk(machine, Default::default()).await;
    }
    for machine in [NAS, DESK] {
        home.machines.start(machine).await;
    }
    sleep(MERGE_TIME).await;
    assert!(!home.on(PI).is_safe().await);
    home.sh(PI, "put b 1");
    home.rm(PI, "docs").await;
    home.sync_with(PI, json!({ "confirm": true })).await.expect("it is added again");
    home.sync(DESK).await;
    assert_eq!(home.meet().await, "b=1 d/a=0");
}

#[tokio::test(start_paused = true)]
async fn a_folder_waits_for_its_name_on_a_machine_that_has_lost_its_data() {
    let mut home = Household::two_way("put a 0; put deleted 0").await;
    home.machines.replace_disk(PI, Default::default()).await;
    home.cut_off(PI).await;
    home.machines.start(PI).await;
    home.change(DESK, "rm deleted").await;
    home.sh(PI, "put a 1");
    assert_eq!(home.sync(PI).await.state, SyncState::Waiting);
    assert_eq!(home.meet().await, "a=1");
}

#[tokio::test(start_paused = true)]
async fn a_copied_or_restored_folder_asks_about_the_one_file_that_it_lacks() {
    for is_copied in [true, false] {
        let mut home = Household::two_way("put a 1; put b 2; put film 3").await;
        if is_copied {
            home.stop_docs(PI).await;
        }
        home.machines.kill(PI).await;
        let source = home.docs(if is_copied { DESK } else { PI });
        home.sh(PI, &format!("cd ..; cp -a {} copy; rm -r copy/film docs; mv copy docs", source.display()));
        home.machines.start(PI).await;
        assert_eq!(home.sync(PI).await.state, SyncState::DeletionsWait);
        home.sync_with(PI, json!({ "undo": true })).await.expect("it is fetched");
        home.machines.kill(PI).await;
        home.sh(PI, "rm a");
        assert_eq!(home.meet().await, "b=2 film=3", "a restart is no copy");
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_record_is_reported_and_its_advice_works() {
    let mut home = Household::two_way("put a 1; put b 2").await;
    home.machines.kill(PI).await;
    home.sh(PI, "truncate -s 5000 .p2p-sync/record; rm a");
    home.machines.start(PI).await;
    assert!(home.sync_with(PI, json!({})).await.expect_err("it fails").message.contains("in .p2p-sync is damaged"));
    let asked = home.sync_with(PI, json!({ "confirm": true })).await.expect_err("it asks");
    assert!(asked.message.contains("1 only in the store"), "{asked:?}");
    home.sync_with(PI, json!({ "yes": true })).await.expect("it starts over");
    assert_eq!(home.meet().await, "a=1 b=2");
}

#[tokio::test(start_paused = true)]
async fn a_name_that_was_begun_anew_gets_no_old_files_unasked() {
    let mut home = Household::two_way("put old 1").await;
    home.stop_docs(DESK).await;
    home.on(DESK).library().remove("docs").await.expect("it is removed");
    home.sh(DESK, "rm -r old .p2p-sync; put new 1");
    home.sync(DESK).await;
    sleep(MERGE_TIME).await;
    assert!(home.sync(PI).await.summary.contains("was recreated"));
    home.stop_docs(PI).await;
    assert!(home.sync(PI).await.summary.contains("was recreated"));
    assert_eq!([home.files(PI), home.stored_docs().await], ["old=1", "new=1"]);
    home.sync_with(PI, json!({ "confirm": true })).await.expect("it merges");
    assert_eq!(home.meet().await, "new=1 old=1");
}

#[tokio::test(start_paused = true)]
async fn a_new_empty_file_takes_no_name_from_a_text() {
    let mut home = Household::two_way("put k 0").await;
    home.apart("put today text", "put k 1").await;
    home.change(PI, "touch today other").await;
    assert_eq!(home.meet().await, "k=1 other= today=text today(pi)=");
}
