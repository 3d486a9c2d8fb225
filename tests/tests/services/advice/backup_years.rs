//! Simulates three years of backups to two disks that are used in rotation, with renames, removals and pruning.

use std::collections::BTreeMap;

use p2p_node::api::commands::backup::{BackupRestoreRequest, BackupRunRequest};

use super::*;

const DAY: u64 = 86_400;
const STEP: Duration = Duration::from_secs(7 * DAY);
const STEPS: u64 = 157;
/// The number of steps after which the disks are swapped. The unplugged disk would be reported as outdated after two
/// such turns.
const TURN: u64 = 3;
const DISKS: [&str; 2] = ["red", "blue"];

/// A snapshot of the folder that changes.
struct WrittenSnapshot {
    month: String,
    /// A time between this snapshot and the next, in Unix seconds.
    at: u64,
    name: String,
    step: u64,
}

fn move_disk(home: &Household, from: &str, to: &str) {
    fs::rename(home.machines.home(NAS, from), home.machines.home(NAS, to)).expect("it is there");
}

async fn wait_until_idle(home: &Household) {
    sleep(MOMENT).await;
    while home.on(NAS).status().await.backups.iter().any(|backup| backup.progress.is_some()) {
        sleep(Duration::from_millis(5)).await;
    }
}

/// Returns the NAS's findings about backups. Findings about workers are ignored, because a worker appears to hang when
/// the clock jumps during its round.
async fn backup_warnings(home: &Household) -> Vec<String> {
    let found = findings(&home.on(NAS)).await.into_iter();
    found.map(|it| it.report.summary).filter(|summary| summary.starts_with("The backup")).collect()
}

#[test]
#[ignore = "run by .ci/run longest"]
fn each_promised_snapshot_of_three_years_is_restored_and_no_alert_is_false() {
    with_date(async |date| {
        let mut home = with_docs(1).await;
        add_photos(&mut home, 1).await;
        for disk in DISKS {
            plug_in_new(&home, NAS, disk);
            run(&mut home, NAS, &format!("backup add {disk} ~/usb --password-file ~/password --every 8d")).await;
            run(&mut home, NAS, &format!("backup run {disk}")).await;
            wait_until_idle(&home).await;
            move_disk(&home, "usb", disk);
        }
        // At noon UTC, most time zones have the same date.
        let first_noon = Duration::from_secs(date::since_epoch().as_secs() / DAY * DAY + DAY / 2);
        let mut name = "docs".to_owned();
        let mut written = BTreeMap::<_, Vec<_>>::new();
        for step in 0..STEPS {
            let disk = DISKS[(step / TURN % 2) as usize];
            // Change the date and let running jobs end before editing. Otherwise a late scheduled run could save the
            // edit under the previous date, and that day's expected snapshot would be pruned.
            tokio::time::advance(STEP).await;
            date.set(first_noon + STEP * (step as u32 + 1));
            wait_until_idle(&home).await;
            home.put(NAS, &format!("{name}/text"), &step.to_string()).await;
            match step % 20 {
                4 => drop(home.save(NAS, "passing", &step.to_string()).await),
                9 => {
                    run(&mut home, NAS, &format!("mv {name} docs-{step}")).await;
                    name = format!("docs-{step}");
                }
                14 => home.rm(NAS, "passing").await,
                _ => {}
            }
            if step % TURN == 0 {
                wait_until_idle(&home).await;
                move_disk(&home, disk, "usb");
            }
            if step % 10 == 9 {
                run(&mut home, NAS, &format!("backup prune {disk}")).await;
            }
            let ran = home.on(NAS).command::<BackupRunRequest>(json!({ "name": disk })).await.expect("it runs");
            let month = ran[0].backup.complete_as_of.clone().expect("it is complete")[..7].to_owned();
            let at = date::since_epoch().as_secs();
            written.entry(disk).or_default().push(WrittenSnapshot { month, at, name: name.clone(), step });
            wait_until_idle(&home).await;
            assert_eq!(backup_warnings(&home).await, [""; 0], "step {step}");
            if (step + 1) % TURN == 0 {
                move_disk(&home, "usb", disk);
            }
        }
        for _ in 0..4 {
            skip_eight_days(date).await;
            run(&mut home, NAS, "backup run red").await;
        }
        let warnings = backup_warnings(&home).await;
        assert!(warnings.len() == 1 && warnings[0].contains("blue on nas is behind"), "{warnings:?}");
        for disk in DISKS {
            run(&mut home, NAS, &format!("backup rm {disk}")).await;
        }
        move_disk(&home, "usb", "red");
        home.rm_now(NAS, &name).await;
        for (disk, all) in written {
            restore_promised(&home, disk, &all).await;
        }
    });
}

/// Restores the last 31 snapshots, and the last of each month.
async fn restore_promised(home: &Household, disk: &str, all: &[WrittenSnapshot]) {
    let target = home.machines.home(NAS, disk);
    assert!(files_below(&target.join("snapshots")).len() < all.len() - 10, "{disk} was not thinned");
    for (position, snapshot) in all.iter().enumerate() {
        if position + 31 < all.len() && all[position + 1].month == snapshot.month {
            continue;
        }
        let WrittenSnapshot { at, name, step, .. } = snapshot;
        let location = json!({ "target": target, "directory": "/", "password": "secret" });
        let request = json!({ "location": location, "at": at, "only": [name] });
        let lines = home.on(NAS).command::<BackupRestoreRequest>(request).await.expect("it runs");
        assert_eq!(home.on(NAS).cat(&format!("{name}/text")).await.ok(), Some(step.to_string()), "{lines:?}");
        home.rm_now(NAS, name).await;
    }
}
