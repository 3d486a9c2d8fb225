//! Tests that files that a machine excludes are never uploaded or deleted without its user's consent.

use p2p_node::{api::commands::rm::RmRequest, report::SyncState};
use serde_json::json;

use crate::household::{DESK, Household, NAS, PI};

#[tokio::test(start_paused = true)]
async fn the_logs_of_an_ignored_database_are_neither_sent_nor_written() {
    let home = Household::two_way("put k 0").await;
    home.sync_with(PI, json!({ "options": { "exclude": ["*.db", "travel"] } })).await.expect("it is left out");
    home.change(PI, "truncate -s 4096 a.db b.db; put a.db-wal 1; put a.db-shm 2; put travel 3; put travel-journal 4")
        .await;
    assert_eq!(home.stored_docs().await, "k=0 travel-journal=4");
    home.change(DESK, "put b.db-wal foreign").await;
    home.sync(PI).await;
    assert!(!home.docs(PI).join("b.db-wal").exists());

    home.add(PI, "docs", json!({ "name": "backup", "exclude": ["*.db", "travel"] })).await;
    assert_eq!(super::summary(&home.on(NAS).tree("backup").await.expect("it is whole")), "k=0 travel-journal=4");
}

#[tokio::test(start_paused = true)]
async fn a_file_that_left_the_store_while_it_was_ignored_is_new() {
    let mut home = Household::two_way("put k 0; put video/2020/a 1; put b.mp4 2").await;
    home.change(DESK, "printf 'video/\n*.mp4' >.p2pignore").await;
    let request = json!({ "references": ["docs/video", "docs/b.mp4"], "recursive": true });
    home.on(NAS).command::<RmRequest>(request).await.expect("they are removed");
    home.sync(PI).await;
    home.change(DESK, "rm .p2pignore").await;
    home.sync_with(DESK, json!({ "confirm": true })).await.expect("it agrees");
    assert_eq!(home.stored_docs().await, "b.mp4=2 k=0 video/2020/a=1");
    home.sync(PI).await;
    home.sync_with(PI, json!({ "confirm": true })).await.expect("it agrees");
    assert_eq!(home.meet().await, "b.mp4=2 k=0 video/2020/a=1");
}

#[tokio::test(start_paused = true)]
async fn patterns_that_arrive_expose_nothing_until_the_user_agrees() {
    for widening in ["put .p2pignore other", "rm .p2pignore", "put d/.p2pignore '!secret'"] {
        let mut home = Household::two_way("put .p2pignore secret; put d/f 0").await;
        home.change(PI, "put d/secret 1").await;
        home.change(DESK, widening).await;
        home.sync(PI).await;
        home.change(DESK, "mv d e").await;
        home.machines.kill(PI).await;
        home.machines.start(PI).await;
        let line = home.change(PI, "put new 2").await;
        assert!(line.confirm.is_some() && line.summary.contains("no longer excludes e/secret:"), "{line:?}");
        assert!(home.stored_docs().await.ends_with("e/f=0 new=2"), "{widening}");
        home.sync_with(PI, json!({ "confirm": true })).await.expect("it agrees");
        assert!(home.meet().await.ends_with("e/f=0 e/secret=1 new=2"), "{widening}");
    }
}

#[tokio::test(start_paused = true)]
async fn patterns_that_expose_nothing_raise_no_question() {
    let mut home = Household::two_way("printf 'a\nb\n' >.p2pignore").await;
    home.change(DESK, "put a 1").await;
    assert_eq!(home.change(DESK, "put .p2pignore b").await.state, SyncState::InStep);
    assert_eq!(home.meet().await, ".p2pignore=b a=1");
    home.change(PI, "put b 2").await;
    home.change(DESK, "rm .p2pignore").await;
    assert!(home.sync(PI).await.confirm.is_some());
    let line = home.sync_with(PI, json!({ "options": { "exclude": ["b"] } })).await.expect("it is left out again");
    assert_eq!((line.state, &*home.stored_docs().await), (SyncState::InStep, "a=1"));
}

