//! Withholds a repository into which `git stash` has copied a file that is left out. Every function blocks.

use std::{
    collections::HashSet,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use p2p_node_platform::{self as platform, Dir};
use p2p_node_util::lock;
use p2p_protocol::two_way::is_repository_name;

use super::{
    FolderFilter,
    stashed_files::{MAX_DEPTH, StashedFiles},
};
use crate::scanner::{
    REPOSITORY_ENTRIES,
    git::{
        GitObjects, names_in,
        stashes::{GitStash, STASH_LOG, StashFinder},
        text_at,
    },
};

/// What spares later scans of this run their work.
#[derive(Default, Debug)]
pub(super) struct StashSearch {
    /// The folder's place.
    pub(super) top: PathBuf,
    finder: Arc<Mutex<StashFinder>>,
    /// The stashes in which nothing was left out, since the last whole scan began.
    pub(super) harmless: HashSet<String>,
    /// The paths of the repositories that were withheld at the last look.
    withheld: HashSet<Vec<String>>,
}

type RepositoryVisitor<'a> = dyn FnMut(&Dir, &GitObjects, &[String]) + 'a;

/// Visits a repository and those of its submodules, each with its work tree. A submodule is named after that path.
fn visit_repositories(directory: &Dir, work_tree: &[String], visit: &mut RepositoryVisitor<'_>) {
    let below = match GitObjects::of(directory) {
        Some(objects) => {
            visit(directory, &objects, work_tree);
            directory.open_directory("modules")
        }
        None => directory.open_directory("."),
    };
    let Ok(below) = below else { return };
    for name in names_in(&below) {
        if work_tree.len() < MAX_DEPTH
            && let Ok(inner) = below.open_directory(&name)
        {
            visit_repositories(&inner, &[work_tree, &[name]].concat(), visit);
        }
    }
}

/// Returns the `main` work tree and the linked ones in the folder at `top`. One that has `branch` comes first.
fn work_trees(repository: &Dir, main: &[String], top: &Path, branch: &str) -> Vec<Vec<String>> {
    let path_of = |name: &str| {
        // A relative path starts at that file.
        let start = top.join(main.join("/")).join(".git/worktrees").join(name);
        let link =
            platform::canonicalize(start.join(text_at(repository, &format!("worktrees/{name}/gitdir"))?)).ok()?;
        let inside = link.parent()?.strip_prefix(platform::canonicalize(top).ok()?).ok()?;
        Some(inside.iter().map(|name| name.to_string_lossy().into_owned()).collect())
    };
    let mut all = vec![main.to_vec()];
    for name in repository.open_directory("worktrees").iter().flat_map(names_in) {
        let Some(path) = path_of(&name) else { continue };
        if text_at(repository, &format!("worktrees/{name}/HEAD")) == Some(format!("ref: refs/heads/{branch}")) {
            all.insert(0, path);
        } else {
            all.push(path);
        }
    }
    all
}

impl FolderFilter {
    /// Returns whether the directory `name` in `above`, which is at `path`, is a repository that waits for its user's
    /// answer. A reader asks again once it has listed the objects.
    pub fn withholds_repository(&self, above: &Dir, path: &[String], name: &str) -> bool {
        let has_given = !lock(&self.0).given.is_empty();
        let has_patterns = has_given || self.with_memory(|memory| memory.has_patterns_or_stashes());
        // A folder without patterns pays nothing for each of its directories.
        if lock(&self.0).memory.is_none() || !has_patterns && !is_repository_name(name) {
            return false;
        }
        let is_repository = |directory: &Dir| REPOSITORY_ENTRIES.iter().all(|entry| directory.status_of(entry).is_ok());
        let Some(outermost) = above.open_directory(name).ok().filter(is_repository) else { return false };
        let mut is_withheld = false;
        visit_repositories(&outermost, path, &mut |repository, objects, work_tree| {
            // A stash may have taken the only pattern file along.
            if has_patterns || text_at(repository, STASH_LOG).is_some() {
                self.judge_new_stashes(repository, objects, work_tree);
            }
            for id in self.with_memory(|memory| memory.held_stashes()).iter().filter(|id| objects.has(id)) {
                self.with_memory(|memory| memory.withhold_stash(id));
                is_withheld = true;
            }
        });
        let own_path = [path, &[name.to_owned()]].concat();
        let has_changed = match is_withheld {
            true => lock(&self.0).stashes.withheld.insert(own_path),
            false => lock(&self.0).stashes.withheld.remove(&own_path),
        };
        self.with_memory(|memory| memory.is_unsettled |= has_changed);
        is_withheld
    }

    /// Allows the stashes of a repository that has come out of the store.
    pub fn allow_stashes_in(&self, outermost: &Dir) {
        visit_repositories(outermost, &[], &mut |repository, objects, _| {
            for stash in self.stashes_of(repository, objects) {
                self.with_memory(|memory| memory.note_stash(stash.id, Vec::new()));
            }
        });
    }

    fn stashes_of(&self, repository: &Dir, objects: &GitObjects) -> Vec<GitStash> {
        let finder = lock(&self.0).stashes.finder.clone();
        lock(&finder).find(repository, objects)
    }

    fn judge_new_stashes(&self, repository: &Dir, objects: &GitObjects, main: &[String]) {
        let top = lock(&self.0).stashes.top.clone();
        for stash in self.stashes_of(repository, objects) {
            if let Some(unfinished) = stash.first_id() {
                self.with_memory(|memory| memory.forget_stash(unfinished));
            }
            let is_harmless = lock(&self.0).stashes.harmless.contains(&stash.id);
            if is_harmless || self.with_memory(|memory| memory.knows_stash(&stash.id)) {
                continue;
            }
            let sources = work_trees(repository, main, &top, stash.branch());
            let mut found =
                sources.iter().map(|source| StashedFiles::new(self, objects, &top).left_out(&stash, source));
            match found.find(|entries| !entries.is_empty()) {
                Some(entries) => self.with_memory(|memory| memory.note_stash(stash.id, entries)),
                None => _ = lock(&self.0).stashes.harmless.insert(stash.id),
            }
        }
    }
}
