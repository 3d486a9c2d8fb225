//! Tests the remedies for findings about synced folders.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};

use p2p_node::net::simulated::LinkProfile;

use super::*;
use crate::{client::Login, machines::NEAR};

const ONE_WAY: &str = "sync ~/mail";
const TWO_WAY: &str = "sync ~/mail --two-way";

/// Starts two machines. `desk` uses `command` to sync a folder that has `files` files.
async fn with_mail(command: &str, files: usize) -> Household {
    let mut home = Household::found(2).await;
    for number in 0..files {
        home.write(DESK, &format!("mail/{number}"), &format!("letter {number}"));
    }
    run(&mut home, DESK, command).await;
    home
}

async fn scan(home: &mut Household) {
    let _may_fail = try_run(home, DESK, ONE_WAY).await;
}

async fn saves_again(home: &mut Household) {
    home.write(DESK, "mail/later", "later");
    run(home, DESK, ONE_WAY).await;
    home.wait_for_file("mail/later", "later").await;
}

#[tokio::test(start_paused = true)]
async fn a_missing_folder() {
    for (command, choice) in [(TWO_WAY, "Move the folder back"), (TWO_WAY, "--confirm"), (ONE_WAY, "")] {
        let mut home = with_mail(command, 2).await;
        let [folder, moved] = ["mail", "moved"].map(|name| home.machines.home(DESK, name));
        fs::rename(&folder, &moved).expect("it is there");
        scan(&mut home).await;
        let put_back = |act: &Act| {
            matches!(act, Act::PutFolderBack(..) | Act::FixFolder(..)) && fs::rename(&moved, &folder).is_ok()
        };
        if command == TWO_WAY {
            user(&mut home, DESK).choosing(choice).by_hand(put_back).cure(FindingKind::FolderMissing).await;
        } else {
            user(&mut home, DESK).by_hand(put_back).cure(FindingKind::FolderFails).await;
        }
        assert!(folder.join("1").exists());
        saves_again(&mut home).await;
    }
}

#[tokio::test(start_paused = true)]
async fn many_vanished_files() {
    for (command, choice) in [(ONE_WAY, "--confirm"), (ONE_WAY, "--undo"), (TWO_WAY, "--confirm"), (TWO_WAY, "--undo")]
    {
        let mut home = with_mail(command, 120).await;
        for number in 1..120 {
            fs::remove_file(home.machines.home(DESK, &format!("mail/{number}"))).expect("it is there");
        }
        scan(&mut home).await;
        user(&mut home, DESK).choosing(choice).cure(FindingKind::FolderAsks).await;
        assert_eq!(home.on(NAS).cat("mail/7").await.is_ok(), choice == "--undo");
    }
}

