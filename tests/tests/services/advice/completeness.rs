//! Tests that every kind of holder outside the replica sets is dated by the same rule. It is never complete as of a
//! time after a save that it lacks, and nothing else moves its date back.

use p2p_node::{folder::sync::flush_watches, net::simulated::LinkProfile, report::rfc3339_in};

use super::{
    friends::{back_up, offer},
    *,
};
use crate::{
    client::Login,
    machines::{LAPTOP, NEAR},
};

/// What holds the copy whose date `nas` reports.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Holder {
    Archive,
    Site,
    Disk,
    /// A backup of one folder, written by `pi`.
    OtherMachinesDisk,
    Friend,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Disturbance {
    LateSave,
    /// The save is still away while the folder is renamed.
    LateSaveAndRename,
    StalledUpload(Machine),
    PausedFolder(Machine),
    /// A write to the drive that a full disk keeps from being published.
    StuckWrite,
    Rename,
}

const DISTURBANCES: [Disturbance; 8] = [
    Disturbance::LateSave,
    Disturbance::LateSaveAndRename,
    Disturbance::StalledUpload(NAS),
    Disturbance::StalledUpload(DESK),
    Disturbance::PausedFolder(NAS),
    Disturbance::PausedFolder(DESK),
    Disturbance::StuckWrite,
    Disturbance::Rename,
];

async fn rename(home: &mut Household, machine: Machine) {
    let _may_lack_a_copy = try_run(home, machine, "mv docs papers").await;
    home.on(machine).cat("papers/text").await.expect("it is renamed");
}

struct Scene {
    home: Household,
    holder: Holder,
    _keeper: Option<Household>,
}

impl Scene {
    async fn new(holder: Holder, event: Disturbance) -> Self {
        let is_far = matches!(holder, Holder::Archive | Holder::Site);
        let mut home = if is_far { Household::with_cottage(3, 1).await } else { Household::found(3).await };
        if let Disturbance::StalledUpload(machine) | Disturbance::PausedFolder(machine) = event {
            home.write(machine, "docs/text", "first");
            run(&mut home, machine, "sync ~/docs --name docs").await;
        } else {
            home.save(DESK, "docs", "first").await;
        }
        home.wait_for_file("docs/text", "first").await;
        let mut keeper = None;
        let add_disk = "backup add usb ~/usb --password-file ~/password --every 30d";
        match holder {
            Holder::Archive => home.restart_with(LAPTOP, |settings| settings.archive = Some(true)).await,
            Holder::Site => {}
            Holder::Disk => {
                plug_in_new(&home, NAS, "red");
                run(&mut home, NAS, add_disk).await;
            }
            Holder::OtherMachinesDisk => {
                plug_in_new(&home, PI, "red");
                run(&mut home, PI, &format!("{add_disk} --only docs")).await;
            }
            Holder::Friend => {
                let keeper = keeper.insert(Household::found_next_door(2).await);
                back_up(&mut home, &offer(keeper, "--size 100M").await, "--every 30d").await;
            }
        }
        Self { home, holder, _keeper: keeper }
    }

    async fn date(&self) -> String {
        let mut status = self.home.on(NAS).status().await;
        let date = match self.holder {
            Holder::Archive => status.archives.pop().and_then(|archive| archive.complete_as_of),
            Holder::Site => status.sites.into_iter().find(|site| site.name == "home").and_then(|site| site.as_of),
            _ => status.backups.pop().and_then(|backup| backup.complete_as_of),
        };
        date.unwrap_or_default()
    }

    /// Lets the holder fetch everything that the network has, and `nas` hear of it.
    async fn refresh(&mut self) {
        sleep(2 * MOMENT).await;
        let writer = match self.holder {
            Holder::Archive | Holder::Site => None,
            Holder::Disk => Some((NAS, "usb")),
            Holder::OtherMachinesDisk => Some((PI, "usb")),
            Holder::Friend => Some((NAS, "next-door")),
        };
        if let Some((writer, name)) = writer {
            let _fails_beside_unsaved_changes = try_run(&mut self.home, writer, &format!("backup run {name}")).await;
        }
        sleep(MOMENT).await;
    }

    /// Returns the machine that tells `nas` of the holder, unless `nas` writes the backup itself.
    fn informant(&self) -> Option<Machine> {
        match self.holder {
            Holder::Archive | Holder::Site => Some(LAPTOP),
            Holder::OtherMachinesDisk => Some(PI),
            Holder::Disk | Holder::Friend => None,
        }
    }

