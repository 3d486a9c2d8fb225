//! Model test steps for user mistakes and disasters. Each step also checks that the data can be recovered as the
//! invariants promise.

use std::{collections::BTreeSet, fs};

use p2p_node::{
    api::commands::{
        backup::{BackupAddRequest, BackupRestoreRequest, BackupRmRequest, BackupRunRequest},
        copies::CopiesRequest,
        drain::DrainRequest,
        edit::MvRequest,
        network::{ForgetMachinesRequest, RotateRequest},
        pin::{PinRequest, UnpinRequest},
        restore::RestoreRequest,
    },
    identity::network::SavedNetwork,
    node::MoveOptions,
    report::{KeepContent, VersionLine},
    store::StoreUsage,
};
use p2p_protocol::admission::Admission;
use serde_json::json;

use super::{
    SETTLE, World, events, frontends,
    invariants::{self, Verdict, Violation, readable, require},
    record::{Claim, DAY, Ending, Way},
    steps::{PATHS, Pace, SCRATCH, Step},
    truth,
};
use crate::{
    client::Tree,
    machines::{CAPACITY_BYTES, LABELS, Machine, TRASH_PERIOD},
    mounted::Mounted,
};

pub const NOT_KNOWING_OPENS_NOTHING: &str = "not knowing frees nothing, and opens nothing";
pub const A_WAY_BACK: &str = "every loss has a way back";
const HISTORY_BELONGS_TO_THE_NAME: &str = "history belongs to the name";
const FULL_STORE_CAN_BE_EMPTIED: &str = "a full store can always be emptied";
const SURVIVORS_CAN_BE_READ: &str = "what survives can be got out";

pub fn neighbour(step: &Step) -> Machine {
    (step.machine + 1) % LABELS.len()
}

/// Returns the name's files if all machines are healthy and agree on them, and no writer has claimed the name.
async fn undisturbed(world: &mut World, step: &Step) -> Option<Tree> {
    world.wait(SETTLE).await;
    let is_calm = world.machines.quorum().len() == LABELS.len() && world.record.is_quiet(step.name);
    let record = world.record.name(step.name);
    let is_free = record.claim == Claim::Free && record.syncing.is_empty() && record.undecided.is_empty();
    if is_calm && is_free { record.files.clone() } else { None }
}

/// Renames the name, and then renames it back on another machine.
pub async fn rename(world: &mut World, step: &Step) -> Verdict {
    let Some(files) = undisturbed(world, step).await else { return Ok(()) };
    let invariant = HISTORY_BELONGS_TO_THE_NAME;
    let roots = |versions: Vec<VersionLine>| -> BTreeSet<_> {
        versions.into_iter().filter(|version| !version.removed).map(|version| version.cid).collect()
    };
    let other = format!("{}-{}", step.name, world.record.next_number());
    for (machine, from, to) in [(step.machine, step.name, &*other), (neighbour(step), &other, step.name)] {
        let client = world.machines.client(machine);
        let before = roots(readable(invariant, from, client.history(from).await)?);
        let moved = client.command::<MvRequest>(json!({ "sources": [from], "destination": to })).await;
        require!(invariant, moved.is_ok(), "{from} cannot become {to}: {moved:?}");
        let after = roots(readable(invariant, to, client.history(to).await)?);
        require!(invariant, after.is_superset(&before), "{to} has the versions {after:?}, and {from} had {before:?}");
        world.wait(SETTLE).await;
    }
    world.record.apply(neighbour(step), step.name, &frontends::whole(Way::Replace, files), Ending::Acknowledged, true);
    world.record.name(step.name).has_part_of_trash.extend(0..LABELS.len());
    Ok(())
}

