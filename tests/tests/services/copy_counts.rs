//! Tests the `copies` command. The number applies to all versions of a name, and other machines apply a lower number
//! only after their trash period.

use std::time::Duration;

use p2p_node::api::commands::{
    copies::CopiesRequest,
    edit::MvRequest,
    space::{ForgetRequest, UsageRequest},
    sync::SyncStartRequest,
};
use serde_json::json;
use tokio::time::sleep;

use crate::{
    household::{DESK, Household, NAS, PI, until},
    machines::Machine,
};

async fn set(home: &Household, machine: Machine, name: &str, copies: u8) {
    let lines = home.on(machine).command::<CopiesRequest>(json!({ "reference": name, "copies": copies })).await;
    assert_eq!(lines.expect("it is set")[0].copies, copies);
}

/// Returns the number of copies that a machine currently applies to `name`.
async fn applied(home: &Household, machine: Machine, name: &str) -> u8 {
    home.on(machine).command::<UsageRequest>(json!({ "reference": name })).await.expect("it exists")[0].replicas
}

async fn wait_for_copies(home: &Household, reference: &str, copies: u8) {
    until(&format!("{reference} has {copies} copies"), async || home.stat(NAS, reference).await.1 == copies).await;
}

#[tokio::test(start_paused = true)]
async fn a_higher_number_reaches_all_versions_and_a_machine_that_slept() {
    let mut home = Household::found(3).await;
    // The first version lists its chunks inline, and the later versions have a manifest.
    for files in [1, 20, 21] {
        for file in 0..files {
            home.write(NAS, &format!("photos/{file}"), &format!("{file} of {files}"));
        }
        home.add(NAS, "photos", json!({ "name": "photos", "replicas": 1 })).await;
    }
    home.machines.kill(PI).await;
    home.on(DESK).command::<CopiesRequest>(json!({ "all": true, "copies": 3 })).await.unwrap();
    home.machines.start(PI).await;
    for version in 1..=3 {
        wait_for_copies(&home, &format!("photos@{version}"), 3).await;
    }

    // `forget` signs the last version again, which must not be mistaken for the work of a cloned data directory.
    home.on(NAS).command::<ForgetRequest>(json!({ "reference": "photos", "before": i64::MAX })).await.unwrap();
    home.wait_for_gc_cycle().await;
    assert_eq!(Vec::from_iter(home.on(PI).history("photos").await.unwrap().iter().map(|line| line.version)), [3]);

    home.on(PI).command::<MvRequest>(json!({ "sources": ["photos"], "destination": "pictures" })).await.unwrap();
    home.put(NAS, "pictures/new", "new").await;
    assert_eq!(home.stat(NAS, "pictures").await.1, 3);
}

#[tokio::test(start_paused = true)]
async fn a_lower_number_waits_for_the_trash_period_or_a_repetition() {
    let mut home = Household::found(3).await;
    home.write(NAS, "docs/text", "1");
    home.add(NAS, "docs", json!({ "name": "docs", "replicas": 2 })).await;
    set(&home, DESK, "docs", 3).await;
    wait_for_copies(&home, "docs", 3).await;
    set(&home, DESK, "docs", 1).await;
    sleep(Duration::from_secs(30)).await;
    home.restart_with(NAS, |_| ()).await;
    set(&home, PI, "docs", 1).await;
    for (machine, copies) in [(NAS, 3), (DESK, 1), (PI, 1)] {
        assert_eq!(applied(&home, machine, "docs").await, copies);
        let advice = home.on(machine).status().await.safety.expect("a verdict").advice.concat();
        assert_eq!(advice.contains("`p2p-node copies docs 1` on nas"), machine == NAS, "{advice}");
    }
    until("the last machine obeys", async || applied(&home, NAS, "docs").await == 1).await;
    home.wait_for_gc_cycle().await;
    home.wait_for_file("docs/text", "1").await;

    home.save(NAS, "docs", "2").await;
    assert_eq!(home.stat(NAS, "docs").await.1, 1, "the daemon's default does not undo it");
    home.add(NAS, "docs", json!({ "name": "docs", "replicas": 2 })).await;
    assert_eq!(applied(&home, NAS, "docs").await, 2, "the user's option does");

    home.rm_now(NAS, "docs").await;
    home.save(NAS, "docs", "unrelated").await;
    assert_eq!(applied(&home, NAS, "docs").await, 3, "the setting has ended with its folder");
}

#[tokio::test(start_paused = true)]
async fn the_option_of_a_synced_folder_does_not_undo_the_setting() {
    let home = Household::found(2).await;
    for (name, two_way) in [("one", false), ("both", true)] {
        let file = format!("{name}/text");
        home.write(NAS, &file, name);
        let sync = async |options| {
            let request = json!({
                "path": home.machines.home(NAS, name), "options": options,
                "two_way": two_way, "yes": true, "confirm": false, "replace": false,
            });
            home.on(NAS).command::<SyncStartRequest>(request).await.expect("it is synced");
        };
        sync(json!({ "replicas": 1 })).await;
        set(&home, DESK, name, 2).await;
        wait_for_copies(&home, name, 2).await;
        home.write(NAS, &file, &file);
        sync(json!({})).await;
        home.wait_for_file(&file, &file).await;
        assert_eq!(applied(&home, NAS, name).await, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn the_number_reaches_the_trash_whose_copies_status_misses() {
    let home = Household::found_wanting_three_copies(2).await;
    for name in ["removed", "reused", "moved"] {
        home.save(NAS, name, name).await;
    }
    home.rm(NAS, "removed").await;
    home.rm(NAS, "reused").await;
    home.on(NAS).command::<MvRequest>(json!({ "sources": ["moved"], "destination": "reused" })).await.unwrap();
    set(&home, NAS, "removed", 2).await;
    home.on(NAS).command::<CopiesRequest>(json!({ "all": true, "copies": 2 })).await.unwrap();
    until("two machines are enough", async || home.on(NAS).is_safe().await).await;
    // Restoring the name proves that the status became safe without the trash having expired.
    home.restore(NAS, "removed").await;
}
