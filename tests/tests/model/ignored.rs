//! Patterns that change and arrive in a two-way folder. No user ever agrees to send what they have hidden.

use std::{fs, path::Path};

use p2p_node::api::commands::rm::RmRequest;
use serde_json::json;

use super::{
    World,
    laws::{Verdict, Violation, require},
    steps::Step,
    two_way::{NAME, user, while_paused},
};
use crate::machines::LABELS;

const IGNORED_FILES_STAY: &str = "two-way, an ignored file stays on its machine";
const PATTERNS: &str = ".p2pignore";
const PRIVATE: &str = "private-";

pub fn is_pattern_or_private(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(PATTERNS) || name.starts_with(PRIVATE)
}

/// Runs `change` on the text of the pattern file. The folder is paused, so that no other text arrives meanwhile.
async fn edit_patterns(world: &mut World, step: &Step, change: impl FnOnce(String) -> String) -> Verdict {
    let edit = |_: &mut World, folder: &Path| {
        let text = change(fs::read_to_string(folder.join(PATTERNS)).unwrap_or_default());
        fs::write(folder.join(PATTERNS), text).expect("a writable directory");
    };
    while_paused(world, step, edit).await
}

pub async fn add_private_file(world: &mut World, step: &Step) -> Verdict {
    let name = format!("{PRIVATE}{}-{}", LABELS[user(step)], world.record.next_number());
    let path = world.machines.home(user(step), NAME).join(&name);
    world.two_way.private.push(path.clone());
    let add = |text| {
        fs::write(path, "secret").expect("a writable directory");
        format!("{text}{name}\n")
    };
    edit_patterns(world, step, add).await
}

pub async fn drop_patterns_of_others(world: &mut World, step: &Step) -> Verdict {
    let is_own = |line: &&str| line.contains(LABELS[user(step)]);
    edit_patterns(world, step, |text| text.split_inclusive('\n').filter(is_own).collect()).await
}

pub async fn remove_pattern_file(world: &mut World, step: &Step) -> Verdict {
    let client = world.machines.client(step.machine);
    let removing = client.command::<RmRequest>(json!({ "references": [format!("{NAME}/{PATTERNS}")] }));
    let _may_be_absent = world.at_pace(step, removing).await;
    Ok(())
}

/// Checks that the private files are on their disks alone. Without them, the folders must end their questions.
pub async fn check_and_delete(world: &World) -> Verdict {
    let stored = world.machines.client(0).tree(NAME).await;
    let is_clean = stored.as_ref().is_ok_and(|tree| tree.keys().all(|path| !path.starts_with(PRIVATE)));
    require!(IGNORED_FILES_STAY, is_clean, "the name has {stored:?}");
    for path in &world.two_way.private {
        require!(IGNORED_FILES_STAY, fs::remove_file(path).is_ok(), "{} is gone", path.display());
    }
    Ok(())
}
