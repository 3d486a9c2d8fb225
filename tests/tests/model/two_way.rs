//! Model test operations and invariants for a two-way folder that three machines sync.
//!
//! Every save has unique content. The ledger records only which contents were saved, and which of them a user has seen
//! and then replaced or deleted. Its checks therefore hold for every order in which the machines sync.

use std::{collections::BTreeSet, fs, path::PathBuf, process::Command};

use p2p_node::{
    api::commands::{add::AddRequest, restore::RestoreRequest, rm::RmRequest, sync::SyncStartRequest},
    report::{SyncLine, SyncState},
};
use p2p_node_mount::OpenMode;
use p2p_tests::process::two_way::files_in;
use serde_json::json;

use super::{
    SETTLE, World, departures, events, frontends, groups,
    handovers::HandoverLedger,
    ignored,
    invariants::{Verdict, Violation, require},
    steps::{Pace, Step},
};
use crate::{
    client::{Answer, Login},
    machines::{LABELS, Machine},
    mounted::Mounted,
};

pub const NAME: &str = "shared";
const NO_SAVE_IS_LOST: &str = "two-way, no save is lost";
const NOTHING_RETURNS: &str = "two-way, nothing deleted returns";
const TREES_END_EQUAL: &str = "two-way, all trees end equal";
const VERSIONS_STOP: &str = "two-way, versions stop";

#[derive(Default)]
pub struct TwoWayLedger {
    machines: BTreeSet<Machine>,
    is_encrypted: bool,
    /// The machines that have ever used `--only`. Files that they did not sync during that time count as new
    /// afterwards.
    narrowed: BTreeSet<Machine>,
    /// The private files, which are excluded on the machines that hold them.
    pub private: Vec<PathBuf>,
    pub on_disks: departures::SavesOnDisks,
    pub handovers: HandoverLedger,
    saved: BTreeSet<String>,
    ended: BTreeSet<String>,
    /// The replaced or deleted contents that may nevertheless survive, because of a concurrent move or because the
    /// deletion may not have taken effect.
    may_stay: BTreeSet<String>,
    /// The contents that were deleted with a directory, each with its machine and path.
    swept: Vec<(Machine, PathBuf, String)>,
    /// The directories that were moved, each with its machine and former path.
    moved: Vec<(Machine, PathBuf)>,
}

impl TwoWayLedger {
    pub fn is_used(&self) -> bool {
        !self.machines.is_empty()
    }

    /// Returns whether a content was saved, and no user has replaced or deleted it.
    pub fn is_live(&self, content: &str) -> bool {
        self.saved.contains(content) && !self.ended.contains(content)
    }

    pub fn has_ended(&self, content: &str) -> bool {
        self.saved.contains(content) && self.ended.contains(content)
    }

    pub fn note_saved(&mut self, content: String) {
        self.saved.insert(content);
    }

    pub fn live(&self) -> impl Iterator<Item = &String> {
        self.saved.difference(&self.ended)
    }

    /// Returns whether deleted content is allowed to reappear. For example, moving a directory rescues it from another
    /// machine's concurrent deletion, including the files that the moving machine had not yet received.
    fn may_return(&self, content: &str) -> bool {
        let is_rescued = |(deleter, path, swept): &(Machine, PathBuf, String)| {
            swept == content && self.moved.iter().any(|(mover, from)| mover != deleter && path.starts_with(from))
        };
        !self.narrowed.is_empty() || self.may_stay.contains(content) || self.swept.iter().any(is_rescued)
    }
}

/// Returns whether this seed's trace may wait for a day, and waits at its end until all data is freed. Those waits take
/// longer than all its steps.
pub fn has_long_waits(seed: u64) -> bool {
    seed % 10 == 1
}

/// Returns the machine whose folder a step acts on. The NAS does not sync the folder, so its steps run on the laptop.
pub fn user(step: &Step) -> Machine {
    if step.machine == 0 { LABELS.len() - 1 } else { step.machine }
}

