//! Tests that surviving data can be recovered from any replica, pin, cache or synced folder, and that one lost file
//! does not block the others.

use std::{fs, time::Duration};

use p2p_node::{
    api::commands::{
        get::GetRequest, ls::LsInsideRequest, pin::PinRequest, sync::SyncStartRequest, verify::VerifyReferenceRequest,
    },
    settings::MachineRole,
};
use p2p_protocol::{Cid, dag::links};
use p2p_tests::process::two_way::files_in;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    client::Answer,
    household::{DESK, Household, NAS, PI, until},
    machines::{Machine, REPAIR_DELAY},
};

/// Writes enough photos that their chunks are listed in a manifest.
fn write_photos(home: &Household, machine: Machine) {
    for number in 0..60 {
        home.write(machine, &format!("photos/{}/{number}", number % 3), &format!("photo {number}"));
    }
}

pub async fn lose(home: &Household, chunks: impl IntoIterator<Item = String>) {
    let hashes = chunks.into_iter().map(|cid| cid.parse::<Cid>().expect("a CID").hash).collect();
    assert!(home.machines.store(NAS).remove(hashes).await.expect("the store works").chunks > 0);
}

async fn root_of(home: &Household, folder: &str, name: &str) -> String {
    let lines = home.on(NAS).command::<LsInsideRequest>(json!({ "reference": folder })).await.expect("a folder");
    lines.into_iter().find(|line| line.name == name).expect("it is listed").cid
}

/// Retrieves the photos into `back`, and returns the paths that could not be retrieved.
async fn get(home: &Household, mut request: Value) -> Answer<Vec<String>> {
    request["reference"] = json!("photos");
    request["output"] = json!(home.machines.home(NAS, "back"));
    request["directory"] = json!(home.machines.home(NAS, ""));
    request["force"] = json!(request["force"] == true);
    let got = home.on(NAS).command::<GetRequest>(request).await?.remove(0);
    let mut paths: Vec<_> = got.skipped.into_iter().map(|file| file.path).collect();
    paths.sort();
    Ok(paths)
}

async fn lost_files(home: &Household) -> Vec<String> {
    let report = home.on(NAS).command::<VerifyReferenceRequest>(json!({ "reference": "photos" })).await;
    report.expect("its root is there").remove(0).dag.expect("a report on a reference").lost
}

#[tokio::test(start_paused = true)]
async fn lost_files_are_named_and_stop_no_other() {
    for encrypt in [None, Some("random")] {
        let home = Household::found(1).await;
        write_photos(&home, NAS);
        home.write(NAS, "photos/film", &"f".repeat(1_500_000));
        let options = json!({ "name": "photos", "encrypt": encrypt, "reread": true });
        home.add(NAS, "photos", options.clone()).await;
        let chunks = home.machines.store(NAS).scan(None, 1000).expect("the store works");
        let half_film = chunks.iter().max_by_key(|chunk| chunk.length).expect("a chunk").cid.to_string();
        lose(&home, [half_film, root_of(&home, "photos/0", "3").await, root_of(&home, "photos", "1").await]).await;

        let lost = ["0/3", "1", "film"];
        assert_eq!(lost_files(&home).await, lost);
        let message = get(&home, json!({})).await.expect_err("files are lost").message;
        assert!(message.contains("--keep-going"), "{message}");
        assert!(lost.iter().any(|path| message.contains(&format!("photos/{path}:"))), "{message}");
        let all = files_in(&home.machines.home(NAS, "photos"));
        let mut whole = all.clone();
        whole.retain(|path, _| !lost.contains(&&**path) && !path.starts_with("1/"));
        for _ in 0..2 {
            assert_eq!(get(&home, json!({ "keep_going": true })).await.expect("it goes on"), lost);
            assert!(files_in(&home.machines.home(NAS, "back")) == whole);
        }

        home.add(NAS, "photos", options).await;
        assert!(get(&home, json!({})).await.expect("all is back").is_empty());
        assert!(files_in(&home.machines.home(NAS, "back")) == all);
    }
}

#[tokio::test(start_paused = true)]
async fn a_get_keeps_the_older_copy_of_what_is_lost() {
    let home = Household::found(1).await;
    write_photos(&home, NAS);
    // Long names make a directory of several shards.
    for number in 0..1100 {
        home.write(NAS, &format!("photos/many/{number:0>240}"), "one of many");
    }
    home.add(NAS, "photos", json!({ "name": "photos" })).await;
    get(&home, json!({})).await.expect("nothing is lost");
    let back = home.machines.home(NAS, "back");
    let mut expected = files_in(&back);
    for path in ["0/0", "1/1", "2/2", "many/new"] {
        home.write(NAS, &format!("photos/{path}"), &format!("edited {path}"));
    }
    home.add(NAS, "photos", json!({ "name": "photos" })).await;
    let many: Cid = root_of(&home, "photos", "many").await.parse().expect("a CID");
    let many = home.machines.store(NAS).get(&many.hash).await.expect("the store works").expect("it is here");
    let shard = links(&many).expect("a node").into_iter().max_by_key(|link| link.tsize).expect("a link").cid;
    lose(&home, [shard.to_string(), root_of(&home, "photos/0", "0").await, root_of(&home, "photos", "1").await]).await;

    assert_eq!(lost_files(&home).await, ["0/0", "1", "many"]);
    expected.extend(["2/2", "many/new"].map(|path| (path.to_owned(), format!("edited {path}"))));
    for force in [false, false, true] {
        let left_out = get(&home, json!({ "keep_going": true, "force": force })).await.expect("it goes on");
        assert_eq!(left_out, ["0/0", "1", "many/"]);
        assert!(files_in(&back) == expected, "force: {force}");
    }
    fs::remove_dir_all(&back).expect("it exists");
    get(&home, json!({ "keep_going": true })).await.expect("it goes on");
    assert!((1050..1100).contains(&files_in(&back.join("many")).len()), "only one shard's files are lost");
}

