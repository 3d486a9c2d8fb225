//! Tests that a background worker that crashes, hangs or keeps failing is reported as a finding.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{FutureExt as _, future::ready};
use p2p_node::{
    api::commands::{backup::BackupAddRequest, names::LsRemovedRequest, sync::SyncStartRequest},
    cluster::date::{simulated::SimulatedDate, since_epoch},
    daemon::health::{AlertSender, FindingKind},
    report::AlertEvent,
    settings::MachineRole,
    util::worker::{
        WorkerFault,
        WorkerFault::{Fail, Hang, Panic},
    },
};
use p2p_tests::{
    nodes::{
        clock,
        follower::{Follower, findings},
    },
    process::utf8,
};
use serde_json::json;
use tokio::time::sleep;

use crate::{
    client::{Client, Login},
    household::{DESK, Household, NAS, PI, until},
    machines::{LAPTOP, Machine},
};

const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);

/// The supervised workers. Each has its name, a machine that runs it, and the description of its work in its finding.
const WORKERS: &[(&str, Machine, &str)] = &[
    ("retention", NAS, "freeing old versions and deleted files"),
    ("trash", NAS, "emptying the trash"),
    ("estates", NAS, "freeing the versions of machines that have left"),
    ("roster", NAS, "recording which machines have left"),
    ("finding merges", NAS, "looking for changes to merge"),
    ("merger", DESK, "merging the changes to shared"),
    ("shelving", NAS, "freeing the memory of large folders"),
    ("drops", NAS, "listing the versions that other machines prune"),
    ("erasures", NAS, "erasing files from history"),
    ("publisher", NAS, "publishing the changes to drive"),
    ("settler", NAS, "checking its edits of edited against those of other machines"),
    ("outbox", DESK, "handing its copies over to other machines"),
    ("confirming saves", NAS, "confirming that its changes have reached other machines"),
    ("numbers of copies", NAS, "applying copy counts"),
    ("absent members", NAS, "keeping track of offline machines"),
    ("archive periods", NAS, "freeing expired versions in the archive"),
    ("backup", NAS, "writing the backup usb"),
    ("monitor", NAS, "monitoring for problems"),
    ("watchdog", NAS, "watching its own monitor"),
    ("drill", NAS, "running the weekly restore test"),
    ("saving alerts", DESK, "saving its alerts"),
    ("alerts", DESK, "sending alerts"),
    ("ended logins", NAS, "revoking logins that a restore brought back"),
    ("dismissals", DESK, "clearing notices that were dismissed elsewhere"),
    ("lock-outs", NAS, "replacing its token after lock-outs"),
    ("heartbeat", NAS, "sending its heartbeat"),
];

fn set_fault(client: &Client, worker: &'static str, fault: Option<WorkerFault>) {
    client.node.services().workers.set_fault(worker, fault);
}

/// Returns the summaries of a machine's findings about its own workers.
async fn stalls(client: &Client) -> BTreeSet<String> {
    let mut found = findings(client).await;
    found.retain(|finding| matches!(finding.kind, FindingKind::WorkStopped | FindingKind::WorkWaits));
    found.into_iter().map(|finding| finding.report.summary).collect()
}

/// Collects a machine's alert messages about workers.
fn receive_alerts(client: &Client) -> Arc<Mutex<Vec<String>>> {
    let inbox = Arc::new(Mutex::new(Vec::new()));
    let messages = inbox.clone();
    let send: AlertSender = Box::new(move |AlertEvent { alert, .. }| {
        if alert.kind == "work" {
            messages.lock().expect("no panic").push(alert.message);
        }
        ready(Ok(())).boxed()
    });
    client.node.send_alerts([("test", send)].into());
    inbox
}

fn count_heartbeats(client: &Client) -> Arc<AtomicUsize> {
    let beats = Arc::new(AtomicUsize::new(0));
    let counted = beats.clone();
    client.node.send_heartbeats(Box::new(move || {
        counted.fetch_add(1, Ordering::Relaxed);
        ready(Ok(())).boxed()
    }));
    beats
}

/// Writes a file into a machine's two-way folder `shared`.
async fn share(home: &Household, machine: Machine, file: &str) {
    home.write(machine, &format!("shared/{file}"), file);
    sync_shared(home, machine).await;
}

async fn sync_shared(home: &Household, machine: Machine) {
    let path = home.machines.home(machine, "shared");
    let request = json!({ "path": path, "options": {}, "confirm": false, "replace": false, "two_way": true });
    home.on(machine).command::<SyncStartRequest>(request).await.expect("it is synced");
}

