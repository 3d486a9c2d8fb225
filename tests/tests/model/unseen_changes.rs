//! Model test steps in which data changes without the knowledge of a share link, an open file, a device or a backup.
//! Each step first ends all faults, and uses its own names.

use std::{
    fs,
    path::{Path, PathBuf},
};

use p2p_node::{
    api::commands::{
        backup::{
            BackupAddRequest, BackupPruneRequest, BackupRestoreRequest, BackupRmRequest, BackupRunRequest,
            BackupVerifyRequest,
        },
        edit::MvRequest,
        ls::LsRequest,
        network::RotateRequest,
        restore::RestoreRequest,
        space::ForgetRequest,
        sync::{SyncStartRequest, SyncStopRequest},
    },
    cluster::date,
    daemon::health::FindingKind,
    folder::sync::flush_watches,
    net::simulated::LinkProfile,
    report::SyncLine,
};
use p2p_node_mount::OpenMode;
use p2p_tests::{
    drive::local_command,
    nodes::follower::findings,
    process::{CommandOutput, fixture::copy_quick_repository},
};
use serde_json::{Value, json};

use super::{
    SETTLE, World,
    accidents::{A_WAY_BACK, NOT_KNOWING_OPENS_NOTHING, neighbour},
    events, frontends,
    invariants::{Verdict, Violation, require},
    steps::Step,
};
use crate::{
    client::{Answer, Client, Login},
    machines::{LABELS, Machine, NEAR, files_below},
    mounted::Mounted,
};

const SAFE_IS_TRUE: &str = "\"safe\" is true";
const WORK_IS_REPORTED: &str = "work ends, or is reported";
pub const DATABASE_IS_WHOLE: &str = "a database is whole through every front";

/// A folder on one machine, and the name that it is stored under.
pub struct OwnFolder {
    pub client: Client,
    pub name: String,
    pub path: PathBuf,
}

impl OwnFolder {
    pub async fn on(world: &mut World, step: &Step, machine: Machine) -> Self {
        events::reunite(world).await;
        let (name, path) = world.new_name(&Step { machine, ..*step }, "own", 1);
        Self { client: world.machines.client(machine), name, path }
    }

    pub fn reference(&self, file: &str) -> String {
        format!("{}/{file}", self.name)
    }

    pub async fn add(&self, file: &str, content: &str) {
        fs::write(self.path.join(file), content).unwrap();
        frontends::add_path(&self.client, &self.path, json!({ "name": self.name, "reread": true })).await.unwrap();
    }

    /// Runs a shell script in the folder, and returns its output.
    pub fn sh(&self, script: &str) -> String {
        let mut shell = local_command("sh", &self.path);
        shell.args(["-ec", script]);
        let output = CommandOutput::run(shell).ok();
        flush_watches();
        output.text().trim().to_owned()
    }

    pub async fn sync(&self, options: Value, two_way: bool) -> Answer<Vec<SyncLine>> {
        let request =
            json!({ "path": self.path, "options": options, "two_way": two_way, "confirm": false, "replace": false });
        self.client.command::<SyncStartRequest>(request).await
    }

    pub async fn stop(&self) {
        self.client.command::<SyncStopRequest>(json!({ "path": self.path })).await.unwrap();
    }

    /// Writes a backup of only this folder to `disk`, and returns the backup's location.
    async fn back_up(&self, disk: &Path) -> Value {
        copy_quick_repository("red", disk);
        let location = json!({ "target": disk, "directory": "/", "password": "secret" });
        let request = json!({ "name": "usb", "location": location, "choices": { "only": [self.name] } });
        self.client.command::<BackupAddRequest>(request).await.unwrap();
        self.client.command::<BackupRunRequest>(usb()).await.unwrap();
        location
    }
}

fn usb() -> Value {
    json!({ "name": "usb" })
}

async fn finding_comes(world: &mut World, machine: Machine, kind: FindingKind) -> Verdict {
    for _ in 0..20 {
        if findings(&world.machines.client(machine)).await.iter().any(|finding| finding.kind == kind) {
            return Ok(());
        }
        world.wait(SETTLE).await;
    }
    Err(Violation { invariant: WORK_IS_REPORTED, detail: format!("{} has no finding {kind:?}", LABELS[machine]) })
}

