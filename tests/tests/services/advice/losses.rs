//! Tests the remedies for findings about files that no connected machine has.

use p2p_node::api::commands::what_if::WhatIfRequest;

use super::*;

/// The text that selects the remedy for lost files. It includes the first command, because the remedy for lost versions
/// begins with the same words.
const GIVE_FILES_UP: &str = "To accept the loss, run `p2p-node verify";

/// Starts two machines, and stores the folder `films` of `nas` with this command.
async fn with_films(command: &str) -> Household {
    let mut home = Household::found(2).await;
    for machine in [NAS, DESK] {
        let change = |settings: &mut p2p_node::Settings| {
            settings.replicas = 2;
            // The trash period is long, so that its expiry cannot resolve a finding without the remedy.
            settings.trash_period = Duration::from_secs(86_400);
        };
        home.restart_with(machine, change).await;
    }
    home.write(NAS, "films/good", "a sound film");
    home.write(NAS, "films/bad", "a rotting film");
    run(&mut home, NAS, command).await;
    sleep(MOMENT).await;
    home
}

fn lose_a_film(home: &Household) {
    for machine in [NAS, DESK] {
        home.machines.store(machine).damage(b"rotting");
    }
    for machine in [NAS, DESK] {
        scrub(&home.machines.store(machine));
    }
}

async fn is_stored_again(command: &str) {
    let mut home = with_films(command).await;
    let file = format!("{}/bad", home.on(NAS).ls().await[0].cid);
    if command.starts_with("sync") {
        // The folder is paused, because it might otherwise store the lost file again by itself.
        run(&mut home, NAS, "sync films --pause").await;
    }
    lose_a_film(&home);
    let original = home.machines.home(NAS, "films");
    user(&mut home, NAS).filling("PATH", original.display()).cure(FindingKind::FilesLost).await;
    home.wait_for_file(&file, "a rotting film").await;
    ends_safe(&home, NAS).await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_file_whose_original_is_there() {
    is_stored_again("add ~/films --name films").await;
    is_stored_again("add ~/films").await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_file_of_a_one_way_folder() {
    is_stored_again("sync ~/films").await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_file_of_a_two_way_folder() {
    is_stored_again("sync ~/films --two-way").await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_file_is_given_up_and_then_its_versions() {
    let mut home = with_films("add ~/films --name films").await;
    lose_a_film(&home);
    user(&mut home, NAS).choosing(GIVE_FILES_UP).filling("FILE", "films/bad").cure(FindingKind::FilesLost).await;
    user(&mut home, NAS).cure(FindingKind::HistoryLost).await;
    user(&mut home, DESK).cure(FindingKind::VersionsDropped).await;
    ends_safe(&home, NAS).await;
}

#[tokio::test(start_paused = true)]
async fn a_name_whose_directory_is_lost_is_begun_anew() {
    let mut home = with_films("add ~/films --name films").await;
    // The file name `good` occurs only in the directory's chunk, so this damages the directory alone.
    for machine in [NAS, DESK] {
        home.machines.store(machine).damage(b"good");
    }
    for machine in [NAS, DESK] {
        scrub(&home.machines.store(machine));
    }
    user(&mut home, NAS).choosing("list of files").losing("films").cure(FindingKind::FilesLost).await;
    user(&mut home, NAS).losing("films").cure(FindingKind::HistoryLost).await;
    run(&mut home, NAS, "add ~/films --name films").await;
    home.wait_for_file("films/good", "a sound film").await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_version_that_another_machine_has_added() {
    let mut home = with_films("add ~/films --name films").await;
    home.rm(NAS, "films/bad").await;
    lose_a_film(&home);
    user(&mut home, DESK).cure(FindingKind::HistoryLost).await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_file_in_the_trash() {
    let mut home = with_films("add ~/films --name films").await;
    home.rm(NAS, "films").await;
    lose_a_film(&home);
    user(&mut home, DESK).cure(FindingKind::HistoryLost).await;
}

#[tokio::test(start_paused = true)]
async fn files_on_a_machine_that_is_off_are_not_given_up() {
    let mut home = Household::found(3).await;
    make_light(&mut home, NAS).await;
    add_photos(&mut home, 1).await;
    for machine in [NAS, PI] {
        home.machines.kill(machine).await;
    }
    let finding = user(&mut home, DESK).cure(FindingKind::FilesLost).await;
    assert_eq!(finding.report.advice, ["Bring pi back online."]);
}

/// An offline member stops counting towards the quorum after 30 days, but that does not prove that its disk is lost.
#[test]
fn files_on_a_machine_that_is_off_for_five_weeks_are_awaited_until_it_is_forgotten() {
    with_date(async |date| {
        let mut home = Household::found(3).await;
        for number in 0..20 {
            home.write(PI, &format!("photos/{number}"), &number.to_string());
        }
        run(&mut home, PI, "add ~/photos --name photos --replicas 1").await;
        sleep(MOMENT).await;
        home.machines.kill(PI).await;
        sleep(4 * MOMENT).await;
        date.set(date::since_epoch() + Duration::from_secs(35 * 86_400));
        for machine in [NAS, DESK] {
            home.machines.kill(machine).await;
            home.machines.start(machine).await;
        }
        sleep(4 * MOMENT).await;
        let desk = home.on(DESK);
        let uncounted = async || {
            let forecast = desk.command::<WhatIfRequest>(json!({ "machines": ["nas"] })).await.expect("an answer");
            Vec::from_iter(forecast[0].away.iter().filter_map(|machine| machine.label.clone()))
        };
        let offers_to_give_up = async || {
            let mut advice = findings(&desk).await.into_iter().flat_map(|finding| finding.report.advice);
            advice.any(|line| line.contains(GIVE_FILES_UP))
        };
        assert_eq!(uncounted().await, ["pi"]);
        let is_unreadable = async || findings(&desk).await.iter().any(|found| found.kind == FindingKind::FilesLost);
        until("its files are missed", is_unreadable).await;
        assert!(!offers_to_give_up().await);

        user(&mut home, DESK).choosing("gone for good").cure(FindingKind::MachineOffline).await;
        assert_eq!(uncounted().await, [""; 0]);
        until("its files count as lost", offers_to_give_up).await;
    });
}

#[tokio::test(start_paused = true)]
async fn a_restore_test_that_fails_because_the_other_machine_has_no_space() {
    let mut home = with_docs(2).await;
    set_capacity(&mut home, DESK, 50_000).await;
    add_photos(&mut home, 2).await;
    try_run(&mut home, NAS, "verify --drill").await.expect_err("desk has only a part");
    user(&mut home, NAS).cure(FindingKind::RestoreTestFailed).await;
}
