//! Tests sites on a paused clock. The oracle is a fire: the machines of a site are killed, and the others must read
//! what `status` or `add` promised.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use p2p_node::{
    Settings,
    api::commands::{add::AddRequest, drain::DrainRequest, what_if::WhatIfRequest},
    cluster::date::since_epoch,
    daemon::health::FindingKind,
    folder::sync::flush_watches,
    net::simulated::LinkProfile,
    report::{SiteReport, rfc3339_in},
    settings::MachineRole,
    util::worker::WorkerFault,
};
use p2p_tests::{nodes::follower::Follower, process::tree::incompressible_text};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;
use tokio::time::{advance, sleep};

use crate::{
    advice::{try_run, with_date},
    household::{DESK, GRACE, Household, NAS, PI, until},
    machines::{LAPTOP, Machine, NEAR, REPAIR_DELAY},
};

const MIB: u64 = 1 << 20;
const FILES: usize = 30;

fn set_site(settings: &mut Settings, site: &str) {
    settings.site = Some(site.parse().expect("a name"));
}

impl Household {
    /// Starts `at_home` machines at `home`, and then `far` ones at `cottage`.
    pub async fn with_cottage(at_home: usize, far: usize) -> Self {
        Self::with_cottage_and_monitors(at_home, far, true).await
    }

    /// Unless `is_monitored`, no monitor reviews anything once there are two sites.
    async fn with_cottage_and_monitors(at_home: usize, far: usize, is_monitored: bool) -> Self {
        let mut home = Self::found_with(at_home, |settings| set_site(settings, "home")).await;
        let like = home.machines.settings(NAS).clone();
        if !is_monitored {
            home.stop_monitors(0..at_home);
        }
        for machine in at_home..at_home + far {
            let configure = |settings: &mut Settings| {
                settings.duty = like.duty;
                settings.trash_period = like.trash_period;
                set_site(settings, "Cottage");
            };
            home.machines.add(Some(NAS), configure).await;
            if !is_monitored {
                home.stop_monitors(machine..machine + 1);
            }
        }
        home.wait_until_calm(is_monitored).await;
        home
    }

    /// A machine whose monitor hangs never counts as settled.
    async fn wait_until_calm(&self, is_monitored: bool) {
        if is_monitored { self.settled().await } else { sleep(REPAIR_DELAY).await }
    }

    async fn make_light(&mut self, machine: Machine, is_monitored: bool) {
        self.machines.kill(machine).await;
        self.machines.settings(machine).role = MachineRole::Light;
        self.machines.start(machine).await;
        if !is_monitored {
            self.stop_monitors(machine..machine + 1);
        }
        self.wait_until_calm(is_monitored).await;
    }

    fn stop_monitors(&self, machines: Range<Machine>) {
        for machine in machines {
            self.on(machine).node.services().workers.set_fault("monitor", Some(WorkerFault::Hang));
        }
    }

    async fn site(&self, machine: Machine, name: &str) -> Option<SiteReport> {
        self.on(machine).status().await.sites.into_iter().find(|site| site.name == name)
    }

    async fn can_lose(&self, machine: Machine, name: &str) -> bool {
        self.site(machine, name).await.is_some_and(|site| site.can_be_lost)
    }

    async fn wait_until_home_can_be_lost(&self) {
        until("home can be lost", async || self.can_lose(NAS, "home").await).await;
    }

    /// Returns the time up to which `nas` says that the archive, or else the far site, has everything.
    async fn far_date(&self, is_archive: bool) -> Option<String> {
        if is_archive {
            self.on(NAS).status().await.archives.pop()?.complete_as_of
        } else {
            self.site(NAS, "home").await?.as_of
        }
    }

    /// Writes the folder `name`, whose files have `bytes` each and depend on `seed`.
    fn write_album(&self, machine: Machine, name: &str, seed: &str, bytes: usize) {
        for number in 0..FILES {
            self.write(machine, &format!("{name}/{number}"), &incompressible_text(&format!("{seed} {number}"), bytes));
        }
    }

    async fn assert_album(&self, machine: Machine, reference: &str, seed: &str, bytes: usize) {
        for number in 0..FILES {
            let read = self.on(machine).cat(&format!("{reference}/{number}")).await;
            let read = read.unwrap_or_else(|why| panic!("{reference}/{number} is lost: {}", why.message));
            assert!(read == incompressible_text(&format!("{seed} {number}"), bytes), "{reference}/{number} differs");
        }
    }

    async fn burn(&mut self, machines: Range<Machine>) {
        for machine in machines {
            self.machines.kill(machine).await;
        }
    }