/// Raises the name's number of copies to four, and checks that another machine learns of the change.
pub async fn copies(world: &mut World, step: &Step) -> Verdict {
    let is_calm = undisturbed(world, step).await.is_some();
    let request = json!({ "reference": step.name, "copies": 4 });
    let answer = world.at_pace(step, world.machines.client(step.machine).command::<CopiesRequest>(request)).await;
    if is_calm && step.pace == Pace::Settled {
        world.wait(SETTLE).await;
        let other = world.machines.client(neighbour(step));
        let shown = other.command::<CopiesRequest>(json!({ "reference": step.name })).await;
        let is_known = shown.as_ref().is_ok_and(|lines| lines[0].copies == 4);
        require!(HISTORY_BELONGS_TO_THE_NAME, is_known, "after {answer:?}, another machine has {shown:?}");
    }
    Ok(())
}

/// Simulates a mistaken `forget` of all earlier versions, and restores the latest of them on another machine.
pub async fn forget_and_restore(world: &mut World, step: &Step) -> Verdict {
    if undisturbed(world, step).await.is_none() {
        return Ok(());
    }
    let other = world.machines.client(neighbour(step));
    let versions = other.history(step.name).await.unwrap_or_default();
    let Some(version) = versions.iter().filter(|version| !version.removed).nth(1) else { return Ok(()) };
    let reference = invariants::version_reference(version);
    let files = readable(A_WAY_BACK, &reference, other.tree(&reference).await)?;
    frontends::forget(world, step).await?;
    world.wait(SETTLE).await;
    let restored = other.command::<RestoreRequest>(json!({ "reference": reference })).await;
    require!(A_WAY_BACK, restored.is_ok(), "{reference} cannot be restored: {restored:?}");
    world.record.name(step.name).has_policy = false;
    world.record.apply(neighbour(step), step.name, &frontends::whole(Way::Replace, files), Ending::Acknowledged, true);
    Ok(())
}

/// Writes a backup outside the network. Another machine then restores from the backup twice: first to repair the stored
/// folder after its root chunk is deleted, and then to recreate the folder after it is removed.
pub async fn restore_from_outside(world: &mut World, step: &Step) -> Verdict {
    let Some(files) = undisturbed(world, step).await else { return Ok(()) };
    let disk = world.machines.home(step.machine, &format!("usb-{}", world.record.next_number()));
    p2p_tests::process::fixture::copy_quick_repository("red", &disk);
    let location = json!({ "target": disk, "directory": "/", "password": "secret" });
    let writer = world.machines.client(step.machine);
    let request = json!({ "name": "usb", "location": location, "choices": { "only": [step.name] } });
    readable(A_WAY_BACK, "the backup", writer.command::<BackupAddRequest>(request).await)?;
    let run = writer.command::<BackupRunRequest>(json!({ "name": "usb" })).await;
    require!(A_WAY_BACK, run.as_ref().is_ok_and(|run| run[0].lacking.is_empty()), "the backup ends with {run:?}");
    // Remove the backup's configuration, so that no scheduled run starts.
    writer.command::<BackupRmRequest>(json!({ "name": "usb" })).await.expect("it was added");

    let other = world.machines.client(neighbour(step));
    let request = json!({ "location": location, "only": [] });
    // With the root chunk deleted, the repair must recreate the whole DAG with exactly the same CIDs.
    let versions = readable(A_WAY_BACK, step.name, other.history(step.name).await)?;
    let root: p2p_protocol::Cid = versions[0].cid.parse().expect("a CID");
    for machine in world.machines.all() {
        world.machines.store(machine).remove(vec![root.hash]).await.expect("an open store");
    }
    let mended = other.command::<BackupRestoreRequest>(request.clone()).await;
    let is_whole = mended.as_ref().is_ok_and(|lines| lines[0].existed && lines[0].complete);
    require!(A_WAY_BACK, is_whole, "mending ends with {mended:?}");

    frontends::rm_name(world, &Step { pace: Pace::Settled, ..*step }).await?;
    world.wait(SETTLE).await;
    let restored = other.command::<BackupRestoreRequest>(request).await;
    require!(A_WAY_BACK, restored.as_ref().is_ok_and(|lines| lines[0].complete), "the restore ends with {restored:?}");
    world.record.name(step.name).has_policy = false;
    world.record.apply(neighbour(step), step.name, &frontends::whole(Way::Replace, files), Ending::Acknowledged, true);
    Ok(())
}