/// Returns the file or directory that a step acts on. It is picked among the existing entries, including conflict
/// copies.
fn target(world: &World, step: &Step, is_directory: bool) -> Option<PathBuf> {
    let folder = world.machines.home(user(step), NAME);
    let paths =
        files_in(&folder).into_keys().flat_map(|path| Vec::from_iter(folder.join(path).ancestors().map(PathBuf::from)));
    let paths = paths.filter(|path| {
        !ignored::is_pattern_or_private(path) && !path.strip_prefix(&folder).is_ok_and(groups::is_in_group)
    });
    let paths: BTreeSet<_> = paths.filter(|path| *path > folder && path.is_dir() == is_directory).collect();
    let pick = (world.two_way.saved.len() + usize::from(step.path.as_bytes()[0])).checked_rem(paths.len())?;
    paths.into_iter().nth(pick)
}

fn path_in_folder(world: &World, step: &Step, path: &std::path::Path) -> PathBuf {
    path.strip_prefix(world.machines.home(user(step), NAME)).expect("it is in the folder").to_owned()
}

/// Syncs a folder, and confirms its deletions.
pub async fn sync(world: &World, machine: Machine) -> Answer<SyncLine> {
    let client = world.machines.client(machine);
    let mut request = json!({
        "path": world.machines.home(machine, NAME), "options": { "encrypt": world.two_way.is_encrypted },
        "two_way": true, "yes": true, "confirm": false, "replace": false,
    });
    let line = client.command::<SyncStartRequest>(request.clone()).await?.remove(0);
    request["confirm"] = true.into();
    if line.state == SyncState::DeletionsWait {
        Ok(client.command::<SyncStartRequest>(request).await?.remove(0))
    } else {
        Ok(line)
    }
}

/// Syncs the folder, unless the step is hurried, in which case the folder's watcher detects the change later.
pub async fn join(world: &mut World, step: &Step) -> Verdict {
    let machine = user(step);
    world.two_way.machines.insert(machine);
    if step.pace != Pace::Hurried && world.machines.is_running(machine) {
        let answer = world.at_pace(step, sync(world, machine)).await;
        tracing::info!("{answer:?}: {:?}", files_in(&world.machines.home(machine, NAME)));
    }
    if let Pace::Killed(_) = step.pace {
        world.machines.kill(machine).await;
    }
    Ok(())
}

/// Sends a command to a folder that may not be synced, on a machine that may be off or offline.
async fn try_command(world: &World, machine: Machine, field: &str, value: serde_json::Value) {
    if world.machines.is_running(machine) {
        let mut request =
            json!({ "path": world.machines.home(machine, NAME), "options": {}, "confirm": false, "replace": false });
        request[field] = value;
        let _may_fail = world.machines.client(machine).command::<SyncStartRequest>(request).await;
    }
}

/// Pauses the folder while it is changed, so that no remote change arrives meanwhile.
pub async fn while_paused(
    world: &mut World,
    step: &Step,
    change: impl FnOnce(&mut World, &std::path::Path),
) -> Verdict {
    let folder = world.machines.home(user(step), NAME);
    try_command(world, user(step), "paused", true.into()).await;
    fs::create_dir_all(&folder).expect("a writable directory");
    change(world, &folder);
    try_command(world, user(step), "paused", false.into()).await;
    join(world, step).await
}

/// Uses `--only` to restrict the folder to the first component of the step's path.
pub async fn narrow(world: &mut World, step: &Step) -> Verdict {
    world.two_way.narrowed.insert(user(step));
    try_command(world, user(step), "options", json!({ "only": [[step.path.split('/').next()]] })).await;
    join(world, step).await
}

pub async fn widen(world: &mut World, step: &Step) -> Verdict {
    try_command(world, user(step), "options", json!({ "only": [[]] })).await;
    join(world, step).await
}

/// Replaces a fully synced folder with a copy of another machine's folder, including that machine's `.p2p-sync`.
pub async fn copy_other_folder(world: &mut World, step: &Step) -> Verdict {
    let machines = [user(step) % (LABELS.len() - 1) + 1, user(step)];
    for machine in machines {
        if !world.two_way.private.is_empty() || !has_sent_all(world, machine).await {
            return Ok(());
        }
    }
    for machine in machines {
        world.machines.kill(machine).await;
    }
    let folders = machines.map(|machine| world.machines.home(machine, NAME));
    fs::remove_dir_all(&folders[1]).expect("a writable directory");
    assert!(Command::new("cp").arg("-a").args(folders).status().expect("cp runs").success());
    for machine in machines {
        world.machines.start(machine).await;
    }
    join(world, step).await
}

