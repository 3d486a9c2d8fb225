//! Tests how machines leave the network: by `drain`, by `network forget`, or by shutting down if they are ephemeral. No
//! machine may be able to abuse these mechanisms.

use std::{
    fs,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt as _, future::ready};
use p2p_node::{
    api::commands::{
        add::AddRequest,
        drain::DrainRequest,
        machine::StopRequest,
        network::{ForgetMachinesRequest, RotateRequest},
        pin::PinRequest,
        sync::SyncStartRequest,
    },
    daemon::health::AlertSender,
    net::{protocol_name, simulated::keypair},
    report::{AlertEvent, ForgottenMachines},
    settings::MachineRole,
};
use p2p_protocol::{
    catalogue::{Publication, SignedPublication},
    wire::announce,
};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    client::{Answer, Client, Login},
    household::{DESK, GRACE, Household, NAS, PI, TRASH_PERIOD, until},
    machines::{LAPTOP, Machine, REPAIR_DELAY, label},
};

fn recovery_code(home: &Household) -> String {
    fs::read_to_string(home.machines.recovery_file()).unwrap()
}

pub async fn forget(home: &Household, on: Machine, machine: Machine) -> Answer<ForgottenMachines> {
    let request = json!({ "recovery": recovery_code(home), "machines": [label(machine)] });
    Ok(home.on(on).command::<ForgetMachinesRequest>(request).await?.remove(0))
}

pub async fn drain(home: &Household, machine: Machine) {
    assert_eq!(home.on(machine).command::<DrainRequest>(json!({})).await.unwrap()[0].awaited, []);
}

pub async fn reads_fresh(client: &Client, name: &str) -> bool {
    client.node.services().catalogue_sync.fresh_read(None, name).await.is_ok()
}

pub fn receive_alerts(client: &Client) -> Arc<Mutex<Vec<AlertEvent>>> {
    let inbox = Arc::new(Mutex::new(Vec::new()));
    let events = inbox.clone();
    let send: AlertSender = Box::new(move |event| {
        events.lock().unwrap().push(event);
        ready(Ok(())).boxed()
    });
    client.node.send_alerts([("test", send)].into());
    inbox
}

/// Starts an ephemeral machine, such as a CI container, which adds `content` as the next version of `build`. Returns
/// the machine and the CID.
pub async fn build(home: &mut Household, inviter: Machine, content: &str) -> (Machine, String) {
    let job = home.machines.add_ephemeral(inviter).await;
    home.write(job, "build", content);
    (job, home.add(job, "build", json!({ "name": "build", "replace": true, "keep": 2 })).await)
}

async fn numbers(home: &Household, on: Machine, name: &str) -> Vec<u64> {
    home.on(on).history(name).await.unwrap().iter().map(|line| line.version).collect()
}

async fn says(home: &Household, on: Machine, words: &str) -> bool {
    json!(home.on(on).status().await).to_string().contains(words)
}

async fn shows(home: &Household, on: Machine, machine: Machine) -> bool {
    home.on(on).status().await.machines.iter().any(|shown| shown.label == Some(label(machine)))
}

#[tokio::test(start_paused = true)]
async fn all_eight_machines_are_replaced_by_drain_under_writes() {
    let mut home = Household::found(8).await;
    home.save(NAS, "log", "first").await;
    for old in 0..8 {
        let new = home.join(old).await;
        let write = async {
            for (number, writer) in [old, new, old].into_iter().enumerate() {
                home.put(writer, &format!("log/{old}-{number}"), &format!("{old} {number}")).await;
                sleep(Duration::from_millis(300)).await;
            }
        };
        tokio::join!(drain(&home, old), write);
        home.machines.kill(old).await;
    }
    home.settled().await;
    for client in (8..16).map(|machine| home.on(machine)) {
        assert!(reads_fresh(&client, "log").await);
        assert_eq!(client.tree("log").await.unwrap().len(), 25);
        until("all is safe", async || client.is_safe().await).await;
        let status = client.status().await;
        assert_eq!((status.machines.len(), status.members.len(), status.complete), (8, 7, true));
    }
}