    async fn requested_chunks(&self) -> u64 {
        let mut requested = 0;
        for machine in self.machines.all() {
            requested += self.on(machine).status().await.transfers.requested_chunks;
        }
        requested
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_for_sites_outlasts_twenty_machines_although_a_far_one_is_full() {
    let mut home = Household::with_cottage_and_monitors(20, 2, false).await;
    home.machines.set_full(21, true);
    home.write_album(NAS, "photos", "photo", 1000);
    home.add(NAS, "photos", json!({ "name": "photos", "wait_sites": true })).await;
    home.burn(0..20).await;
    home.assert_album(20, "photos", "photo", 1000).await;
}

#[tokio::test(start_paused = true)]
async fn verdict_turns_false_when_the_only_far_machine_fills_up() {
    let mut home = Household::with_cottage(3, 1).await;
    home.restart_with(3, |settings| settings.capacity_bytes = Some(2 * MIB)).await;
    home.save(NAS, "docs", "text").await;
    home.wait_until_home_can_be_lost().await;
    home.write_album(NAS, "photos", "photo", 100_000);
    home.add(NAS, "photos", json!({ "name": "photos" })).await;
    assert!(!home.can_lose(NAS, "home").await);

    sleep(2 * REPAIR_DELAY).await;
    let requested = home.requested_chunks().await;
    sleep(10 * REPAIR_DELAY).await;
    assert_eq!(home.requested_chunks().await, requested, "a quiet network moves nothing");
    for machine in home.machines.all() {
        let site = home.site(machine, "home").await.expect("it is listed");
        assert_eq!((site.can_be_lost, site.as_of), (false, None));
        assert_eq!(site.problem.as_deref(), Some("Losing home would lose files: laptop is full."));
    }
    let options = json!({ "name": "photos", "wait_sites": true });
    let request = json!({ "path": home.machines.home(NAS, "photos"), "shown": "photos", "options": options });
    let added = json!(home.on(NAS).command::<AddRequest>(request).await.expect("it is stored at home"));
    assert!(added[0]["short"].as_str().is_some_and(|why| why.ends_with("has free space")), "{added}");
}

#[tokio::test(start_paused = true)]
async fn far_machines_that_run_short_of_space_keep_the_last_far_copies() {
    let mut home = Household::with_cottage(5, 2).await;
    home.write_album(NAS, "photos", "photo", 100_000);
    home.add(NAS, "photos", json!({ "name": "photos" })).await;
    home.wait_until_home_can_be_lost().await;
    for (machine, percent) in [(5, 105), (6, 105), (6, 50)] {
        let capacity = home.on(machine).status().await.bytes * percent / 100;
        home.machines.kill(machine).await;
        home.machines.settings(machine).capacity_bytes = Some(capacity);
        home.machines.settings(machine).site = None;
        home.machines.start(machine).await;
        sleep(3 * REPAIR_DELAY).await;
    }
    assert_eq!(home.site(NAS, "cottage").await.expect("it is listed").machines, ["m5", "m6"]);
    home.burn(0..5).await;
    home.assert_album(5, "photos", "photo", 100_000).await;
}

#[tokio::test(start_paused = true)]
async fn add_on_a_light_laptop_waits_for_the_far_machine_if_home_has_only_one() {
    for is_monitored in [true, false] {
        let mut home = Household::with_cottage_and_monitors(2, 1, is_monitored).await;
        home.make_light(DESK, is_monitored).await;
        home.write_album(DESK, "photos", "photo", 10_000);
        home.add(DESK, "photos", json!({ "name": "photos" })).await;
        home.burn(NAS..PI).await;
        home.assert_album(PI, "photos", "photo", 10_000).await;
    }
}

/// Burns the house while the far machine has the first version of `photos`, and only a part of the second.
async fn burn_during_upload(keep: Option<u64>) -> Household {
    let mut home = Household::with_cottage(3, 1).await;
    home.write_album(NAS, "photos", "old", 1000);
    home.add(NAS, "photos", json!({ "name": "photos", "keep": keep })).await;
    home.wait_until_home_can_be_lost().await;

    // The simulated links all have one speed, so the house gets the new version before the line is opened.
    home.machines.move_to(LAPTOP, 1);
    home.write_album(NAS, "photos", "new", 200_000);
    home.add(NAS, "photos", json!({ "name": "photos" })).await;
    home.machines.set_link(LinkProfile { bytes_per_second: 4000, ..NEAR });
    home.machines.move_to(LAPTOP, 0);
    sleep(15 * GRACE).await;
    let site = home.site(NAS, "home").await.expect("it is listed");
    assert!(!site.can_be_lost && site.as_of.is_some() && site.missing_bytes > MIB, "{site:?}");

    home.burn(NAS..LAPTOP).await;
    home
}

#[test]
fn status_leads_from_a_fire_during_an_upload_to_the_last_complete_version() {
    with_date(async |_| {
        let mut home = burn_during_upload(None).await;
        sleep(REPAIR_DELAY).await;
        let forget =
            format!("network forget nas desk pi --recovery-file '{}'", home.machines.recovery_file().display());
        try_run(&mut home, LAPTOP, &forget).await.expect("they are forgotten");
        let lost = Follower::new(&mut home.machines, LAPTOP).losing("photos").cure(FindingKind::FilesLost).await;
        assert!(lost.report.advice[0].contains("restore photos@1"), "{lost:?}");
        home.assert_album(LAPTOP, "photos", "old", 1000).await;
        Follower::new(&mut home.machines, LAPTOP).cure(FindingKind::HistoryLost).await;
        until("nothing is awaited", async || home.on(LAPTOP).status().await.replication.missing == 0).await;

        home.restart_with(LAPTOP, |_| ()).await;
        sleep(REPAIR_DELAY).await;
        assert_eq!(home.on(LAPTOP).status().await.alone, None, "no machine is left to reach");
    });
}

#[tokio::test(start_paused = true)]
async fn far_machine_that_is_behind_keeps_the_version_that_status_vouches_for() {
    let home = burn_during_upload(Some(1)).await;
    home.assert_album(LAPTOP, "photos@1", "old", 1000).await;
    let status = async || json!(home.on(LAPTOP).status().await.safety).to_string();
    until("status names the complete version", async || status().await.contains("photos@1")).await;
    home.restore(LAPTOP, "photos@1").await;
    home.assert_album(LAPTOP, "photos", "old", 1000).await;
}

/// Machines save, stop, fill up and change their site at random. Whenever `status` says that a site can be lost, every
/// saved version must be on the disks outside it.
#[tokio::test(start_paused = true)]
async fn whenever_status_says_that_a_site_can_be_lost_every_version_outlasts_it() {
    const SITES: [&str; 2] = ["home", "cottage"];
    let mut home = Household::with_cottage(4, 2).await;
    let mut sites = [0, 0, 0, 0, 1, 1];
    let mut rng = StdRng::seed_from_u64(119);
    let mut saved = Vec::new();
    let mut fires = 0;
    for step in 0..60 {
        let machine = rng.random_range(1..sites.len());
        match rng.random_range(0..10) {
            0 => home.machines.kill(machine).await,
            1 => home.machines.set_full(machine, true),
            2 if machine < 4 => {
                sites[machine] ^= 1;
                home.machines.kill(machine).await;
                set_site(home.machines.settings(machine), SITES[sites[machine]]);
                home.machines.start(machine).await;
            }
            2..5 => {
                for machine in home.machines.all() {
                    home.machines.start(machine).await;
                    home.machines.set_full(machine, false);
                }
            }
            _ => {
                let path = home.write(NAS, "note", &format!("note {step}"));
                let request = json!({ "path": path, "shown": "note", "options": { "name": "note", "keep": 0 } });
                if let Ok(added) = home.on(NAS).command::<AddRequest>(request).await {
                    saved.push((added[0].cid.clone(), format!("note {step}")));
                }
            }
        }
        sleep(Duration::from_millis(1 << rng.random_range(0..19))).await;
        let lost = rng.random_range(0..SITES.len());
        if !home.can_lose(NAS, SITES[lost]).await {
            continue;
        }
        fires += 1;
        let disks = home.machines.all().filter(|machine| sites[*machine] != lost).map(|of| home.machines.store(of));
        let chunks = disks.flat_map(|store| store.scan(None, 1000).expect("an open store"));
        let kept = BTreeSet::from_iter(chunks.map(|chunk| chunk.cid.to_string()));
        for (cid, content) in &saved {
            assert!(kept.contains(cid), "step {step}: {content} is only at {}", SITES[lost]);
        }
    }
    assert!(fires >= 10, "only {fires} fires");
}

#[tokio::test(start_paused = true)]
async fn far_machine_that_is_cut_off_vouches_for_nothing_newer() {
    let mut home = Household::with_cottage(3, 1).await;
    home.save(NAS, "docs", "text").await;
    until("the far machine is complete", async || home.can_lose(LAPTOP, "home").await).await;
    home.machines.move_to(LAPTOP, 1);
    sleep(REPAIR_DELAY).await;
    let site = home.site(LAPTOP, "home").await.expect("it is listed");
    assert!(!site.can_be_lost && site.as_of.is_some(), "{site:?}");
    sleep(REPAIR_DELAY).await;
    assert_eq!(home.site(LAPTOP, "home").await.expect("it is listed").as_of, site.as_of);
}

#[test]
fn site_is_not_safe_as_of_a_time_after_an_edit_that_is_still_uploading() {
    with_date(async |_| {
        let mut home = Household::with_cottage(1, 1).await;
        home.write(NAS, "docs/text", "first");
        try_run(&mut home, NAS, "sync ~/docs --name docs").await.expect("it is saved");
        home.wait_until_home_can_be_lost().await;
        home.machines.set_link(LinkProfile { bytes_per_second: 4000, ..NEAR });
        home.write(NAS, "docs/film", &incompressible_text("film", 2 << 20));
        flush_watches();
        let edited = rfc3339_in(GRACE / 2);
        for (wait, is_published) in [(GRACE, false), (3 * GRACE, true)] {
            sleep(wait).await;
            assert_eq!(try_run(&mut home, NAS, "ls docs/film").await.is_ok(), is_published);
            for machine in [NAS, DESK] {
                let site = home.site(machine, "home").await.expect("it is listed");
                assert!(site.as_of.as_ref().is_some_and(|date| *date <= edited), "{edited} {site:?}");
            }
        }
    });
}

#[test]
fn upload_holds_the_date_of_an_archive_back_only_while_its_machine_is_online() {
    for is_online in [true, false] {
        with_date(async |_| {
            let mut home = Household::with_cottage(3, 1).await;
            home.restart_with(LAPTOP, |settings| settings.archive = Some(true)).await;
            home.write(DESK, "docs/text", "first");
            try_run(&mut home, DESK, "sync ~/docs --name docs").await.expect("it is saved");
            home.wait_until_home_can_be_lost().await;
            home.machines.set_link(LinkProfile { bytes_per_second: 4000, ..NEAR });
            home.write(DESK, "docs/film", &incompressible_text("film", 2 << 20));
            flush_watches();
            let edited = rfc3339_in(GRACE / 2);
            sleep(GRACE).await;
            if !is_online {
                home.machines.kill(DESK).await;
            }
            sleep(GRACE).await;

            // A connected archive that has every version is complete as of now.
            home.machines.kill(LAPTOP).await;
            sleep(GRACE).await;
            let date = home.far_date(true).await.expect("it has been complete");
            assert_eq!(date <= edited, is_online, "{date} {edited}");
        });
    }
}

#[test]
fn site_and_archive_are_not_complete_as_of_a_time_after_a_save_that_they_lack() {
    for is_archive in [false, true] {
        with_date(async |_| {
            let mut home = Household::with_cottage(3, 1).await;
            home.restart_with(LAPTOP, |settings| settings.archive = Some(is_archive)).await;
            home.save(NAS, "docs", "text").await;
            home.wait_until_home_can_be_lost().await;
            home.machines.move_to(DESK, 1);
            sleep(GRACE).await;
            home.write(DESK, "thesis", "written on a train");
            let _alone = try_run(&mut home, DESK, "add ~/thesis --name thesis").await;
            let saved = rfc3339_in(Duration::ZERO);
            let noticed = rfc3339_in(GRACE / 2);
            let is_later = |date: &String| *date > saved;
            sleep(GRACE).await;
            // The archive dates its report by this later save.
            home.save(NAS, "docs", "later text").await;
            home.wait_until_home_can_be_lost().await;
            until("the dates pass the save", async || home.far_date(is_archive).await.as_ref().is_some_and(is_later))
                .await;

            home.machines.kill(LAPTOP).await;
            home.machines.move_to(DESK, 0);
            let is_capped = async || home.far_date(is_archive).await.is_some_and(|date| date <= saved);
            until("the date moves back", is_capped).await;
            let site = home.site(NAS, "home").await.expect("it is listed");
            assert!(!site.as_of.as_ref().is_some_and(is_later), "{site:?}");
            sleep(GRACE).await;
            for archive in home.on(DESK).status().await.archives {
                assert!(archive.complete_as_of.as_ref().is_none_or(|date| *date <= noticed), "{archive:?}");
            }

            home.machines.start(LAPTOP).await;
            until("the dates advance again", async || home.far_date(is_archive).await.as_ref().is_some_and(is_later))
                .await;
        });
    }
}

#[tokio::test(start_paused = true)]
async fn only_machine_of_a_site_keeps_its_copies_when_it_becomes_light() {
    let table = [(LAPTOP, 3, 1, true), (NAS, 1, 3, true), (LAPTOP, 3, 1, false), (NAS, 1, 3, false)];
    for (machine, at_home, far, is_monitored) in table {
        let mut home = Household::with_cottage_and_monitors(at_home, far, is_monitored).await;
        home.write_album(machine, "photos", "photo", 1000);
        home.add(machine, "photos", json!({ "name": "photos", "wait_sites": true })).await;
        if is_monitored {
            home.wait_until_home_can_be_lost().await;
        } else {
            sleep(REPAIR_DELAY).await;
        }
        home.make_light(machine, is_monitored).await;
        home.add(machine, "photos", json!({ "name": "again" })).await;
        sleep(3 * REPAIR_DELAY).await;
        let kept = home.machines.store(machine).scan(None, 1000).expect("an open store").len();
        assert!(kept > FILES, "machine {machine} has kept {kept} chunks");
    }
}

#[tokio::test(start_paused = true)]
async fn newcomer_without_a_monitor_knows_of_a_site_that_is_offline() {
    let mut home = Household::with_cottage_and_monitors(2, 1, false).await;
    home.machines.kill(PI).await;
    home.machines.add(Some(NAS), |settings| set_site(settings, "home")).await;
    home.stop_monitors(LAPTOP..LAPTOP + 1);
    until("it knows of the cottage", async || home.on(LAPTOP).node.services().locate.has_other_site()).await;
}

#[test]
fn repair_without_a_monitor_waits_only_for_a_machine_that_sleeps() {
    for (nights, is_replaced) in [(0, true), (2, false)] {
        with_date(async |date| {
            let mut home = Household::found(4).await;
            home.stop_monitors(NAS..LAPTOP);
            for _ in 0..nights {
                home.machines.kill(LAPTOP).await;
                date.set(since_epoch() + Duration::from_hours(12));
                home.machines.start(LAPTOP).await;
                home.wait_until_calm(false).await;
            }
            home.write_album(NAS, "photos", "photo", 1000);
            home.add(NAS, "photos", json!({ "name": "photos" })).await;
            sleep(REPAIR_DELAY).await;
            let before = home.stored(DESK).await.len();
            home.machines.kill(LAPTOP).await;
            sleep(3 * REPAIR_DELAY).await;
            assert_eq!(home.stored(DESK).await.len() > before, is_replaced, "after {nights} nights");
        });
    }
}

#[tokio::test(start_paused = true)]
async fn what_if_and_drain_know_the_last_far_machine() {
    let home = Household::with_cottage(4, 1).await;
    home.save(NAS, "docs", "text").await;
    home.wait_until_home_can_be_lost().await;
    let what_if = async |sites: &[&str]| {
        let answer = home.on(NAS).command::<WhatIfRequest>(json!({ "machines": [], "sites": sites })).await;
        answer.map(|reports| json!(reports[0]))
    };
    assert_eq!(what_if(&["HOME"]).await.expect("a site")["lost"], json!([]));
    assert_eq!(what_if(&["home", "cottage"]).await.expect("sites")["lost"], json!(["docs"]));
    assert!(what_if(&["moon"]).await.expect_err("no site").message.contains("moon"));

    let refusal = home.on(4).command::<DrainRequest>(json!({})).await.expect_err("it is the last");
    assert!(refusal.message.contains("--yes"), "{}", refusal.message);
    assert!(home.can_lose(NAS, "home").await);
    home.on(4).command::<DrainRequest>(json!({ "yes": true })).await.expect("it is drained");
    until("home cannot be lost", async || !home.can_lose(NAS, "home").await).await;
}

#[tokio::test(start_paused = true)]
async fn day_without_evidence_raises_an_alert_that_ends_with_the_far_machine_back() {
    let mut home = Household::with_cottage(3, 1).await;
    home.save(NAS, "docs", "text").await;
    home.wait_until_home_can_be_lost().await;
    home.machines.kill(LAPTOP).await;
    home.save(NAS, "docs", "new text").await;
    let has_alert = async || home.on(NAS).status().await.alerts.iter().any(|alert| alert.kind == "site");
    for _ in 0..24 {
        assert!(!has_alert().await);
        advance(Duration::from_secs(3600)).await;
        sleep(Duration::from_secs(30)).await;
    }
    until("the alert is raised", has_alert).await;
    Follower::new(&mut home.machines, NAS).choosing("back online").cure(FindingKind::SiteExposed).await;
    assert!(home.can_lose(NAS, "home").await);
}