pub async fn has_sent_all(world: &World, machine: Machine) -> bool {
    world.machines.is_running(machine)
        && !world.two_way.narrowed.contains(&machine)
        && is_calm(&sync(world, machine).await)
}

pub async fn encrypt(world: &mut World, step: &Step) -> Verdict {
    world.two_way.is_encrypted = true;
    join(world, step).await
}

/// Overwrites a file with new content, and records both contents in the ledger. The old content is read through the
/// same descriptor, because the daemon may swap the file at any moment.
pub fn write(world: &mut World, path: &std::path::Path) -> std::io::Result<()> {
    path.parent().map(fs::create_dir_all).transpose()?;
    let content = world.record.new_text();
    let file = fs::OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
    let old = std::io::read_to_string(&file)?;
    let is_home = |machine: &Machine| path.starts_with(world.machines.home(*machine, NAME));
    let machine = world.machines.all().find(is_home).expect("it is in a synced folder");
    world.two_way.handovers.note_write(machine, &old, &content);
    world.two_way.ended.insert(old);
    std::os::unix::fs::FileExt::write_all_at(&file, content.as_bytes(), 0)?;
    file.set_len(content.len() as u64)?;
    world.two_way.saved.insert(content);
    Ok(())
}

pub async fn save(world: &mut World, step: &Step) -> Verdict {
    let _a_directory_is_there = write(world, &world.machines.home(user(step), NAME).join(step.path));
    join(world, step).await
}

pub async fn save_deep(world: &mut World, step: &Step) -> Verdict {
    let _a_file_is_there = target(world, step, true).map(|directory| write(world, &directory.join(step.path)));
    join(world, step).await
}

pub async fn edit(world: &mut World, step: &Step) -> Verdict {
    let _has_gone = target(world, step, false).map(|file| write(world, &file));
    join(world, step).await
}

/// Toggles a file's executable bit. If that is concurrent with another machine's change, the result is a conflict, so
/// the old content may survive.
pub async fn change_mode(world: &mut World, step: &Step) -> Verdict {
    use std::os::unix::fs::PermissionsExt as _;
    if let Some(Ok(file)) = target(world, step, false).map(fs::File::open) {
        let mode = file.metadata().expect("an open file").permissions().mode();
        file.set_permissions(fs::Permissions::from_mode(mode ^ 0o100)).expect("an own file");
        world.two_way.may_stay.extend(std::io::read_to_string(file));
    }
    join(world, step).await
}

/// Moves an entry into a desktop's trash, which shows exactly what was deleted.
async fn delete_entry(world: &mut World, step: &Step, is_directory: bool) -> Verdict {
    let trash = world.machines.home(user(step), "trash");
    fs::create_dir_all(&trash).expect("a writable directory");
    if let Some(path) = target(world, step, is_directory) {
        let trashed = trash.join(world.record.new_content());
        let _has_gone = fs::rename(&path, &trashed);
        let directory = path_in_folder(world, step, &path);
        let swept = files_in(&trashed).into_iter().filter(|_| is_directory);
        world.two_way.swept.extend(swept.map(|(below, content)| (user(step), directory.join(below), content)));
    }
    world.two_way.ended.extend(files_in(&trash).into_values());
    join(world, step).await
}

pub async fn delete(world: &mut World, step: &Step) -> Verdict {
    delete_entry(world, step, false).await
}

pub async fn delete_directory(world: &mut World, step: &Step) -> Verdict {
    delete_entry(world, step, true).await
}

async fn move_entry(world: &mut World, step: &Step, is_directory: bool) -> Verdict {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    let to = world.machines.home(user(step), NAME).join(step.path);
    if let Some(from) = target(world, step, is_directory)
        && renameat_with(CWD, &from, CWD, &to, RenameFlags::NOREPLACE).is_ok()
    {
        let from = path_in_folder(world, step, &from);
        world.two_way.moved.extend(is_directory.then_some((user(step), from)));
        world.two_way.may_stay.extend(files_in(&to).into_values().chain(fs::read_to_string(&to)));
    }
    join(world, step).await
}

pub async fn move_file(world: &mut World, step: &Step) -> Verdict {
    move_entry(world, step, false).await
}

pub async fn move_directory(world: &mut World, step: &Step) -> Verdict {
    move_entry(world, step, true).await
}

