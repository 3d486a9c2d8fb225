//! Tests recovery from mistakes on a paused clock. Deleted files must stay in the trash after their versions are
//! pruned, and dropped versions must be restorable.

use std::{
    fs,
    time::{Duration, UNIX_EPOCH},
};

use p2p_node::api::commands::{
    copies::CopiesRequest, edit::MvRequest, names::LsRemovedRequest, removed::LsRemovedInsideRequest,
    restore::RestoreRequest, space::ForgetRequest, stat::StatLocalRequest, sync::SyncStartRequest,
};
use serde_json::{Value, json};
use tokio::time::{advance, sleep};

use crate::{
    household::{DESK, Household, NAS, PI, until},
    machines::Machine,
    mounted::Mounted,
};

const HOUR: Duration = Duration::from_hours(1);

/// Returns the names in `ls --removed`, sorted.
async fn trash(home: &Household, machine: Machine) -> Vec<String> {
    let lines = home.on(machine).command::<LsRemovedRequest>(json!({ "versions": true, "paths": true })).await;
    let mut names: Vec<_> = lines.expect("it is listed").into_iter().map(|line| line.name).collect();
    names.sort();
    names
}

async fn notices(home: &Household, machine: Machine) -> Vec<String> {
    let notices = home.on(machine).status().await.notices;
    notices.into_iter().map(|notice| format!("{} {}", notice.kind, notice.name)).collect()
}

fn delete(home: &Household, path: &str) {
    let path = home.machines.home(NAS, path);
    let deleted = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    deleted.expect("it exists");
}

/// Adds new versions of `docs` until all its existing versions have been pruned.
async fn outdate(home: &Household) {
    for number in 0..11 {
        home.save(NAS, "docs", &format!("later {number}")).await;
    }
}

/// Adds `docs` with the file `path`, and then deletes that file from the disk.
async fn add_and_delete(home: &Household, path: &str, options: Value) {
    home.write(NAS, path, &format!("content of {path}"));
    home.add(NAS, "docs", options).await;
    delete(home, path);
}

/// Returns a time in Unix milliseconds that separates the existing versions from later versions.
fn moment() -> u64 {
    std::thread::sleep(Duration::from_millis(2));
    UNIX_EPOCH.elapsed().expect("a later time").as_millis() as u64
}

async fn forget(home: &Household, name: &str, before: u64) {
    let request = json!({ "reference": name, "before": before });
    home.on(NAS).command::<ForgetRequest>(request).await.expect("it is allowed");
}

#[tokio::test(start_paused = true)]
async fn what_an_add_deletes_outlasts_its_versions_until_the_trash_period_ends() {
    let mut home = Household::found(2).await;
    for path in ["films/a", "films/b", "mail/old", "mail/stays", "moves", "~$letter.docx", ".git/HEAD", ".git/x"] {
        home.write(NAS, &format!("docs/{path}"), path);
    }
    home.save(NAS, "docs", "first").await;
    let (films, _) = home.stat(NAS, "docs/films").await;
    for path in ["films", "mail/old", "moves", "~$letter.docx", ".git/x"] {
        delete(&home, &format!("docs/{path}"));
    }
    home.write(NAS, "docs/new/moved", "moves");
    outdate(&home).await;
    home.restart_with(NAS, |_| {}).await;
    home.wait_for_gc_cycle().await;

    assert_eq!(trash(&home, DESK).await, ["docs/films", "docs/mail/old"]);
    assert_eq!(home.on(DESK).ls().await.len(), 1, "the trash tree is not listed");
    assert_eq!(home.on(DESK).cat("docs@1/films/b").await.expect("it is in the trash"), "films/b");
    assert!(home.on(DESK).tree("docs@1/mail").await.is_err(), "a part does not pass for the whole folder");
    home.restore(DESK, "docs/mail/old").await;
    home.wait_for_file("docs/mail/old", "mail/old").await;
    home.wait_until_freed(&films).await;
    assert!(trash(&home, DESK).await.is_empty());
    assert!(notices(&home, DESK).await.is_empty(), "thinning is not reported");
}