/// Simulates an office program that opens and closes a file in the mount. Its lock file must not claim the name, so the
/// model records no change.
pub async fn look(world: &mut World, step: &Step) -> Verdict {
    if undisturbed(world, step).await.is_none() {
        return Ok(());
    }
    let client = world.machines.client(step.machine);
    let lock = format!("{}/.~lock.a#", step.name);
    // A restore can bring back an earlier lock file. The model then expects that file to stay, so this step is skipped.
    if client.cat(&lock).await.is_ok() {
        return Ok(());
    }
    let mounted = Mounted::on(&client).await;
    let written = mounted.write(&lock, "me").await;
    let refusal = written.as_ref().err().and_then(|fault| fault.explanation());
    let is_unsealed = refusal.is_some_and(|why| why.contains("before encryption was enabled"));
    if is_unsealed && !world.record.name(step.name).has_policy {
        return Ok(());
    }
    written.expect("the name is free");
    world.wait(SETTLE).await;
    mounted.remove(&lock, false).await.expect("it was just written");
    world.wait(SETTLE).await;
    Ok(())
}

/// Adds a folder with only one copy. The model does not require it to survive, but its loss must be reported.
pub async fn scratch(world: &mut World, step: &Step) -> Verdict {
    let name = format!("{SCRATCH}-{}", world.record.next_number());
    let folder = world.machines.home(step.machine, &name);
    fs::create_dir_all(&folder).expect("a writable directory");
    // Twelve files are enough to need a manifest, which can be lost too.
    for file in 0..12 {
        fs::write(folder.join(file.to_string()), world.record.new_content()).expect("a writable directory");
    }
    let client = world.machines.client(step.machine);
    let _may_fail =
        world.at_pace(step, frontends::add_path(&client, &folder, json!({ "name": name, "replicas": 1 }))).await;
    Ok(())
}

/// Truncates or deletes the machine's `network.toml`. The machine must refuse to start until it is given the join code
/// again.
pub async fn lose_network_file(world: &mut World, step: &Step) -> Verdict {
    let code = world.machines.client(step.machine).node.join_code().map(Admission::Invited);
    world.machines.kill(step.machine).await;
    let settings = world.machines.settings(step.machine);
    let file = settings.data_dir.join("network.toml");
    let damaged = if step.path == PATHS[0] { fs::write(file, "key = ") } else { fs::remove_file(file) };
    damaged.expect("it exists");
    settings.network = None;
    let started = world.machines.try_start(step.machine).await;
    require!(NOT_KNOWING_OPENS_NOTHING, started.is_err(), "{} starts without its network", LABELS[step.machine]);

    world.machines.settings(step.machine).network = code;
    let started = world.machines.try_start(step.machine).await;
    require!(NOT_KNOWING_OPENS_NOTHING, started.is_ok(), "the join code does not help: {started:?}");
    Ok(())
}

/// Removes a file while every machine is at its capacity.
pub async fn remove_when_full(world: &mut World, step: &Step) -> Verdict {
    if undisturbed(world, step).await.is_none() {
        return Ok(());
    }
    set_capacities(world, |usage| (usage.capacity_bytes - usage.free_bytes).max(1)).await;
    let removed = frontends::rm(world, &Step { pace: Pace::Settled, ..*step }).await;
    removed.map_err(|violation| Violation { invariant: FULL_STORE_CAN_BE_EMPTIED, ..violation })?;
    set_capacities(world, |_| CAPACITY_BYTES).await;
    Ok(())
}

/// Restarts every storing machine with a new capacity, which `capacity` computes from the machine's current usage.
async fn set_capacities(world: &mut World, capacity: fn(StoreUsage) -> u64) {
    for machine in 0..LABELS.len() {
        if world.machines.settings(machine).capacity_bytes != Some(0) {
            let usage = world.machines.store(machine).usage();
            world.machines.kill(machine).await;
            world.machines.settings(machine).capacity_bytes = Some(capacity(usage));
            world.machines.start(machine).await;
        }
    }
    world.wait(SETTLE).await;
}

