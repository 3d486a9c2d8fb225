//! Tests that space can always be freed on a full store. Only `nas` stores copies in these tests, and `desk` is a light
//! machine.

use std::{fs, time::Duration};

use p2p_node::{
    api::commands::{add::AddRequest, gc::GcRequest, space::ForgetRequest, sync::SyncStartRequest},
    cluster::copies::replicate::ReplicationOptions,
    settings::MachineRole,
};
use p2p_protocol::{Chunk, Codec};
use p2p_tests::process::tree::{incompressible_text, seeded_bytes};
use serde_json::json;
use tokio::time::sleep;

use crate::{
    client::{Answer, Login},
    household::{DESK, Household, NAS, until},
    machines::Machine,
};

const MIB: usize = 1 << 20;
const CAPACITY: usize = 10 * MIB;
const SHORT_GRACE: Duration = Duration::from_secs(20);
/// A grace period longer than any wait in these tests.
const LONG_GRACE: Duration = Duration::from_secs(24 * 3600);

async fn small_nas(grace: Duration) -> Household {
    let mut home = Household::found(2).await;
    for (machine, role, capacity) in [(NAS, MachineRole::Full, CAPACITY), (DESK, MachineRole::Light, 0)] {
        let change = |settings: &mut p2p_node::Settings| {
            settings.role = role;
            settings.capacity_bytes = Some(capacity as u64);
            settings.duty.grace = grace;
        };
        home.restart_with(machine, change).await;
    }
    home
}

async fn add(home: &Household, machine: Machine, name: &str, content: &[u8]) -> Answer {
    let path = home.write(machine, name, "");
    fs::write(&path, content).expect("a writable directory");
    let request = json!({ "path": path, "shown": name, "options": { "name": name, "replicas": 1 } });
    home.on(machine).command::<AddRequest>(request).await.map(drop)
}

fn stored_mib(home: &Household) -> usize {
    home.machines.store(NAS).usage().bytes as usize / MIB
}

/// Lowers the capacity of `nas` so that only `bytes` bytes are free.
async fn leave_space(home: &mut Household, bytes: u64) {
    let usage = home.machines.store(NAS).usage();
    let capacity = usage.capacity_bytes - usage.free_bytes + bytes;
    home.restart_with(NAS, |settings| settings.capacity_bytes = Some(capacity)).await;
}

/// Writes a two-chunk file to the drive of `nas`, which then has no space to publish the version. Returns the file's
/// content.
async fn save_without_space(home: &mut Household, encrypt: Option<&str>) -> String {
    home.write(NAS, "work/7", "old");
    // Hashes are used as file names, so that the directory stays large even when it is compressed.
    for number in 0..100 {
        home.write(NAS, &format!("work/{}", blake3::hash(&[number])), "old");
    }
    home.add(NAS, "work", json!({ "name": "work", "replicas": 1, "encrypt": encrypt })).await;
    let content = incompressible_text("new", MIB + 1000);
    leave_space(home, content.len() as u64 + 2000).await;
    home.on(NAS).http(Login::Drive, "PUT /dav/work/new", content.clone()).await.expect("the file fits");
    sleep(5 * SHORT_GRACE).await;
    home.on(DESK).cat("work/new").await.map(drop).expect_err("its directory does not fit");
    content
}

