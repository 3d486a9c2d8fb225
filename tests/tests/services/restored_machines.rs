//! Tests what a machine adds after it was restored from a disk image that lacks its latest versions.

use std::{fs, time::Duration};

use tokio::time::sleep;

use crate::{
    advice::{run, try_run},
    household::{DESK, Household, NAS, PI, until},
    machines::Machine,
};

/// The peers that the restored machine reaches when it first saves.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Reached {
    All,
    None,
    /// Only a machine that lacks the latest versions too, so that their numbers are used again.
    Outdated,
}

/// Returns whether the current version of `docs` has `file`, or a version that is in conflict with it.
async fn is_in_a_head(home: &Household, machine: Machine, file: &str) -> bool {
    let client = home.on(machine);
    let shared = client.node.services().catalogue.writable("docs");
    for head in shared.active().flat_map(|line| line.heads()) {
        if client.cat(&format!("{}/{file}", head.root)).await.is_ok() {
            return true;
        }
    }
    false
}

/// Writes `file`, and runs `command` on the desk. The command may report a conflict, or a lack of copies.
async fn save(home: &mut Household, command: &str, file: &str) {
    home.write(DESK, &format!("docs/{file}"), file);
    let _may_report = try_run(home, DESK, command).await;
}

/// `lost` and `added` are the numbers of versions that the image lacks, and that the desk then makes.
async fn restore_and_save(command: &str, reached: Reached, (lost, added): (usize, usize)) {
    let case = format!("{command}, {reached:?}, {lost} and {added} versions");
    let mut home = Household::found(3).await;
    save(&mut home, command, "first").await;
    home.wait_for_file("docs/first", "first").await;
    let image = home.machines.image(DESK);
    home.machines.move_to(PI, 1);
    for number in (0..lost).rev() {
        save(&mut home, command, &format!("thesis{number}")).await;
    }
    until("the NAS has the thesis", async || home.on(NAS).cat("docs/thesis0").await.is_ok()).await;

    home.machines.replace_disk(DESK, image).await;
    for number in 0..lost {
        fs::remove_file(home.machines.home(DESK, &format!("docs/thesis{number}"))).expect("it exists");
    }
    let side = match reached {
        Reached::All => 0,
        Reached::Outdated => 1,
        Reached::None => 2,
    };
    home.machines.move_to(DESK, side);
    home.machines.start(DESK).await;
    sleep(Duration::from_secs(60)).await;
    for number in (0..added).rev() {
        save(&mut home, command, &format!("later{number}")).await;
    }
    home.machines.move_to(DESK, 0);
    home.machines.move_to(PI, 0);
    home.settled().await;
    sleep(Duration::from_secs(120)).await;
    assert!(is_in_a_head(&home, NAS, "thesis0").await, "{case}");
    // A synced folder may instead wait for its user's decision.
    assert!(command.starts_with("sync") || is_in_a_head(&home, NAS, "later0").await, "{case}");

    // An edit of the other version is this data directory's own, but the folder lacks what it was made on.
    if command.starts_with("add") {
        home.put(DESK, "docs/edit", "text").await;
    }
    home.restart_with(DESK, |_| ()).await;
    save(&mut home, command, "next").await;
    sleep(Duration::from_secs(60)).await;
    assert!(is_in_a_head(&home, NAS, "thesis0").await, "{case}, after a restart");

    run(&mut home, DESK, &format!("{command} --replace")).await;
    home.wait_for_file("docs/next", "next").await;
    assert!(!is_in_a_head(&home, NAS, "thesis0").await, "{case}, after --replace");
}

async fn keeps_the_latest_versions(command: &str) {
    for reached in [Reached::All, Reached::None, Reached::Outdated] {
        for counts in [(1, 1), (3, 1), (2, 3)] {
            restore_and_save(command, reached, counts).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_add_does_not_replace_versions_that_its_folder_never_had() {
    keeps_the_latest_versions("add ~/docs --name docs").await;
}

#[tokio::test(start_paused = true)]
async fn a_sync_does_not_replace_versions_that_its_folder_never_had() {
    keeps_the_latest_versions("sync ~/docs").await;
}

#[tokio::test(start_paused = true)]
async fn a_new_folder_replaces_only_versions_that_this_data_directory_wrote() {
    let mut home = Household::found(2).await;
    let build = async |home: &mut Household, number: u32| {
        home.write(DESK, &format!("build-{number}/{number}"), "text");
        let _may_report = try_run(home, DESK, &format!("add ~/build-{number} --name docs")).await;
        until("it arrives", async || is_in_a_head(home, NAS, &number.to_string()).await).await;
    };
    build(&mut home, 1).await;
    let image = home.machines.image(DESK);
    home.restart_with(DESK, |_| ()).await;
    build(&mut home, 2).await;
    assert!(!is_in_a_head(&home, NAS, "1").await);

    home.machines.replace_disk(DESK, image).await;
    home.restart_with(DESK, |_| ()).await;
    until("the desk has its version again", async || is_in_a_head(&home, DESK, "2").await).await;
    sleep(Duration::from_secs(60)).await;
    home.restart_with(DESK, |_| ()).await;
    build(&mut home, 3).await;
    assert!(home.on(NAS).cat("docs/2").await.is_ok());

    // A folder that was fetched from that version is based on it.
    home.check_out(DESK, "docs").await;
    save(&mut home, "add ~/docs --name docs", "4").await;
    home.wait_for_file("docs/4", "4").await;
}