/// Opens a file through WebDAV as an office program does, and saves it later.
pub async fn drive_edit(world: &mut World, step: &Step) -> Verdict {
    let client = world.machines.client(step.machine);
    let file = format!("{NAME}/{}", step.path);
    let Ok(lock) = client.lock(&file).await else { return Ok(()) };
    let Ok(old) = client.http(Login::Drive, &format!("GET /dav/{file}"), "").await else { return Ok(()) };
    world.wait(SETTLE).await;
    let content = world.record.new_content();
    if client.put_locked(&file, &lock, &content).await.is_ok() {
        world.two_way.saved.insert(content);
    }
    // The old content survives if it has become a conflict copy meanwhile.
    world.two_way.may_stay.insert(old.clone());
    world.two_way.handovers.note_draft(&old);
    world.two_way.ended.insert(old);
    Ok(())
}

/// Opens or creates a file in a mount, and saves it after another machine has saved the same path.
pub async fn mount_edit(world: &mut World, step: &Step) -> Verdict {
    let mounted = Mounted::on(&world.machines.client(step.machine)).await;
    let Ok(file) = mounted.open(&format!("{NAME}/{}", step.path), OpenMode::Write).await else { return Ok(()) };
    let Ok(old) = mounted.text(file).await else { return Ok(()) };
    save(world, &Step { machine: step.machine % (LABELS.len() - 1) + 1, pace: Pace::Settled, ..*step }).await?;
    world.wait(SETTLE).await;
    let content = world.record.new_text();
    if mounted.rewrite(file, &content).await.is_ok() {
        world.two_way.saved.insert(content);
    }
    world.two_way.may_stay.insert(old.clone());
    world.two_way.handovers.note_draft(&old);
    world.two_way.ended.insert(old);
    Ok(())
}

/// Adds a file that is named after its content. Returns the content if the add was acknowledged.
async fn add_file(world: &mut World, step: &Step) -> Option<String> {
    let content = world.record.new_content();
    let path = world.machines.home(step.machine, &content);
    fs::create_dir_all(path.parent().expect("a home"))
        .and_then(|()| fs::write(&path, &content))
        .expect("a writable directory");
    let request = json!({ "path": path, "shown": content, "options": { "into": NAME } });
    world.at_pace(step, world.machines.client(step.machine).command::<AddRequest>(request)).await.ok()?;
    Some(content)
}

pub async fn add_into(world: &mut World, step: &Step) -> Verdict {
    let added = add_file(world, step).await;
    world.two_way.saved.extend(added);
    Ok(())
}

/// Adds a file, removes it and restores it. Machines that have seen the removal must not delete the restored file.
pub async fn remove_and_restore(world: &mut World, step: &Step) -> Verdict {
    let Some(content) = add_file(world, step).await else { return Ok(()) };
    let client = world.machines.client(step.machine);
    let file = format!("{NAME}/{content}");
    let removing = client.command::<RmRequest>(json!({ "references": [file] }));
    let restoring = client.command::<RestoreRequest>(json!({ "reference": file }));
    if world.at_pace(step, removing).await.is_ok() && world.at_pace(step, restoring).await.is_ok() {
        world.two_way.saved.insert(content);
    }
    Ok(())
}

/// Retrieves the name with `get`, lets another machine edit and delete some files, and then adds the outdated copy with
/// one more file.
pub async fn get_and_add(world: &mut World, step: &Step) -> Verdict {
    let client = world.machines.client(step.machine);
    let content = world.record.new_content();
    let copy = world.machines.home(step.machine, &content);
    fs::create_dir_all(copy.parent().expect("a home")).expect("a writable directory");
    if !client.library().get(NAME, &copy).await.is_ok_and(|got| got.skipped.is_empty()) {
        return Ok(());
    }
    let elsewhere = Step { machine: step.machine % (LABELS.len() - 1) + 1, pace: Pace::Settled, ..*step };
    edit(world, &elsewhere).await?;
    delete(world, &elsewhere).await?;
    fs::write(copy.join(&content), &content).expect("a writable directory");
    let request = json!({ "path": copy, "shown": NAME, "options": { "name": NAME } });
    if world.at_pace(step, client.command::<AddRequest>(request)).await.is_ok() {
        world.two_way.saved.insert(content);
    }
    Ok(())
}

