//! Tests machines that are light, have no free space, or are lost.

use std::{fs, time::Duration};

use p2p_node::{
    api::commands::{
        cat::CatRequest, gc::GcRequest, pin::PinRequest, sync::SyncStartRequest, verify::RestoreTestRequest,
        what_if::WhatIfRequest,
    },
    settings::MachineRole,
};
use p2p_tests::process::{ScratchDir, tree::incompressible_text};
use serde_json::json;
use tokio::time::sleep;

use crate::{
    client::Login,
    household::{DESK, Household, NAS, PI, until},
    machines::{LAPTOP, Machine, Machines, REPAIR_DELAY, files_below},
};

const FILE_BYTES: u64 = 100_000;
const SETTLE: Duration = Duration::from_secs(10);

fn content(name: &str) -> String {
    incompressible_text(name, FILE_BYTES as usize)
}

impl Household {
    /// Adds files called film0, film1 and so on.
    async fn add_films(&self, machine: Machine, count: usize, replicas: u8) {
        for name in (0..count).map(|number| format!("film{number}")) {
            self.write(machine, &name, &content(&name));
            self.add(machine, &name, json!({ "name": name, "replicas": replicas })).await;
        }
        sleep(SETTLE).await;
    }

    /// Sets a machine's role, and gives it enough capacity for `files` files.
    async fn resize(&mut self, machine: Machine, role: MachineRole, files: u64) {
        let change = |settings: &mut p2p_node::Settings| {
            settings.role = role;
            settings.capacity_bytes = Some(files * FILE_BYTES + 2000);
        };
        self.restart_with(machine, change).await;
    }

    async fn bytes(&self, machine: Machine) -> u64 {
        self.on(machine).status().await.bytes
    }

    async fn can_read(&self, machine: Machine, name: &str) -> bool {
        self.on(machine).cat(name).await.is_ok_and(|read| read == content(name))
    }