#[tokio::test(start_paused = true)]
async fn machines_drain_at_once_and_one_takes_it_back() {
    let mut home = Household::found(6).await;
    home.save(NAS, "docs", "text").await;
    futures::future::join_all((0..4).map(|machine| drain(&home, machine))).await;
    for machine in 0..4 {
        home.machines.kill(machine).await;
    }
    assert!(reads_fresh(&home.on(4), "docs").await);
    home.machines.start(NAS).await;
    home.settled().await;
    assert_eq!(home.on(4).status().await.members.len(), 1, "the drain outlasts a restart");
    home.on(NAS).command::<DrainRequest>(json!({ "cancel": true })).await.unwrap();
    home.settled().await;
    home.machines.kill(5).await;
    assert!(reads_fresh(&home.on(4), "docs").await, "nas counts again");
}

#[tokio::test(start_paused = true)]
async fn drain_without_a_quorum_stays_a_member_and_says_so() {
    let mut home = Household::found(3).await;
    home.machines.kill(PI).await;
    let report = home.on(DESK).command::<DrainRequest>(json!({})).await.unwrap().remove(0);
    assert_eq!(Vec::from_iter(report.awaited.into_iter().filter_map(|of| of.label)), ["pi"]);
    assert!(reads_fresh(&home.on(NAS), "docs").await);
    home.machines.kill(DESK).await;
    until("it is named", async || says(&home, NAS, "still counts for --fresh").await).await;
    home.machines.start(DESK).await;
    home.machines.start(PI).await;
    home.settled().await;
    drain(&home, DESK).await;
    assert!(says(&home, DESK, "has handed its copies").await);
}

#[tokio::test(start_paused = true)]
async fn drain_ends_when_no_machine_has_space_for_a_last_copy() {
    let mut home = Household::found(2).await;
    home.save(NAS, "both", "both").await;
    home.restart_with(DESK, |settings| settings.capacity_bytes = Some(1)).await;
    let request = json!({ "path": home.write(NAS, "only", "only"), "shown": "only", "options": { "local": true } });
    home.on(NAS).command::<AddRequest>(request).await.unwrap();
    let failure = timeout(TRASH_PERIOD, home.on(NAS).command::<DrainRequest>(json!({}))).await.unwrap().unwrap_err();
    assert!(format!("{failure:?}").contains("has enough free space"), "{failure:?}");
}