/// Renames a shared file and gives its old name to another file, while a machine that serves the share link is off.
pub async fn successor_takes_a_shared_path(world: &mut World, step: &Step) -> Verdict {
    let own = OwnFolder::on(world, step, step.machine).await;
    own.add("scan", "a recipe").await;
    let link = own.client.share(&own.reference("scan")).await.unwrap();
    world.machines.kill(neighbour(step)).await;
    fs::rename(own.path.join("scan"), own.path.join("recipe")).unwrap();
    fs::write(own.path.join("scan"), "a passport").unwrap();
    let _may_lack_copies = frontends::add_path(&own.client, &own.path, json!({ "name": own.name })).await;
    events::reunite(world).await;
    for machine in world.machines.all() {
        let client = world.machines.client(machine);
        assert_eq!(client.cat(&own.reference("scan")).await.unwrap(), "a passport");
        let read = client.download(&link).await;
        require!(NOT_KNOWING_OPENS_NOTHING, read.is_err(), "the link opens {read:?} on {}", LABELS[machine]);
    }
    Ok(())
}

/// Replaces a database on another machine while its write-ahead log has unsaved writes in this machine's mount.
pub async fn open_database_changes_elsewhere(world: &mut World, step: &Step) -> Verdict {
    let other = OwnFolder::on(world, step, neighbour(step)).await;
    other.add("app.db", &"1".repeat(1024)).await;
    world.wait(SETTLE).await;
    let mounted = Mounted::on(&world.machines.client(step.machine)).await;
    let database = mounted.open(&other.reference("app.db"), OpenMode::Write).await.unwrap();
    let log = mounted.open(&other.reference("app.db-wal"), OpenMode::Write).await.unwrap();
    mounted.tree.write(log, 0, "pages".into()).await.unwrap();
    other.add("app.db", &"2".repeat(2048)).await;
    world.wait(SETTLE).await;
    for file in [database, log] {
        let _names_the_copy = mounted.tree.close_file(file, true).await;
    }
    world.wait(SETTLE).await;
    let files = other.client.tree(&other.name).await.unwrap();
    let logs = Vec::from_iter(files.keys().filter_map(|file| file.strip_suffix("-wal")));
    let fits = matches!(logs[..], [database] if files[database].starts_with('1'));
    require!(DATABASE_IS_WHOLE, fits, "the name has {:?}", files.keys());
    Ok(())
}

/// Replaces a database on another machine while this machine's mount has a transaction open with a rollback journal.
/// The transaction must fail, because the journal would undo its commit in the conflict copy.
pub async fn database_changes_before_a_commit(world: &mut World, step: &Step) -> Verdict {
    let other = OwnFolder::on(world, step, neighbour(step)).await;
    other.add("app.db", &"1".repeat(1024)).await;
    world.wait(SETTLE).await;
    let mounted = Mounted::on(&world.machines.client(step.machine)).await;
    let database = mounted.open(&other.reference("app.db"), OpenMode::Write).await.unwrap();
    let journal = mounted.open(&other.reference("app.db-journal"), OpenMode::Write).await.unwrap();
    mounted.tree.write(journal, 0, "pages".into()).await.unwrap();
    other.add("app.db", &"2".repeat(2048)).await;
    world.wait(SETTLE / 10).await;
    let saved = mounted.tree.save(journal).await;
    for file in [journal, database] {
        let _has_failed_before = mounted.tree.close_file(file, true).await;
    }
    require!(DATABASE_IS_WHOLE, saved.is_err(), "the transaction goes on");
    Ok(())
}

/// Has another machine's drive claim the only folder that a phone may write to.
pub async fn claim_refuses_a_device(world: &mut World, step: &Step) -> Verdict {
    let own = OwnFolder::on(world, step, step.machine).await;
    own.add("note", "first").await;
    world.wait(SETTLE).await;
    let (_, password) = own.client.new_device(&[&own.name], false);
    let put = format!("PUT /dav/{}", own.reference("photo"));
    world.machines.client(neighbour(step)).http(Login::Drive, &put, "one").await.unwrap();
    world.wait(SETTLE).await;
    own.client.http(Login::App(&password), &put, "two").await.unwrap_err();
    finding_comes(world, step.machine, FindingKind::DeviceRefused).await
}

/// Saves a folder while its machine is cut off. Every `sync` must report failure, even a `sync` that finds no new
/// changes.
pub async fn sync_reaches_no_machine(world: &mut World, step: &Step) -> Verdict {
    let own = OwnFolder::on(world, step, step.machine).await;
    own.sync(json!({}), false).await.unwrap();
    events::offline(world, step).await?;
    world.wait(SETTLE).await;
    fs::write(own.path.join("thesis"), world.record.new_content()).unwrap();
    for _ in 0..2 {
        let answer = own.sync(json!({}), false).await;
        let ends_well = |line: &SyncLine| line.state == p2p_node::report::SyncState::InStep && line.short.is_none();
        require!(SAFE_IS_TRUE, !answer.as_ref().is_ok_and(|lines| ends_well(&lines[0])), "it says {answer:?}");
    }
    events::reunite(world).await;
    own.stop().await;
    Ok(())
}