#[tokio::test(start_paused = true)]
async fn stored_patterns_and_their_conflict_copies_hold_from_the_first_scan() {
    for options in [json!({}), json!({ "only": [["site"]] })] {
        let home = Household::found(3).await;
        home.sh(DESK, "put .p2pignore one; put site/.p2pignore two");
        home.sync(DESK).await;
        home.sh(PI, "put site/.p2pignore three; for f in one two three a; do put site/$f private; done; put site/a 0");
        let line = home.sync_with(PI, json!({ "yes": true, "options": options })).await.expect("it joins");
        assert_eq!((line.state, line.conflicts), (SyncState::InStep, 1));
        assert_eq!(home.sh(PI, "cat .p2pignore"), "one");
        home.change(DESK, "rm .p2pignore").await;
        assert!(home.sync(PI).await.summary.contains("site/one:"));
        let stored = home.stored_docs().await;
        assert!(stored.ends_with("site/a=0") && !stored.contains("private"), "{stored}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_folder_knows_its_name_and_options_after_a_move() {
    let home = Household::two_way("put work/a 0").await;
    let options = json!({ "only": [["work"]], "exclude": [home.docs(PI).join("work/key")] });
    home.sync_with(PI, json!({ "options": options })).await.expect("it is left out");
    home.stop_docs(PI).await;
    home.sh(PI, "put work/key 1; put diary 2; put work/b 3; mv ../docs ../moved");
    let moved = home.machines.home(PI, "moved");
    assert_eq!(home.sync_with(PI, json!({ "path": moved })).await.expect("it goes on").name, "docs");
    assert_eq!(home.stored_docs().await, "work/a=0 work/b=3");

    std::fs::write(moved.join(".p2p-sync/settings"), "{").expect("a writable file");
    let failure = home.sync_with(PI, json!({ "path": moved })).await.expect_err("it does not guess");
    assert!(failure.message.contains(".p2p-sync/settings is damaged"), "{failure:?}");
}

#[tokio::test(start_paused = true)]
async fn the_choice_follows_a_local_move() {
    for (chosen, script, expected) in [
        (json!(["taxes"]), "mv taxes tax; put tax/new 3", "other/k=1 tax/2025/a=0 tax/new=3"),
        (json!(["taxes"]), "mkdir old; put old/own 2; mv taxes old", "old/taxes/2025/a=0 other/k=1"),
        (json!(["taxes", "2025"]), "mv taxes tax; put tax/own 2", "other/k=1 tax/2025/a=0"),
        (json!(["other", "k"]), "mv other/k other/l", "other/l=1 taxes/2025/a=0"),
        (json!(["taxes"]), "mv taxes tax; put taxes/new 3", "other/k=1 tax/2025/a=0 taxes/new=3"),
    ] {
        let home = Household::found(3).await;
        home.sh(DESK, "put taxes/2025/a 0; put other/k 1");
        home.sync(DESK).await;
        home.sync_with(PI, json!({ "options": { "only": [chosen] } })).await.expect("it joins");
        let line = home.change(PI, script).await;
        assert_eq!((line.state, &*home.stored_docs().await), (SyncState::InStep, expected), "{script}");
        home.sync(DESK).await;
        assert_eq!(home.files(DESK), expected, "{script}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_narrower_choice_sends_or_names_the_pending_changes() {
    let home = Household::two_way("put a/f 0; put b/f 0; put c/f 0").await;
    home.sh(PI, "put c/f 1");
    home.sync_with(PI, json!({ "options": { "only": [["a"], ["b"]] } })).await.expect("it narrows");
    assert_eq!(home.stored_docs().await, "a/f=0 b/f=0 c/f=1");
    home.pause_docs(PI).await;
    home.sh(PI, "put a/f 2; put b/f 2; put b/new 2");
    let line = home.sync_with(PI, json!({ "options": { "only": [["a"]] } })).await.expect("it narrows");
    assert!(line.notes.concat().ends_with("no other machine has them: b/f, b/new"), "{line:?}");
}

#[tokio::test(start_paused = true)]
async fn the_choice_follows_a_moved_folder_unless_that_would_send_more() {
    let home = Household::two_way("put home/taxes/a 0").await;
    home.sync_with(PI, json!({ "options": { "only": [["home", "taxes"]] } })).await.expect("it narrows");
    home.change(DESK, "mv home Home").await;
    assert_eq!(home.sync(PI).await.only, ["Home/taxes"]);
    assert_eq!(home.files(PI), "Home/taxes/a=0");

    home.change(PI, "put own/diary 1").await;
    home.change(DESK, "mv Home/taxes own").await;
    assert!(home.sync(PI).await.skipped[0].reason.contains("has moved it to own"));
    assert_eq!([home.files(PI), home.stored_docs().await], ["Home/taxes/a=0 own/diary=1", "own/a=0"]);
    assert_eq!(home.change(PI, "mv own mine").await.only, ["own"]);
}

#[tokio::test(start_paused = true)]
async fn litter_is_not_sent_and_a_cloud_stub_is_no_deletion() {
    let home = Household::two_way("put .p2pignore '!desktop.ini'; put old/a 0; put thesis 1").await;
    let litter = "put old/.DS_Store 2; put @eaDir/a 2; put desktop.ini 3; mv thesis .thesis.icloud";
    assert!(home.change(PI, litter).await.skipped[0].reason.contains("iCloud"));
    home.change(DESK, "rm -r old").await;
    home.sync(PI).await;
    assert_eq!(home.stored_docs().await, ".p2pignore=!desktop.ini desktop.ini=3 thesis=1");
    assert!(!home.docs(PI).join("old").exists());
}

#[tokio::test(start_paused = true)]
async fn patterns_behind_a_link_hold_like_others() {
    let home = Household::found(3).await;
    home.sh(DESK, "put .gitignore secret; ln -s .gitignore .p2pignore");
    home.sync(DESK).await;
    home.sh(PI, "put secret 1");
    assert_eq!(home.sync(PI).await.state, SyncState::InStep);
    home.change(DESK, "put .gitignore other").await;
    assert!(home.sync(PI).await.confirm.is_some());
    assert!(home.on(NAS).cat("docs/secret").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn no_excluded_file_travels_as_a_member_of_a_group() {
    for (patterns, files, skipped) in [
        (r"*\n!*/\n!k", "put .git/HEAD 1; put .git/config secret", 0),
        (".git/config", "put .git/HEAD 1; put .git/config secret", 1),
        ("my-journal", "put my 1; put my-journal secret", 1),
    ] {
        let home = Household::two_way(&format!("put k 0; printf '{patterns}' >.p2pignore")).await;
        assert_eq!(home.change(PI, files).await.skipped.len(), skipped, "{patterns}");
        home.change(DESK, "rm .p2pignore").await;
        assert!(home.sync(PI).await.confirm.is_some(), "{patterns}");
        assert_eq!(home.stored_docs().await, "k=0");
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_sync_asks_nothing_about_the_files_that_it_has_fetched() {
    let home = Household::two_way("put m/.p2pignore '*.key'; put m/n/.p2pignore '!*.key'; put m/n/a.key 0").await;
    assert_eq!(home.sync(PI).await.state, SyncState::InStep);
}