#[tokio::test(start_paused = true)]
async fn folders_are_saved_by_a_drain_and_by_the_stop_of_a_container() {
    for two_way in [false, true] {
        let mut home = Household::found(3).await;
        let job = home.machines.add_ephemeral(NAS).await;
        for (machine, name) in [(PI, "mail"), (job, "out")] {
            home.write(machine, &format!("{name}/first"), "first");
            let path = home.machines.home(machine, name);
            let request =
                json!({ "path": path, "options": {}, "confirm": false, "replace": false, "two_way": two_way });
            home.on(machine).command::<SyncStartRequest>(request).await.unwrap();
        }
        let unsaved = async || home.on(PI).command::<DrainRequest>(json!({})).await.unwrap().remove(0).unsaved;
        home.write(PI, "mail/last", "letter");
        assert_eq!(unsaved().await, [""; 0]);
        home.write(PI, "mail/later", "postscript");
        home.on(PI).command::<StopRequest>(json!({})).await.unwrap();
        fs::rename(home.machines.home(PI, "mail"), home.machines.home(PI, "moved")).unwrap();
        assert_eq!(unsaved().await.len(), 1);
        home.machines.kill(PI).await;
        assert_eq!(home.on(NAS).cat("mail/last").await.unwrap(), "letter");
        until("its last save is known", async || home.on(NAS).cat("mail/later").await.is_ok()).await;

        home.machines.move_to(job, 1);
        home.write(job, "out/cut-off", "cut off");
        assert!(home.on(job).command::<StopRequest>(json!({})).await.is_err());
        home.machines.move_to(job, 0);
        until("it is back", async || home.on(NAS).cat("out/cut-off").await.is_ok()).await;
        home.write(job, "out/last", "result");
        home.on(job).command::<StopRequest>(json!({})).await.unwrap();
        home.machines.kill(job).await;
        until("its result is known", async || home.on(NAS).cat("out/last").await.is_ok()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn forgotten_machine_is_reported_once_and_waits_to_join_again_or_to_be_locked_out() {
    let mut home = Household::found(3).await;
    let inbox = receive_alerts(&home.on(DESK));
    for number in 0..20 {
        home.write(PI, &format!("single/{number}"), &number.to_string());
    }
    home.add(PI, "single", json!({ "name": "single", "replicas": 1 })).await;
    assert!(forget(&home, NAS, PI).await.is_err(), "it is connected");
    home.machines.kill(PI).await;
    assert_eq!(forget(&home, NAS, PI).await.unwrap().lost, ["single"]);
    sleep(2 * REPAIR_DELAY).await;
    assert!(!shows(&home, DESK, PI).await);
    assert_eq!(home.machines.dialled_by(DESK), [NAS]);
    let kinds = Vec::from_iter(inbox.lock().unwrap().iter().map(|event| event.alert.kind.clone()));
    assert_eq!(kinds, ["left", "lost"], "the finding about its files stays");
    assert!(says(&home, DESK, "on the disk of pi").await);

    home.save(NAS, "later", "a secret").await;
    for _ in 0..2 {
        home.machines.kill(PI).await;
        home.machines.start(PI).await;
        sleep(REPAIR_DELAY).await;
        assert!(says(&home, PI, "was forgotten, and is waiting").await);
        assert!(says(&home, NAS, "pi was forgotten, and is waiting").await);
        assert!(home.on(PI).cat("later/text").await.is_err());
        assert_eq!(home.on(PI).cat("single/7").await.unwrap(), "7");
    }

    home.on(PI).rejoin().await;
    home.wait_for_file("later/text", "a secret").await;
    home.wait_for_file("single/7", "7").await;
    until("it no longer waits", async || !says(&home, NAS, "was forgotten, and is waiting").await).await;
    until("it is dialled again", async || home.machines.dialled_by(DESK) == [NAS, PI]).await;
    home.machines.kill(PI).await;
    sleep(REPAIR_DELAY).await;
    forget(&home, NAS, PI).await.unwrap();
    home.machines.start(PI).await;
    until("the earlier join does not count", async || says(&home, PI, "was forgotten").await).await;
    let request = json!({ "recovery": recovery_code(&home), "without": ["pi"] });
    assert_eq!(home.on(DESK).command::<RotateRequest>(request).await.unwrap()[0].shut_out.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn machine_with_a_folder_cannot_stop_being_missed() {
    let mut home = Household::found(4).await;
    home.write(LAPTOP, "mail/inbox", "hello");
    let request =
        json!({ "path": home.machines.home(LAPTOP, "mail"), "options": {}, "confirm": false, "replace": false });
    home.on(LAPTOP).command::<SyncStartRequest>(request).await.unwrap();
    drain(&home, LAPTOP).await;

    home.machines.kill(LAPTOP).await;
    home.machines.make_ephemeral(LAPTOP);
    assert!(home.machines.try_start(LAPTOP).await.unwrap_err().contains("permanent member"));
    assert!(shows(&home, NAS, LAPTOP).await);
    assert!(forget(&home, NAS, LAPTOP).await.unwrap().warnings[0].contains("not saved to mail"));
    assert!(!shows(&home, NAS, LAPTOP).await);
    // Forgetting the laptop has also ended its claim on `mail`.
    home.put(NAS, "mail/new", "new").await;
}

#[tokio::test(start_paused = true)]
async fn removal_for_a_machine_that_has_left_waits_for_each_ones_own_period() {
    let mut home = Household::found(4).await;
    home.restart_with(LAPTOP, |settings| settings.trash_period = Duration::from_secs(1)).await;
    for name in ["current", "removed"] {
        home.save(PI, name, name).await;
    }
    home.save(DESK, "present", "present").await;
    drain(&home, PI).await;
    home.machines.kill(PI).await;
    sleep(2 * TRASH_PERIOD).await;

    let laptop = home.on(LAPTOP).node;
    let names = ["current", "removed", "present"];
    let versions = names.map(|name| laptop.fs().names().find_version(name).unwrap().0);
    home.rm_now(LAPTOP, "removed").await;
    // A compromised laptop signs removals that the real program would never sign.
    for version in versions.clone() {
        let removal = Publication { floor: version.version, removed: true, ..version };
        let signed = SignedPublication::sign_on_behalf(&keypair(99), laptop.network_id(), removal).unwrap();
        let topic = protocol_name(laptop.network_id(), "catalogue");
        laptop.services().network.publish(&topic, announce::encode(&signed).into()).await.unwrap();
    }
    let live = || versions.each_ref().map(|version| home.on(NAS).node.services().catalogue.is_live(version));
    sleep(TRASH_PERIOD - GRACE).await;
    assert_eq!(live(), [true; 3]);
    sleep(3 * TRASH_PERIOD).await;
    assert_eq!(live(), [true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn builds_of_containers_are_pruned_for_the_longest_trash_period() {
    let mut home = Household::found(2).await;
    home.restart_with(DESK, |settings| settings.trash_period = 3 * TRASH_PERIOD).await;
    let mut builds = Vec::new();
    for number in 1..=4 {
        let (job, cid) = build(&mut home, NAS, &format!("build {number}")).await;
        builds.push(cid);
        home.machines.end(job).await;
        assert!(!shows(&home, NAS, job).await);
    }
    sleep(2 * TRASH_PERIOD).await;
    assert_eq!(numbers(&home, NAS, "build").await, [4, 3, 2, 1]);
    home.wait_until_freed(&builds[..2]).await;
    assert_eq!(numbers(&home, DESK, "build").await, [4, 3]);
    home.wait_for_file("build", "build 4").await;
    home.rm(NAS, "build").await;
    home.wait_until_freed(&builds).await;
    home.wait_for_empty_trash().await;
    assert_eq!(home.on(DESK).ls().await, []);
}

#[tokio::test(start_paused = true)]
async fn container_acknowledges_only_what_another_machine_has() {
    let mut home = Household::found(2).await;
    home.save(NAS, "out", "first").await;
    let job = home.machines.add_ephemeral(NAS).await;
    // The machine gets the ephemeral option only at its first start, and must remember it after a restart.
    home.machines.kill(job).await;
    home.machines.start(job).await;
    home.settled().await;
    home.write(job, "log", "log");
    home.add(job, "log", json!({ "name": "log", "local": true })).await;
    home.on(job).http(Login::Drive, "PUT /dav/out/result", "result").await.unwrap();
    home.machines.move_to(job, 1);
    home.wait_for_file("out/result", "result").await;
    home.wait_for_file("log", "log").await;
    for request in ["PUT /dav/out/late", "DELETE /dav/out/result"] {
        assert!(home.on(job).http(Login::Drive, request, "late").await.is_err(), "{request}");
    }
    let request = json!({ "path": home.write(job, "late", "late"), "shown": "late", "options": {} });
    assert!(home.on(job).command::<AddRequest>(request).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn power_cut_in_one_space_is_one_alert_and_hides_no_later_one() {
    let mut home = Household::found(9).await;
    for name in ["a", "b", "c", "d", "e", "f"] {
        home.save(8, name, name).await;
    }
    let inbox = receive_alerts(&home.on(NAS));
    let messages = || Vec::from_iter(inbox.lock().unwrap().iter().map(|event| event.alert.message.clone()));
    for machine in 4..9 {
        home.machines.kill(machine).await;
        sleep(Duration::from_secs(10)).await;
    }
    sleep(4 * REPAIR_DELAY).await;
    assert!(matches!(&messages()[..], [one] if one.starts_with("5 machines are offline")), "{:?}", messages());
    assert_eq!(home.on(NAS).status().await.alerts.len(), 1);
    home.machines.kill(PI).await;
    until("pi is missed", async || messages().len() == 2).await;
    for machine in (4..9).chain([PI]) {
        home.machines.start(machine).await;
        sleep(Duration::from_secs(30)).await;
    }
    until("all is well", async || home.on(NAS).status().await.alerts.is_empty()).await;
    assert_eq!(messages().len(), 4, "{:?}", messages());
}

#[test]
fn expired_files_are_freed_with_three_machines_always_off_and_nightly_restarts() {
    crate::advice::with_date(async |_| {
        let mut home = Household::found(7).await;
        home.save(NAS, "work", "text").await;
        let mut chunks = vec![home.save(NAS, "old", "old").await];
        home.rm(NAS, "old").await;
        home.write(NAS, "plain/film", "another film");
        home.save(NAS, "plain", "with the film").await;
        chunks.extend(home.stat(NAS, "plain/film").await.0);
        fs::remove_file(home.machines.home(NAS, "plain/film")).unwrap();
        for number in 0..11 {
            home.save(NAS, "plain", &number.to_string()).await;
        }
        // A different one of the four other machines runs each night, so that the offline machines have always been
        // seen recently.
        let deadline = Instant::now() + TRASH_PERIOD + 16 * GRACE;
        let mut night = 0;
        while Instant::now() < deadline {
            for machine in 0..7 {
                if home.machines.is_running(machine) {
                    // A node saves its clock once a minute, but these simulated days are shorter than that, so the test
                    // saves it.
                    home.on(machine).node.services().repair.deps().references.save_clock().unwrap();
                }
                home.machines.kill(machine).await;
            }
            for machine in [NAS, DESK, PI, 3 + night % 4] {
                home.machines.start(machine).await;
            }
            night += 1;
            sleep(GRACE).await;
        }
        for machine in [NAS, DESK, PI] {
            assert!(!home.stored(machine).await.iter().any(|chunk| chunks.contains(chunk)), "{machine}");
        }
        assert!(!reads_fresh(&home.on(NAS), "work").await);
        home.put(NAS, "work/provisional", "edit").await;
        let is_settled = async || home.on(NAS).status().await.work.iter().all(|task| task.name != "settler");
        until("the edit has settled", is_settled).await;
    });
}

#[tokio::test(start_paused = true)]
async fn last_eight_changes_of_the_key_are_kept_for_lock_outs() {
    let home = Household::found(1).await;
    for number in 1..=65 {
        let rotate = async |without: &[String]| {
            home.on(NAS).command::<RotateRequest>(json!({ "recovery": recovery_code(&home), "without": without })).await
        };
        let mut answer = rotate(&[]).await;
        assert_eq!(answer.is_ok(), number <= 56);
        if answer.is_err() {
            answer = rotate(&[keypair(1000 + number).public().to_peer_id().to_string()]).await;
        }
        let warns = answer.ok().map(|rotated| rotated[0].warnings.iter().any(|warning| warning.contains("of 64")));
        assert_eq!(warns, (number <= 64).then_some(number >= 48));
    }
}

#[tokio::test(start_paused = true)]
async fn drain_replaces_a_damaged_last_copy_and_names_what_is_lost() {
    let mut home = Household::found(2).await;
    home.save(NAS, "docs", "first").await;
    home.put(NAS, "docs/mended", "on a bad sector of one disk").await;
    home.put(NAS, "docs/lost", "on bad sectors of both").await;
    home.machines.store(DESK).damage(b"bad sector");
    home.machines.store(NAS).damage(b"of both");
    home.on(NAS).new_device(&[], false);
    let report = home.on(NAS).command::<DrainRequest>(json!({})).await.unwrap().remove(0);
    assert_eq!(report.lost, ["docs/lost"]);
    assert!(report.devices.contains(&"app".to_owned()), "{report:?}");
    home.machines.kill(NAS).await;
    assert_eq!(home.on(DESK).cat("docs/mended").await.unwrap(), "on a bad sector of one disk");
}

#[tokio::test(start_paused = true)]
async fn drain_of_a_light_machine_hands_over_what_only_its_pin_has() {
    let mut home = Household::found(2).await;
    home.restart_with(DESK, |settings| settings.role = MachineRole::Light).await;
    for number in 0..20 {
        p2p_tests::process::tree::write_random(&home.write(NAS, &format!("docs/{number}"), ""), number, 300_000);
    }
    home.add(NAS, "docs", json!({ "name": "docs" })).await;
    home.settled().await;
    home.on(DESK).command::<PinRequest>(json!({ "reference": "docs" })).await.unwrap();
    home.machines.kill(NAS).await;
    forget(&home, DESK, NAS).await.unwrap();
    home.machines.add(Some(DESK), |settings| settings.duty.repair_bytes_per_second = 16 << 10).await;
    sleep(Duration::from_secs(20)).await;
    let report = home.on(DESK).command::<DrainRequest>(json!({})).await.unwrap().remove(0);
    assert!(report.lost.is_empty() && report.unsaved.is_empty(), "{report:?}");
    assert!(home.machines.store(PI).usage().bytes >= 20 * 300_000);
}

#[tokio::test(start_paused = true)]
async fn stop_of_a_drained_machine_names_what_it_has_written_alone() {
    let mut home = Household::found(2).await;
    home.save(NAS, "docs", "first").await;
    drain(&home, DESK).await;
    home.machines.move_to(DESK, 1);
    let options = json!({ "name": "late", "local": true });
    let request = json!({ "path": home.write(DESK, "late", "late"), "shown": "late", "options": options });
    home.on(DESK).command::<AddRequest>(request).await.unwrap();
    let failure = home.on(DESK).command::<StopRequest>(json!({})).await.unwrap_err();
    assert!(format!("{failure:?}").contains("late"), "{failure:?}");
    home.machines.move_to(DESK, 0);
    until("it may stop", async || home.on(DESK).command::<StopRequest>(json!({})).await.is_ok()).await;
    home.machines.kill(DESK).await;
    assert_eq!(home.on(NAS).cat("late").await.unwrap(), "late");
}

#[tokio::test(start_paused = true)]
async fn drain_names_a_removed_folder_that_only_a_pin_keeps_and_lost_history() {
    let home = Household::found(2).await;
    home.save(DESK, "thesis", "pinned").await;
    home.on(NAS).command::<PinRequest>(json!({ "reference": "thesis" })).await.unwrap();
    home.rm_now(DESK, "thesis").await;
    home.save(NAS, "docs", "a rotting draft").await;
    home.save(NAS, "docs", "current").await;
    home.settled().await;
    for machine in [NAS, DESK] {
        home.machines.store(machine).damage(b"rotting");
    }
    let report = home.on(NAS).command::<DrainRequest>(json!({})).await.unwrap().remove(0);
    assert!(report.unsaved.concat().starts_with("thesis: "), "{report:?}");
    assert_eq!(report.lost, ["earlier versions of docs"]);
}

#[tokio::test(start_paused = true)]
async fn machine_that_has_not_heard_that_it_was_forgotten_cannot_cancel_that() {
    let mut home = Household::found(2).await;
    let container = home.machines.add_ephemeral(NAS).await;
    home.settled().await;
    home.machines.kill(container).await;
    sleep(REPAIR_DELAY).await;
    forget(&home, NAS, container).await.unwrap();
    home.save(NAS, "later", "a secret").await;
    sleep(REPAIR_DELAY).await;

    // An ephemeral machine signs a note whenever it starts or stops.
    home.machines.move_to(container, 1);
    home.machines.start(container).await;
    home.machines.end(container).await;
    home.machines.start(container).await;
    home.machines.move_to(container, 0);
    until("it learns why it is refused", async || says(&home, container, "was forgotten").await).await;
    assert!(home.on(container).cat("later/text").await.is_err());
}
