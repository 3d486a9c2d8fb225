//! Finds the files of an old tree that are missing from a new tree, not counting moved files.

use std::collections::HashSet;

use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid, Codec,
    dag::{ChildLink, DiffDepth, PathChange, decode},
};

use super::{DraftNodes, OpenTree, TreeComparer, TreePath, Trees, diff};
use crate::Result;

/// Size threshold for an empty file. An empty file with a mode and a time is smaller, even when encrypted, and any
/// non-empty file with a mode and a time is larger.
const MAX_EMPTY_BYTES: u64 = 72;

/// How an entry was lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LossKind {
    /// Nothing is at its path any more.
    Vanished,
    /// A directory was replaced by a file or link, or the reverse.
    Replaced,
    /// The file is empty now.
    Emptied,
}

/// An entry of the old tree that the new one lacks. No lost entry is below another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostEntry {
    /// Its path.
    pub path: TreePath,
    /// What the old tree has there.
    pub link: ChildLink,
    /// What became of it.
    pub kind: LossKind,
    /// The number of files in it whose content does not appear among the new files.
    pub files: u64,
    /// The nearest enclosing git work tree whose repository has a new commit or checkout in the new tree.
    pub checkout: Option<TreePath>,
}

impl Trees {
    /// Compares `old` with the stored tree at `new`, which has the same key. Entries that are unchanged at another path
    /// are not lost. Cancel-safe.
    #[boxed]
    pub async fn lost_entries(&self, old: &dyn OpenTree, new: Cid) -> Result<Vec<LostEntry>> {
        let nodes = self.nodes(old);
        let changes = diff(&nodes, old.roots().content, new).await?;
        let added: HashSet<_> = changes.iter().filter_map(|change| Some(change.new?.cid)).collect();
        // git appends to this log whenever HEAD moves.
        let head_log = [".git", "logs", "HEAD"].map(str::to_owned);
        let rewritten = changes.iter().filter(|change| change.new.is_some());
        let work_trees: HashSet<_> = rewritten.filter_map(|change| change.path.strip_suffix(&head_log)).collect();
        let mut lost = Vec::new();
        for PathChange { path, old, new } in &changes {
            if let Some(link) = old.filter(|old| !added.contains(&old.cid))
                && let Some(kind) = self.loss(&nodes, link, *new).await?
            {
                let checkout = (0..path.len()).rev().map(|end| &path[..end]).find(|above| work_trees.contains(above));
                lost.push(LostEntry {
                    path: path.clone(),
                    link,
                    kind,
                    files: 0,
                    checkout: checkout.map(<[_]>::to_vec),
                });
            }
        }
        if lost.is_empty() {
            return Ok(lost);
        }
        // Only a prefix of each hash is kept, so a million new files take 16 MiB.
        let short = |link: Option<ChildLink>| link.and_then(|link| link.cid.hash.digest.first_chunk::<8>().copied());
        let (mut comparer, mut arrived) = (TreeComparer::new(&nodes, &nodes), HashSet::new());
        let starts = changes.into_iter().map(|change| PathChange { old: None, ..change }).collect();
        comparer.visit(starts, DiffDepth::Files, |file| _ = arrived.insert(short(file.new))).await?;
        lost.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        let starts =
            lost.iter().map(|of| PathChange { path: of.path.clone(), old: Some(of.link), new: None }).collect();
        let count = |file: PathChange| {
            let at = lost.partition_point(|entry| entry.path <= file.path) - 1;
            lost[at].files += u64::from(!arrived.contains(&short(file.old)));
        };
        comparer.visit(starts, DiffDepth::Files, count).await?;
        Ok(lost)
    }

    /// Returns how `old` was lost, or `None` if `new` is just new content for the same file.
    async fn loss(
        &self,
        nodes: &DraftNodes<FetchJob>,
        old: ChildLink,
        new: Option<ChildLink>,
    ) -> Result<Option<LossKind>> {
        let Some(new) = new else { return Ok(Some(LossKind::Vanished)) };
        // If the old root is already lost from the store, there is nothing left to protect.
        let was_directory = match nodes.is_directory(old.cid).await {
            Err(why) if self.is_lost(&why) => return Ok(None),
            was_directory => was_directory?,
        };
        if was_directory || nodes.is_directory(new.cid).await? {
            return Ok(Some(LossKind::Replaced));
        }
        let is_emptied = is_empty_file(nodes, new).await? && !is_empty_file(nodes, old).await?;
        Ok(is_emptied.then_some(LossKind::Emptied))
    }
}

async fn is_empty_file(nodes: &DraftNodes<FetchJob>, link: ChildLink) -> Result<bool> {
    if link.cid.codec == Codec::Raw || link.tsize > MAX_EMPTY_BYTES {
        return Ok(link.tsize == 0);
    }
    Ok(nodes.valid(decode(&nodes.read(link.cid).await?))?.file_size() == Some(0))
}