/// If the machine cannot read some name, checks that it raises an alert.
pub async fn watch(world: &mut World, step: &Step) -> Verdict {
    world.machines.start(step.machine).await;
    world.wait(SETTLE).await;
    truth::loss_raises_an_alert(world, step.machine).await
}

/// Switches the machine off for ten days. If it syncs a folder, another machine must report that the syncing has
/// stopped.
pub async fn holiday(world: &mut World, step: &Step) -> Verdict {
    events::reunite(world).await;
    let has_folders = !world.machines.client(step.machine).status().await.folders.is_empty();
    world.machines.kill(step.machine).await;
    world.wait(SETTLE).await;
    events::skip_date(world, 10 * DAY);
    if has_folders { truth::alert_comes(world, neighbour(step), "folder", step.machine).await } else { Ok(()) }
}

/// Disconnects the machine for longer than absent members count towards a quorum, and restarts it. It stays
/// disconnected.
pub async fn long_absence(world: &mut World, step: &Step) -> Verdict {
    events::reunite(world).await;
    events::offline(world, step).await?;
    world.wait(SETTLE).await;
    events::skip_date(world, 35 * DAY);
    events::restart(world, step).await?;
    world.wait(SETTLE).await;
    let misses_none = world.machines.client(step.machine).node.fs().trees().attendance().is_all_connected();
    require!(NOT_KNOWING_OPENS_NOTHING, !misses_none, "after `{step}`, what only the others have counts as lost");
    Ok(())
}

/// Switches the machine off and has the others forget it. It returns only after they have pruned its versions.
pub async fn forgotten(world: &mut World, step: &Step) -> Verdict {
    events::reunite(world).await;
    world.machines.kill(step.machine).await;
    let recovery = fs::read_to_string(world.machines.recovery_file()).expect("a code");
    let request = json!({ "recovery": recovery, "machines": [LABELS[step.machine]] });
    world.machines.client(neighbour(step)).command::<ForgetMachinesRequest>(request).await.expect("it is forgotten");
    world.wait(TRASH_PERIOD * 5 / 4).await;
    world.machines.start(step.machine).await;
    world.machines.client(step.machine).rejoin().await;
    events::reunite(world).await;
    Ok(())
}

/// Drains the machine, restarts it, and then cancels the drain.
pub async fn drained(world: &mut World, step: &Step) -> Verdict {
    events::reunite(world).await;
    for cancel in [false, true] {
        let client = world.machines.client(step.machine);
        client.command::<DrainRequest>(json!({ "cancel": cancel })).await.expect("the others take its copies");
        world.machines.kill(step.machine).await;
        events::reunite(world).await;
    }
    Ok(())
}

/// Silently corrupts the name's files on the machine's disk, and then drains and switches off all other machines.
pub async fn others_drain_onto_a_bad_disk(world: &mut World, step: &Step) -> Verdict {
    let Some(files) = undisturbed(world, step).await else { return Ok(()) };
    let others = Vec::from_iter((0..LABELS.len()).filter(|other| *other != step.machine));
    for (number, other) in (1..).zip(&others) {
        if number == others.len() {
            files.values().for_each(|content| world.machines.store(step.machine).damage(content.as_bytes()));
        }
        world.machines.client(*other).command::<DrainRequest>(json!({})).await.expect("it is drained");
        world.machines.kill(*other).await;
    }
    let read = world.machines.client(step.machine).tree(step.name).await;
    require!(SURVIVORS_CAN_BE_READ, read.as_ref().ok() == Some(&files), "{read:?} instead of {files:?}");
    for other in others {
        world.machines.start(other).await;
        world.machines.client(other).command::<DrainRequest>(json!({ "cancel": true })).await.expect("it stays");
    }
    events::reunite(world).await;
    Ok(())
}

