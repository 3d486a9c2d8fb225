//! Finds the stashes of a repository, also those that were popped or interrupted: their objects stay for weeks.
//!
//! git first commits the index, then the untracked files, and then the work tree. That last commit has `HEAD` and the
//! other two as its parents (git-stash(1)). Their messages are not translated.

use std::{
    collections::{BTreeMap, HashSet},
    io,
};

use p2p_node_platform::Dir;

use super::{GitObject, GitObjects, MAX_TEXT_BYTES, text_at};

/// The headers of a commit and the start of its message, even if it is a delta of a signed one.
const MAX_COMMIT_BYTES: u64 = 16 << 10;
/// About 20 MiB.
const MAX_EXAMINED: usize = 1 << 20;
pub(in crate::scanner) const STASH_LOG: &str = "logs/refs/stash";

struct GitCommit {
    tree: String,
    parents: Vec<String>,
    message: String,
}

impl GitCommit {
    fn tree_of(objects: &GitObjects, id: &str) -> io::Result<Option<String>> {
        Ok(objects.read(id, MAX_TEXT_BYTES)?.as_ref().and_then(Self::parse).map(|commit| commit.tree))
    }

    fn parse(object: &GitObject) -> Option<Self> {
        let text = object.is_commit.then(|| String::from_utf8_lossy(&object.content))?;
        let (headers, message) = text.split_once("\n\n")?;
        let values =
            |key: &'static str| headers.lines().filter_map(move |line| line.strip_prefix(key)).map(str::to_owned);
        Some(Self { tree: values("tree ").next()?, parents: values("parent ").collect(), message: message.to_owned() })
    }

    /// Returns the branch, if this is the first or the last commit of a stash.
    fn stashed_branch(&self) -> Option<&str> {
        let starts: &[&str] = if self.parents.len() > 1 { &["WIP on ", "On "] } else { &["index on "] };
        let (branch, _) = starts.iter().find_map(|start| self.message.strip_prefix(start))?.split_once(": ")?;
        Some(branch)
    }
}

pub(in crate::scanner) struct GitStash {
    /// That of its last commit, or of its first while that is missing.
    pub(in crate::scanner) id: String,
    commit: GitCommit,
}

impl GitStash {
    pub(in crate::scanner) fn branch(&self) -> &str {
        self.commit.stashed_branch().unwrap_or_default()
    }

    /// Returns the id that it had until it was finished. `None` if it is not, and so may have any file.
    pub(in crate::scanner) fn first_id(&self) -> Option<&String> {
        self.commit.parents.get(1)
    }

    /// Returns the tree of `HEAD`.
    pub(in crate::scanner) fn base(&self, objects: &GitObjects) -> io::Result<Option<String>> {
        self.commit.parents.first().map_or(Ok(None), |id| GitCommit::tree_of(objects, id))
    }

    pub(in crate::scanner) fn trees(&self, objects: &GitObjects) -> io::Result<Vec<String>> {
        let mut trees = Vec::new();
        for id in self.commit.parents.iter().skip(1).rev() {
            match GitCommit::tree_of(objects, id)? {
                Some(tree) => trees.push(tree),
                None => objects.check_borrowed(id)?,
            }
        }
        trees.push(self.commit.tree.clone());
        Ok(trees)
    }
}

/// Remembers the starts of the ids that belong to no stash, so that each such object is read once.
#[derive(Default, Debug)]
pub(in crate::scanner) struct StashFinder(HashSet<u64>);

impl StashFinder {
    pub(in crate::scanner) fn find(&mut self, repository: &Dir, objects: &GitObjects) -> io::Result<Vec<GitStash>> {
        if self.0.len() > MAX_EXAMINED {
            self.0.clear();
        }
        let log = text_at(repository, STASH_LOG)?.unwrap_or_default();
        let listed = log.lines().filter_map(|line| line.split(' ').nth(1)).map(str::to_owned);
        let mut found = BTreeMap::new();
        for id in objects.new_or_unreachable()?.into_iter().chain(listed) {
            let start = id.get(..16).and_then(|digits| u64::from_str_radix(digits, 16).ok());
            let Some(start) = start.filter(|start| !self.0.contains(start)) else { continue };
            let Some(object) = objects.read(&id, MAX_COMMIT_BYTES)? else {
                // `git gc` may just have erased one that is not listed.
                if log.contains(&id) {
                    objects.check_borrowed(&id)?;
                }
                continue;
            };
            match GitCommit::parse(&object).filter(|commit| commit.stashed_branch().is_some()) {
                Some(commit) => _ = found.insert(id, commit),
                None => _ = self.0.insert(start),
            }
        }
        let finished: HashSet<_> = found.values().filter_map(|commit| commit.parents.get(1)).cloned().collect();
        found.retain(|id, _| !finished.contains(id));
        Ok(found.into_iter().map(|(id, commit)| GitStash { id, commit }).collect())
    }
}
