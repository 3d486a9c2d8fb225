//! Tests that the remedies work. Each kind of problem is provoked on complete nodes, and must be resolved by doing what
//! its finding advises.

mod backup_years;
mod backups;
mod buttons;
mod completeness;
mod copies;
mod devices;
mod disks;
mod folders;
mod friends;
mod identities;
mod losses;
mod repairing;
mod writes;

use std::{fs, path::Path, time::Duration};

use futures::FutureExt as _;
use p2p_node::{
    cluster::{date, date::simulated::SimulatedDate},
    daemon::health::{Act, Finding, FindingKind},
    settings::MachineRole,
};
use p2p_tests::{
    nodes::follower::{Follower, findings},
    process::{fixture::copy_quick_repository, tree::incompressible_text},
};
use serde_json::json;
use tokio::time::sleep;

use crate::{
    household::{DESK, Household, NAS, PI, until},
    machines::{Machine, files_below},
};

/// Long enough for the machines to exchange versions and status reports.
const MOMENT: Duration = Duration::from_secs(15);

fn user(home: &mut Household, machine: Machine) -> Follower<'_> {
    Follower::new(&mut home.machines, machine)
}

/// Runs a command line that must succeed. `~/` is the home of the machine's user.
pub async fn run(home: &mut Household, machine: Machine, line: &str) {
    try_run(home, machine, line).await.expect("the command succeeds");
}

pub async fn try_run(home: &mut Household, machine: Machine, line: &str) -> crate::client::Answer<String> {
    let directory = home.machines.home(machine, "").display().to_string();
    let words = shlex::split(line).expect("balanced quotes");
    let words = Vec::from_iter(words.iter().map(|word| word.replace("~/", &directory)));
    user(home, machine).run(machine, &Vec::from_iter(words.iter().map(String::as_str))).await
}

/// Starts `count` machines with the folder `docs`.
async fn with_docs(count: usize) -> Household {
    let home = Household::found(count).await;
    home.save(NAS, "docs", "first text").await;
    home.wait_for_file("docs/text", "first text").await;
    home
}

/// Copies an empty restic repository with fast key derivation to `~/usb`, and writes its password to `~/password`.
pub fn plug_in_new(home: &Household, machine: Machine, colour: &str) {
    copy_quick_repository(colour, &home.machines.home(machine, "usb"));
    home.write(machine, "password", "secret");
}

/// Adds 200 kB as `photos`.
async fn add_photos(home: &mut Household, copies: u8) {
    for number in 0..20 {
        home.write(NAS, &format!("photos/{number}"), &incompressible_text(&number.to_string(), 10_000));
    }
    let _may_be_short = try_run(home, NAS, &format!("add ~/photos --name photos --replicas {copies}")).await;
    sleep(MOMENT).await;
}

async fn set_capacity(home: &mut Household, machine: Machine, bytes: u64) {
    home.restart_with(machine, |settings| settings.capacity_bytes = Some(bytes)).await;
}

async fn make_light(home: &mut Household, machine: Machine) {
    home.restart_with(machine, |settings| settings.role = MachineRole::Light).await;
}

/// Verifies every chunk of `store`. This stands in for the `verify` command, which skips in-memory stores.
pub fn scrub(store: &p2p_node::store::Store) {
    for chunk in store.scan(None, 1000).expect("an open store") {
        let read = tokio::task::unconstrained(store.verify(&chunk.cid.hash));
        read.now_or_never().expect("memory does not wait").expect("an open store");
    }
}

async fn ends_safe(home: &Household, machine: Machine) {
    for _ in 0..60 {
        if home.on(machine).is_safe().await {
            return;
        }
        sleep(MOMENT).await;
    }
    panic!("it is not safe: {:?}", home.on(machine).status().await.safety);
}