pub async fn upload(world: &mut World, step: &Step) -> Verdict {
    let content = world.record.new_content();
    let client = world.machines.client(step.machine);
    if world.at_pace(step, frontends::upload_file(&client, NAME, &content)).await.is_ok() {
        world.two_way.saved.insert(content);
    }
    Ok(())
}

/// Makes a backup copy of a folder including its `.p2p-sync`, or restores that copy. Either happens only while the
/// folder has no unsent changes.
pub async fn back_up_or_restore(world: &mut World, step: &Step) -> Verdict {
    let machine = user(step);
    if !has_sent_all(world, machine).await {
        return Ok(());
    }
    let [folder, backup] = [NAME, "folder-backup"].map(|name| world.machines.home(machine, name));
    world.machines.kill(machine).await;
    if backup.exists() {
        fs::remove_dir_all(&folder).and_then(|()| fs::rename(&backup, &folder)).expect("a writable directory");
        world.two_way.private.retain(|path| !path.starts_with(&folder) || path.exists());
    } else {
        assert!(Command::new("cp").arg("-a").args([folder, backup]).status().expect("cp runs").success());
    }
    world.machines.start(machine).await;
    join(world, step).await
}

fn is_calm(line: &Answer<SyncLine>) -> bool {
    line.as_ref().is_ok_and(|line| line.state == SyncState::InStep && line.pending == 0)
}

/// Reconnects all machines, and checks the two-way invariants.
pub async fn at_the_end(world: &mut World) -> Verdict {
    if !world.two_way.is_used() {
        return Ok(());
    }
    events::reunite(world).await;
    for machine in &world.two_way.narrowed {
        let _may_ask = sync(world, *machine).await;
        try_command(world, *machine, "options", json!({ "only": [[]] })).await;
    }
    if !world.two_way.private.is_empty() {
        for machine in &world.two_way.machines {
            let _may_ask = sync(world, *machine).await;
        }
        world.wait(4 * SETTLE).await;
        ignored::check_and_delete(world).await?;
    }
    let nas = world.machines.client(0);
    let mut versions = Vec::new();
    let mut lines = Vec::new();
    for _ in 0..3 {
        lines.clear();
        for machine in &world.two_way.machines {
            lines.push(sync(world, *machine).await);
        }
        world.wait(4 * SETTLE).await;
        versions.push(nas.history(NAME).await.ok().map(|history| history[0].version));
    }
    require!(TREES_END_EQUAL, lines.iter().all(is_calm), "{lines:?}");
    require!(VERSIONS_STOP, versions[1] == versions[2], "{versions:?}");
    departures::check(world).await?;

    let ledger = &world.two_way;
    let mut trees: Vec<_> =
        ledger.machines.iter().map(|machine| files_in(&world.machines.home(*machine, NAME))).collect();
    require!(TREES_END_EQUAL, trees.iter().all(|tree| *tree == trees[0]), "{trees:#?}");
    trees[0].retain(|path, _| !path.ends_with('/'));
    let stored = nas.tree(NAME).await;
    require!(
        TREES_END_EQUAL,
        stored.as_ref().ok() == Some(&trees[0]),
        "the name has {stored:?}, the folders {:?}",
        trees[0]
    );

    groups::are_whole(&trees[0])?;

    let mut there: BTreeSet<_> = trees[0].values().cloned().collect();
    let ghosts: Vec<_> =
        ledger.ended.intersection(&there).filter(|of| !of.is_empty() && !ledger.may_return(of)).collect();
    require!(NOTHING_RETURNS, ghosts.is_empty(), "{ghosts:?} in {:?}", trees[0]);
    // A WebDAV write that conflicted with a directory or with a new encryption key is saved under the separate name
    // "NAME unsaved".
    for line in nas.ls().await.iter().filter(|line| line.name.starts_with(&format!("{NAME} unsaved"))) {
        there.extend(nas.tree(&format!("{}/{}", line.publisher, line.name)).await.unwrap_or_default().into_values());
    }
    let lost: Vec<_> = ledger.saved.difference(&ledger.ended).filter(|content| !there.contains(*content)).collect();
    require!(NO_SAVE_IS_LOST, lost.is_empty(), "{lost:?} not in {:?}", trees[0]);
    Ok(())
}
