//! Tests that a pause or a new exclude pattern interrupts a first sync over a 4 Mbit/s link, in both one-way and
//! two-way folders.

use std::time::Duration;

use p2p_node::{api::commands::ls::LsInsideRequest, net::simulated::LinkProfile, report::SyncState};
use p2p_tests::process::tree::write_random;
use serde_json::json;
use tokio::time::sleep;

use super::held_patterns::DeskFolder;
use crate::{
    household::{DESK, Household, NAS},
    machines::NEAR,
};

/// How long the first sync runs before it is interrupted: a fifth of its total duration.
const HEAD_START: Duration = Duration::from_secs(4);

async fn before_first_sync(is_two_way: bool) -> DeskFolder {
    let mut home = Household::found_over(LinkProfile { bytes_per_second: 500_000, ..NEAR }, 2).await;
    // On this slow link, renewals take longer than the fixture's grace period of a few seconds, so the period is
    // raised.
    for machine in [NAS, DESK] {
        home.restart_with(machine, |settings| settings.duty.grace = Duration::from_secs(86_400)).await;
    }
    home.sh(DESK, "mkdir private");
    for (seed, file) in [(1, "film"), (2, "private/scan")] {
        write_random(&home.docs(DESK).join(file), seed, 5 << 20);
    }
    DeskFolder { home, is_two_way }
}

/// Checks that the film is stored, and that no version has the private file.
async fn assert_only_film(home: &Household) {
    let nas = home.on(NAS);
    let has = async |reference: String| nas.command::<LsInsideRequest>(json!({ "reference": reference })).await.is_ok();
    assert!(has("docs/film".to_owned()).await);
    for version in nas.history("docs").await.expect("it exists") {
        assert!(!has(format!("docs@{}/private/scan", version.version)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pattern_ends_the_round_of_a_command_although_another_waits() {
    for is_two_way in [false, true] {
        let folder = before_first_sync(is_two_way).await;
        let later = async |wait, fields| {
            sleep(wait).await;
            folder.sync(fields).await
        };
        let exclusion = json!({ "options": { "exclude": ["private"] } });
        let lines =
            tokio::join!(folder.sync(json!({})), later(HEAD_START / 2, json!({})), later(HEAD_START, exclusion));
        assert_eq!([lines.0.state, lines.1.state, lines.2.state], [SyncState::InStep; 3]);
        assert_only_film(&folder.home).await;
    }
}

#[tokio::test(start_paused = true)]
async fn patterns_outlast_a_question_during_the_first_upload() {
    for is_two_way in [false, true] {
        let folder = before_first_sync(is_two_way).await;
        let first = json!({ "options": { "exclude": ["private"] }, "two_way": is_two_way });
        let (first, ()) = tokio::join!(folder.home.sync_with(DESK, first), async {
            sleep(HEAD_START).await;
            let options = json!({ "exclude": ["diary"] });
            let asking = json!({ "options": options, "earlier_patterns": "ask", "two_way": is_two_way });
            folder.home.sync_with(DESK, asking).await.expect_err("it asks");
            folder.sync(json!({ "options": options, "earlier_patterns": "keep" })).await;
        });
        assert_only_film(&folder.home).await;
        first.expect("it goes on");
    }
}

#[tokio::test(start_paused = true)]
async fn patterns_outlast_a_stop_during_the_first_upload() {
    for is_two_way in [false, true] {
        let folder = before_first_sync(is_two_way).await;
        let first = json!({ "options": { "exclude": ["private"] }, "two_way": is_two_way });
        tokio::time::timeout(HEAD_START, folder.home.sync_with(DESK, first)).await.expect_err("the line is slow");
        folder.home.stop_docs(DESK).await;
        folder.sync(json!({})).await;
        assert_only_film(&folder.home).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pause_ends_the_round_of_a_command() {
    for is_two_way in [false, true] {
        let folder = before_first_sync(is_two_way).await;
        let (first, _) = tokio::join!(folder.sync(json!({})), async {
            sleep(HEAD_START).await;
            folder.sync(json!({ "paused": true })).await
        });
        assert_eq!((first.state, first.version), (SyncState::Paused, None));
        sleep(super::MERGE_TIME).await;
        assert!(folder.home.on(NAS).ls().await.is_empty());
        folder.home.sh(DESK, "mv private ..");
        folder.sync(json!({ "paused": false })).await;
        assert_only_film(&folder.home).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_of_a_pattern_file_ends_the_round() {
    // If the pattern file is a symbolic link, editing its target produces no watcher event for the pattern file itself.
    for (is_two_way, file) in [(false, ".p2pignore"), (true, ".p2pignore"), (false, "list"), (true, "list")] {
        let folder = before_first_sync(is_two_way).await;
        if file == "list" {
            folder.home.sh(DESK, "put list other; ln -s list .p2pignore");
        }
        tokio::join!(folder.sync(json!({})), async {
            sleep(HEAD_START).await;
            folder.home.sh(DESK, &format!("echo scan >>{file}"));
        });
        assert_only_film(&folder.home).await;
    }
}

#[tokio::test(start_paused = true)]
async fn patterns_that_keep_changing_and_hide_nothing_new_let_an_upload_end() {
    for is_two_way in [false, true] {
        let folder = before_first_sync(is_two_way).await;
        folder.home.sh(DESK, "put .p2pignore private");
        let exclusion = json!({ "options": { "exclude": ["*.o"] } });
        let edits = async {
            for number in 0..100 {
                sleep(HEAD_START / 4).await;
                folder.home.sh(DESK, &format!("echo line{number} >>.p2pignore"));
                if folder.home.on(NAS).history("docs").await.is_ok() {
                    return;
                }
            }
            panic!("the upload does not end");
        };
        tokio::join!(folder.sync(exclusion.clone()), folder.sync(exclusion), edits);
        assert_only_film(&folder.home).await;
    }
}
