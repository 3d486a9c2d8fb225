//! Tests the remedies for findings about writes that are delayed, or that conflict with another machine's writes.

use super::*;
use crate::client::Login;

async fn put(home: &Household, machine: Machine, file: &str, content: &'static str) {
    home.on(machine).http(Login::Drive, &format!("PUT /dav/{file}"), content).await.expect("it is acknowledged");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_a_full_disk_holds_up() {
    let mut home = with_docs(3).await;
    put(&home, PI, "docs/new", "new").await;
    home.machines.set_full(PI, true);
    user(&mut home, PI).cure(FindingKind::WritesUnsaved).await;
    home.wait_for_file("docs/new", "new").await;
}

#[tokio::test(start_paused = true)]
async fn an_add_that_does_not_become_current() {
    for (choice, content) in [("choose nas", "added"), ("choose desk", "edited")] {
        let mut home = with_docs(3).await;
        home.put(DESK, "docs/text", "edited").await;
        home.wait_for_file("docs/text", "edited").await;
        home.save(NAS, "docs", "added").await;
        user(&mut home, NAS).choosing(choice).cure(FindingKind::Conflict).await;
        home.wait_for_file("docs/text", content).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_offline_edit_that_conflicts() {
    let mut home = with_docs(3).await;
    home.machines.move_to(PI, 1);
    sleep(4 * MOMENT).await;
    put(&home, NAS, "docs/text", "at home").await;
    put(&home, PI, "docs/text", "on the road").await;
    sleep(4 * MOMENT).await;
    home.machines.move_to(PI, 0);
    let finding = user(&mut home, PI).choosing("choose pi").cure(FindingKind::Conflict).await;
    assert!(finding.report.summary.starts_with("docs has a conflict"), "{finding:?}");
    home.wait_for_file("docs/text", "on the road").await;
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_folder_has_become_a_file() {
    let mut home = with_docs(3).await;
    put(&home, PI, "docs/new", "new").await;
    home.machines.kill(PI).await;
    home.write(NAS, "file", "a file");
    let _may_be_short = try_run(&mut home, NAS, "add ~/file --name docs --replace").await;
    home.machines.start(PI).await;
    user(&mut home, PI).cure(FindingKind::WriteAstray).await;
}

#[tokio::test(start_paused = true)]
async fn an_erasure_is_confirmed_and_finishes_without_a_machine_that_has_left() {
    let mut home = Household::found_with(3, |settings| settings.trash_period = Duration::from_secs(86_400)).await;
    home.save(NAS, "docs", "first text").await;
    home.put(NAS, "docs/passport", "a secret").await;
    home.machines.kill(PI).await;
    run(&mut home, DESK, "erase docs/passport").await;
    user(&mut home, NAS).losing("passport").cure(FindingKind::ErasureRequested).await;
    let recovery = home.machines.recovery_file();
    run(&mut home, NAS, &format!("network forget pi --recovery-file {}", recovery.display())).await;
    user(&mut home, DESK).without(PI).cure(FindingKind::NotErased).await;
}
