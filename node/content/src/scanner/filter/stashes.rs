//! Withholds a git repository from sync if `git stash` has copied an excluded file into it. Every function blocks.

#[cfg(all(test, target_os = "linux"))]
mod tests;

use std::{
    collections::{BTreeSet, HashSet},
    io,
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
        GitObjects, if_present, names_in,
        stashes::{GitStash, STASH_LOG, StashFinder},
        subdirectory, text_at,
    },
};

/// In-memory state of the search for stashes, which saves later scans from repeating work.
#[derive(Default, Debug)]
pub(super) struct StashSearch {
    /// The folder's path on disk.
    pub(super) top: PathBuf,
    finder: Arc<Mutex<StashFinder>>,
    /// The stashes found to contain no excluded files since the last full scan began.
    harmless: HashSet<String>,
    /// The paths of the repositories that were withheld when they were last checked.
    withheld: BTreeSet<Vec<String>>,
}

impl StashSearch {
    pub(super) fn begin_whole_scan(&mut self) {
        self.harmless.clear();
        self.withheld.clear();
    }
}

/// Opens the directory `name`, if it is a repository.
fn open_repository(above: &Dir, name: &str) -> io::Result<Option<Dir>> {
    let opened = above.open_directory(name).and_then(|directory| {
        REPOSITORY_ENTRIES.iter().try_for_each(|entry| directory.status_of(entry).map(drop))?;
        Ok(directory)
    });
    match opened {
        // The error can be ignored here, because the scan reports the directory when it fails to enter it.
        Err(why) if why.kind() == io::ErrorKind::PermissionDenied && !is_repository_name(name) => Ok(None),
        opened => if_present(name, opened),
    }
}

type RepositoryVisitor<'a> = dyn FnMut(&Dir, &GitObjects, &[String]) -> io::Result<()> + 'a;

/// Visits a repository and those of its submodules, each with the path of its work tree. A submodule's name is taken to
/// be its path in the parent's work tree. The work tree of a repository that was created with `--separate-git-dir` is
/// assumed to be the repository's parent directory.
fn visit_repositories(directory: &Dir, work_tree: &[String], visit: &mut RepositoryVisitor<'_>) -> io::Result<()> {
    let Some(objects) = GitObjects::of(directory)? else { return visit_modules(directory, work_tree, visit) };
    visit(directory, &objects, work_tree)?;
    subdirectory(directory, "modules")?.map_or(Ok(()), |modules| visit_modules(&modules, work_tree, visit))
}

fn visit_modules(modules: &Dir, work_tree: &[String], visit: &mut RepositoryVisitor<'_>) -> io::Result<()> {
    for name in names_in(modules)? {
        if work_tree.len() < MAX_DEPTH
            && let Some(inner) = subdirectory(modules, &name)?
        {
            visit_repositories(&inner, &[work_tree, &[name]].concat(), visit)?;
        }
    }
    Ok(())
}

/// Returns the `main` work tree and the linked work trees inside the folder at `top`. A linked work tree that has
/// `branch` checked out comes first.
fn work_trees(repository: &Dir, main: &[String], top: &Path, branch: &str) -> io::Result<Vec<Vec<String>>> {
    let mut all = vec![main.to_vec()];
    let Some(linked) = subdirectory(repository, "worktrees")? else { return Ok(all) };
    let top = platform::canonicalize(top)?;
    for name in names_in(&linked)? {
        let Some(link) = text_at(repository, &format!("worktrees/{name}/gitdir"))? else { continue };
        // A relative path in the `gitdir` file is relative to that file's directory.
        let link = top.join(main.join("/")).join(".git/worktrees").join(&name).join(link);
        // Canonicalising can fail, because the work tree may have been deleted or the path may be from another machine.
        let link = platform::canonicalize(&link).unwrap_or(link);
        let Some(inside) = link.parent().and_then(|place| place.strip_prefix(&top).ok()) else { continue };
        let path: Vec<_> = inside.iter().map(|name| name.to_string_lossy().into_owned()).collect();
        if path.iter().any(|name| name == "..") {
            continue;
        }
        if text_at(repository, &format!("worktrees/{name}/HEAD"))? == Some(format!("ref: refs/heads/{branch}")) {
            all.insert(0, path);
        } else {
            all.push(path);
        }
    }
    Ok(all)
}

