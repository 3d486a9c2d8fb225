//! Finds a tree's *landmarks*: the entries that indicate exclude patterns or a git repository.
//!
//! A `.p2pignore` in any folder can be a symbolic link to any file, so the whole tree matters. Each name is walked once
//! after the node starts, and after that only its changes are examined.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use futures::future::join_all;
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_content::scanner::{PATTERN_FILE, REPOSITORY_ENTRIES, TWO_WAY_DIRECTORY};
use p2p_node_util::{lock, plain_text::composed, recent::RecentValues};
use p2p_protocol::Cid;

use crate::{
    Result,
    error::FsError,
    names::{
        opening::EditableTree,
        view::{FsEntry, View},
    },
    trees::{DraftNodes, TreePath},
    writer::Writer,
};

/// File names that a limited login may not write, each followed by its Windows 8.3 short name.
const RESERVED_NAMES: [&str; 6] = [PATTERN_FILE, "p2pign~1", ".git", "git~1", TWO_WAY_DIRECTORY, "p2p-sy~1"];
/// Sets of entries that make any folder a git repository. The second set is that of a linked working tree
/// (gitrepository-layout(5)).
const REPOSITORY_SIGNS: [&[&str]; 2] = [&REPOSITORY_ENTRIES, &["HEAD", "commondir"]];
const CONCURRENT_READS: usize = 64;

/// The last examined version of each name. A household's devices write to fewer names than the cache holds.
pub(crate) type LandmarkCache = RecentValues<String, Arc<tokio::sync::Mutex<Option<ExaminedVersion>>>, 32>;

pub(crate) struct ExaminedVersion {
    tree: EditableTree,
    landmarks: TreeLandmarks,
}

/// The paths, in their original spelling, whose last component is a reserved name or indicates a git repository.
#[derive(Clone, Default)]
pub(super) struct TreeLandmarks(BTreeSet<TreePath>);

/// Normalises a file name, so that names which some file system treats as the same compare equal.
fn folded(name: &str) -> String {
    let is_ignored_by_hfs =
        |c| matches!(c, '\u{200c}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{206a}'..='\u{206f}' | '\u{feff}');
    composed(name).replace(is_ignored_by_hfs, "").trim_end_matches(['.', ' ']).to_uppercase().to_lowercase()
}

pub(super) fn folded_path(path: &[String]) -> TreePath {
    path.iter().map(|name| folded(name)).collect()
}

/// Returns whether a limited login is forbidden to write an entry with this name. A conflict copy is treated like its
/// original.
pub(super) fn is_reserved(name: &str) -> bool {
    let name = folded(name);
    RESERVED_NAMES.contains(&name.split(" (conflict, ").next().unwrap_or_default())
}

fn is_sign(name: &str) -> bool {
    let name = folded(name);
    REPOSITORY_SIGNS.into_iter().flatten().any(|sign| sign.eq_ignore_ascii_case(&name))
}

fn child_of(above: &[String], name: &str) -> TreePath {
    [above, &[name.to_owned()]].concat()
}

impl TreeLandmarks {
    fn note(&mut self, path: &[String]) {
        if path.last().is_some_and(|name| is_reserved(name) || is_sign(name)) {
            self.0.insert(path.to_vec());
        }
    }

    /// Records any landmarks among `path` and its ancestors, whether or not they exist yet.
    pub(super) fn note_along(&mut self, path: &[String]) {
        for end in 1..=path.len() {
            self.note(&path[..end]);
        }
    }