/// Runs a test on a paused clock, with a simulated date that the test can change.
pub fn with_date(test: impl AsyncFnOnce(&SimulatedDate)) {
    let date = SimulatedDate::default();
    date.install();
    let on_thread = date.clone();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).on_thread_start(move || on_thread.install());
    runtime.build().expect("a runtime").block_on(async {
        date.set(date::since_epoch());
        Box::pin(test(&date)).await;
    });
}

async fn skip_eight_days(date: &SimulatedDate) {
    sleep(4 * MOMENT).await;
    date.set(date::since_epoch() + Duration::from_secs(8 * 86_400));
    sleep(MOMENT).await;
}

/// Searches the test sources for a `cure` call for each kind of finding. That is sufficient, because `cure` fails
/// unless the finding appears and is resolved.
///
/// Notices are exempt because they have no remedy to follow. For example, `Offline` appears only in the overview, and
/// `AddressAwaited` ends by itself once the address exists.
#[test]
fn every_trouble_has_a_test_that_follows_its_remedy() {
    let mut code = String::new();
    for path in files_below(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests")) {
        if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(path).expect("a source file");
            // A `cure` call in a test that expects a panic does not show that the remedy works.
            for item in text.split("\n}\n").filter(|item| !item.contains("#[should_panic")) {
                code.extend(item.lines().map(str::trim).filter(|line| !line.starts_with("//")));
            }
        }
    }
    let mut untested = FindingKind::TROUBLES.to_vec();
    untested.retain(|kind| !code.contains(&format!(".cure(FindingKind::{kind:?})")));
    assert_eq!(untested, [], "no test follows the remedy of these");
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "DiskFull has not ended")]
async fn the_follower_notices_a_remedy_without_effect() {
    let mut home = with_docs(1).await;
    home.machines.set_full(NAS, true);
    user(&mut home, NAS).by_hand(|_| true).within(MOMENT).cure(FindingKind::DiskFull).await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "has lost [\"docs/text\"]")]
async fn the_follower_notices_a_loss_that_the_remedy_does_not_name() {
    let mut home = with_docs(1).await;
    home.machines.set_full(NAS, true);
    let store = home.machines.store(NAS);
    let destroy = |_: &Act| {
        store.damage(b"first text");
        false
    };
    user(&mut home, NAS).by_hand(destroy).losing("docs").cure(FindingKind::DiskFull).await;
}

#[tokio::test(start_paused = true)]
async fn a_peer_gets_the_words_and_no_remedy() {
    let mut home = with_docs(3).await;
    home.machines.set_full(PI, true);
    let about_disk = async |machine| {
        findings(&home.on(machine)).await.into_iter().find(|finding| finding.report.summary.ends_with("disk is full"))
    };
    until("desk hears of it", async || about_disk(DESK).await.is_some()).await;
    let own = about_disk(PI).await.expect("a finding");
    let heard = about_disk(DESK).await.expect("a finding");
    assert_eq!(heard.report.advice, [own.remedies[0].to_string()]);
    assert_eq!((heard.kind, heard.remedies), (FindingKind::Reported, Vec::new()));
}

#[test]
fn problems_on_reports_of_earlier_and_later_releases_are_read_as_text() {
    for alert_kind in ["disk", "not_invented_yet"] {
        let problem = json!({
            "report": { "level": "warning", "summary": "pi's disk is full", "notes": ["A note."], "advice": ["Do."] },
            "alarm": { "peer": "12D3", "label": "pi", "kind": alert_kind, "subject": "full", "patience": "brief" },
        });
        let mut later = problem.clone();
        later["kind"] = json!("NotInventedYet");
        later["remedies"] = json!([{ "acts": [{ "Run": ["rm", "docs"] }] }]);
        for peer_report in [problem.clone(), later] {
            let read: Finding = serde_json::from_value(peer_report).expect("it is read");
            assert_eq!(json!(read), problem, "it is passed on as 0.3 writes it");
            assert_eq!((read.kind, read.remedies), (FindingKind::Reported, Vec::new()));
        }
    }
}
