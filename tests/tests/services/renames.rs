//! Tests that a renamed folder keeps its history, and that changes made on an offline machine are applied to it under
//! its new name.

use std::time::Duration;

use p2p_node::{
    api::commands::{edit::MvRequest, pin::PinRequest, removed::LsRemovedInsideRequest},
    settings::MachineRole,
};
use p2p_node_mount::MountFaultKind;
use serde_json::json;

use crate::{
    advice::{run, try_run},
    client::{Client, Login, Tree},
    household::{DESK, Household, NAS, until},
    mounted::Mounted,
};

async fn mv(client: &Client, from: &str, to: &str) {
    client.command::<MvRequest>(json!({ "sources": [from], "destination": to })).await.expect("it is moved");
}

async fn history(client: &Client, name: &str) -> Vec<(u64, String, String)> {
    let lines = client.history(name).await.unwrap_or_default();
    lines.into_iter().map(|line| (line.version, line.cid, line.time)).collect()
}

async fn names(client: &Client) -> Vec<String> {
    client.ls().await.into_iter().map(|line| line.name).collect()
}

/// Waits until a name has these files, apart from those in `old`.
async fn wait_for_tree(client: &Client, name: &str, files: &[(&str, &str)]) {
    let tree: Tree = files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect();
    let is_it = |found: Tree| found.iter().filter(|(path, _)| !path.starts_with("old/")).eq(&tree);
    until(&format!("{name} is {tree:?}"), async || client.tree(name).await.is_ok_and(is_it)).await;
}

#[tokio::test(start_paused = true)]
async fn every_front_renames_with_all_versions_and_the_policy() {
    let home = Household::found(2).await;
    let nas = home.on(NAS);
    for draft in 1..=12 {
        home.write(NAS, "a/text", &draft.to_string());
        home.add(NAS, "a", json!({ "name": "a", "keep": 0, "encrypt": "random" })).await;
    }
    home.put(DESK, "a/other", "desk").await;
    let before = history(&nas, "a").await;
    assert_eq!(before.len(), 13);

    mv(&nas, "a", "b").await;
    nas.http(Login::Drive, "MOVE /dav/b /dav/c", "").await.unwrap();
    Mounted::on(&home.on(DESK)).await.rename("c", "d").await.unwrap();
    home.wait_for_empty_trash().await;
    home.wait_for_gc_cycle().await;
    assert_eq!(names(&nas).await, ["d"]);
    assert_eq!(history(&nas, "d").await, before);

    home.check_out(DESK, "d").await;
    home.save(DESK, "d", "14").await;
    home.wait_for_file("d@1/text", "1").await;
}

#[tokio::test(start_paused = true)]
async fn a_folder_that_gets_its_name_back_has_its_history_once() {
    let home = Household::found(1).await;
    let nas = home.on(NAS);
    let cids = [home.save(NAS, "a", "1").await, home.save(NAS, "a", "2").await];
    mv(&nas, "a", "b").await;
    mv(&nas, "b", "a").await;
    home.wait_for_empty_trash().await;
    assert_eq!(Vec::from_iter(history(&nas, "a").await.into_iter().rev().map(|line| line.1)), cids);
}

/// Starts two machines whose trash outlasts the grace period, with the folder `a` renamed to `b` and then to `c`.
async fn renamed_twice() -> Household {
    let home = Household::found_with(2, |settings| settings.trash_period = Duration::from_hours(24)).await;
    home.save(NAS, "a", "secret").await;
    home.put(NAS, "a/other", "other").await;
    // A snapshot keeps the version from before this deletion.
    home.rm(NAS, "a/text").await;
    home.put(NAS, "a/text", "later").await;
    mv(&home.on(NAS), "a", "b").await;
    mv(&home.on(NAS), "b", "c").await;
    home
}

