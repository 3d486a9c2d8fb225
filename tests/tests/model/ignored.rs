//! Model test steps in which the exclude patterns of a two-way folder are edited, received, deleted, or stop matching
//! after a rename. The simulated users never agree to upload an excluded file, so none may leave its machine.

use std::{fs, path::Path};

use p2p_node::{
    api::commands::{
        rm::RmRequest,
        sync::{SyncListRequest, SyncStartRequest},
    },
    report::SyncState,
};
use serde_json::json;

use super::{
    World,
    invariants::{Verdict, Violation, require},
    steps::Step,
    two_way::{NAME, user, while_paused},
};
use crate::machines::LABELS;

const IGNORED_FILES_STAY: &str = "two-way, an ignored file stays on its machine";
const PATTERNS: &str = ".p2pignore";
const PRIVATE: &str = "private-";
/// The name prefix of a directory that holds a private file, and that appears in the file's exclude pattern.
const SHELF: &str = "shelf-";

pub fn is_pattern_or_private(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(PATTERNS) || name.starts_with(SHELF) || name.contains(PRIVATE)
}

/// Applies `change` to the text of the pattern file. The folder is paused meanwhile, so that no other machine's version
/// of the file arrives.
async fn edit_patterns(world: &mut World, step: &Step, change: impl FnOnce(String) -> String) -> Verdict {
    let edit = |_: &mut World, folder: &Path| {
        let text = change(fs::read_to_string(folder.join(PATTERNS)).unwrap_or_default());
        fs::write(folder.join(PATTERNS), text).expect("a writable directory");
    };
    while_paused(world, step, edit).await
}

/// Scans the folder, and returns whether the scan succeeded. The daemon can only remember patterns that it has read in
/// a scan.
async fn has_read_patterns(world: &World, step: &Step) -> bool {
    if !world.machines.is_running(user(step)) {
        return false;
    }
    let client = world.machines.client(user(step));
    let folders = client.command::<SyncListRequest>(json!({})).await.unwrap_or_default();
    if folders.iter().all(|line| line.name != NAME) {
        return false;
    }
    let path = world.machines.home(user(step), NAME);
    let request = json!({ "path": path, "options": {}, "confirm": false, "replace": false });
    client.command::<SyncStartRequest>(request).await.is_ok_and(|lines| {
        let has_scanned = lines[0].state == SyncState::InStep || lines[0].summary.contains("no longer excludes");
        has_scanned && lines[0].only.is_empty() && lines[0].skipped.is_empty()
    })
}

/// Adds a private file, an editor's swap file for it, and a pattern that excludes it. Every second such file is put in
/// a `SHELF` directory, which is then renamed.
pub async fn add_private_file(world: &mut World, step: &Step) -> Verdict {
    let number = world.record.next_number();
    let own = format!("{}-{number}", LABELS[user(step)]);
    let folder = world.machines.home(user(step), NAME);
    let shelf = if number.is_multiple_of(2) { format!("{SHELF}{own}/") } else { String::new() };
    let names = [format!("{PRIVATE}{own}"), format!(".{PRIVATE}{own}.swp")];
    let mut place = folder.join(&shelf);
    let add = |text| {
        fs::create_dir_all(&place).expect("a writable directory");
        for name in &names {
            fs::write(place.join(name), "secret").expect("a writable directory");
        }
        format!("{text}{shelf}{}\n", names[0])
    };
    edit_patterns(world, step, add).await?;
    if !shelf.is_empty() && has_read_patterns(world, step).await {
        let renamed = folder.join(format!("{SHELF}{own}-renamed"));
        while_paused(world, step, |_, _| fs::rename(&place, &renamed).expect("a writable directory")).await?;
        place = renamed;
    }
    world.two_way.private.extend(names.map(|name| place.join(name)));
    Ok(())
}

pub async fn drop_patterns_of_others(world: &mut World, step: &Step) -> Verdict {
    let is_own = |line: &&str| line.contains(LABELS[user(step)]);
    edit_patterns(world, step, |text| text.split_inclusive('\n').filter(is_own).collect()).await
}

/// Removes the pattern file. The NAS removes it from the stored name. A machine that syncs the folder deletes it from
/// disk, as `git stash -u` would.
pub async fn remove_pattern_file(world: &mut World, step: &Step) -> Verdict {
    if step.machine == user(step) && has_read_patterns(world, step).await {
        return while_paused(world, step, |_, folder| drop(fs::remove_file(folder.join(PATTERNS)))).await;
    }
    let client = world.machines.client(step.machine);
    let removing = client.command::<RmRequest>(json!({ "references": [format!("{NAME}/{PATTERNS}")] }));
    let _may_be_absent = world.at_pace(step, removing).await;
    Ok(())
}

/// Deletes `.p2p-sync`, as `git clean -x` does, and sets up the sync again as the daemon then advises.
pub async fn remove_record(world: &mut World, step: &Step) -> Verdict {
    if has_read_patterns(world, step).await {
        let path = world.machines.home(user(step), NAME);
        fs::rename(path.join(".p2p-sync"), path.with_file_name(format!("cleaned-{}", world.record.next_number())))
            .unwrap();
        for confirm in [false, true] {
            let request = json!({ "path": path, "options": {}, "confirm": confirm, "yes": true, "replace": false });
            let answer = world.machines.client(user(step)).command::<SyncStartRequest>(request).await;
            assert_eq!(answer.is_ok(), confirm, "{answer:?}");
        }
    }
    Ok(())
}

/// Checks that the private files are still on their own disks and are not in the stored name. It then deletes them,
/// after which the folders must stop asking about them.
pub async fn check_and_delete(world: &World) -> Verdict {
    let stored = world.machines.client(0).tree(NAME).await;
    let is_clean = stored.as_ref().is_ok_and(|tree| tree.keys().all(|path| !path.contains(PRIVATE)));
    require!(IGNORED_FILES_STAY, is_clean, "the name has {stored:?}");
    for path in &world.two_way.private {
        require!(IGNORED_FILES_STAY, fs::remove_file(path).is_ok(), "{} is gone", path.display());
    }
    Ok(())
}