#[tokio::test(start_paused = true)]
async fn a_waiting_write_protects_only_its_own_chunks() {
    for encrypt in [None, Some("random")] {
        let mut home = small_nas(SHORT_GRACE).await;
        add(&home, NAS, "film", &seeded_bytes(1, 4 * MIB)).await.expect("it fits");
        let content = save_without_space(&mut home, encrypt).await;
        home.restart_with(NAS, |_| ()).await;
        home.on(NAS).command::<GcRequest>(json!({})).await.expect("it runs");
        home.rm_now(NAS, "film").await;
        until("the film is freed", async || stored_mib(&home) < 2).await;
        until("the write is published", async || home.on(DESK).cat("work/new").await.is_ok_and(|read| read == content))
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_removal_takes_the_waiting_writes_of_its_name_along() {
    let mut home = small_nas(SHORT_GRACE).await;
    let content = save_without_space(&mut home, None).await;
    home.on(NAS).http(Login::Drive, "DELETE /dav/work/7", "").await.expect("it is deleted");
    until("both are published", async || home.on(DESK).cat("work/7").await.is_err()).await;
    assert!(home.on(DESK).cat("work/new").await.is_ok_and(|read| read == content));
}

#[tokio::test(start_paused = true)]
async fn a_full_store_takes_removals_and_nothing_else() {
    for machine in [NAS, DESK] {
        let mut home = small_nas(LONG_GRACE).await;
        let sync = async |home: &Household, name: &str| {
            let path = home.machines.home(machine, name);
            let two_way = name == "two";
            let request =
                json!({ "path": path, "options": {}, "confirm": false, "replace": false, "two_way": two_way });
            home.on(machine).command::<SyncStartRequest>(request).await
        };
        for name in ["added", "one", "two"] {
            for number in 0..40 {
                home.write(machine, &format!("{name}/in/{number}"), &format!("{name} {number}"));
            }
        }
        home.add(machine, "added", json!({ "name": "added" })).await;
        for name in ["one", "two"] {
            sync(&home, name).await.expect("it fits");
        }
        leave_space(&mut home, 0).await;

        home.rm(machine, "added/in/7").await;
        for name in ["one", "two"] {
            fs::remove_file(home.machines.home(machine, name).join("in/7")).expect("it exists");
            sync(&home, name).await.expect("a removal fits");
        }
        add(&home, machine, "more", b"more").await.expect_err("there is no room");
        home.write(machine, "one/more", "more");
        sync(&home, "one").await.expect_err("there is no room");
        home.machines.kill(DESK).await;
        for name in ["added", "one", "two"] {
            assert_eq!(home.on(NAS).tree(name).await.expect("it is whole").len(), 39, "{name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_light_member_may_use_all_the_space() {
    let home = small_nas(LONG_GRACE).await;
    add(&home, DESK, "film", &seeded_bytes(1, 9 * MIB)).await.expect("it fits");
    assert_eq!(stored_mib(&home), 9);
}

#[tokio::test(start_paused = true)]
async fn a_failed_add_leaves_only_what_a_version_had() {
    for machine in [NAS, DESK] {
        let home = small_nas(LONG_GRACE).await;
        let film = seeded_bytes(1, 2 * CAPACITY);
        add(&home, machine, "kept", &film[..MIB]).await.expect("it fits");
        add(&home, machine, "dropped", &film[MIB..2 * MIB]).await.expect("it fits");
        sleep(SHORT_GRACE).await;
        home.rm_now(machine, "dropped").await;
        let before = home.stored(NAS).await;

        add(&home, machine, "film", &film).await.expect_err("it is too large");
        until("its remains are gone", async || stored_mib(&home) <= 2).await;
        home.on(NAS).command::<GcRequest>(json!({})).await.expect("it runs");
        assert_eq!(home.stored(NAS).await, before);
        add(&home, machine, "scan", &seeded_bytes(2, 7 * MIB)).await.expect("there is room again");
    }
}

#[tokio::test(start_paused = true)]
async fn a_chunk_that_another_write_was_promised_stays() {
    for (failing, other) in [(NAS, NAS), (DESK, DESK), (NAS, DESK), (DESK, NAS)] {
        let home = small_nas(LONG_GRACE).await;
        let [own, shared] = [1, 2].map(|seed| Chunk::new(Codec::Raw, seeded_bytes(seed, 20_000)).expect("it is short"));
        let options = ReplicationOptions { wanted: 1, wait: None, local: false, leaves_slow: false };
        let failing = home.on(failing).node.services().replicate.begin(options).await;
        for chunk in [&own, &shared] {
            failing.submit(chunk.clone()).await.expect("it fits");
        }
        sleep(SHORT_GRACE).await;
        // Renew the chunks, as a long-running add would.
        failing.renew_existing(&[own.to_ref(), shared.to_ref()]).await.expect("the store works");
        let other = home.on(other).node.services().replicate.begin(options).await;
        other.submit(shared.clone()).await.expect("it fits");
        other.finish().await.expect("it fits");

        drop(failing);
        home.wait_until_freed(&[own.cid().to_string()]).await;
        home.on(NAS).command::<GcRequest>(json!({})).await.expect("it runs");
        assert!(home.stored(NAS).await.contains(&shared.cid().to_string()));
    }
}

#[tokio::test(start_paused = true)]
async fn the_advice_for_a_synced_folder_without_space_works() {
    for (machine, two_way) in [(NAS, false), (NAS, true), (DESK, false), (DESK, true)] {
        let home = small_nas(SHORT_GRACE).await;
        let client = home.on(machine);
        let save = async |file: &str, seed| {
            let path = home.write(machine, file, "");
            fs::write(&path, seeded_bytes(seed, 6 * MIB)).expect("a writable directory");
            let request =
                json!({ "path": path.parent(), "options": {}, "confirm": false, "replace": false, "two_way": two_way });
            client.command::<SyncStartRequest>(request).await
        };
        home.write(machine, "films/list", "list");
        save("films/old", 1).await.expect("it fits");
        assert!(save("films/new", 2).await.expect("the other files are saved")[0].lacks_room);
        fs::remove_file(home.machines.home(machine, "films/old")).expect("it exists");
        let advice = client.status().await.safety.expect("a verdict").advice.concat();
        assert!(advice.contains("`p2p-node forget films --before now`"), "{advice}");

        let has_old = async |machine| home.on(machine).node.fs().resolve("films/old", false).await.is_ok();
        until("the deletion is saved", async || !has_old(machine).await && !has_old(NAS).await).await;
        client.command::<ForgetRequest>(json!({ "reference": "films", "before": i64::MAX })).await.expect("it runs");
        until("the new film is saved", async || home.on(NAS).cat("films/new").await.is_ok()).await;
    }
}
