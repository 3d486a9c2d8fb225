//! Tests an archive machine on a paused clock: which data it holds, for how long, and what every machine reports about
//! it.

use std::time::{Duration, UNIX_EPOCH};

use p2p_node::{
    api::commands::{
        add::AddRequest, drain::DrainRequest, names::LsRemovedRequest, restore::RestoreRequest, space::ForgetRequest,
        sync::SyncStartRequest, what_if::WhatIfRequest,
    },
    report::ArchiveReport,
    settings::MachineRole,
};
use p2p_tests::process::{tree::incompressible_text, two_way::files_in};
use serde_json::json;
use tokio::time::{advance, sleep};

use crate::{
    household::{DESK, Household, NAS, PI, until},
    machines::{LAPTOP, Machine},
};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
const MIB: u64 = 1 << 20;

impl Household {
    /// Starts `count` machines, of which `pi` is an archive with this trash period.
    async fn with_archive(count: usize, trash_period: Duration) -> Self {
        let mut home = Self::found(count).await;
        home.restart_with(PI, |settings| {
            settings.archive = Some(true);
            settings.trash_period = trash_period;
        })
        .await;
        // The archive role is saved in the store, so later starts do not need the setting.
        home.machines.settings(PI).archive = None;
        home
    }

    async fn archive_report(&self, machine: Machine) -> Option<ArchiveReport> {
        self.on(machine).status().await.archives.pop()
    }

    /// Waits until `machine` reports that the archive holds all the data that `machine` knows of.
    async fn wait_for_archive(&self, machine: Machine) {
        let is_complete = |archive: ArchiveReport| archive.missing_bytes == 0 && archive.complete_as_of.is_some();
        until("the archive is complete", async || self.archive_report(machine).await.is_some_and(is_complete)).await;
    }

    async fn wait_for_alert(&self, machine: Machine, kind: &str) {
        until(kind, async || self.on(machine).status().await.alerts.iter().any(|alert| alert.kind == kind)).await;
    }

    /// Returns the references of the dropped versions that a machine can restore.
    async fn dropped(&self, machine: Machine) -> Vec<String> {
        let lines = self.on(machine).command::<LsRemovedRequest>(json!({ "versions": true })).await;
        let mut names: Vec<_> = lines.expect("it is listed").into_iter().map(|line| line.name).collect();
        names.sort();
        names
    }

    async fn forget_all(&self, machine: Machine, name: &str) -> u64 {
        let before = (UNIX_EPOCH.elapsed().expect("a later time") + HOUR).as_millis() as u64;
        let request = json!({ "reference": name, "before": before });
        self.on(machine).command::<ForgetRequest>(request).await.expect("it is allowed")[0].versions
    }

    async fn sync_folder(&self, machine: Machine, folder: &str) {
        let path = self.machines.home(machine, folder);
        let request = json!({ "path": path, "options": {}, "confirm": false, "replace": false, "two_way": true });
        self.on(machine).command::<SyncStartRequest>(request).await.expect("it is synced");
    }

    /// Saves a folder with enough files for a manifest, and returns the chunks of its `text`.
    async fn save_large(&self, machine: Machine, name: &str, content: &str) -> Vec<String> {
        for number in 0..20 {
            self.write(machine, &format!("{name}/{number}"), &format!("{content} {number}"));
        }
        self.save(machine, name, content).await;
        self.stat(machine, &format!("{name}/text")).await.0
    }

    async fn has_all(&self, machine: Machine, chunks: &[String]) -> bool {
        let stored = self.stored(machine).await;
        chunks.iter().all(|chunk| stored.contains(chunk))
    }

