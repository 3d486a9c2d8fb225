//! Tests that each kind of problem raises exactly one alert on the NAS, and that the alert is cleared exactly once.

use std::{
    ffi::OsStr,
    fs,
    os::unix::ffi::OsStrExt as _,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use futures::{FutureExt as _, future::ready};
use p2p_node::{
    api::commands::{
        pin::PinRequest,
        status::DismissRequest,
        sync::{SyncStartRequest, SyncStopRequest},
        verify::RestoreTestRequest,
    },
    daemon::health::AlertSender,
    report::AlertEvent,
    settings::MachineRole,
};
use p2p_tests::process::tree::incompressible_text;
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
        Self::without(home, machine, &[])
    }

    /// Creates an inbox for a machine's alerts that ignores the given `kinds`.
    fn without(home: &Household, machine: Machine, kinds: &'static [&str]) -> Self {
        let inbox = Self::default();
        let messages = inbox.0.clone();
        let send: AlertSender = Box::new(move |AlertEvent { event, alert }| {
            if !kinds.contains(&&*alert.kind) {
                messages.lock().expect("no panic").push(format!("{event:?} {} {}", alert.kind, alert.label));
            }
            ready(Ok(())).boxed()
        });
        home.on(machine).node.send_alerts([("test", send)].into());
        inbox
    }

    /// Waits for these messages, and then waits long enough to detect any unexpected message.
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

async fn summary(home: &Household) -> String {
    home.on(NAS).status().await.safety.expect("a verdict").summary
}

/// Adds a folder with enough files to have a manifest.
async fn add_photos(home: &Household, replicas: u8) {
    for number in 0..100 {
        home.write(NAS, &format!("photos/{number}"), &incompressible_text(&number.to_string(), 1000));
    }
    home.add(NAS, "photos", json!({ "name": "photos", "replicas": replicas })).await;
    home.settled().await;
}

async fn sync(home: &Household, paused: Option<bool>) {
    let path = home.machines.home(PI, "mail");
    let request = json!({ "path": path, "options": {}, "confirm": false, "replace": false, "paused": paused });
    let _may_fail = home.on(PI).command::<SyncStartRequest>(request).await;
}

/// Restarts a machine with one timestamp in its saved state moved back by `days`, because simulating a week would take
/// minutes.
async fn backdate(home: &mut Household, machine: Machine, pointer: &str, days: u64) {
    let data_dir = home.on(machine).node.data_dir().to_owned();
    home.machines.kill(machine).await;
    backdate_record(&data_dir, pointer, days);
    home.machines.start(machine).await;
}

