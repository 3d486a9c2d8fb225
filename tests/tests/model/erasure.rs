//! The model test's `erase` step, which ends a trace, and its two invariants.

use std::collections::{BTreeMap, BTreeSet};

use p2p_node::{
    api::commands::{
        edit::MkdirRequest,
        removed::LsRemovedInsideRequest,
        stat::{StatLocalRequest, StatPart, StatRequest},
    },
    report::EntryKind,
};
use serde_json::json;

use super::{
    SETTLE, World, events,
    invariants::{Verdict, Violation, readable, require},
    record::DAY,
    steps::{Pace, SCRATCH, Step, is_name},
};
use crate::{
    client::Client,
    machines::{GRACE, LABELS},
};

const OTHERS_ARE_KEPT: &str = "erase: every other file keeps each content that it could restore";
const NO_STORE_HAS_IT: &str = "erase: once it is finished, no store has the path or its chunks";

/// A reference by which each content can be read, by its path and the content.
type Restorable = BTreeMap<(String, String), String>;

/// Reads all versions, snapshots and deleted files of the folder `reference`.
async fn restorable(client: &Client, reference: &str) -> Verdict<Restorable> {
    let mut found = Restorable::new();
    let mut read = BTreeMap::new();
    let history = readable(OTHERS_ARE_KEPT, reference, client.history(reference).await)?;
    let versions = history.iter().filter(|version| !version.removed);
    let mut folders = Vec::from_iter(versions.map(|of| (String::new(), super::invariants::reference_in(&history, of))));
    let trash = client.command::<LsRemovedInsideRequest>(json!({ "reference": reference })).await;
    for deleted in readable(OTHERS_ARE_KEPT, "the trash", trash)? {
        if deleted.kind == EntryKind::Directory {
            folders.push((format!("{}/", deleted.path), deleted.reference));
        } else {
            let content = readable(OTHERS_ARE_KEPT, &deleted.reference, client.cat(&deleted.reference).await)?;
            found.insert((deleted.path, content), deleted.reference);
        }
    }
    for (above, folder) in folders {
        for (path, content) in readable(OTHERS_ARE_KEPT, &folder, client.tree_with(&folder, &mut read).await)? {
            found.insert((format!("{above}{path}"), content), format!("{folder}/{path}"));
        }
    }
    Ok(found)
}

async fn chunks_of(client: &Client, file: &str) -> Verdict<BTreeSet<String>> {
    let parts = client.command::<StatRequest>(json!({ "reference": file, "placement": true })).await;
    let chunk = |part| if let StatPart::Placement(line) = part { Some(line.cid) } else { None };
    Ok(readable(NO_STORE_HAS_IT, file, parts)?.into_iter().filter_map(chunk).collect())
}

