//! Snapshot tests of the output of `status`, both for healthy networks and for networks with problems.
//! `UPDATE_REFERENCE=1` rewrites the snapshots.

use std::{env, fs, io::ErrorKind, path::Path, time::Duration};

use p2p_node::cluster::date;
use p2p_tests::nodes::follower::Follower;
use tokio::time::sleep;

use crate::{
    advice::{run, scrub, try_run, with_date},
    household::{DESK, Household, NAS, PI, until},
    machines::{Machine, REPAIR_DELAY},
};

const MINUTE: Duration = Duration::from_secs(60);
const MONTH: Duration = Duration::from_secs(30 * 86_400);
const LETTERS: usize = 120;

/// Starts `count` machines with default settings, of which the first two sync `Documents`.
async fn with_documents(count: usize) -> Household {
    let mut home = Household::found(count).await;
    for number in 0..LETTERS {
        home.write(NAS, &format!("Documents/letter {number}"), &format!("Dear reader number {number}."));
    }
    for machine in [NAS, DESK].into_iter().take(count) {
        fs::create_dir_all(home.machines.home(machine, "Documents")).expect("a writable directory");
        let outcome = try_run(&mut home, machine, "sync ~/Documents --two-way").await;
        assert!(outcome.is_ok() || count == 1, "{outcome:?}");
    }
    fs::remove_file(home.machines.recovery_file()).expect("the founder has it");
    sleep(MINUTE).await;
    home
}

/// Replaces what differs between runs: times, dates and the release. Drops the note that all machines of a test share
/// a computer.
fn masked(page: &str) -> String {
    let page = String::from_iter(page.split_inclusive('\n').filter(|line| !line.contains("on the same computer")));
    let page = page.replace("yesterday ", "").replace("tomorrow ", "").replace(env!("CARGO_PKG_VERSION"), "x.y.z");
    let mask = |word: &str| {
        let shape = word.replace(|letter: char| letter.is_ascii_digit(), "#");
        match shape.trim_end_matches([' ', '\n', ':', ',', '.']) {
            "##:##" => shape.replace("##:##", "hh:mm"),
            "####-##-##" => shape.replace("####-##-##", "yyyy-mm-dd"),
            _ => word.to_owned(),
        }
    };
    page.split_inclusive([' ', '\n']).map(mask).collect()
}

async fn assert_page(home: &mut Household, machine: Machine, name: &str) {
    let printed = Follower::new(&mut home.machines, machine).run_for_text(machine, &["status"]).await;
    let page = masked(&printed.expect("`status` succeeds"));
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/services/status_pages/{name}.txt"));
    if env::var_os("UPDATE_REFERENCE").is_some_and(|value| value == "1") {
        fs::write(&file, &page).expect("a writable checkout");
    }
    assert!(page.lines().count() <= 15, "{page}");
    assert_eq!(page, fs::read_to_string(file).expect("a snapshot"), "`status` printed:\n{page}");
}

#[tokio::test(start_paused = true)]
async fn one_machine() {
    assert_page(&mut with_documents(1).await, NAS, "one-machine").await;
}

#[tokio::test(start_paused = true)]
async fn two_machines() {
    let mut home = with_documents(2).await;
    assert_page(&mut home, DESK, "two-machines").await;
    for machine in [NAS, DESK] {
        run(&mut home, machine, "status --exit-code").await;
    }
}

#[tokio::test(start_paused = true)]
async fn three_machines() {
    assert_page(&mut with_documents(3).await, DESK, "three-machines").await;
}

#[tokio::test(start_paused = true)]
async fn peer_offline_for_a_minute() {
    let mut home = with_documents(3).await;
    home.machines.kill(PI).await;
    sleep(MINUTE).await;
    assert_page(&mut home, DESK, "peer-offline-for-a-minute").await;
}

#[test]
fn peer_offline_for_a_month() {
    with_date(async |date| {
        let mut home = with_documents(3).await;
        home.machines.kill(PI).await;
        sleep(MINUTE).await;
        date.set(date::since_epoch() + MONTH);
        sleep(2 * REPAIR_DELAY).await;
        assert_page(&mut home, DESK, "peer-offline-for-a-month").await;
    });
}

#[tokio::test(start_paused = true)]
async fn this_machine_offline() {
    let mut home = with_documents(3).await;
    home.machines.move_to(DESK, 1);
    home.write(DESK, "Documents/written on the train", "Dear all.");
    until("the change is seen", async || home.on(DESK).cat("Documents/written on the train").await.is_ok()).await;
    sleep(MINUTE).await;
    assert_page(&mut home, DESK, "this-machine-offline").await;
}

#[tokio::test(start_paused = true)]
async fn full_disk() {
    let mut home = with_documents(3).await;
    home.machines.set_full(PI, true);
    home.write(DESK, "Documents/new letter", "Dear all.");
    until("the change is seen", async || home.on(DESK).cat("Documents/new letter").await.is_ok()).await;
    sleep(2 * MINUTE).await;
    assert_page(&mut home, PI, "full-disk").await;
}

#[tokio::test(start_paused = true)]
async fn failing_disk() {
    let mut home = with_documents(3).await;
    home.machines.store(PI).set_disk_error(ErrorKind::TimedOut);
    sleep(2 * MINUTE).await;
    assert_page(&mut home, DESK, "failing-disk").await;
}

#[tokio::test(start_paused = true)]
async fn lost_files() {
    let mut home = with_documents(2).await;
    home.save(NAS, "Taxes", "the only original").await;
    sleep(MINUTE).await;
    for machine in [NAS, DESK] {
        home.machines.store(machine).damage(b"only original");
    }
    for machine in [NAS, DESK] {
        scrub(&home.machines.store(machine));
    }
    sleep(2 * MINUTE).await;
    assert_page(&mut home, DESK, "lost-files").await;
}

#[tokio::test(start_paused = true)]
async fn question() {
    let mut home = with_documents(2).await;
    for number in 1..LETTERS {
        fs::remove_file(home.machines.home(DESK, &format!("Documents/letter {number}"))).expect("it exists");
    }
    try_run(&mut home, DESK, "sync ~/Documents --two-way").await.expect_err("it asks");
    sleep(MINUTE).await;
    assert_page(&mut home, DESK, "question").await;
}