    /// Writes a file into a two-way folder, and one into a one-way folder.
    async fn sync_both_ways(&self, machine: Machine) {
        for (name, two_way) in [("two", true), ("one", false)] {
            self.write(machine, &format!("{name}/a"), &content(&format!("{name}/a")));
            let path = self.machines.home(machine, name);
            let request =
                json!({ "path": path, "options": {}, "confirm": false, "replace": false, "two_way": two_way });
            self.on(machine).command::<SyncStartRequest>(request).await.expect("it is synced");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn machine_without_space_writes_through_every_front() {
    let mut home = Household::found(3).await;
    home.resize(PI, MachineRole::Full, 2).await;
    home.add_films(NAS, 4, 3).await;
    home.sync_both_ways(PI).await;
    home.save(PI, "docs", &content("docs/text")).await;
    home.put(PI, "docs/edit", &content("docs/edit")).await;
    home.restic_init(PI).await;
    home.restic_save(PI, "snapshots", &content("snapshot")).await;
    home.on(PI).http(Login::Drive, "PUT /dav/docs/drive", content("docs/drive")).await.expect("it is saved");
    home.machines.kill(PI).await;
    sleep(SETTLE).await;
    for file in ["one/a", "two/a", "docs/text", "docs/edit", "docs/drive"] {
        assert!(home.can_read(NAS, file).await, "{file}");
    }
}

#[tokio::test(start_paused = true)]
async fn lower_capacity_frees_only_what_keeps_all_its_copies() {
    for (replicas, files_left) in [(2, 2), (3, 10)] {
        let mut home = Household::found(3).await;
        home.add_films(PI, 10, replicas).await;
        home.resize(PI, MachineRole::Full, 2).await;
        sleep(REPAIR_DELAY).await;
        assert_eq!(home.bytes(PI).await, files_left * FILE_BYTES);
        assert!(home.bytes(NAS).await + home.bytes(DESK).await >= (20 - files_left) * FILE_BYTES);
        let held = home.on(PI).command::<GcRequest>(json!({})).await.expect("it runs").remove(0).held;
        assert_eq!(held.concat().contains("--role light"), replicas == 3, "{held:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn light_machine_frees_its_copies_and_asks_the_others() {
    let mut home = Household::found(4).await;
    home.add_films(LAPTOP, 6, 3).await;
    home.resize(LAPTOP, MachineRole::Light, 100).await;
    home.sync_both_ways(LAPTOP).await;
    until("it holds nothing", async || home.bytes(LAPTOP).await == 0).await;
    until("it is safe", async || home.on(LAPTOP).is_safe().await).await;
    let status = home.on(LAPTOP).status().await;
    assert_eq!(status.safety.expect("a verdict").summary, "Safe on 3 machines");
    assert!(status.cache_bytes < Some(FILE_BYTES), "synced files are not cached");
    home.machines.kill(PI).await;
    sleep(SETTLE).await;
    assert!(!home.on(LAPTOP).is_safe().await);
}

#[tokio::test(start_paused = true)]
async fn light_machine_works_offline_within_its_capacity() {
    let mut home = Household::found(3).await;
    home.resize(PI, MachineRole::Light, 10).await;
    home.save(NAS, "docs", &content("docs/text")).await;
    home.add_films(NAS, 20, 2).await;
    home.on(PI).command::<PinRequest>(json!({ "reference": "film0" })).await.expect("it is pinned");
    for name in (0..20).map(|number| format!("film{number}")).chain(["docs/text".to_owned()]) {
        assert!(home.can_read(PI, &name).await);
    }
    home.machines.move_to(PI, 1);
    home.restart_with(PI, |_| ()).await;
    for (name, is_here) in [("film0", true), ("film1", false), ("film19", true), ("docs/text", true)] {
        assert_eq!(home.can_read(PI, name).await, is_here, "{name}");
    }
    home.on(PI).http(Login::Drive, "PUT /dav/docs/drive", content("docs/drive")).await.expect("it is saved");
    home.save(PI, "new", &content("new/text")).await;
    home.sync_both_ways(PI).await;
    sleep(10 * REPAIR_DELAY).await;
    let cached = files_below(&home.on(PI).node.data_dir().join("cache"));
    let cache_bytes: u64 = cached.iter().map(|file| file.metadata().expect("a file").len()).sum();
    assert!(home.bytes(PI).await + cache_bytes <= 10 * FILE_BYTES);
    assert!(!home.on(PI).is_safe().await);

    cached.iter().for_each(|file| fs::write(file, "damaged").expect("a file"));
    home.machines.move_to(PI, 0);
    for file in ["docs/text", "docs/drive", "new/text", "one/a", "two/a"] {
        home.wait_for_file(file, &content(file)).await;
    }
    until("only the pin is left", async || home.bytes(PI).await == FILE_BYTES).await;
}

#[tokio::test(start_paused = true)]
async fn pin_needs_space_for_its_compressed_bytes() {
    let mut home = Household::found(3).await;
    home.resize(PI, MachineRole::Light, 15).await;
    for (name, photos, fits) in [("album", 20, false), ("docs", 10, true)] {
        for path in (0..photos).map(|number| format!("{name}/photo{number}")) {
            home.write(NAS, &path, &content(&path));
        }
        for number in 0..40 {
            home.write(NAS, &format!("{name}/text{number}"), &format!("{number:050000}"));
        }
        home.add(NAS, name, json!({ "name": name, "replicas": 2 })).await;
        sleep(SETTLE).await;
        assert_eq!(home.on(PI).command::<PinRequest>(json!({ "reference": name })).await.is_ok(), fits, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn offline_edit_of_a_pin_reaches_the_full_machines() {
    let mut home = Household::found(3).await;
    home.resize(PI, MachineRole::Light, 10).await;
    home.save(NAS, "docs", "first").await;
    home.wait_for_file("docs/text", "first").await;
    home.on(PI).command::<PinRequest>(json!({ "reference": "docs" })).await.expect("it is pinned");
    home.machines.move_to(PI, 1);
    sleep(REPAIR_DELAY).await;
    home.put(PI, "docs/edit", &content("docs/edit")).await;
    home.machines.move_to(PI, 0);
    for machine in [NAS, DESK] {
        until("it has a copy", async || home.bytes(machine).await >= FILE_BYTES).await;
    }
}

#[tokio::test(start_paused = true)]
async fn folder_that_was_saved_to_takes_saves_offline() {
    let mut home = Household::found(3).await;
    home.resize(PI, MachineRole::Light, 10).await;
    home.save(PI, "docs", "first").await;
    home.on(PI).http(Login::Drive, "PUT /dav/docs/online", "1".to_owned()).await.expect("it is saved");
    sleep(REPAIR_DELAY).await;
    home.machines.move_to(PI, 1);
    home.restart_with(PI, |_| ()).await;
    home.on(PI).http(Login::Drive, "PUT /dav/docs/offline", "2".to_owned()).await.expect("it is saved");
    home.machines.move_to(PI, 0);
    home.wait_for_file("docs/offline", "2").await;
}

/// The new version's manifest is compared with the old one's, which an offline light machine cannot read.
#[tokio::test(start_paused = true)]
async fn offline_version_of_a_large_folder_outlasts_the_grace_period() {
    let mut home = Household::found(3).await;
    home.resize(PI, MachineRole::Light, 10).await;
    (0..300).for_each(|number| drop(home.write(PI, &format!("docs/{number}"), &format!("file {number}"))));
    home.save(PI, "docs", "online").await;
    sleep(SETTLE).await;
    home.machines.move_to(PI, 1);
    sleep(SETTLE).await;
    home.save(PI, "docs", "offline").await;
    sleep(10 * REPAIR_DELAY).await;
    home.machines.move_to(PI, 0);
    home.wait_for_file("docs/text", "offline").await;
    until("the outbox is empty", async || home.bytes(PI).await == 0).await;
}

#[tokio::test(start_paused = true)]
async fn fresh_reads_need_no_light_machine() {
    let fresh = json!({ "reference": "film0", "offset": 0, "fresh": true });
    let mut home = Household::found(3).await;
    home.add_films(NAS, 1, 3).await;
    for laptop in [DESK, PI] {
        home.resize(laptop, MachineRole::Light, 10).await;
        home.machines.kill(laptop).await;
    }
    home.on(NAS).command::<CatRequest>(fresh).await.expect("the NAS is a quorum");

    let work = ScratchDir::new("light-founder");
    let founded = Machines::found_with(work.path(), 1, 2, |settings| {
        settings.role = if settings.label.as_str() == "nas" { MachineRole::Light } else { MachineRole::Full };
    });
    let machines = founded.await;
    sleep(SETTLE).await;
    assert!(machines.client(DESK).status().await.complete);
}

#[tokio::test(start_paused = true)]
async fn what_if_foretells_what_killing_the_machines_does() {
    let mut home = Household::found(4).await;
    home.add_films(NAS, 30, 2).await;
    let ask = async |machine: Machine, dead: &[&str]| {
        home.on(machine).command::<WhatIfRequest>(json!({ "machines": dead })).await.expect("an answer").remove(0)
    };
    assert_eq!(ask(NAS, &["nas"]).await.lost_bytes, 0);
    let forecast = ask(NAS, &["nas", "desk"]).await;
    assert_eq!(forecast, ask(PI, &["nas", "desk"]).await);
    assert!(forecast.lost_bytes > 0 && forecast.copied_bytes > 0, "{forecast:?}");

    let before = home.bytes(PI).await + home.bytes(LAPTOP).await;
    home.machines.kill(NAS).await;
    home.machines.kill(DESK).await;
    sleep(10 * REPAIR_DELAY).await;
    assert_eq!(home.bytes(PI).await + home.bytes(LAPTOP).await - before, forecast.copied_bytes);
    assert_eq!(forecast.lost_bytes, forecast.lost.len() as u64 * FILE_BYTES);
    for name in (0..30).map(|number| format!("film{number}")) {
        assert_eq!(home.can_read(PI, &name).await, !forecast.lost.contains(&name), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn what_if_names_whole_files_also_of_an_encrypted_name() {
    let mut home = Household::found(3).await;
    let mut sizes = std::collections::BTreeMap::new();
    for (name, key) in [("plain", None), ("secret", Some("random"))] {
        for number in 0..8 {
            let path = format!("{name}/{}/{number}", number % 3);
            let pieces = if number == 0 { 200_000 } else { 1 };
            let text: String = (0..pieces).map(|piece| format!("{path}{piece}")).collect();
            home.write(NAS, &path, &text);
            sizes.insert(path, text.len() as u64);
        }
        home.add(NAS, name, json!({ "name": name, "replicas": 2, "encrypt": key })).await;
    }
    sleep(SETTLE).await;
    let request = json!({ "machines": ["nas", "desk"] });
    let forecast = home.on(NAS).command::<WhatIfRequest>(request).await.expect("an answer").remove(0);
    home.machines.kill(NAS).await;
    home.machines.kill(DESK).await;
    sleep(SETTLE).await;
    for path in sizes.keys() {
        assert_eq!(home.on(PI).cat(path).await.is_err(), forecast.lost_paths.contains(path), "{path}: {forecast:?}");
    }
    assert!(forecast.lost_files > 0 && forecast.lost_files == forecast.lost_paths.len() as u64, "{forecast:?}");
    assert_eq!(forecast.lost_bytes, forecast.lost_paths.iter().map(|path| sizes[path]).sum::<u64>());
}

#[tokio::test(start_paused = true)]
async fn restore_test_draws_300_files_also_of_an_encrypted_name() {
    let home = Household::found(2).await;
    (0..400)
        .for_each(|number| drop(home.write(NAS, &format!("docs/{}/{number}", number % 7), &format!("{number:04}"))));
    home.add(NAS, "docs", json!({ "name": "docs", "encrypt": "random" })).await;
    let drill = home.on(NAS).command::<RestoreTestRequest>(json!({})).await.expect("it runs").remove(0);
    assert_eq!((drill.files, drill.bytes, drill.failed.len()), (300, 1200, 0));
}