    /// Advances the clock by `days` days. Every machine runs for some minutes of each day.
    async fn pass_days(&self, days: u32) {
        for _ in 0..days {
            advance(DAY).await;
            sleep(Duration::from_secs(90)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn twenty_days_after_ransomware_one_restore_brings_each_name_back() {
    let mut home = Household::with_archive(4, 30 * DAY).await;
    for machine in [NAS, DESK, PI, LAPTOP] {
        home.restart_with(machine, |settings| settings.capacity_bytes = Some(8 * MIB)).await;
    }
    home.save_large(LAPTOP, "photos", "good photo").await;
    home.save(LAPTOP, "letters", "good letter").await;
    let write_docs = |content: &str| {
        let files = (0..25).map(|number| format!("docs/{number}")).chain(["docs/lease".to_owned()]);
        files.for_each(|file| drop(home.write(LAPTOP, &file, content)));
    };
    write_docs("draft");
    for draft in (0..12).map(|length| "d".repeat(length)).chain(["signed".to_owned()]) {
        home.write(LAPTOP, "docs/lease", &draft);
        home.sync_folder(LAPTOP, "docs").await;
    }
    sleep(HOUR / 2).await;
    home.sync_folder(DESK, "docs").await;
    let good_docs = home.on(LAPTOP).history("docs").await.expect("it exists")[0].version;
    home.wait_for_archive(LAPTOP).await;

    write_docs("scrambled");
    home.sync_folder(LAPTOP, "docs").await;
    home.save(LAPTOP, "letters", "scrambled").await;
    home.save_large(LAPTOP, "photos", "scrambled").await;
    for number in 0..2000 {
        home.save(LAPTOP, "photos", &format!("scrambled {number}")).await;
    }
    for name in ["photos", "docs"] {
        home.forget_all(LAPTOP, name).await;
    }
    home.rm_now(LAPTOP, "letters").await;
    for number in 0..20 {
        let path = home.write(LAPTOP, "junk", &incompressible_text(&number.to_string(), MIB as usize));
        let request = json!({ "path": path, "shown": "junk", "options": { "name": format!("junk{number}") } });
        let _ends_without_space = home.on(LAPTOP).command::<AddRequest>(request).await;
    }
    for kind in ["dropped", "archive"] {
        home.wait_for_alert(NAS, kind).await;
    }
    home.machines.kill(LAPTOP).await;
    home.pass_days(10).await;
    home.restart_with(PI, |_| {}).await;
    home.pass_days(10).await;

    assert!(home.on(NAS).command::<RestoreRequest>(json!({ "reference": "photos@1" })).await.is_err());
    let held = home.dropped(PI).await;
    assert!(held.len() < 60, "the flood is thinned: {held:?}");
    assert_eq!(home.on(PI).cat("letters@1/text").await.expect("it is held"), "good letter");
    home.restore(PI, "photos@1/19").await;
    assert_eq!(home.on(PI).cat("photos/19").await.expect("it is back"), "good photo 19");
    for reference in ["photos@1", "letters@1", &format!("docs@{good_docs}")] {
        assert!(held.iter().any(|name| name == reference), "{reference} in {held:?}");
        home.restore(PI, reference).await;
    }
    for client in [NAS, DESK, PI].map(|machine| home.on(machine)) {
        for (file, good) in [("photos/18", "good photo 18"), ("letters/text", "good letter"), ("docs/lease", "signed")]
        {
            until(file, async || client.cat(file).await.is_ok_and(|read| read == good)).await;
        }
    }
    home.sync_folder(DESK, "docs").await;
    assert_eq!(files_in(&home.machines.home(DESK, "docs"))["lease"], "signed");
}

#[tokio::test(start_paused = true)]
async fn withdrawn_versions_go_after_its_trash_period_or_by_a_command_there() {
    let home = Household::with_archive(3, DAY).await;
    let mut chunks = Vec::new();
    for name in ["forgotten", "removed", "waits"] {
        chunks.push(home.save_large(NAS, name, &format!("first {name}")).await);
        home.save_large(NAS, name, &format!("second {name}")).await;
    }
    home.wait_for_archive(NAS).await;
    home.forget_all(NAS, "forgotten").await;
    home.rm_now(NAS, "removed").await;
    home.rm_now(NAS, "waits").await;
    sleep(HOUR / 6).await;
    assert!(home.dropped(NAS).await.is_empty() && !home.has_all(NAS, &chunks[0]).await);
    assert_eq!(home.dropped(PI).await, ["forgotten@1", "removed@1", "removed@2", "waits@1", "waits@2"]);

    assert!(home.on(PI).command::<DrainRequest>(json!({ "cancel": false })).await.is_err_and(|why| why.is_refusal));
    assert_eq!(home.forget_all(PI, "forgotten").await, 1);
    home.rm_now(PI, "removed").await;
    home.wait_until_freed(&chunks[..2].concat()).await;
    assert!(home.has_all(PI, &chunks[2]).await);
    home.pass_days(3).await;
    home.wait_until_freed(&chunks[2]).await;
    assert!(home.dropped(PI).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn without_space_it_alerts_and_keeps_the_last_whole_version_past_its_period() {
    let mut home = Household::with_archive(4, HOUR).await;
    home.restart_with(PI, |settings| settings.capacity_bytes = Some(MIB)).await;
    let first = home.save_large(NAS, "photos", "first").await;
    home.wait_for_archive(NAS).await;
    home.write(NAS, "photos/film", &incompressible_text("film", 3 * MIB as usize));
    home.save(NAS, "photos", "second").await;
    home.forget_all(NAS, "photos").await;
    home.wait_for_alert(DESK, "archive").await;
    let report = home.archive_report(DESK).await.expect("an archive");
    assert!(report.lacks_room && report.missing_bytes > MIB && report.complete_as_of.is_some(), "{report:?}");
    home.pass_days(2).await;
    assert!(home.has_all(PI, &first).await);
    assert_eq!(home.dropped(PI).await, ["photos@1"]);

    home.restart_with(PI, |settings| settings.capacity_bytes = Some(100 * MIB)).await;
    home.wait_for_archive(DESK).await;
    until("the alerts have ended", async || home.on(DESK).status().await.alerts.iter().all(|of| of.kind != "archive"))
        .await;
    home.wait_until_freed(&first).await;
}

#[tokio::test(start_paused = true)]
async fn no_machine_calls_a_file_archived_that_is_not() {
    let mut home = Household::with_archive(4, DAY).await;
    home.restart_with(LAPTOP, |settings| settings.role = MachineRole::Light).await;
    home.write(NAS, "single", "one copy");
    let cid = home.add(NAS, "single", json!({ "replicas": 1 })).await;
    for machine in [NAS, LAPTOP, PI] {
        home.wait_for_archive(machine).await;
    }
    assert!(home.has_all(PI, &[cid]).await);

    home.machines.kill(PI).await;
    home.write(NAS, "film", &incompressible_text("film", MIB as usize));
    home.add(NAS, "film", json!({ "name": "film", "wait": 2 })).await;
    assert!(home.archive_report(NAS).await.expect("an archive").missing_bytes > 0, "at once");
    home.restart_with(DESK, |_| {}).await;
    assert!(home.archive_report(DESK).await.expect("its card was saved").missing_bytes > 0);
    home.pass_days(2).await;
    home.wait_for_alert(DESK, "archive").await;

    home.machines.start(PI).await;
    home.wait_for_archive(DESK).await;
    assert!(home.has_all(PI, &home.stat(NAS, "film").await.0).await);
    until("the alerts have ended", async || home.on(DESK).status().await.alerts.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn it_is_offered_where_no_machine_has_everything_and_ends_only_when_told() {
    let mut home = Household::found(4).await;
    let is_offered = async |home: &Household| {
        let forecast = home.on(NAS).command::<WhatIfRequest>(json!({ "machines": ["desk"] })).await;
        forecast.expect("a forecast")[0].judge().notes.iter().any(|note| note.contains("--archive"))
    };
    home.save(NAS, "docs", "text").await;
    assert!(is_offered(&home).await);
    home.restart_with(PI, |settings| settings.archive = Some(true)).await;
    home.wait_for_archive(NAS).await;
    assert!(!is_offered(&home).await);

    home.machines.kill(PI).await;
    home.machines.settings(PI).archive = None;
    home.machines.settings(PI).role = MachineRole::Light;
    assert_eq!(home.machines.try_start(PI).await, Err("An archive cannot be a light machine".to_owned()));
    home.restart_with(PI, |settings| {
        settings.role = MachineRole::Full;
        settings.archive = Some(false);
    })
    .await;
    until("it is no archive", async || home.archive_report(NAS).await.is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn forget_names_it_and_it_lists_when_each_dropped_version_was_saved() {
    let home = Household::with_archive(3, DAY).await;
    home.save(NAS, "docs", "good").await;
    home.save(NAS, "docs", "scrambled").await;
    home.wait_for_archive(NAS).await;
    let saved = home.on(NAS).history("docs").await.expect("it exists").remove(1).time;
    let archives_named_on = async |machine| {
        let request = json!({ "reference": "docs", "before": i64::MAX });
        home.on(machine).command::<ForgetRequest>(request).await.expect("it is allowed").remove(0).archives
    };
    assert_eq!(archives_named_on(NAS).await[0].label.as_deref(), Some("pi"));
    until("the archive lists it", async || home.dropped(PI).await == ["docs@1"]).await;
    let lines = home.on(PI).command::<LsRemovedRequest>(json!({ "versions": true })).await.expect("it is listed");
    assert_eq!(lines[0].saved, Some(saved));
    assert_eq!(archives_named_on(PI).await, [], "there it lets go");
}

#[tokio::test(start_paused = true)]
async fn alone_it_finds_that_it_has_everything() {
    let mut home = Household::with_archive(3, DAY).await;
    home.save_large(NAS, "photos", "first").await;
    home.save_large(NAS, "photos", "second").await;
    home.wait_for_archive(NAS).await;
    for machine in [NAS, DESK, PI] {
        home.machines.kill(machine).await;
    }
    home.machines.start(PI).await;
    assert!(home.archive_report(PI).await.expect("an archive").missing_bytes <= 1, "nothing counts as missing");
    home.wait_for_archive(PI).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_save_of_the_day_outlasts_a_forget_elsewhere() {
    let home = Household::with_archive(3, 30 * DAY).await;
    for number in 0..12 {
        home.save_large(NAS, "docs", &number.to_string()).await;
    }
    home.put(NAS, "docs/tax", "made and deleted today").await;
    home.rm(NAS, "docs/tax").await;
    home.put(NAS, "docs/text", "later").await;
    home.put(NAS, "docs/text", "last").await;
    home.wait_for_archive(NAS).await;
    home.forget_all(NAS, "docs").await;
    home.wait_for_alert(PI, "dropped").await;
    home.pass_days(3).await;
    sleep(HOUR).await;
    home.restore(PI, "docs/tax").await;
    home.wait_for_file("docs/tax", "made and deleted today").await;
}

#[tokio::test(start_paused = true)]
async fn it_fetches_what_was_dropped_while_it_was_offline() {
    for restarts in [false, true] {
        let mut home = Household::with_archive(3, 30 * DAY).await;
        home.machines.kill(PI).await;
        let chunks = home.save_large(NAS, "docs", "dropped").await;
        home.save_large(NAS, "docs", "current").await;
        home.forget_all(NAS, "docs").await;
        home.machines.start(PI).await;
        until("it knows of the drop", async || !home.dropped(PI).await.is_empty()).await;
        if restarts {
            home.machines.kill(PI).await;
            home.machines.start(PI).await;
        }
        home.wait_for_archive(PI).await;
        assert!(home.has_all(PI, &chunks).await);
        home.pass_days(3).await;
        sleep(HOUR).await;
        home.restore(PI, "docs@1").await;
        home.wait_for_file("docs/text", "dropped").await;
    }
}