/// Moves a folder into another folder that the backup excludes, and prunes the backup.
pub async fn backed_up_folder_is_filed_away(world: &mut World, step: &Step) -> Verdict {
    let own = OwnFolder::on(world, step, step.machine).await;
    let shelf = OwnFolder::on(world, step, step.machine).await;
    own.add("tax", "2026").await;
    shelf.add("letter", "dear").await;
    let location = own.back_up(&own.path.with_extension("usb")).await;
    let request = json!({ "sources": [own.name], "destination": shelf.reference("taxes") });
    own.client.command::<MvRequest>(request).await.unwrap();
    own.client.command::<BackupPruneRequest>(json!({ "name": "usb", "dry_run": false })).await.unwrap();
    own.client.command::<BackupRmRequest>(usb()).await.unwrap();
    let restored = own.client.command::<BackupRestoreRequest>(json!({ "location": location, "only": [] })).await;
    require!(A_WAY_BACK, own.client.cat(&own.reference("tax")).await.is_ok(), "the restore ends with {restored:?}");
    Ok(())
}

/// Deletes the file of an earlier snapshot from the backup's disk.
pub async fn backup_loses_a_snapshot(world: &mut World, step: &Step) -> Verdict {
    let own = OwnFolder::on(world, step, step.machine).await;
    let disk = own.path.with_extension("usb");
    own.add("text", "first").await;
    own.back_up(&disk).await;
    let first = files_below(&disk.join("snapshots")).remove(0);
    own.add("text", "second").await;
    own.client.command::<BackupRunRequest>(usb()).await.unwrap();
    fs::remove_file(first).unwrap();
    let checked = own.client.command::<BackupVerifyRequest>(usb()).await.unwrap();
    own.client.command::<BackupRmRequest>(usb()).await.unwrap();
    require!(SAFE_IS_TRUE, !checked[0].warnings.is_empty(), "the check says {checked:?}");
    Ok(())
}

/// Makes a save on a machine that is cut off, so that only a backup disk carries it to the others. The next machine
/// restores from that disk.
pub async fn backup_is_ahead_of_the_network(world: &mut World, step: &Step) -> Verdict {
    let own = OwnFolder::on(world, step, step.machine).await;
    own.add("text", "first").await;
    world.wait(SETTLE).await;
    events::offline(world, step).await?;
    own.add("text", "last").await;
    let location = own.back_up(&own.path.with_extension("usb")).await;
    own.client.command::<BackupRmRequest>(usb()).await.unwrap();
    let survivor = world.machines.client(neighbour(step));
    let restored = survivor.command::<BackupRestoreRequest>(json!({ "location": location, "only": [] })).await;
    let read = survivor.cat(&format!("{} (restored)/text", own.name)).await;
    require!(A_WAY_BACK, read.is_ok_and(|text| text == "last"), "the restore ends with {restored:?}");
    events::reunite(world).await;
    Ok(())
}

/// Creates and deletes a file after many versions on the same day, and then runs `forget` on the writer. The step's
/// machine is an archive, and must still be able to restore the file.
pub async fn archive_outlasts_a_late_forget(world: &mut World, step: &Step) -> Verdict {
    let other = OwnFolder::on(world, step, neighbour(step)).await;
    for number in 0..16 {
        let _made_once = fs::remove_file(other.path.join("tax"));
        other.add(if number == 12 { "tax" } else { "text" }, &world.record.new_content()).await;
        world.wait(SETTLE).await;
    }
    let request = json!({ "reference": other.name, "before": (date::since_epoch() + SETTLE).as_millis() as u64 });
    other.client.command::<ForgetRequest>(request).await.unwrap();
    events::wait_grace(world, step).await?;
    let request = json!({ "reference": other.reference("tax") });
    let restored = world.machines.client(step.machine).command::<RestoreRequest>(request).await;
    require!(A_WAY_BACK, restored.is_ok(), "the archive says {restored:?}");
    Ok(())
}

/// Makes a save on the next machine while the step's machine is offline. The step's machine then locks that machine out
/// before it has received the save.
pub async fn lock_out_misses_a_save(world: &mut World, step: &Step) -> Verdict {
    let stolen = neighbour(step);
    let other = OwnFolder::on(world, step, stolen).await;
    other.add("text", "first").await;
    world.wait(SETTLE).await;
    events::offline(world, step).await?;
    world.wait(SETTLE).await;
    other.add("text", "last").await;
    world.machines.kill(stolen).await;
    world.neglect.gone.insert(stolen);
    let recovery = fs::read_to_string(world.machines.recovery_file()).unwrap();
    let request = json!({ "recovery": recovery.trim(), "without": [LABELS[stolen]] });
    world.machines.client(step.machine).command::<RotateRequest>(request).await.unwrap();
    events::online(world, step).await?;
    finding_comes(world, step.machine, FindingKind::WriteAstray).await
}

