//! Tests changes to a two-way folder through the other frontends, on a machine that does not sync the folder.

use p2p_node::{
    api::commands::{add::AddRequest, edit::MvRequest, sync::SyncStopRequest},
    report::SyncState,
};
use serde_json::json;

use crate::{
    client::Login,
    household::{DESK, Household, NAS, PI},
};

#[tokio::test(start_paused = true)]
async fn edits_drives_and_restores_arrive_on_the_disks() {
    for encrypt in [false, true] {
        let mut home = Household::two_way_with("put d/f 0; put gone 0", json!({ "encrypt": encrypt })).await;
        home.apart("true", "put d/f pi").await;
        let nas = home.on(NAS);
        nas.command::<MvRequest>(json!({ "sources": ["docs/d"], "destination": "docs/e", "force": false }))
            .await
            .expect("it moves");
        home.put(NAS, "docs/e/added", "1").await;
        home.rm(NAS, "docs/gone").await;
        nas.http(Login::Drive, "PUT /dav/docs/nas", "2").await.expect("the drive writes");
        home.on(PI).http(Login::Drive, "PUT /dav/docs/d/pi", "3").await.expect("also offline");
        assert!(nas.http(Login::Restic, "POST /restic/docs/?create=true", "").await.is_err());
        tokio::time::sleep(super::MERGE_TIME).await;
        assert_eq!(home.meet().await, "e/added=1 e/f=pi e/pi=3 nas=2");
        home.restore(NAS, "docs/gone").await;
        assert_eq!(home.meet().await, "e/added=1 e/f=pi e/pi=3 gone=0 nas=2");
        home.restore(NAS, "docs@1").await;
        assert_eq!(home.meet().await, "d/f=0 gone=0");
    }
}

#[tokio::test(start_paused = true)]
async fn a_save_under_a_lock_keeps_the_edit_that_came_in_between() {
    let mut home = Household::two_way("put f 0; put g 0").await;
    let nas = home.on(NAS);
    let locks = [nas.lock("docs/f").await.expect("a lock"), nas.lock("docs/g").await.expect("a lock")];
    home.change(PI, "put f pi").await;
    for content in ["1", "2"] {
        nas.put_locked("docs/f", &locks[0], content).await.expect("it is saved");
        nas.put_locked("docs/g", &locks[1], content).await.expect("it is saved");
        assert_eq!(home.meet().await, format!("f={content} f(pi)=pi g={content}"));
    }
}

#[tokio::test(start_paused = true)]
async fn an_add_changes_only_what_its_folder_has_changed() {
    let mut home = Household::two_way_with("for f in a b c d; do put $f 0; done", json!({ "encrypt": true })).await;
    home.check_out(NAS, "docs").await;
    home.change(DESK, "put a desk; rm b; put new desk").await;
    for content in ["1", "2"] {
        home.sh(NAS, &format!("put c {content}; rm -f d"));
        home.add(NAS, "docs", json!({ "name": "docs" })).await;
        assert_eq!(home.meet().await, format!("a=desk c={content} new=desk"));
    }
    home.sh(NAS, "put x/edited 0; put x/deleted 0; put x/own 0");
    home.add(NAS, "docs", json!({ "name": "docs" })).await;
    home.meet().await;
    home.change(PI, "put x/edited pi; rm x/deleted; mv x y").await;
    home.sh(NAS, "rm x/own");
    home.add(NAS, "docs", json!({ "name": "docs" })).await;
    assert_eq!(home.meet().await, "a=desk c=2 new=desk y/edited=pi");
    home.rm(NAS, "docs/y").await;
    home.write(NAS, "unrelated/a", "other");
    home.add(NAS, "unrelated", json!({ "name": "docs" })).await;
    assert_eq!(home.meet().await, "a=desk a(nas)=other c=2 new=desk");
    home.add(NAS, "unrelated", json!({ "name": "docs", "replace": true })).await;
    assert_eq!(home.meet().await, "a=other");
}

#[tokio::test(start_paused = true)]
async fn the_mode_that_a_get_gives_a_file_from_the_drive_is_no_change() {
    let mut home = Household::two_way("put private 0; chmod 600 private").await;
    for file in ["private", "deleted", "script"] {
        home.on(NAS).http(Login::Drive, &format!("PUT /dav/docs/{file}"), "1").await.expect("the drive writes");
    }
    home.meet().await;
    home.check_out(NAS, "docs").await;
    home.change(DESK, "rm deleted").await;
    home.sh(NAS, "chmod 755 script");
    home.add(NAS, "docs", json!({ "name": "docs" })).await;
    assert_eq!(home.meet().await, "private=1 script=1");
    assert_eq!(home.sh(PI, "stat -c %a private script"), "600\n755");
}