/// Starts `nas` and `count` light machines.
async fn with_laptops(count: usize) -> Household {
    let mut home = Household::found(1 + count).await;
    for machine in 1..=count {
        home.restart_with(machine, |settings| settings.role = MachineRole::Light).await;
    }
    home
}

#[tokio::test(start_paused = true)]
async fn reads_use_the_pin_and_the_cache_of_a_light_machine() {
    let mut home = with_laptops(2).await;
    for name in ["pinned", "cached"] {
        home.save(NAS, name, name).await;
    }
    home.settled().await;
    home.on(PI).command::<PinRequest>(json!({ "reference": "pinned" })).await.expect("it is pinned");
    home.on(PI).cat("cached/text").await.expect("it is read");
    home.machines.kill(NAS).await;
    for name in ["pinned", "cached"] {
        assert_eq!(home.on(DESK).cat(&format!("{name}/text")).await.expect("pi has it"), name);
    }
}

#[tokio::test(start_paused = true)]
async fn repair_uses_a_pin_as_soon_as_its_laptop_is_back() {
    let mut home = with_laptops(2).await;
    write_photos(&home, NAS);
    home.add(NAS, "photos", json!({ "name": "photos" })).await;
    home.settled().await;
    home.on(PI).command::<PinRequest>(json!({ "reference": "photos" })).await.expect("it is pinned");
    let all = home.stored(NAS).await;
    home.machines.kill(NAS).await;
    home.machines.kill(PI).await;
    home.restart_with(DESK, |settings| settings.role = MachineRole::Full).await;
    // After this wait, backoff has put the next attempt to fetch the manifest more than ten minutes away.
    sleep(10 * REPAIR_DELAY).await;
    home.machines.start(PI).await;
    sleep(REPAIR_DELAY).await;
    assert_eq!(home.stored(DESK).await, all);
}