/// Puts a large file into a folder behind a slow link. The machine must not report "safe" until the file is stored.
pub async fn status_meets_an_upload(world: &mut World, step: &Step) -> Verdict {
    let own = OwnFolder::on(world, step, step.machine).await;
    own.sync(json!({}), true).await.unwrap();
    world.wait(SETTLE).await;
    super::slow_transfers::slow_line(world, step).await?;
    p2p_tests::process::tree::write_random(&own.path.join("film"), 1, 12 << 20);
    let look = async {
        tokio::time::sleep(SETTLE / 10).await;
        own.client.is_safe().await && own.client.tree(&own.name).await.is_ok_and(|files| !files.contains_key("film"))
    };
    let (_, is_untrue) = tokio::join!(own.sync(json!({}), true), look);
    require!(SAFE_IS_TRUE, !is_untrue, "no version has the film");
    events::reunite(world).await;
    fs::remove_file(own.path.join("film")).unwrap();
    own.stop().await;
    let request = json!({ "references": [own.name] });
    own.client.command::<p2p_node::api::commands::rm::RmRequest>(request).await.unwrap();
    Ok(())
}

/// Has an ephemeral node, such as a container, join through the machine and list the names immediately.
pub async fn newcomer_lists(world: &mut World, step: &Step) -> Verdict {
    events::reunite(world).await;
    let stored = world.machines.client(step.machine).ls().await.len();
    let job = world.machines.add_ephemeral(step.machine).await;
    let listed = world.machines.client(job).ls().await.len();
    world.machines.end(job).await;
    require!(SAFE_IS_TRUE, listed == stored, "it lists {listed} of {stored} names");
    Ok(())
}

/// Has an ephemeral node join over a slow link, which breaks while the catalogue is being transferred.
pub async fn newcomer_is_cut_off(world: &mut World, step: &Step) -> Verdict {
    const NAMES: usize = 100;
    let own = OwnFolder::on(world, step, step.machine).await;
    for number in 0..NAMES {
        let name = format!("{} {number}", own.name);
        frontends::add_path(&own.client, &own.path, json!({ "name": name })).await.unwrap();
    }
    world.wait(SETTLE).await;
    world.machines.set_link(LinkProfile { bytes_per_second: 2100, ..NEAR });
    let job = world.machines.add_ephemeral(step.machine).await;
    let client = world.machines.client(job);
    tokio::time::timeout(SETTLE / 6, client.ls()).await.expect_err("the line is slow");
    world.machines.move_to(job, job);
    let listed = client.command::<LsRequest>(json!({})).await.map(|lines| lines.len());
    drop(client);
    world.machines.move_to(job, 0);
    events::reunite(world).await;
    world.machines.end(job).await;
    require!(SAFE_IS_TRUE, listed.is_err(), "it lists {listed:?} of {NAMES} names");
    Ok(())
}

/// Revokes a lost phone's login, and in a second round also replaces the token. After each round the machine's
/// credential files are restored from a backup, and the login must stay revoked.
pub async fn restore_brings_a_login_back(world: &mut World, step: &Step) -> Verdict {
    events::reunite(world).await;
    for ends_token in [false, true] {
        let client = world.machines.client(step.machine);
        let (_, password) = client.new_device(&[], false);
        let directory = client.node.data_dir().to_owned();
        let saved = ["logins.json", "web.json"].map(|file| (file, fs::read(directory.join(file)).unwrap()));
        if ends_token {
            client.node.replace_token().await.unwrap();
        }
        for login in client.node.logins().list() {
            client.node.end_login(login.id).await.unwrap();
        }
        drop(client);
        world.machines.kill(step.machine).await;
        saved.iter().for_each(|(file, content)| fs::write(directory.join(file), content).unwrap());
        fs::remove_file(directory.join("shares.json")).unwrap();
        events::reunite(world).await;
        let read = world.machines.client(step.machine).http(Login::App(&password), "GET /dav/", "").await;
        require!(NOT_KNOWING_OPENS_NOTHING, read.is_err(), "an ended login reads {read:?}");
    }
    // The test's client still has the token from the machine's last start, so restart the machine.
    events::restart(world, step).await
}

/// Syncs a folder for the first time into a name to which a phone has already uploaded.
pub async fn first_sync_meets_an_upload(world: &mut World, step: &Step) -> Verdict {
    let own = OwnFolder::on(world, step, step.machine).await;
    own.add("note", "first").await;
    own.client.http(Login::Drive, &format!("PUT /dav/{}", own.reference("photo")), "a photo").await.unwrap();
    let answer = own.sync(json!({}), false).await;
    own.stop().await;
    require!(NOT_KNOWING_OPENS_NOTHING, own.client.cat(&own.reference("photo")).await.is_ok(), "after {answer:?}");
    Ok(())
}
