//! Tests that a machine frees no chunks while it cannot read a live version, and tests each way in which that wait can
//! end.

use std::{collections::BTreeSet, time::Duration};

use p2p_node::{
    api::commands::gc::GcRequest, cluster::copies::references::ReferenceTable, daemon::health::FindingKind,
};
use p2p_tests::nodes::follower::Follower;
use serde_json::json;
use tokio::time::sleep;

use crate::household::{DESK, Household, NAS, PI, until};

/// Thirty of the fixture's grace periods, which corresponds to a month with the default settings.
const MONTH: Duration = Duration::from_secs(600);
const NAMES: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
const FILES: usize = 20;

/// Spreads a single copy of each name over `nas` and `desk`. Then `desk` is switched off, and `nas` loses its reference
/// table.
async fn with_unreadable_versions() -> Household {
    let mut home = Household::found(3).await;
    home.restart_with(PI, |settings| settings.role = p2p_node::settings::MachineRole::Light).await;
    for name in NAMES {
        for file in 0..FILES {
            home.write(PI, &format!("{name}/{file}"), &format!("{name} {file}"));
        }
        home.add(PI, name, json!({ "name": name, "replicas": 1, "no_preserve": true })).await;
    }
    until("nas has every name", async || home.on(NAS).ls().await.len() == NAMES.len()).await;
    home.machines.kill(PI).await;
    home.machines.kill(DESK).await;
    let table = ReferenceTable::open(home.machines.store(NAS)).expect("an open store");
    assert!(table.rebuild().expect("an open store"));
    home.restart_with(NAS, |_| ()).await;
    until("nas lacks a manifest", async || !awaited(&home).is_empty()).await;
    home
}

fn awaited(home: &Household) -> BTreeSet<String> {
    home.on(NAS).node.services().repair.unreadable_names()
}

#[tokio::test(start_paused = true)]
async fn only_copies_outlast_a_month_without_their_manifest() {
    let mut home = with_unreadable_versions().await;
    let before = home.stored(NAS).await;
    sleep(MONTH).await;
    let answer = home.on(NAS).command::<GcRequest>(json!({})).await.expect("it runs").remove(0);
    assert!(answer.held[0].contains("cannot be read"), "{answer:?}");
    assert_eq!(home.stored(NAS).await, before);

    Follower::new(&mut home.machines, NAS).cure(FindingKind::VersionUnreadable).await;
    for name in NAMES {
        assert_eq!(home.on(NAS).tree(name).await.expect("it is whole").len(), FILES);
    }
}

#[tokio::test(start_paused = true)]
async fn manifest_that_arrives_in_the_store_is_read_before_its_backoff_ends() {
    let home = with_unreadable_versions().await;
    // After this wait, backoff has put the next attempt a quarter of an hour away.
    sleep(Duration::from_secs(1000)).await;
    let desk = home.machines.store(DESK);
    for entry in desk.scan(None, 1000).expect("an open store") {
        let chunk = desk.get(&entry.cid.hash).await.expect("an open store").expect("it is listed");
        home.on(NAS).node.services().repair.deps().references.put(chunk).await.expect("there is room");
    }
    sleep(Duration::from_secs(60)).await;
    assert_eq!(awaited(&home), BTreeSet::new());
}

#[tokio::test(start_paused = true)]
async fn trash_goes_on_and_so_a_removal_ends_the_wait() {
    let mut home = with_unreadable_versions().await;
    home.machines.start(PI).await;
    home.save(NAS, "old", "old").await;
    let (chunks, _) = home.stat(NAS, "old").await;
    home.rm(NAS, "old").await;
    let trash = async || home.on(NAS).command::<p2p_node::api::commands::names::LsRemovedRequest>(json!({})).await;
    until("the trash is empty", async || trash().await.is_ok_and(|lines| lines.is_empty())).await;
    assert!(!awaited(&home).is_empty() && home.stored(NAS).await.contains(&chunks[0]));
    for name in awaited(&home) {
        home.rm(NAS, &name).await;
    }
    until("space is freed", async || !home.stored(NAS).await.contains(&chunks[0])).await;
}

#[tokio::test(start_paused = true)]
async fn giving_up_needs_every_name_and_outlasts_a_restart() {
    let mut home = with_unreadable_versions().await;
    sleep(MONTH).await;
    let names = Vec::from_iter(awaited(&home));
    assert!(names.len() > 1, "{names:?}");
    let nas = home.on(NAS);
    let slip = nas.command::<GcRequest>(json!({ "give_up": [&names[0], "unknown"] })).await;
    assert!(slip.is_err_and(|failure| failure.is_refusal));
    let answer = nas.command::<GcRequest>(json!({ "give_up": names[1..] })).await.expect("it runs");
    assert_eq!(answer[0].report.chunks_freed, 0);

    home.restart_with(NAS, |_| ()).await;
    until("only one name is awaited", async || Vec::from_iter(awaited(&home)) == names[..1]).await;
    assert_eq!(home.on(NAS).node.services().repair.long_unreadable_names(), awaited(&home), "its time goes on");
    let before = home.stored(NAS).await.len();
    home.on(NAS).command::<GcRequest>(json!({ "give_up": names[..1] })).await.expect("it runs");
    assert!(home.stored(NAS).await.len() < before);

    home.machines.start(DESK).await;
    for name in NAMES.into_iter().filter(|name| !names.iter().any(|given_up| given_up == name)) {
        until("the other names are whole", async || home.on(NAS).tree(name).await.is_ok()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn advised_command_gives_up_only_what_it_names() {
    let mut home = with_unreadable_versions().await;
    sleep(MONTH).await;
    let before = home.stored(NAS).await.len();
    let names = awaited(&home);
    let mut follower = Follower::new(&mut home.machines, NAS).choosing("--give-up");
    for name in names {
        follower = follower.losing(&format!("{name}/"));
    }
    follower.cure(FindingKind::VersionUnreadable).await;
    drop(follower);
    assert!(home.stored(NAS).await.len() < before);
}