#[tokio::test(start_paused = true)]
async fn deleted_files_follow_a_rename_and_get_the_copies_of_their_name() {
    let mut home = Household::found(2).await;
    home.restart_with(DESK, |settings| settings.trash_period = HOUR).await;
    home.restart_with(NAS, |settings| settings.replicas = 1).await;
    add_and_delete(&home, "docs/old", json!({ "name": "docs", "preserve": true })).await;
    outdate(&home).await;
    until("it is in the trash", async || trash(&home, DESK).await == ["docs/old"]).await;
    let request = json!({ "sources": ["docs"], "destination": "papers" });
    home.on(DESK).command::<MvRequest>(request).await.expect("it is renamed");
    until("the first tree is gone", async || {
        home.on(NAS).node.fs().names().named("docs").timelines()[0].keepers().len() == 1
    })
    .await;
    home.wait_for_gc_cycle().await;
    let (chunks, _) = home.stat(NAS, "papers@1/old").await;
    home.on(NAS).command::<CopiesRequest>(json!({ "reference": "papers", "copies": 2 })).await.expect("it is set");
    // The writer may have a surplus copy, so counting copies would prove nothing.
    for client in home.all() {
        until("both machines want their copy", async || {
            let stored = client.command::<StatLocalRequest>(json!({})).await.expect("the store is readable");
            chunks.iter().all(|cid| stored.iter().any(|chunk| chunk.cid == *cid && chunk.wanted == 2))
        })
        .await;
    }
    home.restore(NAS, "papers/old").await;
    home.wait_for_file("papers/old", "content of docs/old").await;
    for machine in [NAS, DESK] {
        assert!(notices(&home, machine).await.is_empty(), "a rename drops nothing");
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_files_keep_their_keys_and_an_explicit_count_keeps_none() {
    let home = Household::found(1).await;
    add_and_delete(&home, "docs/plain", json!({ "name": "docs" })).await;
    add_and_delete(&home, "docs/secret", json!({ "name": "docs", "encrypt": "random" })).await;
    outdate(&home).await;
    add_and_delete(&home, "docs/late", json!({ "name": "docs" })).await;
    outdate(&home).await;
    let lines = home.on(NAS).command::<LsRemovedInsideRequest>(json!({ "reference": "docs" })).await.expect("listed");
    assert_eq!(lines.len(), 3, "{lines:?}");
    for line in lines {
        let content = home.on(NAS).cat(&line.reference).await.expect("it can be read");
        assert_eq!(content, format!("content of docs/{}", line.path));
    }
    home.restore(NAS, "docs@2/secret").await;
    home.wait_for_file("docs/secret", "content of docs/secret").await;

    home.write(NAS, "dumps/monday", "dump");
    home.add(NAS, "dumps", json!({ "name": "dumps", "keep": 2 })).await;
    delete(&home, "dumps/monday");
    for day in ["tuesday", "wednesday"] {
        home.save(NAS, "dumps", day).await;
    }
    assert!(home.on(NAS).cat("dumps@1/monday").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_synced_folder_keeps_the_last_content_of_a_deleted_file_for_weeks() {
    for two_way in [false, true] {
        let mut home = Household::found(1).await;
        home.restart_with(NAS, |settings| settings.trash_period = 30 * 24 * HOUR).await;
        let save = async |file: &str, content: &str| {
            let path = home.write(NAS, file, content);
            let request =
                json!({ "path": path.parent(), "options": {}, "confirm": false, "replace": false, "two_way": two_way });
            home.on(NAS).command::<SyncStartRequest>(request).await.expect("it is synced");
        };
        save("docs/notes", "notes").await;
        save("docs/lease", "draft").await;
        save("docs/lease", "signed").await;
        delete(&home, "docs/lease");
        for length in 1..13 {
            save("docs/notes", &"n".repeat(length)).await;
        }
        advance(20 * 24 * HOUR).await;
        until("it is thinned", async || home.on(NAS).history("docs").await.expect("it exists").len() <= 11).await;
        home.wait_for_gc_cycle().await;
        let lines = home.on(NAS).command::<LsRemovedInsideRequest>(json!({ "reference": "docs" })).await;
        let reference = &lines.expect("it is listed")[0].reference;
        assert_eq!(home.on(NAS).cat(reference).await.expect("it is in the trash"), "signed");
    }
}

#[tokio::test(start_paused = true)]
async fn versions_stay_while_their_deleted_files_cannot_be_linked() {
    let mut home = Household::found(2).await;
    // Publishing a first manifest establishes permanently that all machines support snapshots.
    for number in 0..20 {
        home.write(NAS, &format!("large/{number}"), &number.to_string());
    }
    home.save(NAS, "large", "text").await;
    // The first versions are only on the other machine.
    let capacity = home.machines.settings(NAS).capacity_bytes;
    home.machines.remove_capacity(NAS);
    home.restart_with(NAS, |settings| settings.trash_period = HOUR).await;
    add_and_delete(&home, "docs/old", json!({ "name": "docs" })).await;
    let date = moment();
    home.save(NAS, "docs", "without it").await;
    home.machines.kill(DESK).await;
    home.restart_with(NAS, |settings| settings.capacity_bytes = capacity).await;
    for number in 0..10 {
        home.write(NAS, "docs/text", &format!("offline {number}"));
        home.add(NAS, "docs", json!({ "name": "docs", "local": true })).await;
    }
    forget(&home, "docs", date).await;
    assert_eq!(home.on(NAS).history("docs").await.expect("it exists").len(), 12);
    home.machines.start(DESK).await;
    sleep(HOUR / 12).await;
    home.save(NAS, "docs", "back").await;
    assert_eq!(home.on(NAS).history("docs").await.expect("it exists").len(), 10);
    home.wait_for_file("docs@1/old", "content of docs/old").await;
}

#[tokio::test(start_paused = true)]
async fn a_folder_that_a_drive_removes_file_by_file_comes_back_whole() {
    let home = Household::found(1).await;
    for path in ["a", "b", "inner/c", "inner/d"] {
        home.write(NAS, &format!("docs/{path}"), path);
    }
    home.add(NAS, "docs", json!({ "name": "docs" })).await;
    let whole = home.on(NAS).tree("docs").await.expect("it can be read");
    let mounted = Mounted::on(&home.on(NAS)).await;
    let steps = ["docs/inner/c", "docs/inner/d", "docs/inner", "docs/a", "docs/b", "docs"];
    for steps in [&steps[..3], &steps] {
        for path in steps {
            mounted.remove(path, ["docs", "docs/inner"].contains(path)).await.expect("it is removed");
            // Each step gets a version of its own.
            home.settled().await;
        }
        home.restore(NAS, steps[steps.len() - 1]).await;
        assert_eq!(home.on(NAS).tree("docs").await.expect("it can be read"), whole);
        home.settled().await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_machine_lists_and_restores_what_a_user_has_dropped_for_the_grace_period() {
    let mut home = Household::found(3).await;
    let names = ["forgotten", "lowered", "removed"];
    for name in names {
        home.save(NAS, name, &format!("good {name}")).await;
        home.save(NAS, name, "scrambled").await;
        home.wait_for_file(&format!("{name}/text"), "scrambled").await;
    }
    home.machines.kill(PI).await;
    forget(&home, "forgotten", moment()).await;
    home.add(NAS, "lowered", json!({ "name": "lowered", "keep": 1 })).await;
    home.rm_now(NAS, "removed").await;
    home.machines.start(PI).await;
    let dropped = ["forgotten@1", "lowered@1", "lowered@2", "removed@1", "removed@2"];
    for machine in [NAS, DESK, PI] {
        until("the dropped versions are listed", async || trash(&home, machine).await == dropped).await;
    }
    home.restart_with(DESK, |_| {}).await;
    for (machine, name) in [DESK, PI, NAS].into_iter().zip(names) {
        home.restore(machine, &format!("{name}@1")).await;
    }
    home.wait_for_gc_cycle().await;
    for name in names {
        home.wait_for_file(&format!("{name}/text"), &format!("good {name}")).await;
        for machine in [DESK, PI] {
            assert!(notices(&home, machine).await.contains(&format!("dropped {name}")));
        }
    }
    assert!(notices(&home, NAS).await.is_empty(), "its user knows");
    until("the list is empty", async || trash(&home, DESK).await.is_empty()).await;
    assert!(home.on(DESK).command::<RestoreRequest>(json!({ "reference": "removed@2" })).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_count_that_is_only_repeated_is_not_reported() {
    let home = Household::found(2).await;
    for night in ["1", "2", "3", "4"] {
        home.write(NAS, "docs/text", night);
        home.add(NAS, "docs", json!({ "name": "docs", "keep": 2 })).await;
    }
    home.wait_for_file("docs/text", "4").await;
    assert!(trash(&home, DESK).await.is_empty());
    assert!(notices(&home, DESK).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn forget_frees_the_files_that_were_deleted_before_its_date_and_no_later_ones() {
    let mut home = Household::found(1).await;
    home.restart_with(NAS, |settings| settings.trash_period = 24 * HOUR).await;
    add_and_delete(&home, "docs/early", json!({ "name": "docs" })).await;
    let (early, _) = home.stat(NAS, "docs/early").await;
    outdate(&home).await;
    add_and_delete(&home, "docs/late", json!({ "name": "docs" })).await;
    let date = moment();
    home.save(NAS, "docs", "last").await;
    forget(&home, "docs", date).await;
    assert_eq!(home.on(NAS).cat("docs@1/early").await.expect("the grace period runs"), "content of docs/early");
    home.wait_until_freed(&early).await;
    until("only the later file is left", async || trash(&home, NAS).await == ["docs/late"]).await;
    home.restore(NAS, "docs/late").await;
}

#[tokio::test(start_paused = true)]
async fn a_deleted_file_is_in_the_history_of_the_file_that_took_its_path() {
    let home = Household::found(1).await;
    add_and_delete(&home, "docs/contacts", json!({ "name": "docs" })).await;
    home.save(NAS, "docs", "without it").await;
    home.write(NAS, "docs/contacts", "none yet");
    outdate(&home).await;
    let history = home.on(NAS).history("docs/contacts").await.expect("it exists");
    assert_eq!(Vec::from_iter(history.iter().map(|line| line.version)), [4, 1]);
    home.restore(NAS, "nas/docs@1/contacts").await;
    home.wait_for_file("docs/contacts", "content of docs/contacts").await;
}

#[tokio::test(start_paused = true)]
async fn a_writer_reports_a_request_to_forget_while_it_still_has_the_versions() {
    let home = Household::found(2).await;
    for content in ["good", "scrambled"] {
        home.save(DESK, "docs", content).await;
    }
    forget(&home, "docs", moment()).await;
    until("the request is reported", async || notices(&home, DESK).await == ["dropped docs"]).await;
    assert_eq!(home.on(DESK).cat("docs@1/text").await.expect("it stays for now"), "good");
}