/// Erases a path that the step's folder has had, while the next machine is offline and changes the folder.
pub async fn erase(world: &mut World, step: &Step) -> Verdict {
    // The other invariants assume that history is kept.
    world.neglect.has_ended = true;
    for machine in world.machines.all() {
        world.machines.kill(machine).await;
        world.machines.settings(machine).trash_period = 30 * DAY;
    }
    events::reunite(world).await;
    let mut client = world.machines.client(step.machine);
    let listed = client.ls().await;
    let Some(line) = listed.iter().find(|line| line.name == step.name) else { return Ok(()) };
    let folder = format!("{}/{}", line.publisher, line.name);
    let before = restorable(&client, &folder).await?;
    let paths = BTreeSet::from_iter(before.keys().map(|(path, _)| path).filter(|path| !path.contains(".git")));
    let Some(path) = paths.iter().find(|path| path.ends_with(step.path)).or(paths.last()) else { return Ok(()) };
    let mut chunks = BTreeMap::new();
    for (file, reference) in &before {
        chunks.insert(file.clone(), chunks_of(&client, reference).await?);
    }

    let away = (step.machine + 1) % LABELS.len();
    world.machines.move_to(away, 1);
    world.wait(SETTLE).await;
    let request = json!({ "references": [format!("{folder}/while-away")], "parents": true });
    let _may_be_refused = world.machines.client(away).command::<MkdirRequest>(request).await;
    let reference = format!("{folder}/{path}");
    let Ok(plan) = client.node.preview_erase(&p2p_node::vfs::EraseTarget::Path(reference.clone())).await else {
        // Another writer has a claim on the folder, and still supplies the file, or the file was only moved.
        return Ok(());
    };
    let mut erased = world.at_pace(step, client.erase(&reference)).await;
    if matches!(step.pace, Pace::Killed(_)) {
        events::restart(world, step).await?;
        world.wait(SETTLE).await;
        client = world.machines.client(step.machine);
        erased = client.erase(&reference).await;
    }
    require!(NO_STORE_HAS_IT, erased.is_ok(), "`{step}` fails for {path}: {erased:?}");
    events::reunite(world).await;
    for machine in world.machines.all() {
        let confirmed = world.machines.client(machine).confirm_erasure(&folder).await;
        require!(NO_STORE_HAS_IT, confirmed.is_ok(), "{} cannot confirm: {confirmed:?}", LABELS[machine]);
    }
    world.wait(GRACE * 5).await;
    let waits = client.erasure_waits().await;
    require!(NO_STORE_HAS_IT, waits.is_empty(), "erasing {path} still waits for {waits:?}");

    let after = restorable(&client, &folder).await?;
    // A file that was moved away from the path keeps its versions there, and the plan names it. `services erase::`
    // checks which versions those are.
    let is_gone = after.keys().all(|(other, _)| other != *path);
    require!(NO_STORE_HAS_IT, is_gone || !plan.former_holders.is_empty(), "{path} is in {after:?}");
    let announced = Vec::from_iter(plan.paths.iter().filter_map(|shown| Some(shown.split_once('/')?.1)));
    let mut freed = BTreeSet::new();
    for file @ (other, content) in before.keys().filter(|file| !after.contains_key(file)) {
        // An erased path may have been a directory in earlier versions.
        let is_announced = announced.iter().any(|path| std::path::Path::new(other).starts_with(path));
        require!(OTHERS_ARE_KEPT, is_announced, "{other} has lost {content:.20}, erasing {announced:?}");
        freed.extend(&chunks[file]);
        // An erased content leaves the disks although no version has it.
        for saves in &mut world.two_way.on_disks {
            saves.remove(content);
        }
    }
    // Only a move leaves one content at two paths, because each write is unique.
    for other in announced.iter().filter(|other| !other.contains("conflict") && !other.starts_with(&**path)) {
        let shares = |(_, content): &(String, String)| before.keys().any(|(at, same)| at != other && same == content);
        let mut files = before.keys().filter(|(at, _)| at == other).peekable();
        require!(OTHERS_ARE_KEPT, files.peek().is_none() || files.any(shares), "{other} was never moved to {path}");
    }
    // Long contents share chunks, and another folder may have a copy.
    freed.retain(|chunk| !after.keys().filter_map(|file| chunks.get(file)).any(|kept| kept.contains(*chunk)));
    // A scratch folder has its own contents, and may have lost its only copy.
    let may_share = |name: &str| is_name(name) && !name.starts_with(SCRATCH);
    for other in listed.iter().filter(|other| other.cid != line.cid && may_share(&other.name)) {
        for file in restorable(&client, &format!("{}/{}", other.publisher, other.name)).await?.values() {
            let shared = chunks_of(&client, file).await?;
            freed.retain(|chunk| !shared.contains(*chunk));
        }
    }
    for machine in world.machines.all() {
        let stored = world.machines.client(machine).command::<StatLocalRequest>(json!({})).await;
        let kept = readable(NO_STORE_HAS_IT, "the store", stored)?.into_iter().find(|chunk| freed.contains(&chunk.cid));
        require!(NO_STORE_HAS_IT, kept.is_none(), "{} keeps {kept:?} of {path}", LABELS[machine]);
    }
    Ok(())
}