#[tokio::test(start_paused = true)]
async fn an_add_takes_nothing_back_after_the_key_has_changed() {
    for has_added in [false, true] {
        let mut home = Household::two_way("for f in edited deleted own same; do put $f $f; done").await;
        home.check_out(NAS, "docs").await;
        if has_added {
            home.change(DESK, "put edited 1").await;
            home.sh(NAS, "put own 1");
            home.add(NAS, "docs", json!({ "name": "docs" })).await;
        }
        home.sync_with(DESK, json!({ "options": { "encrypt": true } })).await.expect("it is encrypted");
        home.change(DESK, "put edited 2; rm deleted").await;
        home.sh(NAS, "put own 2");
        home.add(NAS, "docs", json!({ "name": "docs" })).await;
        assert_eq!(home.meet().await, "edited=2 own=2 same=same");
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_becomes_two_way_on_its_own_machine_with_its_history() {
    let mut home = Household::found(3).await;
    let one_way = || json!({ "two_way": false });
    home.sh(DESK, "put d/a 0; put b 0; put e/gone 0");
    home.sync_with(DESK, one_way()).await.expect("it is saved");
    home.check_out(PI, "docs").await;
    home.sh(DESK, "put d/a 1; rm -r e");
    home.sync_with(DESK, one_way()).await.expect("it is saved");
    let refusal = home.sync_with(PI, json!({})).await.expect_err("desk comes first");
    assert!(refusal.is_refusal && refusal.message.contains("a backup of a folder on desk"), "{refusal:?}");

    let (chunks, _) = home.stat(NAS, "docs/d/a").await;
    home.sh(DESK, "put b 1");
    assert!(home.sync(DESK).await.two_way);
    home.sync(PI).await;
    home.machines.kill(DESK).await;
    assert_eq!(home.meet().await, "b=1 d/a=1");
    assert_eq!(home.stat(NAS, "docs/d/a").await.0, chunks);
    assert_eq!(home.on(NAS).cat("docs@1/e/gone").await.expect("it is in the history"), "0\n");
    home.sh(NAS, "put x 0");
    assert!(home.sync_with(NAS, one_way()).await.expect_err("it is refused").message.contains("both directions"));
}

#[tokio::test(start_paused = true)]
async fn removing_the_name_or_stopping_deletes_nothing() {
    let mut home = Household::two_way("put d/a 0; put b 0").await;
    home.rm(NAS, "docs").await;
    assert_eq!(home.change(PI, "put b 1").await.state, SyncState::Removed);
    home.restore(NAS, "docs").await;
    assert_eq!(home.meet().await, "b=1 d/a=0");

    home.rm(NAS, "docs").await;
    home.sync_with(PI, json!({ "confirm": true })).await.expect("it is added again");
    assert_eq!(home.sync(DESK).await.state, SyncState::Apart);
    home.sync_with(DESK, json!({ "confirm": true })).await.expect("it joins the new name");
    assert_eq!(home.meet().await, "b=1 d/a=0");

    home.on(PI).command::<SyncStopRequest>(json!({ "path": home.docs(PI) })).await.expect("it stops");
    home.sh(PI, "rm b");
    home.change(DESK, "put d/a 1").await;
    assert_eq!(home.sync(PI).await.state, SyncState::DeletionsWait);
    home.sync_with(PI, json!({ "confirm": true })).await.expect("it is answered");
    assert_eq!(home.meet().await, "d/a=1");
}

#[tokio::test(start_paused = true)]
async fn a_name_that_was_removed_before_a_merge_comes_back_with_both_saves() {
    let mut home = Household::two_way("put a 0; put b 0").await;
    tokio::join!(home.change(DESK, "put a 1"), home.change(PI, "put b 1"));
    assert_eq!(home.on(NAS).ls().await[0].others.len(), 1, "the saves are concurrent");
    home.rm(NAS, "docs").await;
    home.restore(NAS, "docs").await;
    assert_eq!(home.meet().await, "a=1 b=1");
}

#[tokio::test(start_paused = true)]
async fn uploader_with_its_own_password_fills_a_folder_that_laptops_edit() {
    let home = Household::two_way("put a 1").await;
    let nas = home.on(NAS);
    let (_, password) = nas.new_device(&["docs"], false);
    for night in ["1", "2"] {
        home.sh(DESK, &format!("put a edit{night}"));
        nas.http(Login::App(&password), &format!("PUT /dav/docs/photo{night}"), night).await.expect("it is saved");
        home.sync(DESK).await;
        home.wait_for_file(&format!("docs/photo{night}"), night).await;
    }
    home.wait_for_file("docs/a", "edit2\n").await;
    home.sync(PI).await;
    assert_eq!(home.sh(PI, "cat *"), "edit2\n12");
}

#[tokio::test(start_paused = true)]
async fn file_that_is_sorted_into_a_new_folder_is_not_in_the_trash() {
    let home = Household::two_way("put moved 1; put deleted 2; put stays 3").await;
    // The folder is paused so that the watcher does not publish a version between the steps.
    home.sync_with(DESK, json!({ "paused": true })).await.expect("it pauses");
    home.sh(DESK, "mkdir -p new/deeper; mv moved new/deeper; rm deleted");
    home.sync_with(DESK, json!({ "paused": false })).await.expect("it goes on");
    home.wait_for_file("docs/new/deeper/moved", "1\n").await;
    let trash = home.on(DESK).http(Login::Dashboard, "GET /api/v1/ls-removed-inside?reference=docs", "").await;
    let trash = trash.expect("a list");
    assert!(trash.contains("deleted") && !trash.contains("moved"), "{trash}");
}

#[tokio::test(start_paused = true)]
async fn an_untouched_folder_changes_nothing_of_a_database_that_is_open_on_a_drive() {
    let database = format!("{:512}", "SQLite format 3\0");
    let usual = [("a.db", &*database), ("a.db-wal", ""), ("a.db-shm", "index"), ("a.db-wal", "rows")];
    let database_last = [usual[1], usual[2], usual[0], usual[3]];
    for writes in [usual, database_last] {
        let home = Household::two_way("put notes 1; put notes-shm 2").await;
        for (file, content) in writes {
            let request = format!("PUT /dav/docs/{file}");
            home.on(NAS).http(Login::Drive, &request, content.to_owned()).await.expect("the drive writes");
            home.wait_for_file(&format!("docs/{file}"), content).await;
            // The second sync scans the files that the first sync has written.
            home.sync(PI).await;
            home.sync(PI).await;
        }
        assert_eq!(home.version().await, 1 + writes.len() as u64, "only the drive has made versions");
        assert_eq!(home.on(NAS).cat("docs/a.db-shm").await.expect("it stays"), "index");
        assert_eq!(home.sh(PI, "echo *; cat a.db-wal"), "a.db a.db-wal notes notes-shm\nrows");
    }
}

#[tokio::test(start_paused = true)]
async fn a_journal_that_is_saved_before_its_database_joins_it_in_the_store() {
    let home = Household::two_way("put notes 1").await;
    let database = format!("{:512}", "SQLite format 3\0");
    for (file, content) in [("a.db-journal", "undo"), ("a.db", &*database)] {
        home.on(NAS).http(Login::Drive, &format!("PUT /dav/docs/{file}"), content.to_owned()).await.expect(file);
        home.wait_for_file(&format!("docs/{file}"), content).await;
        home.sync(PI).await;
        home.sync(PI).await;
    }
    assert_eq!(home.version().await, 3, "a folder's version would conflict with the program's next write");
    assert_eq!(home.sh(PI, "echo *"), "a.db a.db-journal notes");
}

#[tokio::test(start_paused = true)]
async fn an_add_says_that_it_has_mixed_an_unrelated_folder_in() {
    let home = Household::two_way("put a 1").await;
    for (content, is_named) in [("1", true), ("2", false)] {
        let path = home.write(NAS, "unrelated/b", content).with_file_name("");
        let request = json!({ "path": path, "shown": "unrelated", "options": { "name": "docs" } });
        let notes = home.on(NAS).command::<AddRequest>(request).await.expect("it is added").remove(0).notes;
        assert_eq!(notes.concat().contains("did not come from it"), is_named, "{notes:?}");
    }
}
