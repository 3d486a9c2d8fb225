//! Counts the round trips that each way of reading a tree takes on a light machine, so that none reads item by item.

use std::time::Duration;

use p2p_node::net::simulated::LinkProfile;
use p2p_node::vfs::drive::DriveKind;
use p2p_node::{
    api::commands::{
        backup::{BackupAddRequest, BackupRunRequest},
        export::ExportRequest,
        get::GetRequest,
        ls::LsInsideRequest,
        pin::PinRequest,
        space::UsageRequest,
        stat::StatRequest,
        what_if::WhatIfRequest,
    },
    settings::MachineRole,
};
use p2p_node_mount::InodeId;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    client::{Client, Login},
    household::{Household, NAS, until},
    machines::Machine,
    mounted::Mounted,
};

const ROUND_TRIP: Duration = Duration::from_millis(100);
/// Reading one folder or one version at a time would take at least this many round trips.
const FOLDERS: usize = 60;
const FILES_PER_FOLDER: usize = 5;
const VERSIONS: usize = 20;

async fn list_recursively(mounted: &Mounted, top: InodeId) -> usize {
    let mut unread = vec![top];
    let mut files = 0;
    while let Some(folder) = unread.pop() {
        let mut add = |name: &str, status: p2p_node_mount::InodeStatus| {
            match status.stored.kind {
                DriveKind::Directory if name.starts_with('.') => {}
                DriveKind::Directory => unread.push(status.id),
                _ => files += 1,
            }
            true
        };
        mounted.tree.read_directory(folder, 1, 0, &mut add).await.unwrap();
    }
    files
}

async fn read(home: &Household, machine: Machine, client: &Client, how: &str, root: &str) {
    let docs = json!({ "reference": "docs" });
    let has_all_files = |archive: String| assert_eq!(archive.matches("text of ").count(), FOLDERS * FILES_PER_FOLDER);
    match how {
        "get" => {
            let [output, directory] = ["docs", ""].map(|path| home.machines.home(machine, path));
            std::fs::create_dir_all(&directory).unwrap();
            let request = json!({ "reference": "docs", "output": output, "directory": directory, "force": false });
            client.command::<GetRequest>(request).await.unwrap();
        }
        "export" => drop(client.command::<ExportRequest>(docs).await.unwrap()),
        "pin" => drop(client.command::<PinRequest>(docs).await.unwrap()),
        "ls" => drop(client.command::<LsInsideRequest>(docs).await.unwrap()),
        "stat" => drop(client.command::<StatRequest>(docs).await.unwrap()),
        "du" => assert!(!client.command::<UsageRequest>(json!({})).await.unwrap()[0].incomplete),
        "what-if" => drop(client.command::<WhatIfRequest>(json!({ "machines": ["nas"] })).await.unwrap()),
        "zip" => {
            let posted = client.http(Login::Dashboard, "POST /api/v1/zip", docs.to_string()).await.unwrap();
            let url = serde_json::from_str::<Value>(&posted).unwrap()["url"].as_str().unwrap().to_owned();
            has_all_files(client.http(Login::Dashboard, &format!("GET {url}"), "").await.unwrap());
        }
        "link" => has_all_files(client.download(&client.share("docs").await.unwrap()).await.unwrap()),
        "tar" => {
            has_all_files(client.http(Login::Dashboard, &format!("GET /ipfs/{root}?format=tar"), "").await.unwrap())
        }
        "mount" => {
            let mounted = Mounted::on(client).await;
            let files = list_recursively(&mounted, mounted.find("docs").await.unwrap()).await;
            assert_eq!(files, FOLDERS * FILES_PER_FOLDER);
        }
        "backup" => {
            let location =
                json!({ "target": home.machines.home(machine, "usb"), "directory": "/", "password": "secret" });
            std::fs::create_dir_all(home.machines.home(machine, "")).unwrap();
            let request = json!({ "name": "usb", "location": location, "choices": { "every": Duration::from_secs(86_400), "only": [] } });
            client.command::<BackupAddRequest>(request).await.unwrap();
            client.command::<BackupRunRequest>(json!({ "name": "usb" })).await.unwrap();
        }
        _ => unreachable!(),
    }
}

#[tokio::test(start_paused = true)]
async fn no_reader_of_a_tree_waits_for_each_folder_or_version() {
    let mut home = Household::found_over(LinkProfile { latency: ROUND_TRIP / 2, ..LinkProfile::LAN }, 1).await;
    let path = |folder: usize, file: usize| format!("docs/part{}/folder{folder}/note{file}", folder / 20);
    for (folder, file) in (0..FOLDERS).flat_map(|folder| (0..FILES_PER_FOLDER).map(move |file| (folder, file))) {
        home.write(NAS, &path(folder, file), &format!("text of {folder}/{file}"));
    }
    let mut root = String::new();
    for version in 0..VERSIONS {
        for folder in (version..FOLDERS).step_by(VERSIONS) {
            home.write(NAS, &path(folder, 0), &format!("text of {folder}, edited"));
        }
        root = home.add(NAS, "docs", json!({ "name": "docs", "keep": 0 })).await;
    }
    let bounds = [
        ("get", 15),
        ("export", 15),
        ("pin", 25),
        ("ls", 15),
        ("stat", 20),
        ("du", 15),
        ("what-if", 20),
        ("zip", 15),
        ("link", 15),
        ("tar", 15),
        ("mount", 25),
        ("backup", 20),
    ];
    let mut counts = Vec::new();
    for (how, most) in bounds {
        home.machines.add(Some(NAS), |settings| settings.role = MachineRole::Light).await;
        let machine = home.machines.all().end - 1;
        let client = home.on(machine);
        let has_history = async || client.history("docs").await.is_ok_and(|versions| versions.len() == VERSIONS);
        until("it knows all versions", has_history).await;
        let began = Instant::now();
        read(&home, machine, &client, how, &root).await;
        counts.push((how, began.elapsed().as_millis() / ROUND_TRIP.as_millis(), most));
        home.machines.kill(machine).await;
    }
    assert!(counts.iter().all(|(_, count, most)| count <= most), "{counts:?}");
}
