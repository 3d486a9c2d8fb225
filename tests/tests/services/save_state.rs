//! Tests every command that can report data as saved, in every situation in which the data might not be saved.
//!
//! The test oracle is independent of the implementation: if a command reports success, the machine `desk` is destroyed,
//! and the data must still be readable without it.

mod commands;
mod remembered;

use std::{ffi::OsStr, fs, io::ErrorKind, os::unix::ffi::OsStrExt as _, time::Duration};

use p2p_node::{
    api::commands::{machine::StopRequest, share::ShareRequest, what_if::WhatIfRequest},
    folder::sync::flush_watches,
    net::simulated::LinkProfile,
    report::SafetyLevel,
    settings::MachineRole,
};
use p2p_tests::process::tree::incompressible_text;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::{
    advice::{plug_in_new, run, try_run},
    client::Login,
    household::{DESK, Household, NAS, until},
    machines::{DiskImage, Machine, NEAR},
};

/// A link on which the test file `docs/thesis` takes over a minute to transfer.
const SLOW: LinkProfile = LinkProfile { latency: Duration::from_millis(1), bytes_per_second: 2_000 };
/// Long enough for a synced folder to publish a version, and for a healthy machine to receive it.
const MOMENT: Duration = Duration::from_secs(20);
/// The time limit for a command. A command that takes longer counts as not having reported success.
const PATIENCE: Duration = Duration::from_mins(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Command {
    Sync,
    /// `sync --stop`.
    StopSync,
    Add,
    Stop,
    Drain,
    WhatIfHere,
    WhatIfElsewhere,
    BackupRun,
    Share,
    /// The `status` command. This also covers the dashboard, which shows the same JSON.
    Status,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Doubt {
    None,
    Offline,
    JustReconnected,
    Frozen,
    Full,
    NearlyFull,
    ReadOnly,
    Hanging,
    Wiped,
    UnsavedChange,
    Paused,
    Asks,
    SkipsFile,
    Refused,
    InJournal,
    /// The file was written while offline. On a light machine it is then in the outbox.
    WrittenOffline,
}

const DOUBTS: [Doubt; 16] = {
    use Doubt::*;
    [
        None,
        Offline,
        JustReconnected,
        Frozen,
        Full,
        NearlyFull,
        ReadOnly,
        Hanging,
        Wiped,
        UnsavedChange,
        Paused,
        Asks,
        SkipsFile,
        Refused,
        InJournal,
        WrittenOffline,
    ]
};

fn thesis() -> String {
    incompressible_text("thesis", 200_000)
}

/// Starts a NAS and a desk that want two copies. The desk syncs `docs`.
async fn with_docs(role: MachineRole) -> Household {
    let mut home = Household::found_with(2, |settings| {
        settings.replicas = 2;
        if settings.label.as_str() == "desk" {
            settings.role = role;
        }
    })
    .await;
    home.write(DESK, "docs/a", "a");
    run(&mut home, DESK, "sync ~/docs --two-way").await;
    home
}

async fn reconnect_slowly(home: &mut Household) {
    home.machines.set_link(SLOW);
    home.machines.start(NAS).await;
    while home.on(DESK).node.status().report().known_peers == 0 {
        sleep(Duration::from_millis(100)).await;
    }
}

/// Writes `docs/thesis` on the desk under the given circumstances.
async fn arrange(home: &mut Household, doubt: Doubt) {
    // A light machine can edit a folder offline only if the listing is in its cache.
    home.on(DESK).cat("docs/a").await.expect("it is stored");
    match doubt {
        Doubt::Offline | Doubt::JustReconnected | Doubt::WrittenOffline => home.machines.kill(NAS).await,
        Doubt::Frozen => home.machines.freeze(NAS),
        Doubt::Full => home.machines.set_full(NAS, true),
        Doubt::NearlyFull => home.restart_with(NAS, |settings| settings.capacity_bytes = Some(100_000)).await,
        Doubt::ReadOnly => home.machines.store(NAS).set_disk_error(ErrorKind::ReadOnlyFilesystem),
        Doubt::Hanging => home.machines.store(NAS).set_disk_hanging(true),
        Doubt::Paused => run(home, DESK, "sync ~/docs --pause").await,
        Doubt::Refused => home.rm(NAS, "docs").await,
        Doubt::Asks => {
            home.rm(NAS, "docs").await;
            home.write(NAS, "other/b", "b");
            run(home, NAS, "sync ~/other --two-way --name docs").await;
            sleep(MOMENT).await;
        }
        Doubt::None | Doubt::Wiped | Doubt::UnsavedChange | Doubt::SkipsFile | Doubt::InJournal => {}
    }
    match doubt {
        Doubt::SkipsFile => {
            let path = home.machines.home(DESK, "docs").join(OsStr::from_bytes(b"thesis\xff"));
            fs::write(path, thesis()).expect("a writable directory");
        }
        Doubt::InJournal | Doubt::WrittenOffline => {
            home.on(DESK).http(Login::Drive, "PUT /dav/docs/thesis", thesis()).await.expect("it is acknowledged");
        }
        _ => drop(home.write(DESK, "docs/thesis", &thesis())),
    }
    flush_watches();
    let is_immediate = matches!(doubt, Doubt::UnsavedChange | Doubt::InJournal);
    sleep(if is_immediate { Duration::from_millis(1) } else { MOMENT }).await;
    if doubt == Doubt::Wiped {
        home.machines.replace_disk(NAS, DiskImage::default()).await;
        sleep(MOMENT).await;
    }
    if matches!(doubt, Doubt::JustReconnected | Doubt::Wiped | Doubt::WrittenOffline) {
        reconnect_slowly(home).await;
    }
    if doubt == Doubt::Wiped {
        // Wait for the handshake, because until then a wiped machine cannot be distinguished from an intact machine
        // that is offline.
        let storing = || home.on(DESK).node.services().locate.storing();
        until("the NAS has greeted", async || storing().iter().any(|(_, is_connected, _)| *is_connected)).await;
    }
}

async fn says_nothing_would_be_lost(home: &Household, asked: Machine) -> bool {
    let answer = home.on(asked).command::<WhatIfRequest>(json!({ "machines": ["desk"] })).await;
    answer.is_ok_and(|reports| reports[0].safety.as_ref().is_some_and(|safety| safety.level == SafetyLevel::Safe))
}

/// Runs a command on the desk, and returns whether it says that the changes are saved.
async fn reports_success(home: &mut Household, command: Command) -> bool {
    let desk = home.on(DESK);
    match command {
        Command::Sync => try_run(home, DESK, "sync ~/docs --two-way").await.is_ok(),
        Command::StopSync => try_run(home, DESK, "sync ~/docs --stop").await.is_ok(),
        Command::Add => {
            home.write(DESK, "loose/thesis", &incompressible_text("loose", 200_000));
            try_run(home, DESK, "add ~/loose --name loose").await.is_ok()
        }
        Command::Stop => desk.command::<StopRequest>(json!({})).await.is_ok_and(|answer| answer[0].unsaved.is_empty()),
        Command::Drain => try_run(home, DESK, "drain").await.is_ok(),
        Command::WhatIfHere => says_nothing_would_be_lost(home, DESK).await,
        Command::WhatIfElsewhere => home.machines.is_running(NAS) && says_nothing_would_be_lost(home, NAS).await,
        Command::BackupRun => {
            plug_in_new(home, DESK, "red");
            try_run(home, DESK, "backup add usb ~/usb --password-file ~/password").await.is_ok()
                && try_run(home, DESK, "backup run usb").await.is_ok()
        }
        Command::Share => {
            let shared = desk.command::<ShareRequest>(json!({ "reference": "docs" })).await;
            let is_about_docs = |warning: &String| warning.contains("docs");
            shared.is_ok_and(|lines| !lines[0].warnings.iter().any(is_about_docs))
        }
        Command::Status => {
            let status = desk.status().await;
            status.safety.is_some_and(|safety| safety.level == SafetyLevel::Safe)
                && status.machines[0].folders.iter().all(|folder| folder.summary == "up to date")
        }
    }
}

/// Destroys `desk`, and returns whether the data that the command reported as saved can still be read.
async fn survives(mut home: Household, command: Command) -> bool {
    home.machines.kill(DESK).await;
    home.machines.kill(NAS).await;
    home.machines.set_link(NEAR);
    if command == Command::BackupRun {
        let mut fresh = Household::found(1).await;
        let [usb, password] = ["usb", "password"].map(|path| home.machines.home(DESK, path).display().to_string());
        let _may_be_incomplete =
            try_run(&mut fresh, NAS, &format!("backup restore {usb} --password-file {password}")).await;
        home = fresh;
    }
    home.machines.start(NAS).await;
    match command {
        Command::Add => home.on(NAS).cat("loose/thesis").await.ok() == Some(incompressible_text("loose", 200_000)),
        _ => home.on(NAS).cat("docs/thesis").await.ok() == Some(thesis()),
    }
}

async fn check(command: Command, roles: &[MachineRole], doubts: &[Doubt]) {
    let mut faults = Vec::new();
    for (role, doubt) in roles.iter().flat_map(|role| doubts.iter().map(move |doubt| (*role, *doubt))) {
        let mut home = with_docs(role).await;
        arrange(&mut home, doubt).await;
        let has_succeeded = timeout(PATIENCE, reports_success(&mut home, command)).await.unwrap_or(false);
        // With only one storing machine, two copies are impossible, so `status` never reports "Safe".
        let may_warn = command == Command::Status && role == MachineRole::Light;
        let saves_itself =
            matches!(command, Command::Sync | Command::StopSync | Command::Stop | Command::Drain | Command::BackupRun);
        let is_healthy =
            doubt == Doubt::None || saves_itself && matches!(doubt, Doubt::UnsavedChange | Doubt::InJournal);
        if has_succeeded && !survives(home, command).await {
            faults.push(format!("{role:?}, {doubt:?}: success, but the data is lost"));
        } else if !has_succeeded && is_healthy && !may_warn {
            faults.push(format!("{role:?}, {doubt:?}: no success in a healthy network"));
        }
    }
    assert!(faults.is_empty(), "{command:?}: {faults:#?}");
}

/// Defines two tests for each command: one with a few situations, and one with all situations, which only CI runs.
macro_rules! table {
    ($($name:ident: $command:ident, $doubt:ident;)+) => {
        const TABLE: &[Command] = &[$(Command::$command),+];

        $(#[tokio::test(start_paused = true)]
        async fn $name() {
            check(Command::$command, &[MachineRole::Full], &[Doubt::None, Doubt::$doubt]).await;
        })+

        mod long {
            use super::*;

            $(#[tokio::test(start_paused = true)]
            #[ignore = "CI runs it"]
            async fn $name() {
                check(Command::$command, &[MachineRole::Full, MachineRole::Light], &DOUBTS).await;
            })+
        }
    };
}

table! {
    sync: Sync, JustReconnected;
    stop_sync: StopSync, UnsavedChange;
    add: Add, NearlyFull;
    stop: Stop, UnsavedChange;
    drain: Drain, Paused;
    what_if_here: WhatIfHere, UnsavedChange;
    what_if_elsewhere: WhatIfElsewhere, Asks;
    backup_run: BackupRun, Paused;
    share: Share, Offline;
    status: Status, InJournal;
}

/// The only storing machine of a network needs no second machine to report success, except in order to leave.
#[tokio::test(start_paused = true)]
async fn alone() {
    use Command::*;
    let mut home = Household::found(2).await;
    run(&mut home, NAS, "drain").await;
    home.machines.kill(NAS).await;
    home.write(DESK, "docs/thesis", &thesis());
    for command in [Sync, Add, BackupRun, Share, Stop] {
        assert!(reports_success(&mut home, command).await, "{command:?}");
    }
    for command in [WhatIfHere, Status, Drain] {
        assert!(!timeout(PATIENCE, reports_success(&mut home, command)).await.unwrap_or(false), "{command:?}");
    }
}

/// The other machine is off, so the newly joined machine does not know its folders.
#[tokio::test(start_paused = true)]
async fn newly_joined() {
    use Command::*;
    let mut home = Household::found(1).await;
    home.write(NAS, "loose/secret", "secret");
    run(&mut home, NAS, "add ~/loose --name loose --encrypt").await;
    home.machines.add_without_contact(NAS).await;
    home.write(DESK, "docs/thesis", &thesis());
    for restarts in [false, true] {
        if restarts {
            home.machines.kill(DESK).await;
            home.machines.start(DESK).await;
        }
        for command in [Sync, Add, BackupRun, Share, WhatIfHere, Status] {
            assert!(!reports_success(&mut home, command).await, "{command:?}");
        }
        try_run(&mut home, DESK, "mkdir new").await.expect_err("it creates no name");
        home.on(DESK).http(Login::Drive, "MKCOL /dav/new", "").await.expect_err("nor does the drive");
        assert_eq!(home.on(DESK).node.status().report().chunks, 0);
    }

    // A command that is waiting for the catalogue continues once it arrives.
    let desk = home.on(DESK);
    let request =
        json!({ "path": home.machines.home(DESK, "loose"), "shown": "loose", "options": { "name": "loose" } });
    let adding = desk.command::<p2p_node::api::commands::add::AddRequest>(request);
    let arriving = async {
        sleep(MOMENT).await;
        home.machines.start(NAS).await;
    };
    let (added, ()) = tokio::join!(adding, arriving);
    assert!(added.expect("it is added")[0].key.is_some(), "the name is encrypted");
    home.machines.kill(NAS).await;
    home.machines.kill(DESK).await;
    home.machines.start(DESK).await;
    until("the mark stays cleared", async || !home.on(DESK).node.fs().names().is_joining()).await;
}

#[tokio::test(start_paused = true)]
async fn forgetting_the_inviter_ends_the_wait() {
    let mut home = Household::found(1).await;
    home.machines.add_without_contact(NAS).await;
    let line = format!(
        "network forget {} --recovery-file {}",
        home.machines.peer(NAS),
        home.machines.recovery_file().display()
    );
    run(&mut home, DESK, &line).await;
    run(&mut home, DESK, "mkdir new").await;
}
