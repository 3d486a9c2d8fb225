//! Each kind of trouble raises one alert on the NAS, and clears it once.

use std::{
    fs,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt as _, future::ready};
use p2p_node::{
    api::commands::{sync::SyncStartRequest, verify::DrillRequest},
    local::monitor::AlertSender,
    report::AlertEvent,
    settings::MachineRole,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    client::Login,
    household::{DESK, Household, NAS, PI, until},
    machines::{DiskImage, Machine, REPAIR_DELAY},
};

const DAY: u64 = 86_400;

/// The messages that have arrived, such as "Raised disk pi".
#[derive(Clone, Default)]
struct Inbox(Arc<Mutex<Vec<String>>>);

impl Inbox {
    fn of(home: &Household, machine: Machine) -> Self {
        let inbox = Self::default();
        let messages = inbox.0.clone();
        let send: AlertSender = Box::new(move |AlertEvent { event, alert }| {
            messages.lock().expect("no panic").push(format!("{event:?} {} {}", alert.kind, alert.label));
            ready(Ok(())).boxed()
        });
        home.on(machine).library.send_alerts([("test", send)].into());
        inbox
    }

    /// Waits for these messages, and then long enough for any other.
    async fn gets(&self, messages: &[&str]) {
        until(&format!("{messages:?}"), async || self.0.lock().expect("no panic").len() >= messages.len()).await;
        sleep(2 * REPAIR_DELAY).await;
        assert_eq!(std::mem::take(&mut *self.0.lock().expect("no panic")), messages);
    }
}

async fn watched() -> (Household, Inbox) {
    let home = Household::found(3).await;
    home.save(NAS, "docs", "1").await;
    let inbox = Inbox::of(&home, NAS);
    (home, inbox)
}

async fn sync(home: &Household, paused: Option<bool>) {
    let path = home.machines.home(PI, "mail");
    let request = json!({ "path": path, "options": {}, "confirm": false, "replace": false, "paused": paused });
    let _may_fail = home.on(PI).command::<SyncStartRequest>(request).await;
}

/// Restarts a machine with one time in its record moved back, since a simulated week takes minutes.
async fn backdate(home: &mut Household, machine: Machine, pointer: &str, days: u64) {
    let file = home.on(machine).library.data_dir().join("monitor.json");
    home.machines.kill(machine).await;
    let mut record: Value = serde_json::from_slice(&fs::read(&file).expect("a record")).expect("JSON");
    let time = record.pointer_mut(pointer).expect("the field");
    *time = (time.as_u64().expect("a time") - days * DAY).into();
    fs::write(file, record.to_string()).expect("a writable directory");
    home.machines.start(machine).await;
}

#[tokio::test(start_paused = true)]
async fn dead_machine_is_not_reported_again_after_a_restart() {
    let (mut home, inbox) = watched().await;
    home.machines.kill(PI).await;
    inbox.gets(&["Raised away pi"]).await;
    home.restart_with(NAS, |_| ()).await;
    let inbox = Inbox::of(&home, NAS);
    inbox.gets(&[]).await;
    home.machines.start(PI).await;
    inbox.gets(&["Cleared away pi"]).await;
}