async fn each_worker_is_reported_and_recovers(fault: WorkerFault, after: Duration, because: &str) {
    let mut home = Household::found(2).await;
    home.restart_with(NAS, |settings| settings.archive = Some(true)).await;
    home.restart_with(DESK, |settings| settings.role = MachineRole::Light).await;
    for name in ["drive", "edited", "trashed"] {
        home.save(NAS, name, name).await;
    }
    home.save(DESK, "dropped", "dropped").await;
    home.settled().await;
    for (worker, machine, _) in WORKERS {
        set_fault(&home.on(*machine), worker, Some(fault));
    }

    // Trigger some work for the workers that run only in response to events.
    let nas = home.on(NAS);
    nas.http(Login::Drive, "PUT /dav/drive/new", "new").await.expect("it is acknowledged");
    home.put(NAS, "edited/new", "new").await;
    nas.node.end_login("lost".to_owned()).await.expect("it is saved");
    nas.node.services().catalogue.member_list().notify();
    nas.node.fs().history().review_erasures();
    for number in 0..900 {
        home.write(NAS, &format!("shared/{number:0240}"), "only a large state is shelved");
    }
    share(&home, NAS, "new").await;
    home.rm(NAS, "trashed").await;
    home.rm_now(DESK, "dropped").await;
    let location = json!({ "target": home.machines.home(NAS, "usb"), "directory": "/" });
    let request = json!({ "name": "usb", "location": location, "choices": { "only": ["edited"] } });
    nas.command::<BackupAddRequest>(request).await.expect("it is added");
    let recovery = nas.node.data_dir().join("recovery.txt");
    let rotate = ["network", "rotate", "--recovery-file", utf8(&recovery)];
    Follower::new(&mut home.machines, NAS).run(NAS, &rotate).await.expect("there is a new key");
    receive_alerts(&home.on(DESK));
    count_heartbeats(&nas);

    clock::fast_forward(after).await;
    for (machine, label) in [(NAS, "nas"), (DESK, "desk")] {
        let broken = WORKERS.iter().filter(|(_, on, _)| *on == machine);
        let expected = broken.map(|(_, _, work)| format!("{label} is not {work}, because {because}")).collect();
        assert_eq!(stalls(&home.on(machine)).await, expected);
        assert!(!home.on(machine).is_safe().await);
        for worker in home.on(machine).node.services().workers.list() {
            assert!(!worker.is_driven || WORKERS.iter().any(|row| row.0 == worker.name), "no row for {worker:?}");
        }
    }

    for (worker, machine, _) in WORKERS {
        set_fault(&home.on(*machine), worker, None);
    }
    until("the backup is written", async || nas.status().await.backups[0].complete_as_of.is_some()).await;
    for client in home.all() {
        until("the findings end", async || stalls(&client).await.is_empty()).await;
    }
    home.wait_for_file("drive/new", "new").await;
    assert!(nas.status().await.notices.iter().any(|notice| notice.name == "dropped"));
    home.wait_for_empty_trash().await;
}

#[tokio::test(start_paused = true)]
async fn each_worker_that_hangs_is_reported() {
    // The wait exceeds the longest time limit of any worker, which is that of a backup.
    each_worker_is_reported_and_recovers(Hang, 6 * HOUR + MINUTE, "the task is stuck").await;
}

#[tokio::test(start_paused = true)]
async fn each_worker_that_keeps_failing_is_reported() {
    each_worker_is_reported_and_recovers(Fail, 15 * MINUTE, "every attempt fails").await;
}

#[tokio::test(start_paused = true)]
async fn each_worker_that_panics_is_reported() {
    each_worker_is_reported_and_recovers(Panic, 3 * MINUTE, "the task has crashed").await;
}

