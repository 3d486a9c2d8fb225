//! Tests that a machine remembers which changes were confirmed as saved while the other machines are offline, and that
//! it claims nothing beyond those changes.

use p2p_node::{
    report::{BackupPruneReport, BackupRunReport, SyncState, WhatIfReport},
    store::RecordKind,
};

use super::*;
use crate::{advice::with_date, household::PI};

async fn is_saved(home: &mut Household) -> bool {
    reports_success(home, Command::Sync).await
}

async fn switch_off(home: &mut Household, machine: Machine) {
    home.machines.kill(machine).await;
    sleep(MOMENT).await;
}

async fn save(home: &Household, content: &str) {
    home.write(DESK, &format!("docs/{content}"), content);
    flush_watches();
    sleep(MOMENT).await;
}

#[tokio::test(start_paused = true)]
async fn a_proof_outlasts_both_machines_being_off_and_covers_no_later_change() {
    let mut home = with_docs(MachineRole::Full).await;
    save(&home, "early").await;
    switch_off(&mut home, NAS).await;
    switch_off(&mut home, DESK).await;
    home.machines.start(DESK).await;
    assert!(is_saved(&mut home).await);
    save(&home, "late").await;
    assert!(!is_saved(&mut home).await);
    assert_eq!(home.on(DESK).status().await.machines[0].folders[0].summary, "waiting for a second copy");

    // Repair copies the change to the NAS. The desk must learn of that by itself, because no command is run while the
    // NAS is on.
    home.machines.start(NAS).await;
    sleep(3 * MOMENT).await;
    switch_off(&mut home, NAS).await;
    assert!(is_saved(&mut home).await);
}

#[tokio::test(start_paused = true)]
async fn a_proof_ends_when_its_witness_is_seen_without_the_data() {
    let mut home = with_docs(MachineRole::Full).await;
    arrange(&mut home, Doubt::Wiped).await;
    sleep(MOMENT).await;
    switch_off(&mut home, NAS).await;
    assert!(!is_saved(&mut home).await);
}

#[tokio::test(start_paused = true)]
async fn a_version_stays_unconfirmed_after_a_crash_during_its_confirmation() {
    let mut home = with_docs(MachineRole::Full).await;
    home.machines.set_link(LinkProfile { latency: Duration::from_millis(400), ..NEAR });
    home.write(DESK, "docs/late", "late");
    flush_watches();
    while home.on(DESK).node.fs().names().find_version("docs").expect("it exists").0.version == 1 {
        sleep(Duration::from_millis(50)).await;
    }
    sleep(Duration::from_millis(200)).await;
    home.machines.kill(DESK).await;
    home.machines.kill(NAS).await;
    home.machines.start(DESK).await;
    sleep(MOMENT).await;
    assert!(home.on(DESK).status().await.folders[0].local_only);
}

#[tokio::test(start_paused = true)]
async fn a_fresh_read_waits_for_another_machine_after_a_start() {
    let mut home = with_docs(MachineRole::Full).await;
    switch_off(&mut home, NAS).await;
    run(&mut home, DESK, "ls docs --fresh").await;
    switch_off(&mut home, DESK).await;
    home.machines.start(DESK).await;
    let failure = try_run(&mut home, DESK, "ls docs --fresh").await.expect_err("it may be an older copy");
    assert!(failure.message.contains("no usable answer from nas"), "{failure:?}");
    home.machines.start(NAS).await;
    home.settled().await;
    run(&mut home, DESK, "ls docs --fresh").await;
}

#[tokio::test(start_paused = true)]
async fn a_change_stops_waiting_for_a_second_copy_when_one_is_enough() {
    let mut home = with_docs(MachineRole::Full).await;
    let is_waiting = async |home: &Household| home.on(DESK).status().await.folders[0].local_only;
    switch_off(&mut home, NAS).await;
    save(&home, "late").await;
    assert!(is_waiting(&home).await);
    let _may_be_unconfirmed = try_run(&mut home, DESK, "copies docs 1").await;
    until("one copy is enough", async || !is_waiting(&home).await).await;
    assert!(!reports_success(&mut home, Command::WhatIfHere).await);

    home.machines.start(NAS).await;
    sleep(3 * MOMENT).await;
    assert!(!is_waiting(&home).await);
    run(&mut home, DESK, "copies docs 2").await;
    until("the second copy is not awaited forever", async || !is_waiting(&home).await).await;
}

#[tokio::test(start_paused = true)]
async fn the_receipt_of_a_small_save_does_not_vouch_for_an_earlier_large_one() {
    let mut home = with_docs(MachineRole::Full).await;
    arrange(&mut home, Doubt::NearlyFull).await;
    save(&home, "small").await;
    home.wait_for_file("docs/small", "small").await;
    switch_off(&mut home, NAS).await;
    assert!(!is_saved(&mut home).await);
}

#[tokio::test(start_paused = true)]
async fn a_proof_ends_with_its_witness() {
    let mut home = with_docs(MachineRole::Full).await;
    switch_off(&mut home, NAS).await;
    assert!(is_saved(&mut home).await);
    // Add a third storing machine that has no free space.
    home.machines.add(Some(DESK), |settings| settings.capacity_bytes = Some(1)).await;
    sleep(MOMENT).await;
    switch_off(&mut home, PI).await;
    assert!(is_saved(&mut home).await);
    let forget = format!("network forget nas --recovery-file {}", home.machines.recovery_file().display());
    run(&mut home, DESK, &forget).await;
    assert!(!is_saved(&mut home).await);
}