#[tokio::test(start_paused = true)]
async fn a_synced_folder_sends_lost_files_again() {
    for (two_way, encrypt) in [(true, false), (true, true), (false, false)] {
        let mut home = Household::found(2).await;
        // With a capacity of 0, `desk` has no cache from which repair could take the chunks.
        home.restart_with(DESK, |settings| settings.capacity_bytes = Some(0)).await;
        write_photos(&home, DESK);
        let path = home.machines.home(DESK, "photos");
        let options = json!({ "encrypt": encrypt });
        let request =
            json!({ "path": path, "options": options, "confirm": false, "replace": false, "two_way": two_way });
        home.on(DESK).command::<SyncStartRequest>(request.clone()).await.expect("it is synced");
        sleep(REPAIR_DELAY).await;
        let all = home.stored(NAS).await;

        lose(&home, [root_of(&home, "photos/0", "3").await]).await;
        // Unlike damage, a chunk that the test has removed from the store is noticed only at start-up.
        home.restart_with(NAS, |_| ()).await;
        home.on(DESK).command::<SyncStartRequest>(request).await.expect("it is synced");
        assert!(lost_files(&home).await.is_empty(), "two-way: {two_way}");

        lose(&home, all.clone()).await;
        home.restart_with(NAS, |_| ()).await;
        until("all is back without a command", async || home.stored(NAS).await.is_superset(&all)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_synced_folder_refills_a_new_nas() {
    for two_way in [true, false] {
        let mut home = Household::found(2).await;
        home.restart_with(DESK, |settings| settings.capacity_bytes = Some(0)).await;
        write_photos(&home, DESK);
        let path = home.machines.home(DESK, "photos");
        let request = json!({ "path": path, "options": {}, "confirm": false, "replace": false, "two_way": two_way });
        home.on(DESK).command::<SyncStartRequest>(request).await.expect("it is synced");
        let all = home.stored(NAS).await;

        home.machines.replace_disk(NAS, Default::default()).await;
        // The NAS retries the lost manifest only after a while. The long grace period keeps it from freeing the chunks
        // before then.
        home.machines.settings(NAS).duty.grace = std::time::Duration::from_secs(86_400);
        home.machines.start(NAS).await;
        until("all is back without a command", async || home.stored(NAS).await.is_superset(&all)).await;
        assert!(lost_files(&home).await.is_empty(), "two-way: {two_way}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_machine_repairs_its_store_from_its_folder() {
    for two_way in [true, false] {
        let mut home = Household::found(1).await;
        write_photos(&home, NAS);
        let path = home.machines.home(NAS, "photos");
        let request = json!({ "path": path, "options": {}, "confirm": false, "replace": false, "two_way": two_way });
        home.on(NAS).command::<SyncStartRequest>(request.clone()).await.expect("it is synced");
        sleep(REPAIR_DELAY).await;
        lose(&home, [root_of(&home, "photos/0", "3").await]).await;
        home.restart_with(NAS, |_| ()).await;
        home.on(NAS).command::<SyncStartRequest>(request).await.expect("it is synced");
        assert!(lost_files(&home).await.is_empty(), "two-way: {two_way}");
    }
}

#[tokio::test(start_paused = true)]
async fn adding_again_refills_a_new_nas() {
    let mut home = Household::found(2).await;
    home.restart_with(DESK, |settings| settings.role = p2p_node::settings::MachineRole::Light).await;
    write_photos(&home, DESK);
    home.add(DESK, "photos", json!({ "name": "photos" })).await;
    let all = home.stored(NAS).await;
    home.machines.replace_disk(NAS, Default::default()).await;
    home.restart_with(NAS, |_| ()).await;
    home.add(DESK, "photos", json!({ "name": "photos" })).await;
    assert!(home.stored(NAS).await.is_superset(&all));
}

#[tokio::test(start_paused = true)]
async fn a_folder_that_has_changed_since_the_nas_died_refills_another() {
    for two_way in [true, false] {
        let mut home = with_laptops(2).await;
        write_photos(&home, DESK);
        let path = home.machines.home(DESK, "photos");
        let request = json!({ "path": path, "options": {}, "confirm": false, "replace": false, "two_way": two_way });
        home.on(DESK).command::<SyncStartRequest>(request.clone()).await.expect("it is synced");
        home.machines.kill(NAS).await;
        home.write(DESK, "photos/0/3", "edited");
        fs::remove_file(path.join("1/1")).expect("it exists");
        home.machines.settings(PI).duty.grace = Duration::from_secs(86_400);
        home.restart_with(PI, |settings| settings.role = MachineRole::Full).await;

        home.on(DESK).command::<SyncStartRequest>(request).await.expect("it is synced");
        home.machines.kill(DESK).await;
        assert_eq!(home.on(PI).tree("photos").await.expect("it is whole"), files_in(&path), "two-way: {two_way}");
    }
}

#[tokio::test(start_paused = true)]
async fn lost_files_do_not_each_wait_for_a_dead_publisher() {
    let mut home = Household::found(2).await;
    write_photos(&home, DESK);
    home.add(DESK, "photos", json!({ "name": "photos", "preserve": true })).await;
    home.machines.kill(DESK).await;
    let mut roots = Vec::new();
    for number in 0..60 {
        roots.push(root_of(&home, &format!("photos/{}", number % 3), &number.to_string()).await);
    }
    lose(&home, roots).await;
    let began = tokio::time::Instant::now();
    assert_eq!(lost_files(&home).await.len(), 60);
    assert!(began.elapsed() < Duration::from_secs(60), "{:?}", began.elapsed());
}

/// The folder's machine holds the last copy of the two-way state in memory. If it restarts, that copy is lost, and only
/// the user can decide to continue without it.
#[tokio::test(start_paused = true)]
async fn a_two_way_folder_saves_again_after_a_commit_has_met_the_loss() {
    for restarts in [false, true] {
        let mut home = Household::found(2).await;
        home.restart_with(DESK, |settings| settings.capacity_bytes = Some(0)).await;
        write_photos(&home, DESK);
        // This file is large enough to have a leaf chunk below its root.
        home.write(DESK, "photos/0/3", &"large".repeat(2000));
        let path = home.machines.home(DESK, "photos");
        let mut request = json!({ "path": path, "options": {}, "confirm": false, "replace": false, "two_way": true });
        home.on(DESK).command::<SyncStartRequest>(request.clone()).await.expect("it is synced");
        sleep(REPAIR_DELAY).await;
        lose(&home, home.stored(NAS).await).await;
        home.write(DESK, "photos/0/3", "edited");
        until("the commit has failed", async || home.on(DESK).status().await.folders[0].needs_attention()).await;
        if restarts {
            home.restart_with(DESK, |_| ()).await;
            until("it asks", async || home.on(DESK).status().await.folders[0].confirm.is_some()).await;
            request["confirm"] = json!(true);
        }
        home.on(DESK).command::<SyncStartRequest>(request).await.expect("it is synced");
        assert_eq!(home.on(NAS).tree("photos").await.expect("it is whole"), files_in(&path), "restarts: {restarts}");
        let checked = home.on(NAS).command::<VerifyReferenceRequest>(json!({ "reference": "photos" })).await;
        assert_eq!(checked.expect("it is checked")[0].missing, 0, "it lists nothing of the replaced file");
    }
}