#[tokio::test(start_paused = true)]
async fn a_folder_whose_name_was_removed() {
    for command in [ONE_WAY, TWO_WAY] {
        let mut home = with_mail(command, 2).await;
        home.wait_for_file("mail/1", "letter 1").await;
        home.rm(NAS, "mail").await;
        user(&mut home, DESK).cure(FindingKind::FolderAsks).await;
        saves_again(&mut home).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_first_sync_whose_name_a_drive_has_claimed() {
    for choice in ["release", "--stop"] {
        let mut home = Household::found(2).await;
        home.save(DESK, "docs", "letter").await;
        home.write(DESK, "docs/scan", &incompressible_text("scan", 1 << 20));
        home.machines.set_link(LinkProfile { bytes_per_second: 10_000, ..NEAR });
        let syncing = home.sync_with(DESK, json!({ "two_way": false }));
        tokio::time::timeout(MOMENT, syncing).await.expect_err("the line is slow");
        home.machines.kill(DESK).await;
        home.machines.set_link(NEAR);
        // The file is moved out of the folder, because the test's check for lost files does not search a folder that is
        // no longer synced.
        fs::rename(home.machines.home(DESK, "docs/scan"), home.machines.home(DESK, "scan")).expect("it is there");
        home.on(NAS).http(Login::Drive, "PUT /dav/docs/fax", "fax").await.expect("it has no writer yet");
        sleep(MOMENT).await;
        home.machines.start(DESK).await;
        user(&mut home, DESK).choosing(choice).cure(FindingKind::FolderFails).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_folder_whose_record_is_damaged() {
    let mut home = with_mail(TWO_WAY, 2).await;
    home.machines.kill(DESK).await;
    let record = fs::File::options().write(true).open(home.machines.home(DESK, "mail/.p2p-sync/record"));
    record.and_then(|record| record.set_len(5000)).expect("a record");
    home.write(DESK, "mail/1", "edited");
    home.machines.start(DESK).await;
    user(&mut home, DESK).cure(FindingKind::FolderAsks).await;
    saves_again(&mut home).await;
}

#[test]
fn a_folder_that_is_paused_or_silent_for_a_week() {
    with_date(async |date| {
        let mut home = with_mail(ONE_WAY, 2).await;
        run(&mut home, DESK, "sync mail --pause").await;
        skip_eight_days(date).await;
        user(&mut home, DESK).cure(FindingKind::FolderPaused).await;
        for choice in ["back online", "gone for good"] {
            home.machines.kill(DESK).await;
            skip_eight_days(date).await;
            user(&mut home, NAS).choosing(choice).cure(FindingKind::FolderSilent).await;
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_folder_without_space() {
    for choice in ["--capacity", "forget"] {
        let mut home = with_mail(ONE_WAY, 2).await;
        let without_space = |settings: &mut p2p_node::Settings| {
            settings.role = MachineRole::Light;
            settings.capacity_bytes = Some(0);
        };
        home.restart_with(DESK, without_space).await;
        set_capacity(&mut home, NAS, 10 << 20).await;
        for (seed, file) in [(1, "mail/old"), (2, "mail/new")] {
            p2p_tests::process::tree::write_random(&home.machines.home(DESK, file), seed, 6 << 20);
            scan(&mut home).await;
        }
        fs::remove_file(home.machines.home(DESK, "mail/old")).expect("it is there");
        user(&mut home, DESK).choosing(choice).losing("mail/old").cure(FindingKind::FolderLacksSpace).await;
        until("the new file is saved", async || home.on(NAS).cat("mail/new").await.is_ok()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_folder_on_a_laptop_that_reaches_no_one() {
    let mut home = with_mail(ONE_WAY, 2).await;
    make_light(&mut home, DESK).await;
    set_capacity(&mut home, DESK, 0).await;
    home.machines.move_to(DESK, 1);
    sleep(4 * MOMENT).await;
    home.write(DESK, "mail/new", "new");
    scan(&mut home).await;
    user(&mut home, DESK).cure(FindingKind::FolderOffline).await;
    home.wait_for_file("mail/new", "new").await;
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_skipped() {
    for is_excluded in [false, true] {
        let mut home = with_mail(ONE_WAY, 2).await;
        let folder = home.machines.home(DESK, "mail");
        let unnameable = folder.join(OsStr::from_bytes(b"caf\xe9"));
        fs::write(&unnameable, "menu").expect("a writable directory");
        scan(&mut home).await;
        let repair = |act: &Act| match act {
            Act::FixSkippedFiles(..) if is_excluded => fs::write(folder.join(".p2pignore"), "caf*\n").is_ok(),
            Act::FixSkippedFiles(..) => fs::rename(&unnameable, folder.join("cafe")).is_ok(),
            _ => false,
        };
        user(&mut home, DESK).by_hand(repair).cure(FindingKind::FilesSkipped).await;
    }
}

#[tokio::test(start_paused = true)]
async fn many_rewritten_files() {
    let mut home = with_mail(ONE_WAY, 120).await;
    for number in 0..120 {
        home.write(DESK, &format!("mail/{number}"), &format!("\0scrambled {number}"));
    }
    scan(&mut home).await;
    user(&mut home, DESK).cure(FindingKind::FilesRewritten).await;
}

#[tokio::test(start_paused = true)]
async fn a_file_that_differs_from_its_stored_version() {
    for (choice, kept) in [("touch", "edited"), ("--force", "stored")] {
        let mut home = Household::found(2).await;
        let file = home.write(DESK, "docs/file", "stored");
        run(&mut home, DESK, "sync ~/docs --two-way").await;
        crate::verify::overlook(&home, "file", true);
        home.write(DESK, "docs/file", "edited");
        try_run(&mut home, DESK, "sync ~/docs --verify").await.expect_err("it differs");
        let canonical = file.canonicalize().expect("it exists");
        let touch = |act: &Act| {
            let is_touch = matches!(act, Act::TouchFile(..));
            p2p_node::folder::sync::set_overlooked(&canonical, !is_touch);
            is_touch && fs::write(&file, "edited").is_ok()
        };
        let follower = user(&mut home, DESK).choosing(choice).filling("PATH", "file").filling("FILE", file.display());
        follower.losing("docs/file").by_hand(touch).cure(FindingKind::FilesDiffer).await;
        home.wait_for_file("docs/file", kept).await;
        assert_eq!(fs::read_to_string(&file).expect("it is there"), kept);
    }
}
