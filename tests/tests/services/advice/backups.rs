//! Tests the remedies for findings about backups.

use p2p_tests::process::tree::write_random;

use super::*;

/// Adds the backup `usb`. Its scheduled runs are too rare to resolve a finding without the remedy.
pub(super) async fn add_backup(home: &mut Household, machine: Machine) {
    plug_in_new(home, machine, "red");
    run(home, machine, "backup add usb ~/usb --password-file ~/password --every 2d").await;
    run(home, machine, "backup run usb").await;
    // Wait for the scheduled job that follows, so that it does not see the test change the disk. The paused clock does
    // not advance until that job has ended.
    sleep(Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_backup() {
    let mut home = with_docs(1).await;
    add_backup(&mut home, NAS).await;
    for pack in files_below(&home.machines.home(NAS, "usb/data")) {
        let mut bytes = fs::read(&pack).expect("a pack");
        bytes[20] ^= 1;
        fs::remove_file(&pack).and_then(|()| fs::write(&pack, bytes)).expect("a writable directory");
    }
    try_run(&mut home, NAS, "backup verify usb").await.expect_err("it is damaged");
    user(&mut home, NAS).cure(FindingKind::BackupDamaged).await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_whose_files_were_moved() {
    let mut home = with_docs(1).await;
    add_backup(&mut home, NAS).await;
    let [usb, moved] = ["usb", "moved"].map(|path| home.machines.home(NAS, path));
    fs::rename(&usb, &moved).and_then(|()| fs::create_dir_all(usb.join("keys"))).expect("it is there");
    home.save(NAS, "docs", "second text").await;
    try_run(&mut home, NAS, "backup run usb").await.expect_err("it fails");
    let repair = |act: &Act| {
        matches!(act, Act::FixBackupTarget(..))
            && fs::remove_dir_all(&usb).and_then(|()| fs::rename(&moved, &usb)).is_ok()
    };
    user(&mut home, NAS).by_hand(repair).cure(FindingKind::BackupFailed).await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_lacks_the_files_of_a_machine_that_is_off() {
    let mut home = with_docs(2).await;
    add_backup(&mut home, DESK).await;
    add_photos(&mut home, 1).await;
    home.machines.kill(NAS).await;
    try_run(&mut home, DESK, "backup run usb").await.expect_err("it is incomplete");
    user(&mut home, DESK).cure(FindingKind::BackupIncomplete).await;
}

#[test]
fn a_backup_whose_disk_or_writer_is_away() {
    with_date(async |date| {
        let mut home = with_docs(3).await;
        add_backup(&mut home, PI).await;
        let [usb, drawer, password] = ["usb", "drawer", "password"].map(|path| home.machines.home(PI, path));
        fs::rename(&usb, &drawer).expect("it is there");
        skip_eight_days(date).await;
        let plug_in = |act: &Act| matches!(act, Act::PlugInBackup(..)) && fs::rename(&drawer, &usb).is_ok();
        user(&mut home, PI).by_hand(plug_in).cure(FindingKind::BackupBehind).await;

        home.machines.kill(PI).await;
        skip_eight_days(date).await;
        user(&mut home, NAS).choosing("back online").cure(FindingKind::BackupBehind).await;

        home.machines.kill(PI).await;
        skip_eight_days(date).await;
        user(&mut home, NAS).choosing("gone for good").cure(FindingKind::MachineOffline).await;
        let heir = user(&mut home, NAS).filling("TARGET", usb.display());
        heir.filling("FILE", password.display()).cure(FindingKind::BackupBehind).await;
    });
}

#[test]
fn a_backup_that_waits_for_a_folder() {
    with_date(async |date| {
        for (is_still_paused, advice) in [(true, "sync mail --resume"), (false, "Once the changes in mail are saved")] {
            let mut home = with_docs(1).await;
            home.write(NAS, "mail/a", "a");
            run(&mut home, NAS, "sync ~/mail").await;
            add_backup(&mut home, NAS).await;
            run(&mut home, NAS, "sync ~/mail --pause").await;
            skip_eight_days(date).await;
            try_run(&mut home, NAS, "backup run usb").await.expect_err("the folder may have changes");
            // As in `add_backup`, the scheduled job that follows must not see the folder being resumed.
            sleep(Duration::from_secs(5)).await;
            if !is_still_paused {
                run(&mut home, NAS, "sync ~/mail --resume").await;
            }
            let finding = user(&mut home, NAS).choosing(advice).cure(FindingKind::BackupBehind).await;
            assert!(finding.report.summary.ends_with("because mail may have unsaved changes"), "{finding:?}");
        }
    });
}

#[tokio::test(start_paused = true)]
async fn large_old_snapshots() {
    let mut home = with_docs(1).await;
    add_backup(&mut home, NAS).await;
    for seed in 0..4 {
        write_random(&home.machines.home(NAS, "docs/draft"), seed, 1 << 20);
        run(&mut home, NAS, "add ~/docs --name docs").await;
        run(&mut home, NAS, "backup run usb").await;
    }
    tokio::time::advance(Duration::from_secs(25 * 3600)).await;
    run(&mut home, NAS, "backup run usb").await;
    user(&mut home, NAS).cure(FindingKind::BackupPrunable).await;
    run(&mut home, NAS, "backup verify usb").await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_has_lost_what_no_machine_has() {
    let mut home = with_docs(1).await;
    add_backup(&mut home, NAS).await;
    let packs = files_below(&home.machines.home(NAS, "usb/data"));
    home.save(NAS, "docs", "second text").await;
    run(&mut home, NAS, "forget docs --before now").await;
    packs.iter().try_for_each(fs::remove_file).expect("they are there");
    run(&mut home, NAS, "backup run usb").await;
    user(&mut home, NAS).choosing("discards the damaged data").cure(FindingKind::BackupDamaged).await;
}

#[test]
fn a_backup_whose_checks_do_not_end() {
    with_date(async |date| {
        let mut home = with_docs(1).await;
        add_backup(&mut home, NAS).await;
        run(&mut home, NAS, "backup add usb ~/usb --every 30d").await;
        run(&mut home, NAS, "backup run usb").await;
        // As in `add_backup`, the new schedule's first job must not see the broken disk.
        sleep(Duration::from_secs(5)).await;
        let [usb, drawer] = ["usb", "drawer"].map(|path| home.machines.home(NAS, path));
        // The disk appears to be connected throughout, so undoing the damage does not trigger a new check.
        fs::rename(usb.join("keys"), &drawer).and_then(|()| fs::write(usb.join("keys"), "")).expect("it is there");
        try_run(&mut home, NAS, "backup verify usb").await.expect_err("it cannot be listed");
        fs::remove_file(usb.join("keys")).and_then(|()| fs::rename(&drawer, usb.join("keys"))).expect("it is there");
        skip_eight_days(date).await;
        skip_eight_days(date).await;
        run(&mut home, NAS, "backup run usb").await;
        user(&mut home, NAS)
            .by_hand(|act| matches!(act, Act::PlugInBackup(..)))
            .cure(FindingKind::BackupUnchecked)
            .await;
    });
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_cannot_be_read_goes_once_it_would_be_stale() {
    let mut home = with_docs(1).await;
    add_backup(&mut home, NAS).await;
    let lock = home.write(NAS, &format!("usb/locks/{}", "ab".repeat(32)), "damaged");
    run(&mut home, NAS, "backup run usb").await;
    assert!(lock.exists());
    tokio::time::advance(Duration::from_secs(1900)).await;
    run(&mut home, NAS, "backup run usb").await;
    assert!(!lock.exists());
}
