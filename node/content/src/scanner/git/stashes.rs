//! Finds the stashes in a git repository, including popped and interrupted ones, whose objects remain for weeks.
//!
//! git first commits the index, then the untracked files, and then the work tree. That last commit has `HEAD` and the
//! other two as its parents (git-stash(1)). The commits are recognised by their messages, which git does not translate.
//!
//! A stash is missed if it is packed and then dropped before any scan. After startup, a folder with exclude patterns
//! reads the beginning of each loose or unreachable object once.

use std::{
    collections::{BTreeMap, HashSet},
    io,
};

use p2p_node_platform::Dir;

use super::{GitObject, GitObjects, MAX_TEXT_BYTES, text_at};

/// Bytes read per commit. This covers the headers and the start of the message, even if the commit is a delta of a
/// signed commit.
const MAX_COMMIT_BYTES: u64 = 16 << 10;
/// Maximum number of object ids cached as not being stashes. They take about 20 MiB.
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

    /// Returns the name of the stashed branch, if this is the first or the last commit of a stash.
    fn stashed_branch(&self) -> Option<&str> {
        let starts: &[&str] = if self.parents.len() > 1 { &["WIP on ", "On "] } else { &["index on "] };
        let (branch, _) = starts.iter().find_map(|start| self.message.strip_prefix(start))?.split_once(": ")?;
        Some(branch)
    }
}

pub(in crate::scanner) struct GitStash {
    /// The id of the stash's last commit, or of its first commit if the stash is unfinished.
    pub(in crate::scanner) id: String,
    commit: GitCommit,
}

impl GitStash {
    pub(in crate::scanner) fn branch(&self) -> &str {
        self.commit.stashed_branch().unwrap_or_default()
    }

    /// Returns the id of the stash's first commit, which identified the stash until it was finished. Returns `None` for
    /// an unfinished stash, which may contain any file.
    pub(in crate::scanner) fn first_id(&self) -> Option<&String> {
        self.commit.parents.get(1)
    }

    /// Returns the tree of the commit that was `HEAD` when the stash was made.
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

/// Finds stashes. Caches the id prefixes of objects that are not stash commits, so that each of them is read only once.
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
                // A missing object is an error only if the stash log lists it. `git gc` may have just deleted any
                // other.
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