#[tokio::test(start_paused = true)]
async fn monitor_that_hangs_raises_an_alert_and_stops_the_heartbeat() {
    let home = Household::found(1).await;
    let nas = home.on(NAS);
    let inbox = receive_alerts(&nas);
    let beats = count_heartbeats(&nas);
    until("it beats", async || beats.swap(0, Ordering::Relaxed) > 0).await;
    set_fault(&nas, "monitor", Some(Hang));
    sleep(20 * MINUTE).await;
    assert_eq!(beats.load(Ordering::Relaxed), 0);
    let raised = "nas is not monitoring for problems, because the task is stuck. Restart p2p-node on nas.";
    assert_eq!(*inbox.lock().expect("no panic"), [raised]);
    set_fault(&nas, "monitor", None);
    until("it beats again", async || beats.load(Ordering::Relaxed) > 0).await;
    assert_eq!(inbox.lock().expect("no panic").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn restart_ends_a_crash_of_which_another_machine_has_told() {
    let mut home = Household::found(2).await;
    home.save(NAS, "docs", "1").await;
    let inbox = receive_alerts(&home.on(DESK));
    set_fault(&home.on(NAS), "trash", Some(Panic));
    until("desk tells of it", async || !inbox.lock().expect("no panic").is_empty()).await;
    Follower::new(&mut home.machines, NAS).cure(FindingKind::WorkStopped).await;
}

#[tokio::test(start_paused = true)]
async fn trash_on_a_full_disk_asks_for_space() {
    let mut home = Household::found(1).await;
    home.save(NAS, "docs", "1").await;
    home.rm(NAS, "docs").await;
    home.machines.set_full(NAS, true);
    let finding = Follower::new(&mut home.machines, NAS).cure(FindingKind::WorkStopped).await;
    assert_eq!(finding.report.summary, "nas is not emptying the trash, because of a disk problem");
    home.wait_for_empty_trash().await;
}

#[tokio::test(start_paused = true)]
async fn work_that_has_long_waited_for_machines_names_them() {
    let mut home = Household::found(3).await;
    home.save(NAS, "docs", "1").await;
    home.rm(NAS, "docs/text").await;
    home.settled().await;
    for machine in [NAS, DESK, PI] {
        home.machines.kill(machine).await;
    }
    // The wait for the first catalogue sync after a start is the only wait that has no time limit.
    home.machines.start(NAS).await;
    sleep(HOUR).await;
    assert_eq!(stalls(&home.on(NAS)).await, BTreeSet::new());
    let finding = Follower::new(&mut home.machines, NAS).cure(FindingKind::WorkWaits).await;
    let summary = "nas is not freeing old versions and deleted files, because it is waiting for desk and pi";
    assert_eq!(finding.report.summary, summary);
}

/// Simulating idle machines costs processor time, so each day has one hour of running time, and the periods are scaled
/// to such days. The time limits for hanging and failing workers are the real limits, and each night is longer than
/// both.
#[test]
fn healthy_month_with_sleeping_laptops_raises_nothing() {
    let date = SimulatedDate::default();
    date.install();
    let on_thread = date.clone();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).on_thread_start(move || on_thread.install());
    runtime.build().expect("a runtime").block_on(live_a_month(date));
}

async fn live_a_month(date: SimulatedDate) {
    date.set(since_epoch());
    let mut home = Household::found(4).await;
    for machine in [NAS, DESK, PI, LAPTOP] {
        home.restart_with(machine, |settings| {
            settings.duty.grace = HOUR;
            settings.trash_period = 7 * HOUR;
            settings.role = if machine == LAPTOP { MachineRole::Light } else { MachineRole::Full };
        })
        .await;
    }
    home.save(NAS, "docs", "0").await;
    home.save(NAS, "old", "old").await;
    home.rm(NAS, "old").await;
    share(&home, DESK, "first").await;
    home.settled().await;
    std::fs::create_dir_all(home.machines.home(LAPTOP, "shared")).expect("a writable directory");
    sync_shared(&home, LAPTOP).await;
    let clients = home.all();
    let pass = async |minutes: u32, day: usize| {
        for _ in 0..minutes {
            clock::jump().await;
            for client in &clients {
                assert_eq!(client.node.status().stalled_workers(), [], "on day {day}");
            }
        }
    };
    for day in 0..30 {
        // At a weekend, the NAS stays alone.
        if day % 7 < 5 {
            for laptop in [DESK, PI, LAPTOP] {
                home.machines.move_to(laptop, 0);
            }
            home.settled().await;
            share(&home, [DESK, LAPTOP][day % 2], &day.to_string()).await;
            home.put(PI, "docs/diary", &day.to_string()).await;
        }
        pass(15, day).await;
        for laptop in [DESK, PI, LAPTOP] {
            home.machines.move_to(laptop, laptop);
        }
        pass(5, day).await;
        home.put(NAS, "docs/log", &day.to_string()).await;
        pass(40, day).await;
        date.set(since_epoch() + 23 * HOUR);
    }
    let removed = home.on(NAS).command::<LsRemovedRequest>(json!({})).await.expect("it is listed");
    assert!(removed.is_empty(), "{removed:?}");
    assert!(home.on(NAS).status().await.drill.is_some_and(|drill| drill.failed.is_empty()));
}
