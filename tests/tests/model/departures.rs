//! Checks that sync never destroys data in a two-way folder. Content may disappear from a machine's folder only if a
//! user replaced or deleted it, or if a retained version contains it.

use std::collections::{BTreeMap, BTreeSet};

use p2p_tests::process::two_way::files_in;

use super::{
    World,
    invariants::{Verdict, Violation, require, version_reference},
    two_way::NAME,
};
use crate::machines::{LABELS, Machine};

const NO_CONTENT_LEAVES: &str = "two-way, no content leaves a disk that no version has";

/// The saved contents that each machine's folder had after the previous step.
pub type SavesOnDisks = [BTreeSet<String>; LABELS.len()];

fn saves_on(world: &World, machine: Machine) -> BTreeSet<String> {
    let folder = world.machines.home(machine, NAME);
    // A replaced file is kept in `.p2p-sync` for a while. The folder is read twice, because a concurrent rename can
    // hide a file from the first pass.
    let files = [&folder, &folder.join(".p2p-sync"), &folder].map(|place| files_in(place));
    files.into_iter().flat_map(BTreeMap::into_values).filter(|content| world.two_way.is_live(content)).collect()
}

pub async fn check(world: &mut World) -> Verdict {
    if !world.two_way.is_used() {
        return Ok(());
    }
    for (machine, label) in LABELS.iter().enumerate() {
        let now = saves_on(world, machine);
        let before = std::mem::replace(&mut world.two_way.on_disks[machine], now.clone());
        let gone = before.into_iter().filter(|content| !now.contains(content) && world.two_way.is_live(content));
        let mut gone: BTreeSet<_> = gone.collect();
        if drop_stored(world, &mut gone).await {
            require!(NO_CONTENT_LEAVES, gone.is_empty(), "{gone:?} on {label}");
        } else {
            // The versions cannot be read now, so these contents are checked again after a later step.
            world.two_way.on_disks[machine].extend(gone);
        }
    }
    Ok(())
}

/// Removes from `contents` everything that some version contains. Returns `false` if the remaining contents might be in
/// a version that cannot be read now.
async fn drop_stored(world: &World, contents: &mut BTreeSet<String>) -> bool {
    if contents.is_empty() || world.machines.quorum().len() < LABELS.len() {
        return false;
    }
    let mut read = BTreeMap::new();
    for machine in 0..LABELS.len() {
        let client = world.machines.client(machine);
        let Ok(history) = client.history(NAME).await else { return false };
        for version in history.iter().filter(|version| !version.removed) {
            let Ok(tree) = client.tree_with(&version_reference(version), &mut read).await else { return false };
            contents.retain(|content| tree.values().all(|stored| stored != content));
            if contents.is_empty() {
                return true;
            }
        }
    }
    true
}