#[tokio::test(start_paused = true)]
async fn laptops_sleep_and_travel_without_an_alert() {
    let (mut home, inbox) = watched().await;
    home.restart_with(DESK, |settings| settings.role = MachineRole::Light).await;
    for _night in 0..2 {
        backdate(&mut home, PI, "/awake", 1).await;
    }
    let own = [DESK, PI].map(|laptop| Inbox::of(&home, laptop));
    inbox.gets(&[]).await;
    [DESK, PI].into_iter().for_each(|laptop| home.machines.move_to(laptop, laptop));
    for inbox in own.iter().chain([&inbox]) {
        inbox.gets(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn too_few_copies_for_a_day() {
    let mut home = Household::found(2).await;
    home.restart_with(DESK, |settings| settings.capacity_bytes = Some(0)).await;
    home.write(NAS, "film", "film");
    home.add(NAS, "film", json!({ "replicas": 2 })).await;
    let inbox = Inbox::of(&home, NAS);
    inbox.gets(&[]).await;
    home.machines.kill(DESK).await;
    sleep(Duration::from_secs(DAY)).await;
    inbox.gets(&["Raised copies nas"]).await;
    home.restart_with(DESK, |settings| settings.capacity_bytes = Some(1 << 30)).await;
    inbox.gets(&["Cleared copies nas"]).await;
}

#[tokio::test(start_paused = true)]
async fn file_that_no_machine_has() {
    let (mut home, inbox) = watched().await;
    (0..20).for_each(|number| drop(home.write(PI, &format!("films/{number}"), &format!("film {number}"))));
    let options = json!({ "name": "films", "replicas": 1, "reread": true });
    home.add(PI, "films", options.clone()).await;
    sleep(REPAIR_DELAY).await;
    let store = home.on(PI).library.services().store.clone();
    let leaves = store.scan(None, 100).expect("a store").into_iter().filter(|chunk| (6..8).contains(&chunk.length));
    store.remove(leaves.map(|chunk| chunk.cid.hash).collect()).await.expect("a store");
    home.restart_with(PI, |_| ()).await;
    inbox.gets(&["Raised lost nas"]).await;
    home.add(PI, "films", options).await;
    inbox.gets(&["Cleared lost nas"]).await;
}

#[tokio::test(start_paused = true)]
async fn full_disk_and_a_write_that_it_holds_up() {
    let (mut home, inbox) = watched().await;
    home.wait_for_file("docs/text", "1").await;
    home.on(PI).http(Login::Drive, "PUT /dav/docs/new", "2").await.expect("it is acknowledged");
    home.machines.set_full(PI, true);
    inbox.gets(&["Raised disk pi", "Raised unsaved pi"]).await;
    home.machines.set_full(PI, false);
    inbox.gets(&["Cleared disk pi", "Cleared unsaved pi"]).await;
}

#[tokio::test(start_paused = true)]
async fn broken_folder_stays_one_alert_through_a_sleep() {
    let (mut home, inbox) = watched().await;
    home.restart_with(PI, |settings| settings.role = MachineRole::Light).await;
    home.write(PI, "mail/a", "a");
    sync(&home, None).await;
    let [folder, moved] = ["mail", "moved"].map(|name| home.machines.home(PI, name));
    fs::rename(&folder, &moved).expect("it is there");
    sync(&home, None).await;
    inbox.gets(&["Raised folder pi"]).await;
    home.machines.kill(PI).await;
    inbox.gets(&[]).await;
    home.machines.start(PI).await;
    inbox.gets(&[]).await;
    fs::rename(&moved, &folder).expect("it is there");
    inbox.gets(&["Cleared folder pi"]).await;
}

#[tokio::test(start_paused = true)]
async fn folder_that_was_not_saved_for_a_week() {
    let (mut home, inbox) = watched().await;
    home.write(PI, "mail/a", "a");
    sync(&home, None).await;
    sync(&home, Some(true)).await;
    inbox.gets(&[]).await;
    backdate(&mut home, PI, "/lags/mail/since", 7).await;
    inbox.gets(&["Raised folder pi"]).await;
    let summary = home.on(NAS).status().await.safety.expect("a verdict").summary;
    assert_eq!(summary, "The folder mail on pi has not been saved for a week: paused");
    sync(&home, Some(false)).await;
    inbox.gets(&["Cleared folder pi"]).await;
}

#[tokio::test(start_paused = true)]
async fn weekly_drill_finds_what_only_this_machine_has() {
    let (mut home, _) = watched().await;
    // The others lose their copies, and have no room to repair them.
    for other in [DESK, PI] {
        home.machines.replace_disk(other, DiskImage::default()).await;
        home.restart_with(other, |settings| settings.capacity_bytes = Some(1)).await;
    }
    backdate(&mut home, NAS, "/drilled", 7).await;
    let inbox = Inbox::of(&home, NAS);
    inbox.gets(&["Raised drill nas"]).await;
    assert_eq!(home.on(NAS).status().await.drill.expect("a drill").failed, ["docs"]);
    home.restart_with(DESK, |settings| settings.capacity_bytes = Some(1 << 30)).await;
    sleep(REPAIR_DELAY).await;
    let drill = home.on(NAS).command::<DrillRequest>(json!({})).await.expect("it runs").remove(0);
    assert_eq!((drill.files, drill.bytes, drill.failed.len()), (1, 1, 0));
    inbox.gets(&["Cleared drill nas"]).await;
}

#[tokio::test(start_paused = true)]
async fn full_catalogue() {
    let (mut home, inbox) = watched().await;
    home.restart_with(PI, |settings| settings.catalogue_entries = Some(16)).await;
    for number in 0..20 {
        home.save(number % 2, &format!("name{number}"), "1").await;
    }
    inbox.gets(&["Raised setup pi"]).await;
    home.restart_with(PI, |settings| settings.catalogue_entries = None).await;
    inbox.gets(&["Cleared setup pi"]).await;
}