    /// Makes a save that does not reach the other machines yet.
    async fn withhold_save(&mut self, event: Disturbance) {
        let home = &mut self.home;
        match event {
            Disturbance::LateSave | Disturbance::LateSaveAndRename => {
                home.machines.move_to(DESK, 1);
                sleep(MOMENT).await;
                home.write(DESK, "docs/text", "written on a train");
                let _alone = try_run(home, DESK, "add ~/docs --name docs").await;
                if event == Disturbance::LateSaveAndRename {
                    rename(home, NAS).await;
                }
            }
            Disturbance::StalledUpload(machine) => {
                home.machines.set_link(LinkProfile { bytes_per_second: 4000, ..NEAR });
                home.write(machine, "docs/film", &incompressible_text("film", 4 << 20));
                flush_watches();
            }
            Disturbance::PausedFolder(machine) => {
                run(home, machine, "sync ~/docs --pause").await;
                home.write(machine, "docs/text", "written during the pause");
            }
            Disturbance::StuckWrite => {
                home.on(DESK).http(Login::Drive, "PUT /dav/docs/new", "new").await.expect("it is acknowledged");
                home.machines.set_full(DESK, true);
            }
            Disturbance::Rename => {}
        }
    }

    async fn deliver_save(&mut self, event: Disturbance) {
        let home = &mut self.home;
        match event {
            Disturbance::LateSave | Disturbance::LateSaveAndRename => home.machines.move_to(DESK, 0),
            Disturbance::StalledUpload(_) => {
                home.machines.set_link(NEAR);
                until("the film is saved", async || home.on(NAS).cat("docs/film").await.is_ok()).await;
            }
            Disturbance::PausedFolder(machine) => {
                let _may_lack_a_copy = try_run(home, machine, "sync ~/docs --resume").await;
            }
            Disturbance::StuckWrite => {
                home.machines.set_full(DESK, false);
                until("it is published", async || home.on(NAS).cat("docs/new").await.is_ok()).await;
            }
            Disturbance::Rename => rename(home, DESK).await,
        }
        home.settled().await;
        sleep(4 * MOMENT).await;
    }
}

/// Returns the moments of one story at which the holder's date is wrong.
async fn wrong_dates(holder: Holder, event: Disturbance) -> Vec<String> {
    let mut scene = Scene::new(holder, event).await;
    sleep(MOMENT).await;
    let before = rfc3339_in(Duration::ZERO);
    scene.refresh().await;
    scene.withhold_save(event).await;
    let saved = rfc3339_in(MOMENT);
    scene.refresh().await;

    let mut dates = Vec::new();
    if !matches!(event, Disturbance::LateSave | Disturbance::LateSaveAndRename) {
        dates.push(("while the save is withheld", scene.date().await));
    }
    if let Some(machine) = scene.informant() {
        scene.home.machines.kill(machine).await;
    }
    scene.deliver_save(event).await;
    dates.push(("after the save has arrived", scene.date().await));
    scene.home.restart_with(NAS, |_| ()).await;
    sleep(MOMENT).await;
    dates.push(("after a restart", scene.date().await));
    // A rename is no save, and `backup run` first saves the folders of its own machine.
    let has_everything =
        event == Disturbance::Rename || event == Disturbance::StalledUpload(NAS) && scene.informant().is_none();
    dates.retain(|(_, date)| *date < before || (*date > saved) != has_everything);

    if let Some(machine) = scene.informant() {
        scene.home.machines.start(machine).await;
    }
    scene.refresh().await;
    until("the date passes the save", async || scene.date().await > saved).await;
    dates.iter().map(|(moment, date)| format!("{event:?}, {moment}: {date:?}, saved by {saved}")).collect()
}

fn assert_dates(holder: Holder) {
    let mut wrong = Vec::new();
    for event in DISTURBANCES {
        with_date(async |_| wrong.extend(wrong_dates(holder, event).await));
    }
    assert!(wrong.is_empty(), "{holder:?}: {wrong:#?}");
}

#[test]
fn archive() {
    assert_dates(Holder::Archive);
}

#[test]
fn site() {
    assert_dates(Holder::Site);
}

#[test]
fn disk() {
    assert_dates(Holder::Disk);
}

#[test]
fn other_machines_disk() {
    assert_dates(Holder::OtherMachinesDisk);
}

#[test]
fn friend() {
    assert_dates(Holder::Friend);
}