    pub(super) fn join(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Records the landmarks in the stored tree `root`, as if it were at the path `top`.
    pub(super) async fn scan(
        &mut self,
        writer: &Writer,
        nodes: &DraftNodes<FetchJob>,
        top: &[String],
        root: Cid,
    ) -> Result<()> {
        let mut unread = vec![(top.to_vec(), root)];
        while !unread.is_empty() {
            let mut batch = unread.split_off(unread.len().saturating_sub(CONCURRENT_READS));
            for (path, _) in &batch {
                self.note(path);
            }
            batch.retain(|(path, _)| !path.iter().any(|name| is_reserved(name)));
            let reads = Vec::from_iter(batch.iter().map(|(_, cid)| nodes.entries(*cid)));
            let listings = join_all(reads).await;
            for ((path, _), listing) in batch.iter().zip(listings) {
                let entries = match listing {
                    // A lost file must not block other changes.
                    Err(why) if writer.trees().is_lost(&why) => None,
                    listing => listing?,
                };
                unread.extend(entries.into_iter().flatten().map(|(name, link)| (child_of(path, &name), link.cid)));
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// Records the landmarks in the parent folder of `path`. That folder may be huge, so it is listed only if `path`
    /// could complete a repository.
    pub(super) async fn look_beside(&mut self, view: &View, path: &[String]) -> Result<()> {
        let Some((name, above)) = path.split_last() else { return Ok(()) };
        if is_sign(name) && view.is_directory(above).await? {
            for (other, _) in view.links(above).await? {
                self.note(&child_of(above, &other));
            }
        }
        for other in [&REPOSITORY_ENTRIES[..], &[PATTERN_FILE]].concat() {
            let other = child_of(above, other);
            if view.link(&other).await?.is_some() {
                self.note(&other);
            }
        }
        Ok(())
    }

    /// Records the landmarks below `path`.
    pub(super) async fn look_below(&mut self, view: &View, path: &[String]) -> Result<()> {
        if view.is_directory(path).await? {
            let found = Mutex::new(self);
            // Stop at the first reserved name, which is enough to refuse the edit.
            let note = |path: &[String], entry: &FsEntry| {
                lock(&found).note(path);
                is_reserved(&entry.name)
            };
            view.search(path, usize::MAX, note).await?;
        }
        Ok(())
    }

    /// Returns the paths that end in a reserved name.
    pub(super) fn reserved(&self) -> Vec<TreePath> {
        self.0.iter().filter(|path| path.last().is_some_and(|name| is_reserved(name))).cloned().collect()
    }

    /// Returns the case-folded paths of the reserved entries and of the git repositories.
    pub(super) fn protected(&self) -> Vec<TreePath> {
        let all = BTreeSet::from_iter(self.0.iter().map(|path| folded_path(path)));
        let mut protected = Vec::from_iter(self.reserved().iter().map(|path| folded_path(path)));
        for above in BTreeSet::from_iter(all.iter().map(|path| &path[..path.len() - 1])) {
            let has = |sign: &&str| all.contains(&child_of(above, &folded(sign)));
            if REPOSITORY_SIGNS.iter().any(|signs| signs.iter().all(has)) {
                protected.push(above.to_vec());
            }
        }
        protected
    }
}

impl Writer {
    /// Returns the landmarks of a version. The walk continues if the client gives up, so that its next attempt
    /// succeeds.
    pub(super) async fn landmarks_of(&self, tree: &EditableTree) -> Result<TreeLandmarks> {
        let cache = &self.shared.landmarks;
        let last = cache.get(&tree.name).unwrap_or_else(|| cache.insert(tree.name.clone(), Arc::default()));
        let writer = self.clone();
        let tree = tree.clone();
        let walk = self.deps.tasks.task(async move {
            let mut last = last.lock().await;
            let landmarks = writer.find_landmarks(&tree, last.as_ref()).await?;
            *last = Some(ExaminedVersion { tree, landmarks: landmarks.clone() });
            Ok(landmarks)
        });
        walk.await.ok().flatten().unwrap_or(Err(FsError::Busy))
    }

    async fn find_landmarks(&self, tree: &EditableTree, last: Option<&ExaminedVersion>) -> Result<TreeLandmarks> {
        let nodes = self.trees().nodes(tree);
        // The comparison fails if the last version has been freed.
        if let Some(last) = last
            && let Ok(changes) = self.trees().topmost_changes(&last.tree, tree).await
        {
            let mut landmarks = last.landmarks.clone();
            for change in changes {
                landmarks.0.retain(|path| !path.starts_with(&change.path));
                if let Some(new) = change.new {
                    landmarks.scan(self, &nodes, &change.path, new.cid).await?;
                }
            }
            return Ok(landmarks);
        }
        let mut landmarks = TreeLandmarks::default();
        landmarks.scan(self, &nodes, &[], tree.root()).await?;
        Ok(landmarks)
    }
}