impl FolderFilter {
    /// Returns whether the directory `name` is a git repository that must not be sent until the user confirms, because
    /// a stash in it contains excluded files. `above` is the parent directory, at `path`.
    ///
    /// Callers must check again after listing the repository's objects. If this fails, the repository must not be sent
    /// either.
    pub fn withholds_repository(&self, above: &Dir, path: &[String], name: &str) -> io::Result<bool> {
        let has_given = !lock(&self.0).given.is_empty();
        let has_patterns = has_given || self.with_memory(|memory| memory.has_patterns_or_stashes());
        // Fast path, so that a folder without patterns does no extra work per directory.
        if lock(&self.0).memory.is_none() || !has_patterns && !is_repository_name(name) {
            return Ok(false);
        }
        let Some(outermost) = open_repository(above, name)? else { return Ok(false) };
        let mut is_withheld = false;
        let visited = visit_repositories(&outermost, path, &mut |repository, objects, work_tree| {
            // Check stashes even if the folder has no patterns, because the only pattern file may itself have been
            // stashed.
            if has_patterns || text_at(repository, STASH_LOG)?.is_some() {
                self.judge_new_stashes(repository, objects, work_tree)?;
            }
            for id in self.with_memory(|memory| memory.held_stashes()) {
                if objects.has(&id)? {
                    self.with_memory(|memory| memory.withhold_stash(&id));
                    is_withheld = true;
                }
            }
            Ok(())
        });
        visited.map_err(|why| io::Error::other(format!("it cannot be checked for stashes: {why}")))?;
        let own_path = [path, &[name.to_owned()]].concat();
        let has_changed = match is_withheld {
            true => lock(&self.0).stashes.withheld.insert(own_path),
            false => lock(&self.0).stashes.withheld.remove(&own_path),
        };
        self.with_memory(|memory| memory.is_unsettled |= has_changed);
        Ok(is_withheld)
    }

    /// Returns the paths of the repositories that are withheld until the user confirms.
    pub fn withheld_repositories(&self) -> Vec<String> {
        lock(&self.0).stashes.withheld.iter().map(|path| path.join("/")).collect()
    }

    /// Marks the stashes of a repository that was downloaded from the store as allowed to be sent.
    pub fn allow_stashes_in(&self, outermost: &Dir) {
        // Errors are ignored, because missing a stash here only causes an unnecessary confirmation prompt.
        let _missed = visit_repositories(outermost, &[], &mut |repository, objects, _| {
            for stash in self.stashes_of(repository, objects)? {
                self.with_memory(|memory| memory.note_stash(stash.id, Vec::new()));
            }
            Ok(())
        });
    }

    fn stashes_of(&self, repository: &Dir, objects: &GitObjects) -> io::Result<Vec<GitStash>> {
        let finder = lock(&self.0).stashes.finder.clone();
        lock(&finder).find(repository, objects)
    }

    fn judge_new_stashes(&self, repository: &Dir, objects: &GitObjects, main: &[String]) -> io::Result<()> {
        let top = lock(&self.0).stashes.top.clone();
        for stash in self.stashes_of(repository, objects)? {
            if let Some(unfinished) = stash.first_id() {
                self.with_memory(|memory| memory.forget_stash(unfinished));
            }
            let is_harmless = lock(&self.0).stashes.harmless.contains(&stash.id);
            if is_harmless || self.with_memory(|memory| memory.knows_stash(&stash.id)) {
                continue;
            }
            let mut entries = Vec::new();
            for work_tree in work_trees(repository, main, &top, stash.branch())? {
                if entries.is_empty() {
                    entries = StashedFiles::new(self, objects, &top).left_out(&stash, &work_tree)?;
                }
            }
            if entries.is_empty() {
                lock(&self.0).stashes.harmless.insert(stash.id);
            } else {
                self.with_memory(|memory| memory.note_stash(stash.id, entries));
            }
        }
        Ok(())
    }
}
