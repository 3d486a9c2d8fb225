//! Model test steps for files that must be synced as a group: a git repository, a bare repository and a database in a
//! two-way folder. Each is simulated by two files that are always written together.

use std::{fs, path::Path};

use super::{
    World,
    invariants::{Verdict, Violation, require},
    steps::Step,
    two_way::{while_paused, write},
};
use crate::client::Tree;

const GROUPS_STAY_WHOLE: &str = "two-way, a group is never mixed";
const PREFIX: &str = "group";

pub fn is_in_group(inside: &Path) -> bool {
    inside.to_string_lossy().starts_with(PREFIX)
}

async fn write_both(world: &mut World, step: &Step, first: &str, second: &str) -> Verdict {
    let change = |world: &mut World, folder: &Path| {
        write(world, &folder.join(first)).expect("a writable directory");
        if let Some(top) = first.strip_suffix("HEAD") {
            for directory in ["refs", "objects"] {
                fs::create_dir_all(folder.join(top).join(directory)).expect("a writable directory");
            }
        }
        fs::copy(folder.join(first), folder.join(second)).expect("a writable directory");
    };
    while_paused(world, step, change).await
}

pub async fn commit(world: &mut World, step: &Step) -> Verdict {
    write_both(world, step, "group/.git/HEAD", "group/.git/refs/main").await
}

pub async fn push(world: &mut World, step: &Step) -> Verdict {
    write_both(world, step, "group.git/HEAD", "group.git/refs/main").await
}

pub async fn write_database(world: &mut World, step: &Step) -> Verdict {
    write_both(world, step, "group.db", "group.db-wal").await
}

/// Checks that the two files of each group have the same content, including in conflict copies.
pub fn are_whole(tree: &Tree) -> Verdict {
    let partners = [("/HEAD", "/refs/main"), ("/refs/main", "/HEAD"), (".db", ".db-wal"), (".db-wal", ".db")];
    for (path, content) in tree.iter().filter(|(path, _)| path.starts_with(PREFIX)) {
        let partner = partners.iter().find_map(|(own, other)| tree.get(&[path.strip_suffix(own)?, other].concat()));
        require!(GROUPS_STAY_WHOLE, partner == Some(content), "{path} in {tree:?}");
    }
    Ok(())
}
