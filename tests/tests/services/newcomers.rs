//! Tests that a new or wiped machine never mistakes a partial catalogue for the complete list of names.

use std::{fs, time::Duration};

use p2p_node::{
    api::commands::{
        backup::{BackupAddRequest, BackupRunRequest},
        conflicts::ConflictsRequest,
        copies::CopiesRequest,
        find::FindRequest,
        ls::LsRequest,
        names::LsRemovedRequest,
        space::UsageRequest,
        verify::RestoreTestRequest,
        what_if::WhatIfRequest,
    },
    net::simulated::LinkProfile,
};
use serde_json::json;
use tokio::time::sleep;

use crate::{
    client::{Answer, Client, Login},
    household::{DESK, Household, NAS, until},
    leaving::forget,
    machines::{DiskImage, Machine, NEAR},
};

const NAMES: usize = 150;

async fn container_behind_a_slow_line() -> (Household, Machine) {
    let mut home = Household::found(1).await;
    for number in 0..NAMES {
        home.save(NAS, &format!("build {number}"), "text").await;
    }
    home.machines.set_link(LinkProfile { bytes_per_second: 2100, ..NEAR });
    let job = home.machines.add_ephemeral(NAS).await;
    (home, job)
}

#[tokio::test(start_paused = true)]
async fn container_behind_a_slow_line_lists_all_names() {
    let (home, job) = container_behind_a_slow_line().await;
    assert_eq!(home.on(job).ls().await.len(), NAMES);
}

#[tokio::test(start_paused = true)]
async fn container_whose_first_catalogue_sync_breaks_off_says_so() {
    let (mut home, job) = container_behind_a_slow_line().await;
    tokio::time::timeout(Duration::from_secs(8), home.on(job).ls()).await.expect_err("the line is slow");
    home.machines.kill(NAS).await;
    let refusal = home.on(job).command::<LsRequest>(json!({})).await.unwrap_err();
    assert!(format!("{refusal:?}").contains("the whole list of folders"), "{refusal:?}");
    let refusal = home.on(job).http(Login::Drive, "PROPFIND /dav/", "").await.unwrap_err();
    assert!(format!("{refusal:?}").contains("the whole list of folders"), "{refusal:?}");
    home.machines.set_link(NEAR);
    home.machines.start(NAS).await;
    let lists_all = async || home.on(job).command::<LsRequest>(json!({})).await.is_ok_and(|all| all.len() == NAMES);
    until("it lists all names", lists_all).await;
}

/// Wipes `desk`, and disconnects it after it has connected to the NAS.
async fn home_with_a_wiped_desk() -> Household {
    let mut home = Household::found(2).await;
    home.save(NAS, "notes", "text").await;
    home.machines.replace_disk(DESK, DiskImage::default()).await;
    home.machines.start(DESK).await;
    home.machines.move_to(DESK, 1);
    sleep(Duration::from_secs(60)).await;
    home
}

async fn ask_about_all_names(client: &Client) -> Vec<(&'static str, Answer)> {
    vec![
        ("ls --removed", client.command::<LsRemovedRequest>(json!({})).await.map(drop)),
        ("find", client.command::<FindRequest>(json!({ "text": "notes" })).await.map(drop)),
        ("find --removed", client.command::<FindRequest>(json!({ "text": "notes", "removed": true })).await.map(drop)),
        ("du", client.command::<UsageRequest>(json!({})).await.map(drop)),
        ("conflicts", client.command::<ConflictsRequest>(json!({})).await.map(drop)),
        ("copies", client.command::<CopiesRequest>(json!({ "all": true, "copies": 2 })).await.map(drop)),
        ("drill", client.command::<RestoreTestRequest>(json!({})).await.map(drop)),
        ("what-if", client.command::<WhatIfRequest>(json!({ "machines": ["nas"] })).await.map(drop)),
        ("backup", client.command::<BackupRunRequest>(json!({ "name": "usb" })).await.map(drop)),
        ("photos", client.http(Login::Dashboard, "GET /api/v1/photos", "").await.map(drop)),
    ]
}

fn misses_names<T>(answer: &Answer<T>) -> bool {
    answer.as_ref().is_err_and(|failure| failure.message.contains("the whole list of folders"))
}

#[tokio::test(start_paused = true)]
async fn commands_about_all_names_fail_until_the_names_have_arrived() {
    let mut home = home_with_a_wiped_desk().await;
    let disk = home.machines.home(DESK, "usb");
    fs::create_dir_all(&disk).unwrap();
    let location = json!({ "target": disk, "directory": "/", "password": "secret" });
    let request = json!({ "name": "usb", "location": location, "choices": { "only": [] } });
    home.on(DESK).command::<BackupAddRequest>(request).await.unwrap();
    let answers = ask_about_all_names(&home.on(DESK)).await;
    assert!(answers.iter().all(|(_, answer)| misses_names(answer)), "{answers:?}");

    home.machines.move_to(DESK, 0);
    until("it has the names", async || home.on(DESK).ls_if_caught_up().await.is_some()).await;
    let answers = ask_about_all_names(&home.on(DESK)).await;
    assert!(answers.iter().all(|(_, answer)| answer.is_ok()), "{answers:?}");
}

#[tokio::test(start_paused = true)]
async fn restart_makes_no_loss_look_harmless() {
    let mut home = home_with_a_wiped_desk().await;
    let nas = home.on(NAS).status().await.peer_id;
    home.machines.kill(DESK).await;
    home.machines.start(DESK).await;
    let forecast = home.on(DESK).command::<WhatIfRequest>(json!({ "machines": [nas] })).await;
    assert!(misses_names(&forecast), "{forecast:?}");
}

#[tokio::test(start_paused = true)]
async fn dead_inviter_is_forgotten_with_a_warning() {
    let home = home_with_a_wiped_desk().await;
    let warnings = forget(&home, DESK, NAS).await.unwrap().warnings;
    assert!(warnings.iter().any(|warning| warning.contains("keep the disks")), "{warnings:?}");
}