/// Moves the machine to a new network with all its content, and checks that it lists the same names there. The other
/// machines then join with their own content.
pub async fn new_network(world: &mut World, step: &Step) -> Verdict {
    events::reunite(world).await;
    let listed = async |world: &World| {
        let lines = world.machines.client(step.machine).ls().await;
        BTreeSet::from_iter(lines.into_iter().map(|line| (line.name, line.cid)))
    };
    let before = listed(world).await;
    let (founded, _) = SavedNetwork::create("next").expect("a valid name");
    for machine in 0..LABELS.len() {
        let is_founder = machine == step.machine;
        let keep = if is_founder { KeepContent::All } else { KeepContent::Own };
        let network = SavedNetwork { founded: is_founder, ..founded.clone() };
        let node = world.machines.client(machine).node;
        node.request_move(&network, MoveOptions { keep, allow_incomplete: true }).await.expect("it is recorded");
        world.machines.kill(machine).await;
        world.machines.settings(machine).network = None;
    }
    world.machines.start(step.machine).await;
    let after = listed(world).await;
    require!(HISTORY_BELONGS_TO_THE_NAME, after == before, "{after:?} instead of {before:?}");
    events::reunite(world).await;
    Ok(())
}

/// Simulates the theft of all other machines, and locks them out.
pub async fn burglary(world: &mut World, step: &Step) -> Verdict {
    events::reunite(world).await;
    let recovery = fs::read_to_string(world.machines.settings(0).data_dir.join("recovery.txt")).expect("a code");
    let mut stolen = Vec::new();
    for machine in (0..LABELS.len()).filter(|other| *other != step.machine) {
        world.machines.kill(machine).await;
        stolen.push(LABELS[machine]);
    }
    let request = json!({ "recovery": recovery.trim(), "without": stolen });
    world.machines.client(step.machine).command::<RotateRequest>(request).await.expect("the key is rotated");
    world.record.lose_copies();
    Ok(())
}

/// Destroys all disks except that of the step's machine, which is an archive. The replacement disks must recover every
/// version from the archive.
pub async fn fire(world: &mut World, step: &Step) -> Verdict {
    events::reunite(world).await;
    let witness = world.machines.client(neighbour(step));
    let archives = witness.status().await.archives;
    // A missing archive is reported as a separate invariant, so that shrinking a failing trace does not remove the
    // `archive` step.
    require!("the trace has an archive", !archives.is_empty(), "`{step}` finds none");
    // The only copy of a scratch folder may have been lost before, in which case the archive can never be complete.
    if archives[0].missing_bytes > 0 && witness.ls().await.iter().any(|line| line.name.starts_with(SCRATCH)) {
        return Ok(());
    }
    require!(SURVIVORS_CAN_BE_READ, archives[0].missing_bytes == 0, "the archive has not caught up: {archives:?}");
    let mut versions = Vec::new();
    for line in witness.ls().await.into_iter().filter(|line| super::steps::is_name(&line.name)) {
        let history = witness.history(&format!("{}/{}", line.publisher, line.name)).await.unwrap_or_default();
        for version in history.iter().filter(|version| !version.removed) {
            let reference = invariants::reference_in(&history, version);
            versions.push((readable(SURVIVORS_CAN_BE_READ, &reference, witness.tree(&reference).await)?, reference));
        }
    }
    events::lose_others(world, step).await?;
    world.wait(SETTLE).await;
    for (files, reference) in versions {
        let read = world.machines.client(neighbour(step)).tree(&reference).await;
        require!(SURVIVORS_CAN_BE_READ, read.as_ref().ok() == Some(&files), "{reference} is {read:?}, not {files:?}");
    }
    Ok(())
}

/// Pins the name on the machine, and destroys all other disks. The replacement disks must recover the name from that
/// pin.
pub async fn only_a_pin_survives(world: &mut World, step: &Step) -> Verdict {
    let client = world.machines.client(step.machine);
    let request = json!({ "reference": step.name });
    let files = undisturbed(world, step).await;
    let is_pinned = files.is_some() && client.command::<PinRequest>(request.clone()).await.is_ok();
    events::lose_others(world, step).await?;
    if is_pinned {
        events::reunite(world).await;
        let read = world.machines.client(neighbour(step)).tree(step.name).await;
        require!(SURVIVORS_CAN_BE_READ, read.as_ref().ok() == files.as_ref(), "{read:?} instead of {files:?}");
        client.command::<UnpinRequest>(request).await.expect("it was pinned");
    }
    Ok(())
}
