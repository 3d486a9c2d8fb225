//! Tests that the remaining machines prune the versions of a locked-out machine, as that machine would have done
//! itself.

use p2p_node::api::commands::{network::RotateRequest, space::ForgetRequest, sync::SyncStartRequest};
use serde_json::json;

use crate::household::{DESK, Household, NAS, PI, until};

async fn numbers(home: &Household, name: &str) -> Vec<u64> {
    home.on(DESK).history(name).await.expect("it exists").iter().map(|line| line.version).collect()
}

#[tokio::test(start_paused = true)]
async fn versions_of_an_excluded_machine_obey_forget_and_the_count() {
    let mut home = Household::found(3).await;
    let mut forgotten = Vec::new();
    for draft in 1..=3 {
        forgotten.push(home.save(PI, "video", &format!("cut {draft}")).await);
        for (name, keep) in [("few", 3), ("all", 0)] {
            home.write(PI, &format!("{name}/text"), &format!("{name} {draft}"));
            home.add(PI, name, json!({ "name": name, "keep": keep })).await;
        }
    }
    home.machines.kill(PI).await;
    let recovery = std::fs::read_to_string(home.machines.settings(NAS).data_dir.join("recovery.txt")).unwrap();
    let nas = home.on(NAS);
    nas.command::<RotateRequest>(json!({ "recovery": recovery.trim(), "without": ["pi"] })).await.unwrap();
    nas.command::<ForgetRequest>(json!({ "reference": "video", "before": i64::MAX })).await.unwrap();
    assert_eq!(nas.cat("video@1/text").await.unwrap(), "cut 1", "they stay for the trash period");

    until("the forgotten versions are gone", async || numbers(&home, "video").await == [4]).await;
    until("the count holds", async || numbers(&home, "few").await == [4, 3, 2]).await;
    until("the space is free", async || !home.stored(NAS).await.contains(&forgotten[0])).await;
    assert_eq!(numbers(&home, "all").await, [4, 3, 2, 1]);
    assert_eq!(nas.cat("video/text").await.unwrap(), "cut 3");
}

#[tokio::test(start_paused = true)]
async fn folders_of_an_excluded_machine_leave_the_status() {
    let mut home = Household::found(3).await;
    home.write(PI, "mail/inbox", "hello");
    let request = json!({ "path": home.machines.home(PI, "mail"), "options": {}, "confirm": false, "replace": false });
    home.on(PI).command::<SyncStartRequest>(request).await.unwrap();
    let lists_folder =
        async |home: &Household| home.on(DESK).status().await.machines.iter().any(|of| !of.folders.is_empty());
    until("the folder is listed", async || lists_folder(&home).await).await;
    home.machines.kill(PI).await;
    let recovery = std::fs::read_to_string(home.machines.settings(NAS).data_dir.join("recovery.txt")).unwrap();
    home.on(DESK).command::<RotateRequest>(json!({ "recovery": recovery, "without": ["pi"] })).await.unwrap();
    assert!(!lists_folder(&home).await);
}