fn backdate_record(data_dir: &Path, pointer: &str, days: u64) {
    let file = data_dir.join("monitor.json");
    let mut record: Value = serde_json::from_slice(&fs::read(&file).expect("a record")).expect("JSON");
    let time = record.pointer_mut(pointer).expect("the field");
    *time = (time.as_u64().expect("a time") - days * DAY).into();
    fs::write(file, record.to_string()).expect("a writable directory");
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
async fn too_few_copies_for_a_day_despite_a_restart_and_a_scratch_file() {
    let mut home = Household::found(2).await;
    home.restart_with(DESK, |settings| settings.capacity_bytes = Some(0)).await;
    home.write(NAS, "film", "film");
    home.add(NAS, "film", json!({ "replicas": 2 })).await;
    home.write(NAS, "scratch", "scratch");
    home.add(NAS, "scratch", json!({ "replicas": 1 })).await;
    let inbox = Inbox::of(&home, NAS);
    inbox.gets(&[]).await;
    home.machines.kill(DESK).await;
    backdate(&mut home, NAS, "/alerts/begun/~1copies~1", 1).await;
    let inbox = Inbox::of(&home, NAS);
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
    let store = home.on(PI).node.services().store.clone();
    let leaves = store.scan(None, 100).expect("a store").into_iter().filter(|chunk| (6..8).contains(&chunk.length));
    store.remove(leaves.map(|chunk| chunk.cid.hash).collect()).await.expect("a store");
    home.restart_with(PI, |_| ()).await;
    inbox.gets(&["Raised lost nas"]).await;
    assert!(summary(&home).await.starts_with("Some files of films cannot be read"));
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
    assert_eq!(summary, "mail on pi has not been saved for a week: paused");
    sync(&home, Some(false)).await;
    inbox.gets(&["Cleared folder pi"]).await;
}

#[tokio::test(start_paused = true)]
async fn weekly_restore_test_finds_what_only_this_machine_has() {
    let (mut home, _) = watched().await;
    // The other machines lose their copies, and have no free space to repair them.
    for other in [DESK, PI] {
        home.machines.replace_disk(other, DiskImage::default()).await;
        home.restart_with(other, |settings| settings.capacity_bytes = Some(1)).await;
    }
    backdate(&mut home, NAS, "/drilled", 7).await;
    let inbox = Inbox::without(&home, NAS, &["disk"]);
    inbox.gets(&["Raised drill nas"]).await;
    assert_eq!(home.on(NAS).status().await.drill.expect("a drill").failed, ["docs"]);
    let is_full = async || home.on(DESK).node.services().repair.health().is_full;
    until("a store that takes no chunk counts as full", is_full).await;
    home.restart_with(DESK, |settings| settings.capacity_bytes = Some(1 << 30)).await;
    sleep(REPAIR_DELAY).await;
    let drill = home.on(NAS).command::<RestoreTestRequest>(json!({})).await.expect("it runs").remove(0);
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

#[tokio::test(start_paused = true)]
async fn name_whose_manifest_is_nowhere_never_becomes_safe() {
    let mut home = Household::found(3).await;
    home.restart_with(PI, |settings| settings.role = MachineRole::Light).await;
    add_photos(&home, 2).await;
    let disk = home.machines.image(DESK);
    for machine in [NAS, DESK] {
        home.machines.replace_disk(machine, DiskImage::default()).await;
    }
    for machine in [NAS, DESK] {
        home.machines.start(machine).await;
    }
    let inbox = Inbox::without(&home, NAS, &["disk"]);
    inbox.gets(&["Raised lost nas"]).await;
    let alerts = home.on(NAS).status().await.alerts;
    assert!(alerts.iter().any(|alert| alert.message.starts_with("nas cannot free space")), "{alerts:?}");
    for client in home.all() {
        let safety = client.status().await.safety.expect("a verdict");
        assert!(safety.summary.starts_with("Some files of photos cannot be read"), "{safety:?}");
    }
    home.machines.replace_disk(DESK, disk).await;
    home.machines.start(DESK).await;
    inbox.gets(&["Cleared lost nas"]).await;
    until("it is safe", async || home.on(NAS).is_safe().await).await;
}

#[tokio::test(start_paused = true)]
async fn capacity_is_not_exceeded_by_what_compresses_into_it() {
    let mut home = Household::found(3).await;
    home.restart_with(PI, |settings| settings.capacity_bytes = Some(30_000)).await;
    let inbox = Inbox::of(&home, NAS);
    for number in 0..10 {
        home.save(NAS, &format!("text{number}"), &format!("{number:010000}")).await;
    }
    inbox.gets(&[]).await;
    assert!(home.on(PI).status().await.bytes > 100_000);
}

#[tokio::test(start_paused = true)]
async fn full_machine_matters_only_if_copies_are_missing() {
    let mut home = Household::found(3).await;
    home.restart_with(PI, |settings| settings.capacity_bytes = Some(30_000)).await;
    let inbox = Inbox::of(&home, NAS);
    add_photos(&home, 2).await;
    inbox.gets(&[]).await;
    home.put(NAS, "photos/new", "new").await;
    for client in home.all() {
        until("it is safe", async || client.is_safe().await).await;
    }
    home.restart_with(DESK, |settings| settings.role = MachineRole::Light).await;
    inbox.gets(&["Raised disk pi"]).await;
    let is_named = async || summary(&home).await == "Some files of photos have fewer copies than wanted";
    until("the folder is named", is_named).await;
}

#[tokio::test(start_paused = true)]
async fn silent_laptop_is_missed_until_a_person_dismisses_it() {
    let mut home = Household::found(2).await;
    home.restart_with(DESK, |settings| settings.role = MachineRole::Light).await;
    home.write(DESK, "mail/a", "a");
    let request =
        json!({ "path": home.machines.home(DESK, "mail"), "options": {}, "confirm": false, "replace": false });
    home.on(DESK).command::<SyncStartRequest>(request).await.expect("it is synced");
    home.on(DESK).command::<PinRequest>(json!({ "reference": "mail" })).await.expect("it is pinned");
    sleep(REPAIR_DELAY).await;
    let laptop = home.on(DESK).status().await.peer_id;
    home.machines.kill(DESK).await;
    sleep(REPAIR_DELAY).await;
    let folder = home.on(NAS).status().await.machines.remove(1).folders.remove(0);
    assert_eq!(folder.summary, "offline; was up to date when last seen");

    // Recreate the state after 30 days, when the laptop is known only from its saved status report.
    let data_dir = home.on(NAS).node.data_dir().to_owned();
    home.machines.replace_disk(NAS, DiskImage::default()).await;
    backdate_record(&data_dir, &format!("/others/{laptop}/seen"), 40);
    home.machines.start(NAS).await;
    let inbox = Inbox::of(&home, NAS);
    inbox.gets(&["Raised folder desk", "Raised pin desk"]).await;
    assert_eq!(home.on(NAS).command::<DismissRequest>(json!({})).await.expect("it runs").len(), 2);
    inbox.gets(&["Cleared folder desk", "Cleared pin desk"]).await;
    home.restart_with(NAS, |_| ()).await;
    Inbox::of(&home, NAS).gets(&[]).await;
}

#[tokio::test(start_paused = true)]
async fn backup_that_leaves_a_file_out() {
    let (home, inbox) = watched().await;
    let unnameable = home.write(PI, "mail/a", "a").with_file_name(OsStr::from_bytes(b"caf\xe9"));
    fs::write(&unnameable, "b").expect("a writable directory");
    sync(&home, None).await;
    inbox.gets(&["Raised folder pi"]).await;
    assert_eq!(summary(&home).await, "Some files of mail on pi are not saved");
    fs::remove_file(unnameable).expect("it is there");
    sync(&home, None).await;
    inbox.gets(&["Cleared folder pi"]).await;
}

#[tokio::test(start_paused = true)]
async fn nightly_add_that_does_not_become_current() {
    let (home, inbox) = watched().await;
    home.wait_for_file("docs/text", "1").await;
    home.put(DESK, "docs/text", "edited").await;
    home.wait_for_file("docs/text", "edited").await;
    home.save(NAS, "docs", "2").await;
    inbox.gets(&["Raised unsaved nas"]).await;
    home.save(NAS, "docs", "3").await;
    inbox.gets(&[]).await;
    let advice = home.on(DESK).status().await.safety.expect("a verdict").advice.remove(0);
    let command = advice.split('`').nth(1).expect("a command");
    home.restore(DESK, command.trim_start_matches("p2p-node restore ").trim_matches('\'')).await;
    home.wait_for_file("docs/text", "3").await;
    inbox.gets(&["Cleared unsaved nas"]).await;
}

#[tokio::test(start_paused = true)]
async fn heartbeat_stops_while_an_alert_is_open() {
    let (mut home, inbox) = watched().await;
    let beats = Arc::new(AtomicUsize::new(0));
    let counter = beats.clone();
    home.on(NAS).node.send_heartbeats(Box::new(move || {
        counter.fetch_add(1, Ordering::Relaxed);
        ready(Ok(())).boxed()
    }));
    until("it beats twice", async || beats.load(Ordering::Relaxed) == 2).await;
    home.machines.kill(PI).await;
    inbox.gets(&["Raised away pi"]).await;
    assert_eq!(beats.load(Ordering::Relaxed), 2);
    home.machines.start(PI).await;
    until("it beats again", async || beats.load(Ordering::Relaxed) == 3).await;
}

#[tokio::test(start_paused = true)]
async fn missing_folder_is_said_to_sync_again_only_if_it_does() {
    let home = Household::found(3).await;
    let inbox = Inbox::default();
    let messages = inbox.0.clone();
    let send: AlertSender = Box::new(move |event| {
        messages.lock().expect("no panic").push(event.alert.message);
        ready(Ok(())).boxed()
    });
    home.on(NAS).node.send_alerts([("test", send)].into());
    home.write(PI, "mail/inbox", "hello");
    let path = home.machines.home(PI, "mail");
    let sync_both_ways = async |confirm: bool| {
        let request = json!({ "path": path, "options": {}, "confirm": confirm, "replace": false, "two_way": true });
        home.on(PI).command::<SyncStartRequest>(request).await.expect("it is synced");
    };
    let move_away = async |place: &str| {
        fs::rename(&path, home.machines.home(PI, place)).expect("rename");
        sync(&home, None).await;
        let advice =
            "Move the folder back, or mount its disk. To fetch it again, run `p2p-node sync mail --confirm` on pi.";
        inbox.gets(&[&format!("mail on pi is missing. {advice}")]).await;
    };
    sync_both_ways(false).await;
    move_away("lost").await;
    sync_both_ways(true).await;
    assert!(path.join("inbox").exists());
    inbox.gets(&["mail on pi is syncing again."]).await;

    move_away("elsewhere").await;
    home.on(PI).command::<SyncStopRequest>(json!({ "path": path })).await.expect("it is stopped");
    inbox.gets(&["Resolved: mail on pi is missing."]).await;
}