#[tokio::test(start_paused = true)]
async fn deleting_early_reaches_the_former_names_of_a_folder_and_no_other_folder() {
    for line in ["rm --now --yes c", "forget c --before now --yes"] {
        for (is_reused, is_removed_again) in [(false, false), (true, false), (true, true)] {
            let mut home = renamed_twice().await;
            let (secret, _) = home.stat(NAS, "c@1/text").await;
            if is_reused {
                home.write(NAS, "new/text", "unrelated");
                home.add(NAS, "new", json!({ "name": "a" })).await;
            }
            if is_removed_again {
                home.rm(NAS, "a").await;
            }
            run(&mut home, NAS, line).await;
            home.wait_until_freed(&secret).await;
            if is_removed_again {
                home.restore(NAS, "a").await;
            }
            assert_eq!(home.on(DESK).cat("a/text").await.ok().as_deref(), is_reused.then_some("unrelated"), "{line}");
            assert_eq!(home.on(DESK).cat("c/text").await.is_ok(), line.starts_with("forget"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn forgetting_nothing_leaves_the_former_names() {
    let mut home = renamed_twice().await;
    run(&mut home, NAS, "forget c --before 1y --yes").await;
    home.restore(NAS, "a").await;
    home.wait_for_file("a@1/text", "secret").await;
}

#[tokio::test(start_paused = true)]
async fn deleting_a_former_name_leaves_the_folder() {
    let home = renamed_twice().await;
    home.rm_now(NAS, "b").await;
    home.wait_for_gc_cycle().await;
    home.wait_for_file("c@1/text", "secret").await;
}

#[tokio::test(start_paused = true)]
async fn deleting_early_names_a_former_name_that_another_machine_keeps() {
    let mut home = renamed_twice().await;
    mv(&home.on(DESK), "c", "d").await;
    let printed = try_run(&mut home, DESK, "rm --now --yes d").await.expect("it is removed");
    for former in ["a", "b", "c"] {
        assert!(printed.contains(&format!("stay in the trash as {former}")), "{printed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_drive_ends_no_history_by_moving_a_name_into_a_folder() {
    let home = Household::found(1).await;
    let mounted = Mounted::on(&home.on(NAS)).await;
    home.save(NAS, "thesis", "1").await;
    home.save(NAS, "thesis", "2").await;
    mounted.mkdir("archive").await.unwrap();
    assert_eq!(mounted.rename("thesis", "archive/thesis").await.unwrap_err().kind, MountFaultKind::NotPermitted);
    let refusal = home.on(NAS).http(Login::Drive, "MOVE /dav/thesis /dav/archive/thesis", "").await.unwrap_err();
    assert_eq!(refusal.status, Some(403));
}

const TRIP: [(&str, &str); 3] = [("monday/photo", "monday"), ("friday/photo", "friday"), ("text", "friday")];

/// Returns a household whose second machine is offline, and has written the [`TRIP`] files to its mount of `photos`.
async fn on_a_trip(role: MachineRole) -> Household {
    let mut home = Household::found(2).await;
    home.restart_with(DESK, |settings| settings.role = role).await;
    // With this many files the folder has a manifest. A light machine does not store that manifest, so its offline
    // writes stay in the journal.
    for number in 0..20 {
        home.write(NAS, &format!("photos/old/{number}"), &number.to_string());
    }
    home.save(NAS, "photos", "home").await;
    home.wait_for_file("photos/text", "home").await;
    let mounted = Mounted::on(&home.on(DESK)).await;
    mounted.read("photos/text").await.unwrap();
    home.machines.move_to(DESK, 1);
    for day in ["monday", "friday"] {
        mounted.mkdir(&format!("photos/{day}")).await.unwrap();
        mounted.write(&format!("photos/{day}/photo"), day).await.unwrap();
        mounted.write("photos/text.new", day).await.unwrap();
        mounted.rename("photos/text.new", "photos/text").await.unwrap();
    }
    mounted.write("photos/blurred", "blurred").await.unwrap();
    mounted.remove("photos/blurred", false).await.unwrap();
    // A storing machine publishes the writes as versions during this time.
    tokio::time::sleep(std::time::Duration::from_secs(15)).await;
    home
}

#[tokio::test(start_paused = true)]
async fn offline_work_follows_a_folder_through_its_renames() {
    for role in [MachineRole::Light, MachineRole::Full] {
        let mut home = on_a_trip(role).await;
        let nas = home.on(NAS);
        mv(&nas, "photos", "images").await;
        mv(&nas, "images", "pictures").await;
        home.machines.move_to(DESK, 0);
        wait_for_tree(&nas, "pictures", &TRIP).await;
        until("only the new name is left", async || names(&nas).await == ["pictures"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn offline_work_in_a_removed_folder_keeps_its_paths() {
    let mut home = on_a_trip(MachineRole::Light).await;
    home.rm(NAS, "photos").await;
    home.machines.move_to(DESK, 0);
    wait_for_tree(&home.on(NAS), "photos unsaved", &TRIP).await;
}

#[tokio::test(start_paused = true)]
async fn an_offline_save_that_meets_another_keeps_its_file_name() {
    let mut home = on_a_trip(MachineRole::Light).await;
    home.save(NAS, "photos", "changed").await;
    home.machines.move_to(DESK, 0);
    wait_for_tree(&home.on(NAS), "photos unsaved", &TRIP[2..]).await;
    wait_for_tree(&home.on(NAS), "photos", &[TRIP[0], TRIP[1], ("text", "changed")]).await;
}

#[tokio::test(start_paused = true)]
async fn a_pin_follows_a_rename_that_it_slept_through() {
    for (moves, name) in [(&[("a", "b")][..], "b"), (&[("a", "b"), ("b", "a")], "a"), (&[("a", "b"), ("b", "c")], "c")]
    {
        let mut home = Household::found(2).await;
        home.restart_with(DESK, |settings| settings.role = MachineRole::Light).await;
        home.save(NAS, "a", "old").await;
        home.wait_for_file("a/text", "old").await;
        home.on(DESK).command::<PinRequest>(json!({ "reference": "a" })).await.expect("it fits");
        home.machines.kill(DESK).await;
        for (from, to) in moves {
            mv(&home.on(NAS), from, to).await;
        }
        if name == "c" {
            home.write(NAS, "unrelated/text", "unrelated");
            home.add(NAS, "unrelated", json!({ "name": "a" })).await;
        }
        home.machines.start(DESK).await;
        home.wait_for_gc_cycle().await;
        home.put(NAS, &format!("{name}/new"), "new").await;
        let (chunks, _) = home.stat(NAS, &format!("{name}/new")).await;
        until("the pin has the new file", async || home.stored(DESK).await.contains(&chunks[0])).await;
        let pins = home.on(DESK).node.services().pin.list_all().expect("the store works");
        assert_eq!(Vec::from_iter(pins.iter().map(|pin| pin.content.name.as_deref())), [Some(name)]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_history_of_a_file_follows_it_and_no_other_file() {
    let home = Household::found(1).await;
    let nas = home.on(NAS);
    home.save(NAS, "docs", "unrelated").await;
    home.put(NAS, "docs/draft", "an earlier file").await;
    mv(&nas, "docs/draft", "docs/other").await;
    home.put(NAS, "docs/draft", "one").await;
    home.put(NAS, "docs/draft", "two").await;
    nas.http(Login::Drive, "MKCOL /dav/docs/old", "").await.expect("it is created");
    mv(&nas, "docs/draft", "docs/old/final").await;
    mv(&nas, "docs/old", "docs/new").await;
    let lines = nas.history("docs/new/final").await.expect("it has a history");
    let paths = Vec::from_iter(lines.iter().filter_map(|line| line.path.as_deref()));
    assert_eq!(paths, ["new/final", "old/final", "draft", "draft"]);
    assert_eq!(nas.cat(&format!("docs@{}/draft", lines[3].version)).await.unwrap(), "one");
    let lines = nas.history("docs/draft").await.expect("it has a history");
    assert_eq!(lines[0].moved_to.as_deref(), Some("old/final"));
}

#[tokio::test(start_paused = true)]
async fn a_move_on_a_disk_is_recognised_although_it_records_a_mode() {
    let mut home = Household::found(1).await;
    home.sh(NAS, "put text 1");
    home.write(NAS, "backup/text", "2");
    for line in ["sync ~/docs --two-way", "sync ~/backup"] {
        run(&mut home, NAS, line).await;
    }
    for file in ["draft", "photo"] {
        home.put(NAS, &format!("docs/{file}"), file).await;
    }
    until("they are on the disk", async || home.sh(NAS, "ls").contains("photo")).await;
    home.sh(NAS, "mv draft final; mv photo ../backup");
    for line in ["sync ~/docs", "sync ~/backup"] {
        run(&mut home, NAS, line).await;
    }
    let nas = home.on(NAS);
    let lines = nas.history("docs/final").await.expect("it has a history");
    assert_eq!(Vec::from_iter(lines.iter().filter_map(|line| line.path.as_deref())), ["final", "draft"]);
    let trash = nas.command::<LsRemovedInsideRequest>(json!({ "reference": "docs" })).await.expect("it is listed");
    let photo = trash.iter().find(|line| line.path == "photo").expect("it has left the folder");
    assert_eq!(photo.moved_to.as_deref(), Some("backup/photo"));
}
