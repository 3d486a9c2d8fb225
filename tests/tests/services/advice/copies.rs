//! Tests the remedies for findings about offline machines, the number of copies, pins and archives.

use super::*;
use crate::machines::LAPTOP;

#[tokio::test(start_paused = true)]
async fn a_newcomer_that_reaches_no_one() {
    let mut home = with_docs(1).await;
    let code = home.on(NAS).node.join_code().map(p2p_protocol::admission::Admission::Invited);
    home.machines.kill(NAS).await;
    home.machines.add(None, |settings| settings.network.clone_from(&code)).await;
    user(&mut home, DESK).cure(FindingKind::NeverConnected).await;
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_is_off_or_gone() {
    let mut home = with_docs(4).await;
    for choice in ["Bring pi back online.", "`p2p-node network rotate --without pi`"] {
        home.machines.kill(PI).await;
        user(&mut home, NAS).choosing(choice).cure(FindingKind::MachineOffline).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_machine_with_an_earlier_release() {
    let mut home = with_docs(3).await;
    home.machines.set_program(PI, 1, "0.5.0");
    user(&mut home, NAS).cure(FindingKind::VersionsDiffer).await;
    ends_safe(&home, NAS).await;
}

#[tokio::test(start_paused = true)]
async fn a_gone_machine_whose_successor_has_its_label() {
    let mut home = with_docs(3).await;
    home.machines.kill(PI).await;
    home.machines.add(Some(NAS), |settings| settings.label = p2p_protocol::Label::new("pi")).await;
    user(&mut home, NAS).choosing("gone for good").cure(FindingKind::MachineOffline).await;
    assert_eq!(home.on(LAPTOP).status().await.identity, None);
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_has_left() {
    let mut home = with_docs(4).await;
    // Repair waits for the full repair delay if a machine is locked out after being offline for more than an hour.
    home.restart_with(NAS, |settings| settings.duty.repair_delay = Duration::from_mins(70)).await;
    home.machines.kill(PI).await;
    sleep(Duration::from_mins(62)).await;
    // Any change among its peers makes `nas` forget the stale handshake of `pi`.
    home.restart_with(DESK, |_| ()).await;
    run(&mut home, NAS, "network rotate --without pi --recovery-file ~/../data/recovery.txt").await;
    user(&mut home, NAS).cure(FindingKind::MachineLeft).await;
}

#[tokio::test(start_paused = true)]
async fn a_draining_machine() {
    let mut home = with_docs(4).await;
    for choice in ["--cancel", "Turn off pi"] {
        run(&mut home, PI, "drain").await;
        user(&mut home, PI).choosing(choice).cure(FindingKind::Draining).await;
        ends_safe(&home, NAS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_being_copied() {
    let mut home = with_docs(3).await;
    home.on(NAS).http(crate::client::Login::Drive, "PUT /dav/docs/new", "new").await.expect("it is acknowledged");
    user(&mut home, NAS).cure(FindingKind::Copying).await;
    ends_safe(&home, NAS).await;
}

#[tokio::test(start_paused = true)]
async fn too_few_machines() {
    for choice in ["Add another machine", "2 copies are enough"] {
        let mut home = Household::found_wanting_three_copies(1).await;
        user(&mut home, NAS).cure(FindingKind::TooFewMachines).await;
        for (name, copies) in [("docs", 3), ("mail", 3)] {
            home.write(NAS, name, name);
            home.add(NAS, name, json!({ "name": name, "replicas": copies })).await;
        }
        user(&mut home, NAS).choosing(choice).cure(FindingKind::TooFewMachines).await;
        ends_safe(&home, NAS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_copy_of_names_that_need_quoting_and_of_unnamed_content() {
    let mut home = Household::found(3).await;
    for name in ["-v", "Ann's $HOME"] {
        home.write(NAS, name, name);
        home.add(NAS, name, json!({ "name": name, "replicas": 1 })).await;
    }
    let advice = user(&mut home, NAS).cure(FindingKind::FewCopiesWanted).await.report.advice.concat();
    let command = advice.split('`').nth(3).expect("a second command");
    let shell = std::process::Command::new("sh").args(["-c", &format!("printf '%s|' {command}")]).output();
    assert_eq!(shell.expect("a shell").stdout, b"p2p-node|copies|Ann's $HOME|3|");

    let path = home.write(NAS, "scratch", "scratch");
    home.add(NAS, "scratch", json!({ "replicas": 1 })).await;
    user(&mut home, NAS).filling("PATH", path.display()).cure(FindingKind::FewCopiesWanted).await;
    ends_safe(&home, NAS).await;
}

#[tokio::test(start_paused = true)]
async fn copies_that_another_machine_has_lowered() {
    let mut home = with_docs(3).await;
    home.restart_with(NAS, |settings| settings.trash_period = Duration::from_hours(24)).await;
    run(&mut home, DESK, "copies docs 2").await;
    user(&mut home, NAS).cure(FindingKind::CopiesLowered).await;
}

#[tokio::test(start_paused = true)]
async fn copies_that_do_not_fit() {
    for choice in ["--capacity", "add another machine", "2 copies are enough"] {
        let mut home = Household::found(3).await;
        set_capacity(&mut home, PI, 50_000).await;
        add_photos(&mut home, 3).await;
        user(&mut home, NAS).choosing(choice).cure(FindingKind::CopiesShort).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_catalogue() {
    let mut home = Household::found(3).await;
    home.restart_with(PI, |settings| settings.catalogue_entries = Some(16)).await;
    for number in 0..20 {
        home.save(number % 2, &format!("name{number}"), "1").await;
    }
    user(&mut home, PI).cure(FindingKind::CatalogueFull).await;
    assert_eq!(home.on(PI).ls().await.len(), 20);
}

#[test]
fn a_pin_on_a_silent_machine() {
    with_date(async |date| {
        let mut home = with_docs(3).await;
        run(&mut home, PI, "pin docs").await;
        for choice in ["back online", "gone for good"] {
            sleep(MOMENT).await;
            home.machines.kill(PI).await;
            skip_eight_days(date).await;
            user(&mut home, NAS).choosing(choice).cure(FindingKind::PinSilent).await;
        }
    });
}

#[test]
fn a_pin_that_does_not_fit() {
    with_date(async |date| {
        for choice in ["--capacity", "unpin"] {
            let mut home = Household::found(3).await;
            set_capacity(&mut home, PI, 50_000).await;
            home.save(NAS, "photos", "a list").await;
            home.wait_for_file("photos/text", "a list").await;
            run(&mut home, PI, "pin photos").await;
            add_photos(&mut home, 2).await;
            let pinned = try_run(&mut home, PI, "ls --pinned").await.expect("it is listed");
            assert!(pinned.contains(r#""incomplete":true"#), "{pinned}");
            // The finding appears at once, and is worded differently after a week.
            if choice == "unpin" {
                skip_eight_days(date).await;
            }
            user(&mut home, PI).choosing(choice).cure(FindingKind::PinIncomplete).await;
        }
    });
}

async fn with_archive() -> Household {
    let mut home = with_docs(3).await;
    let change = |settings: &mut p2p_node::Settings| {
        settings.archive = Some(true);
        settings.trash_period = Duration::from_hours(30 * 24);
    };
    home.restart_with(PI, change).await;
    home
}

#[tokio::test(start_paused = true)]
async fn an_archive_without_space() {
    for choice in ["--capacity", "forget"] {
        let mut home = with_archive().await;
        set_capacity(&mut home, PI, 4 << 20).await;
        for cut in ["first", "second"] {
            home.write(NAS, "film/cut", &incompressible_text(cut, 3 << 20));
            let _may_be_short = try_run(&mut home, NAS, "add ~/film --name film --replicas 2").await;
            sleep(MOMENT).await;
        }
        let user = user(&mut home, PI).choosing(choice);
        user.filling("NAME", "film").filling("DATE", "now").cure(FindingKind::ArchiveFull).await;
    }
}

#[test]
fn an_archive_that_is_off() {
    with_date(async |date| {
        let mut home = with_archive().await;
        for choice in ["back online", "gone for good"] {
            sleep(MOMENT).await;
            home.machines.kill(PI).await;
            sleep(MOMENT).await;
            home.save(NAS, "docs", choice).await;
            skip_eight_days(date).await;
            user(&mut home, NAS).choosing(choice).cure(FindingKind::ArchiveBehind).await;
        }
    });
}

#[test]
fn an_archive_has_a_day_to_fetch_a_save_that_arrives_late() {
    with_date(async |date| {
        let mut home = with_archive().await;
        home.machines.move_to(DESK, 1);
        sleep(MOMENT).await;
        home.write(DESK, "thesis", "written on a train");
        let _alone = try_run(&mut home, DESK, "add ~/thesis --name thesis").await;
        let before_return = p2p_node::report::rfc3339_in(MOMENT);
        skip_eight_days(date).await;
        sleep(MOMENT).await;
        home.machines.kill(PI).await;
        home.machines.move_to(DESK, 0);
        let date = async || home.on(NAS).status().await.archives.remove(0).complete_as_of.expect("it was complete");
        until("the date moves back", async || date().await <= before_return).await;
        assert!(findings(&home.on(NAS)).await.iter().all(|finding| finding.kind != FindingKind::ArchiveBehind));
    });
}

#[tokio::test(start_paused = true)]
async fn a_save_that_the_lock_out_has_missed() {
    let mut home = with_docs(3).await;
    home.machines.kill(NAS).await;
    home.put(PI, "docs/last", "the last save").await;
    home.machines.kill(PI).await;
    home.machines.kill(DESK).await;
    home.machines.start(NAS).await;
    run(&mut home, NAS, "network rotate --without pi --recovery-file ~/../data/recovery.txt").await;
    run(&mut home, NAS, "status --dismiss").await;
    home.machines.start(DESK).await;
    user(&mut home, NAS).cure(FindingKind::WriteAstray).await;
    assert_eq!(home.on(NAS).cat("pi/docs@2/last").await.expect("it is kept"), "the last save");
}

#[tokio::test(start_paused = true)]
async fn a_lock_out_keeps_both_sides_of_a_conflict() {
    let mut home = with_docs(3).await;
    home.machines.kill(NAS).await;
    home.put(PI, "docs/last", "the last save").await;
    home.machines.kill(PI).await;
    home.machines.kill(DESK).await;
    home.machines.start(NAS).await;
    for text in ["one", "two"] {
        home.write(NAS, "docs/own", text);
        let _short_of_copies = try_run(&mut home, NAS, "add ~/docs --name docs").await;
    }
    home.machines.start(DESK).await;
    sleep(4 * MOMENT).await;
    let heads = |home: &Household| {
        let shared = home.on(NAS).node.fs().names().named("docs");
        Vec::from_iter(shared.active().flat_map(|line| line.heads()).map(|head| head.root))
    };
    let before = heads(&home);
    assert_eq!(before.len(), 2);
    run(&mut home, NAS, "network rotate --without pi --recovery-file ~/../data/recovery.txt").await;
    assert_eq!(heads(&home), before);
}