#[tokio::test(start_paused = true)]
async fn a_folder_that_began_alone_is_proven_when_a_second_machine_joins() {
    let mut home = Household::found(1).await;
    home.write(NAS, "docs/a", "a");
    run(&mut home, NAS, "sync ~/docs").await;
    home.join(NAS).await;
    sleep(3 * MOMENT).await;
    switch_off(&mut home, DESK).await;
    run(&mut home, NAS, "sync ~/docs").await;
}

#[test]
fn a_version_from_before_the_upgrade_counts_if_a_storing_machine_was_seen_since() {
    with_date(async |_| {
        for is_seen_since in [true, false] {
            let mut home = with_docs(MachineRole::Full).await;
            sleep(MOMENT).await;
            switch_off(&mut home, NAS).await;
            if !is_seen_since {
                save(&home, "late").await;
            }
            let store = home.machines.store(DESK);
            store.remove_records(RecordKind::Acknowledged.prefix().as_bytes()).await.expect("an open store");
            assert_eq!(is_saved(&mut home).await, is_seen_since);
        }
    });
}

#[test]
fn what_if_gives_the_last_report_of_an_offline_machine_with_its_age() {
    with_date(async |_| {
        let mut home = with_docs(MachineRole::Full).await;
        arrange(&mut home, Doubt::Paused).await;
        switch_off(&mut home, DESK).await;
        sleep(Duration::from_mins(1)).await;
        let printed = try_run(&mut home, NAS, "what-if desk").await.expect("it answers");
        let report: WhatIfReport = serde_json::from_str(&printed).expect("a report");
        assert_eq!(report.unsaved[0].folders, ["docs"]);
        assert!(report.unsaved[0].seconds >= Some(60), "{report:?}");
        let verdict = report.safety.expect("a verdict");
        assert_eq!(verdict.summary, "Unsaved changes to docs on desk would be lost");
        let doubt = "desk is offline, and may have unsaved changes that are not listed.";
        assert!(verdict.notes[0].starts_with(doubt), "{verdict:?}");
    });
}

#[test]
fn a_backup_is_complete_as_of_the_oldest_unsaved_change_in_its_folders() {
    with_date(async |_| {
        let mut home = with_docs(MachineRole::Full).await;
        home.save(DESK, "notes", "notes").await;
        arrange(&mut home, Doubt::Paused).await;
        let paused_by = p2p_node::report::timestamp_now();
        sleep(Duration::from_mins(10)).await;
        assert!(!reports_success(&mut home, Command::BackupRun).await);
        let complete = home.on(DESK).status().await.backups[0].complete_as_of.clone().expect("a date");
        assert!(paused_by.cmp(&complete.parse().expect("a date")).is_ge(), "{complete}");

        run(&mut home, DESK, "backup add usb ~/usb --password-file ~/password --only notes").await;
        let printed = try_run(&mut home, DESK, "backup run usb").await.expect("it does not cover the folder");
        assert_eq!(serde_json::from_str::<BackupRunReport>(&printed).expect("a report").unsaved, [""; 0]);
    });
}

#[test]
fn prune_keeps_a_removed_folder_while_an_offline_machine_may_have_restored_it() {
    with_date(async |_| {
        for has_outlasted_trash in [false, true] {
            let mut home = Household::found(2).await;
            home.save(DESK, "photos", "photo").await;
            plug_in_new(&home, NAS, "red");
            run(&mut home, NAS, "backup add usb ~/usb --password-file ~/password").await;
            run(&mut home, NAS, "backup run usb").await;
            home.rm(DESK, "photos").await;
            sleep(if has_outlasted_trash { 2 * crate::household::TRASH_PERIOD } else { MOMENT }).await;
            switch_off(&mut home, DESK).await;
            let printed = try_run(&mut home, NAS, "backup prune usb --yes").await.expect("it prunes");
            let report: BackupPruneReport = serde_json::from_str(&printed).expect("a report");
            if has_outlasted_trash {
                assert_eq!((report.names, report.awaited.len()), (vec!["photos".to_owned()], 0));
                continue;
            }
            assert_eq!((report.snapshots, report.kept), (0, vec!["photos".to_owned()]));
            assert_eq!(report.awaited[0].label.as_deref(), Some("desk"));
            let forget = format!("network forget desk --recovery-file {}", home.machines.recovery_file().display());
            run(&mut home, NAS, &forget).await;
            let printed = try_run(&mut home, NAS, "backup prune usb --yes").await.expect("it prunes");
            assert_eq!(serde_json::from_str::<BackupPruneReport>(&printed).expect("a report").names, ["photos"]);
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_change_that_waits_for_its_turn_is_shown_without_a_warning() {
    let mut home = with_docs(MachineRole::Full).await;
    sleep(MOMENT).await;
    arrange(&mut home, Doubt::UnsavedChange).await;
    let status = home.on(DESK).node.status().report();
    assert_eq!((status.folders[0].state, status.folders[0].unsaved), (SyncState::Saving, true));
    assert!(home.on(DESK).is_safe().await);
}
