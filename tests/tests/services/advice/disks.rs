//! Tests the remedies for findings about disks that are full, broken or damaged.

use std::io::ErrorKind;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_disk_that_takes_no_writes() {
    let mut home = with_docs(3).await;
    home.machines.set_full(PI, true);
    user(&mut home, PI).cure(FindingKind::DiskFull).await;
    home.machines.store(PI).set_disk_error(ErrorKind::ReadOnlyFilesystem);
    user(&mut home, PI).cure(FindingKind::DiskReadOnly).await;
    home.machines.store(PI).set_disk_error(ErrorKind::TimedOut);
    user(&mut home, PI).cure(FindingKind::DiskFailing).await;
    ends_safe(&home, NAS).await;
}

#[tokio::test(start_paused = true)]
async fn damage_while_the_other_copy_is_away() {
    let mut home = with_docs(2).await;
    home.machines.kill(DESK).await;
    home.machines.store(NAS).damage(b"first text");
    home.on(NAS).cat("docs/text").await.expect_err("it is damaged");
    user(&mut home, NAS).cure(FindingKind::DataDamaged).await;
    home.wait_for_file("docs/text", "first text").await;
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_fails_an_audit() {
    let mut home = Household::found(2).await;
    for number in 0..60 {
        home.write(NAS, &format!("docs/{number}"), &format!("rotting {number}"));
    }
    home.add(NAS, "docs", json!({ "name": "docs", "replicas": 2 })).await;
    home.machines.store(DESK).damage(b"rotting");
    // The remedy says to wait a day, which is the probation period. The test shortens that period.
    home.restart_with(NAS, |settings| settings.duty.probation = Duration::from_secs(600)).await;
    let store = home.machines.store(DESK);
    let read_all = |act: &Act| {
        if act.to_string() == "run `p2p-node verify` on desk" {
            scrub(&store);
        }
        false
    };
    user(&mut home, NAS).by_hand(read_all).within(Duration::from_secs(7200)).cure(FindingKind::MachineUnreliable).await;
    home.machines.kill(NAS).await;
    assert_eq!(home.on(DESK).tree("docs").await.expect("all is repaired").len(), 60);
}

#[tokio::test(start_paused = true)]
async fn a_capacity_below_what_is_stored() {
    let mut home = Household::found(3).await;
    add_photos(&mut home, 3).await;
    set_capacity(&mut home, PI, 50_000).await;
    user(&mut home, PI).cure(FindingKind::OverCapacity).await;
    ends_safe(&home, PI).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_machine() {
    for choice in ["--capacity", "p2p-node rm"] {
        let mut home = with_docs(3).await;
        set_capacity(&mut home, PI, 100_000).await;
        add_photos(&mut home, 3).await;
        user(&mut home, NAS)
            .choosing(choice)
            .filling("NAME", "photos")
            .losing("photos/")
            .cure(FindingKind::MachineFull)
            .await;
    }
}
