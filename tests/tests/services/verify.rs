//! Tests `sync DIR --verify` and the periodic verification, with both a working sync engine and a deliberately broken
//! one.

use std::{fs, time::Duration};

use p2p_node::{
    api::commands::sync::SyncVerifyRequest,
    folder::sync::{flush_watches, set_overlooked},
    report::SyncVerifyReport,
};
use p2p_tests::process::tree::incompressible_text;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    advice::{run, try_run},
    household::{DESK, Household, NAS, until},
};

async fn verify(home: &Household) -> SyncVerifyReport {
    let request = json!({ "path": home.machines.home(DESK, "docs") });
    home.on(DESK).command::<SyncVerifyRequest>(request).await.expect("it is compared").remove(0)
}

/// Returns the unexplained paths in the folder, each with the last word of its reason.
fn unexplained(report: &SyncVerifyReport) -> Vec<String> {
    let shorten = |text: &str, mark: char| text.rsplit(mark).next().unwrap_or_default().to_owned();
    report
        .unexplained
        .iter()
        .map(|file| format!("{} {}", shorten(&file.path, '/'), shorten(&file.reason, ' ')))
        .collect()
}

pub fn overlook(home: &Household, file: &str, is_overlooked: bool) {
    set_overlooked(&home.machines.home(DESK, "docs").canonicalize().expect("it exists").join(file), is_overlooked);
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_entry_is_equal_excluded_or_waiting() {
    for options in ["", "--two-way", "--encrypt", "--two-way --encrypt"] {
        let mut home = Household::found(2).await;
        home.sh(
            DESK,
            "put a/small 1; : >empty; mkdir hollow; ln -s a/small link; mkfifo pipe; put old.log 1; put 'Zu\u{308}rich' 1
             mkdir -p r/.git/refs r/.git/objects; put r/.git/HEAD 'ref: refs/heads/main'
             { printf 'SQLite format 3\\000'; head -c 496 /dev/zero; } >x.db",
        );
        home.write(DESK, "docs/large", &incompressible_text("large", 1_200_000));
        run(&mut home, DESK, &format!("sync ~/docs {options}")).await;
        home.sh(DESK, "put .p2pignore '*.log'; put new.log 1; : >x.db-shm");
        run(&mut home, DESK, "sync ~/docs").await;
        let report = verify(&home).await;
        assert_eq!((report.equal, report.excluded, report.waiting), (8, 3, 0), "{options}: {report:?}");
        assert_eq!(unexplained(&report), [""; 0], "{options}");
        if options.contains("--two-way") {
            assert_eq!(report.stored_but_excluded, ["docs/old.log"]);
        }

        run(&mut home, DESK, "sync ~/docs --pause").await;
        home.sh(DESK, "put a/small 2; put new 1; rm empty; put r/.git/config 1");
        let report = verify(&home).await;
        assert_eq!((report.waiting, unexplained(&report).len()), (3, 0), "{options}: {report:?}");
        run(&mut home, DESK, "sync ~/docs --verify").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_conflict_copy_of_the_pattern_file_excludes_too() {
    let mut home = Household::found(2).await;
    for machine in [DESK, NAS] {
        home.sh(machine, "put file 1");
        run(&mut home, machine, "sync ~/docs --two-way --yes").await;
        run(&mut home, machine, "sync ~/docs --pause").await;
    }
    home.sh(DESK, "put .p2pignore private; put private 1");
    home.sh(NAS, "put .p2pignore other");
    for machine in [DESK, NAS, DESK] {
        run(&mut home, machine, "sync ~/docs --resume").await;
    }
    assert_eq!(home.sh(DESK, "cat .p2pignore"), "other");
    let report = verify(&home).await;
    assert_eq!((report.excluded, report.waiting, report.unexplained.len()), (1, 0, 0), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn an_engine_that_misses_a_new_file_an_edit_or_a_deletion_is_reported() {
    for options in ["", "--two-way"] {
        let mut home = Household::found(2).await;
        let mut large = incompressible_text("large", 1_200_000);
        home.write(DESK, "docs/deep/er/edited", &large);
        home.sh(DESK, "put deleted 1; put deep/kept 1");
        run(&mut home, DESK, &format!("sync ~/docs {options}")).await;
        for file in ["deep/added", "deleted", "deep/er/edited"] {
            overlook(&home, file, true);
        }
        let last = large.rfind(|letter: char| letter.is_ascii_alphanumeric()).expect("it has a letter");
        large.replace_range(last..=last, "!");
        home.write(DESK, "docs/deep/er/edited", &large);
        home.sh(DESK, "put deep/added 1; rm deleted; put ordinary 1");

        // A one-way folder's scan lists all existing files, so it cannot miss a deletion.
        let mut expected = vec!["added store", "edited detected", "deleted disk"];
        expected.retain(|line| !line.starts_with("deleted") || !options.is_empty());
        assert_eq!(unexplained(&verify(&home).await), expected, "{options}");
        assert!(
            home.on(NAS).cat("docs/deep/er/edited").await.expect("it is stored") != large,
            "nothing that it reports is saved"
        );
        for command in ["sync ~/docs --verify", "sync ~/docs"] {
            let failure = try_run(&mut home, DESK, command).await.expect_err("it is reported");
            assert!(failure.message.contains("exit code 7"), "{failure:?}");
        }

        home.machines.kill(DESK).await;
        home.machines.start(DESK).await;
        let refusal = try_run(&mut home, DESK, "drain").await.expect_err("the finding outlasts a restart");
        assert!(refusal.message.contains("added"), "{refusal:?}");
        for file in ["deep/added", "deleted", "deep/er/edited"] {
            overlook(&home, file, false);
        }
        home.sh(DESK, "touch deep/added deep/er/edited");
        run(&mut home, DESK, "sync ~/docs").await;
        assert_eq!(unexplained(&verify(&home).await), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reported_file_keeps_its_finding_and_its_stored_version_until_the_user_chooses() {
    // A step is either a shell command in the folder, or the options of a `sync` command.
    for (options, steps, top, file) in [
        ("", &["mv old new"][..], "docs", "new/file"),
        ("", &["--pause", "mv old new", "--verify", "--resume"], "docs", "new/file"),
        ("", &["--preserve=false"], "docs", "old/file"),
        ("", &["--encrypt"], "docs", "old/file"),
        ("", &["--two-way"], "docs", "old/file"),
        ("", &["--stop", "--two-way"], "docs", "old/file"),
        ("", &["--stop", "mv ../docs ../moved"], "moved", "old/file"),
        ("--two-way", &["mv old new"], "docs", "new/file"),
        ("--two-way", &["--encrypt"], "docs", "old/file"),
        ("--two-way", &["--stop"], "docs", "old/file"),
    ] {
        let mut home = Household::found(2).await;
        home.sh(DESK, "put old/file stored; put old/other 1");
        run(&mut home, DESK, &format!("sync ~/docs {options}")).await;
        overlook(&home, "old/file", true);
        home.sh(DESK, "put old/file rotten");
        assert_eq!(unexplained(&verify(&home).await), ["file detected"]);
        // A two-way folder does not read the file again after real bit rot, because its record follows the file.
        if options == "--two-way" {
            overlook(&home, file, true);
        } else {
            overlook(&home, "old/file", false);
        }

        for step in steps {
            if step.starts_with("--") {
                let _may_name_the_file = try_run(&mut home, DESK, &format!("sync ~/docs {step}")).await;
            } else {
                home.sh(DESK, step);
            }
        }
        let sync = format!("sync ~/{top} --name docs {options}");
        assert!(try_run(&mut home, DESK, &sync).await.is_err(), "{options} {steps:?}");
        let differing = home.on(DESK).node.status().report().folders.remove(0).differing;
        assert!(matches!(&differing[..], [one] if one.path.ends_with(file)), "{options} {steps:?}: {differing:?}");
        home.wait_for_file(&format!("docs/{file}"), "stored\n").await;

        if options == "--two-way" {
            overlook(&home, file, false);
        }
        home.write(DESK, &format!("{top}/{file}"), "chosen");
        run(&mut home, DESK, &sync).await;
        home.wait_for_file(&format!("docs/{file}"), "chosen").await;
    }
}

/// Changes a file's bytes as bit rot does, which keeps its size and modification time, and which no scan notices.
fn rot(home: &Household, file: &str) {
    overlook(home, file, true);
    home.sh(DESK, &format!("touch -r {file} ../time; put {file} rotten; touch -r ../time {file}"));
}

/// Changes a file's bytes without any watch event in the folder, through a second link that is then removed.
fn rot_unseen(home: &Household, file: &str) {
    home.sh(DESK, &format!("ln {file} ../link; put ../link rotten; touch -d 2020-01-01 ../link; rm ../link"));
}

#[tokio::test(start_paused = true)]
async fn repositories_and_databases_are_read_before_they_count_as_equal() {
    for options in ["", "--two-way"] {
        let mut home = Household::found(2).await;
        home.sh(
            DESK,
            "mkdir -p r/.git/refs; put r/.git/HEAD 'ref: refs/heads/main'; put r/.git/objects/ab/cdef intact
             touch -d 2020-01-01 r/.git/objects/ab/cdef
             { printf 'SQLite format 3\\000'; head -c 496 /dev/zero; } >x.db; put x.db-wal log",
        );
        run(&mut home, DESK, &format!("sync ~/docs {options}")).await;
        let report = serde_json::to_value(verify(&home).await).expect("it is JSON");
        assert_eq!((&report["equal"], &report["not_compared"]), (&json!(1), &json!(1)), "{options}: {report}");

        run(&mut home, DESK, "sync ~/docs --pause").await;
        rot_unseen(&home, "r/.git/objects/ab/cdef");
        let report = verify(&home).await;
        assert_eq!((report.equal, report.waiting), (0, 1), "{options}");
        // A one-way folder takes the object's new ctime for a write, which real damage does not cause.
        if options == "--two-way" {
            run(&mut home, DESK, "sync ~/docs --resume").await;
            assert_eq!(unexplained(&verify(&home).await), ["cdef detected"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn damage_is_not_saved_with_a_rename_a_mode_or_a_new_option() {
    for (options, script, then, path, expected) in [
        ("", "mv d/photo d/new", "", "d/new", "stored"),
        ("", "mv d/photo new; chmod 600 new; mv new d/last", "", "d/last", "stored"),
        ("", "chmod 600 d/photo", "", "d/photo", "stored"),
        ("", "chmod 600 d/photo", "--preserve", "d/photo", "stored"),
        ("", "ln d/photo ../other; put ../other rotten; rm ../other; chmod 600 d/photo", "", "d/photo", "rotten"),
        ("", "touch d/photo", "", "d/photo", "rotten"),
        ("", ": >>d/photo; mv d/photo d/new", "", "d/new", "rotten"),
        ("--two-way", "mv d/photo d/new", "", "d/new", "stored"),
        ("--two-way", "mv d/photo d/new; mv d e", "", "e/new", "stored"),
        ("--two-way", "mv d e; chmod -R go-r e", "", "e/photo", "stored"),
        ("", "mv d e; chmod -R go-r e", "", "e/photo", "stored"),
        ("--two-way", "chmod 600 d/photo", "", "d/photo", "stored"),
        ("--two-way", "touch d/photo; chmod 600 d/photo", "", "d/photo", "rotten"),
    ] {
        let mut home = Household::found(2).await;
        home.sh(DESK, "put d/photo stored; touch -d 2020-01-01 d/photo");
        run(&mut home, DESK, &format!("sync ~/docs {options}")).await;
        rot_unseen(&home, "d/photo");
        home.sh(DESK, script);
        flush_watches();
        for _ in 0..2 {
            let synced = try_run(&mut home, DESK, &format!("sync ~/docs {then}")).await;
            assert_eq!(synced.is_ok(), expected == "rotten", "{options} {script}: {synced:?}");
            home.wait_for_file(&format!("docs/{path}"), &format!("{expected}\n")).await;
        }
        home.sh(DESK, &format!("touch {path}"));
        run(&mut home, DESK, "sync ~/docs").await;
        home.wait_for_file(&format!("docs/{path}"), "rotten\n").await;
    }
}

#[tokio::test(start_paused = true)]
async fn reported_damage_stays_unsaved_whatever_the_watches_miss() {
    for options in ["", "--two-way"] {
        let mut home = Household::found(2).await;
        home.sh(DESK, "put photo stored; touch -d 2020-01-01 photo");
        run(&mut home, DESK, &format!("sync ~/docs {options}")).await;
        rot_unseen(&home, "photo");
        home.sh(DESK, "chmod 600 photo");
        flush_watches();
        try_run(&mut home, DESK, "sync ~/docs").await.expect_err("it is reported");
        run(&mut home, DESK, "sync ~/docs --pause").await;
        home.sh(DESK, "mkdir new; mv photo new/moved; chmod 644 new/moved; ln new/moved ../link");
        try_run(&mut home, DESK, "sync ~/docs --resume").await.expect_err("it is still reported");
        home.wait_for_file("docs/new/moved", "stored\n").await;
        run(&mut home, DESK, "sync ~/docs --stop").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_question_about_other_files_excuses_no_damage() {
    for options in ["", "--two-way"] {
        let mut home = Household::found(2).await;
        home.sh(DESK, "put photo stored; for n in $(seq 30); do put old/$n $n; done");
        run(&mut home, DESK, &format!("sync ~/docs {options}")).await;
        rot(&home, "photo");
        home.sh(DESK, "rm -r old");
        let report = verify(&home).await;
        assert!(report.folder.confirm.is_some(), "{report:?}");
        assert_eq!((report.waiting, unexplained(&report)), (1, vec!["photo detected".to_owned()]), "{options}");
    }
}

#[tokio::test(start_paused = true)]
async fn damage_beyond_what_a_folder_can_list_is_found_once_the_rest_is_resolved() {
    let mut home = Household::found(1).await;
    let names = Vec::from_iter((100..250).map(|number| format!("{number}{}", "n".repeat(240))));
    let write_all = |home: &Household, names: &[String], text| {
        names.iter().for_each(|name| drop(home.write(NAS, &format!("docs/{name}"), text)));
    };
    let overlook_all = |home: &Household, names: &[String], is_overlooked| {
        let top = home.machines.home(NAS, "docs").canonicalize().expect("it exists");
        names.iter().for_each(|name| set_overlooked(&top.join(name), is_overlooked));
    };
    let differing = |home: &Household| home.on(NAS).node.services().sync.list().remove(0).differences;
    write_all(&home, &names, "stored");
    run(&mut home, NAS, "sync ~/docs").await;
    overlook_all(&home, &names, true);
    write_all(&home, &names, "rotten");
    try_run(&mut home, NAS, "sync ~/docs --verify").await.expect_err("it is reported");
    let (listed, unlisted) = names.split_at(differing(&home).len());
    assert!(!unlisted.is_empty());

    overlook_all(&home, listed, false);
    write_all(&home, listed, "chosen");
    run(&mut home, NAS, "sync ~/docs").await;
    try_run(&mut home, NAS, "sync ~/docs --two-way").await.expect_err("it would save the other files");
    until("the others are reported", async || differing(&home).len() == unlisted.len()).await;
    overlook_all(&home, unlisted, false);
    write_all(&home, unlisted, "chosen");
    run(&mut home, NAS, "sync ~/docs").await;
    run(&mut home, NAS, "sync ~/docs --verify").await;
    run(&mut home, NAS, "sync ~/docs --two-way").await;
}

#[tokio::test(start_paused = true)]
async fn the_daemon_verifies_each_folder_within_the_scrub_period() {
    const PERIOD: Duration = Duration::from_secs(60);
    for options in ["", "--two-way"] {
        let mut home = Household::found_with(2, |settings| settings.scrub_period = PERIOD).await;
        home.sh(DESK, "put file 1");
        run(&mut home, DESK, &format!("sync ~/docs {options}")).await;
        let differing = || home.on(DESK).node.status().report().folders.remove(0).differing;
        home.sh(DESK, "put file 2");
        sleep(2 * PERIOD).await;
        assert_eq!(differing(), [], "an ordinary change is no finding");

        overlook(&home, "file", true);
        fs::write(home.machines.home(DESK, "docs/file"), "3\n").expect("it is there");
        flush_watches();
        sleep(PERIOD + Duration::from_secs(5)).await;
        assert_eq!(differing().len(), 1, "{options}");
        overlook(&home, "file", false);
        home.sh(DESK, "touch file");
        until("the finding ends", async || differing().is_empty()).await;
        home.wait_for_file("docs/file", "3\n").await;
    }
}

#[tokio::test(start_paused = true)]
async fn twins_in_two_unicode_forms_and_very_deep_paths_are_explained() {
    let deep = "for n in $(seq 510); do mkdir 1234567; cd -P 1234567; done; echo deep >f";
    for setup in ["put B\u{fc}ro/stored 1; put Bu\u{308}ro/other 2", &format!("bash -c '{deep}'")] {
        let home = Household::found(2).await;
        home.sh(DESK, setup);
        let request = json!({ "path": home.machines.home(DESK, "docs"), "two_way": true, "options": {}, "confirm": false, "replace": false });
        home.on(DESK).command::<p2p_node::api::commands::sync::SyncStartRequest>(request).await.expect("it is saved");
        let report = verify(&home).await;
        assert_eq!((report.equal, unexplained(&report)), (1, Vec::new()), "{setup}");
    }
}
